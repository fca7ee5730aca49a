//! An ordered group whose shard changes its owner.

#[path = "../wire/ordered/workload.rs"]
mod workload;

use harness::Gateway;
use nix::sys::signal::Signal;

use self::workload::Workload;
use crate::gateways::{options, wait_for_owner, with_short_lease};
use crate::nats::Nats;

#[test]
fn keys_keep_their_order_through_a_takeover_and_a_handover() {
    let nats = Nats::single();
    let start = |node| Gateway::start_with(with_short_lease(options(&nats, node, "")));
    let [owner, standby, successor] = ["g0", "g1", "g2"].map(start);
    let workload = Workload::publish(&owner, 300);
    // The standby goes first, so that none of its workers continues at the next owner.
    let interrupt = |standby: &Gateway, owner: &Gateway, signal| {
        workload.work_until_interrupted(&[owner, standby], || {
            standby.signal(Signal::SIGKILL);
            owner.signal(signal);
        });
    };
    interrupt(&standby, &owner, Signal::SIGKILL);
    wait_for_owner(&successor, 0, "g2");

    let [standby, last] = ["g3", "g4"].map(start);
    interrupt(&standby, &successor, Signal::SIGTERM);
    wait_for_owner(&last, 0, "g4");
    workload.finish(&last, || last.signal(Signal::SIGKILL));
}
