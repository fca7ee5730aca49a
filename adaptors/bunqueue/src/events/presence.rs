//! Connection tracking for metrics and `client:*` events.

use std::sync::Arc;

use serde_json::json;
use uuid::Uuid;

use super::hub::Hub;
use crate::metrics::{Connected, Transport};
use crate::services::Services;

/// Reports a client as connected until it is dropped.
pub(crate) struct Presence {
    hub: Arc<Hub>,
    id: Uuid,
    transport: Transport,
    _connected: Connected,
}

impl Presence {
    pub(crate) fn new(transport: Transport, services: &Services) -> Self {
        let id = Uuid::now_v7();
        let hub = Arc::clone(&services.hub);
        let presence = Self { hub, id, transport, _connected: Connected::new(&services.metrics, transport) };
        presence.emit("client:connected");
        presence
    }

    pub(crate) fn emit_auth_failure(&self) {
        self.emit("auth:failed");
    }

    fn emit(&self, name: &'static str) {
        if self.hub.is_active() {
            self.hub.emit(name, json!({"clientId": self.id.to_string(), "transport": self.transport.name()}));
        }
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        self.emit("client:disconnected");
    }
}
