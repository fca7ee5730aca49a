//! Pusher clients of one channel on one, two and four edges, and then one edge's share of them on the owner.

use std::io;

use tokio::runtime::Runtime;

use super::{
    OWNER_BYTES, OWNER_CPU_PER_EVENT, OWNER_SOCKETS, PHASE_TIMEOUT, Protocol, Topics, Workload, deliver,
};
use crate::cluster::Cluster;
use crate::options::Options;
use crate::pubsub::ServerKind;
use crate::report::{CPU, Measurement, print_check};
use crate::runner::{alternate, within};
use crate::servers::{Binary, Server};

pub(super) const NAME: &str = "pusher, deliveries";

const EDGES: [usize; 3] = [1, 2, 4];
const SOCKETS_GROWTH: &str = "owner_sockets_ratio_to_tenth_of_clients";
const BYTES_GROWTH: &str = "owner_bytes_ratio_to_tenth_of_clients";
const OWNER_RATIO: &str = "owner_cpu_ratio_to_direct";
const EDGE_SPREAD: &str = "edge_cpu_highest_to_lowest";
/// A cost for each client gives nearly 10, and a cost for each edge gives 1. The margin is for the links' heartbeats.
const GROWTH_TARGET: f64 = 1.5;
const OWNER_RATIO_TARGET: f64 = 0.2;
const EDGE_SPREAD_TARGET: f64 = 1.2;

pub(super) fn run(runtime: &Runtime, options: &Options, clients_per_edge: u64) -> io::Result<()> {
    let binaries: Vec<_> = options.binaries().collect();
    let mut lowest_cpu_us = f64::INFINITY;
    let mut highest_cpu_us = 0.0_f64;
    for edges in EDGES {
        let workload = Workload {
            name: format!("{NAME}, {edges} x {clients_per_edge} clients"),
            protocol: Protocol::Pusher,
            topics: Topics::Shared,
            gateways: edges,
            subscribers_per_gateway: clients_per_edge,
            duration: options.duration(5),
        };
        let (ours, _) =
            alternate(options, &workload.name, &binaries, |binary| measure(runtime, *binary, &workload))?;
        ours.check(SOCKETS_GROWTH, GROWTH_TARGET);
        ours.check(BYTES_GROWTH, GROWTH_TARGET);
        ours.check(OWNER_RATIO, OWNER_RATIO_TARGET);
        let cpu_us = ours.get(CPU).ok_or_else(|| io::Error::other("the run has no CPU time"))?;
        lowest_cpu_us = lowest_cpu_us.min(cpu_us);
        highest_cpu_us = highest_cpu_us.max(cpu_us);
    }
    print_check(NAME, EDGE_SPREAD, highest_cpu_us / lowest_cpu_us, EDGE_SPREAD_TARGET);
    Ok(())
}

/// The result's CPU time is that of the edges.
fn measure(runtime: &Runtime, binary: Binary, workload: &Workload) -> io::Result<Measurement> {
    let cluster = Cluster::for_pusher(binary, 1, workload.gateways)?;
    let owner = &cluster.gateways()[0];
    let edges: Vec<&Server> = cluster.gateways()[1..].iter().collect();
    let phase = |hosts: &[&Server], subscribers_per_gateway: u64, channel: &str| {
        cluster.wait_until_idle()?;
        let workload = Workload { subscribers_per_gateway, ..workload.clone() };
        let work = deliver(ServerKind::Framegate(binary), &workload, &cluster, owner, hosts, channel);
        runtime.block_on(within(PHASE_TIMEOUT, work))
    };
    let clients_per_edge = workload.subscribers_per_gateway;
    let (tenth, tenth_bytes) = phase(&edges, clients_per_edge.div_ceil(10), "tenth")?;
    let (mut spread, bytes) = phase(&edges, clients_per_edge, "spread")?;
    let (direct, _) = phase(&[owner], clients_per_edge, "direct")?;
    let clients = clients_per_edge * edges.len() as u64;
    let owner_cpu_us = spread.figure(OWNER_CPU_PER_EVENT)? / clients as f64;
    let sockets_growth = spread.figure(OWNER_SOCKETS)? / tenth.figure(OWNER_SOCKETS)?;
    spread.figures.extend([
        (OWNER_BYTES, bytes),
        (SOCKETS_GROWTH, sockets_growth),
        (BYTES_GROWTH, bytes / tenth_bytes),
        ("owner_cpu_us_per_delivery", owner_cpu_us),
        ("direct_cpu_us", direct.cpu_us()),
        (OWNER_RATIO, owner_cpu_us / direct.cpu_us()),
    ]);
    Ok(spread)
}
