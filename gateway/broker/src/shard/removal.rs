//! The single path by which messages leave queues and topics. Every removal states a reason and is counted.

use std::collections::HashMap;

use super::Shard;
use crate::record::{Record, SeqSet, Settled};
use crate::state::{VOLATILE_BIT, is_group};
use crate::types::ids::{QueueId, Seq};
use crate::types::removal::RemovalReason;

const WARNING_INTERVAL_MS: u64 = 1000;

/// Limits per-message warnings to one of each kind per second. The counters have the exact numbers.
#[derive(Debug, Default)]
pub(super) struct WarningThrottle(HashMap<&'static str, u64>);

impl WarningThrottle {
    pub(super) fn allows(&mut self, kind: &'static str, now_ms: u64) -> bool {
        let next_ms = self.0.entry(kind).or_default();
        let is_due = *next_ms <= now_ms;
        if is_due {
            *next_ms = now_ms + WARNING_INTERVAL_MS;
        }
        is_due
    }
}

impl Shard {
    /// Removes messages from a queue. For a consumer group it acknowledges events, which stay in the topic.
    pub(super) fn remove(&mut self, queue: QueueId, seqs: &SeqSet, reason: RemovalReason) {
        if is_group(queue) {
            return self.settle_group(queue, seqs, Settled::Acked);
        }
        let (logged, unlogged) = self.split(queue, seqs);
        for seq in seqs.iter() {
            self.forget_message(queue, seq);
        }
        if !logged.is_empty() {
            self.apply_removal(Record::Ack { queue, seqs: logged }, true, reason);
        }
        if !unlogged.is_empty() {
            self.apply_removal(Record::Ack { queue, seqs: unlogged }, false, reason);
        }
        // These usually mean a mistake in the topology rather than a limit that the user chose.
        if matches!(
            reason,
            RemovalReason::NoRoute | RemovalReason::TargetFull | RemovalReason::DeadLetterCycle
        ) && self.warnings.allows(reason.as_str(), self.now.mono_ms)
            && let Some(state) = self.state(queue).queue(queue)
        {
            tracing::warn!(
                vhost = ?state.vhost, queue = ?state.spec.name, reason = reason.as_str(), count = seqs.len(),
                "discarding messages that no target accepted"
            );
        }
    }

    /// Applies a record that removes messages, and counts them. `log` is false if the log does not need
    /// the record, or already has it.
    pub(super) fn apply_removal(&mut self, record: Record, log: bool, reason: RemovalReason) {
        let (queue, topic) = match record {
            Record::Ack { queue, .. } | Record::DeleteQueue { id: queue } => (Some(queue), None),
            Record::Retain { topic, .. } | Record::DeleteTopic { id: topic } => (None, Some(topic)),
            _ => (None, None),
        };
        let stored = |core: &Self| {
            let in_queue = queue.and_then(|id| core.state(id).queue(id)).map(|queue| queue.count);
            in_queue.or_else(|| Some(core.durable.topic(topic?)?.count)).unwrap_or(0)
        };
        let before = stored(self);
        if let Some(queue) = queue.filter(|queue| !log || queue.0 & VOLATILE_BIT != 0) {
            self.apply_unlogged(queue, record);
        } else {
            let sync = matches!(record, Record::DeleteQueue { .. } | Record::DeleteTopic { .. });
            self.log(record, None, sync);
        }
        self.shared.messages.count_removed(reason, before - stored(self));
    }

    /// Drops the in-memory state of a message that is being removed.
    pub(super) fn forget_message(&mut self, queue: QueueId, seq: Seq) {
        self.uncache(queue, seq);
        let Some(live) = self.live.get_mut(&queue) else { return };
        if !live.undeliverable.is_empty() {
            live.undeliverable.remove(&seq.0);
        }
        if let Some(skipped) = &mut live.skipped {
            skipped.remove(seq.0);
        }
        if let Some(retries) = &mut live.dead_letter_retries {
            live.held -= u64::from(retries.remove(seq.0));
        }
    }

    /// The number of messages in all queues and topics.
    pub(super) fn stored_messages(&self) -> u64 {
        let queues = self.durable.queues().chain(self.volatile.queues()).map(|queue| queue.count);
        queues.chain(self.durable.topics().map(|topic| topic.count)).sum()
    }
}
