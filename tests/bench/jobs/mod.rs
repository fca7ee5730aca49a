//! bunqueue protocol benchmarks. Alternates between framegate and the bunqueue server, on SQLite and in
//! memory. One workload uses the npm worker, and the others send raw packets.

mod load;
pub(crate) mod wire;

use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use tokio::runtime::Runtime;

use crate::options::Options;
use crate::report::{CPU, Measurement, P50, P99, RatioTargets, Runs};
use crate::runner::{alternate, each_workload};
use crate::servers::{Binary, Server, free_port, poll_until};

const ON_DISK: &str = "bunqueue disk";
const IN_MEMORY: &str = "bunqueue memory";

#[derive(Clone, Copy)]
enum ServerKind {
    Framegate(Binary),
    /// [`ON_DISK`] or [`IN_MEMORY`].
    Bunqueue(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WorkloadKind {
    /// `PUSH` with 64 requests in flight.
    Push,
    /// `PUSHB` of 100 jobs, with concurrent `PULLB` and `ACKB`.
    Batches,
    /// 500 jobs per second, timed from `PUSH` to the `ACK` reply.
    Steady,
    /// The npm worker with a concurrency of 50.
    Worker,
}

struct Workload {
    kind: WorkloadKind,
    name: &'static str,
    /// The jobs per run, or per second for [`WorkloadKind::Steady`].
    jobs: u64,
    disk_targets: RatioTargets,
    memory_targets: RatioTargets,
}

const PARITY: RatioTargets = RatioTargets::NONE.rate(1.0).cpu(1.0);
const WORKLOADS: [Workload; 4] = [
    Workload {
        kind: WorkloadKind::Push,
        name: "jobs, PUSH one by one",
        jobs: 20_000,
        disk_targets: RatioTargets::NONE.rate(10.0).cpu(1.0 / 15.0),
        memory_targets: PARITY,
    },
    Workload {
        kind: WorkloadKind::Batches,
        name: "jobs, PUSHB 100 + PULLB/ACKB",
        jobs: 50_000,
        disk_targets: RatioTargets::NONE.rate(17.0).cpu(1.0 / 15.0),
        memory_targets: RatioTargets::NONE,
    },
    Workload {
        kind: WorkloadKind::Steady,
        name: "jobs, 500/s, add to complete",
        jobs: 500,
        disk_targets: RatioTargets::NONE,
        memory_targets: RatioTargets::NONE,
    },
    Workload {
        kind: WorkloadKind::Worker,
        name: "jobs, npm worker, concurrency 50",
        jobs: 10_000,
        disk_targets: PARITY,
        memory_targets: PARITY,
    },
];

/// Maximum CPU time per job in the batch workload, in microseconds.
const BATCH_CPU_US: f64 = 10.0;
/// Maximum ratio of the p99 latency to the median in the steady workload.
const TAIL_RATIO: f64 = 5.0;

/// Returns the directory in which bunqueue and Bun are installed.
fn install_dir() -> Option<PathBuf> {
    std::env::var_os("FRAMEGATE_INTEROP")
        .map(PathBuf::from)
        .filter(|home| home.join("node_modules/.bin/bun").exists())
}

/// Runs the selected workloads against each server.
pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    let mut servers: Vec<ServerKind> = options.binaries().map(ServerKind::Framegate).collect();
    match options.peer.as_deref() {
        None => {}
        Some("bunqueue") if install_dir().is_some() => {
            servers.extend([ON_DISK, IN_MEMORY].map(ServerKind::Bunqueue));
        }
        Some("bunqueue") => {
            return Err(io::Error::other(
                "FRAMEGATE_INTEROP has no bunqueue: run tests/bench/run jobs --peer bunqueue",
            ));
        }
        Some(other) => return Err(io::Error::other(format!("invalid peer {other:?}: expected bunqueue"))),
    }
    let can_run = |workload: &Workload| workload.kind != WorkloadKind::Worker || install_dir().is_some();
    let workloads: Vec<Workload> = WORKLOADS.into_iter().filter(can_run).collect();
    each_workload(
        options,
        &workloads,
        |workload| workload.name,
        |workload| {
            let count = options.count.unwrap_or(match workload.kind {
                WorkloadKind::Steady => workload.jobs * options.duration(5).as_secs(),
                _ if options.quick => workload.jobs / 10,
                _ => workload.jobs,
            });
            let (ours, peers) = alternate(options, workload.name, &servers, |server| {
                measure(runtime, workload, *server, count)
            })?;
            for peer in &peers {
                let targets =
                    if peer.server == ON_DISK { workload.disk_targets } else { workload.memory_targets };
                ours.compare(peer, targets);
            }
            report_targets(workload.kind, &ours, &peers);
            Ok(())
        },
    )
}

/// Reports the targets that are not CPU or throughput ratios.
fn report_targets(kind: WorkloadKind, ours: &Runs, peers: &[Runs]) {
    match kind {
        WorkloadKind::Batches => ours.check(CPU, BATCH_CPU_US),
        WorkloadKind::Steady => {
            if let Some((p50, p99)) = ours.get(P50).zip(ours.get(P99)) {
                ours.check_value("p99_over_p50", p99 / p50, TAIL_RATIO);
            }
            if let Some(p50) =
                peers.iter().find(|peer| peer.server == IN_MEMORY).and_then(|peer| peer.get(P50))
            {
                ours.check(P50, p50);
            }
        }
        _ => {}
    }
}

fn measure(runtime: &Runtime, workload: &Workload, kind: ServerKind, count: u64) -> io::Result<Measurement> {
    let server = match kind {
        ServerKind::Framegate(binary) => binary.start(&[])?,
        ServerKind::Bunqueue(name) => start_bunqueue(name)?,
    };
    server.tree().wait_until_idle();
    let mut measurement = Measurement { server: server.name, count, ..Measurement::default() };
    let cpu = server.tree().cpu_seconds();
    measurement.seconds = match workload.kind {
        WorkloadKind::Push => runtime.block_on(load::push(&server.native_address, count))?,
        WorkloadKind::Batches => runtime.block_on(load::batches(&server.native_address, count))?,
        WorkloadKind::Steady => {
            let (seconds, latencies) = runtime.block_on(load::steady(&server.native_address, count))?;
            measurement.latencies_us = latencies;
            seconds
        }
        WorkloadKind::Worker => run_npm_worker(&server.native_address, count)?,
    };
    measurement.cpu_seconds = server.tree().cpu_seconds() - cpu;
    measurement.peak_kib = server.tree().peak_kib();
    runtime.block_on(load::check_drained(&server.native_address))?;
    Ok(measurement)
}

/// Starts the bunqueue server in a temporary directory.
fn start_bunqueue(name: &'static str) -> io::Result<Server> {
    let installed = install_dir().ok_or_else(|| io::Error::other("bunqueue is not installed"))?;
    let home = tempfile::tempdir()?;
    let port = free_port()?;
    let http = free_port()?;
    let mut command = Command::new(installed.join("node_modules/.bin/bun"));
    command
        .arg(installed.join("node_modules/bunqueue/dist/cli/index.js"))
        .args(["start", "--host", "127.0.0.1"])
        .args(["--tcp-port", &port.to_string(), "--http-port", &http.to_string()])
        .env("RATE_LIMIT_MAX_REQUESTS", "1000000000")
        .current_dir(home.path())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(home.path().join("log"))?);
    if name == ON_DISK {
        command.arg("--data-path").arg(home.path().join("jobs.db"));
    }
    let mut server = Server::started(command.spawn()?, home, name, None);
    server.native_address = format!("127.0.0.1:{port}");
    poll_until(|| std::net::TcpStream::connect(&server.native_address).ok())
        .ok_or_else(|| io::Error::other("bunqueue did not start"))?;
    Ok(server)
}

/// Runs the npm worker and returns the seconds from its first job to its last.
fn run_npm_worker(address: &str, count: u64) -> io::Result<f64> {
    let installed = install_dir().ok_or_else(|| io::Error::other("bunqueue is not installed"))?;
    // Bun resolves imports relative to the script.
    let script = installed.join("bench-worker.ts");
    std::fs::write(&script, include_str!("worker.ts"))?;
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "6789"));
    let output = Command::new(installed.join("node_modules/.bin/bun"))
        .arg(&script)
        .env("BQ_HOST", host)
        .env("BQ_PORT", port)
        .env("JOBS", count.to_string())
        .stderr(Stdio::inherit())
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let seconds = text.lines().last().and_then(|line| line.trim().parse().ok());
    seconds.ok_or_else(|| io::Error::other(format!("unexpected worker output: {text:?}")))
}
