//! What a refusal tells the client and the operator.

use harness::login::Login;
use harness::messagex::MessageX;
use harness::problems::{self, ROOT, includes};
use harness::{Gateway, Options, wait_until};
use serde_json::json;

#[test]
fn a_forbidden_publish_names_the_queue_whose_permission_is_enough() {
    let gateway = Gateway::start_with(Options::default().config(&problems::config()));
    let admin = gateway.admin().token(ROOT);
    let mut client = Login { gateway: &gateway, user: "names" }.messagex();
    for name in ["invoices", "shop.orders"] {
        admin.post("/queues", json!({"name": name}));
    }
    for (field, mandatory) in [("queueName", false), ("queueName", true), ("routingKey", false)] {
        let message = |queue: &str| json!({field: queue, "body": 1, "mandatory": mandatory});
        let failure = client.call("PUBLISH", message("invoices")).expect_err("a refusal");
        assert!(failure.message.starts_with("Access to queue 'invoices'"), "{field}: {failure:?}");
        client.ok("PUBLISH", message("shop.orders"));
    }
    let listed = admin.get("/problems");
    let part = json!({"reason": "write_forbidden", "kind": "queue", "destination": "invoices", "count": 3});
    assert!(listed["total"] == 1 && includes(&listed["problems"][0], &part), "{listed}");
}

#[test]
fn request_and_reply_need_only_the_scopes_in_the_manual() {
    let config = "[[auth.tokens]]\nname = 'caller'\ntoken = 'caller'\n\
        scopes = ['write:queue:prices', 'configure:queue:mx.gen-*', 'read:queue:mx.gen-*']\n\
        [[auth.tokens]]\nname = 'responder'\ntoken = 'responder'\n\
        scopes = ['read:queue:prices', 'write:queue:mx.gen-*', 'write:queue:framegate.reply.*']\n";
    let gateway = Gateway::start_with(Options::default().config(&(problems::config() + config)));
    gateway.admin().token(ROOT).post("/queues", json!({"name": "prices"}));
    let [mut caller, mut responder] = ["caller", "responder"].map(|token| {
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.ok("AUTH", json!({"token": token}));
        client
    });
    responder.consume("prices", 1);
    let mut answer = || {
        let request = responder.delivery();
        let properties = json!({"correlationId": request["properties"]["correlationId"]});
        let queue = &request["properties"]["replyTo"];
        responder.ok("PUBLISH", json!({"queueName": queue, "body": 12, "properties": properties}));
        responder.ack(&request);
    };
    let queue = caller.ok("QUEUE_DECLARE", json!({"name": "", "exclusive": true}))["name"].clone();
    caller.ok("CONSUME", json!({"queueName": queue, "autoAck": true}));
    let properties = json!({"replyTo": queue, "correlationId": "1"});
    caller.ok("PUBLISH", json!({"queueName": "prices", "body": "teapot", "properties": properties}));
    answer();
    assert_eq!(caller.delivery()["body"], 12);

    let http = gateway.http().token("caller").header("Content-Type", "text/plain");
    let request =
        std::thread::spawn(move || http.send_text("POST /v1/queues/prices/request", "teapot").status);
    answer();
    assert_eq!(request.join().expect("a response"), 200);
}

#[test]
fn oversized_publishes_are_problems_and_consuming_a_topic_is_none() {
    let gateway = Gateway::start();
    let address = gateway.address("messagex");
    let mut client = MessageX::connect(&address);
    client.ok("TOPIC_PUBLISH", json!({"topic": "t", "body": 1}));
    client.consume("t", 1);
    assert_eq!(gateway.admin().get("/problems")["total"], 0);

    let expect_listed = |count: f64, text: &str| {
        wait_until(text, || {
            (gateway.metric("framegate_problems_total{reason=\"too_large\"}") == count).then_some(())
        });
        let listed = gateway.admin().get("/problems?reason=too_large").to_string();
        assert!(listed.contains(text), "{text}: {listed}");
    };
    let mut lines = MessageX::connect_with_lines(&address);
    lines.write_frame(format!("{{{}", " ".repeat(1 << 20)).as_bytes()).expect("write");
    expect_listed(1.0, "Line exceeds 1048576 bytes");
    let message = json!({"topic": "big", "body": "x".repeat((1 << 20) - 1000)});
    assert_eq!(client.fails("TOPIC_PUBLISH", message), "MESSAGE_TOO_LARGE");
    expect_listed(2.0, "big");
    assert_eq!(gateway.http().post_large("/v1/topics/huge/events", "text/plain", &"x".repeat(2 << 20)), 413);
    expect_listed(3.0, "topic 'huge'");
}

#[test]
fn options_of_keys_filters_and_groups_are_checked() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    for (command, mut payload, text) in [
        ("TOPIC_PUBLISH", json!({"body": 1, "idempotencyKey": ""}), "must not be empty"),
        ("TOPIC_PUBLISH", json!({"body": 1, "idempotencyKey": "k", "ephemeral": true}), "excludes"),
        ("TOPIC_PUBLISH", json!({"body": 1, "idempotencyKey": "k", "persistent": false}), "not persistent"),
        ("TOPIC_SUBSCRIBE", json!({"filter": "type = 'a'"}), "'filter' is not an object"),
        ("TOPIC_SUBSCRIBE", json!({"filter": {"like": {}}}), "'filter' at /like is an unknown dialect"),
        ("TOPIC_SUBSCRIBE", json!({"filter": vec![0; 100_000]}), "too many values"),
        ("GROUP_CONSUME", json!({"group": "g", "filter": {"sql": "TRUE"}}), "cannot use the sql dialect"),
        ("GROUP_CONSUME", json!({"group": "g", "from": "last_per_topic"}), "not 'last_per_topic'"),
        ("GROUP_CONSUME", json!({"group": "g", "distribution": "round"}), "not 'round'"),
    ] {
        payload["topic"] = "t".into();
        let failure = client.call(command, payload).expect_err(text);
        assert!(failure.code == "VALIDATION_ERROR" && failure.message.contains(text), "{text}: {failure:?}");
    }
    assert_eq!(gateway.admin().get("/groups")["total"], 0);
}
