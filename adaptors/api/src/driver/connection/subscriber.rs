//! The short path for topic events.
//!
//! A fan-out wakes thousands of connections whose state has left the CPU cache, and a full round touches all
//! of that state. The rounds of a subscriber therefore run behind a [`WakeFilter`], and only its
//! subscriptions get the task's own waker. An event then costs one poll of the subscriptions and one write.

use std::task::{Context, Poll};

use framegate_broker::feed::batch::{self, DEFERRED_BYTES_MAX, Stage};
use tokio::time::Instant;

use super::Connection;
use crate::driver::lifecycle::Phase;
use crate::driver::port::Port;
use crate::driver::transport::Transport;
use crate::driver::wake_filter::WakeFilter;

/// Polls of the subscriptions before the task yields. The last one usually only registers the waker.
const FEED_POLLS_MAX: usize = 4;

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    /// Runs full rounds, unless only a subscription has woken the task.
    pub(super) fn poll_rounds(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if std::mem::take(&mut self.has_deferred_write) {
            let now = Instant::now();
            self.write(cx, now);
            if self.needs_round(now)
                && let Some(filter) = &self.round_filter
            {
                filter.wake();
            }
            if batch::stage() == Stage::Write {
                return Poll::Pending;
            }
        }
        // Unfiltered rounds register the task's own waker, so the filter must not outlive them.
        let filter = self.round_filter.take();
        // Only a full round notices that a stop has sent its last event.
        if self.feeds.is_empty() || self.last_events.until().is_some() {
            return self.run_rounds(cx);
        }
        let filter = filter.unwrap_or_else(WakeFilter::new);
        if filter.poll(cx, |cx| self.run_rounds(cx)).is_ready() {
            return Poll::Ready(());
        }
        let may_forward =
            matches!(self.phase, Phase::Open) && self.ending.is_none() && self.last_events.until().is_none();
        if may_forward && !self.forward_events(cx) {
            filter.wake();
        }
        self.round_filter = Some(filter);
        Poll::Pending
    }

    /// Writes the available events. Returns `false` if that leaves work for a full round.
    fn forward_events(&mut self, cx: &mut Context<'_>) -> bool {
        let now = Instant::now();
        for _ in 0..FEED_POLLS_MAX {
            if !self.poll_feeds(cx, now) {
                return true;
            }
            // The batch's second poll only writes, so the subscriptions must register their waker now.
            if self.may_defer_write() && !self.encode_events(cx, now) {
                self.has_deferred_write = true;
                batch::defer_write();
                return true;
            }
            self.write(cx, now);
            if self.needs_round(now) {
                return false;
            }
        }
        false
    }

    /// Returns whether the output can wait for the second poll of a batch.
    fn may_defer_write(&self) -> bool {
        batch::stage() == Stage::Encode
            && matches!(self.phase, Phase::Open)
            && self.ending.is_none()
            && self.blocked_since.is_none()
            && self.transport.unwritten() <= DEFERRED_BYTES_MAX
            && !self.feeds.is_starting()
    }

    /// Returns whether output is blocked, or the session has done more than write.
    fn needs_round(&self, now: Instant) -> bool {
        !matches!(self.phase, Phase::Open)
            || self.transport.unwritten() > 0
            || !self.uplink.idle()
            || self.retry_input
            || self.ending.is_some()
            || self.tick_at.is_some_and(|at| at <= now)
            || self.session.has_pending_work()
    }
}
