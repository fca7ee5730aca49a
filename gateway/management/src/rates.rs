//! The rates and backlogs of a shard's latest sample.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use framegate_broker::{Name, Statistics, TransferPath};

use crate::{Counts, Rates, Routing};

/// The shortest time between two samples.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);

/// An object that has counts. The first name is its vhost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Object {
    Queue(Name, Name),
    Topic(Name, Name),
    /// All topics of a large vhost, including those that are also objects of their own.
    AllTopics(Name),
    Group(Name, Name, Name),
    /// Counts what the route reads as published, and what it forwards as delivered.
    Route(Name, String),
}

impl Object {
    pub(crate) fn vhost(&self) -> &Name {
        let (Self::Queue(vhost, _)
        | Self::Topic(vhost, _)
        | Self::Group(vhost, ..)
        | Self::Route(vhost, _)
        | Self::AllTopics(vhost)) = self;
        vhost
    }
}

/// Returns the counts of every object in `statistics`. [`Object::AllTopics`] precedes the single topics.
pub(crate) fn counts(statistics: Statistics) -> impl Iterator<Item = (Object, Counts)> {
    let Statistics { queues, topics, groups, topic_summaries, .. } = statistics;
    let queues =
        queues.into_iter().map(|queue| (Object::Queue(queue.vhost, queue.name), queue.traffic.into()));
    let topics = topics
        .into_iter()
        .map(|topic| (Object::Topic(topic.vhost, topic.name), Counts::published(topic.published)));
    let groups = groups
        .into_iter()
        .map(|group| (Object::Group(group.vhost, group.topic, group.name), group.traffic.into()));
    let large = topic_summaries
        .into_iter()
        .filter(|summary| summary.is_large && summary.is_unrestricted)
        .map(|summary| (Object::AllTopics(summary.vhost), Counts::published(summary.published)));
    queues.chain(large).chain(topics).chain(groups)
}

pub(crate) fn per_second(messages: u64, elapsed: Duration) -> f64 {
    round(messages as f64 / elapsed.as_secs_f64().max(0.001))
}

/// Rounds a rate to two decimals. Sums need it again, or their JSON form has 17 digits.
pub(crate) fn round(rate: f64) -> f64 {
    (rate * 100.0).round() / 100.0
}

/// The messages in an object. A topic's retained events count as ready.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MessageCounts {
    pub(crate) ready: u64,
    pub(crate) unacked: u64,
}

/// The rate at which the clients of a protocol used a path.
pub(crate) struct PathRate {
    pub(crate) protocol: &'static str,
    pub(crate) path: TransferPath,
    /// The group of a member, unless the member had left by the time of the sample.
    pub(crate) group: Option<Name>,
    pub(crate) rate: f64,
}

/// What was measured in one interval. Idle and empty objects have no entries.
pub(crate) struct Sample {
    /// The time until the next sample.
    pub(crate) interval: Duration,
    pub(crate) rates: HashMap<Object, Rates>,
    pub(crate) backlogs: Arc<HashMap<Object, MessageCounts>>,
    /// The backlogs of the previous sample, and the time between the two.
    pub(crate) earlier: Option<(Arc<HashMap<Object, MessageCounts>>, Duration)>,
    pub(crate) routing: Routing,
    /// By vhost.
    pub(crate) paths: HashMap<Name, Vec<PathRate>>,
}

impl Default for Sample {
    fn default() -> Self {
        Self {
            interval: INTERVAL,
            rates: HashMap::new(),
            backlogs: Arc::default(),
            earlier: None,
            routing: Routing::default(),
            paths: HashMap::new(),
        }
    }
}

impl Sample {
    pub(crate) fn rates(&self, object: &Object) -> Rates {
        self.rates.get(object).copied().unwrap_or_default()
    }

    pub(crate) fn backlog(&self, object: &Object) -> MessageCounts {
        self.backlogs.get(object).copied().unwrap_or_default()
    }

    /// Returns the change per second of an object's ready messages, and that of its unacknowledged ones.
    pub(crate) fn growth(&self, object: &Object) -> (f64, f64) {
        let Some((earlier, elapsed)) = &self.earlier else { return (0.0, 0.0) };
        let before = earlier.get(object).copied().unwrap_or_default();
        let after = self.backlog(object);
        let rate = |before: u64, after: u64| {
            round((after as f64 - before as f64) / elapsed.as_secs_f64().max(0.001))
        };
        (rate(before.ready, after.ready), rate(before.unacked, after.unacked))
    }

    pub(crate) fn paths(&self, vhost: &Name) -> &[PathRate] {
        self.paths.get(vhost).map_or(&[], Vec::as_slice)
    }

    /// Returns the names of the topics with the highest publish rates.
    pub(crate) fn busiest_topics(&self, vhost: &Name, max: usize) -> Vec<Name> {
        let rate = |(object, rates): (&Object, &Rates)| match object {
            Object::Topic(of, name) if of == vhost => {
                Some((Reverse((rates.published * 100.0) as u64), name.clone()))
            }
            _ => None,
        };
        let mut ranked: Vec<_> = self.rates.iter().filter_map(rate).collect();
        ranked.sort();
        ranked.into_iter().take(max).map(|(_, name)| name).collect()
    }

    pub(crate) fn interval_ms(&self) -> u64 {
        self.interval.as_secs() * 1000
    }
}

/// Holds the latest sample of a shard.
#[derive(Default)]
pub(crate) struct RateTable(ArcSwap<Sample>);

impl RateTable {
    pub(crate) fn get(&self, object: &Object) -> Rates {
        self.0.load().rates(object)
    }

    pub(crate) fn latest(&self) -> Arc<Sample> {
        self.0.load_full()
    }

    pub(crate) fn replace(&self, sample: Sample) {
        self.0.store(Arc::new(sample));
    }
}
