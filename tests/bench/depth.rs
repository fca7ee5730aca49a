//! Benchmarks of a deep queue.
//!
//! - `depth` fills and drains a queue with 256 B and then 1 KiB bodies, and measures memory, disk usage and
//!   rates.
//! - `recover` measures the time to become ready after `kill -9`, with and without a snapshot.

use std::io;

use serde_json::json;
use tokio::runtime::Runtime;

use crate::amqp::DeepQueue;
use crate::load::body_bytes;
use crate::options::Options;
use crate::servers::{Server, poll_until};

const COUNT: u64 = 1_000_000;
const QUICK_COUNT: u64 = 50_000;
const SMALL_BYTES: usize = 256;
const LARGE_BYTES: usize = 1024;
/// Length of the short queue that serves as the latency baseline.
const SHORT_QUEUE_LEN: u64 = 10;
/// Maximum RSS for a million small messages.
const RSS_TARGET_MIB: f64 = 150.0;
const DISK_TARGET_BYTES: f64 = 330.0;
/// Maximum RSS with large bodies relative to small bodies.
const RSS_RATIO_TARGET: f64 = 1.2;
/// Minimum drain rate in messages per second.
const DRAIN_TARGET: f64 = 187_000.0;
/// The default segment size, which is the unit of disk usage after draining.
const SEGMENT_BYTES: f64 = (64 << 20) as f64;
const SEGMENTS_TARGET: f64 = 3.0;
/// Maximum seconds from process start to readiness, with and without a snapshot.
const RESTART_TARGET_S: f64 = 2.5;
const REPLAY_TARGET_S: f64 = 5.0;

/// Prints a metric with its target and whether the target was met.
fn print_metric(path: &str, metric: &str, value: f64, target: Option<(f64, bool)>) {
    let result = target.map(|(_, met)| if met { "met" } else { "missed" });
    let object = json!({
        "path": path, "metric": metric, "value": value, "target": target.map(|(target, _)| target), "result": result,
    });
    println!("{object}");
    let target = target
        .zip(result)
        .map_or_else(String::new, |((target, _), result)| format!(", target {target}: {result}"));
    eprintln!("{path}: {metric}: {value:.2}{target}");
}

fn count(options: &Options) -> u64 {
    options.count.unwrap_or(if options.quick { QUICK_COUNT } else { COUNT })
}

/// Fills and drains a queue of `--count` messages.
pub(crate) fn depth(runtime: &Runtime, options: &Options) -> io::Result<()> {
    let count = count(options);
    // The targets apply only to framegate with a million messages.
    let has_targets = count == COUNT && options.peer.is_none();
    let small = measure_depth(runtime, options, DeepQueue { count, body_bytes: SMALL_BYTES }, has_targets)?;
    let large = measure_depth(runtime, options, DeepQueue { count, body_bytes: LARGE_BYTES }, false)?;
    let ratio = large / small;
    let target = has_targets.then_some((RSS_RATIO_TARGET, ratio <= RSS_RATIO_TARGET));
    print_metric("depth 1 KiB", "RSS relative to 256 B", ratio, target);
    Ok(())
}

fn start(peer: Option<&str>, environment: &[(&str, &str)]) -> io::Result<Server> {
    match peer {
        None => Server::framegate_with(environment),
        Some("rabbitmq") => Server::rabbitmq(),
        Some(other) => Err(io::Error::other(format!("invalid peer {other:?}: expected rabbitmq"))),
    }
}

/// Measures one body size. Returns the RSS with a full queue, in MiB.
fn measure_depth(
    runtime: &Runtime,
    options: &Options,
    deep: DeepQueue,
    has_targets: bool,
) -> io::Result<f64> {
    let peer = options.peer.as_deref();
    // Frequent snapshots reclaim disk space within seconds instead of minutes.
    let server = start(peer, &[("FRAMEGATE_LIMITS__SNAPSHOT_EVERY_MS", "5000")])?;
    let path = format!("depth {} x {} B, {}", deep.count, deep.body_bytes, server.name);
    let short = DeepQueue { count: SHORT_QUEUE_LEN, ..deep };
    runtime.block_on(short.fill(&server.amqp))?;
    let short_pull_us = runtime.block_on(short.pull_us(&server.amqp))?;
    runtime.block_on(short.drain(&server.amqp))?;
    let seconds = runtime.block_on(deep.fill(&server.amqp))?;
    print_metric(&path, "fill, messages per second", deep.count as f64 / seconds, None);
    let rss = server.tree().rss_kib() as f64 / 1024.0;
    let if_targeted = |target: f64, ok: bool| has_targets.then_some((target, ok));
    print_metric(&path, "RSS MiB", rss, if_targeted(RSS_TARGET_MIB, rss <= RSS_TARGET_MIB));
    print_metric(&path, "peak RSS MiB", server.tree().peak_kib() as f64 / 1024.0, None);
    let disk = server.disk_bytes() as f64 / deep.count as f64;
    print_metric(
        &path,
        "disk bytes per message",
        disk,
        if_targeted(DISK_TARGET_BYTES, disk <= DISK_TARGET_BYTES),
    );
    let deep_pull_us = runtime.block_on(deep.pull_us(&server.amqp))?;
    print_metric(&path, "pull from the head, us", deep_pull_us, None);
    print_metric(&path, "pull from the head, relative to ten messages", deep_pull_us / short_pull_us, None);
    let cpu = server.tree().cpu_seconds();
    let seconds = runtime.block_on(deep.drain(&server.amqp))?;
    let rate = deep.count as f64 / seconds;
    print_metric(&path, "drain, messages per second", rate, if_targeted(DRAIN_TARGET, rate >= DRAIN_TARGET));
    let cpu_us = (server.tree().cpu_seconds() - cpu) * 1e6 / deep.count as f64;
    print_metric(&path, "drain, CPU us per message", cpu_us, None);
    let peak = server.tree().peak_kib() as f64 / 1024.0;
    print_metric(&path, "peak RSS MiB after draining", peak, None);
    if peer.is_none() {
        let reclaimed = || {
            let segments = server.disk_bytes() as f64 / SEGMENT_BYTES;
            (segments < SEGMENTS_TARGET).then_some(segments)
        };
        let segments = poll_until(reclaimed).unwrap_or_else(|| server.disk_bytes() as f64 / SEGMENT_BYTES);
        let target = Some((SEGMENTS_TARGET, segments < SEGMENTS_TARGET));
        print_metric(&path, "disk after draining, segments", segments, target);
    }
    Ok(rss)
}

/// Measures recovery after `kill -9` and checks that every message survives.
pub(crate) fn recover(runtime: &Runtime, options: &Options) -> io::Result<()> {
    let count = count(options);
    let deep = DeepQueue { count, body_bytes: body_bytes() };
    // Scale the snapshot threshold down for small runs.
    let log_bytes = (deep.body_bytes as u64 * count).min(256 << 20).to_string();
    let with_snapshot = [("FRAMEGATE_LIMITS__SNAPSHOT_LOG_BYTES", log_bytes.as_str())];
    let without_snapshot = [
        ("FRAMEGATE_LIMITS__SNAPSHOT_EVERY_MS", "0"),
        ("FRAMEGATE_LIMITS__SNAPSHOT_LOG_BYTES", "1099511627776"),
    ];
    for (name, environment, target) in [
        ("with a snapshot", &with_snapshot[..], RESTART_TARGET_S),
        ("without a snapshot", &without_snapshot[..], REPLAY_TARGET_S),
    ] {
        let mut server = Server::framegate_with(environment)?;
        let path = format!("recover {count} x {} B, {name}", deep.body_bytes);
        runtime.block_on(deep.fill(&server.amqp))?;
        if environment.len() == with_snapshot.len() {
            // The snapshot is written in the background.
            server
                .wait_for_file("snap-")
                .ok_or_else(|| io::Error::other("timed out waiting for a snapshot"))?;
        }
        let (seconds, cpu_seconds) = server.kill_and_restart(environment)?;
        print_metric(&path, "start to ready, seconds", seconds, Some((target, seconds <= target)));
        print_metric(&path, "CPU seconds during recovery", cpu_seconds, None);
        print_metric(&path, "peak RSS MiB during recovery", server.tree().peak_kib() as f64 / 1024.0, None);
        let ready = runtime.block_on(deep.ready(&server.amqp))?;
        if ready != count {
            return Err(io::Error::other(format!("recovered {ready} messages, expected {count}")));
        }
        runtime.block_on(deep.drain(&server.amqp))?;
    }
    Ok(())
}
