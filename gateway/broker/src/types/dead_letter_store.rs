//! The private topics in which a consumer group keeps its own dead letters.
//!
//! The dead letters are the unsettled events of the *dead* topic's only group, which has the name of the group that it
//! serves. Rejecting one of them sends it again, and an event that fails again returns to the dead topic.
//!
//! A webhook gets such an event through the *resent* topic, whose group its worker also joins. The members of any other
//! group consume only one topic, so the event is appended to that one, as a *resent copy* that no other reader sees.
//!
//! The original group's definition names neither topic, so that 0.1.4 can still join the group.

use smallvec::smallvec;

use crate::types::backlog::BACKLOG_TOPIC_PREFIX;
use crate::types::error::BrokerError;
use crate::types::ids::QueueId;
use crate::types::message::{Death, DeathReason, Delivery, Envelope, Origin};
use crate::types::name::Name;

/// Marks the entry of a resent copy. No client can use an exchange of this name.
const RESENT_COPY: &str = "framegate.topic-backlog.resent";

/// The state of a group's [`DeadLetterStore`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredDeadLetters {
    /// The dead topic.
    pub topic: Name,
    /// The number of dead letters.
    pub count: u64,
    /// The dead letters that the store's age and size limits have removed.
    pub evicted: u64,
}

/// The names of the topics that hold a group's dead letters. Each exists only once it has had an event.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DeadLetterStore {
    /// Holds the events that the group has given up on.
    pub dead: Name,
    /// Holds the dead letters that are being sent again.
    pub resent: Name,
}

impl DeadLetterStore {
    /// Returns the topics of a group whose name is unique in its vhost, as a webhook's is.
    ///
    /// # Errors
    /// `Invalid` if the group's name cannot be part of a topic's name.
    pub fn of(group: &str) -> Result<Self, BrokerError> {
        let topic = |role| Name::topic(&format!("{BACKLOG_TOPIC_PREFIX}{role}.{group}"));
        Ok(Self { dead: topic("dead")?, resent: topic("resent")? })
    }

    /// Returns the topics of a group whose name is unique only within its topic.
    pub(crate) fn of_id(id: QueueId) -> Option<Self> {
        Self::of(&format!("group-{}", id.0)).ok()
    }

    /// Returns the store that a topic belongs to.
    pub(crate) fn around(topic: &str) -> Option<Self> {
        Self::of(owner_of(topic)?).ok()
    }

    /// Returns whether a topic belongs to the store of any group.
    #[must_use]
    pub fn contains(topic: &str) -> bool {
        owner_of(topic).is_some()
    }

    /// Returns whether a topic is the dead topic of any group.
    pub(crate) fn is_dead_topic(topic: &str) -> bool {
        topic.strip_prefix(BACKLOG_TOPIC_PREFIX).is_some_and(|rest| rest.starts_with("dead."))
    }
}

fn owner_of(topic: &str) -> Option<&str> {
    let rest = topic.strip_prefix(BACKLOG_TOPIC_PREFIX)?;
    rest.strip_prefix("dead.").or_else(|| rest.strip_prefix("resent."))
}

/// What a [`DeadLetterStore`] knows about one of its events.
///
/// It is stored as the envelope's only [`Death`], which no client sees, so it needs no format that 0.1.4 cannot read.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The [name](DeathReason::as_str) of the reason.
    pub reason: Name,
    /// Where the group first read the event. Generated ids derive from it, so a resent event keeps its id.
    pub origin: Origin,
    /// When the broker accepted the original event, in Unix milliseconds.
    pub accepted_ms: u64,
}

impl DeadLetter {
    /// Reads the envelope of an event in a store.
    #[must_use]
    pub fn read(vhost: &Name, envelope: &Envelope) -> Option<Self> {
        let death = envelope.deaths.first()?;
        let origin = Origin {
            vhost: vhost.clone(),
            name: death.keys.first()?.clone(),
            id: death.ttl_ms?.try_into().ok()?,
            seq: death.count,
        };
        Some(Self { reason: death.exchange.clone(), origin, accepted_ms: death.time_ms })
    }

    /// Gives a copy in a store, or a resent copy, the origin and the time of its original, so that it is sent unchanged.
    /// Other events stay as they are.
    pub fn restore(origin: &mut Origin, envelope: &mut Envelope) {
        if !envelope.deaths.is_empty()
            && (DeadLetterStore::contains(&origin.name) || Self::resent_to(envelope).is_some())
            && let Some(letter) = Self::read(&origin.vhost, envelope)
        {
            *origin = letter.origin;
            envelope.time_ms = letter.accepted_ms;
        }
    }

    /// Returns the group that a resent copy is for, or `None` for any other event.
    #[inline]
    pub(crate) fn resent_to(envelope: &Envelope) -> Option<&Name> {
        envelope.deaths.first().filter(|death| death.exchange == RESENT_COPY).map(|death| &death.queue)
    }

    /// Makes the delivery of a resent copy look like that of its original. Only its position differs.
    #[inline]
    pub(crate) fn restore_resent(delivery: &mut Delivery) {
        if Self::resent_to(&delivery.envelope).is_some() {
            let name = delivery.origin.name.clone();
            Self::restore(&mut delivery.origin, &mut delivery.envelope);
            delivery.origin.name = name;
            delivery.envelope.deaths.clear();
            delivery.redelivered = true;
        }
    }

    /// Turns the entry of a dead letter into that of a resent copy.
    pub(crate) fn resent_entry(entry: Death) -> Death {
        Death { exchange: Name::from_static(RESENT_COPY), ..entry }
    }

    /// Returns the entry that [`read`](Self::read) decodes.
    pub(crate) fn entry(group: &Name, reason: DeathReason, origin: &Origin, accepted_ms: u64) -> Death {
        Death {
            queue: group.clone(),
            reason,
            exchange: Name::from_static(reason.as_str()),
            keys: smallvec![origin.name.clone()],
            count: origin.seq,
            time_ms: accepted_ms,
            ttl_ms: Some(origin.id.into()),
        }
    }
}
