//! Exports the state as a snapshot, in the form of a compacted log.
//!
//! Freezing shares queues, topics and pages by reference, and later changes copy on write. The code
//! destructures these types exhaustively, so that omitting a new field is a compile error.
//!
//! ```text
//! page = version u8 (1), records of `record/` to the end
//! ```
//! A snapshot begins with `Record::SnapshotStart`. Replaying it yields a state with an equal `content_hash`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use framegate_storage::{BodyRef, Lsn, Pos};

use super::dedup::{DedupEntry, Owner};
use super::feed_history::FeedHistory;
use super::jobs::FrozenJobs;
use super::kv::{ValueId, ValuePages};
use super::pages::Pages;
use super::schedules::Schedules;
use super::table::Table;
use super::{BodyOwner, GroupState, QueueState, RangeSet, State, TopicState};
use crate::record::{Body, Encoder, Record, SeqSet};
use crate::types::definition::{BindingSpec, ExchangeSpec};
use crate::types::ids::{Offset, QueueId, Seq};
use crate::types::message::Dedup;
use crate::types::name::Name;

/// The first byte of every snapshot page.
pub(crate) const PAGE_VERSION: u8 = 1;
/// Record bytes after which a page ends.
const PAGE_BYTES: usize = 256 * 1024;

/// An immutable view of the state that shares its pages.
#[derive(Debug, Clone)]
pub(crate) struct Frozen {
    pub(crate) queues: Table<QueueState>,
    pub(crate) topics: Arc<Table<TopicState>>,
    groups: Table<GroupState>,
    exchanges: BTreeMap<(Name, Name), ExchangeSpec>,
    bindings: Vec<(Name, BindingSpec)>,
    dedups: Pages<DedupEntry>,
    feeds: FeedHistory,
    jobs: FrozenJobs,
    schedules: Schedules,
    values: ValuePages,
    clock_lag_ms: u64,
    pub(crate) to_erase: RangeSet,
}

impl State {
    /// Shares the state with a snapshot.
    pub(crate) fn freeze(&self) -> Frozen {
        // `has_lost_records` is omitted, because records after a snapshot never refer to undefined objects.
        let Self {
            queues,
            topics,
            groups,
            groups_by_topic: _,
            exchanges,
            bindings,
            dedups,
            feeds,
            jobs,
            schedules,
            kv,
            clock_lag_ms,
            to_erase,
            has_lost_records: _,
        } = self;
        Frozen {
            jobs: jobs.freeze(),
            schedules: schedules.clone(),
            queues: queues.clone(),
            topics: Arc::clone(topics.table()),
            groups: groups.clone(),
            exchanges: exchanges.clone(),
            bindings: bindings.iter().cloned().collect(),
            dedups: dedups.freeze(),
            feeds: feeds.clone(),
            values: kv.freeze(),
            clock_lag_ms: *clock_lag_ms,
            to_erase: to_erase.clone(),
        }
    }
}

impl Frozen {
    /// Visits every body that is stored in the log.
    pub(crate) fn bodies(&self, visit: &mut dyn FnMut(BodyOwner, BodyRef)) {
        for queue in self.queues.iter() {
            for (number, slot) in queue.slots.iter() {
                if let Some(body) = slot.body() {
                    visit(BodyOwner::Queue(queue.id, Seq(number)), body);
                }
            }
        }
        for (id, value) in self.values.iter_from(ValueId::default()) {
            visit(BodyOwner::Value(*id), value.body);
        }
        for topic in self.topics.iter() {
            for (number, entry) in topic.entries.iter() {
                visit(BodyOwner::Topic(topic.id, Offset(number)), entry.body());
            }
        }
    }
}

/// The export's position. Each variant holds the point at which to resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    SnapshotStart,
    /// Exchanges and feed history.
    Definitions,
    /// A queue index and a sequence number, where 0 stands for the definition.
    Queue(u32, u64),
    /// A topic index and an offset, where `None` stands for the definition.
    Topic(u32, Option<u64>),
    /// A group index. Each group is written whole and takes a few MiB at most.
    Group(u32),
    /// Bindings follow the queues and topics that they refer to.
    Bindings(usize),
    Dedups(u64),
    Jobs(QueueId, u64),
    /// A partition of the dependency table.
    Flows(usize),
    Schedules(usize),
    /// The key-value store, starting at this id.
    Values(ValueId),
    Done,
}

/// An iterator over the pages of a snapshot.
pub(crate) struct Export {
    state: Frozen,
    time_ms: u64,
    stage: Stage,
    encoder: Encoder,
    /// The sequence number or offset that the decoder will expect next.
    next: u64,
}

impl Export {
    /// Starts an export. `time_ms` is the time of the newest block.
    pub(crate) fn new(state: Frozen, time_ms: u64) -> Self {
        Self { state, time_ms, stage: Stage::SnapshotStart, encoder: Encoder::default(), next: 0 }
    }

    /// Encodes a record other than a message or an event.
    fn put(encoder: &mut Encoder, record: &Record) {
        encoder.put(record, None, 0, "");
    }

    /// Writes until the page is full or the stage ends, and returns the next stage.
    fn step(&mut self) -> Stage {
        let encoder = &mut self.encoder;
        match self.stage {
            Stage::SnapshotStart => {
                let queues = self.state.queues.allocated();
                let topics = self.state.topics.allocated();
                Self::put(encoder, &Record::SnapshotStart { queues, topics, time_ms: self.time_ms });
                if self.state.clock_lag_ms > 0 {
                    Self::put(encoder, &Record::Clock { shift_ms: 0, lag_ms: self.state.clock_lag_ms });
                }
                if self.state.to_erase.len() > 0 {
                    Self::put(encoder, &Record::Erasure { blocks: self.state.to_erase.to_seqs() });
                }
                Stage::Definitions
            }
            Stage::Definitions => {
                for ((vhost, _), spec) in &self.state.exchanges {
                    let vhost = vhost.clone();
                    let spec = spec.clone();
                    Self::put(encoder, &Record::DefineExchange { vhost, spec });
                }
                self.state.feeds.records().for_each(|record| Self::put(encoder, &Record::Feed(record)));
                Stage::Queue(0, 0)
            }
            Stage::Queue(at, from) => match self.state.queues.at_or_after(at) {
                None => Stage::Topic(0, None),
                Some((at, queue)) => match queue_page(encoder, queue, from, &mut self.next) {
                    Some(from) => Stage::Queue(at, from),
                    None => Stage::Queue(at + 1, 0),
                },
            },
            Stage::Topic(at, from) => match self.state.topics.at_or_after(at) {
                None => Stage::Group(0),
                Some((at, topic)) => match topic_page(encoder, topic, from, &mut self.next) {
                    Some(from) => Stage::Topic(at, Some(from)),
                    None => Stage::Topic(at + 1, None),
                },
            },
            Stage::Group(at) => match self.state.groups.at_or_after(at) {
                None => Stage::Bindings(0),
                Some((at, group)) => {
                    group.records().iter().for_each(|record| Self::put(encoder, record));
                    Stage::Group(at + 1)
                }
            },
            Stage::Bindings(from) => {
                for (at, (vhost, binding)) in self.state.bindings.iter().enumerate().skip(from) {
                    if encoder.len() >= PAGE_BYTES {
                        return Stage::Bindings(at);
                    }
                    Self::put(encoder, &Record::Bind { vhost: vhost.clone(), binding: binding.clone() });
                }
                Stage::Dedups(0)
            }
            Stage::Dedups(from) => {
                let mut owner = Owner::Unknown;
                let mut next = Stage::Jobs(QueueId(0), 0);
                for (number, entry) in self.state.dedups.iter_from(from) {
                    if encoder.len() >= PAGE_BYTES {
                        next = Stage::Dedups(number);
                        break;
                    }
                    let DedupEntry { key, original, time_ms } = *entry;
                    if std::mem::replace(&mut owner, original.owner) != original.owner {
                        Self::put(encoder, &owner.to_record());
                    }
                    let dedup = Dedup { key, content: original.content };
                    let lsn = original.lsn;
                    let offset = original.offset;
                    Self::put(encoder, &Record::Dedup { dedup, lsn, offset, time_ms });
                }
                // Each page starts without an owner, and so do the entries that 0.1.1 appends.
                if owner != Owner::Unknown {
                    Self::put(encoder, &Owner::Unknown.to_record());
                }
                next
            }
            Stage::Jobs(queue, from) => match self.state.jobs.at_or_after((queue, from)) {
                None => {
                    for (queue, rules) in &self.state.jobs.rules {
                        Self::put(encoder, &Record::JobRules { queue: *queue, rules: *rules });
                    }
                    for (queue, policy) in &self.state.jobs.policies {
                        Self::put(encoder, &Record::JobQueuePolicy { queue: *queue, policy: *policy });
                    }
                    for ((queue, seq), lock) in &self.state.jobs.locks {
                        let queue = *queue;
                        let seq = Seq(*seq);
                        let lock = Some(*lock);
                        Self::put(encoder, &Record::JobLock { queue, seq, lock });
                    }
                    // An empty `JobMinutes` record marks a queue as obliterated.
                    for &queue in &self.state.jobs.obliterated {
                        Self::put(
                            encoder,
                            &Record::JobMinutes { queue, earlier: [0; 2], minutes: Vec::new() },
                        );
                    }
                    for (queue, history) in &self.state.jobs.minutes {
                        let queue = *queue;
                        let (earlier, minutes) = history.content();
                        Self::put(encoder, &Record::JobMinutes { queue, earlier, minutes });
                    }
                    for queue in &self.state.jobs.paused {
                        Self::put(encoder, &Record::PauseJobs { queue: *queue, paused: true });
                    }
                    for ((queue, group), rules) in &self.state.jobs.groups {
                        let queue = *queue;
                        let group = *group;
                        let rules = *rules;
                        Self::put(encoder, &Record::JobGroup { queue, group, rules });
                    }
                    Stage::Flows(0)
                }
                Some(job) => {
                    let (queue, seq) = job.location;
                    Self::put(encoder, &Record::Job(job));
                    for (keep, line) in (0..).zip(self.state.jobs.logs.lines((queue, seq))) {
                        Self::put(encoder, &Record::JobLog { queue, seq, keep, line: Some(line.clone()) });
                    }
                    Stage::Jobs(queue, seq.0 + 1)
                }
            },
            Stage::Flows(part) => match self.state.jobs.flows.get(part) {
                None => Stage::Schedules(0),
                Some(flows) => {
                    for (key, links) in flows.iter() {
                        let links = Box::new((**links).clone());
                        Self::put(encoder, &Record::JobLinks { key: key.clone(), links });
                    }
                    Stage::Flows(part + 1)
                }
            },
            Stage::Schedules(from) => {
                for (at, ((vhost, _), schedule)) in self.state.schedules.iter().enumerate().skip(from) {
                    if encoder.len() >= PAGE_BYTES {
                        return Stage::Schedules(at);
                    }
                    let schedule = Box::new((**schedule).clone());
                    Self::put(encoder, &Record::Schedule { vhost: vhost.clone(), schedule });
                }
                Stage::Values(ValueId::default())
            }
            Stage::Values(first) => {
                for (id, value) in self.state.values.iter_from(first) {
                    if encoder.len() >= PAGE_BYTES {
                        return Stage::Values(*id);
                    }
                    Self::put(encoder, &Record::Put { key: value.key.clone(), body: Body::At(value.body) });
                }
                Stage::Done
            }
            Stage::Done => Stage::Done,
        }
    }
}

impl Iterator for Export {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        while self.encoder.len() < PAGE_BYTES && self.stage != Stage::Done {
            self.stage = self.step();
        }
        let (chunks, count) = self.encoder.take();
        if count == 0 {
            return None;
        }
        let mut page = vec![PAGE_VERSION];
        chunks.iter().for_each(|chunk| page.extend_from_slice(chunk));
        Some(Bytes::from(page))
    }
}

/// Writes a queue's persistent messages from `from`. Returns where to resume if the page fills up.
fn queue_page(encoder: &mut Encoder, state: &QueueState, from: u64, next: &mut u64) -> Option<u64> {
    // Replay rebuilds the ignored fields from the messages.
    let QueueState {
        id,
        vhost,
        spec,
        role: _,
        policy: _,
        slots,
        count: _,
        bytes: _,
        attribute_bytes: _,
        next_logged,
        delivered,
        routes: _,
        route_ids: _,
        envelopes: _,
        annotations: _,
        has_reply_copies: _,
        has_parked: _,
        has_released: _,
        has_high_priority: _,
    } = state;
    let queue = *id;
    let mut at = from;
    if from == 0 {
        let spec = Box::new(spec.clone());
        Export::put(encoder, &Record::DefineQueue { id: queue, vhost: vhost.clone(), spec });
        *next = 1;
    }
    while let Some((number, slot)) = slots.at_or_after(at) {
        if encoder.len() >= PAGE_BYTES {
            return Some(number);
        }
        at = number + 1;
        let seq = Seq(number);
        let (Some(body), false, Some(envelope)) = (slot.body(), slot.is_transient(), state.envelope(seq))
        else {
            continue;
        };
        let record = Record::Enqueue { queue, seq, envelope, body: Body::At(body) };
        encoder.put(&record, None, *next, &state.spec.name);
        *next = number + 1;
        if let Some(annotations) = state.annotations(seq).cloned() {
            Export::put(encoder, &Record::Annotate { queue, seqs: SeqSet::one(seq), annotations });
        }
        if let Some(reason) = slot.parked_reason() {
            Export::put(encoder, &Record::Park { queue, seq, reason });
        }
    }
    let next = Seq(*next_logged);
    let delivered = Seq(*delivered);
    Export::put(encoder, &Record::QueueCounters { queue, next, delivered });
    None
}

/// Writes a topic's events from `from`. Returns where to resume if the page fills up.
fn topic_page(encoder: &mut Encoder, state: &TopicState, from: Option<u64>, next: &mut u64) -> Option<u64> {
    let TopicState {
        id,
        vhost,
        spec,
        declared,
        policy: _,
        entries,
        count: _,
        bytes: _,
        trimmed_to,
        trimmed_at: _,
        trimmed_ms: _,
        deleted,
        removed,
        // The envelopes mark these.
        resent: _,
        envelopes: _,
    } = state;
    let topic = *id;
    if from.is_none() {
        Export::put(encoder, &Record::DefineTopic { id: topic, vhost: vhost.clone(), spec: spec.clone() });
        if *declared {
            Export::put(encoder, &Record::DeclareTopic { id: topic, spec: spec.clone() });
        }
        *next = 0;
    }
    let mut at = from.unwrap_or(0);
    while let Some((number, entry)) = entries.at_or_after(at) {
        if encoder.len() >= PAGE_BYTES {
            return Some(number);
        }
        at = number + 1;
        Export::put(encoder, &Record::OriginalLsn { lsn: Lsn(entry.lsn) });
        let offset = Offset(number);
        let envelope = state.envelope(offset);
        let body = Body::At(BodyRef { block: Pos(entry.block), offset: entry.offset, len: entry.len });
        let record = Record::Append { topic, offset, envelope, body };
        encoder.put(&record, None, *next, &state.spec.name);
        *next = number + 1;
    }
    let next = Offset(entries.next());
    Export::put(encoder, &Record::TopicCounters { topic, next, trimmed_to: *trimmed_to });
    if let Some(removed) = removed {
        Export::put(encoder, &Record::Remove { topic, offsets: removed.to_seqs() });
    }
    if *deleted > 0 {
        Export::put(encoder, &Record::DeletedEvents { topic, count: *deleted });
    }
    None
}
