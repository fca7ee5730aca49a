//! The names of RabbitMQ's Prometheus plugin that its dashboards and alert rules use.
//!
//! Some values differ from RabbitMQ's:
//!
//! - Streams and topics count only in the total of published messages.
//! - Connections include all protocols and the server's own, but not HTTP requests.
//! - A redelivery is counted when the message is requeued, and unroutable messages include returned ones.
//! - The memory limit is the resident memory plus what the index may still use.
//! - `/metrics/per-object` and `/metrics/detailed` ignore the parameters `family` and `vhost`.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use framegate_broker::{Broker, QueueStats};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::Scrape;
use super::objects::{Family, Selection, Type};
use super::samples::{Samples, escape_label};
use crate::management::node_status;

/// The plugin's endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Endpoint {
    /// `/metrics`, where the series of queues are totals.
    Aggregated,
    /// `/metrics/per-object`, where each queue has its own series.
    PerObject,
    /// `/metrics/detailed`, which has only the series of each queue, with another prefix.
    Detailed,
}

impl Endpoint {
    fn as_str(self) -> &'static str {
        match self {
            Self::Aggregated => "aggregated",
            Self::PerObject => "per-object",
            Self::Detailed => "detailed",
        }
    }
}

macro_rules! queue_families {
    ($prefix:literal) => {
        &[
            (concat!($prefix, "messages"), Type::Gauge, "Ready, unacknowledged and parked messages", |q| {
                q.ready + q.unacked + q.parked
            }),
            (concat!($prefix, "messages_ready"), Type::Gauge, "Messages that wait for a consumer", |q| {
                q.ready
            }),
            (concat!($prefix, "messages_unacked"), Type::Gauge, "Messages delivered and not settled", |q| {
                q.unacked
            }),
            (concat!($prefix, "messages_bytes"), Type::Gauge, "Stored size of the messages", |q| q.bytes),
            (concat!($prefix, "consumers"), Type::Gauge, "Consumers of queues", |q| q.consumers.into()),
            (concat!($prefix, "messages_published"), Type::Counter, "Messages added", |q| {
                q.traffic.published
            }),
        ]
    };
}

const QUEUE_FAMILIES: &[Family<QueueStats>] = queue_families!("queue_");
const DETAILED_FAMILIES: &[Family<QueueStats>] = queue_families!("detailed_queue_");

/// The metrics that are sums over the node's shards.
const SHARD_FAMILIES: &[Family<Broker>] = &[
    ("connections", Type::Gauge, "Open connections", |b| {
        let churn = b.admin().churn();
        churn.connections_opened.saturating_sub(churn.connections_closed)
    }),
    ("connections_opened", Type::Counter, "Connections opened", |b| b.admin().churn().connections_opened),
    ("connections_closed", Type::Counter, "Connections closed", |b| b.admin().churn().connections_closed),
    ("channels", Type::Gauge, "Open channels", |b| {
        let churn = b.admin().churn();
        churn.channels_opened.saturating_sub(churn.channels_closed)
    }),
    ("channels_opened", Type::Counter, "Channels opened", |b| b.admin().churn().channels_opened),
    ("channels_closed", Type::Counter, "Channels closed", |b| b.admin().churn().channels_closed),
    ("queues_declared", Type::Counter, "Declarations of queues", |b| b.admin().churn().queues_declared),
    ("queues_created", Type::Counter, "Queues created", |b| b.admin().churn().queues_created),
    ("queues_deleted", Type::Counter, "Queues deleted", |b| b.admin().churn().queues_deleted),
    ("global_messages_received", Type::Counter, "Messages published", |b| {
        b.admin().metrics().published.load(Relaxed)
    }),
    ("global_messages_routed", Type::Counter, "Messages added to queues and topics", |b| {
        b.admin().message_counters().added()
    }),
    ("global_messages_delivered", Type::Counter, "Messages delivered", |b| {
        b.admin().metrics().delivered.load(Relaxed)
    }),
    ("global_messages_acknowledged", Type::Counter, "Messages acknowledged", |b| {
        b.admin().metrics().acked.load(Relaxed)
    }),
    ("global_messages_redelivered", Type::Counter, "Messages requeued", |b| {
        b.admin().metrics().requeued.load(Relaxed)
    }),
    ("global_messages_unroutable_dropped", Type::Counter, UNROUTABLE, |b| {
        b.admin().metrics().unroutable.load(Relaxed)
    }),
    ("channel_messages_unroutable_dropped", Type::Counter, UNROUTABLE, |b| {
        b.admin().metrics().unroutable.load(Relaxed)
    }),
];
const UNROUTABLE: &str = "Publishes that matched no queue, including returned ones";

/// One scrape under RabbitMQ's names.
#[derive(Debug)]
pub(super) struct RabbitScrape(pub(super) Scrape, pub(super) Endpoint);

impl Collector for RabbitScrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Self(scrape, endpoint) = self;
        let mut samples = Samples::default();
        collect_identity(&mut samples, scrape, *endpoint);
        if *endpoint != Endpoint::Detailed {
            collect_resources(&mut samples, scrape);
            collect_totals(&mut samples, scrape, *endpoint);
        }
        samples.encode(&mut encoder)?;
        let (families, principal) = match (endpoint, &scrape.principal) {
            (Endpoint::PerObject, Some(principal)) => (QUEUE_FAMILIES, principal),
            (Endpoint::Detailed, Some(principal)) => (DETAILED_FAMILIES, principal),
            _ => return Ok(()),
        };
        Selection::new(&scrape.reading.shards, principal, scrape.objects_max)
            .encode_queues(families, &mut encoder)
    }
}

/// Adds the series with which dashboards join all others.
fn collect_identity(samples: &mut Samples, Scrape { node, .. }: &Scrape, endpoint: Endpoint) {
    let directory = node.users.identity().directory();
    samples.labels = vec![
        ("rabbitmq_node", escape_label(&node.name)),
        ("rabbitmq_cluster", escape_label(directory.cluster_name().unwrap_or("framegate"))),
        ("rabbitmq_endpoint", endpoint.as_str().to_owned()),
    ];
    samples.gauge("identity_info", "The names of the node and its cluster", 1);
    samples.labels = vec![
        ("rabbitmq_version", concat!("framegate-", env!("CARGO_PKG_VERSION")).to_owned()),
        ("erlang_version", "none".to_owned()),
    ];
    samples.gauge("build_info", "The version of the server", 1);
    samples.labels.clear();
}

fn collect_resources(samples: &mut Samples, Scrape { node, .. }: &Scrape) {
    let status = node_status(node);
    let has_alarm =
        |prefix: &str| Some(status.alarms.iter().any(|alarm| alarm.kind.starts_with(prefix)).into());
    // Dashboards subtract the resident memory from this limit, to show what is left until publishers are blocked.
    let memory_limit = status.memory_bytes.filter(|_| status.index_bytes_max > 0);
    let memory_limit = memory_limit
        .map(|used| used.saturating_add(status.index_bytes_max.saturating_sub(status.index_bytes)));
    let lacks_files =
        status.descriptors_open.zip(status.descriptors_max).map(|(open, max)| (open >= max).into());
    for (name, help, value) in [
        ("erlang_uptime_seconds", "Time since the start", Some(status.uptime_ms / 1000)),
        ("process_open_fds", "Open files", status.descriptors_open),
        ("process_max_fds", "The limit on open files", status.descriptors_max),
        ("process_resident_memory_bytes", "Resident memory", status.memory_bytes),
        (
            "resident_memory_limit_bytes",
            "Resident memory plus what the message index may still use",
            memory_limit,
        ),
        ("disk_space_available_bytes", "Free disk space", status.disk_free_bytes),
        (
            "disk_space_available_limit_bytes",
            "Free space below which publishers are blocked",
            status.disk_free_min_bytes,
        ),
        ("alarms_memory_used_watermark", "1 while the memory alarm is raised", has_alarm("memory")),
        ("alarms_free_disk_space_watermark", "1 while a disk alarm is raised", has_alarm("disk_")),
        ("alarms_file_descriptor_limit", "1 while no file can be opened", lacks_files),
    ] {
        if let Some(value) = value {
            samples.gauge(name, help, value);
        }
    }
}

fn collect_totals(samples: &mut Samples, scrape: &Scrape, endpoint: Endpoint) {
    let mut add = |name, kind, help, value| match kind {
        Type::Counter => samples.counter(name, help, value),
        _ => samples.gauge(name, help, value),
    };
    for &(name, kind, help, read) in SHARD_FAMILIES {
        add(name, kind, help, scrape.node.shards.local().map(|shard| read(shard.broker())).sum());
    }
    let queues = || scrape.reading.shards.iter().flat_map(|(_, statistics)| &statistics.queues);
    add("queues", Type::Gauge, "Queues", queues().count() as u64);
    for name in ["consumers", "global_consumers"] {
        add(name, Type::Gauge, "Consumers of queues", queues().map(|queue| u64::from(queue.consumers)).sum());
    }
    if endpoint == Endpoint::Aggregated {
        for &(name, kind, help, read) in QUEUE_FAMILIES {
            let shards = &scrape.node.shards;
            // A sum over the queues would fall when one is deleted.
            let added =
                || shards.local().map(|shard| shard.broker().admin().message_counters().added()).sum();
            add(
                name,
                kind,
                help,
                if matches!(kind, Type::Counter) { added() } else { queues().map(read).sum() },
            );
        }
    }
}
