//! Writes large bodies outside the log, so that they do not delay other messages.
//!
//! The publisher waits for its blob, and submits the message only when the blob is durable.

use std::io;
use std::sync::Arc;

use framegate_storage::{Report, StoreError};

use crate::shard::command::{BlobWrite, Command, CommandSender};
use crate::shard::log::ShardLog;
use crate::shard::worker::WorkerPool;

pub(crate) struct BlobWriter {
    /// `None` if the store does not support blobs.
    worker: Option<WorkerPool<BlobWrite>>,
}

impl BlobWriter {
    pub(crate) fn start(log: &ShardLog, commands: CommandSender) -> io::Result<Self> {
        let store = Arc::clone(log.store());
        let claim = log.claim();
        if store.caps().body_bytes_min == usize::MAX {
            return Ok(Self { worker: None });
        }
        let worker = WorkerPool::spawn(&["blob-writer"], move |BlobWrite { body, reply }| {
            if reply.is_closed() {
                return;
            }
            match store.put_body(&claim, &body) {
                Ok(blob) => drop(reply.send(Some(blob))),
                Err(StoreError::Full { .. }) => drop(reply.send(None)),
                Err(error) => {
                    commands.send(Command::Report(Report::Failed(error)));
                }
            }
        })?;
        Ok(Self { worker: Some(worker) })
    }

    pub(crate) fn write(&self, request: BlobWrite) {
        if let Some(worker) = &self.worker {
            worker.send(request);
        }
    }
}
