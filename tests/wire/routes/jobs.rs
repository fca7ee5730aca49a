//! A routed or moved job keeps its identity, and a skipped one uses up nothing.

use harness::websocket::Ws;
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::add_route;

/// Makes a request of the bunqueue API, which must succeed.
fn jobs(gateway: &Gateway, route: &str, body: Value) -> Value {
    let (_, reply) = gateway.http_on("bunqueue-http").call(route, &body);
    assert_eq!(reply["ok"], true, "{route}: {reply}");
    reply
}

fn push(gateway: &Gateway, queue: &str, id: &str, mut members: Value) {
    members["jobId"] = json!(id);
    members["data"] = json!({"job": id});
    jobs(gateway, &format!("POST /queues/{queue}/jobs"), members);
}

fn pull(gateway: &Gateway, queue: &str) -> Value {
    jobs(gateway, &format!("GET /queues/{queue}/jobs"), Value::Null)["job"].take()
}

fn state(gateway: &Gateway, id: &str) -> Value {
    gateway.admin().get(&format!("/jobs/{id}"))["state"].take()
}

/// Starts a server with the job `child` in the queue `a`, and `parent`, which depends on it.
fn start_flow() -> Gateway {
    let gateway = Gateway::start();
    push(&gateway, "a", "child", json!({"maxAttempts": 7}));
    push(&gateway, "parents", "parent", json!({"dependsOn": ["child"]}));
    gateway
}

fn wait_for_route(gateway: &Gateway, forwarded: u64, skipped: u64) {
    wait_until("the route's counts", || {
        let route = gateway.admin().get("/routes")["routes"][0].take();
        (route["forwarded"] == forwarded && route["skipped"] == skipped).then_some(())
    });
}

#[test]
fn moved_or_routed_job_releases_its_parent_only_once_a_worker_has_run_it() {
    for route_to in [None, Some("jobs:b"), Some("queue:b")] {
        let gateway = start_flow();
        let waiting = state(&gateway, "parent");
        gateway.admin().post("/queues", json!({"name": "b"}));
        match route_to {
            Some(target) => add_route(&gateway, "jobs:a", target),
            None => assert_eq!(gateway.admin().post("/queues/a/move", json!({"target": "b"}))["moved"], 1),
        }
        gateway.admin().wait_for_ready("b", 1);
        let gateway = gateway.kill_and_restart();
        gateway.admin().wait_for_ready("b", 1);
        assert_eq!([state(&gateway, "child"), state(&gateway, "parent")], [json!("waiting"), waiting]);
        assert_eq!([pull(&gateway, "a"), pull(&gateway, "parents")], [Value::Null, Value::Null]);

        let job = pull(&gateway, "b");
        assert_eq!(
            json!([job["id"], job["queue"], job["data"]["job"], job["attempts"], job["maxAttempts"]]),
            json!(["child", "b", "child", 0, 7]),
        );
        jobs(&gateway, "POST /jobs/child/ack", json!({}));
        assert_eq!([state(&gateway, "child"), state(&gateway, "parent")], ["completed", "waiting"]);
    }
}

#[test]
fn move_of_a_job_to_a_queue_that_is_not_durable_is_refused() {
    let gateway = start_flow();
    gateway.admin().post("/queues", json!({"name": "b", "durable": false}));
    let (status, problem) = gateway.admin().call("POST /queues/a/move", &json!({"target": "b"}));
    let detail = problem["detail"].as_str().unwrap_or_default();
    assert!(status >= 400 && detail.contains("a job in a queue that is not durable"), "{status} {problem}");
    assert_eq!(gateway.admin().get("/queues/b")["ready"], 0);
    assert_eq!(pull(&gateway, "a")["id"], "child");
}

#[test]
fn route_to_a_topic_leaves_an_awaited_job_for_a_worker() {
    let gateway = start_flow();
    push(&gateway, "a", "single", json!({}));
    add_route(&gateway, "jobs:a", "topic:t");
    wait_for_route(&gateway, 1, 1);
    assert_eq!(gateway.admin().get("/topics/t")["events"], 1);
    assert_eq!(pull(&gateway, "parents"), Value::Null);
    assert_eq!(pull(&gateway, "a")["id"], "child");
}

#[test]
fn skipped_job_uses_no_token_or_attempt() {
    let gateway = Gateway::start();
    gateway.admin().post("/routes", json!({"from": "jobs:a", "to": "queue:b", "filter": "type = 'none'"}));
    jobs(&gateway, "PUT /queues/a/rate-limit", json!({"limit": 5, "duration": 3_600_000}));
    for number in 0..6 {
        push(&gateway, "a", &format!("j{number}"), json!({}));
    }
    wait_for_route(&gateway, 0, 6);
    for number in 0..5 {
        let job = pull(&gateway, "a");
        assert_eq!(json!([job["id"], job["attempts"]]), json!([format!("j{number}"), 0]));
    }
    assert_eq!(pull(&gateway, "a"), Value::Null);
}

#[test]
fn forwarded_job_uses_a_token() {
    let gateway = Gateway::start();
    for number in 0..6 {
        push(&gateway, "a", &format!("j{number}"), json!({}));
    }
    jobs(&gateway, "PUT /queues/a/rate-limit", json!({"limit": 4, "duration": 3_600_000}));
    add_route(&gateway, "jobs:a", "jobs:b");
    wait_for_route(&gateway, 4, 0);
    assert_eq!(pull(&gateway, "a"), Value::Null);
    assert_eq!(
        [&gateway.admin().get("/queues/a")["ready"], &gateway.admin().get("/queues/b")["ready"]],
        [2, 4]
    );
}

#[test]
fn rejected_routed_event_is_retried_and_then_kept_as_a_failed_job() {
    let gateway = Gateway::start();
    add_route(&gateway, "topic:t", "jobs:pay");
    assert_eq!(gateway.http().call("POST /v1/topics/t/events", &json!({"a": 1})).0, 202);
    gateway.admin().wait_for_ready("pay", 1);
    let listed = jobs(&gateway, "GET /queues/pay/jobs/list", Value::Null);
    let id = listed["jobs"][0]["id"].as_str().expect("a job id");
    let mut worker = Ws::connect(&gateway.address("http"));
    let subscribe = json!({"op": "subscribe", "sub": "s", "queue": "pay", "ack": "explicit", "credit": 10});
    assert_eq!(worker.call(subscribe)["op"], "ok");
    for attempt in 1..=3 {
        let message = worker.message();
        let nack = json!({"op": "nack", "sub": "s", "ackIds": [message["ackId"]], "requeue": false});
        assert_eq!(worker.call(nack)["op"], "ok");
        assert_eq!(jobs(&gateway, &format!("GET /jobs/{id}"), Value::Null)["job"]["attempts"], attempt);
        // Skips the backoff, if the job is waiting for one.
        gateway.http_on("bunqueue-http").call(&format!("POST /jobs/{id}/promote"), &json!({}));
    }
    assert_eq!(state(&gateway, id), "failed");
}

#[test]
fn rejected_routed_event_goes_to_a_dead_letter_exchange_at_once() {
    let gateway = Gateway::start();
    add_route(&gateway, "topic:t", "jobs:pay");
    gateway.admin().post("/queues", json!({"name": "dead"}));
    let definition = json!({"dead-letter-exchange": "", "dead-letter-routing-key": "dead"});
    gateway.admin().put("/policies/dead", json!({"pattern": "^pay$", "definition": definition}));
    assert_eq!(gateway.http().call("POST /v1/topics/t/events", &json!({"a": 1})).0, 202);
    let mut worker = Ws::connect(&gateway.address("http"));
    let subscribe = json!({"op": "subscribe", "sub": "s", "queue": "pay", "ack": "explicit", "credit": 10});
    assert_eq!(worker.call(subscribe)["op"], "ok");
    let nack = json!({"op": "nack", "sub": "s", "ackIds": [worker.message()["ackId"]], "requeue": false});
    assert_eq!(worker.call(nack)["op"], "ok");
    gateway.admin().wait_for_ready("dead", 1);
}
