//! The messages between a node and the shard's owner. A change to their JSON needs a new version of the channel.

use framegate_adaptor_api::broker::Name;
use framegate_adaptor_api::uuid::Uuid;
use serde::{Deserialize, Serialize};

use crate::user::User;
use crate::webhook::ClientEvent;

/// An upper estimate of a message's size, apart from users and event data.
const MESSAGE_BYTES: usize = 256;

/// The channels and users of one app in one vhost. An app without a configured vhost uses each listener's vhost.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Scope {
    #[serde(with = "name")]
    pub(crate) app: Name,
    #[serde(with = "name")]
    pub(crate) vhost: Name,
}

/// Identifies a subscription among those of its node.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SubscriptionId {
    #[serde(with = "name")]
    pub(super) channel: Name,
    pub(super) number: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct TerminationId {
    /// A random number that identifies the owner.
    owner: u64,
    number: u64,
}

impl Default for TerminationId {
    fn default() -> Self {
        Self { owner: Uuid::new_v4().as_u64_pair().1, number: 0 }
    }
}

impl TerminationId {
    pub(super) fn next(self) -> Self {
        Self { number: self.number + 1, ..self }
    }

    /// Returns whether the same owner has sent `other` no later than this one.
    pub(super) fn covers(self, other: Self) -> bool {
        self.owner == other.owner && self.number >= other.number
    }
}

/// What a node tells the owner.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    /// Asks for a subscription, which has a user in a presence channel. A new link repeats all of them.
    Join(SubscriptionId, Option<User>),
    Leave(SubscriptionId),
    ClientEvent(Box<ClientEvent>),
    CacheMiss(#[serde(with = "name")] Name),
    /// Confirms the oldest unconfirmed [`Order::Terminate`].
    Terminated,
}

/// What the owner tells a node.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    Joined(SubscriptionId),
    Refused(SubscriptionId, String),
    /// All members of a presence channel, for the node's first subscription to it.
    Members(#[serde(with = "name")] Name, Vec<User>),
    MemberAdded(#[serde(with = "name")] Name, User),
    MemberRemoved(#[serde(with = "name")] Name, String),
    /// Closes the connections that already belonged to the user `age_ms` ago. Each new link repeats the latest ones.
    Terminate {
        id: TerminationId,
        user_id: String,
        age_ms: u64,
    },
}

pub(super) trait Message: Serialize {
    /// Estimates the memory that the message holds while it waits to be sent.
    fn bytes(&self) -> usize;
}

impl Message for Report {
    fn bytes(&self) -> usize {
        match self {
            Self::Join(_, Some(user)) => MESSAGE_BYTES + user.bytes(),
            Self::ClientEvent(event) => MESSAGE_BYTES + event.data.len(),
            _ => MESSAGE_BYTES,
        }
    }
}

impl Message for Order {
    fn bytes(&self) -> usize {
        match self {
            Self::Members(_, users) => MESSAGE_BYTES + users.iter().map(User::bytes).sum::<usize>(),
            Self::MemberAdded(_, user) => MESSAGE_BYTES + user.bytes(),
            _ => MESSAGE_BYTES,
        }
    }
}

/// Serializes a [`Name`] as a string.
mod name {
    use framegate_adaptor_api::broker::Name;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(name: &Name, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(name)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Name, D::Error> {
        Name::new(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
