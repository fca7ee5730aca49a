//! Links the protocol plugins, which are the optional dependencies in the manifest.
//! Each plugin registers itself. The generated `use` lines keep the linker from dropping it.

use framegate_adaptor_api::broker::InternalQueue;
use framegate_adaptor_api::inventory;

include!(concat!(env!("OUT_DIR"), "/protocols.rs"));

// Stored data can have these queues even if the binary does not link the protocol that owns them.
inventory::submit! { InternalQueue::private("framegate.a2a") }
inventory::submit! { InternalQueue::private("framegate.eventmesh.hooks") }
inventory::submit! { InternalQueue::private("framegate.eventmesh.subscriptions") }
inventory::submit! { InternalQueue::private("framegate.webhooks") }
inventory::submit! { InternalQueue::private("framegate/webhooks/jobs") }
inventory::submit! { InternalQueue::write_only("framegate.reply.a2a") }
