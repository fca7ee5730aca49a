//! The `messagex` section of the configuration.

use std::time::Duration;

use framegate_adaptor_api::internal::{Bounded, parse_section};
use serde::Deserialize;
use serde_json::Value;

const TIMEOUT_MS_MAX: u64 = 24 * 3600 * 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    /// The idle timeout of a connection without consumers. Zero disables it.
    #[serde(rename = "idle_close_ms", deserialize_with = "Bounded::<0, TIMEOUT_MS_MAX>::millis")]
    pub(crate) idle_close: Duration,
    /// The time in which an SDK must settle a delivery. Zero disables it.
    #[serde(rename = "ack_timeout_ms", deserialize_with = "Bounded::<0, TIMEOUT_MS_MAX>::millis")]
    pub(crate) ack_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self { idle_close: Duration::ZERO, ack_timeout: Duration::from_secs(30) }
    }
}

impl Settings {
    /// Parses the section, treating `Null` as empty. An error names the key and the allowed values.
    pub(crate) fn parse(section: &Value) -> Result<Self, String> {
        parse_section("messagex", section)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn errors_name_the_invalid_key() {
        assert_eq!(Settings::parse(&Value::Null), Ok(Settings::default()));
        assert_eq!(Settings::default().ack_timeout, Duration::from_secs(30));
        let idle = Settings::parse(&json!({"idle_close_ms": 300_000})).unwrap().idle_close;
        assert_eq!(idle, Duration::from_secs(300));
        for (section, prefix) in [
            (json!({"idle": 1}), "idle: unknown key"),
            (json!({"idle_close_ms": -1}), "idle_close_ms = -1"),
            (json!([]), "messagex = []"),
        ] {
            assert!(Settings::parse(&section).unwrap_err().starts_with(prefix), "{section}");
        }
    }
}
