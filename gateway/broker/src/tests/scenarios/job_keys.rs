//! Release, replacement and expiry of deduplication keys.

use super::jobs::{ack, assert_replay_matches, call, ids, new_job, options, pull, push, setup};
use super::rig::{Peer, Rig, name};
use crate::types::job::{JobOptions, JobUnique};
use crate::types::request::{JobReply, JobRequest, NewJob};

/// Creates a job with the deduplication key `k`.
pub(super) fn keyed(id: &str) -> NewJob {
    let unique = JobUnique { key: "k".into(), until_ms: None, ttl_ms: None, extend: false, replace: false };
    NewJob { options: JobOptions { unique: Some(unique), ..options() }, ..new_job(id) }
}

/// Releases a job's deduplication key. Returns 1 if it held one, and 0 otherwise.
fn release_key(rig: &mut Rig, peer: &mut Peer, id: &str) -> u64 {
    match call(rig, peer, JobRequest::ReleaseDeduplicationKeyOf(id.into())) {
        Ok(JobReply::Count(count)) => count,
        other => panic!("unexpected result: {other:?}"),
    }
}

#[test]
fn released_key_can_be_taken_by_another_job() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![keyed("a"), keyed("b"), new_job("plain")]);
    assert_eq!(release_key(&mut rig, &mut peer, "plain"), 0, "the job has no key");
    assert_eq!(release_key(&mut rig, &mut peer, "b"), 0, "b was a duplicate of a");
    assert_eq!(release_key(&mut rig, &mut peer, "a"), 1);
    assert_eq!(release_key(&mut rig, &mut peer, "a"), 0);
    push(&mut rig, &mut peer, vec![keyed("c")]);
    let Ok(JobReply::DeduplicationKeyOwner(holder)) =
        call(&mut rig, &mut peer, JobRequest::FindDeduplicationKey(name("q"), "k".into()))
    else {
        panic!("unexpected reply");
    };
    assert_eq!(holder.as_deref(), Some("c"));
    assert_replay_matches(&mut rig);
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    let mut rig = Rig::on(store, now);
    let mut peer = rig.connect();
    assert_eq!(release_key(&mut rig, &mut peer, "a"), 0, "the release survives a restart");
    let pulled = pull(&mut rig, &mut peer);
    assert_eq!(ids(&pulled), ["a", "plain", "c"]);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("c", pulled[2].token)])).expect("ack failed");
    assert_eq!(release_key(&mut rig, &mut peer, "c"), 0, "completion releases the key");
}

/// Returns the id of the job that holds the key `k`.
pub(super) fn holder(rig: &mut Rig, peer: &mut Peer) -> Option<String> {
    match call(rig, peer, JobRequest::FindDeduplicationKey(name("q"), "k".into())) {
        Ok(JobReply::DeduplicationKeyOwner(holder)) => holder.map(|id| id.to_string()),
        other => panic!("unexpected result: {other:?}"),
    }
}

#[test]
fn replaced_job_never_regains_its_key() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![keyed("a")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    let mut replacing = keyed("b");
    replacing.options.unique = replacing.options.unique.map(|unique| JobUnique { replace: true, ..unique });
    push(&mut rig, &mut peer, vec![replacing]);
    // Rewriting the first job must not take the key from the second.
    let progress = JobRequest::Progress { id: "a".into(), progress: 1.0, message: None };
    call(&mut rig, &mut peer, progress).expect("progress update failed");
    assert_eq!(holder(&mut rig, &mut peer).as_deref(), Some("b"));
    push(&mut rig, &mut peer, vec![keyed("c")]);
    assert_eq!(holder(&mut rig, &mut peer).as_deref(), Some("b"), "c was a duplicate");
    // Completing and retrying the first job must not take the key either.
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)])).expect("ack failed");
    let retry = JobRequest::RetryCompleted { queue: name("q"), id: Some("a".into()), until_ms: None, max: 1 };
    call(&mut rig, &mut peer, retry).expect("retry failed");
    assert_eq!(holder(&mut rig, &mut peer).as_deref(), Some("b"));
    assert_replay_matches(&mut rig);
}

#[test]
fn expired_key_has_no_holder() {
    let (mut rig, mut peer) = setup();
    let mut job = keyed("a");
    job.options.unique = job.options.unique.map(|unique| JobUnique { ttl_ms: Some(100), ..unique });
    push(&mut rig, &mut peer, vec![job]);
    rig.wait(99);
    assert_eq!(holder(&mut rig, &mut peer).as_deref(), Some("a"));
    rig.wait(1);
    assert_eq!(holder(&mut rig, &mut peer), None);
    let free = JobRequest::ReleaseDeduplicationKey(name("q"), "k".into());
    assert!(matches!(call(&mut rig, &mut peer, free), Ok(JobReply::Count(0))));
    assert_replay_matches(&mut rig);
}
