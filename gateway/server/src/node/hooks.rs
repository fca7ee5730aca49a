//! Collects the hooks with which the server starts its brokers.

use std::sync::Arc;

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::internal::broker_hooks;
use framegate_broker::{Hooks, QueueType};
use framegate_management::identity::Identity;
use framegate_management::internal::SCHEMA_COMPILER;

use crate::otlp::SpanExporter;

/// Returns the hooks that read messages and stored data, which mirrors and offline commands need too.
pub(crate) fn for_data(adaptors: &Adaptors) -> Hooks {
    Hooks { schema_compiler: Some(SCHEMA_COMPILER), ..broker_hooks(adaptors) }
}

/// Returns the hooks of the shards that a node owns.
pub(crate) fn for_owner(
    adaptors: &Adaptors,
    identity: &Arc<Identity>,
    span_exporter: Option<&SpanExporter>,
) -> Hooks {
    // Weak, because the identity service holds the broker of shard 0.
    let vhosts = Arc::downgrade(identity);
    let users = Arc::downgrade(identity);
    let default_queue_type = move |vhost: &str| {
        let directory = vhosts.upgrade()?.directory();
        QueueType::parse(directory.vhost(vhost)?.default_queue_type.as_deref()?)
    };
    let is_ownerless = move |name: &str, account: u64| {
        users.upgrade().is_some_and(|identity| identity.directory().is_ownerless(name, account))
    };
    Hooks {
        tracer: span_exporter.map(SpanExporter::tracer),
        default_queue_type: Some(Arc::new(default_queue_type)),
        is_ownerless: Some(Arc::new(is_ownerless)),
        ..for_data(adaptors)
    }
}
