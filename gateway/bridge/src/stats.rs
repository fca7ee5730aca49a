//! Collects the counters of one engine, and logs its errors at a bounded rate.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use framegate_broker::lock::LockExt as _;
use framegate_broker::rate_limit::LogLimit;
use framegate_engine::{EngineError, Partition, TopicInfo};

use crate::settings::BridgeSettings;
use crate::status::{EngineStatus, PartitionStatus};

/// The shortest time between two warnings with the same text.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// How long reading must fail before the status shows it.
const FAILURE_TIME_MIN: Duration = Duration::from_secs(2);
/// How long after its last error a failure ends, unless records are waiting.
const FAILURE_QUIET_TIME: Duration = Duration::from_secs(5);

/// Read errors with no successful read between them.
struct ReadFailure {
    first_at: Instant,
    last_at: Instant,
    error: String,
}

impl ReadFailure {
    /// Returns whether the error recurs, or still blocks records. Some clients report a lasting error once.
    fn is_lasting(&self, has_lag: bool, now: Instant) -> bool {
        (if has_lag { now } else { self.last_at }) - self.first_at >= FAILURE_TIME_MIN
    }
}

#[derive(Default)]
struct PartitionStats {
    status: PartitionStatus,
    /// `records_read` and `records_sent` when the rates were last computed.
    sampled: (u64, u64),
}

struct State {
    engine: EngineStatus,
    partitions: BTreeMap<Partition, PartitionStats>,
    /// The failures of partitions and, under `None`, of the whole engine.
    failures: BTreeMap<Option<Partition>, ReadFailure>,
    sampled_at: Instant,
    warnings: BTreeMap<&'static str, LogLimit>,
}

impl State {
    fn partition(&mut self, partition: &Partition) -> &mut PartitionStatus {
        &mut self.partitions.entry(partition.clone()).or_default().status
    }

    /// Returns whether a partition, or with `None` any partition, has records that the reader is waiting for.
    fn has_lag(&self, partition: Option<&Partition>) -> bool {
        let lags = |PartitionStats { status, .. }: &PartitionStats| {
            status.paused.is_none() && status.next_offset.is_some() && status.end_offset > status.next_offset
        };
        match partition {
            Some(partition) => self.partitions.get(partition).is_some_and(lags),
            None => self.partitions.values().any(lags),
        }
    }

    /// Returns the engine's status, with the read failures that have lasted.
    fn engine_status(&self) -> EngineStatus {
        let mut status = self.engine.clone();
        let now = Instant::now();
        let failures = self.failures.iter();
        let lasting: Vec<_> =
            failures.filter(|(at, failure)| failure.is_lasting(self.has_lag(at.as_ref()), now)).collect();
        if let Some((partition, ReadFailure { error, .. })) = lasting.first() {
            let assigned =
                self.partitions.values().filter(|stats| stats.status.next_offset.is_some()).count();
            status.available &= partition.is_some() && lasting.len() < assigned;
            status.error.get_or_insert_with(|| match partition {
                Some(partition) => format!("cannot read {partition}: {error}"),
                None => error.clone(),
            });
        }
        status
    }
}

pub(crate) struct Stats(Mutex<State>);

impl Stats {
    pub(crate) fn new(settings: &BridgeSettings) -> Self {
        let engine = EngineStatus {
            name: settings.topics.engine.to_string(),
            kind: settings.kind.to_owned(),
            vhost: settings.topics.vhost.to_string(),
            read: if settings.group.is_some() { "shared" } else { "all" },
            ..EngineStatus::default()
        };
        let (partitions, failures, warnings) = Default::default();
        Self(Mutex::new(State { engine, partitions, failures, sampled_at: Instant::now(), warnings }))
    }

    pub(crate) fn update_engine(&self, change: impl FnOnce(&mut EngineStatus)) {
        change(&mut self.0.locked().engine);
    }

    pub(crate) fn update_partition(&self, partition: &Partition, change: impl FnOnce(&mut PartitionStatus)) {
        change(self.0.locked().partition(partition));
    }

    /// Records the ends of the partitions, and forgets those that were deleted.
    pub(crate) fn on_discovered(&self, topics: &[TopicInfo]) {
        let mut state = self.0.locked();
        state.engine.available = true;
        if state.engine.error.take().is_some() {
            tracing::info!(engine = state.engine.name, "the engine is available again");
        }
        let listed = || topics.iter().flat_map(|topic| &topic.partitions);
        for info in listed() {
            let status = state.partition(&info.partition);
            status.end_offset = info.offsets.as_ref().map(|offsets| offsets.end).or(status.end_offset);
        }
        // A partition without a known end is newer than the listing.
        let exists: BTreeSet<_> = listed().map(|info| &info.partition).collect();
        state
            .partitions
            .retain(|partition, stats| stats.status.end_offset.is_none() || exists.contains(partition));
    }

    pub(crate) fn on_unavailable(&self, error: &EngineError) {
        let mut state = self.0.locked();
        state.engine.available = false;
        if state.engine.error.replace(error.to_string()).is_none() {
            tracing::warn!(engine = state.engine.name, %error, "the engine is unavailable");
        }
    }

    /// Counts and logs a failed read of a partition, or of the whole engine.
    pub(crate) fn on_read_error(&self, partition: Option<&Partition>, error: &EngineError) {
        let mut state = self.0.locked();
        let now = Instant::now();
        state.engine.read_errors += 1;
        if let Some(partition) = partition {
            state.partition(partition).errors += 1;
        }
        // A deleted topic has nothing to read.
        if !matches!(error, EngineError::UnknownTopic(_)) {
            let first_at = state.failures.get(&partition.cloned()).map_or(now, |failure| failure.first_at);
            state
                .failures
                .insert(partition.cloned(), ReadFailure { first_at, last_at: now, error: error.to_string() });
        }
        drop(state);
        match partition {
            Some(partition) => self.warn("cannot read a partition", partition, error),
            None => self.warn("cannot read from the engine", &"all partitions", error),
        }
    }

    /// Ends the failures that a successful read of a partition disproves.
    pub(crate) fn on_read(&self, partition: &Partition) {
        let failures = &mut self.0.locked().failures;
        if !failures.is_empty() {
            failures.remove(&None);
            failures.remove(&Some(partition.clone()));
        }
    }

    pub(crate) fn is_available(&self) -> bool {
        self.0.locked().engine.available
    }

    /// Logs a warning, unless the same text was logged recently.
    pub(crate) fn warn(&self, text: &'static str, subject: &dyn Display, error: &dyn Display) {
        let mut state = self.0.locked();
        let limit = state.warnings.entry(text).or_insert_with(|| LogLimit::new(WARNING_INTERVAL, 1));
        if limit.acquire().is_some() {
            tracing::warn!(engine = state.engine.name, %subject, %error, "{text}");
        }
    }

    /// Computes the rates since the last call, and ends the read failures that have passed.
    pub(crate) fn sample_rates(&self) {
        let mut state = self.0.locked();
        let now = Instant::now();
        let mut failures = std::mem::take(&mut state.failures);
        failures
            .retain(|at, failure| now - failure.last_at < FAILURE_QUIET_TIME || state.has_lag(at.as_ref()));
        state.failures = failures;
        let seconds = (now - std::mem::replace(&mut state.sampled_at, now)).as_secs_f64().max(0.001);
        for PartitionStats { status, sampled } in state.partitions.values_mut() {
            let (read, sent) = std::mem::replace(sampled, (status.records_read, status.records_sent));
            status.read_per_second = (status.records_read - read) as f64 / seconds;
            status.sent_per_second = (status.records_sent - sent) as f64 / seconds;
        }
    }

    pub(crate) fn snapshot(&self) -> EngineStatus {
        let state = self.0.locked();
        let partitions = state.partitions.iter().map(|(partition, PartitionStats { status, .. })| {
            // Reading may have passed the end that was measured last.
            let end_offset = status.end_offset.max(status.next_offset);
            PartitionStatus {
                topic: partition.topic.to_string(),
                broker: partition.broker.as_deref().map(str::to_owned),
                partition: partition.index,
                assigned: status.next_offset.is_some(),
                end_offset,
                lag: end_offset.zip(status.next_offset).map(|(end, next)| end - next),
                ..status.clone()
            }
        });
        EngineStatus { partitions: partitions.collect(), ..state.engine_status() }
    }
}
