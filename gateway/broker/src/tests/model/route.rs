//! Models the steps of routes and operator moves: lease a batch, then forward, move, skip or discard each
//! message.

use framegate_frame::Frame;

use super::{ExpectedEffect, ExpectedReply, Gate, Message, MessageStatus, Model, Queue};
use crate::types::definition::{QueueSpec, TopicSpec};
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::message::{Death, DeathReason, Delivery, Envelope};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::route::{Endpoint, RouteAction, RouteTask};

/// Returns the expiry time that the publisher chose, or 0 for none. A queue's TTL never follows a message.
pub(crate) fn publisher_expiry_ms(envelope: &Envelope) -> u64 {
    envelope.ttl_ms.map_or(0, |ttl_ms| envelope.time_ms + ttl_ms)
}

/// Notes a move in the dead-letter history, as a rejection by a queue without a name. It ends a cycle.
fn note_move(envelope: &mut Envelope, target: &Name) {
    *envelope = without_moves(envelope);
    if let Some(last) = envelope.deaths.first().cloned() {
        if last.queue == *target {
            envelope.exchange = last.exchange.clone();
            envelope.keys = last.keys.clone();
        }
        envelope.deaths.insert(0, Death { queue: Name::default(), reason: DeathReason::Rejected, ..last });
    }
}

/// Returns an envelope as clients must see it, with no trace of a move.
pub(crate) fn without_moves(envelope: &Envelope) -> Envelope {
    let mut envelope = envelope.clone();
    envelope.deaths.retain(|death| !death.queue.is_empty());
    envelope
}

/// Addresses an envelope to a topic.
fn to_topic(envelope: Envelope, topic: &Name) -> Envelope {
    let exchange = Name::from_static(crate::AMQ_TOPIC);
    let keys = smallvec::smallvec![topic.clone()];
    Envelope { exchange, keys, ..envelope }
}

impl Model {
    /// Applies a task of the route whose connection is `id`.
    pub(crate) fn route_task(&mut self, id: ConnectionId, request: RequestId, task: &RouteTask) {
        self.connections.get_mut(&id).expect("unknown connection").is_route = true;
        let (gate, reply) = match task {
            RouteTask::Pull(fetch) => {
                self.fetch(id, request, fetch);
                return self.enforce_limits();
            }
            RouteTask::Create(endpoint) => {
                self.create_endpoint(id, endpoint);
                (Gate::Read(self.pass()), ExpectedReply::Done)
            }
            RouteTask::Settle { target, messages } => {
                let result = self.apply_actions(id, target, messages);
                self.return_leases(id);
                result
            }
            RouteTask::ReadParked { .. } | RouteTask::MoveParked { .. } | RouteTask::Take { .. } => {
                unreachable!("the driver sends no task for parked messages")
            }
            RouteTask::Release => {
                for waiter in self.waiters.iter_mut().filter(|waiter| waiter.connection == id) {
                    waiter.deadline_ms = self.now.mono_ms;
                }
                self.return_leases(id);
                (Gate::Immediate, ExpectedReply::Done)
            }
        };
        self.expect(id, gate, ExpectedEffect::Reply(request, reply, None));
        self.enforce_limits();
    }

    /// Returns whether `id` is a route that must wait, because another route holds messages of the queue.
    pub(super) fn waits_for_route(&self, queue: &Queue, id: ConnectionId) -> bool {
        let is_route = |id: &ConnectionId| self.connections.get(id).is_some_and(|c| c.is_route);
        let mut holders = queue.messages.iter().filter_map(Message::lease).map(|lease| lease.connection);
        is_route(&id) && holders.any(|holder| holder != id && is_route(&holder))
    }

    /// Returns the existing queues that a message would reach through an endpoint.
    pub(crate) fn queues_behind(&self, target: &Endpoint, frame: &Frame) -> Vec<Name> {
        match target {
            Endpoint::Topic(topic) => self.queues_of(&to_topic(Envelope::default(), topic), frame),
            _ => self.state.queues.keys().filter(|name| *name == target.name()).cloned().collect(),
        }
    }

    fn create_endpoint(&mut self, id: ConnectionId, endpoint: &Endpoint) {
        let name = endpoint.name().clone();
        match endpoint {
            Endpoint::Topic(_) if !self.state.topics.contains_key(&name) => {
                self.create_topic(TopicSpec { name, age_ms_max: None, bytes_max: None });
            }
            Endpoint::Queue(_) if !self.state.queues.contains_key(&name) => {
                self.create_queue(QueueSpec { name, durable: true, ..QueueSpec::default() }, id);
            }
            _ => return,
        }
        self.record_coverage("endpoint created by a route");
    }

    /// Applies actions in order until one fails. Returns the reply and its gate.
    fn apply_actions(
        &mut self,
        id: ConnectionId,
        target: &Endpoint,
        messages: &[(RouteAction, Delivery)],
    ) -> (Gate, ExpectedReply) {
        let is_move = messages.iter().any(|(action, _)| *action == RouteAction::Move);
        let mut count = 0;
        let mut gate = if is_move { Gate::Unlogged(self.pass()) } else { Gate::Immediate };
        for (action, delivery) in messages {
            let source = &delivery.origin.name;
            let Some(message) = self.leased_message(id, delivery).cloned() else {
                self.record_coverage("source deleted during a route's batch");
                break;
            };
            let result = match action {
                RouteAction::Skip => {
                    self.skip(source, message.uid);
                    self.record_coverage("skipped by a route");
                    count += 1;
                    continue;
                }
                RouteAction::Discard => {
                    self.record_coverage("discarded by a route");
                    Ok(false)
                }
                RouteAction::Forward => self.forward(id, source, &message, target),
                RouteAction::Move => self.move_to(source, &message, target.name()),
            };
            match result {
                Ok(true) => gate = Gate::Logged(self.pass()),
                Ok(false) => {}
                Err(error) if count == 0 => return (Gate::Immediate, ExpectedReply::Error(error)),
                Err(_) => {
                    self.record_coverage("route's batch applied in part");
                    break;
                }
            }
            self.queue_mut(source).expect("queue not found").messages.retain(|m| m.uid != message.uid);
            self.count_removed(RemovalReason::Acked, 1);
            count += 1;
        }
        (gate, ExpectedReply::Settled(count))
    }

    fn leased_message(&self, id: ConnectionId, delivery: &Delivery) -> Option<&Message> {
        let queue = self.state.queues.get(&delivery.origin.name)?;
        let is_held = |m: &Message| m.lease().is_some_and(|lease| lease.connection == id);
        queue.messages.iter().find(|m| is_held(m) && queue.seq_of(m) == Some(delivery.origin.seq))
    }

    /// Returns the envelope with which a message leaves `source`, without anything that `source` added.
    fn outgoing_envelope(&mut self, source: &Name, message: &Message) -> Envelope {
        let expires_at_ms = publisher_expiry_ms(&message.envelope);
        if expires_at_ms != message.envelope.expires_at_ms {
            self.record_coverage("source's TTL left behind");
        }
        Envelope {
            persistent: message.envelope.persistent || self.state.queues[source].declared.is_quorum(),
            expires_at_ms,
            deliver_at_ms: 0,
            dedup: None,
            data_bytes: 0,
            ..(*message.envelope).clone()
        }
    }

    /// Adds a copy of a message to a route's target. Returns whether the reply waits for the log.
    fn forward(
        &mut self,
        id: ConnectionId,
        source: &Name,
        message: &Message,
        target: &Endpoint,
    ) -> Result<bool, &'static str> {
        self.create_endpoint(id, target);
        for name in self.queues_behind(target, &message.frame) {
            if self.would_refuse(&name, &message.frame) {
                // An earlier message of the batch may have arrived after its expiry time.
                self.expire(&name);
            }
            if self.would_refuse(&name, &message.frame) {
                self.record_coverage("route blocked by a full target");
                return Err("queue full");
            }
        }
        let envelope = self.outgoing_envelope(source, message);
        if envelope.expires_at_ms != 0 {
            self.record_coverage("publisher's expiry forwarded");
        }
        if let Endpoint::Topic(topic) = target {
            self.record_coverage("forwarded to a topic");
            self.route_and_store(&to_topic(envelope, topic), &message.frame);
            return Ok(true);
        }
        self.record_coverage("forwarded to a queue");
        let is_stored = self.state.queues[target.name()].stores(&envelope);
        self.enqueue(target.name(), envelope, &message.frame);
        Ok(is_stored)
    }

    /// Adds a copy of a message to the target of an operator's move. Returns whether the reply waits for
    /// the log.
    fn move_to(&mut self, source: &Name, message: &Message, target: &Name) -> Result<bool, &'static str> {
        let queue = self.state.queues.get(target).ok_or("not found")?;
        // A move never makes the target drop its head.
        if queue.would_exceed_limit(1, message.frame.data().len() as u64) {
            self.record_coverage("move stopped by a full target");
            return Err("queue full");
        }
        let mut envelope = Envelope { time_ms: self.now.wall_ms, ..self.outgoing_envelope(source, message) };
        envelope.expires_at_ms = publisher_expiry_ms(&envelope);
        note_move(&mut envelope, target);
        self.record_coverage("moved");
        let is_logged = message.stored || self.state.queues[target].stores(&envelope);
        self.enqueue(target, envelope, &message.frame);
        Ok(is_logged)
    }

    /// Requeues the messages that a route still holds, without counting a delivery attempt.
    fn return_leases(&mut self, id: ConnectionId) {
        let is_held = |m: &Message| m.lease().is_some_and(|lease| lease.connection == id);
        for name in self.queue_names() {
            if !self.state.queues[&name].messages.iter().any(is_held) {
                continue;
            }
            let queue = self.queue_mut(&name).expect("queue not found");
            for message in queue.messages.iter_mut().filter(|m| is_held(m)) {
                (message.status, message.skipped) = (MessageStatus::Ready, !message.refused_by.is_empty());
            }
            self.record_coverage("returned by a route");
        }
        self.remove_idle_consumers();
    }
}
