//! What a server calls to run the plugins. A plugin needs none of it.

pub use crate::driver::{DriverDeps, DriverMetrics, ServerSocket, drive_stream, drive_websocket};
pub use crate::http::websocket::websocket_router;
pub use crate::plugin::bundled::{Bundled, CopyName, registered, replaced_protocols};
pub use crate::plugin::counters::server_counters;
#[doc(hidden)]
pub use crate::plugin::counters::state_counters;
pub use crate::plugin::import::imports;
#[doc(hidden)]
pub use crate::plugin::import::{ConfigImport, ReadText};
pub use crate::plugin::registry::{protocols, start_tasks};

/// Like `inventory::submit!`, but an outside plugin can replace the descriptor if this is the package
/// `framegate-NAME` of the protocol `NAME`. In any other package, the two are the same.
#[macro_export]
macro_rules! submit_bundled {
    // Programs can list these four types with `inventory::iter` and read their fields, so each is also
    // submitted as a copy, which the registry recognizes by the address of its name.
    (AdaptorPlugin $($rest:tt)*) => { $crate::submit_bundled!(@listed AdaptorPlugin, name, $($rest)*); };
    (ProtocolPlugin $($rest:tt)*) => { $crate::submit_bundled!(@listed ProtocolPlugin, name, $($rest)*); };
    (TaskPlugin $($rest:tt)*) => { $crate::submit_bundled!(@listed TaskPlugin, protocol, $($rest)*); };
    (ImportPlugin $($rest:tt)*) => { $crate::submit_bundled!(@listed ImportPlugin, protocol, $($rest)*); };
    (@listed $type:ident, $name:ident, $($rest:tt)*) => {
        const _: () = {
            use $crate::host::{Bundled, CopyName};

            const BUNDLED: $type = $type $($rest)*;
            static COPY_NAME: CopyName = CopyName::new(BUNDLED.$name);
            $crate::inventory::submit! { $type { $name: COPY_NAME.as_str(), ..BUNDLED } }
            $crate::inventory::submit! {
                Bundled::new(env!("CARGO_PKG_NAME"), &BUNDLED).with_copy(|entry| {
                    entry.downcast_ref::<$type>().is_some_and(|entry| ::std::ptr::eq(entry.$name, COPY_NAME.as_str()))
                })
            }
        };
    };
    ($descriptor:expr) => {
        $crate::inventory::submit! { $crate::host::Bundled::new(env!("CARGO_PKG_NAME"), &$descriptor) }
    };
}
