//! What monitoring tools read.

use harness::amqp_spec::{BASIC_QOS, BASIC_QOS_OK, MANDATORY, PERSISTENT};
use harness::peers::amqp::args;
use harness::wait_until;
use serde_json::{Value, json};

use super::{Server, column};

#[test]
fn monitors_see_the_totals_of_all_vhosts_and_administrators_their_objects() {
    let server = Server::start();
    server.0.rabbitmq().expect(201, "PUT /queues/billing/q", &json!({}));
    let message = json!({"properties": {}, "routing_key": "q", "payload": "x", "payload_encoding": "string"});
    server.0.rabbitmq().expect(200, "POST /exchanges/billing/amq.default/publish", &message);
    for (tag, messages, queues) in [("management", 0_u64, 0), ("monitoring", 1, 0), ("administrator", 1, 1)] {
        server.0.rabbitmq().expect(201, &format!("PUT /users/{tag}"), &json!({"password": "p", "tags": tag}));
        let permission = json!({"configure": "", "write": "", "read": ".*"});
        server.0.rabbitmq().expect(201, &format!("PUT /permissions/%2F/{tag}"), &permission);
        let send = |route| server.0.rabbitmq().password(tag, "p").send_text(route, "");
        let overview = send("GET /overview").json();
        assert_eq!(overview["queue_totals"]["messages"], messages, "{tag}");
        assert_eq!(overview["message_stats"]["drop_unroutable"].is_null(), tag == "management");
        let depths = column(&send("GET /vhosts").json(), "messages");
        assert_eq!(depths.iter().filter_map(Value::as_u64).sum::<u64>(), messages, "{tag}");
        assert_eq!(column(&send("GET /queues").json(), "name").len(), queues, "{tag}");
        assert_eq!(send("DELETE /queues/billing/q/contents").status, 401, "{tag}");
    }
}

#[test]
fn statistics_follow_the_messages() {
    let server = Server::start();
    let mut client = server.connect("billing");
    client.declare("q");
    for (key, flags, count) in [("q", 0, 10), ("unbound", 0, 2), ("unbound", MANDATORY, 1)] {
        for _ in 0..count {
            client.publish(1, "", key, flags, PERSISTENT, b"0123456789");
        }
    }
    wait_until("a sample of all publishes", || {
        let [exchange, total] = ["exchanges/billing/amq.default", "overview"].map(|path| {
            server.0.rabbitmq().expect(200, &format!("GET /{path}"), &Value::Null)["message_stats"].take()
        });
        let counts = [
            &exchange["publish_in"],
            &exchange["publish_out"],
            &total["drop_unroutable"],
            &total["return_unroutable"],
        ];
        (counts.map(Value::as_u64) == [13, 10, 2, 1].map(Some)).then_some(())
    });
    let queue = server.0.rabbitmq().expect(200, "GET /queues/billing/q", &Value::Null);
    assert_eq!(queue["message_bytes"], 100);
    assert!(queue["head_message_timestamp"].is_u64() && queue["consumer_utilisation"] == 0.0, "{queue}");

    server.0.rabbitmq().expect(204, "DELETE /queues/billing/q/contents", &Value::Null);
    let mut consumer = server.connect("billing");
    consumer.consume("q", "tag", 0);
    let queue = wait_until("a falling depth", || {
        let queue = server.0.rabbitmq().expect(200, "GET /queues/billing/q", &Value::Null);
        (queue["messages_details"]["rate"].as_f64()? < 0.0).then_some(queue)
    });
    assert_eq!(queue["message_bytes"], 0);
    assert!(queue["head_message_timestamp"].is_null() && queue["consumer_utilisation"] == 1.0, "{queue}");
}

#[test]
fn the_bytes_of_a_queue_are_split_into_ready_and_unacknowledged() {
    let server = Server::start();
    let mut publisher = server.connect("billing");
    publisher.declare("q");
    for size in [10, 200, 3000] {
        publisher.publish(1, "", "q", 0, PERSISTENT, &vec![b'x'; size]);
    }
    let wait_for_bytes = |expected: [u64; 2]| {
        wait_until("the ready and unacknowledged bytes", || {
            let queues = server.0.rabbitmq().expect(200, "GET /queues", &Value::Null);
            let bytes =
                ["message_bytes_ready", "message_bytes_unacknowledged"].map(|name| queues[0][name].as_u64());
            (bytes == expected.map(Some)).then_some(())
        });
    };
    wait_for_bytes([3210, 0]);
    let mut consumers = Vec::new();
    for expected in [[3200, 10], [3000, 210], [0, 3210]] {
        let mut consumer = server.connect("billing");
        consumer.send_method(1, BASIC_QOS, args().short(0).short(0).short(1).octet(0));
        consumer.expect_method(BASIC_QOS_OK);
        consumer.consume("q", "tag", 0);
        consumers.push(consumer);
        wait_for_bytes(expected);
    }
    consumers.clear();
    wait_for_bytes([3210, 0]);
}

#[test]
fn each_listed_node_has_its_memory_and_a_health_check() {
    let server = Server::start();
    let get = |status, path: &str| server.0.rabbitmq().expect(status, &format!("GET /{path}"), &Value::Null);
    let nodes = get(200, "nodes");
    let name = nodes[0]["name"].as_str().expect("a name");
    let memory = get(200, &format!("nodes/{name}/memory"));
    assert_eq!(memory["memory"]["total"]["rss"].is_u64(), nodes[0]["mem_used"].is_u64(), "{memory}");
    assert_eq!(get(200, &format!("healthchecks/node/{name}"))["status"], "ok");
    for path in ["nodes/other/memory", "healthchecks/node/other"] {
        get(404, path);
    }
}
