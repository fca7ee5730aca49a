//! The `[cluster]` section, and its relation to the cluster listener.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::error::ConfigError;
use super::identities::SecretText;
use super::jetstream::is_host_and_port;
use super::layers::Origins;
use super::listener::ListenerSection;
use super::secrets::{check_secret_source, read_secret};

const NODE_BYTES_MAX: usize = 255;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ClusterSection {
    /// The name of this node. Defaults to the host name.
    pub(crate) node: Option<String>,
    /// How long an owner may be silent before a standby takes its shard.
    pub(crate) lease_ms: u64,
    /// Authenticates the links between nodes.
    #[serde(skip_serializing_if = "SecretText::is_empty")]
    pub(crate) secret: SecretText,
    pub(crate) secret_file: Option<PathBuf>,
    /// The `HOST:PORT` at which other nodes reach the cluster listener. Defaults to its bound address.
    pub(crate) advertise: Option<String>,
    /// Lets this node join and take over although it would remove data that the owner keeps.
    pub(crate) allow_lower_retention: bool,
    /// Makes this node an edge gateway, which serves clients but follows no log and never owns a shard.
    pub(crate) edge: bool,
    /// How long a node must have been ready before it takes shards from more loaded ones. 0 turns that off.
    pub(crate) spread_after_ms: u64,
}

impl Default for ClusterSection {
    fn default() -> Self {
        Self {
            node: None,
            lease_ms: 2000,
            secret: SecretText::default(),
            secret_file: None,
            advertise: None,
            allow_lower_retention: false,
            edge: false,
            spread_after_ms: 30_000,
        }
    }
}

impl ClusterSection {
    pub(crate) fn node_name(&self) -> String {
        self.node.clone().unwrap_or_else(host_name)
    }

    /// Returns `secret` or the content of `secret_file`, if either is set.
    pub(crate) fn read_secret(&self, origins: &Origins) -> Result<Option<String>, ConfigError> {
        let secret =
            read_secret(&self.secret.0, self.secret_file.as_deref(), "cluster.secret_file", origins)?;
        Ok(Some(secret).filter(|secret| !secret.is_empty()))
    }

    /// Validates the section against `listener`, the cluster listener and its address, unless it is off.
    pub(super) fn validate(
        &self,
        listener: Option<(&ListenerSection, SocketAddr)>,
        origins: &Origins,
    ) -> Result<(), ConfigError> {
        if let Some(node) = &self.node
            && !((1..=NODE_BYTES_MAX).contains(&node.len()) && node.bytes().all(|b| b.is_ascii_graphic()))
        {
            let detail = format!("must be 1 to {NODE_BYTES_MAX} printable ASCII characters without spaces");
            return Err(origins.error("cluster.node", format!("{node:?}"), detail));
        }
        if let Some(address) = self.advertise.as_ref().filter(|address| !is_host_and_port(address)) {
            return Err(origins.error("cluster.advertise", format!("{address:?}"), "must be HOST:PORT"));
        }
        if listener.is_some() || self.secret_file.is_some() {
            check_secret_source(
                origins,
                "cluster",
                "secret",
                self.secret.is_empty(),
                self.secret_file.is_some(),
            )?;
        }
        let Some((listener, addr)) = listener else { return Ok(()) };
        if !addr.ip().to_canonical().is_loopback() && listener.tls.is_none() {
            let detail = format!("{addr} is not a loopback address, so the cluster listener requires TLS");
            return Err(origins.error("listeners.cluster.tls", "(unset)", detail));
        }
        // No node connects to an edge.
        if addr.ip().is_unspecified() && self.advertise.is_none() && !self.edge {
            let detail = format!("is required because other nodes cannot connect to {addr}");
            return Err(origins.error("cluster.advertise", "(unset)", detail));
        }
        Ok(())
    }
}

fn host_name() -> String {
    // A container image may lack `uname`, and macOS has no `/proc`.
    let name = std::fs::read("/proc/sys/kernel/hostname")
        .or_else(|_| std::process::Command::new("uname").arg("-n").output().map(|output| output.stdout));
    name.map_or_else(|_| "localhost".to_owned(), |name| String::from_utf8_lossy(&name).trim().to_owned())
}
