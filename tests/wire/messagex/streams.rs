//! Tests MessageX stream queues and the HTTP API.

use harness::messagex::MessageX;
use harness::{Gateway, Options, http};
use serde_json::{Value, json};

fn connect(gateway: &Gateway) -> MessageX {
    MessageX::connect(&gateway.address("messagex"))
}

fn declare_stream(client: &mut MessageX, name: &str) {
    let arguments = json!({"queueType": "stream", "maxAge": "1h", "maxLengthBytes": 1_000_000});
    let declared = client.ok("QUEUE_DECLARE", json!({"name": name, "durable": true, "arguments": arguments}));
    assert_eq!((&declared["name"], &declared["durable"]), (&json!(name), &json!(true)));
}

fn bodies(client: &mut MessageX, count: usize) -> Vec<Value> {
    (0..count).map(|_| client.delivery()["body"].clone()).collect()
}

#[test]
fn stream_consumers_choose_offsets_and_acks_restore_credit() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_stream(&mut client, "log");
    client.ok("QUEUE_BIND", json!({"queueName": "log", "exchangeName": "amq.fanout"}));
    for n in 0..4 {
        client.publish("log", &json!(n));
    }
    client.ok(
        "PUBLISH",
        json!({"exchangeName": "amq.fanout", "routingKey": "", "body": 4, "persistent": true}),
    );
    let consume =
        |from: Value| json!({"queueName": "log", "prefetch": 2, "arguments": {"streamOffset": from}});
    let tag = client.ok("CONSUME", consume(json!("first")))["consumerTag"].clone();
    let first = client.delivery();
    let second = client.delivery();
    assert_eq!(
        (&first["body"], &first["offset"], &first["queueName"]),
        (&json!(0), &json!(0), &json!("log"))
    );
    client.ok("PING", json!({}));
    assert_eq!(
        client.ok("ACK", json!({"deliveryTag": second["deliveryTag"], "multiple": true})),
        json!({"acked": 2})
    );
    assert_eq!(bodies(&mut client, 2), [2, 3]);
    client.ok("CANCEL", json!({"consumerTag": tag}));
    for (from, expected) in [(json!(3), vec![3, 4]), (json!("last"), vec![4]), (json!("1h"), vec![0, 1])] {
        let mut other = connect(&gateway);
        other.ok("CONSUME", consume(from));
        assert_eq!(bodies(&mut other, expected.len()), expected);
    }
    let mut live = connect(&gateway);
    live.ok("CONSUME", json!({"queueName": "log", "autoAck": true}));
    client.publish("log", &json!("now"));
    assert_eq!(live.delivery()["body"], "now");
}

#[test]
fn stream_supports_inspection_and_deletion_but_not_get_or_purge() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_stream(&mut client, "log");
    declare_stream(&mut client, "log");
    client.publish("log", &json!(1));
    let info = client.ok("QUEUE_GET", json!({"name": "log"}));
    let arguments = json!({"queueType": "stream", "maxAge": 3_600_000, "maxLengthBytes": 1_000_000});
    assert_eq!((&info["messageCount"], &info["arguments"]), (&json!(1), &arguments));
    assert_eq!(client.ok("QUEUE_LIST", json!({}))["queues"], json!([info]));
    client.ok("QUEUE_DECLARE", json!({"name": "log", "passive": true}));
    for (command, payload) in [
        ("GET", json!({"queueName": "log"})),
        ("QUEUE_PURGE", json!({"name": "log"})),
        (
            "QUEUE_DECLARE",
            json!({"name": "log", "durable": true, "arguments": {"queueType": "stream", "maxAge": "2h"}}),
        ),
        ("QUEUE_DECLARE", json!({"name": "s", "durable": false, "arguments": {"queueType": "stream"}})),
        ("QUEUE_DECLARE", json!({"name": "s", "durable": true, "arguments": {"maxAge": "1h"}})),
    ] {
        assert_eq!(client.fails(command, payload.clone()), "PRECONDITION_FAILED", "{command} {payload}");
    }
    let invalid = json!({"queueName": "log", "arguments": {"streamOffset": "never"}});
    assert_eq!(client.fails("CONSUME", invalid), "VALIDATION_ERROR");
    assert_eq!(client.fails("QUEUE_DELETE", json!({"name": "log", "ifEmpty": true})), "QUEUE_NOT_EMPTY");
    assert_eq!(client.ok("QUEUE_DELETE", json!({"name": "log"})), json!({"name": "log", "messageCount": 1}));
    assert_eq!(client.fails("CONSUME", json!({"queueName": "log"})), "QUEUE_NOT_FOUND");
}

#[test]
fn topic_is_consumed_as_a_filtered_stream() {
    let gateway = Gateway::start();
    let event =
        |id: &str| json!({"specversion": "1.0", "id": id, "source": "/s", "type": "kind", "data": id});
    gateway.http().publish("t", &event("1"));
    let mut client = connect(&gateway);
    client.ok("CONSUME", json!({"queueName": "t", "arguments": {"x-stream-offset": "first"}}));
    let received = client.delivery();
    assert_eq!((&received["messageId"], &received["body"]), (&json!("1"), &json!("1")));
    for (body, colour) in [(1, json!("red")), (2, json!("blue")), (3, Value::Null), (4, json!("red"))] {
        let headers = if colour.is_null() { json!({}) } else { json!({"x-stream-filter-value": colour}) };
        client.ok(
            "PUBLISH",
            json!({"exchangeName": "amq.topic", "routingKey": "t", "body": body, "headers": headers}),
        );
    }
    let mut red = connect(&gateway);
    let from = json!({"streamOffset": 1, "streamFilter": "red"});
    red.ok("CONSUME", json!({"queueName": "t", "arguments": from}));
    assert_eq!(bodies(&mut red, 2), [1, 4]);
    let mut others = connect(&gateway);
    let from = json!({"streamOffset": 1, "streamFilter": ["blue"], "streamMatchUnfiltered": true});
    others.ok("CONSUME", json!({"queueName": "t", "arguments": from}));
    assert_eq!(bodies(&mut others, 2), [2, 3]);
    let mut amqp_names = connect(&gateway);
    let from = json!({"x-stream-offset": 1, "x-stream-filter": "blue", "x-stream-match-unfiltered": true});
    amqp_names.ok("CONSUME", json!({"queueName": "t", "arguments": from}));
    assert_eq!(bodies(&mut amqp_names, 2), [2, 3]);
}

#[test]
fn http_api_serves_health_and_lists() {
    let config = "[[auth.users]]\nname = \"root\"\npassword = \"secret\"\ntags = [\"administrator\"]\n\
                  permissions = [{ vhost = \"/\", configure = \".*\", write = \".*\", read = \".*\" }]\n";
    let args = vec!["--listen".to_owned(), "messagex-http=127.0.0.1:0".to_owned()];
    let gateway = Gateway::start_with(Options { args, ..Options::default() }.config(config));
    let address = gateway.address("messagex-http");
    let get = |path: &str, headers: &[(&str, &str)]| http::Client::new(&address).headers(headers).fetch(path);
    assert_eq!((get("/health", &[]).status, get("/health", &[]).json()), (200, json!({"status": "ok"})));
    assert_eq!(get("/api/queues", &[]).status, 401);
    let mut client = connect(&gateway);
    client.ok("AUTH", json!({"username": "root", "password": "secret"}));
    client.declare("q");
    declare_stream(&mut client, "log");
    // The credentials are `root:secret`.
    let login = [("Authorization", "Basic cm9vdDpzZWNyZXQ=")];
    let queues = get("/api/queues", &login).json();
    assert_eq!((&queues["queues"][0]["name"], &queues["queues"][1]["name"]), (&json!("q"), &json!("log")));
    for (path, name) in [("exchanges", "exchanges"), ("bindings", "bindings"), ("connections", "connections")]
    {
        assert!(get(&format!("/api/{path}"), &login).json()[name].is_array(), "{path}");
    }
    assert_eq!(get("/api/overview", &login).json()["totals"]["queues"], 1);
}
