//! Repeating jobs. Completing one creates its *successor*, the next job of the series.

use super::job_keys::{holder, keyed};
use super::jobs::{ack, assert_replay_matches, call, new_job, options, pull, push, setup};
use super::rig::Rig;
use crate::schedule::Timing;
use crate::types::job::{JobOptions, JobRepeat, JobUnique};
use crate::types::request::{JobReply, JobRequest, NewJob};

fn every_second(max: Option<u64>) -> Option<Box<JobRepeat>> {
    Some(Box::new(JobRepeat {
        timing: Timing::Every(1000),
        count: 0,
        max,
        from_ms: None,
        until_ms: None,
        offset_ms: 0,
        last_ms: None,
        successor: None,
    }))
}

#[test]
fn successor_is_stored_atomically_with_the_completion() {
    let (mut rig, mut peer) = setup();
    let options = JobOptions { repeat: every_second(Some(1)), remove_on_complete: true, ..options() };
    push(&mut rig, &mut peer, vec![NewJob { options, ..new_job("a") }]);
    let jobs = pull(&mut rig, &mut peer);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", jobs[0].token)])).expect("ack failed");
    assert_replay_matches(&mut rig);
    let store = rig.store.clone();
    let mut now = rig.now;
    drop(rig);
    now.wall_ms += 999;
    let mut rig = Rig::on(&store, now);
    let mut peer = rig.connect();
    assert!(pull(&mut rig, &mut peer).is_empty(), "the successor is not due yet");
    rig.wait(1);
    rig.run_until_idle();
    let next = pull(&mut rig, &mut peer);
    assert_eq!(
        (next.len(), &next[0].frame),
        (1, &jobs[0].frame),
        "the successor keeps the removed job's data"
    );
    assert_ne!(next[0].job.id, jobs[0].job.id);
    let acks = vec![ack(&next[0].job.id, next[0].token)];
    call(&mut rig, &mut peer, JobRequest::Ack(acks)).expect("ack failed");
    rig.wait(10_000);
    rig.run_until_idle();
    assert!(pull(&mut rig, &mut peer).is_empty(), "the series has ended");
}

#[test]
fn successor_does_not_regain_a_replaced_key() {
    let (mut rig, mut peer) = setup();
    let mut repeating = keyed("a");
    repeating.options.repeat = every_second(None);
    push(&mut rig, &mut peer, vec![repeating]);
    let token = pull(&mut rig, &mut peer)[0].token;
    let mut replacing = keyed("b");
    replacing.options.unique = replacing.options.unique.map(|unique| JobUnique { replace: true, ..unique });
    push(&mut rig, &mut peer, vec![replacing]);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)])).expect("ack failed");
    assert_eq!(holder(&mut rig, &mut peer).as_deref(), Some("b"));
    assert_replay_matches(&mut rig);
}

#[test]
fn successor_counts_as_pushed() {
    let (mut rig, mut peer) = setup();
    push(
        &mut rig,
        &mut peer,
        vec![NewJob { options: JobOptions { repeat: every_second(None), ..options() }, ..new_job("a") }],
    );
    let token = pull(&mut rig, &mut peer)[0].token;
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)])).expect("ack failed");
    let Ok(JobReply::Stats(stats)) = call(&mut rig, &mut peer, JobRequest::Stats) else {
        panic!("expected statistics")
    };
    assert_eq!((stats.totals.pushed, stats.queues[0].pushed), (2, 2));
}
