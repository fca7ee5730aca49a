//! What a deployment has in NATS besides its logs: the stream `FG_<name>_shards`, whose only message records
//! the shards that have existed, and a survey of the shards' streams to compare that record with.

use std::sync::mpsc;

use async_nats::{HeaderMap, Request, header};
use base64::prelude::{BASE64_STANDARD, Engine};
use framegate_storage::{Generation, StoreError};
use serde_json::{Value, json};

use crate::format::{ClaimBody, Message, subject, to_json};
use crate::options::Options;
use crate::replicas::Query;
use crate::stream::{ApiError, POLL_TIMEOUT, STREAM_NOT_FOUND, Stream, TRANSFER_TIMEOUT};
use crate::{Result, provision};

/// The size that the record's stream reserves. Some accounts require a limit.
const RECORD_STREAM_BYTES_MAX: u64 = 64 << 10;

const MESSAGE_NOT_FOUND: u32 = 10037;
const WRONG_LAST_SEQUENCE: [u32; 2] = [10071, 10164];
/// The account (10002) or the servers (10023, 10047) have no space, or the stream cannot store the message
/// (10077).
const NO_SPACE: [u32; 4] = [10002, 10023, 10047, 10077];

/// What the stream of a shard holds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamContent {
    /// The stream does not exist.
    Missing,
    /// The stream has never held a message.
    Unused,
    /// The log was purged.
    Purged {
        /// The number of messages that are left, or that an owner has written since.
        messages: u64,
    },
    /// The stream has been claimed.
    Log {
        /// `None` if the message that names it cannot be read. Opening the store reports the cause.
        generation: Option<Generation>,
        /// The [digest](Options::config_digest) of the newest claim.
        config_digest: String,
    },
}

/// A connection to the streams of one deployment. All methods block, and retry for [`Options::timeout`].
pub struct Catalog {
    /// Provides the connection and the options. The shard that it names is irrelevant.
    stream: Stream,
}

impl Catalog {
    /// Connects to NATS without creating anything.
    ///
    /// # Errors
    /// See [`JetStreamStore::open`](crate::JetStreamStore::open).
    pub fn connect(options: Options) -> Result<Self> {
        let stream = Stream::connect(options)?;
        provision::check_server(&stream)?;
        Ok(Self { stream })
    }

    /// Returns the name of the stream that holds the record.
    #[must_use]
    pub fn record_name(&self) -> String {
        format!("FG_{}_shards", self.stream.options.name)
    }

    fn record_subject(&self) -> String {
        format!("fg.{}.shards", self.stream.options.name)
    }

    /// Returns what the stream of `shard` holds.
    ///
    /// # Errors
    /// `Unavailable` if NATS gives no authoritative answer, and `Misconfigured` if it refuses the request.
    pub fn content(&self, shard: u8) -> Result<StreamContent> {
        let options = Options { shard, ..self.stream.options.clone() };
        let name = options.stream_name();
        let claims = options.subject(subject::CLAIM);
        let read = |request: Value| -> Result<Option<Message>> {
            let found = self.get(&name, &request)?;
            Ok(found.and_then(|(sequence, payload)| Message::decode(sequence, &payload).ok()))
        };
        self.stream.retry().run(|| {
            let Some(state) = self.state(&name, &claims)? else { return Ok(StreamContent::Missing) };
            let [first, last, messages] =
                ["first_seq", "last_seq", "messages"].map(|key| state[key].as_u64().unwrap_or(0));
            if last == 0 {
                return Ok(StreamContent::Unused);
            }
            let mut claim = read(json!({ "last_by_subj": claims }))?;
            if claim.is_none() && options.replicas > 1 {
                // A damaged leader looks the same as a purged stream.
                claim = claim_of_any_replica(&options)?;
            }
            if claim.is_none() && messages == 0 {
                return Ok(StreamContent::Purged { messages });
            }
            if let Some(Message { header, body }) = claim {
                // A claim may have followed the purge. A log with records has its first block or a snapshot.
                let first_block = json!({ "seq": 1, "next_by_subj": options.subject(subject::LOGS) });
                if header.next.0 > 1
                    && !header.adopting
                    && !read(first_block)?.as_ref().is_some_and(starts_log)
                    && read(json!({ "last_by_subj": options.subject(subject::SNAPSHOT) }))?.is_none()
                    && every_replica_lacks_start(&options)?
                {
                    return Ok(StreamContent::Purged { messages });
                }
                let claim = serde_json::from_slice::<ClaimBody>(&body);
                let config_digest = claim.map(|claim| claim.config_digest).unwrap_or_default();
                return Ok(StreamContent::Log { generation: Some(header.generation), config_digest });
            }
            // An epoch is the sequence of a claim, and only a purge removes the newest claim.
            Ok(match read(json!({ "seq": first }))?.map(|message| message.header) {
                Some(header) if header.epoch.0 < first => StreamContent::Purged { messages },
                header => StreamContent::Log {
                    generation: header.map(|header| header.generation),
                    config_digest: String::new(),
                },
            })
        })
    }

    /// Returns the revision of the record, and its content if there is any.
    ///
    /// # Errors
    /// As for [`content`](Self::content).
    pub fn read_record(&self) -> Result<(u64, Option<Vec<u8>>)> {
        let name = self.record_name();
        let subject = self.record_subject();
        self.stream.retry().run(|| {
            let Some(state) = self.state(&name, &subject)? else { return Ok((0, None)) };
            let found = self.get(&name, &json!({ "last_by_subj": subject }))?;
            let last = state["last_seq"].as_u64().unwrap_or(0);
            Ok(found.map_or((last, None), |(sequence, content)| (sequence, Some(content))))
        })
    }

    /// Replaces the record, and creates its stream if necessary. Returns `false` if the record no longer has
    /// `revision`.
    ///
    /// # Errors
    /// As for [`content`](Self::content). `Misconfigured` also if NATS has no room for the record.
    pub fn write_record(&self, revision: u64, content: &[u8]) -> Result<bool> {
        let name = self.record_name();
        let subject = self.record_subject();
        let failed = |action: &str, error: &ApiError| {
            let detail = format!("cannot {action} stream {name}: {}", error.description);
            // A cluster reports a lack of space as a failure to place the stream.
            if NO_SPACE.contains(&error.err_code) || error.description.contains("insufficient storage") {
                return StoreError::Misconfigured { detail };
            }
            provision::classify_detail(&self.stream, detail, error)
        };
        let config = json!({
            "name": name,
            "subjects": [subject],
            "num_replicas": self.stream.options.replicas,
            "storage": "file",
            "max_msgs_per_subject": 1,
            "max_bytes": RECORD_STREAM_BYTES_MAX,
        });
        self.stream.retry().run(|| {
            if self.state(&name, &subject)?.is_none() {
                let create = format!("$JS.API.STREAM.CREATE.{name}");
                let reply = self.stream.connection.request(create, to_json(&config), TRANSFER_TIMEOUT);
                self.stream.parse_or_switch(reply).map_err(|error| failed("create", &error))?;
            }
            let mut headers = HeaderMap::new();
            headers.insert(header::NATS_EXPECTED_LAST_SEQUENCE, revision.to_string());
            let request = Request::new().headers(headers).payload(content.to_vec().into());
            let (sender, replies) = mpsc::channel();
            self.stream.connection.send(subject.clone(), request, TRANSFER_TIMEOUT, sender);
            match self.stream.parse_or_switch(replies.recv().unwrap_or_else(|error| Err(error.to_string()))) {
                Ok(_) => Ok(true),
                Err(error) if WRONG_LAST_SEQUENCE.contains(&error.err_code) => Ok(false),
                Err(error) => Err(failed("write to", &error)),
            }
        })
    }

    /// Returns the state of the stream `name`, which stores `subject`, according to its leader.
    fn state(&self, name: &str, subject: &str) -> Result<Option<Value>> {
        let unavailable = |cause| {
            self.stream.connection.switch_server();
            self.stream.connection.unavailable(format_args!("stream {name} {cause}"))
        };
        match self.call(format!("$JS.API.STREAM.INFO.{name}"), &json!({})) {
            Ok(info)
                if info["cluster"].is_object()
                    && info["cluster"]["leader"].as_str().is_none_or(str::is_empty) =>
            {
                Err(unavailable("has no leader"))
            }
            Ok(mut info) => Ok(Some(info["state"].take())),
            // A server that is still recovering a stream does not find it either. The list of streams comes
            // from the cluster's metadata instead.
            Err(error) if error.err_code == STREAM_NOT_FOUND => {
                let list = self.call("$JS.API.STREAM.NAMES".to_owned(), &json!({ "subject": subject }));
                let list = list.map_err(|error| self.read_error(name, &error))?;
                if list["streams"].as_array().is_some_and(|names| names.contains(&json!(name))) {
                    return Err(unavailable("is not available yet"));
                }
                Ok(None)
            }
            Err(error) => Err(self.read_error(name, &error)),
        }
    }

    /// Reads the sequence and payload of a message from the leader.
    fn get(&self, name: &str, request: &Value) -> Result<Option<(u64, Vec<u8>)>> {
        let reply = match self.call(format!("$JS.API.STREAM.MSG.GET.{name}"), request) {
            Ok(reply) => reply,
            Err(error) if error.err_code == MESSAGE_NOT_FOUND => return Ok(None),
            Err(error) => return Err(self.read_error(name, &error)),
        };
        let payload = BASE64_STANDARD.decode(reply["message"]["data"].as_str().unwrap_or_default());
        let message = reply["message"]["seq"].as_u64().zip(payload.ok());
        message
            .map(Some)
            .ok_or_else(|| self.stream.connection.unavailable("invalid reply to a message request"))
    }

    fn call(&self, subject: String, request: &Value) -> Result<Value, ApiError> {
        self.stream.parse_or_switch(self.stream.connection.request(subject, to_json(request), POLL_TIMEOUT))
    }

    fn read_error(&self, name: &str, error: &ApiError) -> StoreError {
        provision::classify_detail(
            &self.stream,
            format!("cannot open stream {name}: {}", error.description),
            error,
        )
    }
}

/// Returns whether a log message begins with the block of LSN 1.
fn starts_log(message: &Message) -> bool {
    message.header.continued == 0 && message.body.get(8..16) == Some(&1_u64.to_le_bytes()[..])
}

/// Returns whether no replica has the first block or a snapshot, so that the log cannot be replayed.
fn every_replica_lacks_start(options: &Options) -> Result<bool> {
    let stream = Stream::connect(options.clone())?;
    let lacks = |query: Query<'_>, is_start: fn(&Message) -> bool| -> Result<bool> {
        let found = stream.find(query, &is_start)?;
        if found.message.as_ref().is_some_and(is_start) {
            return Ok(false);
        }
        found.check_complete(&stream).map(|()| true)
    };
    // In this order, because an owner removes the first block only after it has written a snapshot.
    let result = match lacks(Query::Next(subject::LOGS, 1), starts_log) {
        Ok(true) => lacks(Query::Last(subject::SNAPSHOT), |_| true),
        other => other,
    };
    match result {
        // Opening the store reports the cause.
        Err(StoreError::Corrupt { .. } | StoreError::Version { .. }) => Ok(false),
        result => result,
    }
}

/// Asks every replica of a shard's stream for its claim.
fn claim_of_any_replica(options: &Options) -> Result<Option<Message>> {
    let stream = Stream::connect(options.clone())?;
    let found = match stream.find(Query::Last(subject::CLAIM), &|_| true) {
        // Opening the store reports the cause.
        Err(StoreError::Corrupt { .. } | StoreError::Version { .. }) => return Ok(None),
        result => result?,
    };
    if found.message.is_none() {
        found.check_complete(&stream)?;
    }
    Ok(found.message)
}
