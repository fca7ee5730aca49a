//! Atomic requests: publishes, settlements and key-value writes that take effect together or not at all.
//!
//! There is no rollback. Every part is validated first, and then all parts are applied in one block.

use std::collections::{BTreeSet, HashMap};

use framegate_storage::Lsn;

use super::{
    Shard, external, failure, kv, overflow, publish, reply, reply_copy, request, session, session_store,
    trace,
};
use crate::destination::Address;
use crate::shard::command::{RoutedPublish, Task};
use crate::shard::ids::{AnswerTo, IdMap};
use crate::shard::log::frame_len;
use crate::state::has_durable_target;
use crate::types::error::BrokerError;
use crate::types::ids::ConnectionId;
use crate::types::name::Name;
use crate::types::problem::Refusal;
use crate::types::request::{Answer, Outcome, Publish, Reply, Request, Settle};
use crate::types::session::Retain;
use crate::types::targets::{KeptRoute, Targets};

const UNSUPPORTED: BrokerError =
    BrokerError::NotSupported { what: "an operation other than publish or settle in an atomic request" };

pub(super) fn handle(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    mut tasks: Vec<Task>,
) {
    if let Err(error) = replace_deleted_targets(shard, &mut tasks) {
        return failure::refuse(shard, to, vhost, Answer::Reply, Refusal { error, subject: None });
    }
    for task in &mut tasks {
        if let Task::Publish(routed) = task {
            reply_copy::resolve_candidate(shard, routed);
        }
    }
    if let Err(refusal) = validate(shard, connection, vhost, &tasks)
        .and_then(|()| create_targets(shard, connection, vhost, &mut tasks))
    {
        return failure::refuse(shard, to, vhost, Answer::Reply, *refusal);
    }
    let mut gate = Lsn(0);
    let mut published = Vec::new();
    let mut is_superseded = false;
    for task in tasks {
        match task {
            Task::Publish(mut routed) => {
                is_superseded |= session::retained::supersede(shard, connection, &mut routed);
                session::retained::reroute(shard, vhost, &mut routed);
                trace::begin_publish(shard, vhost, &routed);
                let result = publish::apply(shard, to, connection, vhost, &mut routed);
                trace::end_publish(shard, &routed, &result);
                if let Ok(outcome) = result {
                    gate = gate.max(outcome.gate);
                    if !outcome.published.duplicate {
                        gate = gate.max(session::retained::apply(shard, vhost, &routed));
                    }
                    published.push(outcome.published);
                }
            }
            Task::KvWrite(write, blob) => gate = gate.max(kv::write(shard, write, blob.as_ref())),
            Task::Request(request) | Task::SettleToken(_, request, _) => {
                request::handle(shard, AnswerTo::Discard, connection, vhost, request);
            }
            _ => {}
        }
    }
    reply::send(
        shard,
        to,
        gate,
        Ok(if is_superseded { Reply::Superseded } else { Reply::Atomic(published) }),
    );
}

/// Checks each publish that was routed earlier.
///
/// Routing has left the current route in `Publish::routed`. On the default exchange, it has left the earlier one, which
/// only shows that a target was durable.
fn replace_deleted_targets(shard: &Shard, tasks: &mut [Task]) -> Result<(), BrokerError> {
    for task in tasks {
        if let Task::Publish(routed) = task
            && let Some(other) = routed.publish.routed.take()
        {
            let is_by_name = routed.publish.exchange.is_empty();
            let was_durable = is_by_name || has_durable_target(&routed.targets);
            if remove_deleted_targets(shard, &mut routed.targets) && !is_by_name {
                follow_current_route(shard, routed, &other);
            }
            // The request may acknowledge the message's only other copy. A subscriber that has left fails no commit.
            if was_durable && !is_stored_durably(routed) {
                return Err(BrokerError::Invalid {
                    what: "routing key",
                    value: routed.publish.keys.first().map_or("", Name::as_str).to_owned(),
                    reason: "led to a queue or topic that was deleted before the commit",
                });
            }
        }
    }
    Ok(())
}

/// Returns whether a durable target or an engine keeps the message. A subscriber's copy may vanish at any time.
fn is_stored_durably(RoutedPublish { targets, receipt, .. }: &RoutedPublish) -> bool {
    receipt.is_some() || has_durable_target(targets) || !targets.delayed_exchanges.is_empty()
}

/// Returns whether a queue or topic was removed.
fn remove_deleted_targets(shard: &Shard, targets: &mut Targets) -> bool {
    let count = targets.queues.len() + targets.topics.len();
    shard.queues.remove_stale_targets(targets);
    targets.topics.retain(|topic| shard.log.logged().topic(*topic).is_some());
    targets.queues.len() + targets.topics.len() < count
}

/// Adds the current route, which reaches a queue that was declared and bound again.
fn follow_current_route(shard: &Shard, routed: &mut RoutedPublish, current: &KeptRoute) {
    let RoutedPublish { publish, targets, .. } = routed;
    let mut added = Targets::clone(&current.targets);
    remove_deleted_targets(shard, &mut added);
    targets.queues.extend_from_slice(&added.queues);
    targets.topics.extend_from_slice(&added.topics);
    targets.watches.extend_from_slice(&added.watches);
    targets.sessions.extend_from_slice(&added.sessions);
    targets.via_amq_topic |= added.via_amq_topic;
    targets.dedup();
    if targets.delayed_exchanges.is_empty() && !added.delayed_exchanges.is_empty() {
        targets.delayed_exchanges = added.delayed_exchanges;
        publish.delay_ms = current.delay_ms;
    }
}

fn validate(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    tasks: &[Task],
) -> Result<(), Box<Refusal>> {
    let mut settled = BTreeSet::new();
    let mut content_by_key = HashMap::new();
    let mut reservations = IdMap::default();
    let mut growth = 0;
    let mut retained_growth = 0;
    // A writer may rely on its lease to prove that it still owns the keys, for example after a session takeover.
    let has_writes = tasks.iter().any(|task| matches!(task, Task::KvWrite(..)));
    let mut check = |task: &Task| -> Result<(), Box<Refusal>> {
        match task {
            Task::Refused(error) => return Err(error.clone().into()),
            Task::RefusedPublish(refusal, _) => return Err(refusal.clone()),
            // A full queue only misses an ephemeral event.
            Task::Publish(RoutedPublish { address: Address::Ephemeral, .. }) => {}
            Task::Publish(RoutedPublish { publish, targets, retain, .. }) => {
                if let Some(key) = publish.keys.first().filter(|_| *retain == Retain::Replace) {
                    session::retained::admit(
                        shard,
                        vhost,
                        key,
                        frame_len(&publish.frame),
                        &mut retained_growth,
                    )?;
                }
                if publish.refuse_ignored {
                    publish::check_options(shard, publish, targets)
                        .map_err(|error| Refusal::of_publish(error, publish))?;
                }
                let original = original_content(shard, publish);
                if original.is_none() {
                    external::check_groups(shard, targets)?;
                    overflow::reserve(shard, targets, &publish.frame, &mut reservations)
                        .map_err(|error| Refusal::of_publish(error, publish))?;
                }
                let Some(dedup) = &publish.dedup else { return Ok(()) };
                let earlier = content_by_key.insert(dedup.key, dedup.content).or(original);
                if earlier.is_some_and(|content| content != dedup.content) {
                    return Err(Refusal::of_publish(BrokerError::Conflict, publish));
                }
            }
            Task::Request(request) | Task::SettleToken(_, request, _) => {
                if let Task::SettleToken(token, _, principal) = task {
                    request::authorize_token(shard, connection, *token, principal)?;
                }
                let Request::Settle(settle @ Settle { report: None, .. }) = &**request else {
                    return Err(UNSUPPORTED.into());
                };
                let (key, seqs) = match shard.consumers.resolve_orphans(connection, &settle.lease) {
                    // The queue was deleted during the lease, so settling an orphan has no effect.
                    Some((consumer, seqs))
                        if !has_writes && !matches!(settle.outcome, Outcome::Extend { .. }) =>
                    {
                        ((connection, consumer), seqs.to_vec())
                    }
                    _ => shard.consumers.resolve_lease(connection, settle.lease.clone())?,
                };
                // A delivery that one part settles cannot be settled or extended by a later part.
                let is_unsettled = |seq| match settle.outcome {
                    Outcome::Extend { .. } => !settled.contains(&(key, seq)),
                    _ => settled.insert((key, seq)),
                };
                if !seqs.into_iter().all(is_unsettled) {
                    return Err(BrokerError::UnknownDelivery.into());
                }
            }
            Task::KvWrite(write, _) => session_store::admit_write(shard, write, &mut growth)?,
            Task::Atomic(_)
            | Task::Job(..)
            | Task::Route(_)
            | Task::RemoveEvents(_)
            | Task::EraseTopics(_)
            | Task::RestrictedRead(..) => {
                return Err(UNSUPPORTED.into());
            }
        }
        Ok(())
    };
    let mut parts = tasks.iter().enumerate();
    parts.try_for_each(|(index, task)| check(task).map_err(|refusal| refusal.at(task.position(index))))
}

/// Creates missing queues and topics in advance, because a limit can make that fail.
fn create_targets(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    tasks: &mut [Task],
) -> Result<(), Box<Refusal>> {
    for (index, task) in tasks.iter_mut().enumerate() {
        let position = task.position(index);
        if let Task::Publish(RoutedPublish { publish, targets, creation, .. }) = task
            && original_content(shard, publish).is_none()
        {
            publish::create_targets(shard, connection, vhost, publish, creation, targets)
                .map_err(|error| Refusal::of_publish(error.at(position), publish))?;
        }
    }
    Ok(())
}

/// Returns the content hash of an earlier publish with the same deduplication key.
fn original_content(shard: &Shard, publish: &Publish) -> Option<u64> {
    let key = &publish.dedup.as_ref()?.key;
    shard.log.logged().original_publish(key, shard.ctx.now.wall_ms).map(|original| original.content)
}
