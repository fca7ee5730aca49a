//! The size of the stream, the number of its healthy replicas, and the limits that the stream and its account put on it.
//!
//! The limits of a server are only visible to the system account, so they are not known here.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use async_nats::Request;
use serde_json::Value;

use crate::connection::{Connection, Reply};
use crate::link::ACCOUNT_INFO;
use crate::lock;
use crate::replicas::Replica;
use crate::stream::{POLL_TIMEOUT, Stream, parse_reply};

/// What NATS stores with a message besides its payload, rounded up: the subject, headers and framing.
pub(crate) const MESSAGE_OVERHEAD_BYTES: u64 = 128;
/// Space is freed by the extent, so a quota must hold many of them.
const EXTENTS_PER_QUOTA: u64 = 32;
const EXTENT_BYTES_MIN: u64 = 4096;
/// How often the limits are read while the stream grows, and while it does not.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// NATS logs every request that lacks permission.
const DENIED_INTERVAL: Duration = Duration::from_secs(600);

/// A request that is repeated without ever waiting for its reply.
#[derive(Default)]
struct Poll {
    sent_at: Option<Instant>,
    /// The bytes that had been written when the request was sent.
    written: u64,
    reply: Option<mpsc::Receiver<Reply>>,
}

impl Poll {
    /// Returns the successful reply to the last request, once.
    fn take_reply(&mut self) -> Option<Value> {
        let reply = self.reply.as_ref()?.try_recv();
        self.reply.take_if(|_| !matches!(reply, Err(mpsc::TryRecvError::Empty)));
        parse_reply(reply.ok()?).ok()
    }

    fn send_if_due(&mut self, connection: &Connection, subject: String, interval: Duration, written: u64) {
        if self.reply.is_none() && self.sent_at.is_none_or(|at| at.elapsed() >= interval) {
            let (sender, receiver) = mpsc::channel();
            connection.send(subject, Request::new(), POLL_TIMEOUT, sender);
            *self = Self { sent_at: Some(Instant::now()), written, reply: Some(receiver) };
        }
    }
}

#[derive(Default)]
struct Polls {
    stream: Poll,
    account: Poll,
    is_account_denied: bool,
    has_warned: bool,
}

#[derive(Default)]
struct Figures {
    /// The size that NATS reported, and the bytes that had been written when it was asked.
    reported: (u64, u64),
    /// The sizes to which the stream's own limits, and the account's limit, let the stream grow.
    stream_capacity: Option<u64>,
    account_capacity: Option<u64>,
    /// The size of the last snapshot.
    snapshot_bytes: u64,
    healthy_replicas: Option<usize>,
}

#[derive(Default)]
pub(crate) struct Quota {
    /// All bytes that this store has added to the stream.
    written: AtomicU64,
    figures: Mutex<Figures>,
    polls: Mutex<Polls>,
}

impl Quota {
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    pub(crate) fn record_write(&self, payload_bytes: usize) {
        self.written.fetch_add(payload_bytes as u64 + MESSAGE_OVERHEAD_BYTES, Ordering::Relaxed);
    }

    pub(crate) fn record_snapshot(&self, bytes: u64) {
        lock(&self.figures).snapshot_bytes = bytes;
    }

    /// Applies the stream's information, which was requested when `written` bytes had been written.
    pub(crate) fn record_stream(&self, info: &Value, written: u64) {
        let config = &info["config"];
        let state = &info["state"];
        let Some(bytes) = state["bytes"].as_u64() else { return };
        let limit = |key: &str| config[key].as_u64().filter(|limit| *limit > 0);
        // Further messages are assumed to have the average size.
        let average = (bytes / state["messages"].as_u64().unwrap_or(0).max(1)).max(MESSAGE_OVERHEAD_BYTES);
        let by_count = limit("max_msgs").map(|count| count.saturating_mul(average));
        let mut figures = lock(&self.figures);
        figures.healthy_replicas = Some(Replica::count_healthy(&info["cluster"]));
        if written >= figures.reported.1 {
            figures.reported = (bytes, written);
            figures.stream_capacity = limit("max_bytes").into_iter().chain(by_count).min();
        }
    }

    /// Returns the size of one replica of the stream.
    pub(crate) fn bytes(&self) -> u64 {
        let (bytes, written) = lock(&self.figures).reported;
        bytes + self.written().saturating_sub(written)
    }

    pub(crate) fn healthy_replicas(&self) -> Option<usize> {
        lock(&self.figures).healthy_replicas
    }

    pub(crate) fn capacity_bytes(&self) -> Option<u64> {
        let figures = lock(&self.figures);
        figures.stream_capacity.into_iter().chain(figures.account_capacity).min()
    }

    /// Returns the free space, less the room for a snapshot, which has to be written before any space is freed.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let snapshot_bytes = lock(&self.figures).snapshot_bytes;
        Some(self.capacity_bytes()?.saturating_sub(self.bytes() + snapshot_bytes))
    }

    pub(crate) fn extent_bytes_max(&self) -> u64 {
        self.capacity_bytes().map_or(u64::MAX, |bytes| (bytes / EXTENTS_PER_QUOTA).max(EXTENT_BYTES_MIN))
    }

    /// Applies the replies that have arrived, and sends the requests that are due. Does not block.
    pub(crate) fn refresh(&self, stream: &Stream) {
        let Stream { connection, options, .. } = stream;
        let polls = &mut *lock(&self.polls);
        let written = self.written();
        // Without a leader, any replica answers, and its size may be stale.
        let has_leader = |info: &Value| info["cluster"].is_null() || info["cluster"]["leader"].is_string();
        if let Some(info) = polls.stream.take_reply().filter(has_leader) {
            self.record_stream(&info, polls.stream.written);
        }
        if let Some(info) = polls.account.take_reply() {
            let capacity = account_capacity(&info, options.replicas as u64, self.bytes());
            lock(&self.figures).account_capacity = capacity;
            polls.is_account_denied = false;
        }
        if connection.take_account_info_denial() {
            lock(&self.figures).account_capacity = None;
            polls.is_account_denied = true;
            if !std::mem::replace(&mut polls.has_warned, true) {
                tracing::warn!(
                    stream = options.stream_name(),
                    "the NATS user may not publish to {ACCOUNT_INFO}, so publishers are not blocked before the \
                     account's storage is full"
                );
            }
        }
        let interval = |poll: &Poll| if poll.written == written { IDLE_INTERVAL } else { BUSY_INTERVAL };
        let stream_interval = interval(&polls.stream);
        let account_interval =
            if polls.is_account_denied { DENIED_INTERVAL } else { interval(&polls.account) };
        polls.stream.send_if_due(connection, stream.api_subject("STREAM.INFO"), stream_interval, written);
        polls.account.send_if_due(connection, ACCOUNT_INFO.to_owned(), account_interval, written);
    }
}

/// Returns the size to which a stream of `own_bytes` can grow beside the account's other streams.
fn account_capacity(info: &Value, replicas: u64, own_bytes: u64) -> Option<u64> {
    // Usage counts every replica. So does the limit, unless the account has one for each number of replicas.
    let (tier, factor) = match &info["tiers"][format!("R{replicas}")] {
        Value::Null => (info, 1),
        tier => (tier, replicas),
    };
    let limit = tier["limits"]["max_storage"].as_u64().filter(|limit| *limit > 0)?.saturating_mul(factor);
    let others = tier["storage"].as_u64()?.saturating_sub(own_bytes * replicas);
    Some(limit.saturating_sub(others) / replicas)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_account_s_limit_is_shared_by_replicas_and_streams() {
        let account = |limit: i64| json!({ "storage": 900, "limits": { "max_storage": limit } });
        assert_eq!(account_capacity(&account(3000), 3, 100), Some(800));
        assert_eq!(account_capacity(&account(-1), 3, 100), None);
        let tiered =
            json!({ "storage": 5000, "limits": { "max_storage": 0 }, "tiers": { "R3": account(3000) } });
        assert_eq!(account_capacity(&tiered, 3, 100), Some(2800));
    }
}
