//! Jobs over MessagePack: ours and the original server, on its SQLite file and in memory, in turns with the same load. The load generator is
//! raw packets; one row is the published worker.

mod load;
pub(crate) mod wire;

use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::json;
use tokio::runtime::Runtime;

use crate::fanout::Options;
use crate::report::{Figures, compare, median};
use crate::servers::{Server, free_port, wait};

const REPETITIONS: usize = 3;
const ON_DISK: &str = "bunqueue disk";
const IN_MEMORY: &str = "bunqueue memory";

/// What is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Path {
    /// PUSH, 64 on their way.
    Push,
    /// PUSHB of 100, and PULLB and ACKB of as many beside it.
    Batches,
    /// 500 a second, from PUSH to the answer to ACK.
    Steady,
    /// The published worker with 50 jobs at once.
    Worker,
}

/// Path, its name, jobs, and what is to be reached against the disk and in memory: CPU ratio at most, rate ratio at least.
type Row = (Path, &'static str, u64, Option<(f64, f64)>, Option<(f64, f64)>);

const ROWS: [Row; 4] = [
    (Path::Push, "jobs, PUSH one by one", 20_000, Some((1.0 / 15.0, 10.0)), Some((1.0, 1.0))),
    (Path::Batches, "jobs, PUSHB 100 + PULLB/ACKB", 50_000, Some((1.0 / 15.0, 15.0)), None),
    (Path::Steady, "jobs, 500/s, add to complete", 2500, None, None),
    (Path::Worker, "jobs, npm worker, concurrency 50", 10_000, Some((1.0, 1.0)), Some((1.0, 1.0))),
];

/// CPU of a job in batches, in microseconds, at most.
const BATCH_CPU_US: f64 = 10.0;

/// Where the published client and its runtime are installed.
fn home() -> Option<PathBuf> {
    std::env::var_os("FRAMEGATE_INTEROP")
        .map(PathBuf::from)
        .filter(|home| home.join("node_modules/.bin/bun").exists())
}

/// Runs every row on every server.
pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    let servers: &[&'static str] = match options.peer.as_deref() {
        None => &["framegate"],
        Some("bunqueue") if home().is_some() => &["framegate", ON_DISK, IN_MEMORY],
        Some("bunqueue") => {
            return Err(io::Error::other(
                "FRAMEGATE_INTEROP has no bunqueue: run tests/bench/run jobs --peer bunqueue",
            ));
        }
        Some(other) => return Err(io::Error::other(format!("no jobs at '{other}'"))),
    };
    for row in
        ROWS.iter().filter(|row| options.only.as_ref().is_none_or(|only| row.1.contains(only.as_str())))
    {
        if row.0 == Path::Worker && home().is_none() {
            continue;
        }
        let count = options.count.unwrap_or(if options.quick { row.2 / 10 } else { row.2 });
        let mut runs: Vec<Vec<Figures>> = servers.iter().map(|_| Vec::new()).collect();
        for _ in 0..if options.quick { 1 } else { REPETITIONS } {
            for (server, runs) in servers.iter().zip(&mut runs) {
                runs.push(once(runtime, row, server, count)?);
            }
        }
        let medians: Vec<Figures> = runs.into_iter().filter_map(median).collect();
        medians.iter().for_each(Figures::print);
        let Some((ours, peers)) = medians.split_first() else { continue };
        for peer in peers {
            compare(ours, peer, if peer.server == ON_DISK { row.3 } else { row.4 });
        }
        judge(row.0, ours, peers);
    }
    Ok(())
}

/// Aims that are no ratio of CPU or rate.
fn judge(path: Path, ours: &Figures, peers: &[Figures]) {
    let print = |what: &str, is: f64, aim: f64| {
        let result = if is <= aim { "met" } else { "missed" };
        println!("{}", json!({"path": ours.path, "aim": what, "is": is, "at_most": aim, "result": result}));
        eprintln!("{}: {what} {is:.1} (aim: at most {aim:.1} {result})", ours.path);
    };
    match path {
        Path::Batches => print("cpu_us_per_message", ours.cpu_us(), BATCH_CPU_US),
        Path::Steady => {
            if let Some(memory) = peers.iter().find(|peer| peer.server == IN_MEMORY) {
                print("p50_us", ours.p50_us(), memory.p50_us());
            }
        }
        _ => {}
    }
}

fn once(runtime: &Runtime, row: &Row, name: &'static str, count: u64) -> io::Result<Figures> {
    let server = if name == "framegate" { Server::framegate()? } else { original(name)? };
    let mut figures = Figures { path: row.1.to_owned(), server: name, count, ..Figures::default() };
    let cpu = server.tree().cpu_seconds();
    figures.seconds = match row.0 {
        Path::Push => runtime.block_on(load::push(&server.own, count))?,
        Path::Batches => runtime.block_on(load::batches(&server.own, count))?,
        Path::Steady => {
            let (seconds, latencies) = runtime.block_on(load::steady(&server.own, count))?;
            figures.latencies_us = latencies;
            seconds
        }
        Path::Worker => worker(&server.own, count)?,
    };
    figures.cpu_seconds = server.tree().cpu_seconds() - cpu;
    figures.peak_kib = server.tree().peak_kib();
    runtime.block_on(load::is_empty(&server.own))?;
    Ok(figures)
}

/// The original server in a folder of its own.
fn original(name: &'static str) -> io::Result<Server> {
    let installed = home().ok_or_else(|| io::Error::other("bunqueue is not installed"))?;
    let home = tempfile::tempdir()?;
    let (port, http) = (free_port()?, free_port()?);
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
    server.own = format!("127.0.0.1:{port}");
    wait(|| std::net::TcpStream::connect(&server.own).ok())
        .ok_or_else(|| io::Error::other("bunqueue did not start"))?;
    Ok(server)
}

/// The published worker: how long it took from its first job to its last.
fn worker(address: &str, count: u64) -> io::Result<f64> {
    let installed = home().ok_or_else(|| io::Error::other("bunqueue is not installed"))?;
    // its imports are looked up from where it stands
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
    seconds.ok_or_else(|| io::Error::other(format!("the worker says {text:?}")))
}
