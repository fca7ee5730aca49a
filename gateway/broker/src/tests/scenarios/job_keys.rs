//! Keys that jobs let go of.

use super::jobs::{ack, ask, check, ids, new, pull, push, started, terms};
use super::rig::{Peer, Rig, name};
use crate::types::job::{JobTerms, JobUnique};
use crate::types::request::{JobReply, JobRequest, NewJob};

pub(super) fn keyed(id: &str) -> NewJob {
    let unique = JobUnique { key: "k".into(), until_ms: None, ttl_ms: None, extend: false, replace: false };
    NewJob { terms: JobTerms { unique: Some(unique), ..terms() }, ..new(id) }
}

fn freed(rig: &mut Rig, peer: &mut Peer, id: &str) -> u64 {
    match ask(rig, peer, JobRequest::FreeKeyOf(id.into())) {
        Ok(JobReply::Count(count)) => count,
        other => panic!("{other:?}"),
    }
}

#[test]
fn job_lets_go_of_its_key_once_and_another_one_takes_it() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![keyed("a"), keyed("b"), new("plain")]);
    assert_eq!(freed(&mut rig, &mut peer, "plain"), 0, "it holds none");
    assert_eq!(freed(&mut rig, &mut peer, "b"), 0, "it was not made: a has the key");
    assert_eq!(freed(&mut rig, &mut peer, "a"), 1);
    assert_eq!(freed(&mut rig, &mut peer, "a"), 0);
    push(&mut rig, &mut peer, vec![keyed("c")]);
    let Ok(JobReply::Holder(holder)) = ask(&mut rig, &mut peer, JobRequest::KeyHolder(name("q"), "k".into()))
    else {
        panic!("an answer");
    };
    assert_eq!(holder.as_deref(), Some("c"));
    check(&mut rig);
    let (store, now) = (rig.store.clone(), rig.now);
    drop(rig);
    let mut rig = Rig::on(store, now);
    let mut peer = rig.connect();
    assert_eq!(freed(&mut rig, &mut peer, "a"), 0, "after a restart too");
    let taken = pull(&mut rig, &mut peer);
    assert_eq!(ids(&taken), ["a", "plain", "c"]);
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("c", taken[2].token)])).expect("acked");
    assert_eq!(freed(&mut rig, &mut peer, "c"), 0, "the end of a job lets go of its key");
}

pub(super) fn holder(rig: &mut Rig, peer: &mut Peer) -> Option<String> {
    match ask(rig, peer, JobRequest::KeyHolder(name("q"), "k".into())) {
        Ok(JobReply::Holder(holder)) => holder.map(|id| id.to_string()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn key_that_another_job_took_over_never_comes_back() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![keyed("a")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    let mut replacing = keyed("b");
    replacing.terms.unique = replacing.terms.unique.map(|unique| JobUnique { replace: true, ..unique });
    push(&mut rig, &mut peer, vec![replacing]);
    // whatever is written of the first one, the key is with the second
    let progress = JobRequest::Progress { id: "a".into(), progress: 1.0, message: None };
    ask(&mut rig, &mut peer, progress).expect("it goes on");
    assert_eq!(holder(&mut rig, &mut peer).as_deref(), Some("b"));
    push(&mut rig, &mut peer, vec![keyed("c")]);
    assert_eq!(holder(&mut rig, &mut peer).as_deref(), Some("b"), "c was not made");
    // the first one dies and runs again: there is one holder still
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)])).expect("acked");
    let again = JobRequest::RetryCompleted { queue: name("q"), id: Some("a".into()), until_ms: None, max: 1 };
    ask(&mut rig, &mut peer, again).expect("queued again");
    assert_eq!(holder(&mut rig, &mut peer).as_deref(), Some("b"));
    check(&mut rig);
}

#[test]
fn key_whose_time_is_over_has_no_holder() {
    let (mut rig, mut peer) = started();
    let mut job = keyed("a");
    job.terms.unique = job.terms.unique.map(|unique| JobUnique { ttl_ms: Some(100), ..unique });
    push(&mut rig, &mut peer, vec![job]);
    rig.wait(99);
    assert_eq!(holder(&mut rig, &mut peer).as_deref(), Some("a"));
    rig.wait(1);
    assert_eq!(holder(&mut rig, &mut peer), None);
    let free = JobRequest::FreeKey(name("q"), "k".into());
    assert!(matches!(ask(&mut rig, &mut peer, free), Ok(JobReply::Count(0))));
    check(&mut rig);
}
