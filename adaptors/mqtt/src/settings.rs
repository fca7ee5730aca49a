//! The section `protocols.mqtt` of the configuration.

use framegate_adaptor_api::broker::Name;
use framegate_adaptor_api::internal::{Bounded, parse_section, read_flag, read_value};
use framegate_adaptor_api::serde::{Deserialize, Deserializer};
use framegate_adaptor_api::serde_json::Value;

use crate::session::INFLIGHT_MAX;
use crate::topic::{self, Filter};

/// Every publish is compared with each filter of `history_topics`.
const HISTORY_FILTERS_MAX: usize = 32;

#[derive(Deserialize)]
#[serde(crate = "framegate_adaptor_api::serde", default, deny_unknown_fields)]
pub(crate) struct Settings {
    #[serde(deserialize_with = "Bounded::<1, { u32::MAX as u64 }>::integer")]
    pub(crate) sessions_max: u32,
    #[serde(deserialize_with = "Bounded::<1, { u32::MAX as u64 }>::integer")]
    pub(crate) queued_messages_max: u32,
    /// `u32::MAX` means that sessions may last forever, as it does in a packet.
    #[serde(deserialize_with = "Bounded::<0, { u32::MAX as u64 }>::integer")]
    pub(crate) session_expiry_seconds_max: u32,
    /// Zero leaves the choice to the client.
    #[serde(deserialize_with = "Bounded::<0, 65_535>::integer")]
    pub(crate) keep_alive_seconds_max: u16,
    #[serde(deserialize_with = "Bounded::<1, 65_535>::integer")]
    pub(crate) receive_max: u16,
    #[serde(deserialize_with = "Bounded::<1, { INFLIGHT_MAX as u64 }>::integer")]
    pub(crate) inflight_max: u16,
    /// The patterns of the keys for which a publish creates the topic.
    #[serde(deserialize_with = "read_history_topics")]
    history_topics: Box<[Name]>,
    /// Whether a forbidden QoS 1 or 2 publish is acknowledged if the client's version cannot express a refusal.
    #[serde(deserialize_with = "read_flag")]
    pub(crate) acknowledge_forbidden: bool,
    /// Whether a client certificate logs in even if `CONNECT` has a password.
    #[serde(deserialize_with = "read_flag")]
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
        parse_section(crate::NAME, section)
    }

    pub(crate) fn keeps_history(&self, key: &str) -> bool {
        self.history_topics.iter().any(|pattern| topic::matches(pattern, key) && !topic::hides(pattern, key))
    }
}

fn read_history_topics<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<[Name]>, D::Error> {
    let read_pattern = |filter: &Value| {
        // MQTT takes `*` literally, so `sensors.*` would silently match nothing.
        let filter = Filter::parse(filter.as_str().filter(|text| !text.contains('*'))?).ok()?;
        filter.group.is_empty().then_some(filter.pattern)
    };
    let allowed =
        format!("a list of at most {HISTORY_FILTERS_MAX} MQTT topic filters, such as [\"sensors/#\"]");
    read_value(deserializer, allowed, |value| {
        let filters = value.as_array().filter(|filters| filters.len() <= HISTORY_FILTERS_MAX)?;
        filters.iter().map(read_pattern).collect()
    })
}
