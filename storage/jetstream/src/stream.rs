//! The JetStream API of one stream. Each method makes one attempt, and fails with `Unavailable` if a retry
//! may succeed.
//!
//! Messages never change, so any replica may serve them. A replica may lag or be damaged, so its word that a
//! message is missing is never enough; see `replicas`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use framegate_storage::{Epoch, Generation, LogStatus, StoreError};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::connection::{Connection, Reply};
use crate::format::{DecodeError, Header, Message, VERSION, subject, to_json};
use crate::history::History;
use crate::options::Options;
use crate::quota::Quota;
use crate::replicas::{Answer, DamageLog, Query, Replica};
use crate::retry::Retry;
use crate::{Result, lock};

/// The timeout of a request with a small reply.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a request that transfers or deletes data.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits of one batch read.
pub(crate) const BATCH_MESSAGES_MAX: usize = 2048;
const BATCH_BYTES_MAX: usize = 2 << 20;

const CLUSTER_UNAVAILABLE: u32 = 10008;
const MESSAGE_NOT_FOUND: u32 = 10037;
pub(crate) const STREAM_NOT_FOUND: u32 = 10059;

/// An error reply of the JetStream API.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct ApiError {
    pub(crate) err_code: u32,
    pub(crate) description: String,
}

#[derive(Deserialize)]
struct StreamState {
    last_seq: u64,
    /// Message counts by subject, if they were requested.
    #[serde(default)]
    subjects: BTreeMap<String, u64>,
}

pub(crate) struct Stream {
    pub(crate) connection: Connection,
    pub(crate) options: Options,
    /// The highest sequence that is known to be stored.
    known_tail: AtomicU64,
    /// The highest epoch of the messages that were read.
    known_epoch: AtomicU64,
    history: Mutex<History>,
    pub(crate) quota: Quota,
    pub(crate) damage_log: DamageLog,
    /// When the leader first and last reported less data than was stored.
    suspected_loss: Mutex<Option<(Instant, Instant)>>,
    /// The generation of the first message that was read. Cached data and a follower's state are only valid
    /// for that generation.
    generation: OnceLock<Generation>,
}

impl Stream {
    pub(crate) fn connect(options: Options) -> Result<Self> {
        options.check()?;
        let connection = Connection::open(&options)?;
        Ok(Self {
            connection,
            options,
            known_tail: 0.into(),
            known_epoch: 0.into(),
            history: Mutex::default(),
            quota: Quota::default(),
            damage_log: DamageLog::default(),
            suspected_loss: Mutex::default(),
            generation: OnceLock::new(),
        })
    }

    pub(crate) fn retry(&self) -> Retry<'static> {
        Retry::For(self.options.timeout)
    }

    /// Names the stream in errors that expect a file.
    pub(crate) fn path(&self) -> PathBuf {
        format!("stream {}", self.options.stream_name()).into()
    }

    pub(crate) fn corrupt(&self, detail: impl Display) -> StoreError {
        StoreError::Corrupt { file: self.path(), offset: 0, detail: detail.to_string() }
    }

    pub(crate) fn unavailable(&self, cause: impl Display) -> StoreError {
        self.connection.unavailable(format_args!("{}: {cause}", self.path().display()))
    }

    pub(crate) fn known_tail(&self) -> u64 {
        self.known_tail.load(Ordering::Relaxed)
    }

    pub(crate) fn known_epoch(&self) -> Epoch {
        Epoch(self.known_epoch.load(Ordering::Relaxed))
    }

    pub(crate) fn record_write(&self, header: &Header) {
        self.known_tail.fetch_max(header.sequence, Ordering::Relaxed);
        lock(&self.history).record(header);
        *lock(&self.suspected_loss) = None;
    }

    /// Calls an endpoint such as `STREAM.INFO`.
    pub(crate) fn call(&self, endpoint: &str, request: &Value, wait: Duration) -> Result<Value, ApiError> {
        let subject = self.api_subject(endpoint);
        let payload = to_json(request);
        let reply = match endpoint {
            // A copy that arrives late could undo a later request.
            "STREAM.CREATE" | "STREAM.DELETE" => self.connection.request_once(subject, payload, wait),
            _ => self.connection.request(subject, payload, wait),
        };
        self.parse_or_switch(reply)
    }

    /// Parses a reply, and prefers another server if this one may be cut off from its cluster.
    pub(crate) fn parse_or_switch(&self, reply: Reply) -> Result<Value, ApiError> {
        parse_reply(reply).inspect_err(|error| {
            if matches!(error.err_code, 0 | CLUSTER_UNAVAILABLE) {
                self.connection.switch_server();
            }
        })
    }

    pub(crate) fn api_subject(&self, endpoint: &str) -> String {
        format!("$JS.API.{endpoint}.{}", self.options.stream_name())
    }

    /// Returns the last sequence according to the leader.
    pub(crate) fn tail(&self, wait: Duration) -> Result<u64> {
        Ok(self.state(&json!({}), wait)?.0.last_seq)
    }

    /// Lists the servers that hold a copy of the stream, starting with the leader. The list is empty outside a
    /// cluster.
    pub(crate) fn replicas(&self) -> Result<Vec<Replica>> {
        Ok(Replica::list(&self.state(&json!({}), POLL_TIMEOUT)?.1["cluster"]))
    }

    /// Lists the first sequence of each stored extent, a run of log messages that share a subject.
    pub(crate) fn extents(&self) -> Result<Vec<u64>> {
        let filter = self.options.subject(subject::LOGS);
        let mut subjects = Vec::new();
        loop {
            let request = json!({ "subjects_filter": filter, "offset": subjects.len() });
            let page = self.state(&request, TRANSFER_TIMEOUT)?.0.subjects;
            if page.is_empty() {
                break;
            }
            subjects.extend(page.into_keys());
        }
        Ok(subjects.iter().filter_map(|subject| subject.rsplit('.').next()?.parse().ok()).collect())
    }

    /// Returns the leader's state of the stream, and its whole reply.
    fn state(&self, request: &Value, wait: Duration) -> Result<(StreamState, Value)> {
        let known_tail = self.known_tail();
        let written = self.quota.written();
        let loss = match self.call("STREAM.INFO", request, wait) {
            Err(error) if error.err_code == STREAM_NOT_FOUND => "the stream no longer exists".to_owned(),
            Err(error) => return Err(self.unavailable(error.description)),
            // While there is no leader, a replica answers instead, and its state may be stale.
            Ok(info)
                if info["cluster"].is_object()
                    && info["cluster"]["leader"].as_str().is_none_or(str::is_empty) =>
            {
                self.connection.switch_server();
                return Err(self.unavailable("the stream has no leader"));
            }
            Ok(info) => {
                let state =
                    StreamState::deserialize(&info["state"]).map_err(|error| self.unavailable(error))?;
                if state.last_seq >= known_tail {
                    self.known_tail.fetch_max(state.last_seq, Ordering::Relaxed);
                    self.quota.record_stream(&info, written);
                    *lock(&self.suspected_loss) = None;
                    return Ok((state, info));
                }
                // If the copy has a new claim, do not wait: its owner would soon reach the known length.
                if let Err(error @ StoreError::Corrupt { .. }) = self.ask_leader(Query::Last(subject::CLAIM))
                {
                    return Err(error);
                }
                format!("the stream ends at message {}, but message {known_tail} was stored", state.last_seq)
            }
        };
        Err(if self.is_loss_persistent() { self.corrupt(loss) } else { self.unavailable(loss) })
    }

    /// Records a report of missing data, and returns whether such reports have lasted for half the timeout. A
    /// deposed leader or a recovering server can send them briefly.
    fn is_loss_persistent(&self) -> bool {
        let mut suspected = lock(&self.suspected_loss);
        let now = Instant::now();
        let grace = self.options.timeout / 2;
        let first = suspected.filter(|(_, last)| now - *last < grace).map_or(now, |(first, _)| first);
        *suspected = Some((first, now));
        now - first >= grace
    }

    /// Reads a message from the leader, or from another replica if the leader lacks it.
    pub(crate) fn get(&self, sequence: u64) -> Result<Option<Message>> {
        Ok(self.find(Query::At(sequence), &|_| true)?.message)
    }

    /// Returns the header of the last message of a stream that has reached `tail`.
    pub(crate) fn last_header(&self, tail: u64) -> Result<Header> {
        let found = self.find(Query::Newest, &|message| message.header.sequence >= tail)?;
        match &found.message {
            Some(message) if message.header.sequence >= tail => Ok(message.header),
            _ if self.tail(POLL_TIMEOUT)? != tail => {
                Err(self.unavailable("the last message was replaced while it was read"))
            }
            _ => {
                found.check_complete(self)?;
                Err(self.corrupt(format_args!("message {tail}, the last one, was deleted")))
            }
        }
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, message: &Message) -> Result<T> {
        serde_json::from_slice(&message.body)
            .map_err(|error| self.corrupt(format_args!("message {}: {error}", message.header.sequence)))
    }

    /// Reads up to `count` messages that match `filter` from any one replica, starting at `from`. The batch ends
    /// before the first reply that is damaged or follows a lost one, but it skips what that replica lacks.
    pub(crate) fn scan(&self, filter: &str, from: u64, count: usize) -> Vec<Message> {
        let count = count.min(BATCH_MESSAGES_MAX);
        let request = json!({
            "seq": from.max(1),
            "next_by_subj": self.options.subject(filter),
            "batch": count,
            "max_bytes": BATCH_BYTES_MAX,
        });
        let replies = self.connection.request_many(
            self.api_subject("DIRECT.GET"),
            to_json(&request),
            count,
            POLL_TIMEOUT,
        );
        let mut previous = 0;
        let decode = |reply: async_nats::Message| {
            let number = |name| reply.headers.as_ref()?.get(name)?.as_str().parse::<u64>().ok();
            let sequence = number(async_nats::header::NATS_SEQUENCE)?;
            if number(async_nats::header::NATS_LAST_SEQUENCE).unwrap_or(0)
                != std::mem::replace(&mut previous, sequence)
            {
                return None;
            }
            self.decode(sequence, &reply.payload).ok().filter(|message| self.accept(message).is_ok())
        };
        replies.into_iter().map_while(decode).collect()
    }

    /// Returns the leader's answer, which may be that of a damaged replica.
    pub(crate) fn ask_leader(&self, query: Query<'_>) -> Result<Answer> {
        let wait = if let Query::Last(_) = query { POLL_TIMEOUT } else { TRANSFER_TIMEOUT };
        Ok(self.ask_leader_with_time(query, wait)?.0)
    }

    /// Returns how long ago NATS stored the last message of the log, unless a migration wrote it.
    pub(crate) fn last_block_age(&self) -> Result<Option<Duration>> {
        match self.ask_leader_with_time(Query::Last(subject::LOGS), TRANSFER_TIMEOUT)? {
            (Answer::Intact(message), Some(stored_ms)) if !message.header.adopting => {
                Ok(self.time_ms()?.map(|now_ms| Duration::from_millis(now_ms.saturating_sub(stored_ms))))
            }
            _ => Ok(None),
        }
    }

    /// Returns system time minus the leader's time. A slow reply only brings the result closer to zero.
    pub(crate) fn clock_skew_ms(&self) -> Result<i64> {
        let own_ms = || UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        let sent_ms = own_ms();
        let Some(leader_ms) = self.time_ms()?.map(u64::cast_signed) else { return Ok(0) };
        Ok((sent_ms - leader_ms).max(0) + (own_ms() - leader_ms).min(0))
    }

    /// Returns the time on the leader's clock.
    fn time_ms(&self) -> Result<Option<u64>> {
        Ok(parse_time_ms(&self.state(&json!({}), POLL_TIMEOUT)?.1["ts"]))
    }

    /// Returns the leader's answer, and the time at which NATS stored that message.
    fn ask_leader_with_time(&self, query: Query<'_>, wait: Duration) -> Result<(Answer, Option<u64>)> {
        let reply = match self.call("STREAM.MSG.GET", &query.request(&self.options), wait) {
            Ok(reply) => reply,
            Err(error) if error.err_code == MESSAGE_NOT_FOUND => return Ok((Answer::Missing, None)),
            Err(error) => return Err(self.unavailable(error.description)),
        };
        let data = BASE64_STANDARD.decode(reply["message"]["data"].as_str().unwrap_or_default());
        let (Some(sequence), Ok(payload)) = (reply["message"]["seq"].as_u64(), data) else {
            return Err(self.unavailable("invalid reply to a message request"));
        };
        Ok((self.answer(sequence, &payload)?, parse_time_ms(&reply["message"]["time"])))
    }

    /// Verifies the payload that a replica has at `sequence`.
    pub(crate) fn answer(&self, sequence: u64, payload: &[u8]) -> Result<Answer> {
        match self.decode(sequence, payload) {
            Ok(message) => self.accept(&message).map(|()| Answer::Intact(message)),
            Err(error) => Ok(Answer::Damaged(sequence, error)),
        }
    }

    fn decode(&self, sequence: u64, payload: &[u8]) -> Result<Message> {
        Message::decode(sequence, payload).map_err(|error| match error {
            DecodeError::Version(found) => {
                StoreError::Version { path: self.path(), found, supported: VERSION }
            }
            DecodeError::Corrupt(detail) => self.corrupt(format_args!("message {sequence}: {detail}")),
        })
    }

    /// Checks that an intact message belongs to this log, and notes its epoch.
    fn accept(&self, message: &Message) -> Result<()> {
        let header = &message.header;
        if let LogStatus::Ready(generation) = header.status()
            && generation != *self.generation.get_or_init(|| generation)
        {
            return Err(self.corrupt(format_args!(
                "message {} belongs to another log: the stream was replaced",
                header.sequence
            )));
        }
        self.check_history(message)?;
        self.known_epoch.fetch_max(header.epoch.0, Ordering::Relaxed);
        Ok(())
    }

    /// Fails if a stored message contradicts those that this store has read or written.
    pub(crate) fn check_history(&self, message: &Message) -> Result<()> {
        if !self.options.is_fencing() || lock(&self.history).accept(message) {
            return Ok(());
        }
        Err(self.corrupt(format_args!(
            "message {} contradicts what was stored before: the stream was replaced by an older copy",
            message.header.sequence
        )))
    }

    /// Deletes the messages below `before` that match `filter`. Purges are not fenced, so the caller must
    /// ensure that no later owner needs these messages.
    pub(crate) fn purge(&self, filter: &str, before: u64) -> Result<()> {
        // There is nothing to delete, and NATS would treat a bound of 0 or 1 as "purge everything".
        if before <= 1 {
            return Ok(());
        }
        let request = json!({ "filter": self.options.subject(filter), "seq": before });
        self.call("STREAM.PURGE", &request, TRANSFER_TIMEOUT)
            .map_err(|error| self.unavailable(error.description))?;
        // Refreshes the size of the stream.
        let _ = self.tail(POLL_TIMEOUT);
        Ok(())
    }
}

/// Converts an RFC 3339 timestamp to milliseconds since the Unix epoch.
fn parse_time_ms(time: &Value) -> Option<u64> {
    time.as_str()?.parse::<jiff::Timestamp>().ok()?.as_millisecond().try_into().ok()
}

/// Parses a reply of the JetStream API. A missing or invalid reply has the error code 0.
pub(crate) fn parse_reply(reply: Reply) -> Result<Value, ApiError> {
    let transport = |description| ApiError { err_code: 0, description };
    let value: Value = serde_json::from_slice(&reply.map_err(transport)?.payload)
        .map_err(|error| transport(format!("invalid reply: {error}")))?;
    match value.get("error") {
        Some(error) => Err(ApiError::deserialize(error).unwrap_or_default()),
        None => Ok(value),
    }
}
