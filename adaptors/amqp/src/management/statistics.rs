//! Message counts and rates in RabbitMQ's format.

use framegate_management::{Counts, Queue, Rates, Topic, TopicCount};
use serde_json::{Map, Value, json};

/// Returns `message_stats`: each counter, and its rate per second in `NAME_details`.
pub(super) fn message_stats(counts: Counts, rates: Rates) -> Value {
    let mut stats = Map::new();
    for (name, count, rate) in [
        ("publish", counts.published, rates.published),
        ("deliver", counts.delivered, rates.delivered),
        ("get", counts.fetched, rates.fetched),
        ("deliver_get", counts.delivered + counts.fetched, rates.delivered + rates.fetched),
        ("ack", counts.acked, rates.acked),
        ("redeliver", counts.redelivered, rates.redelivered),
    ] {
        stats.insert(name.to_owned(), count.into());
        stats.insert(format!("{name}_details"), json!({"rate": rate}));
    }
    stats.into()
}

/// The number of messages in one or more queues.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Depth {
    pub(super) ready: u64,
    pub(super) unacked: u64,
    /// RabbitMQ counts the dead letters that a quorum queue still holds in `messages` too.
    parked: u64,
}

impl Depth {
    pub(super) fn of_queue(queue: &Queue) -> Self {
        Self { ready: queue.ready, unacked: queue.unacked, parked: queue.parked }
    }

    pub(super) fn of_stream(topic: &Topic) -> Self {
        Self { ready: topic.events, ..Self::default() }
    }

    pub(super) fn of_streams(count: &TopicCount) -> Self {
        Self { ready: count.events, ..Self::default() }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.ready += other.ready;
        self.unacked += other.unacked;
        self.parked += other.parked;
    }

    /// Adds the three depths to an object. With `sampled_ms`, each also gets a history of that one sample.
    pub(super) fn write(self, row: &mut Value, sampled_ms: Option<u64>) {
        for (name, count) in [
            ("messages", self.ready + self.unacked + self.parked),
            ("messages_ready", self.ready),
            ("messages_unacknowledged", self.unacked),
        ] {
            row[name] = count.into();
            if let Some(timestamp) = sampled_ms {
                row[format!("{name}_details")] =
                    json!({"samples": [{"sample": count, "timestamp": timestamp}]});
            }
        }
    }
}
