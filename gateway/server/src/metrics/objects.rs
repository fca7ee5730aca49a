//! The series of each queue, topic and consumer group, and their totals.

use std::cmp::Reverse;
use std::fmt;

use framegate_broker::{GroupStats, Kind, Name, Principal, QueueStats, Statistics, TopicStats};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::sampler::ShardStatistics;
use super::samples::{Labels, Samples, escape_label};

#[derive(Clone, Copy)]
pub(super) enum Type {
    Gauge,
    Counter,
    /// A gauge that is read in milliseconds and exported in seconds.
    Seconds,
}

/// The name, type and help text of a metric, and the function that reads it from an object.
pub(super) type Family<T> = (&'static str, Type, &'static str, fn(&T) -> u64);

const QUEUE_FAMILIES: &[Family<QueueStats>] = &[
    ("queue_messages_ready", Type::Gauge, "Messages that wait for a consumer", |q| q.ready),
    ("queue_messages_unacked", Type::Gauge, "Messages delivered and not yet settled", |q| q.unacked),
    ("queue_messages_delayed", Type::Gauge, "Messages that are not due yet", |q| q.delayed),
    ("queue_size_bytes", Type::Gauge, "Size of all messages in the queue", |q| q.bytes),
    ("queue_consumers", Type::Gauge, "Consumers that messages are pushed to", |q| q.consumers.into()),
    ("queue_oldest_message_age_seconds", Type::Seconds, "Age of the oldest due message", |q| {
        q.oldest_age_ms.unwrap_or(0)
    }),
    ("queue_messages_published", Type::Counter, "Messages added to the queue", |q| q.traffic.published),
    ("queue_messages_delivered", Type::Counter, "Messages pushed or pulled", |q| {
        q.traffic.delivered + q.traffic.fetched
    }),
    ("queue_messages_acked", Type::Counter, "Messages acknowledged", |q| q.traffic.acked),
    ("queue_messages_redelivered", Type::Counter, "Repeated deliveries", |q| q.traffic.redelivered),
];

const TOPIC_FAMILIES: &[Family<TopicStats>] = &[
    ("topic_events", Type::Gauge, "Retained events", |t| t.events),
    ("topic_size_bytes", Type::Gauge, "Size of the retained events", |t| t.bytes),
    ("topic_subscribers", Type::Gauge, "Live subscriptions that match", |t| t.subscribers.into()),
    ("topic_oldest_event_age_seconds", Type::Seconds, "Age of the oldest retained event", |t| {
        t.oldest_age_ms.unwrap_or(0)
    }),
    ("topic_events_published", Type::Counter, "Events appended to the topic", |t| t.published),
];

const GROUP_FAMILIES: &[Family<GroupStats>] = &[
    ("group_lag_events", Type::Gauge, "Events that the group has not settled", |g| g.lag),
    ("group_events_unacked", Type::Gauge, "Events delivered and not yet settled", |g| g.unacked),
    ("group_dead_letters", Type::Gauge, "Dead letters that the group keeps", |g| g.dead_letters),
    ("group_consumers", Type::Gauge, "Members that events are pushed to", |g| g.consumers.into()),
    ("group_oldest_event_age_seconds", Type::Seconds, "Age of the oldest unsettled event", |g| {
        g.oldest_age_ms.unwrap_or(0)
    }),
    ("group_events_delivered", Type::Counter, "Events pushed or pulled", |g| {
        g.traffic.delivered + g.traffic.fetched
    }),
    ("group_events_acked", Type::Counter, "Events acknowledged", |g| g.traffic.acked),
    ("group_events_redelivered", Type::Counter, "Repeated deliveries", |g| g.traffic.redelivered),
];

/// Adds the totals of one shard. They contain no names.
pub(super) fn collect_totals(samples: &mut Samples, statistics: &Statistics) {
    let Statistics { queues, topic_summaries, groups, .. } = statistics;
    let sum = |read: fn(&QueueStats) -> u64| queues.iter().map(read).sum::<u64>();
    let members: u64 = groups.iter().map(|group| u64::from(group.consumers)).sum();
    let lag = groups.iter().map(|group| group.lag).sum();
    let beyond_retention = groups.iter().filter(|group| group.is_beyond_retention).count() as u64;
    for (name, help, value) in [
        ("queues", "Queues, including job queues", queues.len() as u64),
        ("topics", "Topics, including streams", topic_summaries.iter().map(|summary| summary.topics).sum()),
        ("groups", "Consumer groups of all topics", groups.len() as u64),
        ("messages_ready", "Messages that wait for a consumer, in all queues", sum(|q| q.ready)),
        ("messages_unacked", "Messages delivered and not yet settled, in all queues", sum(|q| q.unacked)),
        ("messages_delayed", "Messages that are not due yet, in all queues", sum(|q| q.delayed)),
        ("consumers", "Push consumers of all queues and groups", sum(|q| q.consumers.into()) + members),
        (
            "groups_dead_letters",
            "Dead letters that consumer groups and webhooks keep",
            groups.iter().map(|group| group.dead_letters).sum(),
        ),
        ("groups_lag_events", "Unsettled events, summed over all consumer groups", lag),
        (
            "groups_beyond_retention",
            "Consumer groups and webhooks for which a topic keeps events beyond the default retention",
            beyond_retention,
        ),
    ] {
        samples.gauge(name, help, value);
    }
    let oldest_ms = queues.iter().filter_map(|queue| queue.oldest_age_ms).max().unwrap_or(0);
    samples.add(
        "oldest_message_age_seconds",
        "Age of the oldest due message in any queue",
        seconds(oldest_ms),
    );
}

fn seconds(ms: u64) -> ConstGauge<f64> {
    ConstGauge::new(ms as f64 / 1000.0)
}

/// The objects that get their own series in one scrape.
pub(super) struct Selection<'a> {
    queues: Selected<'a, QueueStats>,
    topics: Selected<'a, TopicStats>,
    groups: Selected<'a, GroupStats>,
    /// The topics of large vhosts that were not read.
    unlisted_topics: u64,
}

impl<'a> Selection<'a> {
    /// Selects at most `max` objects of each kind that `principal` may see.
    pub(super) fn new(shards: &'a [ShardStatistics], principal: &Principal, max: usize) -> Self {
        let all = || shards.iter().map(|(_, statistics)| statistics);
        let is_visible = |kind, name: &Name, vhost: &Name| {
            principal.may_enter(vhost) && principal.may_see(kind, name, vhost)
        };
        // Exclusive queues end with their connection, so each connection would add new series.
        let queues = all()
            .flat_map(|statistics| &statistics.queues)
            .filter(|queue| queue.owner.is_none() && is_visible(Kind::Queue, &queue.name, &queue.vhost));
        let topics = all()
            .flat_map(|statistics| &statistics.topics)
            .filter(|topic| is_visible(Kind::Topic, &topic.name, &topic.vhost));
        let groups = all()
            .flat_map(|statistics| &statistics.groups)
            .filter(|group| is_visible(Kind::Group, &group.topic, &group.vhost));
        let unlisted_topics = all()
            .flat_map(|statistics| {
                statistics.topic_summaries.iter().map(move |summary| (statistics, summary))
            })
            .filter(|(_, summary)| summary.is_large && principal.may_see_all_topics(&summary.vhost))
            .map(|(statistics, summary)| {
                let listed = statistics.topics.iter().filter(|topic| topic.vhost == summary.vhost).count();
                summary.topics.saturating_sub(listed as u64)
            })
            .sum();
        Self {
            unlisted_topics,
            queues: Selected::new(
                queues,
                max,
                |q| q.ready + q.unacked,
                |q| labels([("vhost", &q.vhost), ("queue", &q.name)]),
            ),
            topics: Selected::new(
                topics,
                max,
                |t| t.bytes,
                |t| labels([("vhost", &t.vhost), ("topic", &t.name)]),
            ),
            groups: Selected::new(
                groups,
                max,
                |g| g.lag,
                |g| labels([("vhost", &g.vhost), ("topic", &g.topic), ("group", &g.name)]),
            ),
        }
    }

    pub(super) fn collect_omitted(&self, samples: &mut Samples) {
        let help =
            "Objects that have no series of their own because of objects_max or the size of their vhost";
        for (kind, omitted) in [
            ("queue", self.queues.omitted),
            ("topic", self.topics.omitted + self.unlisted_topics),
            ("group", self.groups.omitted),
        ] {
            samples
                .with_label("kind", kind, |samples| samples.gauge("scrape_omitted_objects", help, omitted));
        }
    }

    /// Encodes the series directly, because `Samples` allocates for each one.
    pub(super) fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        self.queues.encode(QUEUE_FAMILIES, encoder)?;
        self.topics.encode(TOPIC_FAMILIES, encoder)?;
        self.groups.encode(GROUP_FAMILIES, encoder)
    }

    /// Encodes the queues alone, under other names.
    pub(super) fn encode_queues(
        &self,
        families: &[Family<QueueStats>],
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        self.queues.encode(families, encoder)
    }
}

fn labels<const N: usize>(pairs: [(&'static str, &Name); N]) -> Labels {
    pairs.into_iter().map(|(label, value)| (label, escape_label(value))).collect()
}

/// The selected objects of one kind.
struct Selected<'a, T> {
    objects: Vec<(&'a T, Labels)>,
    omitted: u64,
}

impl<'a, T> Selected<'a, T> {
    /// Keeps the `max` objects with the largest backlog. Ties keep their order, so the selection is stable.
    fn new(
        objects: impl Iterator<Item = &'a T>,
        max: usize,
        backlog: fn(&T) -> u64,
        labels: fn(&T) -> Labels,
    ) -> Self {
        let mut objects: Vec<_> = objects.collect();
        let omitted = objects.len().saturating_sub(max) as u64;
        if omitted > 0 {
            objects.sort_by_key(|object| Reverse(backlog(object)));
            objects.truncate(max);
        }
        Self { objects: objects.into_iter().map(|object| (object, labels(object))).collect(), omitted }
    }

    fn encode(&self, families: &[Family<T>], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        if self.objects.is_empty() {
            return Ok(());
        }
        for &(name, kind, help, read) in families {
            let metric_type =
                if matches!(kind, Type::Counter) { MetricType::Counter } else { MetricType::Gauge };
            let mut family = encoder.encode_descriptor(name, help, None, metric_type)?;
            for (object, labels) in &self.objects {
                let value = read(object);
                let series = family.encode_family(labels)?;
                match kind {
                    Type::Gauge => ConstGauge::new(value).encode(series)?,
                    Type::Counter => ConstCounter::new(value).encode(series)?,
                    Type::Seconds => seconds(value).encode(series)?,
                }
            }
        }
        Ok(())
    }
}
