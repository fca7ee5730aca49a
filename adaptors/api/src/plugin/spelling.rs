//! Topic names in protocols that do not separate words with dots.

use super::protocol::Protocol;

/// Returns a topic or pattern as the clients of `protocol` write it.
#[must_use]
pub fn spell(protocol: &str, topic: &str) -> String {
    let spelling = Protocol::find(protocol).and_then(|protocol| protocol.spelling);
    spelling.map_or_else(|| topic.to_owned(), |spell| spell(topic))
}

/// Returns whether a name is in the namespace of the server or a protocol, where slashes are intended.
pub(super) fn is_built_in(name: &str) -> bool {
    let prefix = name.split(['/', '.', '\\']).next().unwrap_or_default();
    prefix == "framegate" || Protocol::find(prefix).is_some()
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
