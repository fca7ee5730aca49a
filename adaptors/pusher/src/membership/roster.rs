//! A node's table of an app's local subscribers and users, with the member lists that they have been told.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use framegate_adaptor_api::broker::{ConsumerId, Name};
use serde_json::json;

use super::messages::{Order, Report, SubscriptionId, TerminationId};
use crate::message::channel_event;
use crate::socket::{Notice, Socket};
use crate::user::User;

struct Subscriber {
    socket: Arc<Socket>,
    consumer: ConsumerId,
    user: Option<User>,
    /// Whether an owner has confirmed the subscription.
    has_joined: bool,
}

struct Member {
    user: User,
    /// `false` if only an earlier owner has listed the member.
    is_listed: bool,
}

#[derive(Default)]
struct Audience {
    subscribers: HashMap<u64, Subscriber>,
    members: BTreeMap<String, Member>,
}

impl Audience {
    fn notify(&self, event: &str, channel: &str, data: &str) {
        let event = channel_event(event, channel, data);
        for subscriber in self.subscribers.values().filter(|subscriber| subscriber.has_joined) {
            subscriber.socket.notify(subscriber.consumer, Notice::Event(event.clone()));
        }
    }

    fn add_member(&mut self, channel: &str, user: User) {
        if let Some(member) = self.members.get_mut(user.id()) {
            member.is_listed = true;
            return;
        }
        let data = serde_json::to_string(&user).expect("a user is serializable");
        self.notify("pusher_internal:member_added", channel, &data);
        self.members.insert(user.id().to_owned(), Member { user, is_listed: true });
    }

    fn remove_member(&mut self, channel: &str, user_id: &str) {
        if self.members.remove(user_id).is_some() {
            self.notify("pusher_internal:member_removed", channel, &json!({"user_id": user_id}).to_string());
        }
    }

    fn remove_unlisted_members(&mut self, channel: &str) {
        let unlisted = self.members.values().filter(|member| !member.is_listed);
        for user in unlisted.map(|member| member.user.clone()).collect::<Vec<_>>() {
            self.remove_member(channel, user.id());
        }
    }

    fn confirm(&mut self, number: u64) {
        let Some(subscriber) = self.subscribers.get_mut(&number) else { return };
        if !subscriber.has_joined {
            subscriber.has_joined = true;
            let users = self.members.values().map(|member| member.user.clone()).collect();
            subscriber.socket.notify(subscriber.consumer, Notice::Joined(users));
        }
    }
}

#[derive(Default)]
pub(super) struct Roster {
    channels: HashMap<Name, Audience>,
    /// The sockets of each user, with the time of each sign-in and each presence subscription. Both count, because
    /// many apps never sign users in.
    users: HashMap<String, Vec<(Arc<Socket>, Instant)>>,
    last_number: u64,
    last_termination: TerminationId,
    /// Set while the nodes link to a new owner, whose member lists are therefore incomplete.
    keeps_unlisted_members: bool,
}

impl Roster {
    /// Adds a subscriber, which waits for the owner's answer.
    pub(super) fn join(
        &mut self,
        channel: &Name,
        user: Option<&User>,
        socket: &Arc<Socket>,
        consumer: ConsumerId,
    ) -> SubscriptionId {
        if let Some(user) = user {
            self.add_user(user, socket);
        }
        self.last_number += 1;
        let subscriber =
            Subscriber { socket: Arc::clone(socket), consumer, user: user.cloned(), has_joined: false };
        self.channels.entry(channel.clone()).or_default().subscribers.insert(self.last_number, subscriber);
        SubscriptionId { channel: channel.clone(), number: self.last_number }
    }

    pub(super) fn leave(&mut self, id: &SubscriptionId) {
        let Some(audience) = self.channels.get_mut(&id.channel) else { return };
        let subscriber = audience.subscribers.remove(&id.number);
        if audience.subscribers.is_empty() {
            self.channels.remove(&id.channel);
        }
        if let Some(Subscriber { socket, user: Some(user), .. }) = subscriber {
            self.remove_user(&user, &socket);
        }
    }

    pub(super) fn add_user(&mut self, user: &User, socket: &Arc<Socket>) {
        self.users.entry(user.id().to_owned()).or_default().push((Arc::clone(socket), Instant::now()));
    }

    pub(super) fn remove_user(&mut self, user: &User, socket: &Arc<Socket>) {
        let Some(sockets) = self.users.get_mut(user.id()) else { return };
        if let Some(index) = sockets.iter().rposition(|(other, _)| Arc::ptr_eq(other, socket)) {
            sockets.remove(index);
        }
        if sockets.is_empty() {
            self.users.remove(user.id());
        }
    }

    /// Returns the reports that register all subscriptions on a new link. Until [`settle`](Self::settle), no member
    /// leaves just because the owner does not list it.
    pub(super) fn restore(&mut self) -> impl Iterator<Item = Report> {
        self.keeps_unlisted_members = true;
        self.channels.iter().flat_map(|(channel, audience)| {
            audience.subscribers.iter().map(|(&number, subscriber)| {
                Report::Join(SubscriptionId { channel: channel.clone(), number }, subscriber.user.clone())
            })
        })
    }

    /// Removes the members that have not been registered again.
    pub(super) fn settle(&mut self) {
        self.keeps_unlisted_members = false;
        self.channels.iter_mut().for_each(|(channel, audience)| audience.remove_unlisted_members(channel));
    }

    pub(super) fn apply(&mut self, order: Order) -> Option<()> {
        match order {
            Order::Joined(id) => self.channels.get_mut(&id.channel)?.confirm(id.number),
            Order::Refused(id, reason) => {
                let subscriber = self.channels.get(&id.channel)?.subscribers.get(&id.number)?;
                subscriber.socket.notify(subscriber.consumer, Notice::Refused(reason));
            }
            Order::Members(channel, users) => {
                let audience = self.channels.get_mut(&channel)?;
                audience.members.values_mut().for_each(|member| member.is_listed = false);
                for user in users {
                    audience.add_member(&channel, user);
                }
                if !self.keeps_unlisted_members {
                    audience.remove_unlisted_members(&channel);
                }
            }
            Order::MemberAdded(channel, user) => self.channels.get_mut(&channel)?.add_member(&channel, user),
            Order::MemberRemoved(channel, id) => {
                self.channels.get_mut(&channel)?.remove_member(&channel, &id);
            }
            Order::Terminate { id, .. } if self.last_termination.covers(id) => {}
            Order::Terminate { id, user_id, age_ms } => {
                self.last_termination = id;
                let sockets = self.users.get(&user_id)?.iter();
                let earlier = sockets.filter(|(_, since)| since.elapsed() >= Duration::from_millis(age_ms));
                earlier.for_each(|(socket, _)| socket.terminate());
            }
        }
        Some(())
    }
}
