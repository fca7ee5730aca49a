//! A durable queue whose messages are records of a plugin: the gateway is its only consumer and holds them all, so that a start
//! finds every record that was never settled. Knows nothing of what a record says, and waits for nobody.

use framegate_broker::{
    Answer, Consume, ConsumerId, Define, Delivery, Lease, Name, Outcome, Principal, Publish, Query,
    QueueProperties, QueueSpec, Reply, Request, Seq, Settle,
};
use framegate_frame::Frame;

/// The queue, and the user that its messages are from. What others put into it is no record.
///
/// Register the name as an [`InternalQueue`](framegate_broker::InternalQueue) to keep clients out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordQueue(pub &'static str);

impl RecordQueue {
    /// Its name.
    #[must_use]
    pub fn name(self) -> Name {
        Name::from_static(self.0)
    }

    /// The principal that reads and writes records.
    #[must_use]
    pub fn keeper(self) -> Principal {
        Principal::internal(self.name())
    }

    /// Declares it.
    #[must_use]
    pub fn declare(self) -> Request {
        Self::declare_as(self.name())
    }

    /// Declares a queue like it. Messages are seen only when they are on disk: what is seen is what survives.
    #[must_use]
    pub fn declare_as(name: Name) -> Request {
        let properties = QueueProperties { deliver_durable: true, ..QueueProperties::default() };
        Request::Define(Define::Queue(QueueSpec { name, durable: true, properties, ..QueueSpec::default() }))
    }

    /// Takes everything that is in it, and keeps it.
    #[must_use]
    pub fn consume(self, consumer: ConsumerId) -> Request {
        Request::Consume(Consume { exclusive: true, ..Consume::new(consumer, self.name()) })
    }

    /// Asks how many records have not been handed out yet: `ready` of a [`Reply::Queue`].
    #[must_use]
    pub fn look(self) -> Request {
        Request::Query(Query::Queue(self.name()))
    }

    /// Whether all have, by the reply to [`look`](Self::look).
    #[must_use]
    pub fn is_handed_out(reply: &Reply) -> bool {
        matches!(reply, Reply::Queue(queue) if queue.ready == 0)
    }

    /// A record, answered when it is on disk.
    #[must_use]
    pub fn publish(self, frame: Frame) -> Publish {
        Publish {
            persistent: true,
            answer: Answer::Reply,
            publisher: Some(self.name()),
            ..Publish::new(Name::default(), self.name(), frame)
        }
    }

    /// Whether the gateway wrote the message.
    #[must_use]
    pub fn is_own(self, delivery: &Delivery) -> bool {
        delivery.envelope.publisher.as_deref() == Some(self.0)
    }

    /// Removes records that `consumer` holds. Nothing is answered.
    #[must_use]
    pub fn forget(consumer: ConsumerId, seqs: Vec<Seq>) -> Request {
        let lease = Lease::Positions(consumer, seqs);
        Request::Settle(Settle { lease, outcome: Outcome::Ack, answer: false })
    }
}
