//! The writer of one claim: a thread that sends queued messages one at a time and renews the lease.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use framegate_storage::{Block, BodyRef, Epoch, Lsn, Pos, Report, ReportFn, Resource, StoreError, Usage};

use crate::extents::Extents;
use crate::format::{Header, HeartbeatBody, locate, sequence_of, subject, to_json};
use crate::lease::Lease;
use crate::publish::Publish;
use crate::queue::{Outgoing, SendQueue};
use crate::retry::pause;
use crate::stream::Stream;
use crate::{Result, audit, lock};

const FULL_RETRY_DELAY: Duration = Duration::from_millis(200);
const HEARTBEATS_PER_LEASE: u32 = 4;

enum Phase {
    Open,
    /// The release is queued.
    Releasing,
    Released,
    Failed(StoreError),
}

struct State {
    phase: Phase,
    queue: SendQueue,
    /// The sequence of the last acknowledged message.
    stored_sequence: u64,
    /// Whether the log was read after the claim failed; see [`Writer::pending_body`].
    is_followed: bool,
    is_full: bool,
    /// Whether the thread waits for a message to send.
    is_idle: bool,
    successor: Option<String>,
    writes: u64,
    bytes_written: u64,
}

pub(crate) struct Writer {
    stream: Arc<Stream>,
    epoch: Epoch,
    lease: Lease,
    state: Mutex<State>,
    extents: Mutex<Extents>,
    /// Wakes the thread.
    queued: Condvar,
    /// Signals a change of `stored_sequence`, `is_full` or `phase`.
    progress: Condvar,
}

impl Writer {
    /// Starts writing after the stored `claim`, which was first sent at `claimed_at`.
    pub(crate) fn start(
        stream: Arc<Stream>,
        claim: Header,
        claimed_at: Instant,
        extents: Extents,
        report: ReportFn,
    ) -> Result<Arc<Self>> {
        let state = State {
            phase: Phase::Open,
            queue: SendQueue::new(claim, stream.options.extent_bytes),
            stored_sequence: claim.sequence,
            is_followed: false,
            is_full: false,
            is_idle: false,
            successor: None,
            writes: 0,
            bytes_written: 0,
        };
        let writer = Arc::new(Self {
            lease: Lease::new(claimed_at, stream.options.lease),
            stream,
            epoch: claim.epoch,
            state: Mutex::new(state),
            extents: Mutex::new(extents),
            queued: Condvar::new(),
            progress: Condvar::new(),
        });
        let shared = Arc::clone(&writer);
        let thread = std::thread::Builder::new().name("jetstream-write".to_owned());
        audit::start(&writer)
            .and_then(|()| thread.spawn(move || shared.run(report)))
            .map_err(|error| writer.error(format!("cannot start a thread: {error}")))?;
        Ok(writer)
    }

    pub(crate) fn stream(&self) -> &Stream {
        &self.stream
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) fn extents(&self) -> MutexGuard<'_, Extents> {
        lock(&self.extents)
    }

    /// Fails once the claim has ended or is being released.
    pub(crate) fn check(&self) -> Result<()> {
        self.lock_open().map(drop)
    }

    pub(crate) fn holds_lease(&self) -> bool {
        self.lease.is_held()
    }

    pub(crate) fn set_successor(&self, node: &str) {
        lock(&self.state).successor = Some(node.to_owned());
    }

    pub(crate) fn end_extent(&self) -> Result<()> {
        self.lock_open()?.queue.end_extent();
        Ok(())
    }

    pub(crate) fn append(&self, block: Block) -> Result<Pos> {
        let len = block.len();
        let max = self.stream.options.block_bytes_max;
        let mut state = self.lock_open()?;
        if len > max {
            return Err(StoreError::TooLarge { len, max });
        }
        let Block { first, count, .. } = &block;
        let next = state.queue.next_lsn();
        if *count == 0 || *first != next {
            return Err(
                self.error(format!("block of {count} records starts at LSN {first}, expected {next}"))
            );
        }
        let pos = state.queue.push_block(block, self.stream.quota.extent_bytes_max());
        let is_idle = std::mem::take(&mut state.is_idle);
        drop(state);
        if is_idle {
            self.queued.notify_one();
        }
        Ok(pos)
    }

    /// Fails unless all records below `upto` were appended.
    pub(crate) fn check_appended(&self, upto: Lsn) -> Result<()> {
        let next = self.lock_open()?.queue.next_lsn();
        if upto > next {
            return Err(
                self.error(format!("the snapshot covers LSNs below {upto}, but the log ends before {next}"))
            );
        }
        Ok(())
    }

    /// Writes a message after all queued blocks, waits until it is stored and returns its sequence. After
    /// `Full`, the message may still be stored later.
    pub(crate) fn write(&self, subject: &str, body: Bytes) -> Result<u64> {
        let mut state = self.lock_open()?;
        if !state.is_full {
            let sequence = state.queue.push_message(subject.to_owned(), body);
            self.queued.notify_one();
            if self.wait(state, |state| state.stored_sequence >= sequence || state.is_full)?.stored_sequence
                >= sequence
            {
                return Ok(sequence);
            }
        }
        Err(StoreError::Full { what: Resource::Disk })
    }

    /// Ends a migration into this stream, and waits until a message that records this is stored.
    pub(crate) fn finish_adoption(&self) -> Result<()> {
        self.lock_open()?.queue.finish_adoption();
        self.write(subject::HEARTBEAT, to_json(&HeartbeatBody::default())).map(drop)
    }

    /// Returns a body that is not yet durable.
    ///
    /// After the claim has failed, the positions of its lost blocks may hold the data of another owner. They
    /// are refused until the log is [followed](Self::mark_followed), when references come from the log again.
    pub(crate) fn pending_body(&self, at: BodyRef) -> Result<Option<Bytes>> {
        let state = lock(&self.state);
        if let Phase::Failed(error) = &state.phase {
            let last = locate(at.block, (at.offset as usize + at.len as usize).saturating_sub(1)).0;
            let may_be_lost = last > state.stored_sequence && !state.is_followed;
            return if may_be_lost { Err(error.clone()) } else { Ok(None) };
        }
        let chunks = state.queue.pending_body(at);
        drop(state);
        Ok(chunks.map(|chunks| chunks.concat().into()))
    }

    /// Notes that the store is reading the log, which matters once the claim has failed.
    pub(crate) fn mark_followed(&self) {
        let mut state = lock(&self.state);
        state.is_followed = matches!(state.phase, Phase::Failed(_));
    }

    /// Purges the extents (runs of log messages that share a subject) that are no longer needed.
    pub(crate) fn reclaim(&self) -> Result<()> {
        let purgeable = self.extents().purgeable();
        for extent in purgeable {
            self.check()?;
            self.stream.purge(&subject::log(sequence_of(extent.first)), sequence_of(extent.end))?;
            self.extents().remove(&extent);
        }
        Ok(())
    }

    pub(crate) fn usage(&self) -> Usage {
        let state = lock(&self.state);
        let extents = self.extents();
        Usage {
            log_bytes: extents.bytes(),
            segments: extents.count(),
            blocks_in_flight: state.queue.pending_blocks() as u64,
            syncs: state.writes,
            writes: state.writes,
            bytes_written: state.bytes_written,
            ..Usage::default()
        }
    }

    /// Writes all queued messages and releases the shard.
    pub(crate) fn release(&self) -> Result<()> {
        let mut state = lock(&self.state);
        if let Phase::Open = state.phase {
            let heartbeat = HeartbeatBody { released: true, successor: state.successor.take() };
            state.queue.push_message(subject::HEARTBEAT.to_owned(), to_json(&heartbeat));
            state.phase = Phase::Releasing;
            self.lease.end();
            self.queued.notify_one();
        }
        self.wait(state, |state| matches!(state.phase, Phase::Released)).map(drop)
    }

    /// Ends the claim without waiting. A message in flight may still be stored.
    pub(crate) fn fail(&self, error: StoreError) {
        let mut state = lock(&self.state);
        if let Phase::Open | Phase::Releasing = state.phase {
            state.phase = Phase::Failed(error);
            self.lease.end();
            state.queue.clear();
            self.queued.notify_one();
            self.progress.notify_all();
        }
    }

    fn error(&self, detail: String) -> StoreError {
        StoreError::Io { action: "write to", path: self.stream.path(), detail }
    }

    fn lock_unfailed(&self) -> Result<MutexGuard<'_, State>> {
        unless_failed(lock(&self.state))
    }

    fn lock_open(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.lock_unfailed()?;
        match state.phase {
            Phase::Open => Ok(state),
            _ => Err(self.error("the shard was released".to_owned())),
        }
    }

    fn wait<'a>(
        &self,
        state: MutexGuard<'a, State>,
        is_done: impl Fn(&State) -> bool,
    ) -> Result<MutexGuard<'a, State>> {
        let state = self
            .progress
            .wait_while(state, |state| !is_done(state) && !matches!(state.phase, Phase::Failed(_)));
        unless_failed(state.unwrap_or_else(PoisonError::into_inner))
    }

    /// The body of the thread. No lock is held during a report, because the callback may append.
    fn run(&self, mut report: ReportFn) {
        let result = catch_unwind(AssertUnwindSafe(|| {
            while let Some(message) = self.next_message()? {
                // The copy that is stored may be the first one, however late it is acknowledged.
                let sent_at = Instant::now();
                self.send(&message, &mut report)?;
                self.lease.renew(sent_at);
                if self.complete(&message) {
                    report(Report::Durable { upto: Lsn(message.header.next.0 - 1) });
                }
            }
            Ok(())
        }));
        if let Err(error) = result.unwrap_or_else(|_| Err(self.error("the writer panicked".to_owned()))) {
            self.fail(error.clone());
            report(Report::Failed(error));
        }
    }

    /// Waits for a queued message or the next heartbeat. Returns `None` after the release.
    fn next_message(&self) -> Result<Option<Outgoing>> {
        let is_idle = |state: &mut State| {
            state.is_idle = state.queue.is_empty() && matches!(state.phase, Phase::Open);
            state.is_idle
        };
        // After a slow write, little or nothing is left of the lease, so the heartbeat follows at once.
        let interval = (self.stream.options.lease / HEARTBEATS_PER_LEASE).saturating_sub(self.lease.age());
        let waited = self.queued.wait_timeout_while(lock(&self.state), interval, is_idle);
        let mut state = unless_failed(waited.unwrap_or_else(PoisonError::into_inner).0)?;
        if std::mem::take(&mut state.is_idle) {
            state.queue.push_message(subject::HEARTBEAT.to_owned(), to_json(&HeartbeatBody::default()));
        }
        let message = state.queue.pop();
        if message.is_none() {
            state.phase = Phase::Released;
            self.progress.notify_all();
        }
        Ok(message)
    }

    /// Stores a message, waiting for space if necessary.
    fn send(&self, message: &Outgoing, report: &mut ReportFn) -> Result<()> {
        let stream = &*self.stream;
        let mut publish = Publish::new(stream, &message.subject, message.header, &message.body);
        let mut responder = None;
        loop {
            let mut sent_at = Instant::now();
            let result = stream.retry().run(|| {
                // A failed claim ends the retries, even if its error is `Unavailable`.
                if let Err(error) = self.lock_unfailed() {
                    return Ok(Err(error));
                }
                sent_at = Instant::now();
                publish.attempt().map(Ok)
            });
            let error = match result.flatten() {
                Ok(()) => break,
                Err(error @ StoreError::Full { .. }) => error,
                Err(error) => return Err(error),
            };
            // A shutdown does not wait for space.
            self.lock_open().map_err(|_| error.clone())?.is_full = true;
            self.lease.renew(sent_at);
            self.progress.notify_all();
            if responder.is_none() {
                tracing::warn!(
                    stream = stream.options.stream_name(),
                    "JetStream is full; raise the storage limit of the stream, account or server"
                );
                responder = Some(stream.connection.respond(&stream.options.subject(subject::FULL)));
                report(Report::Full(error));
            }
            pause(FULL_RETRY_DELAY.min(stream.options.lease / HEARTBEATS_PER_LEASE));
        }
        if responder.is_some() {
            lock(&self.state).is_full = false;
            report(Report::Room);
        }
        Ok(())
    }

    /// Accounts for a stored message. Returns whether it completed a block.
    fn complete(&self, message: &Outgoing) -> bool {
        self.extents().record(&message.header);
        let mut state = lock(&self.state);
        state.stored_sequence = message.header.sequence;
        if message.subject != subject::HEARTBEAT {
            state.writes += 1;
            state.bytes_written += message.body.iter().map(|chunk| chunk.len() as u64).sum::<u64>();
        }
        self.progress.notify_all();
        state.queue.complete(message.header.next)
    }
}

fn unless_failed(state: MutexGuard<'_, State>) -> Result<MutexGuard<'_, State>> {
    match &state.phase {
        Phase::Failed(error) => Err(error.clone()),
        _ => Ok(state),
    }
}
