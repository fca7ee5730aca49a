//! Runs RabbitMQ's PerfTest and reports the consume rate.
//!
//! The first third of each run warms up the JVM and is not measured. The server's CPU time is sampled when
//! PerfTest prints its line for each second, so both cover the same interval.

use std::io::{self, BufRead as _, BufReader, Read};
use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::runtime::Runtime;

use super::wire::Connection;
use super::{RUN_TIMEOUT, beside_peer};
use crate::options::Options;
use crate::report::{FINAL_P50, Measurement, P50, P99, RatioTargets, median};
use crate::runner::{each_workload, within};
use crate::servers::Server;
use crate::tools::tool_path;

const TARGETS: RatioTargets = RatioTargets::NONE.rate(2.0).cpu(0.25);
const FINAL_SECONDS: usize = 10;
/// The latency that pacing must keep under overload.
const FINAL_P50_US_MAX: f64 = 500_000.0;

struct Workload {
    name: &'static str,
    arguments: &'static str,
    /// Number of durable queues, named `perf-1` and so on.
    durable_queues: u32,
}

const WORKLOADS: [Workload; 5] = [
    Workload {
        name: "perftest persistent",
        arguments: "-u perf-1 -ad false -f persistent -c 100 -q 100",
        durable_queues: 1,
    },
    Workload { name: "perftest quorum queue", arguments: "-u perf-1 -qq -c 200 -q 200", durable_queues: 1 },
    Workload {
        name: "perftest 20 queues",
        arguments: "-qp perf-%d -qpf 1 -qpt 20 -ad false -f persistent -x 20 -y 20 -c 1 -q 10",
        durable_queues: 20,
    },
    Workload { name: "perftest defaults", arguments: "", durable_queues: 0 },
    Workload { name: "perftest prefetch 10", arguments: "-q 10", durable_queues: 0 },
];

pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    let peer = options.has_peer(&["rabbitmq"])?.then(Server::rabbitmq).transpose()?;
    each_workload(
        options,
        &WORKLOADS,
        |workload| workload.name,
        |workload| {
            let measure = |server: &Server| {
                let measurement = measure(server, workload, options.duration(15));
                runtime.block_on(within(RUN_TIMEOUT, delete_queues(server, workload.durable_queues)))?;
                measurement
            };
            let has_defaults = workload.arguments.is_empty();
            let targets = if has_defaults { TARGETS.rate(4.0) } else { TARGETS };
            let (ours, _) = beside_peer(options, workload.name, peer.as_ref(), targets, measure)?;
            if has_defaults {
                ours.check(FINAL_P50, FINAL_P50_US_MAX);
            }
            Ok(())
        },
    )
}

/// Deletes the backlog, which the next run would otherwise consume.
async fn delete_queues(server: &Server, count: u32) -> io::Result<()> {
    let mut connection = Connection::open(&server.amqp).await?;
    for number in 1..=count {
        connection.delete(&format!("perf-{number}")).await?;
    }
    Ok(())
}

fn measure(server: &Server, workload: &Workload, duration: Duration) -> io::Result<Measurement> {
    // At least one line is for the warm-up and one is measured.
    let seconds = duration.as_secs().max(2);
    let mut child = Command::new("java")
        .args(["-Duser.language=en", "-cp"])
        .arg(tool_path("perftest", "jars")?.join("*"))
        .args(["com.rabbitmq.perf.PerfTest", "-h", &format!("amqp://{}", server.amqp), "-s", "256"])
        // The time limit is only a fallback.
        .args(["-z", &(seconds + 5).to_string()])
        .args(workload.arguments.split_whitespace())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| io::Error::other(format!("java: {error}")))?;
    let output = child.stdout.take().ok_or_else(|| io::Error::other("PerfTest has no output pipe"));
    let measurement = output.and_then(|output| read_samples(server, output, seconds));
    // An orderly shutdown would wait for seconds behind a throttled publisher.
    child.kill()?;
    child.wait()?;
    measurement
}

fn read_samples(server: &Server, output: impl Read, seconds: u64) -> io::Result<Measurement> {
    // PerfTest prints a little before or after each full second.
    let warm_at = seconds.div_ceil(3) as f64 - 0.5;
    let ends_at = seconds as f64 - 0.5;
    let mut samples = Vec::new();
    let mut other_lines = Vec::new();
    let mut cpu = None;
    for line in BufReader::new(output).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        let Some(sample) = Sample::parse(&line) else {
            other_lines.push(line);
            continue;
        };
        if sample.time < warm_at {
            continue;
        }
        let cpu = *cpu.get_or_insert_with(|| server.tree().cpu_seconds());
        samples.push(sample);
        if sample.time >= ends_at && samples.len() > 1 {
            return Ok(summarize(server, &samples, cpu));
        }
    }
    Err(io::Error::other(format!("PerfTest ended early: {other_lines:?}")))
}

/// The first sample only marks the start of the measured interval.
fn summarize(server: &Server, samples: &[Sample], cpu_before: f64) -> Measurement {
    let total = |rate: fn(&Sample) -> f64| -> f64 {
        samples.windows(2).map(|pair| rate(&pair[1]) * (pair[1].time - pair[0].time)).sum()
    };
    let seconds = total(|_| 1.0);
    let mut figures = vec![("published_per_second", total(|sample| sample.sent) / seconds)];
    for (key, index, seconds) in [(P50, 0, usize::MAX), (P99, 1, usize::MAX), (FINAL_P50, 0, FINAL_SECONDS)] {
        let values =
            samples[1..].iter().rev().take(seconds).filter_map(|sample| Some(sample.latency_us?[index]));
        figures.extend(median(values.collect()).map(|value| (key, value)));
    }
    let count = total(|sample| sample.received).round() as u64;
    Measurement { figures, ..server.measurement(count, seconds, cpu_before) }
}

/// The line that PerfTest prints each second. Its rates cover the time since the previous line.
#[derive(Clone, Copy)]
struct Sample {
    time: f64,
    sent: f64,
    received: f64,
    /// The median and the 99th percentile of the time from publish to delivery.
    latency_us: Option<[f64; 2]>,
}

impl Sample {
    fn parse(line: &str) -> Option<Self> {
        let field = |label: &str| line.split_once(label)?.1.split_whitespace().next();
        let number = |label: &str| field(label)?.parse().ok();
        let latency_us = field("consumer latency: ").and_then(|text| {
            let [_min, p50, _p75, _p95, p99] = text.split('/').collect::<Vec<_>>()[..] else { return None };
            Some([p50.parse().ok()?, p99.parse().ok()?])
        });
        let [sent, received] = ["sent: ", "received: "].map(|label| number(label).unwrap_or(0.0));
        Some(Self { time: number(", time ")?, sent, received, latency_us })
    }
}
