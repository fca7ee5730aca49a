//! Events of jobs: made while somebody watches their queue, kept in a ring of their vhost, and read from there by each watcher at its
//! own pace. One that is slow keeps nothing back: it reads on when its connection has room, and misses what the ring has lost.

use std::collections::VecDeque;
use std::sync::Arc;

use framegate_frame::Frame;
use framegate_storage::Lsn;

use super::Answered;
use crate::limits::{EVENTS_KEPT_MAX, JOB_EVENT_BYTES_MAX, JOB_WATCH_AGAIN_MS, JOB_WATCHES_LEFT_MAX};
use crate::shard::{AnswerTo, Shard};
use crate::state::JobEntry;
use crate::types::error::{Access, Kind};
use crate::types::ids::ConnectionId;
use crate::types::job::JobId;
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::{JobEvent, JobEventKind, JobReply, JobWatch, Reply};

/// Events of one vhost, oldest first, each with the position from which it may be seen.
#[derive(Default)]
pub(super) struct Ring {
    events: VecDeque<(Lsn, Arc<JobEvent>)>,
    bytes: usize,
    last: u64,
}

impl Ring {
    fn put(&mut self, gate: Lsn, event: JobEvent) {
        self.last = event.number;
        self.bytes += event.window_bytes();
        self.events.push_back((gate, Arc::new(event)));
        while self.events.len() > EVENTS_KEPT_MAX || self.bytes > JOB_EVENT_BYTES_MAX && self.events.len() > 1
        {
            let oldest = self.events.pop_front();
            self.bytes -= oldest.map_or(0, |(_, event)| event.window_bytes());
        }
    }

    fn after(&self, number: u64) -> Option<&(Lsn, Arc<JobEvent>)> {
        self.events.get(self.events.partition_point(|(_, event)| event.number <= number))
    }
}

/// A connection that watches.
pub(in crate::shard) struct Watcher {
    vhost: Name,
    queue: Option<Name>,
    principal: Principal,
    to: AnswerTo,
    /// The newest event that it has heard, or that was not for it.
    seen: u64,
}

impl Watcher {
    fn wants(&self, event: &JobEvent) -> bool {
        match &self.queue {
            Some(queue) => *queue == event.queue && !matches!(event.kind, JobEventKind::Aside(_)),
            None => self.principal.check(Access::Read, Kind::Queue, &event.queue, &self.vhost).is_ok(),
        }
    }
}

impl Shard {
    /// Somebody watches from now on, or no more.
    pub(super) fn watch_jobs(
        &mut self,
        to: AnswerTo,
        connection: ConnectionId,
        vhost: &Name,
        watch: Option<JobWatch>,
        principal: &Principal,
    ) {
        self.unwatch_jobs(connection);
        self.answer(to, Lsn(0), Ok(Reply::Job(JobReply::Done)));
        let Some(JobWatch { queue, after }) = watch else { return };
        let (vhost, principal) = (vhost.clone(), principal.clone());
        let last = self.jobs.rings.get(&vhost).map_or(0, |ring| ring.last);
        let seen = after.unwrap_or(last).min(last);
        self.jobs.watchers.insert(connection, Watcher { vhost, queue, principal, to, seen });
        self.tell_events(connection);
    }

    /// A connection watches no more. What happens is kept for a while all the same: it may come again.
    pub(in crate::shard) fn unwatch_jobs(&mut self, connection: ConnectionId) {
        let Some(watcher) = self.jobs.watchers.remove(&connection) else { return };
        let now_ms = self.now.mono_ms;
        self.jobs.watched_until.retain(|_, until_ms| *until_ms > now_ms);
        if self.jobs.watched_until.len() < JOB_WATCHES_LEFT_MAX {
            self.jobs.watched_until.insert((watcher.vhost, watcher.queue), now_ms + JOB_WATCH_AGAIN_MS);
        }
    }

    /// Somebody watches the queue, or did a moment ago.
    pub(super) fn is_watched(&self, vhost: &Name, queue: &Name) -> bool {
        let is_of =
            |of: &Name, own: &Option<Name>| of == vhost && own.as_ref().is_none_or(|own| own == queue);
        let mut left = self.jobs.watched_until.iter();
        self.jobs.watchers.values().any(|watcher| is_of(&watcher.vhost, &watcher.queue))
            || left.any(|((of, own), until_ms)| *until_ms > self.now.mono_ms && is_of(of, own))
    }

    /// Something happened to a job: it is counted, and told to those that watch, before the answer to what caused it.
    pub(super) fn tell_job(
        &mut self,
        vhost: &Name,
        queue: &Name,
        id: Option<&JobId>,
        kind: JobEventKind,
        frame: Option<Frame>,
    ) {
        if crate::types::internal::is_internal(queue) {
            return;
        }
        self.count_event(vhost, queue, &kind);
        if !self.is_watched(vhost, queue) {
            let now_ms = self.now.mono_ms;
            return self.jobs.watched_until.retain(|_, until_ms| *until_ms > now_ms);
        }
        // nobody hears of something that a crash may undo
        let gate = self.newest();
        let at_ms = self.now.wall_ms;
        let ring = self.jobs.rings.entry(vhost.clone()).or_default();
        // microseconds, so that they go on behind those of before a restart
        let number = (ring.last + 1).max(at_ms.saturating_mul(1000));
        ring.put(gate, JobEvent { number, kind, queue: queue.clone(), id: id.cloned(), at_ms, frame });
        let of_vhost = self.jobs.watchers.iter().filter(|(_, watcher)| watcher.vhost == *vhost);
        for connection in of_vhost.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.tell_events(connection);
        }
    }

    /// Tells a watcher what it has not heard, as long as its connection has room.
    pub(in crate::shard) fn tell_events(&mut self, id: ConnectionId) {
        while let Some(watcher) = self.jobs.watchers.get_mut(&id)
            && let Some((gate, event)) =
                self.jobs.rings.get(&watcher.vhost).and_then(|ring| ring.after(watcher.seen))
            && let Some(connection) =
                self.connections.get(&id).filter(|connection| connection.window.has_room())
        {
            watcher.seen = event.number;
            if watcher.wants(event) {
                connection.window.take(event.window_bytes());
                let (to, gate, event) = (watcher.to, *gate, Arc::clone(event));
                self.answer(to, gate, Ok(Reply::Job(JobReply::Event(event))));
            }
        }
    }

    /// Somebody watches all queues, or did a moment ago.
    pub(super) fn is_all_watched(&self, vhost: &Name) -> bool {
        let mut left = self.jobs.watched_until.iter();
        self.jobs.watchers.values().any(|watcher| watcher.vhost == *vhost && watcher.queue.is_none())
            || left.any(|((of, own), until)| own.is_none() && of == vhost && *until > self.now.mono_ms)
    }

    /// A job's message, when somebody watches its queue and it is in memory.
    pub(super) fn watched_frame(&self, entry: &JobEntry) -> Option<Frame> {
        if !self.is_watched(&entry.vhost, &entry.job.queue) {
            return None;
        }
        self.live.get(&entry.place.0)?.frames.get(&entry.place.1.0).cloned()
    }

    /// Forgets kept events of a queue but the newest.
    pub(super) fn trim_job_events(&mut self, vhost: &Name, queue: &Name, max: u64) -> Answered {
        let Some(ring) = self.jobs.rings.get_mut(vhost) else { return Ok((Lsn(0), JobReply::Count(0))) };
        let of_queue = ring.events.iter().filter(|(_, event)| event.queue == *queue).count() as u64;
        let surplus = of_queue.saturating_sub(max);
        let mut left = surplus;
        ring.events.retain(|(_, event)| {
            let goes = left > 0 && event.queue == *queue;
            left -= u64::from(goes);
            !goes
        });
        ring.bytes = ring.events.iter().map(|(_, event)| event.window_bytes()).sum();
        Ok((Lsn(0), JobReply::Count(surplus)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(number: u64, result: usize) -> JobEvent {
        let kind = JobEventKind::Completed(Some(vec![0; result].into()));
        JobEvent { number, kind, queue: Name::from_static("q"), id: None, at_ms: 0, frame: None }
    }

    #[test]
    fn ring_keeps_so_many_events_and_so_many_bytes() {
        let mut ring = Ring::default();
        (1..=EVENTS_KEPT_MAX as u64).for_each(|number| ring.put(Lsn(0), event(number, 0)));
        assert_eq!(ring.after(0).map(|(_, event)| event.number), Some(1));
        ring.put(Lsn(0), event(EVENTS_KEPT_MAX as u64 + 1, 0));
        assert_eq!(ring.after(0).map(|(_, event)| event.number), Some(2));
        assert!(ring.after(EVENTS_KEPT_MAX as u64 + 1).is_none());
        ring.put(Lsn(0), event(20_000, JOB_EVENT_BYTES_MAX));
        assert_eq!((ring.events.len(), ring.after(0).map(|(_, event)| event.number)), (1, Some(20_000)));
        ring.put(Lsn(0), event(20_001, 10));
        assert_eq!((ring.events.len(), ring.bytes), (1, 138));
    }
}
