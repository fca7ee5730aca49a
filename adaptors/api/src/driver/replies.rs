//! Tracks the replies that the broker still owes a connection.
//!
//! This determines how long a half-closed peer is served, and whether a session that leaves input unconsumed
//! is waiting for the broker.

use framegate_broker::{Answer, Effect, Request, RequestId};

#[derive(Debug, Default)]
pub(super) struct PendingReplies {
    /// The number of outstanding replies other than long polls.
    replies: usize,
    /// The latest publish that awaits a cumulative confirm, which also covers the publishes before it.
    watermark: Option<RequestId>,
    /// Fetches that may wait a long time for a message.
    long_polls: Vec<RequestId>,
}

impl PendingReplies {
    pub(super) fn on_request(&mut self, id: RequestId, request: &Request) {
        match request {
            Request::Publish(publish) if publish.answer == Answer::Cumulative => self.watermark = Some(id),
            Request::Publish(publish) if publish.answer == Answer::None => {}
            Request::Settle(settle) if !settle.answer => {}
            Request::Report(_) | Request::Configure(_) => {}
            Request::Fetch(fetch) | Request::FetchGroup(fetch, _) if fetch.wait_ms > 0 => {
                self.long_polls.push(id);
            }
            _ => self.replies += 1,
        }
    }

    pub(super) fn on_store_request(&mut self) {
        self.replies += 1;
    }

    pub(super) fn on_effect(&mut self, effect: &Effect) {
        match effect {
            Effect::Reply(id, _) => match self.long_polls.iter().position(|pending| pending == id) {
                Some(index) => drop(self.long_polls.swap_remove(index)),
                None => self.replies = self.replies.saturating_sub(1),
            },
            Effect::Confirmed { upto: id } | Effect::Refused { id, .. } => {
                self.watermark = self.watermark.filter(|last| last > id);
            }
            _ => {}
        }
    }

    /// Returns whether replies other than long polls are outstanding.
    pub(super) fn has_prompt(&self) -> bool {
        self.replies > 0 || self.watermark.is_some()
    }

    /// Returns whether any reply is outstanding.
    pub(super) fn has_any(&self) -> bool {
        self.has_prompt() || !self.long_polls.is_empty()
    }
}
