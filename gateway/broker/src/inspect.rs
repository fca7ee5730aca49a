//! Read-only inspection of a log. These functions work whether or not a broker is using the store.

use framegate_storage::{Extent, Lsn, Pos, ShardId, ShardStore};

pub use crate::record::lost_records;
use crate::shard::log::recovery::{Recovered, StartError, check_bodies, load, replay_from};
use crate::shard::log::segment_usage::SegmentUsage;
use crate::shard::session_queue_label;
use crate::types::name::Name;

/// A summary of a log. Message counts cover only persistent messages in durable queues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inspection {
    /// The first LSN after the snapshot, or 1 if there is no snapshot.
    pub from: Lsn,
    /// The time of the newest block in the snapshot, in Unix milliseconds, or 0 if there is no snapshot.
    pub snapshot_time_ms: u64,
    /// LSN after the newest record.
    pub next: Lsn,
    /// The time of the newest block, in Unix milliseconds.
    pub time_ms: u64,
    /// The number of record bytes replayed.
    pub log_bytes: u64,
    /// The total size of the bodies that are still referenced.
    pub live_bytes: u64,
    /// The closed segments, each with its live body bytes.
    pub extents: Vec<(Extent, u64)>,
    /// The blobs (large bodies stored outside the log's segments), each with its live bytes.
    pub bodies: Vec<(Extent, u64)>,
    /// The queues, in creation order.
    pub queues: Vec<InspectedQueue>,
    /// The topics, in creation order.
    pub topics: Vec<InspectedTopic>,
    /// The number of declared exchanges.
    pub exchanges: usize,
    /// The number of bindings.
    pub bindings: usize,
    /// The number of deduplication entries.
    pub remembered: usize,
}

/// A queue in a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InspectedQueue {
    /// The queue's vhost.
    pub vhost: Name,
    /// The queue name.
    pub name: Name,
    /// A label such as `(mqtt session kitchen)`. Only the queues of sessions have one, because they all share one name.
    pub label: Option<Name>,
    /// The number of messages.
    pub messages: u64,
    /// The total size of the messages, in frame bytes.
    pub bytes: u64,
    /// The next sequence number.
    pub next: u64,
    /// The highest sequence number that may have been delivered.
    pub delivered: u64,
}

/// A topic in a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InspectedTopic {
    /// The topic's vhost.
    pub vhost: Name,
    /// The topic name.
    pub name: Name,
    /// The number of retained events.
    pub events: u64,
    /// The total size of the events, in frame bytes.
    pub bytes: u64,
    /// The oldest retained offset.
    pub first: u64,
    /// The next offset.
    pub next: u64,
}

/// Replays a store without claiming it. This blocks for as long as a broker startup would.
///
/// # Errors
/// Fails on a storage error, a missing body or an unsupported record.
pub fn inspect(store: &dyn ShardStore) -> Result<Inspection, StartError> {
    let shard = ShardId(0);
    let loaded = load(store, shard)?;
    check_bodies(&loaded.state, store, shard)?;
    let mut extents = store.extents(shard);
    let bodies = store.bodies(shard);
    extents.retain(|extent| *extent != Extent::WHOLE_LOG);
    let frozen = loaded.state.freeze();
    let usage = SegmentUsage::new(&extents, &[&frozen]);
    let blob_usage = SegmentUsage::new(&bodies, &[&frozen]);
    let state = &loaded.state;
    let queues = state.queues().map(|queue| InspectedQueue {
        vhost: queue.vhost.clone(),
        name: queue.spec.name.clone(),
        label: session_queue_label(queue),
        messages: queue.count,
        bytes: queue.bytes,
        next: queue.next_logged,
        delivered: queue.delivered,
    });
    let topics = state.topics().map(|topic| InspectedTopic {
        vhost: topic.vhost.clone(),
        name: topic.spec.name.clone(),
        events: topic.entries.iter().count() as u64,
        bytes: topic.bytes,
        first: topic.entries.first(),
        next: topic.entries.next(),
    });
    Ok(Inspection {
        from: loaded.from,
        snapshot_time_ms: loaded.snapshot_time_ms,
        next: loaded.next,
        time_ms: loaded.time_ms,
        log_bytes: loaded.log_bytes,
        live_bytes: usage.live_bytes,
        extents: usage.live(&extents),
        bodies: blob_usage.live(&bodies),
        queues: queues.collect(),
        topics: topics.collect(),
        exchanges: state.exchanges.len(),
        bindings: state.bindings.iter().count(),
        remembered: state.dedups.len(),
    })
}

/// Returns a hash of the state in a log, independent of its snapshots. This function blocks.
///
/// The value is comparable only with values computed by the same build.
///
/// # Errors
/// See [`inspect`].
pub fn fingerprint(store: &dyn ShardStore) -> Result<u64, StartError> {
    Ok(load(store, ShardId(0))?.state.content_hash())
}

/// An incremental [`fingerprint`], for tests that compare many prefixes of one log.
#[derive(Default)]
pub struct Fingerprints(Option<Recovered>);

impl Fingerprints {
    /// Replays the blocks at and after `from` on top of the current state. This method blocks.
    ///
    /// # Errors
    /// See [`inspect`].
    pub fn advance(&mut self, store: &dyn ShardStore, from: Pos) -> Result<(), StartError> {
        let loaded = self.0.get_or_insert_with(|| Recovered::empty(Lsn(1)));
        loaded.from = loaded.next;
        replay_from(store, ShardId(0), from, loaded)
    }

    /// Returns the hash of the state replayed so far.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.0
            .as_ref()
            .map_or_else(|| Recovered::empty(Lsn(1)).state.content_hash(), |l| l.state.content_hash())
    }
}

/// Reads every stored body and returns how many are unreadable. This function blocks.
///
/// # Errors
/// See [`inspect`].
pub fn unreadable(store: &dyn ShardStore) -> Result<usize, StartError> {
    let mut bodies = Vec::new();
    load(store, ShardId(0))?.state.freeze().bodies(&mut |_, body| bodies.push(body));
    // Sort so that the bodies of a block are read together.
    bodies.sort_by_key(|body| (body.block, body.offset));
    Ok(store.fetch(ShardId(0), &bodies).iter().filter(|body| body.is_err()).count())
}

/// Counts the bodies that a repair discarded, without reading any. This function blocks.
///
/// # Errors
/// See [`inspect`].
pub fn discarded_bodies(store: &dyn ShardStore) -> Result<u64, StartError> {
    Ok(check_bodies(&load(store, ShardId(0))?.state, store, ShardId(0))?)
}
