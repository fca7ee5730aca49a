//! The object that describes a user in presence, such as a name and an avatar.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Principal;
use crate::limits::PRESENCE_INFO_BYTES_MAX;
use crate::types::error::BrokerError;

/// A JSON object as text, which all subscriptions of a login share.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(super) struct PresenceInfo(Arc<str>);

impl From<String> for PresenceInfo {
    fn from(json: String) -> Self {
        Self(json.into())
    }
}

impl From<PresenceInfo> for String {
    fn from(info: PresenceInfo) -> Self {
        info.0.to_string()
    }
}

impl Principal {
    /// Sets the [`info`](crate::PresentUser::info) that other users see in presence lists and events.
    ///
    /// # Errors
    /// `Invalid` unless `info` is an object of at most 1,024 bytes of compact JSON.
    pub fn set_presence_info(&mut self, info: &Value) -> Result<(), BrokerError> {
        let json = info.to_string();
        if !info.is_object() || json.len() > PRESENCE_INFO_BYTES_MAX {
            return Err(BrokerError::Invalid {
                what: "presence info",
                value: format!("{} bytes", json.len()),
                reason: "must be a JSON object of at most 1024 bytes",
            });
        }
        self.identity_mut().presence_info = Some(json.into());
        Ok(())
    }

    pub(crate) fn presence_info(&self) -> Option<Arc<str>> {
        self.identity().presence_info.as_ref().map(|info| Arc::clone(&info.0))
    }
}
