//! Jobs that need others: when they are ready, what the death of a child does by each policy, and that a crash at any moment leaves
//! a flow whole.

use bytes::Bytes;

use super::jobs::{
    ack, ask, check, counts, fail, get, ids, new, pull, pull_with, push, started, state, terms,
};
use super::rig::{Peer, Rig, frame, name};
use crate::types::error::BrokerError;
use crate::types::flow::{ChildDeath, ChildOutcome, NewTies};
use crate::types::job::{JobId, JobState, JobTerms};
use crate::types::request::{JobChange, JobError, JobReply, JobRequest, NewJob, Request};

fn all(names: &[&str]) -> Vec<JobId> {
    names.iter().map(|name| JobId::from(*name)).collect()
}

/// A job that needs these, which are its children.
fn parent(id: &str, children: &[&str]) -> NewJob {
    NewJob {
        ties: NewTies { needs: all(children), children: all(children), ..NewTies::default() },
        ..new(id)
    }
}

/// A child that dies of its first failure.
fn child(id: &str, of: &str, on_death: ChildDeath) -> NewJob {
    let ties =
        NewTies { parent: Some(of.into()), parent_queue: Some(name("q")), on_death, ..NewTies::default() };
    NewJob { ties, terms: JobTerms { max_attempts: 1, ..terms() }, ..new(id) }
}

fn push_flow(rig: &mut Rig, peer: &mut Peer, jobs: Vec<NewJob>) {
    match ask(rig, peer, JobRequest::PushFlow(jobs)) {
        Ok(JobReply::Jobs(_)) => {}
        other => panic!("{other:?}"),
    }
}

/// Pulls everything and ends it: those named die, the others are completed. Gives who it was.
fn work(rig: &mut Rig, peer: &mut Peer, dying: &[&str]) -> Vec<String> {
    let jobs = pull(rig, peer);
    for job in &jobs {
        let id = &*job.job.id;
        let request = match dying.contains(&id) {
            true => fail(id, job.token),
            false => JobRequest::Ack(vec![ack(id, job.token)]),
        };
        ask(rig, peer, request).expect("ended");
    }
    ids(&jobs).into_iter().map(str::to_owned).collect()
}

fn ends(rig: &mut Rig, peer: &mut Peer, id: &str) -> Vec<(String, ChildOutcome)> {
    match ask(rig, peer, JobRequest::Children(id.into())) {
        Ok(JobReply::Children(ends)) => {
            ends.into_iter().map(|end| (end.id.to_string(), end.outcome)).collect()
        }
        other => panic!("{other:?}"),
    }
}

fn restarted(rig: Rig) -> (Rig, Peer) {
    let (store, now) = (rig.store.clone(), rig.now);
    drop(rig);
    let mut rig = Rig::on(&store, now);
    let peer = rig.connect();
    (rig, peer)
}

fn result(id: &str) -> (String, ChildOutcome) {
    (id.to_owned(), ChildOutcome::Result(Bytes::from_static(b"result")))
}

#[test]
fn parent_is_ready_when_its_last_child_is_done_and_knows_their_results() {
    let (mut rig, mut peer) = started();
    let gone = child("b", "p", ChildDeath::Unheard);
    let gone = NewJob { terms: JobTerms { remove_on_complete: true, ..gone.terms.clone() }, ..gone };
    let flow = vec![parent("p", &["a", "b"]), child("a", "p", ChildDeath::Unheard), gone];
    push_flow(&mut rig, &mut peer, flow);
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    assert_eq!((counts(&mut rig, &mut peer).dependent, counts(&mut rig, &mut peer).waiting), (1, 2));
    let jobs = pull(&mut rig, &mut peer);
    assert_eq!(ids(&jobs), ["a", "b"]);
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("b", jobs[1].token)])).expect("acked");
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    let (mut rig, mut peer) = restarted(rig);
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", jobs[0].token)])).expect("acked");
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Waiting));
    assert_eq!(ends(&mut rig, &mut peer, "p"), [result("a"), result("b")], "the one that was removed too");
    let shown = get(&mut rig, &mut peer, "p");
    let ties = shown.ties.expect("tied");
    assert_eq!((ties.needs, ties.children, ties.is_changed), (all(&["a", "b"]), all(&["a", "b"]), false));
    assert_eq!((work(&mut rig, &mut peer, &[]), shown.frame), (vec!["p".to_owned()], frame("p")));
    assert_eq!(ends(&mut rig, &mut peer, "p"), [result("a")], "what is there still");
    check(&mut rig);
}

#[test]
fn death_of_a_child_does_to_its_parent_what_its_terms_say() {
    let boom = || "boom".into();
    let cases = [
        (ChildDeath::Unheard, JobState::Dependent, vec![]),
        (ChildDeath::FailsParent, JobState::Failed, vec![]),
        (ChildDeath::FreesParent, JobState::Waiting, vec![("a".to_owned(), ChildOutcome::Death(boom()))]),
        (ChildDeath::Excused, JobState::Dependent, vec![("a".to_owned(), ChildOutcome::Excused(boom()))]),
        (ChildDeath::Forgotten, JobState::Dependent, vec![]),
    ];
    for (on_death, then, heard) in cases {
        let (mut rig, mut peer) = started();
        let flow = vec![child("a", "p", on_death), child("b", "p", on_death), parent("p", &["a", "b"])];
        push_flow(&mut rig, &mut peer, flow);
        let jobs = pull(&mut rig, &mut peer);
        ask(&mut rig, &mut peer, fail("a", jobs[0].token)).expect("failed");
        assert_eq!(state(&mut rig, &mut peer, "p"), Some(then), "{on_death:?}");
        assert_eq!(ends(&mut rig, &mut peer, "p"), heard, "{on_death:?}");
        ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("b", jobs[1].token)])).expect("acked");
        let last = match on_death {
            ChildDeath::Unheard => JobState::Dependent,
            ChildDeath::FailsParent => JobState::Failed,
            _ => JobState::Waiting,
        };
        assert_eq!(state(&mut rig, &mut peer, "p"), Some(last), "{on_death:?}");
        check(&mut rig);
    }
}

#[test]
fn death_goes_up_as_far_as_the_terms_say() {
    let (mut rig, mut peer) = started();
    let ties = |of: &str, children: &[&str]| NewTies {
        needs: all(children),
        children: all(children),
        ..child("", of, ChildDeath::FailsParent).ties
    };
    let mut flow = vec![parent("0", &["1"])];
    flow.extend((1..500).map(|n| {
        let (of, next) = ((n - 1).to_string(), (n + 1).to_string());
        NewJob { ties: ties(&of, &[&next]), ..new(&n.to_string()) }
    }));
    flow.push(child("500", "499", ChildDeath::FailsParent));
    push_flow(&mut rig, &mut peer, flow);
    assert_eq!(work(&mut rig, &mut peer, &["500"]), ["500"]);
    assert_eq!(state(&mut rig, &mut peer, "0"), Some(JobState::Failed));
    let dead = get(&mut rig, &mut peer, "499").job;
    assert_eq!(dead.failures.last().and_then(|f| f.error.as_deref()), Some("Child job 500 failed: boom"));
    check(&mut rig);
}

#[test]
fn flow_is_made_whole_or_not_at_all() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("there")]);
    let refuse = |rig: &mut Rig, peer: &mut Peer, jobs| match ask(rig, peer, JobRequest::PushFlow(jobs)) {
        Err(BrokerError::Job(error)) => error,
        other => panic!("{other:?}"),
    };
    let taken = refuse(&mut rig, &mut peer, vec![new("a"), new("there")]);
    assert_eq!(taken, JobError::Exists("there".into()));
    let missing = refuse(&mut rig, &mut peer, vec![new("a"), parent("p", &["nobody"])]);
    assert_eq!(missing, JobError::NoNeed { at: 1, id: "nobody".into() });
    let group = |id: &str| NewJob {
        group: Some(crate::types::job_group::NewGroup { name: "g".into(), max: Some(1) }),
        ..new(id)
    };
    let full = refuse(&mut rig, &mut peer, vec![group("a"), group("b")]);
    assert_eq!(full, JobError::GroupFull { name: "g".into(), max: 1 });
    assert_eq!(state(&mut rig, &mut peer, "a"), None);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1);
    check(&mut rig);
}

#[test]
fn flow_is_there_as_a_whole_after_a_crash_at_any_moment() {
    for blocks in 0..12 {
        let (mut rig, mut peer) = started();
        rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::Counts(name("q"))))]);
        let flow = vec![
            child("a", "p", ChildDeath::Unheard),
            child("b", "p", ChildDeath::Unheard),
            parent("p", &["a", "b"]),
        ];
        rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::PushFlow(flow)))]);
        // so many blocks reach the disk; then the power is gone
        for _ in 0..blocks {
            rig.pass();
            rig.store.release(1);
        }
        rig.store.cut_unsynced();
        let (mut rig, mut peer) = restarted(rig);
        let there = ["a", "b", "p"].map(|id| state(&mut rig, &mut peer, id).is_some());
        assert!(there == [true; 3] || there == [false; 3], "{there:?} after {blocks} blocks");
        if there[0] {
            assert_eq!(work(&mut rig, &mut peer, &[]), ["a", "b"]);
            assert_eq!(work(&mut rig, &mut peer, &[]), ["p"]);
        }
        check(&mut rig);
    }
}

#[test]
fn completion_and_what_follows_from_it_are_one() {
    for blocks in 0..6 {
        let (mut rig, mut peer) = started();
        let gone = child("a", "p", ChildDeath::Unheard);
        let gone = NewJob { terms: JobTerms { remove_on_complete: true, ..gone.terms.clone() }, ..gone };
        push_flow(&mut rig, &mut peer, vec![gone, parent("p", &["a"])]);
        let job = pull(&mut rig, &mut peer).remove(0);
        rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::Ack(vec![ack("a", job.token)])))]);
        for _ in 0..blocks {
            rig.pass();
            rig.store.release(1);
        }
        rig.store.cut_unsynced();
        let (mut rig, mut peer) = restarted(rig);
        match state(&mut rig, &mut peer, "a") {
            // its worker has its lock still
            Some(_) => assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent)),
            None => assert_eq!(work(&mut rig, &mut peer, &[]), ["p"]),
        }
        check(&mut rig);
    }
}

#[test]
fn child_that_comes_later_holds_its_parent_back() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("p")]);
    push(&mut rig, &mut peer, vec![child("a", "p", ChildDeath::Unheard)]);
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    let ties = get(&mut rig, &mut peer, "p").ties.expect("tied");
    assert_eq!((ties.children, ties.is_changed), (all(&["a"]), true));
    assert_eq!(work(&mut rig, &mut peer, &[]), ["a"]);
    assert_eq!(work(&mut rig, &mut peer, &[]), ["p"]);
    let refuse = |rig: &mut Rig, peer: &mut Peer, job| ask(rig, peer, JobRequest::Push(vec![job])).err();
    let late = refuse(&mut rig, &mut peer, child("b", "p", ChildDeath::Unheard));
    assert_eq!(late, Some(BrokerError::Job(JobError::NotLinkable("p".into()))));
    let orphan = refuse(&mut rig, &mut peer, child("b", "nobody", ChildDeath::Unheard));
    assert_eq!(orphan, Some(BrokerError::Job(JobError::NoParent("nobody".into()))));
    check(&mut rig);
}

#[test]
fn parent_may_come_after_its_children_have_ended() {
    let (mut rig, mut peer) = started();
    let early = |id: &str, on_death| {
        let early = child(id, "pending", on_death);
        let terms = JobTerms { remove_on_complete: true, ..early.terms };
        NewJob { ties: NewTies { parent_queue: None, ..early.ties }, terms, ..new(id) }
    };
    let early = vec![early("a", ChildDeath::Unheard), early("b", ChildDeath::Excused)];
    push(&mut rig, &mut peer, early);
    assert_eq!(work(&mut rig, &mut peer, &["b"]), ["a", "b"]);
    push(&mut rig, &mut peer, vec![parent("p", &["a", "b"])]);
    assert_eq!(
        state(&mut rig, &mut peer, "p"),
        Some(JobState::Dependent),
        "nobody said what b's death means"
    );
    for id in ["a", "b"] {
        let adopt = JobRequest::Adopt { child: id.into(), parent: "p".into() };
        ask(&mut rig, &mut peer, adopt).expect("adopted");
    }
    let excused = ("b".to_owned(), ChildOutcome::Excused("boom".into()));
    assert_eq!(ends(&mut rig, &mut peer, "p"), [result("a"), excused]);
    assert_eq!(get(&mut rig, &mut peer, "a").ties.and_then(|ties| ties.parent), Some("p".into()));
    assert_eq!(work(&mut rig, &mut peer, &[]), ["p"]);
    check(&mut rig);
}

#[test]
fn child_that_belongs_to_nobody_any_more_is_not_waited_for() {
    let (mut rig, mut peer) = started();
    let flow = vec![
        child("a", "p", ChildDeath::Unheard),
        child("b", "p", ChildDeath::Unheard),
        parent("p", &["a", "b"]),
    ];
    push_flow(&mut rig, &mut peer, flow);
    let disown = |rig: &mut Rig, peer: &mut Peer, id: &str| ask(rig, peer, JobRequest::Disown(id.into()));
    assert!(matches!(disown(&mut rig, &mut peer, "a"), Ok(JobReply::Count(1))));
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    assert_eq!(get(&mut rig, &mut peer, "p").ties.expect("tied").children, all(&["b"]));
    assert!(matches!(disown(&mut rig, &mut peer, "b"), Ok(JobReply::Count(1))));
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Waiting));
    let again = disown(&mut rig, &mut peer, "b").err();
    assert_eq!(again, Some(BrokerError::Job(JobError::Parentless("b".into()))));
    check(&mut rig);
}

#[test]
fn active_job_waits_for_the_children_that_it_gets() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("p")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    let wait = |token| JobRequest::Change("p".into(), token, JobChange::AwaitChildren);
    assert!(ask(&mut rig, &mut peer, wait(None)).is_err(), "it needs its token");
    ask(&mut rig, &mut peer, wait(token)).expect("waits");
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    push(
        &mut rig,
        &mut peer,
        vec![child("a", "p", ChildDeath::Unheard), child("b", "p", ChildDeath::Unheard)],
    );
    ask(&mut rig, &mut peer, JobRequest::RemoveChildren("other".into())).expect("nothing to do");
    assert_eq!(work(&mut rig, &mut peer, &[]), ["a", "b"]);
    assert_eq!(work(&mut rig, &mut peer, &[]), ["p"]);
    check(&mut rig);
}

#[test]
fn parent_whose_lock_runs_out_with_that_of_a_dying_child_has_its_next_attempt() {
    let (mut rig, mut peer) = started();
    let children = [child("a", "p", ChildDeath::FreesParent), child("b", "p", ChildDeath::FailsParent)];
    push_flow(&mut rig, &mut peer, [vec![parent("p", &["a", "b"])], children.to_vec()].concat());
    let token = pull_with(&mut rig, &mut peer, 1, Some(1000))[0].token;
    ask(&mut rig, &mut peer, fail("a", token)).expect("failed");
    assert_eq!(ids(&pull_with(&mut rig, &mut peer, 1, Some(1000))), ["p"], "beside its other child");
    rig.wait(1000);
    rig.settle();
    assert_eq!(state(&mut rig, &mut peer, "b"), Some(JobState::Failed));
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Waiting));
    assert_eq!(get(&mut rig, &mut peer, "p").job.attempts, 1);
    check(&mut rig);
}

#[test]
fn children_that_nobody_has_begun_with_are_removed_with_their_queue() {
    let (mut rig, mut peer) = started();
    let flow = vec![
        child("a", "p", ChildDeath::Unheard),
        child("b", "p", ChildDeath::Unheard),
        parent("p", &["a", "b"]),
    ];
    push_flow(&mut rig, &mut peer, flow);
    ask(&mut rig, &mut peer, JobRequest::RemoveChildren("p".into())).expect("removed");
    assert_eq!(state(&mut rig, &mut peer, "a"), None);
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    ask(&mut rig, &mut peer, JobRequest::Obliterate(name("q"))).expect("obliterated");
    assert_eq!(state(&mut rig, &mut peer, "p"), None);
    assert!(rig.core.durable.jobs.flows.get(&(name("/"), "p".into())).is_none());
    check(&mut rig);
}

#[test]
fn snapshot_of_a_flow_is_the_same_state() {
    let (mut rig, mut peer) = started();
    let flow = vec![
        child("a", "p", ChildDeath::Excused),
        child("b", "p", ChildDeath::Unheard),
        parent("p", &["a", "b"]),
    ];
    push_flow(&mut rig, &mut peer, flow);
    let jobs = pull(&mut rig, &mut peer);
    ask(&mut rig, &mut peer, fail("a", jobs[0].token)).expect("failed");
    let state = &rig.core.durable;
    let loaded = crate::shard::load::of_pages(crate::state::Export::new(state.freeze(), 0)).expect("pages");
    assert_eq!(loaded.state.content_hash(), state.content_hash());
}
