//! The names of queues and consumer groups that a protocol keeps for itself.

use crate::types::internal;

/// The names that a protocol reserves in every vhost. Register them with `inventory::submit!`.
///
/// They are registered at link time, so that stored data stays protected while the protocol is off or replaced.
#[derive(Debug)]
pub struct ReservedNames {
    /// Queues that only [`Principal::internal`](crate::Principal::internal) can use, and that no exchange routes to.
    pub private_queues: &'static [&'static str],
    /// Queues that clients can publish to, such as a reply address, but cannot read or configure.
    pub write_only_queues: &'static [&'static str],
    /// The prefixes of generated reply queues. A topic publish to such a name goes to the queue, and creates no topic.
    pub reply_prefixes: &'static [&'static str],
    /// Recognizes the consumer groups that belong to one subscriber. A client needs `configure` on the topic to join
    /// one by name.
    pub is_private_group: fn(&str) -> bool,
    /// Returns the id of the webhook that a group belongs to. Such a group keeps the dead letters which have no other
    /// place, and the protocol deletes the topics that hold them.
    pub webhook_of_group: fn(&str) -> Option<&str>,
}

inventory::collect!(ReservedNames);

impl ReservedNames {
    /// Reserves nothing.
    pub const NONE: Self = Self {
        private_queues: &[],
        write_only_queues: &[],
        reply_prefixes: &[],
        is_private_group: |_| false,
        webhook_of_group: |_| None,
    };

    /// Returns whether the broker or a protocol reserves a queue of this name.
    ///
    /// Such a name is also reserved as the [publisher](crate::Envelope::publisher) of a message. Only the server
    /// can set it, and consumers see it only in the queue to which the server published the message.
    #[must_use]
    pub fn is_internal_queue(name: &str) -> bool {
        internal::is_internal(name)
    }

    pub(crate) fn all() -> impl Iterator<Item = &'static Self> {
        inventory::iter::<Self>.into_iter()
    }
}
