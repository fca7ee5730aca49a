//! Registers the long-lived requests of HTTP routes: event streams, long polls and WebSockets.

use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::{Extensions, HeaderMap, HeaderValue, Response, header};
use framegate_broker::{Access, BrokerError, ConnectionId, Kind, Name};
use futures_util::future::BoxFuture;

use super::details::NAME_BYTES_MAX;
use super::stream::{ControlledBody, OpenStream, PlainBody};
use super::{
    ConnectionDetails, Disconnect, Endpoint, LoginStage, Registration, Severity, Transport, truncate,
};
use crate::http::{FORWARDED_PROTO, is_removing, unwatch_login};
use crate::{Client, HttpContext, LoginError, ServerState};

/// The client of an HTTP request. Create it before the request is consumed; that does not allocate.
///
/// ```
/// use axum::{body::Body, extract::Request, response::Response};
/// use framegate_adaptor_api::connections::{HttpPeer, Transport};
/// use framegate_adaptor_api::{Client, HttpContext, broker::BrokerError, http::sse};
///
/// fn open(context: &HttpContext, client: &Client, request: &Request) -> Result<Response, BrokerError> {
///     let peer = HttpPeer::new("example", request.headers(), request.extensions());
///     let tracked = peer.track(context.state(), client, Transport::EventStream)?;
///     Ok(tracked.stream(sse::response(Body::from("data: hello\n\n"), "no-store")))
/// }
/// ```
#[derive(Debug, Clone)]
pub struct HttpPeer {
    endpoint: Endpoint,
    user_agent: Option<HeaderValue>,
}

impl HttpPeer {
    /// Reads the addresses from a request. `protocol` is the plugin's registry name.
    ///
    /// The server provides them as the request extensions [`Endpoint`] and `ConnectInfo<SocketAddr>`.
    #[must_use]
    pub fn new(protocol: &'static str, headers: &HeaderMap, extensions: &Extensions) -> Self {
        let unknown = || Endpoint::new(protocol, "http", SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
        let socket = extensions.get::<Endpoint>().copied().unwrap_or_else(unknown);
        // Behind a trusted proxy, these two describe the client instead of the proxy.
        let peer = extensions.get().map_or(socket.peer, |ConnectInfo(peer): &ConnectInfo<SocketAddr>| *peer);
        let tls = headers.get(FORWARDED_PROTO).is_some_and(|scheme| scheme == "https");
        let user_agent = headers.get(header::USER_AGENT).cloned();
        Self { endpoint: Endpoint { protocol, peer, tls, ..socket }, user_agent }
    }

    /// Returns the listener and addresses.
    #[must_use]
    pub fn endpoint(&self) -> Endpoint {
        self.endpoint
    }

    /// Enters the request in the registry for as long as the result lives.
    ///
    /// # Errors
    /// `Limit` if the user or the vhost has too many connections, and `Forbidden` if its access has just been revoked.
    pub fn track(
        &self,
        state: &ServerState,
        client: &Client,
        transport: Transport,
    ) -> Result<Tracked, BrokerError> {
        if transport == Transport::LongPoll {
            crate::http::admit_long_poll()?;
        }
        let mut registration = self.log_in(state, client, transport)?;
        // From here on, the route reports a revocation in its protocol's format. A stream takes over later.
        if transport != Transport::EventStream {
            unwatch_login();
        }
        // A client repeats a long poll for every batch of messages.
        registration.log_opened(if transport == Transport::LongPoll {
            Severity::Debug
        } else {
            Severity::Info
        });
        Ok(Tracked(registration))
    }

    /// Like [`track`](Self::track), for an event stream that a mirror may serve. There, it waits until the
    /// shard's owner has applied the connection limits.
    pub fn track_stream<'a>(
        &'a self,
        context: &'a HttpContext,
        client: &'a Client,
    ) -> BoxFuture<'a, Result<Tracked, BrokerError>> {
        Box::pin(async move {
            let mut registration = self.log_in(context.state(), client, Transport::EventStream)?;
            let mut stopping = context.stopping.clone();
            let admission = tokio::select! {
                biased;
                admission = poll_fn(|cx| registration.poll_admission(cx)) => admission,
                _ = stopping.wait_for(|is_stopping| *is_stopping) => Err(BrokerError::Stopping),
            };
            if let Err(error) = admission {
                registration.log_failed_login(client.principal.name(), &error.clone().into());
                return Err(error);
            }
            registration.log_opened(Severity::Info);
            Ok(Tracked(registration))
        })
    }

    fn log_in(
        &self,
        state: &ServerState,
        client: &Client,
        transport: Transport,
    ) -> Result<Registration, BrokerError> {
        let Client { principal, vhost, .. } = client;
        let mut registration = Registration::new(state, self.endpoint, transport);
        // Copied, because a header value keeps the connection's whole read buffer alive.
        let user_agent = self.user_agent.as_ref().and_then(|value| value.to_str().ok()).map(bounded);
        registration.entry.state().http =
            Some(Box::new(HttpDetails { user_agent, ..HttpDetails::default() }));
        if let Err(error) = registration.log_in(principal, vhost, LoginStage::Final) {
            registration.log_failed_login(principal.name(), &error);
            return Err(match error {
                LoginError::Broker(error) => error,
                _ => BrokerError::Forbidden {
                    kind: Kind::Vhost,
                    name: vhost.clone(),
                    vhost: vhost.clone(),
                    user: principal.name().clone(),
                    access: Access::Read,
                },
            });
        }
        Ok(registration)
    }
}

fn bounded(text: &str) -> Box<str> {
    truncate(text, NAME_BYTES_MAX).into()
}

/// The compact form of an HTTP connection's details.
#[derive(Default)]
pub(super) struct HttpDetails {
    name: Option<Box<str>>,
    user_agent: Option<Box<str>>,
    subscriptions: Box<[Name]>,
}

impl HttpDetails {
    pub(super) fn to_details(&self) -> ConnectionDetails {
        let user_agent = self.user_agent.as_deref().map(|agent| ("user_agent".to_owned(), agent.into()));
        ConnectionDetails {
            name: self.name.as_deref().map(str::to_owned),
            properties: user_agent.into_iter().collect(),
            subscriptions: self.subscriptions.iter().map(Name::to_string).collect(),
            ..ConnectionDetails::default()
        }
    }
}

/// A registered HTTP request. Serve it with [`run`](Self::run) or [`stream`](Self::stream).
pub struct Tracked(Registration);

impl Tracked {
    /// How long a route may try to send its close frame after [`run`](Self::run) has failed.
    pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

    /// Records the name that the client gave itself.
    pub fn set_name(&self, name: &str) {
        self.0.entry.state().http.get_or_insert_default().name = Some(bounded(name));
    }

    /// Records the topic patterns that the client subscribes to.
    pub fn set_subscriptions(&self, patterns: &[Name]) {
        self.0.entry.state().http.get_or_insert_default().subscriptions = patterns.into();
    }

    /// Records the broker connection that holds the client's consumers.
    pub fn set_broker_connection(&self, id: ConnectionId) {
        self.0.set_broker_connection(id);
    }

    /// Counts bytes received on a WebSocket.
    pub fn add_bytes_in(&self, bytes: usize) {
        self.0.add_bytes_in(bytes);
    }

    /// Counts bytes sent on a WebSocket.
    pub fn add_bytes_out(&self, bytes: usize) {
        self.0.add_bytes_out(bytes);
    }

    /// Logs a protocol error or a timeout as the reason for closing, and leaves the registry.
    pub fn fail(mut self, reason: &str) {
        self.0.end(reason, true);
    }

    /// Runs a long poll or the loop of a WebSocket.
    ///
    /// # Errors
    /// If the connection is closed first, `work` is dropped, which must release its leases. It is not dropped
    /// after [`begin_removal`](crate::http::begin_removal).
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Disconnect> {
        let handle = self.0.handle();
        let mut work = pin!(work);
        poll_fn(|cx| match handle.poll_disconnect(cx) {
            Poll::Ready(disconnect) if !is_removing() => Poll::Ready(Err(disconnect)),
            _ => work.as_mut().poll(cx).map(Ok),
        })
        .await
    }

    /// Ties the registration to an event stream.
    ///
    /// Closing the connection drops the body at once, which must release its leases. The client receives a
    /// comment with the reason. The response gets a [`ConnectionHandle`](super::ConnectionHandle) extension,
    /// with which the server closes a socket that is not being read.
    #[must_use]
    pub fn stream(self, response: Response<Body>) -> Response<Body> {
        self.controlled_stream(response.map(|body| Box::new(PlainBody(Some(body))) as _))
    }

    /// Like [`stream`](Self::stream), for a body that sends its own last events before the comment.
    #[must_use]
    pub fn controlled_stream(self, response: Response<Box<dyn ControlledBody>>) -> Response<Body> {
        unwatch_login();
        OpenStream::start(self.0, response)
    }

    /// Returns the id with which the client [renews](super::Connections::renew_stream) its stream. It is not
    /// a secret.
    #[must_use]
    pub fn stream_id(&self) -> String {
        self.0.entry.stream_id()
    }
}
