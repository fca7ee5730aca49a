//! Tests the session without a broker: framing, malformed input, authentication and shutdown.
#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

use std::time::Duration;

use framegate_adaptor_api::internal::protocols;
use framegate_adaptor_api::session::{Credentials, LoginError, Secret, Serve};
use framegate_adaptor_api::testing::{SessionScript, session_context};
// Linking the crate registers its plugins.
use framegate_bunqueue as _;
use serde_json::Value;

const HANDSHAKE: &str = include_str!("../../../tests/vectors/bunqueue/01-handshake.json");

fn script(anonymous: bool) -> SessionScript {
    let mut context = session_context("bunqueue", Value::Null).unwrap();
    context.anonymous = anonymous;
    let plugin = protocols().unwrap().into_iter().find(|plugin| plugin.name == "bunqueue").unwrap();
    let Serve::Stream(open) = plugin.mounts[0].serve else { panic!("expected a stream") };
    let mut script = SessionScript::new(open(&context)).admitting(move |login| match &login.credentials {
        Credentials::Token(Secret(token)) if token == "secret-two" => welcome("one"),
        Credentials::Anonymous if anonymous => welcome("anonymous"),
        _ => Err(LoginError::Refused),
    });
    script.open();
    script
}

fn welcome(user: &str) -> Result<framegate_adaptor_api::Welcome, LoginError> {
    Ok(framegate_adaptor_api::Welcome {
        connection: framegate_broker::ConnectionId(1),
        user: framegate_broker::Name::new(user)?,
        account: 0,
        vhost: framegate_broker::Name::from_static("/"),
    })
}

/// Returns the recorded request called `name`.
fn recorded(name: &str) -> Vec<u8> {
    let file: Value = serde_json::from_str(HANDSHAKE).unwrap();
    let entry = file.as_array().unwrap().iter().find(|entry| entry["name"] == name).unwrap();
    let hex = entry["request_hex"].as_str().unwrap();
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn contains(output: &[u8], text: &str) -> bool {
    output.windows(text.len()).any(|window| window == text.as_bytes())
}

#[test]
fn replies_do_not_depend_on_how_input_is_split() {
    let names = [
        "hello_v3",
        "hello_without_reqId",
        "unknown_command",
        "missing_cmd",
        "non_map_top_level_int",
        "invalid_msgpack_c1",
        "zero_length_frame",
        "trailing_bytes",
        "hello_minimal_no_capabilities",
    ];
    let stream: Vec<u8> = names.iter().flat_map(|name| recorded(name)).collect();
    let mut whole = script(true);
    whole.feed(&stream);
    let expected = whole.take_output();
    assert!(contains(&expected, "pipelining") && contains(&expected, "Unknown command: NoSuchThing"));
    assert!(contains(&expected, "Invalid command format"));
    assert!(whole.rest().is_empty() && !whole.has_ended(), "malformed packets must not close the session");
    for at in 0..stream.len() {
        let mut split = script(true);
        split.feed(&stream[..at]);
        split.feed(&stream[at..]);
        assert_eq!(split.take_output(), expected, "split at {at}");
    }
    let mut bytes = script(true);
    bytes.feed_in_pieces(&stream, 1);
    assert_eq!(bytes.take_output(), expected);
}

#[test]
fn oversize_length_is_reported_and_closes_the_connection() {
    let mut script = script(true);
    script.feed(&recorded("oversize_frame")[..4]);
    assert!(contains(&script.output, "Frame too large: 67108865 bytes exceeds maximum 67108864"));
    assert!(script.failed.is_some());
    let mut at_limit = self::script(true);
    at_limit.feed(&67_108_864_u32.to_be_bytes());
    assert!(!at_limit.has_ended() && at_limit.output.is_empty());
}

#[test]
fn commands_require_authentication() {
    let mut script = script(false);
    for name in
        ["authserver_hello_before_auth", "authserver_ping_before_auth", "authserver_subscribe_before_auth"]
    {
        script.feed(&recorded(name));
        assert!(contains(&script.take_output(), "Not authenticated"), "{name}");
    }
    script.feed(&recorded("authserver_bad_token"));
    assert!(contains(&script.take_output(), "Invalid token"));
    script.feed(&recorded("authserver_ok"));
    assert!(!contains(&script.take_output(), "error"));
    script.feed(&recorded("authserver_bad_token_after_ok"));
    assert!(contains(&script.take_output(), "Invalid token"));
    script.feed(&recorded("authserver_ping_after"));
    assert!(contains(&script.take_output(), "pong"), "a bad token must not end the login");
    assert!(!script.asked_before_login);
}

#[test]
fn unknown_token_falls_back_to_anonymous() {
    let mut first = script(true);
    first.feed(&recorded("auth_when_no_tokens_configured"));
    assert!(!contains(&first.take_output(), "error"));
    assert_eq!(first.logins.len(), 2, "a token login, then an anonymous one");
    let mut second = script(true);
    second.feed(&recorded("ping"));
    second.feed(&recorded("auth_when_no_tokens_configured"));
    assert!(!contains(&second.take_output(), "error"));
    assert_eq!(second.logins.len(), 1);
}

#[test]
fn guessing_tokens_ends_the_connection() {
    let mut script = script(false);
    for _ in 0..9 {
        script.feed(&recorded("authserver_bad_token"));
        assert!(!script.has_ended());
    }
    script.feed(&recorded("authserver_bad_token"));
    assert!(script.failed.is_some());
}

#[test]
fn only_unauthenticated_clients_time_out() {
    let mut strict = script(false);
    assert_eq!(strict.tick(Duration::ZERO), Some(Duration::from_secs(60)));
    assert_eq!(strict.tick(Duration::from_secs(60)), None);
    let mut open = script(true);
    open.feed(&recorded("ping"));
    assert!(open.tick(Duration::from_secs(86_400)).is_some());
}

#[test]
fn idle_connection_closes_when_the_server_stops() {
    let mut script = script(true);
    script.feed(&recorded("ping"));
    script.drain();
    assert_eq!(script.closed.as_ref().map(|close| close.code), Some(1001));
}
