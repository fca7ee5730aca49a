//! Cluster benchmarks: confirmed throughput beside a RabbitMQ quorum queue, failover time and gateway memory.

use std::io;
use std::time::Instant;

use tokio::runtime::Runtime;

use super::flow::{Load, Pace, publish_confirmed};
use super::wire::Connection;
use super::{DeepQueue, RUN_TIMEOUT, measure, print_metric};
use crate::cluster::{Cluster, NODES};
use crate::load::body_bytes;
use crate::options::Options;
use crate::rabbitmq::QuorumCluster;
use crate::report::RatioTargets;
use crate::runner::alternate;
use crate::servers::{Binary, Server, poll_until};

/// Minimum throughput relative to a quorum queue.
const RATE_RATIO_TARGET: f64 = 3.0;
/// Maximum peak memory of one gateway, in MB.
const MEMORY_MB_TARGET: f64 = 150.0;
/// The signals that stop the owner, each with its maximum outage in milliseconds.
const FAILOVER_TARGETS: [(&str, f64); 2] = [("KILL", 3000.0), ("TERM", 1000.0)];

pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    options.has_peer(&["rabbitmq"])?;
    let only = options.only.as_deref().unwrap_or_default();
    let [with_throughput, with_failover] = ["throughput", "failover"].map(|name| name.contains(only));
    if !with_throughput && !with_failover {
        return Err(io::Error::other(format!("invalid workload {only:?}: expected throughput or failover")));
    }
    let repetitions = options.runs();
    let scale = if options.quick { 20 } else { 1 };
    if with_throughput {
        throughput(runtime, options, 100_000 / scale)?;
    }
    if with_failover {
        failover(runtime, options.count.unwrap_or(1_000_000 / scale), repetitions)?;
    }
    Ok(())
}

fn load(queue: &str, count: u64) -> Load {
    Load {
        queue: queue.to_owned(),
        consumer_tag: "consumer",
        count,
        body_bytes: body_bytes(),
        persistent: true,
        pace: Pace::Confirmed { window: 1000 },
    }
}

/// Runs one cluster at a time, because standbys and replicas keep working after the last confirm.
fn throughput(runtime: &Runtime, options: &Options, count: u64) -> io::Result<()> {
    let load = load("bench", count);
    let median_run = |name, entry: &Server, nodes: &[&Server]| {
        let runs =
            alternate(options, name, &[entry], |entry| runtime.block_on(measure(entry, nodes, &load, 1)));
        runs.map(|(runs, _)| runs)
    };
    let mut peer = None;
    if options.peer.is_some() {
        let rabbitmq = QuorumCluster::start(runtime, NODES)?;
        let nodes = rabbitmq.nodes();
        // The node that declares a quorum queue becomes its leader.
        peer = Some(median_run("cluster throughput, queue leader", nodes[0], &nodes)?);
    }
    let cluster = Cluster::start(Binary::UNDER_TEST, NODES)?;
    for (name, offset) in [("cluster throughput, owner", 0), ("cluster throughput, standby", 1)] {
        let entry = &cluster.gateways()[(cluster.owner()? + offset) % NODES];
        let ours = median_run(name, entry, &cluster.servers())?;
        if let Some(peer) = &peer {
            ours.compare(peer, RatioTargets::NONE.rate(RATE_RATIO_TARGET));
        }
    }
    Ok(())
}

fn failover(runtime: &Runtime, count: u64, repetitions: usize) -> io::Result<()> {
    let mut cluster = Cluster::start(Binary::UNDER_TEST, NODES)?;
    report_failovers(runtime, &mut cluster, "cluster failover, empty", repetitions)?;

    let path = format!("cluster failover, {count} messages");
    let queue = DeepQueue { count, body_bytes: body_bytes() };
    let seconds = runtime.block_on(queue.fill(&cluster.gateways()[cluster.owner()?].amqp))?;
    print_metric(&path, "fill per second", count as f64 / seconds, None, None);
    report_failovers(runtime, &mut cluster, &path, repetitions)?;
    // Draining checks that every message survived the failovers.
    let seconds = runtime.block_on(queue.drain(&cluster.gateways()[cluster.owner()?].amqp))?;
    print_metric(&path, "drain per second", count as f64 / seconds, None, None);
    print_upper_bound(&path, "peak gateway MB while draining", peak_mb(&cluster), MEMORY_MB_TARGET);
    Ok(())
}

/// Prints the longest outage after each signal, and the peak memory of any gateway.
fn report_failovers(
    runtime: &Runtime,
    cluster: &mut Cluster,
    path: &str,
    repetitions: usize,
) -> io::Result<()> {
    let mut memory_mb = peak_mb(cluster);
    for (signal, target_ms) in FAILOVER_TARGETS {
        let mut longest_ms = 0.0;
        for _ in 0..repetitions {
            longest_ms = outage_ms(runtime, cluster, signal)?.max(longest_ms);
            memory_mb = peak_mb(cluster).max(memory_mb);
        }
        print_upper_bound(path, &format!("longest outage ms after SIG{signal}"), longest_ms, target_ms);
    }
    print_upper_bound(path, "peak gateway MB", memory_mb, MEMORY_MB_TARGET);
    Ok(())
}

/// Returns the time from signalling the owner until its successor confirms a publish on a new connection.
fn outage_ms(runtime: &Runtime, cluster: &mut Cluster, signal: &str) -> io::Result<f64> {
    let owner = cluster.owner()?;
    let standby = (owner + 1) % NODES;
    let started = Instant::now();
    cluster.gateways()[owner].signal(signal)?;
    poll_until(|| {
        // A stopping owner could still confirm the publish itself.
        cluster.owner_seen_by(standby).filter(|current| *current != owner)?;
        let publish = publish_one(&cluster.gateways()[standby].amqp);
        runtime.block_on(async { tokio::time::timeout(RUN_TIMEOUT, publish).await }).ok()?.ok()
    })
    .ok_or_else(|| io::Error::other(format!("no publish was confirmed after SIG{signal}")))?;
    let outage = started.elapsed();
    cluster.replace(owner)?;
    Ok(outage.as_secs_f64() * 1e3)
}

async fn publish_one(address: &str) -> io::Result<()> {
    let load = load("probe", 1);
    let mut connection = Connection::open(address).await?;
    connection.declare(&load.queue, true, false).await?;
    connection.select_confirms().await?;
    publish_confirmed(&mut connection, &load, 1).await.map(drop)
}

fn peak_mb(cluster: &Cluster) -> f64 {
    let peak_kib = cluster.gateways().iter().map(|gateway| gateway.tree().peak_kib()).max();
    peak_kib.unwrap_or(0) as f64 * 1024.0 / 1e6
}

fn print_upper_bound(path: &str, metric: &str, value: f64, target: f64) {
    print_metric(path, metric, value, None, Some((target, value <= target)));
}
