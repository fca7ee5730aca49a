//! Sends a live event once for all the upstream subscriptions that have it.
//!
//! Events are sent oldest first, so an event is normally the next one of every subscription that matches it. The
//! mirror finds these itself, and the owner lists only the exceptions, such as a subscription that is replaying.
//! Each subscription therefore yields the same items as if it were read alone.

use std::sync::Arc;
use std::task::{Context, Poll};

use super::{BATCH_MAX, Server, Upstream};
use crate::feed::FeedItem;
use crate::types::message::SharedEvent;

impl Server {
    /// Queues an upstream subscription's next live event, or sends its other items at once. Like the methods
    /// below, it returns `None` if the broker has stopped.
    pub(super) fn schedule(&mut self, watch: u32, items: &mut Vec<FeedItem>) -> Option<()> {
        match self.peek(watch) {
            Poll::Ready(Some((number, _))) => {
                self.due.insert((number, watch));
            }
            Poll::Ready(None) => {
                self.read_upstream(watch, items, BATCH_MAX)?;
                self.send_items(watch, items);
            }
            Poll::Pending => {}
        }
        Some(())
    }

    /// Sends the oldest live events, for one turn.
    pub(super) fn send_due(&mut self, items: &mut Vec<FeedItem>) -> Option<()> {
        let mut visited = 0;
        while visited < BATCH_MAX
            && let Some((number, watch)) = self.due.pop_first()
        {
            visited += 1;
            let event = match self.peek(watch) {
                Poll::Ready(Some((next, event))) if next == number => event,
                // Usually, the event has been sent for another subscription.
                _ => {
                    self.wake(watch);
                    continue;
                }
            };
            let matching = self.opened.find(&event.origin.vhost, &event.topic);
            visited += matching.len();
            if matching.len() > 1 {
                self.share(number, &event, &matching, items)?;
            } else {
                self.read_upstream(watch, items, 1)?;
                self.send_items(watch, items);
            }
            self.schedule(watch, items)?;
            if self.output.is_full() {
                break;
            }
        }
        Some(())
    }

    /// Sends an event for the `matching` subscriptions, unless one of them must send an older event first.
    fn share(
        &mut self,
        number: u64,
        event: &SharedEvent,
        matching: &[u32],
        items: &mut Vec<FeedItem>,
    ) -> Option<()> {
        let mut except = Vec::new();
        let mut is_oldest = true;
        for &watch in matching {
            match self.peek(watch) {
                Poll::Ready(Some((_, next))) if Arc::ptr_eq(&next, event) => {}
                Poll::Ready(Some((older, _))) if older < number => {
                    self.due.insert((older, watch));
                    is_oldest = false;
                }
                _ => except.push(watch),
            }
        }
        if !is_oldest {
            return Some(());
        }
        for &watch in matching {
            let Err(place) = except.binary_search(&watch) else { continue };
            self.read_upstream(watch, items, 1)?;
            if matches!(&items[..], [FeedItem::Event(next)] if Arc::ptr_eq(next, event))
                && let Some(upstream) = self.upstreams.get_mut(&watch)
            {
                upstream.sent_to = event.cursor.position;
                items.clear();
            } else {
                // For example, the ring has evicted the event meanwhile, or the fence has closed.
                self.send_items(watch, items);
                except.insert(place, watch);
            }
        }
        if except.len() < matching.len() {
            self.output.event(event);
            self.output.shared(&except);
        }
        Some(())
    }

    /// Returns the next live event of an upstream subscription, or `None` if the subscription must be read alone.
    fn peek(&self, watch: u32) -> Poll<Option<(u64, SharedEvent)>> {
        match self.upstreams.get(&watch) {
            Some(Upstream { subscription: Some(subscription), waker, joined, .. }) if joined.is_empty() => {
                subscription.poll_peek(&Context::from_waker(waker))
            }
            _ => Poll::Ready(None),
        }
    }

    fn wake(&self, watch: u32) {
        if let Some(upstream) = self.upstreams.get(&watch) {
            upstream.waker.wake_by_ref();
        }
    }
}
