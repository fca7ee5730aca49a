//! A client that has given up takes no session and no message, and its publishes are still stored.

use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{PUBREC, Packet, message, v3};
use harness::{Gateway, Options};

use super::abandoned_clients::{
    check_consumers, check_half_closes, check_queues_are_kept, check_takeovers, freeze,
};

fn start() -> Gateway {
    Gateway::start_with(with_optional_listeners(Options::default()))
}

#[test]
fn a_half_closing_client_is_served_without_a_stall() {
    check_half_closes(&start());
}

#[test]
fn a_connection_that_was_abandoned_during_a_freeze_takes_no_session() {
    let gateway = start();
    check_takeovers(&gateway, &|meanwhile| freeze(&gateway, meanwhile));
}

#[test]
fn a_request_that_was_abandoned_during_a_freeze_consumes_nothing() {
    let gateway = start();
    check_consumers(&gateway, &|meanwhile| freeze(&gateway, meanwhile));
}

#[test]
fn a_consumer_that_was_abandoned_during_a_freeze_deletes_no_queue() {
    let gateway = start();
    check_queues_are_kept(&gateway, &|meanwhile| freeze(&gateway, meanwhile));
}

#[test]
fn a_packet_id_that_an_earlier_connection_left_behind_hides_no_other_message() {
    let (gateway, connect) = (start(), v3("c").stored());
    let mut watcher = v3("watcher").open(&gateway);
    watcher.subscribe("t", 1);
    let mut delayed = connect.open(&gateway);
    let packet = |body: &str, id| Packet { dup: true, ..message("t", body).with_qos(2).with_id(id) };
    for (body, id) in [("repeated", 1), ("old", 2)] {
        delayed.send(&packet(body, id));
        delayed.expect_reply(PUBREC, id);
    }
    let mut client = connect.resume(&gateway);
    client.publish(&packet("repeated", 1));
    client.publish(&packet("new", 2));
    assert_eq!(watcher.bodies(), ["repeated", "old", "new"]);
}
