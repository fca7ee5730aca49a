//! What a server calls to run the plugins. A plugin needs none of it.

pub use crate::driver::{DriverDeps, DriverMetrics, ServerSocket, drive_stream, drive_websocket};
pub use crate::http::websocket::websocket_router;
pub use crate::plugin::counters::server_counters;
pub use crate::plugin::import::{AskBroker, Import, Importer, OpenImport, imports};
#[doc(hidden)]
pub use crate::plugin::import::{ConfigImport, ReadText};
pub use crate::plugin::protocol::ProtocolPlugin;
pub use crate::plugin::registry::RegistryError;
pub use crate::plugin::table::{is_active, protocols, replaced_protocols};

/// Registers a [`Protocol`](crate::Protocol) of this repository, which an outside plugin can replace.
///
/// Write `submit_bundled! { Protocol::new(NAME, MOUNTS).adaptor(build) }` in the package `framegate-NAME`. In any other
/// package, it is the same as `inventory::submit!`.
#[macro_export]
macro_rules! submit_bundled {
    ($protocol:expr) => {
        $crate::inventory::submit! { $crate::Protocol::bundled($protocol, env!("CARGO_PKG_NAME")) }
    };
}
