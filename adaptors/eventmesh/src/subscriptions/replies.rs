//! Remembers where the replies of HTTP clients must go.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher as _;
use std::sync::Mutex;
use std::time::Instant;

use framegate_broker::lock::LockExt as _;
use framegate_broker::{Delivery, Name};
use framegate_frame::names;

use crate::limits::{REPLY_ROUTE_STALE, REPLY_ROUTES_MAX, REPLY_TOPICS_MAX};

/// Who has made a request.
#[derive(Clone, Copy, Hash)]
pub(crate) enum Caller<'a> {
    User(&'a str),
    /// An unidentified publisher to this topic.
    Topic(&'a str),
}

/// The recent use of a correlation ID.
struct Usage {
    /// The hash of the first caller.
    caller: u64,
    last_request: Instant,
    is_shared: bool,
}

/// Remembers the callers of correlation IDs beyond their requests, because a late or repeated reply would
/// otherwise reach another caller. It stores hashes, so that its size is fixed.
#[derive(Default)]
struct Usages {
    by_id: HashMap<u64, Usage>,
    /// The IDs, oldest first.
    order: VecDeque<u64>,
}

impl Usages {
    /// `caller` is `None` for a request that is known already.
    fn record(&mut self, correlation: &str, caller: Option<Caller<'_>>, now: Instant) {
        let id = self.by_id.hasher().hash_one(correlation);
        let hash = self.by_id.hasher().hash_one(caller);
        let new = Usage { caller: hash, last_request: now, is_shared: false };
        match self.by_id.get_mut(&id) {
            Some(usage)
                if caller.is_some() && now.duration_since(usage.last_request) >= REPLY_ROUTE_STALE =>
            {
                *usage = new;
            }
            Some(usage) => {
                usage.is_shared |= caller.is_some() && hash != usage.caller;
                usage.last_request = now;
            }
            None => {
                if self.order.len() >= REPLY_ROUTES_MAX
                    && let Some(oldest) = self.order.pop_front()
                {
                    self.by_id.remove(&oldest);
                }
                self.order.push_back(id);
                self.by_id.insert(id, new);
            }
        }
    }

    fn is_shared(&self, correlation: &str) -> bool {
        self.by_id.get(&self.by_id.hasher().hash_one(correlation)).is_some_and(|usage| usage.is_shared)
    }
}

/// A request that waits for its reply.
struct Route {
    queue: Name,
    /// The topics that have the request. A route may have copied it from one to others.
    topics: Vec<Name>,
    last_request: Instant,
}

#[derive(Default)]
struct Routes {
    /// The routes by correlation ID. Callers may choose the same ID.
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
            let caller = frame.attr(names::FRAMEGATEUSER).map_or(Caller::Topic(&origin.name), Caller::User);
            self.put(correlation, queue, &origin.name, caller, Instant::now());
        }
    }

    pub(crate) fn put(&self, correlation: &str, queue: Name, topic: &Name, caller: Caller<'_>, now: Instant) {
        let mut routes = self.0.locked();
        let earlier = routes.remove(correlation, &queue);
        routes.usages.record(correlation, earlier.is_none().then_some(caller), now);
        let mut topics = earlier.map(|route| route.topics).unwrap_or_default();
        if !topics.contains(topic) && topics.len() < REPLY_TOPICS_MAX {
            topics.push(topic.clone());
        }
        while let Some(oldest) = routes.find(correlation).first()
            && now.duration_since(oldest.last_request) >= REPLY_ROUTE_STALE
        {
            let oldest = oldest.queue.clone();
            routes.remove(correlation, &oldest);
        }
        if routes.order.len() >= REPLY_ROUTES_MAX
            && let Some((id, oldest)) = routes.order.front().cloned()
        {
            routes.remove(&id, &oldest);
        }
        let route = Route { queue: queue.clone(), topics, last_request: now };
        routes.queues.entry(correlation.to_owned()).or_default().push(route);
        routes.order.push_back((correlation.to_owned(), queue));
    }

    pub(crate) fn remove(&self, correlation: &str, queue: &Name) {
        self.0.locked().remove(correlation, queue);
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
        let Some(route) = matches.next() else { return Ok(None) };
        if matches.next().is_some() || (reply_to.is_none() && routes.usages.is_shared(correlation)) {
            return Err(AmbiguousReply);
        }
        Ok(Some(route.queue.clone()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const ANN: Caller<'_> = Caller::User("ann");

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
        assert_eq!(replies.0.locked().usages.by_id.len(), REPLY_ROUTES_MAX);
        assert_eq!(replies.get("1", None, &|_| true), Ok(Some(Name::from_static("q"))));
        replies.remove("1", &Name::from_static("q"));
        assert_eq!(replies.get("1", None, &|_| true), Ok(None));
    }

    #[test]
    fn stale_and_redelivered_requests_are_not_ambiguous() {
        let (replies, start) = (ReplyRoutes::default(), Instant::now());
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
        let (old, new) = (Name::from_static("old"), Name::from_static("new"));
        for (caller, delay, is_ambiguous) in [
            (ANN, Duration::ZERO, false),
            (Caller::User("bob"), Duration::ZERO, true),
            (Caller::Topic("ann"), Duration::ZERO, true),
            (Caller::User("bob"), REPLY_ROUTE_STALE, false),
        ] {
            let (replies, start) = (ReplyRoutes::default(), Instant::now());
            replies.put("1", old.clone(), &topic(), ANN, start);
            replies.remove("1", &old);
            replies.put("1", new.clone(), &topic(), caller, start + delay);
            // The delivery of a request need not identify its caller.
            replies.put("1", new.clone(), &topic(), Caller::Topic("t"), start + delay);
            assert_eq!(replies.get("1", None, &|_| true).is_err(), is_ambiguous);
            assert_eq!(replies.get("1", Some("new"), &|_| true), Ok(Some(new.clone())));
        }
    }

    #[test]
    fn a_reader_of_any_topic_with_the_request_may_reply_by_id() {
        let (replies, queue) = (ReplyRoutes::default(), Name::from_static("q"));
        for topic in ["first", "copy"] {
            replies.put("1", queue.clone(), &Name::from_static(topic), ANN, Instant::now());
        }
        let found = |readable: &str| {
            replies.get("1", None, &|topic| topic.as_str() == readable) == Ok(Some(queue.clone()))
        };
        assert_eq!(["first", "copy", "other"].map(found), [true, true, false]);
    }
}
