//! Generates consumer group requests and compares group state with the model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use framegate_frame::Frame;
use framegate_storage::Lsn;

use super::super::{GroupKey, Model, QueueTimer, StoredGroup};
use super::commands::{DeliveryOptions, Generator, Settlement};
use super::requests::{consume, fetch, pick, settle_request};
use super::simulation::Simulation;
use crate::limits::SLOW_MEMBER_MS;
use crate::shard::timers::Timer;
use crate::state::{GroupState, TopicEntry};
use crate::tests::scenarios::rig::name;
use crate::types::group::{
    Distribution, Filter, GroupSpec, GroupStart, KeySource, Member, MemberState, Retry,
};
use crate::types::ids::{ConnectionId, Offset};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::request::{Consume, Define, Fetch, Outcome, Query, Reply, Request};

/// Pairs of a topic and a group on it. `spec` chooses each group's settings by its name.
const GROUPS: [(&str, &str); 11] = [
    ("t.a", "balanced"),
    ("t.a", "sticky"),
    ("t.a", "filtered"),
    ("t.b", "retry"),
    ("t.b", "strict"),
    ("short", "aged"),
    ("small", "lossy"),
    ("dead.t", "again"),
    ("t.a", "ordered"),
    ("t.b", "ordered-filtered"),
    ("small", "ordered-lossy"),
];
const DEAD_LETTER_TOPICS: [&str; 2] = ["dead.t", "deader"];

/// A consumer group command. Its numbers are reduced modulo the available choices. `start` and `to` select a
/// kind of start position, `at` its offset or age, and `holder` the consumer id of a pull.
#[derive(Debug, Clone)]
pub(super) enum GroupCommand {
    Declare {
        group: u64,
        start: u64,
        at: u64,
        mismatch: bool,
    },
    Delete {
        group: u64,
    },
    Seek {
        group: u64,
        to: u64,
        at: u64,
    },
    Consume {
        consumer: u64,
        group: u64,
        prefetch: Option<u64>,
        pool: u64,
        options: DeliveryOptions,
        filter: u64,
    },
    Fetch {
        holder: u64,
        group: u64,
        max: u64,
        wait_ms: u64,
        options: DeliveryOptions,
        filter: u64,
    },
    Settle(Vec<Settlement>),
}

impl GroupCommand {
    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::Declare { .. } => "declare a group",
            Self::Delete { .. } => "delete a group",
            Self::Seek { .. } => "seek",
            Self::Consume { .. } => "join a group",
            Self::Fetch { .. } => "pull from a group",
            Self::Settle(_) => "settle in a group",
        }
    }

    pub(super) fn generate(rng: &mut Generator) -> Self {
        let group = rng.selector_value();
        match rng.below(60) {
            0..=7 => Self::Declare {
                group,
                start: rng.selector_value(),
                at: rng.selector_value(),
                mismatch: rng.one_in(12),
            },
            8 => Self::Delete { group },
            9..=10 => Self::Seek { group, to: rng.selector_value(), at: rng.selector_value() },
            11..=22 => Self::Consume {
                consumer: rng.below(4),
                group,
                prefetch: rng.maybe(2, |rng| rng.below(4)),
                pool: rng.below(6),
                options: DeliveryOptions { exclusive: false, ..rng.options() },
                filter: rng.selector_value(),
            },
            23..=30 => Self::Fetch {
                holder: rng.below(7),
                group,
                max: 1 + rng.below(4),
                wait_ms: rng.maybe(2, |rng| rng.below(1200)).unwrap_or(0),
                options: DeliveryOptions { exclusive: false, ..rng.options() },
                filter: rng.selector_value(),
            },
            _ => {
                let count = 1 + rng.below(2);
                Self::Settle((0..count).map(|_| rng.settlement()).collect())
            }
        }
    }

    pub(super) fn requests(&self, model: &Model, id: ConnectionId) -> Vec<Request> {
        match self {
            Self::Declare { group, start, at, mismatch } => {
                vec![Request::Define(Define::Group(spec(
                    *group,
                    start_position(model, *start, *at),
                    *mismatch,
                )))]
            }
            Self::Delete { group } => {
                let GroupKey { topic, group } = group_key(*group);
                vec![Request::Define(Define::DeleteGroup { topic, group })]
            }
            Self::Seek { group, to, at } => {
                let GroupKey { topic, group } = group_key(*group);
                vec![Request::Define(Define::SeekGroup { topic, group, to: start_position(model, *to, *at) })]
            }
            Self::Consume { consumer, group, prefetch, pool, options, filter } => {
                let GroupKey { topic, group } = group_key(*group);
                let consume = consume(*consumer, 0, *prefetch, *pool, options, 1);
                vec![Request::ConsumeGroup(Consume { queue: topic, ..consume }, member(group, *filter))]
            }
            Self::Fetch { holder, group, max, wait_ms, options, filter } => {
                let GroupKey { topic, group } = group_key(*group);
                let fetch = fetch(*holder, 0, *max, *wait_ms, options);
                vec![Request::FetchGroup(Fetch { queue: topic, ..fetch }, member(group, *filter))]
            }
            Self::Settle(settlements) => {
                let tokens = model.connections.keys().flat_map(|id| model.group_leases_of(*id));
                let tokens: Vec<_> = tokens.filter_map(|held| held.token).collect();
                let to_request = |settlement: &Settlement| {
                    // Long leases would stall the group.
                    let outcome = match settlement.outcome {
                        Outcome::Extend { lease_ms } => Outcome::Extend { lease_ms: lease_ms.min(500) },
                        outcome => outcome,
                    };
                    settle_request(
                        &model.group_leases_of(id),
                        &tokens,
                        &Settlement { outcome, ..settlement.clone() },
                    )
                };
                settlements.iter().filter_map(to_request).collect()
            }
        }
    }
}

fn group_key(number: u64) -> GroupKey {
    let (topic, group) = GROUPS[(number % GROUPS.len() as u64) as usize];
    GroupKey { topic: name(topic), group: name(group) }
}

fn start_position(model: &Model, kind: u64, at: u64) -> GroupStart {
    match kind % 5 {
        0 | 1 => GroupStart::Earliest,
        2 => GroupStart::Latest,
        3 => GroupStart::Offset(Offset(at % 40)),
        _ => GroupStart::Time(model.now.wall_ms.saturating_sub(at % 5000)),
    }
}

/// Returns the definition of a group. `mismatch` makes it differ from the usual one.
fn spec(number: u64, start: GroupStart, mismatch: bool) -> GroupSpec {
    let GroupKey { topic, group } = group_key(number);
    let spec = GroupSpec { start, retry: Retry::AT_ONCE, ..GroupSpec::new(topic, group.clone()) };
    let retry = |attempts_max, base_ms, max_ms, jitter_percent| Retry {
        attempts_max,
        base_ms,
        max_ms,
        jitter_percent,
    };
    let dead_letter_topic = |topic: &str| Some(name(topic));
    let spec = match group.as_str() {
        "sticky" => GroupSpec {
            distribution: Distribution::Sticky(KeySource::Attribute(name("size"))),
            retry: retry(0, 200, 1000, 50),
            ..spec
        },
        "filtered" => GroupSpec {
            distribution: Distribution::Filtered,
            retry: retry(2, 0, 0, 0),
            dead_letter_topic: dead_letter_topic("dead.t"),
            ..spec
        },
        "retry" => GroupSpec {
            retry: retry(4, 100, 300, 20),
            lease_ms: Some(700),
            dead_letter_topic: dead_letter_topic("dead.t"),
            ..spec
        },
        "ordered" => GroupSpec {
            distribution: Distribution::Ordered,
            retry: retry(3, 100, 300, 20),
            lease_ms: Some(700),
            dead_letter_topic: dead_letter_topic("dead.t"),
            ..spec
        },
        "ordered-filtered" => GroupSpec {
            distribution: Distribution::Ordered,
            retry: retry(0, 300, 300, 0),
            ttl_ms: Some(5000),
            ..spec
        },
        "ordered-lossy" => GroupSpec { distribution: Distribution::Ordered, ..spec },
        // Without a dead-letter topic, the group loses the events that reach the age limit.
        "aged" if !matches!(spec.start, GroupStart::Earliest) => {
            GroupSpec { dead_letter_topic: dead_letter_topic("dead.t"), ..spec }
        }
        "strict" => GroupSpec { retry: retry(2, 300, 300, 0), ttl_ms: Some(900), ..spec },
        "again" => {
            GroupSpec { retry: retry(2, 0, 0, 0), dead_letter_topic: dead_letter_topic("deader"), ..spec }
        }
        _ => spec,
    };
    if mismatch { GroupSpec { ttl_ms: Some(77), ..spec } } else { spec }
}

fn member(group: Name, filter: u64) -> Member {
    let filters: [(&str, &str); 3] = [("colour", "red"), ("size", "big"), ("size", "small")];
    // Most members of a group that has one filter agree, or it would refuse nearly all of them.
    let index = match group.as_str() {
        "filtered" | "ordered-filtered" if !filter.is_multiple_of(5) => 0,
        "ordered" | "ordered-lossy" => 3,
        _ => filter % 4,
    };
    let selected = filters.get(index as usize);
    let filter =
        selected.map(|(attribute, value)| Arc::new(AttributeFilter { attribute, value }) as Arc<dyn Filter>);
    Member { filter, ..Member::of(group) }
}

/// A filter on the value of one attribute.
struct AttributeFilter {
    attribute: &'static str,
    value: &'static str,
}

impl Filter for AttributeFilter {
    fn matches(&self, _: &Envelope, frame: &Frame) -> bool {
        frame.attr(self.attribute) == Some(self.value)
    }

    fn describe(&self) -> String {
        format!("{}={}", self.attribute, self.value)
    }
}

impl Simulation {
    fn observed_groups(&self) -> BTreeMap<GroupKey, StoredGroup> {
        let observe = |group: &GroupState| {
            let settled = group.settled().iter().flat_map(|(first, end)| first..end).collect();
            let failed =
                group.failed().map(|(offset, failure)| (offset, failure.attempts, failure.due_ms)).collect();
            let key = GroupKey { topic: group.spec.topic.clone(), group: group.spec.name.clone() };
            (key, StoredGroup { floor: group.floor(), settled, failed, counts: group.counts })
        };
        self.rig.shard.logged().groups().map(observe).collect()
    }

    /// Tells the model where each topic starts after a pass, because the cache decides how far a sweep gets.
    pub(super) fn observe_topic_starts(&mut self) {
        let start = |topic: &crate::state::TopicState| (topic.spec.name.clone(), topic.entries.first());
        self.model.observed_topic_starts = self.rig.shard.logged().topics().map(start).collect();
    }

    /// Checks the dead letters that groups wrote in this pass, and copies them into the model. `timers` has the
    /// timers of the pass, each with the last LSN before it.
    pub(super) fn reconcile_dead_letters(&mut self, timers: &[(Lsn, Timer)]) -> Result<(), String> {
        let mut dead_letters = Vec::new();
        for topic in DEAD_LETTER_TOPICS.map(name) {
            let shard = &self.rig.shard;
            let id = shard.topology().topic("/", &topic);
            let Some(state) = id.and_then(|id| shard.logged().topic(id)) else { continue };
            let next_offset = self.model.state.topics.get(&topic).map_or(0, |t| t.next);
            let entries = state.entries.iter().filter(|(offset, _)| *offset >= next_offset);
            let to_dead_letter = |(offset, entry): (u64, &TopicEntry)| {
                (entry.lsn, topic.clone(), state.envelope(Offset(offset)), entry.body())
            };
            dead_letters.extend(entries.map(to_dead_letter));
        }
        dead_letters.sort_by_key(|(lsn, ..)| *lsn);
        let log = self.rig.shard.log();
        let of_queue = |(_, timer): &(Lsn, Timer)| match *timer {
            Timer::Lease(connection, consumer) => Some(QueueTimer::Lease(connection, consumer)),
            Timer::Delayed(queue) => Some(QueueTimer::Delay(log.queue(queue)?.spec.name.clone())),
            _ => None,
        };
        let before = |lsn: u64| timers.iter().filter(|(last, _)| last.0 < lsn).filter_map(of_queue).collect();
        let dead_letters = dead_letters
            .into_iter()
            .map(|(lsn, topic, envelope, body)| (topic, envelope, body, before(lsn)))
            .collect();
        let observed = self.observed_groups();
        let mut bodies = BTreeMap::new();
        for (key, group) in &self.model.state.groups {
            let shard = &self.rig.shard;
            let topic = shard.topology().topic("/", &key.topic).and_then(|id| shard.logged().topic(id));
            for offset in group.dead_letters.keys() {
                if let Some(entry) = topic.and_then(|t| t.entries.get(*offset)) {
                    bodies.insert((key.clone(), *offset), entry.body());
                }
            }
        }
        self.model.reconcile_dead_letters(dead_letters, &observed, &bodies)
    }

    /// Checks the outcomes that the model cannot predict, such as retry times, and copies them from the
    /// shard.
    pub(super) fn adopt_groups(&mut self) -> Result<(), String> {
        let observed = self.observed_groups();
        let keys: Vec<GroupKey> = self.model.state.groups.keys().cloned().collect();
        if !keys.iter().eq(observed.keys()) {
            return Err(format!("groups {:?}, expected {keys:?}", observed.keys()));
        }
        observed.iter().try_for_each(|(key, observed)| self.model.reconcile_group(key, observed))
    }

    /// Compares the results of group and presence queries.
    pub(super) fn compare_groups(&mut self) -> Result<(), String> {
        let Ok(Reply::Groups(groups)) = self.rig.shard.query(&name("/"), Query::Groups(None)) else {
            return Err("expected a list of groups".to_owned());
        };
        for info in groups {
            let key = GroupKey { topic: info.spec.topic.clone(), group: info.spec.name.clone() };
            self.model.check_blocked_keys(&key, &info.blocked)?;
            let group = self.model.state.groups.get(&key).ok_or(format!("unknown group {key:?}"))?;
            let wall_ms = self.model.now.wall_ms;
            let actual = (info.floor.0, info.settled_above, info.lag, info.unacked, info.waiting);
            let settled = group.settled.len() as u64;
            let lag = self.model.lag(group);
            let expected =
                (group.floor, settled, lag, group.leases.len() as u64, group.awaiting_retry(wall_ms));
            if actual != expected {
                return Err(format!(
                    "{key:?} (floor, settled, lag, unacked, waiting) {actual:?}, expected {expected:?}"
                ));
            }
            let settled_ranges =
                group.settled.iter().filter(|offset| !group.settled.contains(&(**offset + 1))).count() as u64;
            if info.gaps != settled_ranges {
                return Err(format!("{key:?} has {} gaps, expected {settled_ranges}", info.gaps));
            }
            let actual: BTreeSet<_> = info.members.iter().map(|m| (m.connection, m.consumer)).collect();
            let expected: BTreeSet<_> = group.members.keys().copied().collect();
            if actual != expected {
                return Err(format!("{key:?} has members {actual:?}, expected {expected:?}"));
            }
            for member in &info.members {
                let consumer = (member.connection, member.consumer);
                let held =
                    group.leases.values().filter(|l| (l.connection, l.consumer) == consumer).count() as u64;
                if member.unacked != held {
                    return Err(format!(
                        "{consumer:?} of {key:?} should hold {held} leases, got {}",
                        member.unacked
                    ));
                }
                if member.state == MemberState::Slow {
                    self.model.coverage.entry("slow member reported").and_modify(|n| *n += 1).or_insert(1);
                    let joined_recently = wall_ms.saturating_sub(member.since_ms) <= SLOW_MEMBER_MS;
                    if joined_recently || !self.model.is_full(consumer) {
                        return Err(format!("{consumer:?} of {key:?} is wrongly reported as slow"));
                    }
                }
            }
        }
        let topic_name = pick(&["t.a", "t.b"], self.model.now.wall_ms);
        if let Some(topic) = self.model.state.topics.get(&name(topic_name)) {
            let Ok(Reply::Presence(presence)) =
                self.rig.shard.query(&name("/"), Query::Presence(name(topic_name)))
            else {
                return Err(format!("expected a presence reply for {topic_name}"));
            };
            let groups = self.model.state.groups.iter().filter(|(key, _)| key.topic == topic.spec.name);
            let expected: usize = groups.map(|(_, group)| group.members.len()).sum();
            let subscribers = self.model.subscriber_count(topic_name);
            if (presence.members.len(), presence.subscribers) != (expected, subscribers) {
                return Err(format!(
                    "presence of {topic_name} {presence:?}, expected {expected} members and {subscribers} subscribers"
                ));
            }
        }
        Ok(())
    }
}
