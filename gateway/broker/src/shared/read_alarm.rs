//! The alarm for stored bodies that cannot be read.
//!
//! An unreadable message is kept, and its queue, group or subscription pauses there and retries.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::types::ids::{QueueId, TopicId};

/// The queue, consumer group or topic that a body was read for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum BodySource {
    Queue(QueueId),
    Topic(TopicId),
}

/// Tracks read failures of the shard and its reader threads.
#[derive(Default)]
pub(crate) struct ReadAlarm {
    /// The sequence number or offset of each source's first failure.
    failures: Mutex<HashMap<BodySource, u64>>,
}

impl ReadAlarm {
    fn failures(&self) -> MutexGuard<'_, HashMap<BodySource, u64>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of sources with an unreadable body.
    pub(crate) fn count(&self) -> usize {
        self.failures().len()
    }

    pub(crate) fn is_raised(&self, source: BodySource) -> bool {
        self.failures().contains_key(&source)
    }

    /// Raises the alarm. Logs once per source, however often the read is retried.
    pub(crate) fn raise(&self, source: BodySource, number: u64, vhost: &str, name: &str, error: &str) {
        self.failures().entry(source).or_insert_with(|| {
            tracing::error!(
                vhost,
                name,
                number,
                error,
                "a stored message cannot be read; delivery is paused: \
                 restore the file, or stop and run `framegate repair`"
            );
            number
        });
    }

    /// Clears the alarm if this message raised it.
    pub(crate) fn clear(&self, source: BodySource, number: u64) {
        let mut failures = self.failures();
        if failures.get(&source) == Some(&number) {
            failures.remove(&source);
            tracing::info!(?source, number, "a stored message is readable again; delivery resumes");
        }
    }

    /// Clears the alarms of messages for which `exists` returns `false`.
    pub(crate) fn retain(&self, exists: impl Fn(BodySource, u64) -> bool) {
        self.failures().retain(|source, number| exists(*source, *number));
    }
}
