//! Command latencies, connection counts and process statistics.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_broker::Name;
use framegate_broker::lock::LockExt as _;

use crate::commands::Op;

/// Upper bounds of the buckets in microseconds. The last bucket is unbounded.
const BOUNDS_US: [u64; 15] = [
    100, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000,
];

/// A lock-free latency histogram.
#[derive(Default)]
pub(crate) struct Histogram {
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

/// The bunqueue metrics of one server.
#[derive(Default)]
pub(crate) struct Metrics {
    /// PUSH and PUSHB.
    pub(crate) push: Histogram,
    /// PULL and PULLB, including the time spent waiting for a job.
    pub(crate) pull: Histogram,
    /// ACK and ACKB.
    pub(crate) ack: Histogram,
    /// Open connections, indexed by transport.
    connections: [AtomicU64; 3],
    /// The number of registered and of enabled webhooks in each vhost.
    webhooks: Mutex<HashMap<Name, (usize, usize)>>,
}

/// How a client is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Tcp,
    WebSocket,
    /// Server-Sent Events.
    Events,
}

impl Transport {
    /// Returns the name used in metric labels and events.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::WebSocket => "websocket",
            Self::Events => "sse",
        }
    }
}

impl Histogram {
    fn record(&self, time: Duration) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let index = BOUNDS_US.partition_point(|bound| *bound < us);
        if let Some(bucket) = self.buckets.get(index) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// Returns each bucket's upper bound in seconds (`None` for infinity) and its cumulative count.
    pub(crate) fn cumulative_buckets(&self) -> impl Iterator<Item = (Option<f64>, u64)> {
        let bounds = BOUNDS_US.iter().map(|us| Some(*us as f64 / 1e6)).chain([None]);
        let counts = self.buckets.iter().scan(0, |sum, bucket| {
            *sum += bucket.load(Ordering::Relaxed);
            Some(*sum)
        });
        bounds.zip(counts)
    }

    pub(crate) fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn sum_s(&self) -> f64 {
        self.sum_us.load(Ordering::Relaxed) as f64 / 1e6
    }

    /// Returns 0 if the histogram is empty.
    pub(crate) fn average_ms(&self) -> f64 {
        self.sum_s() * 1e3 / self.count().max(1) as f64
    }

    /// Returns the upper bound of the bucket that contains the percentile.
    pub(crate) fn percentile_ms(&self, percent: u64) -> f64 {
        let rank = (self.count() * percent).div_ceil(100);
        let bucket = self.cumulative_buckets().find(|(_, count)| rank > 0 && *count >= rank);
        bucket.map_or(0.0, |(bound, _)| bound.unwrap_or(10.0) * 1e3)
    }
}

impl Metrics {
    /// Returns the number of registered and of enabled webhooks in all vhosts.
    pub(crate) fn webhook_counts(&self) -> (usize, usize) {
        let vhosts = self.webhooks.locked();
        vhosts.values().fold((0, 0), |sum, counts| (sum.0 + counts.0, sum.1 + counts.1))
    }

    pub(crate) fn forget_webhook_counts(&self, vhost: &Name) {
        self.webhooks.locked().remove(vhost);
    }

    pub(crate) fn set_webhook_counts(&self, vhost: &Name, registered: usize, enabled: usize) {
        self.webhooks.locked().insert(vhost.clone(), (registered, enabled));
    }

    /// Records the latency of a completed command.
    pub(crate) fn record(&self, op: Op, time: Duration) {
        match op {
            Op::Push | Op::PushBatch => self.push.record(time),
            Op::Pull | Op::PullBatch => self.pull.record(time),
            Op::Ack | Op::AckBatch => self.ack.record(time),
            _ => {}
        }
    }

    pub(crate) fn connections(&self, transport: Transport) -> u64 {
        self.connection_counter(transport).load(Ordering::Relaxed)
    }

    fn connection_counter(&self, transport: Transport) -> &AtomicU64 {
        let [tcp, web_socket, events] = &self.connections;
        match transport {
            Transport::Tcp => tcp,
            Transport::WebSocket => web_socket,
            Transport::Events => events,
        }
    }
}

/// Counts a connection until it is dropped.
pub(crate) struct Connected {
    metrics: Arc<Metrics>,
    transport: Transport,
}

impl Connected {
    pub(crate) fn new(metrics: &Arc<Metrics>, transport: Transport) -> Self {
        metrics.connection_counter(transport).fetch_add(1, Ordering::Relaxed);
        Self { metrics: Arc::clone(metrics), transport }
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.metrics.connection_counter(self.transport).fetch_sub(1, Ordering::Relaxed);
    }
}

/// Resource usage of this process. Unavailable values are zero.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Process {
    pub(crate) resident_bytes: u64,
    pub(crate) cpu_s: f64,
}

impl Process {
    /// Reads procfs, which does not block on disk I/O.
    pub(crate) fn now() -> Self {
        let read = |name: &str| std::fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
        let status = read("status");
        let stat = read("stat");
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let resident = resident.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
        // User and system time are the 12th and 13th fields after the command name, in units of 10 ms.
        let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().skip(11).take(2);
        let ticks: f64 = fields.filter_map(|ticks| ticks.parse::<f64>().ok()).sum();
        Self { resident_bytes: resident.unwrap_or(0) * 1024, cpu_s: ticks / 100.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_the_bounds_of_their_buckets() {
        let histogram = Histogram::default();
        assert_eq!((histogram.percentile_ms(50), histogram.average_ms()), (0.0, 0.0));
        (0..98).for_each(|_| histogram.record(Duration::from_micros(300)));
        (0..2).for_each(|_| histogram.record(Duration::from_millis(7)));
        assert_eq!((histogram.percentile_ms(50), histogram.percentile_ms(99)), (0.5, 10.0));
        assert_eq!(histogram.cumulative_buckets().last(), Some((None, 100)));
        assert_eq!(histogram.cumulative_buckets().next(), Some((Some(0.0001), 0)));
    }
}
