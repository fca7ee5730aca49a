//! The thread that reads the engine, and pauses the partitions that the broker refuses.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use framegate_broker::BrokerError;
use framegate_engine::{EngineError, Partition, ReadEvent};
use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use crate::client::ClientReader;
use crate::context::{Context, is_shutdown};
use crate::copier::{Copier, CopyOutcome, PartitionBatch};
use crate::discovery::DiscoveryHandle;
use crate::history::Mark;
use crate::offsets::OffsetStore;
use crate::position::{Conclusion, Finding, Position, Step};

const POLL_RECORDS_MAX: usize = 2048;
const POLL_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bounds the delay of a new partition, a retry and a shutdown.
const POLL_WAIT: Duration = Duration::from_millis(50);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// Announces partitions that were just created. A deleted topic of the same name may have left offsets
/// behind.
pub(crate) struct NewPartitions {
    /// The first offset of each partition. They are all empty.
    pub(crate) starts: BTreeMap<Partition, u64>,
    /// Notified once the reader is certain to see their first records.
    pub(crate) done: oneshot::Sender<()>,
}

/// A partition whose next record the broker has refused.
struct Backoff {
    delay: Duration,
    /// `None` once the partition has been resumed for another attempt.
    resume_at: Option<Instant>,
}

pub(crate) struct Reader {
    context: Arc<Context>,
    reader: ClientReader,
    copier: Copier,
    discovery: DiscoveryHandle,
    new_partitions: mpsc::Receiver<NewPartitions>,
    /// The partitions that were given to `reader`, with their start offsets.
    added: BTreeMap<Partition, u64>,
    positions: BTreeMap<Partition, Position>,
    /// The partitions whose position may have a step or a conclusion.
    changed: BTreeSet<Partition>,
    backoffs: BTreeMap<Partition, Backoff>,
}

impl Reader {
    pub(crate) fn new(
        context: Arc<Context>,
        discovery: DiscoveryHandle,
        new_partitions: mpsc::Receiver<NewPartitions>,
    ) -> Result<Self, EngineError> {
        let reader = context.engine.reader(context.settings.group.as_deref())?;
        let copier = Copier::new(Arc::clone(&context));
        let (added, positions, changed, backoffs) = Default::default();
        Ok(Self { context, reader, copier, discovery, new_partitions, added, positions, changed, backoffs })
    }

    /// Blocks until the discovery task has ended or the broker stops.
    pub(crate) fn run(mut self, runtime: &Handle) {
        if runtime.block_on(self.load_histories()).is_break() {
            return;
        }
        while let Ok(has_changed) = self.discovery.catalog.has_changed() {
            if self.reader.is_closed() {
                #[allow(
                    clippy::disallowed_methods,
                    reason = "the reader has its own thread, and may panic again"
                )]
                std::thread::sleep(RETRY_DELAY_MAX);
                if let Err(error) = self.replace_reader() {
                    self.context.stats.on_read_error(None, &error);
                }
                continue;
            }
            if has_changed {
                self.on_catalog();
            }
            while let Ok(NewPartitions { starts, done }) = self.new_partitions.try_recv() {
                if runtime.block_on(self.restart(&starts)) {
                    let _ = done.send(());
                }
            }
            self.resume_due();
            let moved = self.take_steps();
            let mut batches = self.poll();
            for partition in moved {
                if let Some(position) =
                    self.positions.get(&partition).filter(|position| position.is_assigned())
                {
                    let next = position.history.next();
                    batches.entry(partition).or_insert(PartitionBatch { records: Vec::new(), next });
                }
            }
            let outcomes = runtime.block_on(self.copy(batches));
            if self.apply(outcomes).is_break() {
                return;
            }
        }
    }

    /// Replaces a reader that has panicked. The new one continues as it would after a restart.
    fn replace_reader(&mut self) -> Result<(), EngineError> {
        let is_alone = self.context.settings.group.is_none();
        let mut starts = self.added.clone();
        if is_alone {
            for (partition, start) in &mut starts {
                *start = self.position(partition).history.next();
            }
        }
        let mut reader = self.context.engine.reader(self.context.settings.group.as_deref())?;
        if !starts.is_empty() {
            reader.try_call(|reader| reader.assign(&starts))?;
        }
        self.reader = reader;
        let assigned = self.positions.iter().filter(|(_, position)| position.is_assigned());
        let assigned: Vec<_> = assigned.map(|(partition, _)| partition.clone()).collect();
        for partition in assigned {
            self.set_position(&partition, starts.get(&partition).copied().filter(|_| is_alone));
        }
        self.on_catalog();
        Ok(())
    }

    /// Loads the histories, and retries while they are unreadable. Returns `Break` if the bridge stops first.
    async fn load_histories(&mut self) -> ControlFlow<()> {
        while self.discovery.catalog.has_changed().is_ok() {
            match OffsetStore::new(&self.context).load_histories().await {
                Ok(histories) => {
                    let positions = histories.into_iter().map(|(at, history)| (at, Position::new(history)));
                    self.positions.extend(positions);
                    return ControlFlow::Continue(());
                }
                Err(error) if is_shutdown(&error) => break,
                Err(error) => {
                    self.context.stats.warn("cannot load the read offsets", self.context.name(), &error);
                }
            }
            // The runtime may be shutting down, in which case its timers panic.
            std::thread::park_timeout(RETRY_DELAY_MAX);
        }
        ControlFlow::Break(())
    }

    /// Continues the searches that wait for a listing, and starts reading the partitions that discovery has
    /// newly found. A failure is retried at its next update.
    fn on_catalog(&mut self) {
        let catalog = self.discovery.catalog.borrow_and_update();
        let now = Instant::now();
        for (partition, position) in &mut self.positions {
            position.expire(now);
            if let Some((offsets, listed_at)) = catalog.offsets.get(partition).zip(catalog.searched_at) {
                position.on_listed(offsets, listed_at);
            }
            if !position.is_reading() {
                self.changed.insert(partition.clone());
            }
        }
        let mut starts = catalog.starts.clone();
        drop(catalog);
        starts.retain(|partition, _| !self.added.contains_key(partition));
        if starts.is_empty() {
            return;
        }
        if let Err(error) = self.reader.try_call(|reader| reader.assign(&starts)) {
            return self.context.stats.on_read_error(None, &error);
        }
        for (partition, start) in starts {
            // In a consumer group, the position is set by `ReadEvent::Assigned` instead.
            if self.added.insert(partition.clone(), start).is_none() && self.context.settings.group.is_none()
            {
                self.set_position(&partition, Some(start));
            }
        }
    }

    /// Moves partitions to their first offsets, and stores those. Returns whether it succeeded.
    async fn restart(&mut self, starts: &BTreeMap<Partition, u64>) -> bool {
        if let Err(error) = self.reader.try_call(|reader| reader.assign(starts)) {
            self.context.stats.on_read_error(None, &error);
            return false;
        }
        let mut batches = BTreeMap::new();
        for (partition, &next) in starts {
            self.added.insert(partition.clone(), next);
            self.position(partition).restart(next);
            if self.context.settings.group.is_none() && !self.position(partition).is_assigned() {
                self.position(partition).assign(next);
            }
            self.end_backoff(partition);
            if self.position(partition).is_assigned() {
                batches.insert(partition.clone(), PartitionBatch { records: Vec::new(), next });
            }
        }
        let outcomes = self.copy(batches).await;
        let is_stored = outcomes.iter().all(|(_, outcome)| outcome.refusal.is_none());
        self.apply(outcomes).is_continue() && is_stored
    }

    /// Resumes the paused partitions whose backoff has elapsed.
    fn resume_due(&mut self) {
        let now = Instant::now();
        for (partition, backoff) in &mut self.backoffs {
            if backoff.resume_at.take_if(|at| *at <= now).is_some() {
                self.changed.insert(partition.clone());
            }
        }
    }

    /// Seeks or pauses the partitions whose positions ask for it. Returns those whose history is to be stored.
    fn take_steps(&mut self) -> Vec<Partition> {
        let mut moved = Vec::new();
        for partition in std::mem::take(&mut self.changed) {
            let Some(position) = self.positions.get_mut(&partition) else { continue };
            if let Some(conclusion) = position.take_conclusion() {
                report(&self.context, &partition, &conclusion, position.history.next());
                moved.push(partition.clone());
            }
            if self.backoffs.get(&partition).is_some_and(|backoff| backoff.resume_at.is_some()) {
                continue;
            }
            let Some(step) = position.take_step() else { continue };
            let _ = self.reader.call(|reader| reader.pause(&partition));
            match step {
                Step::List => self.discovery.refresh(),
                Step::Seek(offset) => {
                    if let Err(error) = self.reader.try_call(|reader| reader.resume(&partition, offset)) {
                        position.retry(offset);
                        self.context.stats.on_read_error(Some(&partition), &error);
                        let resume_at = Some(Instant::now() + RETRY_DELAY_MAX);
                        self.backoffs.insert(partition, Backoff { delay: RETRY_DELAY_MAX, resume_at });
                    }
                }
            }
        }
        moved
    }

    fn poll(&mut self) -> BTreeMap<Partition, PartitionBatch> {
        let mut batches = BTreeMap::<Partition, PartitionBatch>::new();
        let events = self.reader.call(|reader| reader.poll(POLL_RECORDS_MAX, POLL_BYTES_MAX, POLL_WAIT));
        for event in events.unwrap_or_else(|error| vec![ReadEvent::Error(None, error)]) {
            match event {
                ReadEvent::Record(at, record) => {
                    let Some(position) = self.positions.get_mut(&at.partition) else { continue };
                    if !batches.contains_key(&at.partition) {
                        self.context.stats.on_read(&at.partition);
                    }
                    let was_reading = position.is_reading();
                    if position.on_record(at.offset, || Mark::new(at.offset, &record)) {
                        let batch = batches.entry(at.partition.clone()).or_default();
                        batch.next = at.offset.saturating_add(1);
                        batch.records.push((at, record));
                    } else if was_reading {
                        // The record was read only for its mark, which is to be stored.
                        batches.entry(at.partition).or_default().next = position.history.next();
                    } else {
                        self.changed.insert(at.partition);
                    }
                }
                ReadEvent::Advanced(at) if self.position(&at.partition).on_advanced(at.offset) => {
                    batches.entry(at.partition).or_default().next = at.offset;
                }
                ReadEvent::OutOfRange(partition) => self.position(&partition).search(),
                ReadEvent::Interrupted(partition) => {
                    // These records are read again, once the earlier ones are confirmed to be unchanged.
                    let had_records = batches.remove(&partition).is_some();
                    let position = self.position(&partition);
                    position.on_interrupted();
                    if had_records && position.is_reading() {
                        position.resume();
                    }
                }
                // The next owner, which may be this reader, starts at the committed offset.
                ReadEvent::Assigned(position) => {
                    batches.remove(&position.partition);
                    self.set_position(&position.partition, Some(position.offset));
                }
                ReadEvent::Revoked(partition) => {
                    batches.remove(&partition);
                    self.set_position(&partition, None);
                }
                ReadEvent::Error(partition, error) => {
                    self.context.stats.on_read_error(partition.as_ref(), &error);
                }
                _ => {}
            }
        }
        batches
    }

    async fn copy(&mut self, batches: BTreeMap<Partition, PartitionBatch>) -> Vec<(Partition, CopyOutcome)> {
        let copier = &self.copier;
        let positions = &mut self.positions;
        let copies = batches.into_iter().map(|(partition, batch)| {
            let history = std::mem::take(&mut positions.entry(partition.clone()).or_default().history);
            async move {
                let outcome = copier.copy(&partition, history, batch).await;
                (partition, outcome)
            }
        });
        join_all(copies).await
    }

    /// Pauses the refused partitions, and commits the durable offsets to the engine's consumer group. Returns
    /// `Break` if the broker is stopping.
    fn apply(&mut self, outcomes: Vec<(Partition, CopyOutcome)>) -> ControlFlow<()> {
        let mut flow = ControlFlow::Continue(());
        let mut durable = BTreeMap::new();
        for (partition, CopyOutcome { history, has_progress, refusal }) in outcomes {
            if has_progress {
                self.end_backoff(&partition);
                durable.insert(partition.clone(), history.next());
            }
            self.position(&partition).history = history;
            match refusal {
                Some(error) if is_shutdown(&error) => flow = ControlFlow::Break(()),
                Some(error) => self.pause(partition, &error),
                None => {}
            }
        }
        if self.context.settings.group.is_some()
            && !durable.is_empty()
            && let Err(error) = self.reader.try_call(|reader| reader.commit(&durable))
        {
            self.context.stats.on_read_error(None, &error);
        }
        flow
    }

    fn pause(&mut self, partition: Partition, reason: &BrokerError) {
        let _ = self.reader.call(|reader| reader.pause(&partition));
        let position = self.position(&partition);
        if position.is_reading() {
            position.resume();
        }
        self.context.stats.warn("pausing a partition", &partition, reason);
        self.context.stats.update_partition(&partition, |status| status.paused = Some(reason.to_string()));
        let previous = self.backoffs.get(&partition);
        let delay = previous.map_or(RETRY_DELAY_MIN, |backoff| (backoff.delay * 2).min(RETRY_DELAY_MAX));
        self.backoffs.insert(partition, Backoff { delay, resume_at: Some(Instant::now() + delay) });
    }

    fn end_backoff(&mut self, partition: &Partition) {
        if self.backoffs.remove(partition).is_some() {
            self.context.stats.update_partition(partition, |status| status.paused = None);
        }
    }

    /// Returns a partition's position in order to change it.
    fn position(&mut self, partition: &Partition) -> &mut Position {
        self.changed.insert(partition.clone());
        self.positions.entry(partition.clone()).or_default()
    }

    /// Records that a partition starts at an offset or, with `None`, is no longer read.
    fn set_position(&mut self, partition: &Partition, next: Option<u64>) {
        match next {
            Some(next) => self.position(partition).assign(next),
            None => self.position(partition).revoke(),
        }
        self.end_backoff(partition);
        self.context.stats.update_partition(partition, |status| status.next_offset = next);
    }
}

/// Logs and counts what a search found.
fn report(context: &Context, partition: &Partition, conclusion: &Conclusion, next: u64) {
    let Conclusion { finding: Some(finding), previous, was_out_of_range } = *conclusion else { return };
    let text = match finding {
        Finding::Expired => {
            "the engine no longer has the next offset; reading resumes at the earliest record"
        }
        Finding::Truncated => {
            "the engine has lost records that were read; reading resumes after the last one it has"
        }
        Finding::Recreated => {
            "the topic was created again, or has lost all records that were read; reading resumes at the earliest record"
        }
    };
    tracing::error!(engine = %context.name(), %partition, previous, next, "{text}");
    context.stats.update_partition(partition, |status| {
        status.out_of_range += u64::from(was_out_of_range);
        status.truncations += u64::from(finding == Finding::Truncated);
        status.recreations += u64::from(finding == Finding::Recreated);
    });
}
