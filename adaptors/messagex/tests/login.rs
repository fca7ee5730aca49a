//! Tests login, timeouts and settings.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

use crate::harness::{Peer, context};
use framegate_adaptor_api::session::{Credentials, LoginError, Secret};
use framegate_broker::Request;
use serde_json::{Value, json};

const START: Duration = Duration::from_secs(1);

fn requiring_auth() -> Peer {
    Peer::with(&context(false, Value::Null))
}

#[test]
fn auth_and_its_aliases_log_in() {
    for command in ["AUTH", "AUTHENTICATE", "CONNECT"] {
        let mut peer = requiring_auth();
        peer.send(command, "a", json!({"username": "u", "password": "p", "vhost": "other", "clientId": "c"}));
        let login = peer.out.login.clone().unwrap();
        let password = Credentials::Password { user: "u".to_owned(), password: Secret("p".to_owned()) };
        assert_eq!((login.credentials, login.vhost.as_deref()), (password, Some("other")));
        peer.welcome();
        assert_eq!(
            peer.success(),
            json!({"connectionId": "c-7", "serverName": "framegate", "protocolVersion": 1, "maxFrameSize": 1_048_576})
        );
    }
    let mut peer = requiring_auth();
    peer.send("AUTH", "a", json!({"token": "t"}));
    assert_eq!(peer.out.login.unwrap().credentials, Credentials::Token(Secret("t".to_owned())));
}

#[test]
fn first_command_triggers_an_anonymous_login() {
    let mut peer = Peer::open();
    peer.send("QUEUE_LIST", "r", json!({}));
    peer.send("QUEUE_LIST", "r2", json!({}));
    assert!(peer.requests().is_empty());
    assert_eq!(peer.out.login.as_ref().unwrap().credentials, Credentials::Anonymous);
    peer.welcome();
    assert!(peer.received().is_empty());
    assert_eq!(peer.requests().len(), 2);
}

#[test]
fn failed_anonymous_login_is_unauthorized() {
    let mut peer = Peer::open();
    peer.send("QUEUE_LIST", "r", json!({}));
    peer.login(Err(LoginError::Required));
    assert_eq!(peer.failure(), "UNAUTHORIZED");
    peer.send("AUTH", "a", json!({"username": "u", "password": "p"}));
    peer.welcome();
    assert_eq!(peer.success()["serverName"], "framegate");
}

#[test]
fn only_auth_and_ping_before_the_login() {
    let mut peer = requiring_auth();
    peer.send("PING", "p", json!({}));
    assert_eq!(peer.success()["pong"], true);
    peer.send("STATS", "s", json!({}));
    assert_eq!(peer.failure(), "UNAUTHORIZED");
    peer.send("AUTH", "a", json!({}));
    assert_eq!(peer.failure(), "VALIDATION_ERROR");
    peer.send("AUTH", "a", json!({"username": "u"}));
    assert_eq!(peer.failure(), "VALIDATION_ERROR");
    assert!(peer.out.login.is_none());
}

#[test]
fn third_failed_login_closes() {
    let mut peer = requiring_auth();
    for attempt in 1..=3 {
        peer.send("AUTH", "a", json!({"username": "u", "password": "x"}));
        peer.login(Err(LoginError::Refused));
        assert_eq!(peer.failure(), "AUTH_FAILED");
        assert_eq!(peer.ended.is_some(), attempt == 3);
    }
}

#[test]
fn pipelined_commands_wait_for_auth() {
    let mut peer = requiring_auth();
    peer.send("AUTH", "a", json!({"username": "u", "password": "p"}));
    peer.send("QUEUE_PURGE", "q", json!({"name": "orders"}));
    assert!(peer.requests().is_empty());
    peer.welcome();
    assert!(matches!(peer.request().1, Request::Define(_)));
    assert_eq!(peer.single_message()["requestId"], "a");
}

#[test]
fn required_auth_times_out() {
    let mut peer = requiring_auth();
    assert_eq!(peer.tick(Duration::from_secs(4)), Some(Duration::from_secs(6)));
    assert_eq!(peer.tick(Duration::from_secs(10)), None);
    assert_eq!(peer.failure(), "UNAUTHORIZED");
    assert!(peer.ended.is_some());
    // With anonymous access there is no login timeout.
    let mut peer = Peer::open();
    assert!(peer.tick(Duration::from_secs(3600)).is_some());
    assert!(peer.received().is_empty());
}

#[test]
fn idle_connection_without_consumers_is_closed_when_configured() {
    let settings = context(true, json!({"idle_close_ms": 300_000}));
    let mut peer = Peer::with(&settings);
    peer.send("AUTH", "a", json!({"token": "t"}));
    peer.welcome();
    peer.tick(START);
    peer.tick(Duration::from_secs(300));
    assert!(peer.out.close.is_none());
    peer.tick(Duration::from_secs(301));
    assert!(peer.out.close.is_some());

    let mut peer = Peer::with(&settings);
    peer.send("AUTH", "a", json!({"token": "t"}));
    peer.welcome();
    peer.consumer("ct", false);
    peer.tick(START);
    peer.tick(Duration::from_secs(9000));
    assert!(peer.out.close.is_none());
}

#[test]
fn disconnect_times_out_on_stalled_commands() {
    let mut peer = Peer::logged_in();
    peer.send("QUEUE_LIST", "r", json!({}));
    peer.send("DISCONNECT", "d", json!({}));
    assert_eq!(peer.tick(START), Some(Duration::from_secs(5)));
    assert_eq!(peer.tick(START + Duration::from_secs(5)), None);
}

#[test]
fn plugin_names_its_listener_and_checks_its_settings() {
    let plugin = framegate_adaptor_api::internal::protocols().unwrap()[0];
    assert_eq!((plugin.name, plugin.mounts[0].name), ("messagex", "messagex"));
    assert_eq!(plugin.mounts[0].default, framegate_adaptor_api::DefaultListener::Port(5678));
    assert!(plugin.validate(&Value::Null).is_ok());
    assert!(plugin.validate(&json!({"idle": 1})).unwrap_err().contains("idle"));
}
