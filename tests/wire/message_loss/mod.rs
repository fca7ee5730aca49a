//! Confirmed messages are never discarded silently.

mod abandoned;
mod abandoned_clients;
mod abandoned_gets;
mod amqp;
mod backlogs;
mod dropped_children;
mod failed_publishes;
mod group_attempts;
mod lagging_consumers;
mod layers;
mod outages;
mod stream_lifetime;
mod stream_limits;
mod transactions;
mod undeliverable;

use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, Field, args};
use harness::{Gateway, wait_until};

/// Connects with publisher confirms enabled.
fn connect(gateway: &Gateway) -> Amqp {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    client
}

/// Declares a durable queue and returns its message count.
fn declare(client: &mut Amqp, queue: &str, arguments: &[(&str, Field)]) -> u32 {
    client.send_declare(1, queue, DURABLE, arguments);
    client.expect_method(QUEUE_DECLARE_OK).long_at(1 + queue.len())
}

fn bind(client: &mut Amqp, queue: &str, exchange: &str, key: &str, arguments: &[(&str, Field)]) {
    client.send_method(
        1,
        QUEUE_BIND,
        args().short(0).text(queue).text(exchange).text(key).octet(0).table(arguments),
    );
    client.expect_method(QUEUE_BIND_OK);
}

/// Publishes to a queue and waits for the confirm.
fn publish(client: &mut Amqp, queue: &str, properties: &[u8], body: &[u8]) {
    client.publish(1, "", queue, 0, properties, body);
    client.expect_method(BASIC_ACK);
}

fn next_body(client: &mut Amqp, queue: &str) -> Vec<u8> {
    wait_until("a message", || client.get(queue)).1.body
}

fn removed_count(gateway: &Gateway, reason: &str) -> u64 {
    gateway.metric(&format!("framegate_messages_removed_total{{reason=\"{reason}\"}}")) as u64
}
