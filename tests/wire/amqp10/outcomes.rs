//! What the outcomes `released` and `modified` do to a message.

use harness::Gateway;
use harness::peers::amqp::Amqp;
use harness::peers::amqp::v1::{Amqp10, Delivery, Message, Value, code, composite, source, string, symbol};

/// Declares the quorum queue `q`, whose dead letters go to `dead`, and publishes a message to it.
fn declare_with_message(client: &mut Amqp10) -> String {
    client.declare("dead", &[]);
    let arguments = [
        ("x-queue-type", string("quorum")),
        ("x-delivery-limit", Value::Uint(2)),
        ("x-dead-letter-exchange", string("")),
        ("x-dead-letter-routing-key", string("dead")),
    ];
    let queue = client.declare("q", &arguments);
    client.publish(&queue, &Message::new("order")).expect("a publish");
    queue
}

fn modified(is_failed: bool, is_undeliverable: bool, annotations: &[(&str, &str)]) -> Value {
    let annotations = annotations.iter().map(|(name, value)| (symbol(name), string(value))).collect();
    composite(
        code::MODIFIED,
        vec![Value::Bool(is_failed), Value::Bool(is_undeliverable), Value::Map(annotations)],
    )
}

/// Receives the next message, and checks that it is a redelivery after this many failed ones.
#[track_caller]
fn redelivery(client: &mut Amqp10, failures: u32) -> Delivery {
    let delivery = client.receive().expect("a delivery");
    assert_eq!(*delivery.header.field(3), Value::Bool(false), "first-acquirer");
    assert_eq!(*delivery.header.field(4), Value::Uint(failures), "delivery-count");
    delivery
}

#[test]
fn only_a_failed_delivery_raises_the_delivery_count_and_uses_up_the_limit() {
    let gateway = Gateway::start();
    let mut client = Amqp10::connect(&gateway);
    let queue = declare_with_message(&mut client);
    let mut handle = client.consume(source(&queue, None), 100).unwrap();
    let mut delivery = client.receive().unwrap();
    assert_eq!(*delivery.header.field(3), Value::Bool(true), "first-acquirer");

    for outcome in [composite(code::RELEASED, Vec::new()), modified(false, false, &[]), Value::Null] {
        for _ in 0..3 {
            client.settle_with(delivery.id, outcome.clone());
            delivery = redelivery(&mut client, 0);
        }
    }
    for _ in 0..3 {
        client.detach(handle);
        handle = client.consume(source(&queue, None), 100).unwrap();
        delivery = redelivery(&mut client, 0);
    }

    client.settle_with(delivery.id, modified(true, false, &[]));
    redelivery(&mut client, 1);
    // A consumer that crashes has failed too.
    drop(client);
    let mut client = Amqp10::connect(&gateway);
    client.consume(source(&queue, None), 100).unwrap();
    let delivery = redelivery(&mut client, 2);
    client.settle_with(delivery.id, modified(true, false, &[]));
    client.consume(source("/queues/dead", None), 1).unwrap();
    assert_eq!(client.receive().unwrap().annotations.get("x-last-death-reason").text(), "delivery_limit");
}

#[test]
fn annotations_reach_redeliveries_and_dead_letters_and_survive_restarts() {
    let gateway = Gateway::start();
    let mut client = Amqp10::connect(&gateway);
    let queue = declare_with_message(&mut client);
    client.consume(source(&queue, None), 100).unwrap();
    let delivery = client.receive().unwrap();
    client.settle_with(delivery.id, modified(false, false, &[("x-opt-host", "a"), ("x-opt-reason", "busy")]));
    assert_eq!(redelivery(&mut client, 0).annotations.get("x-opt-reason").text(), "busy");
    drop(client);

    let gateway = gateway.restart();
    let mut client = Amqp10::connect(&gateway);
    client.consume(source(&queue, None), 100).unwrap();
    let delivery = client.receive().unwrap();
    assert_eq!(delivery.annotations.get("x-opt-reason").text(), "busy");
    client.settle_with(delivery.id, modified(true, true, &[("x-opt-reason", "invalid")]));
    gateway.admin().wait_for_ready("dead", 1);
    // The outcome of a later publish shows that the dead letter is on disk.
    client.publish("/queues/dead", &Message::new("other")).unwrap();

    let gateway = gateway.kill_and_restart();
    let mut client = Amqp10::connect(&gateway);
    let handle = client.consume(source("/queues/dead", None), 2).unwrap();
    let annotations = client.receive().unwrap().annotations;
    assert_eq!(["x-opt-host", "x-opt-reason"].map(|name| annotations.get(name).text()), ["a", "invalid"]);
    assert_eq!(*client.receive().unwrap().annotations.get("x-opt-reason"), Value::Null);
    client.detach(handle);
    gateway.admin().wait_for_ready("dead", 2);
    let found = gateway.admin().get("/queues/dead/messages?search=invalid");
    assert_eq!(found["messages"][0]["headers"]["x-opt-reason"], "invalid", "{found}");
    let (_, message) = Amqp::connect(&gateway.address("amqp")).get("dead").unwrap();
    let header = b"\x0cx-opt-reasonS\0\0\0\x07invalid";
    assert!(
        message.properties.windows(header.len()).any(|bytes| bytes == header),
        "{:?}",
        message.properties
    );
}

#[test]
fn annotations_are_bounded_and_cannot_replace_those_of_the_server() {
    let gateway = Gateway::start();
    let mut client = Amqp10::connect(&gateway);
    let queue = declare_with_message(&mut client);
    client.consume(source(&queue, None), 100).unwrap();
    let mut id = client.receive().unwrap().id;
    let large = "x".repeat(3000);
    let too_large = "x".repeat(5000);
    for (added, expected) in [
        (&[("x-first", &*large), ("x-small", "1")][..], &["x-first", "x-small"][..]),
        (
            &[("x-huge", &*too_large), ("x-routing-key", "forged"), ("plain", "1")][..],
            &["x-first", "x-small"][..],
        ),
        (&[("x-second", &*large)][..], &["x-small", "x-second"][..]),
    ] {
        client.settle_with(id, modified(false, false, added));
        let delivery = redelivery(&mut client, 0);
        id = delivery.id;
        let Value::Map(entries) = &delivery.annotations else { panic!("{delivery:?}") };
        let names = Vec::from_iter(entries.iter().map(|(name, _)| name.text()));
        assert_eq!(names, [&["x-exchange", "x-routing-key"][..], expected].concat());
    }
}
