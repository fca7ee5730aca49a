//! Collects the publishes of concurrent calls, so that one pass, one block and one sync serve all of them.
//!
//! The publishes wait in the shard's inbox without waking the shard thread. A task on the callers' runtime
//! runs the pass, and also handles the store's report that completes them. A durable group therefore wakes
//! that runtime once, however many callers and subscribers it concerns.
//!
//! Nothing waits for a timer. A batch is whatever arrives before the task's turn, or while the store is busy
//! with the previous block.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use framegate_storage::{Lsn, Report};

use crate::limits::{INLINE_PASS_BYTES_MAX, INLINE_PASS_REQUESTS_MAX};
use crate::lock::LockExt as _;
use crate::shard::command::{Command, CommandSender, RoutedPublish, Task};

/// When a call that can be batched must be handled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// In the task's next turn, because a queue may deliver the message before it is durable.
    NextTurn,
    /// Once the store is free. An event has no visible effect until then.
    NextSync,
}

impl Urgency {
    /// Returns `None` unless the command is a call that only publishes, and is small enough for a runtime task.
    pub(super) fn of(command: &Command) -> Option<Self> {
        let Command::Call { task, .. } = command else { return None };
        let tasks = match &**task {
            Task::Atomic(tasks) => tasks,
            task => std::slice::from_ref(task),
        };
        let mut bytes = 0;
        let mut copies = 0;
        let mut urgency = Self::NextSync;
        for task in tasks {
            let Task::Publish(RoutedPublish { publish, targets, creation, .. }) = task else { return None };
            bytes += publish.frame.as_bytes().len();
            copies += (targets.queues.len() + targets.sessions.len() + targets.topics.len()).max(1);
            if !targets.queues.is_empty()
                || !targets.sessions.is_empty()
                || (targets.topics.is_empty() && !creation.is_topic())
            {
                urgency = Self::NextTurn;
            }
        }
        let is_small = bytes <= INLINE_PASS_BYTES_MAX && (1..=INLINE_PASS_REQUESTS_MAX).contains(&copies);
        is_small.then_some(urgency)
    }
}

/// Returns whether the batching task may handle a command.
pub(super) fn accepts(command: &Command) -> bool {
    matches!(command, Command::Report(Report::Durable { .. })) || Urgency::of(command).is_some()
}

/// Decides when the batching task runs.
pub(super) struct Batcher {
    commands: CommandSender,
    state: Mutex<State>,
    /// The last LSN that is known to be with the store. A stale value only makes a batch run earlier.
    appended: AtomicU64,
}

#[derive(Default)]
struct State {
    has_task: bool,
    waker: Option<Waker>,
    /// The number of [`Ticket`]s.
    callers: usize,
    /// Whether the last turn had several callers. They will probably return together.
    is_busy: bool,
    /// The most urgent of the commands that were queued since the last turn.
    queued: Option<Urgency>,
    /// The last LSN that the store reported as durable, or the maximum once it has failed.
    durable: Lsn,
}

/// Counts a caller as waiting for a publish, until it is dropped.
pub(crate) struct Ticket<'a>(&'a Batcher);

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.0.state().callers -= 1;
    }
}

impl Batcher {
    pub(super) fn new(commands: CommandSender) -> Self {
        Self { commands, state: Mutex::default(), appended: AtomicU64::new(0) }
    }

    /// Queues a call for the task. Returns it instead if there is no task, or no other call to batch it with.
    pub(super) fn offer_call(&self, call: Command, urgency: Urgency) -> (Ticket<'_>, Option<Command>) {
        let mut state = self.state();
        state.callers += 1;
        if !state.has_task || (state.callers == 1 && !state.is_busy) {
            return (Ticket(self), Some(call));
        }
        self.queue(state, call, urgency);
        (Ticket(self), None)
    }

    /// Queues a report of durability for the task. Returns it instead if there is no task, or no caller.
    ///
    /// The calls of callers that have left are not stranded: the shard handles them with the report.
    pub(super) fn offer_report(&self, upto: Lsn) -> Option<Report> {
        let mut state = self.state();
        state.durable = upto;
        if !state.has_task || state.callers == 0 {
            return Some(Report::Durable { upto });
        }
        self.queue(state, Command::Report(Report::Durable { upto }), Urgency::NextTurn);
        None
    }

    /// Holding the lock orders the command with the store's reports and with the end of the task.
    fn queue(&self, mut state: MutexGuard<'_, State>, command: Command, urgency: Urgency) {
        // If the shard has stopped, a caller finds its reply channel closed.
        self.commands.enqueue(command);
        if state.queued != Some(Urgency::NextTurn) {
            state.queued = Some(urgency);
        }
        let waker = if self.is_due(&state) { state.waker.take() } else { None };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn is_due(&self, state: &State) -> bool {
        let is_store_free = state.durable.0 >= self.appended.load(Ordering::Relaxed);
        state.queued.is_some_and(|urgency| urgency == Urgency::NextTurn || is_store_free)
    }

    /// Records that the store has yet to report a block that ends at `lsn`.
    pub(super) fn note_appended(&self, lsn: Lsn) {
        self.appended.store(lsn.0, Ordering::Relaxed);
    }

    /// Records that the store will report no further block, so that later calls do not wait for one.
    pub(super) fn note_failure(&self) {
        self.state().durable = Lsn(u64::MAX);
    }

    /// Registers the batching task. Returns `None` if there already is one.
    pub(super) fn start(&self) -> Option<Turns<'_>> {
        let has_task = std::mem::replace(&mut self.state().has_task, true);
        (!has_task).then(|| Turns(self))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }
}

/// The registration of the batching task. Dropping it leaves the queued commands to the shard thread.
pub(super) struct Turns<'a>(&'a Batcher);

impl Turns<'_> {
    pub(super) fn is_due(&self) -> bool {
        self.0.is_due(&self.0.state())
    }

    /// Waits until a pass is due, and returns the number of waiting callers.
    pub(super) fn poll_next(&self, context: &Context<'_>) -> Poll<usize> {
        let mut state = self.0.state();
        if !self.0.is_due(&state) {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        state.queued = None;
        state.is_busy = state.callers > 1;
        Poll::Ready(state.callers)
    }
}

impl Drop for Turns<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.has_task = false;
        state.waker = None;
        drop(state);
        self.0.commands.wake();
    }
}
