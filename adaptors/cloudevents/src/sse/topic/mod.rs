//! The events of a topic stream.

use std::cell::Cell;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use framegate_broker::{
    Connection, Cursor, FeedItem, Outbox, PresenceWatcher, Principal, SharedEvent, SlowConsumerPolicy,
    Subscription,
};
use serde_json::json;

use super::body::{EventSource, Step};
use super::encode::{Format, Output, control, topic_comment};
use super::ending::Ending;
use crate::codec::{Codec, is_unshared};
use crate::event::{DataChunks, JsonFormat};
use crate::limits::STREAM_ITEMS_MAX;

thread_local! {
    /// The list for the next batch of items. With many streams, one for each would usually have left the CPU cache.
    static ITEMS: Cell<Vec<FeedItem>> = const { Cell::new(Vec::new()) };
}

/// A source of topic events.
pub(crate) trait Feed: Send + Unpin + 'static {
    /// Appends up to `max` items. Returns `false` once the feed has ended.
    fn poll_next(&mut self, context: &mut Context<'_>, into: &mut Vec<FeedItem>, max: usize) -> Poll<bool>;

    /// Returns the cursor after every item that has been returned or skipped.
    fn position(&mut self) -> Option<Cursor> {
        None
    }

    /// Returns whether every event from before the subscription has been returned or skipped.
    fn is_caught_up(&self) -> bool {
        true
    }

    fn set_principal(&mut self, _principal: &Principal) {}
}

impl Feed for Subscription {
    fn poll_next(&mut self, context: &mut Context<'_>, into: &mut Vec<FeedItem>, max: usize) -> Poll<bool> {
        Subscription::poll_next(self, context, into, max)
    }

    fn position(&mut self) -> Option<Cursor> {
        Some(Subscription::position(self))
    }

    fn is_caught_up(&self) -> bool {
        Subscription::is_caught_up(self)
    }

    fn set_principal(&mut self, principal: &Principal) {
        Subscription::set_principal(self, principal);
    }
}

/// What a stream does when it has missed events.
#[derive(Clone, Copy)]
pub(super) enum Losses {
    SendNotice,
    Fail,
    /// The client has asked to skip events when it is slow.
    Ignore,
}

impl Losses {
    pub(super) fn new(has_control: bool, slow: SlowConsumerPolicy) -> Self {
        match has_control {
            true => Self::SendNotice,
            false if slow == SlowConsumerPolicy::default() => Self::Fail,
            false => Self::Ignore,
        }
    }
}

pub(super) struct TopicSource<F> {
    feed: F,
    format: Format,
    codec: Arc<Codec>,
    /// The newest cursor that the client knows.
    sent: Cursor,
    presence: Option<Box<PresenceWatcher>>,
    /// Causes the broker event `connection.close` when the stream ends.
    _connection: Option<Box<(Connection, Outbox)>>,
    /// Whether the client has yet to be told that the replay is complete.
    announces_live: bool,
    ending: Option<Box<Ending>>,
    losses: Losses,
}

impl<F: Feed> TopicSource<F> {
    pub(super) fn new(feed: F, start: Cursor, format: Format, codec: Arc<Codec>) -> Self {
        Self {
            feed,
            format,
            codec,
            sent: start,
            presence: None,
            _connection: None,
            announces_live: false,
            ending: None,
            losses: Losses::SendNotice,
        }
    }

    pub(super) fn with_connection(self, connection: Option<(Connection, Outbox)>) -> Self {
        Self { _connection: connection.map(Box::new), ..self }
    }

    pub(super) fn with_presence(self, watcher: Option<PresenceWatcher>) -> Self {
        Self { presence: watcher.map(Box::new), ..self }
    }

    pub(super) fn with_live_notice(self, announces_live: bool) -> Self {
        Self { announces_live, ..self }
    }

    pub(super) fn with_ending(self, ending: &Ending) -> Self {
        Self { ending: ending.is_set().then(|| Box::new(ending.clone())), ..self }
    }

    pub(super) fn with_losses(self, losses: Losses) -> Self {
        Self { losses, ..self }
    }

    /// Removes the items that must not be sent. Returns the step that follows the others, if the stream ends there.
    fn cut(&self, items: &mut Vec<FeedItem>) -> Option<Step> {
        if matches!(self.losses, Losses::Ignore) {
            items.retain(|item| matches!(item, FeedItem::Event(_)));
        }
        let (len, step) = items.iter().enumerate().find_map(|(index, item)| match item {
            FeedItem::Event(event) => {
                self.ending.as_ref()?.is_last(event, &self.codec).then_some((index + 1, Step::Ended))
            }
            FeedItem::Lost { .. } => matches!(self.losses, Losses::Fail).then_some((index, Step::Lost)),
        })?;
        items.truncate(len);
        Some(step)
    }

    fn take_live_notice(&mut self) -> Option<Step> {
        (self.announces_live && self.feed.is_caught_up()).then(|| {
            self.announces_live = false;
            Step::Write(control(None, &json!({"live": true})))
        })
    }

    /// Appends items to the output. A single shared buffer is returned instead, so that it is not copied.
    fn encode(&mut self, items: &mut Vec<FeedItem>, output: &mut Output) -> Step {
        let count = items.len() as u64;
        let mut step = Step::Continue;
        let mut skipped = 0;
        if count > 1 {
            let size = |item: &FeedItem| match item {
                FeedItem::Event(event) if is_unshared(event) => event.frame.as_bytes().len() + 256,
                _ => 0,
            };
            output.reserve(items.iter().map(size).sum());
        }
        for item in items.drain(..) {
            let (cursor, bytes) = match item {
                FeedItem::Event(event) => (event.cursor, self.encode_event(&event, output)),
                FeedItem::Lost { requested, resumed_from } => {
                    let cursor = resumed_from.to_string();
                    let members = json!({"lost": true, "requested": requested, "resumedFrom": cursor});
                    (resumed_from, Some(control(Some(&cursor), &members)))
                }
            };
            let Some(bytes) = bytes else {
                skipped += 1;
                continue;
            };
            self.sent = cursor;
            if count == 1 && !bytes.is_empty() {
                step = Step::Write(bytes);
            } else if !bytes.is_empty() {
                output.push(bytes);
            }
        }
        self.codec.counters.delivered.add(count - skipped);
        self.codec.counters.undeliverable.add(skipped);
        step
    }

    /// Returns `None` if the event is undeliverable, and no bytes if it has appended the event itself.
    fn encode_event(&self, event: &SharedEvent, output: &mut Output) -> Option<Bytes> {
        let Self { format, codec, .. } = self;
        if !format.is_bare && is_unshared(event) {
            codec.counters.sse_encoded.add(1);
            return format.push_unshared(output, event, codec).ok().map(|()| Bytes::new());
        }
        if !DataChunks::applies_to(&event.frame) {
            return Some(format.shared(event, codec)).filter(|bytes| !bytes.is_empty());
        }
        output.push(topic_comment(event, codec).unwrap_or_default());
        let json_format = JsonFormat::for_feed(event);
        format.push(output, &event.cursor.to_string(), codec.feed_event(event), json_format, codec).ok()?;
        codec.counters.sse_encoded.add(1);
        Some(Bytes::new())
    }
}

impl<F: Feed> EventSource for TopicSource<F> {
    const SENDS_LAST_EVENTS: bool = true;

    fn poll_step(&mut self, context: &mut Context<'_>, output: &mut Output) -> Poll<Step> {
        if let Some(Poll::Ready(event)) = self.presence.as_mut().map(|watcher| watcher.poll_next(context)) {
            return Poll::Ready(Step::Write(control(None, &crate::presence::sse_json(&event))));
        }
        if let Some(step) = self.take_live_notice() {
            return Poll::Ready(step);
        }
        let mut items = ITEMS.take();
        let step = match self.feed.poll_next(context, &mut items, STREAM_ITEMS_MAX) {
            Poll::Ready(true) => {
                let last_step = self.cut(&mut items);
                Poll::Ready(match (self.encode(&mut items, output), last_step) {
                    (step, None) => step,
                    (Step::Write(bytes), Some(last_step)) => {
                        output.push(bytes);
                        last_step
                    }
                    (_, Some(last_step)) => last_step,
                })
            }
            Poll::Ready(false) => return Poll::Ready(Step::Stopped),
            Poll::Pending => self.take_live_notice().map_or(Poll::Pending, Poll::Ready),
        };
        ITEMS.set(items);
        step
    }

    fn is_replaying(&self) -> bool {
        !self.feed.is_caught_up()
    }

    fn take_position(&mut self) -> Option<Cursor> {
        self.sent = self.feed.position().filter(|cursor| cursor.position > self.sent.position)?;
        Some(self.sent)
    }

    fn set_principal(&mut self, principal: &Principal) {
        self.feed.set_principal(principal);
    }
}

#[cfg(test)]
mod tests;
