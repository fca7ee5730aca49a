//! Measures the CPU cost of publishing and acknowledging persistent messages, including the journal.
//!
//! Usage: `steady [messages] [group] [bytes]`, or `tests/bench/run journal`. The broker runs in this process
//! on a temporary journal. One connection publishes a group of messages, waits for the confirm and the
//! deliveries, and acknowledges them with the next group. `tests/bench/README.md` has the command.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use framegate_broker::{
    Answer, Broker, Config, Consume, ConsumerId, Define, Effect, Lease, Name, Outcome, Position, Principal,
    Publish, QueueSpec, Request, RequestId, Role, Seq, Settle,
};
use framegate_frame::{Frame, FrameKind, Limits as FrameLimits};
use framegate_storage::ShardStore;
use framegate_storage_journal::{Journal, Options};

const BODY_BYTES: u64 = 256;
/// The CPU budget per message, in microseconds, for groups of `TARGET_GROUP`.
const TARGET_US: f64 = 1.5;
const TARGET_GROUP: u64 = 256;
/// Log bytes written before measuring. By then two snapshots exist and segment reuse is in steady state.
const WARMUP_BYTES: u64 = 640 << 20;

type BoxError = Box<dyn Error>;

fn main() -> Result<(), BoxError> {
    let mut arguments = std::env::args().skip(1);
    let mut next_argument =
        |default: u64| arguments.next().and_then(|text| text.parse().ok()).unwrap_or(default);
    let messages = next_argument(1_000_000);
    let group = next_argument(TARGET_GROUP).max(1);
    let bytes = next_argument(BODY_BYTES);
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let dir = std::env::temp_dir().join(format!("framegate-steady-{}", std::process::id()));
    let outcome = runtime.block_on(run(messages, group, bytes as usize, &dir));
    let _ = std::fs::remove_dir_all(&dir);
    let Measurement { count, seconds, cpu_seconds, syncs } = outcome?;
    let cpu_us = cpu_seconds * 1e6 / count as f64;
    println!(
        "{{\"path\":\"journal: in and acked\",\"messages\":{count},\"group\":{group},\"bytes\":{bytes},\"msg_per_s\":{:.0},\
         \"cpu_us_per_msg\":{cpu_us:.3},\"syncs\":{syncs}}}",
        count as f64 / seconds
    );
    if (group, bytes) == (TARGET_GROUP, BODY_BYTES) {
        let verdict = if cpu_us <= TARGET_US { "met" } else { "missed" };
        eprintln!("journal: in and acked: {cpu_us:.2} us CPU per message (target {TARGET_US}): {verdict}");
    }
    Ok(())
}

struct Measurement {
    count: u64,
    seconds: f64,
    cpu_seconds: f64,
    syncs: u64,
}

/// Returns the CPU time of this process's running threads, or 0 without procfs.
fn cpu_seconds() -> f64 {
    let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let nanoseconds: f64 = tasks
        .filter_map(|task| std::fs::read_to_string(task.path().join("schedstat")).ok())
        .filter_map(|text| text.split(' ').next()?.parse::<f64>().ok())
        .sum();
    nanoseconds / 1e9
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap_or_default()
}

async fn run(messages: u64, group: u64, body_bytes: usize, dir: &Path) -> Result<Measurement, BoxError> {
    let journal = Arc::new(Journal::open(Options::new(dir))?);
    let store: Arc<dyn ShardStore> = Arc::clone(&journal) as Arc<dyn ShardStore>;
    let broker = Broker::start(store, Config::default())?;
    let principal = Principal::unrestricted(name("bench"));
    let (connection, mut outbox) = broker.connect(&principal, &name("/"), "bench", Role::Client)?;
    let attributes: [(&str, &str); 0] = [];
    let frame = Frame::build(FrameKind::Event, attributes, &vec![b'x'; body_bytes], &FrameLimits::GATEWAY)?;
    let spec = QueueSpec { name: name("q"), durable: true, ..QueueSpec::default() };
    let consume = Consume::new(ConsumerId(1), name("q"));
    let setup =
        vec![(RequestId(1), Request::Define(Define::Queue(spec))), (RequestId(2), Request::Consume(consume))];
    connection.submit(setup).await?;
    let mut next = 3;
    let mut started = Instant::now();
    let mut cpu_at_start = cpu_seconds();
    let metrics = journal.metrics();
    let mut syncs = 0;
    let groups = messages.div_ceil(group);
    let mut unacked: Vec<Seq> = Vec::new();
    let mut remaining = groups;
    let mut warm = false;
    while remaining > 0 {
        if !warm && metrics.bytes_written.load(Relaxed) >= WARMUP_BYTES {
            warm = true;
            started = Instant::now();
            cpu_at_start = cpu_seconds();
            syncs = metrics.syncs.load(Relaxed);
        }
        let mut batch = Vec::with_capacity(group as usize + 1);
        if !unacked.is_empty() {
            let lease = Lease::Positions(ConsumerId(1), std::mem::take(&mut unacked));
            let settle = Settle::new(lease, Outcome::Ack);
            batch.push((RequestId(next), Request::Settle(settle)));
            next += 1;
        }
        for _ in 0..group {
            let publish = Publish::new(name(""), name("q"), frame.clone());
            let publish = Publish { persistent: true, answer: Answer::Cumulative, ..publish };
            batch.push((RequestId(next), Request::Publish(publish)));
            next += 1;
        }
        connection.submit(batch).await?;
        let mut confirmed = false;
        while !confirmed || (unacked.len() as u64) < group {
            let effects = outbox.recv().await.ok_or("the broker has stopped")?;
            let mut bytes = 0;
            for effect in effects {
                match effect {
                    Effect::Delivery(delivery) => {
                        bytes += delivery.window_bytes();
                        if delivery.frame.data().len() != body_bytes {
                            return Err("unexpected body length".into());
                        }
                        if let Position::Queue(seq) = delivery.position {
                            unacked.push(seq);
                        }
                    }
                    Effect::Confirmed { upto } => confirmed |= upto.0 == next - 1,
                    Effect::Reply(_, result) => drop(result?),
                    _ => {}
                }
            }
            connection.written(bytes);
        }
        remaining -= u64::from(warm);
    }
    let measurement = Measurement {
        count: groups * group,
        seconds: started.elapsed().as_secs_f64(),
        cpu_seconds: cpu_seconds() - cpu_at_start,
        syncs: metrics.syncs.load(Relaxed) - syncs,
    };
    drop((connection, outbox));
    broker.stop().await?;
    Ok(measurement)
}
