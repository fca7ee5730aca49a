//! Delivers the events of a consumer group to a webhook.
//!
//! The group stores the position, the attempt counts and the retry deadlines. Each webhook has its own worker
//! and broker connection, so a slow receiver delays no other.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use framegate_broker::internal::{DeadLetter, DeliveryOrder, RemovalWatcher};
use framegate_broker::{
    BrokerError, Connection, Consume, ConsumerId, DeathReason, Define, Delivery, Effect, Fetch, Filter,
    GroupSpec, Lease, Member, Outbox, Outcome, Position, Reply, Request, RequestId, Role, Settle,
};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::batch::Batching;
use super::endpoint::{Attempt, Endpoint, Payload, random};
use super::owner::OwnerAccess;
use super::retry::{RetryPolicy, Verdict};
use super::schedule::{End, Schedule, Step};
use super::signature::Signature;
use super::throttle::Throttle;
use crate::Client;

const CONSUMER: ConsumerId = ConsumerId(1);
const SECOND_CONSUMER: ConsumerId = ConsumerId(2);
/// Holds the lease of the event that overtakes the others.
const NEWEST: ConsumerId = ConsumerId(3);
const DEFINE: RequestId = RequestId(1);
const CONSUME: RequestId = RequestId(2);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The events that a disabled worker handles at once.
const DISABLED_PREFETCH: u32 = 256;
/// The shortest time between two warnings about the failed requests of one webhook.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The protocol-specific part of a [`Worker`].
pub trait Handler: Send + Sync {
    /// Encodes an event, or returns `None` if the format cannot represent it.
    fn encode(&self, delivery: &Delivery) -> Option<Payload>;

    /// Returns the signature for the next request.
    fn signature(&self) -> Signature;

    /// Returns whether to send an event. Other events are acknowledged without a request.
    fn accepts(&self, _delivery: &Delivery) -> bool {
        true
    }

    /// Returns a filter that is equivalent to [`accepts`](Self::accepts), so that the broker dead-letters no other
    /// events when they reach the topic's age limit.
    fn filter(&self) -> Option<Arc<dyn Filter>> {
        None
    }

    /// Returns whether an event is too old to be retried.
    fn is_expired(&self, _delivery: &Delivery) -> bool {
        false
    }

    /// Returns how to settle an event that gets no further attempt.
    fn give_up(&self, _reason: DeathReason) -> Outcome {
        Outcome::Reject
    }

    /// Observes the start of a request.
    fn on_request(&self) {}

    /// Observes the time until the next attempt while the sender is paused, and `None` when it no longer is.
    fn on_pause(&self, _remaining: Option<Duration>) {}

    /// Observes a completed request. `Break` stops the worker once the requests in flight have completed.
    fn on_report(&self, _report: &Report<'_>) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }
}

/// A completed request and its consequences.
#[non_exhaustive]
pub struct Report<'a> {
    /// The id of the payload.
    pub id: &'a str,
    /// The result of the request.
    pub attempt: &'a Attempt,
    /// The events in the request.
    pub deliveries: &'a [Delivery],
    /// How each event is settled. Empty if a failed batch is resent as single events.
    pub outcomes: &'a [Outcome],
    /// Whether the request failed and the throttle now delays further requests.
    pub is_throttled: bool,
    /// How long all requests have been failing. Zero without a throttle.
    pub failing_for: Duration,
}

/// A consumer group member that posts each event to an [`Endpoint`].
#[must_use]
pub struct Worker<H> {
    group: GroupSpec,
    second_group: Option<GroupSpec>,
    endpoint: Endpoint,
    policy: RetryPolicy,
    handler: H,
    concurrency: u32,
    batching: Option<Batching>,
    throttle: Option<Throttle>,
    access: Option<OwnerAccess>,
    accepts_existing_group: bool,
    /// Whether deliveries count against the flow-control window until they are settled.
    limits_bytes: bool,
    is_disabled: bool,
}

impl<H: Handler> Worker<H> {
    /// Creates a worker that sends one event at a time.
    pub fn new(group: GroupSpec, endpoint: Endpoint, policy: RetryPolicy, handler: H) -> Self {
        Self {
            group,
            second_group: None,
            endpoint,
            policy,
            handler,
            concurrency: 1,
            batching: None,
            throttle: None,
            access: None,
            accepts_existing_group: false,
            limits_bytes: false,
            is_disabled: false,
        }
    }

    /// Sets the maximum number of requests in flight.
    pub fn concurrency(self, requests: u32) -> Self {
        Self { concurrency: requests.max(1), ..self }
    }

    /// Sends several events per request.
    pub fn batching(self, batching: Batching) -> Self {
        Self { batching: Some(batching), ..self }
    }

    /// Paces requests, pauses them while the receiver is unavailable, and lets new events overtake failing ones.
    ///
    /// With a throttle, `Retry-After` delays all requests. Without one, it delays only the failed event.
    pub fn throttle(self, throttle: Throttle) -> Self {
        Self { throttle: Some(throttle), ..self }
    }

    /// Also limits unsettled events to the connection's flow-control window.
    ///
    /// This bounds the memory of large batches, but reduces the concurrency for large events.
    pub fn limit_unsettled_bytes(self) -> Self {
        Self { limits_bytes: true, ..self }
    }

    /// Delivers only while the owner has access. Meanwhile, the group keeps the events.
    pub fn owned_by(self, access: OwnerAccess) -> Self {
        Self { access: Some(access), ..self }
    }

    /// Joins an existing group even if the broker rejects this worker's definition of it.
    pub fn accept_existing_group(self) -> Self {
        Self { accepts_existing_group: true, ..self }
    }

    /// Also delivers the events of a second group, within the same limits on requests.
    pub fn also_consume(self, group: GroupSpec) -> Self {
        Self { second_group: Some(group), ..self }
    }

    /// Sends no request, and [gives up](Handler::give_up) on each event instead.
    pub fn disabled(self) -> Self {
        Self { is_disabled: true, concurrency: DISABLED_PREFETCH, batching: None, ..self }
    }

    /// Delivers events until the broker stops, or until `cancel` is set or its sender is dropped.
    ///
    /// `label` names the connection, and `shutdown` is the server's shutdown signal. Requests in flight are
    /// completed and settled first. Dropping the future aborts them, and their events are redelivered.
    pub async fn run(
        mut self,
        client: Client,
        label: String,
        mut cancel: watch::Receiver<bool>,
        mut shutdown: watch::Receiver<bool>,
    ) {
        let client = Client { principal: client.principal.with_protocol("webhook"), ..client };
        let mut throttle = self.throttle.take();
        let order = if throttle.is_some() { DeliveryOrder::RetriesLast } else { DeliveryOrder::Oldest };
        loop {
            if let Some(access) = &self.access {
                tokio::select! {
                    biased;
                    () = access.granted() => {}
                    () = signaled(&mut cancel) => return,
                    () = signaled(&mut shutdown) => return,
                }
            }
            let revoked = async {
                match &self.access {
                    Some(access) => access.revoked().await,
                    None => std::future::pending().await,
                }
            };
            let session = async {
                let (connection, outbox) =
                    client.broker.connect(&client.principal, &client.vhost, &label, Role::Internal)?;
                let removals = client.broker.watch_removals();
                connection.submit(self.join_requests(order)).await?;
                let session = Session {
                    worker: &self,
                    label: &label,
                    warned_at: None,
                    connection,
                    last_request: CONSUME,
                    fetch: None,
                    schedule: Schedule::new(throttle.as_mut(), self.batching, self.concurrency),
                    next_attempt: None,
                    removals,
                    state: State::Running,
                };
                session.run(outbox, &mut cancel, &mut shutdown).await
            };
            let result = tokio::select! {
                biased;
                () = revoked => continue,
                result = session => result,
            };
            match result {
                Ok(Exit::Finished) | Err(BrokerError::Stopping | BrokerError::StorageFailed) => return,
                Ok(Exit::Rejoin) => {}
                Err(error) => tracing::warn!(webhook = label, %error, "failed to consume events; retrying"),
            }
            tokio::select! {
                () = sleep(RECONNECT_DELAY) => {}
                () = signaled(&mut cancel) => return,
            }
        }
    }

    /// Returns the requests that define and join the group. The group is defined on every join, because
    /// deleting its topic also deletes it.
    fn join_requests(&self, order: DeliveryOrder) -> Vec<(RequestId, Request)> {
        let prefetch =
            self.concurrency.saturating_mul(self.batching.map_or(1, |batching| batching.events_max));
        let join = |(consumer, group): (ConsumerId, &GroupSpec)| {
            let consume = Consume { prefetch: Some(prefetch), ..Consume::new(consumer, group.topic.clone()) };
            let member = self.member(group, order);
            [
                (DEFINE, Request::Define(Define::Group(group.clone()))),
                (CONSUME, Request::ConsumeGroup(consume, member)),
            ]
        };
        let second = self.second_group.as_ref().map(|group| (SECOND_CONSUMER, group));
        [(CONSUMER, &self.group)].into_iter().chain(second).flat_map(join).collect()
    }

    fn member(&self, group: &GroupSpec, order: DeliveryOrder) -> Member {
        // The second group's events have passed the filter already.
        let filter = self.handler.filter().filter(|_| group.topic == self.group.topic);
        Member { filter, order, ..Member::of(group.name.clone()) }
    }

    async fn send(&self, end: End, mut deliveries: Vec<Delivery>) -> Completion {
        let mut payloads = Vec::with_capacity(deliveries.len());
        let unencodable = deliveries
            .extract_if(.., |delivery| {
                self.handler.encode(delivery).map(|payload| payloads.push(payload)).is_none()
            })
            .collect();
        let payload = match self.batching {
            Some(batching) if !payloads.is_empty() => Some((batching.combine)(&deliveries, &payloads)),
            _ => payloads.pop(),
        };
        let Some(payload) = payload else {
            return Completion { end, deliveries, unencodable, request: None };
        };
        self.handler.on_request();
        let attempt = self.endpoint.attempt(&payload, &self.handler.signature(), &self.policy).await;
        Completion { end, deliveries, unencodable, request: Some((payload.id, attempt)) }
    }
}

/// The result of sending one batch.
struct Completion {
    end: End,
    deliveries: Vec<Delivery>,
    unencodable: Vec<Delivery>,
    /// The payload id and the result, unless no event could be encoded.
    request: Option<(String, Attempt)>,
}

/// Why a session ended. After `Rejoin`, the worker defines the group again and rejoins it.
enum Exit {
    Finished,
    Rejoin,
}

#[derive(PartialEq, Eq)]
enum State {
    Running,
    /// Exits when no request is in flight.
    Draining,
    /// Keeps its leases until the broker stops, so that unsent events do not count as failed attempts.
    ShuttingDown,
}

/// A worker's state for one broker connection.
struct Session<'a, H> {
    worker: &'a Worker<H>,
    label: &'a str,
    warned_at: Option<Instant>,
    connection: Connection,
    last_request: RequestId,
    /// The latest fetch of the newest event.
    fetch: Option<RequestId>,
    schedule: Schedule<'a>,
    /// The time that the handler last got from `on_pause`.
    next_attempt: Option<Instant>,
    removals: RemovalWatcher,
    state: State,
}

impl<H: Handler> Session<'_, H> {
    async fn run(
        mut self,
        mut outbox: Outbox,
        cancel: &mut watch::Receiver<bool>,
        shutdown: &mut watch::Receiver<bool>,
    ) -> Result<Exit, BrokerError> {
        let mut in_flight = FuturesUnordered::new();
        loop {
            self.drop_removed().await?;
            let wake_at = loop {
                if self.state != State::Running {
                    break None;
                }
                let now = Instant::now();
                match self.schedule.next(now) {
                    Step::Send(end, batch) => in_flight.push(self.worker.send(end, batch)),
                    Step::FetchNewest => self.fetch_newest().await?,
                    Step::Wait(deadline) => {
                        self.report_pause(now);
                        break deadline;
                    }
                }
            };
            if self.state == State::Draining && in_flight.is_empty() {
                return Ok(Exit::Finished);
            }
            tokio::select! {
                // Shutdown may also drop the sender of `cancel`, and must take precedence.
                biased;
                () = signaled(shutdown), if self.state == State::Running => self.state = State::ShuttingDown,
                () = signaled(cancel), if self.state == State::Running => self.state = State::Draining,
                Some(completion) = in_flight.next() => self.on_completion(completion).await?,
                effects = outbox.recv() => {
                    if let Some(exit) = self.on_effects(effects.ok_or(BrokerError::Stopping)?).await? {
                        return Ok(exit);
                    }
                }
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
            }
        }
    }

    /// Drops the waiting events that a client has removed from their topic.
    async fn drop_removed(&mut self) -> Result<(), BrokerError> {
        while let Some(is_removed) = self.removals.next_removal() {
            let removed = self.schedule.backlog.extract(is_removed);
            self.settle(&removed, std::iter::repeat(Outcome::Ack)).await?;
        }
        Ok(())
    }

    fn report_pause(&mut self, now: Instant) {
        let next_attempt = self.schedule.next_attempt(now);
        if std::mem::replace(&mut self.next_attempt, next_attempt) != next_attempt {
            self.worker.handler.on_pause(next_attempt.map(|at| at - now));
        }
    }

    async fn fetch_newest(&mut self) -> Result<(), BrokerError> {
        let fetch = Fetch {
            consumer: NEWEST,
            queue: self.worker.group.topic.clone(),
            max: 1,
            wait_ms: 0,
            auto_ack: false,
            lease_ms: None,
            tokens: false,
        };
        let member = self.worker.member(&self.worker.group, DeliveryOrder::Newest);
        self.last_request.0 += 1;
        self.fetch = Some(self.last_request);
        self.connection.submit(vec![(self.last_request, Request::FetchGroup(fetch, member))]).await
    }

    /// Schedules the newest event, or returns it if the handler does not accept it. A refused fetch counts as empty.
    fn on_fetched(&mut self, reply: Result<Reply, BrokerError>) -> Option<Delivery> {
        let mut delivery = match reply {
            Ok(Reply::Fetched { mut messages, .. }) => messages.pop(),
            _ => None,
        };
        if let Some(delivery) = &delivery
            && !self.worker.limits_bytes
        {
            self.connection.written(delivery.window_bytes());
        }
        let is_drained = delivery.is_none();
        let accepted = delivery.take_if(|delivery| self.worker.handler.accepts(delivery));
        self.schedule.on_fetched(accepted, is_drained, Instant::now());
        delivery
    }

    async fn on_effects(&mut self, effects: Vec<Effect>) -> Result<Option<Exit>, BrokerError> {
        let mut filtered = Vec::new();
        let mut abandoned = Vec::new();
        let mut exit = None;
        for mut effect in effects {
            if let Effect::Delivery(Delivery { origin, envelope, .. }) = &mut effect {
                DeadLetter::restore(origin, envelope);
            }
            if let Effect::Delivery(delivery) = &effect
                && !self.worker.limits_bytes
            {
                self.connection.written(delivery.window_bytes());
            }
            match effect {
                Effect::Reply(DEFINE, Err(_)) if self.worker.accepts_existing_group => {}
                Effect::Reply(DEFINE | CONSUME, Err(error)) => return Err(error),
                Effect::Delivery(delivery) if self.worker.handler.accepts(&delivery) => {
                    if self.worker.is_disabled {
                        abandoned.push(delivery);
                    } else {
                        self.schedule.backlog.push(delivery);
                    }
                }
                Effect::Reply(id, reply) if self.fetch == Some(id) => filtered.extend(self.on_fetched(reply)),
                Effect::Delivery(delivery) => filtered.push(delivery),
                Effect::Cancelled { .. } if self.state == State::Running => exit = Some(Exit::Rejoin),
                Effect::Cancelled { .. } => exit = Some(Exit::Finished),
                _ => {}
            }
        }
        // A handler may refuse what the owner cannot read. If the owner has just lost all access, the events must wait.
        if !filtered.is_empty() && self.worker.access.as_ref().is_some_and(|access| !access.is_granted()) {
            return Ok(Some(Exit::Rejoin));
        }
        self.settle(&filtered, std::iter::repeat(Outcome::Ack)).await?;
        let outcomes: Vec<_> =
            abandoned.iter().map(|_| self.worker.handler.give_up(DeathReason::Disabled)).collect();
        self.settle(&abandoned, outcomes).await?;
        Ok(exit)
    }

    async fn on_completion(&mut self, completion: Completion) -> Result<(), BrokerError> {
        let Completion { end, deliveries, unencodable, request } = completion;
        let now = Instant::now();
        self.schedule.on_sent(end, request.as_ref().map(|(_, attempt)| attempt), now);
        self.settle(&unencodable, std::iter::repeat(Outcome::Undeliverable)).await?;
        let Some((id, attempt)) = request else { return Ok(()) };

        if let Some(error) = attempt.error()
            && self.warned_at.is_none_or(|at| now - at >= WARNING_INTERVAL)
        {
            self.warned_at = Some(now);
            tracing::warn!(webhook = self.label, error, verdict = ?attempt.verdict, "webhook request failed");
        }
        let failing_since = self.schedule.throttle().and_then(Throttle::failing_since);
        let must_split = self.must_split(&attempt, &deliveries);
        let outcomes = if must_split { Vec::new() } else { self.outcomes(&attempt, &deliveries) };
        let report = Report {
            id: &id,
            attempt: &attempt,
            deliveries: &deliveries,
            outcomes: &outcomes,
            is_throttled: attempt.is_unavailable() && self.schedule.next_attempt(now).is_some(),
            failing_for: failing_since.map_or(Duration::ZERO, |since| now - since),
        };
        if self.worker.handler.on_report(&report).is_break() && self.state == State::Running {
            self.state = State::Draining;
        }
        if must_split {
            self.schedule.backlog.resend_individually(deliveries);
            return Ok(());
        }
        self.settle(&deliveries, outcomes).await
    }

    /// Returns whether to resend a failed batch as single events, so that one of them cannot hold up the others.
    fn must_split(&self, attempt: &Attempt, deliveries: &[Delivery]) -> bool {
        // A server error may pass, so the batch gets a second attempt as a whole.
        let gets_second_attempt = matches!(attempt.status, Ok(500..))
            && deliveries.iter().all(|delivery| delivery.attempt == 1)
            && !self.worker.policy.is_exhausted(1);
        deliveries.len() > 1
            && match attempt.verdict {
                Verdict::Reject => true,
                Verdict::Retry => !attempt.is_unavailable() && !gets_second_attempt,
                Verdict::Delivered | Verdict::Gone => false,
            }
    }

    fn outcomes(&self, attempt: &Attempt, deliveries: &[Delivery]) -> Vec<Outcome> {
        let Worker { policy, handler, .. } = self.worker;
        // The events of a batch share one jitter value, so that they are redelivered together.
        let jitter = std::cell::LazyCell::new(random);
        let retry_after =
            attempt.retry_after.filter(|delay| self.schedule.throttle().is_none() && !delay.is_zero());
        let outcome = |delivery: &Delivery| match attempt.verdict {
            Verdict::Delivered => Outcome::Ack,
            Verdict::Reject => handler.give_up(DeathReason::Rejected),
            Verdict::Gone => requeue(Some(Duration::ZERO)),
            Verdict::Retry if policy.is_exhausted(delivery.attempt) => {
                handler.give_up(DeathReason::DeliveryLimit)
            }
            Verdict::Retry if handler.is_expired(delivery) => handler.give_up(DeathReason::Expired),
            Verdict::Retry => requeue(policy.delay(delivery.attempt, *jitter).max(retry_after)),
        };
        deliveries.iter().map(outcome).collect()
    }

    /// Settles deliveries, with one request per run of equal outcomes.
    async fn settle(
        &mut self,
        deliveries: &[Delivery],
        outcomes: impl IntoIterator<Item = Outcome>,
    ) -> Result<(), BrokerError> {
        if deliveries.is_empty() {
            return Ok(());
        }
        let mut requests = Vec::new();
        for (delivery, outcome) in deliveries.iter().zip(outcomes) {
            let Position::Queue(seq) = delivery.position else { continue };
            if let Some((_, Request::Settle(last))) = requests.last_mut()
                && last.outcome == outcome
                && let Lease::Positions(consumer, seqs) = &mut last.lease
                && *consumer == delivery.consumer
            {
                seqs.push(seq);
                continue;
            }
            self.last_request.0 += 1;
            let settle = Settle::new(Lease::Positions(delivery.consumer, vec![seq]), outcome);
            requests.push((self.last_request, Request::Settle(settle)));
        }
        if self.worker.limits_bytes {
            self.connection.written(deliveries.iter().map(Delivery::window_bytes).sum());
        }
        self.connection.submit(requests).await
    }
}

/// Returns the outcome that requeues an event. Zero selects the group's own backoff, so an explicit delay is
/// at least 1 ms.
fn requeue(delay: Option<Duration>) -> Outcome {
    Outcome::Requeue {
        delay_ms: delay.map_or(0, |delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX).max(1)),
    }
}

/// Completes when the flag is set or its sender is dropped.
async fn signaled(flag: &mut watch::Receiver<bool>) {
    drop(flag.wait_for(|is_set| *is_set).await);
}
