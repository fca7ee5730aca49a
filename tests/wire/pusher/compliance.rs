//! Runs the compliance suite with Pusher's messages.

use framegate_adaptor_api::adaptor::{Adaptors, WireMessage};
use framegate_adaptor_api::compliance::{Samples, Scenario, check_adaptors, check_scenarios};
use framegate_adaptor_api::internal::protocols;
use serde_json::json;

#[test]
fn the_adaptor_complies() {
    let messages = [
        (r#"{"event":"App\\Events\\Shipped"}"#, r#"{"n": 1.50}"#),
        (r#"{"event":"client-typing","socket_id":"1.2","user_id":"ann"}"#, "text"),
        (r#"{"event":"empty"}"#, ""),
    ];
    let messages = messages.map(|(head, body)| WireMessage { head: head.into(), body: body.into() });
    check_adaptors(&Adaptors::collect().expect("adaptors"), &[Samples::new("pusher", messages.into())])
        .assert();
}

#[test]
fn the_session_complies_against_a_broker() {
    let subscribe = json!({"event": "pusher:subscribe", "data": {"channel": Scenario::TOPIC}});
    let scenario = Scenario::new("pusher-ws")
        .with_settings(json!({"apps": [{"id": "1", "key": "key", "secret": "secret", "topic_prefix": ""}]}))
        .with_path("/app/key")
        .handshake(r#"{"event":"pusher:ping"}"#, "pusher:pong")
        .subscribes(subscribe.to_string(), "subscription_succeeded", "missed events");
    check_scenarios(&protocols().expect("protocols"), &[scenario]).assert();
}
