//! The section `protocols.mqtt` of the configuration.

use framegate_adaptor_api::read_section;
use framegate_adaptor_api::serde_json::Value;

const KEYS: &[&str] = &[
    "sessions_max",
    "queued_messages_max",
    "session_expiry_seconds_max",
    "keep_alive_seconds_max",
    "receive_max",
    "inflight_max",
    "acknowledge_forbidden",
];

#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) sessions_max: u32,
    pub(crate) queued_messages_max: u32,
    /// `u32::MAX` means that sessions may last forever, as it does in a packet.
    pub(crate) session_expiry_seconds_max: u32,
    /// Zero leaves the choice to the client.
    pub(crate) keep_alive_seconds_max: u16,
    pub(crate) receive_max: u16,
    pub(crate) inflight_max: u16,
    /// Whether a forbidden QoS 1 or 2 publish is acknowledged if the client's version cannot express a refusal.
    pub(crate) acknowledge_forbidden: bool,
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
            acknowledge_forbidden: false,
        }
    }
}

impl Settings {
    pub(crate) fn read(section: &Value) -> Result<Self, String> {
        let mut settings = Self::default();
        read_section(crate::NAME, KEYS, section, |setting| {
            let long = |min| setting.number(min, u32::MAX.into()).map(|number| number as u32);
            let short = |min, max: u16| setting.number(min, max.into()).map(|number| number as u16);
            match setting.key {
                "sessions_max" => settings.sessions_max = long(1)?,
                "queued_messages_max" => settings.queued_messages_max = long(1)?,
                "session_expiry_seconds_max" => settings.session_expiry_seconds_max = long(0)?,
                "keep_alive_seconds_max" => settings.keep_alive_seconds_max = short(0, u16::MAX)?,
                "receive_max" => settings.receive_max = short(1, u16::MAX)?,
                "acknowledge_forbidden" => {
                    let invalid = || format!("{} = {}: must be true or false", setting.key, setting.value);
                    settings.acknowledge_forbidden = setting.value.as_bool().ok_or_else(invalid)?;
                }
                _ => settings.inflight_max = short(1, crate::session::INFLIGHT_MAX)?,
            }
            Ok(())
        })?;
        Ok(settings)
    }
}
