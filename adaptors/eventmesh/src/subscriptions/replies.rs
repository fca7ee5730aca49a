//! Remembers where the replies of HTTP clients must go.
//!
//! A reply that copies the request's `replyto` goes to no other address. Otherwise its correlation id selects
//! among the last 10,000 requests in topics that the responder may read. The reply gets status 409 if several
//! of them wait under the id, or if several callers have used the id in those topics within 5 minutes. JWTs,
//! tokens that share a name, and callers of other protocols are told apart only by their topic and their
//! name.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher as _, Hash};
use std::sync::Mutex;
use std::time::Instant;

use framegate_broker::lock::LockExt as _;
use framegate_broker::{Delivery, Name};
use framegate_frame::names;

use crate::limits::{REPLY_ROUTE_STALE, REPLY_ROUTES_MAX, REPLY_TOPICS_MAX};

/// Who has made a request.
#[derive(Clone, Copy, Hash)]
pub(crate) enum Caller<'a> {
    /// A user or token, with its account ID.
    Account(&'a str, u64),
    /// A publisher to this topic, with its name if it has one. Logins with different rights can share a name.
    Topic(&'a str, Option<&'a str>),
}

/// One caller's use of a correlation ID in one topic.
struct Usage {
    caller: u64,
    topic: Name,
    last_request: Instant,
}

/// Remembers the callers of correlation IDs beyond their requests, because a late or repeated reply would
/// otherwise reach another caller. IDs and callers are hashed, so that an entry stays small.
#[derive(Default)]
struct Usages {
    /// The usages of each ID, oldest first.
    by_id: HashMap<u64, Vec<Usage>>,
    /// The ID of each usage, oldest first.
    order: VecDeque<u64>,
}

impl Usages {
    fn hash(&self, value: impl Hash) -> u64 {
        self.by_id.hasher().hash_one(value)
    }

    fn find(&self, correlation: &str) -> &[Usage] {
        self.by_id.get(&self.hash(correlation)).map(Vec::as_slice).unwrap_or_default()
    }

    fn record(&mut self, correlation: &str, new: Usage) {
        let id = self.hash(correlation);
        let usages = self.by_id.entry(id).or_insert_with(|| Vec::with_capacity(1));
        if let Some(old) = usages.iter_mut().find(|old| old.caller == new.caller && old.topic == new.topic) {
            *old = new;
            return;
        }
        usages.push(new);
        self.order.push_back(id);
        if self.order.len() > REPLY_ROUTES_MAX
            && let Some(oldest) = self.order.pop_front()
            && let Some(usages) = self.by_id.get_mut(&oldest)
        {
            usages.remove(0);
            usages.shrink_to(usages.len() * 2);
            if usages.is_empty() {
                self.by_id.remove(&oldest);
            }
        }
    }

    /// Returns whether a responder could mean a recent request of another caller than that of `route`.
    fn is_shared(&self, correlation: &str, route: &Route, may_read: &dyn Fn(&Name) -> bool) -> bool {
        self.find(correlation).iter().any(|usage| {
            usage.caller != route.caller && !route.supersedes(usage.last_request) && may_read(&usage.topic)
        })
    }
}

/// A request that waits for its reply.
struct Route {
    queue: Name,
    /// The hash of the [`Caller`].
    caller: u64,
    /// The topics that have the request. A route may have copied it from one to others.
    topics: Vec<Name>,
    last_request: Instant,
}

impl Route {
    /// Returns whether a request with the same ID is too much older to be confused with this one.
    fn supersedes(&self, request: Instant) -> bool {
        self.last_request.duration_since(request) >= REPLY_ROUTE_STALE
    }
}

#[derive(Default)]
struct Routes {
    /// The routes by correlation ID, oldest first. Callers may choose the same ID.
    queues: HashMap<String, Vec<Route>>,
    /// Correlation IDs and reply queues, oldest first.
    order: VecDeque<(String, Name)>,
    usages: Usages,
}

impl Routes {
    fn find(&self, correlation: &str) -> &[Route] {
        self.queues.get(correlation).map(Vec::as_slice).unwrap_or_default()
    }

    fn remove(&mut self, correlation: &str, queue: &Name) -> Option<Route> {
        let queues = self.queues.get_mut(correlation)?;
        let route = queues.remove(queues.iter().position(|route| route.queue == *queue)?);
        if queues.is_empty() {
            self.queues.remove(correlation);
        }
        if let Some(index) = self.order.iter().position(|(id, name)| id == correlation && name == queue) {
            self.order.remove(index);
        }
        Some(route)
    }
}

/// Several callers have used the correlation ID of a reply that names no reply queue.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AmbiguousReply;

/// Maps correlation IDs to reply queues, because an HTTP reply may carry only the ID.
///
/// It covers requests made over HTTP and requests delivered to HTTP clients.
#[derive(Default)]
pub(crate) struct ReplyRoutes(Mutex<Routes>);

impl ReplyRoutes {
    /// Records the reply queue of a message, if it has one.
    pub(crate) fn track(&self, Delivery { frame, origin, .. }: &Delivery) {
        if let (Some(correlation), Some(queue)) =
            (frame.attr(names::EMCORRELATIONID), frame.attr(names::REPLYTO))
            && let Ok(queue) = Name::declared(queue)
        {
            let caller = Caller::Topic(&origin.name, frame.attr(names::FRAMEGATEUSER));
            self.put(correlation, queue, &origin.name, caller, Instant::now());
        }
    }

    pub(crate) fn put(&self, correlation: &str, queue: Name, topic: &Name, caller: Caller<'_>, now: Instant) {
        let mut routes = self.0.locked();
        let (caller, mut topics) = match routes.remove(correlation, &queue) {
            Some(earlier) => (earlier.caller, earlier.topics),
            None => (routes.usages.hash(caller), Vec::new()),
        };
        routes.usages.record(correlation, Usage { caller, topic: topic.clone(), last_request: now });
        if !topics.contains(topic) && topics.len() < REPLY_TOPICS_MAX {
            topics.push(topic.clone());
        }
        if routes.order.len() >= REPLY_ROUTES_MAX
            && let Some((id, oldest)) = routes.order.front().cloned()
        {
            routes.remove(&id, &oldest);
        }
        let route = Route { queue: queue.clone(), caller, topics, last_request: now };
        routes.queues.entry(correlation.to_owned()).or_default().push(route);
        routes.order.push_back((correlation.to_owned(), queue));
    }

    /// Ends a request. Its usage restarts, because the reply to a request that has timed out is yet to come.
    pub(crate) fn remove(&self, correlation: &str, queue: &Name, now: Instant) {
        let mut routes = self.0.locked();
        let Some(Route { caller, topics, .. }) = routes.remove(correlation, queue) else { return };
        for topic in topics {
            routes.usages.record(correlation, Usage { caller, topic, last_request: now });
        }
    }

    /// Returns the only route that matches a reply. Without `reply_to`, a responder answers only requests in
    /// topics that it `may_read`, because the request that it means may be unknown here, as after a restart.
    pub(crate) fn get(
        &self,
        correlation: &str,
        reply_to: Option<&str>,
        may_read: &dyn Fn(&Name) -> bool,
    ) -> Result<Option<Name>, AmbiguousReply> {
        let routes = self.0.locked();
        let mut matches = routes.find(correlation).iter().filter(|route| match reply_to {
            Some(name) => name == route.queue.as_str(),
            None => route.topics.iter().any(may_read),
        });
        let Some(route) = matches.next_back() else {
            // A restart or other callers' requests may have displaced the route, which `reply_to` replaces.
            let is_forgotten = routes.usages.find(correlation).is_empty();
            return Ok(reply_to.filter(|_| is_forgotten).and_then(|name| Name::declared(name).ok()));
        };
        if matches.next_back().is_some_and(|older| !route.supersedes(older.last_request))
            || (reply_to.is_none() && routes.usages.is_shared(correlation, route, may_read))
        {
            return Err(AmbiguousReply);
        }
        Ok(Some(route.queue.clone()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const ANN: Caller<'_> = Caller::Account("ann", 0);

    fn topic() -> Name {
        Name::from_static("t")
    }

    #[test]
    fn routes_are_removable_and_bounded() {
        let replies = ReplyRoutes::default();
        for n in 0..=REPLY_ROUTES_MAX {
            replies.put(&n.to_string(), Name::from_static("q"), &topic(), ANN, Instant::now());
        }
        assert_eq!(replies.get("0", None, &|_| true), Ok(None));
        assert_eq!(replies.get("0", Some("q"), &|_| true), Ok(Some(Name::from_static("q"))));
        assert_eq!(replies.0.locked().usages.by_id.len(), REPLY_ROUTES_MAX);
        assert_eq!(replies.get("1", None, &|_| true), Ok(Some(Name::from_static("q"))));
        replies.remove("1", &Name::from_static("q"), Instant::now());
        assert_eq!(replies.get("1", None, &|_| true), Ok(None));
        assert_eq!(replies.get("1", Some("q"), &|_| true), Ok(None));
    }

    #[test]
    fn stale_and_redelivered_requests_are_not_ambiguous() {
        let replies = ReplyRoutes::default();
        let start = Instant::now();
        replies.put("1", Name::from_static("old"), &topic(), ANN, start);
        replies.put("1", Name::from_static("new"), &topic(), ANN, start);
        assert_eq!(replies.get("1", None, &|_| true), Err(AmbiguousReply));
        for _ in 0..2 {
            replies.put("1", Name::from_static("new"), &topic(), ANN, start + REPLY_ROUTE_STALE);
        }
        assert_eq!(replies.get("1", None, &|_| true), Ok(Some(Name::from_static("new"))));
    }

    #[test]
    fn a_finished_request_makes_the_id_ambiguous_for_other_callers_until_it_is_stale() {
        let old = Name::from_static("old");
        let new = Name::from_static("new");
        for (caller, delay, is_ambiguous) in [
            (ANN, Duration::ZERO, false),
            (Caller::Account("ann", 1), Duration::ZERO, true),
            (Caller::Account("bob", 0), Duration::ZERO, true),
            (Caller::Topic("ann", None), Duration::ZERO, true),
            (Caller::Account("bob", 0), REPLY_ROUTE_STALE, false),
        ] {
            let replies = ReplyRoutes::default();
            let start = Instant::now();
            replies.put("1", old.clone(), &topic(), ANN, start);
            let end = start + REPLY_ROUTE_STALE;
            replies.remove("1", &old, end);
            replies.put("1", new.clone(), &topic(), caller, end + delay);
            // The delivery of a request need not identify its caller.
            replies.put("1", new.clone(), &topic(), Caller::Topic("t", None), end + delay);
            assert_eq!(replies.get("1", None, &|_| true).is_err(), is_ambiguous);
            assert_eq!(replies.get("1", Some("new"), &|_| true), Ok(Some(new.clone())));
        }
    }

    #[test]
    fn requests_that_a_responder_cannot_read_do_not_affect_its_replies() {
        let own = Name::from_static("own");
        let other = Name::from_static("other");
        for delay in [Duration::ZERO, REPLY_ROUTE_STALE] {
            let replies = ReplyRoutes::default();
            let start = Instant::now();
            replies.put("1", own.clone(), &own, ANN, start);
            replies.put("1", other.clone(), &other, Caller::Account("bob", 0), start + delay);
            assert_eq!(replies.get("1", None, &|topic| *topic == own), Ok(Some(own.clone())));
            replies.remove("1", &other, start + delay);
            assert_eq!(replies.get("1", None, &|topic| *topic == own), Ok(Some(own.clone())));
            assert_eq!(replies.get("1", None, &|_| true), Err(AmbiguousReply));
        }
    }

    #[test]
    fn a_reader_of_any_topic_with_the_request_may_reply_by_id() {
        let replies = ReplyRoutes::default();
        let queue = Name::from_static("q");
        for topic in ["first", "copy"] {
            replies.put("1", queue.clone(), &Name::from_static(topic), ANN, Instant::now());
        }
        let found = |readable: &str| {
            replies.get("1", None, &|topic| topic.as_str() == readable) == Ok(Some(queue.clone()))
        };
        assert_eq!(["first", "copy", "other"].map(found), [true, true, false]);
    }
}
