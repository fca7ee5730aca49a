//! The message inspector, and excerpts of stored messages.

use harness::peers::amqp::Amqp;
use harness::sse::Sse;
use harness::{Gateway, Options};
use serde_json::{Value, json};

use super::console::start_secured;
use harness::client::{Client, column};

fn delivery<'a>(inspection: &'a Value, adaptor: &str) -> &'a Value {
    let mut deliveries = inspection["deliveries"].as_array().expect("deliveries").iter();
    deliveries.find(|delivery| delivery["adaptor"] == adaptor).expect(adaptor)
}

/// Inspects the first message of a queue or topic.
fn inspect(admin: &Client, object: &str) -> Value {
    let seq = admin.get(&format!("{object}/messages?data_max=0"))["messages"][0]["seq"].take();
    admin.get(&format!("{object}/messages/{seq}"))
}

#[test]
fn preview_matches_what_a_subscriber_receives() {
    // Unlike a packaged server, this binary has the example plugins that the test's own registry lists.
    let options = Options { binary: Some(harness::gateway::binary()), ..Options::default() };
    let gateway = Gateway::start_with(options);
    let admin = gateway.admin();
    let mut events = Sse::open(&gateway.address("http"), "topic=t", &[]);
    // The MessagePack form of {"a":1}.
    let message = json!({
        "key": "t", "data_base64": "gaFhAQ==", "content_type": "application/msgpack",
        "headers": {"region": "eu"},
    });
    admin.post("/exchanges/amq.topic/publish", message);
    let received = events.next_event().json();

    let inspection = inspect(&admin, "/topics/t");
    assert_eq!(inspection["frame"]["data"]["base64"], "gaFhAQ==");
    let adaptors = framegate_adaptor_api::adaptor::Adaptors::collect().expect("the registry");
    for adaptor in adaptors.iter() {
        assert_eq!(delivery(&inspection, adaptor.name())["error"], Value::Null, "{}", adaptor.name());
    }
    let body = |adaptor| -> Value {
        serde_json::from_str(delivery(&inspection, adaptor)["body"]["text"].as_str().expect(adaptor))
            .expect(adaptor)
    };
    let event = body("cloudevents");
    for member in ["id", "source", "type", "data", "region"] {
        assert_eq!(event[member], received[member], "{member}");
    }
    assert_eq!([body("amqp"), body("messagex")], [json!({"a": 1}), json!({"a": 1})]);
    assert_eq!(body("a2a")["parts"][0]["data"], json!({"a": 1}));
    for (adaptor, name, value) in [
        ("amqp", "content_type", "application/json"),
        ("amqp", "headers.region", "eu"),
        ("bunqueue", "data", "{\"a\":1}"),
    ] {
        let fields = delivery(&inspection, adaptor)["fields"].as_array().expect("fields");
        assert!(fields.contains(&json!({"name": name, "value": value})), "{fields:?}");
    }
}

#[test]
fn inspection_is_bounded_and_changes_nothing() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.declare("q");
    client.publish(1, "", "q", 0, &[0, 0], "€".repeat(30_000).as_bytes());
    // The reply proves that the broker has handled the publish.
    client.declare("barrier");

    let mut inspection = inspect(&admin, "/queues/q");
    // Each adaptor adds a part, and the bound is for those of the product.
    let deliveries = inspection["deliveries"].as_array_mut().expect("deliveries");
    deliveries.retain(|delivery| !harness::lines::EXAMPLES.iter().any(|name| delivery["adaptor"] == *name));
    let amqp10 =
        deliveries.extract_if(.., |delivery| delivery["adaptor"] == "amqp10").next().expect("AMQP 1.0");
    assert!(amqp10.to_string().len() < 18_000);
    let data = &inspection["frame"]["data"];
    assert_eq!([&data["bytes"], &data["truncated"]], [&json!(90_000), &json!(true)]);
    assert_eq!(data["text"], "€".repeat(16 * 1024 / 3));
    assert!(inspection.to_string().len() < 233_000);
    let peeked = admin.get("/queues/q/messages?data_max=4")["messages"][0].take();
    assert_eq!(
        [&peeked["data"], &peeked["redelivered"], &peeked["held"]],
        [&json!("€"), &json!(false), &json!(false)]
    );
    assert_eq!(admin.get("/queues/q")["counts"]["fetched"], 0);
    admin.fails("GET /queues/q/messages/99", Value::Null, 404, "queue 'q' has no message 99");
    admin.fails("GET /queues/q/messages/x", Value::Null, 400, "invalid seq \"x\"");
}

#[test]
fn adaptor_explains_why_it_cannot_deliver_a_message() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/queues", json!({"name": "q"}));
    let headers: Value = (0..50).map(|index| (format!("h{index}"), "x".repeat(4000))).collect();
    admin.post("/queues/q/publish", json!({"data": "x", "headers": headers}));

    let inspection = inspect(&admin, "/queues/q");
    let error = delivery(&inspection, "amqp")["error"].as_str().expect("an error");
    assert!(error.contains("bytes of properties do not fit a frame"), "{error}");
    assert_eq!(delivery(&inspection, "stomp")["head"]["truncated"], true);
    assert_eq!(inspection["message"]["truncated"], true);
    assert!(inspection.to_string().len() < 200_000);
}

#[test]
fn topic_is_read_in_pages() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/topics", json!({"name": "t"}));
    for data in ["a", "b", "c"] {
        admin.post("/exchanges/amq.topic/publish", json!({"key": "t", "data": data}));
    }
    let first = admin.get("/topics/t/messages?max=2");
    assert_eq!((column(&first["messages"], "data"), &first["more"]), (json!(["a", "b"]), &json!(true)));
    let rest = admin.get(&format!("/topics/t/messages?after={}", first["messages"][1]["seq"]));
    assert_eq!((column(&rest["messages"], "data"), &rest["more"]), (json!(["c"]), &json!(false)));
    admin.fails(&format!("GET /topics/t/messages/{}", u64::MAX), Value::Null, 404, "has no message");
}

#[test]
fn monitoring_user_without_read_permission_sees_no_payload() {
    let (_gateway, admin, monitor) = start_secured();
    admin.post("/topics", json!({"name": "t"}));
    admin.post("/queues", json!({"name": "q"}));
    admin.post("/bindings", json!({"exchange": "amq.topic", "queue": "q", "key": "t"}));
    admin.post("/exchanges/amq.topic/publish", json!({"key": "t", "data": "classified"}));
    for object in ["/queues/q", "/topics/t"] {
        let seq = inspect(&admin, object)["message"]["seq"].take();
        monitor.fails(&format!("GET {object}/messages"), Value::Null, 403, "refused for user 'mona'");
        monitor.fails(&format!("GET {object}/messages/{seq}"), Value::Null, 403, "refused for user 'mona'");
        monitor.get(&format!("{object}/history"));
    }
}
