//! Decides when unread output pauses reading.
//!
//! Only replies do, because further requests would add to them. Deliveries and events have limits of their own, and
//! a client may finish a blocking write before it reads them.

use std::task::Context;

use super::Connection;
use crate::driver::limits::REPLY_BYTES_MAX;
use crate::driver::port::Port;
use crate::driver::transport::Transport;

/// Tracks the replies in the unwritten output. Positions count from when that was last empty.
#[derive(Default)]
pub(super) struct UnwrittenReplies {
    bytes: usize,
    /// The position after the last reply.
    end: usize,
    /// The position after all output that the transport has taken.
    enqueued: usize,
}

impl UnwrittenReplies {
    /// Records that the session's output from `start` to `end`, which is not enqueued yet, consists of replies.
    pub(super) fn add(&mut self, start: usize, end: usize) {
        if end > start {
            self.bytes += end - start;
            self.end = self.enqueued.saturating_add(end);
        }
    }

    pub(super) fn on_enqueued(&mut self, bytes: usize) {
        self.enqueued = self.enqueued.saturating_add(bytes);
    }

    /// Records a write that has left `unwritten` bytes.
    pub(super) fn on_written(&mut self, unwritten: usize) {
        if unwritten == 0 {
            *self = Self::default();
        } else {
            self.bytes = self.bytes.min(self.end.saturating_sub(self.enqueued.saturating_sub(unwritten)));
        }
    }

    fn has_room(&self) -> bool {
        self.bytes <= REPLY_BYTES_MAX
    }
}

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    /// Returns whether to read more requests.
    pub(super) fn accepts_input(&mut self, cx: &mut Context<'_>) -> bool {
        self.uplink.idle()
            && !self.uplink.is_flushing()
            && self.replies.has_room()
            && (self.transport.unwritten() == 0 || !self.uplink.is_backlog_full(cx))
    }

    /// Returns whether the session may get replies. They wait for earlier output, unless input waits for them.
    pub(super) fn accepts_replies(&self) -> bool {
        self.transport.unwritten() == 0 || (self.transport.has_deferred_input() && self.replies.has_room())
    }

    /// Like `accepts_replies`, for the start of a subscription. Input also waits for one that holds back requests.
    pub(super) fn may_start_feeds(&self) -> bool {
        self.accepts_replies() || (self.feeds.is_awaited() && self.replies.has_room())
    }
}
