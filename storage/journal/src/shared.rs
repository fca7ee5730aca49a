//! State shared by the threads of a journal.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use framegate_storage::{Claim, Generation, LogStatus, Lsn, StoreError};

use crate::bodies::Bodies;
use crate::discarded::Discarded;
use crate::fetch::VerifiedBlocks;
use crate::files::Files;
use crate::maintenance::Maintenance;
use crate::manifest::Manifest;
use crate::metrics::JournalMetrics;
use crate::options::Options;
use crate::segments::{Segments, lock};
use crate::snapshots::Snapshots;
use crate::state::State;

/// The state that the journal's handle, readers and committer share.
///
/// Lock order: `manifest` may be held while taking another lock. No other two are held together.
pub(crate) struct Shared {
    pub(crate) files: Arc<dyn Files>,
    pub(crate) options: Options,
    /// A copy of the manifest's generation that can be read while `manifest` is held.
    pub(crate) generation: AtomicU64,
    pub(crate) read_only: bool,
    pub(crate) segments: Arc<Segments>,
    pub(crate) bodies: Bodies,
    pub(crate) snapshots: Snapshots,
    pub(crate) maintenance: Maintenance,
    pub(crate) metrics: Arc<JournalMetrics>,
    pub(crate) manifest: Arc<Mutex<Manifest>>,
    /// The positions that a repair could not recover.
    pub(crate) discarded: Discarded,
    pub(crate) verified: Mutex<VerifiedBlocks>,
    pub(crate) state: Mutex<State>,
    /// Wakes the committer for an append, a sync request or a stop.
    pub(crate) wake: Condvar,
    /// Wakes `wait_synced` after a sync, a failure or a stop.
    pub(crate) sync_done: Condvar,
}

impl Shared {
    pub(crate) fn generation(&self) -> Generation {
        Generation(self.generation.load(Ordering::Acquire))
    }

    pub(crate) fn status(&self) -> LogStatus {
        let manifest = lock(&self.manifest);
        if manifest.adopting.is_some() {
            LogStatus::Unfinished
        } else if manifest.segments.is_empty()
            && self.segments.all().is_empty()
            && self.snapshots.bytes() == 0
        {
            LogStatus::Empty
        } else {
            LogStatus::Ready(manifest.generation)
        }
    }

    /// Requests a sync and blocks until all records up to `upto` are on stable storage.
    pub(crate) fn wait_synced(&self, claim: &Claim, upto: Lsn) -> Result<(), StoreError> {
        let mut state = lock(&self.state);
        loop {
            state.check(claim, &self.options)?;
            if state.synced >= upto {
                return Ok(());
            }
            state.sync_requested = state.sync_requested.max(upto);
            state.is_sync_awaited = true;
            self.wake.notify_all();
            state = self.sync_done.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}
