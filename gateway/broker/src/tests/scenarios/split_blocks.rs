//! A block that is larger than the store accepts is written in several parts, and must still be atomic.

use framegate_storage_memory::{MemoryOptions, MemoryStore};

use super::jobs::{ack, assert_replay_matches, call, counts, get, new_job, pull, push};
use super::rig::{Peer, Rig, dead_letter_to, drain_dead_letters, frame, message, queue};
use crate::clock::Now;
use crate::types::definition::QueueProperties;
use crate::types::request::{JobAck, JobRequest, Request};

/// Starts a shard on a store that accepts blocks of at most 512 bytes.
fn start() -> (Rig, Peer) {
    let store = MemoryStore::with_options(MemoryOptions {
        block_bytes_max: 512,
        paused: true,
        ..MemoryOptions::default()
    });
    let mut rig = Rig::on(&store, Now { wall_ms: 1_000_000, mono_ms: 10 });
    let peer = rig.connect();
    (rig, peer)
}

/// Kills the shard, dropping unwritten blocks, and restarts it.
fn crash(rig: Rig) -> (Rig, Peer) {
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    store.cut_unwritten();
    let mut rig = Rig::on(&store, now);
    let peer = rig.connect();
    (rig, peer)
}

#[test]
fn split_block_is_confirmed_and_recovered_atomically() {
    for written in 0.. {
        let (mut rig, mut peer) = start();
        let jobs = (0..40).map(|n| new_job(&n.to_string())).collect();
        rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::PushFlow(jobs)))]);
        rig.pass();
        let parts = rig.store.waiting();
        assert!(parts > 3, "{parts} parts");
        let is_complete = written == parts;
        let durable_before = rig.shard.log().durable_lsn();
        rig.store.release(written);
        rig.pass();
        assert_eq!(rig.shard.log().durable_lsn() > durable_before, is_complete);
        assert_eq!(peer.effects().len(), usize::from(is_complete));

        let (mut rig, mut peer) = crash(rig);
        assert_eq!(counts(&mut rig, &mut peer).waiting, if is_complete { 40 } else { 0 });
        push(&mut rig, &mut peer, (40..60).map(|n| new_job(&n.to_string())).collect());
        assert_replay_matches(&mut rig);
        if is_complete {
            for id in (0..60).map(|n| n.to_string()) {
                assert_eq!(get(&mut rig, &mut peer, &id).frame, frame(&id));
            }
            break;
        }
    }
}

#[test]
fn a_record_larger_than_a_block_is_recovered() {
    let (mut rig, mut peer) = start();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    let result = Some((0..=255).cycle().take(20_000).collect::<Vec<u8>>().into());
    let done = JobAck { result: result.clone(), ..ack("a", token) };
    call(&mut rig, &mut peer, JobRequest::Ack(vec![done])).expect("ack failed");
    let (mut rig, mut peer) = crash(rig);
    assert_eq!(get(&mut rig, &mut peer, "a").job.result, result);
}

#[test]
fn a_record_can_refer_to_a_body_in_an_earlier_part() {
    let (mut rig, mut peer) = start();
    rig.call(&mut peer, queue("dead", QueueProperties::default())).expect("declare failed");
    rig.call(&mut peer, queue("q", QueueProperties { length_max: Some(1), ..dead_letter_to("dead") }))
        .expect("declare failed");
    let bodies: Vec<String> = (0..50).map(|n| format!("message {n}")).collect();
    let publishes = bodies.iter().map(|body| Request::Publish(message("q", body))).collect();
    rig.call(&mut peer, Request::Atomic(publishes)).expect("publish failed");
    assert_replay_matches(&mut rig);
    let (mut rig, mut peer) = crash(rig);
    let dead: Vec<String> =
        drain_dead_letters(&mut rig, &mut peer, "dead").into_iter().map(|(body, ..)| body).collect();
    assert_eq!(dead, bodies[..49]);
}
