//! The presence events that the shard has yet to publish.
//!
//! A subscriber cannot wait when it leaves, so an event that exceeds the budget is dropped and counted.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};

use super::event::PresentUser;
use crate::limits::PRESENCE_BACKLOG_BYTES_MAX;
use crate::lock::LockExt as _;
use crate::types::name::Name;

/// What has happened in a room.
pub(crate) enum Transition {
    /// The first subscription has started.
    Occupied,
    Join(PresentUser),
    Leave(PresentUser),
    /// The last subscription has ended.
    Vacated,
}

pub(crate) struct RoomEvent {
    pub(crate) vhost: Name,
    pub(crate) topic: Name,
    pub(crate) transition: Transition,
}

impl RoomEvent {
    pub(crate) fn user(&self) -> Option<&PresentUser> {
        match &self.transition {
            Transition::Join(user) | Transition::Leave(user) => Some(user),
            Transition::Occupied | Transition::Vacated => None,
        }
    }

    /// Estimates the memory, including the spare capacity of the backlog.
    fn bytes(&self) -> usize {
        let user_bytes = |user: &PresentUser| {
            user.user.len() + user.name.as_deref().map_or(0, str::len) + user.info_bytes()
        };
        2 * size_of::<Self>() + self.topic.len() + self.user().map_or(0, user_bytes)
    }
}

/// The shard that publishes the events. Its methods run under a room's lock, and must not block.
pub(crate) trait EventPublisher: Send + Sync {
    /// Returns whether a binding or subscription takes the presence events of a topic.
    fn has_receiver(&self, vhost: &Name, topic: &Name) -> bool;
    fn wake(&self);
    fn count_dropped(&self);
}

#[derive(Default)]
pub(crate) struct Backlog {
    publisher: AssertUnwindSafe<OnceLock<Box<dyn EventPublisher>>>,
    events: Mutex<VecDeque<RoomEvent>>,
    /// Changes only under the lock. It is atomic so that a pass without events takes no lock.
    bytes: AtomicUsize,
}

impl Backlog {
    pub(crate) fn set_publisher(&self, publisher: Box<dyn EventPublisher>) {
        let _ = self.publisher.set(publisher);
    }

    /// Queues an event if it has a receiver. The caller holds the room's lock, which keeps its events in order.
    pub(super) fn push(&self, vhost: &Name, topic: &Name, transition: impl FnOnce() -> Transition) {
        let Some(publisher) = self.publisher.get().filter(|publisher| publisher.has_receiver(vhost, topic))
        else {
            return;
        };
        let event = RoomEvent { vhost: vhost.clone(), topic: topic.clone(), transition: transition() };
        let mut events = self.events.locked();
        let bytes = self.bytes.load(Ordering::Relaxed) + event.bytes();
        if bytes > PRESENCE_BACKLOG_BYTES_MAX {
            return publisher.count_dropped();
        }
        events.push_back(event);
        self.bytes.store(bytes, Ordering::Release);
        drop(events);
        publisher.wake();
    }

    pub(super) fn wake_publisher(&self) {
        if let Some(publisher) = self.publisher.get() {
            publisher.wake();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::Acquire) == 0
    }

    pub(crate) fn pop(&self) -> Option<RoomEvent> {
        let mut events = self.events.locked();
        let event = events.pop_front()?;
        self.bytes.fetch_sub(event.bytes(), Ordering::Release);
        if events.is_empty() {
            events.shrink_to_fit();
        }
        Some(event)
    }
}
