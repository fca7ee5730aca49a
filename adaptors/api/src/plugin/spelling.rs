//! Topic names in protocols that do not separate words with dots.

use super::registry::ProtocolPlugin;
use super::table::registered;

/// Converts topics and patterns to a protocol's own spelling, for the operators who look at its clients.
#[derive(Debug)]
pub struct SpellingPlugin {
    protocol: &'static str,
    spell: fn(&str) -> String,
}

inventory::collect!(SpellingPlugin);

impl SpellingPlugin {
    /// Creates the descriptor.
    #[must_use]
    pub const fn new(protocol: &'static str, spell: fn(&str) -> String) -> Self {
        Self { protocol, spell }
    }

    /// Returns a topic or pattern as the clients of `protocol` write it.
    #[must_use]
    pub fn spell(protocol: &str, topic: &str) -> String {
        let plugin = registered::<Self>().find(|plugin| plugin.protocol == protocol);
        plugin.map_or_else(|| topic.to_owned(), |plugin| (plugin.spell)(topic))
    }
}

/// Returns whether a name is in the namespace of the server or a protocol, where slashes are intended.
pub(super) fn is_built_in(name: &str) -> bool {
    let prefix = name.split(['/', '.', '\\']).next().unwrap_or_default();
    prefix == "framegate" || registered::<ProtocolPlugin>().any(|protocol| protocol.name == prefix)
}

/// Returns whether a pattern is an MQTT filter with a wildcard, such as `sensors/+/heat`.
pub(super) fn is_slash_filter(pattern: &str) -> bool {
    pattern.contains('/') && pattern.split('/').any(|level| matches!(level, "+" | "#"))
}

/// Converts an MQTT topic or filter to the spelling of the other protocols.
pub(super) fn with_dots(topic: &str) -> String {
    let word = |level: &str| if level == "+" { "*".to_owned() } else { level.replace('.', "/") };
    Vec::from_iter(topic.split('/').map(word)).join(".")
}
