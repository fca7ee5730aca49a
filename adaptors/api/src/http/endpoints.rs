//! The listeners that clients can connect to, for API descriptions.

use std::net::SocketAddr;

use framegate_broker::Name;

/// The endpoints of this node, which the server puts into its state.
#[derive(Debug, Default)]
pub struct Endpoints(pub Vec<Endpoint>);

/// A listener that serves a protocol to clients.
#[derive(Debug)]
pub struct Endpoint {
    /// The listener's name in the configuration.
    pub name: &'static str,
    /// The protocol of a TCP or WebSocket listener, or else `http`.
    pub protocol: &'static str,
    /// `http`, `ws` or the name of a TCP protocol, followed by `s` with TLS.
    pub scheme: String,
    /// The bound address.
    pub addr: SocketAddr,
    /// The vhost of clients that do not select one.
    pub vhost: Name,
}
