//! Stores one message at an exact sequence, and resolves writes whose outcome is unknown.

use std::sync::mpsc;
use std::time::Duration;

use async_nats::{HeaderMap, Request};
use bytes::Bytes;
use framegate_storage::{Resource, StoreError};

use crate::connection::Reply;
use crate::format::{Header, subject};
use crate::stream::{ApiError, POLL_TIMEOUT, Stream, parse_reply};
use crate::{Result, claim};

const RESEND_DELAY_MIN: Duration = Duration::from_millis(500);
const RESEND_DELAY_MAX: Duration = Duration::from_secs(2);

/// JetStream error codes for a stream that does not end at the expected sequence.
const CONFLICT_ERRORS: [u32; 2] = [10071, 10164];
/// JetStream error codes for a limit of the account or server that has been reached.
const RESOURCE_ERRORS: [u32; 3] = [10002, 10023, 10047];
/// The JetStream error code for both a limit of the stream and an I/O error.
const STORE_FAILED: u32 = 10077;

/// One conditional write. Its copies are identical and expect the same sequence, so at most one of them is
/// stored, through whichever server and however late they arrive.
pub(crate) struct Publish<'a> {
    stream: &'a Stream,
    suffix: &'a str,
    header: Header,
    payload: Bytes,
    resend_delay: Duration,
    /// Whether the write states its expected sequence. Cleared only if fencing is disabled and another writer
    /// has taken that sequence.
    is_conditional: bool,
    /// The channel for acknowledgements. All attempts share it, so that a slow acknowledgement still counts.
    replies: (mpsc::Sender<Reply>, mpsc::Receiver<Reply>),
}

impl<'a> Publish<'a> {
    pub(crate) fn new(stream: &'a Stream, suffix: &'a str, header: Header, body: &[Bytes]) -> Self {
        let payload = header.encode(body);
        Self {
            stream,
            suffix,
            header,
            payload,
            resend_delay: RESEND_DELAY_MIN,
            is_conditional: true,
            replies: mpsc::channel(),
        }
    }

    /// Sends the message, through each server in turn while there is no reply. `Unavailable` and `Full` call for another attempt.
    pub(crate) fn attempt(&mut self) -> Result<()> {
        let stream = self.stream;
        let Some(reply) = self.send() else {
            // After an election, the write must be repeated before a standby sees the lease expire.
            let limit = (stream.options.lease / 2).clamp(RESEND_DELAY_MIN, RESEND_DELAY_MAX);
            self.resend_delay = limit.min(self.resend_delay * 2);
            return Err(stream.unavailable("a write was not acknowledged"));
        };
        match parse_reply(reply) {
            Ok(ack) if ack["seq"] == self.header.sequence || !self.is_conditional => {}
            Ok(ack) => {
                return Err(stream.corrupt(format_args!(
                    "unexpected acknowledgement of message {}: {ack}",
                    self.header.sequence
                )));
            }
            Err(error) if !self.is_conditional => return Err(stream.unavailable(error.description)),
            Err(error) => self.resolve(&error)?,
        }
        // A rollup message replaces the previous one on its subject, so the stream does not grow.
        if !self.is_rollup() {
            stream.quota.record_write(self.payload.len());
        }
        stream.record_write(&self.header);
        Ok(())
    }

    fn is_rollup(&self) -> bool {
        matches!(self.suffix, subject::CLAIM | subject::HEARTBEAT)
    }

    fn send(&self) -> Option<Reply> {
        let Stream { connection, options, .. } = self.stream;
        let mut headers = HeaderMap::new();
        if self.is_conditional {
            headers.insert("Nats-Expected-Last-Sequence", (self.header.sequence - 1).to_string());
        }
        if self.is_rollup() {
            headers.insert("Nats-Rollup", "sub");
        }
        let request = || Request::new().headers(headers.clone()).payload(self.payload.clone());
        let timeouts = (self.resend_delay, options.timeout);
        connection.send_until_answered(&options.subject(self.suffix), &request, timeouts, &self.replies)
    }

    /// Finds out why an attempt was rejected. Succeeds if an earlier attempt was already stored.
    fn resolve(&mut self, error: &ApiError) -> Result<()> {
        let stream = self.stream;
        let sequence = self.header.sequence;
        let is_full = RESOURCE_ERRORS.contains(&error.err_code)
            || (error.err_code == STORE_FAILED
                && ["maximum", "no space"].iter().any(|text| error.description.contains(text)));
        let has_leader = is_full || CONFLICT_ERRORS.contains(&error.err_code);
        match stream.tail(if has_leader { POLL_TIMEOUT } else { RESEND_DELAY_MIN }) {
            Ok(tail) if tail >= sequence => {}
            // A leader steps down when its server is full, so it may not answer again.
            Ok(_) | Err(StoreError::Unavailable { .. }) if is_full => {
                return Err(StoreError::Full { what: Resource::Disk });
            }
            Ok(_) => return Err(stream.unavailable(&error.description)),
            Err(error) => return Err(error),
        }
        let overwrites = !stream.options.is_fencing() && self.suffix != subject::CLAIM;
        let stored = match stream.get(sequence) {
            // An unfenced write is stored at a sequence that its header does not name.
            Err(StoreError::Corrupt { .. }) if overwrites => None,
            result => result?,
        };
        if stored.is_some_and(|stored| stored.header.encode(&[stored.body]) == self.payload) {
            return Ok(());
        }
        if overwrites {
            self.is_conditional = false;
            return Err(stream.unavailable("another writer took the sequence"));
        }
        let current = claim::newest(stream)?.map_or_else(|| stream.known_epoch(), |(header, _)| header.epoch);
        if self.suffix == subject::CLAIM || current > self.header.epoch {
            return Err(StoreError::Fenced { current });
        }
        Err(stream.unavailable(format_args!("message {sequence} is neither this owner's nor a claim")))
    }
}
