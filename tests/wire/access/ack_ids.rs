//! Knowing an ack id, a job id or a lock token does not replace the permission to consume.

use serde_json::{Value, json};

use super::fixture::{Fixture, jwt};

fn assert_cannot_settle(fixture: &Fixture, user: &str, query: &str, id: &Value) {
    for body in [json!({"acks": [id]}), json!({"nacks": [id]}), json!({"extends": [{"id": id, "by": 1000}]})]
    {
        let status = fixture.gateway.http().token(user).open(&format!("POST /v1/acks{query}"), &body).status;
        assert_eq!(status, 404, "{user}: {body}");
    }
}

#[test]
fn an_ack_id_needs_the_permission_to_read_its_source() {
    let fixture = Fixture::empty();
    fixture.messagex("alice").declare("alice.queue");
    for (kind, other_kind, query) in [("queue", "topic", ""), ("topic", "queue", "&group=g&from=earliest")] {
        let path = format!("/v1/{kind}s/alice.{kind}/events");
        fixture.gateway.http().token("alice").post(&path, json!(1));
        let events = fixture.gateway.http().token("alice").get(&format!("{path}?wait=10&lease=600{query}"));
        let id = &events[0]["framegateackid"];
        let writer = jwt("ann", &format!("write:{kind}:* read:{other_kind}:*"), 3600.0);
        for (user, query) in [("bob", ""), ("carol", "?vhost=other"), (&writer, "")] {
            assert_cannot_settle(&fixture, user, query, id);
        }
        if kind == "topic" {
            assert_cannot_settle(&fixture, "tina", "", id);
        }
        let reader = jwt("ann", &format!("read:{kind}:alice.{kind}"), 3600.0);
        fixture.gateway.http().token(&reader).post("/v1/acks", json!({"acks": [id]}));
    }
}

#[test]
fn a_lock_token_needs_the_permission_to_read_its_queue() {
    let fixture = Fixture::empty();
    let alice = |route, body| fixture.gateway.http_on("bunqueue-http").token("alice").ok(route, &body);
    alice("POST /queues/alice.jobs/jobs", json!({"jobId": "j", "data": 1}));
    let pulled = alice("POST /queues/alice.jobs/jobs/pull-batch", json!({"count": 1, "owner": "w"}));
    let token = pulled["tokens"][0].as_str().expect("a lock token");
    assert_cannot_settle(&fixture, "bob", "", &token.replace('-', "").into());
    for route in ["POST /jobs/j/ack", "POST /jobs/j/fail"] {
        fixture.gateway.http_on("bunqueue-http").token("bob").send(route, &json!({"token": token}));
    }
    assert_eq!(alice("GET /jobs/j/state", Value::Null)["state"], "active");
    alice("POST /jobs/j/ack", json!({"token": token}));
}
