//! The reader, which runs a fetcher task for each partition and returns what the fetchers have pulled.
//!
//! A chunk is the result of one pull: the messages of one partition, and optionally an event to report.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use framegate_engine::{EngineError, Partition, ReadEvent, RecordPosition, TopicReader};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use crate::cluster::Cluster;
use crate::fetcher::{BUFFER_BYTES_MAX, Chunk, Fetcher};
use crate::runtime::ClientRuntime;

/// Stops a fetcher when dropped.
struct FetcherHandle {
    id: u64,
    task: AbortHandle,
}

impl Drop for FetcherHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(crate) struct Reader {
    cluster: Arc<Cluster>,
    runtime: Arc<ClientRuntime>,
    /// The assigned partitions and their fetchers. A paused partition maps to `None`.
    fetchers: HashMap<Partition, Option<FetcherHandle>>,
    last_fetcher_id: u64,
    /// Limits the bytes that all fetchers may buffer.
    budget: Arc<Semaphore>,
    sender: mpsc::Sender<Chunk>,
    chunks: mpsc::Receiver<Chunk>,
    /// The chunk that the last poll did not finish.
    partial: Option<Chunk>,
}

impl Reader {
    pub(crate) fn new(cluster: Arc<Cluster>, runtime: Arc<ClientRuntime>) -> Self {
        let (sender, chunks) = mpsc::channel();
        let budget = Arc::new(Semaphore::new(BUFFER_BYTES_MAX));
        Self {
            cluster,
            runtime,
            fetchers: HashMap::new(),
            last_fetcher_id: 0,
            budget,
            sender,
            chunks,
            partial: None,
        }
    }

    fn start(&mut self, partition: &Partition, offset: u64) {
        self.last_fetcher_id += 1;
        let id = self.last_fetcher_id;
        let fetcher = Fetcher {
            id,
            cluster: self.cluster.clone(),
            queue: partition.clone(),
            offset,
            budget: self.budget.clone(),
            output: self.sender.clone(),
        };
        let task = self.runtime.handle().spawn(fetcher.run()).abort_handle();
        self.fetchers.insert(partition.clone(), Some(FetcherHandle { id, task }));
    }

    /// Returns whether the chunk comes from a fetcher that has not been paused or replaced since.
    fn is_current(&self, chunk: &Chunk) -> bool {
        matches!(self.fetchers.get(&chunk.queue), Some(Some(fetcher)) if fetcher.id == chunk.fetcher_id)
    }
}

impl TopicReader for Reader {
    fn assign(&mut self, starts: &BTreeMap<Partition, u64>) -> Result<(), EngineError> {
        for (partition, &offset) in starts {
            if !self.fetchers.contains_key(partition) {
                self.start(partition, offset);
            }
        }
        Ok(())
    }

    fn poll(&mut self, records_max: usize, bytes_max: usize, wait: Duration) -> Vec<ReadEvent> {
        let started = Instant::now();
        let mut events = Vec::new();
        let mut records = 0;
        let mut bytes = 0;
        loop {
            let wait =
                if events.is_empty() { wait.saturating_sub(started.elapsed()) } else { Duration::ZERO };
            let Some(mut chunk) = self.partial.take().or_else(|| self.chunks.recv_timeout(wait).ok()) else {
                return events;
            };
            if !self.is_current(&chunk) {
                continue;
            }
            while records < records_max
                && bytes < bytes_max
                && let Some(message) = chunk.messages.pop_front()
            {
                let position = RecordPosition::new(chunk.queue.clone(), message.offset);
                // Decompressing only now keeps the buffer within its budget.
                let record = message.into_record();
                records += 1;
                bytes += record.size();
                events.push(ReadEvent::Record(position, record));
            }
            if !chunk.messages.is_empty() {
                self.partial = Some(chunk);
                return events;
            }
            events.extend(chunk.event);
        }
    }

    fn pause(&mut self, partition: &Partition) {
        if let Some(fetcher) = self.fetchers.get_mut(partition) {
            *fetcher = None;
        }
    }

    fn resume(&mut self, partition: &Partition, offset: u64) -> Result<(), EngineError> {
        if self.fetchers.contains_key(partition) {
            self.start(partition, offset);
        }
        Ok(())
    }
}
