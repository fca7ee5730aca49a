//! A worker publishes its result and then acknowledges its input. If the publish fails, the input stays queued.

use harness::amqp_spec::*;
use harness::matrix::with_optional_listeners;
use harness::peers::amqp::{Amqp, args};
use harness::peers::stomp::Stomp;
use harness::{Gateway, Options};

use super::abandoned_clients::freeze;
use super::{connect, declare, next_body, publish};

const NO_PROPERTIES: &[u8] = &[0, 0];

/// Returns a server whose queues each have one message, and a client of it.
fn start(queues: &[&str]) -> (Gateway, Amqp) {
    let gateway = Gateway::start_with(with_optional_listeners(Options::default()));
    let mut client = connect(&gateway);
    for queue in queues {
        declare(&mut client, queue, &[]);
        publish(&mut client, queue, NO_PROPERTIES, b"input");
    }
    (gateway, client)
}

#[test]
fn an_ack_behind_a_failed_publish_has_no_effect() {
    let (gateway, mut client) = start(&["plain", "confirmed", "stomp"]);
    let mut workers = [Amqp::connect(&gateway.address("amqp")), connect(&gateway)];
    for (worker, queue) in workers.iter_mut().zip(["plain", "confirmed"]) {
        worker.consume(queue, "c", 0);
        worker.delivery();
    }
    let mut stomp = Stomp::connect(&gateway);
    let subscription = [("id", "s"), ("destination", "/amq/queue/stomp"), ("ack", "client-individual")];
    stomp.send("SUBSCRIBE", &subscription, b"");
    let message = stomp.expect("MESSAGE");

    // The server then reads each publish together with its ack.
    freeze(&gateway, &mut || {
        for worker in &mut workers {
            worker.publish(1, "missing", "", 0, NO_PROPERTIES, b"result");
            worker.ack(1, false);
        }
        stomp.send("SEND", &[("destination", "/exchange/missing/key")], b"result");
        stomp.send("ACK", &[("id", message.header("ack"))], b"");
    });
    for worker in &mut workers {
        let close = worker.method().summary();
        assert!(close.starts_with("channel 404"), "{close}");
    }
    stomp.expect("ERROR");
    for queue in ["plain", "confirmed", "stomp"] {
        assert_eq!(next_body(&mut client, queue), b"input", "{queue}");
    }
}

#[test]
fn an_ack_takes_effect_behind_a_publish_to_an_exchange_that_is_still_being_declared() {
    const NO_WAIT: u8 = 16;
    let (gateway, _) = start(&["work"]);
    let mut worker = Amqp::connect(&gateway.address("amqp"));
    worker.consume("work", "c", 0);
    worker.delivery();
    freeze(&gateway, &mut || {
        let exchange = args().short(0).text("new").text("fanout").octet(NO_WAIT).table(&[]);
        worker.send_method(1, EXCHANGE_DECLARE, exchange);
        worker.publish(1, "new", "", 0, NO_PROPERTIES, b"result");
        worker.ack(1, false);
    });
    harness::wait_until("the ack", || (super::removed_count(&gateway, "acked") == 1).then_some(()));
    assert_eq!(declare(&mut worker, "work", &[]), 0);
}
