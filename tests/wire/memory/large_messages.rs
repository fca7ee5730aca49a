//! A maximum-size message is stored once and delivered without copying its body.

use harness::Gateway;
use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, args};

const BODY_BYTES: usize = 64 << 20;
/// Allowance for frame headers and other protocol traffic.
const OVERHEAD_BYTES: f64 = (1 << 20) as f64;

#[test]
fn a_message_of_64_mib_reaches_two_queues_without_copies() {
    let gateway = Gateway::start();
    let address = gateway.address("amqp");
    let mut publisher = Amqp::connect(&address);
    publisher.send_method(1, CONFIRM_SELECT, args().octet(0));
    publisher.expect_method(CONFIRM_SELECT_OK);
    for queue in ["one", "two"] {
        publisher.declare(queue);
        let binding = args().short(0).text(queue).text("amq.fanout").text("").octet(0).table(&[]);
        publisher.send_method(1, QUEUE_BIND, binding);
        publisher.expect_method(QUEUE_BIND_OK);
    }
    let body: Vec<u8> = (0..BODY_BYTES).map(|index| (index / 5) as u8).collect();
    publisher.publish(1, "amq.fanout", "", 0, PERSISTENT, &body);
    publisher.expect_method(BASIC_ACK);
    for queue in ["one", "two"] {
        let mut consumer = Amqp::connect(&address);
        consumer.consume(queue, "c", 0);
        let (tag, _, content) = consumer.delivery();
        assert!(content.body == body, "{queue}: body is corrupt");
        consumer.ack(tag, false);
        // The round trip ensures that the server has read the ack.
        consumer.declare(queue);
    }
    let written = gateway.metric("framegate_listener_bytes_out_total");
    let copied = gateway.metric("framegate_listener_bytes_copied_total");
    assert!(
        written > 2.0 * BODY_BYTES as f64 && copied < OVERHEAD_BYTES,
        "{copied} of {written} bytes were copied"
    );
    let logged = gateway.metric("framegate_storage_disk_bytes");
    assert!(
        logged > BODY_BYTES as f64 && logged < 1.9 * BODY_BYTES as f64,
        "expected one stored copy for both queues: {logged} bytes"
    );
}
