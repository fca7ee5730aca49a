//! The log has a line for each opened and closed connection, and for protocol errors.

use std::io::{Read as _, Write as _};

use harness::amqp_spec::{CONNECTION_CLOSE, CONNECTION_OPEN_OK};
use harness::eventmesh::{EventMesh, Generation};
use harness::messagex::MessageX;
use harness::peers::amqp::Amqp;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use super::clients::ADMIN_TOKEN;

fn wait_for_line(gateway: &Gateway, parts: &[&str]) -> String {
    let find =
        || gateway.log().lines().find(|line| parts.iter().all(|part| line.contains(part))).map(str::to_owned);
    wait_until(&format!("a log line with {parts:?}"), find)
}

/// Returns the line's only `connection=` field.
fn id(line: &str) -> &str {
    let ids: Vec<_> = line.split(' ').filter(|word| word.contains("connection=")).collect();
    assert_eq!(ids.len(), 1, "{line}");
    ids[0]
}

#[test]
fn open_and_close_have_the_same_id_and_the_reason() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    let peer = format!("peer={}", client.socket().local_addr().unwrap());
    let opened = wait_for_line(&gateway, &["INFO", "connection opened", "protocol=\"messagex\"", &peer]);
    client.socket().write_all(&[0xff; 4]).unwrap();
    let closed = wait_for_line(&gateway, &["WARN", "connection closed", &peer, "reason="]);
    assert_eq!(id(&opened), id(&closed));

    drop(harness::sse::Sse::open(&gateway.address("http"), "topic=t", &[]));
    let closed = wait_for_line(&gateway, &["INFO", "connection closed", "transport=\"sse\"", "vhost=\"/\""]);
    assert_ne!(id(&opened), id(&closed));
}

#[test]
fn missed_heartbeats_are_a_warning() {
    let gateway =
        Gateway::start_with(Options::default().config("[protocols.eventmesh]\nidle_close_ms = 1000"));
    let _silent = EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "sub", "g");
    id(&wait_for_line(&gateway, &["WARN", "protocol=\"eventmesh\"", "missed heartbeats"]));
}

#[test]
fn text_of_a_client_cannot_forge_a_line() {
    let gateway = super::clients::start("");
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.fails("AUTH", json!({"username": "a\" b\nINFO forged", "password": "hunter2"}));
    id(&wait_for_line(&gateway, &["WARN", "login failed", r#"user="a\" b\nINFO forged""#]));
    assert!(!gateway.log().contains("hunter2"));
}

#[test]
fn amqp_login_is_logged_as_failed_only_for_the_vhost_that_it_names() {
    let gateway = super::clients::start("");
    let permissions = json!([{"vhost": "shop", "configure": ".*", "write": ".*", "read": ".*"}]);
    gateway.admin().token(ADMIN_TOKEN).put("/vhosts/shop", json!({}));
    gateway.admin().token(ADMIN_TOKEN).put("/vhosts/other", json!({}));
    gateway
        .admin()
        .token(ADMIN_TOKEN)
        .put("/users/ann", json!({"password": "secret", "permissions": permissions}));
    Amqp::login_as(&gateway.address("amqp"), "shop", b"\0ann\0secret").expect_method(CONNECTION_OPEN_OK);
    Amqp::login_as(&gateway.address("amqp"), "other", b"\0ann\0secret").expect_method(CONNECTION_CLOSE);
    wait_for_line(&gateway, &["login failed", "vhost 'other'"]);
    assert_eq!(gateway.log().matches("login failed").count(), 1);
}

#[test]
fn protocol_errors_are_logged_at_a_bounded_rate() {
    let started = std::time::Instant::now();
    let gateway = Gateway::start();
    for _ in 0..400 {
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.socket().write_all(&[0xff; 4]).unwrap();
        client.socket().read_to_end(&mut Vec::new()).unwrap();
    }
    let lines = gateway.log().matches("connection closed").count() as u64;
    let allowed = 100 + 5 * (started.elapsed().as_secs() + 1);
    assert!((100..=allowed).contains(&lines), "{lines} lines");
}
