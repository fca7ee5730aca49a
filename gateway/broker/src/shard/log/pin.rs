//! Views of the state whose bodies stay readable while the log continues, for backups.

use std::sync::{Arc, Weak};

use framegate_storage::{Generation, Lsn, ShardStore};
use tokio::sync::oneshot;

use super::ShardLog;
use crate::limits::BACKUPS_MAX;
use crate::record::Record;
use crate::state::Frozen;
use crate::types::error::BrokerError;

type PinReply = oneshot::Sender<Result<Arc<PinnedState>, BrokerError>>;

/// The state after a prefix of the log. Compaction releases none of its bodies while it exists.
pub(crate) struct PinnedState {
    pub(crate) state: Frozen,
    pub(crate) store: Arc<dyn ShardStore>,
    pub(crate) generation: Generation,
    /// The first LSN that the state does not cover.
    pub(crate) next: Lsn,
    pub(crate) time_ms: u64,
}

/// The pinned states of a shard, and the requests for new ones.
#[derive(Default)]
pub(crate) struct Pins {
    /// Each request, with the LSN that must be durable before it is answered.
    requests: Vec<(Lsn, PinReply)>,
    pinned: Vec<Weak<PinnedState>>,
}

impl Pins {
    pub(crate) fn request(&mut self, reply: PinReply, log: &mut ShardLog) {
        self.requests.retain(|(_, reply)| !reply.is_closed());
        self.pinned.retain(|pinned| pinned.strong_count() > 0);
        if self.requests.len() + self.pinned.len() >= BACKUPS_MAX {
            let what = "concurrent backups per shard";
            let _ = reply.send(Err(BrokerError::Limit { what, max: BACKUPS_MAX as u64 }));
        } else if log.is_writable() {
            // Another node may have taken over a shared store and confirmed newer messages. A successful
            // write proves that it has not.
            let gate = if log.store().caps().shared { log.append_synced(Record::Tick) } else { Lsn(0) };
            self.requests.push((gate, reply));
        }
    }

    /// Answers the requests, if the log is at a block boundary. All appended records must have been applied.
    pub(crate) fn grant(&mut self, log: &ShardLog, time_ms: u64) {
        if self.requests.is_empty() || log.open_records() > 0 || log.has_failed() {
            return;
        }
        for (_, reply) in self.requests.extract_if(.., |(gate, _)| *gate <= log.durable_lsn()) {
            let pinned = Arc::new(PinnedState {
                state: log.logged().freeze(),
                store: Arc::clone(log.store()),
                generation: log.claim().generation,
                next: log.open_lsn(),
                time_ms,
            });
            self.pinned.push(Arc::downgrade(&pinned));
            let _ = reply.send(Ok(pinned));
        }
    }

    /// Drops the requests after a storage failure, which their senders then report.
    pub(crate) fn cancel_requests(&mut self) {
        self.requests.clear();
    }

    /// Returns the states that are still being read.
    pub(crate) fn states(&self) -> Vec<Frozen> {
        self.pinned.iter().filter_map(Weak::upgrade).map(|pinned| pinned.state.clone()).collect()
    }
}
