//! Failed events of a consumer group do not hold up the others.

use super::groups::{declare, event, group, info, join, member, publish, settle, take};
use super::rig::{Peer, Rig, name, seq};
use crate::limits::GROUP_GAP_MAX;
use crate::types::group::{DeliveryOrder, Member};
use crate::types::request::{Outcome, Request};

const LATER: Outcome = Outcome::Requeue { delay_ms: 60_000 };

fn join_in_order(rig: &mut Rig, peer: &mut Peer, consumer: u32, order: DeliveryOrder) {
    let request = Request::ConsumeGroup(member(consumer, Some(1)), Member { order, ..Member::of(name("g")) });
    rig.call(peer, request).expect("join failed");
}

/// Checks that a member with a prefetch of one receives `offsets`, and settles each of them.
fn expect(rig: &mut Rig, peer: &mut Peer, consumer: u32, offsets: &[u64], outcome: Outcome) {
    for offset in offsets {
        let received: Vec<u64> = take(rig, peer, 1).iter().map(|delivery| seq(delivery).0).collect();
        assert_eq!(received, [*offset]);
        settle(rig, peer, consumer, &received, outcome);
    }
}

#[test]
fn waiting_retries_do_not_pause_the_group_at_the_gap_limit() {
    let mut rig = Rig::new();
    let mut peer = rig.connect_with_window(1 << 30);
    declare(&mut rig, &mut peer, group("g"));
    join(&mut rig, &mut peer, "g", member(1, None));
    for _ in 0..=GROUP_GAP_MAX / 1000 {
        rig.send(&mut peer, (0..1000).map(|_| event("x")).collect());
        rig.run_until_idle();
        let offsets: Vec<u64> = peer.deliveries().iter().map(|delivery| seq(delivery).0).collect();
        assert_eq!(offsets.len(), 1000);
        settle(&mut rig, &mut peer, 1, &offsets, LATER);
    }
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.floor.0, status.waiting, status.paused), (0, 66_000, false));
}

#[test]
fn due_retries_come_first_or_last_also_after_a_restart() {
    for (order, expected) in
        [(DeliveryOrder::Oldest, [0, 1, 2, 3]), (DeliveryOrder::RetriesLast, [2, 3, 0, 1])]
    {
        for restarts in [false, true] {
            let mut rig = Rig::new();
            let mut peer = rig.connect();
            declare(&mut rig, &mut peer, group("g"));
            publish(&mut rig, &mut peer, &["a", "b"]);
            join_in_order(&mut rig, &mut peer, 1, order);
            expect(&mut rig, &mut peer, 1, &[0, 1], LATER);
            rig.disconnect(peer);
            rig.wait(60_000);
            if restarts {
                rig = Rig::on(&rig.store, rig.now);
            }
            let mut peer = rig.connect();
            publish(&mut rig, &mut peer, &["c", "d"]);
            join_in_order(&mut rig, &mut peer, 1, order);
            expect(&mut rig, &mut peer, 1, &expected, Outcome::Ack);
        }
    }
}

#[test]
fn events_taken_newest_first_are_not_delivered_again() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    publish(&mut rig, &mut peer, &["a", "b", "c", "d", "e"]);
    join_in_order(&mut rig, &mut peer, 1, DeliveryOrder::Newest);
    expect(&mut rig, &mut peer, 1, &[4], LATER);
    expect(&mut rig, &mut peer, 1, &[3], Outcome::Ack);
    assert_eq!(seq(&take(&mut rig, &mut peer, 1)[0]).0, 2);

    join_in_order(&mut rig, &mut peer, 2, DeliveryOrder::Oldest);
    expect(&mut rig, &mut peer, 2, &[0, 1], Outcome::Ack);
    rig.run_until_idle();
    assert!(peer.deliveries().is_empty(), "one event is leased, and one waits");
    rig.wait(60_000);
    expect(&mut rig, &mut peer, 2, &[4], Outcome::Ack);
    assert_eq!(info(&mut rig, &mut peer, "g").lag, 1);
}
