//! Links the protocol plugins, which are the optional dependencies in the manifest.
//! Each plugin registers itself. The generated `use` lines keep the linker from dropping it.

use framegate_adaptor_api::broker::ReservedNames;
use framegate_adaptor_api::inventory;

include!(concat!(env!("OUT_DIR"), "/protocols.rs"));

// Stored data can have these queues even if the binary does not link the protocol that owns them.
inventory::submit! {
    ReservedNames {
        private_queues: &[
            "framegate.a2a",
            "framegate.eventmesh.hooks",
            "framegate.eventmesh.subscriptions",
            "framegate.webhooks",
            "framegate/webhooks/jobs",
        ],
        write_only_queues: &["framegate.reply.a2a"],
        ..ReservedNames::NONE
    }
}
