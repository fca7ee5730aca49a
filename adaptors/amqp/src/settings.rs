//! The `amqp` section of the configuration.

use std::time::Duration;

use framegate_adaptor_api::internal::{Bounded, parse_section};
use serde::Deserialize;
use serde_json::Value;

use crate::codec::FRAME_MIN_BYTES;
use crate::limits::{
    ACK_TIMEOUT, ACK_TIMEOUT_MS_MAX, CHANNELS_MAX, FRAME_BYTES_CEILING, FRAME_BYTES_MAX, HEARTBEAT_S,
    LOGIN_REFUSAL_DELAY,
};

type FrameBytes = Bounded<{ FRAME_MIN_BYTES as u64 }, { FRAME_BYTES_CEILING as u64 }>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    #[serde(deserialize_with = "Bounded::<1, 65_535>::integer")]
    pub(crate) channel_max: u16,
    #[serde(rename = "frame_bytes_max", deserialize_with = "FrameBytes::integer")]
    pub(crate) frame_max: u32,
    /// The proposed heartbeat interval. Zero disables heartbeats.
    #[serde(deserialize_with = "Bounded::<0, 65_535>::integer")]
    pub(crate) heartbeat_s: u16,
    /// The delay before a failed login is reported.
    #[serde(rename = "login_refusal_delay_ms", deserialize_with = "Bounded::<0, 10_000>::millis")]
    pub(crate) login_refusal_delay: Duration,
    /// The time after which an unacknowledged delivery closes its channel. Zero disables it.
    #[serde(rename = "ack_timeout_ms", deserialize_with = "Bounded::<0, ACK_TIMEOUT_MS_MAX>::millis")]
    pub(crate) ack_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            channel_max: CHANNELS_MAX,
            frame_max: FRAME_BYTES_MAX,
            heartbeat_s: HEARTBEAT_S,
            login_refusal_delay: LOGIN_REFUSAL_DELAY,
            ack_timeout: ACK_TIMEOUT,
        }
    }
}

impl Settings {
    /// Parses the section, treating `Null` as empty. An error names the key and the allowed values.
    pub(crate) fn parse(section: &Value) -> Result<Self, String> {
        parse_section("amqp", section)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_ack_timeout_can_be_a_year() {
        let settings = Settings::parse(&json!({"ack_timeout_ms": 31_622_400_000_u64})).unwrap();
        assert_eq!(settings.ack_timeout.as_secs(), 366 * 86_400);
    }

    #[test]
    fn errors_name_the_invalid_key() {
        assert_eq!(Settings::parse(&Value::Null), Ok(Settings::default()));
        assert_eq!(Settings::parse(&json!({"heartbeat_s": 0})).unwrap().heartbeat_s, 0);
        for (section, prefix) in [
            (json!({"heartbeat": 1}), "heartbeat: unknown key"),
            (json!({"frame_bytes_max": 100}), "frame_bytes_max = 100: must be 4096"),
            (json!([]), "amqp = []"),
        ] {
            assert!(Settings::parse(&section).unwrap_err().starts_with(prefix), "{section}");
        }
    }
}
