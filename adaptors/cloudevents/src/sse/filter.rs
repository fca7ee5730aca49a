//! Applies a subscription's filters to its feed.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use framegate_broker::{Cursor, FeedItem, Principal};

use super::topic::Feed;
use crate::codec::Codec;
use crate::filter::Filters;

/// The number of consecutive polls without a matching event after which the task yields.
const EMPTY_POLLS_MAX: usize = 16;

/// A feed that skips events that do not match. Loss notices always pass.
pub(crate) struct Filtered<F> {
    feed: F,
    filters: Filters,
    codec: Arc<Codec>,
}

impl<F: Feed> Filtered<F> {
    pub(crate) fn new(feed: F, filters: Filters, codec: Arc<Codec>) -> Self {
        Self { feed, filters, codec }
    }
}

impl<F: Feed> Feed for Filtered<F> {
    fn poll_next(&mut self, context: &mut Context<'_>, into: &mut Vec<FeedItem>, max: usize) -> Poll<bool> {
        for _ in 0..EMPTY_POLLS_MAX {
            let is_open = ready!(self.feed.poll_next(context, into, max));
            if !self.filters.is_empty() {
                into.retain(|item| match item {
                    FeedItem::Event(event) => {
                        self.filters.matches_message(&self.codec, self.codec.feed_event(event))
                    }
                    FeedItem::Lost { .. } => true,
                });
            }
            if !is_open || !into.is_empty() {
                return Poll::Ready(is_open);
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn position(&mut self) -> Option<Cursor> {
        self.feed.position()
    }

    fn is_caught_up(&self) -> bool {
        self.feed.is_caught_up()
    }

    fn set_principal(&mut self, principal: &Principal) {
        self.feed.set_principal(principal);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::task::Waker;

    use framegate_broker::{Envelope, FeedEvent, Name, Origin};
    use framegate_frame::{Frame, FrameKind, Limits};

    use super::*;

    /// Yields one prepared batch per poll.
    struct Script(VecDeque<Vec<FeedItem>>);

    impl Feed for Script {
        fn poll_next(&mut self, _: &mut Context<'_>, into: &mut Vec<FeedItem>, _: usize) -> Poll<bool> {
            let items = self.0.pop_front();
            let is_open = items.is_some();
            into.extend(items.unwrap_or_default());
            Poll::Ready(is_open)
        }
    }

    fn event(id: &str) -> FeedItem {
        let attributes = [("id", id), ("source", "/t"), ("type", "com.x")];
        let frame = Frame::build(FrameKind::Event, attributes, b"", &Limits::GATEWAY).unwrap();
        let name = Name::from_static("t");
        let origin = Origin { vhost: Name::from_static("/"), name: name.clone(), id: 1, seq: 1 };
        let cursor: Cursor = "a.0:1".parse().unwrap();
        FeedItem::Event(Arc::new(FeedEvent::new(name, None, cursor, Envelope::default(), frame, origin)))
    }

    fn filters(json: &str) -> Filters {
        Filters::parse(&serde_json::from_str(json).unwrap()).unwrap()
    }

    fn poll_ids(filtered: &mut Filtered<Script>) -> (Poll<bool>, Vec<String>) {
        let mut context = Context::from_waker(Waker::noop());
        let mut items = Vec::new();
        let poll = filtered.poll_next(&mut context, &mut items, 64);
        let ids = items.iter().map(|item| match item {
            FeedItem::Event(event) => event.frame.attr("id").unwrap_or_default().to_owned(),
            FeedItem::Lost { .. } => "lost".to_owned(),
        });
        (poll, ids.collect())
    }

    #[test]
    fn yields_matching_events_in_order() {
        let script = Script([vec![event("1"), event("2")], vec![event("3")], vec![event("4")]].into());
        let keep = filters(r#"{"sql": "id IN ('2', '4')"}"#);
        let mut filtered = Filtered::new(script, keep, Codec::for_tests());
        assert_eq!(poll_ids(&mut filtered), (Poll::Ready(true), vec!["2".to_owned()]));
        assert_eq!(poll_ids(&mut filtered), (Poll::Ready(true), vec!["4".to_owned()]));
        assert_eq!(poll_ids(&mut filtered), (Poll::Ready(false), vec![]));
    }

    #[test]
    fn yields_to_the_runtime_when_nothing_matches() {
        let script = Script((0..100).map(|_| vec![event("1")]).collect());
        let mut filtered = Filtered::new(script, filters(r#"{"exact": {"id": "2"}}"#), Codec::for_tests());
        assert_eq!(poll_ids(&mut filtered), (Poll::Pending, vec![]));
        let mut pending = 1;
        while poll_ids(&mut filtered).0.is_pending() {
            pending += 1;
        }
        assert_eq!(pending, 100 / EMPTY_POLLS_MAX);
    }
}
