//! Finding one message, and deleting or moving it.

use harness::Gateway;
use harness::amqp_spec::*;
use harness::client::column;
use harness::peers::amqp::{Amqp, args};
use serde_json::{Value, json};

#[test]
fn a_search_matches_the_payload_id_key_and_headers_in_any_case() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/queues", json!({"name": "all"}));
    admin.post("/topics", json!({"name": "a.north"}));
    admin.post("/bindings", json!({"exchange": "amq.topic", "queue": "all", "key": "#"}));
    for message in [
        json!({"key": "a.north", "data": "Grüße"}),
        json!({"key": "a.north", "data": "second", "headers": {"id": "order-17", "tenant": "acme", "n": 4312}}),
        json!({"key": "a.south", "data": "third"}),
    ] {
        admin.post("/exchanges/amq.topic/publish", message);
    }
    for (source, text, found) in [
        ("queues/all", "GR%C3%9C", json!(["Grüße"])),
        ("queues/all", "order-17", json!(["second"])),
        ("queues/all", "Acme", json!(["second"])),
        ("queues/all", "south", json!(["third"])),
        ("queues/all", "nothing", json!([])),
        ("topics/a.north", "4312", json!(["second"])),
    ] {
        let page = admin.get(&format!("/{source}/messages?search={text}"));
        assert_eq!(
            [column(&page["messages"], "data"), page["more"].clone()],
            [found, json!(false)],
            "{text}"
        );
    }
}

#[test]
fn a_long_search_takes_several_bounded_requests() {
    let gateway = Gateway::start();
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.declare("orders");
    client.pipeline(|client| {
        for order in 0..10_100 {
            client.publish(1, "", "orders", 0, PERSISTENT, format!("order {order}.").as_bytes());
        }
    });
    gateway.admin().wait_for_ready("orders", 10_100);
    let first = gateway.admin().get("/queues/orders/messages?search=10050.");
    assert_eq!([&first["messages"], &first["more"]], [&json!([]), &json!(true)]);
    let second =
        gateway.admin().get(&format!("/queues/orders/messages?search=10050.&after={}", first["next"]));
    assert_eq!(column(&second["messages"], "data"), json!(["order 10050."]));
    assert_eq!(second["next"], Value::Null);
}

#[test]
fn one_message_is_deleted_or_sent_back_for_good_unless_a_consumer_holds_it() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/queues", json!({"name": "dead"}));
    admin.post("/queues", json!({"name": "work", "dead_letter_exchange": "", "dead_letter_key": "dead"}));
    let mut client = Amqp::connect(&gateway.address("amqp"));
    for (tag, body) in (1..).zip(["held", "deleted", "returned", "left"]) {
        client.publish(1, "", "work", 0, PERSISTENT, body.as_bytes());
        client.get("work").expect("a message");
        client.send_method(1, BASIC_REJECT, args().longlong(tag).octet(0));
    }
    admin.wait_for_ready("dead", 4);
    let numbers = column(&admin.get("/queues/dead/messages")["messages"], "seq");
    let [held, deleted, returned] =
        [0, 1, 2].map(|index| format!("/queues/dead/messages/{}", numbers[index]));
    client.get("dead").expect("a message");
    admin.expect(409, &format!("DELETE {held}"), &Value::Null);
    admin.expect(409, &format!("POST {held}/move"), &json!({}));

    admin.delete(&deleted);
    admin.fails(&format!("DELETE {deleted}"), Value::Null, 404, "has no message");
    admin.fails(&format!("POST {returned}/move"), json!({"target": "nowhere"}), 404, "nowhere");
    assert_eq!(admin.post(&format!("{returned}/move"), json!({})), json!({"target": "work"}));
    assert_eq!(admin.get("/queues/dead")["discarded"], json!({"deleted": 1}));

    let gateway = gateway.kill_and_restart();
    let bodies =
        |queue| column(&gateway.admin().get(&format!("/queues/{queue}/messages"))["messages"], "data");
    assert_eq!([bodies("dead"), bodies("work")], [json!(["held", "left"]), json!(["returned"])]);
}
