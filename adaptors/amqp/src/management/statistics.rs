//! Message counts and rates in RabbitMQ's format.

use framegate_management::{Counts, Queue, Rates, Topic, TopicCount};
use serde_json::{Value, json};

/// Returns `message_stats`: each counter, and its rate per second in `NAME_details`.
pub(super) fn message_stats(counts: Counts, rates: Rates) -> Value {
    let mut stats = json!({});
    for (name, count, rate) in [
        ("publish", counts.published, rates.published),
        ("deliver", counts.delivered, rates.delivered),
        ("get", counts.fetched, rates.fetched),
        ("deliver_get", counts.delivered + counts.fetched, rates.delivered + rates.fetched),
        ("ack", counts.acked, rates.acked),
        ("redeliver", counts.redelivered, rates.redelivered),
    ] {
        write_count(&mut stats, name, count, rate);
    }
    stats
}

/// Adds a count to an object, and its change per second as `NAME_details`.
pub(super) fn write_count(object: &mut Value, name: &str, count: u64, rate: f64) {
    object[name] = count.into();
    object[format!("{name}_details")] = json!({"rate": rate});
}

/// The number of messages in one or more queues.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Depth {
    pub(super) ready: u64,
    pub(super) unacked: u64,
    /// RabbitMQ counts the dead letters that a quorum queue still holds in `messages` too.
    parked: u64,
    ready_rate: f64,
    unacked_rate: f64,
}

impl Depth {
    pub(super) fn of_queue(queue: &Queue) -> Self {
        let Queue { ready, unacked, parked, ready_rate, unacked_rate, .. } = *queue;
        Self { ready, unacked, parked, ready_rate, unacked_rate }
    }

    pub(super) fn of_stream(topic: &Topic) -> Self {
        Self { ready: topic.events, ready_rate: topic.events_rate, ..Self::default() }
    }

    pub(super) fn of_streams(count: &TopicCount) -> Self {
        Self { ready: count.events, ready_rate: count.events_rate, ..Self::default() }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.ready += other.ready;
        self.unacked += other.unacked;
        self.parked += other.parked;
        self.ready_rate += other.ready_rate;
        self.unacked_rate += other.unacked_rate;
    }

    /// Adds the three depths to an object. With `sampled_ms`, each also gets a history of that one sample.
    pub(super) fn write(self, row: &mut Value, sampled_ms: Option<u64>) {
        for (name, count, rate) in [
            ("messages", self.ready + self.unacked + self.parked, self.ready_rate + self.unacked_rate),
            ("messages_ready", self.ready, self.ready_rate),
            ("messages_unacknowledged", self.unacked, self.unacked_rate),
        ] {
            write_count(row, name, count, rate);
            if let Some(timestamp) = sampled_ms {
                row[format!("{name}_details")]["samples"] =
                    json!([{"sample": count, "timestamp": timestamp}]);
            }
        }
    }
}
