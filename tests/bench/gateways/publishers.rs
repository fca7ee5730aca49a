//! HTTP publishers or Pusher backends on an edge, and then on the owner. The CPU time is that of the owner alone.

use std::io;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::runtime::Runtime;

use super::PHASE_TIMEOUT;
use crate::cluster::Cluster;
use crate::load::body;
use crate::options::Options;
use crate::publisher::Publisher;
use crate::pubsub::{Format, Post, ServerKind};
use crate::pusher;
use crate::report::Measurement;
use crate::runner::{alternate, within};
use crate::servers::{Binary, Server};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Client {
    KeepAlive,
    NewConnections,
    /// Opens a connection for each trigger, as a PHP backend does.
    Pusher,
}

pub(super) const WORKLOADS: [(&str, Client); 3] = [
    ("64 publishers, keep-alive", Client::KeepAlive),
    ("64 publishers, new connections", Client::NewConnections),
    ("pusher, triggers on new connections", Client::Pusher),
];

const PUBLISHERS: usize = 64;
const WARM_UP: Duration = Duration::from_millis(300);
/// The new connections of one publisher in one phase. Each keeps its local port for a minute after it has closed.
const CONNECTIONS_MAX: u64 = 150;
const OWNER_RATIO: &str = "owner_cpu_ratio_to_direct";
const OWNER_RATIO_TARGET: f64 = 0.5;

pub(super) fn run(runtime: &Runtime, options: &Options, name: &str, client: Client) -> io::Result<()> {
    let binaries: Vec<_> = options.binaries().collect();
    let duration = options.duration(5);
    let (ours, _) =
        alternate(options, name, &binaries, |binary| measure(runtime, *binary, client, duration))?;
    ours.check(OWNER_RATIO, OWNER_RATIO_TARGET);
    Ok(())
}

fn measure(runtime: &Runtime, binary: Binary, client: Client, duration: Duration) -> io::Result<Measurement> {
    let data = body(0);
    let (mut cluster, post) = if client == Client::Pusher {
        (Cluster::for_pusher(binary, 1, 0)?, pusher::trigger("bench", &data)?)
    } else {
        (Cluster::start(binary, 1)?, ServerKind::Framegate(binary).post("bench", Format::Text, false, ""))
    };
    cluster.add_edge()?;
    let owner = &cluster.gateways()[0];
    let edge = &cluster.gateways()[1];
    let phase = |entry: &Server, duration: Duration| -> io::Result<Measurement> {
        cluster.wait_until_idle()?;
        let cpu_before = owner.tree().cpu_seconds();
        let started = Instant::now();
        let address = if client == Client::Pusher { &entry.pusher } else { &entry.http };
        let publishers = (0..PUBLISHERS).map(|_| publish(address, &post, &data, client, started + duration));
        let counts = runtime.block_on(within(PHASE_TIMEOUT, try_join_all(publishers)))?;
        Ok(owner.measurement(counts.iter().sum(), started.elapsed().as_secs_f64(), cpu_before))
    };
    phase(edge, WARM_UP)?;
    let edge_cpu_before = edge.tree().cpu_seconds();
    let mut batched = phase(edge, duration)?;
    let edge_cpu_us = (edge.tree().cpu_seconds() - edge_cpu_before) * 1e6 / batched.count as f64;
    let direct = phase(owner, duration)?;
    batched.figures = vec![
        ("edge_cpu_us", edge_cpu_us),
        ("direct_cpu_us", direct.cpu_us()),
        ("direct_rate_per_second", direct.rate()),
        (OWNER_RATIO, batched.cpu_us() / direct.cpu_us()),
    ];
    Ok(batched)
}

/// Publishes one event after another, and returns their number.
async fn publish(
    address: &str,
    post: &Post,
    data: &[u8],
    client: Client,
    deadline: Instant,
) -> io::Result<u64> {
    let mut count = 0;
    while Instant::now() < deadline && count < CONNECTIONS_MAX {
        let mut publisher = Publisher::http(address, post.clone()).await?;
        loop {
            publisher.send(data).await?;
            count += 1;
            if client != Client::KeepAlive || Instant::now() >= deadline {
                break;
            }
        }
    }
    Ok(count)
}
