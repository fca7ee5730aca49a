//! The section `a2a` of the configuration.

use std::time::Duration;

use framegate_adaptor_api::post::{Block, Guard, Sink};
use framegate_adaptor_api::read_section;
use serde_json::Value;

const YEAR_S: u64 = 366 * 24 * 3600;

/// What the operator can set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    /// Where clients reach the gateway; None: where the request for the card came to.
    pub(crate) public_url: Option<String>,
    /// How long a client that waits for an answer gets none before it gets the task as it is.
    pub(crate) wait: Duration,
    /// A task whose agent is silent for longer has failed.
    pub(crate) silence: Duration,
    /// A request that no agent takes, and a question that no client answers, is given up after that.
    pub(crate) pending: Duration,
    /// How long an ended task can be read.
    pub(crate) keep: Duration,
    /// A message sent again within that time is answered with what it led to; zero: it is a new one.
    pub(crate) dedup: Duration,
    pub(crate) tasks_max: usize,
    /// Memory budget of all tasks.
    pub(crate) tasks_bytes_max: usize,
    pub(crate) tasks_per_user_max: usize,
    pub(crate) tasks_per_agent_max: usize,
    /// Requests a second of one user; zero: any number.
    pub(crate) requests_per_user_max: u64,
    /// The same to one agent.
    pub(crate) requests_per_agent_max: u64,
    /// Time between two comments on a stream that is silent.
    pub(crate) heartbeat: Duration,
    /// URLs of agents and receivers may be `http`.
    pub(crate) plain_http: bool,
    /// Blocks of addresses that the gateway connects to; none: public ones.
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
            tasks_per_user_max: 10_000,
            tasks_per_agent_max: 10_000,
            requests_per_user_max: 0,
            requests_per_agent_max: 0,
            heartbeat: Duration::from_secs(15),
            plain_http: false,
            allow_addresses: Vec::new(),
        }
    }
}

const KEYS: [&str; 15] = [
    "public_url",
    "wait_s",
    "silence_s",
    "pending_s",
    "keep_s",
    "dedup_s",
    "tasks_max",
    "tasks_bytes_max",
    "tasks_per_user_max",
    "tasks_per_agent_max",
    "requests_per_user_max",
    "requests_per_agent_max",
    "heartbeat_s",
    "plain_http",
    "allow_addresses",
];

impl Settings {
    /// Reads the section; `Null` is an empty one.
    ///
    /// # Errors
    /// Key, value and what is allowed.
    pub(crate) fn parse(section: &Value) -> Result<Self, String> {
        let mut settings = Self::default();
        read_section("a2a", &KEYS, section, |setting| {
            let seconds = |max| setting.number(1, max).map(Duration::from_secs);
            let wrong = |allowed: &str| format!("{} = {}: must be {allowed}", setting.key, setting.value);
            let count = || setting.number(1, 1_000_000).map(|count| count as usize);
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
                "tasks_bytes_max" => {
                    settings.tasks_bytes_max =
                        usize::try_from(setting.number(1 << 20, 1 << 40)?).unwrap_or(usize::MAX);
                }
                "plain_http" => {
                    settings.plain_http = setting.value.as_bool().ok_or_else(|| wrong("true or false"))?;
                }
                "allow_addresses" => {
                    let texts = setting
                        .value
                        .as_array()
                        .and_then(|all| all.iter().map(Value::as_str).collect::<Option<Vec<_>>>());
                    for text in texts.ok_or_else(|| wrong("a list of blocks such as \"10.0.0.0/8\""))? {
                        text.parse::<Block>().map_err(|error| format!("allow_addresses: {error}"))?;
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

    /// Which addresses the gateway connects to.
    pub(crate) fn guard(&self) -> Guard {
        Guard::new(self.allow_addresses.iter().filter_map(|text| text.parse().ok()).collect())
    }

    /// Reads the URL of an agent or a receiver.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(crate) fn sink(&self, url: &str) -> Result<Sink, String> {
        let sink = Sink::parse(url, self.plain_http).map_err(str::to_owned)?;
        if let Some(address) = sink.address() {
            self.guard().check(address).map_err(|refused| refused.to_string())?;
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
    fn values_are_read_and_bad_ones_named() {
        let read =
            Settings::parse(&json!({"public_url": "https://a.example/", "silence_s": 5, "tasks_max": 7}))
                .unwrap();
        assert_eq!(
            (read.public_url.as_deref(), read.silence),
            (Some("https://a.example"), Duration::from_secs(5))
        );
        assert_eq!((read.tasks_max, read.wait), (7, Settings::default().wait));
        for (section, word) in [
            (json!({"public_url": "a.example"}), "public_url"),
            (json!({"public_url": "http://a.example/x"}), "public_url"),
            (json!({"wait_s": 0}), "wait_s = 0"),
            (json!({"plain_http": 1}), "plain_http = 1"),
            (json!({"allow_addresses": ["local"]}), "allow_addresses"),
            (json!({"tasks": 1}), "tasks: unknown key"),
        ] {
            assert!(Settings::parse(&section).unwrap_err().starts_with(word), "{section}");
        }
    }
}
