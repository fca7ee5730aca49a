//! The `[protocols.a2a]` configuration section.

use std::time::Duration;

use framegate_adaptor_api::internal::{Bounded, parse_section, read_flag, read_value};
use framegate_adaptor_api::webhook::{AddressFilter, IpNetwork, Sink};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::limits::WAIT_MAX;

const YEAR_S: u64 = 366 * 24 * 3600;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    /// The base URL on published cards. By default it is derived from the request.
    #[serde(deserialize_with = "read_public_url")]
    pub(crate) public_url: Option<String>,
    /// How long a blocking call waits before it returns the current task. By default it waits for the result.
    #[serde(rename = "wait_s", deserialize_with = "read_wait")]
    pub(crate) wait: Option<Duration>,
    /// A running task fails if its agent is silent for this long.
    #[serde(rename = "silence_s", deserialize_with = "Bounded::<1, YEAR_S>::seconds")]
    pub(crate) silence: Duration,
    /// How long a task waits for an agent to start it, or for client input.
    #[serde(rename = "pending_s", deserialize_with = "Bounded::<1, YEAR_S>::seconds")]
    pub(crate) pending: Duration,
    /// The retention of ended tasks.
    #[serde(rename = "keep_s", deserialize_with = "Bounded::<1, YEAR_S>::seconds")]
    pub(crate) keep: Duration,
    /// The deduplication window for messages. Zero disables it.
    #[serde(rename = "dedup_s", deserialize_with = "Bounded::<0, 3600>::seconds")]
    pub(crate) dedup: Duration,
    #[serde(deserialize_with = "Bounded::<1, 1_000_000>::integer")]
    pub(crate) tasks_max: usize,
    /// Memory budget of all tasks.
    #[serde(deserialize_with = "read_bytes")]
    pub(crate) tasks_bytes_max: usize,
    /// One user's share of the memory budget. It defaults to half.
    #[serde(deserialize_with = "read_user_bytes")]
    pub(crate) tasks_bytes_per_user_max: Option<usize>,
    #[serde(deserialize_with = "Bounded::<1, 1_000_000>::integer")]
    pub(crate) tasks_per_user_max: usize,
    #[serde(deserialize_with = "Bounded::<1, 1_000_000>::integer")]
    pub(crate) tasks_per_agent_max: usize,
    /// Requests per second for each user. Zero means unlimited.
    #[serde(deserialize_with = "Bounded::<0, 1_000_000>::integer")]
    pub(crate) requests_per_user_max: u64,
    /// Requests per second for each agent. Zero means unlimited.
    #[serde(deserialize_with = "Bounded::<0, 1_000_000>::integer")]
    pub(crate) requests_per_agent_max: u64,
    /// The keep-alive interval of event streams.
    #[serde(rename = "heartbeat_s", deserialize_with = "Bounded::<1, 3600>::seconds")]
    pub(crate) heartbeat: Duration,
    /// Whether agent and push URLs may use `http`.
    #[serde(deserialize_with = "read_flag")]
    pub(crate) plain_http: bool,
    /// Whether a message with `_topic` is published as the whole request instead of as its parts.
    #[serde(deserialize_with = "read_flag")]
    pub(crate) verbatim_topics: bool,
    /// Address ranges that the gateway may connect to. If empty, only public addresses are allowed.
    #[serde(deserialize_with = "read_networks")]
    pub(crate) allow_addresses: Vec<IpNetwork>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            public_url: None,
            wait: None,
            silence: Duration::from_secs(600),
            pending: Duration::from_secs(24 * 3600),
            keep: Duration::from_secs(3600),
            dedup: Duration::from_secs(600),
            tasks_max: 100_000,
            tasks_bytes_max: 128 * 1024 * 1024,
            tasks_bytes_per_user_max: None,
            tasks_per_user_max: 10_000,
            tasks_per_agent_max: 10_000,
            requests_per_user_max: 0,
            requests_per_agent_max: 0,
            heartbeat: Duration::from_secs(15),
            plain_http: false,
            verbatim_topics: false,
            allow_addresses: Vec::new(),
        }
    }
}

impl Settings {
    /// Parses the section, treating `Null` as empty.
    pub(crate) fn parse(section: &Value) -> Result<Self, String> {
        parse_section("a2a", section)
    }

    /// Returns one user's share of the memory budget.
    pub(crate) fn user_bytes_max(&self) -> usize {
        self.tasks_bytes_per_user_max.unwrap_or(self.tasks_bytes_max / 2)
    }

    /// Returns the settings that end, evict or forget stored tasks, by key.
    pub(crate) fn retention(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("silence_s", self.silence.as_secs()),
            ("pending_s", self.pending.as_secs()),
            ("keep_s", self.keep.as_secs()),
            ("dedup_s", self.dedup.as_secs()),
            ("tasks_max", self.tasks_max as u64),
            ("tasks_bytes_max", self.tasks_bytes_max as u64),
            ("tasks_bytes_per_user_max", self.user_bytes_max() as u64),
        ]
    }

    /// Builds the SSRF filter for outgoing requests.
    pub(crate) fn address_filter(&self) -> AddressFilter {
        AddressFilter::new(self.allow_addresses.clone())
    }

    /// Parses and validates an agent or push URL.
    pub(crate) fn sink(&self, url: &str) -> Result<Sink, String> {
        let sink = Sink::parse(url, self.plain_http).map_err(str::to_owned)?;
        if let Some(address) = sink.address() {
            let explain = |error| format!("{error}; list it in protocols.a2a.allow_addresses");
            self.address_filter().check(address).map_err(explain)?;
        }
        Ok(sink)
    }
}

fn read_public_url<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let url = read_value(deserializer, "an http or https URL without a path", |value| {
        value.as_str().filter(|url| is_origin(url)).map(|url| url.trim_end_matches('/').to_owned())
    })?;
    Ok(Some(url))
}

fn read_wait<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
    Bounded::<1, { WAIT_MAX.as_secs() }>::seconds(deserializer).map(Some)
}

fn read_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<usize, D::Error> {
    let bytes: u64 = Bounded::<{ 1 << 20 }, { 1 << 40 }>::integer(deserializer)?;
    Ok(usize::try_from(bytes).unwrap_or(usize::MAX))
}

fn read_user_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<usize>, D::Error> {
    read_bytes(deserializer).map(Some)
}

fn read_networks<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<IpNetwork>, D::Error> {
    let allowed = "a list of blocks such as \"10.0.0.0/8\"";
    let texts = read_value(deserializer, allowed, |value| Vec::<String>::deserialize(value).ok())?;
    let networks: Result<_, String> = texts.iter().map(|text| text.parse::<IpNetwork>()).collect();
    networks.map_err(|error| D::Error::custom(format_args!("allow_addresses: {error}")))
}

fn is_origin(text: &str) -> bool {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    host.is_some_and(|host| {
        !host.trim_end_matches('/').is_empty() && !host.trim_end_matches('/').contains(['/', '?', '#'])
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_values_and_names_invalid_keys() {
        let parsed =
            Settings::parse(&json!({"public_url": "https://a.example/", "silence_s": 5, "tasks_max": 7}))
                .unwrap();
        assert_eq!(
            (parsed.public_url.as_deref(), parsed.silence),
            (Some("https://a.example"), Duration::from_secs(5))
        );
        assert_eq!((parsed.tasks_max, parsed.wait), (7, None));
        for (section, prefix) in [
            (json!({"public_url": "a.example"}), "public_url"),
            (json!({"public_url": "http://a.example/x"}), "public_url"),
            (json!({"wait_s": 0}), "wait_s = 0"),
            (json!({"plain_http": 1}), "plain_http = 1"),
            (json!({"allow_addresses": ["local"]}), "allow_addresses"),
            (json!({"tasks": 1}), "tasks: unknown key"),
        ] {
            assert!(Settings::parse(&section).unwrap_err().starts_with(prefix), "{section}");
        }
    }
}
