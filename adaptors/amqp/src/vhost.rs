//! Reads the settings of a vhost from the server's user directory.

use framegate_adaptor_api::ServerState;
use framegate_broker::QueueType;
use framegate_management::identity::Identity;

/// Returns the type of queues that are declared without `x-queue-type`.
pub(crate) fn default_queue_type(state: &ServerState, vhost: &str) -> QueueType {
    let configured = || {
        let directory = Identity::of(state)?.directory();
        QueueType::parse(directory.vhost(vhost)?.default_queue_type.as_deref()?)
    };
    configured().unwrap_or_default()
}
