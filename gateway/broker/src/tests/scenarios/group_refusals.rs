//! Events that a group member's protocol cannot carry.
//!
//! The member *refuses* such an event by settling it with `Outcome::Undeliverable`.

use super::groups::{declare, event, group, info, join, member, publish, settle, take, texts};
use super::rig::{Peer, Rig, name};
use crate::limits::{GROUP_GAP_MAX, Limits, UNDELIVERABLE_MAX};
use crate::types::connection::ConnectionOptions;
use crate::types::group::{Distribution, GroupSpec, KeySource, Member};
use crate::types::ids::ConsumerId;
use crate::types::request::{Consume, Fetch, Outcome, Reply, Request};

const DISTRIBUTIONS: [Distribution; 3] =
    [Distribution::LoadBalance, Distribution::Sticky(KeySource::RoutingKey), Distribution::Filtered];

/// Declares a group whose only member refuses the first event.
fn refuse_first(rig: &mut Rig, spec: GroupSpec) -> Peer {
    let mut peer = rig.connect();
    declare(rig, &mut peer, spec);
    join(rig, &mut peer, "g", member(1, Some(1)));
    publish(rig, &mut peer, &["refused"]);
    assert_eq!(texts(&take(rig, &mut peer, 1)), ["refused"]);
    settle(rig, &mut peer, 1, &[0], Outcome::Undeliverable);
    peer
}

#[test]
fn refused_event_waits_for_another_member_and_blocks_nothing() {
    for distribution in DISTRIBUTIONS {
        for cache_bytes_max in [0, 1 << 20] {
            let store = framegate_storage_memory::MemoryStore::paused();
            let mut rig =
                Rig::start(&store, Default::default(), Limits { cache_bytes_max, ..Limits::default() });
            let mut peer =
                refuse_first(&mut rig, GroupSpec { distribution: distribution.clone(), ..group("g") });
            publish(&mut rig, &mut peer, &["next"]);
            assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["next"]);
            settle(&mut rig, &mut peer, 1, &[1], Outcome::Ack);

            for (id, outcome, lag) in [(2, Outcome::Undeliverable, 1), (3, Outcome::Ack, 0)] {
                join(&mut rig, &mut peer, "g", member(id, None));
                let delivery = take(&mut rig, &mut peer, 1).remove(0);
                assert_eq!((delivery.consumer.0, delivery.origin.seq, delivery.attempt), (id, 0, 1));
                settle(&mut rig, &mut peer, id, &[0], outcome);
                let status = info(&mut rig, &mut peer, "g");
                assert_eq!((status.lag, status.unacked, status.counts.dropped), (lag, 0, 0));
            }
        }
    }
}

#[test]
fn refusal_ends_with_its_consumer_and_the_event_survives_a_restart() {
    for distribution in DISTRIBUTIONS {
        let mut rig = Rig::new();
        let mut peer = refuse_first(&mut rig, GroupSpec { distribution, ..group("g") });
        rig.call(&mut peer, Request::Cancel(ConsumerId(1))).expect("cancel failed");
        join(&mut rig, &mut peer, "g", member(1, None));
        assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["refused"]);
        settle(&mut rig, &mut peer, 1, &[0], Outcome::Undeliverable);

        rig = Rig::on(&rig.store, rig.now);
        let mut peer = rig.connect();
        join(&mut rig, &mut peer, "g", member(1, None));
        assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["refused"]);
    }
}

#[test]
fn refusal_by_a_pull_applies_to_later_pulls_of_its_connection() {
    let pull = |rig: &mut Rig, peer: &mut Peer, id| {
        let fetch = Fetch {
            consumer: ConsumerId(id),
            queue: name("orders"),
            max: 1,
            wait_ms: 1000,
            auto_ack: false,
            lease_ms: None,
            tokens: false,
        };
        match rig.call(peer, Request::FetchGroup(fetch, Member::of(name("g")))) {
            Ok(Reply::Fetched { messages, .. }) => texts(&messages),
            other => panic!("unexpected result: {other:?}"),
        }
    };
    for distribution in DISTRIBUTIONS {
        let mut rig = Rig::new();
        let mut first = rig.connect();
        let mut second = rig.connect();
        declare(&mut rig, &mut first, GroupSpec { distribution, ..group("g") });
        publish(&mut rig, &mut first, &["refused", "next"]);
        assert_eq!(pull(&mut rig, &mut first, 1), ["refused"]);
        settle(&mut rig, &mut first, 1, &[0], Outcome::Undeliverable);
        assert_eq!(pull(&mut rig, &mut first, 2), ["next"]);
        assert_eq!(pull(&mut rig, &mut second, 1), ["refused"]);
    }
}

#[test]
fn event_refused_by_an_auto_ack_member_does_not_pause_the_group_at_the_gap_limit() {
    let mut rig = Rig::new();
    let mut peer = rig.connect_with_window(1 << 30);
    rig.send(&mut peer, vec![Request::Configure(ConnectionOptions::safe_up_to(1, 1024))]);
    declare(&mut rig, &mut peer, group("g"));
    join(&mut rig, &mut peer, "g", Consume { auto_ack: true, ..member(1, None) });
    publish(&mut rig, &mut peer, &["refused"]);
    assert!(take(&mut rig, &mut peer, 1)[0].token.is_some(), "an oversize event is leased");
    settle(&mut rig, &mut peer, 1, &[0], Outcome::Undeliverable);

    for _ in 0..=GROUP_GAP_MAX / 1000 {
        rig.send(&mut peer, (0..1000).map(|_| event("x")).collect());
        rig.run_until_idle();
        assert_eq!(peer.deliveries().len(), 1000);
    }
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.floor.0, status.lag, status.paused), (0, 1, false));
}

#[test]
fn refused_event_is_dead_lettered_if_the_group_has_a_target() {
    let mut rig = Rig::new();
    let mut peer = refuse_first(&mut rig, GroupSpec { dead_letter_topic: Some(name("dead")), ..group("g") });
    for _ in 1..UNDELIVERABLE_MAX {
        settle(&mut rig, &mut peer, 1, &[0], Outcome::Undeliverable);
    }
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.lag, status.counts.dead_lettered), (0, 1));
}
