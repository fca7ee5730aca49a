//! Measures how misbehaving clients affect the p99 latency of other clients. Needs a server built with fault
//! injection, because one scenario simulates a full disk.
//!
//! Each short round takes three samples: without, with and again without the misbehaving clients. Background
//! load affects adjacent samples alike, so the ratio is computed per round, and the two baselines give an
//! estimate of the noise.

use std::fs;
use std::io;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};

use super::flow::{self, Load, Pace};
use super::wire::{CHANNELS_MAX, Connection, open_channel, publish, publish_mandatory};
use super::{p99_us, print_metric};
use crate::servers::Server;

const ROUNDS: usize = 31;
/// Operations per sample: half a second at the steady publish rate.
const SAMPLE_SIZE: u64 = 1000;
/// Maximum ratio of the latency with misbehaving clients to the baseline.
const RATIO_TARGET: f64 = 1.3;
/// Number of concurrent misbehaving clients.
const CLIENTS: usize = 4;
const BODY_BYTES: usize = 16 * 1024;
/// Delay before a misbehaving client reconnects.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// Time without a confirm after which publishers are considered blocked.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scenario {
    /// Publishes unroutable mandatory messages and never reads the returns.
    NeverReads,
    /// Keeps publishing while the disk is full.
    FloodsWhileBlocked,
    /// Repeatedly opens one channel more than it negotiated.
    TooManyChannels,
}

impl Scenario {
    const ALL: [Self; 3] = [Self::NeverReads, Self::FloodsWhileBlocked, Self::TooManyChannels];

    fn name(self) -> &'static str {
        match self {
            Self::NeverReads => "hostile-amqp never reads",
            Self::FloodsWhileBlocked => "hostile-amqp floods while publishers are blocked",
            Self::TooManyChannels => "hostile-amqp opens every channel and one more",
        }
    }
}

/// Runs the scenarios whose name contains `only`.
pub(crate) fn run(runtime: &Runtime, quick: bool, only: Option<&str>) -> io::Result<()> {
    let rounds = if quick { 3 } else { ROUNDS };
    for scenario in
        Scenario::ALL.into_iter().filter(|scenario| only.is_none_or(|only| scenario.name().contains(only)))
    {
        let dir = tempfile::tempdir()?;
        let fault_file = dir.path().join("full");
        let server =
            Server::framegate_with(&[("FRAMEGATE_FAULTS", &format!("full-when={}", fault_file.display()))])?;
        let samples = runtime.block_on(async {
            let blocked_publisher = match scenario {
                Scenario::FloodsWhileBlocked => Some(fill_disk(&server.amqp, &fault_file).await?),
                _ => None,
            };
            let mut samples = Vec::new();
            for _ in 0..rounds {
                let before = sample(scenario, &server.amqp, false).await?;
                let loaded = sample(scenario, &server.amqp, true).await?;
                samples.push([before, loaded, sample(scenario, &server.amqp, false).await?]);
            }
            drop(blocked_publisher);
            Ok::<_, io::Error>(samples)
        })?;
        let quartiles_by = |metric: fn(&[f64; 3]) -> f64| quartiles(samples.iter().map(metric).collect());
        let ratio = quartiles_by(|[before, loaded, after]| loaded / before.midpoint(*after));
        let noise = quartiles_by(|[before, _, after]| after / before);
        let name = scenario.name();
        print_metric(
            name,
            "p99 us without",
            quartiles_by(|[before, _, after]| before.midpoint(*after))[1],
            None,
            None,
        );
        print_metric(name, "p99 us with", quartiles_by(|[_, loaded, _]| *loaded)[1], None, None);
        print_metric(
            name,
            "median ratio per round",
            ratio[1],
            None,
            Some((RATIO_TARGET, ratio[1] <= RATIO_TARGET)),
        );
        eprintln!(
            "{name}: interquartile range of the ratio {:.2} to {:.2}; noise {:.2} to {:.2}",
            ratio[0], ratio[2], noise[0], noise[2]
        );
    }
    Ok(())
}

/// Returns the p99 latency of the well-behaved clients in one sample.
async fn sample(scenario: Scenario, address: &str, is_hostile: bool) -> io::Result<f64> {
    let mut clients = JoinSet::new();
    for _ in 0..if is_hostile { CLIENTS } else { 0 } {
        clients.spawn(misbehave(scenario, address.to_owned()));
    }
    let latencies = run_well_behaved(scenario, address, SAMPLE_SIZE).await?;
    clients.shutdown().await;
    Ok(p99_us(latencies))
}

fn quartiles(mut values: Vec<f64>) -> [f64; 3] {
    values.sort_by(f64::total_cmp);
    [1, 2, 3].map(|quarter| values.get(values.len() * quarter / 4).copied().unwrap_or(0.0))
}

/// Runs the well-behaved clients and returns their latencies in microseconds. They publish at a steady rate,
/// or send passive declares if publishing is blocked.
async fn run_well_behaved(scenario: Scenario, address: &str, count: u64) -> io::Result<Vec<u32>> {
    if scenario != Scenario::FloodsWhileBlocked {
        let load = Load {
            queue: "others".to_owned(),
            consumer_tag: "others",
            count,
            body_bytes: 256,
            persistent: false,
            pace: Pace::Steady { per_ms: 2 },
        };
        return flow::run(address, load).await;
    }
    let mut connection = Connection::open(address).await?;
    let mut ticks = tokio::time::interval(Duration::from_millis(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut latencies = Vec::with_capacity(count as usize);
    connection.declare("probe", false, false).await?;
    for _ in 0..count {
        ticks.tick().await;
        let started = Instant::now();
        connection.declare("probe", false, true).await?;
        latencies.push(started.elapsed().as_micros() as u32);
    }
    Ok(latencies)
}

/// Simulates a full disk. Returns the publisher whose confirm is now pending.
async fn fill_disk(address: &str, fault_file: &std::path::Path) -> io::Result<Connection> {
    let mut publisher = Connection::open(address).await?;
    publisher.declare("full", true, false).await?;
    publisher.select_confirms().await?;
    fs::write(fault_file, "")?;
    publisher.write(&publish("full", true, &[b'x'; 256])).await?;
    match timeout(CONFIRM_TIMEOUT, publisher.read(|_| Ok(()))).await {
        Err(_) => Ok(publisher),
        Ok(_) => Err(io::Error::other(
            "got a confirm on a full disk; FRAMEGATE_BIN must be built with the `faults` feature",
        )),
    }
}

/// Runs one misbehaving client until its task is aborted.
async fn misbehave(scenario: Scenario, address: String) {
    loop {
        // Errors are expected: the client simply reconnects.
        let _ = match scenario {
            Scenario::NeverReads => {
                write_only(&address, &publish_mandatory("nobody", &vec![b'x'; BODY_BYTES])).await
            }
            Scenario::FloodsWhileBlocked => {
                write_only(&address, &publish("full", true, &vec![b'x'; BODY_BYTES])).await
            }
            Scenario::TooManyChannels => open_too_many(&address).await,
        };
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

async fn write_only(address: &str, message: &[u8]) -> io::Result<()> {
    let mut connection = Connection::open(address).await?;
    loop {
        connection.write(message).await?;
    }
}

async fn open_too_many(address: &str) -> io::Result<()> {
    let mut connection = Connection::connect(address).await?;
    let opens: Vec<u8> = (1..=CHANNELS_MAX + 1).flat_map(open_channel).collect();
    connection.write(&opens).await?;
    loop {
        connection.read(|_| Ok(())).await?;
    }
}
