//! The private topics in which a consumer group keeps its own dead letters.
//!
//! Each of the two topics has one group, with the name of the group that it serves. The dead letters are the unsettled
//! events of the *dead* topic's group. Rejecting one of them moves it to the *resent* topic, whose group has the same
//! members as the original one. An event that fails there returns to the dead topic.
//!
//! The original group's definition names neither topic, so that 0.1.4 can still join the group.

use smallvec::smallvec;

use crate::types::backlog::BACKLOG_TOPIC_PREFIX;
use crate::types::error::BrokerError;
use crate::types::message::{Death, DeathReason, Envelope, Origin};
use crate::types::name::Name;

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
    /// Returns the topics of a group.
    ///
    /// # Errors
    /// `Invalid` if the group's name cannot be part of a topic's name.
    pub fn of(group: &str) -> Result<Self, BrokerError> {
        let topic = |role| Name::topic(&format!("{BACKLOG_TOPIC_PREFIX}{role}.{group}"));
        Ok(Self { dead: topic("dead")?, resent: topic("resent")? })
    }

    /// Returns whether a topic belongs to the store of any group.
    #[must_use]
    pub fn contains(topic: &str) -> bool {
        topic
            .strip_prefix(BACKLOG_TOPIC_PREFIX)
            .is_some_and(|rest| rest.starts_with("dead.") || rest.starts_with("resent."))
    }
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

    /// Gives a copy in a store the origin and the time of its original, so that it is sent unchanged. Other events stay
    /// as they are. The broker cannot do this for a delivery, because it identifies the lease by the origin.
    pub fn restore(origin: &mut Origin, envelope: &mut Envelope) {
        if !envelope.deaths.is_empty()
            && DeadLetterStore::contains(&origin.name)
            && let Some(letter) = Self::read(&origin.vhost, envelope)
        {
            *origin = letter.origin;
            envelope.time_ms = letter.accepted_ms;
        }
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
