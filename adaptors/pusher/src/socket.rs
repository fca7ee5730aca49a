//! The part of a connection that other connections and the HTTP API reach.

use std::sync::{Mutex, OnceLock};

use framegate_adaptor_api::broker::ConsumerId;
use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::bytes::Bytes;
use framegate_adaptor_api::connections::{ConnectionHandle, Disconnect, DisconnectCause};
use framegate_adaptor_api::uuid::Uuid;

use crate::limits::MEMBER_EVENTS_BYTES_MAX;
use crate::user::User;

pub(crate) struct Socket {
    pub(crate) id: String,
    connection: OnceLock<ConnectionHandle>,
    waiting: Mutex<Waiting>,
}

/// What a connection must tell its client about a subscription.
pub(crate) enum Notice {
    /// The subscription has succeeded, and the channel has these members.
    Joined(Vec<User>),
    Refused(String),
    Event(Bytes),
}

#[derive(Default)]
struct Waiting {
    notices: Vec<(ConsumerId, Notice)>,
    event_bytes: usize,
}

impl Socket {
    pub(crate) fn new() -> Self {
        // Signatures name the id, so it is random: a counter would make old ones valid again after a restart.
        let number = || Uuid::new_v4().as_u64_pair().1 % 1_000_000_000_000;
        Self {
            id: format!("{}.{}", number(), number()),
            connection: OnceLock::new(),
            waiting: Mutex::default(),
        }
    }

    pub(crate) fn attach(&self, connection: ConnectionHandle) {
        self.connection.get_or_init(|| connection);
    }

    pub(crate) fn wake(&self) {
        if let Some(connection) = self.connection.get() {
            connection.wake();
        }
    }

    pub(crate) fn terminate(&self) {
        if let Some(connection) = self.connection.get() {
            connection
                .close(Disconnect::new(DisconnectCause::Plugin, "the app terminated the user's connections"));
        }
    }

    pub(crate) fn notify(&self, consumer: ConsumerId, notice: Notice) {
        let mut waiting = self.waiting.locked();
        if waiting.event_bytes <= MEMBER_EVENTS_BYTES_MAX {
            if let Notice::Event(event) = &notice {
                waiting.event_bytes += event.len();
            }
            waiting.notices.push((consumer, notice));
        }
        if waiting.notices.len() == 1 {
            self.wake();
        }
    }

    /// Returns the waiting notices, or `None` if there were too many events to keep.
    pub(crate) fn take_notices(&self) -> Option<Vec<(ConsumerId, Notice)>> {
        let waiting = std::mem::take(&mut *self.waiting.locked());
        (waiting.event_bytes <= MEMBER_EVENTS_BYTES_MAX).then_some(waiting.notices)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_reports_that_it_has_missed_member_events() {
        let socket = Socket::new();
        let event = Bytes::from(vec![0; MEMBER_EVENTS_BYTES_MAX / 2]);
        for (count, expected) in [(2, Some(2)), (4, None)] {
            (0..count).for_each(|_| socket.notify(ConsumerId(1), Notice::Event(event.clone())));
            assert_eq!(socket.take_notices().map(|notices| notices.len()), expected);
        }
    }
}
