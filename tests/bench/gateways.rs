//! Topic subscribers on the gateways of a cluster that do not own the shard. Every subscriber must receive
//! every event of its topic in order.
//!
//! Each run has a new cluster. After its subscribers have left, the owner serves as many as each gateway
//! did, which gives the cost of a direct delivery.

mod publishers;
mod pusher_deliveries;
mod pusher_handover;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::capacity::socket::Socket;
use crate::cluster::Cluster;
use crate::fanout::CONNECTING_MAX;
use crate::load::{bodies, body};
use crate::options::Options;
use crate::publisher::{Pace, Progress, Publisher};
use crate::pubsub::{Format, ServerKind, Transport};
use crate::pusher;
use crate::report::{Measurement, RatioTargets, Runs};
use crate::runner::{alternate, each_workload, within};
use crate::servers::{Binary, Server};
use crate::subscriber::read;

const PHASE_TIMEOUT: Duration = Duration::from_secs(90);
/// The rate of the shared topic. Two cores sustain it also with forwarded subscribers.
const EVENTS_PER_SECOND: u32 = 4;
/// With one topic per subscriber, each gets one event per round, which is published in this many steps.
const ROUND: Duration = Duration::from_secs(2);
const STEPS_PER_ROUND: u32 = 40;
/// The number of gateways at which the targets apply and the baselines run.
const COMPARED_GATEWAYS: usize = 2;

const OWNER_CORES: &str = "owner_cores";
const OWNER_CPU_PER_EVENT: &str = "owner_cpu_us_per_event";
const OWNER_SOCKETS: &str = "owner_sockets";
const DIRECT_RATIO: &str = "cpu_ratio_to_direct";
const OWNER_BYTES: &str = "owner_bytes_per_event";
const BYTES_RATIO: &str = "bytes_ratio_to_one_topic";
/// The owner's CPU time relative to that of release 0.1.1, which forwards every subscriber.
const OWNER_RATIO_TARGET: f64 = 0.1;
const OWNER_SOCKETS_TARGET: f64 = 99.0;
const DIRECT_RATIO_TARGET: f64 = 1.2;
const BYTES_RATIO_TARGET: f64 = 1.2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Topics {
    Shared,
    PerSubscriber,
    /// Each stream also has a topic of its own, which gets no events.
    SharedAndPersonal,
}

#[derive(Clone, Copy)]
enum Protocol {
    Native(Transport),
    Pusher,
}

#[derive(Clone)]
struct Workload {
    name: String,
    protocol: Protocol,
    topics: Topics,
    /// The gateways with subscribers. The owner is an additional one.
    gateways: usize,
    subscribers_per_gateway: u64,
    duration: Duration,
}

enum Case {
    Subscribers(Workload),
    Publishers(publishers::Client),
    PusherDeliveries,
    PusherHandover,
}

/// `--subscribers` is the number of subscribers on each gateway.
pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    options.has_peer(&[])?;
    let subscribers_per_gateway = options.subscribers.unwrap_or(if options.quick { 100 } else { 3000 });
    let workloads = [
        (Transport::Sse, Topics::Shared, COMPARED_GATEWAYS),
        (Transport::Sse, Topics::PerSubscriber, COMPARED_GATEWAYS),
        (Transport::Sse, Topics::SharedAndPersonal, COMPARED_GATEWAYS),
        (Transport::WebSocket, Topics::Shared, COMPARED_GATEWAYS),
        (Transport::Sse, Topics::Shared, 1),
        (Transport::Sse, Topics::Shared, 4),
        (Transport::Sse, Topics::PerSubscriber, 1),
        (Transport::Sse, Topics::PerSubscriber, 4),
    ]
    .map(|(transport, topics, gateways)| {
        let protocol = if transport == Transport::Sse { "sse" } else { "ws" };
        let layout = match topics {
            Topics::Shared => "one topic",
            Topics::PerSubscriber => "own topics",
            Topics::SharedAndPersonal => "shared and personal topics",
        };
        let name = format!("{protocol}, {layout}, {gateways} x {subscribers_per_gateway} subscribers");
        Workload {
            name,
            protocol: Protocol::Native(transport),
            topics,
            gateways,
            subscribers_per_gateway,
            duration: options.duration(8),
        }
    });
    let mut cases: Vec<_> = workloads
        .iter()
        .map(|workload| (workload.name.clone(), Case::Subscribers(workload.clone())))
        .collect();
    cases.extend(publishers::WORKLOADS.map(|(name, client)| (name.to_owned(), Case::Publishers(client))));
    cases.push((pusher_deliveries::NAME.to_owned(), Case::PusherDeliveries));
    cases.push((pusher_handover::NAME.to_owned(), Case::PusherHandover));
    each_workload(
        options,
        &cases,
        |(name, _)| name.as_str(),
        |(name, case)| match case {
            Case::Subscribers(workload) => run_subscribers(runtime, options, workload),
            Case::Publishers(client) => publishers::run(runtime, options, name, *client),
            Case::PusherDeliveries => pusher_deliveries::run(runtime, options, subscribers_per_gateway),
            Case::PusherHandover => pusher_handover::run(runtime, options, subscribers_per_gateway),
        },
    )
}

fn run_subscribers(runtime: &Runtime, options: &Options, workload: &Workload) -> io::Result<()> {
    let is_compared = workload.gateways == COMPARED_GATEWAYS;
    let binaries = if is_compared { options.binaries().collect() } else { vec![Binary::UNDER_TEST] };
    let (ours, baselines) =
        alternate(options, &workload.name, &binaries, |binary| measure(runtime, *binary, workload))?;
    ours.check(OWNER_SOCKETS, OWNER_SOCKETS_TARGET);
    ours.check(BYTES_RATIO, BYTES_RATIO_TARGET);
    for baseline in &baselines {
        ours.compare(baseline, RatioTargets::NONE);
    }
    // With one topic per subscriber, the owner stores an event for each delivery.
    if is_compared && workload.topics == Topics::Shared {
        check_cpu_targets(&ours, &baselines);
    }
    Ok(())
}

fn check_cpu_targets(ours: &Runs, baselines: &[Runs]) {
    ours.check(DIRECT_RATIO, DIRECT_RATIO_TARGET);
    for baseline in baselines {
        if let Some((cores, baseline_cores)) = ours.get(OWNER_CORES).zip(baseline.get(OWNER_CORES)) {
            let metric = format!("{OWNER_CORES} relative to {}", baseline.server);
            ours.check_value(&metric, cores / baseline_cores, OWNER_RATIO_TARGET);
        }
    }
}

/// The result's CPU time is that of the gateways with subscribers.
fn measure(runtime: &Runtime, binary: Binary, workload: &Workload) -> io::Result<Measurement> {
    let cluster = Cluster::start(binary, workload.gateways + 1)?;
    let owner_index = cluster.owner()?;
    let mut others: Vec<&Server> = cluster.gateways().iter().collect();
    let owner = others.remove(owner_index);
    let phase = |workload: &Workload, hosts: &[&Server], topic: &str| {
        let work = deliver(ServerKind::Framegate(binary), workload, &cluster, owner, hosts, topic);
        runtime.block_on(within(PHASE_TIMEOUT, work))
    };
    let (mut spread, bytes) = phase(workload, &others, "spread")?;
    cluster.wait_until_idle()?;
    if workload.topics == Topics::SharedAndPersonal {
        let (_, single) = phase(&Workload { topics: Topics::Shared, ..workload.clone() }, &others, "single")?;
        spread.figures.extend([("one_topic_bytes_per_event", single), (BYTES_RATIO, bytes / single)]);
        cluster.wait_until_idle()?;
    }
    let (direct, _) = phase(workload, &[owner], "direct")?;
    if cluster.owner()? != owner_index {
        return Err(io::Error::other("the shard moved during the run"));
    }
    let ratio = spread.cpu_us() / direct.cpu_us();
    spread.figures.extend([("direct_cpu_us", direct.cpu_us()), (DIRECT_RATIO, ratio), (OWNER_BYTES, bytes)]);
    Ok(spread)
}

/// Connects subscribers to each of `hosts`, and publishes to them through `owner`. Also returns the bytes per event
/// that the owner sends to other gateways.
async fn deliver(
    kind: ServerKind,
    workload: &Workload,
    cluster: &Cluster,
    owner: &Server,
    hosts: &[&Server],
    topic: &str,
) -> io::Result<(Measurement, f64)> {
    let subscribers = workload.subscribers_per_gateway * hosts.len() as u64;
    let is_shared = workload.topics != Topics::PerSubscriber;
    let seconds = workload.duration.as_secs();
    let events_each =
        if is_shared { seconds * u64::from(EVENTS_PER_SECOND) } else { seconds.div_ceil(ROUND.as_secs()) };
    let progress = Arc::new(Progress::new(subscribers, events_each));
    let shared_bodies = bodies(events_each);
    let empty = Usage::of(owner, hosts);

    let mut readers = JoinSet::new();
    for (n, host) in (0..subscribers).zip(hosts.iter().cycle()) {
        let (topic, bodies) = if workload.topics == Topics::SharedAndPersonal {
            (format!("{topic}&topic={topic}.{n}"), Arc::clone(&shared_bodies))
        } else if is_shared {
            (topic.to_owned(), Arc::clone(&shared_bodies))
        } else {
            let bodies = (0..events_each).map(|round| body(round * subscribers + n));
            (format!("{topic}.{n}"), Arc::new(bodies.collect()))
        };
        let (handshake, address) = match workload.protocol {
            Protocol::Native(transport) => (kind.handshake(transport, &topic, ""), &host.http),
            Protocol::Pusher => (pusher::handshake(&topic), &host.pusher),
        };
        let handshake = Arc::new(handshake);
        let socket = handshake.connect(address).await?;
        // An odd stride samples the latency on every gateway.
        readers.spawn(read(socket, handshake, Arc::clone(&progress), bodies, is_shared && n % 17 == 0));
        progress.ready((n + 1).saturating_sub(CONNECTING_MAX)).await?;
    }
    progress.ready(subscribers).await?;

    let bytes_before = cluster.link_bytes_sent(owner)?;
    let before = Usage::of(owner, hosts);
    if is_shared {
        let mut publisher = Publisher::http(&owner.http, kind.post(topic, Format::Text, false, "")).await?;
        let pace = Pace::PerSecond(EVENTS_PER_SECOND);
        publisher.run(&progress, pace, workload.duration, &shared_bodies).await?;
    } else {
        publish_rounds(owner, topic, subscribers, events_each).await?;
        progress.wait_for_deliveries(events_each).await?;
    }
    let after = Usage::of(owner, hosts);
    let bytes = cluster.link_bytes_sent(owner)?.saturating_sub(bytes_before);

    let count = subscribers * progress.events();
    let seconds = (after.at - before.at).as_secs_f64();
    let published = if is_shared { progress.events() } else { count };
    let owner_cpu_seconds = after.owner_cpu_seconds - before.owner_cpu_seconds;
    let growth = |now: u64, then: u64| now.saturating_sub(then) as f64 / subscribers as f64;
    let mut measurement = Measurement {
        server: owner.name,
        count,
        seconds,
        cpu_seconds: after.host_cpu_seconds - before.host_cpu_seconds,
        peak_kib: hosts.iter().map(|host| host.tree().peak_kib()).max().unwrap_or(0),
        figures: vec![
            (OWNER_CORES, owner_cpu_seconds / seconds),
            (OWNER_CPU_PER_EVENT, owner_cpu_seconds * 1e6 / published as f64),
            (OWNER_SOCKETS, owner.tree().sockets() as f64),
            ("owner_kib_per_subscriber", growth(after.owner_kib, empty.owner_kib)),
            ("gateway_kib_per_subscriber", growth(after.host_kib, empty.host_kib)),
            (
                "owner_cpu_us_per_subscribe",
                (before.owner_cpu_seconds - empty.owner_cpu_seconds) * 1e6 / subscribers as f64,
            ),
        ],
        ..Measurement::default()
    };
    while let Some(result) = readers.join_next().await {
        measurement.latencies_us.extend(result.map_err(io::Error::other)??.0);
    }
    Ok((measurement, bytes as f64 / published as f64))
}

/// Publishes one event per round to each subscriber's topic, over one WebSocket.
async fn publish_rounds(owner: &Server, prefix: &str, subscribers: u64, rounds: u64) -> io::Result<()> {
    let mut socket = Socket::connect(&owner.http).await?;
    let mut ticks = tokio::time::interval(ROUND / STEPS_PER_ROUND);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let steps = u64::from(STEPS_PER_ROUND);
    for step in 0..rounds * steps {
        ticks.tick().await;
        let numbers = step * subscribers / steps..(step + 1) * subscribers / steps;
        let events = numbers.map(|number| {
            let data = String::from_utf8_lossy(&body(number)).into_owned();
            (format!("{prefix}.{}", number % subscribers), number, data)
        });
        socket.publish_data(events).await?;
    }
    Ok(())
}

/// The CPU time and resident memory of the owner, and the sums over the gateways with subscribers.
struct Usage {
    at: Instant,
    owner_cpu_seconds: f64,
    owner_kib: u64,
    host_cpu_seconds: f64,
    host_kib: u64,
}

impl Usage {
    fn of(owner: &Server, hosts: &[&Server]) -> Self {
        Self {
            at: Instant::now(),
            owner_cpu_seconds: owner.tree().cpu_seconds(),
            owner_kib: owner.tree().rss_kib(),
            host_cpu_seconds: hosts.iter().map(|host| host.tree().cpu_seconds()).sum(),
            host_kib: hosts.iter().map(|host| host.tree().rss_kib()).sum(),
        }
    }
}
