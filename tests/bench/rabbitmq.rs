//! Runs private RabbitMQ nodes on free loopback ports.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use tokio::runtime::Runtime;

use crate::amqp::wire::Connection;
use crate::servers::{Server, free_port, free_ports, poll_until};
use crate::tools::tool_path;

const COOKIE_FILE: &str = ".erlang.cookie";

/// Stops `epmd` on drop. The first node starts it and leaves it running.
#[derive(Debug)]
pub(crate) struct PortMapper(u16);

impl Drop for PortMapper {
    fn drop(&mut self) {
        let port = self.0.to_string();
        if let Ok(mut epmd) = erlang_command("epmd") {
            let _ = epmd.args(["-port", &port, "-kill"]).stdout(Stdio::null()).status();
        }
    }
}

impl Server {
    /// Starts a single RabbitMQ node.
    pub(crate) fn rabbitmq() -> io::Result<Self> {
        start_node(0, free_port()?, None, "")
    }
}

/// A RabbitMQ cluster in which every durable queue is a quorum queue with a member on each node.
pub(crate) struct QuorumCluster {
    /// The nodes that joined the seed. Declared first, because dropping the seed stops `epmd`.
    joined: Vec<Server>,
    seed: Server,
}

impl QuorumCluster {
    pub(crate) fn start(runtime: &Runtime, size: usize) -> io::Result<Self> {
        let mapper_port = free_port()?;
        let mut config =
            "default_queue_type = quorum\ncluster_formation.peer_discovery_backend = classic_config\n"
                .to_owned();
        let mut start = |index, seed: Option<&Server>| {
            config += &format!("cluster_formation.classic_config.nodes.{index} = {}\n", node_name(index));
            start_node(index, mapper_port, seed, &config)
        };
        let seed = start(0, None)?;
        let joined = (1..size).map(|index| start(index, Some(&seed))).collect::<io::Result<_>>()?;
        let cluster = Self { joined, seed };
        cluster.check_replication(runtime, mapper_port)?;
        Ok(cluster)
    }

    pub(crate) fn nodes(&self) -> Vec<&Server> {
        std::iter::once(&self.seed).chain(&self.joined).collect()
    }

    /// Checks that a new queue has a member on every node. A node that fails to join runs on its own, which
    /// would invalidate the comparison.
    fn check_replication(&self, runtime: &Runtime, mapper_port: u16) -> io::Result<()> {
        runtime.block_on(async {
            Connection::open(&self.seed.amqp).await?.declare("probe", true, false).await
        })?;
        let output = script("rabbitmqctl", 0, mapper_port, self.seed.home())?
            .args(["list_queues", "type", "members", "--formatter", "json"])
            .output()?;
        let queues: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let members = queues[0]["members"].as_array().map_or(0, Vec::len);
        if queues[0]["type"] == "quorum" && members == self.nodes().len() {
            return Ok(());
        }
        Err(io::Error::other(format!("expected a quorum queue on every node, got {output:?}")))
    }
}

fn node_name(index: usize) -> String {
    format!("bench{index}@localhost")
}

/// Returns the directory `RABBITMQ_SCRIPTS`, or else that of the pinned conda-forge package.
fn scripts_dir() -> io::Result<PathBuf> {
    match std::env::var_os("RABBITMQ_SCRIPTS") {
        Some(dir) => std::path::absolute(dir),
        None => tool_path("rabbitmq", "environment/lib/rabbitmq/sbin"),
    }
}

/// Prepares a command that finds the Erlang runtime of the scripts' conda environment first.
fn erlang_command(program: impl AsRef<OsStr>) -> io::Result<Command> {
    let mut path = scripts_dir()?.join("../../../bin:").into_os_string();
    path.push(std::env::var_os("PATH").unwrap_or_default());
    let mut command = Command::new(program);
    command.env("PATH", path);
    Ok(command)
}

/// Prepares one of RabbitMQ's scripts.
fn script(name: &str, index: usize, mapper_port: u16, home: &Path) -> io::Result<Command> {
    let path = scripts_dir()?.join(name);
    if !path.exists() {
        return Err(io::Error::other(format!("{} not found: check RABBITMQ_SCRIPTS", path.display())));
    }
    let loopback = "-kernel inet_dist_use_interface {127,0,0,1}";
    let mut command = erlang_command(path)?;
    command
        .env("HOME", home)
        .env("RABBITMQ_NODENAME", node_name(index))
        .env("ERL_EPMD_ADDRESS", "127.0.0.1")
        .env("ERL_EPMD_PORT", mapper_port.to_string())
        .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", loopback)
        .env("RABBITMQ_CTL_ERL_ARGS", loopback);
    Ok(command)
}

fn start_node(index: usize, mapper_port: u16, seed: Option<&Server>, config: &str) -> io::Result<Server> {
    let home = tempfile::tempdir()?;
    let dir = home.path();
    let ports = free_ports(2)?;
    let amqp = format!("127.0.0.1:{}", ports[0]);
    let config = format!(
        "listeners.tcp.1 = {amqp}\nloopback_users = none\nvm_memory_high_watermark.relative = 0.6\n{config}"
    );
    fs::write(dir.join("rabbitmq.conf"), config)?;
    fs::write(dir.join("enabled_plugins"), "[].")?;
    if let Some(seed) = seed {
        fs::copy(seed.home().join(COOKIE_FILE), dir.join(COOKIE_FILE))?;
    }
    let out = dir.join("out");
    let log = fs::File::create(&out)?;
    let child = script("rabbitmq-server", index, mapper_port, dir)?
        .env("RABBITMQ_CONFIG_FILE", dir.join("rabbitmq.conf"))
        .env("RABBITMQ_MNESIA_BASE", dir.join("mnesia"))
        .env("RABBITMQ_LOG_BASE", dir.join("log"))
        .env("RABBITMQ_LOGS", dir.join("log/node"))
        .env("RABBITMQ_ENABLED_PLUGINS_FILE", dir.join("enabled_plugins"))
        .env("RABBITMQ_DIST_PORT", ports[1].to_string())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    let mut server =
        Server::started(child, home, "rabbitmq", seed.is_none().then(|| PortMapper(mapper_port)));
    let output = || fs::read_to_string(&out).unwrap_or_default();
    poll_until(|| output().contains("completed with").then_some(()))
        .ok_or_else(|| io::Error::other(format!("RabbitMQ did not start: {}", output())))?;
    server.amqp = amqp;
    Ok(server)
}
