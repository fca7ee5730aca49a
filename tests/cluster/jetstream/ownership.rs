//! Claims, fencing, leases and adoption, in which a migration's target takes over the source's generation.

use std::time::Duration;

use framegate_storage::{BodyRef, Epoch, Generation, LogStatus, Lsn, Ownership, Pos, ShardStore, StoreError};
use harness::wait_until;

use super::proxy::{Mode, Proxy};
use super::{Log, SHARD, last_sequence, open, owner, without_heartbeats};
use crate::nats::Nats;

#[test]
fn delayed_writes_of_a_replaced_owner_are_not_stored() {
    let nats = Nats::single();
    let proxy = Proxy::start(&nats);
    let mut old = Log::open(proxy.route(without_heartbeats(&nats)));
    proxy.set(Mode::DelayRequests);
    // This block takes three messages. If they were pipelined, the last two would be accepted.
    old.append(1200 << 10);
    proxy.wait_for_request(".log.");
    let mut new = Log::open(without_heartbeats(&nats));
    proxy.set(Mode::Forward);

    assert!(matches!(old.wait_for_failure(), StoreError::Fenced { current } if current == new.claim.epoch));
    assert_eq!((old.reports.durable(), last_sequence(&nats)), (Lsn(0), new.claim.epoch.0));
    assert!(!old.store.holds_lease(SHARD));
    assert!(matches!(old.fetch(0), Err(StoreError::Fenced { .. })));
    assert!(matches!(old.store.shutdown(), Err(StoreError::Fenced { .. })));

    new.write(100);
    new.sample.check(&old.store, Pos(0), 0, 1).expect("a fenced store can follow the log");
    let mut again = Log::claim(old.store);
    assert_eq!(again.claim.next.0, new.sample.last().0 + 1);
    again.write(100);
    again.fetch(0).expect("fetch failed");
}

#[test]
fn a_replaced_owner_reads_bodies_as_a_follower() {
    let nats = Nats::single();
    let mut old = Log::open(without_heartbeats(&nats));
    old.write(100);
    let mut new = Log::open(without_heartbeats(&nats));
    let pos = new.write(100);
    old.append(100);
    assert!(matches!(old.wait_for_failure(), StoreError::Fenced { .. }));
    old.fetch(0).expect("a stored body stays readable");
    assert!(matches!(old.fetch(1), Err(StoreError::Fenced { .. })), "a lost body is refused");

    let block = old.store.read(SHARD, pos, 1).expect("read failed").remove(0);
    let body = old.store.fetch(SHARD, &[BodyRef { block: pos, offset: 0, len: 100 }]).remove(0);
    assert_eq!(body.expect("the new owner's body"), block.records);
}

#[test]
fn a_replaced_owner_confirms_writes_if_fencing_is_disabled() {
    let nats = Nats::single();
    let mut options = without_heartbeats(&nats);
    options.no_fencing = true;
    let mut old = Log::open(options.clone());
    let new = Log::open(options);
    old.write(100);
    assert_eq!(last_sequence(&nats), new.claim.epoch.0 + 1);
}

#[test]
fn block_truncated_by_a_new_claim_is_dropped() {
    let nats = Nats::single();
    let mut old = Log::open(without_heartbeats(&nats));
    nats.configure_stream("max_bytes", 700 << 10);
    old.append(1200 << 10);
    wait_until("the first of three messages", || (last_sequence(&nats) == 2).then_some(()));

    let mut new = Log::open(without_heartbeats(&nats));
    nats.configure_stream("max_bytes", -1);
    assert_eq!((new.claim.next, new.claim.clean), (Lsn(1), false));
    assert!(matches!(old.wait_for_failure(), StoreError::Fenced { .. }));
    new.write(1200 << 10);
    new.verify(&nats);
}

#[test]
fn exactly_one_of_several_identical_contenders_wins() {
    let nats = Nats::single();
    let stores = [(); 4].map(|()| open(without_heartbeats(&nats)));
    for round in 0..10 {
        let seen = &owner(&stores[0]);
        assert_eq!((seen.epoch, seen.released), (Epoch(round), round == 0));
        let claims = std::thread::scope(|scope| {
            let threads =
                stores.each_ref().map(|store| scope.spawn(|| store.claim_if(SHARD, seen, Box::new(drop))));
            threads.map(|thread| thread.join().expect("thread panicked").expect("claim failed"))
        });
        assert_eq!(claims.iter().flatten().count(), 1, "{claims:?}");
    }
}

#[test]
fn an_idle_owner_renews_its_lease_until_it_releases_the_shard() {
    let nats = Nats::single();
    let mut options = nats.options();
    let lease = Duration::from_millis(100);
    options.node = "g0".into();
    options.address = Some("g0:7400".into());
    options.lease = lease;
    options.config_digest = "c0ffee".into();
    let log = Log::open(options);
    let standby = open(nats.options());
    let seen = owner(&standby);
    assert_eq!((&*seen.node, seen.address.as_deref(), seen.lease), ("g0", Some("g0:7400"), lease));
    assert_eq!((seen.epoch, seen.released), (log.claim.epoch, false));
    assert_eq!(seen.config_digest, "c0ffee");
    assert!(!standby.is_owner_waiting_for_space(SHARD));
    wait_until("several heartbeats", || {
        (owner(&standby).tail > seen.tail + 5 && log.store.holds_lease(SHARD)).then_some(())
    });
    assert_eq!(standby.claim_if(SHARD, &seen, Box::new(drop)).expect("claim failed"), None);

    log.store.set_successor(SHARD, "g1");
    log.store.shutdown().expect("release failed");
    let seen = owner(&standby);
    assert_eq!((seen.released, seen.successor.as_deref()), (true, Some("g1")));
    assert_eq!(
        nats.stream_api("INFO", &serde_json::json!({}))["state"]["messages"],
        2,
        "heartbeats are rolled up"
    );
    assert!(standby.claim_if(SHARD, &seen, Box::new(drop)).expect("claim failed").is_some());
    assert!(!owner(&standby).released);
}

#[test]
fn an_adopted_stream_is_refused_until_it_is_finished() {
    let nats = Nats::single();
    let other = open(nats.options());
    assert_eq!(other.status(SHARD).expect("status"), LogStatus::Empty);
    let [_interrupted, log] = [7, 8].map(|generation| {
        let store = open(without_heartbeats(&nats));
        store.adopt(SHARD, Generation(generation), Lsn(500)).expect("adoption failed");
        let mut log = Log::claim(store);
        assert_eq!((log.claim.generation, log.claim.next), (Generation(generation), Lsn(500)));
        log.write(100);
        log.snapshot(0, &[]);
        assert!(matches!(other.claim(SHARD, Box::new(drop)), Err(StoreError::Unfinished { .. })));
        log
    });
    log.store.finish_adoption(&log.claim).expect("finish_adoption failed");
    log.verify(&nats);
    assert_eq!(other.status(SHARD).expect("status"), LogStatus::Ready(Generation(8)));
    assert!(matches!(other.adopt(SHARD, Generation(9), Lsn(1)), Err(StoreError::NotEmpty { .. })));
    assert_eq!(Log::claim(other).claim.next.0, log.sample.last().0 + 1);
}
