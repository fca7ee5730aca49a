//! The `[protocols.a2a]` configuration section.

use std::time::Duration;

use framegate_adaptor_api::read_section;
use framegate_adaptor_api::webhook::{AddressFilter, IpNetwork, Sink};
use serde_json::Value;

const YEAR_S: u64 = 366 * 24 * 3600;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    /// The base URL on published cards. By default it is derived from the request.
    pub(crate) public_url: Option<String>,
    /// How long a blocking call waits before it returns the current task.
    pub(crate) wait: Duration,
    /// A running task fails if its agent is silent for this long.
    pub(crate) silence: Duration,
    /// How long a task waits for an agent to start it, or for client input.
    pub(crate) pending: Duration,
    /// The retention of ended tasks.
    pub(crate) keep: Duration,
    /// The deduplication window for messages. Zero disables it.
    pub(crate) dedup: Duration,
    pub(crate) tasks_max: usize,
    /// Memory budget of all tasks.
    pub(crate) tasks_bytes_max: usize,
    /// One user's share of the memory budget. It defaults to half.
    pub(crate) tasks_bytes_per_user_max: Option<usize>,
    pub(crate) tasks_per_user_max: usize,
    pub(crate) tasks_per_agent_max: usize,
    /// Requests per second for each user. Zero means unlimited.
    pub(crate) requests_per_user_max: u64,
    /// Requests per second for each agent. Zero means unlimited.
    pub(crate) requests_per_agent_max: u64,
    /// The keep-alive interval of event streams.
    pub(crate) heartbeat: Duration,
    /// Whether agent and push URLs may use `http`.
    pub(crate) plain_http: bool,
    /// Whether a message with `_topic` is published as the whole request instead of as its parts.
    pub(crate) verbatim_topics: bool,
    /// Address ranges that the gateway may connect to. If empty, only public addresses are allowed.
    pub(crate) allow_addresses: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            public_url: None,
            wait: Duration::from_secs(30),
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

const KEYS: [&str; 17] = [
    "public_url",
    "wait_s",
    "silence_s",
    "pending_s",
    "keep_s",
    "dedup_s",
    "tasks_max",
    "tasks_bytes_max",
    "tasks_bytes_per_user_max",
    "tasks_per_user_max",
    "tasks_per_agent_max",
    "requests_per_user_max",
    "requests_per_agent_max",
    "heartbeat_s",
    "plain_http",
    "verbatim_topics",
    "allow_addresses",
];

impl Settings {
    /// Parses the section, treating `Null` as empty.
    pub(crate) fn parse(section: &Value) -> Result<Self, String> {
        let mut settings = Self::default();
        read_section("a2a", &KEYS, section, |setting| {
            let seconds = |max| setting.number(1, max).map(Duration::from_secs);
            let invalid = |allowed: &str| format!("{} = {}: must be {allowed}", setting.key, setting.value);
            let count = || setting.number(1, 1_000_000).map(|count| count as usize);
            let bytes = || setting.number(1 << 20, 1 << 40).map(|n| usize::try_from(n).unwrap_or(usize::MAX));
            match setting.key {
                "public_url" => {
                    let url = setting.text("an http or https URL without a path", is_origin)?;
                    settings.public_url = Some(url.trim_end_matches('/').to_owned());
                }
                "wait_s" => settings.wait = seconds(crate::limits::WAIT_MAX.as_secs())?,
                "silence_s" => settings.silence = seconds(YEAR_S)?,
                "pending_s" => settings.pending = seconds(YEAR_S)?,
                "keep_s" => settings.keep = seconds(YEAR_S)?,
                "dedup_s" => settings.dedup = Duration::from_secs(setting.number(0, 3600)?),
                "tasks_max" => settings.tasks_max = count()?,
                "tasks_bytes_max" => settings.tasks_bytes_max = bytes()?,
                "tasks_bytes_per_user_max" => settings.tasks_bytes_per_user_max = Some(bytes()?),
                "verbatim_topics" => {
                    settings.verbatim_topics =
                        setting.value.as_bool().ok_or_else(|| invalid("true or false"))?;
                }
                "plain_http" => {
                    settings.plain_http = setting.value.as_bool().ok_or_else(|| invalid("true or false"))?;
                }
                "allow_addresses" => {
                    let texts = setting
                        .value
                        .as_array()
                        .and_then(|items| items.iter().map(Value::as_str).collect::<Option<Vec<_>>>());
                    for text in texts.ok_or_else(|| invalid("a list of blocks such as \"10.0.0.0/8\""))? {
                        text.parse::<IpNetwork>().map_err(|error| format!("allow_addresses: {error}"))?;
                        settings.allow_addresses.push(text.to_owned());
                    }
                }
                "requests_per_user_max" => settings.requests_per_user_max = setting.number(0, 1_000_000)?,
                "requests_per_agent_max" => settings.requests_per_agent_max = setting.number(0, 1_000_000)?,
                "heartbeat_s" => settings.heartbeat = seconds(3600)?,
                "tasks_per_user_max" => settings.tasks_per_user_max = count()?,
                _ => settings.tasks_per_agent_max = count()?,
            }
            Ok(())
        })?;
        Ok(settings)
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
        AddressFilter::new(self.allow_addresses.iter().filter_map(|text| text.parse().ok()).collect())
    }

    /// Parses and validates an agent or push URL.
    pub(crate) fn sink(&self, url: &str) -> Result<Sink, String> {
        let sink = Sink::parse(url, self.plain_http).map_err(str::to_owned)?;
        if let Some(address) = sink.address() {
            self.address_filter().check(address).map_err(|error| error.to_string())?;
        }
        Ok(sink)
    }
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
        assert_eq!((parsed.tasks_max, parsed.wait), (7, Settings::default().wait));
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
