//! A gateway whose topic engine is down. The engine's address is a loopback port that refuses connections.
//!
//! The wire tests run this module with RocketMQ, and `tests/engines` runs it with Kafka.

use std::process::Command;

use harness::amqp_spec::*;
use harness::eventmesh::{EventMesh, Generation, mesh_message};
use harness::gateway::binary;
use harness::http::{self, Response};
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::mqtt::{PUBACK, PUBLISH, framed, message, v3};
use harness::peers::stomp::Stomp;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};
use tokio::net::TcpSocket;

/// Only the package in `tests/engines` has a server with Kafka.
const KAFKA_SERVER: Option<&str> = option_env!("CARGO_BIN_EXE_framegate-with-kafka");
const KIND: &str = if KAFKA_SERVER.is_some() { "kafka" } else { "rocketmq" };
const TOPIC: &str = "orders.eu";

/// Reserves a port without listening on it.
fn closed_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().expect("socket");
    socket.bind("127.0.0.1:0".parse().expect("address")).expect("bind");
    socket
}

fn engine(name: &str, kind: &str, port: &TcpSocket) -> String {
    let address = port.local_addr().expect("address");
    format!(
        "[engines.{name}]\nkind = '{kind}'\nservers = ['{address}']\ntopics = ['orders.#']\nsend_timeout_ms = 100\n"
    )
}

fn start_with(config: &str) -> Gateway {
    let options = Options { binary: KAFKA_SERVER.map(Into::into), ..Options::default() };
    Gateway::start_with(with_optional_listeners(options.config(config)))
}

fn start() -> (Gateway, TcpSocket) {
    let port = closed_port();
    (start_with(&engine("main", KIND, &port)), port)
}

fn event(id: &str) -> Value {
    json!({"specversion": "1.0", "id": id, "source": "/shop", "type": "order", "data": {}})
}

fn engines(gateway: &Gateway, query: &str) -> Value {
    let response = gateway.admin().fetch(&format!("/engines{query}"));
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["engines"].take()
}

#[track_caller]
fn assert_unavailable(response: &Response) {
    assert_eq!((response.status, response.header("retry-after")), (503, Some("5")), "{}", response.text());
    assert!(response.text().contains("engine 'main'"), "{}", response.text());
}

#[test]
fn http_publishes_get_503_and_other_topics_continue() {
    let (mut gateway, _port) = start();
    let address = gateway.address("http");
    let refused = http::publish(&address, TOPIC, &event("1"));
    assert_unavailable(&refused);
    assert_eq!(refused.json()["code"], "engine_unavailable");
    for prefer in ["return=minimal", "return=representation"] {
        let headers = [("Content-Type", "application/cloudevents-batch+json"), ("Prefer", prefer)];
        let batch = json!([event("2"), event("3")]);
        assert_unavailable(
            &gateway
                .http()
                .headers(&headers)
                .send_text("POST /v1/topics/orders.eu/events", &batch.to_string()),
        );
    }
    let local = http::publish(&address, "local", &event("4"));
    assert_eq!((local.status, local.json().get("partition")), (202, None));
    let copy = http::Client::new(&address).admin().fetch("/topics/orders.eu");
    assert_eq!(copy.status, 404, "a refused event must not reach the local copy");

    gateway.terminate();
    assert_eq!(gateway.wait().code(), Some(0), "{}", gateway.log());
}

#[test]
fn topic_name_that_the_engine_cannot_store_gets_400() {
    let (gateway, _port) = start();
    let refused = http::publish(&gateway.address("http"), "orders.a:b", &event("1"));
    assert_eq!(refused.status, 400, "{}", refused.text());
    assert!(refused.text().contains("orders.a:b"), "{}", refused.text());
}

#[test]
fn amqp_confirms_are_nacked_in_order_on_an_open_channel() {
    let (gateway, _port) = start();
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.declare("q");
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    let publishes = [
        ("", "q", BASIC_ACK),
        ("amq.topic", TOPIC, BASIC_NACK),
        ("", "q", BASIC_ACK),
        ("amq.topic", "orders.a:b", BASIC_NACK),
        ("", "q", BASIC_ACK),
    ];
    for (exchange, key, _) in publishes {
        client.publish(1, exchange, key, MANDATORY, NO_PROPERTIES, b"x");
    }
    for (tag, (.., answer)) in (1..).zip(publishes) {
        assert_eq!(client.expect_method(answer).longlong_at(0), tag);
    }
}

#[test]
fn amqp_publish_without_confirms_is_counted_and_keeps_the_channel_open() {
    let (gateway, _port) = start();
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.publish(1, "amq.topic", TOPIC, 0, NO_PROPERTIES, b"x");
    // With a second topic, the broker waits for the engine and reports its failure to the session.
    let copies = [("CC", Field::List(&["orders.us"]))];
    client.publish(1, "amq.topic", TOPIC, 0, &args().short(property::HEADERS).table(&copies).0, b"x");
    wait_until("the failures", || {
        (gateway.metric("framegate_engine_send_errors_total") == 3.0).then_some(())
    });
    client.declare("q");
}

#[test]
fn amqp_commit_fails_without_storing_its_local_messages() {
    let (gateway, _port) = start();
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.declare("q");
    client.send_method(1, TX_SELECT, args());
    client.expect_method(TX_SELECT_OK);
    client.publish(1, "", "q", 0, NO_PROPERTIES, b"x");
    client.publish(1, "amq.topic", TOPIC, 0, NO_PROPERTIES, b"x");
    client.send_method(1, TX_COMMIT, args());
    let close = client.method().summary();
    assert!(close.starts_with("channel 406 PRECONDITION_FAILED - engine 'main'"), "{close}");
    client.send_method(1, CHANNEL_CLOSE_OK, args());
    client.open(1);
    assert!(client.get("q").is_none());
}

#[test]
fn a_stomp_ack_has_no_effect_behind_a_refused_send() {
    let (gateway, _port) = start();
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.declare("q");
    client.publish(1, "", "q", 0, NO_PROPERTIES, b"input");
    let mut worker = Stomp::connect(&gateway);
    worker.send("SUBSCRIBE", &[("id", "s"), ("destination", "/amq/queue/q"), ("ack", "client")], b"");
    let input = worker.expect("MESSAGE");
    worker.send("SEND", &[("destination", &format!("/topic/{TOPIC}"))], b"result");
    worker.send("ACK", &[("id", input.header("ack"))], b"");
    assert!(worker.expect("ERROR").header("message").contains("engine 'main'"));
    assert_eq!(wait_until("the input", || client.get("q")).1.body, b"input");
}

#[test]
fn an_mqtt_ack_has_no_effect_behind_a_refused_publish_that_closes_the_connection() {
    let (gateway, _port) = start();
    let login = v3("worker").stored();
    let mut publisher = v3("").open(&gateway);
    let mut worker = login.open(&gateway);
    worker.subscribe("work", 1);
    publisher.publish(&message("work", "input"));
    let ack = framed(PUBACK << 4, &[&worker.expect(PUBLISH).id.to_be_bytes()]);
    worker.write(&[message("orders/eu", "result").encode(false), ack].concat());
    worker.closed();
    let mut worker = login.resume(&gateway);
    publisher.publish(&message("work", "next"));
    assert_eq!(worker.expect(PUBLISH).body(), "input");
}

#[test]
fn websocket_and_messagex_answer_with_an_error_and_stay_connected() {
    let (gateway, _port) = start();
    let mut socket = Ws::connect(&gateway.address("http"));
    let refused = socket.call(json!({"op": "publish", "topic": TOPIC, "event": event("1")}));
    assert!(refused["op"] == "error" && refused.to_string().contains("engine_unavailable"), "{refused}");
    assert_eq!(socket.call(json!({"op": "publish", "topic": "local", "event": event("2")}))["op"], "ok");

    let mut client = MessageX::connect(&gateway.address("messagex"));
    let publish = |key| json!({"exchangeName": "amq.topic", "routingKey": key, "body": 1, "mandatory": true});
    assert_eq!(client.fails("PUBLISH", publish(TOPIC)), "INTERNAL_ERROR");
    assert_eq!(client.fails("PUBLISH", publish("orders.a:b")), "VALIDATION_ERROR");
    client.declare("q");
}

#[test]
fn eventmesh_refuses_topics_and_lite_topics() {
    let (gateway, _port) = start();
    let mut client = EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "pub", "shop");
    let refused = client.call("ASYNC_MESSAGE_TO_SERVER", &mesh_message(TOPIC, "x"));
    assert!(refused.code() != 0 && refused.desc().contains("engine 'main'"), "{refused:?}");
    client.publish(&mesh_message("local", "x"));

    for path in ["/events/publish?topic=orders.eu", "/events/lite/publish?topic=orders.eu&lite=a"] {
        assert_unavailable(
            &gateway.http_on("eventmesh-http").send_text(&format!("POST {path}"), &event("1").to_string()),
        );
    }
}

#[test]
fn a2a_topic_message_gets_an_unavailable_error() {
    let (gateway, _port) = start();
    let message = json!({"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "x"}]});
    let params = json!({"_topic": TOPIC, "message": message});
    let request = json!({"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params});
    let headers = [("Content-Type", "application/json"), ("A2A-Version", "1.0")];
    let response = gateway.http().headers(&headers).send_text("POST /a2a", &request.to_string()).json();
    let error = &response["error"];
    assert_eq!(
        (&error["code"], &error["data"][0]["reason"]),
        (&json!(-32603), &json!("UNAVAILABLE")),
        "{response}"
    );
}

#[test]
fn pub_command_fails_with_the_engines_error() {
    let (gateway, _port) = start();
    let mut command = Command::new(KAFKA_SERVER.map_or_else(binary, Into::into));
    let output = command.args(["pub", TOPIC, "x"]).env("FRAMEGATE_URL", gateway.address("http")).output();
    let output = output.expect("run command");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && stderr.contains("engine 'main'"), "{stderr}");
}

#[test]
fn dead_letters_wait_for_the_engine_across_a_restart() {
    let (gateway, _port) = start();
    let mut client = Amqp::connect(&gateway.address("amqp"));
    let arguments = [
        ("x-message-ttl", Field::Int(0)),
        ("x-dead-letter-exchange", Field::Text("amq.topic")),
        ("x-dead-letter-routing-key", Field::Text(TOPIC)),
    ];
    client.send_declare(1, "q", DURABLE, &arguments);
    client.expect_method(QUEUE_DECLARE_OK);
    client.publish(1, "", "q", 0, PERSISTENT, b"x");
    let is_waiting = |gateway: &Gateway| (engines(gateway, "")[0]["outbound_messages"] == 1).then_some(());
    wait_until("the dead letter", || is_waiting(&gateway));
    // This confirm follows the dead letter in the log.
    gateway.http().publish("local", &event("1"));

    let gateway = gateway.kill_and_restart();
    wait_until("the recovered dead letter", || is_waiting(&gateway));
    assert_eq!(gateway.metric("framegate_engine_outbound_messages"), 1.0);
}

#[test]
fn each_shard_reports_the_engines_of_its_vhost() {
    let port = closed_port();
    let main = engine("main", KIND, &port);
    let billing = engine("billing", "rocketmq", &port);
    let config = format!("shards = 2\nvhosts = ['/', 'b', 'c']\nplacement.b = 1\n{main}{billing}vhost = 'b'");
    let gateway = start_with(&config);
    for (query, name, kind) in [("", "main", KIND), ("?vhost=b", "billing", "rocketmq")] {
        let list =
            wait_until("an error", || Some(engines(&gateway, query)).filter(|l| l[0]["error"].is_string()));
        assert_eq!(list.as_array().map(Vec::len), Some(1), "{list}");
        assert_eq!((&list[0]["name"], &list[0]["kind"]), (&json!(name), &json!(kind)));
        assert_eq!((&list[0]["available"], &list[0]["partitions"]), (&json!(false), &json!([])));
    }
    assert_eq!(engines(&gateway, "?vhost=c"), json!([]));
    let metrics = gateway.http().fetch("/metrics").text();
    for line in [
        r#"framegate_engine_up{shard="0",engine="main"} 0"#,
        r#"framegate_engine_up{shard="1",engine="billing"} 0"#,
    ] {
        assert!(metrics.contains(line), "{metrics}");
    }
}

#[test]
fn events_cannot_be_removed_from_an_engine() {
    let (gateway, _port) = start();
    gateway.http().fails("DELETE /v1/topics/orders.eu/history", Value::Null, 400, "external engine");
}
