//! Starts a consumer on a queue that may not exist yet.

use framegate_broker::{BrokerError, Consume, Define, Effect, QueueSpec, Request, RequestId};

use super::outbound::Outbound;

/// Starts consumers, and declares their queues if they are missing.
///
/// An existing queue is used whatever its arguments, and consuming from it needs no configure permission.
/// The session sees one reply, that of the consumer, and needs no state for the declaration.
///
/// ```
/// use framegate_adaptor_api::broker::{Consume, ConsumerId, Effect, Name, QueueSpec, Reply, RequestId};
/// use framegate_adaptor_api::{ConsumeOrDeclare, Outbound};
///
/// let mut consumers = ConsumeOrDeclare::default();
/// let mut out = Outbound::default();
/// let consume = Consume::new(ConsumerId(1), Name::from_static("orders"));
/// consumers.start(RequestId(1), consume, QueueSpec { durable: true, ..QueueSpec::default() }, &mut out);
///
/// // `Session::effect` passes every effect through the filter, which takes the declaration's reply.
/// assert!(consumers.filter(Effect::Reply(RequestId(1), Ok(Reply::Done))).is_none());
/// assert!(consumers.filter(Effect::Reply(RequestId(1), Ok(Reply::Done))).is_some());
/// ```
#[derive(Debug, Default)]
pub struct ConsumeOrDeclare {
    /// Each request in progress, with the result of its declaration once that is known.
    pending: Vec<(RequestId, Option<Result<(), BrokerError>>)>,
}

impl ConsumeOrDeclare {
    /// Requests the declaration and the consumer. The queue's name is taken from `consume`, not from `spec`.
    pub fn start(&mut self, id: RequestId, consume: Consume, spec: QueueSpec, out: &mut Outbound) {
        let spec = QueueSpec { name: consume.queue.clone(), ..spec };
        out.request(id, Request::Define(Define::Queue(spec)));
        out.request(id, Request::Consume(consume));
        self.pending.push((id, None));
    }

    /// Returns the effect, unless it is the reply to a declaration.
    ///
    /// If the queue is missing because its declaration failed, the consumer's reply has that error.
    pub fn filter(&mut self, effect: Effect) -> Option<Effect> {
        let Effect::Reply(id, result) = effect else { return Some(effect) };
        let Some(index) = self.pending.iter().position(|(pending, _)| *pending == id) else {
            return Some(Effect::Reply(id, result));
        };
        let result = match (self.pending.swap_remove(index).1, result) {
            (None, declared) => {
                self.pending.push((id, Some(declared.map(drop))));
                return None;
            }
            (Some(Err(cause)), Err(BrokerError::NotFound { .. })) => Err(cause),
            (Some(_), result) => result,
        };
        Some(Effect::Reply(id, result))
    }
}
