//! Datagrams that reach a node that does not own their shard.

use harness::udp::Udp;
use harness::wait_until;
use serde_json::json;

use crate::gateways::{hand_over, start, wait_for_owner};
use crate::nats::Nats;

#[test]
fn a_standby_forwards_datagrams_and_their_replies() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, "[listeners.datagrams-udp]\naddr = '127.0.0.1:0'\n");
    owner.admin().post("/queues", json!({"name": "q"}));
    let peer = Udp::open(&standby.address("datagrams-udp"));
    for _ in 0..100 {
        peer.send("PUSH q x");
    }
    peer.send(&format!("PUSH q {}", "x".repeat(60_000)));
    // The reply is larger than all that the peer has sent.
    peer.send("FILL 65000");
    assert_eq!(peer.call("COUNT"), "103");
    owner.admin().wait_for_ready("q", 101);
    assert!(owner.admin().fetch("/connections").text().contains(&peer.address()));

    let direct = Udp::open(&owner.address("datagrams-udp"));
    assert_eq!(direct.call("COUNT"), "1");
    hand_over(&owner, "0", "g1").expect("a handover");
    for node in [&owner, &standby] {
        wait_for_owner(node, 0, "g1");
    }
    wait_until("the old link to close", || {
        (standby.metric("framegate_cluster_links_open") == 0.0).then_some(())
    });
    // Each peer keeps its address, and gets a new session on the new owner.
    for peer in [&peer, &direct] {
        assert_eq!(peer.call("PUSH q x\nCOUNT"), "2");
    }
    standby.admin().wait_for_ready("q", 103);
}
