//! Consumer groups.

use framegate_broker::{GroupCounts, GroupInfo, GroupStats};
use serde::{Deserialize, Serialize};

use super::{Counts, Rates};

/// A consumer group of a topic.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Group {
    /// The group's vhost.
    pub vhost: String,
    /// The group's topic.
    pub topic: String,
    /// The group's name.
    pub name: String,
    /// `balanced`, `sticky`, `ordered` or `filtered`.
    #[serde(default)]
    pub distribution: String,
    /// The offset below which every event is settled.
    pub offset: u64,
    /// The number of unsettled events.
    pub lag: u64,
    /// Events that were delivered and are not settled yet.
    pub unacked: u64,
    /// Failed events that wait for a retry.
    pub waiting: u64,
    /// Whether deliveries are paused because an unsettled event is too far behind.
    pub paused: bool,
    /// The number of members.
    pub members: u64,
    /// The filter that all members share, as JSON text.
    pub filter: Option<String>,
    /// Events that the topic's own retention removed before the group had settled them.
    #[serde(default)]
    pub lost: u64,
    /// The delivery limit, if the group has one.
    pub max_attempts: Option<u32>,
    /// The delays between attempts, unless the group has the default backoff. The last one repeats.
    pub schedule_ms: Option<Vec<u64>>,
    /// The dead letters that the group keeps.
    #[serde(default)]
    pub dead_letters: u64,
    /// The dead letters that their age and size limits have removed.
    #[serde(default)]
    pub dead_letters_evicted: u64,
    /// The number of keys of an ordered group that wait for a failed event.
    #[serde(default)]
    pub blocked_keys: u64,
    /// Up to 100 of those keys, oldest first.
    #[serde(default)]
    pub blocked: Vec<BlockedKey>,
    /// The topic for events that run out of attempts.
    pub dead_letter_topic: Option<String>,
    /// The age of the oldest unsettled event.
    pub oldest_age_ms: Option<u64>,
    /// Event counts.
    pub counts: Counts,
    /// Event rates.
    pub rates: Rates,
    /// Events that were dead-lettered, dropped or lost before a member acknowledged them. Only
    /// [`VhostAdmin::groups`](crate::VhostAdmin::groups) is certain to set it, because it is not serialized.
    #[serde(skip)]
    pub failed: u64,
}

impl Group {
    pub(crate) fn new(vhost: &str, info: GroupInfo, stats: Option<&GroupStats>) -> Self {
        let GroupCounts { lost, expired, dead_lettered, dropped, dropped_nested, damaged, .. } = info.counts;
        let retry = info.spec.retry_settings;
        Self {
            distribution: info.spec.distribution.as_str().to_owned(),
            max_attempts: retry.attempts_max.or(Some(info.spec.retry.attempts_max)).filter(|max| *max > 0),
            schedule_ms: retry.schedule_ms,
            dead_letters: info.dead_letters.as_ref().map_or(0, |stored| stored.count),
            dead_letters_evicted: info.dead_letters.as_ref().map_or(0, |stored| stored.evicted),
            blocked_keys: info.blocked.count,
            blocked: info.blocked.oldest.into_iter().map(BlockedKey::new).collect(),
            vhost: vhost.to_owned(),
            topic: info.spec.topic.to_string(),
            name: info.spec.name.to_string(),
            offset: info.floor.0,
            failed: lost + expired + dead_lettered + dropped + dropped_nested + damaged,
            lag: info.lag,
            unacked: info.unacked,
            waiting: info.waiting,
            paused: info.paused,
            members: info.members.len() as u64,
            filter: info.filter,
            lost,
            dead_letter_topic: info.spec.dead_letter_topic.as_deref().map(str::to_owned),
            oldest_age_ms: stats.and_then(|stats| stats.oldest_age_ms),
            counts: stats.map(|stats| stats.traffic.into()).unwrap_or_default(),
            rates: Rates::default(),
        }
    }
}

/// A key whose later events wait for one that has failed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct BlockedKey {
    /// The first 128 bytes of the `partitionkey`.
    pub key: String,
    /// The offset of the event that blocks the key.
    pub offset: u64,
    /// That event's failed deliveries.
    pub attempts: u32,
    /// The time of its next attempt, unless it is ready or in progress.
    pub next_attempt_ms: Option<u64>,
    /// The later events of the key that the group has read so far.
    pub waiting: u64,
}

impl BlockedKey {
    fn new(blocked: framegate_broker::BlockedKey) -> Self {
        let framegate_broker::BlockedKey { key, offset, waiting, attempts, next_attempt_ms } = blocked;
        Self { key, offset: offset.0, attempts, next_attempt_ms, waiting }
    }
}
