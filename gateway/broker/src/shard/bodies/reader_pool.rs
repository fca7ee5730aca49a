//! Threads that read bodies from the store, so that the shard never blocks on the disk.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::{io, mem};

use framegate_frame::{Frame, Limits};
use framegate_storage::{BodyRef, BodyStatus, Lsn, ShardId, ShardStore, StoreError};

use super::frames::Frames;
use super::read_ahead::ReadBatch;
use super::shared_buffers::SharedBuffers;
use crate::feed::Page;
use crate::lock::LockExt as _;
use crate::shard::command::{
    Command, CommandSender, FetchedBody, JobHead, KvRead, PageRequest, PendingRemoval,
};
use crate::shard::ids::AnswerTo;
use crate::shard::log::ShardLog;
use crate::shard::worker::{WorkerPool, fetch_bodies};
use crate::shared::{BodySource, LARGE_BYTES_MIN, Shared};
use crate::state::StoredValue;
use crate::types::cursor::Cursor;
use crate::types::error::BrokerError;
use crate::types::feed_event::{FeedEvent, detach};
use crate::types::group::History;
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::kv::{KvEntry, ScopedKey};
use crate::types::message::{Envelope, Origin, SharedEvent};
use crate::types::request::Browsed;

/// The limit for queued reads on behalf of clients. Read-aheads are limited to one per queue.
const QUERIES_MAX: usize = 65_536;
/// Dropping fewer frames than this is cheap enough for the shard's thread.
const BACKGROUND_DROP_MIN: usize = 1024;

/// A retained event whose body has yet to be read.
pub(crate) struct StoredEvent {
    pub(crate) body: BodyRef,
    pub(crate) cursor: Cursor,
    pub(crate) envelope: Envelope,
    pub(crate) origin: Origin,
    /// Set for a retained message, which is stored under this key instead of in a topic.
    pub(crate) key: Option<ScopedKey>,
}

/// The events to read for a subscription. `page` is the reply, complete except for its events.
pub(crate) struct PageRead {
    pub(crate) events: Vec<StoredEvent>,
    pub(crate) page: Page,
}

/// The events to read for a history query, and the offset at which the query can continue.
pub(crate) struct HistoryRead {
    pub(crate) events: Vec<StoredEvent>,
    pub(crate) next: Option<Offset>,
    pub(crate) is_lost: bool,
}

/// A message selected by a browse or a job query.
pub(crate) struct BrowseItem {
    /// The cached frame, or else its location in the store.
    pub(crate) frame: Result<Frame, BodyRef>,
    pub(crate) envelope: Envelope,
    pub(crate) origin: Origin,
    /// Whether the message is not ready for delivery, for example because a consumer has leased it.
    pub(crate) held: bool,
    pub(crate) hold: Option<&'static str>,
    pub(crate) redelivered: bool,
}

impl BrowseItem {
    /// Returns the complete message if its frame is in memory.
    pub(crate) fn into_browsed(self) -> Option<Browsed> {
        let Self { frame, envelope, origin, held, hold, redelivered } = self;
        Some(Browsed { seq: Seq(origin.seq), held, hold, redelivered, envelope, frame: frame.ok()?, origin })
    }
}

/// A browse or job query with bodies that are not cached.
pub(crate) struct BrowseRead {
    pub(crate) to: AnswerTo,
    pub(crate) items: Vec<BrowseItem>,
    /// Whether more messages follow this page.
    pub(crate) more: bool,
    /// For a job query, the job of each item.
    pub(crate) jobs: Option<Vec<JobHead>>,
}

/// The outcome of reading and parsing a body.
pub(super) enum BodyRead {
    Frame(Frame),
    /// A repair discarded the body permanently.
    Discarded,
    /// The body may become readable again. Holds the cause.
    Failed(String),
    /// A shared store was unreachable, or the shard may have a new owner that has moved the body. Neither is
    /// a sign of damage.
    Interrupted,
}

impl BodyRead {
    pub(super) fn new(
        fetched: FetchedBody,
        location: BodyRef,
        store: &dyn ShardStore,
        shard: ShardId,
    ) -> Self {
        let limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);
        let error = match fetched.map(|bytes| Frame::parse(bytes, &limits)) {
            Ok(Ok(frame)) => return Self::Frame(frame),
            Ok(Err(error)) => error.to_string(),
            Err(StoreError::Fenced { .. } | StoreError::Unavailable { .. }) if store.caps().shared => {
                return Self::Interrupted;
            }
            Err(_) if store.ownership().is_some_and(|ownership| !ownership.holds_lease(shard)) => {
                return Self::Interrupted;
            }
            Err(error) => error.to_string(),
        };
        match store.body_status(shard, location) {
            BodyStatus::Discarded => Self::Discarded,
            BodyStatus::Missing(cause) => Self::Failed(cause.to_string()),
            _ => Self::Failed(error),
        }
    }
}

enum Task {
    ReadAhead(QueueId, ReadBatch),
    Page(PageRequest, PageRead),
    Browse(BrowseRead),
    Values(KvRead, Vec<StoredValue>),
    History(AnswerTo, HistoryRead),
    Hash(Box<PendingRemoval>, Vec<BodyRef>),
    Drop(Frames),
}

/// Queues reads. Pages and values go directly to the requester; other results return as commands.
pub(crate) struct ReaderPool {
    workers: WorkerPool<Task>,
    reader: Arc<Reader>,
}

impl ReaderPool {
    pub(super) fn start(log: &ShardLog, shared: Arc<Shared>, commands: CommandSender) -> io::Result<Self> {
        let reader = Arc::new(Reader {
            store: Arc::clone(log.store()),
            shard: log.claim().shard,
            shared,
            commands,
            buffers: SharedBuffers::default(),
            queries: AtomicUsize::new(0),
            failed_pages: Mutex::default(),
        });
        let worker = Arc::clone(&reader);
        let workers = WorkerPool::spawn(&["reader-0", "reader-1"], move |task| worker.run(task))?;
        Ok(Self { workers, reader })
    }

    pub(super) fn read_ahead(&self, queue: QueueId, batch: ReadBatch) {
        self.workers.send(Task::ReadAhead(queue, batch));
    }

    pub(crate) fn page(&self, request: PageRequest, read: PageRead) {
        if read.events.is_empty() {
            let _ = request.reply.send(Ok(read.page));
        } else if let Err(error) = self.reserve_query() {
            let _ = request.reply.send(Err(error));
        } else {
            self.workers.send(Task::Page(request, read));
        }
    }

    pub(crate) fn browse(&self, read: BrowseRead) -> Result<(), BrokerError> {
        self.reserve_query()?;
        self.workers.send(Task::Browse(read));
        Ok(())
    }

    pub(crate) fn history(&self, to: AnswerTo, read: HistoryRead) -> Result<(), BrokerError> {
        self.reserve_query()?;
        self.workers.send(Task::History(to, read));
        Ok(())
    }

    pub(crate) fn hash(&self, removal: Box<PendingRemoval>, bodies: Vec<BodyRef>) -> Result<(), BrokerError> {
        self.reserve_query()?;
        self.workers.send(Task::Hash(removal, bodies));
        Ok(())
    }

    pub(crate) fn values(&self, request: KvRead, values: Vec<StoredValue>) {
        if let Err(error) = self.reserve_query() {
            let _ = request.reply.send(Err(error));
        } else {
            self.workers.send(Task::Values(request, values));
        }
    }

    fn reserve_query(&self) -> Result<(), BrokerError> {
        if self.reader.queries.fetch_add(1, Ordering::AcqRel) < QUERIES_MAX {
            return Ok(());
        }
        self.reader.queries.fetch_sub(1, Ordering::AcqRel);
        Err(BrokerError::Limit { what: "pending reads", max: QUERIES_MAX as u64 })
    }

    /// Takes the page requests that could not be read, so that they can be retried.
    pub(crate) fn take_failed_pages(&self) -> Vec<PageRequest> {
        mem::take(&mut self.reader.failed_pages.locked())
    }

    pub(super) fn drop_in_background(&self, frames: Frames) {
        if frames.len() >= BACKGROUND_DROP_MIN {
            self.workers.send(Task::Drop(frames));
        }
    }
}

#[derive(Default)]
struct ReadEvents {
    events: Vec<SharedEvent>,
    /// Whether an event that a repair discarded, or an unreadable retained message, was left out.
    skipped: bool,
    /// The unreadable event that ended the read.
    failed_at: Option<(Offset, Lsn)>,
}

/// The state that the reader threads share.
struct Reader {
    store: Arc<dyn ShardStore>,
    shard: ShardId,
    shared: Arc<Shared>,
    commands: CommandSender,
    buffers: SharedBuffers,
    /// The number of queued client reads, limited by `QUERIES_MAX`.
    queries: AtomicUsize,
    /// Page requests to retry because their first event was unreadable, or a large one did not fit into the
    /// budget for unread deliveries. At most one per subscription.
    failed_pages: Mutex<Vec<PageRequest>>,
}

impl Reader {
    fn run(&self, task: Task) {
        if !matches!(task, Task::ReadAhead(..) | Task::Drop(_)) {
            self.queries.fetch_sub(1, Ordering::AcqRel);
        }
        match task {
            Task::ReadAhead(queue, batch) => {
                let locations: Vec<_> = batch.bodies.iter().map(|(_, location)| *location).collect();
                let seqs = batch.bodies.iter().map(|(seq, _)| *seq);
                let bodies = seqs.zip(self.fetch(&locations)).collect();
                self.commands.send(Command::BodiesRead { queue, bodies, requested_bytes: batch.bytes });
            }
            Task::Page(request, read) => self.read_page(request, read),
            Task::Browse(read) => self.read_browse(read),
            Task::History(to, read) => {
                let ReadEvents { events, failed_at, .. } = self.read_events(read.events);
                let next = failed_at.map(|(offset, _)| offset).or(read.next);
                self.commands
                    .send(Command::History { to, history: History { events, next, is_lost: read.is_lost } });
            }
            Task::Values(request, values) => {
                let _ = request.reply.send(self.read_values(values));
            }
            Task::Hash(removal, bodies) => self.hash(removal, bodies),
            Task::Drop(frames) => drop(frames),
        }
    }

    fn fetch(&self, locations: &[BodyRef]) -> Vec<FetchedBody> {
        let mut results = fetch_bodies(&*self.store, self.shard, locations);
        for (result, location) in results.iter_mut().zip(locations) {
            if let Ok(body) = result {
                *body = self.buffers.share(*location, mem::take(body));
            }
        }
        results
    }

    fn read_browse(&self, read: BrowseRead) {
        let BrowseRead { to, mut items, more, jobs } = read;
        let locations: Vec<_> = items.iter().filter_map(|item| item.frame.as_ref().err().copied()).collect();
        let results = self.fetch(&locations).into_iter().zip(locations);
        for (item, (result, location)) in items.iter_mut().filter(|item| item.frame.is_err()).zip(results) {
            let alarm = &self.shared.read_alarm;
            let origin = &item.origin;
            let source = BodySource::Browse(QueueId(origin.id));
            match BodyRead::new(result, location, &*self.store, self.shard) {
                BodyRead::Frame(frame) => {
                    alarm.clear(source, origin.seq);
                    item.frame = Ok(frame);
                }
                BodyRead::Failed(error) => {
                    alarm.raise(source, origin.seq, &origin.vhost, &origin.name, &error);
                }
                BodyRead::Discarded | BodyRead::Interrupted => {}
            }
        }
        let messages = items.into_iter().filter_map(BrowseItem::into_browsed).collect();
        self.commands.send(Command::Browsed { to, messages, more, jobs });
    }

    /// Reads one block at a time, which bounds the memory.
    fn hash(&self, mut removal: Box<PendingRemoval>, mut bodies: Vec<BodyRef>) {
        bodies.sort_unstable_by_key(|body| (body.block, body.offset));
        for of_block in bodies.chunk_by(|a, b| a.block == b.block) {
            for (body, result) in of_block.iter().zip(fetch_bodies(&*self.store, self.shard, of_block)) {
                let hash = match BodyRead::new(result, *body, &*self.store, self.shard) {
                    BodyRead::Frame(frame) => Some(removal.hashes.of_frame(&frame)),
                    BodyRead::Discarded | BodyRead::Failed(_) => None,
                    BodyRead::Interrupted => {
                        self.commands.send(Command::BodiesHashed { removal, is_interrupted: true });
                        return;
                    }
                };
                removal.hashes.stored.insert(*body, hash);
            }
        }
        self.commands.send(Command::BodiesHashed { removal, is_interrupted: false });
    }

    fn read_values(&self, values: Vec<StoredValue>) -> Result<Vec<KvEntry>, BrokerError> {
        let locations: Vec<_> = values.iter().map(|value| value.body).collect();
        let results = self.fetch(&locations);
        let mut entries = Vec::with_capacity(values.len());
        for (StoredValue { key, body }, result) in values.into_iter().zip(results) {
            match BodyRead::new(result, body, &*self.store, self.shard) {
                BodyRead::Frame(frame) => {
                    self.shared.read_alarm.clear_key(&key);
                    entries.push(KvEntry { key: key.key, value: frame.data_bytes() });
                }
                BodyRead::Discarded => {}
                BodyRead::Interrupted => return Err(BrokerError::StorageFailed),
                BodyRead::Failed(cause) => {
                    self.shared.read_alarm.raise_key(&key, &cause);
                    let key = format!("{}:{}", key.namespace, key.key);
                    return Err(BrokerError::UnreadableValue { key, cause });
                }
            }
        }
        Ok(entries)
    }

    fn read_page(&self, request: PageRequest, read: PageRead) {
        let bodies = read.events.iter().map(|event| event.body);
        let mut large = bodies.filter(|body| body.len as usize >= LARGE_BYTES_MIN);
        if let Err(error) = large.try_for_each(|body| self.shared.unread.check(body.len as usize, Some(body)))
        {
            self.shared.refusals.observe(&error);
            return self.failed_pages.locked().push(request);
        }
        let ReadEvents { events, skipped, failed_at } = self.read_events(read.events);
        // A page of retained messages has no position at which it could end early.
        let is_incomplete = failed_at.is_some() && request.query.retained.is_some();
        if is_incomplete || (events.is_empty() && !skipped) {
            return self.failed_pages.locked().push(request);
        }
        let mut page = Page { events, ..read.page };
        if let Some((_, position)) = failed_at {
            page.complete_to = Lsn(position.0 - 1);
        }
        if skipped {
            page.trimmed_to.get_or_insert(request.query.after);
        }
        let _ = request.reply.send(Ok(page));
    }

    /// Reads events up to the first unreadable one.
    fn read_events(&self, events: Vec<StoredEvent>) -> ReadEvents {
        let locations: Vec<_> = events.iter().map(|event| event.body).collect();
        let alarm = &self.shared.read_alarm;
        let has_failures = alarm.has_unreadable_messages();
        let mut read = ReadEvents { events: Vec::with_capacity(events.len()), ..ReadEvents::default() };
        for (event, result) in events.into_iter().zip(self.fetch(&locations)) {
            let StoredEvent { body, cursor, envelope, origin, key } = event;
            let topic = TopicId(origin.id);
            let offset = Offset(origin.seq);
            match BodyRead::new(result, body, &*self.store, self.shard) {
                BodyRead::Frame(frame) => {
                    match &key {
                        Some(key) => alarm.clear_key(key),
                        None if has_failures => alarm.clear(BodySource::Topic(topic), offset.0),
                        None => {}
                    }
                    let is_large = frame.as_bytes().len() >= LARGE_BYTES_MIN;
                    let frame =
                        if is_large { self.shared.unread.charge(frame, Some(body)) } else { detach(frame) };
                    let name = origin.name.clone();
                    let kept = key.is_none().then_some((topic, offset));
                    let event = FeedEvent::new(name, kept, cursor, envelope, frame, origin);
                    read.events.push(Arc::new(event));
                }
                BodyRead::Discarded => read.skipped = true,
                BodyRead::Interrupted => {
                    read.failed_at = Some((offset, cursor.position));
                    break;
                }
                BodyRead::Failed(error) => {
                    // Retained messages are independent of each other, so the others need not wait.
                    if let Some(key) = &key {
                        alarm.raise_key(key, &error);
                        read.skipped = true;
                        continue;
                    }
                    alarm.raise(BodySource::Topic(topic), offset.0, &origin.vhost, &origin.name, &error);
                    read.failed_at = Some((offset, cursor.position));
                    break;
                }
            }
        }
        read
    }
}
