//! Runs a session without a broker until its client has selected a vhost, and resumes it on that vhost's
//! shard.
//!
//! A session cannot move between processes. Instead, a new session is given the recorded input, and the
//! output that the client has already received is discarded.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use framegate_broker::feed::StartFilter;
use framegate_broker::{
    BrokerError, ConnectionId, Cursor, Effect, FeedItem, Kind, Name, Principal, Request, RequestId, Subscribe,
};
use futures_util::future::{self, BoxFuture};
use futures_util::stream::{self, StreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use super::connection::Connection;
use super::port::{BrokerConnection, BrokerPort, Effects, Feed, NO_BROKER, Port};
use super::stream::StreamTransport;
use super::{DriverDeps, DriverMetrics, drive, endpoint_of};
use crate::close_code;
use crate::connections::{CloseNotice, ConnectionEnd, ConnectionHandle, Endpoint, Registration, Transport};
use crate::session::auth::Authenticator;
use crate::session::outbound::Outbound;
use crate::session::{
    Credentials, Login, LoginError, Progress, Session, SessionContext, SessionError, Welcome,
};

/// The part of a connection that precedes the selection of its vhost. The default is empty.
#[derive(Default)]
#[non_exhaustive]
pub struct Handshake {
    /// The bytes read from the client, which may contain its password.
    pub input: Vec<u8>,
    /// The number of logins in `input`. The client has already received all output that precedes the last of
    /// them.
    pub logins: u32,
    /// The connection's entry in the registry has this endpoint. By default it has no local address or TLS.
    pub endpoint: Option<Endpoint>,
}

impl Handshake {
    /// A client that sends this much without selecting a vhost gets the shard of its listener.
    pub const INPUT_BYTES_MAX: usize = 64 * 1024;
}

/// The last login of a client that left without a vhost, for the broker's `report_failed_login`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailedLogin {
    /// The vhost that the client asked for, which may not exist.
    pub vhost: String,
    /// The listener and the client's address.
    pub label: String,
    /// The name that the client gave.
    pub user: String,
    /// Why the login failed.
    pub reason: String,
}

/// The selected vhost and the number of the login that selected it.
type Selection = Arc<OnceLock<(Name, u32)>>;

/// Runs `session` until its client has logged in to one of `vhosts`, or to a vhost that the authenticator
/// [knows](Authenticator::has_vhost). That login is left unanswered.
///
/// # Errors
/// Fails if the connection closes before a vhost is selected, possibly after a failed login.
#[expect(clippy::too_many_arguments, reason = "there is no broker yet, which `DriverDeps` needs")]
pub async fn select_vhost<S: AsyncRead + AsyncWrite + Unpin + Send>(
    endpoint: Endpoint,
    stream: &mut S,
    session: Box<dyn Session>,
    context: &SessionContext,
    authenticator: Arc<dyn Authenticator>,
    vhosts: Arc<[Name]>,
    stop: watch::Receiver<bool>,
    metrics: &Arc<DriverMetrics>,
) -> Result<(Name, Handshake), Option<FailedLogin>> {
    let selection = Selection::default();
    let mut input = Vec::new();
    let recorder = Recorder {
        stream,
        input: &mut input,
        selection: &selection,
        default_vhost: &context.vhost,
        is_closed: false,
    };
    let session = Box::new(SelectingSession { inner: session, logins: 0, selection: Arc::clone(&selection) });
    let failure = Arc::default();
    let port =
        LoginPort { authenticator, anonymous: context.anonymous, vhosts, failure: Arc::clone(&failure) };
    let transport = StreamTransport::new(recorder);
    let registration = Registration::unlisted(context.state(), endpoint);
    let connection =
        Box::new(Connection::new(session, transport, port, context, stop, Arc::clone(metrics), registration));
    drive(connection, metrics).await;
    let (vhost, logins) = selection.get().cloned().ok_or_else(|| failure.get().cloned())?;
    Ok((vhost, Handshake { input, logins, endpoint: None }))
}

/// Like [`drive_stream`](crate::internal::drive_stream), but first replays `handshake` to the new session.
///
/// The driver calls `unwatch` while it pauses reading and no write is pending. The stream then need not wake
/// the task until it is polled again. The function may do nothing.
pub fn resume_stream<S: AsyncRead + AsyncWrite + Unpin + Send>(
    stream: S,
    session: Box<dyn Session>,
    deps: DriverDeps,
    handshake: Handshake,
    unwatch: fn(&mut S),
) -> impl Future<Output = ()> + Send {
    let DriverDeps { broker, authenticator, context, stop, metrics } = deps;
    let port = BrokerPort::new(broker, authenticator, context.anonymous);
    let transport = StreamTransport::new(stream).with_input(&handshake.input).with_unwatch(unwatch);
    let endpoint = handshake.endpoint.unwrap_or_else(|| endpoint_of(&context));
    let registration = Registration::new(context.state(), endpoint, Transport::Tcp);
    registration.add_bytes_in(handshake.input.len());
    let mut connection = Box::new(Connection::new(
        session,
        transport,
        port,
        &context,
        stop,
        Arc::clone(&metrics),
        registration,
    ));
    connection.replay(handshake.logins);
    async move {
        let _open = metrics.open();
        drive(connection, &metrics).await;
    }
}

/// Records the input of a stream. Once a vhost is selected, the driver can close it without effect.
struct Recorder<'a, S> {
    stream: &'a mut S,
    input: &'a mut Vec<u8>,
    selection: &'a Selection,
    default_vhost: &'a Name,
    is_closed: bool,
}

impl<S: AsyncRead + Unpin> AsyncRead for Recorder<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_closed {
            return Pin::new(&mut *self.stream).poll_read(cx, buffer);
        }
        let space = Handshake::INPUT_BYTES_MAX - self.input.len();
        if space == 0 {
            self.selection.get_or_init(|| (self.default_vhost.clone(), u32::MAX));
        }
        if self.selection.get().is_some() {
            return Poll::Ready(Ok(()));
        }
        let mut window = ReadBuf::new(buffer.initialize_unfilled_to(space.min(buffer.remaining())));
        ready!(Pin::new(&mut *self.stream).poll_read(cx, &mut window))?;
        self.input.extend_from_slice(window.filled());
        let bytes = window.filled().len();
        buffer.advance(bytes);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Recorder<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.selection.get().is_some() {
            return Poll::Ready(Ok(()));
        }
        // The session has rejected the client, so further input must not select the default vhost.
        self.is_closed = true;
        Pin::new(&mut *self.stream).poll_shutdown(cx)
    }
}

/// Ends a session at the login that selects its vhost.
struct SelectingSession {
    inner: Box<dyn Session>,
    logins: u32,
    selection: Selection,
}

impl Session for SelectingSession {
    fn attach(&mut self, connection: ConnectionHandle) {
        self.inner.attach(connection);
    }

    fn woken(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        self.inner.woken(out)
    }

    fn input_refused(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        self.inner.input_refused(notice, out);
    }

    fn closed(&mut self, end: &ConnectionEnd, out: &mut Outbound) {
        self.inner.closed(end, out);
    }

    fn open(&mut self, out: &mut Outbound) {
        self.inner.open(out);
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        self.inner.read(input, out)
    }

    fn input_ended(&mut self) -> bool {
        // After the selection, the recorder reports an end that is not the client's.
        self.selection.get().is_none() && self.inner.input_ended()
    }

    fn may_select_vhost(&self) -> bool {
        self.inner.may_select_vhost()
    }

    fn logged_client_id(&self) -> Option<&str> {
        self.inner.logged_client_id()
    }

    fn adjust_login(&self, login: &mut Login, users: &dyn Authenticator) {
        self.inner.adjust_login(login, users);
    }

    fn authenticated(&mut self, principal: &Principal) {
        self.inner.authenticated(principal);
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.logins += 1;
        match result {
            Ok(welcome) if !self.inner.may_select_vhost() => {
                self.selection.get_or_init(|| (welcome.vhost, self.logins));
                out.close(close_code::NORMAL, "");
                Ok(())
            }
            result => self.inner.logged_in(result, out),
        }
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        self.inner.effect(effect, out)
    }

    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        self.inner.tick(now, out)
    }

    fn drain(&mut self, out: &mut Outbound) {
        self.inner.drain(out);
    }
}

/// Checks credentials and access to the vhost as the broker would, so that a refused client can try another.
struct LoginPort {
    authenticator: Arc<dyn Authenticator>,
    anonymous: bool,
    vhosts: Arc<[Name]>,
    failure: Arc<OnceLock<FailedLogin>>,
}

impl Port for LoginPort {
    type BrokerConnection = NoBroker;
    type Feed = Infallible;

    fn authenticator(&self) -> Option<&dyn Authenticator> {
        Some(&*self.authenticator)
    }

    fn authenticate(&self, credentials: Credentials) -> BoxFuture<'static, Result<Principal, LoginError>> {
        let authenticator = Arc::clone(&self.authenticator);
        let anonymous = self.anonymous;
        Box::pin(async move { authenticator.authenticate(&credentials, anonymous).await })
    }

    fn connect(
        &self,
        principal: &Principal,
        vhost: &Name,
        _: &str,
    ) -> Result<(NoBroker, Effects), BrokerError> {
        if !self.vhosts.contains(vhost) && !self.authenticator.has_vhost(vhost) {
            return Err(BrokerError::NotFound {
                kind: Kind::Vhost,
                name: vhost.clone(),
                vhost: vhost.clone(),
            });
        }
        principal.check_vhost(vhost)?;
        Ok((NoBroker, stream::pending().boxed()))
    }

    fn report_failed_login(&self, vhost: &Name, label: &str, user: &str, error: &LoginError) {
        self.failure.get_or_init(|| FailedLogin {
            vhost: vhost.to_string(),
            label: label.to_owned(),
            user: user.to_owned(),
            reason: error.to_string(),
        });
    }

    fn subscribe(
        &self,
        _: Principal,
        _: Name,
        _: Subscribe,
        _: Option<StartFilter>,
    ) -> BoxFuture<'static, Result<Infallible, BrokerError>> {
        Box::pin(future::err(NO_BROKER))
    }
}

/// The connection of a login that only verifies credentials. A request closes the session.
struct NoBroker;

impl BrokerConnection for NoBroker {
    fn id(&self) -> ConnectionId {
        ConnectionId(0)
    }

    fn submit(&self, batch: Vec<(RequestId, Request)>) -> BoxFuture<'static, Result<(), BrokerError>> {
        let only_reports =
            batch.iter().all(|(_, request)| matches!(request, Request::Report(_) | Request::Configure(_)));
        Box::pin(future::ready(only_reports.then_some(()).ok_or(NO_BROKER)))
    }

    fn written(&self, _: usize) {}
}

impl Feed for Infallible {
    fn poll_next(&mut self, _: &mut Context<'_>, _: &mut Vec<FeedItem>, _: usize) -> Poll<bool> {
        match *self {}
    }

    fn cursor(&self) -> Cursor {
        match *self {}
    }

    fn exact(&self) -> bool {
        match *self {}
    }
}
