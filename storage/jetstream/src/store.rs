//! `JetStreamStore`, the replicated implementation of `ShardStore`.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use framegate_storage::{
    Block, BodyRef, Caps, Claim, Epoch, Extent, Generation, LogStatus, Lsn, Owner, Ownership, Pos,
    Replication, ReportFn, Resource, ShardId, ShardStore, Snapshot, StoreError, StoredBlock, Usage,
};

use crate::extents::Extents;
use crate::format::Header;
use crate::options::Options;
use crate::reader::{ReadAhead, Reader};
use crate::retry::Retry;
use crate::stream::Stream;
use crate::writer::Writer;
use crate::{Result, audit, claim, lock, provision, snapshots};

/// The maximum number of blocks in flight. Several blocks are packed into one message, so this only needs to
/// exceed the number that arrive during one write.
const PIPELINING: usize = 1024;

/// The log of one shard, stored in one JetStream stream.
///
/// Any number of processes can read the log, and the one with the newest claim can write it. `claim` replaces
/// the owner unconditionally; use [`Ownership`] to respect its lease. `shutdown` releases the claim, whereas
/// dropping the store lets the lease expire. A store can be claimed again after its claim has ended.
///
/// # Examples
///
/// ```no_run
/// use framegate_storage::{Ownership, ShardId, ShardStore};
/// use framegate_storage_jetstream::{JetStreamStore, Options};
///
/// let store = JetStreamStore::open(Options::new(vec!["nats://127.0.0.1:4222".into()]))?;
/// let owner = store.owner(ShardId(0))?;
/// if owner.released && store.claim_if(ShardId(0), &owner, Box::new(drop))?.is_some() {
///     store.shutdown()?;
/// }
/// # Ok::<(), framegate_storage::StoreError>(())
/// ```
pub struct JetStreamStore {
    stream: Arc<Stream>,
    reader: Reader,
    /// The writer of this handle's newest claim, which may have ended.
    writer: Mutex<Option<Arc<Writer>>>,
    /// The epoch of the last claim or adoption by this handle. The lock serialises both.
    last_epoch: Mutex<Epoch>,
    /// Held while a snapshot is written, so that only one is written at a time.
    snapshot_lock: Mutex<()>,
}

impl JetStreamStore {
    /// Connects to NATS and creates the stream if it is missing. Blocks the calling thread.
    ///
    /// # Errors
    /// - `Misconfigured` for invalid options, rejected credentials, or a stream with other settings.
    /// - `Unavailable` if JetStream does not answer within `options.timeout`.
    pub fn open(options: Options) -> Result<Self> {
        let store = Self::connect(options)?;
        let stream = &store.stream;
        stream.retry().run(|| if provision::exists(stream)? { Ok(()) } else { provision::create(stream) })?;
        Ok(store)
    }

    /// Like [`JetStreamStore::open`], but returns `None` if the stream is missing.
    ///
    /// # Errors
    /// See [`JetStreamStore::open`].
    pub fn open_existing(options: Options) -> Result<Option<Self>> {
        let store = Self::connect(options)?;
        Ok(store.stream.retry().run(|| provision::exists(&store.stream))?.then_some(store))
    }

    /// Deletes the stream and all its data, even if it has an owner.
    ///
    /// # Errors
    /// `Unavailable` if JetStream does not confirm the deletion in time.
    pub fn erase(self) -> Result<()> {
        self.stream.retry().run(|| provision::delete(&self.stream))
    }

    fn connect(options: Options) -> Result<Self> {
        let stream = Arc::new(Stream::connect(options)?);
        provision::check_server(&stream)?;
        let reader = Reader::new(Arc::clone(&stream));
        Ok(Self {
            stream,
            reader,
            writer: Mutex::default(),
            last_epoch: Mutex::default(),
            snapshot_lock: Mutex::default(),
        })
    }

    fn writer(&self) -> Option<Arc<Writer>> {
        lock(&self.writer).clone()
    }

    /// Returns the writer while its claim lasts.
    fn open_writer(&self) -> Option<Arc<Writer>> {
        self.writer().filter(|writer| writer.check().is_ok())
    }

    /// Like [`Self::with_retry`], for the reads with which a follower learns the positions of bodies.
    fn follow<T>(&self, read: impl FnOnce(Retry<'_>) -> Result<T>) -> Result<T> {
        if let Some(writer) = self.writer() {
            writer.mark_followed();
        }
        self.with_retry(read)
    }

    fn writer_of(&self, claim: &Claim) -> Result<Arc<Writer>> {
        match self.writer() {
            Some(writer) if writer.epoch() == claim.epoch => Ok(writer),
            other => Err(StoreError::Fenced { current: other.map_or(Epoch(0), |writer| writer.epoch()) }),
        }
    }

    /// Runs a read. An owner retries for as long as its claim lasts, and loses it if the stream is damaged.
    fn with_retry<T>(&self, read: impl FnOnce(Retry<'_>) -> Result<T>) -> Result<T> {
        let Some(writer) = self.open_writer() else {
            return read(self.stream.retry());
        };
        read(Retry::While(&|| writer.check())).inspect_err(|error| {
            if let StoreError::Corrupt { .. } = error {
                writer.fail(error.clone());
            }
        })
    }

    /// Claims the stream if it ends at `expected_tail`, or wherever it ends if that is `None`.
    fn claim_at(
        &self,
        shard: ShardId,
        expected_tail: Option<u64>,
        report: ReportFn,
    ) -> Result<Option<Claim>> {
        if shard != ShardId(0) {
            return Err(StoreError::Unsupported { operation: "several shards in one store" });
        }
        let stream = &self.stream;
        let start = Instant::now();
        let mut last_epoch = lock(&self.last_epoch);
        let (header, claimed_at) = loop {
            let tail = claim::read_tail(stream)?;
            if tail.adopting && tail.epoch != *last_epoch {
                return Err(StoreError::Unfinished { path: stream.path() });
            }
            if expected_tail == Some(tail.sequence) {
                audit::check_replayable(stream, &tail)?;
            }
            let claimed_at = Instant::now();
            if expected_tail.is_none_or(|expected| expected == tail.sequence)
                && let Some(header) = claim::write(stream, tail)?
            {
                break (header, claimed_at);
            }
            if expected_tail.is_some() || start.elapsed() >= stream.options.timeout {
                return Ok(None);
            }
        };
        let Header { epoch, generation, next, clean, .. } = header;
        *last_epoch = epoch;
        let stored = stream.retry().run(|| stream.extents())?;
        // Extents are smaller under a quota. If their size were overestimated, compaction would copy them.
        let extent_bytes = stream.options.extent_bytes.min(stream.quota.bytes() / stored.len().max(1) as u64);
        let extents = Extents::new(&stored, extent_bytes, &header);
        let writer = Writer::start(Arc::clone(stream), header, claimed_at, extents, report)?;
        if let Some(previous) = lock(&self.writer).replace(writer) {
            previous.fail(StoreError::Fenced { current: epoch });
        }
        Ok(Some(Claim { shard, epoch, generation, next, clean }))
    }

    fn fetch_one(&self, at: BodyRef, ahead: &ReadAhead) -> Result<Bytes> {
        if let Some(writer) = self.writer()
            && let Some(body) = writer.pending_body(at)?
        {
            return Ok(body);
        }
        self.with_retry(|retry| self.reader.fetch(at, ahead, retry))
    }
}

impl Drop for JetStreamStore {
    fn drop(&mut self) {
        if let Some(writer) = self.writer() {
            let detail = "the store was dropped".to_owned();
            writer.fail(StoreError::Io { action: "write to", path: self.stream.path(), detail });
        }
    }
}

impl Ownership for JetStreamStore {
    fn owner(&self, _shard: ShardId) -> Result<Owner> {
        claim::owner(&self.stream)
    }

    fn claim_if(&self, shard: ShardId, seen: &Owner, report: ReportFn) -> Result<Option<Claim>> {
        if !seen.released && self.is_owner_waiting_for_space(shard) {
            return Err(StoreError::Full { what: Resource::Disk });
        }
        self.claim_at(shard, Some(seen.tail), report)
    }

    fn is_owner_waiting_for_space(&self, _shard: ShardId) -> bool {
        claim::is_owner_waiting_for_space(&self.stream)
    }

    fn set_successor(&self, _shard: ShardId, node: &str) {
        if let Some(writer) = self.writer() {
            writer.set_successor(node);
        }
    }

    fn holds_lease(&self, _shard: ShardId) -> bool {
        lock(&self.writer).as_ref().is_some_and(|writer| writer.holds_lease())
    }

    fn last_block_age(&self, _shard: ShardId) -> Result<Option<Duration>> {
        self.stream.retry().run(|| self.stream.last_block_age())
    }

    fn clock_skew_ms(&self, _shard: ShardId) -> Result<i64> {
        self.stream.retry().run(|| self.stream.clock_skew_ms())
    }

    fn replication(&self, _shard: ShardId) -> Option<Replication> {
        let Stream { connection, options, quota, .. } = &*self.stream;
        quota.refresh(&self.stream);
        let mut replication = Replication::default();
        replication.replicas = options.replicas;
        replication.replicas_current = quota.healthy_replicas()?;
        replication.servers = options.servers.len();
        replication.servers_connected = connection.connected_count();
        Some(replication)
    }

    fn missing_servers(&self) -> Vec<String> {
        self.stream.connection.missing_servers()
    }

    fn abandon(&self, _shard: ShardId) {
        if let Some(writer) = self.writer() {
            writer.fail(self.stream.unavailable("this node is cut off"));
        }
    }
}

impl ShardStore for JetStreamStore {
    fn name(&self) -> &'static str {
        "jetstream"
    }

    fn caps(&self) -> Caps {
        Caps {
            block_bytes_max: self.stream.options.block_bytes_max,
            body_bytes_min: usize::MAX,
            pipelining: PIPELINING,
            shared: true,
            durable: true,
        }
    }

    fn claim(&self, shard: ShardId, report: ReportFn) -> Result<Claim> {
        self.claim_at(shard, None, report)?.ok_or_else(|| StoreError::InUse { path: self.stream.path() })
    }

    fn append(&self, claim: &Claim, block: Block) -> Result<Pos> {
        self.writer_of(claim)?.append(block)
    }

    fn read(&self, _shard: ShardId, from: Pos, bytes_max: usize) -> Result<Vec<StoredBlock>> {
        self.follow(|retry| self.reader.read(from, bytes_max, retry))
    }

    fn next_pos(&self, _shard: ShardId, pos: Pos) -> Result<Pos> {
        // `read` starts at the first block at or after a position.
        pos.0.checked_add(1).map(Pos).ok_or(StoreError::NotFound { pos })
    }

    fn fetch(&self, _shard: ShardId, at: &[BodyRef]) -> Vec<Result<Bytes>> {
        let ahead = ReadAhead::new(at);
        // In log order, each message is loaded only once.
        let mut order: Vec<usize> = (0..at.len()).collect();
        order.sort_by_key(|&index| (at[index].block, at[index].offset));
        let mut results = vec![Ok(Bytes::new()); at.len()];
        let mut outage = None;
        for index in order {
            results[index] = outage.clone().map_or_else(|| self.fetch_one(at[index], &ahead), Err);
            // Fail the remaining bodies immediately, instead of waiting for the timeout once per body.
            if let Err(error @ StoreError::Unavailable { .. }) = &results[index] {
                outage = Some(error.clone());
            }
        }
        results
    }

    fn release(&self, claim: &Claim, _dead: &[Pos]) -> Result<()> {
        // Blocks share messages, so their space is reclaimed with their extent.
        self.writer_of(claim)?.check()
    }

    fn extents(&self, _shard: ShardId) -> Vec<Extent> {
        self.writer().map(|writer| writer.extents().closed()).unwrap_or_default()
    }

    fn release_extent(&self, claim: &Claim, extent: &Extent) -> Result<()> {
        let writer = self.writer_of(claim)?;
        writer.check()?;
        writer.extents().release(extent);
        writer.reclaim()
    }

    fn can_erase(&self) -> bool {
        // A purge leaves messages in the files of NATS. Its secure delete cannot reach the copies that compaction has
        // already purged, and makes every replica rewrite a file of up to 8 MB for each message.
        false
    }

    fn scrub(&self, claim: &Claim) -> Result<()> {
        self.writer_of(claim)?.end_extent()
    }

    fn trim(&self, claim: &Claim, before: Pos) -> Result<()> {
        let writer = self.writer_of(claim)?;
        writer.check()?;
        self.reader.trim(before);
        writer.extents().trim(before);
        writer.reclaim()
    }

    fn put_snapshot(
        &self,
        claim: &Claim,
        upto: Lsn,
        replay_from: Pos,
        parts: &mut dyn Iterator<Item = Bytes>,
    ) -> Result<()> {
        let _guard = lock(&self.snapshot_lock);
        let writer = self.writer_of(claim)?;
        snapshots::write(&self.stream, &writer, upto, replay_from, parts)?;
        if let Err(error) = snapshots::prune(&self.stream, &writer, Retry::While(&|| writer.check())) {
            tracing::warn!(%error, "failed to purge obsolete data; will retry after the next snapshot");
        }
        Ok(())
    }

    fn release_fallback(&self, claim: &Claim) -> Result<()> {
        let _guard = lock(&self.snapshot_lock);
        let writer = self.writer_of(claim)?;
        snapshots::release_fallback(&self.stream, &writer, Retry::While(&|| writer.check()))
    }

    fn snapshot(&self, _shard: ShardId) -> Result<Option<Snapshot>> {
        self.follow(|retry| snapshots::newest(&self.stream, retry))
    }

    fn usage(&self, _shard: ShardId) -> Usage {
        let usage = self.writer().map(|writer| writer.usage()).unwrap_or_default();
        let quota = &self.stream.quota;
        quota.refresh(&self.stream);
        let disk_bytes = quota.bytes();
        let free_bytes = quota.free_bytes();
        Usage { disk_bytes, free_bytes, bytes_read: self.reader.bytes_read(), ..usage }
    }

    fn capacity_bytes(&self, _shard: ShardId) -> Option<u64> {
        self.stream.quota.capacity_bytes()
    }

    fn ownership(&self) -> Option<&dyn Ownership> {
        Some(self)
    }

    fn status(&self, _shard: ShardId) -> Result<LogStatus> {
        Ok(claim::read_tail(&self.stream)?.status())
    }

    fn adopt(&self, _shard: ShardId, generation: Generation, next: Lsn) -> Result<()> {
        let stream = &self.stream;
        let mut last_epoch = lock(&self.last_epoch);
        let tail = claim::read_tail(stream)?;
        if let LogStatus::Ready(_) = tail.status() {
            return Err(StoreError::NotEmpty { path: stream.path() });
        }
        let adopted = Header { sequence: tail.sequence, adopting: true, ..claim::new_log(generation, next) };
        let header =
            claim::write(stream, adopted)?.ok_or_else(|| StoreError::InUse { path: stream.path() })?;
        // Discards an earlier attempt, whose writer the claim has fenced.
        stream.retry().run(|| stream.purge(">", header.sequence))?;
        *last_epoch = header.epoch;
        Ok(())
    }

    fn finish_adoption(&self, claim: &Claim) -> Result<()> {
        self.writer_of(claim)?.finish_adoption()
    }

    fn shutdown(&self) -> Result<()> {
        self.writer().map_or(Ok(()), |writer| writer.release())
    }
}
