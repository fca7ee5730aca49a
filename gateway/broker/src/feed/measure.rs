//! Benchmark support for `examples/feeds.rs`. Requires the `measure` feature.

use std::sync::Arc;

use framegate_frame::{Frame, FrameKind, Limits};
use framegate_storage::{Generation, Lsn};

use super::{
    Cursor, FeedEvent, Hub, Page, PageFuture, PageQuery, Replay, Start, Subscription, SubscriptionParts,
    Watch,
};
use crate::types::ids::{Offset, TopicId, WatchId};
use crate::types::message::{Envelope, Origin, SharedEvent};
use crate::types::name::Name;

/// A standalone feed without a store.
pub struct Feed {
    hub: Hub,
    watch: Arc<Watch>,
    frame: Frame,
    position: u64,
}

struct NoStore;

impl Replay for NoStore {
    fn page(&self, _: PageQuery) -> PageFuture {
        Box::pin(async { Ok(Page::default()) })
    }
}

impl Feed {
    /// Creates a feed whose events carry `bytes` bytes. Returns `None` if that exceeds the frame limit.
    #[must_use]
    pub fn new(bytes: usize) -> Option<Self> {
        let frame = Frame::build(FrameKind::Event, [("id", "1")], &vec![7; bytes], &Limits::GATEWAY).ok()?;
        Some(Self {
            hub: Hub::default(),
            watch: Watch::new(WatchId(1), Lsn(0), &Arc::default()),
            frame,
            position: 0,
        })
    }

    /// Builds the next event.
    pub fn event(&mut self) -> SharedEvent {
        self.position += 1;
        let cursor = Cursor { generation: Generation(1), position: Lsn(self.position) };
        let retained = Some((TopicId(1), Offset(self.position)));
        let origin = Origin { vhost: Name::default(), name: Name::default(), id: 1, seq: self.position };
        Arc::new(FeedEvent::new(
            Name::default(),
            retained,
            cursor,
            Envelope::default(),
            self.frame.clone(),
            origin,
        ))
    }

    /// Publishes one event and wakes subscribers, through the hub or directly.
    pub fn publish(&mut self, by_hub: bool) {
        let event = self.event();
        self.watch.push(event);
        if by_hub {
            self.hub.wake(&self.watch);
        } else {
            self.watch.wake();
        }
    }

    /// Runs the hub.
    pub fn hub(&self) -> impl Future<Output = ()> + Send + use<> {
        self.hub.clone().run()
    }

    /// Returns the number of waiting subscriptions.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.watch.waiting()
    }

    /// Creates a live subscription.
    #[must_use]
    pub fn subscribe(&self) -> Subscription {
        Subscription::new(SubscriptionParts {
            watch: Arc::clone(&self.watch),
            replay: Arc::new(NoStore),
            start: Start::Live,
            authorizer: None,
            lost: None,
            reported_to: Lsn(0),
            runs: super::Runs::new(Generation(1), &[]),
            generation: Generation(1),
            on_drop: Box::new(drop),
        })
    }

    /// Ends all subscriptions.
    pub fn close(&self) {
        self.watch.close();
    }
}
