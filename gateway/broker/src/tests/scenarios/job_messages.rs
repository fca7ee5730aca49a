//! Plain messages as jobs, and job results as replies.

use framegate_frame::{Limits, names};

use super::jobs::{ack, assert_replay_matches, call, fail, get, ids, new_job, pull, push, setup, state};
use super::rig::{Peer, Rig, consumer, info, message, name, queue, seq, settlement, text};
use crate::types::definition::QueueProperties;
use crate::types::job::JobState;
use crate::types::job_message::JOB_FAILED_TYPE;
use crate::types::request::{JobChange, JobInfo, JobList, JobReply, JobRequest, Outcome, Publish, Request};

/// Declares the queues `q` and `replies`.
fn with_queues() -> (Rig, Peer) {
    let (mut rig, mut peer) = setup();
    for name in ["q", "replies"] {
        rig.call(&mut peer, queue(name, QueueProperties::default())).expect("declare failed");
    }
    (rig, peer)
}

fn message_with(queue: &str, body: &str, attributes: &[(&str, Option<&str>)]) -> Publish {
    let plain = message(queue, body);
    Publish {
        frame: plain.frame.with_attributes(attributes, &Limits::GATEWAY).expect("invalid frame"),
        persistent: true,
        ..plain
    }
}

/// Builds a message for `q` that asks for a reply in `replies`.
fn request() -> Publish {
    message_with("q", "question", &[(names::REPLYTO, Some("replies")), (names::EMCORRELATIONID, Some("c1"))])
}

/// Lists a page of up to two waiting jobs.
fn list(rig: &mut Rig, peer: &mut Peer, offset: u32, descending: bool) -> Vec<JobInfo> {
    let list = JobList {
        queue: name("q"),
        states: vec![JobState::Waiting],
        include_paused: false,
        offset,
        max: 2,
        descending,
    };
    match call(rig, peer, JobRequest::List(list)) {
        Ok(JobReply::Jobs(jobs)) => jobs,
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Concatenates the bodies of the jobs.
fn bodies(jobs: &[JobInfo]) -> String {
    jobs.iter().map(|info| String::from_utf8_lossy(info.frame.data())).collect()
}

#[test]
fn messages_are_listed_changed_and_pulled_under_one_id() {
    let (mut rig, mut peer) = with_queues();
    rig.put(&mut peer, message("q", "a"));
    push(&mut rig, &mut peer, vec![new_job("b")]);
    for body in ["c", "d", "e"] {
        rig.put(&mut peer, message("q", body));
    }
    let [jobs, reversed] = [false, true]
        .map(|descending| [0, 2, 4].map(|offset| list(&mut rig, &mut peer, offset, descending)).concat());
    assert_eq!([bodies(&jobs), bodies(&reversed)], ["abcde", "edcba"]);
    let id = ids(&jobs);
    assert_eq!(get(&mut rig, &mut peer, id[2]).frame.data(), b"c");
    call(&mut rig, &mut peer, JobRequest::Change(id[2].into(), None, JobChange::Cancel))
        .expect("cancel failed");
    let raise = JobChange::Priority { priority: 1, newest_first: None };
    call(&mut rig, &mut peer, JobRequest::Change(id[4].into(), None, raise)).expect("priority change failed");
    assert_eq!(ids(&pull(&mut rig, &mut peer)), [id[4], id[0], id[1], id[3]]);
    assert_replay_matches(&mut rig);
}

#[test]
fn listing_does_not_give_a_message_the_retries_of_a_job() {
    let (mut rig, mut peer) = with_queues();
    rig.put(&mut peer, message("q", "a"));
    let id = list(&mut rig, &mut peer, 0, false).remove(0).job.id;
    rig.send(&mut peer, vec![Request::Consume(consumer(3, "q", None))]);
    rig.run_until_idle();
    let delivered = seq(&rig.wait_for_deliveries(&mut peer)[0]);
    assert_eq!(state(&mut rig, &mut peer, &id), Some(JobState::Active));
    rig.call(&mut peer, Request::Settle(settlement(3, &[delivered], Outcome::Reject)))
        .expect("reject failed");
    assert_eq!(state(&mut rig, &mut peer, &id), None);
}

#[test]
fn headers_set_the_group_and_priority_of_a_message() {
    let (mut rig, mut peer) = with_queues();
    assert!(pull(&mut rig, &mut peer).is_empty());
    for (body, header, value) in [
        ("a", "jobgroup", "x"),
        ("b", "jobgroup", "x"),
        ("c", "jobgroup", "y"),
        ("d", "jobpriority", "high"),
        ("e", "jobpriority", "7"),
    ] {
        rig.put(&mut peer, message_with("q", body, &[(header, Some(value))]));
    }
    assert_eq!(bodies(&pull(&mut rig, &mut peer)), "edacb");
}

#[test]
fn result_answers_a_request_that_was_pulled_before_a_restart() {
    let (mut rig, mut peer) = with_queues();
    rig.put(&mut peer, request());
    let job = pull(&mut rig, &mut peer).remove(0);
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    let mut rig = Rig::on(store, now);
    let mut peer = rig.connect();
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack(&job.job.id, job.token)])).expect("ack failed");
    rig.send(&mut peer, vec![Request::Consume(consumer(3, "replies", None))]);
    rig.run_until_idle();
    let reply = rig.wait_for_deliveries(&mut peer).remove(0);
    assert_eq!((&*text(&reply), reply.frame.attr(names::EMCORRELATIONID)), ("result", Some("c1")));
    assert_replay_matches(&mut rig);
}

#[test]
fn only_the_last_failure_answers_a_request() {
    let (mut rig, mut peer) = with_queues();
    rig.put(&mut peer, request());
    for replies in [0, 0, 1] {
        let job = pull(&mut rig, &mut peer).remove(0);
        call(&mut rig, &mut peer, fail(&job.job.id, job.token)).expect("failure report refused");
        assert_eq!(info(&mut rig, &mut peer, "replies").ready, replies);
        rig.wait(10_000);
        rig.run_until_idle();
    }
    rig.send(&mut peer, vec![Request::Consume(consumer(3, "replies", None))]);
    rig.run_until_idle();
    let reply = rig.wait_for_deliveries(&mut peer).remove(0);
    assert_eq!((&*text(&reply), reply.frame.attr(names::TYPE)), ("boom", Some(JOB_FAILED_TYPE)));
}

#[test]
fn reply_address_sets_the_result_of_its_own_job_only() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a"), new_job("b")]);
    rig.send(&mut peer, vec![Request::Consume(consumer(3, "q", None))]);
    rig.run_until_idle();
    let delivery = rig.wait_for_deliveries(&mut peer).remove(0);
    let address = delivery.frame.attr(names::REPLYTO).expect("missing reply address");
    for (id, result) in [("a", Some("answer".into())), ("b", None)] {
        rig.put(&mut peer, message_with(address, "answer", &[(names::EMCORRELATIONID, Some(id))]));
        assert_eq!(get(&mut rig, &mut peer, id).job.result, result);
    }
}
