//! Follows the joins and leaves of a subscription's topics.
//!
//! Each topic of a watcher is either in its queue of topics with news, or registered with the room, which moves
//! it to that queue at the next change. A poll without news therefore costs the same for any number of topics.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use super::event::{PresenceChange, PresenceEvent};
use super::room::View;
use super::rooms::Rooms;
use crate::invariant::Invariant as _;
use crate::limits::PRESENCE_USERS_MAX;
use crate::lock::LockExt as _;
use crate::types::fence::Wait;
use crate::types::name::Name;

/// Yields the presence events of some topics. Created by
/// [`Subscription::watch_presence`](crate::Subscription::watch_presence).
///
/// The first event of each topic is a [`Sync`](PresenceChange::Sync). A watcher that falls behind gets another
/// one in place of the changes that it has missed. An anonymous reader gets only those, without names.
/// Another untrusted reader learns only of the users who watch the topic too.
pub struct PresenceWatcher(Source);

enum Source {
    Local(RoomWatcher),
    Remote(Box<dyn RemotePresence>),
}

/// The presence events that a watcher on another node yields.
pub(crate) trait RemotePresence: Send {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<PresenceEvent>;
}

/// Watches the rooms of this broker.
struct RoomWatcher {
    /// `None` if there are no topics.
    rooms: Option<Arc<Rooms>>,
    topics: Box<[Watched]>,
    signal: Arc<Signal>,
    /// Set while the watcher waits for the fence to open, or for subscribers to rejoin after a takeover.
    fence_wait: Option<Wait>,
}

struct Watched {
    topic: Name,
    view: View,
    /// The sequence number of the next change to read.
    position: u64,
    is_synced: bool,
}

/// The indexes of a watcher's topics that have news, and the task to wake for more.
pub(super) struct Signal(Mutex<(VecDeque<usize>, Option<Waker>)>);

impl Signal {
    pub(super) fn notify(&self, index: usize) {
        let mut state = self.0.locked();
        state.0.push_back(index);
        let waker = state.1.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn poll_index(&self, context: &Context<'_>) -> Poll<usize> {
        let (indexes, waker) = &mut *self.0.locked();
        if let Some(index) = indexes.pop_front() {
            return Poll::Ready(index);
        }
        match waker {
            Some(waker) => waker.clone_from(context.waker()),
            None => *waker = Some(context.waker().clone()),
        }
        Poll::Pending
    }
}

impl PresenceWatcher {
    pub(super) fn new(rooms: Option<Arc<Rooms>>, topics: &[(Name, View)]) -> Self {
        let watch = |&(ref topic, view): &(Name, View)| {
            let position = rooms.as_ref()?.watch(topic, view);
            Some(Watched { topic: topic.clone(), view, position, is_synced: false })
        };
        let topics: Box<[_]> = topics.iter().filter_map(watch).collect();
        let signal = Arc::new(Signal(Mutex::new(((0..topics.len()).collect(), None))));
        let fence_wait = rooms.as_deref().and_then(Rooms::wait_until_complete);
        Self(Source::Local(RoomWatcher { rooms, topics, signal, fence_wait }))
    }

    pub(crate) fn remote(source: Box<dyn RemotePresence>) -> Self {
        Self(Source::Remote(source))
    }

    /// Returns the next event, or registers the task's waker. Once the broker has lost its shard, this stays
    /// pending, and the subscription reports the end.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<PresenceEvent> {
        match &mut self.0 {
            Source::Local(watcher) => watcher.poll_next(context),
            Source::Remote(watcher) => watcher.poll_next(context),
        }
    }
}

impl RoomWatcher {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<PresenceEvent> {
        let Some(rooms) = &self.rooms else { return Poll::Pending };
        // The subscribers of other nodes leave an owner that gives up its shard, although they stay connected.
        if rooms.fence.is_draining() {
            return Poll::Pending;
        }
        if self.fence_wait.is_some() || !rooms.fence.is_open() {
            let opened =
                ready!(self.fence_wait.get_or_insert_with(|| rooms.fence.wait()).as_mut().poll(context));
            self.fence_wait = None;
            if opened.is_err() {
                return Poll::Pending;
            }
        }
        loop {
            let index = ready!(self.signal.poll_index(context));
            let Watched { topic, view, position, is_synced } = &mut self.topics[index];
            let read = rooms.edit(topic, |room| {
                let changes = room.roster(*view).changes.as_mut();
                let changes = changes.invariant("a watched room has a change buffer")?;
                let change = if *is_synced && *view != View::Count { changes.read(position) } else { None };
                if change.is_none() {
                    changes.skip(position);
                }
                let is_waiting = changes.wait(&self.signal, index, *position);
                let sync = || PresenceChange::Sync(room.page(*view, None, PRESENCE_USERS_MAX));
                Some((change.unwrap_or_else(sync), is_waiting))
            });
            let Some((change, is_waiting)) = read else { continue };
            *is_synced = true;
            if !is_waiting {
                self.signal.0.locked().0.push_back(index);
            }
            return Poll::Ready(PresenceEvent { topic: topic.clone(), change });
        }
    }
}

impl Drop for RoomWatcher {
    fn drop(&mut self) {
        let Some(rooms) = &self.rooms else { return };
        for Watched { topic, view, position, .. } in &self.topics {
            rooms.edit(topic, |room| {
                room.roster(*view).changes.take_if(|changes| changes.remove_watcher(&self.signal, *position));
            });
        }
    }
}

impl fmt::Debug for PresenceWatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PresenceWatcher").finish_non_exhaustive()
    }
}
