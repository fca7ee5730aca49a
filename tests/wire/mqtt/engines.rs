//! Sessions that subscribe to the topics of an engine.

use harness::amqp_spec::{QUEUE_BIND, QUEUE_BIND_OK};
use harness::peers::amqp::{Amqp, args};
use harness::peers::mqtt::*;

use super::{start, subscriber};

const CONFIG: &str = "protocols.mqtt.queued_messages_max = 4\n[engines.main]\nkind = 'memory'\n\
                      servers = ['127.0.0.1:1']\ntopics = ['orders.#']\npartitions = 1\ndiscover_ms = 20\n";

#[test]
fn qos_0_messages_of_an_engine_keep_their_qos_and_do_not_wait_for_an_absent_client() {
    let gateway = start(CONFIG);
    let absent = v5("absent").stored();
    subscriber(&gateway, &absent, "orders/eu", 1).disconnect();
    let mut watcher = subscriber(&gateway, &v5("watcher"), "orders/eu", 1);
    let mut publisher = v5("publisher").open(&gateway);
    let confirmed = message("orders/eu", "confirmed");
    let live = message("orders/eu", "live").with_qos(0);
    publisher.publish(&confirmed);
    let mut levels = vec![watcher.take().qos];
    for packet in [&live, &live, &live.clone().retained(), &live.clone().retained()] {
        publisher.send(packet);
        levels.push(watcher.take().qos);
    }
    assert_eq!(absent.resume(&gateway).bodies(), ["confirmed"]);
    assert_eq!(levels, [1, 0, 0, 0, 0]);
}

#[test]
fn a_bound_queue_keeps_a_qos_0_message_of_an_engine_through_a_crash() {
    let gateway = start(CONFIG);
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.declare("q");
    client.send_method(
        1,
        QUEUE_BIND,
        args().short(0).text("q").text("amq.topic").text("orders.#").octet(0).table(&[]),
    );
    client.expect_method(QUEUE_BIND_OK);
    let mut device = subscriber(&gateway, &v5("device"), "orders/eu", 1);
    device.send(&message("orders/eu", "live").with_qos(0));
    device.take();
    // The confirm of a later write shows that the event is durable.
    device.publish(&message("sync", "x").retained());
    let gateway = gateway.kill_and_restart();
    assert_eq!(Amqp::connect(&gateway.address("amqp")).get("q").expect("a message").1.body, b"live");
}
