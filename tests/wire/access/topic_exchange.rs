//! Permissions on topics do not extend to `amq.topic`, which reaches every topic.

use serde_json::{Value, json};

use super::fixture::Fixture;

#[test]
fn publishing_through_amq_topic_needs_a_permission_on_the_exchange() {
    let fixture = Fixture::empty();
    fixture.ok("alice", "http", "POST /v1/topics/alice.topic/events", json!({"from": "alice"}));
    let message = |user: &str| json!({"exchangeName": "amq.topic", "routingKey": "alice.topic", "body": {"from": user}});
    assert_eq!(fixture.messagex("bob").fails("PUBLISH", message("bob")), "FORBIDDEN");
    fixture.messagex("root").ok("PUBLISH", message("root"));
    let topic = fixture.ok("root", "http", "GET /admin/v1/topics/alice.topic", Value::Null);
    assert_eq!(topic["events"], 2);
}
