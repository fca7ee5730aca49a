//! Delivers the events of a consumer group to a webhook.
//!
//! The group stores the position, the attempt counts and the retry deadlines. Each webhook has its own worker
//! and broker connection, so a slow receiver delays no other.

mod session;

use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use framegate_broker::internal::DeliveryOrder;
use framegate_broker::{
    BrokerError, DeathReason, Delivery, Filter, GroupSpec, Member, Outcome, Publish, Role,
};
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use self::session::{Exit, Session, signaled};
use super::batch::Batching;
use super::endpoint::{Attempt, Endpoint, Payload};
use super::owner::OwnerAccess;
use super::retry::RetryPolicy;
use super::schedule::End;
use super::signature::Signature;
use super::throttle::Throttle;
use crate::Client;

const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The events that a disabled worker handles at once.
const DISABLED_PREFETCH: u32 = 256;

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

    /// Returns the events that record a completed request. They are stored before its events are settled.
    fn record(&self, _report: &Report<'_>) -> Vec<Publish> {
        Vec::new()
    }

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
    concurrency: RangeInclusive<u32>,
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
            concurrency: 1..=1,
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
        self.adaptive_concurrency(requests, requests)
    }

    /// Starts with `min` requests in flight, and sends up to `max` while events wait and the receiver keeps up.
    pub fn adaptive_concurrency(self, min: u32, max: u32) -> Self {
        let min = min.max(1);
        Self { concurrency: min..=max.max(min), ..self }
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
        Self { is_disabled: true, batching: None, ..self.concurrency(DISABLED_PREFETCH) }
    }

    /// Delivers events until the broker stops, or until `cancel` is set or its sender is dropped.
    ///
    /// `label` names the connection, and `shutdown` is the server's shutdown signal. Requests in flight are
    /// completed and settled first. Dropping the future aborts them, and their events are redelivered.
    pub async fn run(
        self,
        client: Client,
        label: String,
        cancel: watch::Receiver<bool>,
        shutdown: watch::Receiver<bool>,
    ) {
        self.serve(client, label, cancel, shutdown, None).await;
    }

    async fn serve(
        mut self,
        client: Client,
        label: String,
        mut cancel: watch::Receiver<bool>,
        mut shutdown: watch::Receiver<bool>,
        idle_workers: Option<&Semaphore>,
    ) -> Option<Throttle> {
        let client = Client { principal: client.principal.with_protocol("webhook"), ..client };
        let mut throttle = self.throttle.take();
        let order = if throttle.is_some() { DeliveryOrder::RetriesLast } else { DeliveryOrder::Oldest };
        loop {
            if let Some(access) = &self.access {
                tokio::select! {
                    biased;
                    () = access.granted() => {}
                    () = signaled(&mut cancel) => return None,
                    () = signaled(&mut shutdown) => return None,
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
                let session = Session::new(&self, &label, connection, removals, throttle.as_mut());
                session.join(order).await?;
                session.run(outbox, &mut cancel, &mut shutdown, idle_workers).await
            };
            let result = tokio::select! {
                biased;
                () = revoked => continue,
                result = session => result,
            };
            match result {
                Ok(Exit::Finished) | Err(BrokerError::Stopping | BrokerError::StorageFailed) => return None,
                Ok(Exit::Idle) => return throttle,
                Ok(Exit::Rejoin) => {}
                Err(error) => tracing::warn!(webhook = label, %error, "failed to consume events; retrying"),
            }
            tokio::select! {
                () = sleep(RECONNECT_DELAY) => {}
                () = signaled(&mut cancel) => return None,
            }
        }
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

/// Like [`Worker::run`] for a worker with a throttle, but also ends once it has no events, and then returns the throttle
/// for the next worker. With a permit of `idle_workers`, it first keeps its connections for a while.
pub fn run_until_idle<H: Handler>(
    worker: Worker<H>,
    client: Client,
    label: String,
    cancel: watch::Receiver<bool>,
    shutdown: watch::Receiver<bool>,
    idle_workers: &Semaphore,
) -> impl Future<Output = Option<Throttle>> {
    worker.serve(client, label, cancel, shutdown, Some(idle_workers))
}

/// The result of sending one batch.
struct Completion {
    end: End,
    deliveries: Vec<Delivery>,
    unencodable: Vec<Delivery>,
    /// The payload id and the result, unless no event could be encoded.
    request: Option<(String, Attempt)>,
}
