//! The shard thread, which runs passes while there is work and performs the shutdown.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use std::{io, mem};

use tokio::sync::oneshot;

use super::disk_monitor::DiskMonitor;
use super::executor::{Executor, PassOutcome, ShardDriver};
use super::outages::OBSERVATION_INTERVAL;
use super::time_slice::{TIME_SLICE, share_core};
use crate::shard::command::Command;

/// Installs a shard in `executor`, and starts the shard thread and the disk monitor.
pub(crate) fn spawn(mut driver: ShardDriver, executor: &Arc<Executor>) -> io::Result<()> {
    let monitor = DiskMonitor::start(driver.shard.log(), Arc::clone(executor))?;
    driver.shard.end_pass();
    let (installed, wait_for_install) = channel();
    let thread = std::thread::Builder::new().name("shard".to_owned()).spawn({
        let executor = Arc::clone(executor);
        move || {
            let done = wait_for_install.recv().ok().and_then(|()| run(&executor));
            drop(monitor);
            executor.shared().close();
            if let Some(done) = done {
                let _ = done.send(());
            }
        }
    })?;
    executor.install(driver, thread.thread().clone());
    let _ = installed.send(());
    Ok(())
}

/// Runs the shard until it stops. Returns the sender to notify if a clean shutdown was requested.
fn run(executor: &Executor) -> Option<oneshot::Sender<()>> {
    let mut slice_started = Instant::now();
    loop {
        match executor.run_pass()? {
            (PassOutcome::Again { was_bulk: true }, _) if slice_started.elapsed() >= TIME_SLICE => {
                share_core();
            }
            (PassOutcome::Again { .. }, _) => continue,
            (PassOutcome::Idle(timeout), _) => {
                std::thread::park_timeout(timeout.unwrap_or(Duration::MAX).min(OBSERVATION_INTERVAL));
            }
            (PassOutcome::Stop(done), driver) => {
                let driver = driver?;
                let timeout = Duration::from_millis(executor.shared().limits.stop_full_ms);
                if catch_unwind(AssertUnwindSafe(|| shut_down(driver, timeout))).is_err() {
                    executor.fail_after_panic(None);
                }
                return Some(done);
            }
            (PassOutcome::Abandon, driver) => {
                driver?.shard.close();
                return None;
            }
        }
        slice_started = Instant::now();
    }
}

/// Writes the final block, sends the remaining confirms and waits for a last snapshot.
fn shut_down(mut driver: ShardDriver, full_disk_timeout: Duration) {
    driver.shard.complete_work();
    let last = driver.shard.finish();
    let mut deadline = None;
    let mut snapshot_requested = false;
    loop {
        if driver.shard.is_durable_or_failed(last) {
            if !mem::replace(&mut snapshot_requested, true) {
                driver.shard.snapshot_for_shutdown();
            }
            if !driver.shard.is_snapshot_running() {
                break;
            }
        }
        let timeout = driver.shard.is_disk_full().then(|| {
            let deadline = deadline.get_or_insert_with(|| Instant::now() + full_disk_timeout);
            deadline.saturating_duration_since(Instant::now())
        });
        match driver.inbox.wait(timeout) {
            Ok(command @ (Command::Report(_) | Command::SnapshotWritten(_))) => driver.run_command(command),
            Ok(_) => {}
            Err(RecvTimeoutError::Timeout) => {
                driver.shard.abandon_writes();
                break;
            }
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    driver.shard.close();
}
