//! Tells a cluster which of a protocol's settings remove stored data.

use serde_json::Value;

/// Reads the settings from a protocol's section, which is `Null` if it is absent.
type Read = fn(&Value) -> Vec<(&'static str, u64)>;

/// Registers the settings that limit how long or how much a protocol stores. Superseded by
/// [`Protocol::retention`](crate::Protocol::retention).
pub struct RetentionPlugin {
    protocol: &'static str,
    read: Read,
}

impl RetentionPlugin {
    /// `read` returns each key with its effective value. A higher value must keep more data.
    #[must_use]
    pub const fn new(protocol: &'static str, read: Read) -> Self {
        Self { protocol, read }
    }

    /// Returns the name of the protocol and of its configuration section.
    #[must_use]
    pub fn protocol(&self) -> &'static str {
        self.protocol
    }

    /// Returns the settings in a valid `section`.
    #[must_use]
    pub fn read(&self, section: &Value) -> Vec<(&'static str, u64)> {
        (self.read)(section)
    }
}
