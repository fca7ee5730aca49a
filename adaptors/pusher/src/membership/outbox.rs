//! The messages that wait to be sent on a link.

use std::sync::Mutex;

use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::tokio::sync::Notify;
use framegate_adaptor_api::tracing;

use super::messages::{Message, Scope};
use crate::limits::LINK_BACKLOG_BYTES_MAX;

pub(super) struct Outbox<T> {
    waiting: Mutex<Waiting<T>>,
    has_messages: Notify,
}

struct Waiting<T> {
    messages: Vec<(Scope, T)>,
    bytes: usize,
}

impl<T: Message> Outbox<T> {
    pub(super) fn new() -> Self {
        Self { waiting: Mutex::new(Waiting { messages: Vec::new(), bytes: 0 }), has_messages: Notify::new() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.waiting.locked().bytes
    }

    pub(super) fn push(&self, scope: &Scope, message: T) {
        let mut waiting = self.waiting.locked();
        if waiting.bytes <= LINK_BACKLOG_BYTES_MAX {
            waiting.bytes += message.bytes();
            waiting.messages.push((scope.clone(), message));
        }
        self.has_messages.notify_one();
    }

    /// Waits until there may be messages. Cancel-safe.
    pub(super) async fn changed(&self) {
        self.has_messages.notified().await;
    }

    /// Returns the waiting messages, or `None` if there were too many to keep. The link must then end, and the next
    /// one restores the state.
    pub(super) fn take(&self) -> Option<Vec<(Scope, T)>> {
        let mut waiting = self.waiting.locked();
        if waiting.bytes > LINK_BACKLOG_BYTES_MAX {
            tracing::warn!(
                "a link between gateways is too slow for Pusher's member events, and will be reopened"
            );
            return None;
        }
        waiting.bytes = 0;
        Some(std::mem::take(&mut waiting.messages))
    }
}

#[cfg(test)]
mod tests {
    use framegate_adaptor_api::broker::Name;

    use super::*;
    use crate::membership::messages::Report;

    #[test]
    fn an_outbox_reports_that_it_has_missed_messages() {
        let scope = Scope { app: Name::from_static("1"), vhost: Name::from_static("/") };
        let capacity = LINK_BACKLOG_BYTES_MAX / Report::Terminated.bytes();
        let outbox = Outbox::new();
        for (count, expected) in [(capacity, Some(capacity)), (capacity + 2, None)] {
            (0..count).for_each(|_| outbox.push(&scope, Report::Terminated));
            assert_eq!(outbox.take().map(|messages| messages.len()), expected);
        }
    }
}
