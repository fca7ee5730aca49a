//! An AMQP transaction routes each message when it is published, as RabbitMQ does.

use harness::Gateway;
use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, args};

use super::{bind, connect, declare, next_body};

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

#[test]
fn commit_returns_a_mandatory_message_whose_queue_was_deleted() {
    let (_gateway, mut client) = start();
    client.publish(1, "amq.direct", "key", MANDATORY, NO_PROPERTIES, b"returned");
    client.send_method(1, QUEUE_DELETE, args().short(0).text("old").octet(0));
    client.expect_method(QUEUE_DELETE_OK);
    bind(&mut client, "new", "amq.direct", "key", &[]);
    client.send_method(1, TX_COMMIT, args());
    client.expect_method(BASIC_RETURN);
    assert_eq!(client.content().body, b"returned");
    client.expect_method(TX_COMMIT_OK);
    assert_eq!(client.get("new"), None);
}
