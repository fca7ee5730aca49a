//! The parts of OTLP's messages that do not depend on the encoding.

use std::collections::BTreeMap;

use crate::config::Config;

pub(super) const SCOPE_NAME: &str = "framegate";
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
pub(super) const STATUS_CODE_ERROR: u8 = 2;

/// The attributes that describe this server.
pub(super) type Resource = BTreeMap<String, String>;

/// The collector's answer to a batch that it has accepted, at least in part.
#[derive(Default)]
pub(super) struct Answer {
    /// The number of spans that the collector did not accept.
    pub(super) rejected: u64,
    /// The reason for the rejection, or a warning if no span was rejected.
    pub(super) message: String,
}

/// Describes this server. Later entries override earlier ones.
pub(super) fn resource(config: &Config) -> Resource {
    let section = &config.tracing;
    let node = config.cluster.node_name();
    let mut attributes = vec![
        ("service.name", "framegate"),
        ("service.version", VERSION),
        ("service.instance.id", node.as_str()),
    ];
    attributes.extend(section.resource_attributes.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    attributes.extend(section.service_name.as_deref().map(|name| ("service.name", name)));
    let mut resource = Resource::new();
    resource.extend(attributes.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())));
    resource
}

pub(super) fn nanoseconds(ms: u64) -> u64 {
    ms.saturating_mul(1_000_000)
}
