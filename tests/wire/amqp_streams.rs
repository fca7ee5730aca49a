//! Tests the bindings, delivery mode, start offsets and filters of stream queues.

use harness::Gateway;
use harness::peers::amqp::{Amqp, Args, Content, Field, args};

fn connect(gateway: &Gateway) -> Amqp {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.send(1, 85, 10, args().octet(0));
    client.expect(85, 11);
    client.send(1, 60, 10, args().long(0).short(100).octet(0));
    client.expect(60, 11);
    client
}

fn declare_stream(client: &mut Amqp, name: &str) {
    client.send_declare(1, name, 2, &[("x-queue-type", Field::Text("stream"))]);
    client.expect(50, 11);
}

fn publish(client: &mut Amqp, exchange: &str, key: &str, properties: &[u8], body: &str) {
    client.publish(1, exchange, key, 0, properties, body.as_bytes());
    client.expect(60, 80);
}

fn bind(client: &mut Amqp, method: u16, queue: &str, exchange: &str, key: &str) {
    let nowait = if method == 20 { args().octet(0) } else { args() };
    let arguments = args().short(0).text(queue).text(exchange).text(key);
    client.send(1, 50, method, Args([arguments.0, nowait.table(&[]).0].concat()));
    client.expect(50, method + 1);
}

fn consume(client: &mut Amqp, queue: &str, arguments: &[(&str, Field)]) {
    client.send(1, 60, 20, args().short(0).text(queue).text("").octet(0).table(arguments));
    client.expect(60, 21);
}

fn from_first() -> (&'static str, Field) {
    ("x-stream-offset", Field::Text("first"))
}

/// Returns the exchange, routing key and content of the next delivery.
fn delivered(client: &mut Amqp) -> (String, String, Content) {
    let deliver = client.expect(60, 60);
    // Skip the consumer tag, the delivery tag and the redelivered flag.
    let index = 1 + deliver.text_at(0).len() + 8 + 1;
    let exchange = deliver.text_at(index);
    let key = deliver.text_at(index + 1 + exchange.len());
    (exchange, key, client.content())
}

fn bodies(client: &mut Amqp, count: usize) -> Vec<String> {
    (0..count).map(|_| String::from_utf8_lossy(&delivered(client).2.body).into_owned()).collect()
}

#[test]
fn stream_bindings_survive_a_restart() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.send(1, 40, 10, args().short(0).text("x").text("topic").octet(2).table(&[]));
    client.expect(40, 11);
    declare_stream(&mut client, "log");
    declare_stream(&mut client, "other");
    for (queue, key) in [("log", "a.#"), ("other", "a.b"), ("log", "a.b")] {
        bind(&mut client, 20, queue, "x", key);
    }
    publish(&mut client, "x", "a.b", &[0, 0], "both");
    publish(&mut client, "x", "a.c", &[0, 0], "one");
    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    publish(&mut client, "x", "a.d", &[0, 0], "later");
    bind(&mut client, 50, "log", "x", "a.#");
    publish(&mut client, "x", "a.e", &[0, 0], "unbound");
    publish(&mut client, "x", "a.b", &[0, 0], "last");
    consume(&mut client, "log", &[from_first()]);
    let first = delivered(&mut client);
    assert_eq!((first.0.as_str(), first.1.as_str(), first.2.body.as_slice()), ("x", "a.b", &b"both"[..]));
    assert_eq!(bodies(&mut client, 3), ["one", "later", "last"]);
    let mut other = connect(&gateway);
    consume(&mut other, "other", &[from_first()]);
    assert_eq!(bodies(&mut other, 2), ["both", "last"]);
    // A separate publisher keeps its confirm apart from the live deliveries.
    publish(&mut connect(&gateway), "x", "a.b", &[0, 0], "now");
    assert_eq!(
        (bodies(&mut client, 1), bodies(&mut other, 1)),
        (vec!["now".to_owned()], vec!["now".to_owned()])
    );
    // Deleting a stream removes its bindings.
    other.send(1, 50, 40, args().short(0).text("other").octet(0));
    other.expect(50, 41);
    client.publish(1, "x", "a.q", 1, &[0, 0], b"nobody");
    client.expect(60, 50);
}

#[test]
fn stream_preserves_the_delivery_mode() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_stream(&mut client, "log");
    let modes: [&[u8]; 3] = [&[0, 0], &[0x10, 0, 1], &[0x10, 0, 2]];
    for mode in modes {
        publish(&mut client, "", "log", mode, "x");
    }
    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    publish(&mut client, "", "log", &[0, 0], "x");
    consume(&mut client, "log", &[from_first()]);
    for (n, mode) in (0..).zip(modes.into_iter().chain([&[0, 0][..]])) {
        let flags = u16::from_be_bytes([mode[0], mode[1]]) | 0x2000;
        let expected = args().short(flags).table(&[("x-stream-offset", Field::Long(n))]).0;
        assert_eq!(delivered(&mut client).2.properties, [&expected, &mode[2..]].concat(), "{n}");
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
            value => args().short(0x2000).table(&[("x-stream-filter-value", Field::Text(value))]).0,
        };
        publish(&mut client, "", "log", &properties, body);
    }
    let span = || ("x-stream-offset", Field::Text("1h"));
    consume(&mut client, "log", &[span(), ("x-stream-filter", Field::Text("red"))]);
    assert_eq!(bodies(&mut client, 2), ["1", "4"]);
    let mut other = connect(&gateway);
    let colours = ("x-stream-filter", Field::List(&["blue", "green"]));
    consume(&mut other, "log", &[span(), colours, ("x-stream-match-unfiltered", Field::Bool(true))]);
    assert_eq!(bodies(&mut other, 3), ["2", "3", "5"]);
    client.send(
        1,
        60,
        20,
        args().short(0).text("log").text("").octet(0).table(&[("x-stream-filter", Field::Int(1))]),
    );
    let text = "invalid x-stream-filter: expected a string or an array of strings";
    assert_eq!(client.method().summary(), format!("channel 406 PRECONDITION_FAILED - {text} 60.20"));
}
