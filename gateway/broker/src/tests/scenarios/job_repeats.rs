//! Jobs that repeat.

use super::job_keys::{holder, keyed};
use super::jobs::{ack, ask, check, new, pull, push, started, terms};
use super::rig::Rig;
use crate::schedule::Timing;
use crate::types::job::{JobRepeat, JobTerms, JobUnique};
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
fn job_that_repeats_and_the_next_one_are_of_one_block() {
    let (mut rig, mut peer) = started();
    let brief = JobTerms { repeat: every_second(Some(1)), remove_on_complete: true, ..terms() };
    push(&mut rig, &mut peer, vec![NewJob { terms: brief, ..new("a") }]);
    let jobs = pull(&mut rig, &mut peer);
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", jobs[0].token)])).expect("completed");
    check(&mut rig);
    let (store, mut now) = (rig.store.clone(), rig.now);
    drop(rig);
    now.wall_ms += 999;
    let mut rig = Rig::on(&store, now);
    let mut peer = rig.connect();
    assert!(pull(&mut rig, &mut peer).is_empty(), "a millisecond early");
    rig.wait(1);
    rig.settle();
    let next = pull(&mut rig, &mut peer);
    assert_eq!(
        (next.len(), &next[0].frame),
        (1, &jobs[0].frame),
        "the same message, though the first one is gone"
    );
    assert_ne!(next[0].job.id, jobs[0].job.id);
    let acks = vec![ack(&next[0].job.id, next[0].token)];
    ask(&mut rig, &mut peer, JobRequest::Ack(acks)).expect("completed");
    rig.wait(10_000);
    rig.settle();
    assert!(pull(&mut rig, &mut peer).is_empty(), "one was to follow");
}

#[test]
fn key_that_another_job_took_over_does_not_come_back_with_the_next_one() {
    let (mut rig, mut peer) = started();
    let mut repeating = keyed("a");
    repeating.terms.repeat = every_second(None);
    push(&mut rig, &mut peer, vec![repeating]);
    let token = pull(&mut rig, &mut peer)[0].token;
    let mut replacing = keyed("b");
    replacing.terms.unique = replacing.terms.unique.map(|unique| JobUnique { replace: true, ..unique });
    push(&mut rig, &mut peer, vec![replacing]);
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)])).expect("completed");
    assert_eq!(holder(&mut rig, &mut peer).as_deref(), Some("b"));
    check(&mut rig);
}

#[test]
fn job_that_follows_another_one_counts_as_made_in_its_queue_too() {
    let (mut rig, mut peer) = started();
    push(
        &mut rig,
        &mut peer,
        vec![NewJob { terms: JobTerms { repeat: every_second(None), ..terms() }, ..new("a") }],
    );
    let token = pull(&mut rig, &mut peer)[0].token;
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)])).expect("completed");
    let Ok(JobReply::Figures(figures)) = ask(&mut rig, &mut peer, JobRequest::Figures) else {
        panic!("figures")
    };
    assert_eq!((figures.totals.pushed, figures.queues[0].pushed), (2, 2));
}
