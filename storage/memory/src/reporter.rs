//! Commits pending blocks and invokes the report callback, which `append` never does itself.
//!
//! Lock order: `report`, then `state`. The state lock is not held while the callback runs.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use framegate_storage::{Report, ReportFn};

use crate::state::State;

/// Maximum number of blocks that the background thread commits at once.
const GROUP_BLOCKS_MAX: usize = 64;

pub(crate) struct Shared {
    pub(crate) state: Mutex<State>,
    pub(crate) report: Mutex<Option<ReportFn>>,
    /// Wakes the background thread for an append, freed space or a stop.
    pub(crate) wake: Condvar,
    /// Notified when a group is committed or the claim ends.
    pub(crate) committed: Condvar,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    /// Commits up to `blocks` blocks, reports them on the calling thread and returns their number.
    pub(crate) fn commit(&self, blocks: usize) -> usize {
        let mut report = lock(&self.report);
        let (count, reports) = lock(&self.state).commit(blocks);
        for event in reports {
            send_report(&mut report, event);
        }
        self.committed.notify_all();
        count
    }
}

pub(crate) fn send_report(report: &mut Option<ReportFn>, event: Report) {
    if let Some(report) = report.as_mut() {
        report(event);
    }
}

/// The background thread. Dropping this stops and joins it.
pub(crate) struct Reporter {
    shared: Arc<Shared>,
    stop: Arc<Mutex<bool>>,
    thread: Option<JoinHandle<()>>,
}

impl Reporter {
    pub(crate) fn start(shared: &Arc<Shared>) -> std::io::Result<Self> {
        let stop = Arc::new(Mutex::new(false));
        let thread_shared = Arc::clone(shared);
        let thread_stop = Arc::clone(&stop);
        let thread = std::thread::Builder::new()
            .name("memory-store".to_owned())
            .spawn(move || run(&thread_shared, &thread_stop))?;
        Ok(Self { shared: Arc::clone(shared), stop, thread: Some(thread) })
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        {
            let _state = lock(&self.shared.state);
            *lock(&self.stop) = true;
        }
        self.shared.wake.notify_all();
        let Some(thread) = self.thread.take() else { return };
        // The callback may drop the last handle, and a thread cannot join itself.
        if thread.thread().id() != std::thread::current().id() {
            let _ = thread.join();
        }
    }
}

fn run(shared: &Shared, stop: &Mutex<bool>) {
    loop {
        {
            let mut state = lock(&shared.state);
            loop {
                if *lock(stop) {
                    return;
                }
                let blocked = state.failed.is_some() || (state.full && state.full_reported);
                if state.waiting() > 0 && !blocked {
                    break;
                }
                state.idle = true;
                state = shared.wake.wait(state).unwrap_or_else(PoisonError::into_inner);
                state.idle = false;
            }
        }
        shared.commit(GROUP_BLOCKS_MAX);
    }
}
