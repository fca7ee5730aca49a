//! Remembers where the replies of HTTP clients must go.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use framegate_broker::Name;
use framegate_frame::{Frame, names};

use crate::limits::REPLY_ROUTES_MAX;

#[derive(Default)]
struct Routes {
    /// Reply queues by correlation ID.
    queues: HashMap<String, Name>,
    /// Correlation IDs, oldest first.
    order: VecDeque<String>,
}

/// Maps correlation IDs to reply queues, because an HTTP reply carries only the ID.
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
            self.put(correlation, queue);
        }
    }

    pub(crate) fn put(&self, correlation: &str, queue: Name) {
        let mut routes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if routes.order.len() >= REPLY_ROUTES_MAX
            && let Some(oldest) = routes.order.pop_front()
        {
            routes.queues.remove(&oldest);
        }
        if routes.queues.insert(correlation.to_owned(), queue).is_none() {
            routes.order.push_back(correlation.to_owned());
        }
    }

    pub(crate) fn take(&self, correlation: &str) -> Option<Name> {
        let mut routes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let queue = routes.queues.remove(correlation);
        if queue.is_some() {
            routes.order.retain(|id| id != correlation);
        }
        queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_single_use_and_bounded() {
        let replies = ReplyRoutes::default();
        for n in 0..=REPLY_ROUTES_MAX {
            replies.put(&n.to_string(), Name::from_static("q"));
        }
        assert_eq!(replies.take("0"), None);
        assert_eq!((replies.take("1"), replies.take("1")), (Some(Name::from_static("q")), None));
    }
}
