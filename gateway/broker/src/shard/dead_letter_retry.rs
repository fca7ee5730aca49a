//! At-least-once dead-lettering: a dead letter stays in its source queue until every target has accepted it.
//!
//! The retry state is in memory only. After a restart the message is ready in its source queue again.

use std::collections::BTreeMap;

use super::Shard;
use super::live::IdMap;
use super::timers::Timer;
use crate::record::SeqSet;
use crate::types::ids::{QueueId, Seq};
use crate::types::message::DeathReason;
use crate::types::removal::RemovalReason;

const RETRY_INTERVAL_MS: u64 = 1000;
/// Dead letters per round. Bounds the work, and the bodies read, while a target stays unavailable.
const ROUND_MAX: usize = 64;

/// The targets that have a dead letter already, so that a retry does not duplicate it.
#[derive(Debug, Clone, Default)]
pub(super) struct Accepted {
    pub(super) queues: Vec<QueueId>,
    /// Topics never refuse, so one flag covers all of them.
    pub(super) topics: bool,
}

/// The unfinished dead letters of one queue.
#[derive(Debug, Default)]
pub(crate) struct DeadLetterRetries {
    /// Progress and size of each dead letter, including those being retried now.
    unfinished: IdMap<u64, (Accepted, u32)>,
    /// Dead letters awaiting a round. They count in `QueueLive::held`.
    waiting: BTreeMap<u64, DeathReason>,
    bytes: u64,
    /// Where the next round starts, so that unroutable messages do not block the others.
    cursor: u64,
    next_round_ms: u64,
    /// A dead letter has left since the last round, so the next one need not wait.
    progressed: bool,
}

impl DeadLetterRetries {
    pub(super) fn count(&self) -> u64 {
        self.unfinished.len() as u64
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn accepted(&self, seq: Seq) -> Option<Accepted> {
        self.unfinished.get(&seq.0).map(|(accepted, _)| accepted.clone())
    }

    /// Forgets a message that leaves the queue. Returns whether it was awaiting a round.
    pub(super) fn remove(&mut self, seq: u64) -> bool {
        if let Some((_, bytes)) = self.unfinished.remove(&seq) {
            self.bytes -= u64::from(bytes);
            self.progressed = true;
        }
        self.waiting.remove(&seq).is_some()
    }

    fn take_round(&mut self) -> Vec<(u64, DeathReason)> {
        let order = self.waiting.range(self.cursor..).chain(self.waiting.range(..self.cursor));
        let round: Vec<_> = order.take(ROUND_MAX).map(|(seq, reason)| (*seq, *reason)).collect();
        for (seq, _) in &round {
            self.waiting.remove(seq);
        }
        self.cursor = round.last().filter(|_| !self.waiting.is_empty()).map_or(0, |(seq, _)| seq + 1);
        self.progressed = false;
        round
    }
}

impl Shard {
    /// Keeps a dead letter in its source queue for a later attempt.
    pub(super) fn defer_dead_letter(
        &mut self,
        queue: QueueId,
        seq: Seq,
        reason: DeathReason,
        accepted: Accepted,
    ) {
        let bytes = self.weight(queue, seq).bytes;
        let Some(live) = self.live.get_mut(&queue) else { return };
        let is_first = live.dead_letter_retries.is_none();
        let retries = live.dead_letter_retries.get_or_insert_default();
        if retries.unfinished.insert(seq.0, (accepted, bytes)).is_none() {
            retries.bytes += u64::from(bytes);
        }
        retries.waiting.insert(seq.0, reason);
        live.held += 1;
        if is_first {
            retries.next_round_ms = self.now.mono_ms + RETRY_INTERVAL_MS;
            self.timers.add(retries.next_round_ms, Timer::Look(queue));
            if let Some(state) = self.state(queue).queue(queue) {
                tracing::warn!(
                    vhost = ?state.vhost, queue = ?state.spec.name,
                    "dead-letter target is full or missing; keeping the messages and retrying"
                );
            }
        }
    }

    /// Runs a round of retries if one is due.
    pub(super) fn retry_dead_letters(&mut self, queue: QueueId) {
        let Some(live) = self.live.get_mut(&queue) else { return };
        live.dead_letter_retries.take_if(|retries| retries.unfinished.is_empty());
        let Some(retries) = &mut live.dead_letter_retries else { return };
        if retries.next_round_ms <= self.now.mono_ms {
            retries.next_round_ms = self.now.mono_ms + RETRY_INTERVAL_MS;
            self.timers.add(retries.next_round_ms, Timer::Look(queue));
        } else if !retries.progressed {
            return;
        }
        for (seq, reason) in retries.take_round() {
            if let Some(live) = self.live.get_mut(&queue) {
                live.held -= 1;
            }
            self.dead_letter(queue, &SeqSet::one(Seq(seq)), reason);
        }
        self.mark_dirty(queue);
    }

    /// Removes the dead letters that await a retry, and returns their number.
    pub(super) fn purge_dead_letter_retries(&mut self, queue: QueueId) -> u64 {
        let Some(retries) = self.live.get(&queue).and_then(|live| live.dead_letter_retries.as_ref()) else {
            return 0;
        };
        let seqs = SeqSet::from_unsorted(retries.waiting.keys().map(|seq| Seq(*seq)).collect());
        self.remove(queue, &seqs, RemovalReason::Purged);
        seqs.len()
    }
}
