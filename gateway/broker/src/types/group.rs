//! Consumer groups: declarations, membership and status.
//!
//! A group behaves like a queue whose messages are the offsets of a topic. Its durable state is a floor below
//! which every offset is settled, the settled offsets above the floor, and a failure count per event.
//! Broadcast subscriptions are handled by the `feed` module.

use std::fmt;
use std::sync::Arc;

use framegate_frame::Frame;

use crate::types::backlog::is_pattern;
use crate::types::callback::DropGuard;
use crate::types::cursor::Cursor;
use crate::types::dead_letter_store::StoredDeadLetters;
use crate::types::error::{BrokerError, Kind};
use crate::types::ids::{ConnectionId, ConsumerId, Offset};
use crate::types::message::{Envelope, SharedEvent};
use crate::types::name::Name;
use crate::types::retry_settings::RetrySettings;

/// A consumer group to declare. A redeclaration may differ only in `start`.
///
/// # Examples
///
/// ```
/// use framegate_broker::{Distribution, GroupSpec, KeySource, Name};
///
/// let spec = GroupSpec {
///     distribution: Distribution::Sticky(KeySource::Attribute(Name::new("partitionkey")?)),
///     dead_letter_topic: Some(Name::topic("orders.failed")?),
///     ..GroupSpec::new(Name::topic("orders")?, Name::declared("billing")?)
/// };
/// assert_eq!(spec.retry.attempts_max, 6);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSpec {
    /// The topic, which is created if it does not exist, or a pattern. A group on a pattern must start at `Latest`.
    pub topic: Name,
    /// The group name, unique within the topic.
    pub name: Name,
    /// The starting position of a new group.
    pub start: GroupStart,
    /// How events are assigned to members.
    pub distribution: Distribution,
    /// The retry policy for failed deliveries.
    pub retry: Retry,
    /// A user's settings, which take precedence over `retry`.
    #[doc(hidden)]
    pub retry_settings: RetrySettings,
    /// The topic for events that are rejected, run out of attempts, or reach their topic's own age limit unsettled.
    /// Without one, a group with the default backoff keeps its failed events for an operator, and others drop and
    /// count them. Events that have been dead-lettered before are not published again.
    pub dead_letter_topic: Option<Name>,
    /// The maximum age of an event, checked before each attempt. Older events, and events whose own TTL has
    /// elapsed, are skipped and counted.
    pub ttl_ms: Option<u64>,
    /// The lease duration for members that do not set one. With `None`, leases last until the connection
    /// closes.
    pub lease_ms: Option<u64>,
}

impl GroupSpec {
    /// Creates a load-balanced group that starts at the next event, with default retries and no dead-letter
    /// topic.
    #[must_use]
    pub fn new(topic: Name, name: Name) -> Self {
        Self {
            topic,
            name,
            start: GroupStart::Latest,
            distribution: Distribution::LoadBalance,
            retry: Retry::default(),
            retry_settings: RetrySettings::default(),
            dead_letter_topic: None,
            ttl_ms: None,
            lease_ms: None,
        }
    }

    /// Validates the declaration.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), BrokerError> {
        Name::declared(&self.name)?;
        let invalid =
            |what, value: &str, reason| BrokerError::Invalid { what, value: value.to_owned(), reason };
        if let Some(dead) = &self.dead_letter_topic {
            Name::topic(dead)?;
            if *dead == self.topic {
                return Err(invalid("dead-letter topic", dead, "is the group's own topic"));
            }
        }
        if self.retry.jitter_percent > 100 {
            return Err(invalid(
                "jitter",
                &self.retry.jitter_percent.to_string(),
                "is more than 100 percent",
            ));
        }
        if self.lease_ms == Some(0) {
            return Err(invalid("lease", "0", "must be at least 1 ms"));
        }
        Ok(())
    }

    /// Checks that a redeclaration matches this group, ignoring `start`.
    pub(crate) fn check_equal(&self, requested: &Self) -> Result<(), BrokerError> {
        let text = |spec: &Self| {
            [
                ("distribution", format!("{:?}", spec.distribution)),
                ("retry", format!("{:?}", spec.retry)),
                ("dead-letter topic", format!("{:?}", spec.dead_letter_topic)),
                ("ttl_ms", format!("{:?}", spec.ttl_ms)),
                ("lease_ms", format!("{:?}", spec.lease_ms)),
            ]
        };
        for ((argument, current), (_, given)) in text(self).into_iter().zip(text(requested)) {
            if current != given {
                let name = self.name.clone();
                let argument = argument.to_owned();
                return Err(BrokerError::Inequivalent { kind: Kind::Group, name, argument, current, given });
            }
        }
        Ok(())
    }
}

/// A position in a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum GroupStart {
    /// The oldest retained event.
    Earliest,
    /// The next event to be published.
    #[default]
    Latest,
    /// This offset, clamped to the retained range.
    Offset(Offset),
    /// The first event at or after this time, in ms since the Unix epoch.
    Time(u64),
    /// The first event after this cursor, or the oldest one if the cursor is not from this log.
    After(Cursor),
}

impl GroupStart {
    /// Checks that a new group of `topic` can start here.
    ///
    /// # Errors
    /// `Invalid` for any position but `Latest` on a pattern, whose events the group collects only from its creation.
    pub fn check_for(self, topic: &str) -> Result<(), BrokerError> {
        if self == Self::Latest || !is_pattern(topic) {
            return Ok(());
        }
        let reason = "can only be followed from latest; omit the option from";
        Err(BrokerError::Invalid { what: "pattern", value: topic.to_owned(), reason })
    }
}

/// How a group assigns events to its members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Distribution {
    /// Round-robin among the members that have credit.
    #[default]
    LoadBalance,
    /// Events with the same key go to the same member, chosen by rendezvous hashing. When a member leaves,
    /// only its keys move. Per-key order holds while membership is stable and nothing is retried. Events
    /// without a key are distributed round-robin.
    Sticky(KeySource),
    /// Each event that matches the group's filter goes to the least loaded member, and the others are skipped. The
    /// first member's [`Member::filter`] becomes the group's, and a member with another one is refused.
    Filtered,
    /// Each `partitionkey` has at most one event in progress, which any member may take. The key's next event follows
    /// once that is settled, so a retry holds back only its key. Events without a key are unordered. The group may
    /// have a filter, as a filtered one does.
    Ordered,
}

impl Distribution {
    /// Returns the name by which users choose it.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::LoadBalance => "balanced",
            Self::Sticky(_) => "sticky",
            Self::Filtered => "filtered",
            Self::Ordered => "ordered",
        }
    }
}

/// The source of the key for sticky distribution.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeySource {
    /// The routing key that the event was published with.
    RoutingKey,
    /// An attribute of the frame, `partitionkey` for example.
    Attribute(Name),
    /// A header, as its adaptor reads it.
    Header(Name),
}

/// The retry policy of a group.
///
/// The backoff applies to requeued events. Lease expiry and disconnection count as failures but are retried
/// immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retry {
    /// The maximum number of deliveries, including the first. Zero means unlimited.
    pub attempts_max: u32,
    /// The delay after the first failure. It doubles with each further failure.
    pub base_ms: u64,
    /// The maximum delay.
    pub max_ms: u64,
    /// The maximum random deviation of each delay, from 0 to 100 percent.
    pub jitter_percent: u8,
}

impl Default for Retry {
    /// Returns six attempts, 1 to 16 seconds apart, with 20 percent jitter.
    fn default() -> Self {
        Self { attempts_max: 6, base_ms: 1000, max_ms: 16_000, jitter_percent: 20 }
    }
}

impl Retry {
    /// Unlimited retries without delay.
    pub const AT_ONCE: Self = Self { attempts_max: 0, base_ms: 0, max_ms: 0, jitter_percent: 0 };

    /// Returns the policy for one attempt, counted from 1, of a group with these settings.
    pub(crate) fn with_settings(self, settings: &RetrySettings, attempt: u32) -> Self {
        let limited = Self { attempts_max: settings.attempts_max.unwrap_or(self.attempts_max), ..self };
        let delays = settings.schedule_ms.as_deref().unwrap_or_default();
        let delay = delays.get(attempt.saturating_sub(1) as usize).or(delays.last());
        delay.map_or(limited, |ms| Self { base_ms: *ms, max_ms: *ms, ..limited })
    }

    /// Returns the delay after the given attempt, counted from 1. `random` selects the jitter.
    pub(crate) fn wait_ms(&self, attempt: u32, random: u64) -> u64 {
        let doubled = 1_u64.checked_shl(attempt.saturating_sub(1)).unwrap_or(u64::MAX);
        let wait = u128::from(self.base_ms.saturating_mul(doubled).min(self.max_ms));
        let jitter = u128::from(self.jitter_percent.min(100));
        // The factor is 100 ± jitter percent, in steps of 0.01.
        let percent = 10_000 - jitter * 100 + u128::from(random) % (jitter * 200 + 1);
        u64::try_from(wait * percent / 10_000).unwrap_or(u64::MAX)
    }
}

/// Selects the events that a group member accepts.
///
/// The shard calls the filter inline, once per event and member, so it must be fast, non-blocking and
/// deterministic. If it panics, the member accepts the event.
pub trait Filter: Send + Sync {
    /// Returns whether the member accepts the event.
    fn matches(&self, envelope: &Envelope, frame: &Frame) -> bool;

    /// Returns the filter as a client would write it. A filtered group stores this text, which must not be empty, and
    /// compares its members' filters by it.
    fn describe(&self) -> String;

    /// Returns a text from which the shard's owner can rebuild the filter of a member on another node.
    fn export(&self) -> Option<String> {
        None
    }
}

impl Filter for DropGuard<dyn Filter> {
    fn matches(&self, envelope: &Envelope, frame: &Frame) -> bool {
        self.get().is_none_or(|filter| filter.matches(envelope, frame))
    }

    fn describe(&self) -> String {
        self.get().map(Filter::describe).unwrap_or_default()
    }

    fn export(&self) -> Option<String> {
        self.get()?.export()
    }
}

/// Which ready event a member of a load-balanced or ordered group receives next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DeliveryOrder {
    /// The oldest one.
    #[default]
    Oldest,
    /// The oldest one, except that delayed retries wait until no other event is ready.
    RetriesLast,
    /// The newest one that has not been delivered yet. In an ordered group, the oldest one that is not a delayed retry.
    Newest,
}

/// A consumer's membership in a group.
#[derive(Clone, Default)]
pub struct Member {
    /// The group.
    pub group: Name,
    /// The name shown to operators and used for sticky distribution. A member that reconnects under the same
    /// name gets its keys back, and one that pulls keeps them for `limits::MEMBER_AWAY_MS` between pulls. Defaults
    /// to the connection and consumer ids.
    pub name: Option<Name>,
    /// The filter of a filtered or ordered group, which all its members share. `None` accepts every event. In other
    /// groups, it only selects the events that are dead-lettered at the topic's age limit.
    pub filter: Option<Arc<dyn Filter>>,
    /// The order of the member's events. Only members on the shard's own node can choose it.
    pub order: DeliveryOrder,
}

impl Member {
    /// Creates an unnamed member without a filter.
    #[must_use]
    pub fn of(group: Name) -> Self {
        Self { group, ..Self::default() }
    }

    /// Makes the filter safe to drop on the shard.
    pub(crate) fn guard_filter(&mut self) {
        self.filter = self.filter.take().map(|filter| Arc::new(DropGuard::new(filter)) as Arc<dyn Filter>);
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member")
            .field("group", &self.group)
            .field("name", &self.name)
            .field("filter", &self.filter.is_some())
            .field("order", &self.order)
            .finish()
    }
}

/// The status of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupInfo {
    /// The group's declaration.
    pub spec: GroupSpec,
    /// The [text](Filter::describe) of the group's filter, if it has one. A mirror does not learn it.
    pub filter: Option<String>,
    /// Everything below this offset is settled.
    pub floor: Offset,
    /// The number of settled events above the floor.
    pub settled_above: u64,
    /// The number of runs of unsettled events below the newest settled event.
    pub gaps: u64,
    /// The number of unsettled events.
    pub lag: u64,
    /// The number of leased events.
    pub unacked: u64,
    /// The number of failed events that are waiting for a retry.
    pub waiting: u64,
    /// The time of the first of those retries, in Unix milliseconds. A mirror does not learn it.
    pub next_retry_ms: Option<u64>,
    /// Whether new deliveries are paused because an unsettled event is `limits::GROUP_GAP_MAX` offsets behind
    /// the next one to deliver. An ordered group pauses at `limits::GROUP_WAITING_MAX` or `limits::GROUP_KEYS_MAX`
    /// instead, and earlier while the message index is full.
    pub paused: bool,
    /// The blocked keys of an ordered group. A mirror does not learn them.
    pub blocked: BlockedKeys,
    /// Counts of events that left the group without an ack.
    pub counts: GroupCounts,
    /// The dead letters that the group keeps, once it has had one. A mirror does not learn them.
    #[doc(hidden)]
    pub dead_letters: Option<StoredDeadLetters>,
    /// The members, oldest first.
    pub members: Vec<MemberInfo>,
    /// In the reply that creates or moves the group, whether events from the requested position on may be missing.
    pub is_start_lost: bool,
}

/// Durable, monotonic counts of events that left a group without an ack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GroupCounts {
    /// Events removed by topic retention before they were settled.
    pub lost: u64,
    /// Events that did not match the group's filter.
    pub skipped: u64,
    /// Events that expired.
    pub expired: u64,
    /// Events sent to the dead-letter topic, or kept as dead letters.
    pub dead_lettered: u64,
    /// Events dropped because the group has no place for dead letters.
    pub dropped: u64,
    /// Dead letters dropped because they failed again.
    pub dropped_nested: u64,
    /// Events whose body could not be read.
    pub damaged: u64,
}

/// The keys of an ordered group whose oldest event has failed, or was refused as undeliverable.
///
/// The group reads its events only for members, so after a restart it learns of these keys once it has a member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BlockedKeys {
    /// The number of blocked keys.
    pub count: u64,
    /// Up to `limits::BLOCKED_KEYS_LISTED_MAX` of them, by the offset of the event that blocks them.
    pub oldest: Vec<BlockedKey>,
}

/// A key whose later events wait for one that has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockedKey {
    /// The first 128 bytes of the `partitionkey`. After a restart, it is empty until a member has asked for events.
    pub key: String,
    /// The event that blocks the key.
    pub offset: Offset,
    /// The number of later events of the key that the group has read so far.
    pub waiting: u64,
    /// The event's failed deliveries.
    pub attempts: u32,
    /// The time of its next attempt in Unix milliseconds, or `None` if it is ready or in progress.
    pub next_attempt_ms: Option<u64>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    /// The group name.
    pub group: Name,
    /// The member's name, if it set one.
    pub name: Option<Name>,
    /// The member's connection.
    pub connection: ConnectionId,
    /// The consumer id within that connection.
    pub consumer: ConsumerId,
    /// Protocol and peer of the connection.
    pub label: String,
    /// User of the connection.
    pub user: Name,
    /// When the member joined, in Unix milliseconds.
    pub since_ms: u64,
    /// Unsettled deliveries.
    pub unacked: u64,
    /// Events assigned to the member that are waiting for credit.
    pub assigned: u64,
    /// Whether the member is keeping up.
    pub state: MemberState,
}

/// Whether a member is keeping up with its deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberState {
    /// The member is settling deliveries.
    Healthy,
    /// The member has been at its prefetch limit for longer than `limits::SLOW_MEMBER_MS`.
    Slow,
}

/// The current subscribers and group members of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Presence {
    /// The number of broadcast subscriptions that match the topic.
    pub subscribers: u32,
    /// Members of all groups.
    pub members: Vec<MemberInfo>,
}

/// A query for a topic's retained events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryQuery {
    /// The topic.
    pub topic: Name,
    /// The first event to return. `Latest` selects the last events that fit into a page.
    pub from: GroupStart,
    /// An exclusive upper bound on the offset.
    pub before: Option<Offset>,
    /// An inclusive upper bound on the event time, in Unix milliseconds.
    pub until_ms: Option<u64>,
    /// The page size, from 1 to `limits::HISTORY_EVENTS_MAX`.
    pub max: u32,
}

/// A page of retained events.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The events in offset order, omitting unreadable ones.
    pub events: Vec<SharedEvent>,
    /// The offset of the next page, or `None` if this is the last.
    pub next: Option<Offset>,
    /// Whether events from the requested start on may be missing, for example because they have expired.
    pub is_lost: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_maximum_within_the_jitter() {
        let retry = Retry::default();
        for (attempt, wait) in [(1, 1000), (2, 2000), (4, 8000), (5, 16_000), (6, 16_000), (200, 16_000)] {
            let delays: Vec<u64> = (0..10_000).map(|random| retry.wait_ms(attempt, random)).collect();
            assert_eq!(delays.iter().min(), Some(&(wait * 8 / 10)));
            assert!(delays.iter().max().is_some_and(|m| *m <= wait * 12 / 10 && *m > wait * 11 / 10));
        }
        assert_eq!(Retry::AT_ONCE.wait_ms(9, 77), 0);
    }

    #[test]
    fn a_group_that_dead_letters_into_its_own_topic_is_refused() {
        let name = Name::from_static;
        let spec = GroupSpec::new(name("t"), name("g"));
        assert_eq!(spec.check(), Ok(()));
        let cyclic = GroupSpec { dead_letter_topic: Some(name("t")), ..spec.clone() };
        assert!(matches!(cyclic.check(), Err(BrokerError::Invalid { .. })));
        let other = GroupSpec { start: GroupStart::Earliest, ..spec.clone() };
        assert_eq!(spec.check_equal(&other), Ok(()), "a redeclaration ignores the start");
        let leased = GroupSpec { lease_ms: Some(1), ..spec.clone() };
        assert!(matches!(spec.check_equal(&leased), Err(BrokerError::Inequivalent { .. })));
    }
}
