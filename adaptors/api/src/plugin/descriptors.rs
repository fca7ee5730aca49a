//! Constructors for mounts, and the configuration keys that the server handles for a plugin.

use std::sync::Arc;

use serde_json::Value;

use super::protocol::{CheckListener, Protocol};
use super::registry::{DefaultListener, Mount, OpenWebSocket, Serve};
use crate::http::client::HttpContext;
use crate::http::cors::check_origin;
use crate::session::{Session, SessionContext};

/// The key that lists the origins whose pages may open a plugin's WebSockets.
const CORS_ORIGINS: &str = "cors_origins";

impl Protocol {
    /// Validates the protocol's configuration section.
    ///
    /// If the protocol has a WebSocket mount, the section may have `cors_origins` even though `check` does
    /// not know that key.
    ///
    /// # Errors
    /// Names the key, its value and the allowed values.
    pub fn validate(&self, section: &Value) -> Result<(), String> {
        if let Some(check) = self.check_listener {
            // Only the server knows the kind of each listener, so any kind will do here.
            let fits = |table| self.mounts.iter().any(|mount| check(mount.name, table).is_ok());
            let misfit = section.as_object().into_iter().flatten().find(|(_, table)| !fits(table));
            return misfit.map_or(Ok(()), |(name, _)| Err(format!("{name}: not the settings of a listener")));
        }
        let Some((origins, own_keys)) = self.split_server_keys(section) else { return (self.check)(section) };
        let not_a_list = || format!("{CORS_ORIGINS} = {origins}: expected a list of strings");
        for origin in origins.as_array().ok_or_else(not_a_list)? {
            check_origin(origin.as_str().ok_or_else(not_a_list)?)?;
        }
        (self.check)(&own_keys)
    }

    /// Returns the function of [`listener_settings`](Self::listener_settings), if each listener has its own settings.
    #[must_use]
    pub fn listener_check(&self) -> Option<CheckListener> {
        self.check_listener
    }

    /// Returns whether the protocol has declared [`anonymous_routes`](Self::anonymous_routes).
    #[must_use]
    pub fn has_anonymous_routes(&self) -> bool {
        self.has_anonymous_routes
    }

    /// Returns the settings for [`SessionContext`], which lack the keys that only the server knows.
    #[must_use]
    pub fn session_settings(&self, section: &Arc<Value>) -> Arc<Value> {
        self.split_server_keys(section)
            .map_or_else(|| Arc::clone(section), |(_, own_keys)| Arc::new(own_keys))
    }

    /// Returns the value of `cors_origins` and the other keys, unless the plugin accepts the section whole.
    fn split_server_keys(&self, section: &Value) -> Option<(Value, Value)> {
        let has_websocket = self.mounts.iter().any(|mount| matches!(mount.serve, Serve::WebSocket { .. }));
        let mut own_keys = section.as_object().filter(|_| has_websocket)?.clone();
        let origins = own_keys.remove(CORS_ORIGINS).filter(|_| (self.check)(section).is_err())?;
        Some((origins, if own_keys.is_empty() { Value::Null } else { own_keys.into() }))
    }
}

pub(super) fn check_no_keys(section: &Value) -> Result<(), String> {
    match section {
        Value::Null => Ok(()),
        Value::Object(keys) => match keys.keys().next() {
            Some(key) => Err(format!("{key}: unknown key; this protocol has no settings")),
            None => Ok(()),
        },
        other => Err(format!("{other}: expected a section")),
    }
}

impl Mount {
    /// Describes an endpoint of any kind.
    #[must_use]
    pub const fn new(name: &'static str, default: DefaultListener, serve: Serve) -> Self {
        Self { name, default, serve }
    }

    /// Describes a TCP listener.
    #[must_use]
    pub const fn stream(
        name: &'static str,
        default: DefaultListener,
        open: fn(&SessionContext) -> Box<dyn Session>,
    ) -> Self {
        Self::new(name, default, Serve::Stream(open))
    }

    /// Describes HTTP routes.
    #[must_use]
    pub const fn http(
        name: &'static str,
        default: DefaultListener,
        routes: fn(&HttpContext) -> axum::Router,
    ) -> Self {
        Self::new(name, default, Serve::Http(routes))
    }

    /// Describes a WebSocket endpoint. To serve a TCP protocol on it, see [`Session::is_byte_stream`].
    #[must_use]
    pub const fn websocket(
        name: &'static str,
        default: DefaultListener,
        path: &'static str,
        subprotocols: &'static [&'static str],
        open: OpenWebSocket,
    ) -> Self {
        Self::new(name, default, Serve::WebSocket { path, subprotocols, open })
    }
}
