//! The order in which jobs are handed out.

use super::jobs::{ask, check, counts, ids, new, pull, push, started, state, terms};
use super::rig::{Rig, consumer, seq, settlement};
use crate::types::job::{JobState, JobTerms};
use crate::types::request::{JobChange, JobReply, JobRequest, NewJob, Outcome, Request};

fn lifo(id: &str, priority: i32) -> NewJob {
    let mut job = new(id);
    (job.terms.newest_first, job.terms.priority) = (true, priority);
    job
}

#[test]
fn newest_first_ones_go_before_others_of_their_priority() {
    let (mut rig, mut peer) = started();
    let mut high = new("high");
    high.terms.priority = 5;
    let jobs = vec![new("a"), lifo("b", 0), high, lifo("c", 0), new("d"), lifo("low", -1), lifo("top", 5)];
    push(&mut rig, &mut peer, jobs);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["top", "high", "c", "b", "a", "d", "low"]);
    check(&mut rig);
}

#[test]
fn order_is_the_same_after_a_restart() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("a"), lifo("b", 0), lifo("c", 0), new("d")]);
    let (store, now) = (rig.store.clone(), rig.now);
    drop(rig);
    let mut rig = Rig::on(store, now);
    let mut peer = rig.connect();
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["c", "b", "a", "d"]);
    check(&mut rig);
}

#[test]
fn one_that_is_not_durable_yet_holds_no_older_one_back() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![lifo("a", 0), new("b")]);
    let taken = pull(&mut rig, &mut peer);
    assert_eq!(ids(&taken), ["a", "b"]);
    let back = JobRequest::Change("a".into(), taken[0].token, JobChange::Requeue);
    ask(&mut rig, &mut peer, back).expect("given back");
    push(&mut rig, &mut peer, vec![new("c"), lifo("d", 0)]);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["d", "a", "c"]);
    check(&mut rig);
}

#[test]
fn delayed_one_goes_first_when_its_time_has_come() {
    let (mut rig, mut peer) = started();
    let mut late = lifo("late", 0);
    late.delay_ms = 50;
    push(&mut rig, &mut peer, vec![new("a"), late]);
    rig.wait(50);
    rig.settle();
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["late", "a"]);
    check(&mut rig);
}

#[test]
fn change_of_priority_may_change_it_too() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, ["a", "b"].map(new).to_vec());
    let change = JobChange::Priority { priority: 0, newest_first: Some(true) };
    ask(&mut rig, &mut peer, JobRequest::Change("b".into(), None, change)).expect("changed");
    let Ok(JobReply::Job(Some(job))) = ask(&mut rig, &mut peer, JobRequest::Peek("b".into())) else {
        panic!("b is there");
    };
    assert!(job.0.terms.newest_first && job.1 == JobState::Waiting);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["b", "a"]);
    check(&mut rig);
}

#[test]
fn job_that_a_consumer_gave_back_for_later_is_delayed_and_can_be_cancelled() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("a")]);
    rig.send(&mut peer, vec![Request::Consume(consumer(3, "q", Some(1)))]);
    rig.settle();
    let taken = seq(&peer.deliveries()[0]);
    let later = settlement(3, &[taken], Outcome::Requeue { delay_ms: 500 });
    rig.call(&mut peer, Request::Settle(later)).expect("given back");
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Delayed));
    ask(&mut rig, &mut peer, JobRequest::Change("a".into(), None, JobChange::Cancel)).expect("cancelled");
    assert_eq!(counts(&mut rig, &mut peer).delayed, 0, "nothing waits any more");
    rig.wait(500);
    rig.settle();
    push(&mut rig, &mut peer, vec![new("b")]);
    let got = counts(&mut rig, &mut peer);
    assert_eq!((got.active, got.delayed), (1, 0));
    check(&mut rig);
}

#[test]
fn expired_ones_behind_a_job_that_is_taken_out_go_at_once() {
    let (mut rig, mut peer) = started();
    let brief = |id: &str| NewJob { terms: JobTerms { ttl_ms: Some(100), ..terms() }, ..new(id) };
    for taken_out in [JobChange::Cancel, JobChange::Discard, JobChange::Delay(60_000)] {
        push(&mut rig, &mut peer, vec![new("head"), brief("brief")]);
        rig.wait(100);
        rig.settle();
        assert_eq!(state(&mut rig, &mut peer, "brief"), Some(JobState::Waiting), "it is not at the head");
        ask(&mut rig, &mut peer, JobRequest::Change("head".into(), None, taken_out)).expect("taken out");
        rig.settle();
        assert_eq!(state(&mut rig, &mut peer, "brief"), None);
    }
    check(&mut rig);
}
