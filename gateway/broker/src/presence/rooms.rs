//! The tables of rooms, one for each vhost that has a subscription.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use super::backlog::{Backlog, Transition};
use super::changes::{Changes, Waiting};
use super::event::{PresenceChange, PresentUser, UserPage};
use super::leaves::{DelayedLeaves, Leave};
use super::room::{Room, View};
use crate::access::{Action, Principal};
use crate::lock::LockExt as _;
use crate::types::error::{Access, Kind};
use crate::types::fence::{Fence, Wait};
use crate::types::name::Name;

/// The number of tables among which a vhost's rooms are divided. It keeps locks free and resizing short.
const STRIPES: usize = 128;

/// The presence state of one broker.
#[derive(Default)]
pub(crate) struct Registry {
    vhosts: Mutex<HashMap<Name, Weak<Rooms>>>,
    /// The number of changes that watchers have not read.
    pub(super) buffered: Arc<AtomicUsize>,
    pub(crate) backlog: Arc<Backlog>,
    pub(crate) leaves: Arc<DelayedLeaves>,
    /// Closed while subscribers are expected to rejoin after a takeover.
    rejoined: Arc<OnceLock<Fence>>,
}

impl Registry {
    pub(crate) fn new(leave_delay_ms: u64) -> Self {
        Self { leaves: Arc::new(DelayedLeaves::new(leave_delay_ms)), ..Self::default() }
    }

    pub(crate) fn delay_watchers(&self, delay: Duration) {
        let until = Instant::now() + delay;
        let _ = self.rejoined.set(Fence::conditional(Box::new(move || Instant::now() >= until)));
    }

    /// Returns the rooms of a vhost, which are dropped with their last reference.
    pub(super) fn rooms(&self, vhost: &Name, fence: &Fence) -> Arc<Rooms> {
        let mut vhosts = self.vhosts.locked();
        if let Some(rooms) = vhosts.get(vhost).and_then(Weak::upgrade) {
            return rooms;
        }
        vhosts.retain(|_, rooms| rooms.strong_count() > 0);
        let rooms = Arc::new(Rooms {
            vhost: vhost.clone(),
            backlog: Arc::clone(&self.backlog),
            leaves: Arc::downgrade(&self.leaves),
            stripes: (0..STRIPES).map(|_| Mutex::default()).collect(),
            hasher: RandomState::new(),
            buffered: Arc::clone(&self.buffered),
            rejoined: Arc::clone(&self.rejoined),
            fence: fence.clone(),
        });
        vhosts.insert(vhost.clone(), Arc::downgrade(&rooms));
        rooms
    }

    /// Returns what `principal` may see of the users of a topic.
    pub(crate) fn users(
        &self,
        principal: &Principal,
        vhost: &Name,
        topic: &Name,
        after: Option<&str>,
        limit: usize,
    ) -> UserPage {
        let rooms = self.vhosts.locked().get(vhost).and_then(Weak::upgrade);
        let Some(rooms) =
            rooms.filter(|_| principal.may(Action::Use(Access::Read, Kind::Topic, topic), vhost))
        else {
            return UserPage::default();
        };
        let view = View::of(principal, topic, vhost);
        rooms.stripe(topic).locked().get(topic).map(|room| room.page(view, after, limit)).unwrap_or_default()
    }
}

/// The rooms of one vhost, by topic name.
pub(super) struct Rooms {
    vhost: Name,
    backlog: Arc<Backlog>,
    /// Weak, because each delayed leave refers to its rooms.
    leaves: Weak<DelayedLeaves>,
    stripes: Box<[Mutex<HashMap<Name, Room>>]>,
    hasher: RandomState,
    buffered: Arc<AtomicUsize>,
    rejoined: Arc<OnceLock<Fence>>,
    pub(super) fence: Fence,
}

impl Rooms {
    /// Adds a subscription, and its user unless that is not listed.
    pub(super) fn join(&self, topic: &Name, user: Option<&PresentUser>) {
        notify(self.edit(topic, |room| {
            room.subscriptions += 1;
            if room.subscriptions == 1 {
                self.backlog.push(&self.vhost, topic, || Transition::Occupied);
            }
            let joined = user.filter(|user| room.all.users.add(user))?;
            self.backlog.push(&self.vhost, topic, || Transition::Join(joined.clone()));
            room.all.report(PresenceChange::Join(joined.clone()))
        }));
    }

    /// Shows a subscription of `user`, which started at `since_ms`, to untrusted readers.
    pub(super) fn announce(&self, topic: &Name, user: &Name, since_ms: u64) {
        notify(self.edit(topic, |room| {
            let present = room.all.users.get_mut(user)?.clone();
            let joined = PresentUser { connections: 1, pending_leaves: 0, since_ms, ..present };
            let roster = room.roster(View::Announced);
            roster.users.add(&joined).then(|| roster.report(PresenceChange::Join(joined)))?
        }));
    }

    /// Removes a subscription, at once or after the leave delay. `user` is empty if it is not listed.
    pub(super) fn leave(self: &Arc<Self>, topic: &Name, user: &Name, is_announced: bool) {
        self.edit(topic, |room| {
            room.all.users.disconnect(user);
            if is_announced {
                room.roster(View::Announced).users.disconnect(user);
            }
        });
        let leave =
            || Leave { rooms: Arc::clone(self), topic: topic.clone(), user: user.clone(), is_announced };
        if self.leaves.upgrade().is_some_and(|leaves| leaves.delay_ms > 0 && leaves.try_push(leave())) {
            self.backlog.wake_publisher();
        } else {
            self.complete_leave(topic, user, is_announced);
        }
    }

    pub(super) fn complete_leave(&self, topic: &Name, user: &Name, is_announced: bool) {
        let waiting = self.edit(topic, |room| {
            let left = room.all.users.remove(user);
            if let Some(left) = &left {
                self.backlog.push(&self.vhost, topic, || Transition::Leave(left.clone()));
            }
            room.subscriptions -= 1;
            if room.subscriptions == 0 {
                self.backlog.push(&self.vhost, topic, || Transition::Vacated);
            }
            let announced = room.announced.as_mut().filter(|_| is_announced);
            [
                left.and_then(|left| room.all.report(PresenceChange::Leave(left))),
                announced.and_then(|roster| {
                    let left = roster.users.remove(user)?;
                    roster.report(PresenceChange::Leave(left))
                }),
            ]
        });
        waiting.into_iter().for_each(notify);
    }

    /// Returns what a new watcher must wait for while subscribers are still rejoining.
    pub(super) fn wait_until_complete(&self) -> Option<Wait> {
        let rejoined = self.rejoined.get().filter(|rejoined| !rejoined.is_open())?.wait();
        let opened = self.fence.wait();
        Some(Box::pin(async move {
            rejoined.await?;
            opened.await
        }))
    }

    /// Adds a watcher to a room, and returns its position in the room's changes.
    pub(super) fn watch(&self, topic: &Name, view: View) -> u64 {
        let create = || Box::new(Changes::new(Arc::clone(&self.buffered)));
        self.edit(topic, |room| room.roster(view).changes.get_or_insert_with(create).add_watcher())
    }

    /// Runs `edit` on a room, which is created before and removed afterwards as necessary.
    pub(super) fn edit<T>(&self, topic: &Name, edit: impl FnOnce(&mut Room) -> T) -> T {
        let mut rooms = self.stripe(topic).locked();
        let room = rooms.entry(topic.clone()).or_default();
        let result = edit(room);
        if room.tidy() {
            rooms.remove(topic);
            let remaining = rooms.len();
            if remaining < rooms.capacity() / 8 {
                rooms.shrink_to(remaining * 2);
            }
        }
        result
    }

    fn stripe(&self, topic: &Name) -> &Mutex<HashMap<Name, Room>> {
        &self.stripes[self.hasher.hash_one(topic) as usize % STRIPES]
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.stripes.iter().map(|stripe| stripe.locked().len()).sum()
    }
}

/// Wakes watchers. The room's lock must be released first, because they take it at once.
fn notify(waiting: Option<Waiting>) {
    for (signal, index) in waiting.into_iter().flat_map(Waiting::into_values) {
        signal.notify(index);
    }
}
