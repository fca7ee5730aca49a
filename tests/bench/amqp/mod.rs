//! AMQP 0-9-1 benchmarks. Runs each workload alternately against framegate and a peer, and compares the
//! results with the performance targets.

mod burst;
mod clients;
mod compact;
mod deep;
mod flood;
mod flow;
mod hostile;
#[cfg(feature = "kafka")]
mod kafka;
mod nats;
mod perftest;
mod problems;
mod redis;
mod replicated;
mod scrape;
pub(crate) mod wire;

pub(crate) use clients::run as clients;
pub(crate) use compact::run as compact;
pub(crate) use deep::DeepQueue;
pub(crate) use hostile::run as hostile;
#[cfg(feature = "kafka")]
pub(crate) use kafka::run as kafka;
pub(crate) use perftest::run as perftest;
pub(crate) use problems::run as problems;
pub(crate) use replicated::run as replicated;
pub(crate) use scrape::run as scrape;

use std::io;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::load::body_bytes;
use crate::options::Options;
use crate::report::{CPU, Measurement, P50, P99, RatioTargets, Runs, percentile};
use crate::runner::{alternate, each_workload, repeat_for, within};
use crate::servers::Server;
use flow::{Load, Pace};
use wire::Connection;

const RUN_TIMEOUT: Duration = Duration::from_secs(120);
const IDLE_CONNECTIONS: u64 = 1000;
/// Maximum memory per idle connection, in KiB.
const IDLE_KIB_TARGET: f64 = 10.0;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scenario {
    /// Consumers take the messages as fast as they can.
    Plain,
    /// A further queue is flooded during the run.
    BesideFlood,
    /// The consumer is much slower than the publisher.
    Burst,
}

struct Workload {
    name: &'static str,
    load: Load,
    /// Number of queues, each with its own publisher and consumer.
    queues: u64,
    scenario: Scenario,
    rabbitmq_targets: RatioTargets,
    /// An absolute target: the key of a figure and its maximum.
    limit: Option<(&'static str, f64)>,
}

const NATS_TARGETS: RatioTargets = RatioTargets::NONE.rate(0.85).cpu(1.2);

fn workloads(options: &Options, duration: Duration) -> Vec<Workload> {
    let scale = if options.quick { 10 } else { 1 };
    let workload = |name, count: u64, persistent, pace| {
        let count = match pace {
            Pace::Steady { per_ms } => per_ms * duration.as_millis() as u64,
            _ => options.count.unwrap_or(count / scale),
        };
        let queue = "bench".to_owned();
        let load =
            Load { queue, consumer_tag: "consumer", count, body_bytes: body_bytes(), persistent, pace };
        let rabbitmq_targets = RatioTargets::NONE;
        Workload { name, load, queues: 1, scenario: Scenario::Plain, rabbitmq_targets, limit: None }
    };
    let steady = |name, per_ms| workload(name, 0, false, Pace::Steady { per_ms });
    let confirmed = |name, count, window| workload(name, count, true, Pace::Confirmed { window });
    let mut large = confirmed("amqp persistent, confirms, 16 KiB", 20_000, 1000);
    large.load.body_bytes = 16 * 1024;
    let ratios = RatioTargets::NONE;
    vec![
        Workload {
            rabbitmq_targets: ratios.rate(16.0).cpu(1.0 / 15.0),
            limit: Some((CPU, 5.5)),
            ..confirmed("amqp persistent, confirms, window 1000, manual ack", 100_000, 1000)
        },
        Workload {
            rabbitmq_targets: ratios.rate(4.0),
            limit: Some((P50, 600.0)),
            ..confirmed("amqp persistent, one unconfirmed", 3_000, 1)
        },
        Workload { rabbitmq_targets: ratios.rate(3.0).cpu(1.0 / 6.0), ..large },
        Workload {
            rabbitmq_targets: ratios.rate(8.0),
            limit: Some((CPU, 2.1)),
            ..workload("amqp transient, auto-ack", 300_000, false, Pace::Unconfirmed)
        },
        Workload {
            queues: 2,
            rabbitmq_targets: ratios.rate(10.0),
            ..workload("amqp transient, manual ack, two queues", 100_000, false, Pace::Flood)
        },
        Workload {
            rabbitmq_targets: ratios.cpu(0.2),
            limit: Some((P50, 300.0)),
            ..steady("amqp 2,000/s, to delivery", 2)
        },
        Workload {
            scenario: Scenario::BesideFlood,
            rabbitmq_targets: ratios.rate(12.0).p99(0.7),
            ..steady("amqp 1,000/s beside a flooded queue", 1)
        },
        Workload {
            scenario: Scenario::Burst,
            limit: Some((burst::SLOWDOWN, 1.25)),
            ..confirmed("amqp burst, with a consumer that takes 2,000/s", 200_000, 1000)
        },
        Workload { queues: 2, ..confirmed("amqp two connections, one consumer tag", 20_000, 1000) },
    ]
}

/// Runs the selected workloads. Without a filter, also measures idle connections.
pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    options.has_peer(&["rabbitmq", "redis", "nats"])?;
    let duration = options.duration(5);
    let mut workloads = workloads(options, duration);
    // Redis and NATS use their own protocols, which can express only some of the workloads.
    let peer = match options.peer.as_deref() {
        None => None,
        Some("redis") => {
            workloads.retain(|workload| {
                workload.load.persistent && workload.queues == 1 && workload.scenario == Scenario::Plain
            });
            Some(Server::redis()?)
        }
        Some("nats") => {
            workloads.retain(|workload| workload.load.pace == Pace::Unconfirmed);
            Some(Server::nats()?)
        }
        Some(_) => Some(Server::rabbitmq()?),
    };
    each_workload(
        options,
        &workloads,
        |workload| workload.name,
        |workload| {
            let targets = match options.peer.as_deref() {
                Some("rabbitmq") => workload.rabbitmq_targets,
                Some("nats") => NATS_TARGETS,
                _ => RatioTargets::NONE,
            };
            let (ours, peers) = beside_peer(options, workload.name, peer.as_ref(), targets, |server| {
                match workload.scenario {
                    Scenario::Plain => {}
                    Scenario::BesideFlood => return flood::measure(runtime, server, &workload.load),
                    Scenario::Burst => return burst::measure(runtime, server, &workload.load),
                }
                let once = || runtime.block_on(measure(server, &[server], &workload.load, workload.queues));
                if matches!(workload.load.pace, Pace::Steady { .. }) {
                    once()
                } else {
                    repeat_for(duration, once)
                }
            })?;
            if let Some((key, at_most)) = workload.limit {
                ours.check(key, at_most);
            }
            let rabbitmq = peers.iter().find(|peer| peer.server == "rabbitmq");
            if let Some(p99_us) = rabbitmq.and_then(|rabbitmq| rabbitmq.get(P99)) {
                ours.check(flood::SSE_P99, p99_us);
            }
            Ok(())
        },
    )?;
    drop(peer);
    match options.peer.as_deref() {
        None | Some("rabbitmq") if options.only.is_none() => measure_idle(runtime, options.peer.is_some()),
        _ => Ok(()),
    }
}

/// Alternates between a new server of each framegate binary and `peer`, which is reused because it is slow to
/// start. Prints the ratios and returns the runs of the binary under test, and those of the others.
fn beside_peer(
    options: &Options,
    name: &str,
    peer: Option<&Server>,
    targets: RatioTargets,
    mut measure: impl FnMut(&Server) -> io::Result<Measurement>,
) -> io::Result<(Runs, Vec<Runs>)> {
    let builds = options.binaries().map(|binary| binary.start(&[])).collect::<io::Result<Vec<_>>>()?;
    let servers: Vec<&Server> = builds.iter().chain(peer).collect();
    servers.iter().for_each(|server| server.tree().wait_until_idle());
    let (ours, peers) = alternate(options, name, &servers, |server| {
        server.tree().reset_peak();
        let measurement = measure(server);
        server.tree().wait_until_idle();
        measurement
    })?;
    peers.iter().for_each(|peer| ours.compare(peer, targets));
    Ok((ours, peers))
}

/// Runs `load` on each of `queues` queues of `server`, and sums the CPU time and memory of all `nodes`.
async fn measure(server: &Server, nodes: &[&Server], load: &Load, queues: u64) -> io::Result<Measurement> {
    let cpu_seconds = || nodes.iter().map(|node| node.tree().cpu_seconds()).sum::<f64>();
    let cpu = cpu_seconds();
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for number in 0..queues {
        let load = Load { queue: format!("{}-{number}", load.queue), ..load.clone() };
        let name = server.name;
        let amqp = server.amqp.clone();
        let native_address = server.native_address.clone();
        tasks.spawn(within(RUN_TIMEOUT, async move {
            match name {
                "redis" => redis::run(&native_address, load).await,
                "nats" => nats::run(&native_address, load).await,
                _ => flow::run(&amqp, load).await,
            }
        }));
    }
    let mut latencies_us = Vec::new();
    while let Some(result) = tasks.join_next().await {
        latencies_us.extend(result.map_err(io::Error::other)??);
    }
    Ok(Measurement {
        server: server.name,
        count: load.count * queues,
        seconds: started.elapsed().as_secs_f64(),
        cpu_seconds: cpu_seconds() - cpu,
        peak_kib: nodes.iter().map(|node| node.tree().peak_kib()).sum(),
        latencies_us,
        ..Measurement::default()
    })
}

fn p99_us(mut latencies_us: Vec<u32>) -> f64 {
    percentile(&mut latencies_us, 0.99).unwrap_or(0.0)
}

/// Prints a metric of the workload `path`. `target` holds the target value and whether it was met.
fn print_metric(path: &str, metric: &str, ours: f64, peer: Option<f64>, target: Option<(f64, bool)>) {
    let ratio = peer.map(|peer| ours / peer);
    let result = target.map(|(_, met)| if met { "met" } else { "missed" });
    let object = json!({
        "path": path, "metric": metric, "ours": ours, "peer": peer, "ratio": ratio,
        "target": target.map(|(target, _)| target), "result": result,
    });
    println!("{object}");
    let peer = peer.map_or_else(String::new, |peer| format!(", peer {peer:.1}, ratio {:.3}", ours / peer));
    let target = target.map_or_else(String::new, |(target, met)| {
        format!(", target {target:.3}: {}", if met { "met" } else { "missed" })
    });
    eprintln!("{path}: {metric}: ours {ours:.1}{peer}{target}");
}

fn measure_idle(runtime: &Runtime, with_peer: bool) -> io::Result<()> {
    let ours = idle_kib(runtime, &Server::framegate()?)?;
    let peer = if with_peer { Some(idle_kib(runtime, &Server::rabbitmq()?)?) } else { None };
    print_metric("amqp idle connection", "KiB", ours, peer, Some((IDLE_KIB_TARGET, ours <= IDLE_KIB_TARGET)));
    Ok(())
}

fn idle_kib(runtime: &Runtime, server: &Server) -> io::Result<f64> {
    let before = server.tree().rss_kib();
    let connections = runtime.block_on(async {
        let mut connections = Vec::new();
        for _ in 0..IDLE_CONNECTIONS {
            connections.push(Connection::connect(&server.amqp).await?);
        }
        Ok::<_, io::Error>(connections)
    })?;
    let growth_kib = server.tree().rss_kib().saturating_sub(before);
    drop(connections);
    Ok(growth_kib as f64 / IDLE_CONNECTIONS as f64)
}
