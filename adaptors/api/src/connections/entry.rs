//! The state that a connection's task shares with the registry.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};

use framegate_broker::lock::LockExt as _;
use framegate_broker::{ConnectionId, Name, Principal};
use tokio::sync::oneshot;

use super::http::HttpDetails;
use super::messages::Order;
use super::remote::Node;
use super::stream::OpenStream;
use super::{ClientId, ConnectionDetails, ConnectionStatus, Disconnect, Endpoint, Transport};
use crate::session::login_client::LoginClient;

/// Bits of `Entry::signals`.
pub(super) const CLOSE: u8 = 1;
pub(super) const DESCRIBE: u8 = 2;
pub(super) const WAKE: u8 = 4;
pub(super) const UPDATE_RULES: u8 = 8;

pub(super) struct Entry {
    pub(super) id: ClientId,
    pub(super) endpoint: Endpoint,
    pub(super) transport: Transport,
    pub(super) connected_at_ms: u64,
    pub(super) bytes_in: AtomicU64,
    pub(super) bytes_out: AtomicU64,
    /// Where the connection is, if a mirror serves it.
    pub(super) node: Option<Arc<Node>>,
    /// What the task has yet to handle. It lets the task skip the lock on every ordinary poll.
    signals: AtomicU8,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) login: Option<(Principal, Name)>,
    /// The id that the client has chosen, for the log.
    pub(super) client_id: Option<Box<str>>,
    /// Whether the login counts towards the connection limit of its vhost.
    pub(super) is_counted_in_vhost: bool,
    pub(super) broker_connection: Option<ConnectionId>,
    /// Stops the deliveries of a connection with automatic acks.
    pub(super) stop_deliveries: Option<Box<dyn Fn() + Send>>,
    pub(super) waker: Option<Waker>,
    /// The first order to close.
    pub(super) disconnect: Option<Box<Disconnect>>,
    /// The callers that wait for the session's details.
    pub(super) inquiries: Vec<oneshot::Sender<ConnectionDetails>>,
    /// The details of a connection that has no session to ask.
    pub(super) http: Option<Box<HttpDetails>>,
    /// A response body to disconnect on close, because nothing polls it while the peer is not reading.
    pub(super) stream: Weak<OpenStream>,
    pub(super) has_ended: bool,
}

impl Entry {
    /// Describes the client for its next login, with the vhost of its current one.
    pub(super) fn login_client(&self) -> LoginClient {
        let state = self.state();
        LoginClient {
            protocol: self.endpoint.protocol,
            address: Some(self.endpoint.peer.ip()),
            client_id: state.client_id.as_deref().map(str::to_owned),
            vhost: state.login.as_ref().map(|(_, vhost)| vhost.clone()),
            ..LoginClient::default()
        }
    }

    pub(super) fn new(id: ClientId, endpoint: Endpoint, transport: Transport) -> Self {
        Self {
            id,
            endpoint,
            transport,
            connected_at_ms: crate::time::now_ms(),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            node: None,
            signals: AtomicU8::new(0),
            state: Mutex::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    pub(super) fn status(&self) -> ConnectionStatus {
        let state = self.state();
        let (principal, vhost) = state.login.clone().unzip();
        ConnectionStatus {
            id: self.id,
            broker_connection: match &self.node {
                Some(node) => state.broker_connection.and_then(|id| node.connections.get(id)),
                None => state.broker_connection,
            },
            endpoint: self.endpoint,
            transport: self.transport,
            node: self.node.as_ref().map(|node| node.name.clone()),
            principal,
            vhost,
            connected_at_ms: self.connected_at_ms,
            bytes_in: self.bytes_in.load(Ordering::Relaxed),
            bytes_out: self.bytes_out.load(Ordering::Relaxed),
            details: ConnectionDetails::default(),
        }
    }

    /// Orders the connection to close. Returns `false` if it has ended or already has such an order.
    pub(super) fn close(&self, disconnect: Disconnect) -> bool {
        let mut state = self.state();
        if state.has_ended || state.disconnect.is_some() {
            return false;
        }
        if let Some(node) = &self.node {
            node.order(Order::Close {
                id: self.id,
                cause: disconnect.cause,
                reason: disconnect.reason.clone(),
            });
        }
        // The client still gets what the broker has acknowledged, so the cut must not wait for its task.
        if let Some(stop) = state.stop_deliveries.as_ref().filter(|_| disconnect.is_access_lost()) {
            stop();
        }
        state.disconnect = Some(Box::new(disconnect));
        let stream = state.stream.upgrade();
        self.signal(CLOSE, state);
        if let Some(stream) = stream {
            stream.release(self);
        }
        true
    }

    /// Tells the connection's task that its user's topic rules have changed.
    pub(super) fn request_rules_update(&self) {
        self.signal(UPDATE_RULES, self.state());
    }

    /// Asks for the details. The sender is dropped if the connection ends first.
    pub(super) fn inquire(&self) -> oneshot::Receiver<ConnectionDetails> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state();
        if let Some(http) = &state.http {
            drop(sender.send(http.to_details()));
        } else if !state.has_ended {
            state.inquiries.retain(|inquiry| !inquiry.is_closed());
            state.inquiries.push(sender);
            match &self.node {
                Some(node) => node.request_details(self.id),
                None => self.signal(DESCRIBE, state),
            }
        }
        receiver
    }

    /// Sends the details to the callers that wait for them.
    pub(super) fn answer(&self, details: &ConnectionDetails) {
        let inquiries = std::mem::take(&mut self.state().inquiries);
        for inquiry in inquiries {
            drop(inquiry.send(details.clone()));
        }
    }

    /// Returns and clears the signals.
    pub(super) fn take_signals(&self) -> u8 {
        match self.signals.load(Ordering::Acquire) {
            0 => 0,
            _ => self.signals.swap(0, Ordering::AcqRel),
        }
    }

    /// Sets a signal under the lock, so that a task that stores its waker afterwards sees it.
    fn signal(&self, signal: u8, state: MutexGuard<'_, State>) {
        self.signals.fetch_or(signal, Ordering::AcqRel);
        let waker = state.waker.clone();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Reaches a connection from outside its task. Cheap to clone, and harmless once the connection has ended.
///
/// To pass data to a session, put it in state that both sides share and call [`wake`](Self::wake).
#[derive(Clone)]
pub struct ConnectionHandle(pub(super) Arc<Entry>);

impl ConnectionHandle {
    /// Returns the connection's id.
    #[must_use]
    pub fn id(&self) -> ClientId {
        self.0.id
    }

    /// Schedules a call of [`Session::woken`](crate::Session::woken). Several wakes may share one call.
    pub fn wake(&self) {
        self.0.signal(WAKE, self.0.state());
    }

    /// Closes the connection. Returns `false` if it is already closing.
    pub fn close(&self, disconnect: Disconnect) -> bool {
        self.0.close(disconnect)
    }

    /// Returns whether the connection has neither ended nor been ordered to close.
    #[must_use]
    pub fn is_open(&self) -> bool {
        let state = self.0.state();
        !state.has_ended && state.disconnect.is_none()
    }

    /// Polls for an order to close. Only the task that serves the connection may call this, because a
    /// connection has one waker.
    pub fn poll_disconnect(&self, cx: &mut Context<'_>) -> Poll<Disconnect> {
        let mut state = self.0.state();
        if let Some(disconnect) = &state.disconnect {
            return Poll::Ready(Disconnect::clone(disconnect));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl std::fmt::Debug for ConnectionHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ConnectionHandle").field(&self.0.id).finish()
    }
}
