//! The public handles of a broker. They authorize, route and admit requests on the caller's task, and then
//! submit them to the shard.

mod admin;
mod arguments;
mod blob;
mod connection;
mod dead_letters;
mod external;
mod filtered_start;
mod follower;
mod group_watch;
mod history;
mod kv;
mod kv_replica;
mod last_values;
mod memory;
mod monitoring;
mod pending_call;
mod policy;
mod presence;
mod problems;
mod queries;
mod retained;
mod route;
mod schema;
mod sessions;
mod startup;
mod topic_lists;
mod transfers;
mod vhosts;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use framegate_storage::{Epoch, Generation, ShardStore, StoreError};
use tokio::sync::{oneshot, watch};

pub use self::dead_letters::DeadLetters;
use self::pending_call::PendingCall;
use self::transfers::Metered;
use crate::access::Principal;
use crate::clock::CalendarClock;
use crate::destination::{self, AuthorizedSubscribe};
use crate::feed::{self, Subscribe, Subscription};
use crate::limits::Limits;
use crate::runtime::Executor;
use crate::shard::command::{Command, ReplyTo};
use crate::shard::log::recovery::StartError;
use crate::shared::{Config, Shared, SinkSlot};
use crate::topology::Targets;
use crate::types::connection::ConnectionCommand;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::event::{AMQ_EVENT, EventKind};
use crate::types::external::TopicSink;
use crate::types::fence::{ClaimEnd, Fence};
use crate::types::headers::HeaderTable;
use crate::types::headers::redaction::Redactor;
use crate::types::ids::ConnectionId;
use crate::types::job_message::JobOutcome;
use crate::types::message::Keys;
use crate::types::name::Name;
use crate::types::request::{Reply, Request};

pub use admin::Admin;
pub use connection::{Connection, Outbox, Role};
pub use follower::Follower;
pub use history::TopicEraser;
pub use kv::KvStore;
pub use kv_replica::KvReplica;
pub use memory::PublishCheck;
pub use policy::Policies;
pub use queries::Queries;
#[cfg(test)]
pub(crate) use route::route as route_request;
pub use schema::Schemas;

/// A handle to a running broker. Clones are cheap and refer to the same broker.
///
/// Call [`stop`](Self::stop) for a clean shutdown. Dropping every handle and connection stops the broker as
/// if the process had been killed.
///
/// # Examples
///
/// ```
/// use std::sync::Arc;
///
/// use framegate_broker::{Broker, Config, Define, Name, Principal, QueueSpec, Reply, Request};
/// use framegate_storage_memory::MemoryStore;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let vhost = Name::from_static("/");
/// let broker = Broker::start(Arc::new(MemoryStore::new()), Config::default())?;
///
/// let user = Principal::unrestricted(Name::from_static("admin"));
/// let spec = QueueSpec { name: Name::from_static("orders"), ..QueueSpec::default() };
/// let reply = broker.call(&user, &vhost, Request::Define(Define::Queue(spec))).await?;
/// assert!(matches!(reply, Reply::Queue(queue) if queue.ready == 0));
///
/// broker.stop().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Broker {
    executor: Arc<Executor>,
    store: Arc<dyn ShardStore>,
    epoch: Epoch,
    guard: Arc<ShutdownGuard>,
}

/// Stops the shard when the last `Broker` or `Connection` is dropped.
struct ShutdownGuard(Arc<Executor>);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        self.0.send(Command::Abandon);
    }
}

impl Broker {
    /// Claims the store, recovers its state and starts the broker. Blocks until recovery is complete.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(store: Arc<dyn ShardStore>, config: Config) -> Result<Self, StartError> {
        Follower::new(store).promote(config)
    }

    fn new(executor: Arc<Executor>, store: Arc<dyn ShardStore>, epoch: Epoch) -> Self {
        Self { guard: Arc::new(ShutdownGuard(Arc::clone(&executor))), executor, store, epoch }
    }

    /// Opens a connection. `label` describes the protocol and peer to operators. Never blocks.
    ///
    /// # Errors
    /// `Limit` if there are too many connections, `NotFound` if the vhost does not exist, and `Forbidden` if
    /// the principal has no access to it. The connections of [`Principal::internal`] are not limited.
    pub fn connect(
        &self,
        principal: &Principal,
        vhost: &Name,
        label: &str,
        role: Role,
    ) -> Result<(Connection, Outbox), BrokerError> {
        self.check_vhost(principal, vhost)?;
        Connection::open(Arc::clone(&self.executor), Arc::clone(&self.guard), principal, vhost, label, role)
            .inspect_err(|error| self.shared().refusals.observe(error))
    }

    /// Counts the end of a socket that has had a connection with [`Role::Socket`].
    pub fn count_closed_socket(&self) {
        self.shared().churn.count(|churn| &mut churn.connections_closed);
    }

    /// Returns a function that allocates numbers which this broker never uses as a [`ConnectionId`]. It does not
    /// keep the broker running.
    pub fn connection_id_source(&self) -> impl Fn() -> u64 + Send + Sync + 'static + use<> {
        self.shared().admission.id_source()
    }

    /// Makes one request without a connection. Messages pulled this way are settled by token.
    ///
    /// # Cancel safety
    /// Dropping the future cancels a pull. Its messages are requeued without counting a delivery attempt.
    ///
    /// # Errors
    /// The request's own error. A publish fails immediately with `Blocked` while publishers are blocked.
    pub async fn call(
        &self,
        principal: &Principal,
        vhost: &Name,
        request: Request,
    ) -> Result<Reply, BrokerError> {
        self.run_call(principal, vhost, request, false).await
    }

    /// Like [`call`](Self::call), for a publish that moves a message and so must not wait for an alarm to clear.
    pub(crate) async fn call_past_alarms(
        &self,
        principal: &Principal,
        vhost: &Name,
        request: Request,
    ) -> Result<Reply, BrokerError> {
        self.run_call(principal, vhost, request, true).await
    }

    async fn run_call(
        &self,
        principal: &Principal,
        vhost: &Name,
        request: Request,
        ignores_alarms: bool,
    ) -> Result<Reply, BrokerError> {
        if let Some(remote) = self.shared().remote.get()
            && matches!(request, Request::Publish(_) | Request::Atomic(_))
        {
            return remote.publish(principal, vhost, request).await;
        }
        self.shared().pass_fence().await?;
        self.check_vhost(principal, vhost)?;
        let is_large = blob::is_large(&self.executor, &request);
        let mut task = Box::new(route::route(self.shared(), principal, vhost, request));
        if !ignores_alarms
            && route::admission_bytes(&task) > 0
            && let Some(hold) = self.shared().gate.blocked_reason()
        {
            return Err(BrokerError::Blocked { reason: hold });
        }
        let uses_engine = external::has_unsent(&task);
        if uses_engine {
            Box::pin(external::send_and_wait(self.shared(), &mut task)).await?;
        }
        if is_large {
            Box::pin(blob::store(&self.executor, vhost, &mut task)).await?;
        }
        let bytes = route::admission_bytes(&task) + route::fanout_bytes(&task);
        let permit = self.shared().admit(bytes, !uses_engine).await?;
        let metered = Metered { meter: &self.shared().meter, principal, vhost, connection: ConnectionId(0) };
        metered.count_tasks(std::iter::once(&*task));
        let _poll = metered.track_poll(&task);
        let (reply, response) = oneshot::channel();
        let caller = route::needs_caller(&task).then(|| Box::new(principal.clone()));
        let call = Command::Call { vhost: vhost.clone(), task, caller, permit, reply };
        let _ticket = self.executor.submit_call(call, bytes)?;
        let mut reply = PendingCall::new(&self.executor, response).wait().await.map_err(|mut error| {
            destination::filter_error(principal, vhost, &mut error);
            error
        })?;
        metered.count_reply(&reply);
        destination::filter_list(principal, vhost, &mut reply);
        if let Some(redactor) = Redactor::if_needed(principal, vhost, self.headers()) {
            redactor.redact_reply(&mut reply);
        }
        Ok(reply)
    }

    /// Subscribes to topics, and returns once the subscription is live.
    ///
    /// A name without wildcards creates its topic, unless the principal may only read it and the vhost has
    /// reached half of its topic limit. A pattern matches only topics that the principal may read.
    ///
    /// # Errors
    /// `Forbidden`, `Invalid` for a malformed name, or `Limit` if a topic cannot be created.
    pub async fn subscribe(
        &self,
        principal: &Principal,
        vhost: &Name,
        request: Subscribe,
    ) -> Result<Subscription, BrokerError> {
        self.check_vhost(principal, vhost)?;
        if let Some(cursor) = request.from.last_values_cursor() {
            return self.resume_last_values(principal, vhost, request.patterns, cursor).await;
        }
        let request = AuthorizedSubscribe::new(principal, vhost, request)
            .inspect_err(|error| self.report_refusal(principal, vhost, error))?;
        let patterns = &request.request().patterns;
        let count = |protocol| self.shared().meter.subscription((vhost.clone(), protocol), patterns);
        let counter = principal.protocol().map(count);
        let mut subscription = if let Some(source) = self.shared().feed_source.get() {
            let started =
                source.subscribe(principal, vhost, request.request().clone(), request.authorizer(vhost));
            started.await?.with_fence(self.fence().clone())
        } else {
            let topics = request.topics().cloned().collect();
            let subscription = self.start_subscription(vhost, request).await?;
            subscription.with_presence_guard(self.join_presence(principal, vhost, topics))
        };
        subscription.start_retained_messages().await?;
        Ok(subscription.redacted_for(principal, vhost, self.headers()).with_counter(counter))
    }

    async fn start_subscription(
        &self,
        vhost: &Name,
        request: AuthorizedSubscribe,
    ) -> Result<Subscription, BrokerError> {
        self.shared().pass_fence().await?;
        let parts = self.ask(|reply| Command::Subscribe { vhost: vhost.clone(), request, reply }).await;
        let subscription = parts.map(|parts| Subscription::new(parts).with_fence(self.fence().clone()));
        self.shared().pass_fence().await?;
        subscription
    }

    /// Creates a missing topic as a subscription would. Call it before defining a group on a reader's behalf.
    ///
    /// # Errors
    /// As for [`subscribe`](Self::subscribe), and `Forbidden` if the principal may not create the topic.
    pub async fn ensure_topic(
        &self,
        principal: &Principal,
        vhost: &Name,
        topic: &Name,
    ) -> Result<(), BrokerError> {
        self.check_vhost(principal, vhost)?;
        let request = Subscribe::new([Name::topic(topic)?], feed::From::Latest);
        let request = AuthorizedSubscribe::new(principal, vhost, request)?;
        let _subscription = self.start_subscription(vhost, request).await?;
        match self.shared().topology.load().topic(vhost, topic) {
            Some(_) => Ok(()),
            None => Err(principal.forbidden(Access::Configure, Kind::Topic, topic, vhost)),
        }
    }

    /// Returns the cursor after every event that has been confirmed so far. It creates a missing topic as a
    /// subscription would, so that the events from now on are kept, but joins no presence.
    ///
    /// # Errors
    /// As for [`subscribe`](Self::subscribe).
    pub async fn current_cursor(
        &self,
        principal: &Principal,
        vhost: &Name,
        pattern: &Name,
    ) -> Result<feed::Cursor, BrokerError> {
        self.check_vhost(principal, vhost)?;
        // `Latest` would give the pattern's last event, which may be too old to resume from.
        let request = Subscribe::new([pattern.clone()], feed::From::Last(0));
        let request = AuthorizedSubscribe::new(principal, vhost, request)
            .inspect_err(|error| self.report_refusal(principal, vhost, error))?;
        Ok(self.start_subscription(vhost, request).await?.cursor())
    }

    /// Returns a future that wakes the subscribers of busy topics, which the shard otherwise does itself. It passes
    /// their wakers to `wake`, which must wake them all.
    ///
    /// Spawn it once, on the subscribers' runtime. It never completes.
    pub fn wake_subscribers(&self, wake: fn(Vec<Waker>)) -> impl Future<Output = ()> + Send + use<> {
        self.shared().hub.clone().run_with(wake)
    }

    /// Returns a future that handles the publishes of concurrent [calls](Self::call) together, so that they
    /// share a block and a sync. Without it, each call is handled as it arrives.
    ///
    /// Spawn it once, on the callers' runtime. It never completes. While it exists, publishes by call and
    /// the confirms that share their syncs wait for it to be polled.
    pub fn batch_calls(&self) -> impl Future<Output = ()> + Send + use<> {
        Arc::clone(&self.executor).run_batches()
    }

    /// Returns the key-value store of a plugin in a vhost. `namespace` is normally the plugin's name.
    #[must_use]
    pub fn kv_store(&self, vhost: &Name, namespace: &'static str) -> KvStore {
        KvStore::new(Arc::clone(&self.executor), vhost.clone(), Name::from_static(namespace))
    }

    /// Sends the publishes for an [engine](crate::external) to `sink`, for as long as the caller keeps it alive.
    /// Until then and afterwards, they fail.
    ///
    /// # Errors
    /// `Invalid` if the broker has no such engine, or if the engine already had a sink.
    pub fn attach_sink(&self, engine: &Name, sink: &Arc<dyn TopicSink>) -> Result<(), BrokerError> {
        if self.sink_slot(engine).is_some_and(|slot| slot.attach(Arc::downgrade(sink))) {
            return Ok(());
        }
        let reason = "is not declared, or already has a sink";
        Err(BrokerError::Invalid { what: "engine", value: engine.to_string(), reason })
    }

    /// Waits until an engine has answered the publishes that were sent to it so far.
    pub async fn flush_sink(&self, engine: &Name) {
        if let Some(slot) = self.sink_slot(engine) {
            slot.flush().await;
        }
    }

    fn sink_slot(&self, engine: &Name) -> Option<&SinkSlot> {
        self.shared().sinks.slots().iter().find(|slot| slot.topics().engine == *engine)
    }

    /// Returns the identifier of the store.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.shared().generation
    }

    /// Returns the epoch of the broker's claim on the store.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the fence that holds back the broker's output while its lease has run out.
    #[must_use]
    pub fn fence(&self) -> &Fence {
        &self.shared().fence
    }

    /// Returns the total time in which this broker could not serve its clients, because its fence was closed,
    /// its store made no progress, its process was frozen or it was stopping.
    ///
    /// A timeout for a client's inactivity should be extended by the growth of this value.
    #[must_use]
    pub fn outage_time(&self) -> std::time::Duration {
        self.executor.outages.total()
    }

    /// Returns the limits that the broker was started with.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.shared().limits
    }

    /// Returns the readers for the headers of each protocol's frames.
    #[must_use]
    pub fn headers(&self) -> &HeaderTable {
        &self.shared().headers
    }

    /// Waits until publishers are not blocked, so that a request refused with `Blocked` can be retried.
    pub async fn publishers_unblocked(&self) {
        self.shared().gate.wait_until_open().await;
    }

    /// Returns broker time minus system time. It is not zero after the system clock has stepped.
    #[must_use]
    pub fn clock_offset_ms(&self) -> i64 {
        self.shared().clock_offset_ms.load(Ordering::Relaxed)
    }

    /// Returns the clock for absolute times that come from other machines.
    #[must_use]
    pub fn calendar(&self) -> &CalendarClock {
        &self.shared().calendar
    }

    /// Watches for a fatal storage error, after which the broker must be restarted.
    #[must_use]
    pub fn failure(&self) -> watch::Receiver<Option<StoreError>> {
        self.shared().failure()
    }

    /// Emits the `broker.started` event with the name and address of each listener. Never blocks.
    pub fn announce(&self, listeners: Vec<(String, String)>) {
        self.executor.send(Command::Started(listeners));
    }

    /// Returns whether anything in the vhost receives the broker events of connections. A mirror does not know.
    #[must_use]
    pub fn has_connection_listeners(&self, vhost: &Name) -> bool {
        let kinds = [EventKind::ConnectionOpen, EventKind::ConnectionClose, EventKind::ConnectionError];
        let keys: Keys = kinds.into_iter().map(|kind| Name::from_static(kind.name())).collect();
        let mut targets = Targets::default();
        self.shared().topology.load().route(vhost, AMQ_EVENT, &keys, &|_| {}, &mut targets).is_ok()
            && !(targets.is_empty() && targets.sessions.is_empty())
    }

    /// Emits the `connection.close` event for a client that disconnected after a failed login. Never blocks.
    pub fn report_failed_login(&self, vhost: &Name, label: &str, user: &str, reason: &str) {
        if let Some(remote) = self.shared().remote.get() {
            return remote.report_failed_login(vhost, label, user, reason);
        }
        let label = label.into();
        let user = user.into();
        let reason = reason.into();
        self.executor.send(Command::LoginFailed { vhost: vhost.clone(), label, user, reason });
    }

    /// Sends [`ConnectionCommand::NodeLost`] for a connection that the server is about to drop.
    pub fn report_node_lost(&self, connection: ConnectionId) {
        self.executor.send(Command::Connection(connection, ConnectionCommand::NodeLost));
    }

    /// Converts a job's stored result to a media type and data.
    #[must_use]
    pub fn job_result(&self, result: &bytes::Bytes) -> (&'static str, bytes::Bytes) {
        self.shared().job_results.encode(JobOutcome::Completed(result))
    }

    /// Begins a graceful stop that runs no job twice; call it before closing the clients' connections.
    ///
    /// No further job is delivered, and a worker that pulled a job can still settle it after the restart. A
    /// consumer's job cannot outlive the connection, so the caller should repeat the call until it returns 0,
    /// the number of such jobs.
    pub async fn stop_jobs(&self) -> usize {
        self.ask(Command::StopJobs).await.unwrap_or(0)
    }

    /// Rejects all further publishes, including blocked ones. Other requests continue to work.
    ///
    /// This begins the stop, so the timeouts for a client's inactivity, such as queue expiry, no longer advance.
    pub fn refuse_publishes(&self) {
        self.shared().stopping.store(true, Ordering::Release);
        self.shared().gate.open_permanently();
        self.fence().drain();
        if let Some(remote) = self.shared().remote.get() {
            remote.stop_waiting();
        }
    }

    /// Shuts down cleanly: writes and syncs a final block, and then closes the store.
    ///
    /// After a storage failure it writes nothing, but still joins the threads and frees the state.
    ///
    /// # Errors
    /// The storage error that prevented a clean shutdown.
    pub async fn stop(&self) -> Result<(), StoreError> {
        self.refuse_publishes();
        let (notify, stopped) = oneshot::channel();
        self.executor.send(Command::Stop(notify));
        let _ = stopped.await;
        let Some(error) = self.failure().borrow().clone() else {
            let result = self.store.shutdown();
            self.fence().end(if result.is_ok() { ClaimEnd::Released } else { ClaimEnd::Lost });
            return result;
        };
        // A shared store would keep renewing the lease of a shard that nobody serves.
        if self.store.caps().shared {
            let _ = self.store.shutdown();
        }
        Err(error)
    }

    pub(crate) fn shared(&self) -> &Shared {
        self.executor.shared()
    }

    /// Queues a command for the shard thread, and waits for its reply.
    pub(crate) async fn ask<T>(&self, command: impl FnOnce(ReplyTo<T>) -> Command) -> Result<T, BrokerError> {
        let (reply, response) = oneshot::channel();
        self.executor.send(command(reply));
        let result = response.await.map_err(|_| self.shared().closed_error())?;
        result.inspect_err(|error| self.shared().refusals.observe(error))
    }

    fn check_vhost(&self, principal: &Principal, vhost: &Name) -> Result<(), BrokerError> {
        self.shared().served_vhosts.check(vhost)?;
        principal.check_vhost(vhost)
    }
}
