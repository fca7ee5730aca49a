//! The `[engines.NAME]` sections: which topics are stored in Kafka or RocketMQ, and how they are read.

use std::time::Duration;

use framegate_adaptor_api::codec::{RAW, WireCodecPlugin};
use framegate_broker::external::{ExternalTopics, patterns_overlap};
use framegate_broker::{BrokerError, Name};
use framegate_engine::{EnginePlugin, EngineSettings};
use serde::{Deserialize, Serialize};

use super::client_options::ClientOptions;
use super::error::ConfigError;
use super::jetstream::is_host_and_port;
use super::layers::Origins;
use super::secrets::MASK;
use super::sections::Config;
use super::validate::LIST_THE_VHOST;

const ENGINES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 64;
const PATTERNS_MAX: usize = 256;
const GROUP_BYTES_MAX: usize = 249;
const DEFAULT_GROUP: &str = "framegate";
/// The kinds that a cargo feature of the same name links.
const OPTIONAL_KINDS: [&str; 2] = ["kafka", "rocketmq"];

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct EngineSection {
    /// The name of the engine plugin, such as `kafka`.
    pub(crate) kind: String,
    /// Bootstrap servers or name servers, as `HOST:PORT`.
    pub(crate) servers: Vec<String>,
    /// Topic patterns.
    pub(crate) topics: Vec<String>,
    pub(crate) vhost: String,
    pub(crate) read: ReadMode,
    /// The consumer group for `read = "shared"`.
    pub(crate) group: Option<String>,
    /// Where reading begins in the topics that exist at the first start.
    pub(crate) from: StartOffset,
    /// Whether publishing creates a missing topic.
    pub(crate) create: bool,
    /// The number of partitions of a created topic.
    pub(crate) partitions: u32,
    /// The replication factor of a created topic; -1 selects the engine's default.
    pub(crate) replicas: i64,
    pub(crate) send_timeout_ms: u64,
    /// The interval between checks for new topics and partitions.
    pub(crate) discover_ms: u64,
    /// The local topic that receives undecodable records.
    pub(crate) poison_topic: String,
    /// The encoding of the engine's records. Defaults to `storage.wire_codec`.
    pub(crate) wire_codec: Option<String>,
    /// What happens to a record with a null value that is not a CloudEvent.
    pub(crate) tombstones: Tombstones,
    pub(crate) client: ClientOptions,
}

impl Default for EngineSection {
    fn default() -> Self {
        Self {
            kind: String::new(),
            servers: Vec::new(),
            topics: Vec::new(),
            vhost: "/".to_owned(),
            read: ReadMode::All,
            group: None,
            from: StartOffset::Earliest,
            create: true,
            partitions: 3,
            replicas: -1,
            send_timeout_ms: 10_000,
            discover_ms: 5000,
            poison_topic: "framegate.poison".to_owned(),
            wire_codec: None,
            tombstones: Tombstones::Skip,
            client: ClientOptions::default(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReadMode {
    /// The shard's owner reads every partition.
    All,
    /// Gateways with the same group divide the partitions.
    Shared,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StartOffset {
    Earliest,
    Latest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Tombstones {
    Skip,
    Deliver,
}

impl EngineSection {
    pub(crate) fn delivers_tombstones(&self) -> bool {
        self.tombstones == Tombstones::Deliver
    }

    /// Returns the consumer group, or `None` if the engine is read without one.
    pub(crate) fn reader_group(&self) -> Option<&str> {
        (self.read == ReadMode::Shared).then(|| self.group.as_deref().unwrap_or(DEFAULT_GROUP))
    }

    pub(crate) fn codec<'a>(&'a self, config: &'a Config) -> &'a str {
        self.wire_codec.as_deref().unwrap_or(&config.storage.wire_codec)
    }

    pub(crate) fn external_topics(&self, name: &str) -> Result<ExternalTopics, BrokerError> {
        let patterns = self.topics.iter().map(|pattern| Name::declared(pattern)).collect::<Result<_, _>>()?;
        ExternalTopics::new(Name::declared(name)?, Name::declared(&self.vhost)?, patterns)
    }

    /// Returns the settings of the client library. This reads the files of its secrets.
    pub(crate) fn client_settings(
        &self,
        name: &str,
        origins: &Origins,
    ) -> Result<EngineSettings, ConfigError> {
        let mut settings = EngineSettings::new(self.servers.clone());
        settings.timeout = Duration::from_millis(self.send_timeout_ms);
        settings.replicas = u16::try_from(self.replicas).ok();
        settings.client = self.client.resolve(&format!("engines.{name}.client"), origins)?;
        Ok(settings)
    }

    /// Returns the plugin that `kind` selects.
    pub(crate) fn plugin(&self, name: &str, origins: &Origins) -> Result<&'static EnginePlugin, ConfigError> {
        let key = format!("engines.{name}.kind");
        let kind = self.kind.as_str();
        EnginePlugin::find(kind).ok_or_else(|| {
            if OPTIONAL_KINDS.contains(&kind) {
                let detail = format!(
                    "this framegate was built without {kind}; build one that has it, in the source directory, \
                     with: cargo build --release --locked -p framegate --features {kind}"
                );
                return origins.error(&key, format!("{kind:?}"), detail);
            }
            let mut kinds: Vec<_> = EnginePlugin::all().map(|plugin| plugin.name).chain(OPTIONAL_KINDS).collect();
            kinds.sort();
            kinds.dedup();
            let value = if kind.is_empty() { "(unset)".to_owned() } else { format!("{kind:?}") };
            origins.error(&key, value, format!("must be {}", alternatives(&kinds)))
        })
    }
}

/// Validates `storage.wire_codec` and every engine, without any I/O.
pub(super) fn validate(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    check_codec("storage.wire_codec", &config.storage.wire_codec, false, origins)?;
    if config.engines.len() > ENGINES_MAX {
        return Err(origins.error("engines", "{..}", format!("must have at most {ENGINES_MAX} engines")));
    }
    for (name, section) in &config.engines {
        let validator = Validator { config, origins, name, section };
        validator.check_name()?;
        validator.check_reading(section.plugin(name, origins)?)?;
        validator.check_servers()?;
        validator.check_topics()?;
        validator.check_ranges()?;
        if let Some(codec) = &section.wire_codec {
            check_codec(&format!("engines.{name}.wire_codec"), codec, true, origins)?;
        }
        section.client.validate(&format!("engines.{name}.client"), origins)?;
    }
    Ok(())
}

/// Warns about each `group` that has no effect.
pub(super) fn unused_groups(config: &Config) -> impl Iterator<Item = String> {
    let unused = config.engines.iter().filter(|(_, e)| e.group.is_some() && e.read == ReadMode::All);
    unused.map(|(name, _)| format!("engines.{name}.group is ignored; it applies only with read = \"shared\""))
}

struct Validator<'a> {
    config: &'a Config,
    origins: &'a Origins,
    name: &'a str,
    section: &'a EngineSection,
}

impl Validator<'_> {
    fn invalid(&self, key: &str, value: impl ToString, detail: impl Into<String>) -> Result<(), ConfigError> {
        Err(self.origins.error(&format!("engines.{}.{key}", self.name), value.to_string(), detail))
    }

    fn check_name(&self) -> Result<(), ConfigError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if (1..=NAME_BYTES_MAX).contains(&self.name.len()) && self.name.bytes().all(is_allowed) {
            return Ok(());
        }
        let detail =
            format!("the name must be 1 to {NAME_BYTES_MAX} letters, digits, hyphens or underscores");
        Err(self.origins.error(&format!("engines.{:?}", self.name), "{..}", detail))
    }

    fn check_reading(&self, plugin: &EnginePlugin) -> Result<(), ConfigError> {
        let unsupported =
            format!("is not supported by kind = {:?}, which has no consumer groups", plugin.name);
        if self.section.read == ReadMode::Shared && !plugin.has_groups {
            return self.invalid("read", "\"shared\"", unsupported);
        }
        match &self.section.group {
            Some(group) if !plugin.has_groups => self.invalid("group", format!("{group:?}"), unsupported),
            Some(group)
                if !(1..=GROUP_BYTES_MAX).contains(&group.len())
                    || !group.bytes().all(|byte| byte.is_ascii_graphic()) =>
            {
                let detail =
                    format!("must be 1 to {GROUP_BYTES_MAX} printable ASCII characters without spaces");
                self.invalid("group", format!("{group:?}"), detail)
            }
            _ => Ok(()),
        }
    }

    fn check_servers(&self) -> Result<(), ConfigError> {
        if self.section.servers.is_empty() {
            return self.invalid("servers", "[]", "must list at least one server");
        }
        match self.section.servers.iter().find(|server| !is_host_and_port(server)) {
            Some(server) if server.contains('@') => {
                self.invalid("servers", MASK, "must not contain credentials; set them in the client table")
            }
            Some(server) => self.invalid("servers", format!("{server:?}"), "must be HOST:PORT"),
            None => Ok(()),
        }
    }

    fn check_topics(&self) -> Result<(), ConfigError> {
        let EngineSection { vhost, topics, poison_topic, .. } = self.section;
        if !self.config.vhosts.contains(vhost) {
            let detail = format!("must be one of vhosts = {:?}; {LIST_THE_VHOST}", self.config.vhosts);
            return self.invalid("vhost", format!("{vhost:?}"), detail);
        }
        if !(1..=PATTERNS_MAX).contains(&topics.len()) {
            let value = if topics.is_empty() { "[]" } else { "[..]" };
            return self.invalid("topics", value, format!("must list 1 to {PATTERNS_MAX} topic patterns"));
        }
        topics.iter().try_for_each(|pattern| self.check_pattern(pattern))?;
        match Name::declared(poison_topic) {
            Err(error) => self.invalid("poison_topic", format!("{poison_topic:?}"), error.to_string()),
            Ok(_) if poison_topic.split('.').any(|word| matches!(word, "*" | "#")) => {
                self.invalid("poison_topic", format!("{poison_topic:?}"), "must be a topic, not a pattern")
            }
            Ok(_) => Ok(()),
        }
    }

    fn check_pattern(&self, pattern: &str) -> Result<(), ConfigError> {
        let invalid = |detail: String| self.invalid("topics", format!("{pattern:?}"), detail);
        if let Err(error) = Name::declared(pattern) {
            return invalid(error.to_string());
        }
        if pattern.contains('/') {
            return invalid("must not contain \"/\"; a lite topic is stored with its parent".to_owned());
        }
        let earlier = self.config.engines.iter().take_while(|(name, _)| *name != self.name);
        for (name, other) in earlier.filter(|(_, other)| other.vhost == self.section.vhost) {
            if let Some(other) = other.topics.iter().find(|other| patterns_overlap(pattern, other)) {
                return invalid(format!(
                    "overlaps {other:?} of engines.{name}; a topic can have only one engine"
                ));
            }
        }
        Ok(())
    }

    fn check_ranges(&self) -> Result<(), ConfigError> {
        let section = self.section;
        for (key, value, min, max) in [
            ("partitions", section.partitions.into(), 1, 10_000),
            ("send_timeout_ms", section.send_timeout_ms, 100, 300_000),
            ("discover_ms", section.discover_ms, 10, 3_600_000),
        ] {
            if !(min..=max).contains(&value) {
                return self.invalid(key, value, format!("must be from {min} to {max}"));
            }
        }
        if section.replicas != -1 && !(1..=i64::from(i16::MAX)).contains(&section.replicas) {
            let detail = format!("must be from 1 to {}, or -1 for the engine's default", i16::MAX);
            return self.invalid("replicas", section.replicas, detail);
        }
        Ok(())
    }
}

fn check_codec(key: &str, codec: &str, allows_raw: bool, origins: &Origins) -> Result<(), ConfigError> {
    let invalid = |detail: String| origins.error(key, format!("{codec:?}"), detail);
    let plugins = WireCodecPlugin::all().map_err(|error| invalid(error.to_string()))?;
    let names: Vec<_> = plugins.iter().map(WireCodecPlugin::name).chain(allows_raw.then_some(RAW)).collect();
    if names.contains(&codec) {
        return Ok(());
    }
    let hint = if codec == RAW { "; \"raw\" can be set only for one engine" } else { "" };
    Err(invalid(format!("must be {}{hint}", alternatives(&names))))
}

/// Formats names as `"a", "b" or "c"`.
fn alternatives(names: &[&str]) -> String {
    let quoted: Vec<_> = names.iter().map(|name| format!("{name:?}")).collect();
    match quoted.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
        _ => quoted.concat(),
    }
}
