//! Compares the shard's effects and state with the model.

use std::collections::{BTreeMap, VecDeque};

use framegate_frame::Frame;
use framegate_storage::ShardId;

use super::super::route::without_moves;
use super::super::{Gate, Model};
use super::commands::PEERS;
use super::simulation::Simulation;
use crate::feed::FeedItem;
use crate::shard::Shard;
use crate::tests::scenarios::rig::name;
use crate::types::definition::BindingSpec;
use crate::types::ids::{ConnectionId, QueueId, RequestId, Seq};
use crate::types::message::Delivery;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{BindingInfo, Effect, JobInfo, JobReply, Query, Reply};

/// An effect that a connection received, or a served pull whose reply is still queued.
#[expect(clippy::large_enum_variant, reason = "there are few at a time")]
enum Observed {
    Effect(Effect),
    Fetched { request: RequestId, messages: Vec<Delivery>, remaining: u64, is_uncached: bool },
    Pulled { request: RequestId, jobs: Vec<JobInfo>, is_uncached: bool },
}

/// The effects that are not validated yet, by connection and, for a served pull, by request.
type Streams = BTreeMap<(ConnectionId, Option<RequestId>), VecDeque<Observed>>;

impl Simulation {
    /// Validates the effects of this pass. Returns whether another pass is needed.
    pub(super) fn validate_effects(&mut self) -> Result<bool, String> {
        let mut needs_pass = self.validate_connections(Model::run_deferred)?;
        for (slot, subscription) in &mut self.subscriptions {
            for item in self.rig.read(subscription) {
                let observed = self.model.accept_feed_item(*slot, &item);
                observed.map_err(|error| {
                    format!("subscription {slot}: {error}, received {}", describe_item(&item))
                })?;
            }
            needs_pass |= subscription.is_replaying();
            if subscription.is_replaying() {}
        }
        if self.rig.wait_for_read() {
            self.model.read_ms = self.rig.now.mono_ms;
            needs_pass = true;
        }
        Ok(needs_pass)
    }

    /// Validates what the connections have received, searching for an interleaving with the steps of `run_deferred`
    /// that the model accepts. Returns whether another pass is needed.
    pub(super) fn validate_connections(
        &mut self,
        run_deferred: fn(&mut Model) -> bool,
    ) -> Result<bool, String> {
        let mut needs_pass = false;
        let mut streams = Streams::new();
        for index in 0..self.peers.len() {
            let id = self.peers[index].id;
            let effects = self.peers[index].effects();
            let stream = streams.entry((id, None)).or_default();
            for effect in effects {
                let bytes = window_bytes(&effect);
                if bytes > 0 && self.budget.has_small_window() {
                    self.rig.release_window(&self.peers[index], bytes);
                    needs_pass = true;
                }
                if let Effect::Reply(_, Ok(Reply::Fetched { messages, .. })) = &effect
                    && index >= PEERS as usize
                    && !messages.is_empty()
                {
                    self.route_batches.insert(id, messages.clone());
                }
                stream.push_back(Observed::Effect(effect));
            }
        }
        for index in 0..self.peers.len() {
            let id = self.peers[index].id;
            let served = self.served_pulls(id, streams.get(&(id, None)));
            streams.extend(
                served.into_iter().map(|(request, observed)| ((id, Some(request)), [observed].into())),
            );
        }
        while streams.values().any(|stream| !stream.is_empty()) {
            let mut errors = Vec::new();
            let mut progressed = false;
            for key @ (id, _) in streams.keys().copied().collect::<Vec<_>>() {
                loop {
                    progressed |= self.accept_auto_acks_before(key, &mut streams);
                    let stream = streams.entry(key).or_default();
                    let Some(observed) = stream.front() else { break };
                    match accept(&mut self.model, id, observed) {
                        Ok(()) => {
                            progressed = true;
                            stream.pop_front();
                        }
                        Err(reason) => {
                            errors.push(format!("connection {id} received {}: {reason}", describe(observed)));
                            break;
                        }
                    }
                }
            }
            if !progressed && !run_deferred(&mut self.model) {
                return Err(errors.join("\n"));
            }
        }
        while run_deferred(&mut self.model) {}
        Ok(needs_pass)
    }

    /// If the next effect of `key` takes a slot of a queue's concurrency limit, first accepts that queue's
    /// auto-ack deliveries. They need a free slot but keep none, so the opposite order could refuse them.
    fn accept_auto_acks_before(
        &mut self,
        key: (ConnectionId, Option<RequestId>),
        streams: &mut Streams,
    ) -> bool {
        let next_use = |model: &Model, id, stream: &VecDeque<Observed>| match stream.front()? {
            Observed::Effect(Effect::Delivery(delivery)) => {
                model.concurrency_use(id, delivery).map(|(queue, auto_ack)| (queue.clone(), auto_ack))
            }
            _ => None,
        };
        let Some((queue, false)) = next_use(&self.model, key.0, &streams[&key]) else { return false };
        let auto_ack = Some((queue, true));
        let mut progressed = false;
        for (&(id, _), stream) in streams {
            while next_use(&self.model, id, stream) == auto_ack
                && accept(&mut self.model, id, &stream[0]).is_ok()
            {
                stream.pop_front();
                progressed = true;
            }
        }
        progressed
    }

    /// Returns newly served pulls, including those whose replies are waiting for durability.
    fn served_pulls(
        &self,
        id: ConnectionId,
        stream: Option<&VecDeque<Observed>>,
    ) -> Vec<(RequestId, Observed)> {
        let received = stream.into_iter().flatten();
        let received =
            received.filter_map(|item| if let Observed::Effect(e) = item { Some(e) } else { None });
        let gated = self.rig.shard.outboxes().gated_effects(id);
        let mut served = Vec::new();
        for effect in received.chain(gated.into_iter().flatten()) {
            if let Effect::Reply(request, Ok(Reply::Job(JobReply::Pulled(jobs)))) = effect
                && !self.model.is_served(id, *request)
            {
                let queue =
                    jobs.first().and_then(|info| self.rig.shard.topology().queue("/", &info.job.queue));
                let is_uncached = queue.is_some_and(|queue| is_uncached(&self.rig.shard, queue));
                served.push((
                    *request,
                    Observed::Pulled { request: *request, jobs: jobs.clone(), is_uncached },
                ));
            }
            if let Effect::Reply(request, Ok(Reply::Fetched { messages, remaining })) = effect
                && !self.model.is_served(id, *request)
            {
                let is_topic =
                    messages.first().is_some_and(|m| self.model.state.topics.contains_key(&m.origin.name));
                // Group events are read on demand.
                let queue = messages.first().map(|m| QueueId(m.origin.id));
                let is_uncached = is_topic || queue.is_some_and(|queue| is_uncached(&self.rig.shard, queue));
                served.push((
                    *request,
                    Observed::Fetched {
                        request: *request,
                        messages: messages.clone(),
                        remaining: *remaining,
                        is_uncached,
                    },
                ));
            }
        }
        served
    }

    /// Copies into the model the LSN that the shard waits for before it delivers each transient message in a
    /// `deliver_durable` queue.
    pub(super) fn resolve_gates(&mut self) {
        let shard = &self.rig.shard;
        let pass = self.model.pass();
        self.model.adopt_pending_events(shard.topics().gated_count());
        for (name, queue) in &mut self.model.state.queues {
            if !queue.messages.iter().any(|m| m.gate == Gate::AfterEarlier(pass)) {
                continue;
            }
            let Some(id) = shard.topology().queue("/", name) else { continue };
            let Some(state) = shard.log().queue(id) else { continue };
            let seqs: Vec<u64> = state.slots.iter().map(|(seq, _)| seq).collect();
            let gate_lsn = |index: usize| shard.queues().gate_of(id, *seqs.get(index)?).map(|gate| gate.0);
            std::rc::Rc::make_mut(queue).resolve_gates(pass, gate_lsn);
        }
    }

    /// Compares the names, counts and sizes of all queues.
    pub(super) fn compare_counts(&mut self) -> Result<(), String> {
        let Ok(Reply::Queues(queues)) = self.rig.shard.query(&name("/"), Query::Queues) else {
            return Err("expected a list of queues".to_owned());
        };
        let actual: Vec<_> = queues
            .iter()
            .map(|q| (q.name.clone(), q.durable, q.ready, q.unacked, q.bytes, q.consumers))
            .collect();
        let expected: Vec<_> = self
            .model
            .state
            .queues
            .iter()
            .map(|(name, q)| {
                let consumers = self.model.consumer_count(q);
                (name.clone(), q.spec.durable, q.ready(), q.unacked(), q.bytes(), consumers)
            })
            .collect();
        if actual != expected {
            return Err(format!(
                "queues (name, durable, ready, unacked, bytes, consumers)\n{actual:?}, expected\n{expected:?}"
            ));
        }
        Ok(())
    }

    /// Checks that messages left their queues only for the reasons that the model predicts. Together with the
    /// shard's own check that added minus removed equals stored, this accounts for every message.
    pub(super) fn compare_removals(&self) -> Result<(), String> {
        let topic_reasons =
            [RemovalReason::Retention, RemovalReason::TopicDeleted].map(RemovalReason::as_str);
        let removed = &self.model.state.removed;
        for (reason, actual) in self.rig.shared().messages.removed() {
            let expected = removed.get(reason).copied().unwrap_or(0);
            if actual != expected && !topic_reasons.contains(&reason) {
                return Err(format!("{actual} messages were removed as '{reason}', expected {removed:?}"));
            }
        }
        Ok(())
    }

    /// Compares all state, message by message.
    pub(super) fn compare_content(&mut self) -> Result<(), String> {
        self.compare_counts()?;
        self.compare_definitions()?;
        self.compare_topics()?;
        self.compare_messages()?;
        self.compare_jobs()?;
        self.rig.shard.check_invariants();
        Ok(())
    }

    fn compare_messages(&mut self) -> Result<(), String> {
        let shard = &self.rig.shard;
        for (name, queue) in &self.model.state.queues {
            let id = shard.topology().queue("/", name).ok_or(format!("{name} does not exist"))?;
            let state = shard.log().queue(id).ok_or(format!("{name} has no state"))?;
            shard.queues().get(id).ok_or(format!("{name} is not live"))?;
            let seqs: Vec<u64> = state.slots.iter().map(|(seq, _)| seq).collect();
            if seqs.len() != queue.messages.len() {
                return Err(format!("{name} has {seqs:?}, expected {} messages", queue.messages.len()));
            }
            for (seq, message) in seqs.into_iter().zip(&queue.messages) {
                let text = text(&message.frame);
                if queue.seq_of(message).is_some_and(|expected| expected != seq) {
                    return Err(format!("'{text}' of {name} has unexpected sequence number {seq}"));
                }
                let envelope =
                    state.envelope(Seq(seq)).map(|envelope| queue.comparable(&without_moves(&envelope)));
                if envelope.as_ref() != Some(&message.delivered_envelope()) {
                    return Err(format!(
                        "'{text}' of {name} has {envelope:?}, expected {:?}",
                        message.delivered_envelope()
                    ));
                }
                let stored = state.slots.get(seq).and_then(|slot| slot.body());
                let stored = stored.map(|body| shard.log().store().fetch(ShardId(0), &[body]).remove(0));
                if let Some(stored) = stored
                    && stored.as_ref().ok() != Some(message.frame.as_bytes())
                {
                    return Err(format!("'{text}' of {name} is stored as {stored:?}"));
                }
                let cached = shard.bodies().frame(id, seq);
                if cached.is_some_and(|frame| frame.as_bytes() != message.frame.as_bytes()) {
                    return Err(format!("'{text}' of {name} differs in the cache"));
                }
            }
        }
        Ok(())
    }

    fn compare_topics(&mut self) -> Result<(), String> {
        let Ok(Reply::Topics(topics)) = self.rig.shard.query(&name("/"), Query::Topics) else {
            return Err("expected a list of topics".to_owned());
        };
        let actual: Vec<_> =
            topics.iter().map(|t| (t.name.clone(), t.first.0, t.next.0, t.subscribers)).collect();
        let expected: Vec<_> = self
            .model
            .state
            .topics
            .values()
            .map(|t| {
                let subscribers = self.model.subscriber_count(&t.spec.name);
                (t.spec.name.clone(), t.first(), t.next, subscribers)
            })
            .collect();
        if actual != expected {
            return Err(format!(
                "topics (name, first, next, subscribers)\n{actual:?}, expected\n{expected:?}"
            ));
        }
        Ok(())
    }

    fn compare_definitions(&mut self) -> Result<(), String> {
        let shard = &self.rig.shard;
        let Ok(Reply::Exchanges(exchanges)) = shard.query(&name("/"), Query::Exchanges) else {
            return Err("expected a list of exchanges".to_owned());
        };
        let is_declared = |n: &Name| !n.is_empty() && !n.starts_with("amq.");
        let actual: Vec<_> =
            exchanges.iter().filter(|e| is_declared(&e.name)).map(|e| (&e.name, &e.kind)).collect();
        let routing = &self.model.state.routing;
        let expected: Vec<_> =
            routing.exchanges.values().filter(|e| is_declared(&e.name)).map(|e| (&e.name, &e.kind)).collect();
        if actual != expected {
            return Err(format!("exchanges {actual:?}, expected {expected:?}"));
        }
        let Ok(Reply::Bindings(bindings)) =
            shard.query(&name("/"), Query::Bindings { exchange: None, queue: None })
        else {
            return Err("expected a list of bindings".to_owned());
        };
        let info = |b: &BindingSpec| BindingInfo {
            exchange: b.exchange.clone(),
            target: b.target.clone(),
            key: b.key.clone(),
            arguments: b.arguments.clone(),
        };
        let expected: Vec<_> = routing.bindings.iter().map(info).collect();
        if bindings != expected {
            return Err(format!("bindings\n{bindings:?}, expected\n{expected:?}"));
        }
        Ok(())
    }
}

/// Returns whether any of the queue's bodies is not cached.
fn is_uncached(shard: &Shard, id: QueueId) -> bool {
    shard
        .log()
        .queue(id)
        .is_some_and(|state| state.slots.iter().any(|(seq, _)| !shard.bodies().contains(id, seq)))
}

/// Checks an observation against the model, and applies it if it is valid.
fn accept(model: &mut Model, id: ConnectionId, observed: &Observed) -> Result<(), String> {
    match observed {
        Observed::Fetched { request, messages, remaining, is_uncached } => {
            model.accept_fetched(id, *request, messages, *remaining, *is_uncached)
        }
        Observed::Pulled { request, jobs, is_uncached } => {
            model.accept_jobs(id, *request, jobs, *is_uncached)
        }
        Observed::Effect(Effect::Delivery(delivery)) => model.accept_delivery(id, delivery),
        Observed::Effect(Effect::Reply(request, Ok(Reply::Job(JobReply::Pulled(jobs))))) => {
            model.accept_pulled(id, *request, jobs)
        }
        Observed::Effect(Effect::Reply(request, Ok(Reply::Fetched { messages, .. }))) => {
            model.accept_fetch_reply(id, *request, messages)
        }
        Observed::Effect(effect) => model.accept_ordered(id, effect),
    }
}

/// Returns how much of the connection's delivery window an effect uses.
fn window_bytes(effect: &Effect) -> usize {
    match effect {
        Effect::Delivery(delivery) => delivery.window_bytes(),
        Effect::Reply(_, Ok(Reply::Fetched { messages, .. })) => {
            messages.iter().map(Delivery::window_bytes).sum()
        }
        Effect::Reply(_, Ok(Reply::Job(JobReply::Pulled(jobs)))) => {
            jobs.iter().map(JobInfo::window_bytes).sum()
        }
        _ => 0,
    }
}

fn describe_item(item: &FeedItem) -> String {
    match item {
        FeedItem::Event(e) => format!("'{}' of {} {:?} at {}", text(&e.frame), e.topic, e.kept, e.cursor),
        FeedItem::Lost { resumed_from, .. } => format!("a loss up to {resumed_from}"),
    }
}

/// Returns the first characters of a body, for diagnostics.
pub(crate) fn text(frame: &Frame) -> String {
    String::from_utf8_lossy(frame.data()).chars().take(10).collect()
}

fn describe(observed: &Observed) -> String {
    let delivery = |d: &Delivery| {
        let text = text(&d.frame);
        let queue = &d.origin.name;
        let seq = d.origin.seq;
        let consumer = d.consumer;
        format!("'{text}' {queue} {seq} to {consumer} attempt {} redelivered {}", d.attempt, d.redelivered)
    };
    let list = |messages: &[Delivery]| messages.iter().map(delivery).collect::<Vec<_>>().join(", ");
    match observed {
        Observed::Fetched { request, messages, remaining, .. } => {
            format!("pull {request} selected [{}], {remaining} remaining", list(messages))
        }
        Observed::Pulled { request, jobs, .. } => {
            let ids: Vec<_> = jobs.iter().map(|info| (&info.job.id, text(&info.frame))).collect();
            format!("pull {request} selected {ids:?}")
        }
        Observed::Effect(Effect::Delivery(d)) => delivery(d),
        Observed::Effect(Effect::Reply(id, Ok(Reply::Fetched { messages, .. }))) => {
            format!("pull {id} answered [{}]", list(messages))
        }
        Observed::Effect(effect) => format!("{effect:?}").chars().take(400).collect(),
    }
}
