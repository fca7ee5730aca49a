//! A refused batch names the event or job that is at fault.

use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use crate::browsers::presence::{options, token};
use crate::conservation::server::{ROOT, Server};

const BATCH: &str = "application/cloudevents-batch+json";

fn event(id: &str, topic: &str, data: Value) -> Value {
    json!({"id": id, "type": "changed", "subject": topic, "data": data})
}

fn culprit(problem: &Value, id: &str) -> Value {
    json!([problem["code"], problem["index"], problem[id], problem["topic"]])
}

#[test]
fn a_refused_batch_names_the_event_at_fault_over_http_and_websocket() {
    let server = Server::start();
    let admin = server.admin();
    admin.put("/schemas/doc", json!({"pattern": "docs.checked", "schema": {"type": "object"}}));
    admin.put(
        "/policies/full",
        json!({"pattern": "^full$", "definition": {"max-length": 0, "overflow": "reject-publish"}}),
    );
    admin.post("/queues", json!({"name": "full"}));
    admin.post("/bindings", json!({"exchange": "amq.topic", "queue": "full", "key": "docs.full"}));
    let token = admin.post("/tokens", json!({"name": "relay", "scopes": ["write:topic:docs.#"]}));
    let http = server.gateway().http().token(token["token"].as_str().expect("a secret"));
    let http = http.header("Content-Type", BATCH);
    http.expect(202, "POST /v1/events", &json!([event("used", "docs.old", json!(1))]));
    let mut socket = server.login(ROOT).websocket();
    socket.call(json!({"op": "publish", "event": event("used", "docs.old", json!(1))}));

    let mut illegal = event("bad", "docs.a", json!(1));
    illegal["Bad"] = true.into();
    let good = |id| event(id, "docs.good", json!(1));
    for (bad, code, is_for_all_users) in [
        (event("bad", "docs.checked", json!(1)), "schema_violation", true),
        (event("bad", "docs.full", json!(1)), "queue_full", true),
        (event("used", "docs.old", json!(2)), "conflict", true),
        (event("bad", "docs.*", json!(1)), "bad_request", true),
        (illegal, "invalid_event", true),
        (event("bad", "payroll", json!(1)), "forbidden", false),
        (event("bad", "docs.a", "x".repeat(1 << 20).into()), "too_large", false),
    ] {
        for (events, index) in [(json!([good("a"), good("b"), bad, good("c")]), 2), (json!([bad]), 0)] {
            let expected = json!([code, index, bad["id"], bad["subject"]]);
            assert_eq!(culprit(&http.call("POST /v1/events", &events).1, "id"), expected);
            if is_for_all_users {
                let reply = socket.call(json!({"op": "publish", "events": events}));
                assert_eq!(culprit(&reply, "eventId"), expected);
            }
        }
    }
    assert_eq!(admin.call("GET /topics/docs.good", &Value::Null).0, 404, "nothing was stored");

    // The server's own id would mean nothing to the publisher.
    let events = json!([{"type": "t", "data": {}}, {"type": "t", "data": 1}]);
    let problem = http.expect(400, "POST /v1/topics/docs.checked/events", &events);
    assert_eq!(culprit(&problem, "id"), json!(["schema_violation", 1, null, "docs.checked"]));

    let events = json!([good("a"), event("bad", "docs.checked", json!(1))]);
    let partial = http.header("Prefer", "return=representation").expect(200, "POST /v1/events", &events);
    assert_eq!(culprit(&partial["rejected"][0], "id"), json!(["schema_violation", 1, "bad", "docs.checked"]));
}

#[test]
fn a_batch_can_return_what_each_event_would_get_alone() {
    let gateway = Gateway::start();
    let route = "POST /v1/topics/docs/events";
    let events = json!(["a", "b", "a"].map(|id| event(id, "docs", json!(1))));
    let http = gateway.http().header("Content-Type", BATCH).header("Prefer", "results=each");
    let results = http.expect(202, route, &events)["results"].take();
    let single = gateway.http().header("Content-Type", "application/cloudevents+json");
    for (index, is_duplicate) in [false, false, true].into_iter().enumerate() {
        let alone = single.expect(202, route, &events[index]);
        assert_eq!(results[index]["duplicate"], is_duplicate);
        for member in ["id", "source", "offset"] {
            assert_eq!(results[index][member], alone[member], "{member} of {index}");
        }
    }
    assert!(results[1]["cursor"].is_string(), "{results}");
}

#[test]
fn a_refusal_that_no_event_causes_names_none() {
    let gateway = Gateway::start_with(options(""));
    let http = gateway.http().token(&token("ann", "", "publish:topic:docs")).header("Content-Type", BATCH);
    let send = |count| {
        let events = (0..count).map(|id| event(&format!("{id}"), "docs", json!(1))).collect();
        culprit(&http.call("POST /v1/events", &events).1, "id")
    };
    assert_eq!(send(1001), json!(["too_large", null, null, null]));
    // A browser's publish rate allows a burst first.
    let limited = wait_until("the rate limit", || Some(send(1000)).filter(|problem| !problem[0].is_null()));
    assert_eq!(limited, json!(["limit", null, null, null]));
}

#[test]
fn a_refused_array_of_jobs_names_the_job_at_fault() {
    let gateway = Gateway::start();
    gateway.admin().put("/schemas/mail", json!({"pattern": "mail", "schema": {"type": "object"}}));
    let route = "POST /v1/queues/mail/jobs";
    gateway.http().expect(202, route, &json!({"id": "taken", "data": {}}));
    for (bad, code) in [
        (json!({"id": "bad", "data": 1}), "schema_violation"),
        (json!({"data": 1}), "schema_violation"),
        (json!({"id": "taken", "data": {}}), "exists"),
        (json!({"id": "bad", "attempts": 0}), "bad_request"),
        (json!({"id": "bad", "atempts": 1}), "bad_request"),
    ] {
        let (_, problem) = gateway.http().call(route, &json!([{"data": {}}, bad, {"data": {}}]));
        assert_eq!(culprit(&problem, "id"), json!([code, 1, bad["id"], null]));
        assert_eq!(gateway.http().call(route, &bad).1["index"], Value::Null);
    }
}
