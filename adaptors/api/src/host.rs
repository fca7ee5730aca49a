//! What a server calls to run the plugins. A plugin needs none of it.

pub use crate::driver::{DriverDeps, DriverMetrics, ServerSocket, drive_stream, drive_websocket};
pub use crate::http::websocket::websocket_router;
pub use crate::plugin::bundled::{Bundled, registered, replaced_protocols};
pub use crate::plugin::counters::server_counters;
pub use crate::plugin::import::imports;
pub use crate::plugin::registry::{protocols, start_tasks};

/// Like `inventory::submit!`, but an outside plugin can replace the descriptor if this is the package
/// `framegate-NAME` of the protocol `NAME`. In any other package, the two are the same.
#[doc(hidden)]
#[macro_export]
macro_rules! submit_bundled {
    ($descriptor:expr) => {
        $crate::inventory::submit! { $crate::host::Bundled::new(env!("CARGO_PKG_NAME"), &$descriptor) }
    };
}
