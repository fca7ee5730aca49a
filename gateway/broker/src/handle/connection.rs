//! A client's connection to the broker, and the outbox from which it receives effects.

pub(super) mod store;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use tokio::sync::{Semaphore, oneshot};

use super::external::EngineWait;
use super::transfers::Metered;
use super::{ShutdownGuard, blob, external, route};
use crate::access::Principal;
use crate::destination;
use crate::limits::{BATCH_FANOUT_BYTES_MAX, FENCED_REQUESTS_MAX, PASS_REQUESTS_MAX, PENDING_BATCHES_MAX};
use crate::runtime::Executor;
use crate::shard::command::{Batch, Command, NewConnection, Peer, StoreStep, Task};
use crate::shared::{Meter, Remote, RemotePeer, Shared, Window, mailbox};
use crate::types::blocking::BlockedReason;
use crate::types::connection::ConnectionCommand;
use crate::types::error::BrokerError;
use crate::types::event::ConnectionEvent;
use crate::types::fence::Fence;
use crate::types::headers::HeaderTable;
use crate::types::headers::redaction::Redactor;
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::internal::is_relay;
use crate::types::kv::WriteBatch;
use crate::types::name::Name;
use crate::types::request::{Effect, Request};
use crate::types::route::RouteTask;

/// Submits the requests of one client. Created by [`Broker::connect`](crate::Broker::connect).
///
/// Dropping the connection cancels its consumers, requeues its unsettled messages and deletes its exclusive
/// queues. That never blocks.
///
/// # Examples
///
/// ```
/// use framegate_broker::{Broker, BrokerError, Effect, Name, Principal, Query, Request, RequestId, Role};
///
/// # async fn example(broker: &Broker, user: &Principal) -> Result<(), BrokerError> {
/// let (connection, mut outbox) = broker.connect(user, &Name::from_static("/"), "example", Role::Client)?;
/// connection.submit(vec![(RequestId(1), Request::Query(Query::Queues))]).await?;
///
/// let effects = outbox.recv().await.unwrap_or_default();
/// assert!(matches!(effects[..], [Effect::Reply(RequestId(1), Ok(_))]));
/// # Ok(())
/// # }
/// ```
pub struct Connection {
    submitter: Submitter,
    /// The current principal, shared with the outbox.
    outbox_principal: Arc<ArcSwap<Principal>>,
    window: Arc<Window>,
    /// The number of requests submitted since the fence closed.
    fenced_requests: AtomicUsize,
    engine_wait: EngineWait,
    role: Role,
    /// Whether the connection counts against `connections_max`.
    is_limited: bool,
    _guard: Arc<ShutdownGuard>,
}

/// Whom a connection serves, which decides how it is limited and counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A client.
    Client,
    /// A client on a socket that can have several logins in turn, as in an AMQP handshake. The churn counts the
    /// socket instead, until [`Broker::count_closed_socket`](crate::Broker::count_closed_socket).
    Socket {
        /// Whether the socket still has to be counted as opened.
        is_first_login: bool,
    },
    /// A task of the server itself, such as a webhook. It does not count against `connections_max`, so the caller
    /// must limit the number of such tasks.
    Internal,
}

impl Connection {
    pub(super) fn open(
        executor: Arc<Executor>,
        guard: Arc<ShutdownGuard>,
        principal: &Principal,
        vhost: &Name,
        label: &str,
        role: Role,
    ) -> Result<(Self, Outbox), BrokerError> {
        let is_limited = role != Role::Internal && !principal.is_internal();
        let admission = &executor.shared().admission;
        let id = if is_limited { admission.open_connection()? } else { admission.next_connection_id() };
        if !matches!(role, Role::Socket { is_first_login: false }) {
            executor.shared().churn.count(|churn| &mut churn.connections_opened);
        }
        let (sender, effects) = mailbox::channel();
        let window =
            Arc::new(Window::within(executor.shared().limits.window_bytes, &executor.shared().unread));
        let outbox_principal = Arc::new(ArcSwap::from_pointee(principal.clone()));
        let user = principal.name().clone();
        let label = label.to_owned();
        let remote = executor.shared().remote.get().cloned();
        if let Some(remote) = &remote {
            let peer = RemotePeer { vhost: vhost.clone(), user, label };
            remote.open(id, peer, Arc::clone(&outbox_principal), sender);
        } else {
            let peer = Peer {
                vhost: vhost.clone(),
                user,
                account: principal.account(),
                label,
                is_relay: is_relay(principal),
                principal: Some(Arc::clone(&outbox_principal)),
            };
            let new = NewConnection { id, peer, outbox: sender, window: Arc::clone(&window) };
            executor.send(Command::Connect(Box::new(new)));
        }

        let meter = Arc::clone(&executor.shared().meter);
        let outbox = Outbox {
            effects,
            held: Vec::new(),
            fence: executor.shared().fence.clone(),
            principal: Arc::clone(&outbox_principal),
            vhost: vhost.clone(),
            id,
            meter,
            headers: executor.shared().headers.clone(),
            window: Arc::clone(&window),
            remote,
        };
        let slots = Arc::new(Semaphore::new(PENDING_BATCHES_MAX));
        let vhost = vhost.clone();
        let principal = principal.clone();
        let submitter = Submitter { id, vhost, principal, executor, slots, ignores_alarms: false };
        let fenced_requests = AtomicUsize::new(0);
        let connection = Self {
            submitter,
            outbox_principal,
            window,
            fenced_requests,
            engine_wait: EngineWait::default(),
            role,
            is_limited,
            _guard: guard,
        };
        Ok((connection, outbox))
    }

    /// Returns the connection's id.
    #[must_use]
    pub fn id(&self) -> ConnectionId {
        self.submitter.id
    }

    /// Returns the connection's vhost.
    #[must_use]
    pub fn vhost(&self) -> &Name {
        &self.submitter.vhost
    }

    /// Returns the authenticated user.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        &self.submitter.principal
    }

    /// Replaces the principal, for example after the client has renewed its credentials.
    ///
    /// A stored session adopts the new read permissions, and discards the messages that they forbid. To keep
    /// those, check first that `principal` [covers](Principal::covers) the current one.
    pub fn set_principal(&mut self, principal: Principal) {
        self.outbox_principal.store(Arc::new(principal.clone()));
        self.submitter.principal = principal;
        if let Some(remote) = self.shared().remote.get() {
            remote.renew(self.id());
        } else {
            self.submitter.send_step(StoreStep::Renew(self.principal().clone()));
        }
    }

    /// Exempts further submissions from [`Broker::refuse_publishes`](super::Broker::refuse_publishes). It is for the
    /// last will of a client that has left.
    pub fn allow_last_publishes(&mut self) {
        self.submitter.principal.is_leaving = true;
    }

    /// Lets further submissions, which must be a last will of `bytes`, proceed while publishers are blocked. It has no
    /// effect once the wills of this alarm have used up their budget.
    pub fn admit_will(&mut self, bytes: usize) {
        let Shared { gate, space, .. } = self.shared();
        self.submitter.ignores_alarms =
            gate.blocked_reason().is_none() || (!space.is_reserve_low() && gate.admit_will(bytes));
    }

    /// Returns a handle that authorizes publishes before they are buffered, as in a transaction.
    #[must_use]
    pub fn publish_check(&self) -> super::PublishCheck {
        let Submitter { executor, vhost, id, .. } = self.submitter.clone();
        super::PublishCheck { executor, principal: Arc::clone(&self.outbox_principal), vhost, id }
    }

    /// Submits requests in order. Permission checks and routing run on the calling task.
    ///
    /// The future applies backpressure. It waits while four batches are queued, while the admission budget
    /// is exhausted or publishers are blocked, for a definition to take effect, and for a large body to be
    /// stored. It also waits once the [fence](Fence) holds back the replies to 1,024 requests. Keep writing
    /// effects to the client meanwhile, and complete the future before the next call.
    ///
    /// # Cancel safety
    /// Dropping the future discards the requests that have not reached the shard.
    ///
    /// # Errors
    /// `Stopping` or `StorageFailed` if the broker has stopped. Errors of single requests arrive as effects.
    pub fn submit(
        &self,
        requests: Vec<(RequestId, Request)>,
    ) -> impl Future<Output = Result<(), BrokerError>> + Send + 'static {
        let is_fenced = self.must_wait_for_fence(requests.len());
        if !self.shared().sinks.slots().is_empty() {
            requests.iter().for_each(|(_, request)| self.engine_wait.on_request(request));
        }
        self.submitter.clone().submit(requests, is_fenced, self.engine_wait.is_needed())
    }

    /// Counts requests against the limit for a closed fence. Below that limit the client is still read, so
    /// its acknowledgements and pings take effect during an election.
    fn must_wait_for_fence(&self, requests: usize) -> bool {
        let fence = &self.shared().fence;
        if fence.is_open() {
            self.fenced_requests.store(0, Ordering::Relaxed);
            return false;
        }
        let earlier = self.fenced_requests.fetch_add(requests, Ordering::Relaxed);
        earlier >= FENCED_REQUESTS_MAX || !fence.meets_condition()
    }

    /// Submits a write batch, which may settle this connection's deliveries. Once the batch is durable or
    /// refused, an [`Effect::Reply`] with `id` reports the result, as for [`Request::Atomic`].
    ///
    /// # Errors
    /// `Stopping` or `StorageFailed` if the broker has stopped.
    pub async fn commit(&self, id: RequestId, batch: WriteBatch) -> Result<(), BrokerError> {
        self.require_local_shard()?;
        self.shared().pass_fence().await?;
        let task =
            route::route_batch(&self.submitter.executor, self.principal(), self.vhost(), batch).await?;
        let bytes = route::admission_bytes(&task) + route::fanout_bytes(&task);
        self.submitter.send_batch(vec![(id, task)], bytes, None).await
    }

    /// Submits a route's task. It bypasses flow control, because it may be what drains a backlog.
    pub(crate) async fn submit_route_task(&self, id: RequestId, task: RouteTask) -> Result<(), BrokerError> {
        let task = destination::authorize_route_task(self.shared(), self.principal(), self.vhost(), task)?;
        self.submitter.send_batch(vec![(id, Task::Route(task))], 0, None).await
    }

    /// Fails on a mirror, which sends the owner only what [`submit`](Self::submit) takes.
    fn require_local_shard(&self) -> Result<(), BrokerError> {
        match self.shared().remote.get() {
            Some(_) => Err(BrokerError::NotSupported { what: "stored state through another gateway" }),
            None => Ok(()),
        }
    }

    pub(crate) fn shared(&self) -> &Shared {
        self.submitter.executor.shared()
    }

    /// Sends a command, which is ordered after the requests submitted so far. Never blocks.
    pub fn send(&self, command: ConnectionCommand) {
        if let Some(remote) = self.shared().remote.get() {
            return remote.send(self.id(), command);
        }
        self.submitter.executor.send(Command::Connection(self.id(), command));
    }

    /// Sends [`ConnectionCommand::Report`].
    pub fn report(&self, event: ConnectionEvent) {
        self.send(ConnectionCommand::Report(event));
    }

    /// Returns a function that stops this connection's deliveries for good, and never blocks. After each call, a reply
    /// to [`ConnectionCommand::DRAINED`] follows the last delivery. Returns `None` on a mirror.
    #[must_use]
    pub fn delivery_stopper(&self) -> Option<Box<dyn Fn() + Send>> {
        if self.shared().remote.get().is_some() {
            return None;
        }
        let executor = Arc::clone(&self.submitter.executor);
        let id = self.id();
        Some(Box::new(move || _ = executor.send(Command::StopDeliveries(id))))
    }

    /// Returns bytes to the delivery window after they have been written to the client.
    pub fn written(&self, bytes: usize) {
        if let Some(remote) = self.shared().remote.get() {
            remote.written(self.id(), bytes);
        } else if self.window.release(bytes) {
            self.submitter.executor.send(Command::Resume(self.id()));
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let executor = &self.submitter.executor;
        if self.is_limited {
            executor.shared().admission.close_connection();
        }
        if !matches!(self.role, Role::Socket { .. }) {
            executor.shared().churn.count(|churn| &mut churn.connections_closed);
        }
        if let Some(remote) = executor.shared().remote.get() {
            return remote.close(self.id());
        }
        executor.send(Command::Disconnect(self.id()));
    }
}

/// The part of a connection that a `submit` future owns.
#[derive(Clone)]
struct Submitter {
    id: ConnectionId,
    vhost: Name,
    principal: Principal,
    executor: Arc<Executor>,
    /// Limits the batches that are queued for the shard.
    slots: Arc<Semaphore>,
    /// Set by [`Connection::admit_will`].
    ignores_alarms: bool,
}

impl Submitter {
    async fn submit(
        self,
        requests: Vec<(RequestId, Request)>,
        is_fenced: bool,
        awaits_engines: bool,
    ) -> Result<(), BrokerError> {
        let shared = self.executor.shared();
        if shared.has_failed() {
            return Err(BrokerError::StorageFailed);
        }
        if is_fenced {
            shared.pass_fence().await?;
            // The fence may have waited for the news that this login has ended.
            if self.principal.revocation(&self.vhost).is_some() {
                return Err(BrokerError::Stopping);
            }
        }
        if let Some(remote) = shared.remote.get() {
            return remote.submit(self.id, requests).await;
        }
        let mut requests = requests.into_iter();
        while requests.len() > 0 {
            let mut tasks = Vec::with_capacity(requests.len().min(PASS_REQUESTS_MAX));
            let mut bytes = 0;
            let mut fanout_bytes = 0;
            // A definition ends the batch, because later requests must be routed with the new topology.
            let mut has_definition = false;
            // The shard handles a batch as a whole, so its length bounds how long other clients wait.
            while !has_definition
                && tasks.len() < PASS_REQUESTS_MAX
                && let Some((_, next)) = requests.as_slice().first()
            {
                let is_blocked = route::waits_when_blocked(next) && self.blocked_reason().is_some();
                let is_large = blob::is_large(&self.executor, next);
                if (is_blocked || is_large) && !tasks.is_empty() {
                    // Earlier requests do not wait for this one.
                    break;
                }
                if is_blocked {
                    self.wait_until_unblocked().await;
                }
                let Some((id, request)) = requests.next() else { break };
                has_definition = matches!(
                    request,
                    Request::Define(_) | Request::DefineAnyDurability(_) | Request::Mailbox { .. }
                );
                let mut task = route::route(shared, &self.principal, &self.vhost, request);
                if is_large {
                    if let Some(reason) = self.blocked_reason() {
                        route::reject_blocked(&mut task, reason);
                    }
                    blob::store(&self.executor, &self.vhost, &mut task).await?;
                }
                bytes += route::admission_bytes(&task);
                fanout_bytes += route::fanout_bytes(&task);
                tasks.push((id, task));
                if fanout_bytes >= BATCH_FANOUT_BYTES_MAX {
                    tasks.shrink_to_fit();
                    break;
                }
                if !is_large {
                    bytes += route::route_repeats(&self.executor, &self.principal, &mut requests, &mut tasks);
                }
            }
            if bytes > 0
                && let Some(reason) = self.blocked_reason()
            {
                tasks.iter_mut().for_each(|(_, task)| route::reject_blocked(task, reason));
                bytes = tasks.iter().map(|(_, task)| route::admission_bytes(task)).sum();
                fanout_bytes = tasks.iter().map(|(_, task)| route::fanout_bytes(task)).sum();
                if bytes > 0 {
                    // Publishers became blocked while the batch was being routed.
                    self.wait_until_unblocked().await;
                }
            }
            if !shared.sinks.slots().is_empty() && tasks.iter().any(|(_, task)| external::has_unsent(task)) {
                // Boxed, so that the future of a connection without engines stays small.
                Box::pin(external::send_batch(&self.executor, &mut tasks, awaits_engines)).await?;
            }
            let (notify, applied) = (has_definition && requests.len() > 0).then(oneshot::channel).unzip();
            self.send_batch(tasks, bytes + fanout_bytes, notify).await?;
            if let Some(applied) = applied {
                applied.await.map_err(|_| shared.closed_error())?;
            }
        }
        Ok(())
    }

    /// Returns why this connection's publishes must wait, if they must.
    fn blocked_reason(&self) -> Option<BlockedReason> {
        if self.ignores_alarms { None } else { self.executor.shared().gate.blocked_reason() }
    }

    async fn wait_until_unblocked(&self) {
        self.executor.send(Command::PublisherBlocked(self.id));
        self.executor.shared().gate.wait_until_open().await;
    }

    async fn send_batch(
        &self,
        mut tasks: Vec<(RequestId, Task)>,
        mut bytes: usize,
        applied: Option<oneshot::Sender<()>>,
    ) -> Result<(), BrokerError> {
        let shared = self.executor.shared();
        // The slot comes first, so that a paced connection does not hold the shared budget while it waits.
        let slot = Arc::clone(&self.slots).acquire_owned().await.map_err(|_| shared.closed_error())?;
        // What an engine has stored cannot be refused any more.
        let mut may_refuse = !self.ignores_alarms && shared.sinks.slots().is_empty();
        let permit = loop {
            match shared.admit(bytes, may_refuse).await {
                Err(BrokerError::Blocked { reason: hold }) => {
                    for (_, task) in &mut tasks {
                        let charged = route::admission_bytes(task) + route::fanout_bytes(task);
                        route::reject_blocked(task, hold);
                        if matches!(task, Task::Refused(_)) {
                            bytes = bytes.saturating_sub(charged);
                        }
                    }
                    may_refuse = false;
                }
                result => break result?,
            }
        };
        Metered { meter: &shared.meter, principal: &self.principal, vhost: &self.vhost, connection: self.id }
            .count_tasks(tasks.iter().map(|(_, task)| task));
        let requests = tasks.len();
        let batch = Batch { connection: self.id, tasks, permit, slot, applied };
        self.executor.submit(Command::Batch(batch), requests, bytes)
    }
}

/// Receives the replies, confirms and deliveries of a [`Connection`].
pub struct Outbox {
    effects: mailbox::Receiver<Vec<Effect>>,
    /// The batch that waits for the fence to open. Empty if there is none.
    held: Vec<Effect>,
    fence: Fence,
    principal: Arc<ArcSwap<Principal>>,
    vhost: Name,
    id: ConnectionId,
    meter: Arc<Meter>,
    headers: HeaderTable,
    window: Arc<Window>,
    remote: Option<Remote>,
}

impl Outbox {
    /// Receives the next batch of effects, or `None` if the broker has stopped. Cancel-safe.
    ///
    /// Effects wait while the [fence](Fence) is closed, and are discarded if the shard is lost.
    pub async fn recv(&mut self) -> Option<Vec<Effect>> {
        if self.held.is_empty() {
            self.held = self.effects.recv().await?;
        }
        self.fence.opened().await.ok()?;
        Some(self.take_held())
    }

    /// Receives the next batch of effects if one is available.
    pub fn try_recv(&mut self) -> Option<Vec<Effect>> {
        if self.held.is_empty() {
            self.held = self.effects.try_recv()?;
        }
        self.fence.is_open().then(|| self.take_held())
    }

    /// Filters lists, and counts and redacts deliveries, on the receiving task, which keeps that off the shard's thread.
    fn take_held(&mut self) -> Vec<Effect> {
        let mut effects = std::mem::take(&mut self.held);
        if let Some(remote) = &self.remote {
            // The owner's outbox has done all that.
            remote.received(self.id, &effects);
            return effects;
        }
        let principal = self.principal.load();
        Metered { meter: &self.meter, principal: &principal, vhost: &self.vhost, connection: self.id }
            .count_effects(&effects);
        for effect in &mut effects {
            match effect {
                Effect::Reply(_, Ok(reply)) => destination::filter_list(&principal, &self.vhost, reply),
                Effect::Reply(_, Err(error)) | Effect::Refused { error, .. } => {
                    destination::filter_error(&principal, &self.vhost, error);
                }
                _ => {}
            }
        }
        if let Some(redactor) = Redactor::if_needed(&principal, &self.vhost, &self.headers) {
            let redact = |effect: &mut Effect| match effect {
                Effect::Delivery(delivery) => redactor.redact_delivery(delivery),
                Effect::Reply(_, Ok(reply)) => redactor.redact_reply(reply),
                _ => 0,
            };
            self.window.omit(effects.iter_mut().map(redact).sum());
        }
        effects
    }
}
