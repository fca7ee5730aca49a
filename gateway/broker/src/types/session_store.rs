//! The requests with which a session uses the key-value store and claims names.

use bytes::Bytes;

use crate::types::request::{Publish, Request};
use crate::types::session::{Retain, SessionRequest};

/// The start of the namespaces of sessions. The protocol's name follows.
pub(crate) const NAMESPACE_PREFIX: &str = "framegate.session.";
/// The namespace of retained messages.
pub(crate) const RETAINED_NAMESPACE: &str = "framegate.retained";

/// A session's writes, publishes and settlements that take effect together or not at all.
///
/// A key has at most 1 KiB and a value at most 128 KiB. A batch has at most 1,024 writes, with 4 MiB of keys
/// and values in total. A batch that exceeds a limit fails as a whole when it is committed.
#[derive(Debug, Clone, Default)]
#[must_use = "a batch does nothing until it is committed"]
#[non_exhaustive]
pub struct StoreBatch {
    /// The keys with their new values, in order. `None` deletes the key.
    pub writes: Vec<(String, Option<Bytes>)>,
    /// The publishes and settlements.
    pub requests: Vec<Request>,
    /// The publishes that change a retained message, by their index in `requests`.
    pub retained: Vec<(usize, Retain)>,
}

impl StoreBatch {
    /// Sets the value of a key.
    pub fn put(&mut self, key: &str, value: &[u8]) {
        self.writes.push((key.to_owned(), Some(Bytes::copy_from_slice(value))));
    }

    /// Deletes a key. Deleting a missing key is not an error.
    pub fn delete(&mut self, key: &str) {
        self.writes.push((key.to_owned(), None));
    }

    /// Adds a publish or a settlement, as in [`Request::Atomic`].
    pub fn push(&mut self, request: Request) {
        self.requests.push(request);
    }

    /// Adds a publish to `amq.topic`, together with its effect on the retained message of its key.
    pub fn push_retained(&mut self, publish: Publish, retain: Retain) {
        self.retained.push((self.requests.len(), retain));
        self.push(Request::Publish(publish));
    }

    /// Returns the total size of the keys and values.
    #[must_use]
    pub fn written_bytes(&self) -> usize {
        self.writes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len)).sum()
    }
}

/// Why a connection has lost its claim on a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Eviction {
    /// Another connection has claimed the name.
    TakenOver,
    /// The stored session of that name was deleted.
    Deleted,
}

/// A request for [`Connection::submit_store`](crate::Connection::submit_store).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum StoreRequest {
    /// Commits a batch. The reply is [`Reply::Atomic`](crate::Reply::Atomic).
    Commit(StoreBatch),
    /// Reads a key. The reply is [`Reply::Value`](crate::Reply::Value).
    Get(String),
    /// Reads a page of keys. The reply is [`Reply::Entries`](crate::Reply::Entries).
    Scan {
        /// The start of the keys.
        prefix: String,
        /// The last key of the previous page.
        after: Option<String>,
        /// The maximum number of entries, from 1 to 1,024.
        limit: usize,
    },
    /// Takes a name from the connection that holds it. The reply is [`Reply::Done`](crate::Reply::Done).
    Claim(String),
    /// Opens or changes the connection's stored session.
    Session(SessionRequest),
}
