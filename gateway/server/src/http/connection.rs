//! Serves one HTTP/1.1 or HTTP/2 connection.
//!
//! At shutdown the connection closes gracefully, unless the peer has stopped reading. An HTTP/1.1 response
//! that is an event stream takes the socket over from hyper.

use std::convert::Infallible;
use std::fmt::Display;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::header::CONNECTION;
use axum::http::{Method, Response, Version as HttpVersion};
use framegate_adaptor_api::connections::Endpoint;
use framegate_adaptor_api::internal::AcksOnWrite;
use framegate_broker::feed::batch;
use framegate_broker::lock::LockExt as _;
use futures_util::TryFutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{Notify, watch};
use tower::BoxError;

use super::detect::{HttpStream, Output, Version, detect_version};
use super::drain::{DRAIN_TIMEOUT, PendingWork, linger, peer_stalled};
use super::event_stream::{EventStream, is_event_stream};
use super::half_close::HalfClose;
use super::http2_body::Http2Body;
use super::http2_ping::{PING_INTERVAL, PING_TIMEOUT_MAX, peer_silent};
use super::idle::{HeadWait, IdleTimer};
use super::self_wake::SelfWake;
use super::service::{ConnectionService, Routes};
use super::subscribers::RefusedConnection;
use crate::config::HttpSection;
use crate::listeners::{AcceptedStream, ConnectionSlot};
use crate::shutdown::{signalled, until_signalled};

const HTTP2_STREAMS_MAX: u32 = 256;
/// The unread data that is buffered for one HTTP/2 stream.
pub(super) const STREAM_WINDOW_BYTES: u32 = 64 * 1024;
/// Covers all streams, so that those which are not being read cannot block the others.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = STREAM_WINDOW_BYTES * HTTP2_STREAMS_MAX;

/// The kind of peer that a server accepts, and the shards that serve its requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Accepts clients, and serves them on the only shard.
    Direct,
    /// Accepts clients, and passes each request to its shard on any node.
    Dispatcher,
    /// Accepts a link from a standby, and serves it on one local shard.
    Link,
}

/// Serves the connections of one listener. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Server(Arc<Shared>);

struct Shared {
    name: &'static str,
    routes: Routes,
    role: Role,
    http1: http1::Builder,
    http2: http2::Builder<TokioExecutor>,
    head_timeout: Duration,
    idle_timeout: Duration,
    stopping: watch::Receiver<bool>,
}

impl Server {
    pub(crate) fn new(
        name: &'static str,
        routes: impl Into<Routes>,
        role: Role,
        section: &HttpSection,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let head_timeout = Duration::from_millis(section.head_timeout_ms);
        let idle_timeout = Duration::from_millis(section.idle_timeout_ms);
        let mut http1 = http1::Builder::new();
        http1
            // Links have no timeout: the standby enforces it, and a close would race with the next request.
            .header_read_timeout((role != Role::Link).then_some(idle_timeout))
            .max_headers(section.headers_max)
            // Responses are small, so one copy is cheaper than a vectored write.
            .writev(false)
            .max_buf_size(section.head_bytes_max.max(8192));
        let mut http2 = http2::Builder::new(TokioExecutor::new());
        http2
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT_MAX)
            .max_concurrent_streams(HTTP2_STREAMS_MAX)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(u32::try_from(section.head_bytes_max).unwrap_or(u32::MAX));
        let routes = routes.into();
        Self(Arc::new(Shared { name, routes, role, http1, http2, head_timeout, idle_timeout, stopping }))
    }

    /// Serves a connection until it closes, or until it is idle during shutdown.
    pub(crate) async fn serve(self, stream: AcceptedStream, peer: SocketAddr) {
        // Boxed, so that hyper's state is freed when an event stream outlives it.
        let events = match Box::pin(self.0.run(stream, peer)).await {
            Ok(Some(events)) => events.run(),
            Ok(None) => return,
            Err(error) => return self.log_error(peer, &error),
        };
        let events = events.unwrap_or_else(move |error| self.log_error(peer, &error));
        batch::run(Box::pin(events)).await;
    }

    fn log_error(&self, peer: SocketAddr, error: &dyn Display) {
        tracing::debug!("{}: {peer}: {error}", self.0.name);
    }
}

impl Shared {
    fn service(
        &self,
        endpoint: Endpoint,
        slot: Arc<ConnectionSlot>,
        half_close: Option<&HalfClose>,
    ) -> ConnectionService {
        ConnectionService::new(self.routes.clone(), endpoint, slot, half_close, self.role == Role::Dispatcher)
    }

    /// Serves until the connection ends, or an event stream takes it over.
    async fn run(
        &self,
        mut stream: AcceptedStream,
        peer: SocketAddr,
    ) -> Result<Option<EventStream<AcceptedStream>>, BoxError> {
        let slot = stream.slot();
        let mut endpoint = Endpoint::new("http", self.name, peer).with_local(stream.local_addr_of(peer));
        endpoint.link = stream.tcp().link();
        let detected = pin!(tokio::time::timeout(self.head_timeout, detect_version(stream)));
        let Some(detected) = until_signalled(&mut self.stopping.clone(), detected).await else {
            return Ok(None);
        };
        let (stream, version) = detected??;
        match version {
            Version::Http1 => self.http1(stream, slot, endpoint).await,
            Version::Http2 => self.http2(stream, slot, endpoint).await.map(|()| None),
        }
    }

    /// Serves HTTP/1 requests. Returns the event stream that takes the socket over, if there is one.
    async fn http1(
        &self,
        stream: HttpStream,
        slot: Arc<ConnectionSlot>,
        endpoint: Endpoint,
    ) -> Result<Option<EventStream<AcceptedStream>>, BoxError> {
        let output = stream.output();
        let half_close = stream.half_close();
        let wait = HeadWait::default();
        let limiter = slot.limiter().clone();
        let mut idle =
            IdleTimer::new(self.idle_timeout, self.head_timeout, wait.clone(), output.clone(), limiter);
        let mut builder = self.http1.clone();
        builder.timer(wait.clone());
        let service = self.service(endpoint, slot, Some(&half_close));
        let handover = Handover::default();
        let shared = Arc::new(Http1Service { service, half_close, handover, output: output.clone() });
        let responder = Arc::clone(&shared);
        let service = service_fn(move |request: hyper::Request<Incoming>| {
            wait.end();
            Arc::clone(&responder).respond(request)
        });
        let mut connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
        let mut stopping = self.stopping.clone();
        let mut is_draining = false;
        let mut self_wake = SelfWake::default();
        let result = loop {
            let step = pin!(poll_fn(|context| {
                let served = self_wake.poll(context, |context| Pin::new(&mut connection).poll(context));
                if let Poll::Ready(result) = served {
                    return Poll::Ready(result.map(|()| None).map_err(BoxError::from));
                }
                // Flush the previous pipelined response before the handover.
                if !output.is_unflushed()
                    && let Some(response) = shared.handover.take()
                {
                    return Poll::Ready(Ok(Some(response)));
                }
                idle.poll_expired(context).map(|()| Err("timed out waiting for a request".into()))
            }));
            if is_draining {
                let may_cut = || output.is_unflushed() && !output.has_consumer();
                break tokio::select! {
                    result = step => result,
                    () = peer_stalled(&output, may_cut) => return Ok(None),
                };
            }
            match until_signalled(&mut stopping, step).await {
                Some(result) => break result,
                None => {
                    is_draining = true;
                    Pin::new(&mut connection).graceful_shutdown();
                }
            }
        };
        let Some(mut socket) = connection.into_parts().map(|parts| parts.io.into_inner().into_socket())
        else {
            return result.map(|_| None);
        };
        if let Ok(Some(response)) = result {
            return Ok(Some(EventStream::new(socket, response, stopping)));
        }
        let result = result.map(drop);
        if output.has_consumer() && self.role == Role::Link {
            // A standby does not pipeline requests on its link.
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, socket.shutdown()).await;
        } else if output.has_consumer() {
            linger(socket).await;
        }
        result.map(|()| None)
    }

    async fn http2(
        &self,
        mut stream: HttpStream,
        slot: Arc<ConnectionSlot>,
        endpoint: Endpoint,
    ) -> Result<(), BoxError> {
        let output = stream.output();
        let work = PendingWork::default();
        let responder = Arc::new(self.service(endpoint, slot, None));
        let service_work = work.clone();
        let refused = Arc::new(Notify::new());
        let service_refused = Arc::clone(&refused);
        let service_output = output.clone();
        let service = service_fn(move |request: hyper::Request<Incoming>| {
            let responder = Arc::clone(&responder);
            let guard = service_work.begin();
            let work = service_work.clone();
            let refused = Arc::clone(&service_refused);
            let output = service_output.clone();
            async move {
                let request = request.map(|body| Body::new(Http2Body(body)));
                let mut response = responder.respond(request).await;
                drop(guard);
                if response.extensions().get::<AcksOnWrite>().is_some() {
                    output.set_has_consumer();
                }
                if response.extensions().get::<RefusedConnection>().is_some() {
                    response.headers_mut().remove(CONNECTION);
                    refused.notify_one();
                }
                Ok::<_, Infallible>(response.map(|body| work.count(body)))
            }
        });
        let mut connection = Box::pin(self.http2.serve_connection(TokioIo::new(&mut stream), service));
        let mut stopping = self.stopping.clone();
        let may_cut = || work.is_done() && !(output.has_consumer() && *self.stopping.borrow());
        let mut silent = pin!(peer_silent(&output));
        let mut is_draining = false;
        let served = loop {
            tokio::select! {
                served = connection.as_mut() => break served,
                () = &mut silent => return Err("the peer did not answer a ping".into()),
                () = peer_stalled(&output, may_cut), if is_draining => return Ok(()),
                () = signalled(&mut stopping), if !is_draining => {}
                () = refused.notified(), if !is_draining => {}
            }
            is_draining = true;
            connection.as_mut().graceful_shutdown();
        };
        drop(connection);
        served?;
        if output.has_consumer() {
            linger(stream.into_socket()).await;
        }
        Ok(())
    }
}

/// Answers the requests of one HTTP/1 connection.
struct Http1Service {
    service: ConnectionService,
    half_close: HalfClose,
    handover: Handover,
    output: Output,
}

impl Http1Service {
    fn respond(
        self: Arc<Self>,
        request: hyper::Request<Incoming>,
    ) -> impl Future<Output = Result<Response<Body>, Infallible>> + Send {
        // A response to HEAD has no body to stream.
        let has_body = matches!(*request.method(), Method::GET | Method::POST);
        let may_hand_over = request.version() == HttpVersion::HTTP_11 && has_body;
        // Not in the future, because hyper may reach the end of input before it polls that.
        let request = request.map(|body| Body::new(self.half_close.begin_request(body)));
        async move {
            let response = self.service.respond(request).await;
            if response.extensions().get::<AcksOnWrite>().is_some() {
                self.output.set_has_consumer();
            }
            if self.half_close.is_body_abandoned() {
                // On its next poll, hyper discards the rest of the body if that has arrived, and otherwise ends
                // keep-alive. It sends `Connection: close` only if it has decided that before the response.
                tokio::task::yield_now().await;
            }
            let streamed = response.size_hint().exact().is_none();
            self.half_close.begin_response(streamed).await;
            if may_hand_over && streamed && is_event_stream(response.headers()) {
                return self.handover.put(response).await;
            }
            Ok(response)
        }
    }
}

/// Passes a streaming response from the service to the connection task, bypassing hyper.
#[derive(Default)]
struct Handover(Mutex<Option<Response<Body>>>);

impl Handover {
    /// Stores the response and never completes, so hyper writes nothing before it is dropped.
    async fn put(&self, response: Response<Body>) -> Result<Response<Body>, Infallible> {
        *self.0.locked() = Some(response);
        std::future::pending().await
    }

    fn take(&self) -> Option<Response<Body>> {
        self.0.locked().take()
    }
}

#[cfg(test)]
#[path = "connection_tests.rs"]
mod tests;
