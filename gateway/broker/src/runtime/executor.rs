//! Runs the passes of a shard, on one thread at a time.
//!
//! If the shard is idle, a small command runs inline on the submitting thread, which avoids a context
//! switch. Otherwise it is queued for the shard thread. Only that thread ever blocks on the shard's lock.
//! Concurrent publishes without a connection share a pass on a runtime task (see `batcher`).

use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::Thread;
use std::time::Duration;

use framegate_storage::{Lsn, Report, StoreError};
use tokio::sync::oneshot;

use super::batcher::{self, Batcher, Ticket, Urgency};
use super::inbox::Inbox;
use super::outages::{OutageMeter, Outages};
use crate::clock::{Clock, Now};
use crate::feed::{Watch, yield_now};
use crate::limits::{INLINE_PASS_BYTES_MAX, INLINE_PASS_REQUESTS_MAX, PASS_REQUESTS_MAX};
use crate::shard::Shard;
use crate::shard::command::{Command, CommandSender};
use crate::shared::Shared;
use crate::types::error::BrokerError;

/// A pass with at least this many requests counts as bulk work.
const BULK_REQUESTS_MIN: usize = PASS_REQUESTS_MAX / 2;

/// What the shard thread does after a pass.
pub(crate) enum PassOutcome {
    /// Runs another pass. After a pass with many requests, it may first offer its core to other threads.
    Again { was_bulk: bool },
    /// Parks until it is woken, or for at most this long.
    Idle(Option<Duration>),
    /// Shuts down cleanly and then notifies the sender.
    Stop(oneshot::Sender<()>),
    /// Exits without a final block.
    Abandon,
}

/// A shard together with its clock and command queue.
pub(crate) struct ShardDriver {
    pub(super) shard: Shard,
    pub(super) inbox: Inbox,
    clock: Clock,
    meter: OutageMeter,
    /// Where the meter's result is published, once the shard is installed.
    outages: Option<Arc<Outages>>,
    /// Whether the previous pass ran overtaking commands. The next one then does not, so that publishes advance.
    was_urgent: bool,
}

impl ShardDriver {
    pub(crate) fn new(shard: Shard, clock: Clock, commands: Receiver<Command>) -> Self {
        Self {
            shard,
            inbox: Inbox::new(commands),
            clock,
            meter: OutageMeter::default(),
            outages: None,
            was_urgent: false,
        }
    }

    fn is_idle(&mut self) -> bool {
        self.inbox.is_empty() && !self.shard.has_more()
    }

    fn read_clock(&mut self) -> Now {
        let now = self.clock.read();
        if self.meter.is_due(now.mono_ms) {
            let log = self.shard.log();
            let waits_at = (log.blocks_in_flight() > 0).then(|| log.durable_lsn());
            let total_ms = self.meter.observe(now.mono_ms, self.shard.is_out_of_service(), waits_at);
            self.shard.set_outage_time(now, total_ms);
            if let Some(outages) = &self.outages {
                outages.publish(now.mono_ms, total_ms);
            }
        }
        self.shard.set_clock_offset(now, self.clock.offset());
        now
    }

    /// Runs a pass with a single command and no timers.
    pub(super) fn run_command(&mut self, command: Command) {
        let now = self.read_clock();
        self.shard.handle(command, now);
        self.shard.end_pass();
    }

    /// Runs a pass with the next commands that the batching task may handle. If `held` is set, it receives the
    /// watches to wake. Returns whether there is more work for the shard thread.
    fn run_batch(&mut self, held: Option<&mut Vec<Arc<Watch>>>) -> bool {
        if self.shard.has_more() {
            return true;
        }
        let now = self.read_clock();
        let mut requests = 0;
        let mut is_full = false;
        while !is_full && let Some(command) = self.inbox.pop_if(batcher::accepts) {
            self.shard.handle(command, now);
            requests += 1;
            is_full = requests >= PASS_REQUESTS_MAX || self.shard.log().is_pass_full();
        }
        match held {
            Some(held) => self.shard.end_pass_without_waking(held),
            None => self.shard.end_pass(),
        }
        // Whoever queued a command of another kind has woken the shard thread.
        is_full || self.shard.has_more()
    }

    fn run_pass(&mut self) -> PassOutcome {
        let now = self.read_clock();
        let next_timer = self.shard.next_timer();
        // A clock step can add records without any command.
        if self.is_idle()
            && !self.shard.log().should_close_block()
            && next_timer.is_none_or(|due_ms| due_ms > now.mono_ms)
        {
            return PassOutcome::Idle(next_timer.map(|due_ms| Duration::from_millis(due_ms - now.mono_ms)));
        }
        let urgent = if self.was_urgent { Vec::new() } else { self.inbox.take_urgent() };
        self.was_urgent = !urgent.is_empty();
        if self.was_urgent {
            for command in urgent {
                self.shard.handle(command, now);
            }
            self.shard.end_pass();
            return PassOutcome::Again { was_bulk: false };
        }
        let mut stop = None;
        let mut is_full = false;
        let mut requests = 0;
        while !is_full && let Some(command) = self.inbox.pop() {
            requests += match command {
                Command::Stop(done) => {
                    stop = Some(done);
                    break;
                }
                Command::Abandon => return PassOutcome::Abandon,
                Command::Batch(ref batch) => batch.tasks.len(),
                _ => 1,
            };
            self.shard.handle(command, now);
            is_full = requests >= PASS_REQUESTS_MAX || self.shard.log().is_pass_full();
        }
        self.shard.run_timers(now);
        self.shard.end_pass();
        match stop {
            Some(done) => PassOutcome::Stop(done),
            None => PassOutcome::Again { was_bulk: is_full || requests >= BULK_REQUESTS_MIN },
        }
    }
}

/// The thread-safe entry point to a shard.
pub(crate) struct Executor {
    shared: Arc<Shared>,
    commands: CommandSender,
    batcher: Batcher,
    pub(crate) outages: Arc<Outages>,
    /// `None` before startup and after shutdown.
    driver: Mutex<Option<ShardDriver>>,
    /// The monotonic time at which the shard thread wakes by itself. Zero if it is not parked.
    wakes_at_ms: AtomicU64,
    /// Bodies of at least this size are stored as blobs.
    blob_bytes_min: usize,
}

impl Executor {
    pub(crate) fn new(shared: Arc<Shared>, commands: CommandSender, blob_bytes_min: usize) -> Self {
        let batcher = Batcher::new(commands.clone());
        let wakes_at_ms = AtomicU64::new(0);
        let outages = Arc::new(Outages::start());
        Self { shared, commands, batcher, outages, driver: Mutex::new(None), wakes_at_ms, blob_bytes_min }
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) fn blob_bytes_min(&self) -> usize {
        self.blob_bytes_min
    }

    /// Installs the shard and registers the thread to unpark when work arrives.
    pub(crate) fn install(&self, mut driver: ShardDriver, thread: Thread) {
        driver.outages = Some(Arc::clone(&self.outages));
        self.commands.register(thread);
        if let Ok(mut slot) = self.driver.lock() {
            *slot = Some(driver);
        }
    }

    /// Queues a command for the shard thread. Returns `false` if the shard has stopped.
    pub(crate) fn send(&self, command: Command) -> bool {
        self.commands.send(command)
    }

    /// Submits a command with this many requests and frame bytes, and runs it inline if it is small.
    pub(crate) fn submit(&self, command: Command, requests: usize, bytes: usize) -> Result<(), BrokerError> {
        let is_small = requests <= INLINE_PASS_REQUESTS_MAX && bytes <= INLINE_PASS_BYTES_MAX;
        let pending = if is_small { self.try_run(command, |_| true) } else { Some(command) };
        if pending.is_none_or(|command| self.send(command)) {
            Ok(())
        } else {
            Err(self.shared.closed_error())
        }
    }

    /// Submits a call with this many frame bytes. The caller keeps the ticket until it stops waiting.
    pub(crate) fn submit_call(&self, call: Command, bytes: usize) -> Result<Option<Ticket<'_>>, BrokerError> {
        let Some(urgency) = Urgency::of(&call) else { return self.submit(call, 1, bytes).map(|()| None) };
        let (ticket, unbatched) = self.batcher.offer_call(call, urgency);
        if let Some(call) = unbatched {
            self.submit(call, 1, bytes)?;
        }
        Ok(Some(ticket))
    }

    /// Submits a report from the store. A durability report goes to the batching task while calls wait for it.
    /// Otherwise it runs inline on the store's thread if no other block is waiting to be written. Either way,
    /// confirms are sent without waking the shard thread.
    pub(crate) fn report(&self, report: Report) {
        let report = match report {
            Report::Durable { upto } => self.batcher.offer_report(upto),
            Report::Failed(_) => {
                self.batcher.note_failure();
                Some(report)
            }
            other => Some(other),
        };
        let Some(report) = report else { return };
        let is_durable = matches!(report, Report::Durable { .. });
        let run_inline = |shard: &Shard| is_durable && shard.log().blocks_in_flight() <= 1;
        if let Some(command) = self.try_run(Command::Report(report), run_inline) {
            self.send(command);
        }
    }

    /// Runs a command on this thread if the shard is idle and `condition` holds. Otherwise returns it.
    pub(crate) fn try_run(
        &self,
        command: Command,
        condition: impl FnOnce(&Shard) -> bool,
    ) -> Option<Command> {
        // If the lock is held or poisoned, the shard thread handles the command.
        let Ok(mut slot) = self.driver.try_lock() else { return Some(command) };
        let Some(driver) = slot.as_mut() else { return Some(command) };
        if !driver.is_idle() || !condition(&driver.shard) {
            return Some(command);
        }
        let _guard = WakeOnPanic(&self.commands);
        driver.run_command(command);
        let has_more = !driver.is_idle();
        self.end_inline_pass(slot, has_more);
        None
    }

    /// Releases the shard, and wakes its thread for remaining work or an earlier timer.
    fn end_inline_pass(&self, slot: MutexGuard<'_, Option<ShardDriver>>, has_more: bool) {
        let Some(ShardDriver { shard, .. }) = &*slot else { return };
        if shard.log().blocks_in_flight() > 0 {
            self.batcher.note_appended(Lsn(shard.log().open_lsn().0 - 1));
        }
        let wakes_at_ms = self.wakes_at_ms.load(Ordering::Acquire);
        let needs_thread = has_more || shard.next_timer().is_some_and(|due_ms| due_ms < wakes_at_ms);
        drop(slot);
        if needs_thread {
            self.commands.wake();
        }
    }

    /// The batching task. It never completes, and does nothing if another one is running.
    pub(crate) async fn run_batches(self: Arc<Self>) {
        let Some(turns) = self.batcher.start() else { return pending().await };
        let mut held = HeldWatches { shared: &self.shared, watches: Vec::new() };
        loop {
            let callers = poll_fn(|context| turns.poll_next(context)).await;
            self.run_batch((callers == 1).then_some(&mut held.watches));
            // A scheduler that is given two tasks at once wakes a second thread, which costs more than they
            // do. The only subscriber of a lone event therefore follows its publisher.
            if matches!(&held.watches[..], [watch] if watch.waiting() == 1) {
                yield_now().await;
            }
            held.wake();
            // Callers on other threads must not keep this task from ever yielding.
            if turns.is_due() {
                yield_now().await;
            }
        }
    }

    fn run_batch(&self, held: Option<&mut Vec<Arc<Watch>>>) {
        let Ok(mut slot) = self.driver.try_lock() else { return self.commands.wake() };
        let Some(driver) = slot.as_mut() else { return };
        let _guard = WakeOnPanic(&self.commands);
        let has_more = driver.run_batch(held);
        self.end_inline_pass(slot, has_more);
    }

    /// Runs a pass on the shard thread. Returns `None` if there is no shard any more.
    ///
    /// If the shard must stop, this also uninstalls and returns it.
    pub(crate) fn run_pass(&self) -> Option<(PassOutcome, Option<ShardDriver>)> {
        let mut slot = match self.driver.lock() {
            Ok(slot) => slot,
            Err(poisoned) => {
                self.fail_after_panic(poisoned.into_inner().take());
                return None;
            }
        };
        let driver = slot.as_mut()?;
        let Ok(outcome) = catch_unwind(AssertUnwindSafe(|| driver.run_pass())) else {
            self.fail_after_panic(slot.take());
            return None;
        };
        let wakes_at_ms = match outcome {
            PassOutcome::Idle(_) => driver.shard.next_timer().unwrap_or(u64::MAX),
            _ => 0,
        };
        self.wakes_at_ms.store(wakes_at_ms, Ordering::Release);
        let stopped = slot.take_if(|_| matches!(outcome, PassOutcome::Stop(_) | PassOutcome::Abandon));
        Some((outcome, stopped))
    }

    /// Reports a fatal error and drops the shard, whose state is inconsistent. This disconnects all clients.
    pub(super) fn fail_after_panic(&self, driver: Option<ShardDriver>) {
        let detail = "the state machine panicked".to_owned();
        self.shared.fail(StoreError::Fatal { action: "run", path: "shard".into(), detail });
        if let Some(driver) = driver {
            driver.shard.close();
        }
    }
}

/// Watches with new events, whose subscribers are woken at the latest on drop.
struct HeldWatches<'a> {
    shared: &'a Shared,
    watches: Vec<Arc<Watch>>,
}

impl HeldWatches<'_> {
    fn wake(&mut self) {
        self.watches.drain(..).for_each(|watch| self.shared.hub.wake(&watch));
    }
}

impl Drop for HeldWatches<'_> {
    fn drop(&mut self) {
        self.wake();
    }
}

/// Wakes the shard thread if an inline pass panics.
struct WakeOnPanic<'a>(&'a CommandSender);

impl Drop for WakeOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.wake();
        }
    }
}
