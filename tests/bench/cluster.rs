//! Runs gateways on three NATS JetStream nodes.

use std::fs;
use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::certificate::Certificate;
use crate::pusher;
use crate::servers::{Binary, Server, free_ports, get, is_ok, poll_until};

pub(crate) const NODES: usize = 3;
/// The cluster is idle if it uses less than [`IDLE_CORES_PER_SERVER_MAX`] for this long.
const IDLE_PERIOD: Duration = Duration::from_millis(500);
const IDLE_CORES_PER_SERVER_MAX: f64 = 0.04;

/// A running cluster.
pub(crate) struct Cluster {
    /// The framegate nodes. Declared first, so that they stop while NATS is still available.
    gateways: Vec<Server>,
    nats: Vec<Server>,
    binary: Binary,
    /// The settings of each gateway that differ from the defaults.
    environment: &'static [(&'static str, &'static str)],
    /// Set if the links between the gateways use TLS.
    certificate: Option<Certificate>,
}

impl Cluster {
    pub(crate) fn start(binary: Binary, gateways: usize) -> io::Result<Self> {
        Self::start_with(binary, gateways, &[], None)
    }

    /// Starts a cluster with a Pusher app and TLS links. The edges follow the other gateways.
    pub(crate) fn for_pusher(binary: Binary, gateways: usize, edges: usize) -> io::Result<Self> {
        let mut cluster =
            Self::start_with(binary, gateways, pusher::ENVIRONMENT, Some(Certificate::create()?))?;
        for _ in 0..edges {
            cluster.add_edge()?;
        }
        Ok(cluster)
    }

    fn start_with(
        binary: Binary,
        gateways: usize,
        environment: &'static [(&'static str, &'static str)],
        certificate: Option<Certificate>,
    ) -> io::Result<Self> {
        let mut cluster =
            Self { gateways: Vec::new(), nats: start_nats()?, binary, environment, certificate };
        for index in 0..gateways {
            cluster.gateways.push(cluster.start_gateway(index, false)?);
        }
        cluster.wait_until_idle()?;
        Ok(cluster)
    }

    /// Starts an edge, which becomes the last gateway.
    pub(crate) fn add_edge(&mut self) -> io::Result<()> {
        self.gateways.push(self.start_gateway(self.gateways.len(), true)?);
        self.wait_until_idle()
    }

    pub(crate) fn gateways(&self) -> &[Server] {
        &self.gateways
    }

    /// Returns the gateways and the NATS nodes.
    pub(crate) fn servers(&self) -> Vec<&Server> {
        self.gateways.iter().chain(&self.nats).collect()
    }

    /// Returns the index of the gateway that owns the shard.
    pub(crate) fn owner(&self) -> io::Result<usize> {
        poll_until(|| (0..self.gateways.len()).find(|index| self.owner_seen_by(*index) == Some(*index)))
            .ok_or_else(|| io::Error::other("the shard has no owner"))
    }

    /// Returns the owner that a gateway reports in `/clusterz`.
    pub(crate) fn owner_seen_by(&self, index: usize) -> Option<usize> {
        let response = get(&self.gateways[index].http, "/clusterz").ok()?;
        let status: Value = serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()?;
        status["shards"][0]["owner"].as_str()?.strip_prefix('g')?.parse().ok()
    }

    /// Returns the bytes that a gateway has sent on its open connections, except those to NATS and to its own clients.
    pub(crate) fn link_bytes_sent(&self, gateway: &Server) -> io::Result<u64> {
        let output = Command::new("ss").arg("-tinpOH").output();
        let output = output.map_err(|error| io::Error::other(format!("ss: {error}; install iproute2")))?;
        let sockets = String::from_utf8_lossy(&output.stdout);
        let process = format!("pid={},", gateway.tree().0);
        let is_other = |word: &str| {
            word == gateway.http
                || word == gateway.pusher
                || self.nats.iter().any(|node| word == node.native_address)
        };
        let links =
            sockets.lines().filter(|line| line.contains(&process) && !line.split_whitespace().any(is_other));
        let words = links.flat_map(str::split_whitespace);
        Ok(words.filter_map(|word| word.strip_prefix("bytes_sent:")?.parse::<u64>().ok()).sum())
    }

    /// Replaces a stopped gateway, and waits until the new one has caught up with the log.
    pub(crate) fn replace(&mut self, index: usize) -> io::Result<()> {
        self.gateways[index] = self.start_gateway(index, false)?;
        self.wait_until_idle()
    }

    /// Waits until all gateways are ready, and the cluster has finished its work.
    pub(crate) fn wait_until_idle(&self) -> io::Result<()> {
        let sample = || {
            let cpu_seconds: f64 = self.servers().iter().map(|server| server.tree().cpu_seconds()).sum();
            (Instant::now(), cpu_seconds)
        };
        let cores_max = IDLE_CORES_PER_SERVER_MAX * self.servers().len() as f64;
        let mut previous = sample();
        poll_until(|| {
            let elapsed = previous.0.elapsed();
            if elapsed < IDLE_PERIOD {
                return None;
            }
            let (_, cpu_before) = std::mem::replace(&mut previous, sample());
            let is_idle = previous.1 - cpu_before < cores_max * elapsed.as_secs_f64();
            (is_idle && self.gateways.iter().all(|gateway| is_ok(&gateway.http, "/readyz"))).then_some(())
        })
        .ok_or_else(|| io::Error::other("the cluster did not become ready and idle"))
    }

    fn start_gateway(&self, index: usize, is_edge: bool) -> io::Result<Server> {
        let urls: Vec<_> = self.nats.iter().map(|node| format!("nats://{}", node.native_address)).collect();
        let servers = json!(urls).to_string();
        let node = format!("g{index}");
        let mut environment = vec![
            ("FRAMEGATE_CLUSTER__EDGE", if is_edge { "true" } else { "false" }),
            ("FRAMEGATE_STORAGE__BACKEND", "jetstream"),
            ("FRAMEGATE_STORAGE__JETSTREAM__SERVERS", &servers),
            ("FRAMEGATE_CLUSTER__NODE", &node),
            ("FRAMEGATE_CLUSTER__SECRET", "the secret of the cluster benchmark"),
            ("FRAMEGATE_LISTENERS__CLUSTER__ADDR", "127.0.0.1:0"),
        ];
        environment.extend(self.environment);
        if let Some(certificate) = &self.certificate {
            environment.push(("FRAMEGATE_LISTENERS__CLUSTER__TLS__CERTIFICATE_FILE", &certificate.file));
            environment.push(("FRAMEGATE_LISTENERS__CLUSTER__TLS__KEY_FILE", &certificate.key_file));
        }
        self.binary.start(&environment)
    }
}

/// Starts NATS nodes that sync every write, as the members of a quorum queue do.
fn start_nats() -> io::Result<Vec<Server>> {
    let binary = std::env::var("NATS_SERVER").unwrap_or_else(|_| "nats-server".to_owned());
    let ports = free_ports(3 * NODES)?;
    let (ports, _) = ports.as_chunks::<3>();
    let routes: Vec<_> = ports.iter().map(|[_, route, _]| format!("nats://127.0.0.1:{route}")).collect();
    let mut nodes = Vec::new();
    for (index, [client, route, monitor]) in ports.iter().enumerate() {
        let home = tempfile::tempdir()?;
        let address = format!("127.0.0.1:{client}");
        let http = format!("127.0.0.1:{monitor}");
        let config = json!({
            "server_name": format!("n{index}"), "listen": address, "http": http,
            "jetstream": {"store_dir": home.path(), "sync_interval": "always"},
            "cluster": {"name": "bench", "listen": format!("127.0.0.1:{route}"), "routes": routes},
        });
        let path = home.path().join("nats.conf");
        fs::write(&path, format!("{config:#}"))?;
        let child = Command::new(&binary)
            .arg("-c")
            .arg(path)
            .stderr(fs::File::create(home.path().join("log"))?)
            .spawn()
            .map_err(|error| io::Error::other(format!("{binary}: {error}; set NATS_SERVER")))?;
        let mut node = Server::started(child, home, "nats", None);
        node.native_address = address;
        node.http = http;
        nodes.push(node);
    }
    poll_until(|| nodes.iter().all(|node| is_ok(&node.http, "/healthz")).then_some(()))
        .ok_or_else(|| io::Error::other("the NATS cluster did not start"))?;
    Ok(nodes)
}
