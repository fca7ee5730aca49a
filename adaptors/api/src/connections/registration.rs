//! A connection's own side of its registry entry.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use framegate_broker::{BrokerError, ConnectionId, Name, Principal, Revocation};
use futures_util::future::BoxFuture;
use tokio::task::AbortHandle;

use super::entry::{CLOSE, DESCRIBE, Entry, UPDATE_RULES, WAKE};
use super::{
    ClientId, ConnectionDetails, ConnectionHandle, Connections, Disconnect, Endpoint, LoginStage, Severity,
    Transport,
};
use crate::session::login_client::LoginClient;
use crate::{LoginError, ServerState, task};

/// The longest sleep before an expiry is compared with the system clock again, which may have stepped.
const EXPIRY_CHECK_MS: u64 = 60_000;

/// What other tasks have asked of a connection.
pub(crate) struct Signals {
    pub(crate) disconnect: Option<Disconnect>,
    /// Whether [`Registration::answer`] is awaited.
    pub(crate) describe: bool,
    pub(crate) wake: bool,
    pub(crate) update_rules: bool,
}

/// Keeps a connection in the registry until it ends or is dropped.
pub(crate) struct Registration {
    pub(super) registry: Arc<Connections>,
    pub(super) entry: Arc<Entry>,
    /// A copy of the entry's waker, to compare without the lock.
    waker: Option<Waker>,
    /// The task that closes the connection when its credentials expire.
    expiry: Option<AbortHandle>,
    /// The level at which the opening was logged, which the close then uses too.
    opened: Option<Severity>,
    has_ended: bool,
}

impl Registration {
    pub(crate) fn new(state: &ServerState, endpoint: Endpoint, transport: Transport) -> Self {
        let registry = state.get::<Connections>();
        let entry = registry.insert(endpoint, transport);
        Self { registry, entry, waker: None, expiry: None, opened: None, has_ended: false }
    }

    /// Creates a registration that only logs errors, for a connection whose shard is not known yet.
    pub(crate) fn unlisted(state: &ServerState, endpoint: Endpoint) -> Self {
        let entry = Arc::new(Entry::new(ClientId(0), endpoint, Transport::Tcp));
        Self { registry: state.get(), entry, waker: None, expiry: None, opened: None, has_ended: false }
    }

    pub(crate) fn protocol(&self) -> &'static str {
        self.entry.endpoint.protocol
    }

    pub(crate) fn listener(&self) -> &'static str {
        self.entry.endpoint.listener
    }

    pub(crate) fn handle(&self) -> ConnectionHandle {
        ConnectionHandle(Arc::clone(&self.entry))
    }

    /// Refuses a user who may not connect from the peer's address.
    pub(crate) fn check_peer(&self, principal: &Principal) -> Result<(), LoginError> {
        if principal.allows_peer(self.entry.endpoint.peer.ip()) { Ok(()) } else { Err(LoginError::Refused) }
    }

    /// Records a login, which replaces the previous one. After an error the connection is logged out. Returns
    /// the limit that a [takeover](LoginStage::Takeover) exceeds.
    pub(crate) fn log_in(
        &mut self,
        principal: &Principal,
        vhost: &Name,
        stage: LoginStage,
    ) -> Result<Option<BrokerError>, LoginError> {
        if !self.is_listed() {
            return Ok(None);
        }
        let result = self.registry.log_in(&self.entry, principal, vhost, stage).map_err(LoginError::from);
        // Check only now that the login is visible to `Connections::revalidate`, or a revocation between the
        // check and the insertion would be missed.
        let result = result.and_then(|exceeded| match principal.revocation(vhost) {
            Some(_) => Err(LoginError::Refused),
            None => Ok(exceeded),
        });
        match result {
            Ok(_) => self.set_expiry(principal.expires_at_ms()),
            Err(_) => self.log_out(),
        }
        result
    }

    /// Records new rights of the current login. If they have been revoked since, orders the connection to close.
    pub(crate) fn update_login(&self, principal: &Principal, vhost: &str) -> Result<(), Revocation> {
        if let Some((recorded, _)) = &mut self.entry.state().login {
            recorded.clone_from(principal);
        }
        // As in `log_in`, the check must follow the update.
        let Some(revocation) = principal.revocation(vhost) else { return Ok(()) };
        self.entry.close(Disconnect::revoked(revocation));
        Err(revocation)
    }

    /// On a mirror, polls until the shard's owner has checked the login against the connection limits. After an
    /// error the connection is logged out.
    pub(crate) fn poll_admission(&mut self, cx: &Context<'_>) -> Poll<Result<(), BrokerError>> {
        let admission = self.registry.poll_admission(self.entry.id, cx);
        if matches!(admission, Poll::Ready(Err(_))) {
            self.log_out();
        }
        admission
    }

    pub(crate) fn log_out(&mut self) {
        self.set_expiry(None);
        self.registry.log_out(&self.entry);
    }

    pub(crate) fn set_client_id(&self, id: &str) {
        self.entry.state().client_id = Some(id.into());
    }

    pub(crate) fn login_client(&self) -> LoginClient {
        self.entry.login_client()
    }

    pub(crate) fn set_broker_connection(&self, id: ConnectionId) {
        self.entry.state().broker_connection = Some(id);
        if let Some(unreported) = &mut self.registry.table().unreported {
            unreported.mark(self.entry.id);
        }
    }

    /// Sets the function that stops the connection's deliveries at the moment when its access is lost.
    pub(crate) fn set_delivery_stopper(&self, stop: Option<Box<dyn Fn() + Send>>) {
        self.entry.state().stop_deliveries = stop;
    }

    /// Returns the server's check of a connection that has timed out, if another node forwards it.
    pub(crate) fn timeout_check(&self, id: ConnectionId) -> Option<BoxFuture<'static, ()>> {
        Some(self.registry.timeout_check.get()?(self.entry.endpoint.link?, id))
    }

    /// Returns whether the client is connected through another node.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.entry.endpoint.link.is_some()
    }

    pub(crate) fn has_stalled(&self) -> bool {
        self.registry.has_stalled(self.entry.endpoint.link)
    }

    pub(crate) fn ask_node(&self) -> Option<BoxFuture<'static, ()>> {
        self.registry.ask_node(&self.entry.endpoint)
    }

    pub(crate) fn is_link_ending(&self) -> bool {
        self.registry.is_link_ending(&self.entry.endpoint)
    }

    pub(crate) fn add_bytes_in(&self, bytes: usize) {
        self.entry.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn add_bytes_out(&self, bytes: usize) {
        self.entry.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the bytes that the connection has received and sent.
    pub(crate) fn bytes_total(&self) -> u64 {
        self.entry.bytes_in.load(Ordering::Relaxed) + self.entry.bytes_out.load(Ordering::Relaxed)
    }

    /// Returns the new signals, if any, and arranges a wakeup for later ones.
    pub(crate) fn poll_signals(&mut self, cx: &Context<'_>) -> Option<Signals> {
        if self.waker.as_ref().is_none_or(|waker| !waker.will_wake(cx.waker())) {
            self.waker = Some(cx.waker().clone());
            self.entry.state().waker.clone_from(&self.waker);
        }
        let signals = self.entry.take_signals();
        (signals != 0).then(|| Signals {
            disconnect: if signals & CLOSE == 0 { None } else { self.disconnect() },
            describe: signals & DESCRIBE != 0,
            wake: signals & WAKE != 0,
            update_rules: signals & UPDATE_RULES != 0,
        })
    }

    /// Sends the session's details to the callers that wait for them.
    pub(crate) fn answer(&self, details: &ConnectionDetails) {
        self.entry.answer(details);
    }

    /// Logs that the client has logged in. Only the first call has an effect.
    pub(crate) fn log_opened(&mut self, severity: Severity) {
        if self.opened.is_none() && self.is_listed() {
            // Some UDP senders are a new peer with every message.
            let severity = if self.entry.transport == Transport::Udp { Severity::Debug } else { severity };
            self.opened = Some(severity);
            self.registry.log.write(severity, &self.entry, "connection opened", None, None);
        }
    }

    pub(crate) fn log_error(&self, reason: &str) {
        self.registry.log.write(Severity::Warning, &self.entry, "protocol error", None, Some(reason));
    }

    pub(crate) fn log_failed_login(&self, user: &str, error: &LoginError) {
        let (severity, message) = match error {
            // Many clients first try without credentials.
            LoginError::Required => (Severity::Debug, "login needs credentials"),
            _ => (Severity::Refusal, "login failed"),
        };
        self.registry.log.write(severity, &self.entry, message, Some(user), Some(&error.to_string()));
    }

    /// Logs the close and leaves the registry. Only the first call has an effect.
    pub(crate) fn end(&mut self, reason: &str, is_warning: bool) {
        if std::mem::replace(&mut self.has_ended, true) {
            return;
        }
        let is_forced = {
            let mut state = self.entry.state();
            state.has_ended = true;
            state.inquiries = Vec::new();
            state.stop_deliveries = None;
            state.waker = None;
            state.disconnect.is_some()
        };
        let severity = match (is_warning, is_forced) {
            (true, _) => Severity::Warning,
            (false, true) => Severity::Info,
            (false, false) => self.opened.unwrap_or(Severity::Debug),
        };
        self.registry.log.write(severity, &self.entry, "connection closed", None, Some(reason));
        self.set_expiry(None);
        self.registry.remove(&self.entry);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    fn is_listed(&self) -> bool {
        self.entry.id.0 > 0 && !self.has_ended
    }

    fn disconnect(&self) -> Option<Disconnect> {
        self.entry.state().disconnect.as_deref().cloned()
    }

    fn set_expiry(&mut self, at_ms: Option<u64>) {
        let task = at_ms.map(|at_ms| task::spawn(expire(self.handle(), at_ms)).abort_handle());
        if let Some(previous) = std::mem::replace(&mut self.expiry, task) {
            previous.abort();
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if !self.has_ended {
            let disconnect = self.disconnect();
            self.end(disconnect.as_ref().map_or("the stream ended", |order| &order.reason), false);
        }
    }
}

/// Closes a connection at a system time. It is a task of its own, because nothing polls a response body
/// while its peer is not reading.
async fn expire(connection: ConnectionHandle, at_ms: u64) {
    wait_for_expiry(at_ms).await;
    connection.close(Disconnect::revoked(Revocation::Expired));
}

/// Waits until a system time, in ms since the Unix epoch.
pub(crate) async fn wait_for_expiry(at_ms: u64) {
    let mut remaining_ms = at_ms.saturating_sub(crate::time::now_ms());
    while remaining_ms > 0 {
        let step_ms = remaining_ms.min(EXPIRY_CHECK_MS);
        tokio::time::sleep(Duration::from_millis(step_ms)).await;
        // A clock that steps back does not extend the credentials.
        remaining_ms = (remaining_ms - step_ms).min(at_ms.saturating_sub(crate::time::now_ms()));
    }
}
