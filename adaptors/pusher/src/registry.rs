//! The occupied channels of an app, their members, and its signed-in users.
//!
//! Member events and webhook events are queued under the registry's lock, so everyone sees changes in the same order.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::broker::{ConsumerId, Name};
use framegate_adaptor_api::bytes::Bytes;
use framegate_adaptor_api::connections::{ConnectionHandle, Disconnect, DisconnectCause};
use framegate_adaptor_api::tokio::runtime::Handle;
use framegate_adaptor_api::tokio::time::sleep;
use framegate_adaptor_api::uuid::Uuid;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::channel::{Channel, ChannelKind};
use crate::limits::{DELAYED_LEAVES_MAX, MEMBER_EVENTS_BYTES_MAX, MEMBERS_BYTES_MAX, MEMBERS_MAX};
use crate::message::channel_event;
use crate::webhook::{EventKind, Webhooks};

/// The part of a connection that other connections and the HTTP API reach.
pub(crate) struct Socket {
    pub(crate) id: String,
    connection: OnceLock<ConnectionHandle>,
    member_events: Mutex<MemberEvents>,
}

#[derive(Default)]
struct MemberEvents {
    events: Vec<(ConsumerId, Bytes)>,
    bytes: usize,
}

impl Socket {
    pub(crate) fn new() -> Self {
        // Signatures name the id, so it is random: a counter would make old ones valid again after a restart.
        let number = || Uuid::new_v4().as_u64_pair().1 % 1_000_000_000_000;
        Self {
            id: format!("{}.{}", number(), number()),
            connection: OnceLock::new(),
            member_events: Mutex::default(),
        }
    }

    pub(crate) fn attach(&self, connection: ConnectionHandle) {
        self.connection.get_or_init(|| connection);
    }

    /// Returns the waiting member events, or `None` if there were too many to keep.
    pub(crate) fn take_member_events(&self) -> Option<Vec<(ConsumerId, Bytes)>> {
        let waiting = std::mem::take(&mut *self.member_events.locked());
        (waiting.bytes <= MEMBER_EVENTS_BYTES_MAX).then_some(waiting.events)
    }

    pub(crate) fn wake(&self) {
        if let Some(connection) = self.connection.get() {
            connection.wake();
        }
    }

    pub(crate) fn push_member_event(&self, consumer: ConsumerId, event: &Bytes) {
        let mut waiting = self.member_events.locked();
        if waiting.bytes <= MEMBER_EVENTS_BYTES_MAX {
            waiting.bytes += event.len();
            waiting.events.push((consumer, event.clone()));
        }
        if waiting.events.len() == 1 {
            self.wake();
        }
    }
}

/// A user whom the backend has vouched for. It serializes as the data of `member_added`.
#[derive(Serialize)]
pub(crate) struct User {
    #[serde(rename = "user_id")]
    pub(crate) id: String,
    #[serde(rename = "user_info")]
    pub(crate) info: Option<Box<RawValue>>,
}

impl User {
    pub(crate) fn bytes(&self) -> usize {
        self.id.len() + self.info.as_ref().map_or(0, |info| info.get().len())
    }
}

struct Member {
    /// The user as its first connection described it.
    user: Arc<User>,
    subscribers: Vec<(Arc<Socket>, ConsumerId)>,
    /// The ended subscriptions that keep the user a member until the leave delay has passed.
    pending_leaves: usize,
}

struct OccupiedChannel {
    channel: Channel,
    subscriptions: usize,
    /// The ended subscriptions that keep the channel occupied until the leave delay has passed.
    pending_leaves: usize,
    members: BTreeMap<String, Member>,
    members_bytes: usize,
}

impl OccupiedChannel {
    fn notify_members(&self, event: &str, data: &str) {
        let event = channel_event(event, &self.channel.name, data);
        for (socket, consumer) in self.members.values().flat_map(|member| &member.subscribers) {
            socket.push_member_event(*consumer, &event);
        }
    }

    fn has_room_for(&self, user: &User) -> bool {
        self.members.contains_key(&user.id)
            || (self.members.len() < MEMBERS_MAX && self.members_bytes + user.bytes() <= MEMBERS_BYTES_MAX)
    }

    fn counts(&self) -> Counts {
        Counts { subscriptions: self.subscriptions, users: self.members.len() }
    }

    fn users(&self) -> Vec<Arc<User>> {
        self.members.values().map(|member| Arc::clone(&member.user)).collect()
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) subscriptions: usize,
    pub(crate) users: usize,
}

pub(crate) struct Registry {
    channels: Mutex<HashMap<Name, OccupiedChannel>>,
    /// The sockets of each signed-in user.
    signed_in: Mutex<HashMap<String, Vec<Arc<Socket>>>>,
    webhooks: Arc<Webhooks>,
    leave_delay: Duration,
    /// The number of leaves that wait for it.
    delayed_leaves: AtomicUsize,
}

impl Registry {
    pub(crate) fn new(webhooks: Arc<Webhooks>, leave_delay: Duration) -> Self {
        Self {
            channels: Mutex::default(),
            signed_in: Mutex::default(),
            webhooks,
            leave_delay,
            delayed_leaves: AtomicUsize::new(0),
        }
    }

    /// Adds a subscriber, which is a `user` in a presence channel. Returns the members, including that user.
    pub(crate) fn join(
        &self,
        channel: &Channel,
        user: Option<&Arc<User>>,
        socket: &Arc<Socket>,
        consumer: ConsumerId,
    ) -> Result<Vec<Arc<User>>, String> {
        // Neither the HTTP API nor webhooks report the channels of signed-in users.
        if channel.kind == ChannelKind::User {
            return Ok(Vec::new());
        }
        let mut channels = self.channels.locked();
        let occupied = channels.entry(channel.name.clone()).or_insert_with(|| {
            self.webhooks.send(EventKind::ChannelOccupied, channel, &[]);
            OccupiedChannel {
                channel: channel.clone(),
                subscriptions: 0,
                pending_leaves: 0,
                members: BTreeMap::new(),
                members_bytes: 0,
            }
        });
        if let Some(user) = user {
            if !occupied.has_room_for(user) {
                return Err(format!(
                    "the channel is limited to {MEMBERS_MAX} members and {MEMBERS_BYTES_MAX} bytes"
                ));
            }
            let subscriber = (Arc::clone(socket), consumer);
            if let Some(member) = occupied.members.get_mut(&user.id) {
                member.subscribers.push(subscriber);
            } else {
                let data = serde_json::to_string(&**user).expect("a user is serializable");
                occupied.notify_members("pusher_internal:member_added", &data);
                occupied.members.insert(
                    user.id.clone(),
                    Member { user: Arc::clone(user), subscribers: vec![subscriber], pending_leaves: 0 },
                );
                occupied.members_bytes += user.bytes();
                self.webhooks.send(EventKind::MemberAdded, channel, &[("user_id", Some(user.id.as_str()))]);
            }
        }
        occupied.subscriptions += 1;
        Ok(occupied.users())
    }

    /// Undoes a successful [`join`](Self::join). The others learn of it after the leave delay, unless the user returns.
    pub(crate) fn leave(self: &Arc<Self>, channel: &Channel, user: Option<&User>, socket: &Arc<Socket>) {
        let mut channels = self.channels.locked();
        let Some(occupied) = channels.get_mut(&channel.name) else { return };
        occupied.subscriptions -= 1;
        occupied.pending_leaves += 1;
        if let Some(member) = user.and_then(|user| occupied.members.get_mut(&user.id)) {
            member.subscribers.retain(|(other, _)| !Arc::ptr_eq(other, socket));
            member.pending_leaves += 1;
        }
        drop(channels);

        let may_wait =
            !self.leave_delay.is_zero() && self.delayed_leaves.load(Ordering::Relaxed) < DELAYED_LEAVES_MAX;
        let Some(runtime) = Handle::try_current().ok().filter(|_| may_wait) else {
            return self.complete_leave(channel, user);
        };
        self.delayed_leaves.fetch_add(1, Ordering::Relaxed);
        let registry = Arc::clone(self);
        let channel = channel.clone();
        // Only the id is kept, because a user's data can be large.
        let user = user.map(|user| User { id: user.id.clone(), info: None });
        runtime.spawn(async move {
            sleep(registry.leave_delay).await;
            registry.delayed_leaves.fetch_sub(1, Ordering::Relaxed);
            registry.complete_leave(&channel, user.as_ref());
        });
    }

    fn complete_leave(&self, channel: &Channel, user: Option<&User>) {
        let mut channels = self.channels.locked();
        let Some(occupied) = channels.get_mut(&channel.name) else { return };
        if let Some(user) = user
            && let Some(member) = occupied.members.get_mut(&user.id)
        {
            member.pending_leaves -= 1;
            if member.subscribers.is_empty() && member.pending_leaves == 0 {
                occupied.members_bytes -= member.user.bytes();
                occupied.members.remove(&user.id);
                occupied.notify_members(
                    "pusher_internal:member_removed",
                    &json!({"user_id": user.id}).to_string(),
                );
                self.webhooks.send(EventKind::MemberRemoved, channel, &[("user_id", Some(user.id.as_str()))]);
            }
        }
        occupied.pending_leaves -= 1;
        if occupied.subscriptions == 0 && occupied.pending_leaves == 0 {
            channels.remove(&channel.name);
            self.webhooks.send(EventKind::ChannelVacated, channel, &[]);
        }
    }

    pub(crate) fn sign_in(&self, user: &User, socket: &Arc<Socket>) {
        self.signed_in.locked().entry(user.id.clone()).or_default().push(Arc::clone(socket));
    }

    pub(crate) fn sign_out(&self, user: &User, socket: &Arc<Socket>) {
        let mut signed_in = self.signed_in.locked();
        let Some(sockets) = signed_in.get_mut(&user.id) else { return };
        sockets.retain(|other| !Arc::ptr_eq(other, socket));
        if sockets.is_empty() {
            signed_in.remove(&user.id);
        }
    }

    /// Closes a user's connections. Those of presence members count too, because many apps never sign users in.
    pub(crate) fn terminate(&self, user_id: &str) {
        let mut sockets = self.signed_in.locked().get(user_id).cloned().unwrap_or_default();
        for member in self.channels.locked().values().filter_map(|occupied| occupied.members.get(user_id)) {
            sockets.extend(member.subscribers.iter().map(|(socket, _)| Arc::clone(socket)));
        }
        for connection in sockets.iter().filter_map(|socket| socket.connection.get()) {
            connection
                .close(Disconnect::new(DisconnectCause::Plugin, "the app terminated the user's connections"));
        }
    }

    pub(crate) fn occupied(&self, prefix: &str) -> Vec<(Channel, Counts)> {
        let channels = self.channels.locked();
        let selected = channels
            .values()
            .filter(|occupied| occupied.subscriptions > 0 && occupied.channel.name.starts_with(prefix));
        selected.map(|occupied| (occupied.channel.clone(), occupied.counts())).collect()
    }

    pub(crate) fn counts(&self, channel: &Channel) -> Counts {
        self.channels.locked().get(&channel.name).map(OccupiedChannel::counts).unwrap_or_default()
    }

    pub(crate) fn users(&self, channel: &Channel) -> Vec<Arc<User>> {
        self.channels.locked().get(&channel.name).map(OccupiedChannel::users).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn join(registry: &Registry, id: &str, info_bytes: usize) -> Result<(Arc<User>, Arc<Socket>), String> {
        let info = RawValue::from_string("1".repeat(info_bytes)).ok();
        let user = Arc::new(User { id: id.to_owned(), info });
        let socket = Arc::new(Socket::new());
        registry.join(&channel(), Some(&user), &socket, ConsumerId(1))?;
        Ok((user, socket))
    }

    fn channel() -> Channel {
        Channel::parse("presence-a", "").unwrap()
    }

    #[test]
    fn a_full_channel_admits_only_its_members_until_one_leaves() {
        let registry = Arc::new(Registry::new(Arc::default(), Duration::ZERO));
        join(&registry, "a", 1).unwrap();
        let (user, socket) = join(&registry, "b", MEMBERS_BYTES_MAX - 3).unwrap();
        assert!(join(&registry, "c", 1).is_err());
        join(&registry, "a", 1).unwrap();
        registry.leave(&channel(), Some(&*user), &socket);
        join(&registry, "c", 1).unwrap();
        assert_eq!(registry.counts(&channel()).subscriptions, 3);
    }

    #[test]
    fn a_socket_reports_that_it_has_missed_member_events() {
        let socket = Socket::new();
        let event = Bytes::from(vec![0; MEMBER_EVENTS_BYTES_MAX / 2]);
        for (count, expected) in [(2, Some(2)), (4, None)] {
            (0..count).for_each(|_| socket.push_member_event(ConsumerId(1), &event));
            assert_eq!(socket.take_member_events().map(|events| events.len()), expected);
        }
    }
}
