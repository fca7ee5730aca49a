//! Moves the messages of one route from its source to its target, and reconnects either when it fails.
//!
//! Properties and bodies are copied without being converted. Deliveries, publishes, confirms and
//! acknowledgements overlap, up to the route's prefetch.
//!
//! # Order and retries
//!
//! A message that the target has refused or not answered is sent again with all that follow it, so the last copies are
//! in order. Only messages that a half-open connection held can arrive late. A source broker that crashes repeats the messages whose acknowledgements it had not
//! written. RabbitMQ's quorum queues put a returned message behind those that returned earlier, so an
//! interruption while the relay takes one message at a time can delay that message by up to a prefetch.
//!
//! A full queue of this server refuses a message even with `drop-head`, unless the route has a `to_key` or
//! targets an exchange. A retry can leave copies in a topic engine, and in a remote broker's other bound
//! queues or `reject-publish-dlx` target. The delay between retries therefore grows to 30 seconds, or to 10
//! minutes for a remote exchange. It is at most half of the time that the route has been blocked.
//!
//! A message that the target will never accept is stored in the queue `ROUTE.refused`, and then acknowledged. It blocks
//! the route if it cannot be stored, or with `until_empty`, because a move must not finish without it.
//!
//! A relay waits for bindings for one minute after its target exchange, vhost or permission was missing, or
//! after a queue that blocked it was unbound or deleted. Meanwhile it sends one message at a time, and
//! retries an unroutable one. It also takes one message at a time after a connection to the source has failed
//! before its first acknowledgement or, with `until_empty`, at any time. A restart restores the full
//! prefetch.
//!
//! # Limits
//!
//! A relay takes no message above 512 MiB, and pauses reading at 8 MiB. It holds about 9 MiB plus a few
//! copies of its largest message, outside the memory budget of clients. Properties must fit the target's frame
//! limit, and 1 MiB.
//!
//! With `until_empty`, a source that has other consumers counts as empty after 35 seconds. With
//! `only_existing`, up to a prefetch of later messages return to the source as redelivered.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use framegate_adaptor_api::{FrameAdaptor as _, WireRef};
use framegate_broker::rate_limit::LogLimit;
use framegate_broker::routes::relay::{
    AS_PUBLISHED, ForwardError, Location, NO_REFUSED_MESSAGE, Relay, Task,
};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::confirm_timer::{Awaited, ConfirmTimer};
use super::connection::{BODY_BYTES_MAX, Closed, Connection, Input};
use super::end::End;
use super::endpoints::{
    bind, consume, consumer_tag, declare, is_stream_refusal, open_source, open_target, source_error,
};
use super::original::{adapt, repair_name};
use super::window::{Message, Window};
use super::{refused_message, stream, vhost_token};
use crate::adaptor::Amqp;
use crate::codec::{Method, Short, properties_bytes_max};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest delay before a refused message is retried. Each attempt can leave a copy in a remote
/// dead-letter queue, or in a topic engine.
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(30);
/// The same for a remote exchange, where each attempt leaves a copy in every queue that has space.
const REMOTE_EXCHANGE_DELAY_MAX: Duration = Duration::from_secs(600);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How often the source is bound again, and its length is read while the route has a consumer and runs for good.
const INSPECT_INTERVAL: Duration = Duration::from_secs(5);
/// How long a source with other consumers must be empty. One of them may be a lost connection of this route,
/// whose messages return when the broker misses its heartbeats.
const SHARED_SOURCE_WAIT: Duration = Duration::from_secs(35);
/// How long a source that should be drained may have messages without delivering one.
const WITHHELD_WAIT: Duration = Duration::from_secs(5);
/// Publishing pauses while this much output is unwritten.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;

/// What is known about the source's queue, on one connection.
#[derive(Default)]
struct SourceState {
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
    ready: u64,
    /// With `only_existing`, how many messages are left to acknowledge, once the queue's length is known.
    remaining: Option<usize>,
    /// What was left on the previous connection. The queue's length omits the messages that it still holds.
    remaining_before: usize,
    /// When the queue was first found empty, if nothing has been delivered since.
    empty_since: Option<Instant>,
    /// When the queue was first found not to be empty, if nothing has been delivered since.
    withheld_since: Option<Instant>,
    is_drained: bool,
    /// Whether the next message is too large to be read.
    is_stalled: bool,
}

/// What the route has stored for its next start.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stored {
    Nothing,
    /// Only that it takes one message at a time, and waits for bindings.
    SinglePrefetch,
    /// The message of the window that has this id.
    RefusedMessage(u64),
}

struct Pump {
    relay: Relay,
    source: End,
    target: End,
    may_inspect_target: bool,
    /// Whether a URL hides that both ends are in one vhost.
    is_loopback: bool,
    is_source_a_stream: bool,
    queue: SourceState,
    window: Window,
    confirm_timer: ConfirmTimer,
    /// Why the target will never accept the latest rejected message.
    rejection: String,
    /// The id of the rejected message that is being stored, and that work.
    setting_aside: Option<(u64, Task<Result<(), String>>)>,
    stored: Stored,
    /// How many messages to take one at a time, because they returned to the source while the route was
    /// blocked, or before it had forwarded any. Another interruption then counts against the delivery limit of only one.
    single_prefetch_remaining: usize,
    /// The returns whose confirms are still to come.
    returned: u64,
    /// The messages that were forwarded and skipped since the last report.
    counts: (u64, u64),
    warnings: LogLimit,
}

/// Runs until the route is stopped, or returns `true` once it has finished.
pub(super) async fn run(relay: Relay) -> bool {
    let mut ticks = interval(Duration::from_millis(if relay.until_empty { 100 } else { 250 }));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stopping = relay.stopping.clone();
    let mut stopped: Task<()> = Box::pin(async move { drop(stopping.wait_for(|stop| *stop).await) });
    let mut is_stopping = false;
    let mut pump = Pump {
        relay,
        source: End::default(),
        target: End::default(),
        may_inspect_target: false,
        is_loopback: false,
        is_source_a_stream: false,
        queue: SourceState::default(),
        window: Window::default(),
        confirm_timer: ConfirmTimer::default(),
        rejection: String::new(),
        setting_aside: None,
        stored: Stored::Nothing,
        single_prefetch_remaining: 0,
        returned: 0,
        counts: (0, 0),
        warnings: LogLimit::new(WARNING_INTERVAL, 1),
    };
    pump.restore();
    while !(pump.is_finished() || (is_stopping && !pump.window.awaits_confirms())) {
        if !is_stopping {
            pump.connect();
            pump.consume();
            pump.publish();
            pump.set_aside();
        }
        poll_fn(|cx| {
            let mut has_progressed =
                pump.poll_target(cx) | pump.poll_source(cx) | pump.poll_setting_aside(cx);
            if ticks.poll_tick(cx).is_ready() {
                pump.tick(ticks.period());
                has_progressed = true;
            }
            if !is_stopping && stopped.as_mut().poll(cx).is_ready() {
                is_stopping = true;
                has_progressed = true;
            }
            if has_progressed { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        if pump.is_source_a_stream
            && let Some(target) = stream::target_of(&pump.relay)
        {
            if let Some(connection) = pump.target.connection.take() {
                connection.abandon();
            }
            return stream::run(&pump.relay, target).await;
        }
        pump.store();
        pump.report();
    }
    for connection in [pump.source.connection.take(), pump.target.connection.take()].into_iter().flatten() {
        let _ = timeout(CLOSE_TIMEOUT, Box::pin(connection.close())).await;
    }
    pump.is_finished()
}

impl Pump {
    fn is_finished(&self) -> bool {
        self.queue.is_drained || self.queue.remaining == Some(0)
    }

    fn restore(&mut self) {
        let Some(refused) = self.relay.refused_message.borrow().as_deref().map(refused_message::decode)
        else {
            return;
        };
        (self.stored, self.single_prefetch_remaining) = (Stored::SinglePrefetch, self.relay.prefetch.into());
        // The route was blocked, and its target may still be incomplete.
        if !self.relay.target.exchange.is_empty() {
            self.window.expect_bindings();
        }
        if let Some(refused) = refused {
            self.window.push(refused);
            self.stored = Stored::RefusedMessage(0);
        }
    }

    /// Stores a copy of the oldest message, from its first failure until the target confirms it.
    fn store(&mut self) {
        let has_failed = self.target.error.is_some()
            || self.target.connection.as_ref().is_some_and(|target| target.blocker().is_some());
        let refused =
            self.window.first().filter(|(id, _)| has_failed || self.stored == Stored::RefusedMessage(*id));
        let stored = match refused {
            Some((id, _)) => Stored::RefusedMessage(id),
            None if self.single_prefetch_remaining > 0 || self.window.expects_bindings() => {
                Stored::SinglePrefetch
            }
            None => Stored::Nothing,
        };
        if stored != self.stored {
            let encoded = refused
                .map_or_else(|| NO_REFUSED_MESSAGE.to_vec(), |(_, message)| refused_message::encode(message));
            self.relay.refused_message.send_replace((stored != Stored::Nothing).then_some(encoded));
            self.stored = stored;
        }
    }

    fn connect(&mut self) {
        let relay = &self.relay;
        self.target.connect(|| {
            let relay = relay.clone();
            Box::pin(async move { open_target(&relay).await })
        });
        self.source.connect(|| {
            let relay = relay.clone();
            Box::pin(async move { open_source(&relay).await })
        });
    }

    /// Starts consuming once the target is ready: connected, not blocking publishers, and past the refused message.
    fn consume(&mut self) {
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

    fn acknowledge(&mut self) {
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

    fn poll_source(&mut self, cx: &mut Context<'_>) -> bool {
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

    /// Drops the target if the new connection of either end reveals a cycle.
    fn locate(&mut self) {
        let tokens = [&self.source, &self.target].map(|end| end.connection.as_ref()?.vhost_token.clone());
        self.is_loopback = vhost_token::is_loopback(&self.relay, &tokens).unwrap_or(self.is_loopback);
        if let Err(reason) = (self.relay.locate)(tokens) {
            self.lose_target(reason.into());
        }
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

    fn publish(&mut self) {
        // With `immediate`, this server puts the message into the declared queue, and keeps its address.
        let immediate = self.has_local_queue();
        let (Some(connection), target) = (&mut self.target.connection, &self.relay.target) else { return };
        while !connection.is_flow_stopped
            && connection.unsent_bytes() < OUTPUT_BYTES_MAX
            && let Some(message) = self.window.send()
        {
            if self.is_loopback && vhost_token::would_return(message, target) {
                return self.block(vhost_token::CYCLE.to_owned());
            }
            let keeps_address = immediate && !target.has_own_key;
            // Dead letters are routed by the key, so it must still match the wildcards that it did.
            let new_exchange = repair_name(&message.exchange);
            let new_key = repair_name(&message.key);
            let replaced_key = (keeps_address && new_key.is_some()).then_some(&message.key[..]);
            let from_topic = target.is_topic().then_some(&message.key[..]);
            let adapted = adapt(&message.properties, connection.user.as_deref(), replaced_key, from_topic);
            let properties = adapted.as_deref().unwrap_or(&message.properties);
            if properties.len() > properties_bytes_max(connection.frame_max) {
                let reason = format!(
                    "{} bytes of properties do not fit a frame; raise its frame limit",
                    properties.len()
                );
                if self.reject(&reason) {
                    // The relay's sequence numbers now differ from the target's.
                    return self.lose_target(reason.into());
                }
                return self.block(reason);
            }
            let (exchange, routing_key) = if keeps_address {
                (
                    Short(new_exchange.as_deref().unwrap_or(&message.exchange)),
                    Short(new_key.as_deref().unwrap_or(&message.key)),
                )
            } else {
                (
                    Short::text(if immediate { AS_PUBLISHED } else { target.exchange.as_str() }),
                    target.key.as_deref().map_or(Short(&message.key), Short::text),
                )
            };
            connection.send(&Method::BasicPublish {
                reserved_1: 0,
                exchange,
                routing_key,
                mandatory: true,
                immediate,
            });
            connection.send_content(properties, &message.body);
        }
    }

    /// Blocks the route at a message that cannot be published. Earlier ones are confirmed first, or they would be
    /// repeated.
    fn block(&mut self, reason: String) {
        self.window.undo_send();
        if !self.window.awaits_confirms() {
            self.lose_target(reason.into());
        }
    }

    /// Gives up on the message that the target will never accept, if it is known and the route is not a move.
    fn reject(&mut self, reason: &str) -> bool {
        let is_move = self.relay.until_empty && !self.relay.source.is_draining;
        let is_rejected = !is_move && self.window.reject_only_unanswered();
        if is_rejected {
            reason.clone_into(&mut self.rejection);
        }
        is_rejected
    }

    /// Starts to store the oldest message in the route's own vhost, if the target will never accept it.
    fn set_aside(&mut self) {
        let Some((id, message)) = self.window.first_rejected().filter(|_| self.setting_aside.is_none())
        else {
            return;
        };
        let adapted = adapt(&message.properties, None, None, None);
        let decoded =
            Amqp.decode(WireRef::new(adapted.as_deref().unwrap_or(&message.properties), &message.body));
        let frame = decoded.map(|inbound| inbound.frame).map_err(|error| format!("cannot keep it: {error}"));
        let key = String::from_utf8_lossy(&message.key).into_owned();
        let relay = self.relay.clone();
        let reason = self.rejection.clone();
        let stored =
            async move { relay.set_aside(&key, &frame?, &reason).await.map_err(|error| error.to_string()) };
        self.setting_aside = Some((id, Box::pin(stored)));
    }

    fn poll_setting_aside(&mut self, cx: &mut Context<'_>) -> bool {
        let Some((id, stored)) = &mut self.setting_aside else { return false };
        let Poll::Ready(result) = stored.as_mut().poll(cx) else { return false };
        self.window.end_rejection(*id, result.is_ok());
        self.setting_aside = None;
        if result.is_ok() {
            self.target.retry_delay = Duration::ZERO;
        }
        self.target.error = result.err().map(|error| format!("{}; {error}", self.rejection));
        self.acknowledge();
        true
    }

    fn poll_target(&mut self, cx: &mut Context<'_>) -> bool {
        let Poll::Ready(result) = self.target.poll(cx, true) else { return false };
        if let Ok(Some(may_inspect)) = result {
            self.may_inspect_target = may_inspect;
            self.locate();
        }
        if let Err(closed) = result.and_then(|_| self.read_target()) {
            self.lose_target(closed);
        }
        self.acknowledge();
        true
    }

    fn lose_target(&mut self, closed: Closed) {
        if closed.is_final_refusal() {
            self.reject(&closed.reason);
        }
        self.window.lose_target();
        if closed.is_refusal() && !closed.is_final_refusal() && !self.relay.target.exchange.is_empty() {
            self.window.expect_bindings();
        }
        self.target.fail(closed.reason);
        self.returned = 0;
    }

    fn read_target(&mut self) -> Result<(), Closed> {
        let Some(connection) = &mut self.target.connection else { return Ok(()) };
        let first_timeout = connection.timeout();
        while let Some(input) = connection.next()? {
            match input {
                Input::Method(Method::BasicAck { delivery_tag, multiple }) => {
                    let confirmed = self.window.answer(delivery_tag, multiple, true);
                    self.confirm_timer.on_confirm(first_timeout);
                    let skipped = confirmed.min(self.returned);
                    self.returned -= skipped;
                    self.counts = (self.counts.0 + confirmed - skipped, self.counts.1 + skipped);
                    self.target.retry_delay = Duration::ZERO;
                    self.target.error.take_if(|_| confirmed > 0);
                }
                Input::Method(Method::BasicNack { delivery_tag, multiple, .. }) => {
                    self.window.refuse(delivery_tag, multiple);
                    self.target.error =
                        Some("the broker refused a message; its queue may be full".to_owned());
                }
                // The confirm that follows must not count. The next connection looks for the queue again.
                Input::Method(Method::BasicReturn { .. }) if self.relay.target.exchange.is_empty() => {
                    return Err("the queue does not exist".to_owned().into());
                }
                Input::Method(Method::BasicReturn { .. }) if self.window.keep_returned() => {
                    self.target.error = Some("no binding of the exchange matches yet".to_owned());
                }
                Input::Method(Method::BasicReturn { .. }) => self.returned += 1,
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns whether the target is a queue of this server.
    fn has_local_queue(&self) -> bool {
        let target = &self.relay.target;
        self.target.connection.as_ref().is_some_and(|connection| connection.user.is_none())
            && target.exchange.is_empty()
            && target.key.is_some()
    }

    /// Keeps a local queue with `x-expires` from being deleted while its source is drained into it.
    fn renew_target(&mut self) {
        if self.relay.until_empty
            && self.may_inspect_target
            && self.has_local_queue()
            && let (Some(connection), Some(queue)) = (&mut self.target.connection, &self.relay.target.key)
            && connection.blocker().is_none()
        {
            connection.send(&declare(queue, true));
        }
    }

    /// Sends the messages again on a new connection if a confirm is overdue. A target that blocks publishers owes none.
    fn check_confirms(&mut self, elapsed: Duration) {
        let Some(connection) = &self.target.connection else { return };
        let sequence = self.window.oldest_unanswered().filter(|_| connection.blocker().is_none());
        let awaited = sequence.map(|sequence| Awaited { sequence, unsent_bytes: connection.unsent_bytes() });
        if let Some(timeout) = self.confirm_timer.tick(awaited, elapsed, connection.timeout()) {
            let seconds = timeout.as_secs();
            self.lose_target(format!("the broker did not confirm a message within {seconds} s").into());
        }
    }

    fn tick(&mut self, elapsed: Duration) {
        // A backup may have held back acknowledgements.
        self.acknowledge();
        // A queue of this server keeps no copy of a message that it refuses.
        let delay_max = match self.relay.target.location {
            _ if self.has_local_queue() => Duration::ZERO,
            Location::Remote(_) if !self.relay.target.exchange.is_empty() => REMOTE_EXCHANGE_DELAY_MAX,
            _ => REFUSAL_DELAY_MAX,
        };
        self.window.resume(elapsed, delay_max);
        if self.target.connection.is_some() {
            self.window.wait_for_bindings(elapsed);
        }
        // If messages are waiting, the error stays until one is confirmed.
        if self.target.connection.is_some() && self.window.is_empty() {
            self.target.error = None;
        }
        self.check_confirms(elapsed);
        self.renew_target();
        if let Some(Err(closed)) = self.target.connection.as_mut().map(Connection::keep_alive) {
            self.lose_target(closed);
        }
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

    /// Publishes the counters and the current error, and logs a warning at most once a minute.
    fn report(&mut self) {
        let blocked = self.target.connection.as_ref().and_then(Connection::blocker);
        let error = match (&self.target.error, blocked, &self.source.error) {
            (Some(error), ..) => Some(ForwardError::Target(error.clone())),
            (_, Some(reason), _) => {
                Some(ForwardError::Target(format!("the broker blocks publishers: {reason}")))
            }
            (_, _, error) => error.clone().map(ForwardError::Source),
        };
        let (forwarded, skipped) = std::mem::take(&mut self.counts);
        let text = error.as_ref().filter(|_| !(self.relay.is_shard_stopping)()).map(ToString::to_string);
        let unrouted =
            (skipped > 0).then_some("target: no binding of the exchange matches, so it is discarded");
        if let Some(reason) = text.as_deref().or(unrouted).filter(|_| self.warnings.acquire().is_some()) {
            let vhost = self.relay.vhost.as_str();
            let route = self.relay.name.as_str();
            tracing::warn!(vhost, route, reason, "cannot forward a message");
        }
        self.relay.progress.send_modify(|progress| {
            progress.forwarded += forwarded;
            progress.skipped += skipped;
            progress.pending = self.queue.ready + self.window.leased() as u64;
            progress.error = error;
            progress.is_unbound &= self.source.connection.is_none();
        });
    }
}
