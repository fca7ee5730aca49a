//! The `protocols.bunqueue` configuration section.

use framegate_adaptor_api::webhook::{AddressFilter, IpNetwork};
use serde::Deserialize;
use serde_json::Value;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    webhooks: Webhooks,
    /// Origins that may use the HTTP API. `*` allows all.
    pub(crate) cors_origins: Vec<String>,
    /// Whether `/prometheus` requires authentication. It names the job queues, so it does by default, unlike in bunqueue.
    pub(crate) metrics_auth: bool,
    /// The member of a job's data that receives the attributes of another protocol's message.
    pub(crate) attributes_key: Option<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            webhooks: Webhooks::default(),
            cors_origins: Vec::new(),
            metrics_auth: true,
            attributes_key: None,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Webhooks {
    /// Non-public addresses and CIDR blocks that webhooks may target.
    allow_addresses: Vec<String>,
}

impl Settings {
    /// Parses and validates the section. A missing section yields the defaults.
    pub(crate) fn read(section: &Value) -> Result<Self, String> {
        if section.is_null() {
            return Ok(Self::default());
        }
        let settings = Self::deserialize(section).map_err(|error| error.to_string())?;
        if let Some(key) = settings.attributes_key.as_ref().filter(|key| !(1..=64).contains(&key.len())) {
            return Err(format!("invalid attributes_key {key:?}: expected 1 to 64 bytes"));
        }
        for text in &settings.webhooks.allow_addresses {
            text.parse::<IpNetwork>().map_err(|error| format!("webhooks.allow_addresses: {error}"))?;
        }
        Ok(settings)
    }

    /// Builds the SSRF guard for webhook targets.
    pub(crate) fn address_filter(&self) -> AddressFilter {
        AddressFilter::new(
            self.webhooks.allow_addresses.iter().filter_map(|text| text.parse().ok()).collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn errors_name_the_invalid_key() {
        assert_eq!(Settings::read(&Value::Null), Ok(Settings::default()));
        assert!(Settings::read(&json!({"webhooks": {"allow_addresses": ["127.0.0.1"]}})).is_ok());
        let error = Settings::read(&json!({"webhooks": {"allow_addresses": ["here"]}})).unwrap_err();
        assert!(error.starts_with("webhooks.allow_addresses: invalid network \"here\""), "{error}");
        assert!(Settings::read(&json!({"color": 1})).is_err());
    }
}
