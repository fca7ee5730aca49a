//! Decides which records of a topic may be in flight together, so that one bad record fails only its sender.
//!
//! Kafka refuses whole batches, and librdkafka forms them unseen. The records of a refused batch are
//! therefore sent again in smaller groups, until the bad one is alone. That keeps the order of a key only if
//! none of its later records was stored meanwhile. So records that are likely to be refused travel alone, the
//! bytes in flight stay within the topic's limit, and while refusals are possible, each key has only one record
//! in flight.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant, SystemTime};

use framegate_engine::{EngineError, Record, RecordPosition, SentFn};

/// How long each key has only one record in flight after a batch was refused.
const CAUTION_TIME: Duration = Duration::from_secs(60);
/// How long records without a key are refused without asking Kafka, after it has refused one.
const KEYLESS_REFUSAL_TIME: Duration = Duration::from_secs(1);
/// How long an unused lane remembers what its topic accepts.
const IDLE_TIME: Duration = Duration::from_secs(300);
/// The difference from the current time that every topic is assumed to allow in a timestamp.
const SKEW_MS: i64 = 60_000;
/// Upper bounds on what Kafka's format adds to a batch, a record and a header.
const BATCH_OVERHEAD_BYTES: usize = 61;
const RECORD_OVERHEAD_BYTES: usize = 36;
const HEADER_OVERHEAD_BYTES: usize = 10;

type SendResult = Result<RecordPosition, EngineError>;

/// Callbacks with their results, to be called once the lane is unlocked.
pub(crate) type Answers = Vec<(SentFn, SendResult)>;

/// A record that waits for its result.
pub(crate) struct PendingSend {
    pub(crate) record: Record,
    /// The position among the sends of the lane.
    number: u64,
    key_hash: u64,
    bytes: usize,
    deadline: Instant,
    done: SentFn,
}

impl PendingSend {
    /// Returns how far the record's own timestamp is ahead of the current time.
    fn skew_ms(&self) -> i64 {
        let Some(timestamp_ms) = self.record.timestamp_ms else { return 0 };
        let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        timestamp_ms.cast_signed().saturating_sub(now_ms)
    }
}

/// Why Kafka refused a batch without storing any of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    Size,
    Timestamp,
    Record,
}

/// What is known about the size of the batches that a topic accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SizeLimit {
    Unknown,
    Requested,
    /// The topic accepts the client's largest batch, or Kafka does not tell.
    Ample,
    Bytes(usize),
}

/// Whether the topic accepts records without a key. A compacted one does not.
enum Keyless {
    Unknown,
    Accepted,
    Refused(Instant, EngineError),
}

/// The sends of one topic. A *flight* lasts from the first record in flight until there is none.
pub(crate) struct Lane {
    waiting: VecDeque<PendingSend>,
    last_number: u64,
    used_at: Instant,
    flight: Flight,
    /// The records that may be in flight. A refusal halves it, and each flight without one doubles it.
    window: usize,
    cautious_until: Instant,
    size_limit: SizeLimit,
    needs_size_limit: bool,
    keyless: Keyless,
    accepted_skew_ms: RangeInclusive<i64>,
}

#[derive(Default)]
struct Flight {
    /// The number of records in flight, by key.
    keys: HashMap<u64, usize>,
    records: usize,
    bytes: usize,
    /// The highest value of `records`.
    peak: usize,
    /// Whether the one record in flight must stay alone.
    is_exclusive: bool,
    /// Records of refused batches, which are sent again after the flight.
    refused: Vec<PendingSend>,
    /// By key, the last record that may have been stored since a batch was refused.
    stored: HashMap<u64, u64>,
}

impl Lane {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            waiting: VecDeque::new(),
            last_number: 0,
            used_at: now,
            flight: Flight::default(),
            window: usize::MAX,
            cautious_until: now,
            size_limit: SizeLimit::Unknown,
            needs_size_limit: false,
            keyless: Keyless::Unknown,
            accepted_skew_ms: -SKEW_MS..=SKEW_MS,
        }
    }

    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        self.flight.records == 0 && self.waiting.is_empty() && now >= self.used_at + IDLE_TIME
    }

    pub(crate) fn push(&mut self, record: Record, done: SentFn, now: Instant, timeout: Duration) {
        let mut hasher = DefaultHasher::new();
        record.key.hash(&mut hasher);
        let bytes = record.size() + RECORD_OVERHEAD_BYTES + record.headers.len() * HEADER_OVERHEAD_BYTES;
        self.last_number += 1;
        self.used_at = now;
        let number = self.last_number;
        let key_hash = hasher.finish();
        let deadline = now + timeout;
        self.waiting.push_back(PendingSend { record, number, key_hash, bytes, deadline, done });
    }

    /// Returns the next record that may be sent now. The caller must pass it to [`finish`](Self::finish).
    pub(crate) fn next(&mut self, now: Instant, answers: &mut Answers) -> Option<PendingSend> {
        let send = loop {
            let send = self.waiting.pop_front()?;
            let error = match &self.keyless {
                Keyless::Refused(until, error) if now < *until && send.record.key.is_none() => error.clone(),
                _ if now >= send.deadline => {
                    EngineError::Unavailable("timed out waiting for earlier records of the topic".to_owned())
                }
                _ => break send,
            };
            answers.push((send.done, Err(error)));
        };
        let is_doubtful = (send.record.key.is_none() && !matches!(self.keyless, Keyless::Accepted))
            || !self.accepted_skew_ms.contains(&send.skew_ms());
        if self.flight.records > 0 && (is_doubtful || !self.can_join(&send, now)) {
            self.waiting.push_front(send);
            return None;
        }
        let flight = &mut self.flight;
        *flight.keys.entry(send.key_hash).or_default() += 1;
        flight.records += 1;
        flight.bytes += send.bytes;
        flight.peak = flight.peak.max(flight.records);
        flight.is_exclusive = is_doubtful;
        Some(send)
    }

    fn can_join(&mut self, send: &PendingSend, now: Instant) -> bool {
        let flight = &self.flight;
        if flight.is_exclusive || !flight.refused.is_empty() || flight.records >= self.window {
            return false;
        }
        if let SizeLimit::Bytes(max) = self.size_limit
            && BATCH_OVERHEAD_BYTES + flight.bytes + send.bytes > max
        {
            return false;
        }
        if !flight.keys.contains_key(&send.key_hash) {
            return true;
        }
        self.needs_size_limit |= self.size_limit == SizeLimit::Unknown;
        now >= self.cautious_until && matches!(self.size_limit, SizeLimit::Ample | SizeLimit::Bytes(_))
    }

    /// Returns whether the caller must look up the size limit, and pass it to
    /// [`set_size_limit`](Self::set_size_limit).
    pub(crate) fn take_lookup(&mut self) -> bool {
        let is_due = mem::take(&mut self.needs_size_limit) && self.size_limit != SizeLimit::Requested;
        if is_due {
            self.size_limit = SizeLimit::Requested;
        }
        is_due
    }

    pub(crate) fn set_size_limit(&mut self, limit: SizeLimit, now: Instant) {
        self.size_limit = limit;
        if let SizeLimit::Bytes(_) = limit {
            // The limit explains the refusals, and prevents further ones.
            self.cautious_until = now;
        }
    }

    /// Handles the result of a record in flight.
    pub(crate) fn finish(
        &mut self,
        mut send: PendingSend,
        result: SendResult,
        refusal: Option<Refusal>,
        now: Instant,
        answers: &mut Answers,
    ) {
        let flight = &mut self.flight;
        flight.records -= 1;
        flight.bytes -= send.bytes;
        match flight.keys.get_mut(&send.key_hash) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = flight.keys.remove(&send.key_hash),
        }
        match refusal {
            Some(refusal) if flight.peak > 1 => {
                self.needs_size_limit |= refusal == Refusal::Size && flight.refused.is_empty();
                self.cautious_until = now + CAUTION_TIME;
                flight.refused.push(send);
            }
            // A topic that limits the age of timestamps must still be usable as the target of a route.
            Some(Refusal::Timestamp) if send.record.timestamp_ms.is_some() => {
                send.record.timestamp_ms = None;
                flight.refused.push(send);
            }
            _ => {
                if refusal.is_none() && !flight.refused.is_empty() && send.record.key.is_some() {
                    flight.stored.insert(send.key_hash, send.number);
                }
                self.learn(&send, &result, refusal, now, answers);
                answers.push((send.done, result));
            }
        }
        if self.flight.records == 0 {
            self.end_flight(answers);
        }
    }

    fn learn(
        &mut self,
        send: &PendingSend,
        result: &SendResult,
        refusal: Option<Refusal>,
        now: Instant,
        answers: &mut Answers,
    ) {
        let is_keyless = send.record.key.is_none();
        match (result, refusal) {
            (Ok(_), _) => {
                if is_keyless {
                    self.keyless = Keyless::Accepted;
                }
                let skew_ms = send.skew_ms();
                if !self.accepted_skew_ms.contains(&skew_ms) {
                    let (min, max) = self.accepted_skew_ms.clone().into_inner();
                    self.accepted_skew_ms =
                        min.min(skew_ms.saturating_sub(SKEW_MS))..=max.max(skew_ms.saturating_add(SKEW_MS));
                }
            }
            // Otherwise a flood of such records, each sent alone, would delay the valid ones.
            (Err(error), Some(Refusal::Record)) if is_keyless => {
                self.keyless = match self.keyless {
                    Keyless::Accepted => Keyless::Unknown,
                    _ => Keyless::Refused(now + KEYLESS_REFUSAL_TIME, error.clone()),
                };
            }
            (Err(_), Some(_)) | (Err(EngineError::TooLarge { .. } | EngineError::Invalid(_)), None) => {}
            // The failure concerns the topic. The waiting records would meet it only after their deadlines.
            (Err(error), None) => {
                let others = self.flight.refused.drain(..).chain(self.waiting.drain(..));
                answers.extend(others.map(|send| (send.done, Err(error.clone()))));
            }
        }
    }

    /// Returns the refused records to the front of the queue, in their original order.
    fn end_flight(&mut self, answers: &mut Answers) {
        let flight = &mut self.flight;
        let peak = mem::take(&mut flight.peak);
        self.window =
            if flight.refused.is_empty() { self.window.saturating_mul(2) } else { (peak / 2).max(1) };
        flight.refused.sort_unstable_by_key(|send| send.number);
        for send in flight.refused.drain(..).rev() {
            if flight.stored.get(&send.key_hash).is_some_and(|stored| *stored > send.number) {
                let reason =
                    "Kafka refused the record's batch, and has since stored a later record of its key";
                answers.push((send.done, Err(EngineError::Unavailable(reason.to_owned()))));
            } else {
                self.waiting.push_front(send);
            }
        }
        flight.stored.clear();
    }
}
