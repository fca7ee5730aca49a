//! Tests the bindings, delivery mode, start offsets and filters of stream queues.

use harness::Gateway;
use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, Content, Field, args};

fn connect(gateway: &Gateway) -> Amqp {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    client.send_method(1, BASIC_QOS, args().long(0).short(100).octet(0));
    client.expect_method(BASIC_QOS_OK);
    client
}

fn declare_stream(client: &mut Amqp, name: &str) {
    client.send_declare(1, name, DURABLE, &[("x-queue-type", Field::Text("stream"))]);
    client.expect_method(QUEUE_DECLARE_OK);
}

fn publish(client: &mut Amqp, exchange: &str, key: &str, properties: &[u8], body: &str) {
    client.publish(1, exchange, key, 0, properties, body.as_bytes());
    client.expect_method(BASIC_ACK);
}

fn bind(client: &mut Amqp, queue: &str, exchange: &str, key: &str) {
    let arguments = args().short(0).text(queue).text(exchange).text(key).octet(0).table(&[]);
    client.send_method(1, QUEUE_BIND, arguments);
    client.expect_method(QUEUE_BIND_OK);
}

fn unbind(client: &mut Amqp, queue: &str, exchange: &str, key: &str) {
    let arguments = args().short(0).text(queue).text(exchange).text(key).table(&[]);
    client.send_method(1, QUEUE_UNBIND, arguments);
    client.expect_method(QUEUE_UNBIND_OK);
}

fn consume(client: &mut Amqp, queue: &str, arguments: &[(&str, Field)]) {
    client.send_method(1, BASIC_CONSUME, args().short(0).text(queue).text("").octet(0).table(arguments));
    client.expect_method(BASIC_CONSUME_OK);
}

fn from_first() -> (&'static str, Field) {
    ("x-stream-offset", Field::Text("first"))
}

/// Returns the exchange, routing key and content of the next delivery.
fn next_delivery(client: &mut Amqp) -> (String, String, Content) {
    let deliver = client.expect_method(BASIC_DELIVER);
    // Skip the consumer tag, the delivery tag and the redelivered flag.
    let index = 1 + deliver.text_at(0).len() + 8 + 1;
    let exchange = deliver.text_at(index);
    let key = deliver.text_at(index + 1 + exchange.len());
    (exchange, key, client.content())
}

fn receive_bodies(client: &mut Amqp, count: usize) -> Vec<String> {
    (0..count).map(|_| String::from_utf8_lossy(&next_delivery(client).2.body).into_owned()).collect()
}

#[test]
fn stream_bindings_survive_a_restart() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.send_method(
        1,
        EXCHANGE_DECLARE,
        args().short(0).text("x").text("topic").octet(DURABLE).table(&[]),
    );
    client.expect_method(EXCHANGE_DECLARE_OK);
    declare_stream(&mut client, "log");
    declare_stream(&mut client, "other");
    for (queue, key) in [("log", "a.#"), ("other", "a.b"), ("log", "a.b")] {
        bind(&mut client, queue, "x", key);
    }
    publish(&mut client, "x", "a.b", NO_PROPERTIES, "both");
    publish(&mut client, "x", "a.c", NO_PROPERTIES, "one");
    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    publish(&mut client, "x", "a.d", NO_PROPERTIES, "later");
    unbind(&mut client, "log", "x", "a.#");
    publish(&mut client, "x", "a.e", NO_PROPERTIES, "unbound");
    publish(&mut client, "x", "a.b", NO_PROPERTIES, "last");
    consume(&mut client, "log", &[from_first()]);
    let (exchange, key, content) = next_delivery(&mut client);
    assert_eq!((exchange.as_str(), key.as_str(), content.body.as_slice()), ("x", "a.b", &b"both"[..]));
    assert_eq!(receive_bodies(&mut client, 3), ["one", "later", "last"]);
    let mut other = connect(&gateway);
    consume(&mut other, "other", &[from_first()]);
    assert_eq!(receive_bodies(&mut other, 2), ["both", "last"]);
    // A separate publisher keeps its confirm apart from the live deliveries.
    publish(&mut connect(&gateway), "x", "a.b", NO_PROPERTIES, "now");
    assert_eq!(
        (receive_bodies(&mut client, 1), receive_bodies(&mut other, 1)),
        (vec!["now".to_owned()], vec!["now".to_owned()])
    );
    // Deleting a stream removes its bindings.
    other.send_method(1, QUEUE_DELETE, args().short(0).text("other").octet(0));
    other.expect_method(QUEUE_DELETE_OK);
    client.publish(1, "x", "a.q", MANDATORY, NO_PROPERTIES, b"nobody");
    client.expect_method(BASIC_RETURN);
}

#[test]
fn stream_preserves_the_delivery_mode() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_stream(&mut client, "log");
    let modes: [&[u8]; 3] = [NO_PROPERTIES, TRANSIENT, PERSISTENT];
    for mode in modes {
        publish(&mut client, "", "log", mode, "x");
    }
    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    publish(&mut client, "", "log", NO_PROPERTIES, "x");
    consume(&mut client, "log", &[from_first()]);
    for (n, mode) in (0..).zip(modes.into_iter().chain([NO_PROPERTIES])) {
        let flags = u16::from_be_bytes([mode[0], mode[1]]) | property::HEADERS;
        let expected = args().short(flags).table(&[("x-stream-offset", Field::Long(n))]).0;
        assert_eq!(next_delivery(&mut client).2.properties, [&expected, &mode[2..]].concat(), "{n}");
    }
}

#[test]
fn stream_consumer_applies_age_offset_and_filter() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_stream(&mut client, "log");
    for (body, value) in [("1", "red"), ("2", "blue"), ("3", ""), ("4", "red"), ("5", "green")] {
        let properties = match value {
            "" => vec![0, 0],
            value => {
                args().short(property::HEADERS).table(&[("x-stream-filter-value", Field::Text(value))]).0
            }
        };
        publish(&mut client, "", "log", &properties, body);
    }
    let last_hour = || ("x-stream-offset", Field::Text("1h"));
    consume(&mut client, "log", &[last_hour(), ("x-stream-filter", Field::Text("red"))]);
    assert_eq!(receive_bodies(&mut client, 2), ["1", "4"]);
    let mut other = connect(&gateway);
    let colours = ("x-stream-filter", Field::List(&["blue", "green"]));
    consume(&mut other, "log", &[last_hour(), colours, ("x-stream-match-unfiltered", Field::Bool(true))]);
    assert_eq!(receive_bodies(&mut other, 3), ["2", "3", "5"]);
    client.send_method(
        1,
        BASIC_CONSUME,
        args().short(0).text("log").text("").octet(0).table(&[("x-stream-filter", Field::Int(1))]),
    );
    let text = "invalid x-stream-filter: expected a string or an array of strings";
    assert_eq!(client.method().summary(), format!("channel 406 PRECONDITION_FAILED - {text} 60.20"));
}
