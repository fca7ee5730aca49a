//! Prepares the configured topic engines, and connects a shard to those of its vhosts.

use std::time::Duration;

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_bridge::{BridgeSettings, Bridges, RecordFormat};
use framegate_broker::external::ExternalTopics;
use framegate_broker::{Broker, BrokerError, Name};
use framegate_engine::{EnginePlugin, EngineSettings};
use tokio::runtime::Handle;

use crate::config::{Config, ConfigError, EngineSection, Origins, StartOffset};
use crate::exit::FatalError;

/// The validated settings of one engine. Each owner of its shard opens a new client with them.
pub(crate) struct PreparedEngine {
    name: String,
    shard: u16,
    plugin: &'static EnginePlugin,
    client: EngineSettings,
    bridge: BridgeSettings,
    codec: String,
}

/// Reads the secrets of every engine and checks its client options, without contacting it.
pub(crate) fn prepare(
    config: &Config,
    adaptors: &Adaptors,
    origins: &Origins,
) -> Result<Vec<PreparedEngine>, ConfigError> {
    let prepare = |(name, section): (&String, &EngineSection)| {
        let invalid = |detail: String| origins.error(&format!("engines.{name}"), "{..}", detail);
        let plugin = section.plugin(name, origins)?;
        let client = section.client_settings(name, origins)?;
        (plugin.check)(&client).map_err(|error| invalid(error.to_string()))?;
        let codec = section.codec(config).to_owned();
        RecordFormat::new(&codec, adaptors).map_err(|error| invalid(error.to_string()))?;
        let bridge =
            bridge_settings(config, name, section, plugin).map_err(|error| invalid(error.to_string()))?;
        let shard = config.shard_of(&section.vhost);
        Ok(PreparedEngine { name: name.clone(), shard, plugin, client, bridge, codec })
    };
    config.engines.iter().map(prepare).collect()
}

fn bridge_settings(
    config: &Config,
    name: &str,
    section: &EngineSection,
    plugin: &EnginePlugin,
) -> Result<BridgeSettings, BrokerError> {
    let mut settings = BridgeSettings::new(section.external_topics(name)?, plugin.name);
    settings.group = section.reader_group().map(str::to_owned);
    settings.from_latest = section.from == StartOffset::Latest;
    settings.delivers_tombstones = section.delivers_tombstones();
    settings.create = section.create;
    settings.partitions = section.partitions;
    settings.send_timeout = Duration::from_millis(section.send_timeout_ms);
    settings.discover_interval = Duration::from_millis(section.discover_ms);
    settings.poison_topic = Name::declared(&section.poison_topic)?;
    // The default suits local topics. It is far more than an engine can hold.
    if config.limits.topics_max != framegate_broker::Limits::default().topics_max {
        settings.topics_max = config.limits.topics_max;
    }
    Ok(settings)
}

/// Returns the topics that engines store for the vhosts of a shard. The configuration must be validated.
pub(crate) fn external_topics(config: &Config, shard: u16) -> Vec<ExternalTopics> {
    let placed = config.engines.iter().filter(|(_, section)| config.shard_of(&section.vhost) == shard);
    placed.filter_map(|(name, section)| section.external_topics(name).ok()).collect()
}

/// Opens the engines of a shard and starts their bridges. It succeeds even if an engine is down. Blocks, and
/// needs a blocking thread of a runtime.
pub(crate) fn start(
    engines: &[PreparedEngine],
    shard: u16,
    broker: &Broker,
    adaptors: &Adaptors,
) -> Result<Bridges, FatalError> {
    let mut opened = Vec::new();
    for engine in engines.iter().filter(|engine| engine.shard == shard) {
        let failed =
            |error: String| FatalError::failed(format!("cannot open engine {:?}: {error}", engine.name));
        let format = RecordFormat::new(&engine.codec, adaptors).map_err(|error| failed(error.to_string()))?;
        let format = Handle::current().block_on(format.with_signatures(broker, &engine.bridge.topics.vhost));
        let client = (engine.plugin.open)(&engine.client).map_err(|error| failed(error.to_string()))?;
        opened.push((engine.bridge.clone(), client, format));
    }
    Bridges::start(broker, opened)
        .map_err(|error| FatalError::failed(format!("cannot start engines: {error}")))
}
