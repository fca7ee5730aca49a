//! Starts the shard on a claimed store.

use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, OnceLock, Weak};

use framegate_storage::{Claim, ReportFn, ShardStore};

use crate::clock::{Clock, millis, system_time_ms};
use crate::record::body_bytes_max;
use crate::runtime;
use crate::runtime::Executor;
use crate::runtime::executor::ShardDriver;
use crate::shard::Shard;
use crate::shard::command::{Command, CommandSender};
use crate::shard::log::recovery::{Recovered, StartError};
use crate::shared::{Config, Shared};
use crate::types::fence::Fence;

/// Carries the store's reports, such as durability and failures, to the shard. They are queued until it runs.
pub(super) struct ReportChannel {
    commands: CommandSender,
    receiver: Receiver<Command>,
    executor: Arc<OnceLock<Weak<Executor>>>,
}

impl ReportChannel {
    /// Returns the channel and the callback to claim the store with.
    pub(super) fn new() -> (Self, ReportFn) {
        let (commands, receiver) = CommandSender::channel();
        let channel = Self { commands: commands.clone(), receiver, executor: Arc::default() };
        let executor = Arc::clone(&channel.executor);
        let callback = move |report| {
            if let Some(executor) = executor.get().and_then(Weak::upgrade) {
                executor.report(report);
            } else {
                commands.send(Command::Report(report));
            }
        };
        (channel, Box::new(callback))
    }
}

/// Builds the shard from the recovered state, starts its threads and returns its executor.
pub(super) fn start(
    store: Arc<dyn ShardStore>,
    mut config: Config,
    fence: Fence,
    recovered: Recovered,
    claim: Claim,
    reports: ReportChannel,
) -> Result<Arc<Executor>, StartError> {
    let ReportChannel { commands, receiver, executor: executor_slot } = reports;

    // A blob is no way around this limit: a transient body, or one for which `put_body` has no room, is inline.
    let body_bytes_max = body_bytes_max(store.caps().block_bytes_max);
    if config.limits.message_bytes_max > body_bytes_max {
        config.limits.message_bytes_max = body_bytes_max;
        let backend = store.name();
        tracing::warn!(backend, "the block size lowers limits.message_bytes_max to {body_bytes_max}");
    }
    let stored_vhosts = recovered.state.defined_vhosts();
    let shared = Shared::new(config, stored_vhosts, body_bytes_max, claim.generation, fence);
    let executor =
        Arc::new(Executor::new(Arc::clone(&shared), commands.clone(), store.caps().body_bytes_min));
    let _ = executor_slot.set(Arc::downgrade(&executor));
    // The previous owner's clock may differ from this one, so the downtime is the age of the last write. That
    // owner's clock offset is added, because recovery shifts the stored times forward by it. The part by which this
    // clock is ahead of the store is not, because the offset then stays.
    let lead_ms = recovered.clock_skew_ms.max(0).cast_unsigned();
    let lag_ms = recovered.state.clock_lag_ms.saturating_sub(lead_ms);
    let latest_ms = recovered.stored_at.map_or(u64::MAX, |stored_at| {
        (recovered.time_ms + lag_ms).saturating_add(millis(stored_at.elapsed()))
    });
    // The last write may have stalled, and so be older than it seems. A clock that the store confirms is right.
    let latest_ms = latest_ms.max(system_time_ms().saturating_sub(lead_ms));
    let (clock, now) = Clock::start(recovered.time_ms, latest_ms);
    shared.clock_offset_ms.store(clock.offset().0, Ordering::Relaxed);
    shared.calendar.start(clock.offset());
    let shard = Shard::new(recovered, claim, store, shared, &commands, now)?;
    runtime::spawn(ShardDriver::new(shard, clock, receiver), &executor)?;
    Ok(executor)
}
