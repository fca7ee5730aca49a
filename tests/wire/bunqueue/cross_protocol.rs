//! Other protocols can consume, complete and fail jobs, and their messages reach bunqueue workers as jobs.

use harness::amqp_spec::*;
use harness::bunqueue::{Bunqueue, Value, map};
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, args};
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, wait_until};
use serde_json::json;

fn connect(gateway: &Gateway) -> Bunqueue {
    Bunqueue::connect(&gateway.address("bunqueue"))
}

/// Pushes a named job with JSON-compatible data. Its long backoff keeps it delayed after a failure.
fn push(client: &mut Bunqueue, queue: &str, id: &str) {
    let data = map([("n", 7.into()), ("text", "\u{e9}".into())]);
    let job = [
        ("queue", queue.into()),
        ("name", "mail".into()),
        ("data", data),
        ("jobId", id.into()),
        ("backoff", 3_600_000.into()),
    ];
    client.ok("PUSH", job);
}

fn wait_for_state(client: &mut Bunqueue, id: &str, state: &str) {
    wait_until(&format!("{id} {state}"), || {
        (client.ok("GetState", [("id", id.into())]).get("state").text() == state).then_some(())
    });
}

#[test]
fn amqp_completes_and_fails_jobs_and_gets_their_data_as_json() {
    let gateway = Gateway::start();
    let mut jobs = connect(&gateway);
    push(&mut jobs, "q", "done");
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    // A queue created by PUSH is equivalent to a durable queue without arguments.
    amqp.declare("q");
    amqp.consume("q", "c", 0);
    let (tag, _, content) = amqp.delivery();
    assert_eq!(content.body, r#"{"n":7,"text":"é"}"#.as_bytes());
    assert_eq!(content.text(property::CONTENT_TYPE).as_deref(), Some("application/json"));
    assert_eq!(content.text(property::TYPE).as_deref(), Some("mail"), "the name is the type");
    wait_for_state(&mut jobs, "done", "active");
    amqp.ack(tag, false);
    wait_for_state(&mut jobs, "done", "completed");
    push(&mut jobs, "q", "failed");
    let (tag, ..) = amqp.delivery();
    amqp.send_method(1, BASIC_REJECT, args().longlong(tag).octet(0));
    wait_for_state(&mut jobs, "failed", "delayed");
    let job = jobs.ok("GetJob", [("id", "failed".into())]);
    assert_eq!(job.get("job").get("attempts").number(), 1.0, "the job's retry policy applies");
}

#[test]
fn messagex_completes_and_fails_jobs() {
    let gateway = Gateway::start();
    let mut jobs = connect(&gateway);
    push(&mut jobs, "q", "done");
    let mut messagex = MessageX::connect(&gateway.address("messagex"));
    messagex.consume("q", 10);
    let delivery = messagex.delivery();
    assert_eq!((&delivery["body"]["n"], &delivery["properties"]["type"]), (&json!(7), &json!("mail")));
    messagex.ack(&delivery);
    wait_for_state(&mut jobs, "done", "completed");
    push(&mut jobs, "q", "failed");
    let delivery = messagex.delivery();
    messagex.ok("REJECT", json!({"deliveryTag": delivery["deliveryTag"]}));
    wait_for_state(&mut jobs, "failed", "delayed");
}

#[test]
fn browsers_see_jobs_as_json_and_complete_them() {
    let gateway = Gateway::start();
    let mut jobs = connect(&gateway);
    push(&mut jobs, "sse", "a");
    push(&mut jobs, "ws", "b");
    let expected = json!({"n": 7, "text": "\u{e9}"});
    let mut sse = Sse::open(&gateway.address("http"), "queue=sse&ack=auto", &[]);
    let event = sse.next_event().json();
    assert_eq!((&event["data"], &event["type"]), (&expected, &json!("mail")));
    wait_for_state(&mut jobs, "a", "completed");
    let mut ws = Ws::connect(&gateway.address("http"));
    let subscribe = json!({"op": "subscribe", "sub": "s", "queue": "ws", "ack": "explicit", "credit": 2});
    assert_eq!(ws.call(subscribe)["op"], "ok");
    let message = ws.message();
    assert_eq!(message["event"]["data"], expected);
    ws.send(json!({"op": "ack", "sub": "s", "ackIds": [message["ackId"]]}));
    wait_for_state(&mut jobs, "b", "completed");
}

#[test]
fn messages_from_other_protocols_become_jobs_with_retries() {
    let gateway = Gateway::start();
    let mut jobs = connect(&gateway);
    push(&mut jobs, "q", "first");
    let pull = |jobs: &mut Bunqueue| {
        let wait = Value::Number(20_000.0);
        jobs.ok("PULL", [("queue", "q".into()), ("owner", "w".into()), ("timeout", wait)])
    };
    let ack = |jobs: &mut Bunqueue, pulled: &Value| {
        let ack = [("id", pulled.get("job").get("id").clone()), ("token", pulled.get("token").clone())];
        jobs.ok("ACK", ack);
    };
    let first = pull(&mut jobs);
    ack(&mut jobs, &first);
    let mut messagex = MessageX::connect(&gateway.address("messagex"));
    let properties = json!({"type": "from.messagex"});
    let publish =
        json!({"routingKey": "q", "body": {"k": [1, null]}, "persistent": true, "properties": properties});
    messagex.ok("PUBLISH", publish);
    let pulled = pull(&mut jobs);
    let job = pulled.get("job");
    assert_eq!(job.get("name").text(), "from.messagex");
    assert_eq!(*job.get("data"), map([("k", Value::List(vec![1.into(), Value::Nil]))]));
    let fail =
        [("id", job.get("id").clone()), ("token", pulled.get("token").clone()), ("error", "not yet".into())];
    jobs.ok("FAIL", fail);
    let retried = pull(&mut jobs);
    assert_eq!(
        (retried.get("job").get("id"), retried.get("job").get("attempts").number()),
        (job.get("id"), 1.0)
    );
    ack(&mut jobs, &retried);
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    amqp.publish(1, "", "q", 0, NO_PROPERTIES, b"plain");
    let plain = pull(&mut jobs);
    assert_eq!(plain.get("job").get("data").text(), "plain");
    ack(&mut jobs, &plain);
    let status = gateway.http().fetch("/readyz").status;
    assert_eq!(status, 200);
}

#[test]
fn http_and_websocket_workers_report_results_and_errors() {
    let gateway = Gateway::start();
    let mut jobs = connect(&gateway);
    let mut socket = Ws::connect(&gateway.address("http"));
    gateway.admin().post("/queues", json!({"name": "ws"}));
    let subscribed = socket.call(json!({"op": "subscribe", "sub": "s", "queue": "ws", "ack": "explicit"}));
    assert_eq!(subscribed["op"], "ok");
    for queue in ["http", "ws"] {
        let mut work = |id: &str, op: &str, mut report: serde_json::Value| {
            push(&mut jobs, queue, id);
            if queue == "http" {
                report["id"] =
                    gateway.http().get("/v1/queues/http/events?wait=10")[0]["framegateackid"].take();
                gateway.http().post("/v1/acks", json!({format!("{op}s"): [report]}));
            } else {
                report["ackIds"] = json!([socket.message()["ackId"]]);
                report["op"] = op.into();
                report["sub"] = "s".into();
                assert_eq!(socket.call(report)["op"], "ok");
            }
        };
        work(&format!("{queue}-done"), "ack", json!({"result": {"sent": 2}}));
        work(&format!("{queue}-retried"), "nack", json!({"error": "no route"}));
    }

    // A WebSocket's settlement is answered before it is stored. The reply to a later push covers it.
    push(&mut jobs, "later", "later");
    let gateway = gateway.kill_and_restart();
    let mut jobs = connect(&gateway);
    for queue in ["http", "ws"] {
        let result = jobs.ok("GetResult", [("id", format!("{queue}-done").as_str().into())]);
        assert_eq!(result.get("result").get("sent").number(), 2.0, "{queue}");
        let id = format!("{queue}-retried");
        wait_for_state(&mut jobs, &id, "delayed");
        let reply = jobs.ok("GetJob", [("id", id.as_str().into())]);
        assert_eq!(reply.get("job").get("attempts").number(), 1.0, "{id}");
        assert!(gateway.admin().get(&format!("/jobs/{id}")).to_string().contains("no route"), "{id}");
    }
}
