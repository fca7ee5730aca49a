//! The writer of large bodies: a plain thread that has the store keep them apart from the log, one after the other, while the
//! fold goes on. Owns no decision: whoever publishes one waits for it, and the fold hears of the message when its body is safe.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use bytes::Bytes;
use framegate_storage::{Claim, Report, ShardStore, StoreError, StoredBody};
use tokio::sync::oneshot;

use crate::handle::Shared;

/// A body to store.
pub(crate) struct Put {
    /// The bytes of a frame.
    pub(crate) body: Bytes,
    /// Hears where it stands; None: there is no room, and it is written with its record, which waits for room.
    pub(crate) reply: oneshot::Sender<Option<StoredBody>>,
}

/// See the module. Dropping it ends the thread.
pub(super) struct BodyWriter {
    jobs: Option<Sender<Put>>,
    thread: Option<JoinHandle<()>>,
}

impl BodyWriter {
    /// Starts the thread, if the store keeps bodies apart.
    ///
    /// # Errors
    /// It could not be started.
    pub(super) fn start(
        store: &Arc<dyn ShardStore>,
        claim: Claim,
        shared: &Arc<Shared>,
    ) -> std::io::Result<Self> {
        let least = store.caps().body_bytes_min;
        if least == usize::MAX {
            return Ok(Self { jobs: None, thread: None });
        }
        let (jobs, receiver) = channel();
        let (store, to) = (Arc::clone(store), Arc::downgrade(shared));
        let thread = std::thread::Builder::new()
            .name("bodies".to_owned())
            .spawn(move || run(&receiver, &*store, &claim, &to))?;
        shared.body_bytes_min.store(least, Ordering::Release);
        Ok(Self { jobs: Some(jobs), thread: Some(thread) })
    }

    /// Has a body stored.
    pub(super) fn put(&self, put: Put) {
        if let Some(jobs) = &self.jobs {
            // it lives as long as this
            let _ = jobs.send(put);
        }
    }
}

impl Drop for BodyWriter {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn run(jobs: &Receiver<Put>, store: &dyn ShardStore, claim: &Claim, shared: &Weak<Shared>) {
    // who has gone meanwhile waits for nothing
    for Put { body, reply } in jobs.iter().filter(|put| !put.reply.is_closed()) {
        match store.put_body(claim, &body) {
            Ok(stored) => drop(reply.send(Some(stored))),
            Err(StoreError::Full { .. }) => drop(reply.send(None)),
            Err(error) => {
                if let Some(shared) = shared.upgrade() {
                    shared.report(Report::Failed(error));
                }
            }
        }
    }
}
