//! Serves one HTTP/1.1 or HTTP/2 connection.
//!
//! At shutdown the connection closes gracefully, unless the peer has stopped reading. An HTTP/1.1 response
//! that is an event stream takes the socket over from hyper.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::header::CONNECTION;
use axum::http::{Method, Response, Version as HttpVersion};
use framegate_adaptor_api::connections::Endpoint;
use framegate_adaptor_api::http::sse::AcksOnWrite;
use framegate_broker::lock::LockExt as _;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::sync::{Notify, watch};
use tower::BoxError;

use super::detect::{HttpStream, Version, detect_version};
use super::drain::{PendingWork, linger, peer_stalled};
use super::event_stream::{EventStream, is_event_stream};
use super::half_close::HalfClose;
use super::http2_body::Http2Body;
use super::idle::{HeadWait, IdleTimer};
use super::self_wake::SelfWake;
use super::service::{ConnectionService, Routes};
use super::subscribers::RefusedConnection;
use crate::config::HttpSection;
use crate::listeners::{AcceptedStream, ConnectionSlot};
use crate::shutdown::{signalled, until_signalled};

pub(super) const HTTP2_STREAMS_MAX: u32 = 256;
/// Keep-alive pings detect dead HTTP/2 peers.
const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(60);
const HTTP2_PING_TIMEOUT: Duration = Duration::from_secs(20);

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
            .keep_alive_interval(HTTP2_PING_INTERVAL)
            .keep_alive_timeout(HTTP2_PING_TIMEOUT)
            .max_concurrent_streams(HTTP2_STREAMS_MAX)
            .max_header_list_size(u32::try_from(section.head_bytes_max).unwrap_or(u32::MAX));
        let routes = routes.into();
        Self(Arc::new(Shared { name, routes, role, http1, http2, head_timeout, idle_timeout, stopping }))
    }

    /// Serves a connection until it closes, or until it is idle during shutdown.
    pub(crate) async fn serve(self, stream: AcceptedStream, peer: SocketAddr) {
        // Boxed, so that hyper's state is freed when an event stream outlives it.
        let result = match Box::pin(self.0.run(stream, peer)).await {
            Ok(Some(events)) => events.run().await.map_err(BoxError::from),
            Ok(None) => return,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::debug!("{}: {peer}: {error}", self.0.name);
        }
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
            Version::Http2 => Ok(self.http2(stream, slot, endpoint).await.map(|()| None)?),
        }
    }

    /// Serves HTTP/1 requests. Returns the event stream that takes the socket over, if there is one.
    async fn http1(
        &self,
        stream: HttpStream,
        slot: Arc<ConnectionSlot>,
        endpoint: Endpoint,
    ) -> Result<Option<EventStream<AcceptedStream>>, BoxError> {
        let (output, half_close, wait) = (stream.output(), stream.half_close(), HeadWait::default());
        let limiter = slot.limiter().clone();
        let mut idle =
            IdleTimer::new(self.idle_timeout, self.head_timeout, wait.clone(), output.clone(), limiter);
        let mut builder = self.http1.clone();
        builder.timer(wait.clone());
        let service = self.service(endpoint, slot, Some(&half_close));
        let shared = Arc::new(Http1Service { service, half_close, handover: Handover::default() });
        let responder = Arc::clone(&shared);
        let service = service_fn(move |request: hyper::Request<Incoming>| {
            wait.end();
            Arc::clone(&responder).respond(request)
        });
        let mut connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
        let mut stopping = self.stopping.clone();
        let (mut is_draining, mut self_wake) = (false, SelfWake::default());
        let response = loop {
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
                break tokio::select! {
                    result = step => result?,
                    () = peer_stalled(&output, || output.is_unflushed()) => return Ok(None),
                };
            }
            match until_signalled(&mut stopping, step).await {
                Some(result) => break result?,
                None => {
                    is_draining = true;
                    Pin::new(&mut connection).graceful_shutdown();
                }
            }
        };
        let socket = connection.into_parts().map(|parts| parts.io.into_inner().into_socket());
        Ok(response.zip(socket).map(|(response, socket)| EventStream::new(socket, response, stopping)))
    }

    async fn http2(
        &self,
        mut stream: HttpStream,
        slot: Arc<ConnectionSlot>,
        endpoint: Endpoint,
    ) -> hyper::Result<()> {
        let (output, work) = (stream.output(), PendingWork::default());
        let (responder, service_work) = (Arc::new(self.service(endpoint, slot, None)), work.clone());
        let refused = Arc::new(Notify::new());
        let service_refused = Arc::clone(&refused);
        // hyper buffers events that are then acknowledged, so their reader gets the whole grace period.
        let has_consumer = Arc::new(AtomicBool::new(false));
        let service_has_consumer = Arc::clone(&has_consumer);
        let service = service_fn(move |request: hyper::Request<Incoming>| {
            let responder = Arc::clone(&responder);
            let (guard, work) = (service_work.begin(), service_work.clone());
            let (refused, has_consumer) = (Arc::clone(&service_refused), Arc::clone(&service_has_consumer));
            async move {
                let request = request.map(|body| Body::new(Http2Body(body)));
                let mut response = responder.respond(request).await;
                drop(guard);
                if response.extensions().get::<AcksOnWrite>().is_some() {
                    has_consumer.store(true, Ordering::Relaxed);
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
        tokio::select! {
            served = connection.as_mut() => return served,
            () = signalled(&mut stopping) => {}
            () = refused.notified() => {}
        }
        connection.as_mut().graceful_shutdown();
        let may_cut = || work.is_done() && !(has_consumer.load(Ordering::Relaxed) && *stopping.borrow());
        tokio::select! {
            served = connection.as_mut() => served?,
            () = peer_stalled(&output, may_cut) => return Ok(()),
        }
        drop(connection);
        if has_consumer.load(Ordering::Relaxed) {
            linger(stream.into_socket(), output.written()).await;
        }
        Ok(())
    }
}

/// Answers the requests of one HTTP/1 connection.
struct Http1Service {
    service: ConnectionService,
    half_close: HalfClose,
    handover: Handover,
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
mod tests {
    use axum::Router;
    use axum::extract::ConnectInfo;
    use axum::http::header::CONTENT_TYPE;
    use axum::routing::{get, post};
    use http_body_util::BodyExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::mpsc;

    use super::*;
    use crate::listeners::{Acceptor, ConnectionLimiter, ListenerStats, accept};

    struct TestServer {
        addr: SocketAddr,
        limiter: ConnectionLimiter,
        stop: watch::Sender<bool>,
        _abort: watch::Sender<bool>,
    }

    async fn start_default(section: HttpSection) -> TestServer {
        let peer = async |ConnectInfo(peer): ConnectInfo<SocketAddr>| peer.to_string();
        start(Router::new().route("/", get(peer)), section).await
    }

    async fn start(router: Router, section: HttpSection) -> TestServer {
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("bind failed");
        let addr = socket.local_addr().expect("an address");
        let (stop, stopping) = watch::channel(false);
        let (abort_sender, abort) = watch::channel(false);
        let limiter = ConnectionLimiter::new(8, 1);
        let server = Server::new("toy", router, Role::Direct, &section, stopping.clone());
        let stats = Arc::new(ListenerStats::new("toy"));
        let acceptor = Acceptor { limiter: limiter.clone(), stats, proxy: None, tls: None, stopping, abort };
        tokio::spawn(accept(socket, acceptor, move |s, peer| server.clone().serve(s, peer)));
        TestServer { addr, limiter, stop, _abort: abort_sender }
    }

    async fn request(stream: &mut TcpStream, head: &str) -> String {
        stream.write_all(head.as_bytes()).await.expect("write failed");
        let mut response = Vec::new();
        loop {
            let mut buffer = [0_u8; 1024];
            let read = stream.read(&mut buffer).await.expect("read");
            response.extend_from_slice(&buffer[..read]);
            let text = String::from_utf8_lossy(&response);
            let is_complete = text.split_once("\r\n\r\n").is_some_and(|(head, body)| {
                let length = head
                    .lines()
                    .find_map(|l| l.to_lowercase().strip_prefix("content-length: ").map(str::to_owned));
                length.is_none_or(|l| l.parse() == Ok(body.len()))
            });
            if read == 0 || is_complete {
                return text.into_owned();
            }
        }
    }

    #[tokio::test]
    async fn routes_see_the_peer_and_idle_connections_close_at_shutdown() {
        let server = start_default(HttpSection::default()).await;
        let mut idle = TcpStream::connect(server.addr).await.expect("connect failed");
        let mut silent = TcpStream::connect(server.addr).await.expect("connect failed");
        let response = request(&mut idle, "GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
        assert!(response.ends_with(&idle.local_addr().expect("an address").to_string()), "{response}");
        server.stop.send_replace(true);
        assert_eq!(idle.read(&mut [0_u8; 1]).await.expect("ended"), 0);
        // The read may fail with a reset if the connection was not accepted yet.
        let _ = silent.read(&mut [0_u8; 1]).await;
        server.limiter.all_closed().await;
    }

    #[tokio::test]
    async fn silent_peers_time_out() {
        let section = HttpSection { head_timeout_ms: 20, ..HttpSection::default() };
        let server = start_default(section).await;
        for prefix in ["", "PRI * HT", "GET / HTT"] {
            let mut peer = TcpStream::connect(server.addr).await.expect("connect failed");
            peer.write_all(prefix.as_bytes()).await.expect("write failed");
            let mut response = Vec::new();
            let _ = peer.read_to_end(&mut response).await;
            assert!(!response.starts_with(b"HTTP/1.1 200"), "{prefix}");
        }
        server.limiter.all_closed().await;
    }

    #[tokio::test]
    async fn too_many_header_fields_are_rejected() {
        let section = HttpSection { headers_max: 16, ..HttpSection::default() };
        let server = start_default(section).await;
        let mut peer = TcpStream::connect(server.addr).await.expect("connect failed");
        let fields: String = (0..20).map(|n| format!("x-{n}: 1\r\n")).collect();
        let response = request(&mut peer, &format!("GET / HTTP/1.1\r\nhost: a\r\n{fields}\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
    }

    #[tokio::test]
    async fn early_response_announces_the_close_unless_the_body_has_arrived() {
        let server = start_default(HttpSection::default()).await;
        for unfinished in [
            "content-length: 1\r\n\r\n",
            "content-length: 2\r\n\r\nx",
            "content-length: 1\r\nexpect: 100-continue\r\n\r\n",
            "transfer-encoding: chunked\r\n\r\n",
        ] {
            let mut client = TcpStream::connect(server.addr).await.expect("connect failed");
            let complete = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\nx";
            let kept = request(&mut client, complete).await;
            assert!(kept.starts_with("HTTP/1.1 405 ") && !kept.contains("connection: close"), "{kept}");
            let last = request(&mut client, &format!("POST / HTTP/1.1\r\nhost: a\r\n{unfinished}")).await;
            assert!(last.starts_with("HTTP/1.1 405 ") && last.contains("connection: close"), "{last}");
        }
    }

    /// Serves a large response at `/large` and a stream of two events at `/stream`.
    async fn start_streaming() -> TestServer {
        let events = || async {
            let events = futures_util::stream::iter(["data: 1\n\n", "data: 2\n\n"].map(Ok::<_, Infallible>));
            ([(CONTENT_TYPE, "text/event-stream")], Body::from_stream(events))
        };
        let router = Router::new()
            .route("/stream", get(events).post(events))
            .route("/large", get(async || "x".repeat(LARGE)));
        start(router, HttpSection::default()).await
    }

    const LARGE: usize = 8 * 1024 * 1024;

    async fn read_to_close(addr: SocketAddr, requests: &str) -> String {
        let mut client = TcpStream::connect(addr).await.expect("connect failed");
        client.write_all(requests.as_bytes()).await.expect("write failed");
        let mut response = String::new();
        client.read_to_string(&mut response).await.expect("read");
        response
    }

    const CHUNKS: &str = "\r\n\r\n9\r\ndata: 1\n\n\r\n9\r\ndata: 2\n\n\r\n0\r\n\r\n";

    #[tokio::test]
    async fn event_stream_takes_the_socket_and_releases_its_permit() {
        let server = start_streaming().await;
        for request in [
            "GET /stream HTTP/1.1\r\nhost: a\r\n\r\n",
            "POST /stream HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\n{}",
        ] {
            let response = read_to_close(server.addr, request).await;
            assert!(
                response.starts_with("HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n"),
                "{response}"
            );
            assert!(response.ends_with(CHUNKS), "{response}");
        }
        server.limiter.all_closed().await;
    }

    #[tokio::test]
    async fn pipelined_stream_does_not_truncate_the_previous_response() {
        let server = start_streaming().await;
        let requests = "GET /large HTTP/1.1\r\nhost: a\r\n\r\nGET /stream HTTP/1.1\r\nhost: a\r\n\r\n";
        let response = read_to_close(server.addr, requests).await;
        let (large, stream) = response.rsplit_once("xHTTP/1.1 200 OK\r\n").expect("two responses");
        let (_, body) = large.split_once("\r\n\r\n").expect("a body");
        assert_eq!(body.len() + 1, LARGE);
        assert!(stream.ends_with(CHUNKS), "{stream}");
        server.limiter.all_closed().await;
    }

    #[tokio::test]
    async fn http_1_0_and_head_requests_are_not_handed_over() {
        let server = start_streaming().await;
        let old = read_to_close(server.addr, "GET /stream HTTP/1.0\r\n\r\n").await;
        assert!(old.ends_with("\r\n\r\ndata: 1\n\ndata: 2\n\n"), "{old}");
        let head =
            read_to_close(server.addr, "HEAD /stream HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await;
        assert!(head.contains("text/event-stream") && head.ends_with("\r\n\r\n"), "{head}");
        server.limiter.all_closed().await;
    }

    #[tokio::test]
    async fn a_half_close_does_not_truncate_a_large_response() {
        let server = start_streaming().await;
        let mut client = TcpStream::connect(server.addr).await.expect("connect failed");
        client.write_all(b"GET /large HTTP/1.1\r\nhost: a\r\n\r\n").await.expect("write failed");
        client.shutdown().await.expect("half-closed");
        let mut response = String::new();
        client.read_to_string(&mut response).await.expect("read");
        assert_eq!(response.split_once("\r\n\r\n").expect("a body").1.len(), LARGE);
    }

    /// Preface, empty settings, and GET /large as stream 1 (RFC 9113, RFC 7541).
    const LARGE_OVER_HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\
        \0\0\x0d\x01\x05\0\0\0\x01\x82\x86\x04\x06/large\x41\x01a";

    /// Encodes a frame of stream 1.
    fn http2_frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).expect("a short payload");
        let header = [0, 0, length, kind, flags, 0, 0, 0, 1];
        [header.as_slice(), payload].concat()
    }

    /// Posts five bytes over HTTP/2 and then sends `ending`. Returns whether the route saw a complete body.
    async fn upload_completes(fields: &[u8], ending: &[u8]) -> bool {
        let (sender, mut results) = mpsc::unbounded_channel::<bool>();
        let upload = move |mut body: Body| {
            let sender = sender.clone();
            async move {
                let has_started = body.frame().await.is_some_and(|frame| frame.is_ok());
                let _ = sender.send(has_started);
                let is_complete = body.collect().await.is_ok();
                let _ = sender.send(is_complete);
            }
        };
        let server = start(Router::new().route("/", post(upload)), HttpSection::default()).await;
        let mut client = TcpStream::connect(server.addr).await.expect("connect failed");
        let preface_and_settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
        let head = [b"\x83\x86\x84\x41\x01a".as_slice(), fields].concat();
        let opening = [preface_and_settings, http2_frame(1, 4, &head), http2_frame(0, 0, b"01234")].concat();
        client.write_all(&opening).await.expect("write failed");
        assert_eq!(results.recv().await, Some(true));
        client.write_all(ending).await.expect("write failed");
        results.recv().await.expect("a result")
    }

    #[tokio::test]
    async fn http2_body_is_complete_only_after_end_stream() {
        let (no_length, length_10) = (b"".as_slice(), b"\x0f\x0d\x0210".as_slice());
        let reset_without_error = http2_frame(3, 0, &[0; 4]);
        let last_data = http2_frame(0, 1, b"56789");
        let data_and_trailers = [http2_frame(0, 0, b"56789"), http2_frame(1, 5, b"\0\x01x\x01y")].concat();
        for fields in [no_length, length_10] {
            assert!(!upload_completes(fields, &reset_without_error).await, "{fields:?}");
            assert!(upload_completes(fields, &last_data).await, "{fields:?}");
            assert!(upload_completes(fields, &data_and_trailers).await, "{fields:?}");
        }
    }

    #[tokio::test]
    async fn window_updates_do_not_truncate_an_http2_consumer_at_shutdown() {
        // Opens the windows of the stream and the connection to 16 MiB, so that only the socket holds output back.
        const WINDOWS: &[u8] = b"\0\0\x06\x04\0\0\0\0\0\0\x04\x01\0\0\0\0\0\x04\x08\0\0\0\0\0\x01\0\0\0";
        const WINDOW_UPDATE: &[u8] = b"\0\0\x04\x08\0\0\0\0\0\0\0\x40\0";
        const PING_ACK_HEADER: &[u8] = b"\0\0\x08\x06\x01\0\0\0\0";
        let events = || async {
            let mut response = Response::new(Body::from("x".repeat(LARGE)));
            response.extensions_mut().insert(AcksOnWrite);
            response
        };
        let server = start(Router::new().route("/large", get(events)), HttpSection::default()).await;
        let mut client = TcpStream::connect(server.addr).await.expect("connect failed");
        client.write_all(&[LARGE_OVER_HTTP2, WINDOWS].concat()).await.expect("write failed");
        let consume = async {
            let mut received = 0;
            while received < LARGE {
                let mut header = [0_u8; 9];
                client.read_exact(&mut header).await.expect("a frame header");
                let mut payload = vec![0_u8; usize::from(u16::from_be_bytes([header[1], header[2]]))];
                client.read_exact(&mut payload).await.expect("a frame payload");
                if header[3] == 0 {
                    received += payload.len();
                    server.stop.send_replace(true);
                    client.write_all(WINDOW_UPDATE).await.expect("write failed");
                } else if header[3] == 6 {
                    let ack = [PING_ACK_HEADER, payload.as_slice()].concat();
                    client.write_all(&ack).await.expect("write failed");
                }
                tokio::task::yield_now().await;
            }
            client.shutdown().await.expect("half-closed");
            server.limiter.all_closed().await;
        };
        tokio::time::timeout(Duration::from_secs(60), consume).await.expect("the connection closed in time");
    }

    #[tokio::test]
    async fn stalled_peer_does_not_delay_shutdown() {
        for request in [&b"GET /large HTTP/1.1\r\nhost: a\r\n\r\n"[..], LARGE_OVER_HTTP2] {
            let server = start_streaming().await;
            let mut client = TcpStream::connect(server.addr).await.expect("connect failed");
            client.write_all(request).await.expect("write failed");
            // Wait until the response has started.
            client.read_exact(&mut [0; 16 * 1024]).await.expect("read");
            server.stop.send_replace(true);
            tokio::time::pause();
            let drained = tokio::time::timeout(Duration::from_secs(60), server.limiter.all_closed()).await;
            assert!(drained.is_ok(), "{:?}", String::from_utf8_lossy(&request[..3]));
            tokio::time::resume();
        }
    }
}
