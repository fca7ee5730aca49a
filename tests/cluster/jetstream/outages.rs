//! Lost acknowledgements, unreachable servers, elections and loss inside NATS.

use std::time::Duration;

use framegate_storage::conformance::Sample;
use framegate_storage::{Lsn, Ownership, Pos, ShardStore, StoreError};
use framegate_storage_jetstream::{Catalog, StreamContent};
use harness::wait_until;
use serde_json::json;

use super::proxy::{Mode, Proxy};
use super::{Log, SHARD, last_sequence, open, owner, without_heartbeats};
use crate::nats::Nats;

#[test]
fn a_write_whose_acknowledgement_is_lost_is_stored_once() {
    let nats = Nats::single();
    let proxy = Proxy::start(&nats);
    let mut log = Log::open(proxy.route(without_heartbeats(&nats)));
    proxy.set(Mode::LoseReplies);
    log.append(100);
    wait_until("the write", || (last_sequence(&nats) == 2).then_some(()));
    for _ in 0..10 {
        log.append(100);
    }
    assert_eq!(log.reports.durable(), Lsn(0));
    proxy.set(Mode::Forward);
    log.flush();
    assert_eq!(last_sequence(&nats), 3, "the waiting blocks share one message");
    log.verify(&nats);
}

#[test]
fn a_silent_server_is_bypassed_and_its_late_copy_is_rejected() {
    let nats = Nats::single();
    let silent = Proxy::start(&nats);
    let spare = Proxy::start(&nats);
    let mut options = nats.options();
    options.servers = [&silent, &spare].map(|proxy| proxy.route(nats.options()).servers.remove(0)).into();
    // A store starts with the server that connects first.
    spare.set(Mode::DelayRequests);
    let mut log = Log::open(options.clone());
    let reader = open(options.clone());
    let standby = open(options);
    log.write(100);
    silent.set(Mode::Stall);
    log.append(100);
    silent.wait_for_request(".log.");
    spare.set(Mode::Forward);
    log.flush();
    log.sample.check(&reader, Pos(0), 0, 1).expect("equal log");
    assert_eq!(owner(&standby).epoch, log.claim.epoch);
    wait_until("the lease", || log.store.holds_lease(SHARD).then_some(()));

    log.write(100);
    silent.set(Mode::Forward);
    log.write(100);
    log.verify(&nats);
}

#[test]
fn the_catalog_bypasses_a_server_that_is_cut_off_from_its_cluster() {
    let mut minority = Nats::cluster();
    let healthy = Nats::single();
    (1..3).for_each(|index| minority.kill(index));
    minority.restart(0);
    let distant = Proxy::start(&healthy);
    let mut options = distant.route(healthy.options());
    options.servers.push(minority.address(0).to_owned());
    // The catalog starts with the server that connects first.
    distant.set(Mode::DelayRequests);
    let catalog = Catalog::connect(options).expect("connected");
    wait_until("the refusal", || {
        minority.poll("$JS.API.STREAM.NAMES", b"").filter(|reply| reply["error"].is_object())
    });
    distant.set(Mode::Forward);
    assert_eq!(catalog.content(0).expect("an answer"), StreamContent::Missing);
    assert!(catalog.write_record(0, b"record").expect("an answer"));
}

#[test]
fn a_late_acknowledgement_does_not_renew_the_lease() {
    let nats = Nats::single();
    let proxy = Proxy::start(&nats);
    let mut options = proxy.route(nats.options());
    options.lease = Duration::from_secs(1);
    let store = std::sync::Arc::new(open(options));
    let weak = std::sync::Arc::downgrade(&store);
    let (sender, leases) = std::sync::mpsc::channel();
    let report = move |_| {
        let _ = sender.send(weak.upgrade().is_some_and(|store| store.holds_lease(SHARD)));
    };
    let claim = store.claim(SHARD, Box::new(report)).expect("claimed");
    let mut sample = Sample::new(1, claim.next);
    // Retries if the write that is delayed happens to be a heartbeat.
    wait_until("a delayed block", || {
        let block = sample.block_of(vec!["record".into()], true);
        proxy.set(Mode::Stall);
        sample.append(&*store, &claim, block).expect("appended");
        // The second resend follows the first copy by more than the lease.
        wait_until("three copies", || (proxy.count_requests("Nats-Expected") >= 3).then_some(()));
        let is_block = proxy.count_requests(".log.") >= 3;
        proxy.set(Mode::Forward);
        let held_lease = leases.recv().expect("a report");
        is_block.then(|| assert!(!held_lease, "the lease was counted from the acknowledgement"))
    });
    wait_until("the next heartbeat", || store.holds_lease(SHARD).then_some(()));
}

#[test]
fn a_read_ends_although_the_owner_keeps_writing() {
    let nats = Nats::single();
    let proxy = Proxy::start(&nats);
    let mut log = Log::open(without_heartbeats(&nats));
    let follower = open(proxy.route(nats.options()));
    log.write(100);
    proxy.set(Mode::Stall);
    std::thread::scope(|scope| {
        let read = scope.spawn(|| follower.read(SHARD, Pos(0), usize::MAX));
        // Every request of the follower finds a block that its previous request did not.
        wait_until("the read to end", || {
            if proxy.count_requests("$JS.API") > 0 {
                log.write(100);
                proxy.set(Mode::Stall);
            }
            read.is_finished().then_some(())
        });
        assert!(!read.join().expect("thread panicked").expect("read failed").is_empty());
    });
}

#[test]
fn a_fetch_waits_through_an_outage() {
    let nats = Nats::single();
    let proxy = Proxy::start(&nats);
    let mut log = Log::open(proxy.route(without_heartbeats(&nats)));
    log.write(100);
    proxy.set(Mode::DelayRequests);
    std::thread::scope(|scope| {
        let fetch = scope.spawn(|| log.fetch(0));
        // The client reconnects only after the first attempts have timed out.
        proxy.wait_for_request("CONNECT");
        assert!(!fetch.is_finished());
        proxy.set(Mode::Forward);
        fetch.join().expect("thread panicked").expect("fetch failed");
    });
}

#[test]
fn an_owner_that_is_cut_off_steps_down_and_ends_its_fetches() {
    let nats = Nats::single();
    let proxy = Proxy::start(&nats);
    let mut options = proxy.route(nats.options());
    options.timeout = Duration::from_secs(6);
    let mut log = Log::open(options);
    log.write(100);
    proxy.set(Mode::LoseReplies);
    assert!(matches!(log.fetch(0), Err(StoreError::Unavailable { .. })));
    assert!(matches!(log.wait_for_failure(), StoreError::Unavailable { .. }));
    assert!(!log.store.holds_lease(SHARD));
    assert!(matches!(log.store.owner(SHARD), Err(StoreError::Unavailable { .. })));
    log.verify(&nats);
}

#[test]
fn a_claim_survives_the_loss_of_the_stream_leader() {
    let mut nats = Nats::cluster();
    let mut log = Log::open(nats.options());
    log.write(100);
    let leader = nats.leader("FG_framegate_0");
    for _ in 0..20 {
        log.append(200 << 10);
    }
    nats.kill(leader);
    log.write(100);
    nats.restart(leader);
    (0..22).for_each(|index| log.fetch(index).expect("fetch failed"));
    log.verify(&nats);
}

/// Deletes the stream while it has an owner, calls `then`, and expects the claim to fail with `expected`.
fn check_loss(then: fn(&Nats), expected: &str) {
    let nats = Nats::single();
    let mut options = without_heartbeats(&nats);
    options.timeout = Duration::from_secs(10);
    let mut log = Log::open(options);
    log.write(100);
    nats.stream_api("DELETE", &json!({}));
    then(&nats);
    log.append(100);
    let error = log.wait_for_failure();
    assert!(matches!(&error, StoreError::Corrupt { detail, .. } if detail == expected), "{error}");
    wait_for_corruption(&log.store);
}

fn wait_for_corruption(store: &dyn Ownership) {
    wait_until("a poll that reports the loss", || {
        matches!(store.owner(SHARD), Err(StoreError::Corrupt { .. })).then_some(())
    });
}

#[test]
fn a_deleted_stream_is_reported_as_corrupt() {
    check_loss(|_| {}, "the stream no longer exists");
}

#[test]
fn a_shortened_stream_is_reported_as_corrupt() {
    check_loss(|nats| drop(open(nats.options())), "the stream ends at message 0, but message 2 was stored");
}

#[test]
fn a_follower_notices_that_the_stream_holds_another_log() {
    let nats = Nats::single();
    let write_log = || {
        let mut log = Log::open(without_heartbeats(&nats));
        log.write(100);
        log.store.shutdown().expect("release failed");
    };
    write_log();
    let follower = open(nats.options());
    assert!(owner(&follower).released);
    nats.stream_api("DELETE", &json!({}));
    write_log();
    wait_for_corruption(&follower);
    assert!(matches!(follower.claim(SHARD, Box::new(drop)), Err(StoreError::Corrupt { .. })));
}

#[test]
fn an_older_copy_is_noticed_after_another_owner_has_made_it_longer() {
    let mut nats = Nats::single();
    let mut log = Log::open(without_heartbeats(&nats));
    nats.save_disk();
    log.write(100);
    let follower = open(nats.options());
    assert_eq!(follower.read(SHARD, Pos(0), 1 << 20).expect("a read").len(), 1);
    nats.restore_disk();
    Log::open(without_heartbeats(&nats)).write(100);
    wait_for_corruption(&follower);
    log.append(100);
    let error = log.wait_for_failure();
    assert!(error.to_string().contains("replaced by an older copy"), "{error}");
}
