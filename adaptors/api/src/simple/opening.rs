//! What a protocol knows when a connection opens, including its settings.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::session::SessionContext;

/// What carries a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Transport {
    /// A byte stream, with or without TLS.
    Tcp,
    /// WebSocket messages.
    WebSocket,
    /// The datagrams of one peer.
    Udp,
}

/// A new connection, as [`SimpleProtocol::on_open`](super::SimpleProtocol::on_open) sees it.
pub struct Opening {
    peer: SocketAddr,
    listener: &'static str,
    transport: Transport,
    settings: Arc<Value>,
    query: Vec<(String, String)>,
}

impl Opening {
    pub(super) fn new(context: &SessionContext, transport: Transport, query: Vec<(String, String)>) -> Self {
        let settings = Arc::clone(&context.settings);
        Self { peer: context.peer, listener: context.listener, transport, settings, query }
    }

    /// Returns the name of the listener.
    #[must_use]
    pub fn listener(&self) -> &'static str {
        self.listener
    }

    /// Returns what carries the connection.
    #[must_use]
    pub fn transport(&self) -> Transport {
        self.transport
    }

    /// Returns the client's address.
    #[must_use]
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Returns a query parameter of the WebSocket's URL.
    #[must_use]
    pub fn query(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Reads `[protocols.NAME]` as the `settings` type of [`register_protocol!`](crate::register_protocol).
    ///
    /// # Errors
    /// Fails if the section does not fit `T`. The error has no details, because the client receives it.
    pub fn settings<T: DeserializeOwned>(&self) -> Result<T, &'static str> {
        read_settings(&self.settings).map_err(|_| "the protocol's settings are missing or invalid")
    }
}

/// Deserializes a protocol's configuration section. An absent section counts as an empty one.
///
/// # Errors
/// Names the key that is unknown, missing or invalid. A value of the wrong type is left out, because it may be a secret.
pub fn read_settings<T: DeserializeOwned>(section: &Value) -> Result<T, String> {
    let empty = Value::Object(Map::new());
    let section = if section.is_null() { &empty } else { section };
    serde_path_to_error::deserialize(section).map_err(|error| {
        let message = error.inner().to_string();
        let problem = ["invalid type", "invalid value", "unknown variant"]
            .into_iter()
            .find(|problem| message.starts_with(*problem));
        match (problem, message.rsplit_once(", expected ")) {
            (Some(problem), Some((_, expected))) => {
                format!("{}: {problem}, expected {expected}", error.path())
            }
            _ => error.to_string(),
        }
    })
}
