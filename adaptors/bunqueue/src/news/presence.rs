//! Connection tracking for metrics and `client:*` events.

use std::sync::Arc;

use serde_json::json;
use uuid::Uuid;

use super::hub::Hub;
use crate::measures::{Connected, Transport};

/// Reports a client as connected until it is dropped.
pub(crate) struct Presence {
    hub: Arc<Hub>,
    id: Uuid,
    transport: Transport,
    _connected: Connected,
}

impl Presence {
    pub(crate) fn new(transport: Transport, hub: &Arc<Hub>) -> Self {
        let (id, hub) = (Uuid::now_v7(), Arc::clone(hub));
        let presence = Self { hub, id, transport, _connected: Connected::new(transport) };
        presence.tell("client:connected");
        presence
    }

    pub(crate) fn was_refused(&self) {
        self.tell("auth:failed");
    }

    fn tell(&self, name: &'static str) {
        if self.hub.is_on() {
            self.hub.tell(name, json!({"clientId": self.id.to_string(), "transport": self.transport.name()}));
        }
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        self.tell("client:disconnected");
    }
}
