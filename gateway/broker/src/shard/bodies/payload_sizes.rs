//! Measures the payloads of messages that were enqueued before a policy gave their queue a byte limit.
//!
//! A queue logs payload sizes only while it has such a limit. Until a message is measured it counts as
//! empty, so a queue never drops more than its limit requires.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use framegate_frame::{Frame, Limits};
use framegate_storage::{BodyRef, ShardId, ShardStore};

use super::BodyCache;
use crate::limits::WORK_BATCH_MAX;
use crate::shard::command::{Command, CommandSender, PayloadSize};
use crate::shard::log::ShardLog;
use crate::shard::worker::WorkerPool;
use crate::types::ids::{QueueId, Seq};

const BATCH_BYTES: usize = 4 * 1024 * 1024;

struct Batch {
    queue: QueueId,
    known: Vec<PayloadSize>,
    to_read: Vec<(Seq, BodyRef)>,
}

/// Reads one batch of bodies at a time, and reports it as [`Command::PayloadsMeasured`].
pub(crate) struct PayloadSizes {
    commands: CommandSender,
    /// Started on first use, because most brokers never need it.
    worker: Option<WorkerPool<Batch>>,
    pending: VecDeque<(QueueId, Range<u64>)>,
    is_reading: bool,
}

impl PayloadSizes {
    pub(crate) fn new(commands: CommandSender) -> Self {
        Self { commands, worker: None, pending: VecDeque::new(), is_reading: false }
    }

    /// Schedules the messages of a queue that have these sequence numbers.
    pub(crate) fn add(&mut self, queue: QueueId, seqs: Range<u64>) {
        if !seqs.is_empty() {
            self.pending.push_back((queue, seqs));
        }
    }

    #[cfg(test)]
    pub(crate) fn is_reading(&self) -> bool {
        self.is_reading
    }

    pub(crate) fn on_batch_measured(&mut self) {
        self.is_reading = false;
    }

    /// Starts the next batch, unless one is being read.
    pub(crate) fn read_next(&mut self, log: &ShardLog, cache: &BodyCache) {
        while !self.is_reading
            && let Some((queue, mut seqs)) = self.pending.pop_front()
        {
            let Some(batch) = next_batch(queue, &mut seqs, log, cache) else { continue };
            self.add(queue, seqs);
            self.is_reading = self.worker(log).is_some_and(|worker| worker.send(batch));
        }
    }

    fn worker(&mut self, log: &ShardLog) -> Option<&WorkerPool<Batch>> {
        if self.worker.is_none() {
            let store = Arc::clone(log.store());
            let shard = log.claim().shard;
            let commands = self.commands.clone();
            let spawned = WorkerPool::spawn(&["payload-sizes"], move |batch: Batch| {
                commands.send(Command::PayloadsMeasured(batch.queue, measure(batch, &*store, shard)));
            });
            let warn = |error: &_| tracing::warn!(%error, "cannot start a thread to measure stored messages");
            self.worker = spawned.inspect_err(warn).ok();
        }
        self.worker.as_ref()
    }
}

/// Takes the next messages from `seqs`. Returns `None` if the queue or its byte limit no longer exists.
fn next_batch(queue: QueueId, seqs: &mut Range<u64>, log: &ShardLog, cache: &BodyCache) -> Option<Batch> {
    let state = log.queue(queue).filter(|state| state.properties().bytes_max.is_some())?;
    let mut batch = Batch { queue, known: Vec::new(), to_read: Vec::new() };
    let end = seqs.end;
    let mut bytes = 0;
    let slots = state.slots.iter_from(seqs.start).take_while(|(seq, _)| *seq < end);
    seqs.start = end;
    for (count, (number, slot)) in slots.enumerate() {
        if count == WORK_BATCH_MAX || bytes >= BATCH_BYTES {
            seqs.start = number;
            break;
        }
        let seq = Seq(number);
        if state.delivery_attrs(seq).bytes != 0 {
            continue;
        }
        match (cache.frame(queue, number), slot.body()) {
            (Some(frame), _) => batch.known.push(PayloadSize { seq, bytes: Ok(payload_bytes(frame)) }),
            (None, Some(body)) => {
                bytes += body.len as usize;
                batch.to_read.push((seq, body));
            }
            // The body is in the open block, where it cannot be read.
            (None, None) => batch.known.push(PayloadSize { seq, bytes: Ok(slot.len) }),
        }
    }
    Some(batch)
}

fn measure(batch: Batch, store: &dyn ShardStore, shard: ShardId) -> Vec<PayloadSize> {
    let Batch { mut known, to_read, .. } = batch;
    let limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);
    let locations: Vec<_> = to_read.iter().map(|(_, body)| *body).collect();
    for ((seq, location), body) in to_read.into_iter().zip(store.fetch(shard, &locations)) {
        let frame = body.ok().and_then(|body| Frame::parse(body, &limits).ok());
        known.push(PayloadSize { seq, bytes: frame.as_ref().map(payload_bytes).ok_or(location) });
    }
    known
}

fn payload_bytes(frame: &Frame) -> u32 {
    u32::try_from(frame.data().len()).unwrap_or(u32::MAX)
}
