//! Remembers where the replies of HTTP clients must go.

use std::collections::{HashMap, VecDeque};
use std::sync::Mutex;
use std::time::Instant;

use framegate_broker::Name;
use framegate_broker::lock::LockExt as _;
use framegate_frame::{Frame, names};

use crate::limits::{REPLY_ROUTE_STALE, REPLY_ROUTES_MAX};

#[derive(Default)]
struct Routes {
    /// Reply queues and their last request times, by correlation ID. Callers may choose the same ID.
    queues: HashMap<String, Vec<(Name, Instant)>>,
    /// Correlation IDs and reply queues, oldest first.
    order: VecDeque<(String, Name)>,
}

impl Routes {
    fn find(&self, correlation: &str) -> &[(Name, Instant)] {
        self.queues.get(correlation).map(Vec::as_slice).unwrap_or_default()
    }

    fn remove(&mut self, correlation: &str, queue: &Name) {
        let Some(queues) = self.queues.get_mut(correlation) else { return };
        let Some(index) = queues.iter().position(|(name, _)| name == queue) else { return };
        queues.remove(index);
        if queues.is_empty() {
            self.queues.remove(correlation);
        }
        if let Some(index) = self.order.iter().position(|(id, name)| id == correlation && name == queue) {
            self.order.remove(index);
        }
    }
}

/// Several callers use the correlation ID of a reply that names no reply queue.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AmbiguousReply;

/// Maps correlation IDs to reply queues, because an HTTP reply may carry only the ID.
///
/// It covers requests made over HTTP and requests delivered to HTTP clients.
#[derive(Default)]
pub(crate) struct ReplyRoutes(Mutex<Routes>);

impl ReplyRoutes {
    /// Records the reply queue of a message, if it has one.
    pub(crate) fn track(&self, frame: &Frame) {
        if let (Some(correlation), Some(queue)) =
            (frame.attr(names::EMCORRELATIONID), frame.attr(names::REPLYTO))
            && let Ok(queue) = Name::declared(queue)
        {
            self.put(correlation, queue, Instant::now());
        }
    }

    pub(crate) fn put(&self, correlation: &str, queue: Name, now: Instant) {
        let mut routes = self.0.locked();
        routes.remove(correlation, &queue);
        while let Some((oldest, since)) = routes.find(correlation).first().cloned()
            && now.duration_since(since) >= REPLY_ROUTE_STALE
        {
            routes.remove(correlation, &oldest);
        }
        if routes.order.len() >= REPLY_ROUTES_MAX
            && let Some((id, oldest)) = routes.order.front().cloned()
        {
            routes.remove(&id, &oldest);
        }
        routes.queues.entry(correlation.to_owned()).or_default().push((queue.clone(), now));
        routes.order.push_back((correlation.to_owned(), queue));
    }

    pub(crate) fn remove(&self, correlation: &str, queue: &Name) {
        self.0.locked().remove(correlation, queue);
    }

    /// Takes the only route that matches a reply.
    pub(crate) fn take(
        &self,
        correlation: &str,
        reply_to: Option<&str>,
    ) -> Result<Option<Name>, AmbiguousReply> {
        let mut routes = self.0.locked();
        let mut matches = routes
            .find(correlation)
            .iter()
            .filter(|(queue, _)| reply_to.is_none_or(|name| name == queue.as_str()));
        let Some((queue, _)) = matches.next().cloned() else { return Ok(None) };
        if matches.next().is_some() {
            return Err(AmbiguousReply);
        }
        routes.remove(correlation, &queue);
        Ok(Some(queue))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_single_use_and_bounded() {
        let replies = ReplyRoutes::default();
        for n in 0..=REPLY_ROUTES_MAX {
            replies.put(&n.to_string(), Name::from_static("q"), Instant::now());
        }
        assert_eq!(replies.take("0", None), Ok(None));
        assert_eq!(replies.take("1", None), Ok(Some(Name::from_static("q"))));
        assert_eq!(replies.take("1", None), Ok(None));
    }

    #[test]
    fn stale_and_redelivered_requests_are_not_ambiguous() {
        let (replies, start) = (ReplyRoutes::default(), Instant::now());
        replies.put("1", Name::from_static("old"), start);
        replies.put("1", Name::from_static("new"), start);
        assert_eq!(replies.take("1", None), Err(AmbiguousReply));
        for _ in 0..2 {
            replies.put("1", Name::from_static("new"), start + REPLY_ROUTE_STALE);
        }
        assert_eq!(replies.take("1", None), Ok(Some(Name::from_static("new"))));
    }
}
