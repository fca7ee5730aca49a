//! Keeps a reader in a consumer group, and commits its offsets.
//!
//! The member is a consumer that fetches nothing. It has its own thread, because commits and offset lookups
//! block while the coordinator is down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use framegate_engine::{EngineError, Partition};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::types::RDKafkaRespErr;
use rdkafka::{ClientConfig, ClientContext, Offset, TopicPartitionList};

use crate::catalog::{Catalog, kafka_offset, offsets, partition_list};
use crate::config::creation_error;
use crate::diagnostics::Diagnostics;
use crate::engine::check_name;
use crate::lock;
use crate::shutdown::Worker;

/// How often offsets are committed, and failed requests are repeated.
const TICK: Duration = Duration::from_millis(100);

/// How long a rebalance waits for the reader to release partitions.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// A change to the partitions that are assigned to the reader.
pub(crate) enum Change {
    /// The partitions to read, with their committed offsets.
    Assigned(BTreeMap<Partition, u64>),
    /// The partitions to give up. Their offsets are committed once `release` is dropped.
    Revoked { partitions: Vec<Partition>, release: mpsc::Sender<()> },
}

#[derive(Default)]
struct State {
    /// The offsets to use for partitions that have no committed offset. Each is used once: if the committed
    /// offset disappears later, the topic was deleted, and its successor is read from the earliest record.
    starts: BTreeMap<Partition, Option<u64>>,
    has_new_partitions: bool,
    /// The partitions of this member that the reader has not been given yet.
    unstarted: BTreeSet<Partition>,
    /// The partitions of this member that the reader has been given.
    started: BTreeSet<Partition>,
    uncommitted: BTreeMap<Partition, u64>,
    error: Option<EngineError>,
    is_closing: bool,
}

/// The reader's handle of the member. Dropping it commits the offsets and leaves the group.
pub(crate) struct Membership {
    state: Arc<Mutex<State>>,
    /// Assignment changes from the member's thread. Dropping this releases the partitions of queued changes,
    /// so it must be declared before `_worker`.
    changes: mpsc::Receiver<Change>,
    _worker: Worker,
}

impl Membership {
    pub(crate) fn start(
        group: &str,
        config: &ClientConfig,
        catalog: &Arc<Catalog>,
        diagnostics: &Diagnostics,
    ) -> Result<Self, EngineError> {
        if !(1..=255).contains(&group.len()) || group.contains('\0') {
            return Err(EngineError::Invalid(format!(
                "invalid group {group:?}: expected 1 to 255 bytes without NUL"
            )));
        }
        let state = Arc::new(Mutex::new(State::default()));
        let (sender, changes) = mpsc::channel();
        let member = Member {
            group: group.to_owned(),
            state: Arc::clone(&state),
            changes: sender,
            catalog: Arc::clone(catalog),
            diagnostics: diagnostics.clone(),
        };
        let consumer: BaseConsumer<Member> =
            config.clone().set("group.id", group).create_with_context(member).map_err(creation_error)?;
        let worker = Worker::spawn("kafka-group", move || consumer.context().run(&consumer))?;
        Ok(Self { state, changes, _worker: worker })
    }

    /// Adds the topics of these partitions to the subscription.
    pub(crate) fn subscribe(&self, starts: &BTreeMap<Partition, u64>) -> Result<(), EngineError> {
        // Validating the names also keeps librdkafka from treating one as a regular expression.
        starts.keys().try_for_each(|partition| check_name(&partition.topic))?;
        let mut state = lock(&self.state);
        for (partition, start) in starts {
            match state.starts.get_mut(partition) {
                // A topic that was created again starts lower.
                Some(known) => *known = known.map(|known| known.min(*start)),
                None => {
                    state.starts.insert(partition.clone(), Some(*start));
                    state.has_new_partitions = true;
                }
            }
        }
        Ok(())
    }

    /// Queues a commit, unless the partition belongs to another member by now.
    pub(crate) fn commit(&self, partition: &Partition, next: u64) {
        let mut state = lock(&self.state);
        if state.started.contains(partition) {
            state.uncommitted.insert(partition.clone(), next);
        }
    }

    pub(crate) fn next_change(&self) -> Option<Change> {
        self.changes.try_recv().ok()
    }

    pub(crate) fn take_error(&self) -> Option<EngineError> {
        lock(&self.state).error.take()
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        lock(&self.state).is_closing = true;
    }
}

/// The context of the member's consumer. Its methods run on the member's thread.
struct Member {
    group: String,
    state: Arc<Mutex<State>>,
    changes: mpsc::Sender<Change>,
    catalog: Arc<Catalog>,
    diagnostics: Diagnostics,
}

impl Member {
    fn run(&self, consumer: &BaseConsumer<Self>) {
        let mut subscription = BTreeSet::new();
        while !lock(&self.state).is_closing {
            self.report("subscribe", self.update_subscription(consumer, &mut subscription));
            if let Some(Err(error)) = consumer.poll(TICK) {
                self.report("take part", Err(error));
            }
            self.report("commit offsets", self.commit_queued(consumer));
            self.report("look up offsets", self.start_partitions(consumer));
        }
        self.report("commit offsets", self.commit_queued(consumer));
    }

    /// Stores the error of `operation` for the reader's next poll, unless it is routine.
    fn report(&self, operation: &str, result: KafkaResult<()>) {
        let Err(error) = result else { return };
        // These are a normal part of a rebalance, or of the coordinator's start, and the request is repeated.
        let is_expected = matches!(
            error.rdkafka_error_code(),
            Some(
                Code::RebalanceInProgress
                    | Code::IllegalGeneration
                    | Code::NotCoordinator
                    | Code::CoordinatorLoadInProgress
            )
        );
        if !is_expected {
            let error = self.diagnostics.convert(&format!("{operation} in group {:?}", self.group), &error);
            lock(&self.state).error = Some(error);
        }
    }

    fn update_subscription(
        &self,
        consumer: &BaseConsumer<Self>,
        subscription: &mut BTreeSet<Arc<str>>,
    ) -> KafkaResult<()> {
        let mut state = lock(&self.state);
        if !std::mem::take(&mut state.has_new_partitions) {
            return Ok(());
        }
        let topics: BTreeSet<_> = state.starts.keys().map(|partition| Arc::clone(&partition.topic)).collect();
        drop(state);
        if topics == *subscription {
            // A topic has grown. Fresh metadata starts the rebalance before the next periodic refresh.
            return consumer.fetch_metadata(None, self.catalog.timeout).map(drop);
        }
        let names: Vec<&str> = topics.iter().map(AsRef::as_ref).collect();
        consumer.subscribe(&names).inspect_err(|_| lock(&self.state).has_new_partitions = true)?;
        *subscription = topics;
        Ok(())
    }

    fn commit_queued(&self, consumer: &BaseConsumer<Self>) -> KafkaResult<()> {
        let queued = lock(&self.state).uncommitted.clone();
        commit(consumer, &queued)?;
        lock(&self.state).uncommitted.retain(|partition, next| queued.get(partition) != Some(next));
        Ok(())
    }

    /// Gives newly assigned partitions to the reader, once each has a committed offset.
    fn start_partitions(&self, consumer: &BaseConsumer<Self>) -> KafkaResult<()> {
        let unstarted = lock(&self.state).unstarted.clone();
        if unstarted.is_empty() {
            return Ok(());
        }
        let list = partition_list(unstarted.iter().map(|partition| (partition, Offset::Invalid)));
        let list = consumer.committed_offsets(list, self.catalog.timeout)?;
        // A failed lookup must not be mistaken for a partition without an offset.
        list.elements().iter().try_for_each(|entry| entry.error())?;
        let mut ready = offsets(&list);
        let first =
            self.first_offsets(unstarted.into_iter().filter(|partition| !ready.contains_key(partition)));
        commit(consumer, &first)?;
        ready.extend(first);

        let mut state = lock(&self.state);
        state.unstarted.retain(|partition| !ready.contains_key(partition));
        for partition in ready.keys() {
            state.starts.entry(partition.clone()).and_modify(|start| *start = None);
        }
        state.started.extend(ready.keys().cloned());
        if !ready.is_empty() {
            let _ = self.changes.send(Change::Assigned(ready));
        }
        Ok(())
    }

    /// Returns the given or else the earliest offset of each partition, leaving out those it cannot find.
    fn first_offsets(&self, partitions: impl Iterator<Item = Partition>) -> BTreeMap<Partition, u64> {
        let mut first = BTreeMap::new();
        let mut unlisted = BTreeSet::new();
        for partition in partitions {
            match lock(&self.state).starts.get(&partition).copied().flatten() {
                Some(start) => _ = first.insert(partition, start),
                None => _ = unlisted.insert(partition),
            }
        }
        if unlisted.is_empty() {
            return first;
        }
        match self.catalog.topics(&|topic| unlisted.iter().any(|partition| *partition.topic == *topic)) {
            Ok(topics) => {
                let infos = topics.into_iter().flat_map(|topic| topic.partitions);
                let infos = infos.filter(|info| unlisted.contains(&info.partition));
                first.extend(infos.filter_map(|info| Some((info.partition, info.offsets?.start))));
            }
            Err(error) => lock(&self.state).error = Some(error),
        }
        first
    }

    /// Asks the reader to release `partitions`, waits until it has, and commits their offsets.
    fn revoke(&self, consumer: &BaseConsumer<Self>, mut partitions: Vec<Partition>) {
        let mut state = lock(&self.state);
        partitions.retain(|partition| !state.unstarted.remove(partition));
        drop(state);
        let (release, released) = mpsc::channel();
        let _ = self.changes.send(Change::Revoked { partitions: partitions.clone(), release });
        // After a session timeout, other members already hold the partitions.
        if !consumer.assignment_lost() {
            let _ = released.recv_timeout(RELEASE_TIMEOUT);
            self.report("commit offsets", self.commit_queued(consumer));
        }
        let mut state = lock(&self.state);
        for partition in &partitions {
            state.started.remove(partition);
            state.uncommitted.remove(partition);
        }
    }
}

fn commit(consumer: &BaseConsumer<Member>, next: &BTreeMap<Partition, u64>) -> KafkaResult<()> {
    if next.is_empty() {
        return Ok(());
    }
    let list = partition_list(next.iter().map(|(partition, next)| (partition, kafka_offset(*next))));
    consumer.commit(&list, CommitMode::Sync)
}

impl ClientContext for Member {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        self.diagnostics.log(level, facility, line);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.diagnostics.error(error, reason);
    }
}

impl ConsumerContext for Member {
    fn rebalance(&self, consumer: &BaseConsumer<Self>, kind: RDKafkaRespErr, list: &mut TopicPartitionList) {
        let entries = list.elements();
        let partitions =
            entries.iter().map(|entry| Partition::new(entry.topic(), entry.partition().cast_unsigned()));
        // librdkafka tracks the group's assignment separately, so an empty list acknowledges the change
        // without fetching anything.
        let none = TopicPartitionList::new();
        let acknowledged = if kind == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS {
            lock(&self.state).unstarted.extend(partitions);
            consumer.incremental_assign(&none)
        } else {
            self.revoke(consumer, partitions.collect());
            consumer.incremental_unassign(&none)
        };
        self.report("rebalance", acknowledged);
    }
}
