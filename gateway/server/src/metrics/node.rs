//! The metrics of a node and its shards that contain no queue or topic statistics.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use framegate_adaptor_api::connections::Connections;
use framegate_adaptor_api::internal::{counter_help, server_counters};
use framegate_broker::{Broker, LimitRefusals, Metrics};
use framegate_storage::ShardId;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::engines;
use super::process::Process;
use super::samples::Samples;
use crate::cluster::redundancy;
use crate::config::Backend;
use crate::listeners::Tls;
use crate::mirror::MirrorShard;
use crate::node::{LocalShard, Location, Node};

/// Marks the description of a broker metric that is not a counter.
const GAUGE_MARK: &str = " (gauge)";

pub(super) fn collect(samples: &mut Samples, node: &Node) {
    for shard in node.shards.local() {
        with_shard_label(samples, node, shard.index(), |samples| collect_shard(samples, &shard));
    }
    for mirror in node.mirrors.iter() {
        with_shard_label(samples, node, mirror.index(), |samples| collect_mirror(samples, &mirror));
    }
    if node.config.storage.backend == Backend::JetStream {
        collect_cluster(samples, node);
    }
    collect_node(samples, node);
}

/// Adds the label `shard` to the samples that `collect` adds, unless there is only one shard.
pub(super) fn with_shard_label(
    samples: &mut Samples,
    node: &Node,
    index: u16,
    collect: impl FnOnce(&mut Samples),
) {
    if node.config.shards == 1 { collect(samples) } else { samples.with_label("shard", index, collect) }
}

fn collect_shard(samples: &mut Samples, shard: &LocalShard) {
    let broker = shard.broker();
    let admin = broker.admin();
    collect_broker(samples, broker);
    let messages = admin.message_counters();
    samples.counter("messages_added", "Messages added to queues and topics", messages.added());
    let help = "Deliveries that the consumer's protocol could not carry";
    samples.counter("messages_undeliverable", help, messages.undeliverable());
    samples.counter(
        "events_dropped",
        "Broker events that were too large to publish, and presence events that found no space",
        messages.dropped_events(),
    );
    for (reason, count) in messages.removed() {
        let help = "Messages removed from queues and topics";
        samples.with_label("reason", reason, |samples| samples.counter("messages_removed", help, count));
    }
    collect_problems(samples, broker);
    collect_refusals(samples, admin.limit_refusals());
    collect_schemas(samples, broker);
    samples.counter("topics_inspected", "Topics read for statistics and lists", admin.topics_inspected());
    collect_storage(samples, shard);
    for engine in shard.bridges().snapshot() {
        samples.with_label("engine", &engine.name, |samples| engines::collect(samples, &engine));
    }
    let offset = broker.clock_offset_ms() as f64 / 1000.0;
    samples.add("clock_offset_seconds", "Broker time minus system time", ConstGauge::new(offset));
    collect_protocols(samples, &server_counters(shard.state()));
}

/// A mirror outlives this node's ownership of the shard, so its counters are series of their own.
fn collect_mirror(samples: &mut Samples, mirror: &MirrorShard) {
    let mut counters = server_counters(mirror.state());
    counters.retain(|(.., value)| *value > 0);
    samples.with_label("mirror", true, |samples| {
        collect_protocols(samples, &counters);
        collect_refusals(samples, mirror.broker().admin().limit_refusals());
    });
}

fn collect_protocols(samples: &mut Samples, counters: &[(&str, &str, u64)]) {
    for &(protocol, name, value) in counters {
        let help = counter_help(protocol, name)
            .map_or_else(|| format!("Protocol {protocol}: {}", name.replace('_', " ")), str::to_owned);
        samples.counter(&format!("{protocol}_{name}"), &help, value);
    }
}

fn collect_problems(samples: &mut Samples, broker: &Broker) {
    for (reason, count) in broker.admin().problem_totals() {
        let help =
            "Messages and requests that were refused, discarded or filtered; framegate problems lists them";
        samples.with_label("reason", reason.as_str(), |samples| samples.counter("problems", help, count));
    }
}

fn collect_schemas(samples: &mut Samples, broker: &Broker) {
    let counters = broker.admin().schema_counters();
    let help = "Checks of a payload against a JSON Schema";
    samples.counter("schema_checks", help, counters.checked.load(Relaxed));
    for (mode, counter) in [("enforce", &counters.refused), ("warn", &counters.warned)] {
        let help = "Payloads that did not match a JSON Schema";
        let count = counter.load(Relaxed);
        samples.with_label("mode", mode, |samples| samples.counter("schema_violations", help, count));
    }
}

fn collect_refusals(samples: &mut Samples, refusals: &LimitRefusals) {
    for (limit, count) in refusals.counts() {
        let help = "Logins and requests that a limit refused";
        samples.with_label("limit", limit, |samples| samples.counter("limit_refusals", help, count));
    }
}

fn collect_broker(samples: &mut Samples, broker: &Broker) {
    let metrics = broker.admin().metrics();
    for ((name, value), description) in metrics.snapshot().into_iter().zip(Metrics::DESCRIPTIONS) {
        let add = if description.contains(GAUGE_MARK) { Samples::gauge } else { Samples::counter };
        add(samples, name, description.replace(GAUGE_MARK, "").trim().trim_end_matches('.'), value);
    }
    let snapshot_time = Duration::from_millis(metrics.snapshot_time_ms.load(Relaxed));
    if !snapshot_time.is_zero() {
        let age = SystemTime::now().duration_since(UNIX_EPOCH + snapshot_time).unwrap_or_default();
        let pause = Duration::from_micros(metrics.snapshot_freeze_us.load(Relaxed));
        for (name, help, value) in [
            ("snapshot_age_seconds", "Age of the newest snapshot since startup", age),
            ("snapshot_timestamp_seconds", "Unix time of the newest snapshot", snapshot_time),
            ("snapshot_freeze_seconds", "Time for which the newest snapshot paused the shard", pause),
        ] {
            samples.add(name, help, ConstGauge::new(value.as_secs_f64()));
        }
    }
    for (alarm, is_raised) in broker.admin().alarms().states() {
        let help = "1 while the alarm is raised";
        samples.with_label("alarm", alarm, |samples| samples.gauge("alarm", help, is_raised.into()));
    }
    let limits = broker.limits();
    let help = "Memory of the message index at which publishers are blocked";
    samples.gauge("index_limit_bytes", help, limits.index_bytes_max as u64);
    let (definition_bytes, definition_bytes_max) = broker.admin().definition_bytes();
    samples.gauge("definition_bytes", "Memory of exchanges, bindings and queue arguments", definition_bytes);
    let help = "Memory of definitions at which new ones are refused";
    samples.gauge("definition_limit_bytes", help, definition_bytes_max);
    let help = "Bytes of deliveries that consumers have not read";
    samples.gauge("unread_bytes", help, broker.admin().unread_bytes() as u64);
    let latencies = broker.admin().latencies();
    let help = "Time from receiving a batch of persistent messages until it is durable";
    samples.histogram("publish_confirm_seconds", help, &latencies.confirm);
    samples.histogram("storage_sync_seconds", "Time to write and sync a block of the log", &latencies.sync);
    let help = "Time that messages wait for their first delivery, sampled at one in sixteen";
    samples.histogram("delivery_wait_seconds", help, &latencies.queue_wait);
}

fn collect_storage(samples: &mut Samples, shard: &LocalShard) {
    let usage = shard.store().usage(ShardId(0));
    samples.gauge("storage_disk_bytes", "Bytes on disk, preallocated ones included", usage.disk_bytes);
    samples.gauge("storage_log_bytes", "Bytes of blocks that can be read", usage.log_bytes);
    samples.gauge("storage_segments", "Segments of the log", usage.segments);
    if let Some(free) = usage.free_bytes {
        samples.gauge("storage_free_bytes", "Free bytes of the file system or quota", free);
    }
    let free_min = shard.broker().admin().disk_free_min_bytes();
    samples.gauge("storage_free_min_bytes", "Free bytes below which publishers are blocked", free_min);
    samples.gauge("storage_blocks_in_flight", "Blocks not yet durable", usage.blocks_in_flight);
    samples.counter("storage_syncs", "Times that the log was synced to stable storage", usage.syncs);
    samples.counter("storage_writes", "Writes to the log, each of one or more blocks", usage.writes);
    let help = "Bytes written to the log, and of large bodies";
    samples.counter("storage_written_bytes", help, usage.bytes_written);
    samples.counter("storage_read_bytes", "Bytes read for message bodies", usage.bytes_read);
    let help = "Queues, consumer groups and topics paused at a message that cannot be read";
    samples.gauge("storage_read_alarms", help, shard.broker().admin().alarms().unreadable);
}

fn collect_cluster(samples: &mut Samples, node: &Node) {
    for (index, location) in node.shards.iter() {
        samples.with_label("shard", index, |samples| {
            let is_owned = matches!(location, Location::Local(_));
            samples.gauge("cluster_shard_owned", "1 if this node owns the shard", is_owned.into());
            let is_ready = location.check_ready().is_ok();
            samples.gauge(
                "cluster_shard_ready",
                "1 if the shard has a live, reachable owner",
                is_ready.into(),
            );
            samples.gauge("cluster_shard_epoch", "Epoch of the newest known claim", location.epoch().0);
            let takeovers = node.shards.takeovers(index);
            samples.counter("cluster_takeovers", "Times that this node became the owner", takeovers);
            let clients =
                node.mirrors.get(index).map_or(0, |mirror| mirror.state().get::<Connections>().len());
            let help = "Event streams and WebSockets that this node serves from its mirror of the shard";
            samples.gauge("cluster_mirror_clients", help, clients as u64);
            let help = "1 while this node has a mirror of the shard that is linked to the owner";
            samples.gauge("cluster_mirror_linked", help, node.mirrors.is_linked(index).into());
            if let Location::Local(shard) = &location {
                let help = "Standbys that are connected to this owner, except for unreachable ones";
                samples.gauge("cluster_standbys", help, node.reachability.count_reachable(shard) as u64);
                let help = "Connected standbys that do not answer at their advertised address";
                let unreachable = node.reachability.unreachable(shard).len() as u64;
                samples.gauge("cluster_standbys_unreachable", help, unreachable);
                if let Some(redundancy) = redundancy::read(node, shard) {
                    let help = "Configured replicas of the shard's stream";
                    samples.gauge("cluster_nats_replicas", help, redundancy.replicas);
                    let help = "Replicas of the shard's stream that are reachable and keep up";
                    samples.gauge("cluster_nats_replicas_current", help, redundancy.replicas_current);
                    samples.gauge("cluster_nats_servers", "Configured NATS servers", redundancy.servers);
                    let help = "NATS servers to which this owner is connected";
                    samples.gauge("cluster_nats_servers_connected", help, redundancy.servers_connected);
                }
            }
        });
    }
    if let Some(links) = &node.links {
        samples.gauge(
            "cluster_links_open",
            "Links that forward clients to an owner",
            links.client_links() as u64,
        );
        samples.counter(
            "cluster_links_refused",
            "Links refused for their secret or configuration",
            links.refused(),
        );
        let help = "Settings in which the standbys of this node's shards differ from it";
        samples.gauge("cluster_settings_differing", help, links.peers().differing_settings() as u64);
    }
}

fn collect_node(samples: &mut Samples, node: &Node) {
    let help = "Broken invariants of the broker; anything but 0 is a bug";
    samples.counter("invariant_violations", help, framegate_broker::invariant_violations());
    let help = "Log lines that were dropped because standard error was not read";
    samples.counter("log_lines_dropped", help, crate::stderr::dropped_lines());
    let help = "Bytes of messages that are still arriving or wait for the broker";
    samples.gauge("unfinished_bytes", help, node.budget.used() as u64);
    let help = "Memory of open transactions, channels and parsed management requests";
    samples.gauge("client_held_bytes", help, node.budget.held() as u64);
    samples.gauge("unfinished_limit_bytes", "The memory budget for client input", node.budget.max() as u64);
    let help = "Estimated memory of the cache of verified JWTs and of the login service's answers";
    samples.gauge("jwt_cache_bytes", help, node.users.jwt_cache_bytes() as u64);
    for (outcome, count) in node.users.service_outcomes().into_iter().flatten() {
        samples.with_label("outcome", outcome, |samples| {
            let help =
                "Requests to the login service that were accepted, refused, failed or not sent (overloaded)";
            samples.counter("login_service_requests", help, count);
        });
    }
    collect_refusals(samples, node.budget.refusals());
    for listener in &node.listeners {
        samples.with_label("listener", listener.plan.name, |samples| {
            for (name, help, value) in listener.stats.snapshot() {
                let add = if name.ends_with("_open") { Samples::gauge } else { Samples::counter };
                add(samples, &format!("listener_{name}"), help, value);
            }
            if listener.plan.udp.is_some() {
                for (reason, count) in listener.stats.driver().datagram_drops.counts() {
                    samples.with_label("reason", reason, |samples| {
                        let help = "Datagrams that a UDP listener did not process or did not send";
                        samples.counter("listener_datagrams_dropped", help, count);
                    });
                }
            }
            if let Some(expiry_ms) = node.tls.get(listener.plan.name).and_then(Tls::expiry_ms) {
                let help = "Unix time at which the listener's certificate expires";
                samples.gauge("listener_certificate_expiry_timestamp_seconds", help, expiry_ms / 1000);
            }
        });
    }
    let uptime = node.started.elapsed().as_secs_f64();
    samples.add("uptime_seconds", "Time since the start", ConstGauge::new(uptime));
    if let Some(Process { resident_bytes, cpu_seconds }) = Process::read() {
        samples.add("process_resident_memory_bytes", "Resident memory", ConstGauge::new(resident_bytes));
        samples.add("process_cpu_seconds", "User and system CPU time", ConstCounter::new(cpu_seconds));
    }
}
