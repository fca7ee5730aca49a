//! Messages that a consumer's protocol cannot carry. They are dead-lettered if the queue has a target, and
//! otherwise stay in the queue for other consumers.

use framegate_frame::{Frame, FrameKind};

use super::Shard;
use super::live::Taker;
use super::skipped::Recipient;
use crate::limits::{SLICE_MESSAGES_MAX, UNDELIVERABLE_MAX};
use crate::record::SeqSet;
use crate::state::is_group;
use crate::types::ids::{ConnectionId, ConsumerId, QueueId, Seq};
use crate::types::message::{DeathReason, Envelope};
use crate::types::name::Name;

/// The sizes up to which a connection's protocol can carry every event.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SafeSize {
    pub(super) data_bytes: usize,
    pub(super) attribute_bytes: usize,
}

impl SafeSize {
    /// Whether the message can be acknowledged before the session has encoded it.
    pub(super) fn covers(self, envelope: &Envelope, frame: &Frame) -> bool {
        let data_bytes = frame.data().len();
        data_bytes <= self.data_bytes
            && frame.as_bytes().len() - data_bytes <= self.attribute_bytes
            && envelope.deaths.is_empty()
            && frame.kind() == FrameKind::Event
    }
}

impl Shard {
    /// Handles messages that a consumer settled as undeliverable.
    pub(super) fn undeliverable(
        &mut self,
        id: ConnectionId,
        consumer: ConsumerId,
        queue: QueueId,
        seqs: &SeqSet,
    ) {
        let source = match is_group(queue) {
            true => self.durable.group(queue).map(|group| (group.spec.topic.clone(), true)),
            false => self
                .state(queue)
                .queue(queue)
                .map(|state| (state.spec.name.clone(), state.spec.properties.dead_letter_exchange.is_some())),
        };
        let Some((name, retries)) = source else { return };
        self.report_undeliverable(id, &name, seqs.len());
        let (mut again, mut refused) = (SeqSet::default(), SeqSet::default());
        for seq in seqs.iter() {
            let Some(live) = self.live.get_mut(&queue) else { return };
            let attempts = live.undeliverable.entry(seq.0).or_default();
            *attempts += 1;
            // The retries give other consumers a chance before the message is dead-lettered.
            if retries && *attempts < UNDELIVERABLE_MAX {
                again.push(seq);
            } else {
                live.undeliverable.remove(&seq.0);
                refused.push(seq);
            }
        }
        if !refused.is_empty() {
            if !is_group(queue) {
                self.record_refusals(queue, &refused, self.recipient(id, consumer));
            }
            self.dead_letter(queue, &refused, DeathReason::Undeliverable);
        }
        if !again.is_empty() {
            self.return_to_queue(queue, &again, true);
        }
    }

    /// Counts and logs failed deliveries from the queue or topic `source`.
    pub(super) fn report_undeliverable(&mut self, id: ConnectionId, source: &Name, count: u64) {
        self.shared.messages.count_undeliverable(count);
        if self.warnings.allows("undeliverable", self.now.mono_ms) {
            let connection = self.connections.get(&id).map(|connection| connection.label.as_str());
            tracing::warn!(?source, connection, count, "the consumer's protocol cannot carry a message");
        }
    }

    fn recipient(&self, id: ConnectionId, consumer: ConsumerId) -> Recipient {
        let live = self.connections.get(&id).and_then(|connection| connection.consumers.get(&consumer));
        (id, live.is_some_and(|live| live.active).then_some(consumer))
    }

    fn record_refusals(&mut self, queue: QueueId, seqs: &SeqSet, recipient: Recipient) {
        if let Some(connection) = self.connections.get_mut(&recipient.0) {
            connection.has_skipped = true;
        }
        for seq in seqs.iter() {
            let Some(state) = self.state(queue).queue(queue) else { return };
            let (weight, expires_at_ms) = (state.weight(seq), state.times(seq).expires_at_ms);
            let Some(live) = self.live.get_mut(&queue) else { return };
            live.skipped.get_or_insert_default().refuse(seq.0, recipient, weight, expires_at_ms);
        }
    }

    /// Makes undeliverable messages ready again for the consumers that have not refused them. This does not
    /// count against the delivery limit, because no client saw them.
    pub(super) fn keep_undeliverable(&mut self, queue: QueueId, seqs: &SeqSet) {
        self.unlock_jobs(queue, seqs);
        for seq in seqs.iter() {
            let weight = self.weight(queue, seq);
            let Some(live) = self.live.get_mut(&queue) else { return };
            if !live.skipped.as_mut().is_some_and(|skipped| skipped.hide(&mut live.ready, seq.0)) {
                live.ready.put_back(seq.0, weight);
            }
        }
        self.mark_overfull(queue);
        self.mark_dirty(queue);
    }

    /// Puts the skipped messages that `taker` may receive next into the ready order.
    pub(super) fn reveal_skipped(&mut self, queue: QueueId, taker: Taker) {
        if self.live.get(&queue).is_none_or(|live| live.skipped.is_none()) {
            return;
        }
        let (recipient, count) = match taker {
            Taker::Consumer(id, consumer) => (Some((id, Some(consumer))), 1),
            Taker::Waiter(id) => {
                let Some(waiter) = self.waiters.get(&id) else { return };
                let recipient = self.recipient(waiter.connection, waiter.fetch.consumer);
                // A job pull can carry any message.
                let recipient = (!self.jobs.pulls.contains_key(&id)).then_some(recipient);
                (recipient, SLICE_MESSAGES_MAX.min(waiter.fetch.max as usize))
            }
        };
        if let Some(live) = self.live.get_mut(&queue)
            && let Some(skipped) = &mut live.skipped
        {
            skipped.reveal(&mut live.ready, recipient, count);
        }
    }

    /// Undoes `reveal_skipped` for the messages that were not taken.
    pub(super) fn conceal_skipped(&mut self, queue: QueueId) {
        if let Some(live) = self.live.get_mut(&queue)
            && let Some(skipped) = &mut live.skipped
        {
            skipped.conceal(&mut live.ready);
        }
    }

    /// Expires skipped messages, which never reach the head of the queue.
    pub(super) fn expire_skipped(&mut self, queue: QueueId) {
        let Some(live) = self.live.get_mut(&queue) else { return };
        live.skipped.take_if(|skipped| skipped.is_empty());
        let Some(skipped) = &mut live.skipped else { return };
        let expired = std::iter::from_fn(|| skipped.pop_expired(&mut live.ready, self.now.wall_ms));
        let expired: Vec<Seq> = expired.take(SLICE_MESSAGES_MAX).map(Seq).collect();
        if let Some(at_ms) = skipped.next_expiry() {
            self.watch_expiry(queue, at_ms);
        }
        if !expired.is_empty() {
            self.messages_expired(queue, &expired);
            self.dead_letter(queue, &SeqSet::from_unsorted(expired), DeathReason::Expired);
        }
    }

    /// Forgets which messages of a queue a recipient refused.
    pub(super) fn forget_recipient(&mut self, queue: QueueId, recipient: Recipient) {
        if let Some(live) = self.live.get_mut(&queue)
            && let Some(skipped) = &mut live.skipped
        {
            skipped.forget_recipient(&mut live.ready, recipient);
            self.mark_dirty(queue);
        }
    }

    /// Forgets which messages the pulls of a closing connection refused.
    pub(super) fn forget_pull_recipient(&mut self, id: ConnectionId) {
        if self.connections.get(&id).is_some_and(|connection| connection.has_skipped) {
            let queues = self.live.iter().filter(|(_, live)| live.skipped.is_some());
            for queue in queues.map(|(queue, _)| *queue).collect::<Vec<_>>() {
                self.forget_recipient(queue, (id, None));
            }
        }
    }
}
