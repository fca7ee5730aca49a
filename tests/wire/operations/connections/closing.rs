//! An operator finds and closes the clients of every protocol.

use harness::http;
use harness::messagex::MessageX;
use harness::peers::a2a::Agent;
use harness::wait_until;
use serde_json::{Value, json};

use super::clients::{
    ADMIN_TOKEN, assert_farewells, close, connect_all, create_app, create_token, start, wait_for_connections,
};

#[test]
fn every_kind_of_client_is_listed_and_told_why_it_is_closed() {
    let gateway = start("");
    let clients = connect_all(&gateway, &create_app(&gateway));
    let rows = wait_for_connections(&gateway, "app", clients.len());
    let row = |protocol: &str, transport: &str| {
        let found = rows.iter().find(|row| row["protocol"] == protocol && row["transport"] == transport);
        found.unwrap_or_else(|| panic!("no {protocol} over {transport} in {rows:?}"))
    };
    for (protocol, transport) in clients.iter().map(|client| client.kind) {
        let row = row(protocol, transport);
        assert_eq!(row["local"], gateway.address(row["listener"].as_str().unwrap()), "{row}");
        assert!(row["peer"].as_str().unwrap().starts_with("127.0.0.1:") && row["tls"] == false, "{row}");
    }
    assert_eq!(row("cloudevents", "sse")["subscriptions"], json!(["news.*"]));
    assert_eq!(row("cloudevents", "websocket")["subscriptions"], json!(["orders.*"]));
    assert_eq!(row("cloudevents", "websocket")["name"], "page");
    assert_eq!(row("eventmesh", "tcp")["name"], "billing");
    assert_eq!(row("eventmesh", "tcp")["properties"]["purpose"], "sub");
    assert_eq!(row("eventmesh", "long-poll")["name"], "c");
    for counter in ["bytes_in", "bytes_out"] {
        assert!(row("messagex", "tcp")[counter].as_u64() > Some(0));
    }

    rows.iter().for_each(|row| close(&gateway, row));
    assert_farewells(clients, "maintenance");
    wait_for_connections(&gateway, "app", 0);
}

#[test]
fn job_poll_ends_with_401_when_its_token_is_deleted() {
    let gateway = start("");
    let address = gateway.address("bunqueue-http");
    let path = format!("/queues/q/jobs?timeout=60000&access_token={}", create_token(&gateway, "app"));
    let poll = std::thread::spawn(move || http::Client::new(&address).fetch(&path));
    wait_for_connections(&gateway, "app", 1);
    gateway.admin().token(ADMIN_TOKEN).delete("/tokens/app");
    let response = poll.join().unwrap();
    assert_eq!((response.status, response.json()["ok"].as_bool()), (401, Some(false)));
}

#[test]
fn task_stream_and_long_poll_of_an_agent_are_listed_and_closed() {
    let gateway = harness::Gateway::start();
    let address = gateway.address("http");
    let _agent = Agent::attach(&gateway, "echo");
    let headers = [("Content-Type", "application/json")];
    let task = br#"{"targetAgent":"echo","message":"hi"}"#;
    let task = http::Client::new(&address).headers(&headers).send_bytes("POST /a2a/tasks", task).json();
    let get = |action: &str| {
        let address = address.clone();
        let path = format!("/a2a/tasks/{}/{action}", task["taskId"].as_str().unwrap());
        std::thread::spawn(move || http::Client::new(&address).fetch(&path).text())
    };
    let requests = [get("stream"), get("wait?timeout=60000")];
    let rows = wait_until("both requests", || {
        let listed = http::Client::new(&address).admin().fetch("/connections").json();
        let mut rows = listed["connections"].as_array().unwrap().clone();
        rows.retain(|row| row["protocol"] == "a2a");
        (rows.len() == 2).then_some(rows)
    });
    for row in rows {
        let path = format!("/admin/v1/connections/{}?reason=maintenance", row["id"]);
        assert_eq!(http::Client::new(&address).send_bytes(&format!("DELETE {path}"), b"").status, 200);
    }
    for request in requests {
        let response = request.join().unwrap();
        assert!(response.contains("maintenance"), "{response}");
    }
}

#[test]
fn event_stream_that_is_not_read_releases_its_messages_and_its_socket() {
    const MESSAGES: u64 = 24;
    let gateway = start("");
    let token = create_token(&gateway, "app");
    let mut publisher = MessageX::connect(&gateway.address("messagex"));
    publisher.ok("AUTH", json!({"token": create_token(&gateway, "publisher")}));
    publisher.declare("work");
    // More than the socket's buffers hold.
    let body = Value::from("x".repeat(512 * 1024));
    (0..MESSAGES).for_each(|_| drop(publisher.publish("work", &body)));

    let path = format!("/v1/sse?queue=work&ack=explicit&lease=3&access_token={token}");
    let _stuck = http::open(&gateway.address("http"), "GET", &path, &[], b"").unwrap();
    let queue = || gateway.admin().token(ADMIN_TOKEN).get("/queues/work");
    wait_until("a delivery", || (queue()["unacked"] != 0).then_some(()));
    close(&gateway, &wait_for_connections(&gateway, "app", 1)[0]);
    wait_until("the messages to return", || (queue()["ready"] == MESSAGES).then_some(()));
    // The request for the metrics is the only connection that remains.
    wait_until("the socket to close", || (open_http_sockets(&gateway) == 1).then_some(()));
}

fn open_http_sockets(gateway: &harness::Gateway) -> u64 {
    let bearer = format!("Bearer {}", super::clients::ADMIN_TOKEN);
    let metrics = gateway.http().header("Authorization", &bearer).fetch("/metrics");
    let text = metrics.text();
    let gauge = text
        .lines()
        .find_map(|line| line.strip_prefix("framegate_listener_connections_open{listener=\"http\"} "));
    gauge.expect("the gauge").parse().expect("a number")
}
