//! The settings of a bridge.

use std::time::Duration;

use framegate_broker::Name;
use framegate_broker::external::ExternalTopics;

/// How one engine's topics are written and read.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BridgeSettings {
    /// The engine's name and topics, as the broker was given them.
    pub topics: ExternalTopics,
    /// The name of the engine's plugin.
    pub kind: &'static str,
    /// The consumer group that divides the partitions between gateways. With `None`, all are read.
    pub group: Option<String>,
    /// Whether to skip the records that exist at the first start.
    pub from_latest: bool,
    /// Whether a record with a null value becomes an empty message even if it is not a CloudEvent.
    pub delivers_tombstones: bool,
    /// Whether publishing creates a missing topic.
    pub create: bool,
    /// The number of partitions of a new topic.
    pub partitions: u32,
    /// How long a publish waits for its topic to be found or created.
    pub send_timeout: Duration,
    /// How often to look for new topics and partitions, and to measure the lag.
    pub discover_interval: Duration,
    /// The local topic that receives the records that cannot be read.
    pub poison_topic: Name,
    /// Publishing creates no topic once the engine has this many that match the patterns.
    pub topics_max: usize,
}

impl BridgeSettings {
    /// Creates the default settings.
    #[must_use]
    pub fn new(topics: ExternalTopics, kind: &'static str) -> Self {
        Self {
            topics,
            kind,
            group: None,
            from_latest: false,
            delivers_tombstones: false,
            create: true,
            partitions: 3,
            send_timeout: Duration::from_secs(10),
            discover_interval: Duration::from_secs(5),
            poison_topic: Name::from_static("framegate.poison"),
            topics_max: 10_000,
        }
    }
}
