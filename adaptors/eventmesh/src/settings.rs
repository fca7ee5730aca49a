//! The `[protocols.eventmesh]` configuration section.

use std::time::Duration;

use framegate_adaptor_api::http::cors::check_origin;
use framegate_adaptor_api::webhook::IpNetwork;
use framegate_adaptor_api::{Secret, Setting, read_section};
use serde_json::Value;

use crate::format::Format;
use crate::limits::{
    AGENT_STALE_DEFAULT, IDLE_CLOSE_DEFAULT, RATES_MAX, SUBSCRIPTION_IDLE_DEFAULT, WINDOW_DEFAULT, WINDOW_MAX,
};

/// The maximum of every idle timeout.
const IDLE_MS_MAX: u64 = 24 * 3600 * 1000;

const KEYS: &[&str] = &[
    "idle_close_ms",
    "window",
    "push_body",
    "advertise",
    "advertise_url",
    "subscription_idle_ms",
    "lite_topics",
    "signature_secret",
    "rate_limits",
    "agent_stale_ms",
    "hook_addresses",
    "cors_origins",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    /// The idle timeout of a TCP connection. Zero disables it.
    pub(crate) idle_close: Duration,
    /// The default number of unacknowledged pushes.
    pub(crate) window: u32,
    /// The body format for clients that have not published. By default, the message's own format.
    pub(crate) push_body: Option<Format>,
    /// The `host:port` to return for `RECOMMEND_REQUEST`.
    pub(crate) advertise: Option<String>,
    /// The `instanceUrl` in HTTP responses. If it is empty, clients keep their current URL.
    pub(crate) advertise_url: String,
    /// An HTTP client loses its subscriptions after this long without a poll or a stream.
    pub(crate) subscription_idle: Duration,
    pub(crate) lite_topics: bool,
    /// The key that events published over HTTP must be signed with.
    pub(crate) signature_secret: Option<Secret>,
    /// Events per second that each topic accepts over HTTP.
    pub(crate) rate_limits: Vec<(String, u32)>,
    /// The heartbeat timeout of streaming agents.
    pub(crate) agent_stale: Duration,
    /// Non-public address ranges that webhooks may use.
    pub(crate) hook_addresses: Vec<IpNetwork>,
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
        }
    }
}

impl Settings {
    /// Parses the section, treating `Null` as empty.
    pub(crate) fn parse(section: &Value) -> Result<Self, String> {
        let mut settings = Self::default();
        read_section("eventmesh", KEYS, section, |setting| {
            match setting.key {
                "idle_close_ms" => {
                    settings.idle_close = Duration::from_millis(setting.number(0, IDLE_MS_MAX)?);
                }
                "window" => settings.window = setting.number(1, WINDOW_MAX.into())? as u32,
                "push_body" => {
                    let formats = [("eventmeshmessage", Format::Mesh), ("cloudevents", Format::CloudEvents)];
                    let format =
                        |text: &str| formats.iter().find(|f| f.0.eq_ignore_ascii_case(text)).map(|f| f.1);
                    let allowed = "\"eventmeshmessage\" or \"cloudevents\"";
                    settings.push_body = format(setting.text(allowed, |text| format(text).is_some())?);
                }
                "advertise" => {
                    settings.advertise = Some(setting.text("\"host:port\"", is_address)?.to_owned());
                }
                "advertise_url" => {
                    let is_url = |text: &str| text.starts_with("http://") || text.starts_with("https://");
                    settings.advertise_url = setting.text("\"http://host:port\"", is_url)?.to_owned();
                }
                "subscription_idle_ms" => {
                    settings.subscription_idle = Duration::from_millis(setting.number(100, IDLE_MS_MAX)?);
                }
                "lite_topics" => {
                    settings.lite_topics =
                        setting.value.as_bool().ok_or("lite_topics: must be true or false")?;
                }
                "signature_secret" => settings.signature_secret = Some(secret(setting)?),
                "agent_stale_ms" => {
                    settings.agent_stale = Duration::from_millis(setting.number(100, IDLE_MS_MAX)?);
                }
                "hook_addresses" => settings.hook_addresses = parse_networks(setting.value)?,
                "cors_origins" => check_origins(setting.value)?,
                _ => settings.rate_limits = rates(setting.value)?,
            }
            Ok(())
        })?;
        Ok(settings)
    }
}

/// Parses a list of addresses and CIDR blocks.
fn parse_networks(value: &Value) -> Result<Vec<IpNetwork>, String> {
    let invalid = || format!("hook_addresses = {value}: must be a list of addresses and blocks");
    let texts = value.as_array().ok_or_else(invalid)?.iter();
    texts.map(|text| text.as_str().ok_or_else(invalid)?.parse()).collect()
}

/// Validates a list of origins, which the origin policy reads from the section itself.
fn check_origins(value: &Value) -> Result<(), String> {
    let invalid = || format!("cors_origins = {value}: must be a list of origins");
    for origin in value.as_array().ok_or_else(invalid)? {
        check_origin(origin.as_str().ok_or_else(invalid)?)?;
    }
    Ok(())
}

/// Parses a secret without including its value in the error.
fn secret(setting: Setting<'_>) -> Result<Secret, String> {
    let secret = setting.value.as_str().filter(|secret| !secret.is_empty());
    secret
        .map(|secret| Secret(secret.to_owned()))
        .ok_or_else(|| format!("{}: must be a non-empty string", setting.key))
}

fn rates(value: &Value) -> Result<Vec<(String, u32)>, String> {
    let invalid =
        || format!("rate_limits = {value}: must map at most {RATES_MAX} topics to events per second");
    let members = value.as_object().filter(|members| members.len() <= RATES_MAX).ok_or_else(invalid)?;
    let rate = |(topic, rate): (&String, &Value)| {
        let rate = rate.as_u64().and_then(|rate| u32::try_from(rate).ok());
        rate.map(|rate| (topic.clone(), rate)).ok_or_else(invalid)
    };
    members.iter().map(rate).collect()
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
            (json!([]), "eventmesh = []"),
        ] {
            assert!(Settings::parse(&section).unwrap_err().starts_with(prefix), "{section}");
        }
    }
}
