//! The `protocols.cloudevents` configuration section, which is validated at startup.

use std::time::Duration;

use framegate_adaptor_api::webhook::{AddressFilter, AddressRefused, IpNetwork, Sink};
use serde::Deserialize;
use serde_json::Value;

const MIB: usize = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    /// The maximum size of an event on the wire.
    pub(crate) event_bytes_max: usize,
    pub(crate) batch_bytes_max: usize,
    pub(crate) batch_events_max: usize,
    /// Whether malformed escapes in `ce-` headers are rejected.
    pub(crate) strict_headers: bool,
    /// Only validated here. The listener's origin policy reads it from the section.
    pub(crate) cors_origins: Vec<String>,
    /// Webhook senders whose handshake is accepted. `*` accepts all.
    pub(crate) webhook_origins: Vec<String>,
    /// Requests per minute that the handshake grants to a sender. Zero means unlimited.
    pub(crate) webhook_rate: u64,
    /// The interval between SSE heartbeats. Zero disables them.
    pub(crate) heartbeat_s: u64,
    /// The interval between WebSocket pings.
    pub(crate) ping_interval_ms: u64,
    /// Whether WebSockets accept `permessage-deflate`. The driver reads it from the section.
    pub(crate) websocket_compression: bool,
    /// The reconnection delay that is sent to SSE clients.
    pub(crate) retry_ms: u64,
    /// The maximum lifetime of an SSE stream. Zero means unlimited.
    pub(crate) lifetime_s: u64,
    pub(crate) webhooks: WebhookSettings,
}

/// The `protocols.cloudevents.webhooks` section, for outbound webhooks.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct WebhookSettings {
    /// The DNS name that is sent as `WebHook-Request-Origin`.
    pub(crate) origin: String,
    /// Whether `http` URLs are allowed.
    pub(crate) plain_http: bool,
    /// Non-public addresses and networks that webhooks may connect to.
    pub(crate) allow_addresses: Vec<String>,
    /// If false, a subscription may opt out of the `OPTIONS` handshake.
    pub(crate) handshake_required: bool,
    /// This server's external URL, for deferred consent. Empty disables the callback.
    pub(crate) callback_url: String,
    /// The timeout of one attempt, from DNS resolution to the response headers.
    pub(crate) timeout_ms: u64,
    /// The maximum number of subscriptions per vhost. Zero prevents new ones.
    pub(crate) subscriptions_max: usize,
    /// A subscription is disabled after failing continuously for this long. Zero means never.
    pub(crate) disable_after_s: u64,
}

impl Default for WebhookSettings {
    fn default() -> Self {
        Self {
            origin: "localhost".to_owned(),
            plain_http: false,
            allow_addresses: Vec::new(),
            handshake_required: true,
            callback_url: String::new(),
            timeout_ms: 15_000,
            subscriptions_max: 1000,
            disable_after_s: 5 * 86_400,
        }
    }
}

/// Describes a refused address, with the setting that allows it.
pub(crate) fn explain_refusal(refused: AddressRefused) -> String {
    format!("{refused}; list it in protocols.cloudevents.webhooks.allow_addresses")
}

impl WebhookSettings {
    pub(crate) fn address_filter(&self) -> AddressFilter {
        AddressFilter::new(self.allow_addresses.iter().filter_map(|text| text.parse().ok()).collect())
    }

    fn check(&self) -> Result<(), String> {
        let range = |key: &str, value: u64, min: u64, max: u64| {
            let error = || Err(format!("webhooks.{key} = {value}: expected {min} to {max}"));
            if (min..=max).contains(&value) { Ok(()) } else { error() }
        };
        range("timeout_ms", self.timeout_ms, 100, 120_000)?;
        range("subscriptions_max", self.subscriptions_max as u64, 0, 1_000_000)?;
        range("disable_after_s", self.disable_after_s, 0, 365 * 86_400)?;
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
        if self.origin.is_empty() || !self.origin.bytes().all(is_name) {
            return Err(format!("webhooks.origin = {:?}: must be a DNS name", self.origin));
        }
        for text in &self.allow_addresses {
            text.parse::<IpNetwork>().map_err(|error| format!("webhooks.allow_addresses: {error}"))?;
        }
        if !self.callback_url.is_empty() {
            Sink::parse(&self.callback_url, self.plain_http)
                .map_err(|error| format!("webhooks.callback_url = {:?}: {error}", self.callback_url))?;
        }
        Ok(())
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            event_bytes_max: MIB,
            batch_bytes_max: 16 * MIB,
            batch_events_max: 1000,
            strict_headers: false,
            cors_origins: Vec::new(),
            webhook_origins: vec!["*".to_owned()],
            webhook_rate: 0,
            heartbeat_s: 20,
            ping_interval_ms: 20_000,
            websocket_compression: false,
            retry_ms: 3000,
            lifetime_s: 0,
            webhooks: WebhookSettings::default(),
        }
    }
}

impl Settings {
    /// Parses and validates the section. `Null` selects the defaults.
    pub(crate) fn read(section: &Value) -> Result<Self, String> {
        if section.is_null() {
            return Ok(Self::default());
        }
        let settings: Self = serde_json::from_value(section.clone()).map_err(|error| error.to_string())?;
        settings.check()?;
        Ok(settings)
    }

    /// Parses a section that was validated at startup.
    pub(crate) fn from_validated(section: &Value) -> Self {
        Self::read(section).unwrap_or_default()
    }

    pub(crate) fn heartbeat(&self) -> Option<Duration> {
        (self.heartbeat_s > 0).then(|| Duration::from_secs(self.heartbeat_s))
    }

    fn check(&self) -> Result<(), String> {
        let range = |key: &str, value: u64, min: u64, max: u64| {
            if (min..=max).contains(&value) {
                return Ok(());
            }
            Err(format!("{key} = {value}: expected {min} to {max}"))
        };
        range("event_bytes_max", self.event_bytes_max as u64, 65_536, 128 * MIB as u64)?;
        range("batch_bytes_max", self.batch_bytes_max as u64, 65_536, 128 * MIB as u64)?;
        range("batch_events_max", self.batch_events_max as u64, 1, 10_000)?;
        range("heartbeat_s", self.heartbeat_s, 0, 3600)?;
        range("ping_interval_ms", self.ping_interval_ms, 100, 3_600_000)?;
        range("retry_ms", self.retry_ms, 100, 3_600_000)?;
        range("lifetime_s", self.lifetime_s, 0, 7 * 86_400)?;
        self.webhooks.check()?;
        for origin in &self.cors_origins {
            framegate_adaptor_api::http::cors::check_origin(origin)?;
        }
        for origin in &self.webhook_origins {
            let is_valid =
                origin == "*" || (!origin.is_empty() && origin.bytes().all(|byte| byte.is_ascii_graphic()));
            if !is_valid {
                return Err(format!("webhook_origins = {origin:?}: expected '*' or a host name"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_section_uses_the_defaults() {
        assert_eq!(Settings::read(&Value::Null), Ok(Settings::default()));
        assert_eq!(Settings::read(&json!({})), Ok(Settings::default()));
    }

    #[test]
    fn errors_name_the_key_value_and_expectation() {
        let cases = [
            (json!({"heartbeat_s": 9999}), "heartbeat_s = 9999: expected 0 to 3600"),
            (json!({"cors_origins": ["https://a.example/"]}), "'https://app.example.org'"),
            (json!({"cors_origins": ["null"]}), "cors_origins = \"null\""),
            (json!({"webhook_origins": [""]}), "webhook_origins"),
            (json!({"event_bytes_max": 1}), "event_bytes_max = 1: expected 65536 to"),
            (json!({"webhooks": {"timeout_ms": 1}}), "webhooks.timeout_ms = 1: expected 100 to 120000"),
            (json!({"webhooks": {"origin": "a/b"}}), "webhooks.origin"),
            (
                json!({"webhooks": {"allow_addresses": ["local"]}}),
                "webhooks.allow_addresses: invalid network \"local\"",
            ),
            (json!({"webhooks": {"callback_url": "http://a/"}}), "webhooks.callback_url"),
            (json!({"heart": 1}), "unknown field `heart`"),
            (json!({"heartbeat_s": "x"}), "invalid type"),
        ];
        for (section, expected) in cases {
            let error = Settings::read(&section).unwrap_err();
            assert!(error.contains(expected), "{section}: {error}");
        }
        assert!(Settings::read(&json!({"cors_origins": ["http://localhost:3000", "*"]})).is_ok());
    }
}
