//! Keys and write batches of the plugins' key-value store.
//!
//! A namespace does not store the version of its format. A new format uses a new namespace.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use framegate_frame::{Frame, FrameKind, Limits};

use crate::limits::{KV_KEY_BYTES_MAX, KV_PAGE_BYTES, KV_PAGE_ENTRIES_MAX, SESSION_PAGE_BYTES};
use crate::types::error::BrokerError;
use crate::types::external::ExternalMessage;
use crate::types::name::Name;
use crate::types::request::Request;
use crate::types::session_store::{NAMESPACE_PREFIX, RETAINED_NAMESPACE};

/// A key with its scope. The keys of one namespace sort next to each other.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ScopedKey {
    pub(crate) vhost: Name,
    pub(crate) namespace: Name,
    pub(crate) key: Arc<str>,
}

impl ScopedKey {
    pub(crate) fn is_of_session(&self) -> bool {
        self.namespace.starts_with(NAMESPACE_PREFIX)
    }

    pub(crate) fn is_retained(&self) -> bool {
        self.namespace == RETAINED_NAMESPACE
    }

    /// Returns another key of the same namespace.
    pub(crate) fn sibling(&self, key: impl Into<Arc<str>>) -> Self {
        Self { vhost: self.vhost.clone(), namespace: self.namespace.clone(), key: key.into() }
    }
}

/// The keys that a read selects.
#[derive(Debug)]
pub(crate) enum KeyRange {
    Exact(ScopedKey),
    /// The keys that start with `prefix`. If `after` is set, only those that sort after it.
    Prefix {
        prefix: ScopedKey,
        after: Option<Arc<str>>,
    },
    /// Like `Prefix`, for a session, whose pages are smaller.
    Page {
        prefix: ScopedKey,
        after: Option<Arc<str>>,
        limit: usize,
    },
}

impl KeyRange {
    pub(crate) fn start(&self) -> Bound<ScopedKey> {
        match self {
            Self::Prefix { prefix, after: Some(after) } | Self::Page { prefix, after: Some(after), .. }
                if *after >= prefix.key =>
            {
                Bound::Excluded(ScopedKey { key: Arc::clone(after), ..prefix.clone() })
            }
            Self::Exact(start) | Self::Prefix { prefix: start, .. } | Self::Page { prefix: start, .. } => {
                Bound::Included(start.clone())
            }
        }
    }

    /// Returns whether a page with this many entries and value bytes is complete.
    pub(crate) fn is_page_full(&self, entries: usize, bytes: usize) -> bool {
        match self {
            Self::Page { limit, .. } => entries >= *limit || bytes >= SESSION_PAGE_BYTES,
            Self::Exact(_) | Self::Prefix { .. } => entries >= KV_PAGE_ENTRIES_MAX || bytes >= KV_PAGE_BYTES,
        }
    }

    /// Whether a key at or after [`start`](Self::start) is still in the range.
    pub(crate) fn extends_to(&self, key: &ScopedKey) -> bool {
        match self {
            Self::Exact(exact) => key == exact,
            Self::Prefix { prefix, .. } | Self::Page { prefix, .. } => {
                key.vhost == prefix.vhost
                    && key.namespace == prefix.namespace
                    && key.key.starts_with(&*prefix.key)
            }
        }
    }
}

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvEntry {
    /// The key within its namespace.
    pub key: Arc<str>,
    /// The stored value.
    pub value: Bytes,
}

impl KvEntry {
    /// Creates an entry, for example for a scripted reply in a test.
    pub fn new(key: &str, value: impl Into<Bytes>) -> Self {
        Self { key: key.into(), value: value.into() }
    }
}

/// A put, or a delete if `value` is `None`.
#[derive(Debug, Clone)]
pub(crate) struct KvWrite {
    pub(crate) key: ScopedKey,
    /// Values are wrapped in frames so that the log stores, verifies and compacts them like message bodies.
    pub(crate) value: Option<Frame>,
}

/// Writes to the key-value store, publishes and settlements that take effect together or not at all.
///
/// Create one with [`KvStore::batch`](crate::KvStore::batch). An oversized key or value fails the whole
/// batch when it is committed.
#[derive(Debug, Clone)]
#[must_use = "a batch does nothing until it is committed"]
pub struct WriteBatch {
    vhost: Name,
    namespace: Name,
    writes: Vec<Result<KvWrite, BrokerError>>,
    requests: Vec<Request>,
    /// Messages read from a topic engine.
    external: Vec<ExternalMessage>,
}

impl WriteBatch {
    pub(crate) fn new(vhost: Name, namespace: Name) -> Self {
        Self { vhost, namespace, writes: Vec::new(), requests: Vec::new(), external: Vec::new() }
    }

    /// Sets the value of a key. A key has at most 64 KiB and a value at most 128 MiB.
    pub fn put(&mut self, key: &str, value: &[u8]) {
        let max = Limits::GATEWAY_DATA_BYTES_CEILING;
        let attributes: [(&str, &str); 0] = [];
        let frame = Frame::build(FrameKind::Event, attributes, value, &Limits::gateway(max))
            .map_err(|_| BrokerError::TooLarge { bytes: value.len() as u64, max: max as u64 });
        self.writes.push(frame.and_then(|frame| self.write(key, Some(frame))));
    }

    /// Deletes a key. Deleting a missing key is not an error.
    pub fn delete(&mut self, key: &str) {
        self.writes.push(self.write(key, None));
    }

    /// Adds the puts and deletes of a batch of another namespace, and nothing else of it.
    pub fn append_writes(&mut self, mut other: Self) {
        self.writes.append(&mut other.writes);
    }

    /// Adds a publish or a settlement, as in [`Request::Atomic`].
    pub fn push(&mut self, request: Request) {
        self.requests.push(request);
    }

    /// Adds a message that was read from an engine. It goes to the local copy of its topic, and persistently
    /// to the queues that are bound to it. The principal needs write permission on the topic.
    pub fn push_external(&mut self, message: ExternalMessage) {
        self.external.push(message);
    }

    /// Returns `true` if nothing has been added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.requests.is_empty() && self.external.is_empty()
    }

    pub(crate) fn into_parts(
        self,
    ) -> (Vec<Result<KvWrite, BrokerError>>, Vec<Request>, Vec<ExternalMessage>) {
        (self.writes, self.requests, self.external)
    }

    /// Checks the key's length and builds a put, or a delete if `value` is `None`.
    fn write(&self, key: &str, value: Option<Frame>) -> Result<KvWrite, BrokerError> {
        if key.len() > KV_KEY_BYTES_MAX {
            let value = key.escape_debug().take(80).collect();
            return Err(BrokerError::Invalid { what: "key", value, reason: "is longer than 64 KiB" });
        }
        let key = ScopedKey { vhost: self.vhost.clone(), namespace: self.namespace.clone(), key: key.into() };
        Ok(KvWrite { key, value })
    }
}
