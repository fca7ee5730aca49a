//! What a session, which has no broker handle, needs to know about the queues of a vhost.

use std::sync::OnceLock;

use framegate_broker::{Broker, Name, QueueType};

use super::state::ServerState;

type DefaultType = Box<dyn Fn(&str) -> Option<QueueType> + Send + Sync>;

#[derive(Default)]
struct VhostQueues(OnceLock<(Broker, DefaultType)>);

impl ServerState {
    /// Supplies the answers of [`Self::default_queue_type`] and [`Self::is_declared_stream`].
    pub fn describe_queues(&self, broker: Broker, default_type: DefaultType) {
        self.get::<VhostQueues>().0.get_or_init(|| (broker, default_type));
    }

    /// Returns the type of the vhost's queues that are declared without `x-queue-type`.
    #[must_use]
    pub fn default_queue_type(&self, vhost: &str) -> QueueType {
        self.get::<VhostQueues>()
            .0
            .get()
            .and_then(|(_, default_type)| default_type(vhost))
            .unwrap_or_default()
    }

    /// Returns whether a topic was declared, as opposed to being created on first use. It checks no permission.
    #[must_use]
    pub fn is_declared_stream(&self, vhost: &Name, name: &Name) -> bool {
        let queues = self.get::<VhostQueues>();
        let Some((broker, _)) = queues.0.get() else { return false };
        broker.admin().policies(vhost).declared_retention(name).is_some()
    }
}
