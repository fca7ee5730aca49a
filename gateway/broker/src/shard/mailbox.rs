//! Mailboxes: a queue that takes answers for one connection, made together with its only consumer. Both end together.

use super::Shard;
use super::define::made_name;
use crate::types::definition::QueueSpec;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, ConsumerId};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{Consume, Reply};

impl Shard {
    /// Makes the queue and starts its consumer, or neither.
    pub(super) fn open_mailbox(
        &mut self,
        id: ConnectionId,
        vhost: &Name,
        consumer: ConsumerId,
        prefix: &'static str,
    ) -> Result<Reply, BrokerError> {
        let name = Name::new(&made_name(prefix))?;
        let spec =
            QueueSpec { name: name.clone(), exclusive: true, auto_delete: true, ..QueueSpec::default() };
        let queue = self.make_queue(id, vhost, spec)?;
        let consume = Consume { auto_ack: true, ..Consume::new(consumer, name) };
        if let Err(error) = self.consume_at(id, vhost, queue, consume) {
            self.drop_queue(queue, RemovalReason::QueueAutoDeleted);
            return Err(error);
        }
        Ok(self.queue_reply(queue))
    }
}
