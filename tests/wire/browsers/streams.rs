//! Control messages, positions and encodings of event streams and WebSockets.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use framegate_adaptor_api::util::now_ms;
use harness::messagex::MessageX;
use harness::sse::{Event, Sse};
use harness::wait::WAIT_MAX;
use harness::websocket::Ws;
use harness::{Gateway, Options, http};
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

const ADMIN: &str = "administrator-token-0123456789";
const JWT_SECRET: &str = "a-secret-that-has-at-least-32-bytes";
pub(super) const EVERYTHING: &str = "configure:vhost:/ write:vhost:/ read:vhost:/";

/// A server that accepts JWTs, and has the queue `work`.
pub(super) struct Site {
    pub(super) gateway: Gateway,
    pub(super) address: String,
}

/// Returns an event with additional attributes.
pub(super) fn note(id: &str, extra: &Value) -> Value {
    let mut event = json!({"specversion": "1.0", "id": id, "source": "/test", "type": "note"});
    event.as_object_mut().expect("an object").extend(extra.as_object().cloned().unwrap_or_default());
    event
}

impl Site {
    pub(super) fn start(options: Options) -> Self {
        let gateway = Gateway::start_with(options.config(&format!(
            "\n[auth.jwt]\nissuer = 'test'\naudience = 'framegate'\nleeway_ms = 0\n\
             keys = [{{ algorithm = 'HS256', secret = '{JWT_SECRET}' }}]\n\
             [[auth.tokens]]\nname = 'admin'\ntoken = '{ADMIN}'\ntags = ['administrator']\n\
             permissions = [{{ vhost = '*', configure = '.*', write = '.*', read = '.*' }}]\n"
        )));
        let site = Self { address: gateway.address("http"), gateway };
        site.messagex().declare("work");
        site
    }

    pub(super) fn messagex(&self) -> MessageX {
        let mut client = MessageX::connect(&self.gateway.address("messagex"));
        client.ok("AUTH", json!({"token": ADMIN}));
        client
    }

    /// Returns a client that is logged in as the administrator.
    pub(super) fn http(&self) -> http::Client {
        self.gateway.http().token(ADMIN)
    }

    pub(super) fn metrics(&self) -> String {
        String::from_utf8_lossy(
            &self.http().header("Content-Type", "text/plain").fetch("/metrics").expect_success().body,
        )
        .into_owned()
    }

    pub(super) fn stream(&self, query: &str, token: &str) -> Sse {
        Sse::open(&self.address, &format!("{query}&access_token={token}"), &[])
    }

    pub(super) fn socket(&self, token: &str) -> Ws {
        Ws::try_connect(&self.address, &format!("?access_token={token}"), "").expect("an upgrade")
    }
}

pub(super) fn jwt_until(user: &str, scope: &str, exp: u64) -> String {
    let claims = json!({"iss": "test", "aud": "framegate", "sub": user, "exp": exp, "scope": scope});
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(JWT_SECRET.as_bytes()))
        .expect("a token")
}

pub(super) fn jwt(user: &str, scope: &str) -> String {
    jwt_until(user, scope, now_ms() / 1000 + 3600)
}

/// Reads up to the first control message that has `member`. Returns `None` if the stream ends first.
pub(super) fn control(stream: &mut Sse, member: &str) -> Option<Event> {
    std::iter::from_fn(|| stream.try_next().expect("a complete stream"))
        .find(|event| event.name == "framegate" && event.json().get(member).is_some())
}

/// Asserts that the next close of a stream is announced with `code`, and returns the detail.
pub(super) fn assert_stream_closes(stream: &mut Sse, code: &str) -> String {
    let closing = control(stream, "closing").unwrap_or_else(|| panic!("no notice of {code}")).json();
    assert_eq!((&closing["closing"], &closing["code"]), (&json!(true), &json!(code)), "{closing}");
    assert_eq!(stream.try_next().expect("a complete stream"), None);
    closing["detail"].as_str().expect("a detail").to_owned()
}

/// Asserts that the last message of a WebSocket announces its close with `code`, and returns the detail.
pub(super) fn assert_socket_closes(socket: &mut Ws, code: &str, close_code: u16) -> String {
    let mut last = Value::Null;
    let closed = loop {
        match socket.receive() {
            Ok(message) => last = message,
            Err(closed) => break closed,
        }
    };
    assert_eq!(
        (&last["op"], &last["closing"], &last["code"]),
        (&json!("notice"), &json!(true), &json!(code)),
        "{last}"
    );
    assert_eq!(closed, close_code, "{last}");
    last["detail"].as_str().expect("a detail").to_owned()
}

/// An event stream over HTTP/2 with prior knowledge.
struct Http2Stream(TcpStream);

impl Http2Stream {
    /// Returns once the response has begun.
    fn open(address: &str, path: &str) -> Self {
        let mut stream = Self::request(address, path);
        let (opening, _) = stream.data();
        assert!(opening.starts_with("retry:"), "{opening}");
        stream
    }

    fn request(address: &str, path: &str) -> Self {
        let mut block = Vec::new();
        for (name, value) in
            [(":method", "GET"), (":scheme", "http"), (":authority", address), (":path", path)]
        {
            // A literal field without indexing (RFC 7541 6.2.2), with lengths below 127.
            block.push(0);
            for text in [name, value] {
                block.push(u8::try_from(text.len()).ok().filter(|len| *len < 127).expect("a short field"));
                block.extend(text.as_bytes());
            }
        }
        let preface_and_settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        let header = [0, 0, u8::try_from(block.len()).expect("a short block"), 1, 5, 0, 0, 0, 1];
        let mut stream = Self(TcpStream::connect(address).expect("a connection"));
        stream.0.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
        stream.0.write_all(&[&preface_and_settings[..], &header, &block].concat()).expect("a request");
        stream
    }

    /// Returns the next DATA frame, and whether it ends the stream.
    fn data(&mut self) -> (String, bool) {
        loop {
            let mut header = [0; 9];
            self.0.read_exact(&mut header).expect("a frame");
            let mut payload = vec![0; usize::from(header[1]) << 8 | usize::from(header[2])];
            self.0.read_exact(&mut payload).expect("a payload");
            assert_ne!(header[3], 3, "the stream was reset");
            if header[3] == 0 {
                return (String::from_utf8(payload).expect("text"), header[4] & 1 == 1);
            }
        }
    }

    fn finish(mut self) -> String {
        let mut text = String::new();
        loop {
            let (data, is_last) = self.data();
            text.push_str(&data);
            if is_last {
                return text;
            }
        }
    }
}

#[test]
fn a_stop_waits_for_the_http2_reader_of_a_poll_with_automatic_acks() {
    /// Adds 1 MiB to the windows of the connection and of stream 1.
    const WINDOW_UPDATES: &[u8] = b"\0\0\x04\x08\0\0\0\0\0\0\x10\0\0\0\0\x04\x08\0\0\0\0\x01\0\x10\0\0";
    let mut site = Site::start(Options::default());
    site.messagex().ok("QUEUE_DECLARE", json!({"name": "q"}));
    // The event exceeds the initial window of 64 KiB.
    site.http()
        .header("Content-Type", "text/plain")
        .send_text("POST /v1/queues/q/events", &"x".repeat(100_000))
        .expect_success();
    let path = format!("/v1/queues/q/events?ack=auto&access_token={ADMIN}");
    let mut poll = Http2Stream::request(&site.address, &path);
    assert!(poll.data().0.starts_with('['));

    site.gateway.terminate();
    // A stop closes other stalled connections within two seconds.
    poll.0.set_read_timeout(Some(Duration::from_secs(3))).expect("a timeout");
    let stalled = poll.0.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_eq!(stalled, Err(ErrorKind::WouldBlock), "the connection was closed");

    poll.0.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    poll.0.write_all(WINDOW_UPDATES).expect("window updates");
    assert!(poll.finish().ends_with("}]"));
    assert!(site.gateway.wait().success());
}

/// The size of an event that is streamed, and exceeds the socket buffers of a client that does not read.
const LARGE_DATA_BYTES: usize = 12 << 20;

/// Polls one large event with automatic acks over HTTP/1.1, and returns once the response has begun.
fn begin_large_poll(site: &Site, token: &str) -> TcpStream {
    begin_large_response(site, "GET /v1/queues/q/events?ack=auto", token, "")
}

fn begin_large_response(site: &Site, route: &str, token: &str, body: &str) -> TcpStream {
    site.messagex().ok("QUEUE_DECLARE", json!({"name": "q"}));
    let (listener, target) = match route.split('/').nth(1) {
        Some("api") => ("amqp-http", "queues/q"),
        Some("events") => ("eventmesh-http", "exchanges/amq.topic"),
        _ => ("http", "queues/q"),
    };
    let mut message = json!({"data": "x".repeat(LARGE_DATA_BYTES)});
    if listener == "eventmesh-http" {
        site.http().admin().post("/topics", json!({"name": "p/l"}));
        message["key"] = "p/l".into();
    }
    site.http().admin().ok(&format!("POST /{target}/publish"), &message);
    let mut poll = TcpStream::connect(site.gateway.address(listener)).expect("a connection");
    poll.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    let headers = format!("Authorization: Bearer {token}\r\nContent-Length: {}", body.len());
    let request = format!("{route} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{headers}\r\n\r\n{body}");
    poll.write_all(request.as_bytes()).expect("a request");
    let mut status = [0; 12];
    poll.read_exact(&mut status).expect("a status line");
    assert_eq!(&status, b"HTTP/1.1 200");
    poll
}

fn assert_large_poll_completes(mut poll: TcpStream) {
    let mut rest = Vec::new();
    poll.read_to_end(&mut rest).expect("a response");
    let is_complete = rest.len() > LARGE_DATA_BYTES && rest.ends_with(b"]\r\n0\r\n\r\n");
    assert!(is_complete, "the response ended after {} bytes", rest.len());
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the length of the stall is the input of the test")]
fn a_stop_waits_for_the_http1_reader_of_a_poll_with_automatic_acks() {
    let config = "shutdown.grace_ms = 60000\nlisteners.amqp-http.addr = '127.0.0.1:0'";
    let mut site = Site::start(Options::default().config(config));
    let poll = begin_large_poll(&site, ADMIN);
    let options = r#"{"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}"#;
    let lite = "GET /events/lite/poll?topic=p&lite=l&timeoutMs=0";
    let gets = [
        ("POST /admin/v1/queues/q/get", r#"{"outcome": "ack"}"#),
        ("POST /api/queues/%2F/q/get", options),
        (lite, ""),
    ]
    .map(|(route, body)| begin_large_response(&site, route, ADMIN, body));

    site.gateway.terminate();
    // A stop closes other stalled connections within two seconds. The reader cannot observe that without reading.
    std::thread::sleep(Duration::from_secs(3));

    assert_large_poll_completes(poll);
    for mut get in gets {
        let len = get.read_to_end(&mut Vec::new()).expect("a response");
        assert!(len > LARGE_DATA_BYTES, "the response ended after {len} bytes");
    }
    assert!(site.gateway.wait().success());
}

#[test]
fn a_revocation_does_not_truncate_a_poll_with_automatic_acks() {
    let site = Site::start(Options::default());
    let permissions = json!([{"vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}]);
    let created = site.http().admin().post("/tokens", json!({"name": "app", "permissions": permissions}));
    let poll = begin_large_poll(&site, created["token"].as_str().expect("a token"));

    site.http().admin().delete("/tokens/app");

    assert_large_poll_completes(poll);
}

#[test]
fn pipelined_requests_do_not_truncate_a_poll_with_automatic_acks() {
    let mut site = Site::start(Options::default());
    site.messagex().declare("tasks");
    site.http().admin().post("/queues/tasks/publish", json!({"data": "x".repeat(1 << 20)}));
    let mut poll = TcpStream::connect(&site.address).expect("a connection");
    poll.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    let target = format!("/v1/queues/tasks/events?ack=auto&access_token={ADMIN}");
    poll.write_all(format!("GET {target} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).expect("a request");
    poll.peek(&mut [0]).expect("a response");
    site.gateway.terminate();
    harness::wait_until("the listener to close", || TcpStream::connect(&site.address).err());

    let mut response = Vec::new();
    while (&mut poll).take(16 << 10).read_to_end(&mut response).expect("no reset") > 0 {
        poll.write_all(b"GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n").expect("no reset");
    }

    assert!(response.len() > 1 << 20, "the response ended after {} bytes", response.len());
    drop(poll);
    assert!(site.gateway.wait().success());
}

/// One client of every kind.
struct Clients {
    streams: Vec<Sse>,
    http2: Http2Stream,
    socket: Ws,
}

impl Clients {
    fn open(site: &Site, token: &str, vhost: &str) -> Self {
        let queue = (vhost == "/").then_some("queue=work&ack=auto");
        let sources = ["topic=news", "topic=news&group=g&ack=auto"].into_iter().chain(queue);
        let streams: Vec<_> =
            sources.map(|source| site.stream(&format!("{source}&vhost={vhost}"), token)).collect();
        assert!(streams.iter().all(|stream| stream.status == 200));
        let query = format!("?vhost={vhost}&access_token={token}");
        let http2 = Http2Stream::open(&site.address, &format!("/v1/sse{query}&topic=news"));
        let mut socket = Ws::try_connect(&site.address, &query, "").expect("an upgrade");
        socket.subscribe("s", "news");
        Self { streams, http2, socket }
    }

    fn assert_closed(mut self, code: &str, close_code: u16, detail: &str) {
        for stream in &mut self.streams {
            assert_eq!(assert_stream_closes(stream, code), detail);
        }
        assert_eq!(assert_socket_closes(&mut self.socket, code, close_code), detail);
        let text = self.http2.finish();
        assert!(
            text.contains("event: framegate\n") && text.contains(&format!(r#""code":"{code}""#)),
            "{text}"
        );
    }
}

#[test]
fn every_close_by_the_server_is_announced() {
    let site = Site::start(Options::default());
    let create_token = |name: &str, vhost: &str| {
        let permissions = json!([{"vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}]);
        let created = site.http().admin().post("/tokens", json!({"name": name, "permissions": permissions}));
        created["token"].as_str().expect("a token").to_owned()
    };
    let token = create_token("app", "/");

    let clients = Clients::open(&site, &token, "/");
    let listed = site.http().admin().get("/connections");
    let is_client = |row: &&Value| row["user"] == "app" && row["protocol"].is_string();
    for row in listed["connections"].as_array().expect("a list").iter().filter(is_client) {
        site.http().admin().delete(&format!("/connections/{}?reason=maintenance", row["id"]));
    }
    clients.assert_closed("closed", 1008, "maintenance");

    let clients = Clients::open(&site, &token, "/");
    site.http().admin().delete("/tokens/app");
    clients.assert_closed("revoked", 4401, "the user or token was deleted");

    site.http().admin().put("/vhosts/shop", json!({}));
    let clients = Clients::open(&site, ADMIN, "shop");
    site.http().admin().delete("/vhosts/shop");
    clients.assert_closed("revoked", 4401, "the vhost was deleted");

    let clients = Clients::open(&site, ADMIN, "/");
    site.gateway.terminate();
    clients.assert_closed("draining", 1001, "the server is stopping");
}

#[test]
fn storage_failure_is_not_announced_as_a_shutdown() {
    let dir = tempfile::tempdir().expect("a directory");
    let fault_file = dir.path().join("failing");
    let faults = format!("fail-sync-when={}", fault_file.display());
    let site = Site::start(Options::default().env("FRAMEGATE_FAULTS", &faults));
    let mut streams = ["topic=news", "queue=work&ack=auto"].map(|source| site.stream(source, ADMIN));
    let mut socket = site.socket(ADMIN);
    socket.subscribe("s", "news");
    std::fs::write(&fault_file, "").expect("the fault is enabled");
    drop(http::try_request(
        &site.address,
        "POST",
        &format!("/v1/topics/t/events?access_token={ADMIN}"),
        &[],
        b"x",
    ));
    for stream in &mut streams {
        assert_stream_closes(stream, "storage_failed");
    }
    assert_socket_closes(&mut socket, "storage_failed", 1001);
}

#[test]
fn skipped_events_advance_the_position_with_heartbeats_and_before_a_close() {
    let filter = "filter=%7B%22exact%22:%7B%22type%22:%22wanted%22%7D%7D";
    let subscribe =
        json!({"op": "subscribe", "sub": "s", "topic": "news", "filters": [{"exact": {"type": "wanted"}}]});
    let config = "[protocols.cloudevents]\nheartbeat_s = 1\nping_interval_ms = 1000";
    let site = Site::start(Options::default().config(config));
    let mut stream = site.stream(&format!("topic=news&{filter}"), ADMIN);
    let skipped = site.http().publish("news", &note("1", &Value::Null)).cursor();
    let position = control(&mut stream, "position").expect("a position");
    assert_eq!((position.json(), &position.id), (json!({"position": true}), &skipped));
    let mut socket = site.socket(ADMIN);
    let mut replay = subscribe;
    replay["from"] = "earliest".into();
    assert_eq!(socket.call(replay)["op"], "ok");
    assert_eq!(socket.message(), json!({"op": "notice", "sub": "s", "code": "position", "cursor": skipped}));

    // The skipped event is removed, which is a loss only to a client that has not been sent the position.
    let policy = json!({"pattern": "^news$", "definition": {"max-length": 1}});
    site.http().admin().ok("PUT /policies/short", &policy);
    site.http().publish("news", &note("2", &json!({"type": "wanted"})));
    let resume = |cursor: &str| site.stream(&format!("topic=news&{filter}&lastEventId={cursor}"), ADMIN);
    harness::wait_until("the removal", || {
        let history = site
            .http()
            .header("Content-Type", "text/plain")
            .fetch("/v1/topics/news/history")
            .expect_success()
            .json();
        (history[0]["id"] == "2").then_some(())
    });
    assert_eq!(resume(&skipped).try_next().unwrap().unwrap().json()["id"], "2");

    let site = Site::start(Options::default().config("[protocols.cloudevents]\nheartbeat_s = 0"));
    let skipped = site.http().publish("news", &note("1", &Value::Null)).cursor();
    // The stream has certainly skipped the event once it is live.
    let mut stream = site.stream(&format!("topic=news&{filter}&live=true&from=earliest"), ADMIN);
    assert!(control(&mut stream, "live").is_some());
    site.gateway.terminate();
    assert_eq!(control(&mut stream, "position").expect("a position").id, skipped);
    assert_stream_closes(&mut stream, "draining");
}

#[test]
fn published_events_cannot_pose_as_control_messages() {
    let site = Site::start(Options::default());
    let forged = "x\n\nevent: framegate\ndata: {\"lost\":true}\r\rid: 1";
    let kinds = ["framegate", "error", "open", "framegate ", "a\u{2028}event: framegate"];
    for kind in kinds {
        site.http().publish(
            "news",
            &note(
                kind,
                &json!({"type": kind, "lost": true, "datacontenttype": "text/plain", "data": forged}),
            ),
        );
    }
    let open = |query: &str| {
        let mut stream = site.stream(&format!("topic=news&from=earliest&event=type{query}"), ADMIN);
        assert!(control(&mut stream, "subscribed").is_some());
        kinds.map(|_| stream.try_next().unwrap().unwrap())
    };
    for (event, kind) in open("").iter().zip(kinds) {
        assert_eq!((event.name.as_str(), &event.json()["type"]), ("message", &json!(kind)));
        assert!(!event.data.contains('\u{2028}'), "{event:?}");
    }
    let bare = open("&encoding=data");
    let names = [
        "type:framegate",
        "type:error",
        "type:open",
        "type:framegate%20",
        "type:a%E2%80%A8event:%20framegate",
    ];
    assert_eq!(bare.each_ref().map(|event| event.name.as_str()), names);
    assert!(bare.iter().all(|event| event.data == forged.replace('\r', "\n")), "{bare:?}");
}

#[test]
fn data_encoding_sends_bodies_bare() {
    let site = Site::start(Options::default().config("[protocols.cloudevents]\nevent_bytes_max = '8MiB'"));
    let large = "<li>é</li>\n".repeat(200_000);
    let bodies: [(&str, &[u8], &str); 6] = [
        ("text/html", b" <p>\"a\"\r\nb</p>\n", " <p>\"a\"\nb</p>\n"),
        ("application/json", br#"{"a": "b"}"#, r#"{"a": "b"}"#),
        ("application/octet-stream", b"\0\xff", "AP8="),
        ("text/plain", b"\xff", "/w=="),
        ("text/plain", b"", ""),
        ("text/html", large.as_bytes(), &large),
    ];
    for (kind, name) in [("topic", "page"), ("queue", "work")] {
        let source = format!("{kind}={name}");
        let path = format!("/v1/{kind}s/{name}/events");
        let mut stream = site.stream(&format!("{source}&encoding=data&ack=auto"), ADMIN);
        for (media_type, body, expected) in bodies {
            site.http()
                .header("Content-Type", media_type)
                .send_bytes(&format!("POST {path}"), body)
                .expect_success();
            let event = stream.next_event();
            assert!(event.name == "message" && event.data == expected, "{source}: {:.80?}", event.data);
        }
    }
    let mut streams = [(); 3].map(|()| site.stream("topic=named&encoding=data&event=type", ADMIN));
    let encoded = || {
        let metrics =
            site.http().header("Content-Type", "text/plain").fetch("/metrics").expect_success().text();
        let line = metrics.lines().find(|line| line.starts_with("framegate_cloudevents_sse_encoded"));
        line.and_then(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).expect("the counter")
    };
    let before = encoded();
    site.http().publish(
        "named",
        &note("1", &json!({"type": "row", "datacontenttype": "text/html", "data": "<tr>"})),
    );
    for event in streams.each_mut().map(Sse::next_event) {
        assert_eq!((event.name.as_str(), event.data.as_str()), ("row", "<tr>"));
    }
    assert_eq!(encoded(), before + 1, "the subscribers share one encoding");
    for query in
        ["topic=t&encoding=raw", "queue=work&encoding=data&ack=explicit", "queue=work&ack=auto&live=true"]
    {
        assert_eq!(site.stream(query, ADMIN).status, 400, "{query}");
    }
}

#[test]
fn a_websocket_holds_a_thousand_subscriptions() {
    let site = Site::start(Options::default());
    let mut socket = site.socket(ADMIN);
    let subscribe =
        |n: u32| json!({"op": "subscribe", "id": n, "sub": format!("s\"{n}"), "topic": format!("t.{n}")});
    socket.send_text(&(0..1000).map(subscribe).collect::<Value>().to_string());
    for n in 0..1000 {
        let response = socket.message();
        assert_eq!((&response["op"], &response["id"]), (&json!("ok"), &json!(n)), "{response}");
    }
    assert_eq!(socket.call(subscribe(1000))["code"], "limit");
    assert_eq!(socket.call(json!({"op": "unsubscribe", "sub": "s\"500"}))["op"], "ok");
    assert_eq!(socket.call(subscribe(1000))["op"], "ok");
    for n in [1000, 0, 501, 999] {
        site.http().publish(&format!("t.{n}"), &note("1", &Value::Null));
        assert_eq!(socket.message()["sub"], format!("s\"{n}"));
    }
}
