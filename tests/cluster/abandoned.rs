//! A client that gives up during a stall takes no session and no message, and its publishes are still stored.

#[path = "../wire/message_loss/abandoned_clients.rs"]
mod clients;

use harness::Gateway;
use harness::matrix::with_optional_listeners;

use self::clients::{Stall, check_consumers, check_takeovers, freeze};
use crate::fencing::partition::Partition;
use crate::gateways::{options, wait_until_unready, with_short_lease};
use crate::nats::Nats;

#[test]
fn clients_that_abandon_a_frozen_edge_take_nothing() {
    let nats = Nats::single();
    let edge = options(&nats, "e0", "").env("FRAMEGATE_CLUSTER__EDGE", "true");
    let [_owner, edge] =
        [options(&nats, "g0", ""), edge].map(with_optional_listeners).map(Gateway::start_with);
    let stall: Stall<'_> = &|meanwhile| freeze(&edge, meanwhile);
    check_takeovers(&edge, stall);
    check_consumers(&edge, stall);
}

#[test]
fn clients_that_give_up_during_a_stall_of_nats_take_nothing() {
    let nats = Nats::single();
    let partition = Partition::new(&nats);
    let options = with_optional_listeners(with_short_lease(options(&nats, "g0", "")));
    let owner = Gateway::start_with(partition.route(options));
    let stall: Stall<'_> = &|meanwhile| {
        partition.cut_all();
        wait_until_unready(&owner, "lease");
        meanwhile();
        partition.heal();
    };
    check_takeovers(&owner, stall);
    check_consumers(&owner, stall);
}
