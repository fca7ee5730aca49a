//! Publishing, inspecting, taking and moving messages and jobs.

use harness::Gateway;
use harness::amqp_spec::property;
use harness::bunqueue::Bunqueue;
use harness::peers::amqp::{Amqp, Field, args};
use serde_json::{Value, json};

use harness::client::column;

#[test]
fn dead_letters_are_inspected_with_their_headers_and_replayed() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/queues", json!({"name": "dead"}));
    admin.post("/queues", json!({"name": "orders", "dead_letter_exchange": "", "dead_letter_key": "dead"}));
    let mut client = Amqp::connect(&gateway.address("amqp"));
    let headers = [("x-tenant", Field::Text("acme")), ("tries", Field::Int(3))];
    let properties = args().short(property::HEADERS).table(&headers).0;
    for body in ["a", "b", "c"] {
        client.publish(1, "", "orders", 0, &properties, body.as_bytes());
    }
    // The reply proves that the broker has handled the publishes before it.
    client.declare("barrier");

    let rejected = admin.post("/queues/orders/get", json!({"count": 10, "outcome": "reject"}));
    assert_eq!(
        (column(&rejected["messages"], "data"), &rejected["remaining"]),
        (json!(["a", "b", "c"]), &json!(0))
    );
    harness::wait_until("the dead letters", || (admin.get("/queues/dead")["ready"] == 3).then_some(()));
    let first = admin.get("/queues/dead/messages?max=1")["messages"][0].take();
    assert_eq!(first["headers"], json!({"x-tenant": "acme", "tries": 3}));
    assert_eq!(first["deaths"][0]["reason"], "rejected");

    let moved = admin.post("/queues/dead/move", json!({"target": "orders", "count": 2}));
    assert_eq!(moved, json!({"moved": 2, "remaining": 1, "stopped_by": null}));
    assert_eq!(admin.post("/queues/dead/move", json!({"target": "orders"}))["moved"], 1);
    let requeued = admin.post("/queues/orders/get", json!({"count": 2, "outcome": "requeue"}));
    assert_eq!(column(&requeued["messages"], "data"), json!(["a", "b"]));
    let taken = admin.post("/queues/orders/get", json!({"outcome": "ack"}))["messages"][0].take();
    assert_eq!([&taken["data"], &taken["redelivered"]], [&json!("a"), &json!(true)]);
    assert_eq!(taken["headers"], first["headers"]);
    assert_eq!(admin.post("/queues/orders/purge", Value::Null)["messages"], 2);

    admin.fails("POST /queues/orders/move", json!({"target": "none"}), 404, "'none' does not exist");
    admin.fails(
        "POST /queues/orders/get",
        json!({"count": 1001, "outcome": "ack"}),
        400,
        "invalid count 1001",
    );
    admin.fails("POST /queues/orders/get", json!({"outcome": "drop"}), 400, "invalid outcome \"drop\"");
}

#[test]
fn published_message_is_routed_by_its_headers_and_reaches_a_client() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/queues", json!({"name": "q"}));
    let binding = json!({"exchange": "amq.headers", "queue": "q", "arguments": {"X-Region": "eu"}});
    admin.post("/bindings", binding);
    let publish = |region| {
        let message =
            json!({"data": "{}", "content_type": "application/json", "headers": {"X-Region": region}});
        admin.post("/exchanges/amq.headers/publish", message)
    };
    assert_eq!(publish("us"), json!({"routed": false, "queues": 0}));
    assert_eq!(publish("eu"), json!({"routed": true, "queues": 1}));
    admin.post("/exchanges/amq.default/publish", json!({"key": "q", "data_base64": "/wA="}));

    let mut client = Amqp::connect(&gateway.address("amqp"));
    let (_, content) = client.get("q").expect("a message");
    assert_eq!(content.text(property::CONTENT_TYPE).as_deref(), Some("application/json"));
    assert!(content.properties.windows(8).any(|bytes| bytes == b"X-Region"));
    assert_eq!(client.get("q").expect("a message").1.body, [0xff, 0]);

    for (message, detail) in [
        (json!({}), "either data or data_base64"),
        (json!({"data_base64": "!"}), "invalid data_base64"),
        (json!({"data": "", "key": "k"}), "invalid key \"k\""),
        (json!({"data": "", "headers": {"~amqp": "x"}}), "the name is reserved"),
        (json!({"data": "", "headers": {"n".repeat(300): "x"}}), "invalid message"),
        (json!({"data": "", "headers": {"a": [1]}}), "invalid header \"a\""),
        (json!({"data": "", "headers": {"": "x"}}), "the name is empty"),
        (json!({"data": "", "headers": {"a;b": 1}}), "the name has a semicolon"),
        (json!({"data": "", "headers": [1]}), "invalid headers: expected an object, but got an array"),
        (json!({"data": "", "ttl_ms": -1}), "invalid ttl_ms: expected an integer from 0 to"),
    ] {
        admin.fails("POST /queues/q/publish", message, 400, detail);
    }
    admin.fails("POST /queues/none/publish", json!({"data": ""}), 404, "'none' does not exist");
    admin.fails("POST /exchanges/none/publish", json!({"data": ""}), 404, "'none' does not exist");
    assert_eq!(admin.get("/queues/q")["counts"]["published"], 2);
}

#[test]
fn job_is_added_paused_promoted_and_deleted() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let add = |id| {
        admin.post(
            "/job-queues/mail/jobs",
            json!({"id": id, "name": "hi", "data": {"to": "ann"}, "delay_ms": 3_600_000}),
        )
    };
    assert_eq!(add("a"), json!({"id": "a", "state": "delayed"}));
    add("b");
    assert_eq!(admin.post("/jobs/a/promote", Value::Null)["state"], "waiting");
    admin.delete("/jobs/b");
    admin.fails("GET /jobs/b", Value::Null, 404, "b");
    assert_eq!(column(&admin.get("/job-queues/mail/jobs")["jobs"], "id"), json!(["a"]));

    let pull = || gateway.http_on("bunqueue-http").fetch("/queues/mail/jobs").json();
    admin.post("/job-queues/mail/pause", Value::Null);
    assert_eq!(admin.get("/job-queues?search=MAIL")["queues"][0]["paused"], true);
    assert_eq!(pull()["job"], Value::Null);
    admin.post("/job-queues/mail/resume", Value::Null);
    let job = pull()["job"].take();
    assert_eq!([&job["name"], &job["data"]["to"]], ["hi", "ann"]);
    assert_eq!(admin.get("/jobs/a")["state"], "active");
    admin.fails("DELETE /jobs/a", Value::Null, 409, "a");
    admin.fails("POST /job-queues/mali/pause", Value::Null, 404, "'mali' does not exist");
}

#[test]
fn a_parent_does_not_quote_its_childs_error_across_a_move() {
    const HIDDEN: &str = "see that job for its error";
    for (source, target, quoted) in [
        ("children", "other", HIDDEN),
        ("parents", "other", HIDDEN),
        ("children", "parents", "secret"),
        ("other", "parents", "secret"),
    ] {
        let gateway = Gateway::start();
        let admin = gateway.admin();
        let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
        admin.post("/queues", json!({"name": "other"}));
        client.ok(
            "PUSH",
            [
                ("queue", "children".into()),
                ("jobId", "c".into()),
                ("parentId", "p".into()),
                ("maxAttempts", 1.into()),
                ("priority", 1.into()),
                ("failParentOnFailure", true.into()),
            ],
        );
        client.ok(
            "PUSH",
            [("queue", "parents".into()), ("jobId", "p".into()), ("childrenIds", vec!["c"].into())],
        );
        admin.post(&format!("/queues/{source}/move"), json!({"target": target}));
        let [children, parents] =
            ["children", "parents"].map(|name| if name == source { target } else { name });

        client.ok("PULL", [("queue", children.into())]);
        client.ok("FAIL", [("id", "c".into()), ("error", "secret".into())]);
        let failed = format!("{:?}", client.ok("Dlq", [("queue", parents.into())]));
        assert!(failed.contains(&format!("Child job c failed: {quoted}")), "{source} to {target}: {failed}");
        assert_eq!(failed.contains("secret"), quoted == "secret", "{source} to {target}: {failed}");
    }
}

#[test]
fn number_and_boolean_headers_keep_their_types() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let headers =
        json!({"tier": 1, "gold": true, "share": 0.5, "id64": 9_007_199_254_740_993_u64, "text": "1"});
    admin.post("/queues", json!({"name": "q"}));
    admin.post("/bindings", json!({"exchange": "amq.headers", "queue": "q", "arguments": headers}));
    let message = json!({"data": "x", "headers": headers});
    assert_eq!(admin.post("/exchanges/amq.headers/explain", message.clone())["outcome"], "delivered");
    assert_eq!(admin.post("/exchanges/amq.headers/publish", message)["queues"], 1);
    assert_eq!(admin.get("/queues/q/messages")["messages"][0]["headers"], headers);
    let (_, content) = Amqp::connect(&gateway.address("amqp")).get("q").expect("a message");
    assert!(content.properties.windows(6).any(|bytes| bytes == b"goldt\x01"));

    let delayed =
        json!({"name": "later", "kind": "x-delayed-message", "arguments": {"x-delayed-type": "fanout"}});
    admin.post("/exchanges", delayed);
    admin.post("/queues", json!({"name": "due"}));
    admin.post("/bindings", json!({"exchange": "later", "queue": "due"}));
    for (data, delay_ms) in [("late", 3_600_000), ("soon", 1)] {
        admin.post("/exchanges/later/publish", json!({"data": data, "headers": {"x-delay": delay_ms}}));
    }
    admin.wait_for_ready("due", 1);
    assert_eq!(
        admin.post("/queues/due/get", json!({"count": 2, "outcome": "ack"}))["messages"][0]["data"],
        "soon"
    );
}
