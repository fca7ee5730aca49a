//! What a server calls to run the plugins. A plugin needs none of it.

#[doc(hidden)]
pub use crate::compat::registries::{Bundled, CopyName, ListedCopy, ListedParts};
pub use crate::driver::{DriverDeps, DriverMetrics, ServerSocket, drive_stream, drive_websocket};
pub use crate::http::websocket::websocket_router;
pub use crate::plugin::counters::server_counters;
#[doc(hidden)]
pub use crate::plugin::counters::state_counters;
pub use crate::plugin::import::{AskBroker, Import, OpenImport, imports};
#[doc(hidden)]
pub use crate::plugin::import::{ConfigImport, ReadText};
pub use crate::plugin::registry::{ProtocolPlugin, RegistryError, protocols, start_tasks};
pub use crate::plugin::table::{registered, replaced_protocols};

/// Registers a [`Protocol`](crate::Protocol) of this repository, which an outside plugin can replace.
///
/// Write `submit_bundled! { Protocol::new(NAME, MOUNTS).adaptor(build) }` in the package `framegate-NAME`. In any other
/// package, it is the same as `inventory::submit!`. It also accepts the descriptors of [`compat`](crate::compat).
#[macro_export]
macro_rules! submit_bundled {
    (Protocol::new $arguments:tt $(.$hook:ident $values:tt)*) => {
        $crate::submit_listed!(
            Protocol::new $arguments $(.$hook $values)*.bundled(env!("CARGO_PKG_NAME")),
            hooks: $($hook)*
        );
    };
    (AdaptorPlugin $($rest:tt)*) => { $crate::submit_listed!(@single AdaptorPlugin.name, AdaptorPlugin $($rest)*); };
    (ProtocolPlugin $($rest:tt)*) => { $crate::submit_listed!(@single ProtocolPlugin.name, ProtocolPlugin $($rest)*); };
    (TaskPlugin $($rest:tt)*) => { $crate::submit_listed!(@single TaskPlugin.protocol, TaskPlugin $($rest)*); };
    (ImportPlugin $($rest:tt)*) => { $crate::submit_listed!(@single ImportPlugin.protocol, ImportPlugin $($rest)*); };
    ($descriptor:expr) => { $crate::submit_listed!(@wrap $descriptor); };
}
