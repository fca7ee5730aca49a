//! An AMQP transaction routes each message when it is published, as RabbitMQ does.

use harness::Gateway;
use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, Field, args};
use harness::websocket::Ws;

use super::{bind, connect, declare, next_body, publish};

/// Starts a server with the queues `old`, which is bound to `amq.direct`, and `new`, and begins a transaction.
fn start() -> (Gateway, Amqp) {
    let gateway = Gateway::start();
    let mut client = Amqp::connect(&gateway.address("amqp"));
    declare(&mut client, "old", &[]);
    declare(&mut client, "new", &[]);
    bind(&mut client, "old", "amq.direct", "key", &[]);
    client.send_method(1, TX_SELECT, args());
    client.expect_method(TX_SELECT_OK);
    (gateway, client)
}

#[test]
fn transaction_uses_the_bindings_at_the_time_of_each_publish() {
    let (gateway, mut client) = start();
    let binding = |queue| args().short(0).text(queue).text("amq.direct").text("key");
    let large = vec![7; 2 << 20];
    client.publish(1, "amq.direct", "key", 0, NO_PROPERTIES, &large);
    client.pipeline(|client| {
        client.publish(1, "amq.direct", "key", 0, NO_PROPERTIES, b"before");
        client.send_method(1, QUEUE_UNBIND, binding("old").table(&[]));
        // The octet sets `no-wait`.
        client.send_method(1, QUEUE_BIND, binding("new").octet(1).table(&[]));
        client.publish(1, "amq.direct", "key", 0, NO_PROPERTIES, b"after");
    });
    client.expect_method(QUEUE_UNBIND_OK);
    let mut reader = connect(&gateway);
    assert_eq!(reader.get("old"), None);
    client.send_method(1, TX_COMMIT, args());
    client.expect_method(TX_COMMIT_OK);
    assert_eq!(["old", "new"].map(|queue| declare(&mut reader, queue, &[])), [2, 1]);
    assert!(next_body(&mut reader, "old") == large);
    assert_eq!(next_body(&mut reader, "old"), b"before");
    assert_eq!(next_body(&mut reader, "new"), b"after");
}

fn delete(client: &mut Amqp, queue: &str) {
    client.send_method(1, QUEUE_DELETE, args().short(0).text(queue).octet(0));
    client.expect_method(QUEUE_DELETE_OK);
}

#[test]
fn commit_follows_the_current_route_once_if_a_queue_was_recreated() {
    let (_gateway, mut client) = start();
    bind(&mut client, "new", "amq.direct", "key", &[]);
    client.publish(1, "amq.direct", "key", 0, NO_PROPERTIES, b"bound");
    client.publish(1, "", "old", 0, NO_PROPERTIES, b"named");
    delete(&mut client, "old");
    declare(&mut client, "old", &[]);
    bind(&mut client, "old", "amq.direct", "key", &[]);
    client.send_method(1, TX_COMMIT, args());
    client.expect_method(TX_COMMIT_OK);
    assert_eq!(["old", "new"].map(|queue| declare(&mut client, queue, &[])), [2, 1]);
}

#[test]
fn commit_applies_no_ack_if_the_only_queue_of_a_message_was_deleted() {
    for (exchange, key, flags) in [("amq.direct", "key", 0), ("amq.direct", "key", MANDATORY), ("", "old", 0)]
    {
        let (gateway, mut worker) = start();
        let mut client = connect(&gateway);
        publish(&mut client, "new", NO_PROPERTIES, b"input");
        worker.get("new").expect("a message");
        worker.publish(1, exchange, key, flags, NO_PROPERTIES, b"output");
        worker.ack(1, false);
        delete(&mut worker, "old");
        worker.send_method(1, TX_COMMIT, args());
        worker.expect_method(CHANNEL_CLOSE);
        worker.send_method(1, CHANNEL_CLOSE_OK, args());
        assert_eq!(next_body(&mut client, "new"), b"input", "{exchange}");
    }
}

#[test]
fn commit_to_the_default_exchange_fails_only_if_every_named_target_was_deleted() {
    let copy = args().short(property::HEADERS).table(&[("CC", Field::List(&["copy"]))]).0;
    let cases: [(&str, &[u8], &[&str], _); 5] = [
        ("log", NO_PROPERTIES, &[], TX_COMMIT_OK),
        ("log", NO_PROPERTIES, &["log"], CHANNEL_CLOSE),
        ("old", &copy, &["old"], TX_COMMIT_OK),
        ("old", &copy, &["old", "copy"], CHANNEL_CLOSE),
        ("missing", &copy, &["copy"], CHANNEL_CLOSE),
    ];
    for (key, properties, deleted, expected) in cases {
        let (_gateway, mut client) = start();
        declare(&mut client, "copy", &[]);
        declare(&mut client, "log", &[("x-queue-type", Field::Text("stream"))]);
        client.publish(1, "", key, 0, properties, b"output");
        for queue in deleted {
            delete(&mut client, queue);
        }
        client.send_method(1, TX_COMMIT, args());
        client.expect_method(expected);
    }
}

#[test]
fn live_subscription_does_not_replace_a_deleted_queue() {
    let (gateway, mut client) = start();
    bind(&mut client, "old", "amq.topic", "t.a", &[]);
    let mut subscriber = Ws::connect(&gateway.address("http"));
    subscriber.subscribe("s", "t.*");
    client.publish(1, "amq.topic", "t.a", 0, NO_PROPERTIES, b"output");
    delete(&mut client, "old");
    client.send_method(1, TX_COMMIT, args());
    client.expect_method(CHANNEL_CLOSE);
}

#[test]
fn transient_queue_does_not_replace_a_deleted_durable_one() {
    let (gateway, mut client) = start();
    let mut subscriber = connect(&gateway);
    subscriber.send_declare(1, "tap", EXCLUSIVE, &[]);
    subscriber.expect_method(QUEUE_DECLARE_OK);
    bind(&mut subscriber, "tap", "amq.direct", "key", &[]);
    client.publish(1, "amq.direct", "key", 0, NO_PROPERTIES, b"output");
    delete(&mut client, "old");
    client.send_method(1, TX_COMMIT, args());
    client.expect_method(CHANNEL_CLOSE);
    assert_eq!(subscriber.get("tap"), None);
}

#[test]
fn commit_reaches_a_stream_that_was_recreated() {
    let (_gateway, mut client) = start();
    let stream = [("x-queue-type", Field::Text("stream"))];
    declare(&mut client, "log", &stream);
    client.publish(1, "", "log", 0, NO_PROPERTIES, b"output");
    delete(&mut client, "log");
    declare(&mut client, "log", &stream);
    client.send_method(1, TX_COMMIT, args());
    client.expect_method(TX_COMMIT_OK);
    assert_eq!(declare(&mut client, "log", &stream), 1);
}

#[test]
fn failed_channel_requeues_what_a_pipelined_commit_would_have_settled() {
    let (gateway, mut worker) = start();
    let mut client = connect(&gateway);
    publish(&mut client, "new", NO_PROPERTIES, b"input");
    worker.get("new").expect("a message");
    worker.publish(1, "", "old", 0, NO_PROPERTIES, b"output");
    delete(&mut worker, "old");
    worker.pipeline(|worker| {
        worker.send_method(1, TX_COMMIT, args());
        worker.ack(1, false);
        worker.send_method(1, TX_COMMIT, args());
    });
    worker.expect_method(CHANNEL_CLOSE);
    assert_eq!(next_body(&mut client, "new"), b"input");
}

#[test]
fn commit_succeeds_if_a_subscribers_exclusive_queue_was_deleted() {
    let (_gateway, mut client) = start();
    client.send_declare(1, "live", EXCLUSIVE, &[]);
    client.expect_method(QUEUE_DECLARE_OK);
    bind(&mut client, "live", "amq.fanout", "", &[]);
    client.publish(1, "amq.fanout", "", MANDATORY, NO_PROPERTIES, b"late");
    delete(&mut client, "live");
    client.send_method(1, TX_COMMIT, args());
    client.expect_method(BASIC_RETURN);
    assert_eq!(client.content().body, b"late");
    client.expect_method(TX_COMMIT_OK);
}

#[test]
fn delayed_message_arrives_if_its_exchange_changes_type_before_the_commit() {
    let (_gateway, mut client) = start();
    let declare_bound = |client: &mut Amqp, kind: &str, arguments: &[(&str, Field)]| {
        client.send_method(
            1,
            EXCHANGE_DECLARE,
            args().short(0).text("later").text(kind).octet(0).table(arguments),
        );
        client.expect_method(EXCHANGE_DECLARE_OK);
        bind(client, "new", "later", "key", &[]);
    };
    declare_bound(&mut client, "x-delayed-message", &[("x-delayed-type", Field::Text("direct"))]);
    let properties = args().short(property::HEADERS).table(&[("x-delay", Field::Int(20))]).0;
    client.publish(1, "later", "key", 0, &properties, b"late");
    client.send_method(1, EXCHANGE_DELETE, args().short(0).text("later").octet(0));
    client.expect_method(EXCHANGE_DELETE_OK);
    declare_bound(&mut client, "direct", &[]);
    client.send_method(1, TX_COMMIT, args());
    client.expect_method(TX_COMMIT_OK);
    assert_eq!(next_body(&mut client, "new"), b"late");
}
