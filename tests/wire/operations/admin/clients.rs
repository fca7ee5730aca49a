//! Connections, consumers and consumer groups.

use harness::peers::amqp::Amqp;
use harness::sharding::TWO_SHARDS;
use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use harness::client::column;

#[test]
fn stuck_consumer_is_found_and_closed() {
    let gateway = Gateway::start_with(Options::default().config(TWO_SHARDS));
    let admin = gateway.admin();
    let mut client = Amqp::login(&gateway.address("amqp"), "billing");
    client.expect_method(harness::amqp_spec::CONNECTION_OPEN_OK);
    client.open(1);
    client.declare("q");
    client.consume("q", "stuck", 0);
    admin.post("/queues/q/publish?vhost=billing", json!({"data": "x"}));
    client.delivery();

    let consumer = admin.get("/consumers?all_vhosts=true&queue=q")["consumers"][0].take();
    let peer = client.socket().local_addr().expect("an address").to_string();
    assert_eq!([&consumer["protocol"], &consumer["peer"], &consumer["vhost"]], ["amqp", &peer, "billing"]);
    assert!(consumer["unacked"] == 1 && consumer["oldest_unacked_ms"].is_u64(), "{consumer}");
    let count = |filter: &str| admin.get(&format!("/consumers?vhost=billing&{filter}"))["total"].take();
    let filters = [&format!("connection={}", consumer["connection"]), "connection=999999", "group=g"];
    assert_eq!(filters.map(count), [1, 0, 0]);
    let path = format!("/connections/{}", consumer["connection"]);
    let connection = admin.get(&format!("{path}?vhost=billing"));
    assert!(connection["peer"] == peer && connection["unacked"] == 1, "{connection}");

    admin.delete(&format!("{path}?vhost=billing&reason=stuck"));
    while client.next_frame().is_some() {}
    wait_until("the requeue", || (admin.get("/queues/q?vhost=billing")["ready"] == 1).then_some(()));
    admin.fails("DELETE /connections/999999", Value::Null, 404, "connection 999999 does not exist");
    admin.fails("GET /connections/first", Value::Null, 400, "invalid connection id \"first\"");
}

#[test]
fn event_stream_is_listed_and_closed_but_a_route_is_not_closed() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let mut stream = Sse::open(&gateway.address("http"), "topic=orders", &[]);
    admin.post("/routes", json!({"name": "copy", "from": "queue:a", "to": "queue:b"}));
    let find = |field: &str, value: &str| {
        let connections = admin.get("/connections")["connections"].take();
        connections.as_array().expect("a list").iter().find(|row| row[field] == value).cloned()
    };
    let route = wait_until("the route", || find("label", "route copy"));
    admin.fails(&format!("DELETE /connections/{}", route["id"]), Value::Null, 409, "belongs to the server");
    let subscriber = wait_until("the subscriber", || find("transport", "sse"));
    assert_eq!(subscriber["subscriptions"], json!(["orders"]));
    let total = |filter: &str| admin.get(&format!("/connections?{filter}"))["total"].take();
    assert_eq!(["topic=orders", "topic=orders.eu", "clients_only=true"].map(total), [1, 0, 1]);
    admin.delete(&format!("/connections/{}", subscriber["id"]));
    while stream.try_next().expect("the stream ends").is_some() {}
}

#[test]
fn group_shows_its_lag_and_is_repositioned_and_deleted() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    assert_eq!(gateway.http().fetch("/v1/topics/t/events?group=g&ack=auto").status, 200);
    for _ in 0..3 {
        assert_eq!(gateway.http().publish_bytes("t", b"x").status, 202);
    }
    assert_eq!(column(&admin.get("/groups?topic=t")["groups"], "lag"), json!([3]));
    assert_eq!(admin.get("/groups?topic=other")["total"], 0);
    let topic = admin.get("/topics/t");
    assert_eq!(column(&topic["groups"], "name"), json!(["g"]));
    let second = topic["first_offset"].as_u64().expect("an offset") + 1;
    for (position, lag) in [
        (json!({"to": "latest"}), 0),
        (json!({"offset": second}), 2),
        (json!({"time_ms": 1}), 3),
        (json!({"to": "earliest"}), 3),
    ] {
        assert_eq!(admin.post("/topics/t/groups/g/seek", position)["lag"], lag);
    }
    admin.fails("POST /topics/t/groups/g/seek", json!({"to": "lastest"}), 400, "invalid to \"lastest\"");
    admin.fails("POST /topics/t/groups/g/seek", json!({"to": "latest", "offset": 1}), 400, "exactly one");
    admin.delete("/topics/t/groups/g");
    admin.fails("DELETE /topics/t/groups/g", Value::Null, 404, "'g' does not exist");
}
