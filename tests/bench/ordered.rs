//! Ordered consumer groups over raw TCP: their rate and CPU time, and the delay of other keys beside a stuck one.
//!
//! A run fails unless the events of each key arrive once and in order.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::messagex::{Packets, command, succeeded};
use crate::options::Options;
use crate::process::ProcessTree;
use crate::report::{Measurement, RatioTargets};
use crate::runner::{alternate, each_workload, within};
use crate::servers::Server;

const RATE: &str = "ordered/rate";
const STUCK: &str = "ordered/stuck-key";
const MEMBERS: usize = 4;
const PREFETCH: u32 = 200;
/// The publishes that are sent before their confirmations are read.
const BATCH: u64 = 1000;
const BODY_BYTES: usize = 256;
/// The events of other keys that follow the complete backlog.
const LAST_PROBES: usize = 200;
const TIMEOUT: Duration = Duration::from_secs(120);

struct Group {
    name: &'static str,
    distribution: &'static str,
    keys: u64,
}

const GROUPS: [Group; 3] = [
    Group { name: "ordered", distribution: "ordered", keys: 1000 },
    Group { name: "balanced", distribution: "balanced", keys: 1000 },
    Group { name: "ordered-10x-keys", distribution: "ordered", keys: 10_000 },
];

pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    options.has_peer(&[])?;
    let count = |default: u64| options.count.unwrap_or(default / if options.quick { 4 } else { 1 });
    each_workload(
        options,
        &[RATE, STUCK],
        |name| name,
        |&name| {
            if name == STUCK {
                let (runs, _) = alternate(options, name, &[()], |()| measure_stuck(runtime, count(200_000)))?;
                runs.check("delay_max_ms", 1000.0);
                return Ok(());
            }
            let measure =
                |group: &Group| runtime.block_on(within(TIMEOUT, measure_rate(group, count(300_000))));
            let (ordered, others) = alternate(options, name, &GROUPS, measure)?;
            let [balanced, more_keys] = &others[..] else {
                return Err(io::Error::other("a group has no run"));
            };
            ordered.compare(balanced, RatioTargets::NONE.rate(0.7));
            more_keys.compare(&ordered, RatioTargets::NONE.cpu(1.5));
            Ok(())
        },
    )
}

/// Spreads the events over the keys at random, so that some follow closely on another of their key.
fn key_of(number: u64, keys: u64) -> u64 {
    let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((mixed ^ (mixed >> 32)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32) % keys
}

/// Measures how fast the members empty a backlog. Publishing is not timed, because it would hide the group's cost.
async fn measure_rate(group: &Group, count: u64) -> io::Result<Measurement> {
    let server = Server::framegate()?;
    let keys = group.keys;
    Client::connect(&server.messagex).await?.publish(0..count, |number| key_of(number, keys)).await?;
    server.tree().wait_until_idle();

    let is_ordered = group.distribution == "ordered";
    // For each key, the number after that of its latest event.
    let next: Arc<[AtomicU64]> = (0..keys).map(|_| AtomicU64::new(0)).collect();
    let received = Arc::new(AtomicU64::new(0));
    let both = ProcessTree(std::process::id());
    let both_before = both.cpu_seconds();
    let cpu_before = server.tree().cpu_seconds();
    let started = Instant::now();
    let mut members = JoinSet::new();
    for _ in 0..MEMBERS {
        let mut member = Client::join(&server.messagex, group.distribution).await?;
        let next = Arc::clone(&next);
        let received = Arc::clone(&received);
        members.spawn(async move {
            loop {
                let (numbers, tag) = member.receive().await?;
                for &number in &numbers {
                    let previous = next[key_of(number, keys) as usize].swap(number + 1, Ordering::SeqCst);
                    if is_ordered && previous > number {
                        return Err(io::Error::other(format!("event {number} is out of order")));
                    }
                }
                member.ack(&tag, true).await?;
                let batch = numbers.len() as u64;
                if received.fetch_add(batch, Ordering::SeqCst) + batch >= count {
                    return Ok(());
                }
            }
        });
    }
    // Only the member that gets the last event ends.
    members.join_next().await.transpose().map_err(io::Error::other)?.transpose()?;
    let measurement = server.measurement(count, started.elapsed().as_secs_f64(), cpu_before);
    let client_seconds = both.cpu_seconds() - both_before - measurement.cpu_seconds;
    let figures = vec![("client_cpu_us_per_message", client_seconds * 1e6 / count as f64)];
    Ok(Measurement { server: group.name, figures, ..measurement })
}

/// Times the events of other keys while the backlog of a key grows, once it is complete, and after a kill.
fn measure_stuck(runtime: &Runtime, backlog: u64) -> io::Result<Measurement> {
    let mut server = Server::framegate()?;
    let memory_before_kib = server.tree().anonymous_kib();
    let cpu_before = server.tree().cpu_seconds();
    let started = Instant::now();
    let latencies_us = runtime.block_on(within(TIMEOUT, async {
        let mut publisher = Client::connect(&server.messagex).await?;
        publisher.publish(0..1, |_| 0).await?;
        let mut probe = Probe::start(&server, backlog).await?;
        let filling = tokio::spawn(async move { publisher.publish(1..backlog, |_| 0).await });
        let mut latencies_us = Vec::new();
        while !filling.is_finished() {
            latencies_us.push(probe.measure_us().await?);
        }
        filling.await.map_err(io::Error::other)??;
        for _ in 0..LAST_PROBES {
            latencies_us.push(probe.measure_us().await?);
        }
        Ok(latencies_us)
    }))?;
    let measurement = server.measurement(backlog, started.elapsed().as_secs_f64(), cpu_before);
    let growth_kib = server.tree().anonymous_kib().saturating_sub(memory_before_kib);

    server.kill_and_restart(&[])?;
    let restarted = Instant::now();
    runtime
        .block_on(within(TIMEOUT, async { Probe::start(&server, u64::MAX / 2).await?.measure_us().await }))?;
    let figures = vec![
        ("delay_max_ms", f64::from(latencies_us.iter().copied().max().unwrap_or(0)) / 1e3),
        ("delay_after_restart_ms", restarted.elapsed().as_secs_f64() * 1e3),
        ("memory_growth_mib", growth_kib as f64 / 1024.0),
    ];
    Ok(Measurement { latencies_us, figures, ..measurement })
}

/// A member that holds the stuck key's first event, and a publisher of events with other keys.
struct Probe {
    publisher: Client,
    member: Client,
    next: u64,
}

impl Probe {
    async fn start(server: &Server, first: u64) -> io::Result<Self> {
        let mut member = Client::join(&server.messagex, "ordered").await?;
        member.receive().await?;
        Ok(Self { publisher: Client::connect(&server.messagex).await?, member, next: first })
    }

    /// Returns the time from a publish to its delivery.
    async fn measure_us(&mut self) -> io::Result<u32> {
        let number = self.next;
        self.next += 1;
        let sent = Instant::now();
        self.publisher.publish(number..number + 1, |number| number).await?;
        loop {
            let (numbers, tag) = self.member.receive().await?;
            // A kill may bring back the previous event, whose ack was not yet stored.
            if numbers.last() == Some(&number) {
                let elapsed = sent.elapsed();
                self.member.ack(&tag, false).await?;
                return Ok(elapsed.as_micros() as u32);
            }
        }
    }
}

struct Client {
    socket: TcpStream,
    packets: Packets,
    requests: u64,
}

impl Client {
    async fn connect(address: &str) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(Self { socket, packets: Packets::default(), requests: 0 })
    }

    async fn join(address: &str, distribution: &str) -> io::Result<Self> {
        let mut client = Self::connect(address).await?;
        let payload = format!(
            r#"{{"topic":"bench","group":"g","from":"earliest","distribution":"{distribution}","prefetch":{PREFETCH}}}"#
        );
        client.send("GROUP_CONSUME", &payload).await?;
        Ok(client)
    }

    async fn send(&mut self, name: &str, payload: &str) -> io::Result<()> {
        self.requests += 1;
        self.socket.write_all(&command(self.requests, name, payload)).await
    }

    /// Publishes events whose bodies start with their numbers.
    async fn publish(&mut self, numbers: Range<u64>, key: impl Fn(u64) -> u64) -> io::Result<()> {
        for first in numbers.clone().step_by(BATCH as usize) {
            let batch = first..numbers.end.min(first + BATCH);
            let mut unconfirmed = batch.end - first;
            let mut out = Vec::new();
            for number in batch {
                let headers = format!(r#"{{"ce-partitionkey":"{}"}}"#, key(number));
                let payload =
                    format!(r#"{{"topic":"bench","headers":{headers},"body":"{number:x<BODY_BYTES$}"}}"#);
                out.extend(command(number, "TOPIC_PUBLISH", &payload));
            }
            self.socket.write_all(&out).await?;
            while unconfirmed > 0 {
                let mut failed = false;
                unconfirmed -=
                    self.packets.read(&mut self.socket, |packet| failed |= !succeeded(packet)).await?;
                if failed {
                    return Err(io::Error::other("a publish failed"));
                }
            }
        }
        Ok(())
    }

    /// Waits for deliveries, and returns their numbers and the last one's tag.
    async fn receive(&mut self) -> io::Result<(Vec<u64>, String)> {
        let mut numbers = Vec::new();
        let mut tag = String::new();
        while numbers.is_empty() {
            let mut failure = None;
            let handle = |packet: &[u8]| {
                let text = str::from_utf8(packet).unwrap_or_default();
                let between = |start: &str, end: char| Some(text.split_once(start)?.1.split_once(end)?.0);
                match between(r#""body":""#, 'x').and_then(|number| number.parse::<u64>().ok()) {
                    Some(number) => {
                        numbers.push(number);
                        between(r#""deliveryTag":""#, '"').unwrap_or_default().clone_into(&mut tag);
                    }
                    None if succeeded(packet) => {}
                    None => failure = Some(io::Error::other(text.to_owned())),
                }
            };
            self.packets.read(&mut self.socket, handle).await?;
            failure.map_or(Ok(()), Err)?;
        }
        Ok((numbers, tag))
    }

    async fn ack(&mut self, tag: &str, multiple: bool) -> io::Result<()> {
        self.send("ACK", &format!(r#"{{"deliveryTag":"{tag}","multiple":{multiple}}}"#)).await
    }
}
