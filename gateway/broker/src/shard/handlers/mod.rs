//! The [`Shard`] and its handlers: the functions that coordinate several components.
//!
//! The struct is defined here so that only handlers can access its fields. Handlers keep no state, and act
//! on a component's result immediately, so that all records of one operation are in the same block.
//!
//! A queued message passes through `request`, `publish`, `enqueue`, `dispatch` and `settle`. `lifecycle` lists
//! each of its transitions.

mod annotations;
mod arguments;
mod atomic;
mod bodies;
mod browse;
mod connection;
mod consume;
mod dead_letter;
mod define;
mod delayed_exchange;
mod dispatch;
mod dry_run;
mod enqueue;
mod ephemeral;
mod exchange;
mod expiry;
mod external;
mod failure;
mod group;
mod history;
mod job;
mod kv;
mod lifecycle;
mod memory;
mod overflow;
mod pass;
mod poison;
mod policy;
mod presence;
mod problems;
mod publish;
mod pull;
mod query;
mod quota;
mod removal;
mod reply;
mod reply_copy;
mod request;
mod restrictions;
mod route;
mod session;
mod session_store;
mod settle;
mod startup;
mod statistics;
mod storage;
#[cfg(test)]
mod testing;
mod topic;
mod topic_limit;
mod trace;
mod undeliverable;
mod vhost;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use framegate_storage::{Claim, Lsn, ShardStore};

pub(crate) use self::session::status::session_queue_label;
use crate::clock::{ClockOffset, Now};
use crate::record::Record;
use crate::shard::bodies::{BlobWriter, BodyCache, DeferredReads, PayloadSizes};
use crate::shard::claims::Claims;
use crate::shard::command::{Command, CommandSender};
use crate::shard::compaction::Compactor;
use crate::shard::consumer::Consumers;
use crate::shard::context::Context;
use crate::shard::events::{Emitter, Events};
use crate::shard::failed_channels::FailedChannels;
use crate::shard::flow_control::FlowControl;
use crate::shard::group::Groups;
use crate::shard::job::Jobs;
use crate::shard::log::ShardLog;
use crate::shard::log::recovery::{Recovered, StartError};
use crate::shard::outbox::Outboxes;
use crate::shard::pacing::Pacing;
use crate::shard::policy::PolicyWork;
use crate::shard::queue::Queues;
use crate::shard::route_pulls::RoutePulls;
use crate::shard::sessions::Sessions;
use crate::shard::timers::Deadline;
use crate::shard::topic::Topics;
use crate::shard::traces::Traces;
use crate::shard::work::WorkQueue;
use crate::shared::Shared;
use crate::topology::TopologyEditor;
use crate::types::error::{BrokerError, Kind};
use crate::types::name::Name;

/// The state machine of one shard.
pub(crate) struct Shard {
    ctx: Context,
    log: ShardLog,
    topology: TopologyEditor,
    queues: Queues,
    consumers: Consumers,
    route_pulls: RoutePulls,
    claims: Claims,
    failed_channels: FailedChannels,
    sessions: Sessions,
    bodies: BodyCache,
    deferred_reads: DeferredReads,
    blobs: BlobWriter,
    payload_sizes: PayloadSizes,
    outboxes: Outboxes,
    topics: Topics,
    groups: Groups,
    jobs: Jobs,
    events: Events,
    traces: Traces,
    policies: PolicyWork,
    work: WorkQueue,
    flow_control: FlowControl,
    pacing: Pacing,
    compactor: Compactor,
    outages: pass::OutageProgress,
    /// How far broker time trails the clock of a shared store. The logged lag is never less.
    store_lag_ms: u64,
    /// When the next delayed leave is due.
    next_leave: Deadline,
}

impl Shard {
    /// Builds a shard from recovered state. Its background threads report back through `commands`.
    pub(crate) fn new(
        recovered: Recovered,
        claim: Claim,
        store: Arc<dyn ShardStore>,
        shared: Arc<Shared>,
        commands: &CommandSender,
        now: Now,
    ) -> Result<Self, StartError> {
        let log = ShardLog::new(recovered.state, store, claim, Arc::clone(&shared));
        presence::start(&shared, commands);
        startup::recover(log, recovered.time_ms, recovered.clock_skew_ms, Context::new(shared, now), commands)
    }

    /// Handles one command. Its records and effects are buffered until [`end_pass`](Self::end_pass).
    pub(crate) fn handle(&mut self, command: Command, now: Now) {
        self.ctx.advance(now);
        request::handle_command(self, command);
    }

    /// Runs a bounded number of the timers that are due.
    pub(crate) fn run_timers(&mut self, now: Now) {
        self.ctx.advance(now);
        pass::run_timers(self, |_, _| ());
    }

    /// Dispatches messages, hands the open block to the store and flushes effects.
    pub(crate) fn end_pass(&mut self) {
        pass::end(self);
    }

    /// Like `end_pass`, but adds the watches that have new events to `held`. The caller must wake them.
    pub(crate) fn end_pass_without_waking(&mut self, held: &mut Vec<Arc<crate::feed::Watch>>) {
        self.topics.held = Some(std::mem::take(held));
        self.end_pass();
        *held = self.topics.held.take().unwrap_or_default();
    }

    /// Returns the monotonic time of the next timer.
    pub(crate) fn next_timer(&self) -> Option<u64> {
        self.ctx.timers.next_deadline()
    }

    /// Returns whether another pass is needed even without a command or timer.
    pub(crate) fn has_more(&self) -> bool {
        self.queues.has_dirty()
            || self.topics.has_scans()
            || self.policies.has_sweeps()
            || (self.sessions.has_runnable_replays() && !self.log.is_closing())
            || self.has_unfinished_work()
    }

    fn has_unfinished_work(&self) -> bool {
        !self.work.is_empty()
            || self.queues.has_pending_overflow()
            || self.policies.has_waiting()
            || presence::is_due(self)
            || presence::has_new_leaves(self)
    }

    pub(crate) fn log(&self) -> &ShardLog {
        &self.log
    }

    /// Updates the clock offset. If it changed, the system clock has stepped and schedules are realigned.
    pub(crate) fn set_clock_offset(&mut self, now: Now, offset: ClockOffset) {
        let step_ms = self.ctx.clock_offset().0 - offset.0;
        if step_ms == 0 {
            return;
        }
        self.ctx.advance(now);
        self.ctx.shared.clock_offset_ms.store(offset.0, Ordering::Relaxed);
        self.ctx.shared.calendar.on_step(offset);
        if self.log.is_writable() {
            let lag_ms = offset.lag_ms().max(self.store_lag_ms);
            if lag_ms != self.log.logged().clock_lag_ms {
                self.log.append_synced(Record::Clock { shift_ms: 0, lag_ms });
            }
            job::realign_schedules(self, step_ms);
        }
    }

    /// Runs passes until no operation is partly applied.
    pub(crate) fn complete_work(&mut self) {
        while self.has_unfinished_work() && !self.log.has_failed() {
            self.end_pass();
        }
    }

    /// Appends the final block of a clean shutdown, and returns its last LSN.
    pub(crate) fn finish(&mut self) -> Lsn {
        storage::close_log(self)
    }

    /// Returns whether `lsn` is durable, or the log has failed.
    pub(crate) fn is_durable_or_failed(&self, lsn: Lsn) -> bool {
        self.log.has_failed() || self.log.durable_lsn() >= lsn
    }

    /// Starts the final snapshot if one is needed, unless an operation is partly applied.
    pub(crate) fn snapshot_for_shutdown(&mut self) {
        if self.work.is_empty() {
            self.compactor.snapshot_for_shutdown(&self.log, &self.ctx);
        }
    }

    pub(crate) fn is_snapshot_running(&self) -> bool {
        self.compactor.is_snapshot_running()
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.flow_control.is_disk_full()
    }

    /// Gives up on the writes that are waiting for disk space.
    pub(crate) fn abandon_writes(&mut self) {
        let records = self.log.last_lsn().0.saturating_sub(self.log.durable_lsn().0);
        tracing::error!(records, "stopping with a full disk; unconfirmed records were not written");
        self.compactor.detach();
    }

    /// Ends all subscriptions and joins the background threads.
    pub(crate) fn close(mut self) {
        self.topics.close();
    }

    /// Returns the emitter for broker events.
    fn emit(&mut self) -> Emitter<'_> {
        let Self { events, topology, log, bodies, outboxes, groups, ctx, .. } = self;
        Emitter { events, topology, log, bodies, outboxes, groups, ctx }
    }
}

fn not_found(kind: Kind, name: &Name, vhost: &Name) -> BrokerError {
    BrokerError::NotFound { kind, name: name.clone(), vhost: vhost.clone() }
}
