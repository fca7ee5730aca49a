//! The listeners that clients can connect to, for API descriptions.

use std::net::SocketAddr;

use framegate_broker::Name;

/// The endpoints of this node, which the server puts into its state.
#[derive(Debug, Default)]
pub struct Endpoints(pub Vec<Endpoint>);

impl Endpoints {
    /// Returns whether the listener `name` is UDP.
    #[must_use]
    pub fn is_udp(&self, name: &str) -> bool {
        self.0.iter().any(|endpoint| endpoint.name == name && endpoint.scheme == "udp")
    }
}

/// A listener that serves a protocol to clients.
#[derive(Debug)]
pub struct Endpoint {
    /// The listener's name in the configuration.
    pub name: &'static str,
    /// The protocol of a TCP, UDP or WebSocket listener, or else `http`.
    pub protocol: &'static str,
    /// `http`, `ws`, `udp` or the name of a TCP protocol, followed by `s` with TLS.
    pub scheme: String,
    /// The bound address.
    pub addr: SocketAddr,
    /// The vhost of clients that do not select one.
    pub vhost: Name,
}
