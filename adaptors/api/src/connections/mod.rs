//! The registry of a shard's client connections, through which operators list and close them.
//!
//! The driver registers every TCP and WebSocket session. An HTTP route registers its event streams, long
//! polls and own WebSockets with [`HttpPeer::track`]. A registered connection is closed when its credentials
//! are revoked or expire, and counts towards the connection limits of its user and its vhost.
//!
//! In a cluster, the registry of a shard's owner also lists the subscribers that other nodes serve.
//!
//! ```
//! use framegate_adaptor_api::ServerState;
//! use framegate_adaptor_api::connections::{Connections, Disconnect, DisconnectCause};
//!
//! let state = ServerState::default();
//! let disconnect = Disconnect::new(DisconnectCause::Operator, "maintenance");
//! let closed = state.get::<Connections>().close_where(|c| c.endpoint.listener == "http", &disconnect);
//! assert_eq!(closed, 0);
//! ```

mod details;
mod ending_links;
mod entry;
mod http;
mod log;
mod losses;
mod messages;
pub(crate) mod mirror;
mod notice;
mod registration;
mod registry;
mod remote;
mod status;
mod stream;

pub use details::ConnectionDetails;
pub use entry::ConnectionHandle;
pub use framegate_broker::rate_limit::LogLimit;
pub use http::{HttpPeer, Tracked};
pub(crate) use log::Severity;
pub(crate) use losses::LOSS_COUNTERS;
pub use notice::CloseNotice;
pub(crate) use registration::{Registration, wait_for_expiry};
pub(crate) use registry::LoginStage;
pub use registry::{Connections, VHOST_CONNECTIONS};
pub use status::{
    ClientId, ConnectionEnd, ConnectionStatus, Disconnect, DisconnectCause, Endpoint, Transport,
};
pub use stream::{ControlledBody, RenewalError};

/// Returns the longest prefix of `text` that has at most `bytes_max` bytes.
pub(crate) fn truncate(text: &str, bytes_max: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes_max)).unwrap_or_default()
}
