//! Publishes bypass the router, unless they ask for an upgrade. Both paths must refuse the same requests.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use harness::wait::WAIT_MAX;
use harness::{Gateway, Options};
use serde_json::{Value, json};

use super::TOKEN;

/// The extra header of a request that takes the direct path, and of one that takes the router.
const PATHS: [&str; 2] = ["", "Upgrade: h2c\r\n"];
const PUBLISH: &str = "/v1/topics/t/events";
const ADMIN: &str = "Authorization: Bearer secret\r\n";
const EMPTY: &str = "Content-Length: 0\r\n\r\n";
/// Ends a head whose body never arrives. The interim response shows that the route has begun to read.
const STALLED: &str = "Expect: 100-continue\r\nContent-Length: 1\r\n\r\n";

const READER: &str = r#"
[[auth.tokens]]
name = "reader"
token = "reads"
permissions = [{ vhost = "*", configure = "", write = "", read = ".*" }]
"#;

#[derive(Debug, PartialEq)]
struct Answer {
    status: u16,
    /// Sorted, and without the date.
    headers: Vec<String>,
    body: Value,
}

impl Answer {
    fn code(&self) -> (u16, &str) {
        (self.status, self.body["code"].as_str().unwrap_or_default())
    }
}

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(gateway: &Gateway) -> Self {
        let socket = TcpStream::connect(gateway.address("http")).expect("connect");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("set socket option");
        Self(BufReader::new(socket))
    }

    /// `rest` has the further headers and the body.
    fn post(&mut self, target: &str, rest: &str) -> Answer {
        let request = format!("POST {target} HTTP/1.1\r\nHost: localhost\r\n{rest}");
        self.0.get_mut().write_all(request.as_bytes()).expect("write");
        self.answer()
    }

    fn answer(&mut self) -> Answer {
        let lines = (&mut self.0).lines().map(|line| line.expect("a line"));
        let mut headers: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let status =
            headers.remove(0).split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
        let length = headers.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        self.0.read_exact(&mut body).expect("a body");
        // Whether hyper announces a close depends on how much of an unread body has arrived.
        headers.retain(|line| !line.starts_with("date:") && !line.starts_with("connection:"));
        headers.sort();
        Answer { status, headers, body: serde_json::from_slice(&body).unwrap_or_default() }
    }
}

fn start(config: &str) -> Gateway {
    Gateway::start_with(Options::default().config(config))
}

fn assert_both_refuse(gateway: &Gateway, target: &str, rest: &str, status: u16) {
    let [direct, routed] = PATHS.map(|path| Connection::open(gateway).post(target, &format!("{path}{rest}")));
    assert_eq!(direct, routed, "{target} {rest:.200}");
    assert_eq!(direct.status, status, "{target} {rest:.200}: {direct:?}");
}

#[test]
fn direct_and_routed_publishes_get_the_same_refusals() {
    let settings = "http.body_bytes_max = 1024\nhttp.trusted_proxies = ['127.0.0.1']\nhttp.login_cookie = 'c'\n\
                    protocols.cloudevents.cors_origins = ['https://app.example']\n";
    let chunked = format!("Transfer-Encoding: chunked\r\n\r\n401\r\n{}\r\n0\r\n\r\n", "x".repeat(0x401));
    let one_byte = "Content-Length: 1\r\n\r\nx";
    for shards in [1, 2] {
        let gateway = start(&format!("shards = {shards}\n{settings}{TOKEN}{READER}"));
        for (target, rest, status) in [
            (PUBLISH, EMPTY.to_owned(), 401),
            (PUBLISH, format!("Authorization: Bearer wr0ng\r\n{EMPTY}"), 401),
            (PUBLISH, format!("X-Requested-With: page\r\n{EMPTY}"), 401),
            (PUBLISH, format!("Cookie: c=secret\r\n{EMPTY}"), 401),
            (PUBLISH, format!("Origin: https://app.example\r\nCookie: c=reads\r\n{EMPTY}"), 403),
            (PUBLISH, format!("Authorization: Bearer reads\r\n{EMPTY}"), 403),
            (PUBLISH, format!("{ADMIN}Origin: https://other.example\r\n{EMPTY}"), 403),
            (PUBLISH, format!("{ADMIN}X-Forwarded-Proto: gopher\r\n{EMPTY}"), 400),
            (PUBLISH, format!("{ADMIN}Origin: https://app.example\r\nContent-Length: 1025\r\n\r\n"), 413),
            (PUBLISH, format!("{ADMIN}{chunked}"), 400),
            (PUBLISH, format!("{ADMIN}Content-Encoding: br\r\n{one_byte}"), 415),
            (PUBLISH, format!("{ADMIN}Content-Encoding: gzip\r\n{one_byte}"), 400),
            ("/v1/topics/%FF/events", format!("{ADMIN}{EMPTY}"), 400),
            ("/v1/queues/missing/events/", format!("{ADMIN}{EMPTY}"), 404),
            ("/v1/exchanges/amq.direct/events?key=k", format!("{ADMIN}{EMPTY}"), 422),
        ] {
            assert_both_refuse(&gateway, target, &rest, status);
        }
        let counted = PATHS.map(|path| {
            let before = gateway.metric("framegate_listener_logins_refused_total");
            Connection::open(&gateway)
                .post(PUBLISH, &format!("{path}Authorization: Bearer wr0ng\r\n{EMPTY}"));
            assert_eq!(
                Connection::open(&gateway).post(PUBLISH, &format!("{path}{ADMIN}{one_byte}")).status,
                202
            );
            gateway.metric("framegate_listener_logins_refused_total") - before
        });
        assert_eq!(counted, [1.0, 1.0]);
    }
}

#[test]
fn direct_and_routed_publishes_share_the_browser_check_and_the_request_limit() {
    let gateway = start("http.requests_max = 1\nhttp.request_timeout_ms = '1h'");
    assert_both_refuse(&gateway, PUBLISH, &format!("Origin: https://other.example\r\n{EMPTY}"), 403);
    assert_both_refuse(&gateway, PUBLISH, &format!("Sec-Fetch-Site: cross-site\r\n{EMPTY}"), 403);
    for path in PATHS {
        let mut holder = Connection::open(&gateway);
        assert_eq!(holder.post(PUBLISH, &format!("{path}{STALLED}")).status, 100);
        assert_both_refuse(&gateway, PUBLISH, EMPTY, 503);
        holder.0.get_mut().write_all(b"x").expect("write");
        assert_eq!(holder.answer().status, 202);
    }
}

#[test]
fn a_publish_times_out_also_after_earlier_requests_of_its_connection() {
    let gateway = start(&format!("http.request_timeout_ms = 100\n{TOKEN}"));
    for path in PATHS {
        let mut connection = Connection::open(&gateway);
        assert_eq!(connection.post(PUBLISH, &format!("{path}{EMPTY}")).status, 401);
        let stalled = connection.post(PUBLISH, &format!("{path}{ADMIN}Content-Length: 1\r\n\r\n"));
        assert_eq!(stalled.code(), (504, "timeout"));
    }
}

#[test]
fn a_publish_ends_when_its_token_is_deleted() {
    let gateway = start(&format!("http.request_timeout_ms = '1h'\n{TOKEN}"));
    let admin = [("Authorization", "Bearer secret")];
    let rights = json!([{"vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}]);
    for path in PATHS {
        let token = json!({"name": "t", "permissions": rights}).to_string();
        let created = gateway.admin().headers(&admin).send_text("POST /tokens", &token).json();
        let login = format!("Authorization: Bearer {}\r\n", created["token"].as_str().expect("a token"));
        let mut connection = Connection::open(&gateway);
        assert_eq!(connection.post(PUBLISH, &format!("{path}{login}{EMPTY}")).status, 202);
        assert_eq!(connection.post(PUBLISH, &format!("{path}{login}{STALLED}")).status, 100);
        assert!(gateway.admin().headers(&admin).send("DELETE /tokens/t", &Value::Null).status < 300);
        assert_eq!(connection.answer().code(), (401, "unauthorized"));
    }
}
