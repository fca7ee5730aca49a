//! The owner's table of an app's occupied channels and their members, on all nodes.

use std::collections::{BTreeMap, HashMap};

use framegate_adaptor_api::broker::Name;

use super::messages::{Order, SubscriptionId};
use crate::limits::{MEMBERS_BYTES_MAX, MEMBERS_MAX};
use crate::user::User;
use crate::webhook::EventKind;

/// Identifies the link of a node.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct NodeId(pub(super) u64);

impl NodeId {
    /// The node of the owner's own clients.
    pub(super) const LOCAL: Self = Self(0);
}

/// What others must learn of a change.
pub(super) enum Effect {
    Order(NodeId, Order),
    /// A webhook's event, with its channel and its user's id.
    Webhook(EventKind, Name, Option<String>),
}

/// An ended subscription, which keeps its channel occupied and its user a member until it is
/// [completed](Registry::complete_leave).
pub(super) struct Leave {
    channel: Name,
    user_id: Option<String>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) subscriptions: usize,
    pub(crate) users: usize,
}

struct Member {
    /// The user as its first connection described it.
    user: User,
    /// The user's subscriptions and pending leaves.
    references: usize,
}

/// The user ids of one node's subscriptions to a channel, by their numbers.
type Subscriptions = HashMap<u64, Option<String>>;

#[derive(Default)]
struct OccupiedChannel {
    /// The nodes that have a subscription.
    nodes: Vec<(NodeId, Subscriptions)>,
    pending_leaves: usize,
    members: BTreeMap<String, Member>,
    members_bytes: usize,
}

impl OccupiedChannel {
    fn position_of(&self, node: NodeId) -> Option<usize> {
        self.nodes.iter().position(|(id, _)| *id == node)
    }

    fn has_room_for(&self, user: &User) -> bool {
        self.members.contains_key(user.id())
            || (self.members.len() < MEMBERS_MAX && self.members_bytes + user.bytes() <= MEMBERS_BYTES_MAX)
    }

    fn add_member(&mut self, channel: &Name, user: &User, effects: &mut Vec<Effect>) {
        if let Some(member) = self.members.get_mut(user.id()) {
            member.references += 1;
            return;
        }
        self.members.insert(user.id().to_owned(), Member { user: user.clone(), references: 1 });
        self.members_bytes += user.bytes();
        for (node, _) in &self.nodes {
            effects.push(Effect::Order(*node, Order::MemberAdded(channel.clone(), user.clone())));
        }
        effects.push(Effect::Webhook(EventKind::MemberAdded, channel.clone(), Some(user.id().to_owned())));
    }

    fn remove_member(&mut self, channel: &Name, user_id: String, effects: &mut Vec<Effect>) {
        let Some(member) = self.members.get_mut(&user_id) else { return };
        member.references -= 1;
        if member.references > 0 {
            return;
        }
        self.members_bytes -= member.user.bytes();
        self.members.remove(&user_id);
        for (node, _) in &self.nodes {
            effects.push(Effect::Order(*node, Order::MemberRemoved(channel.clone(), user_id.clone())));
        }
        effects.push(Effect::Webhook(EventKind::MemberRemoved, channel.clone(), Some(user_id)));
    }

    fn counts(&self) -> Counts {
        let subscriptions = self.nodes.iter().map(|(_, subscriptions)| subscriptions.len()).sum();
        Counts { subscriptions, users: self.members.len() }
    }

    fn users(&self) -> Vec<User> {
        self.members.values().map(|member| member.user.clone()).collect()
    }
}

#[derive(Default)]
pub(crate) struct Registry {
    channels: HashMap<Name, OccupiedChannel>,
    pending_leaves: usize,
}

impl Registry {
    /// Adds a subscription, which has a `user` in a presence channel, and answers its node.
    pub(super) fn join(&mut self, node: NodeId, id: SubscriptionId, user: Option<&User>) -> Vec<Effect> {
        let mut effects = Vec::new();
        let occupied = self.channels.entry(id.channel.clone()).or_insert_with(|| {
            effects.push(Effect::Webhook(EventKind::ChannelOccupied, id.channel.clone(), None));
            OccupiedChannel::default()
        });
        if let Some(user) = user {
            if !occupied.has_room_for(user) {
                let reason =
                    format!("the channel is limited to {MEMBERS_MAX} members and {MEMBERS_BYTES_MAX} bytes");
                return vec![Effect::Order(node, Order::Refused(id, reason))];
            }
            occupied.add_member(&id.channel, user, &mut effects);
        }
        let user_id = user.map(|user| user.id().to_owned());
        if let Some(index) = occupied.position_of(node) {
            occupied.nodes[index].1.insert(id.number, user_id);
        } else {
            // Most channels have subscribers on one node.
            occupied.nodes.reserve_exact(1);
            occupied.nodes.push((node, HashMap::from([(id.number, user_id)])));
            if user.is_some() {
                effects.push(Effect::Order(node, Order::Members(id.channel.clone(), occupied.users())));
            }
        }
        effects.push(Effect::Order(node, Order::Joined(id)));
        effects
    }

    /// Ends a subscription. Returns `None` if it was refused.
    pub(super) fn leave(&mut self, node: NodeId, id: SubscriptionId) -> Option<Leave> {
        let occupied = self.channels.get_mut(&id.channel)?;
        let index = occupied.position_of(node)?;
        let subscriptions = &mut occupied.nodes[index].1;
        let user_id = subscriptions.remove(&id.number)?;
        if subscriptions.is_empty() {
            occupied.nodes.swap_remove(index);
        }
        occupied.pending_leaves += 1;
        self.pending_leaves += 1;
        Some(Leave { channel: id.channel, user_id })
    }

    /// Ends all subscriptions of a node.
    pub(super) fn remove_node(&mut self, node: NodeId) -> Vec<Leave> {
        let mut leaves = Vec::new();
        for (channel, occupied) in &mut self.channels {
            let Some(index) = occupied.position_of(node) else { continue };
            let (_, subscriptions) = occupied.nodes.swap_remove(index);
            occupied.pending_leaves += subscriptions.len();
            leaves.extend(
                subscriptions.into_values().map(|user_id| Leave { channel: channel.clone(), user_id }),
            );
        }
        self.pending_leaves += leaves.len();
        leaves
    }

    pub(super) fn pending_leaves(&self) -> usize {
        self.pending_leaves
    }

    /// Removes the member and vacates the channel, unless other subscriptions keep them.
    pub(super) fn complete_leave(&mut self, Leave { channel, user_id }: Leave) -> Vec<Effect> {
        let mut effects = Vec::new();
        let Some(occupied) = self.channels.get_mut(&channel) else { return effects };
        if let Some(user_id) = user_id {
            occupied.remove_member(&channel, user_id, &mut effects);
        }
        self.pending_leaves -= 1;
        occupied.pending_leaves -= 1;
        if occupied.nodes.is_empty() && occupied.pending_leaves == 0 {
            self.channels.remove(&channel);
            effects.push(Effect::Webhook(EventKind::ChannelVacated, channel, None));
        }
        effects
    }

    pub(crate) fn occupied(&self, prefix: &str) -> Vec<(Name, Counts)> {
        let selected = self
            .channels
            .iter()
            .filter(|(name, occupied)| !occupied.nodes.is_empty() && name.starts_with(prefix));
        selected.map(|(name, occupied)| (name.clone(), occupied.counts())).collect()
    }

    pub(crate) fn counts(&self, channel: &Name) -> Counts {
        self.channels.get(channel).map(OccupiedChannel::counts).unwrap_or_default()
    }

    pub(crate) fn users(&self, channel: &Name) -> Vec<User> {
        self.channels.get(channel).map(OccupiedChannel::users).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::value::RawValue;

    use super::*;

    fn id(number: u64) -> SubscriptionId {
        SubscriptionId { channel: Name::from_static("presence-a"), number }
    }

    /// Returns whether the user is admitted.
    fn join(registry: &mut Registry, number: u64, user_id: &str, info_bytes: usize) -> bool {
        let user = User::new(user_id.to_owned(), RawValue::from_string("1".repeat(info_bytes)).ok());
        let effects = registry.join(NodeId::LOCAL, id(number), Some(&user));
        matches!(effects.last(), Some(Effect::Order(_, Order::Joined(_))))
    }

    #[test]
    fn a_full_channel_admits_only_its_members_until_one_leaves() {
        let mut registry = Registry::default();
        assert!(join(&mut registry, 1, "a", 1));
        assert!(join(&mut registry, 2, "b", MEMBERS_BYTES_MAX - 3));
        assert!(!join(&mut registry, 3, "c", 1));
        assert!(registry.leave(NodeId::LOCAL, id(3)).is_none());
        assert!(join(&mut registry, 4, "a", 1));
        let leave = registry.leave(NodeId::LOCAL, id(2)).unwrap();
        registry.complete_leave(leave);
        assert!(join(&mut registry, 5, "c", 1));
        assert_eq!(registry.counts(&id(0).channel).subscriptions, 3);
    }
}
