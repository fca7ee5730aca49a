//! MQTT beside Mosquitto. The load comes from `clients/paho.go`, which also checks the deliveries.

use std::fs;
use std::io::{self, BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::Deserialize;

use crate::options::Options;
use crate::report::{Measurement, RatioTargets, Runs};
use crate::runner::{alternate, each_workload};
use crate::servers::{Server, free_port, poll_until};
use crate::tools::{json_output, tool_path, with_time_limit};

/// Long enough for 100,000 sessions on a debug build.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(600);

const FRAMEGATE_SETTINGS: [(&str, &str); 1] = [("FRAMEGATE_LISTENERS__MQTT__ADDR", "127.0.0.1:0")];
/// The limits equal framegate's defaults. Without `user`, a Mosquitto that root starts would lose access to
/// its directory.
const MOSQUITTO_SETTINGS: &str = "allow_anonymous true\npersistence true\nmax_queued_messages 10000\n\
    max_inflight_messages 1024\nset_tcp_nodelay true\nconnection_messages false\nuser root\n";

const IDLE_KIB_MAX: f64 = 10.0;
const OFFLINE_SESSIONS: u64 = 100_000;
const OFFLINE_MB_MAX: f64 = 300.0;

const RSS_MB: &str = "rss_mb";
const KIB_EACH: &str = "kib_each";

#[derive(Clone, Copy)]
struct Flow {
    qos: u64,
    publishers: u64,
    subscribers: u64,
    /// Unacknowledged messages per publisher.
    window: u64,
}

#[derive(Clone, Copy)]
enum Workload {
    Flow(Flow, RatioTargets),
    Idle,
    Offline,
}

const QOS_0: Flow = Flow { qos: 0, publishers: 1, subscribers: 1, window: 1 };
const QOS_1: Flow = Flow { qos: 1, ..QOS_0 };
const SAME_CPU: RatioTargets = RatioTargets::NONE.cpu(1.0);
const SAME_RATE: RatioTargets = RatioTargets::NONE.rate(1.0);

const WORKLOADS: [(&str, Workload); 6] = [
    ("qos0 one subscriber", Workload::Flow(QOS_0, SAME_CPU)),
    ("qos0 fan-out", Workload::Flow(Flow { subscribers: 10, ..QOS_0 }, SAME_CPU)),
    ("qos1 windowed", Workload::Flow(Flow { publishers: 4, window: 100, ..QOS_1 }, SAME_RATE)),
    ("qos1 one at a time", Workload::Flow(QOS_1, RatioTargets::NONE)),
    ("idle connections", Workload::Idle),
    ("offline sessions", Workload::Offline),
];

#[derive(Deserialize)]
struct Output {
    count: u64,
    seconds: f64,
    client_cores: f64,
}

pub(crate) fn run(options: &Options) -> io::Result<()> {
    let has_peer = options.has_peer(&["mosquitto"])?;
    let count = |default: u64| options.count.unwrap_or(if options.quick { 1000 } else { default });
    each_workload(
        options,
        &WORKLOADS,
        |(name, _)| *name,
        |&(name, workload)| {
            // Each workload gets new servers, so that it cannot reuse memory that another has freed.
            let builds = options.binaries().map(|binary| binary.start(&FRAMEGATE_SETTINGS));
            let servers = builds.chain(has_peer.then(Server::mosquitto)).collect::<io::Result<Vec<_>>>()?;
            match workload {
                Workload::Flow(flow, targets) => {
                    let measure = |server: &Server| measure_flow(server, flow, options.duration(3));
                    let (ours, peers) = alternate(options, name, &servers, measure)?;
                    peers.iter().for_each(|peer| ours.compare(peer, targets));
                }
                Workload::Idle => {
                    compare_memory(name, &servers, "idle", count(10_000))?.check(KIB_EACH, IDLE_KIB_MAX);
                }
                Workload::Offline => {
                    let sessions = count(OFFLINE_SESSIONS);
                    let ours = compare_memory(name, &servers, "offline", sessions)?;
                    if sessions == OFFLINE_SESSIONS {
                        ours.check(RSS_MB, OFFLINE_MB_MAX);
                    }
                }
            }
            Ok(())
        },
    )
}

fn client(server: &Server, mode: &str, numbers: &[u64]) -> io::Result<Command> {
    let mut command = with_time_limit(&tool_path("paho-go", "client")?, CLIENT_TIMEOUT);
    command.arg(&server.mqtt).arg(mode).args(numbers.iter().map(u64::to_string));
    Ok(command)
}

fn measure_flow(server: &Server, flow: Flow, duration: Duration) -> io::Result<Measurement> {
    let numbers = [duration.as_secs(), flow.qos, flow.publishers, flow.subscribers, flow.window];
    server.tree().reset_peak();
    let cpu = server.tree().cpu_seconds();
    let Output { count, seconds, client_cores } = json_output(&mut client(server, "flow", &numbers)?)?;
    // Work that the server defers belongs to this run, and must not slow the next one.
    server.tree().wait_until_idle();
    Ok(Measurement {
        figures: vec![("client_cores", client_cores)],
        ..server.measurement(count, seconds, cpu)
    })
}

/// Measures each server once, and returns the result of the first.
fn compare_memory(name: &str, servers: &[Server], mode: &str, count: u64) -> io::Result<Runs> {
    let mut ours = None;
    for server in servers {
        let runs = Runs::from(&Measurement { path: name.to_owned(), ..measure_memory(server, mode, count)? });
        runs.print();
        let [total, each] = [RSS_MB, KIB_EACH].map(|key| runs.get(key).unwrap_or(f64::NAN));
        eprintln!("{name:<40} {:<16} {total:>10.1} MB {each:>7.2} KiB each", server.name);
        ours.get_or_insert(runs);
    }
    ours.ok_or_else(|| io::Error::other("no run completed"))
}

/// Reads the server's memory while the client pauses between creating its sessions and testing them.
fn measure_memory(server: &Server, mode: &str, count: u64) -> io::Result<Measurement> {
    let tree = server.tree();
    tree.wait_until_idle();
    let before_kib = tree.rss_kib();
    let cpu = tree.cpu_seconds();
    let mut child = client(server, mode, &[count])?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let line = child.stdout.take().and_then(|stdout| BufReader::new(stdout).lines().next()?.ok());
    tree.wait_until_idle();
    let rss_kib = tree.rss_kib();
    let measurement = server.measurement(count, 0.0, cpu);
    // This closes the client's input, which ends its pause.
    let status = child.wait()?;
    if !status.success() {
        return Err(io::Error::other(format!("the client of {} ended with {status}", server.name)));
    }
    let Output { seconds, .. } = serde_json::from_str(&line.unwrap_or_default())?;
    let figures = vec![
        (RSS_MB, rss_kib as f64 * 1024.0 / 1e6),
        (KIB_EACH, rss_kib.saturating_sub(before_kib) as f64 / count as f64),
    ];
    Ok(Measurement { seconds, figures, ..measurement })
}

impl Server {
    fn mosquitto() -> io::Result<Self> {
        let home = tempfile::tempdir()?;
        let port = free_port()?;
        let dir = home.path().display();
        let config = home.path().join("mosquitto.conf");
        let settings =
            format!("listener {port} 127.0.0.1\npersistence_location {dir}/\n{MOSQUITTO_SETTINGS}");
        fs::write(&config, settings)?;
        let libraries = tool_path("mosquitto", &format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH))?;
        let child = Command::new(tool_path("mosquitto", "usr/sbin/mosquitto")?)
            .env("LD_LIBRARY_PATH", libraries)
            .arg("-c")
            .arg(config)
            .stdout(Stdio::null())
            .stderr(fs::File::create(home.path().join("log"))?)
            .spawn()?;
        let mut server = Self::started(child, home, "mosquitto", None);
        server.mqtt = format!("127.0.0.1:{port}");
        poll_until(|| std::net::TcpStream::connect(&server.mqtt).ok())
            .ok_or_else(|| io::Error::other("mosquitto did not start"))?;
        Ok(server)
    }
}
