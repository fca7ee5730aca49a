//! Half-closed connections and the file descriptor reserve.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};

use harness::wait::WAIT_MAX;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use super::start;

const PUBLISH: &str = "POST /v1/topics/t/events HTTP/1.1\r\nHost: localhost\r\n";

/// Sends `request`, shuts down the sending side, and reads until the server closes the connection.
fn half_close(gateway: &Gateway, listener: &str, request: &str) -> String {
    let mut socket = TcpStream::connect(gateway.address(listener)).expect("connect");
    socket.set_read_timeout(Some(WAIT_MAX / 3)).expect("set socket option");
    socket.write_all(request.as_bytes()).expect("write");
    socket.shutdown(Shutdown::Write).expect("shut down writes");
    let mut response = String::new();
    socket.read_to_string(&mut response).expect("the server closes the connection");
    response
}

#[test]
fn complete_requests_are_answered_after_a_half_close() {
    let gateway = start("");
    let large = format!("Content-Length: 200000\r\n\r\n{}", "x".repeat(200_000));
    for rest in [
        "\r\n",
        "Content-Length: 1\r\n\r\nx",
        "Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n",
        &large,
    ] {
        for pipelined in 1..=3 {
            let response = half_close(&gateway, "http", &format!("{PUBLISH}{rest}").repeat(pipelined));
            assert_eq!(response.matches("HTTP/1.1 202 ").count(), pipelined, "{response}");
        }
    }
    let push = "POST /queues/q/jobs HTTP/1.0\r\nContent-Length: 10\r\n\r\n{\"data\":7}";
    assert!(half_close(&gateway, "bunqueue-http", push).contains(r#""ok":true"#));
    assert!(
        half_close(&gateway, "bunqueue-http", "GET /queues/q/jobs HTTP/1.0\r\n\r\n").contains(r#""data":7"#)
    );
}

#[test]
fn a_truncated_body_is_refused_at_once() {
    let gateway = start("");
    for rest in ["Content-Length: 2\r\n\r\nx", "Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n"] {
        let response = half_close(&gateway, "http", &format!("{PUBLISH}{rest}"));
        assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
    }
}

#[test]
fn end_of_input_cancels_long_polls_and_streams() {
    let gateway = start("");
    let poll = "http GET /v1/topics/t/events?group=g";
    assert_eq!(gateway.http().send_text(poll, "").status, 200);
    assert_eq!(gateway.admin().send_text("POST /queues", r#"{"name":"q"}"#).status, 201);
    let subscription = r#"{"clientId":"c","topic":"t","mode":"BROADCAST"}"#;
    assert_eq!(
        gateway.http_on("eventmesh-http").send_text("POST /events/subscribe", subscription).status,
        200
    );
    for (listener, path) in [
        ("http", "/v1/topics/t/events?group=g&wait=25&ack=auto"),
        ("http", "/v1/sse?topic=t"),
        ("http", "/v1/queues/q/events?wait=25&ack=auto"),
        ("bunqueue-http", "/queues/q/jobs?timeout=25000"),
        ("eventmesh-http", "/events/poll?clientId=c&timeoutMs=25000"),
        ("eventmesh-http", "/events/lite/poll?topic=t&lite=l&timeoutMs=25000"),
    ] {
        for version in ["1.0", "1.1"] {
            half_close(&gateway, listener, &format!("GET {path} HTTP/{version}\r\nHost: localhost\r\n\r\n"));
        }
    }
    let id = gateway.http().send_text("POST /v1/topics/t/events", "x").json()["id"].take();
    assert_eq!(gateway.http().send_text(&format!("{poll}&wait=10"), "").json()[0]["id"], id);
    gateway.http_on("bunqueue-http").send_text("POST /queues/q/jobs", r#"{"data":7}"#);
    assert_eq!(
        gateway.http_on("bunqueue-http").fetch("/queues/q/jobs?timeout=10000").json()["job"]["data"],
        7
    );
}

#[test]
fn idle_connections_leave_file_descriptors_for_storage() {
    let config =
        "[limits]\nsnapshot_log_bytes = 1048576\n[protocols.cloudevents]\nevent_bytes_max = 2000000\n";
    let gateway = Gateway::start_with(Options::default().config(config).ulimit("-n 128"));
    let address = gateway.address("http");
    let mut publisher = Ws::connect(&address);
    let idle: Vec<_> = (0..140).map(|_| TcpStream::connect(&address).expect("connect")).collect();
    wait_until("the connection limit", || gateway.log().contains("new ones wait").then_some(()));
    // These publishes make storage open a new segment, a snapshot and a body file.
    for bytes in [600_000, 700_000, 1_100_000] {
        let event = json!({"specversion": "1.0", "id": bytes.to_string(), "source": "/", "type": "t", "data": "x".repeat(bytes)});
        assert_eq!(publisher.call(json!({"op": "publish", "topic": "t", "event": event}))["op"], "ok");
    }
    drop(idle);
    assert_eq!(gateway.metric("framegate_listener_accept_errors_total"), 0.0);
    assert!(gateway.log().contains("the open-file limit of 128 allows"));
}

#[test]
fn stalled_webhook_receivers_leave_file_descriptors_for_storage() {
    let config = "[protocols.cloudevents.webhooks]\nplain_http = true\nhandshake_required = false\n\
                  allow_addresses = ['127.0.0.1']\n";
    let gateway = Gateway::start_with(Options::default().config(config).ulimit("-n 128"));
    let receiver = TcpListener::bind("127.0.0.1:0").expect("bind");
    let sink = format!("http://{}/", receiver.local_addr().expect("an address"));
    let subscription =
        json!({"sink": sink, "protocol": "HTTP", "config": {"topic": "t"}, "handshake": false});
    for _ in 0..120 {
        let response = gateway.http().send_text("POST /v1/subscriptions", &subscription.to_string());
        assert_eq!(response.status, 201, "{}", response.text());
    }
    assert_eq!(gateway.http().send_text("POST /v1/topics/t/events", "x").status, 202);
    receiver.set_nonblocking(true).expect("set socket option");
    let accept = || wait_until("a delivery", || receiver.accept().ok());
    // Webhook connections may use an eighth of the open-file limit.
    let stalled: Vec<_> = (0..128 / 8).map(|_| accept()).collect();
    let large = json!({"data": "x".repeat(1_100_000)}).to_string();
    assert_eq!(gateway.http_on("bunqueue-http").send_text("POST /queues/q/jobs", &large).status, 200);
    assert!(receiver.accept().is_err(), "further deliveries wait");
    drop(stalled);
    accept();
}
