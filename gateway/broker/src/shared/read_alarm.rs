//! The alarm for stored bodies that cannot be read.
//!
//! An unreadable message is kept, and its queue, group or subscription pauses there and retries.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard};

use crate::lock::LockExt as _;
use crate::types::ids::{QueueId, TopicId};
use crate::types::kv::ScopedKey;

/// The queue, consumer group or topic that a body was read for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum BodySource {
    Queue(QueueId),
    /// A browse or job query. Unlike `Queue`, it does not mean that delivery has reached the message.
    Browse(QueueId),
    Topic(TopicId),
}

/// Tracks read failures of the shard and its reader threads.
#[derive(Default)]
pub(crate) struct ReadAlarm {
    /// The sequence number or offset of each source's first failure.
    failures: Mutex<HashMap<BodySource, u64>>,
    /// The unreadable entries of the key-value store.
    keys: Mutex<HashSet<ScopedKey>>,
}

impl ReadAlarm {
    fn failures(&self) -> MutexGuard<'_, HashMap<BodySource, u64>> {
        self.failures.locked()
    }

    fn keys(&self) -> MutexGuard<'_, HashSet<ScopedKey>> {
        self.keys.locked()
    }

    /// Returns the number of queues, groups, topics and plugin keys with an unreadable body.
    pub(crate) fn count(&self) -> usize {
        let failures = self.failures();
        let is_duplicate = |source: &BodySource| match source {
            BodySource::Browse(id) => failures.contains_key(&BodySource::Queue(*id)),
            _ => false,
        };
        failures.keys().filter(|source| !is_duplicate(source)).count() + self.keys().len()
    }

    pub(crate) fn is_raised(&self, source: BodySource) -> bool {
        self.failures().contains_key(&source)
    }

    /// Raises the alarm for the message with this sequence number or offset. Logs once per source, however
    /// often the read is retried.
    pub(crate) fn raise(&self, source: BodySource, number: u64, vhost: &str, name: &str, error: &str) {
        self.failures().entry(source).or_insert_with(|| {
            let effect = match source {
                BodySource::Browse(_) => "it is omitted from listings",
                BodySource::Queue(_) | BodySource::Topic(_) => "delivery is paused",
            };
            tracing::error!(
                vhost,
                name,
                number,
                error,
                "a stored message cannot be read; {effect}: \
                 restore the file, or stop and run `framegate repair`"
            );
            number
        });
    }

    /// Clears the alarm if this message raised it.
    pub(crate) fn clear(&self, source: BodySource, number: u64) {
        let mut failures = self.failures();
        let mut clear = |source| {
            if failures.get(&source) == Some(&number) {
                failures.remove(&source);
                tracing::info!(?source, number, "a stored message is readable again");
            }
        };
        clear(source);
        if let BodySource::Queue(id) = source {
            clear(BodySource::Browse(id));
        }
    }

    /// Returns whether [`Self::clear`] has anything to clear, so that a batch of reads can skip its lock.
    pub(crate) fn has_unreadable_messages(&self) -> bool {
        !self.failures().is_empty()
    }

    /// Raises the alarm for an entry of the key-value store. Logs once per key.
    pub(crate) fn raise_key(&self, key: &ScopedKey, error: &str) {
        if self.keys().insert(key.clone()) {
            tracing::error!(
                ?key,
                error,
                "a plugin's stored value cannot be read: restore the file, or stop and run `framegate repair`"
            );
        }
    }

    /// Clears the alarm for a key that was read, overwritten or deleted.
    pub(crate) fn clear_key(&self, key: &ScopedKey) {
        self.keys().remove(key);
    }

    /// Clears the alarms of keys for which `exists` returns `false`.
    pub(crate) fn retain_keys(&self, exists: impl Fn(&ScopedKey) -> bool) {
        self.keys().retain(exists);
    }

    /// Clears the alarms of messages for which `exists` returns `false`.
    pub(crate) fn retain(&self, exists: impl Fn(BodySource, u64) -> bool) {
        self.failures().retain(|source, number| exists(*source, *number));
    }
}
