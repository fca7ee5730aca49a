//! A node: the process-wide state, and the shards that the process currently owns.

mod endpoints;
mod exclusive;
pub(crate) mod fan_out;
mod freshness;
pub(crate) mod hooks;
pub(crate) mod identity;
mod pipe_waker;
mod readiness;
pub(crate) mod relays;
mod shard;
mod stalls;
mod table;
mod upstream;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::internal::{LastEventsDeadline, Reloads};
use framegate_adaptor_api::session::UnfinishedBudget;
use framegate_adaptor_api::state::Views;
use framegate_adaptor_api::{HttpContext, ServerState};
use framegate_broker::{Broker, Hooks, Name};
use tokio::sync::watch;
use tokio::time::timeout;

pub(crate) use self::exclusive::ExclusiveShards;
pub(crate) use self::freshness::{DIRECTORY_AGE_MAX, IdentityPolls};
pub(crate) use self::readiness::{Outage, Readiness, ReadinessTracker, watch_readiness};
pub(crate) use self::shard::{LocalShard, Service};
pub(crate) use self::stalls::{Stalls, watch_stalls};
pub(crate) use self::table::{LinkStatus, Location, RemoteShard, ShardTable};
pub(crate) use self::upstream::{Upstream, connect};
use crate::auth::Logins;
use crate::cluster::{Reachability, Spreading};
use crate::config::Config;
use crate::engines::PreparedEngine;
use crate::exit::FatalError;
use crate::http::Policy;
use crate::link::Links;
use crate::listeners::{ListenerPlan, ListenerStats, Tls};
use crate::mirror::Mirrors;
use crate::otlp::SpanExporter;

/// What all listeners and shards of a process share.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) config: Config,
    pub(crate) started: Instant,
    pub(crate) listeners: Vec<Arc<Listener>>,
    /// The TLS acceptors, by listener name.
    pub(crate) tls: BTreeMap<&'static str, Tls>,
    /// The name and address of every bound socket.
    pub(crate) addresses: Vec<(String, String)>,
    pub(crate) users: Arc<Logins>,
    /// The reads of shard 0 that keep `users` current.
    pub(crate) poll_identity: Arc<IdentityPolls>,
    /// Limits the log lines about failed logins, on all listeners together.
    pub(crate) login_log: Arc<LogLimit>,
    pub(crate) policy: Policy,
    /// The configuration section of each protocol.
    pub(crate) settings: BTreeMap<String, Arc<serde_json::Value>>,
    /// The settings of protocols that have been reloaded since the start.
    pub(crate) reloads: Reloads,
    /// The adaptors of sessions that have no shard yet. Each shard collects its own adaptors and state.
    pub(crate) adaptors: Adaptors,
    /// The state of those sessions, and of the node itself.
    pub(crate) state: ServerState,
    /// The hooks of the shards that this node owns.
    pub(crate) hooks: Hooks,
    pub(crate) engines: Vec<PreparedEngine>,
    /// Limits the bytes of partially received messages, across all connections.
    pub(crate) budget: UnfinishedBudget,
    /// Connections that all shards together may open to webhook receivers and agents.
    pub(crate) outbound_max: usize,
    pub(crate) shards: ShardTable,
    pub(crate) stalls: Arc<Stalls>,
    pub(crate) readiness: ReadinessTracker,
    pub(crate) spreading: Spreading,
    pub(crate) reachability: Reachability,
    /// The stand-ins for the shards of other nodes, which serve this node's subscribers.
    pub(crate) mirrors: Mirrors,
    /// The connections to and from other nodes. `None` without a cluster listener.
    pub(crate) links: Option<Links>,
    /// `None` if tracing is off.
    pub(crate) span_exporter: Option<Arc<SpanExporter>>,
    /// Becomes `true` when the definitions of the configuration, if any, have been imported.
    pub(crate) imported: watch::Receiver<bool>,
    /// Becomes `true` when shutdown begins.
    pub(crate) stopping: watch::Receiver<bool>,
    /// Becomes `true` when all connections have closed or the grace period is over.
    pub(crate) abort: watch::Receiver<bool>,
}

/// The settings and counters of a bound listener.
pub(crate) struct Listener {
    pub(crate) plan: ListenerPlan,
    pub(crate) stats: Arc<ListenerStats>,
}

impl Node {
    /// Returns the context of a shard or mirror. Each listener then sets its own vhost.
    pub(crate) fn http_context(
        &self,
        broker: &Broker,
        adaptors: Adaptors,
        state: &ServerState,
        stopping: watch::Receiver<bool>,
    ) -> HttpContext {
        state.get_or_init(|| endpoints::list(self));
        state.get_or_init(|| self.reloads.clone());
        let last_events = self.last_events_deadline();
        state.get_or_init(|| last_events);
        HttpContext {
            broker: broker.clone(),
            authenticator: self.users.clone(),
            adaptors,
            state: state.clone(),
            budget: self.budget.clone(),
            vhost: Name::from_static("/"),
            anonymous: self.allows_anonymous(),
            settings: Arc::default(),
            message_bytes_max: self.config.limits.message_bytes_max,
            stopping,
            listener: Arc::default(),
            listeners: Arc::new(OnceLock::from(self.addresses.clone())),
            views: Views::default(),
        }
    }

    /// Returns the deadline that the subscribers of all shards and mirrors share.
    pub(crate) fn last_events_deadline(&self) -> LastEventsDeadline {
        Arc::unwrap_or_clone(self.state.get())
    }

    /// Returns a listener's settings without the keys that only the server knows.
    pub(crate) fn session_settings(&self, protocol: &str, listener: &str) -> Arc<serde_json::Value> {
        let section = self.settings(protocol, listener);
        let plugin = framegate_adaptor_api::Protocol::find(protocol);
        plugin.map(|plugin| plugin.session_settings(&section)).unwrap_or(section)
    }

    /// Returns whether clients without credentials are served. This can only change to `false`.
    pub(crate) fn allows_anonymous(&self) -> bool {
        self.config.auth.allow_anonymous || !self.users.has_credentials()
    }

    /// Returns a protocol's configuration section, or the listener's table in it if each has one. It is `Null` if absent.
    pub(crate) fn settings(&self, protocol: &str, listener: &str) -> Arc<serde_json::Value> {
        let section = self.settings.get(protocol).cloned().unwrap_or_default();
        match framegate_adaptor_api::Protocol::find(protocol).and_then(|plugin| plugin.listener_check()) {
            Some(_) => Arc::new(section[listener].clone()),
            None => section,
        }
    }

    /// Returns the signal at which a tunnel to the owner of a shard stops forwarding input.
    pub(crate) fn input_ended(&self, index: u16) -> watch::Receiver<bool> {
        self.shards.input_ended(index).unwrap_or_else(|| self.stopping.clone())
    }

    /// Returns the role that the admin API and `/clusterz` show.
    pub(crate) fn role(&self) -> &'static str {
        match self.shards.local().next() {
            Some(_) => "owner",
            None if self.config.cluster.edge => "edge",
            None => "standby",
        }
    }

    pub(crate) fn lease(&self) -> Duration {
        Duration::from_millis(self.config.cluster.lease_ms)
    }

    /// Returns how long a client waits for its shard to have an owner.
    pub(crate) fn owner_timeout(&self) -> Duration {
        Duration::from_millis(self.config.storage.jetstream.timeout_ms)
    }

    /// Completes when a client should stop waiting for a shard: after [`Self::owner_timeout`], or as soon as this
    /// node is cut off from the shard.
    pub(crate) async fn wait_expired(&self, index: u16) {
        // Boxed, so that the futures of connections stay small.
        let _ = Box::pin(timeout(self.owner_timeout(), self.shards.wait_for_cut_off(index))).await;
    }
}

/// Builds the adaptors of a node or a shard.
pub(crate) fn collect_adaptors(config: &Config, state: &ServerState) -> Result<Adaptors, FatalError> {
    Ok(Adaptors::for_server(state)
        .map_err(FatalError::usage)?
        .with_prefer_json(config.conversion.prefer_json))
}
