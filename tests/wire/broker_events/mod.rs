//! Broker events: their order and content, their delivery over several protocols, and that none are built
//! without a binding.

use harness::messagex::MessageX;
use harness::peers::mqtt;
use harness::receiver::Receiver;
use harness::websocket::Ws;
use harness::{Gateway, Options};
use serde_json::{Value, json};

const EVENTS: &str = "amq.framegate.event";

struct Event {
    key: String,
    subject: String,
    body: Value,
}

fn connect(gateway: &Gateway) -> MessageX {
    MessageX::connect(&gateway.address("messagex"))
}

/// Connects and binds the durable queue `events` to the given event keys.
fn watch(gateway: &Gateway, keys: &[&str]) -> MessageX {
    let mut client = connect(gateway);
    client.declare("events");
    for key in keys {
        client.ok("QUEUE_BIND", json!({"queueName": "events", "exchangeName": EVENTS, "routingKey": key}));
    }
    client
}

/// Receives the next event and checks the properties that all events share.
fn next_event(client: &mut MessageX) -> Event {
    let delivery = client.delivery();
    client.ack(&delivery);
    let key = delivery["routingKey"].as_str().expect("a key").to_owned();
    assert_eq!((&delivery["exchangeName"], &delivery["properties"]["type"]), (&json!(EVENTS), &json!(key)));
    assert!(delivery["properties"]["timestamp"].as_u64().expect("a time") > 1_600_000_000_000, "{delivery}");
    let subject = delivery["headers"]["cloudEvents:subject"].as_str().unwrap_or_default().to_owned();
    Event { key, subject, body: delivery["body"].clone() }
}

/// Receives events up to and including the one with the key `last`.
fn events_until(client: &mut MessageX, last: &str) -> Vec<Event> {
    let mut events = Vec::new();
    loop {
        let event = next_event(client);
        let is_last = event.key == last;
        events.push(event);
        if is_last {
            return events;
        }
    }
}

fn keys(events: &[Event]) -> Vec<&str> {
    events.iter().map(|event| event.key.as_str()).collect()
}

#[test]
fn client_activity_and_restarts_emit_events_in_order() {
    let gateway = Gateway::start();
    let mut watcher = watch(&gateway, &["#"]);
    watcher.consume("events", 100);
    // The watcher first sees its own binding and consumer.
    assert_eq!(
        keys(&events_until(&mut watcher, "consumer.created")),
        ["binding.created", "consumer.created"]
    );

    let mut client = connect(&gateway);
    client.ok("EXCHANGE_DECLARE", json!({"name": "shop", "type": "direct", "durable": true}));
    client.declare("orders");
    client.ok("QUEUE_BIND", json!({"queueName": "orders", "exchangeName": "shop", "routingKey": "new"}));
    client.ok("CONSUME", json!({"queueName": "orders", "consumerTag": "worker"}));
    let publish = |id: &str, key: &str| {
        json!({"exchangeName": "shop", "routingKey": key, "body": id, "persistent": true, "mandatory": true,
            "properties": {"messageId": id}})
    };
    let mut tags = Vec::new();
    for id in ["m1", "m2", "m3"] {
        client.ok("PUBLISH", publish(id, "new"));
        tags.push(client.delivery()["deliveryTag"].clone());
    }
    client.ok("ACK", json!({"deliveryTag": tags[0]}));
    client.ok("NACK", json!({"deliveryTag": tags[1], "requeue": false}));
    client.ok("REJECT", json!({"deliveryTag": tags[2], "requeue": true}));
    let redelivery = client.delivery();
    client.ack(&redelivery);
    assert_eq!(client.fails("PUBLISH", publish("m4", "nobody")), "UNROUTABLE");
    client.ok("PUBLISH", json!({"queueName": "orders", "body": "m5"}));
    client.delivery();
    client.ok("QUEUE_PURGE", json!({"name": "orders"}));
    client.ok("QUEUE_UNBIND", json!({"queueName": "orders", "exchangeName": "shop", "routingKey": "new"}));
    client.ok("CANCEL", json!({"consumerTag": "worker"}));
    client.ok("QUEUE_DELETE", json!({"name": "orders"}));
    client.ok("EXCHANGE_DELETE", json!({"name": "shop"}));
    client.ok("DISCONNECT", json!({}));

    let events = events_until(&mut watcher, "connection.close");
    let mut expected = vec!["connection.open", "exchange.created", "queue.created", "binding.created"];
    expected.push("consumer.created");
    for _ in 0..3 {
        expected.extend(["message.published", "message.routed", "message.delivered"]);
    }
    expected.extend(["message.acked", "message.nacked", "message.rejected", "message.delivered"]);
    expected.extend(["message.acked", "message.published", "message.returned", "message.published"]);
    expected.extend(["message.routed", "message.delivered", "queue.purged", "binding.deleted"]);
    expected.extend(["consumer.cancelled", "queue.deleted", "exchange.deleted", "connection.close"]);
    assert_eq!(keys(&events), expected);

    let with_key = |key: &str| -> Vec<&Event> { events.iter().filter(|event| event.key == key).collect() };
    let connection = with_key("connection.open")[0].body["connection"].clone();
    let assert_fields = |key: &str, index: usize, expected: Value| {
        let Event { subject, body, .. } = with_key(key)[index];
        for (name, value) in expected.as_object().expect("an object") {
            let actual = if name == "subject" { &json!(subject) } else { &body[name] };
            assert_eq!(actual, value, "{name} of {key}: {body}");
        }
    };
    assert!(with_key("connection.open")[0].body["label"].as_str().expect("a label").starts_with("messagex "));
    assert_fields(
        "exchange.created",
        0,
        json!({"subject": "shop", "exchange": "shop", "type": "direct", "durable": true}),
    );
    assert_fields(
        "queue.created",
        0,
        json!({"subject": "orders", "queue": "orders", "durable": true, "exclusive": false}),
    );
    assert_fields("binding.created", 0, json!({"exchange": "shop", "queue": "orders", "routing_key": "new"}));
    assert_fields(
        "consumer.created",
        0,
        json!({"subject": "orders", "queue": "orders", "connection": connection}),
    );
    assert_fields(
        "message.published",
        0,
        json!({"subject": "m1", "message": "m1", "exchange": "shop", "routing_key": "new"}),
    );
    assert_fields("message.routed", 0, json!({"message": "m1", "queues": ["orders"]}));
    assert_fields(
        "message.delivered",
        0,
        json!({"message": "m1", "queue": "orders", "tag": 1, "redelivered": false}),
    );
    assert_fields("message.delivered", 3, json!({"message": "m3", "tag": 3, "redelivered": true}));
    assert_fields("message.acked", 0, json!({"queue": "orders", "tag": 1, "count": 1, "multiple": false}));
    assert_fields("message.nacked", 0, json!({"queue": "orders", "tag": 2, "requeue": false}));
    assert_fields("message.rejected", 0, json!({"queue": "orders", "tag": 3, "requeue": true}));
    assert_fields(
        "message.returned",
        0,
        json!({"message": "m4", "code": 312, "text": "NO_ROUTE", "routing_key": "nobody"}),
    );
    assert_fields("queue.purged", 0, json!({"queue": "orders", "count": 0}));
    assert_fields("queue.deleted", 0, json!({"queue": "orders", "messages": 1}));
    assert_fields("exchange.deleted", 0, json!({"exchange": "shop"}));
    assert_fields(
        "connection.close",
        0,
        json!({"connection": connection, "reason": "closed by the session"}),
    );

    // `broker.stopped` is the last event of the old process, and `broker.started` the first of the new one.
    let gateway = gateway.restart();
    let mut watcher = connect(&gateway);
    watcher.consume("events", 100);
    let stopped = next_event(&mut watcher);
    let started = next_event(&mut watcher);
    assert_eq!((stopped.key.as_str(), started.key.as_str()), ("broker.stopped", "broker.started"));
    let http = started.body["listeners"]["http"].as_str().expect("HTTP listener address");
    assert_eq!(http, gateway.address("http"));
    assert_eq!(next_event(&mut watcher).key, "connection.open");
}

#[test]
fn events_without_a_binding_are_not_built() {
    let gateway = Gateway::start();
    let mut client = watch(&gateway, &["queue.purged", "broker.*"]);
    client.declare("q");
    for n in 0..10 {
        client.publish("q", &json!(n));
        client.get("q").expect("a message");
    }
    assert!(gateway.metric("framegate_events_total") < 0.5);
    client.ok("QUEUE_PURGE", json!({"name": "q"}));
    assert!((gateway.metric("framegate_events_total") - 1.0).abs() < 0.5);
    let history = gateway.admin().fetch("/events?after=0");
    let history: Value = serde_json::from_str(&history.text()).expect("valid JSON");
    let event = &history["events"][0];
    assert_eq!((&event["type"], &event["subject"]), (&json!("queue.purged"), &json!("q")), "{history}");
    assert_eq!(event["data"], json!({"queue": "q", "count": 0}));
}

#[test]
fn websocket_receives_events_through_an_exchange_binding() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.ok(
        "EXCHANGE_BIND",
        json!({"destinationExchange": "amq.topic", "exchangeName": EVENTS, "routingKey": "queue.*"}),
    );
    let mut ws = Ws::connect(&gateway.address("http"));
    ws.subscribe("s", "queue.*");
    client.declare("q");
    let message = ws.message();
    assert_eq!(message["event"]["type"], "queue.created", "{message}");
    assert_eq!(message["event"]["subject"], "q", "{message}");
    let forged = json!({"exchangeName": EVENTS, "routingKey": "queue.created", "body": 1});
    assert_eq!(client.fails("PUBLISH", forged), "RESOURCE_RESERVED");
}

#[test]
fn mqtt_clients_and_webhooks_learn_that_a_device_has_connected_and_left() {
    let config = "listeners.mqtt.addr = '127.0.0.1:0'\n\
        [protocols.cloudevents.webhooks]\nplain_http = true\nallow_addresses = ['127.0.0.1']\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let receiver = Receiver::start();
    let hook = json!({"sink": receiver.url(), "config": {"topic": "connection.close"}});
    gateway.http().post("/v1/subscriptions", hook);
    let mut watcher = mqtt::v5("watcher").open(&gateway);
    watcher.subscribe("connection/+", 1);
    gateway
        .admin()
        .post("/bindings", json!({"exchange": EVENTS, "to_exchange": "amq.topic", "key": "connection.*"}));

    mqtt::v5("sensor-7").open(&gateway).disconnect();
    for topic in ["connection/open", "connection/close"] {
        let message = watcher.take();
        let body: Value = serde_json::from_str(&message.body()).expect("JSON");
        assert_eq!([&message.topic, body["client_id"].as_str().unwrap_or_default()], [topic, "sensor-7"]);
    }
    let request = receiver.post().json();
    assert!(request.to_string().contains(r#""client_id":"sensor-7""#), "{request}");
}

#[test]
fn a_topic_stream_causes_connection_events() {
    let gateway = Gateway::start();
    let mut watcher = watch(&gateway, &["connection.*"]);
    watcher.consume("events", 10);
    drop(gateway.http().subscribe("topic=news"));
    let events = events_until(&mut watcher, "connection.close");
    let seen: Vec<_> = events.iter().map(|event| json!([event.key, event.body["label"]])).collect();
    assert_eq!(seen, ["connection.open", "connection.close"].map(|key| json!([key, "cloudevents sse news"])));
}
