//! The alarm for stored bodies that cannot be read. Such a message is kept, and its queue, group or
//! subscription waits at it and retries. Only a body that a repair discarded is given up.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use framegate_frame::{Frame, Limits};
use framegate_storage::{BodyRef, BodyStatus, ShardId, ShardStore, StoreError};

use super::Shard;
use super::postponed::PageWanted;
use crate::state::is_group;
use crate::types::ids::{QueueId, TopicId};

/// The outcome of reading a body.
pub(super) enum BodyRead {
    Frame(Frame),
    /// A repair gave it up.
    Discarded,
    /// It may become readable again; the text is the cause.
    Failed(String),
}

impl BodyRead {
    pub(super) fn new(
        fetched: Result<Bytes, StoreError>,
        at: BodyRef,
        store: &dyn ShardStore,
        shard: ShardId,
    ) -> Self {
        let limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);
        let error = match fetched.map(|bytes| Frame::parse(bytes, &limits)) {
            Ok(Ok(frame)) => return Self::Frame(frame),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        match store.body_status(shard, at) {
            BodyStatus::Discarded => Self::Discarded,
            BodyStatus::Missing(cause) => Self::Failed(cause.to_string()),
            _ => Self::Failed(error),
        }
    }
}

/// The queue, consumer group or topic that a body was read for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Source {
    Queue(QueueId),
    Topic(TopicId),
}

/// Shared by the state machine and the reader threads.
#[derive(Default)]
pub(crate) struct ReadAlarm {
    /// The sequence number or offset of each source's first failure.
    failures: Mutex<HashMap<Source, u64>>,
    /// Page requests to retry; at most one per subscription.
    paused: Mutex<Vec<PageWanted>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ReadAlarm {
    /// The number of sources with an unreadable body.
    pub(crate) fn count(&self) -> usize {
        lock(&self.failures).len()
    }

    pub(super) fn is_raised(&self, source: Source) -> bool {
        lock(&self.failures).contains_key(&source)
    }

    /// Raises the alarm. Logs once per source, however often the read is retried.
    pub(super) fn raise(&self, source: Source, number: u64, vhost: &str, name: &str, error: &str) {
        lock(&self.failures).entry(source).or_insert_with(|| {
            tracing::error!(
                vhost, name, number, error,
                "a stored message cannot be read; delivery is paused: restore the file, or stop and run `framegate repair`"
            );
            number
        });
    }

    /// Clears the alarm if this message raised it.
    pub(super) fn clear(&self, source: Source, number: u64) {
        let mut failures = lock(&self.failures);
        if failures.get(&source) == Some(&number) {
            failures.remove(&source);
            tracing::info!(?source, number, "a stored message is readable again; delivery resumes");
        }
    }

    pub(super) fn retry_later(&self, page: PageWanted) {
        lock(&self.paused).push(page);
    }
}

impl Shard {
    /// Whether a queue or group is paused at an unreadable body.
    pub(super) fn is_unreadable(&self, queue: QueueId) -> bool {
        self.shared.read_alarm.is_raised(Source::Queue(queue))
    }

    /// Clears alarms for messages that were removed, and retries paused subscriptions.
    pub(super) fn retry_unreadable(&mut self) {
        let alarm = &self.shared.read_alarm;
        lock(&alarm.failures).retain(|source, number| match *source {
            Source::Queue(id) if is_group(id) => self.group_body(id, *number).is_some(),
            Source::Queue(id) => {
                self.state(id).queue(id).is_some_and(|queue| queue.slots.get(*number).is_some())
            }
            Source::Topic(id) => {
                self.durable.topic(id).is_some_and(|topic| topic.entries.get(*number).is_some())
            }
        });
        let paused = std::mem::take(&mut *lock(&alarm.paused));
        for page in paused.into_iter().filter(|page| !page.reply.is_closed()) {
            self.page(page);
        }
    }
}
