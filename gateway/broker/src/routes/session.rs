//! A route's connection to the broker, with one request in flight at a time.

use super::spec::{End, RouteSpec};
use crate::access::Principal;
use crate::handle::{Broker, Connection, Outbox, Role};
use crate::shared::Shared;
use crate::types::error::BrokerError;
use crate::types::ids::{RequestId, Seq};
use crate::types::message::Delivery;
use crate::types::name::Name;
use crate::types::request::{Browsed, Effect, Fetch, Reply};
use crate::types::route::{Endpoint, ROUTE_CONSUMER, ROUTE_LABEL_PREFIX, RouteAction, RouteTask};

const PULL_WAIT_MS: u64 = 5000;

pub(super) struct Session {
    connection: Connection,
    outbox: Outbox,
    last_request: u64,
}

impl Session {
    pub(super) fn open(broker: &Broker, spec: &RouteSpec) -> Result<Self, BrokerError> {
        let principal = Principal::internal(Name::from_static("routes"));
        Self::connect(
            broker,
            &principal,
            &Name::new(spec.vhost())?,
            &format!("{ROUTE_LABEL_PREFIX}{}", spec.name()),
        )
    }

    /// Opens a session with the permissions of `principal`.
    pub(super) fn connect(
        broker: &Broker,
        principal: &Principal,
        vhost: &Name,
        label: &str,
    ) -> Result<Self, BrokerError> {
        let (connection, outbox) = broker.connect(principal, vhost, label, Role::Client)?;
        Ok(Self { connection, outbox, last_request: 0 })
    }

    pub(super) fn shared(&self) -> &Shared {
        self.connection.shared()
    }

    pub(super) fn vhost(&self) -> &Name {
        self.connection.vhost()
    }

    pub(super) async fn create_endpoints(&mut self, spec: &RouteSpec) -> Result<(), BrokerError> {
        let target = (!spec.to_predeclared).then(|| spec.target());
        for End { endpoint, is_own, .. } in [Some(spec.source()), target].into_iter().flatten() {
            if is_own && !endpoint.is_pattern() && !matches!(endpoint, Endpoint::Exchange(_)) {
                self.call(RouteTask::Create(endpoint.clone())).await?;
            }
        }
        Ok(())
    }

    /// Creates a durable queue, unless it exists.
    pub(super) async fn create_queue(&mut self, name: Name) -> Result<(), BrokerError> {
        self.call(RouteTask::Create(Endpoint::Queue(name))).await.map(drop)
    }

    /// Leases up to `max` messages. After cancelling the future, call [`close`](Self::close).
    pub(super) async fn pull(&mut self, queue: Name, max: u32) -> Result<Vec<Delivery>, BrokerError> {
        Ok(self.pull_within(queue, max, PULL_WAIT_MS).await?.0)
    }

    /// Like `pull`, with a timeout. Also returns the number of ready messages that are left.
    pub(super) async fn pull_within(
        &mut self,
        queue: Name,
        max: u32,
        wait_ms: u64,
    ) -> Result<(Vec<Delivery>, u64), BrokerError> {
        let fetch = Fetch {
            consumer: ROUTE_CONSUMER,
            queue,
            max,
            wait_ms,
            auto_ack: false,
            lease_ms: None,
            tokens: false,
        };
        let Reply::Fetched { messages, remaining } = self.call(RouteTask::Pull(fetch)).await? else {
            return Ok((Vec::new(), 0));
        };
        self.connection.written(messages.iter().map(Delivery::window_bytes).sum());
        Ok((messages, remaining))
    }

    /// Applies each message's action, and returns how many were applied. All other leased messages are
    /// requeued.
    pub(super) async fn settle(
        &mut self,
        target: Endpoint,
        messages: Vec<(RouteAction, Delivery)>,
    ) -> Result<usize, BrokerError> {
        match self.call(RouteTask::Settle { target, messages }).await? {
            Reply::Settled { count } => Ok(count as usize),
            _ => Ok(0),
        }
    }

    /// Reads up to `max` parked messages from `first` onwards.
    pub(super) async fn read_parked(
        &mut self,
        queue: Name,
        first: Seq,
        max: usize,
    ) -> Result<Vec<Browsed>, BrokerError> {
        match self.call(RouteTask::ReadParked { queue, first, max }).await? {
            Reply::Browsed { messages, .. } => Ok(messages),
            _ => Ok(Vec::new()),
        }
    }

    /// Moves the messages that are still parked until one fails, and returns how many were moved.
    pub(super) async fn move_parked(
        &mut self,
        target: Endpoint,
        messages: Vec<Browsed>,
    ) -> Result<u64, BrokerError> {
        match self.call(RouteTask::MoveParked { target, messages }).await? {
            Reply::Settled { count } => Ok(count),
            _ => Ok(0),
        }
    }

    /// Deletes or moves one message that is not leased. Returns `false` if the queue does not have it.
    pub(super) async fn take(
        &mut self,
        queue: Name,
        seq: Seq,
        destination: Option<Box<(Endpoint, Browsed)>>,
    ) -> Result<bool, BrokerError> {
        Ok(matches!(
            self.call(RouteTask::Take { queue, seq, destination }).await?,
            Reply::Settled { count: 1 }
        ))
    }

    /// Closes the session. Leased messages are requeued first, because a disconnect would count against their
    /// delivery limit.
    pub(super) async fn close(mut self) {
        // This fails only if the broker has stopped.
        let _ = self.call(RouteTask::Release).await;
    }

    /// Waits until the broker has stopped. Cancel-safe.
    pub(super) async fn closed(&mut self) {
        while self.outbox.recv().await.is_some() {}
    }

    async fn call(&mut self, task: RouteTask) -> Result<Reply, BrokerError> {
        self.last_request += 1;
        let request = RequestId(self.last_request);
        self.connection.submit_route_task(request, task).await?;
        while let Some(effects) = self.outbox.recv().await {
            for effect in effects {
                if let Effect::Reply(id, result) = effect
                    && id == request
                {
                    return result;
                }
            }
        }
        Err(self.shared().closed_error())
    }
}
