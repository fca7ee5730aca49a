//! The life of a [`Worker`] on one broker connection: it joins its groups, sends their events and settles them.

use std::time::Duration;

use framegate_broker::internal::{DeadLetter, DeliveryOrder, RemovalWatcher};
use framegate_broker::{
    BrokerError, Connection, Consume, ConsumerId, Credit, DeathReason, Define, Delivery, Effect, Fetch,
    GroupSpec, Lease, Outbox, Outcome, Position, Publish, Reply, Request, RequestId, Settle,
};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::{Instant, sleep_until};

use super::{Completion, Handler, Report, Worker};
use crate::webhook::concurrency::Concurrency;
use crate::webhook::endpoint::{Attempt, random};
use crate::webhook::retry::Verdict;
use crate::webhook::schedule::{Schedule, Step};
use crate::webhook::throttle::Throttle;

const CONSUMER: ConsumerId = ConsumerId(1);
const SECOND_CONSUMER: ConsumerId = ConsumerId(2);
/// Holds the lease of the event that overtakes the others.
const NEWEST: ConsumerId = ConsumerId(3);
const DEFINE: RequestId = RequestId(1);
const CONSUME: RequestId = RequestId(2);
const RECORD: RequestId = RequestId(3);
const CREDIT: RequestId = RequestId(4);
const LEAVE: RequestId = RequestId(5);
/// The shortest time between two warnings about one webhook.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long an idle worker waits for its next event, with a permit and without one.
const IDLE_LONG: Duration = Duration::from_secs(15);
const IDLE_SHORT: Duration = Duration::from_millis(50);

/// Why a session ended. After `Rejoin`, the worker defines the group again and rejoins it.
pub(super) enum Exit {
    Finished,
    Idle,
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
pub(super) struct Session<'a, H> {
    worker: &'a Worker<H>,
    label: &'a str,
    warned_at: Option<Instant>,
    connection: Connection,
    last_request: RequestId,
    /// The latest fetch of the newest event.
    fetch: Option<RequestId>,
    schedule: Schedule<'a>,
    /// The prefetch that the broker was last given.
    prefetch: u32,
    /// The time that the handler last got from `on_pause`.
    next_attempt: Option<Instant>,
    removals: RemovalWatcher,
    /// Until the broker has confirmed the consumer, a lack of events does not mean that there are none.
    has_joined: bool,
    state: State,
}

/// The wait of a worker that has no events.
struct Idle<'a> {
    until: Instant,
    _permit: Option<SemaphorePermit<'a>>,
}

impl<'a> Idle<'a> {
    fn start(idle_workers: &'a Semaphore) -> Self {
        let permit = idle_workers.try_acquire().ok();
        Self {
            until: Instant::now() + if permit.is_some() { IDLE_LONG } else { IDLE_SHORT },
            _permit: permit,
        }
    }
}

impl<'a, H: Handler> Session<'a, H> {
    pub(super) fn new(
        worker: &'a Worker<H>,
        label: &'a str,
        connection: Connection,
        removals: RemovalWatcher,
        throttle: Option<&'a mut Throttle>,
    ) -> Self {
        let concurrency = Concurrency::new(&worker.concurrency, worker.endpoint.client().timeout());
        let schedule = Schedule::new(throttle, worker.batching, concurrency);
        Self {
            worker,
            label,
            warned_at: None,
            connection,
            last_request: LEAVE,
            fetch: None,
            prefetch: schedule.prefetch(),
            schedule,
            next_attempt: None,
            removals,
            has_joined: false,
            state: State::Running,
        }
    }

    /// Defines and joins the groups. They are defined on every join, because deleting a topic also deletes its groups.
    pub(super) fn join(
        &self,
        order: DeliveryOrder,
    ) -> impl Future<Output = Result<(), BrokerError>> + use<'_, 'a, H> {
        let Worker { group, second_group, .. } = self.worker;
        let prefetch = self.prefetch;
        let join = |(consumer, group): (ConsumerId, &GroupSpec)| {
            let consume = Consume { prefetch: Some(prefetch), ..Consume::new(consumer, group.topic.clone()) };
            let member = self.worker.member(group, order);
            [
                (DEFINE, Request::Define(Define::Group(group.clone()))),
                (CONSUME, Request::ConsumeGroup(consume, member)),
            ]
        };
        let second = second_group.as_ref().map(|group| (SECOND_CONSUMER, group));
        self.connection.submit([(CONSUMER, group)].into_iter().chain(second).flat_map(join).collect())
    }

    fn consumers(&self) -> impl Iterator<Item = ConsumerId> + Clone + use<H> {
        [CONSUMER].into_iter().chain(self.worker.second_group.is_some().then_some(SECOND_CONSUMER))
    }

    /// Lets the prefetch follow the concurrency, so that a worker holds no more events than it can send.
    async fn update_prefetch(&mut self) -> Result<(), BrokerError> {
        let prefetch = self.schedule.prefetch();
        if std::mem::replace(&mut self.prefetch, prefetch) == prefetch {
            return Ok(());
        }
        let credit = |consumer| (CREDIT, Request::Credit(Credit::Consumer(consumer, Some(prefetch))));
        self.connection.submit(self.consumers().map(credit).collect()).await
    }

    /// Returns the unsent events, including those that are on their way here, without using one of their attempts.
    async fn leave(self, exit: Exit) -> Result<Exit, BrokerError> {
        let consumers = self.consumers();
        let releases = consumers.clone().chain([NEWEST]).map(Request::Release);
        let requests = consumers.map(Request::Cancel).chain(releases);
        self.connection.submit(requests.map(|request| (LEAVE, request)).collect()).await?;
        Ok(exit)
    }

    /// Without `idle_workers`, the session never ends for lack of events.
    pub(super) async fn run(
        mut self,
        mut outbox: Outbox,
        cancel: &mut watch::Receiver<bool>,
        shutdown: &mut watch::Receiver<bool>,
        idle_workers: Option<&Semaphore>,
    ) -> Result<Exit, BrokerError> {
        let mut in_flight = FuturesUnordered::new();
        let mut idle: Option<Idle<'_>> = None;
        loop {
            self.drop_removed().await?;
            let wake_at = loop {
                if self.state != State::Running {
                    break None;
                }
                let now = Instant::now();
                match self.schedule.next(now, self.worker.endpoint.client().capacity()) {
                    Step::Send(end, batch) => in_flight.push(self.worker.send(end, batch)),
                    Step::FetchNewest => self.fetch_newest().await?,
                    Step::Wait(deadline) => {
                        self.report_pause(now);
                        break deadline;
                    }
                }
            };
            if self.state == State::Draining && in_flight.is_empty() {
                return self.leave(Exit::Finished).await;
            }
            let idle_workers = idle_workers
                .filter(|_| self.has_joined && self.state == State::Running && self.schedule.is_idle());
            idle = idle_workers.map(|permits| idle.take().unwrap_or_else(|| Idle::start(permits)));
            let idle_until = idle.as_ref().map(|idle| idle.until);
            if idle_until.is_some_and(|until| until <= Instant::now()) {
                return self.leave(Exit::Idle).await;
            }
            let wake_at = wake_at.into_iter().chain(idle_until).min();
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

    fn may_warn(&mut self) -> bool {
        let is_due = self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.warned_at = Some(Instant::now());
        }
        is_due
    }

    fn warn_of_unrecorded(&mut self, error: &BrokerError) {
        if self.may_warn() {
            tracing::warn!(webhook = self.label, %error, "failed to publish a webhook's attempt");
        }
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
                Effect::Reply(CONSUME, Ok(_)) => self.has_joined = true,
                Effect::Reply(RECORD, Err(error)) => self.warn_of_unrecorded(&error),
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
        self.update_prefetch().await?;
        self.settle(&unencodable, std::iter::repeat(Outcome::Undeliverable)).await?;
        let Some((id, attempt)) = request else { return Ok(()) };

        if let Some(error) = attempt.error()
            && self.may_warn()
        {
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
        // An alarm refuses these instead of delaying the settlement, which may be what ends the alarm.
        let record = |publish| (RECORD, Request::Publish(Publish { refuse_held: true, ..publish }));
        let records: Vec<_> = self.worker.handler.record(&report).into_iter().map(record).collect();
        if !records.is_empty() {
            self.connection.submit(records).await?;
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
pub(super) async fn signaled(flag: &mut watch::Receiver<bool>) {
    drop(flag.wait_for(|is_set| *is_set).await);
}
