//! The section `protocols.mqtt` of the configuration.

use framegate_adaptor_api::broker::Name;
use framegate_adaptor_api::read_section;
use framegate_adaptor_api::serde_json::Value;

use crate::topic::{self, Filter};

/// Every publish is compared with each filter of `history_topics`.
const HISTORY_FILTERS_MAX: usize = 32;

const KEYS: &[&str] = &[
    "sessions_max",
    "queued_messages_max",
    "session_expiry_seconds_max",
    "keep_alive_seconds_max",
    "receive_max",
    "inflight_max",
    "history_topics",
    "acknowledge_forbidden",
    "prefer_certificate",
];

pub(crate) struct Settings {
    pub(crate) sessions_max: u32,
    pub(crate) queued_messages_max: u32,
    /// `u32::MAX` means that sessions may last forever, as it does in a packet.
    pub(crate) session_expiry_seconds_max: u32,
    /// Zero leaves the choice to the client.
    pub(crate) keep_alive_seconds_max: u16,
    pub(crate) receive_max: u16,
    pub(crate) inflight_max: u16,
    /// The patterns of the keys for which a publish creates the topic.
    history_topics: Box<[Name]>,
    /// Whether a forbidden QoS 1 or 2 publish is acknowledged if the client's version cannot express a refusal.
    pub(crate) acknowledge_forbidden: bool,
    /// Whether a client certificate logs in even if `CONNECT` has a password.
    pub(crate) prefer_certificate: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sessions_max: 200_000,
            queued_messages_max: 10_000,
            session_expiry_seconds_max: u32::MAX,
            keep_alive_seconds_max: 0,
            receive_max: 8192,
            inflight_max: 1024,
            history_topics: Box::default(),
            acknowledge_forbidden: false,
            prefer_certificate: false,
        }
    }
}

impl Settings {
    pub(crate) fn read(section: &Value) -> Result<Self, String> {
        let mut settings = Self::default();
        read_section(crate::NAME, KEYS, section, |setting| {
            let long = |min| setting.number(min, u32::MAX.into()).map(|number| number as u32);
            let short = |min, max: u16| setting.number(min, max.into()).map(|number| number as u16);
            let flag = || {
                let invalid = || format!("{} = {}: must be true or false", setting.key, setting.value);
                setting.value.as_bool().ok_or_else(invalid)
            };
            match setting.key {
                "sessions_max" => settings.sessions_max = long(1)?,
                "queued_messages_max" => settings.queued_messages_max = long(1)?,
                "session_expiry_seconds_max" => settings.session_expiry_seconds_max = long(0)?,
                "keep_alive_seconds_max" => settings.keep_alive_seconds_max = short(0, u16::MAX)?,
                "history_topics" => settings.history_topics = read_history_topics(setting.value)?,
                "receive_max" => settings.receive_max = short(1, u16::MAX)?,
                "acknowledge_forbidden" => settings.acknowledge_forbidden = flag()?,
                "prefer_certificate" => settings.prefer_certificate = flag()?,
                _ => settings.inflight_max = short(1, crate::session::INFLIGHT_MAX)?,
            }
            Ok(())
        })?;
        Ok(settings)
    }

    pub(crate) fn keeps_history(&self, key: &str) -> bool {
        self.history_topics.iter().any(|pattern| topic::matches(pattern, key) && !topic::hides(pattern, key))
    }
}

fn read_history_topics(value: &Value) -> Result<Box<[Name]>, String> {
    let read_pattern = |filter: &Value| {
        // MQTT takes `*` literally, so `sensors.*` would silently match nothing.
        let filter = Filter::parse(filter.as_str().filter(|text| !text.contains('*'))?).ok()?;
        filter.group.is_empty().then_some(filter.pattern)
    };
    let filters = value.as_array().filter(|filters| filters.len() <= HISTORY_FILTERS_MAX);
    let patterns: Option<Box<[Name]>> =
        filters.and_then(|filters| filters.iter().map(read_pattern).collect());
    patterns.ok_or_else(|| {
        format!(
            "history_topics = {value}: must be a list of at most {HISTORY_FILTERS_MAX} MQTT topic filters, \
             such as [\"sensors/#\"]"
        )
    })
}
