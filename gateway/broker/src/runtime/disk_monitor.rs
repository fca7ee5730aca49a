//! A thread that measures free disk space, so that the shard never calls into the file system.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use framegate_storage::{ShardId, ShardStore, Usage};

use super::executor::Executor;
use crate::shard::command::Command;
use crate::shard::log::ShardLog;
use crate::shared::Measurement;

/// Checks become more frequent once free space is below this multiple of the minimum, because messages
/// that were already accepted still have to be written.
const NEAR_LIMIT_FACTOR: u64 = 8;
/// The factor by which checks become more frequent near the limit.
const NEAR_LIMIT_SPEEDUP: u64 = 20;

/// Stops and joins its thread when dropped.
pub(super) struct DiskMonitor {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl DiskMonitor {
    pub(super) fn start(log: &ShardLog, executor: Arc<Executor>) -> io::Result<Self> {
        let store = Arc::clone(log.store());
        let shard = log.claim().shard;
        let (stop, stopped) = channel();
        let thread = std::thread::Builder::new()
            .name("disk-monitor".to_owned())
            .spawn(move || run(&*store, shard, &executor, &stopped))?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for DiskMonitor {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn run(store: &dyn ShardStore, shard: ShardId, executor: &Executor, stopped: &Receiver<()>) {
    let shared = executor.shared();
    let mut last_records = None;
    let mut last_usage = None::<Usage>;
    loop {
        let mut free = None;
        shared.space.measure(&shared.limits, &shared.admission, &mut || {
            // The quota comes first, so that the free space is never from before it was set.
            let capacity = store.capacity_bytes(shard);
            let usage = store.usage(shard);
            let last = last_usage.replace(usage).unwrap_or(usage);
            let measured = shared.space.free_bytes(capacity, &usage);
            // A quota that was removed must not leave publishers blocked.
            free = measured.or(last.free_bytes.map(|_| u64::MAX));
            let grown = usage.disk_bytes.saturating_sub(last.disk_bytes);
            Measurement { capacity, free: measured, grown }
        });
        let free_min = shared.space.free_min_bytes();
        let records = shared.metrics.records.load(Ordering::Relaxed);
        let has_written = last_records.replace(records) != Some(records);
        // An idle shard with enough space is not woken.
        if has_written || free.is_some_and(|free| free < free_min) || shared.gate.blocked_reason().is_some() {
            executor.send(Command::DiskChecked { free });
        }
        // A shared store can be given a small quota at any time.
        let is_near_limit =
            store.caps().shared || free.is_some_and(|free| free / NEAR_LIMIT_FACTOR < free_min);
        let interval_ms =
            shared.limits.check_interval_ms / if is_near_limit { NEAR_LIMIT_SPEEDUP } else { 1 };
        if stopped.recv_timeout(Duration::from_millis(interval_ms.max(1))) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}
