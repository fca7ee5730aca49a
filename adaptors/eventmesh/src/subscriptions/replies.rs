//! Remembers the recent requests that HTTP clients may answer.
//!
//! A reply names its caller with `replyto`, or with a correlation id that the server has generated. Any other id could
//! be that of another user's request, which the server may have forgotten. Only a responder without a login may reply
//! by such an id, as in Apache EventMesh.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher as _;
use std::sync::Mutex;
use std::time::Instant;

use framegate_broker::lock::LockExt as _;
use framegate_broker::{Delivery, Name};
use framegate_frame::names;

use crate::limits::{REPLY_ROUTE_STALE, REPLY_ROUTES_MAX};

/// Returns `false` for the user that a server without logins gives to every client.
pub(crate) fn has_login(user: &str, account: u64) -> bool {
    (user, account) != ("anonymous", 0)
}

struct Request {
    queue: Name,
    /// When it was last seen, until it is answered or its caller stops waiting.
    waiting_since: Option<Instant>,
}

#[derive(Default)]
struct Requests {
    /// The requests of each correlation ID, oldest first. Callers may choose the same ID.
    by_id: HashMap<u64, Vec<Request>>,
    /// The ID of each request, oldest first.
    order: VecDeque<u64>,
}

impl Requests {
    /// Hashes an ID, so that an entry stays small however long the ID is that a caller chooses.
    fn key(&self, correlation: &str) -> u64 {
        self.by_id.hasher().hash_one(correlation)
    }

    fn get(&mut self, correlation: &str, queue: &Name) -> Option<&mut Request> {
        let id = self.key(correlation);
        self.by_id.get_mut(&id)?.iter_mut().find(|request| request.queue == *queue)
    }

    fn remove_oldest(&mut self) {
        let Some(id) = self.order.pop_front() else { return };
        let Some(requests) = self.by_id.get_mut(&id) else { return };
        requests.remove(0);
        requests.shrink_to(requests.len() * 2);
        if requests.is_empty() {
            self.by_id.remove(&id);
        }
    }
}

/// The correlation ID of a reply does not identify its caller.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AmbiguousReply;

/// Maps correlation IDs to reply queues, because an HTTP reply may carry only the ID.
///
/// It covers requests made over HTTP and requests delivered to HTTP clients.
#[derive(Default)]
pub(crate) struct ReplyRoutes(Mutex<Requests>);

impl ReplyRoutes {
    /// Records the reply queue of a message, if it has one.
    pub(crate) fn track(&self, Delivery { frame, .. }: &Delivery) {
        if let (Some(correlation), Some(queue)) =
            (frame.attr(names::EMCORRELATIONID), frame.attr(names::REPLYTO))
            && let Ok(queue) = Name::declared(queue)
        {
            self.put(correlation, queue, Instant::now());
        }
    }

    pub(crate) fn put(&self, correlation: &str, queue: Name, now: Instant) {
        let mut requests = self.0.locked();
        if let Some(request) = requests.get(correlation, &queue) {
            request.waiting_since = Some(now);
            return;
        }
        if requests.order.len() >= REPLY_ROUTES_MAX {
            requests.remove_oldest();
        }
        let request = Request { queue, waiting_since: Some(now) };
        let id = requests.key(correlation);
        requests.by_id.entry(id).or_insert_with(|| Vec::with_capacity(1)).push(request);
        requests.order.push_back(id);
    }

    pub(crate) fn end(&self, correlation: &str, queue: &Name) {
        if let Some(request) = self.0.locked().get(correlation, queue) {
            request.waiting_since = None;
        }
    }

    pub(crate) fn has_ended(&self, correlation: &str, queue: &Name) -> bool {
        self.0.locked().get(correlation, queue).is_some_and(|request| request.waiting_since.is_none())
    }

    /// Returns the reply queue of the only request that waits under an ID. A much older one does not count, because
    /// it may have been answered through another protocol.
    pub(crate) fn find(&self, correlation: &str) -> Result<Option<Name>, AmbiguousReply> {
        let requests = self.0.locked();
        let waiting = (requests.by_id.get(&requests.key(correlation)).into_iter().flatten())
            .filter_map(|request| Some((request.waiting_since?, &request.queue)));
        let Some((newest, queue)) = waiting.clone().max_by_key(|(since, _)| *since) else { return Ok(None) };
        if waiting.filter(|(since, _)| newest.duration_since(*since) < REPLY_ROUTE_STALE).count() > 1 {
            return Err(AmbiguousReply);
        }
        Ok(Some(queue.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_end_and_are_bounded() {
        let replies = ReplyRoutes::default();
        let queue = Name::from_static("q");
        for n in 0..=REPLY_ROUTES_MAX {
            replies.put(&n.to_string(), queue.clone(), Instant::now());
        }
        assert_eq!(replies.0.locked().by_id.len(), REPLY_ROUTES_MAX);
        assert_eq!((replies.find("0"), replies.has_ended("0", &queue)), (Ok(None), false));
        assert_eq!((replies.find("1"), replies.has_ended("1", &queue)), (Ok(Some(queue.clone())), false));
        replies.end("1", &queue);
        assert_eq!((replies.find("1"), replies.has_ended("1", &queue)), (Ok(None), true));
    }

    #[test]
    fn stale_and_redelivered_requests_are_not_ambiguous() {
        let replies = ReplyRoutes::default();
        let start = Instant::now();
        replies.put("1", Name::from_static("old"), start);
        replies.put("1", Name::from_static("new"), start);
        assert_eq!(replies.find("1"), Err(AmbiguousReply));
        for _ in 0..2 {
            replies.put("1", Name::from_static("new"), start + REPLY_ROUTE_STALE);
        }
        assert_eq!(replies.find("1"), Ok(Some(Name::from_static("new"))));
    }
}
