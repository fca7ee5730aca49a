//! Job events and the connections that watch them.
//!
//! Events are recorded only while their queue is watched. Each vhost has one ring buffer, which every watcher
//! reads at its own pace. A slow watcher causes no backpressure: it misses the events that the ring has
//! evicted.
//!
//! A *notification* (`JobEventKind::Notification`) is an extra event that only the watchers of a whole vhost
//! receive.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use framegate_storage::Lsn;

use crate::access::Principal;
use crate::clock::Now;
use crate::limits::{EVENTS_KEPT_MAX, JOB_DETACHED_WATCHES_MAX, JOB_EVENT_BYTES_MAX, JOB_WATCH_RESUME_MS};
use crate::shard::ids::AnswerTo;
use crate::types::error::{Access, Kind};
use crate::types::ids::ConnectionId;
use crate::types::name::Name;
use crate::types::request::{JobEvent, JobEventKind, JobWatch};

/// The events of one vhost, oldest first, each with the LSN that must be durable before it is sent.
#[derive(Default)]
struct Ring {
    events: VecDeque<(Lsn, Arc<JobEvent>)>,
    bytes: usize,
    last_number: u64,
}

impl Ring {
    fn push(&mut self, gate: Lsn, event: JobEvent) {
        self.last_number = event.number;
        self.bytes += event.window_bytes();
        self.events.push_back((gate, Arc::new(event)));
        while self.events.len() > EVENTS_KEPT_MAX || self.bytes > JOB_EVENT_BYTES_MAX && self.events.len() > 1
        {
            let oldest = self.events.pop_front();
            self.bytes -= oldest.map_or(0, |(_, event)| event.window_bytes());
        }
    }

    /// Returns the first event with a number above `number`.
    fn after(&self, number: u64) -> Option<&(Lsn, Arc<JobEvent>)> {
        self.events.get(self.events.partition_point(|(_, event)| event.number <= number))
    }
}

/// One queue of a vhost, or all of them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Scope {
    vhost: Name,
    queue: Option<Name>,
}

struct Watcher {
    scope: Scope,
    principal: Principal,
    to: AnswerTo,
    /// The number of the last event that was sent or filtered out.
    cursor: u64,
}

impl Watcher {
    fn accepts(&self, event: &JobEvent) -> bool {
        match &self.scope.queue {
            Some(queue) => *queue == event.queue && !matches!(event.kind, JobEventKind::Notification(_)),
            None => self.principal.check(Access::Read, Kind::Queue, &event.queue, &self.scope.vhost).is_ok(),
        }
    }
}

/// Buffers job events and tracks the position of each watcher.
#[derive(Default)]
pub(crate) struct JobEvents {
    watchers: BTreeMap<ConnectionId, Watcher>,
    /// Scopes whose watcher has left, with the monotonic time until which their events are still recorded.
    disconnected: BTreeMap<Scope, u64>,
    rings: BTreeMap<Name, Ring>,
}

impl JobEvents {
    /// Adds a watcher. It starts after the event that `watch.after` names, or else with new events.
    pub(crate) fn watch(
        &mut self,
        connection: ConnectionId,
        to: AnswerTo,
        vhost: Name,
        watch: JobWatch,
        principal: Principal,
    ) {
        let last = self.rings.get(&vhost).map_or(0, |ring| ring.last_number);
        let cursor = watch.after.unwrap_or(last).min(last);
        let scope = Scope { vhost, queue: watch.queue };
        self.watchers.insert(connection, Watcher { scope, principal, to, cursor });
    }

    /// Removes a watcher. Its events are recorded for a while longer, so that it can reconnect and resume.
    pub(crate) fn unwatch(&mut self, connection: ConnectionId, now: Now) {
        let Some(watcher) = self.watchers.remove(&connection) else { return };
        self.expire_disconnected(now);
        if self.disconnected.len() < JOB_DETACHED_WATCHES_MAX {
            self.disconnected.insert(watcher.scope, now.mono_ms + JOB_WATCH_RESUME_MS);
        }
    }

    pub(super) fn remove_vhost(&mut self, vhost: &Name) {
        self.rings.remove(vhost);
        self.disconnected.retain(|scope, _| scope.vhost != *vhost);
    }

    pub(crate) fn expire_disconnected(&mut self, now: Now) {
        self.disconnected.retain(|_, until_ms| *until_ms > now.mono_ms);
    }

    /// Whether no queue of any vhost is watched.
    pub(crate) fn is_idle(&self) -> bool {
        self.watchers.is_empty() && self.disconnected.is_empty()
    }

    /// Whether the events of a queue are being recorded.
    pub(crate) fn is_queue_watched(&self, vhost: &Name, queue: &Name, now: Now) -> bool {
        self.scopes(now)
            .any(|scope| scope.vhost == *vhost && scope.queue.as_ref().is_none_or(|name| name == queue))
    }

    /// Whether a watch covers the whole vhost. Only such watches receive notifications.
    pub(crate) fn is_vhost_watched(&self, vhost: &Name, now: Now) -> bool {
        self.scopes(now).any(|scope| scope.queue.is_none() && scope.vhost == *vhost)
    }

    fn scopes(&self, now: Now) -> impl Iterator<Item = &Scope> {
        let disconnected = self.disconnected.iter().filter(move |(_, until_ms)| **until_ms > now.mono_ms);
        self.watchers.values().map(|watcher| &watcher.scope).chain(disconnected.map(|(scope, _)| scope))
    }

    /// Numbers and buffers an event. Returns the connections that watch its vhost.
    pub(crate) fn record(&mut self, vhost: &Name, gate: Lsn, mut event: JobEvent) -> Vec<ConnectionId> {
        let ring = self.rings.entry(vhost.clone()).or_default();
        // Numbers follow the time in microseconds, so that they keep increasing across restarts.
        event.number = (ring.last_number + 1).max(event.at_ms.saturating_mul(1000));
        ring.push(gate, event);
        self.watchers.iter().filter(|(_, watcher)| watcher.scope.vhost == *vhost).map(|(id, _)| *id).collect()
    }

    /// Advances a watcher to its next event, if its connection has space. Returns the reply address, the LSN
    /// to wait for, and the event.
    pub(crate) fn next_for(
        &mut self,
        connection: ConnectionId,
        has_space: impl Fn() -> bool,
    ) -> Option<(AnswerTo, Lsn, Arc<JobEvent>)> {
        let watcher = self.watchers.get_mut(&connection)?;
        let ring = self.rings.get(&watcher.scope.vhost)?;
        loop {
            let (gate, event) = ring.after(watcher.cursor).filter(|_| has_space())?;
            watcher.cursor = event.number;
            if watcher.accepts(event) {
                return Some((watcher.to, *gate, Arc::clone(event)));
            }
        }
    }

    /// Drops all but the newest `max` buffered events of a queue. Returns the number dropped.
    pub(crate) fn trim(&mut self, vhost: &Name, queue: &Name, max: u64) -> u64 {
        let Some(ring) = self.rings.get_mut(vhost) else { return 0 };
        let buffered = ring.events.iter().filter(|(_, event)| event.queue == *queue).count() as u64;
        let excess = buffered.saturating_sub(max);
        let mut remaining = excess;
        ring.events.retain(|(_, event)| {
            let evict = remaining > 0 && event.queue == *queue;
            remaining -= u64::from(evict);
            !evict
        });
        ring.bytes = ring.events.iter().map(|(_, event)| event.window_bytes()).sum();
        excess
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(number: u64, result_bytes: usize) -> JobEvent {
        let kind = JobEventKind::Completed(Some(vec![0; result_bytes].into()));
        JobEvent { number, kind, queue: Name::from_static("q"), id: None, at_ms: 0, frame: None }
    }

    #[test]
    fn ring_is_bounded_by_count_and_bytes() {
        let mut ring = Ring::default();
        (1..=EVENTS_KEPT_MAX as u64).for_each(|number| ring.push(Lsn(0), event(number, 0)));
        assert_eq!(ring.after(0).map(|(_, event)| event.number), Some(1));
        ring.push(Lsn(0), event(EVENTS_KEPT_MAX as u64 + 1, 0));
        assert_eq!(ring.after(0).map(|(_, event)| event.number), Some(2));
        assert!(ring.after(EVENTS_KEPT_MAX as u64 + 1).is_none());
        ring.push(Lsn(0), event(20_000, JOB_EVENT_BYTES_MAX));
        assert_eq!((ring.events.len(), ring.after(0).map(|(_, event)| event.number)), (1, Some(20_000)));
        ring.push(Lsn(0), event(20_001, 10));
        assert_eq!((ring.events.len(), ring.bytes), (1, 138));
    }
}
