//! Identifier newtypes of the broker API.

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id!(
    /// Identifies a connection. Ids are not reused within a process. Id 0 is the detached connection, which
    /// owns the leases of connectionless calls such as HTTP long polls.
    ConnectionId(u64)
);
id!(
    /// Identifies a consumer or the holder of pulled messages. Chosen by the session, and unique per
    /// connection.
    ConsumerId(u32)
);
id!(
    /// Identifies a set of consumers on one connection that share a prefetch limit.
    PoolId(u32)
);
id!(
    /// Identifies a request. Chosen by the session, and increasing per connection.
    RequestId(u64)
);
id!(
    /// Identifies a queue. The top 8 bits are the shard, and bit 23 marks exclusive and non-durable queues.
    QueueId(u32)
);
id!(
    /// Identifies a topic. The top 8 bits are the shard.
    TopicId(u32)
);
id!(
    /// A message's sequence number in its queue, assigned consecutively at publish time and never changed.
    /// Numbering starts at 1, plus a multiple of 2^40 if the queue id is reused.
    Seq(u64)
);
id!(
    /// An event's position in its topic. Offsets are consecutive and start at 0, or at a multiple of 2^40 if
    /// the topic id is reused.
    Offset(u64)
);
id!(
    /// Identifies a watch: a set of topic patterns, shared by all subscribers with the same patterns.
    WatchId(u32)
);
id!(
    /// A random, single-use token that settles one delivery from any connection.
    Token(u128)
);

impl Token {
    /// The version field of the token as a UUID.
    const VERSION_MASK: u128 = 0xf << 76;
    /// Version 8, which UUIDs reserve for custom use. Other tokens have version 4 or 7.
    const AUTO_ACK_VERSION: u128 = 8 << 76;

    /// Marks the token of a delivery that is leased although its consumer has automatic acks.
    pub(crate) fn for_auto_ack(self) -> Self {
        Self((self.0 & !Self::VERSION_MASK) | Self::AUTO_ACK_VERSION)
    }

    /// Returns whether the consumer has automatic acks, so that its client will not settle the delivery.
    #[must_use]
    pub fn is_for_auto_ack(self) -> bool {
        self.0 & Self::VERSION_MASK == Self::AUTO_ACK_VERSION
    }
}
