//! The connection loop.
//!
//! Each round writes the previous round's output, then polls timers, the broker, subscriptions and input.
//! Reading pauses during a login and while a batch awaits admission, but output never waits for input.
//!
//! The *uplink* is the broker side of the connection. A message is *unfinished* while only part of it has
//! arrived; the server-wide *budget* limits the memory of such messages. Close codes are those of WebSocket
//! (RFC 6455), and byte streams ignore them.

mod abandonment;
mod backpressure;
mod bad_input;
mod buffered;
mod closing;
mod effects;
mod ending;
mod login;
mod panics;
mod requests;
mod rounds;
mod signals;
mod subscriber;
mod ticks;
mod will;

use std::cell::Cell;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use self::backpressure::UnwrittenReplies;
use self::ending::{Cause, Ending};
use self::will::Will;
use super::auto_ack::Stage;
use super::feeds::{FeedOutcome, Feeds};
use super::last_events::LastEvents;
use super::lifecycle::{CloseReason, Phase};
use super::limits::{OUTPUT_BYTES_MAX, READ_BUFFER_BYTES, SCRATCH_BYTES_MAX};
use super::metrics::DriverMetrics;
use super::port::Port;
use super::timer::DeadlineTimer;
use super::transport::{Input, Transport};
use super::uplink::{Event, Uplink};
use super::wake_filter::WakeFilter;
use crate::close_code;
use crate::connections::Registration;
use crate::session::budget::{Reservation, RoomWait};
use crate::session::outbound::{Close, Outbound};
use crate::session::{Session, SessionContext, SessionError};

thread_local! {
    /// The encode buffer, lent to one connection for the duration of a poll.
    static SCRATCH: Cell<BytesMut> = Cell::new(BytesMut::new());
}

/// A client connection. Dropping it at any point releases its leases.
pub(super) struct Connection<P: Port, W> {
    uplink: Uplink<P>,
    feeds: Feeds<P::Feed>,
    session: Box<dyn Session>,
    transport: W,
    out: Outbound,
    replies: UnwrittenReplies,
    phase: Phase,
    ending: Option<Box<Ending>>,
    will: Will,
    /// Whether `Session::woken` is due.
    is_woken: bool,
    /// Whether `Session::open` has been called.
    opened: bool,
    login_required: bool,
    /// Whether unconsumed input should be offered to the session again.
    retry_input: bool,
    /// The number of logins that remain in a replayed handshake. Output is discarded until the session
    /// requests the last of them, because the client has already received it.
    replayed_logins: u32,
    /// Completes at server shutdown, and then when the flush times out. `None` once the session drains.
    stop: Option<BoxFuture<'static, ()>>,
    last_events: LastEvents,
    budget_wait: Option<Box<RoomWait>>,
    reservation: Reservation,
    metrics: Arc<DriverMetrics>,
    started: Instant,
    tick_at: Option<Instant>,
    /// The broker's outage time at the last tick.
    outage_time: Duration,
    /// When the unfinished message last grew.
    unfinished_since: Option<Instant>,
    /// Whether backpressure has paused reading, which suspends the timeout for unfinished messages.
    paused: bool,
    /// Whether the socket has been polled for input since the transport's last deadline.
    polled_input: bool,
    /// When writes stopped making progress.
    blocked_since: Option<Instant>,
    timer: DeadlineTimer,
    /// Set while there are subscriptions. Records whether anything else has woken the task.
    round_filter: Option<WakeFilter>,
    /// Whether a batch has encoded events that the next poll must write.
    has_deferred_write: bool,
}

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    pub(super) fn new(
        session: Box<dyn Session>,
        transport: W,
        port: P,
        context: &SessionContext,
        mut stop: watch::Receiver<bool>,
        metrics: Arc<DriverMetrics>,
        registration: Registration,
    ) -> Self {
        let label = format!("{} {}", context.listener, context.peer);
        let stopped = async move {
            while !*stop.borrow_and_update() {
                if stop.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        let started = Instant::now();
        Self {
            outage_time: port.outage_time(),
            uplink: Uplink::new(port, label, context.vhost.clone(), registration),
            feeds: Feeds::new(),
            session,
            out: transport.outbound(),
            replies: UnwrittenReplies::default(),
            transport,
            phase: Phase::Open,
            ending: None,
            will: Will::None,
            is_woken: false,
            opened: false,
            login_required: !context.anonymous,
            retry_input: false,
            replayed_logins: 0,
            stop: Some(stopped.boxed()),
            last_events: LastEvents::NotDue(context.state().get()),
            budget_wait: None,
            reservation: context.budget.reservation(),
            metrics,
            started,
            tick_at: Some(started),
            unfinished_since: None,
            paused: false,
            polled_input: false,
            blocked_since: None,
            timer: DeadlineTimer::default(),
            round_filter: None,
            has_deferred_write: false,
        }
    }

    /// Processes the transport's initial input as a handshake that another driver has already answered.
    pub(super) fn replay(&mut self, logins: u32) {
        self.replayed_logins = logins;
        self.retry_input = true;
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut scratch = SCRATCH.take();
        if scratch.capacity() == 0 {
            scratch = BytesMut::with_capacity(READ_BUFFER_BYTES);
        }
        self.out.install_scratch(scratch);
        let result = self.poll_rounds(cx);
        if let Some(scratch) = self.out.take_scratch().filter(|s| s.capacity() <= SCRATCH_BYTES_MAX) {
            SCRATCH.set(scratch);
        }
        result
    }

    /// Returns whether the session is still running, that is, the connection has not begun to close.
    fn is_live(&self) -> bool {
        matches!(self.phase, Phase::Open | Phase::HalfClosed { .. } | Phase::SocketLost { .. })
    }

    fn write(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let mut busy = false;
        if matches!(self.phase, Phase::Closing { until: Some(_), .. }) {
            // Disconnect from the broker first, because the client may reconnect once it reads the last message.
            self.flush_requests(cx);
        }
        if self.phase.is_socket_lost() {
            // The output does not count as written, which would make room for more deliveries.
            self.transport.discard_output();
            self.replies.on_written(0);
            return false;
        }
        if self.transport.unwritten() > 0 {
            let written = self.transport.poll_write(cx);
            DriverMetrics::add(&self.metrics.bytes_out_total, written.bytes);
            self.uplink.registration.add_bytes_out(written.bytes);
            match written.status {
                Poll::Ready(Ok(())) => busy = true,
                Poll::Ready(Err(error)) => return self.on_write_failed(error, now),
                Poll::Pending if self.transport.take_progress() || written.bytes > 0 => {
                    self.blocked_since = Some(now);
                }
                Poll::Pending => self.blocked_since = self.blocked_since.or(Some(now)),
            }
        }
        self.replies.on_written(self.transport.unwritten());
        if self.transport.unwritten() == 0 {
            self.blocked_since = None;
            self.uplink.written(self.transport.has_peer_closed());
        }
        busy
    }

    fn deadline(&self) -> Option<Instant> {
        let blocked = self.write_deadline();
        let phase = self.phase_deadline();
        let mut tick = None;
        let mut unfinished = None;
        let mut transport = None;
        let mut last_events = None;
        if self.is_live() {
            tick = self.tick_at;
            transport = self.transport.deadline();
            unfinished = self.unfinished_deadline();
            last_events = self.last_events.until();
        }
        let pause = self.uplink.read_paused_until();
        [blocked, phase, self.phase.abort_at(), tick, unfinished, transport, pause, last_events]
            .into_iter()
            .flatten()
            .min()
    }

    fn handle_timeouts(&mut self, now: Instant) -> bool {
        if self.deadline().is_none_or(|deadline| deadline > now) {
            return false;
        }
        if let Some(batching) = self.uplink.batching() {
            batching.expire(now);
        }
        let due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if due(self.write_deadline()) && !due(self.phase.abort_at()) {
            self.begin_ending(Cause::SlowConsumer, now);
            return true;
        }
        let is_phase_due = due(self.phase_deadline());
        if is_phase_due {
            self.let_will_overtake(now);
        }
        match self.phase {
            Phase::HalfClosed { .. } | Phase::SocketLost { .. } if is_phase_due => {
                self.expire_half_close(now);
            }
            Phase::Closing { until, .. } if due(until) => self.uplink.disconnect(),
            Phase::Lingering { .. } if is_phase_due => self.phase = Phase::Closed,
            Phase::Aborting { until } if until <= now => self.phase = Phase::Closed,
            _ => {}
        }
        if due(self.phase.abort_at()) {
            self.abandon_output(now);
        }
        if !self.is_live() {
            return true;
        }
        if due(self.unfinished_deadline()) {
            DriverMetrics::add(&self.metrics.stalled_closed_total, 1);
            let (reason, close) = self.stall_reason();
            self.begin_ending(Cause::Input(reason, close), now);
            return true;
        }
        if due(self.transport.deadline()) {
            let polled_input = std::mem::take(&mut self.polled_input);
            if let Some(close) = self.transport.expired(now, polled_input) {
                DriverMetrics::add(&self.metrics.stalled_closed_total, 1);
                self.begin_ending(Cause::Input(CloseReason::ProtocolError(close.reason.clone()), close), now);
                return true;
            }
        }
        if due(self.tick_at) {
            self.tick(now);
        }
        true
    }

    fn poll_uplink(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        if !self.is_live() {
            return false;
        }
        self.check_consumers(cx, now);
        if !self.is_live() {
            return true;
        }
        match self.uplink.poll(cx) {
            Poll::Pending => return false,
            Poll::Ready(Event::Submitted) => {
                if self.reservation.bytes() > 0 {
                    self.charge_input();
                }
                self.check_admitted_consumers(cx, now);
            }
            Poll::Ready(Event::Failed(error)) => self.on_submit_failed(cx, error, now),
            // Any other ending also passes on the last deliveries.
            Poll::Ready(Event::Replacing) if self.ending.is_some() => {}
            Poll::Ready(Event::Replacing) => self.begin_ending(Cause::Login, now),
            Poll::Ready(Event::LoggedIn { result, user, keeps_access }) => {
                self.on_logged_in(cx, result, &user, keeps_access, now);
            }
            Poll::Ready(Event::Renewed { result, user }) => self.on_login_renewed(result, &user, now),
        }
        true
    }

    fn poll_work(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        if !self.is_live() || self.transport.unwritten() > 0 || !self.session.has_pending_work() {
            return false;
        }
        // A session may write and still wait, as when one alarm ends and the next begins at once.
        let progressed = self.session.poll_work(cx, &mut self.out).is_ready() || !self.out.is_empty();
        if progressed {
            self.retry_input = true;
            self.replies.add(0, self.out.len());
            self.apply_output(Ok(()), now);
        }
        progressed
    }

    fn poll_feeds(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        if !self.is_live() || !self.may_start_feeds() {
            return false;
        }
        let mut busy = false;
        let is_blocked = self.transport.unwritten() > 0;
        while let Poll::Ready((consumer, result)) = self.feeds.poll_started(cx) {
            let result = self.session.subscribed(consumer, result, &mut self.out);
            self.retry_input = true;
            busy = true;
            self.replies.add(0, self.out.len());
            self.apply_output(result, now);
            if !self.is_live() {
                return true;
            }
        }
        if is_blocked {
            return busy;
        }
        self.encode_events(cx, now) || busy
    }

    /// Passes the available events to the session. Returns `false` if every subscription is waiting.
    fn encode_events(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        match self.feeds.feed(cx, &mut *self.session, &mut self.out, OUTPUT_BYTES_MAX) {
            Ok(FeedOutcome::Idle) => return false,
            Ok(FeedOutcome::Delivered) => self.apply_output(Ok(()), now),
            Ok(FeedOutcome::Stopped) => self.on_broker_stopped(None, now),
            Err(error) => self.apply_output(Err(error), now),
        }
        true
    }

    fn process_buffered(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        if !self.retry_input || !self.is_live() || !self.accepts_input(cx) {
            return false;
        }
        self.retry_input = false;
        if self.transport.buffered_bytes() == 0 {
            return false;
        }
        let before = self.transport.buffered_bytes();
        let result = self.transport.process_buffered(&mut *self.session, &mut self.out);
        let progressed =
            self.transport.buffered_bytes() != before || !self.out.is_empty() || self.out.request_count() > 0;
        self.replies.add(0, self.out.len());
        self.apply_output(result, now);
        self.track_unfinished(now);
        // A login that the input has started is first polled in the next round.
        progressed || self.uplink.is_logging_in()
    }

    fn read(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        if !self.is_reading() {
            return false;
        }
        let is_batching = self.uplink.read_paused_until().is_some();
        // Only a watched socket learns that its peer has closed it, which unchecked requests must know.
        let is_waiting = self.uplink.is_submitting() && !self.uplink.has_unchecked;
        if (is_batching || is_waiting) && self.transport.unwritten() == 0 {
            self.transport.unwatch();
        }
        if is_batching {
            return false;
        }
        let full = self.transport.buffered_bytes() >= READ_BUFFER_BYTES && self.has_deferred_input();
        if full || !self.accepts_input(cx) {
            self.paused = true;
            return false;
        }
        if !self.poll_budget(cx) {
            return false;
        }
        if std::mem::take(&mut self.paused) {
            self.unfinished_since = self.unfinished_since.map(|_| now);
        }
        self.read_input(cx, now).is_some()
    }

    /// Reads once. Returns the number of bytes, or `None` if that would block.
    fn read_input(&mut self, cx: &mut Context<'_>, now: Instant) -> Option<usize> {
        self.polled_input = true;
        self.replayed_logins = 0;
        let Poll::Ready(input) = self.transport.poll_read(cx, &mut *self.session, &mut self.out) else {
            return None;
        };
        self.replies.add(0, self.out.len());
        match input {
            Input::Read(bytes) => {
                DriverMetrics::add(&self.metrics.bytes_in_total, bytes);
                self.uplink.registration.add_bytes_in(bytes);
                DriverMetrics::add(&self.metrics.reads_total, 1);
                self.apply_output(Ok(()), now);
                if let Some(batching) = self.uplink.batching() {
                    batching.on_read(bytes, now);
                }
                if self.transport.buffered_bytes() > 0 && self.uplink.principal().is_some() {
                    self.session.unread();
                }
                self.track_unfinished(now);
                return Some(bytes);
            }
            Input::Partial => {
                self.session.unread();
                self.track_unfinished(now);
            }
            Input::Eof => self.on_eof(now),
            Input::Closed => self.on_closed(now),
            Input::Failed(error) => self.on_socket_lost(CloseReason::Failed(error), now),
            Input::Session(error) => self.apply_output(Err(error), now),
            Input::Close(close) => {
                self.apply_output(Ok(()), now);
                self.close(CloseReason::ProtocolError(close.reason.clone()), close, now);
            }
        }
        Some(0)
    }

    /// Performs the actions that the session left in `out`.
    fn apply_output(&mut self, result: Result<(), SessionError>, now: Instant) {
        if self.out.take_feed_positions_request() && result.is_ok() && self.out.close.is_none() {
            self.feeds.report_positions(&mut *self.session, &mut self.out);
        }
        self.replies.on_enqueued(self.out.len());
        if self.replayed_logins > 0 {
            self.out.take_chunks();
            self.out.take_formats();
            self.replayed_logins -= u32::from(self.out.login.is_some());
        }
        if !self.out.is_empty() {
            self.transport.enqueue(self.out.take_chunks(), self.out.take_formats());
            DriverMetrics::add(&self.metrics.bytes_copied_total, self.out.take_copied_bytes());
        }
        for error in self.out.take_errors() {
            self.uplink.registration.log_error(&error);
        }
        self.uplink.report_bad_inputs(&mut self.out);
        for consumer in self.out.unsubscribe.drain(..) {
            if !self.feeds.end(consumer) {
                self.out.subscribe.retain(|(starting, _)| *starting != consumer);
            }
        }
        for consumer in self.out.take_paused_feeds() {
            self.feeds.pause(consumer);
        }
        for consumer in self.out.resume_feed.drain(..) {
            self.feeds.resume(consumer);
        }
        for (consumer, slow) in self.out.slow.drain(..) {
            self.feeds.set_slow_consumer_policy(consumer, slow);
        }
        for consumer in self.out.take_presence_requests() {
            self.feeds.watch_presence(consumer);
        }
        if std::mem::take(&mut self.out.tick) {
            self.tick_at = Some(now);
        }
        let acks = self.out.take_acks_after_write();
        if !self.transport.has_peer_closed() {
            self.uplink.hold_acks(acks);
        }
        let mut before_login = false;
        for (consumer, request) in std::mem::take(&mut self.out.subscribe) {
            let request = (request, self.out.take_start_filter(consumer));
            match self.uplink.principal() {
                Some((principal, vhost)) => {
                    let max = self.session.subscriptions_max();
                    self.feeds.start(self.uplink.port(), principal, vhost, consumer, request, max);
                }
                None => before_login = true,
            }
        }
        before_login |= self.out.request_count() > 0 && !self.queue_requests();
        if let Some(auto_ack) = &self.uplink.auto_ack {
            self.out.has_acked_deliveries = auto_ack.stage != Stage::Flushed;
            self.transport.set_auto_ack(!auto_ack.acks_after_write || self.uplink.has_broker_acks());
            if self.ending.is_none() && std::mem::take(&mut self.out.wants_delivery_flush) && self.is_live() {
                self.begin_ending(Cause::Session, now);
            }
        }
        if let Some(login) = self.out.login.take() {
            self.start_login(login);
        }
        let close = self.out.close.take();
        if before_login {
            let close = Close::new(close_code::ERROR, "internal error");
            return self.close(CloseReason::RequestBeforeLogin, close, now);
        }
        match (result, close) {
            (Ok(()), None) => {}
            (Ok(()), Some(close)) => self.close(CloseReason::Session(close.reason.clone()), close, now),
            (Err(error), close) => {
                let close = close.unwrap_or_else(|| Close::new(close_code::PROTOCOL, &error.reason));
                self.close(CloseReason::ProtocolError(error.reason), close, now);
            }
        }
    }
}
