//! Replicas that are damaged, or that hang.

use std::time::Duration;

use bytes::Bytes;
use framegate_storage::{BodyRef, Pos, ShardStore, StoreError};
use harness::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Log, SHARD, open, owner, without_heartbeats};
use crate::nats::Nats;

#[test]
fn every_read_finds_the_only_intact_replica() {
    let mut nats = Nats::cluster();
    let mut options = without_heartbeats(&nats);
    options.node = "g0".into();
    let mut log = Log::open(options);
    log.write(100);
    // The claim, the first snapshot and the start of the second are in the file that is destroyed.
    log.snapshot(0, &["older".into()]);
    let parts = [log.sample.rng.bytes(9 << 20)];
    log.write(100);
    log.snapshot(1, &parts);
    for _ in 0..12 {
        log.write(700 << 10);
    }
    nats.damage(0);
    nats.damage(1);
    nats.elect(0);

    let standby = open(nats.options());
    let seen = owner(&standby);
    assert_eq!((&*seen.node, seen.epoch, seen.released), ("g0", log.claim.epoch, false));
    let snapshot = standby.snapshot(SHARD).expect("read failed").expect("a snapshot");
    assert!(snapshot.parts.collect::<Result<Vec<Bytes>, _>>().expect("parts") == parts);
    log.sample.check(&standby, Pos(0), 0, 1 << 20).expect("equal log");
    (0..log.sample.blocks.len()).for_each(|index| log.fetch(index).expect("fetch failed"));

    // Without the intact replica, the data is out of reach but not lost.
    let mut options = nats.options();
    options.timeout = Duration::from_secs(4);
    let reader =
        wait_until("a store", || framegate_storage_jetstream::JetStreamStore::open(options.clone()).ok());
    nats.kill(2);
    let read = reader.read(SHARD, log.sample.blocks[1].0, 1).map(|blocks| blocks.len());
    assert!(matches!(read, Err(StoreError::Unavailable { .. })), "{read:?}");
    let body =
        reader.fetch(SHARD, &[BodyRef { block: log.sample.blocks[0].0, offset: 0, len: 100 }]).remove(0);
    assert!(matches!(body, Err(StoreError::Unavailable { .. })), "{body:?}");
}

#[test]
fn a_claim_outlasts_each_hung_follower() {
    let nats = Nats::cluster();
    let mut log = Log::open(nats.options());
    let standby = open(nats.options());
    nats.elect(0);
    for follower in [1, 2] {
        let pid = Pid::from_raw(nats.pid(follower) as i32);
        kill(pid, Signal::SIGSTOP).expect("stopped");
        harness::wait::wait_until_stopped(nats.pid(follower));
        log.write(600 << 10);
        log.fetch(follower - 1).expect("fetch failed");
        assert_eq!(owner(&standby).epoch, log.claim.epoch);
        log.sample.check(&standby, Pos(0), 0, 1).expect("equal log");
        kill(pid, Signal::SIGCONT).expect("resumed");
    }
    log.write(100);
    log.verify(&nats);
}
