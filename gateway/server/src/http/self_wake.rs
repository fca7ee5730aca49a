//! Polls a future again at once if it wakes itself.
//!
//! hyper wakes its own task whenever a route reads a request body. tokio treats that as a yield: it queues the
//! task again and wakes another worker thread, which costs a system call and a context switch per request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// A future that goes on waking itself yields after this many polls, so that other tasks run.
const POLLS_MAX: usize = 2;

const POLLING: u8 = 1;
const WOKEN: u8 = 2;

/// Intercepts the wake-ups of one future.
#[derive(Default)]
pub(super) struct SelfWake(Option<(Arc<Relay>, Waker)>);

struct Relay {
    state: AtomicU8,
    task: Waker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, Ordering::AcqRel) & POLLING == 0 {
            self.task.wake_by_ref();
        }
    }
}

impl SelfWake {
    pub(super) fn poll<T>(
        &mut self,
        context: &Context<'_>,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.0.take_if(|(relay, _)| !relay.task.will_wake(context.waker()));
        let (relay, waker) = self.0.get_or_insert_with(|| {
            let relay = Arc::new(Relay { state: AtomicU8::new(0), task: context.waker().clone() });
            (Arc::clone(&relay), Waker::from(relay))
        });
        for _ in 0..POLLS_MAX {
            relay.state.swap(POLLING, Ordering::AcqRel);
            let polled = poll(&mut Context::from_waker(waker));
            if relay.state.swap(0, Ordering::AcqRel) & WOKEN == 0 || polled.is_ready() {
                return polled;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Task(AtomicU8);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn only_later_or_repeated_wake_ups_reach_the_task() {
        for (self_wakes, expected_polls, expected_wakes) in [(0, 1, 0), (1, 2, 0), (9, 2, 1)] {
            let task = Arc::new(Task::default());
            let waker = Waker::from(Arc::clone(&task));
            let mut polls = 0;
            let mut kept = None;
            let polled = SelfWake::default().poll(&Context::from_waker(&waker), |context| {
                polls += 1;
                if polls <= self_wakes {
                    context.waker().wake_by_ref();
                }
                kept = Some(context.waker().clone());
                Poll::<()>::Pending
            });
            assert!(polled.is_pending());
            assert_eq!((polls, task.0.load(Ordering::Relaxed)), (expected_polls, expected_wakes));
            kept.expect("polled").wake();
            assert_eq!(task.0.load(Ordering::Relaxed), expected_wakes + 1);
        }
    }
}
