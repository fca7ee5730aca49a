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

mod source;
mod target;

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use framegate_broker::rate_limit::LogLimit;
use framegate_broker::routes::relay::{ForwardError, NO_REFUSED_MESSAGE, Relay, Task};
use tokio::time::{MissedTickBehavior, interval, timeout};

use self::source::SourceState;
use super::confirm_timer::ConfirmTimer;
use super::connection::Connection;
use super::end::End;
use super::endpoints::{open_source, open_target};
use super::window::Window;
use super::{refused_message, stream, vhost_token};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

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

    /// Drops the target if the new connection of either end reveals a cycle.
    fn locate(&mut self) {
        let tokens = [&self.source, &self.target].map(|end| end.connection.as_ref()?.vhost_token.clone());
        self.is_loopback = vhost_token::is_loopback(&self.relay, &tokens).unwrap_or(self.is_loopback);
        if let Err(reason) = (self.relay.locate)(tokens) {
            self.lose_target(reason.into());
        }
    }

    fn tick(&mut self, elapsed: Duration) {
        // A backup may have held back acknowledgements.
        self.acknowledge();
        self.tick_target(elapsed);
        self.tick_source();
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
