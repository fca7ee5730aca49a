//! Waves of reconnects, and the temporary refusals that an `EventSource` must survive.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::wait::WAIT_MAX;
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

use super::streams::{EVERYTHING, Site, jwt, note};

const PAGE: &str = "http://localhost:3000";
/// What a browser adds to `Accept` for an `EventSource`.
const EVENT_SOURCE: [(&str, &str); 3] =
    [("cache-control", "no-cache"), ("sec-fetch-mode", "cors"), ("origin", PAGE)];

/// Event streams on one HTTP/2 connection with prior knowledge.
struct Http2Streams {
    socket: TcpStream,
    /// What each stream has received.
    bodies: Vec<String>,
    ended: BTreeSet<usize>,
}

impl Http2Streams {
    /// Sends all requests in one write. Each has a query, and further headers.
    fn request(address: &str, requests: &[(String, Vec<(&str, &str)>)]) -> Self {
        let mut out = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        put_frame(&mut out, [4, 0], 0, b"");
        put_frame(&mut out, [8, 0], 0, &(1_u32 << 30).to_be_bytes());
        for ((query, headers), stream) in requests.iter().zip((1..).step_by(2)) {
            let path = format!("/v1/sse?{query}");
            let start = [(":method", "GET"), (":scheme", "http"), (":authority", address), (":path", &path)];
            let mut block = Vec::new();
            for (name, value) in start.iter().chain(&[("accept", "text/event-stream")]).chain(headers) {
                // A literal field without indexing (RFC 7541 6.2.2).
                block.push(0);
                put_string(&mut block, name);
                put_string(&mut block, value);
            }
            put_frame(&mut out, [1, 5], stream, &block);
        }
        let mut socket = TcpStream::connect(address).expect("a connection");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
        socket.write_all(&out).expect("the requests");
        Self { socket, bodies: vec![String::new(); requests.len()], ended: BTreeSet::new() }
    }

    /// Reads until each stream has ended or contains `text`.
    fn read_until(&mut self, text: &str) -> &[String] {
        while self.bodies.iter().enumerate().any(|(n, body)| !self.ended.contains(&n) && !body.contains(text))
        {
            self.read_frame();
        }
        &self.bodies
    }

    fn read_frame(&mut self) {
        let mut header = [0; 9];
        self.socket.read_exact(&mut header).expect("a frame");
        let mut payload = vec![0; usize::from(header[1]) << 8 | usize::from(header[2])];
        self.socket.read_exact(&mut payload).expect("a payload");
        let index = (usize::from(header[7]) << 8 | usize::from(header[8])) / 2;
        match header[3] {
            0 => {
                self.bodies[index].push_str(std::str::from_utf8(&payload).expect("text"));
                self.ended.extend((header[4] & 1 == 1).then_some(index));
            }
            3 => panic!("stream {index} was reset"),
            6 => {
                let mut pong = Vec::new();
                put_frame(&mut pong, [6, 1], 0, &payload);
                self.socket.write_all(&pong).expect("the answer to a ping");
            }
            _ => {}
        }
    }
}

fn put_frame(out: &mut Vec<u8>, type_and_flags: [u8; 2], stream: u32, payload: &[u8]) {
    out.extend(&u32::try_from(payload.len()).expect("a short frame").to_be_bytes()[1..]);
    out.extend(type_and_flags);
    out.extend(stream.to_be_bytes());
    out.extend(payload);
}

/// Appends a string literal (RFC 7541 5.2) of less than 16 KiB.
fn put_string(out: &mut Vec<u8>, text: &str) {
    let length = match text.len().checked_sub(127) {
        None => vec![text.len()],
        Some(rest) => vec![127, rest % 128 + 128, rest / 128],
    };
    out.extend(length.into_iter().map(|byte| u8::try_from(byte).expect("a short string")));
    out.extend(text.as_bytes());
}

#[test]
fn five_thousand_clients_reconnect_at_once_and_resume() {
    const CLIENTS: usize = 5000;
    /// Clients share connections, as they do behind a proxy, so that the test needs few file descriptors.
    const CLIENTS_PER_CONNECTION: usize = 100;
    let config = "http.streams_max = 20000\nhttp.request_timeout_ms = '5m'\n";
    let site = Site::start(Options::default().config(config));
    let query = |n| {
        let token = jwt(&format!("user{n}"), &format!("subscribe:topic:users.{n}"));
        format!("topic=users.{n}&access_token={token}")
    };
    let queries: Vec<_> = (0..CLIENTS).map(query).collect();
    let wave = |cursors: &[&str], text: &str| -> Vec<String> {
        let clients = queries.iter().zip(cursors);
        let requests: Vec<_> =
            clients.map(|(query, id)| (query.clone(), vec![("last-event-id", *id)])).collect();
        // Each connection has a reader, so that the server's pings are answered however long the wave takes.
        std::thread::scope(|scope| {
            let read = |requests| {
                let mut streams = Http2Streams::request(&site.address, requests);
                // The last connection in line hears nothing until the others have been served.
                streams.socket.set_read_timeout(Some(10 * WAIT_MAX)).expect("a timeout");
                scope.spawn(move || (streams.read_until(text).to_vec(), streams))
            };
            let readers: Vec<_> = requests.chunks(CLIENTS_PER_CONNECTION).map(read).collect();
            let open: Vec<_> = readers.into_iter().map(|reader| reader.join().expect("no panic")).collect();
            open.into_iter().flat_map(|(bodies, _)| bodies).collect()
        })
    };

    let openings = wave(&vec![""; CLIENTS], "\"subscribed\"");
    let cursors: Vec<_> = openings
        .iter()
        .map(|body| {
            body.lines().find_map(|line| line.strip_prefix("id: ")).unwrap_or_else(|| panic!("{body}"))
        })
        .collect();
    for first in (0..CLIENTS).step_by(100) {
        let event = |n| note(&format!("missed-{n}"), &json!({"subject": format!("users.{n}")}));
        site.http().post_event("/v1/events", &(first..first + 100).map(event).collect()).expect_status(202);
    }
    for (n, body) in wave(&cursors, "}\n\n").iter().enumerate() {
        assert!(body.contains(&format!("\"id\":\"missed-{n}\"")), "{body}");
    }
}

/// Opens a stream as an `EventSource` whose last id is `id`.
fn event_source(address: &str, query: &str, id: &str) -> Sse {
    Sse::open(address, query, &[&EVENT_SOURCE[..], &[("last-event-id", id)]].concat())
}

/// Asserts that an `EventSource` is told to return, while another client gets `status`.
fn assert_refused_for_now(address: &str, query: &str, status: u16, code: &str) {
    let refusal = http::Client::new(address).header("Accept", "text/event-stream");
    let refusal = refusal.fetch(&format!("/v1/sse?{query}"));
    assert_eq!((refusal.status, &refusal.json()["code"]), (status, &json!(code)));

    let mut delays = BTreeSet::new();
    for option in ["", "", "", "&errors=inband"] {
        let mut stream = event_source(address, &format!("{query}{option}"), "a.0:1");
        assert_eq!(stream.status, 200, "{code}");
        assert_eq!(stream.header("content-type"), Some("text/event-stream"), "{code}");
        assert!(matches!(stream.header("access-control-allow-origin"), Some("*" | PAGE)), "{code}");
        let event = stream.try_next().expect("a complete stream").expect("the reason");
        assert_eq!((event.name.as_str(), event.id.as_str()), ("framegate", "a.0:1"));
        let notice = event.json();
        assert_eq!(
            [&notice["closing"], &notice["code"], &notice["status"]],
            [&json!(true), &json!(code), &json!(status)]
        );
        assert_eq!(stream.try_next().expect("a complete stream"), None);
        assert!(
            stream.retry.is_some_and(|delay_ms| (1000..10_000).contains(&delay_ms)),
            "{:?}",
            stream.retry
        );
        delays.insert(stream.retry);
    }
    assert!(delays.len() > 1, "no jitter: {delays:?}");
}

#[test]
fn a_full_limit_tells_an_event_source_to_return() {
    for (config, streams, status, code) in [
        ("http.streams_max = 1", 1, 503, "too_many_streams"),
        ("limits.connections_max = 12", 6, 503, "too_many_streams"),
        ("[auth.jwt.browser_limits]\nconnections_max = 1", 1, 429, "limit"),
    ] {
        let site = Site::start(Options::default().config(config));
        let token = jwt("ann", "subscribe:topic:news.*");
        let open: Vec<_> = (0..streams).map(|_| site.stream("topic=news.a", &token)).collect();
        assert!(open.iter().all(|stream| stream.status == 200), "{config}");

        assert_refused_for_now(&site.address, &format!("topic=news.b&access_token={token}"), status, code);
        let metrics = site.metrics();
        let name =
            if status == 503 { "framegate_listener_shed_total{" } else { "framegate_limit_refusals_total{" };
        let mut refusals = metrics.lines().filter(|line| line.starts_with(name));
        assert!(refusals.any(|line| line.ends_with(" 5")), "{config}\n{metrics}");
        assert_eq!(event_source(&site.address, "topic=news.b&access_token=wrong", "").status, 401);
    }
}

#[test]
fn a_login_that_cannot_be_checked_tells_an_event_source_to_return() {
    let failing = Receiver::with(|_| Reaction::status(500));
    let hanging = Receiver::with(|_| Reaction::Hang);
    let parts = [r#"{"alg":"RS256","kid":"k"}"#, "{}", "signature"];
    let token = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let key_set = format!("[auth.jwt]\nissuer = 'i'\naudience = 'a'\njwks_url = '{}'", failing.url());
    let timeout =
        format!("http.request_timeout_ms = 100\n[auth.http]\nurl = '{}'\ntimeout_ms = '20s'", hanging.url());
    for (config, status, code) in [
        (format!("[auth.http]\nurl = '{}'", failing.url()), 503, "auth_unavailable"),
        (key_set, 503, "auth_unavailable"),
        (timeout, 504, "timeout"),
    ] {
        let gateway = Gateway::start_with(Options::default().config(&config));
        assert_refused_for_now(
            &gateway.address("http"),
            &format!("topic=t&access_token={token}"),
            status,
            code,
        );
    }
}

#[test]
fn a_stream_that_waits_too_long_for_its_turn_is_told_to_return() {
    let hanging = Receiver::with(|_| Reaction::Hang);
    let config = format!(
        "http.requests_max = 1\nhttp.request_timeout_ms = 500\n[auth.http]\nurl = '{}'\ntimeout_ms = '20s'",
        hanging.url()
    );
    let gateway = Gateway::start_with(Options::default().config(&config));
    let requests = vec![("topic=t&access_token=slow".to_owned(), EVENT_SOURCE.to_vec()); 20];
    let mut streams = Http2Streams::request(&gateway.address("http"), &requests);
    let bodies = streams.read_until("\n\n");
    assert!(bodies.iter().all(|body| body.starts_with("retry: ")), "{bodies:?}");
    assert!(bodies.iter().any(|body| body.contains(r#""code":"overloaded""#)), "{bodies:?}");
}

#[test]
fn a_wave_of_streams_waits_for_the_login_service() {
    const CLIENTS_PER_CONNECTION: usize = 150;
    let (release, released) = std::sync::mpsc::channel::<()>();
    let service = Receiver::with(move |_| {
        let _ = released.recv();
        Reaction::Respond(200, String::new(), json!({"sub": "ann", "scope": EVERYTHING}).to_string().into())
    });
    let config =
        format!("http.streams_max = 1000\n[auth.http]\nurl = '{}'\ntimeout_ms = '20s'", service.url());
    let gateway = Gateway::start_with(Options::default().config(&config));
    // The last request of each connection lacks a login, so its answer shows that the others have arrived.
    let mut requests = vec![("topic=t&access_token=ann".to_owned(), Vec::new()); CLIENTS_PER_CONNECTION];
    requests.push(("topic=t".to_owned(), Vec::new()));
    let mut connections = [(); 2].map(|()| Http2Streams::request(&gateway.address("http"), &requests));
    for streams in &mut connections {
        while streams.ended.is_empty() {
            streams.read_frame();
        }
    }
    drop(release);
    for streams in &mut connections {
        let bodies = &streams.read_until("\n\n")[..CLIENTS_PER_CONNECTION];
        assert!(bodies.iter().all(|body| body.contains("subscribed")), "{bodies:?}");
    }
}

#[test]
fn an_event_source_that_is_refused_before_its_first_event_misses_none() {
    let site = Site::start(Options::default().config("http.streams_max = 1"));
    let token = jwt("ann", EVERYTHING);
    let publish = |id: &str| site.http().publish("news", &note(id, &Value::Null)).expect_status(202);
    publish("older");
    publish("old");
    let occupant = site.stream("topic=other", &token);
    let expected = BTreeMap::from([
        ("", &["1", "2"][..]),
        ("&control=false", &["1", "2"]),
        ("&rewind=1", &["1", "2"]),
        ("&rewind=3", &["old", "1", "2"]),
        ("&from=earliest", &["older", "old", "1", "2"]),
    ]);
    // The id is a time in milliseconds, which must be later than that of the last event.
    let published = std::time::Instant::now();
    harness::wait::wait_until("a later time", || (published.elapsed().as_millis() >= 20).then_some(()));
    let refuse = |option: &&str| {
        let query = format!("topic=news&access_token={token}{option}");
        let client = http::Client::new(&site.address).header("Accept", "text/event-stream");
        let body = client.headers(&EVENT_SOURCE).fetch(&format!("/v1/sse?{query}")).text();
        assert!(body.contains("too_many_streams"), "{body}");
        assert_eq!(body.contains("data:"), *option != "&control=false", "{body}");
        (query, body.lines().find_map(|line| line.strip_prefix("id: ")).unwrap_or_default().to_owned())
    };
    let refused: Vec<_> = expected.keys().map(refuse).collect();
    publish("1");
    publish("2");
    drop(occupant);

    for ((query, id), expected) in refused.iter().zip(expected.into_values()) {
        let mut stream = wait_until("room for the stream", || {
            Some(event_source(&site.address, query, id))
                .filter(|stream| stream.header("framegate-stream").is_some())
        });
        let received: Vec<_> = expected.iter().map(|_| stream.next_event().json()["id"].clone()).collect();
        assert_eq!(received, expected, "{query}");
    }
}

#[test]
fn an_event_source_without_control_messages_gets_a_cursor_before_its_first_event() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut first =
        Http2Streams::request(&address, &[("topic=t&control=false".to_owned(), EVENT_SOURCE.to_vec())]);
    let opening = first.read_until("\n\n")[0].clone();
    assert!(!opening.contains("data:"), "{opening}");
    drop(first);

    gateway.http().publish("t", &note("missed", &Value::Null)).expect_status(202);
    let cursor = opening.lines().find_map(|line| line.strip_prefix("id: ")).expect("a cursor");
    assert_eq!(event_source(&address, "topic=t&control=false", cursor).next_event().json()["id"], "missed");
}
