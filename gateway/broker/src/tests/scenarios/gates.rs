//! Which replies wait while a sync is stalled.

use framegate_storage::{Report, Resource, StoreError};

use super::jobs::{self, ack, new_job};
use super::rig::{Peer, Rig, consumer, message, name, pull, queue, seq, settlement};
use crate::types::definition::{QueueProperties, TopicSpec};
use crate::types::group::{GroupStart, HistoryQuery};
use crate::types::job::JobOptions;
use crate::types::request::{Browse, Define, Effect, JobRequest, NewJob, Outcome, Query, Request};

fn job(request: JobRequest) -> Request {
    Request::Job(Box::new(request))
}

fn declare(name: &str) -> Request {
    queue(name, QueueProperties::default())
}

fn delete(queue: &str) -> Request {
    Request::Define(Define::DeleteQueue { name: name(queue), if_unused: false, if_empty: false })
}

/// Starts with the empty queues `plain` and `old`, the topic `t`, and the active job `j` in the queue `q`.
fn start() -> (Rig, Peer) {
    let mut rig = Rig::new();
    let mut writer = rig.connect();
    let topic = Define::Topic(TopicSpec { name: name("t"), age_ms_max: None, bytes_max: None });
    for request in [declare("plain"), declare("old"), Request::Define(topic)] {
        rig.call(&mut writer, request).expect("declare failed");
    }
    jobs::push(&mut rig, &mut writer, vec![new_job("j")]);
    jobs::pull_with(&mut rig, &mut writer, 1, None);
    (rig, writer)
}

fn has_reply(peer: &mut Peer) -> bool {
    peer.effects().iter().any(|effect| matches!(effect, Effect::Reply(..)))
}

/// Sends a request on a new connection, and returns whether its reply waits for the store.
fn waits(rig: &mut Rig, request: &Request) -> bool {
    let mut reader = rig.connect();
    let last_lsn = rig.shard.log().last_lsn();
    rig.send(&mut reader, vec![request.clone()]);
    loop {
        rig.pass();
        if has_reply(&mut reader) {
            assert_eq!(rig.shard.log().last_lsn(), last_lsn, "{request:?} wrote a record");
            return false;
        }
        if rig.shard.outboxes().gated_effects(reader.id).is_some_and(|mut gated| gated.next().is_some()) {
            rig.run_until_idle();
            assert!(has_reply(&mut reader), "{request:?} has no reply after the sync");
            return true;
        }
        // The reply needs a body from the store.
        rig.handle_next_command();
    }
}

/// Returns whether `read` waits while `change` is not durable.
fn waits_for(change: &Request, read: &Request) -> bool {
    let (mut rig, mut writer) = start();
    rig.send(&mut writer, vec![change.clone()]);
    rig.pass();
    let has_waited = waits(&mut rig, read);
    rig.run_until_idle();
    assert!(!waits(&mut rig, read), "{read:?} waits although everything is durable");
    has_waited
}

#[test]
fn a_reply_waits_for_the_change_that_it_reports() {
    let complete = job(JobRequest::Ack(vec![ack("j", None)]));
    let publish = Request::Publish(message("plain", "a"));
    let delete_topic = Request::Define(Define::DeleteTopic(name("t")));
    let pause = job(JobRequest::Pause(name("q"), true));
    let browse = Browse { queue: name("plain"), after: None, max: 1, bytes_max: u64::MAX };
    let history =
        HistoryQuery { topic: name("t"), from: GroupStart::Earliest, before: None, until_ms: None, max: 1 };
    let history = Request::Query(Query::History(history));
    let delete_if_empty = Define::DeleteQueue { name: name("plain"), if_unused: false, if_empty: true };
    let cases = [
        (&complete, job(JobRequest::Wait("j".into(), 1000))),
        (&complete, job(JobRequest::WaitOutcome("j".into(), 1000))),
        (&complete, job(JobRequest::Get("j".into()))),
        (&complete, job(JobRequest::Peek("j".into()))),
        (&complete, job(JobRequest::Counts(name("q")))),
        (&complete, job(JobRequest::Children("j".into()))),
        (&complete, job(JobRequest::Queues)),
        (&complete, job(JobRequest::Schedules(None))),
        (&complete, job(JobRequest::DlqStats(name("q")))),
        (&complete, complete.clone()),
        (&complete, history.clone()),
        (&pause, pause.clone()),
        (&publish, Request::Query(Query::Queue(name("plain")))),
        (&publish, Request::Query(Query::Queues)),
        (&publish, Request::Define(Define::QueuePassive(name("plain")))),
        (&publish, Request::Define(delete_if_empty)),
        (&publish, Request::Browse(browse)),
        (&declare("new"), declare("new")),
        (&declare("new"), Request::Consume(consumer(1, "new", None))),
        (&delete("old"), delete("old")),
        (&delete("old"), Request::Query(Query::Queue(name("old")))),
        (&delete("old"), Request::Query(Query::Bindings { exchange: None, queue: None })),
        (&delete("old"), Request::Consume(consumer(1, "old", None))),
        (&delete("old"), pull(1, "old", 1, 0, false)),
        (&delete("q"), job(JobRequest::Get("j".into()))),
        (&delete_topic, Request::Query(Query::Topic(name("t")))),
        (&delete_topic, Request::Query(Query::Topics)),
        (&delete_topic, Request::Query(Query::Groups(None))),
        (&delete_topic, history),
    ];
    for (change, read) in cases {
        assert!(waits_for(change, &read), "{read:?} did not wait for {change:?}");
    }
}

#[test]
fn monitoring_and_the_message_path_do_not_wait_for_the_messages_of_others() {
    let publish = Request::Publish(message("plain", "a"));
    let requests = [
        Request::Query(Query::Stats),
        Request::Query(Query::Connections),
        job(JobRequest::Stats),
        declare("plain"),
        Request::Consume(consumer(1, "old", None)),
        pull(1, "old", 1, 0, false),
    ];
    for request in requests {
        assert!(!waits_for(&publish, &request), "{request:?} waited");
    }
}

#[test]
fn consumers_start_and_queues_are_listed_on_a_full_disk() {
    let (mut rig, mut writer) = start();
    rig.send(&mut writer, vec![declare("new"), job(JobRequest::Ack(vec![ack("j", None)]))]);
    rig.pass();
    rig.shard.report(Report::Full(StoreError::Full { what: Resource::Disk }));
    rig.pass();
    for request in [Request::Query(Query::Queues), declare("old"), Request::Consume(consumer(1, "old", None))]
    {
        assert!(!waits(&mut rig, &request), "{request:?} waited");
    }
    assert!(waits(&mut rig, &job(JobRequest::Wait("j".into(), 1000))));
}

#[test]
fn a_reported_completion_survives_a_power_failure_even_if_the_job_is_removed() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let options = JobOptions { remove_on_complete: true, ..jobs::options() };
    jobs::push(&mut rig, &mut peer, vec![NewJob { options, ..new_job("j") }]);
    rig.call(&mut peer, Request::Consume(consumer(1, "q", None))).expect("consume failed");
    let delivery = rig.wait_for_deliveries(&mut peer).remove(0);
    rig.call(&mut peer, Request::Settle(settlement(1, &[seq(&delivery)], Outcome::Ack))).expect("ack failed");
    jobs::call(&mut rig, &mut peer, JobRequest::Wait("j".into(), 1000)).expect("wait failed");

    rig.store.cut_unsynced();
    let mut rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    assert_eq!(jobs::state(&mut rig, &mut peer, "j"), None);
}
