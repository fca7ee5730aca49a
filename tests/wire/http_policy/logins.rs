//! Requests that fail to log in.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use harness::wait::WAIT_MAX;
use harness::wait_until;
use harness::websocket::Ws;

use super::{TOKEN, start};

const LOGINS_REFUSED_METRIC: &str = "framegate_listener_logins_refused_total";

#[test]
fn each_failed_login_is_logged_and_counted_once() {
    let gateway = start(TOKEN);
    let routes = [
        "http POST /v1/topics/t/events",
        "http GET /v1/sse?topic=t&errors=inband",
        "http GET /v1/subscriptions",
        "http GET /a2a/tasks",
        "http GET /admin/v1/queues",
        "bunqueue-http GET /queues",
        "eventmesh-http POST /eventmesh/publish",
        "eventmesh-ws GET /events/poll",
        "eventmesh-admin GET /admin/clients",
        "eventmesh-a2a GET /a2a/agents",
        "messagex-http GET /api/queues",
    ];
    for route in routes {
        let listener = route.split(' ').next().expect("a listener");
        let count = || gateway.metric(&format!("{LOGINS_REFUSED_METRIC}{{listener=\"{listener}\"}}"));
        let before = count();
        gateway.http().token("secret").open_bytes(route, b"");
        gateway.http().token("wr0ng").open_bytes(route, b"");
        assert_eq!(count(), before + 1.0, "{route}");
    }
    let mut events =
        Ws::try_connect(&gateway.address("http"), "?access_token=wr0ng", "").expect("WebSocket upgrade");
    while events.receive().is_ok() {}
    let mut jobs =
        Ws::try_open(&gateway.address("bunqueue-http"), "/ws?access_token=secret", "").expect("open");
    jobs.send_text(r#"{"cmd":"Auth","token":"wr0ng"}"#);
    assert_eq!(jobs.message()["ok"], false);
    // The credentials are "a\nFORGED:wr0ng" in base64.
    gateway.http().header("Authorization", "Basic YQpGT1JHRUQ6d3Iwbmc=").open_bytes(routes[0], b"");

    let failures = routes.len() + 3;
    wait_until("the log lines", || (gateway.log().matches("login failed").count() == failures).then_some(()));
    assert_eq!(gateway.metric(LOGINS_REFUSED_METRIC), failures as f64);
    let log = gateway.log();
    assert!(log.contains(r#"user="a\nFORGED""#) && !log.contains("wr0ng"));
}

#[test]
fn a_fallback_to_anonymous_access_is_not_a_failed_login() {
    let gateway = start("");
    assert_eq!(
        gateway.http_on("bunqueue-http").open_bytes("GET /queues?access_token=unknown", b"").status,
        200
    );
    assert_eq!(gateway.metric(LOGINS_REFUSED_METRIC), 0.0);
}

#[test]
fn a_request_without_credentials_is_refused_before_its_body_is_read() {
    let gateway = start(TOKEN);
    for (listener, request, expected) in [
        ("http", "POST /admin/v1/queues", 401),
        ("http", "POST /admin/v1/exchanges", 401),
        ("http", "POST /admin/v1/topics", 401),
        ("http", "POST /admin/v1/bindings", 401),
        ("http", "DELETE /admin/v1/bindings", 401),
        ("http", "POST /v1/events", 401),
        ("http", "POST /v1/subscriptions", 401),
        ("http", "POST /a2a", 401),
        ("bunqueue-http", "POST /queues/q/jobs", 401),
        ("eventmesh-http", "POST /events/publish", 401),
        // This protocol reports errors in the body.
        ("eventmesh-http", "POST /eventmesh/publish", 200),
    ] {
        for framing in ["Content-Length: 1000000", "Transfer-Encoding: chunked"] {
            let mut socket = TcpStream::connect(gateway.address(listener)).expect("connect");
            socket.set_read_timeout(Some(WAIT_MAX)).expect("set socket option");
            write!(socket, "{request} HTTP/1.1\r\nHost: localhost\r\n{framing}\r\n\r\n").expect("write");
            let mut line = [0; 12];
            socket.read_exact(&mut line).expect("a response although no body was sent");
            assert_eq!(String::from_utf8_lossy(&line), format!("HTTP/1.1 {expected}"), "{request}");
        }
    }
    let large = format!(r#"{{"name":"q"{}}}"#, " ".repeat(100_000));
    assert_eq!(gateway.admin().send_text("POST /queues?access_token=secret", &large).status, 201);
}
