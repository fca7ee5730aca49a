//! Pusher clients on two edges while the owner hands the shard to a standby. They should not notice.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior};

use super::{COMPARED_GATEWAYS, EVENTS_PER_SECOND, PHASE_TIMEOUT};
use crate::capacity::socket::Socket;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::publisher::Publisher;
use crate::pusher;
use crate::report::Measurement;
use crate::runner::{alternate, within};
use crate::servers::{Binary, Server};
use crate::tools::output;

pub(super) const NAME: &str = "pusher, handover";

const CHANNEL: &str = "bench";
/// The first clients also join a presence channel. The number of channels is odd, so each has members on both edges.
const MEMBERS: u64 = 50;
const PRESENCE_CHANNELS: u64 = 5;
/// How long events continue after the handover. Gateways compare their member lists two seconds after a change of owner.
const OBSERVATION: Duration = Duration::from_secs(6);
/// The number of the event that ends the run.
const LAST: u64 = u64::MAX;

const DISCONNECTED: &str = "disconnected_clients";
const MISSED: &str = "missed_deliveries";
const LEAVES: &str = "member_leaves_seen";

pub(super) fn run(runtime: &Runtime, options: &Options, clients_per_edge: u64) -> io::Result<()> {
    let binaries: Vec<_> = options.binaries().collect();
    let name = format!("{NAME}, {COMPARED_GATEWAYS} x {clients_per_edge} clients");
    let (ours, _) = alternate(options, &name, &binaries, |binary| {
        let cluster = Cluster::for_pusher(*binary, 2, COMPARED_GATEWAYS)?;
        let owner = cluster.owner()?;
        runtime.block_on(within(PHASE_TIMEOUT, measure(*binary, &cluster, 1 - owner, clients_per_edge)))
    })?;
    // A median would hide a run that failed.
    for key in [DISCONNECTED, MISSED, LEAVES] {
        ours.check_value(key, ours.values(key).iter().sum(), 0.0);
    }
    Ok(())
}

/// The result's CPU time is that of the new owner.
async fn measure(
    binary: Binary,
    cluster: &Cluster,
    standby: usize,
    clients_per_edge: u64,
) -> io::Result<Measurement> {
    let new_owner = &cluster.gateways()[standby];
    let edges = &cluster.gateways()[2..];
    let mut clients = JoinSet::new();
    for (n, edge) in (0..clients_per_edge * edges.len() as u64).zip(edges.iter().cycle()) {
        clients.spawn(observe(connect(edge, n).await?));
    }

    let cpu_before = new_owner.tree().cpu_seconds();
    let started = Instant::now();
    // The new owner can store an event before the edges have found it, which is when they could miss one.
    let mut backend = Backend::new(new_owner);
    backend.trigger_for(Duration::from_secs(1)).await?;
    let mut command = Command::new(binary.path());
    command.args(["handover", "0", &format!("g{standby}"), "--url", &format!("http://{}", new_owner.http)]);
    let handover = tokio::task::spawn_blocking(move || output(&mut command));
    while !handover.is_finished() {
        backend.try_trigger().await;
    }
    handover.await??;
    while (0..cluster.gateways().len()).any(|index| cluster.owner_seen_by(index) != Some(standby)) {
        backend.try_trigger().await;
    }
    backend.trigger_for(OBSERVATION).await?;
    backend.trigger(LAST).await?;

    let seen = clients.join_all().await;
    let mut deliveries = 0;
    for client in &seen {
        if !client.events.is_sorted_by(|a, b| a < b) {
            return Err(io::Error::other(format!(
                "events are repeated or out of order: {:?}",
                client.events
            )));
        }
        deliveries += backend.confirmed.iter().filter(|number| client.events.contains(number)).count();
    }
    let figures = vec![
        ("unconfirmed_triggers", backend.failures as f64),
        (DISCONNECTED, seen.iter().filter(|client| client.events.last() != Some(&LAST)).count() as f64),
        (MISSED, (seen.len() * backend.confirmed.len() - deliveries) as f64),
        (LEAVES, seen.iter().map(|client| f64::from(client.leaves)).sum()),
    ];
    let seconds = started.elapsed().as_secs_f64();
    Ok(Measurement { figures, ..new_owner.measurement(deliveries as u64, seconds, cpu_before) })
}

/// Connects client `n`, and waits until its subscriptions are active.
async fn connect(edge: &Server, n: u64) -> io::Result<Socket> {
    let mut socket = Socket::open(&edge.pusher, pusher::SOCKET_PATH, "").await?;
    let greeting: Value = serde_json::from_str(&socket.next_text().await?)?;
    let connection: Value = serde_json::from_str(greeting["data"].as_str().unwrap_or_default())?;
    let mut requests = vec![pusher::subscribe(CHANNEL)];
    if n < MEMBERS {
        let channel = format!("presence-{}", n % PRESENCE_CHANNELS);
        requests.push(pusher::join(&channel, connection["socket_id"].as_str().unwrap_or_default(), n)?);
    }
    for request in requests {
        socket.send(&request).await?;
        let reply = socket.next_text().await?;
        if !reply.contains(pusher::SUBSCRIBED) {
            return Err(io::Error::other(format!("subscription failed: {reply}")));
        }
    }
    Ok(socket)
}

/// What one client has received.
struct Seen {
    events: Vec<u64>,
    leaves: u32,
    /// Kept open, so that members that are still reading see no leave.
    socket: Socket,
}

/// Reads until the last event arrives or the connection ends.
async fn observe(socket: Socket) -> Seen {
    let mut seen = Seen { events: Vec::new(), leaves: 0, socket };
    while seen.events.last() != Some(&LAST) {
        let Ok(text) = seen.socket.next_text().await else { break };
        let message: Value = serde_json::from_str(&text).unwrap_or_default();
        if message["event"] == "pusher_internal:member_removed" {
            seen.leaves += 1;
        } else if message["channel"] == CHANNEL {
            seen.events.extend(message["data"].as_str().and_then(|data| data.parse::<u64>().ok()));
        }
    }
    seen
}

/// Triggers numbered events, each on a new connection.
struct Backend<'a> {
    gateway: &'a Server,
    ticks: Interval,
    confirmed: Vec<u64>,
    failures: u64,
}

impl<'a> Backend<'a> {
    fn new(gateway: &'a Server) -> Self {
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / EVENTS_PER_SECOND);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { gateway, ticks, confirmed: Vec::new(), failures: 0 }
    }

    /// Triggers events while the owner does not change, so each must succeed.
    async fn trigger_for(&mut self, duration: Duration) -> io::Result<()> {
        for _ in 0..duration.as_secs() * u64::from(EVENTS_PER_SECOND) {
            self.trigger(self.next_number()).await?;
        }
        Ok(())
    }

    /// Triggers an event during the handover. One that fails may not be stored, so no client needs to receive it.
    async fn try_trigger(&mut self) {
        if self.trigger(self.next_number()).await.is_err() {
            self.failures += 1;
        }
    }

    fn next_number(&self) -> u64 {
        self.confirmed.len() as u64 + self.failures
    }

    async fn trigger(&mut self, number: u64) -> io::Result<()> {
        self.ticks.tick().await;
        let data = number.to_string().into_bytes();
        Publisher::http(&self.gateway.pusher, pusher::trigger(CHANNEL, &data)?).await?.send(&data).await?;
        self.confirmed.push(number);
        Ok(())
    }
}
