//! The configuration sections and their defaults.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use data_encoding::HEXLOWER;
use framegate_adaptor_api::session::UNFINISHED_BYTES_MAX;
use framegate_broker::routes::RouteSpec;
use framegate_broker::{Limits, Name};
use serde::{Deserialize, Serialize};

use super::backend::Backend;
use super::cluster::ClusterSection;
use super::engines::EngineSection;
use super::identities::AuthSection;
use super::identities::SecretText;
use super::jetstream::JetStreamSection;
use super::listener::ListenerSection;
use super::secrets::masked;
use super::traces::TracingSection;
use crate::files::{OpenFileLimit, subscriber_share};

pub(crate) const SHARDS_MAX: u16 = 64;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Config {
    /// Set by `--listen-only`: a listener without an address is off, instead of on its default port.
    #[serde(skip)]
    pub(crate) omits_default_listeners: bool,
    /// The journal's directory.
    pub(crate) data_dir: PathBuf,
    /// The number of shards, each with its own log and thread.
    pub(crate) shards: u16,
    pub(crate) vhosts: Vec<String>,
    /// The shard of each vhost. Unlisted vhosts are on shard 0.
    pub(crate) placement: BTreeMap<String, u16>,
    pub(crate) storage: StorageSection,
    pub(crate) cluster: ClusterSection,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) engines: BTreeMap<String, EngineSection>,
    pub(crate) conversion: ConversionSection,
    pub(crate) definitions: DefinitionsSection,
    pub(crate) metrics: MetricsSection,
    pub(crate) tracing: TracingSection,
    pub(crate) limits: LimitsSection,
    pub(crate) presence: PresenceSection,
    pub(crate) http: HttpSection,
    pub(crate) log: LogSection,
    pub(crate) shutdown: ShutdownSection,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) routes: Vec<RouteSpec>,
    pub(crate) auth: AuthSection,
    pub(crate) listeners: BTreeMap<String, ListenerSection>,
    /// `[protocols.NAME]`, checked by the protocol of that name.
    pub(crate) protocols: BTreeMap<String, serde_json::Value>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            omits_default_listeners: false,
            data_dir: PathBuf::from("./framegate-data"),
            shards: 1,
            vhosts: vec!["/".to_owned()],
            placement: BTreeMap::new(),
            storage: StorageSection::default(),
            cluster: ClusterSection::default(),
            engines: BTreeMap::new(),
            conversion: ConversionSection::default(),
            definitions: DefinitionsSection::default(),
            metrics: MetricsSection::default(),
            tracing: TracingSection::default(),
            limits: LimitsSection::default(),
            presence: PresenceSection::default(),
            http: HttpSection::default(),
            log: LogSection::default(),
            shutdown: ShutdownSection::default(),
            routes: Vec::new(),
            auth: AuthSection::default(),
            listeners: BTreeMap::new(),
            protocols: BTreeMap::new(),
        }
    }
}

/// Removes the members that are null, which TOML cannot express.
fn remove_unset_keys(value: &mut serde_json::Value) {
    if let Some(members) = value.as_object_mut() {
        members.retain(|_, member| !member.is_null());
        members.values_mut().for_each(remove_unset_keys);
    } else if let Some(items) = value.as_array_mut() {
        items.iter_mut().for_each(remove_unset_keys);
    }
}

impl Config {
    /// Formats the configuration as TOML with secrets masked. Fails for a number above `i64::MAX`.
    pub(crate) fn to_toml(&self) -> Result<String, toml::ser::Error> {
        let protocols = self.protocols.iter().map(|(name, section)| (name.clone(), masked(name, section)));
        // toml's serializer would be compiled several times for each section, and serde_json's is needed anyway.
        let value = serde_json::to_value(Self { protocols: protocols.collect(), ..self.clone() });
        let mut value = value.map_err(<toml::ser::Error as serde::ser::Error>::custom)?;
        remove_unset_keys(&mut value);
        toml::to_string(&value)
    }

    pub(crate) fn shard_of(&self, vhost: &str) -> u16 {
        self.placement.get(vhost).copied().unwrap_or(0)
    }

    pub(crate) fn vhosts_of(&self, shard: u16) -> Vec<Name> {
        let placed = self.vhosts.iter().filter(|vhost| self.shard_of(vhost) == shard);
        placed.filter_map(|vhost| Name::declared(vhost).ok()).collect()
    }

    /// Returns a digest of `shards` and `[placement]`, on which all nodes must agree.
    pub(crate) fn placement_digest(&self) -> String {
        let placed: Vec<_> = self.placement.iter().filter(|(_, shard)| **shard != 0).collect();
        let text = serde_json::json!([self.shards, placed]).to_string();
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, text.as_bytes());
        HEXLOWER.encode(digest.as_ref())
    }

    /// Estimates how many streams a listener can hold, before the listeners are bound.
    pub(crate) fn subscribers_max(&self) -> usize {
        let files = OpenFileLimit::current();
        let forwards = self.storage.backend == Backend::JetStream;
        let inbound = files.divide_quietly(self.limits.connections_max, 0, self.shards, forwards).inbound;
        subscriber_share(inbound).min(self.http.streams_max.unwrap_or(usize::MAX))
    }

    /// Returns the limits of one shard. Memory is divided evenly, because one node may own every shard.
    pub(crate) fn shard_limits(&self) -> Limits {
        let mut limits = Limits {
            leave_delay_ms: self.presence.leave_delay_ms,
            unread_bytes_max: self.limits.unfinished_bytes_max / usize::from(self.shards),
            ..self.limits.broker()
        };
        for bytes in [
            &mut limits.admission_bytes_max,
            &mut limits.cache_bytes_max,
            &mut limits.read_ahead_bytes_max,
            &mut limits.index_bytes_max,
            &mut limits.log_queue_bytes_max,
        ] {
            *bytes = bytes.div_ceil(self.shards.into());
        }
        limits
    }

    pub(super) fn cluster_listener(&self) -> Option<(&ListenerSection, SocketAddr)> {
        let listener = self.listeners.get("cluster")?;
        Some((listener, listener.addr.as_ref()?.parse().ok()?))
    }
}

/// `[conversion]`: how payloads are represented when they cross protocols.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ConversionSection {
    /// Delivers MessagePack and untyped payloads to other protocols as JSON where possible.
    pub(crate) prefer_json: bool,
}

impl Default for ConversionSection {
    fn default() -> Self {
        Self { prefer_json: true }
    }
}

/// `[definitions]`: the users, vhosts and topology that are imported at startup.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct DefinitionsSection {
    /// A file in RabbitMQ's format, or a directory of such files.
    pub(crate) path: Option<PathBuf>,
    /// Skips the import if the last one had the same files.
    pub(crate) skip_if_unchanged: bool,
}

/// `[metrics]`: what `/metrics` reports.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct MetricsSection {
    /// Adds the names and paths of RabbitMQ's Prometheus plugin.
    pub(crate) rabbitmq_names: bool,
}

/// `[storage]`: which backend, and how it syncs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct StorageSection {
    pub(crate) backend: Backend,
    pub(crate) sync: SyncMode,
    /// Time between syncs with `sync = "interval"`.
    pub(crate) interval_ms: u64,
    pub(crate) segment_bytes: u64,
    /// The default codec of the records in topic engines.
    pub(crate) wire_codec: String,
    pub(crate) jetstream: JetStreamSection,
    /// The settings of a backend that a plugin registers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) options: BTreeMap<String, SecretText>,
}

impl Default for StorageSection {
    fn default() -> Self {
        Self {
            backend: Backend::Journal,
            sync: SyncMode::Group,
            interval_ms: 100,
            segment_bytes: 64 * 1024 * 1024,
            wire_codec: "frame".to_owned(),
            jetstream: JetStreamSection::default(),
            options: BTreeMap::new(),
        }
    }
}

/// When the journal calls `fsync`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SyncMode {
    /// Before confirming. All pending blocks share one sync.
    Group,
    /// Every `interval_ms`. A power failure loses the messages confirmed since the last sync.
    Interval,
}

macro_rules! limits_section {
    ($($(#[$doc:meta])* $name:ident: $type:ty),* $(,)?) => {
        /// `[limits]`: the broker's limits and pacing, plus the budget for partially received messages.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub(crate) struct LimitsSection {
            /// Connections across all protocols. The default follows the open-file limit.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub(crate) connections_max: Option<usize>,
            /// Pending long polls. The default follows the open-file limit.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub(crate) waiters_max: Option<usize>,
            /// The memory from which the default budgets follow. The default is the cgroup's or the machine's.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub(crate) memory_bytes: Option<u64>,
            $($(#[$doc])* pub(crate) $name: $type,)*
            /// Bytes of partially received messages, across all connections.
            pub(crate) unfinished_bytes_max: usize,
            /// The backlog that pacing allows, as the time that consumers need for it; 0 disables pacing.
            pub(crate) pacing_latency_ms: u64,
        }

        impl Default for LimitsSection {
            fn default() -> Self {
                let broker = Limits::default();
                Self {
                    connections_max: None,
                    waiters_max: None,
                    memory_bytes: None,
                    $($name: broker.$name,)*
                    unfinished_bytes_max: UNFINISHED_BYTES_MAX,
                    pacing_latency_ms: broker.pacing_latency_ms,
                }
            }
        }

        impl LimitsSection {
            pub(crate) fn broker(&self) -> Limits {
                let clients = OpenFileLimit::current().clients_default();
                Limits {
                    connections_max: self.connections_max.unwrap_or(clients),
                    waiters_max: self.waiters_max.unwrap_or(clients),
                    pacing_latency_ms: self.pacing_latency_ms,
                    $($name: self.$name,)*
                    ..Limits::default()
                }
            }

            /// Every limit with its value, for range checks.
            pub(crate) fn values(&self) -> Vec<(&'static str, u64)> {
                let limits = self.broker();
                vec![("connections_max", limits.connections_max as u64),
                     ("waiters_max", limits.waiters_max as u64),
                     $((stringify!($name), self.$name as u64),)*
                     ("unfinished_bytes_max", self.unfinished_bytes_max as u64)]
            }
        }
    };
}

limits_section! {
    consumers_per_connection_max: usize,
    /// Queues per vhost.
    queues_max: usize,
    /// Topics per vhost.
    topics_max: usize,
    /// Bindings per vhost.
    bindings_max: usize,
    /// Pending queries per connection.
    queries_per_connection_max: usize,
    /// Bytes accepted but not yet durable.
    admission_bytes_max: usize,
    /// Bytes of bodies kept in memory.
    cache_bytes_max: usize,
    /// Bytes of bodies read ahead.
    read_ahead_bytes_max: usize,
    /// Delivery bytes in flight to one connection.
    window_bytes: usize,
    /// Default retention of a topic by age.
    topic_age_ms_max: u64,
    /// Default retention of a topic by size.
    topic_bytes_max: u64,
    /// How long an idle topic is kept.
    topic_idle_ms: u64,
    /// Largest message in frame bytes.
    message_bytes_max: usize,
    /// Bytes of log after which a snapshot is written.
    snapshot_log_bytes: u64,
    /// The maximum delay between a change and the next snapshot; 0 disables timed snapshots.
    snapshot_every_ms: u64,
    /// How long a graceful shutdown waits for space on a full disk.
    stop_full_ms: u64,
    /// Free disk space below which publishers are blocked; 0 disables the check.
    disk_free_min_bytes: u64,
    /// Index memory above which publishers are blocked.
    index_bytes_max: usize,
    /// Unwritten log bytes above which publishers are blocked.
    log_queue_bytes_max: usize,
    /// The interval between checks of disk space and index memory.
    #[serde(rename = "look_every_ms", alias = "check_interval_ms")]
    check_interval_ms: u64,
    /// Bytes of events that the subscribers of one shard have yet to read. It follows the memory, and has no key.
    #[serde(skip)]
    ring_bytes_max: usize,
    /// Bytes of the results of removed jobs on one shard. It follows the memory, and has no key.
    #[serde(skip)]
    removed_result_bytes_max: usize,
}

/// `[http]`: policy of every HTTP listener.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct HttpSection {
    /// The time from the request head to the response head. It does not limit streams.
    pub(crate) request_timeout_ms: u64,
    /// The time to receive a request head.
    pub(crate) head_timeout_ms: u64,
    /// The time between requests on an HTTP/1 connection.
    pub(crate) idle_timeout_ms: u64,
    pub(crate) body_bytes_max: usize,
    pub(crate) head_bytes_max: usize,
    pub(crate) headers_max: usize,
    /// Concurrent requests per listener; further requests get 503.
    pub(crate) requests_max: usize,
    /// Concurrent event streams and WebSockets per listener; further ones get 503. The default follows the
    /// open-file limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) streams_max: Option<usize>,
    /// Host names, besides loopback, under which browsers may use a server without credentials.
    pub(crate) allowed_hosts: Vec<String>,
    /// Origins, besides loopback, whose pages may use the server.
    pub(crate) allowed_origins: Vec<String>,
    /// The name of a cookie whose value is a token. Empty disables cookie logins.
    pub(crate) login_cookie: String,
    /// Addresses and CIDR blocks whose `X-Forwarded-*` headers are honoured.
    pub(crate) trusted_proxies: Vec<String>,
}

impl Default for HttpSection {
    fn default() -> Self {
        Self {
            request_timeout_ms: 30_000,
            head_timeout_ms: 15_000,
            // Load balancers commonly reuse a connection for 60 s, and must be the side that closes it.
            idle_timeout_ms: 75_000,
            body_bytes_max: 16 * 1024 * 1024,
            head_bytes_max: 64 * 1024,
            headers_max: 256,
            requests_max: 1024,
            streams_max: None,
            allowed_hosts: Vec::new(),
            allowed_origins: Vec::new(),
            login_cookie: String::new(),
            trusted_proxies: Vec::new(),
        }
    }
}

/// `[log]`: logging to standard error.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct LogSection {
    /// The minimum level that is logged.
    pub(crate) level: LogLevel,
    pub(crate) format: LogFormat,
}

impl Default for LogSection {
    fn default() -> Self {
        Self { level: LogLevel::Info, format: LogFormat::Human }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub(crate) enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl LogLevel {
    /// Returns the level as it is spelt in the configuration.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LogFormat {
    Human,
    /// One JSON object per line.
    Json,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct PresenceSection {
    /// How long a user stays present after their last subscription to a topic has ended.
    pub(crate) leave_delay_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ShutdownSection {
    /// How long the server goes on serving, but reports that it is not ready, before it stops.
    pub(crate) drain_ms: u64,
    /// How long connections may take to close gracefully.
    pub(crate) grace_ms: u64,
}

impl Default for ShutdownSection {
    fn default() -> Self {
        Self { drain_ms: 0, grace_ms: 10_000 }
    }
}
