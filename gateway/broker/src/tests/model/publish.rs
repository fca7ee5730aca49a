//! Models request dispatch, publishing and atomic requests.

use framegate_frame::Frame;

use super::broker_events::field;
use super::expect::{AppendedEvent, PublishResult};
use super::{DedupEntry, ExpectedEffect, ExpectedReply, Gate, Model};
use crate::types::definition::{ExchangeKind, Overflow, QueueSpec, TopicSpec};
use crate::types::event::EventKind;
use crate::types::ids::{ConnectionId, ConsumerId, RequestId};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::request::{Answer, Define, Publish, PublishKind, Request};

/// The deduplication window.
const DEDUP_WINDOW_MS: u64 = 10 * 60 * 1000;

/// The outcome of a publish that passed validation.
struct Accepted {
    result: PublishResult,
    gate: Gate,
    envelope: Envelope,
    /// Whether a full queue rejected the message.
    queue_full: bool,
}

impl Model {
    /// Applies a request.
    pub(crate) fn request(&mut self, id: ConnectionId, request_id: RequestId, request: &Request) {
        self.dispatch(id, request_id, request);
        self.enforce_limits();
    }

    fn dispatch(&mut self, id: ConnectionId, request_id: RequestId, request: &Request) {
        let mut new_consumer = None;
        // The model does not track which of the earlier records are definitions.
        let after_definitions = Gate::Unlogged(self.pass());
        let (gate, reply) = match request {
            Request::Publish(publish) => return self.publish(id, request_id, publish),
            Request::Atomic(parts) => return self.atomic(id, request_id, parts),
            Request::Fetch(fetch) => return self.fetch(id, request_id, fetch),
            Request::Consume(consume) => {
                new_consumer = Some(consume.consumer);
                (after_definitions, self.consume(id, consume))
            }
            Request::Credit(credit) => {
                self.credit(id, *credit);
                (Gate::Immediate, ExpectedReply::Done)
            }
            Request::Cancel(consumer) => (Gate::At(0), self.cancel(id, *consumer)),
            Request::Settle(settle) => match self.settle(id, settle) {
                Ok(count) if settle.answer => (Gate::Immediate, ExpectedReply::Settled(count)),
                Ok(_) => return self.remove_idle_consumers(),
                Err(error) => (Gate::Immediate, ExpectedReply::Error(error)),
            },
            Request::Recover(consumer) => {
                (Gate::Immediate, ExpectedReply::Settled(self.recover(id, *consumer)))
            }
            Request::Define(define) => match (self.define(id, define), define) {
                (
                    (Gate::Immediate, reply),
                    Define::Queue(_) | Define::Exchange(_) | Define::Topic(_) | Define::Bind(_),
                ) => (after_definitions, reply),
                ((Gate::Immediate, reply), _) => (self.read_gate(&reply), reply),
                (expected, _) => expected,
            },
            Request::Query(_) | Request::Browse(_) | Request::Report(_) | Request::Configure(_) => return,
            Request::ConsumeGroup(consume, member) => {
                new_consumer = Some(consume.consumer);
                (after_definitions, self.consume_group(id, consume, member))
            }
            Request::FetchGroup(fetch, member) => return self.fetch_group(id, request_id, fetch, member),
            Request::Job(request) => return self.job(id, request_id, request),
            // The driver does not make these requests.
            Request::Mailbox { .. }
            | Request::DefineAnyDurability(_)
            | Request::Release(_)
            | Request::Annotate(..) => return,
        };
        self.remove_idle_consumers();
        let new_consumer = new_consumer.filter(|_| reply == ExpectedReply::Done);
        self.expect(id, gate, ExpectedEffect::Reply(request_id, reply, new_consumer));
    }

    fn publish(&mut self, id: ConnectionId, request: RequestId, publish: &Publish) {
        match self.accept_publish(id, publish) {
            Ok(accepted) => {
                self.return_unrouted(id, request, publish, &accepted);
                match publish.answer {
                    Answer::Cumulative if accepted.queue_full => {
                        self.expect(id, Gate::Immediate, ExpectedEffect::Refused(request));
                    }
                    Answer::Reply if accepted.queue_full => {
                        let error = ExpectedReply::Error("queue full");
                        self.expect(id, Gate::Immediate, ExpectedEffect::Reply(request, error, None));
                    }
                    Answer::None | Answer::Part => {}
                    Answer::Cumulative => self.expect(id, accepted.gate, ExpectedEffect::Confirm(request)),
                    Answer::Reply => {
                        self.expect(
                            id,
                            accepted.gate,
                            ExpectedEffect::Reply(request, ExpectedReply::Published(accepted.result), None),
                        );
                    }
                }
            }
            Err(error) if publish.answer == Answer::Cumulative => {
                self.expect(
                    id,
                    self.read_gate(&ExpectedReply::Error(error)),
                    ExpectedEffect::Refused(request),
                );
            }
            Err(error) => {
                self.expect(
                    id,
                    Gate::Immediate,
                    ExpectedEffect::Reply(request, ExpectedReply::Error(error), None),
                );
            }
        }
    }

    /// Expects a mandatory publish to be returned if it had no target.
    fn return_unrouted(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        publish: &Publish,
        accepted: &Accepted,
    ) {
        if publish.mandatory && !accepted.result.routed {
            self.expect_event(
                EventKind::MessageReturned,
                "",
                &[field("exchange", publish.exchange.as_str())],
            );
            let effect =
                ExpectedEffect::Returned(request, Box::new(accepted.envelope.clone()), publish.frame.clone());
            self.expect(id, Gate::Immediate, effect);
        }
    }

    /// Applies every part, rolling back if one fails.
    fn atomic(&mut self, id: ConnectionId, request: RequestId, parts: &[Request]) {
        let savepoint = self.savepoint();
        let coverage = self.coverage.clone();
        let events = self.events.len();
        let dedups = self.dedups.len();
        let expected_events = self.expected_events.len();
        let mut accepted = Vec::new();
        let mut refused = false;
        for part in parts {
            refused |= match part {
                Request::Publish(publish) => match self.accept_publish(id, publish) {
                    Ok(outcome) => {
                        let queue_full = outcome.queue_full;
                        accepted.push((publish, outcome));
                        queue_full
                    }
                    Err(_) => true,
                },
                Request::Settle(settle) => self.settle(id, settle).is_err(),
                _ => true,
            };
            if refused {
                break;
            }
        }
        if refused {
            self.roll_back(savepoint);
            self.expected_events.truncate(expected_events);
            self.events.truncate(events);
            self.dedups.truncate(dedups);
            self.coverage = coverage;
            self.overflow_dead_letters.clear();
            self.record_coverage("atomic request refused");
            return self.expect(
                id,
                Gate::Immediate,
                ExpectedEffect::Reply(request, ExpectedReply::Refused, None),
            );
        }
        self.remove_idle_consumers();
        let mut gate = Gate::Immediate;
        let mut result = Vec::new();
        for (publish, outcome) in accepted {
            self.return_unrouted(id, request, publish, &outcome);
            if self.earliest_lsn(outcome.gate) > self.earliest_lsn(gate) || gate == Gate::Immediate {
                gate = outcome.gate;
            }
            result.push(outcome.result);
        }
        self.expect(id, gate, ExpectedEffect::Reply(request, ExpectedReply::Atomic(result), None));
    }

    /// Applies a publish without queueing its reply.
    fn accept_publish(&mut self, id: ConnectionId, publish: &Publish) -> Result<Accepted, &'static str> {
        let now = self.now;
        let exchange = self.state.routing.exchanges.get(&publish.exchange).ok_or("not found")?;
        if exchange.internal {
            return Err("reserved");
        }
        let envelope = Envelope {
            newest_first: false,
            job_group: None,
            exchange: publish.exchange.clone(),
            keys: publish.keys.clone(),
            persistent: publish.persistent,
            priority: publish.priority,
            deliver_at_ms: if publish.delay_ms == 0 { 0 } else { now.wall_ms + publish.delay_ms },
            expires_at_ms: publish.ttl_ms.map_or(0, |ttl| now.wall_ms + ttl),
            time_ms: now.wall_ms,
            dedup: publish.dedup,
            publisher: publish.publisher.clone(),
            ttl_ms: publish.ttl_ms,
            data_bytes: 0,
            attempts: 0,
            deaths: Vec::new(),
            annotations: None,
        };
        if let Some(dedup) = &publish.dedup {
            let entry = self.dedups.iter().rev().find(|entry| entry.key == dedup.key);
            let entry = entry.filter(|entry| match (entry.topic, entry.queue) {
                (Some(id), _) => self.state.topics.values().any(|topic| topic.instance_id == id),
                (None, Some(id)) => self.state.queues.values().any(|queue| queue.instance_id == id),
                (None, None) => true,
            });
            if let Some(entry) = entry.filter(|entry| entry.time_ms + DEDUP_WINDOW_MS >= now.wall_ms) {
                if entry.content != dedup.content {
                    return Err("conflict");
                }
                let result = PublishResult { queues: 0, event: entry.event, duplicate: true, routed: true };
                return Ok(Accepted { result, gate: entry.gate, envelope, queue_full: false });
            }
        }
        // A message with a deduplication key reaches all of its targets or none.
        let is_full = |name: &Name| self.would_refuse(name, &publish.frame);
        if publish.dedup.is_some() && self.queues_of(&envelope, &publish.frame).iter().any(is_full) {
            if publish.kind == PublishKind::Topic || !self.topics_of(&envelope, &publish.frame).is_empty() {
                self.record_coverage("event refused as a whole");
            }
            return Err("queue full");
        }
        let key = publish.keys.first().cloned().unwrap_or_default();
        if publish.kind == PublishKind::Topic && !self.state.topics.contains_key(&key) {
            self.create_topic(TopicSpec { name: key.clone(), age_ms_max: None, bytes_max: None });
        }
        let is_routable = !self.queues_of(&envelope, &publish.frame).is_empty()
            || !self.topics_of(&envelope, &publish.frame).is_empty();
        if publish.kind == PublishKind::Queue && !is_routable {
            self.create_queue(QueueSpec { name: key, durable: true, ..QueueSpec::default() }, id);
            self.record_coverage("queue created by publish");
        }
        let key = publish.keys.first().map_or("", Name::as_str);
        let fields = [field("exchange", publish.exchange.as_str()), field("routing_key", key)];
        self.expect_event(EventKind::MessagePublished, "", &fields);
        let (result, gate, queue_full) = self.route_and_store(&envelope, &publish.frame);
        if result.queues > 0 || result.event.is_some() {
            self.expect_event(EventKind::MessageRouted, "", &fields);
        }
        if !result.routed {
            self.record_coverage("unroutable");
        }
        Ok(Accepted { result, gate, envelope, queue_full })
    }

    /// Routes and stores a message. Returns the result, the gate of its confirm, and whether a full queue
    /// rejected it.
    pub(super) fn route_and_store(
        &mut self,
        envelope: &Envelope,
        frame: &Frame,
    ) -> (PublishResult, Gate, bool) {
        let queues = self.queues_of(envelope, frame);
        let mut stored = false;
        let mut count = 0;
        let queue_full = queues.iter().any(|name| self.would_refuse(name, frame));
        for name in &queues {
            let is_durable = self.state.queues.get(name).is_some_and(|q| q.stores(envelope));
            if self.try_enqueue(name, envelope, frame) {
                stored |= is_durable;
                count += 1;
            }
        }
        let delayed_exchanges = self.routes_of(envelope, frame).delayed_exchanges;
        stored |= envelope.persistent && !delayed_exchanges.is_empty();
        let topics = self.topics_of(envelope, frame);
        let has_subscriber = self.has_live_subscriber(envelope, frame);
        self.record_unretained_gap(envelope, frame, &topics);
        let mut result = PublishResult { queues: count, event: None, duplicate: false, routed: false };
        let exchange = self.state.routing.exchanges.get(&envelope.exchange);
        if exchange.is_some_and(|e| matches!(e.kind, ExchangeKind::ConsistentHash(_))) && count > 0 {
            self.record_coverage("routed by hash");
        }
        result.routed =
            !queues.is_empty() || !topics.is_empty() || !delayed_exchanges.is_empty() || has_subscriber;
        for exchange in delayed_exchanges {
            self.hold_delayed(&exchange, envelope, frame);
        }
        let logged = Gate::Logged(self.pass());
        let retaining = topics.clone();
        for topic in topics {
            if envelope.exchange != crate::AMQ_TOPIC && envelope.keys.first() != Some(&topic) {
                self.record_coverage("event routed by binding");
            }
            let index = self.events.len();
            stored = true;
            let offset = self.append(Some(topic), envelope.clone(), frame.clone(), logged);
            result.event = result.event.or(offset.map(|offset| AppendedEvent { offset, index }));
        }
        if has_subscriber {
            self.append_live(envelope, frame, &retaining);
        }
        if let Some(dedup) = envelope.dedup.filter(|_| stored) {
            let event = result.event;
            let gate = logged;
            let time_ms = self.now.wall_ms;
            let topic = retaining.first().map(|name| self.state.topics[name].instance_id);
            let durable =
                queues.iter().map(|name| &self.state.queues[name]).filter(|queue| queue.is_stored());
            let queue = durable.map(|queue| queue.instance_id).min();
            let key = dedup.key;
            let content = dedup.content;
            self.dedups.push(DedupEntry { key, content, time_ms, event, gate, topic, queue });
        }
        (result, if stored { logged } else { Gate::Immediate }, queue_full)
    }

    /// Adds a copy of a message to a queue and returns its uid, or `None` if the queue does not exist.
    pub(super) fn enqueue(&mut self, name: &Name, envelope: Envelope, frame: &Frame) -> Option<u64> {
        let uid = self.allocate_uid();
        let pass = self.pass();
        let now = self.now;
        let from_broker = self.from_broker;
        let queue = self.queue_mut(name)?;
        let gate = match queue.is_gated() {
            false => Gate::Immediate,
            true if envelope.persistent => Gate::Logged(pass),
            true => Gate::AfterEarlier(pass),
        };
        queue.put(uid, envelope, frame.clone(), gate, now.mono_ms, now.wall_ms);
        if let Some(message) = queue.messages.last_mut() {
            message.arrival_pass = pass;
            message.from_broker = from_broker;
        }
        Some(uid)
    }

    /// Routes a message through the exchanges, without storing it.
    pub(super) fn routes_of(&self, envelope: &Envelope, frame: &Frame) -> super::routing::Routes {
        let queues = &self.state.queues;
        let topics = &self.state.topics;
        let has_implicit_target = |by_name: bool| {
            envelope.keys.iter().any(|key| {
                let has_subscriber = !by_name && self.is_watched(key);
                (by_name && queues.contains_key(key)) || topics.contains_key(key) || has_subscriber
            })
        };
        let delayed = envelope.deliver_at_ms != 0;
        self.state.routing.route(&envelope.exchange, &envelope.keys, frame, delayed, has_implicit_target)
    }

    /// Returns the distinct target queues of a message.
    pub(super) fn queues_of(&self, envelope: &Envelope, frame: &Frame) -> Vec<Name> {
        let routes = self.routes_of(envelope, frame);
        let named = envelope.keys.iter().filter(|_| routes.default_exchange).cloned();
        let mut targets: Vec<Name> = Vec::new();
        for name in routes.queues.into_iter().chain(named) {
            if self.state.queues.contains_key(&name) && !targets.contains(&name) {
                targets.push(name);
            }
        }
        targets
    }

    /// Returns whether a publish targets a queue whose overflow behaviour depends on consumer timing.
    pub(crate) fn is_limited(&self, request: &Request) -> bool {
        let Request::Publish(publish) = request else { return false };
        let exchange = publish.exchange.clone();
        let keys = publish.keys.clone();
        let envelope = Envelope { exchange, keys, ..Envelope::default() };
        let limited = |n: &Name| {
            self.state.queues[n].spec.properties.overflow != Overflow::DropHead
                || self.has_limit_and_consumers(n)
        };
        self.queues_of(&envelope, &publish.frame).iter().any(limited)
    }

    /// Returns whether a consumer's queue has a length or byte limit.
    pub(crate) fn is_limited_for(&self, id: ConnectionId, consumer: ConsumerId) -> bool {
        let entry = self.connections.get(&id).and_then(|c| c.consumers.get(&consumer));
        let queue = entry.and_then(|entry| self.state.queues.get(&entry.queue));
        let properties = queue.map(|queue| &queue.spec.properties);
        properties.is_some_and(|p| p.length_max.is_some() || p.bytes_max.is_some())
    }

    /// Returns the distinct target topics of a message, by name and by binding.
    pub(super) fn topics_of(&self, envelope: &Envelope, frame: &Frame) -> Vec<Name> {
        let routes = self.routes_of(envelope, frame);
        let named = |key: &&Name| {
            let by_name = routes.default_exchange && !self.state.queues.contains_key(*key);
            (routes.topic_exchange || by_name) && self.state.topics.contains_key(*key)
        };
        let mut targets: Vec<Name> = Vec::new();
        for target in &routes.topic_targets {
            let names = match target {
                Some(topic) => vec![topic.clone()],
                None => envelope.keys.iter().filter(named).cloned().collect(),
            };
            for name in names {
                if !targets.contains(&name) {
                    targets.push(name);
                }
            }
        }
        targets
    }

    /// Appends a live-only event, which reaches current subscribers but is not retained. Does nothing if one
    /// of `topics` retains the message under its routing key.
    pub(super) fn append_live(&mut self, envelope: &Envelope, frame: &Frame, topics: &[Name]) {
        if envelope.keys.first().is_none_or(|key| !topics.contains(key)) {
            let has_pending_events = self.events.len() > self.visible;
            let gate = if has_pending_events { Gate::AfterEarlier(self.pass()) } else { Gate::Immediate };
            self.append(None, envelope.clone(), frame.clone(), gate);
        }
    }

    /// Returns whether a live subscription matches the message.
    pub(super) fn has_live_subscriber(&self, envelope: &Envelope, frame: &Frame) -> bool {
        let routes = self.routes_of(envelope, frame);
        routes.topic_exchange && envelope.keys.iter().any(|key| self.is_watched(key))
    }
}
