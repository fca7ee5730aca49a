//! A client that gives up during a stall takes no session and no message, and its publishes are still stored.

#[path = "../wire/message_loss/abandoned_clients.rs"]
mod clients;

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use harness::Gateway;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{message, v3};

use self::clients::{
    Stall, check_consumers, check_half_closes, check_queues_are_kept, check_retained_order,
    check_shared_subscriptions, check_takeovers, freeze, prolong_stall, read_to_close, retain_and_give_up,
    retained,
};
use crate::fencing::partition::Partition;
use crate::gateways::{options, wait_until_paused, with_short_lease};
use crate::lost_gateways::proxy;
use crate::nats::Nats;

fn start_owner_and_edge(nats: &Nats) -> [Gateway; 2] {
    let edge = options(nats, "e0", "").env("FRAMEGATE_CLUSTER__EDGE", "true");
    // The owner notices a frozen gateway by its heartbeats, whose interval follows the lease.
    [options(nats, "g0", ""), edge]
        .map(with_short_lease)
        .map(with_optional_listeners)
        .map(Gateway::start_with)
}

#[test]
fn a_forwarded_half_closing_client_is_served_without_a_stall() {
    let nats = Nats::single();
    let [_owner, edge] = start_owner_and_edge(&nats);
    check_half_closes(&edge);
}

#[test]
fn clients_that_abandon_a_frozen_edge_take_nothing() {
    let nats = Nats::single();
    let [_owner, edge] = start_owner_and_edge(&nats);
    let stall: Stall<'_> = &|meanwhile| freeze(&edge, meanwhile);
    check_takeovers(&edge, stall);
    check_consumers(&edge, stall);
    check_queues_are_kept(&edge, stall);
}

#[test]
fn a_connection_that_abandons_a_frozen_edge_keeps_what_its_client_has_retained_since() {
    let nats = Nats::single();
    let [owner, edge] = start_owner_and_edge(&nats);
    let retain = |topic, body| {
        let mut device = v3("device").open(&owner);
        device.publish(&message(topic, body).retained());
        device.disconnect();
    };
    retain("t/before", "1");
    let mut sockets = Vec::new();
    freeze(&edge, &mut || {
        sockets.push(retain_and_give_up(&edge, "device", &[("t/before", "2"), ("t/since", "2")]));
        prolong_stall();
        retain("t/since", "3");
    });
    read_to_close(&sockets[0]);
    assert_eq!(retained(&owner, "t/#"), ["t/before=2", "t/since=3"]);
    check_retained_order(&edge, &|meanwhile| freeze(&edge, meanwhile));
}

#[expect(clippy::disallowed_methods, reason = "the delay is the input of the test")]
fn delay_end() {
    std::thread::sleep(Duration::from_millis(300));
}

#[test]
fn abandoned_clients_take_nothing_if_the_end_of_their_link_arrives_late() {
    let nats = Nats::single();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let target = Arc::default();
    let _sockets = proxy(listener, Arc::clone(&target), delay_end);
    let start = |options| Gateway::start_with(with_optional_listeners(with_short_lease(options)));
    let owner = start(options(&nats, "g0", "").env("FRAMEGATE_CLUSTER__ADVERTISE", &address));
    target.get_or_init(|| owner.address("cluster"));
    let edge = start(options(&nats, "e0", "").env("FRAMEGATE_CLUSTER__EDGE", "true"));
    let stall: Stall<'_> = &|meanwhile| freeze(&edge, meanwhile);
    check_consumers(&edge, stall);
    check_takeovers(&edge, stall);
    check_shared_subscriptions(&edge, stall);
}

#[test]
fn clients_of_an_edge_that_abandon_a_frozen_owner_delete_no_queue() {
    let nats = Nats::single();
    let [owner, edge] = start_owner_and_edge(&nats);
    check_queues_are_kept(&edge, &|meanwhile| {
        freeze(&owner, &mut || {
            meanwhile();
            // The edge measures the stall from when it has read the requests.
            prolong_stall();
        });
    });
}

#[test]
fn clients_of_an_edge_that_give_up_during_a_stall_of_nats_delete_no_queue() {
    let nats = Nats::single();
    let partition = Partition::new(&nats);
    let [owner, edge] =
        [options(&nats, "g0", ""), options(&nats, "e0", "").env("FRAMEGATE_CLUSTER__EDGE", "true")].map(
            |options| {
                Gateway::start_with(partition.route(with_optional_listeners(with_short_lease(options))))
            },
        );
    check_queues_are_kept(&edge, &|meanwhile| {
        partition.cut_all();
        wait_until_paused(&owner, "lease");
        meanwhile();
        prolong_stall();
        partition.heal();
    });
}

#[test]
fn clients_that_give_up_during_a_stall_of_nats_take_nothing() {
    let nats = Nats::single();
    let partition = Partition::new(&nats);
    let options = with_optional_listeners(with_short_lease(options(&nats, "g0", "")));
    let owner = Gateway::start_with(partition.route(options));
    let stall: Stall<'_> = &|meanwhile| {
        partition.cut_all();
        wait_until_paused(&owner, "lease");
        meanwhile();
        prolong_stall();
        partition.heal();
    };
    check_takeovers(&owner, stall);
    check_consumers(&owner, stall);
    check_queues_are_kept(&owner, stall);
    check_shared_subscriptions(&owner, stall);
}
