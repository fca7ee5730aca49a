//! Messages of a queue that wait for their time, and the one timer that looks at them.

use super::Shard;
use super::timers::Timer;
use crate::state::Timed;
use crate::types::ids::{QueueId, Seq};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Later {
    /// By monotonic time in ms.
    due: Timed,
    /// Time of the timer; 0: there is none.
    timer_ms: u64,
}

impl Shard {
    /// A message of a queue that nobody has is not ready before a time.
    pub(super) fn wait_until(&mut self, queue: QueueId, seq: Seq, due_ms: u64) {
        let weight = self.weight(queue, seq);
        let Some(live) = self.live.get_mut(&queue) else { return };
        live.ready.delay(seq.0, weight);
        live.held += 1;
        live.later.due.insert((due_ms, seq.0));
        self.watch_later(queue);
    }

    /// Looks again when the first one is due.
    fn watch_later(&mut self, queue: QueueId) {
        let Some(later) = self.live.get_mut(&queue).map(|live| &mut live.later) else { return };
        let Some((due_ms, _)) = later.due.first() else { return };
        if later.timer_ms == 0 || due_ms < later.timer_ms {
            later.timer_ms = due_ms;
            self.timers.add(due_ms, Timer::Later(queue));
        }
    }

    /// The time of the first one may have come: one at a time, so that queues whose messages are due at once take turns.
    pub(super) fn later_due(&mut self, queue: QueueId) {
        let now_ms = self.now.mono_ms;
        // a timer that another one came before has nothing to say
        let later = self.live.get_mut(&queue).map(|live| &mut live.later);
        let Some(later) = later.filter(|later| later.timer_ms != 0 && later.timer_ms <= now_ms) else {
            return;
        };
        later.timer_ms = 0;
        let due = later.due.first().filter(|(due_ms, _)| *due_ms <= now_ms);
        if let Some((due_ms, seq)) = due {
            later.due.remove((due_ms, seq));
            self.is_due(queue, seq);
        }
        self.watch_later(queue);
    }

    /// A message has waited long enough. One that was taken out meanwhile has nothing to wait for.
    fn is_due(&mut self, queue: QueueId, seq: u64) {
        let there = self.state(queue).queue(queue).is_some_and(|q| q.slots.get(seq).is_some());
        let weight = self.weight(queue, Seq(seq));
        let Some(live) = self.live.get_mut(&queue).filter(|live| live.ready.is_delayed(seq)) else { return };
        live.held = live.held.saturating_sub(1);
        if there {
            live.ready.due(seq, weight);
        }
        self.mark_overfull(queue);
        self.mark_dirty(queue);
    }
}
