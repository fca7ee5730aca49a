//! The driver's interface to the broker. Tests replace it with a fake.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use framegate_broker::feed::StartFilter;
use framegate_broker::internal::BadInput;
use framegate_broker::{
    Broker, BrokerError, Connection, ConnectionCommand, ConnectionId, Cursor, Effect, Eviction, FeedItem,
    Name, PresenceWatcher, Principal, PublishCheck, Request, RequestId, Role, SlowConsumerPolicy, StoreBatch,
    StoreRequest, Subscribe, Subscription,
};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt as _};

use crate::connections::CloseNotice;
use crate::session::auth::Authenticator;
use crate::session::{Credentials, LoginError};

/// Yields one batch of effects per broker pass, and ends when the broker stops.
pub(super) type Effects = BoxStream<'static, Vec<Effect>>;

/// The error for a request on a login that has only checked the credentials.
pub(super) const NO_BROKER: BrokerError =
    BrokerError::NotSupported { what: "a request while Session::may_select_vhost is true" };

/// Authenticates clients and opens their connections and subscriptions.
pub(super) trait Port: Send {
    type BrokerConnection: BrokerConnection;
    type Feed: Feed;

    fn authenticator(&self) -> Option<&dyn Authenticator> {
        None
    }

    fn authenticate(&self, credentials: Credentials) -> BoxFuture<'static, Result<Principal, LoginError>>;

    fn connect(
        &self,
        principal: &Principal,
        vhost: &Name,
        label: &str,
    ) -> Result<(Self::BrokerConnection, Effects), BrokerError>;

    fn subscribe(
        &self,
        principal: Principal,
        vhost: Name,
        request: Subscribe,
        filter: Option<StartFilter>,
    ) -> BoxFuture<'static, Result<Self::Feed, BrokerError>>;

    fn report_failed_login(&self, _vhost: &Name, _label: &str, _user: &str, _error: &LoginError) {}

    fn report_bad_input(&self, _vhost: &Name, _listener: &str, _label: &str, _user: &str, _input: &BadInput) {
    }

    fn storage_failure(&self) -> Option<CloseNotice> {
        None
    }

    fn lost_owner(&self) -> Option<CloseNotice> {
        None
    }

    /// Returns a future that waits for the broker's fence, or `None` if that is open.
    fn closed_fence(&self) -> Option<BoxFuture<'static, Result<(), BrokerError>>> {
        None
    }

    fn outage_time(&self) -> Duration {
        Duration::ZERO
    }
}

/// An open broker connection. Dropping it releases its leases.
pub(super) trait BrokerConnection: Send {
    fn id(&self) -> ConnectionId;
    fn submit(&self, batch: Vec<(RequestId, Request)>) -> BoxFuture<'static, Result<(), BrokerError>>;
    /// Reports that `bytes` of deliveries have been written, which reopens the delivery window.
    fn written(&self, bytes: usize);
    /// See [`Connection::send`].
    fn send(&self, _command: ConnectionCommand) {}
    /// See [`Connection::delivery_stopper`].
    fn delivery_stopper(&self) -> Option<Box<dyn Fn() + Send>> {
        None
    }
    fn set_principal(&mut self, _principal: Principal) {}
    /// See [`Connection::allow_last_publishes`].
    fn allow_last_publishes(&mut self) {}
    /// See [`Connection::admit_will`].
    fn admit_will(&mut self, _bytes: usize) {}
    fn require_takeover(&self, _error: BrokerError) {}
    fn submit_store(
        &self,
        _protocol: &'static str,
        _id: RequestId,
        _request: StoreRequest,
        _on_takeover: Box<dyn FnOnce(Eviction) + Send>,
    ) -> BoxFuture<'static, Result<(), BrokerError>> {
        Box::pin(std::future::ready(Err(NO_BROKER)))
    }
    fn submit_commits(
        &self,
        _protocol: &'static str,
        _commits: Vec<(RequestId, StoreBatch)>,
    ) -> BoxFuture<'static, Result<(), BrokerError>> {
        Box::pin(std::future::ready(Err(NO_BROKER)))
    }
    fn publish_check(&self) -> Option<PublishCheck> {
        None
    }
}

/// A topic subscription, cancelled on drop.
pub(super) trait Feed: Send {
    /// Appends up to `max` items to `into`. Returns `false` if the broker has stopped.
    fn poll_next(&mut self, cx: &mut Context<'_>, into: &mut Vec<FeedItem>, max: usize) -> Poll<bool>;
    fn cursor(&self) -> Cursor;
    /// Returns whether the subscription started exactly at the requested position.
    fn exact(&self) -> bool;
    /// Returns whether every event from before the subscription started has been returned.
    fn is_caught_up(&self) -> bool {
        true
    }
    fn set_slow_consumer_policy(&mut self, _slow: SlowConsumerPolicy) {}
    /// Returns the furthest cursor from which the subscriber can resume.
    fn position(&mut self) -> Cursor {
        self.cursor()
    }
    fn set_principal(&mut self, _principal: &Principal) {}
    /// Drops the events that have been removed from their topic since the feed returned them.
    fn drop_removed(&self, _items: &mut VecDeque<FeedItem>) {}
    fn watch_presence(&self) -> Option<PresenceWatcher> {
        None
    }
}

/// The real broker.
pub(super) struct BrokerPort {
    pub(super) broker: Broker,
    pub(super) authenticator: Arc<dyn Authenticator>,
    pub(super) anonymous: bool,
    /// Whether a login has succeeded on this socket.
    has_connected: AtomicBool,
}

impl BrokerPort {
    pub(super) fn new(broker: Broker, authenticator: Arc<dyn Authenticator>, anonymous: bool) -> Self {
        Self { broker, authenticator, anonymous, has_connected: AtomicBool::new(false) }
    }
}

impl Drop for BrokerPort {
    fn drop(&mut self) {
        if *self.has_connected.get_mut() {
            self.broker.count_closed_socket();
        }
    }
}

impl Port for BrokerPort {
    type BrokerConnection = Connection;
    type Feed = Subscription;

    fn authenticator(&self) -> Option<&dyn Authenticator> {
        Some(&*self.authenticator)
    }

    fn authenticate(&self, credentials: Credentials) -> BoxFuture<'static, Result<Principal, LoginError>> {
        let authenticator = Arc::clone(&self.authenticator);
        let anonymous = self.anonymous;
        let fence = self.broker.fence().clone();
        Box::pin(async move {
            // A replaced owner has outdated users, so it must neither refuse nor accept a login.
            fence.opened().await?;
            let result = authenticator.authenticate(&credentials, anonymous).await;
            fence.opened().await?;
            result
        })
    }

    fn connect(
        &self,
        principal: &Principal,
        vhost: &Name,
        label: &str,
    ) -> Result<(Connection, Effects), BrokerError> {
        let is_first_login = !self.has_connected.load(Ordering::Relaxed);
        let (connection, outbox) =
            self.broker.connect(principal, vhost, label, Role::Socket { is_first_login })?;
        self.has_connected.store(true, Ordering::Relaxed);
        let effects = stream::unfold(outbox, |mut outbox| async move {
            outbox.recv().await.map(|effects| (effects, outbox))
        });
        Ok((connection, effects.boxed()))
    }

    fn subscribe(
        &self,
        principal: Principal,
        vhost: Name,
        request: Subscribe,
        filter: Option<StartFilter>,
    ) -> BoxFuture<'static, Result<Subscription, BrokerError>> {
        let broker = self.broker.clone();
        Box::pin(async move { broker.subscribe_filtered(&principal, &vhost, request, filter).await })
    }

    fn report_failed_login(&self, vhost: &Name, label: &str, user: &str, error: &LoginError) {
        self.broker.report_failed_login(vhost, label, user, &error.to_string());
    }

    fn report_bad_input(&self, vhost: &Name, listener: &str, label: &str, user: &str, input: &BadInput) {
        self.broker.report_bad_input(vhost, Some(listener), label, user, input);
    }

    fn storage_failure(&self) -> Option<CloseNotice> {
        CloseNotice::storage_failure(&self.broker)
    }

    fn lost_owner(&self) -> Option<CloseNotice> {
        CloseNotice::lost_owner(&self.broker)
    }

    fn closed_fence(&self) -> Option<BoxFuture<'static, Result<(), BrokerError>>> {
        let fence = Some(self.broker.fence()).filter(|fence| !fence.is_open())?.clone();
        Some(Box::pin(async move { fence.opened().await }))
    }

    fn outage_time(&self) -> Duration {
        self.broker.outage_time()
    }
}

impl BrokerConnection for Connection {
    fn id(&self) -> ConnectionId {
        Connection::id(self)
    }

    fn submit(&self, batch: Vec<(RequestId, Request)>) -> BoxFuture<'static, Result<(), BrokerError>> {
        Box::pin(Connection::submit(self, batch))
    }

    fn written(&self, bytes: usize) {
        Connection::written(self, bytes);
    }

    fn send(&self, command: ConnectionCommand) {
        Connection::send(self, command);
    }

    fn delivery_stopper(&self) -> Option<Box<dyn Fn() + Send>> {
        Connection::delivery_stopper(self)
    }

    fn publish_check(&self) -> Option<PublishCheck> {
        Some(Connection::publish_check(self))
    }

    fn set_principal(&mut self, principal: Principal) {
        Connection::set_principal(self, principal);
    }

    fn allow_last_publishes(&mut self) {
        Connection::allow_last_publishes(self);
    }

    fn admit_will(&mut self, bytes: usize) {
        Connection::admit_will(self, bytes);
    }

    fn require_takeover(&self, error: BrokerError) {
        Connection::require_takeover(self, error);
    }

    fn submit_store(
        &self,
        protocol: &'static str,
        id: RequestId,
        request: StoreRequest,
        on_takeover: Box<dyn FnOnce(Eviction) + Send>,
    ) -> BoxFuture<'static, Result<(), BrokerError>> {
        Connection::submit_store(self, protocol, id, request, on_takeover)
    }

    fn submit_commits(
        &self,
        protocol: &'static str,
        commits: Vec<(RequestId, StoreBatch)>,
    ) -> BoxFuture<'static, Result<(), BrokerError>> {
        Connection::submit_commits(self, protocol, commits)
    }
}

impl Feed for Subscription {
    fn poll_next(&mut self, cx: &mut Context<'_>, into: &mut Vec<FeedItem>, max: usize) -> Poll<bool> {
        Subscription::poll_next(self, cx, into, max)
    }

    fn cursor(&self) -> Cursor {
        Subscription::cursor(self)
    }

    fn exact(&self) -> bool {
        self.resumed_exactly()
    }

    fn drop_removed(&self, items: &mut VecDeque<FeedItem>) {
        Subscription::drop_removed(self, items);
    }

    fn is_caught_up(&self) -> bool {
        Subscription::is_caught_up(self)
    }

    fn set_slow_consumer_policy(&mut self, slow: SlowConsumerPolicy) {
        Subscription::set_slow_consumer_policy(self, slow);
    }

    fn position(&mut self) -> Cursor {
        Subscription::position(self)
    }

    fn set_principal(&mut self, principal: &Principal) {
        Subscription::set_principal(self, principal);
    }

    fn watch_presence(&self) -> Option<PresenceWatcher> {
        Some(Subscription::watch_presence(self))
    }
}
