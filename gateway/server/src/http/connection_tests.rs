//! Tests of HTTP/1.1 and HTTP/2 connections on real sockets.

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
    let limiter = ConnectionLimiter::with_max(8);
    let server = Server::new("toy", router, Role::Direct, &section, stopping.clone());
    let stats = Arc::new(ListenerStats::new("toy"));
    let acceptor = Acceptor {
        limiter: limiter.clone(),
        stats,
        proxy: None,
        tls: None,
        tracks_arrivals: false,
        stopping,
        abort,
    };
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
        assert!(response.starts_with("HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n"), "{response}");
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
    let no_length = b"".as_slice();
    let length_10 = b"\x0f\x0d\x0210".as_slice();
    let reset_without_error = http2_frame(3, 0, &[0; 4]);
    let last_data = http2_frame(0, 1, b"56789");
    let data_and_trailers = [http2_frame(0, 0, b"56789"), http2_frame(1, 5, b"\0\x01x\x01y")].concat();
    for fields in [no_length, length_10] {
        assert!(!upload_completes(fields, &reset_without_error).await, "{fields:?}");
        assert!(upload_completes(fields, &last_data).await, "{fields:?}");
        assert!(upload_completes(fields, &data_and_trailers).await, "{fields:?}");
    }
}

/// Opens the windows of the stream and the connection to 16 MiB, so that only the socket holds output back.
const WINDOWS: &[u8] = b"\0\0\x06\x04\0\0\0\0\0\0\x04\x01\0\0\0\0\0\x04\x08\0\0\0\0\0\x01\0\0\0";
const DATA: u8 = 0;
const PING: u8 = 6;

#[tokio::test]
async fn paused_http2_uploads_do_not_block_another_on_their_connection() {
    let pause = async |body: Body| {
        std::future::pending::<()>().await;
        drop(body);
    };
    let read = async |body: axum::body::Bytes| body.len().to_string();
    let router = Router::new().route("/paused", post(pause)).route("/read", post(read));
    let server = start(router, HttpSection::default()).await;
    let socket = TcpStream::connect(server.addr).await.expect("connect failed");
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(socket));
    let (mut client, connection) = handshake.await.expect("a handshake");
    tokio::spawn(connection);
    let data = axum::body::Bytes::from(vec![7; 300_000]);
    let mut upload = |path: &str| {
        let request = axum::http::Request::post(format!("http://a/{path}")).body(Body::from(data.clone()));
        client.send_request(request.expect("a request"))
    };
    let _paused: Vec<_> = (1..HTTP2_STREAMS_MAX).map(|_| upload("paused")).collect();
    let response =
        tokio::time::timeout(Duration::from_secs(60), upload("read")).await.expect("a stalled upload");
    assert_eq!(response.expect("a response").collect().await.expect("a body").to_bytes(), "300000");
}

/// Requests `LARGE` bytes of events with automatic acks over HTTP/2.
async fn start_http2_consumer() -> (TestServer, TcpStream) {
    let events = || async {
        let mut response = Response::new(Body::from("x".repeat(LARGE)));
        response.extensions_mut().insert(AcksOnWrite);
        response
    };
    let server = start(Router::new().route("/large", get(events)), HttpSection::default()).await;
    let mut client = TcpStream::connect(server.addr).await.expect("connect failed");
    client.write_all(&[LARGE_OVER_HTTP2, WINDOWS].concat()).await.expect("write failed");
    (server, client)
}

/// Reads one frame, and answers it if it is a ping. Returns its type and the length of its payload.
async fn read_http2_frame(client: &mut TcpStream) -> (u8, usize) {
    const PING_ACK_HEADER: &[u8] = b"\0\0\x08\x06\x01\0\0\0\0";
    let mut header = [0_u8; 9];
    client.read_exact(&mut header).await.expect("a frame header");
    let mut payload = vec![0_u8; usize::from(u16::from_be_bytes([header[1], header[2]]))];
    client.read_exact(&mut payload).await.expect("a frame payload");
    if header[3] == PING {
        client.write_all(&[PING_ACK_HEADER, payload.as_slice()].concat()).await.expect("write failed");
    }
    (header[3], payload.len())
}

/// Advances the clock by `duration`, and lets it run again so that it does not jump during socket I/O.
async fn skip(duration: Duration) {
    tokio::time::pause();
    tokio::time::sleep(duration).await;
    tokio::time::resume();
}

#[tokio::test]
async fn window_updates_do_not_truncate_an_http2_consumer_at_shutdown() {
    const WINDOW_UPDATE: &[u8] = b"\0\0\x04\x08\0\0\0\0\0\0\0\x40\0";
    let (server, mut client) = start_http2_consumer().await;
    let consume = async {
        let mut received = 0;
        while received < LARGE {
            if let (DATA, length) = read_http2_frame(&mut client).await {
                received += length;
                server.stop.send_replace(true);
                client.write_all(WINDOW_UPDATE).await.expect("write failed");
            }
            tokio::task::yield_now().await;
        }
        client.shutdown().await.expect("half-closed");
        server.limiter.all_closed().await;
    };
    tokio::time::timeout(Duration::from_secs(60), consume).await.expect("the connection closed in time");
}

#[tokio::test]
async fn a_slow_http2_reader_has_time_to_reach_the_ping() {
    const BYTES_PER_SECOND: u32 = 12 * 1024;
    let (_server, mut client) = start_http2_consumer().await;
    let mut received = 0;
    while received < LARGE {
        if let (DATA, length) = read_http2_frame(&mut client).await {
            received += length;
            skip(Duration::from_secs(length as u64) / BYTES_PER_SECOND).await;
        }
    }
    // Only an open connection is pinged again.
    skip(PING_INTERVAL).await;
    assert_eq!(read_http2_frame(&mut client).await.0, PING);
}

#[tokio::test]
async fn an_http2_peer_that_answers_no_ping_is_closed() {
    // Without a window update, only 64 KiB of the response are written.
    for (windows, seconds_max) in [(&b""[..], 120), (WINDOWS, 240)] {
        let server = start_streaming().await;
        let mut client = TcpStream::connect(server.addr).await.expect("connect failed");
        client.write_all(&[LARGE_OVER_HTTP2, windows].concat()).await.expect("write failed");
        while read_http2_frame(&mut client).await.0 != DATA {}
        tokio::time::pause();
        let closed =
            tokio::time::timeout(Duration::from_secs(seconds_max), server.limiter.all_closed()).await;
        assert!(closed.is_ok(), "still open after {seconds_max} s");
        tokio::time::resume();
    }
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
