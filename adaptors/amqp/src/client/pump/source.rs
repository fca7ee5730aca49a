//! Consumes the source's queue, acknowledges what the target has confirmed, and finds out when the queue is empty.

use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;

use super::{Pump, Stored};
use crate::client::connection::{BODY_BYTES_MAX, Closed, Connection, Input};
use crate::client::endpoints::{bind, consume, consumer_tag, declare, is_stream_refusal, source_error};
use crate::client::window::Message;
use crate::codec::Method;

/// How often the source is bound again, and its length is read while the route has a consumer and runs for good.
const INSPECT_INTERVAL: Duration = Duration::from_secs(5);
/// How long a source with other consumers must be empty. One of them may be a lost connection of this route,
/// whose messages return when the broker misses its heartbeats.
const SHARED_SOURCE_WAIT: Duration = Duration::from_secs(35);
/// How long a source that should be drained may have messages without delivering one.
const WITHHELD_WAIT: Duration = Duration::from_secs(5);

/// What is known about the source's queue, on one connection.
#[derive(Default)]
pub(super) struct SourceState {
    /// The delivery that is being read, and the size of its body once its header has arrived.
    partial: Option<(Message, Option<u64>)>,
    /// The prefetch of the consumer, or 0 until it is requested.
    prefetch: u16,
    is_consuming: bool,
    has_acknowledged: bool,
    may_inspect: bool,
    is_inspecting: bool,
    inspected: Option<Instant>,
    bound: Option<Instant>,
    pub(super) ready: u64,
    /// With `only_existing`, how many messages are left to acknowledge, once the queue's length is known.
    pub(super) remaining: Option<usize>,
    /// What was left on the previous connection. The queue's length omits the messages that it still holds.
    remaining_before: usize,
    /// When the queue was first found empty, if nothing has been delivered since.
    empty_since: Option<Instant>,
    /// When the queue was first found not to be empty, if nothing has been delivered since.
    withheld_since: Option<Instant>,
    pub(super) is_drained: bool,
    /// Whether the next message is too large to be read.
    is_stalled: bool,
}

impl Pump {
    /// Starts consuming once the target is ready: connected, not blocking publishers, and past the refused message.
    pub(super) fn consume(&mut self) {
        if self.queue.prefetch == 0
            && (!self.relay.only_existing || self.queue.remaining.is_some())
            && self.window.is_empty()
            && self.target.connection.as_ref().is_some_and(|target| target.blocker().is_none())
            && let Some(source) = &mut self.source.connection
        {
            self.queue.prefetch = if self.single_prefetch_remaining > 0 { 1 } else { self.relay.prefetch };
            consume(source, &self.relay.source.queue, self.queue.prefetch);
        }
    }

    pub(super) fn acknowledge(&mut self) {
        if self.relay.ack_holds.is_held() {
            return;
        }
        let leased = self.window.leased();
        let (Some(delivery_tag), Some(source)) = (self.window.take_confirmed(), &mut self.source.connection)
        else {
            return;
        };
        if let Some(remaining) = &mut self.queue.remaining {
            *remaining = remaining.saturating_sub(leased - self.window.leased());
        }
        self.single_prefetch_remaining = self.single_prefetch_remaining.saturating_sub(1);
        if self.single_prefetch_remaining == 0 && self.queue.prefetch < self.relay.prefetch {
            // A prefetch applies only to a new consumer. That starts first, or an auto-delete queue would be
            // deleted. The old one has no credit before the acknowledgement, so no delivery is on its way.
            consume(source, &self.relay.source.queue, self.relay.prefetch);
            source.send(&Method::BasicCancel { consumer_tag: consumer_tag(1), nowait: false });
            self.queue.prefetch = self.relay.prefetch;
        }
        source.send(&Method::BasicAck { delivery_tag, multiple: true });
        self.source.retry_delay = Duration::ZERO;
        self.queue.has_acknowledged = true;
    }

    pub(super) fn poll_source(&mut self, cx: &mut Context<'_>) -> bool {
        // A large refused message fills the window, but without a consumer only replies arrive.
        let reads = self.queue.prefetch == 0 || (!self.window.is_full() && !self.queue.is_stalled);
        let Poll::Ready(result) = self.source.poll(cx, reads) else { return false };
        if let Ok(Some(may_inspect)) = result {
            self.queue.may_inspect = may_inspect;
            self.locate();
        }
        if let Err(closed) = result.and_then(|_| self.read_source()) {
            self.lose_source(closed);
        }
        self.acknowledge();
        true
    }

    fn lose_source(&mut self, closed: Closed) {
        self.is_source_a_stream = is_stream_refusal(&closed);
        self.source.fail(source_error(closed, &self.relay.source.queue));
        let returned = self.window.leased();
        let is_blocked = self.window.first().is_some_and(|(id, _)| self.stored == Stored::RefusedMessage(id));
        // One message may end every connection, and must not use up the delivery limit of those that follow it.
        // The source may have sent more than was read. A lasting route that made progress keeps its speed.
        let may_have_held = self.queue.prefetch > 0 && self.queue.empty_since.is_none();
        if may_have_held && (self.relay.until_empty || is_blocked || !self.queue.has_acknowledged) {
            self.single_prefetch_remaining = self.relay.prefetch.into();
        }
        self.queue = SourceState {
            ready: self.queue.ready + returned as u64,
            remaining_before: self.queue.remaining.unwrap_or(self.queue.remaining_before),
            ..SourceState::default()
        };
        self.window.lose_source(is_blocked);
        if let Some((id, _)) = self.window.first() {
            (self.stored, self.single_prefetch_remaining) =
                (Stored::RefusedMessage(id), self.single_prefetch_remaining.max(returned));
        }
    }

    fn read_source(&mut self) -> Result<(), Closed> {
        let (Some(connection), queue) = (&mut self.source.connection, &mut self.queue) else { return Ok(()) };
        while !queue.is_stalled
            && let Some(input) = connection.next()?
        {
            match (input, &mut queue.partial) {
                (
                    Input::Method(Method::BasicDeliver { delivery_tag: tag, exchange, routing_key, .. }),
                    None,
                ) => {
                    let exchange = exchange.0.to_vec();
                    let key = routing_key.0.to_vec();
                    queue.partial = Some((Message { tag, exchange, key, ..Message::default() }, None));
                    queue.ready = queue.ready.saturating_sub(1);
                    queue.empty_since = None;
                    queue.withheld_since = None;
                    self.source.error = None;
                }
                (Input::Header(header), Some(_)) if header.body_bytes > BODY_BYTES_MAX => {
                    let bytes = header.body_bytes;
                    self.source.error = Some(format!("a message has {bytes} bytes, above {BODY_BYTES_MAX}"));
                    queue.is_stalled = true;
                }
                (Input::Header(header), Some((message, size @ None))) => {
                    message.properties = header.properties.to_vec();
                    *size = Some(header.body_bytes);
                }
                (Input::Body(bytes), Some((message, Some(size))))
                    if (message.body.len() + bytes.len()) as u64 <= *size =>
                {
                    message.body.extend_from_slice(bytes);
                }
                (Input::Method(Method::QueueDeclareOk { message_count, consumer_count, .. }), None) => {
                    queue.is_inspecting = false;
                    queue.ready = message_count.into();
                    if self.relay.only_existing && queue.remaining.is_none() {
                        queue.remaining = Some(queue.remaining_before.max(message_count as usize));
                    }
                    if !queue.is_consuming {
                        continue;
                    }
                    if message_count == 0 {
                        queue.withheld_since = None;
                        self.source.error = None;
                        self.single_prefetch_remaining = self.single_prefetch_remaining.min(1);
                    } else if self.relay.until_empty
                        && self.window.is_empty()
                        && queue.withheld_since.get_or_insert_with(Instant::now).elapsed() >= WITHHELD_WAIT
                    {
                        let causes =
                            "they are delayed, the queue is paused, or another consumer is the active one";
                        self.source.error = Some(format!("the queue withholds its messages: {causes}"));
                    }
                    // A quorum queue without a leader reports no messages, but then no consumers either. A
                    // second reading rules out deliveries that were on their way during the first.
                    if message_count > 0 || consumer_count == 0 || !self.window.is_empty() {
                        queue.empty_since = None;
                    } else if let Some(since) = queue.empty_since {
                        let is_certain = consumer_count == 1 || since.elapsed() >= SHARED_SOURCE_WAIT;
                        queue.is_drained = self.relay.until_empty && is_certain;
                    } else {
                        queue.empty_since = Some(Instant::now());
                    }
                }
                (Input::Method(Method::BasicConsumeOk { .. }), None) => {
                    queue.is_consuming = true;
                    self.source.error = None;
                }
                (
                    Input::Method(
                        Method::BasicQosOk {} | Method::QueueBindOk {} | Method::BasicCancelOk { .. },
                    ),
                    None,
                ) => {}
                (Input::Method(Method::BasicCancel { .. }), _) => {
                    return Err("the broker cancelled the consumer".to_owned().into());
                }
                _ => return Err("the broker sent an unexpected frame".to_owned().into()),
            }
            let is_complete =
                |(message, size): &mut (Message, Option<u64>)| *size == Some(message.body.len() as u64);
            // Deliveries beyond the initial length return to the source when the connection closes.
            if let Some((message, _)) = queue.partial.take_if(is_complete)
                && queue.remaining.is_none_or(|remaining| self.window.leased() < remaining)
            {
                self.window.push(message);
            }
        }
        queue.is_drained &= queue.empty_since.is_some();
        Ok(())
    }

    pub(super) fn tick_source(&mut self) {
        if let Some(Err(closed)) = self.source.connection.as_mut().map(Connection::keep_alive) {
            self.lose_source(closed);
        }
        let queue = &mut self.queue;
        // Without a consumer, only these declarations keep a queue with `x-expires` from being deleted.
        let is_due = queue.prefetch == 0
            || (self.relay.until_empty && self.window.is_empty())
            || queue.inspected.is_none_or(|at| at.elapsed() >= INSPECT_INTERVAL);
        if let Some(connection) = &mut self.source.connection
            && is_due
            && queue.may_inspect
            && !queue.is_inspecting
        {
            let source = &self.relay.source;
            let now = Instant::now();
            queue.is_inspecting = true;
            queue.inspected = Some(now);
            connection.send(&declare(&source.queue, true));
            // The exchange may have been deleted and declared anew.
            if queue.bound.get_or_insert(now).elapsed() >= INSPECT_INTERVAL
                && let Some(bind) = bind(source).filter(|_| !source.is_draining)
            {
                queue.bound = Some(now);
                connection.send(&bind);
            }
        }
    }
}
