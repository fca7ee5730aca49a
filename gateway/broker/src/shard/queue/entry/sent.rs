//! Protects the messages that a session has sent. Its client may hold state for them until they are settled, so
//! they neither expire nor make room for newer ones.

use super::Queue;
use crate::limits::WORK_BATCH_MAX;
use crate::state::QueueState;
use crate::types::ids::Seq;
use crate::types::internal::QueueRole;
use crate::types::message::Envelope;
use crate::types::session::DEFAULT_WINDOW;

fn is_sent(state: &QueueState, delivered_before_restart: u64, seq: u64) -> bool {
    seq <= delivered_before_restart || state.slots.get(seq).is_some_and(|slot| slot.attempts > 0)
}

impl Queue {
    pub(crate) fn is_sent_by_session(&self, state: &QueueState, seq: u64) -> bool {
        state.role == QueueRole::Session && is_sent(state, self.delivered_before_restart, seq)
    }

    /// Iterates over the sent messages of a session without a connection. They are the first of its queue.
    pub(crate) fn sent(&self, state: &QueueState) -> impl Iterator<Item = Seq> {
        let positions = state.slots.iter().map(|(seq, _)| seq);
        positions.take_while(|seq| is_sent(state, self.delivered_before_restart, *seq)).map(Seq)
    }

    /// Treats the first `count` messages as delivered, because a crash loses the latest delivery marks.
    /// Returns the new mark, unless the log already covers it.
    pub(crate) fn assume_sent(&mut self, state: &QueueState, count: usize) -> Option<Seq> {
        let last = state.slots.iter().take(count).last().map_or(0, |(seq, _)| seq);
        self.delivered_before_restart = self.delivered_before_restart.max(last);
        (last > state.delivered).then_some(Seq(last))
    }

    /// Like `take_excess`, for the queue of a session. Retained messages may keep half of it, which is the most that
    /// replays queue. Sent messages use up that half too, so a retained one that nothing would send again
    /// may exceed it by the session's window.
    pub(crate) fn take_unsent_excess(
        &mut self,
        state: &QueueState,
        window: u16,
        can_replay: &dyn Fn(&Envelope) -> bool,
    ) -> Vec<Seq> {
        let ready = state.count.saturating_sub(self.unavailable());
        let excess = state.properties().length_max.map_or(0, |max| ready.saturating_sub(max));
        let delivered = self.delivered_before_restart;
        let retained_max = state.properties().length_max.unwrap_or(0).div_ceil(2);
        // An earlier connection may have had a larger window.
        let kept_max = retained_max + u64::from(window.max(DEFAULT_WINDOW));
        let keeps = |seq: u64, kept: u64| {
            is_sent(state, delivered, seq)
                || state.envelope(Seq(seq)).is_some_and(|envelope| {
                    envelope.retained_for().is_some()
                        && (kept < retained_max || (kept < kept_max && !can_replay(&envelope)))
                })
        };
        let unsent = std::iter::from_fn(|| self.ready.take_unsent(state, keeps));
        unsent.take(WORK_BATCH_MAX.min(excess as usize)).map(Seq).collect()
    }
}
