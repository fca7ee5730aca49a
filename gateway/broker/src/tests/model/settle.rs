//! Models settlement, dead-lettering and expiry.
//!
//! A *uid* is the model's own id for a message. A *skipped* message is one that a consumer refused as
//! undeliverable, and that stays in its queue for the other consumers.

use framegate_frame::Frame;

use super::broker_events::field;
use super::queue::{can_dead_letter_to, dead_letter_envelope};
use super::route::without_moves;
use super::{Lease, Message, MessageStatus, Model};
use crate::limits::UNDELIVERABLE_MAX;
use crate::types::event::EventKind;
use crate::types::ids::{ConnectionId, ConsumerId, Seq};
use crate::types::message::{DeathReason, Envelope};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{Outcome, Settle};

/// Returns why a message is removed from a queue that has no dead-letter exchange.
fn discard_reason(reason: DeathReason) -> RemovalReason {
    match reason {
        DeathReason::Rejected | DeathReason::Disabled => RemovalReason::Rejected,
        DeathReason::Expired => RemovalReason::Expired,
        DeathReason::MaxLen => RemovalReason::MaxLength,
        DeathReason::DeliveryLimit => RemovalReason::DeliveryLimit,
        DeathReason::Undeliverable => panic!("an undeliverable message is never discarded"),
    }
}

impl Model {
    /// Settles deliveries atomically and returns their number.
    pub(super) fn settle(&mut self, id: ConnectionId, settle: &Settle) -> Result<u64, &'static str> {
        if let Some((key, offsets)) = self.resolve_group_lease(id, &settle.lease) {
            return self.settle_group_leases(id, &settle.lease, &key, &offsets, settle.outcome);
        }
        let mut uids = Vec::new();
        let mut queue_name = None;
        for (name, queue) in &self.state.queues {
            for message in &queue.messages {
                let Some(lease) = message.lease() else { continue };
                let selected = match &settle.lease {
                    crate::types::request::Lease::Token(token) => lease.token == Some(*token),
                    crate::types::request::Lease::Positions(consumer, seqs) => {
                        lease.connection == id
                            && lease.consumer == *consumer
                            && queue.seq_of(message).is_some_and(|n| seqs.contains(&Seq(n)))
                    }
                };
                if selected {
                    uids.push(message.uid);
                    queue_name = Some(name.clone());
                }
            }
        }
        let expected = match &settle.lease {
            crate::types::request::Lease::Token(_) => 1,
            crate::types::request::Lease::Positions(consumer, seqs) => {
                let exists = self.connections.get(&id).is_some_and(|c| c.consumers.contains_key(consumer));
                let mut distinct = seqs.clone();
                distinct.sort_unstable();
                distinct.dedup();
                if exists { distinct.len() } else { usize::MAX }
            }
        };
        if uids.len() != expected {
            return Err("unknown delivery");
        }
        let Some(name) = queue_name else { return Ok(0) };
        let count = uids.len() as u64;
        let queue = &self.state.queues[&name];
        let event_count = Self::count_non_events(queue, &uids);
        let lease = queue.messages.iter().find(|m| m.uid == uids[0]);
        let kind = match settle.outcome {
            Outcome::Ack => Some(EventKind::MessageAcked),
            Outcome::Requeue { .. } | Outcome::Release | Outcome::Undeliverable => {
                Some(EventKind::MessageNacked)
            }
            Outcome::Reject | Outcome::GiveUp(_) => Some(EventKind::MessageRejected),
            Outcome::Extend { .. } => None,
        };
        if let (Some(kind), Some(lease), true) = (kind, lease.and_then(|m| m.lease()), event_count > 0) {
            let fields = [field("count", event_count), field("connection", lease.connection.0)];
            self.expect_event(kind, &name, &fields);
        }
        uids.retain(|uid| !self.settle_job(*uid, settle.outcome));
        if matches!(settle.outcome, Outcome::Ack) {
            uids.iter().for_each(|_| self.count_acked_message(&name));
        }
        self.apply_outcome(&name, &uids, settle.outcome);
        Ok(count)
    }

    /// Applies a plain settlement to a job. Returns whether it completed or failed the job.
    fn settle_job(&mut self, uid: u64, outcome: Outcome) -> bool {
        let Some(id) = self.job_of(uid).filter(|_| !matches!(outcome, Outcome::Extend { .. })) else {
            return false;
        };
        match outcome {
            Outcome::Ack => self.complete_job(&id, None, None),
            Outcome::Reject | Outcome::GiveUp(_) => self.reject_job(&id),
            _ => {
                self.forget_attempt(&id);
                return false;
            }
        }
        self.record_coverage("job settled by a consumer");
        true
    }

    /// Applies a settlement's outcome to leased messages of the queue `name`.
    fn apply_outcome(&mut self, name: &Name, uids: &[u64], outcome: Outcome) {
        let mono_ms = self.now.mono_ms;
        let mut dead = Vec::new();
        let mut failed = Vec::new();
        let mut delay = 0;
        let Some(queue) = self.queue_mut(name) else { return };
        let has_dead_letter_exchange = queue.spec.properties.dead_letter_exchange.is_some();
        let limit = queue.spec.properties.delivery_limit.unwrap_or(u32::MAX);
        let selected = |uid: u64| uids.contains(&uid);
        for message in queue.messages.iter_mut().filter(|m| selected(m.uid)) {
            match outcome {
                Outcome::Ack => {}
                Outcome::Release => unreachable!("the driver releases no message"),
                Outcome::Requeue { delay_ms } => {
                    delay = delay_ms;
                    failed.push(message.uid);
                }
                Outcome::Reject | Outcome::GiveUp(_) => dead.push(message.uid),
                Outcome::Undeliverable if !has_dead_letter_exchange => dead.push(message.uid),
                Outcome::Undeliverable => {
                    message.undeliverable = (message.undeliverable + 1) % UNDELIVERABLE_MAX;
                    if message.undeliverable == 0 || message.attempts >= limit {
                        message.undeliverable = 0;
                        dead.push(message.uid);
                    } else {
                        failed.push(message.uid);
                    }
                }
                Outcome::Extend { lease_ms } => {
                    if let MessageStatus::Leased(lease) = &mut message.status {
                        lease.deadline_ms = Some(mono_ms + lease_ms);
                    }
                }
            }
        }
        let label = match outcome {
            Outcome::Ack => "acked",
            Outcome::Release => "released",
            Outcome::Requeue { delay_ms: 0 } => "requeued",
            Outcome::Requeue { .. } => "requeued with a delay",
            Outcome::Reject | Outcome::GiveUp(_) => "rejected",
            Outcome::Undeliverable => "undeliverable",
            Outcome::Extend { .. } => "extended",
        };
        if outcome == Outcome::Ack {
            queue.messages.retain(|m| !selected(m.uid));
            self.count_removed(RemovalReason::Acked, uids.len());
        }
        self.record_coverage(label);
        match outcome {
            Outcome::Undeliverable => dead.iter().for_each(|uid| self.refuse_delivery(name, *uid)),
            _ => self.dead_letter(name, &dead, DeathReason::Rejected),
        }
        self.fail_deliveries(name, &failed, delay);
    }

    /// Dead-letters messages in queue order.
    pub(super) fn dead_letter(&mut self, name: &Name, uids: &[u64], reason: DeathReason) {
        let wall_ms = self.now.wall_ms;
        let Some(queue) = self.queue_mut(name) else { return };
        let spec = queue.spec.clone();
        let (dead, remaining): (Vec<_>, Vec<_>) =
            std::mem::take(&mut queue.messages).into_iter().partition(|m| uids.contains(&m.uid));
        queue.messages = remaining;
        dead.iter().for_each(|message| self.note_dropped(message.uid, reason));
        self.remove_jobs_of(uids);
        for message in dead {
            let Some(envelope) = dead_letter_envelope(&message.envelope, &spec, reason, wall_ms) else {
                self.count_removed(discard_reason(reason), 1);
                continue;
            };
            if envelope.deaths[0].count > 1 {
                self.record_coverage("repeated dead-letter reason");
            }
            let outcome = self.route_dead_letter(&envelope, &message.frame);
            if outcome == RemovalReason::DeadLettered {
                self.record_policy_effect(name, "dead-lettered by a policy", |p| p.dead_letter_key.clone());
            }
            self.count_removed(outcome, 1);
        }
    }

    /// Routes a dead letter, skipping queues that would form a cycle. Returns why it leaves its queue.
    pub(super) fn route_dead_letter(&mut self, envelope: &Envelope, frame: &Frame) -> RemovalReason {
        let mut is_accepted = false;
        let mut is_refused = false;
        let mut is_cycle = false;
        for target in self.queues_of(envelope, frame) {
            if can_dead_letter_to(envelope, &target) {
                self.record_coverage("dead-lettered");
                if !can_dead_letter_to(&without_moves(envelope), &target) {
                    self.record_coverage("dead-letter cycle ended by a move");
                }
                let is_stored = self.try_enqueue(&target, envelope, frame);
                is_accepted |= is_stored;
                is_refused |= !is_stored;
            } else {
                is_cycle = true;
                self.record_coverage("dead-letter cycle");
            }
        }
        let topics = self.topics_of(envelope, frame);
        let has_subscriber = self.has_live_subscriber(envelope, frame);
        self.record_unretained_gap(envelope, frame, &topics);
        for topic in &topics {
            self.record_coverage("dead letter appended to a topic");
            let gate = super::Gate::Logged(self.pass());
            self.append(Some(topic.clone()), envelope.clone(), frame.clone(), gate);
        }
        if has_subscriber {
            self.record_coverage("dead letter sent to a subscriber");
            self.append_live(envelope, frame, &topics);
        }
        if is_accepted || has_subscriber || !topics.is_empty() {
            RemovalReason::DeadLettered
        } else if is_refused {
            RemovalReason::TargetFull
        } else if is_cycle {
            RemovalReason::DeadLetterCycle
        } else {
            RemovalReason::NoRoute
        }
    }

    /// Requeues all leases of a connection or consumer and returns their number.
    pub(super) fn recover(&mut self, id: ConnectionId, consumer: Option<ConsumerId>) -> u64 {
        let mut count = self.requeue_group_leases(id, consumer);
        for name in self.queue_names() {
            let Some(queue) = self.queue_mut(&name) else { continue };
            let selected = |l: &Lease| l.connection == id && consumer.is_none_or(|c| c == l.consumer);
            let held = queue.messages.iter().filter(|m| m.lease().is_some_and(selected));
            let failed: Vec<u64> = held.map(|m| m.uid).collect();
            count += failed.len() as u64;
            self.fail_deliveries(&name, &failed, 0);
        }
        self.remove_idle_consumers();
        count
    }

    /// Expires the skipped messages wherever they are, and then the messages at the head.
    pub(super) fn expire(&mut self, name: &Name) {
        self.expire_from(name, Self::head_except);
    }

    fn expire_from(&mut self, name: &Name, head: fn(&Self, &super::Queue, &[u64]) -> Option<usize>) {
        let wall_ms = self.now.wall_ms;
        let is_skipped = |m: &&Message| m.skipped && m.status == MessageStatus::Ready;
        let Some(queue) = self.state.queues.get(name) else { return };
        let skipped = || queue.messages.iter().filter(is_skipped);
        let expired_skipped: Vec<u64> = skipped().filter(|m| m.is_expired(wall_ms)).map(|m| m.uid).collect();
        // Skipped messages do not hold back the others.
        let mut excluded: Vec<u64> = skipped().map(|m| m.uid).collect();
        let mut expired = Vec::new();
        while let Some(index) = head(self, queue, &excluded)
            && queue.messages[index].is_expired(wall_ms)
        {
            expired.push(queue.messages[index].uid);
            excluded.push(queue.messages[index].uid);
        }
        self.dead_letter_expired(name, &expired_skipped);
        self.dead_letter_expired(name, &expired);
    }

    /// Dead-letters the expired messages that a purge or deletion would take, even if the queue may not deliver yet.
    pub(super) fn expire_before_removal(&mut self, name: &Name) {
        if self
            .state
            .queues
            .get(name)
            .is_some_and(|queue| queue.spec.properties.dead_letter_exchange.is_some())
        {
            self.expire_from(name, Self::first_ready_except);
        }
    }

    /// Dead-letters messages that expire together, in publish order.
    fn dead_letter_expired(&mut self, name: &Name, uids: &[u64]) {
        if uids.is_empty() {
            return;
        }
        let queue = &self.state.queues[name];
        let has_no_ttl = |m: &Message| uids.contains(&m.uid) && m.envelope.ttl_ms.is_none();
        let is_by_policy = queue.declared.message_ttl_ms.is_none() && queue.messages.iter().any(has_no_ttl);
        for _ in 0..Self::count_non_events(queue, uids) {
            self.expect_event(EventKind::MessageExpired, "", &[field("queue", name.as_str())]);
        }
        self.record_coverage(if is_by_policy { "expired by a policy" } else { "expired" });
        self.dead_letter(name, uids, DeathReason::Expired);
    }
}
