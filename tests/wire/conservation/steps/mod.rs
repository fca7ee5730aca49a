//! The steps that the test mixes. To add one, write a function and give it a row in [`STEPS`].
//!
//! A step may leave messages, links and limits in the pool, but deletes the other places that it creates.

mod access;
mod group_retries;
mod names;
mod ordered;
mod pages;
mod restarts;
mod rules;
mod sessions;
mod traffic;

use super::world::World;

pub(super) struct Step {
    pub(super) name: &'static str,
    /// How often a round runs the step.
    pub(super) per_round: usize,
    pub(super) run: fn(&mut World),
}

const fn step(name: &'static str, per_round: usize, run: fn(&mut World)) -> Step {
    Step { name, per_round, run }
}

pub(super) const STEPS: &[Step] = &[
    step("publish", 6, traffic::publish),
    step("consume", super::CONSUMERS.len(), traffic::consume),
    step("ephemeral", 1, traffic::publish_ephemeral),
    step("move", 5, traffic::move_messages),
    step("handle-one", 2, traffic::handle_one_message),
    step("amqp10-outcomes", 1, traffic::amqp10_outcomes),
    step("renew-topic", 1, traffic::renew_topic),
    step("repeat", 2, traffic::repeat_event),
    step("repeat-refused", 1, traffic::repeat_refused_event),
    step("repeat-in-new-vhost", 1, traffic::repeat_in_new_vhost),
    step("link", 8, rules::change_link),
    step("policy", 3, rules::change_policy),
    step("overflow", 1, rules::overflow),
    step("unsupported-policy", 1, rules::unsupported_policy),
    step("route-from-ttl", 1, rules::route_from_ttl_queue),
    step("relay", 1, rules::relay),
    step("bridge", 1, sessions::cross_a_bridge),
    step("schema", 1, rules::schema),
    step("replay-dead-letter", 1, rules::replay_dead_letter),
    step("queue-beside-topic", 1, names::queue_beside_topic),
    step("queue-beside-stream", 1, names::queue_beside_stream),
    step("ordered-group", 1, ordered::wait_behind_keys),
    step("group-dead-letters", 1, group_retries::resend_dead_letters),
    step("restricted-publish", 1, access::publish),
    step("restricted-read", 1, access::read),
    step("restricted-create", 1, access::create),
    step("browser-scopes", 1, access::browser),
    step("follow-in-a-page", 1, pages::follow),
    step("keep-retained", 1, pages::keep_retained),
    step("report-presence", 1, pages::report_presence),
    step("pattern-webhook", 1, pages::archive_by_webhook),
    step("pattern-group", 1, traffic::share_a_pattern),
    step("moderate", 1, pages::moderate),
    step("erase-tenant", 1, pages::erase_tenant),
    step("revoke", 1, pages::revoke),
    step("kill", 3, restarts::kill),
    step("stop", 1, restarts::stop),
    step("import", 1, restarts::import),
    step("restore", 1, restarts::restore),
    step("offline-session", 1, sessions::wait_through_restart),
];
