//! Generates the runs with routes, moves and policies, and plays the part of each route's task.

use super::super::route::publisher_expiry_ms;
use super::commands::{Binding, Generator, Message, ModelCommand, PEERS};
use super::policies::PolicyCommand;
use super::requests::{self, ROUTED_QUEUES};
use super::simulation::Simulation;
use crate::tests::rng::TestRng;
use crate::tests::scenarios::rig::name;
use crate::types::message::Delivery;
use crate::types::name::Name;
use crate::types::request::Fetch;
use crate::types::route::{Endpoint, ROUTE_CONSUMER, RouteAction, RouteTask};

/// The number of connections that run routes and moves. They follow the clients in `Simulation::peers`.
pub(super) const ROUTES: u64 = 3;

/// The commands and outcomes that even the shortest run must cover. The labels of policies count only
/// changes and removals that the declaration alone would not have caused.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "dead-letter cycle",
    "dead-letter cycle ended by a move",
    "dead-lettered by a policy",
    "discarded by a route",
    "dropped by a policy's byte limit",
    "dropped by a policy's length limit",
    "duplicate publish",
    "endpoint created by a route",
    "event refused as a whole",
    "expired by a policy",
    "forwarded to a queue",
    "forwarded to a topic",
    "kill",
    "move stopped by a full target",
    "moved",
    "policy changed",
    "policy deleted",
    "policy recovered",
    "policy set",
    "policy's delivery limit exceeded",
    "power failure",
    "publisher's expiry forwarded",
    "queue created under a policy",
    "queue expired by a policy",
    "refused by a policy",
    "returned by a route",
    "route blocked by a full target",
    "route waited for another",
    "route's batch applied in part",
    "skipped by a route",
    "source's TTL left behind",
    "stop",
    "strict policy passed over",
];

/// The outcomes that only a full run must cover.
pub(super) const RARE_COVERAGE: &[&str] = &["conflict", "source deleted during a route's batch"];

/// A step of the route or move on the connection `route`. `seed` selects its endpoints and actions.
#[derive(Debug, Clone)]
pub(super) struct RouteCommand {
    route: u64,
    step: RouteStep,
    seed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RouteStep {
    /// Settles the batch that the route holds, or else pulls one.
    Next,
    /// Like `Next`, but also settles the new batch before any other command.
    Batch,
    Create,
    /// Releases the leases or the pending pull.
    Release,
    /// Releases, and continues on a new connection, which has skipped nothing.
    Reconnect,
}

/// Generates a command of a run with routes, or `None` for one of the usual commands.
pub(super) fn generate(rng: &mut Generator) -> Option<ModelCommand> {
    let peer = rng.below(PEERS);
    let step = match rng.below(100) {
        0..=7 => RouteStep::Next,
        8..=19 => RouteStep::Batch,
        20 if rng.one_in(3) => RouteStep::Create,
        20 => RouteStep::Release,
        21 => RouteStep::Reconnect,
        22..=27 => return Some(ModelCommand::Policy(PolicyCommand::generate(rng))),
        28..=33 => return Some(ModelCommand::DeclareQueue { peer, queue: rng.queue(), mismatch: false }),
        // Without these, the consumers would leave few messages to routes and policies.
        34..=36 => return Some(ModelCommand::Cancel { peer, consumer: rng.below(4) }),
        37..=42 => return Some(ModelCommand::MakeDurable(u64::MAX)),
        43..=45 => return Some(ModelCommand::Wait(rng.below(400))),
        _ => return None,
    };
    Some(ModelCommand::Route(RouteCommand { route: rng.below(ROUTES), step, seed: rng.selector_value() }))
}

/// Restricts a publish to topics and the default exchange, and often makes it an event with a key.
pub(super) fn restrict_message(rng: &mut Generator, message: Message) -> Message {
    if !rng.one_in(5) {
        return Message { target: requests::TO_QUEUE, ..message };
    }
    let dedup = rng.maybe(2, |rng| (rng.below(60), 0)).or(message.dedup);
    Message { target: requests::TO_TOPIC, dedup, ..message }
}

/// Makes a binding connect `amq.topic` to a queue.
pub(super) fn restrict_binding(binding: Binding) -> Binding {
    Binding { exchange: requests::TOPIC_EXCHANGE, to_queue: true, arguments: 1, ..binding }
}

impl Simulation {
    pub(super) fn perform_route(&mut self, command: &RouteCommand) -> Result<(), String> {
        let peer = (PEERS + command.route) as usize;
        let rng = &mut TestRng::new(command.seed);
        let id = self.peers[peer].id;
        if matches!(command.step, RouteStep::Release | RouteStep::Reconnect) {
            self.route_batches.remove(&id);
            self.submit_route_task(peer, RouteTask::Release);
            if command.step == RouteStep::Reconnect {
                self.start_next_step()?;
                self.reconnect(peer);
            }
            return Ok(());
        }
        // A route has one request in flight at a time.
        if self.model.awaits_reply(id) {
            return Ok(());
        }
        if command.step == RouteStep::Create {
            let endpoint = self.choose_target(rng, &Name::default(), false);
            self.submit_route_task(peer, RouteTask::Create(endpoint));
            return Ok(());
        }
        if !self.route_batches.contains_key(&id) {
            let fetch = self.route_pull(rng);
            if self.model.state.queues.get(&fetch.queue).is_some_and(|q| self.model.waits_for_route(q, id)) {
                self.model.record_coverage("route waited for another");
            }
            self.submit_route_task(peer, RouteTask::Pull(fetch));
            if command.step == RouteStep::Next {
                return Ok(());
            }
            self.start_next_step()?;
        }
        if let Some(batch) = self.route_batches.remove(&id) {
            let task = self.route_settlement(rng, batch);
            self.submit_route_task(peer, task);
        }
        Ok(())
    }

    fn submit_route_task(&mut self, peer: usize, task: RouteTask) {
        let peer = &mut self.peers[peer];
        let request = self.rig.send_route_task(peer, task.clone());
        self.model.route_task(peer.id, request, &task);
    }

    /// Builds a pull, usually from a queue that has messages.
    fn route_pull(&self, rng: &mut TestRng) -> Fetch {
        let queues = &self.model.state.queues;
        let mut sources: Vec<Name> = ROUTED_QUEUES.iter().map(|queue| name(queue)).collect();
        let has_messages = |source: &Name| queues.get(source).is_some_and(|queue| !queue.messages.is_empty());
        if rng.below(8) > 0 && sources.iter().any(has_messages) {
            sources.retain(has_messages);
        }
        Fetch {
            consumer: ROUTE_CONSUMER,
            queue: sources.swap_remove(rng.below(sources.len() as u64) as usize),
            max: 1 + rng.below(5) as u32,
            wait_ms: 1 + rng.below(600),
            auto_ack: false,
            lease_ms: None,
            tokens: false,
        }
    }

    /// Chooses a target and an action for each message. The messages without an action return to the source.
    fn route_settlement(&self, rng: &mut TestRng, mut batch: Vec<Delivery>) -> RouteTask {
        let model = &self.model;
        let source = batch[0].origin.name.clone();
        let is_move = rng.below(3) == 0 || (source == "d.busy" && rng.below(2) == 0);
        let target = self.choose_target(rng, &source, is_move);
        let reached = model.queues_behind(&target, &batch[0].frame);
        if reached.contains(&source) || *target.name() == source {
            // The route's task detects the cycle, and applies no action.
            batch.clear();
        } else if reached.iter().any(|queue| model.has_limit_and_consumers(queue)) {
            // Whether the target is full depends on the deliveries between the messages.
            batch.truncate(1);
        }
        // A message that arrives exactly at its expiry time may be delivered or expire.
        let batch = batch.into_iter().take_while(|m| publisher_expiry_ms(&m.envelope) != model.now.wall_ms);
        let mut action = || match rng.below(10) {
            _ if is_move => RouteAction::Move,
            0 | 1 => RouteAction::Skip,
            2 => RouteAction::Discard,
            _ => RouteAction::Forward,
        };
        RouteTask::Settle { target, messages: batch.map(|message| (action(), message)).collect() }
    }

    fn choose_target(&self, rng: &mut TestRng, source: &Name, is_move: bool) -> Endpoint {
        let queue = match rng.below(5) {
            // `retry` returns these dead letters to the queue that dropped them.
            1.. if *source == "d.busy" => name("retry"),
            0 if !is_move => return Endpoint::Topic(name(requests::pick(&["t.a", "t.b"], rng.below(2)))),
            _ => name(requests::pick(&ROUTED_QUEUES, rng.below(1 << 20))),
        };
        // A route creates queues without properties, and only `in` and the dead-letter queues have none.
        let is_usable = is_move || queue.starts_with("d.") || self.model.state.queues.contains_key(&queue);
        Endpoint::Queue(if is_usable { queue } else { name("in") })
    }
}
