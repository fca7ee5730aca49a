//! The `[protocols.eventmesh]` configuration section.

use std::time::Duration;

use framegate_adaptor_api::http::cors::check_origin;
use framegate_adaptor_api::internal::{Bounded, parse_section, read_flag, read_value};
use framegate_adaptor_api::session::Secret;
use framegate_adaptor_api::webhook::IpNetwork;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::format::Format;
use crate::limits::{
    AGENT_STALE_DEFAULT, IDLE_CLOSE_DEFAULT, RATES_MAX, SUBSCRIPTION_IDLE_DEFAULT, WINDOW_DEFAULT, WINDOW_MAX,
};

/// The maximum of every idle timeout.
const IDLE_MS_MAX: u64 = 24 * 3600 * 1000;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    /// The idle timeout of a TCP connection. Zero disables it.
    #[serde(rename = "idle_close_ms", deserialize_with = "Bounded::<0, IDLE_MS_MAX>::millis")]
    pub(crate) idle_close: Duration,
    /// The default number of unacknowledged pushes.
    #[serde(deserialize_with = "Bounded::<1, { WINDOW_MAX as u64 }>::integer")]
    pub(crate) window: u32,
    /// The body format for clients that have not published. By default, the message's own format.
    #[serde(deserialize_with = "read_format")]
    pub(crate) push_body: Option<Format>,
    /// The `host:port` to return for `RECOMMEND_REQUEST`.
    #[serde(deserialize_with = "read_address")]
    pub(crate) advertise: Option<String>,
    /// The `instanceUrl` in HTTP responses. If it is empty, clients keep their current URL.
    #[serde(deserialize_with = "read_url")]
    pub(crate) advertise_url: String,
    /// An HTTP client loses its subscriptions after this long without a poll or a stream.
    #[serde(rename = "subscription_idle_ms", deserialize_with = "Bounded::<100, IDLE_MS_MAX>::millis")]
    pub(crate) subscription_idle: Duration,
    #[serde(deserialize_with = "read_flag")]
    pub(crate) lite_topics: bool,
    /// The key that events published over HTTP must be signed with.
    #[serde(deserialize_with = "read_secret")]
    pub(crate) signature_secret: Option<Secret>,
    /// Events per second that each topic accepts over HTTP.
    #[serde(deserialize_with = "read_rates")]
    pub(crate) rate_limits: Vec<(String, u32)>,
    /// The heartbeat timeout of streaming agents.
    #[serde(rename = "agent_stale_ms", deserialize_with = "Bounded::<100, IDLE_MS_MAX>::millis")]
    pub(crate) agent_stale: Duration,
    /// Non-public address ranges that webhooks may use.
    #[serde(deserialize_with = "read_networks")]
    pub(crate) hook_addresses: Vec<IpNetwork>,
    /// Only validated here. The origin policy reads it from the section.
    #[serde(deserialize_with = "read_origins")]
    pub(crate) cors_origins: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            idle_close: IDLE_CLOSE_DEFAULT,
            window: WINDOW_DEFAULT,
            push_body: None,
            advertise: None,
            advertise_url: String::new(),
            subscription_idle: SUBSCRIPTION_IDLE_DEFAULT,
            lite_topics: true,
            signature_secret: None,
            rate_limits: Vec::new(),
            agent_stale: AGENT_STALE_DEFAULT,
            hook_addresses: Vec::new(),
            cors_origins: Vec::new(),
        }
    }
}

impl Settings {
    /// Parses the section, treating `Null` as empty.
    pub(crate) fn parse(section: &Value) -> Result<Self, String> {
        parse_section("eventmesh", section)
    }
}

fn read_format<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Format>, D::Error> {
    let format = read_value(deserializer, "\"eventmeshmessage\" or \"cloudevents\"", |value| {
        match value.as_str()?.to_ascii_lowercase().as_str() {
            "eventmeshmessage" => Some(Format::Mesh),
            "cloudevents" => Some(Format::CloudEvents),
            _ => None,
        }
    })?;
    Ok(Some(format))
}

fn read_address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let address = read_value(deserializer, "\"host:port\"", |value| {
        value.as_str().filter(|text| is_address(text)).map(str::to_owned)
    })?;
    Ok(Some(address))
}

fn read_url<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    read_value(deserializer, "\"http://host:port\"", |value| {
        value
            .as_str()
            .filter(|text| text.starts_with("http://") || text.starts_with("https://"))
            .map(str::to_owned)
    })
}

/// The error starts with the key, so that [`parse_section`] does not add the value.
fn read_secret<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Secret>, D::Error> {
    match String::deserialize(deserializer) {
        Ok(secret) if !secret.is_empty() => Ok(Some(Secret(secret))),
        _ => Err(D::Error::custom("signature_secret: must be a non-empty string")),
    }
}

fn read_rates<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<(String, u32)>, D::Error> {
    let rate = |(topic, rate): (&String, &Value)| Some((topic.clone(), u32::try_from(rate.as_u64()?).ok()?));
    let value = Value::deserialize(deserializer)?;
    let members = value.as_object().filter(|members| members.len() <= RATES_MAX);
    let rates: Option<Vec<_>> = members.and_then(|members| members.iter().map(rate).collect());
    rates.ok_or_else(|| {
        D::Error::custom(format_args!("must map at most {RATES_MAX} topics to events per second"))
    })
}

fn read_networks<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<IpNetwork>, D::Error> {
    let texts = read_value(deserializer, "a list of addresses and blocks", texts)?;
    texts.iter().map(|text| text.parse::<IpNetwork>().map_err(D::Error::custom)).collect()
}

fn read_origins<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let origins = read_value(deserializer, "a list of origins", texts)?;
    origins.iter().try_for_each(|origin| check_origin(origin)).map_err(D::Error::custom)?;
    Ok(origins)
}

fn texts(value: &Value) -> Option<Vec<String>> {
    Vec::deserialize(value).ok()
}

fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn unknown_keys_and_bad_values_are_named() {
        assert_eq!(Settings::parse(&Value::Null), Ok(Settings::default()));
        let settings =
            json!({"idle_close_ms": 0, "window": 7, "push_body": "cloudevents", "advertise": "h:1"});
        let settings = Settings::parse(&settings).unwrap();
        assert_eq!((settings.idle_close, settings.window), (Duration::ZERO, 7));
        assert_eq!(
            (settings.push_body, settings.advertise.as_deref()),
            (Some(Format::CloudEvents), Some("h:1"))
        );
        for (section, prefix) in [
            (json!({"idle": 1}), "idle: unknown key"),
            (json!({"window": 0}), "window = 0"),
            (json!({"idle_close_ms": -1}), "idle_close_ms = -1"),
            (json!({"push_body": "xml"}), "push_body = \"xml\""),
            (json!({"advertise": "here"}), "advertise = \"here\""),
            (json!({"advertise_url": "here"}), "advertise_url = \"here\""),
            (json!({"lite_topics": 1}), "lite_topics"),
            (json!({"rate_limits": {"t": -1}}), "rate_limits = "),
            (json!({"signature_secret": ["key"]}), "signature_secret: must be a non-empty string"),
            (json!([]), "eventmesh = []"),
        ] {
            assert!(Settings::parse(&section).unwrap_err().starts_with(prefix), "{section}");
        }
    }
}
