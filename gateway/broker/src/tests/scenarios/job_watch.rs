//! Job event watchers, worker expiry and per-minute history.

use super::jobs::{ack, assert_replay_matches, call, new_job, pull, push, setup};
use super::rig::{Peer, Rig, name};
use crate::limits::{JOB_WATCH_RESUME_MS, JOB_WORKER_MS};
use crate::shard::queue::JOB_ARCHIVE_QUEUE;
use crate::types::request::{
    Effect, JobChange, JobHistory, JobReply, JobRequest, JobWatch, JobWorker, Reply, Request,
};

/// Subscribes to the job events of the queue `q`, first replaying those after the event number `after`.
fn watch(rig: &mut Rig, peer: &mut Peer, after: Option<u64>) {
    let watch = JobWatch { queue: Some(name("q")), after };
    // `call` would consume replayed events, because they arrive as replies with this request's id.
    rig.send(peer, vec![Request::Job(Box::new(JobRequest::Watch(Some(watch))))]);
    rig.run_until_idle();
}

struct ReceivedEvent {
    number: u64,
    job_id: String,
}

fn received_events(peer: &mut Peer) -> Vec<ReceivedEvent> {
    let event = |effect| match effect {
        Effect::Reply(_, Ok(Reply::Job(JobReply::Event(event)))) => Some(ReceivedEvent {
            number: event.number,
            job_id: event.id.as_deref().unwrap_or_default().to_owned(),
        }),
        _ => None,
    };
    peer.effects().into_iter().filter_map(event).collect()
}

fn ids(events: &[ReceivedEvent]) -> Vec<&str> {
    events.iter().map(|event| event.job_id.as_str()).collect()
}

#[test]
fn reconnecting_watcher_receives_missed_events() {
    let (mut rig, mut worker) = setup();
    let mut watcher = rig.connect();
    watch(&mut rig, &mut watcher, None);
    push(&mut rig, &mut worker, vec![new_job("a")]);
    let first = received_events(&mut watcher);
    assert_eq!(ids(&first), ["a"]);
    rig.disconnect(watcher);
    push(&mut rig, &mut worker, vec![new_job("b"), new_job("c")]);
    let mut reconnected = rig.connect();
    watch(&mut rig, &mut reconnected, Some(first[0].number));
    let missed = received_events(&mut reconnected);
    assert_eq!(ids(&missed), ["b", "c"]);
    assert!(missed[0].number > first[0].number, "event numbers increase");
    rig.disconnect(reconnected);
    rig.wait(JOB_WATCH_RESUME_MS);
    push(&mut rig, &mut worker, vec![new_job("d")]);
    let mut late = rig.connect();
    watch(&mut rig, &mut late, Some(missed[1].number));
    assert_eq!(ids(&received_events(&mut late)), [""; 0], "recording stops after the grace period");
}

#[test]
fn only_vhost_watchers_receive_notifications() {
    let (mut rig, mut worker) = setup();
    let mut queue_watcher = rig.connect();
    let mut vhost_watcher = rig.connect();
    watch(&mut rig, &mut queue_watcher, None);
    call(&mut rig, &mut vhost_watcher, JobRequest::Watch(Some(JobWatch::default()))).expect("watch failed");
    push(&mut rig, &mut worker, vec![new_job("a")]);
    let discard = JobRequest::Change("a".into(), None, JobChange::Discard);
    call(&mut rig, &mut worker, discard).expect("discard failed");
    assert_eq!(ids(&received_events(&mut queue_watcher)), ["a"], "only the push event");
    assert_eq!(
        ids(&received_events(&mut vhost_watcher)),
        ["a", "a"],
        "the push event and the DLQ notification"
    );
}

#[test]
fn slow_watcher_waits_for_window_space_and_keeps_the_order() {
    let (mut rig, mut worker) = setup();
    let mut watcher = rig.connect_with_window(300);
    watch(&mut rig, &mut watcher, None);
    let all: Vec<String> = (0..10).map(|number| format!("j{number}")).collect();
    push(&mut rig, &mut worker, all.iter().map(|id| new_job(id)).collect());
    let mut events = received_events(&mut watcher);
    assert_eq!(events.len(), 3, "the third 128-byte event exhausts the window");
    while events.len() < 10 {
        let before = events.len();
        rig.release_window(&watcher, 3 * 128);
        rig.run_until_idle();
        events.extend(received_events(&mut watcher));
        assert!(events.len() > before);
    }
    assert_eq!(ids(&events), all);
}

#[test]
fn worker_expires_after_90_seconds_without_a_heartbeat() {
    let (mut rig, mut peer) = setup();
    let worker = JobWorker {
        id: "w".into(),
        name: "w".into(),
        queues: Vec::new(),
        concurrency: 1,
        host: None,
        process: 1,
        since_ms: 0,
        seen_ms: 0,
        counts: [0; 3],
    };
    call(&mut rig, &mut peer, JobRequest::Register(worker)).expect("register failed");
    let mut count = |rig: &mut Rig| match call(rig, &mut peer, JobRequest::Workers) {
        Ok(JobReply::Workers(workers)) => workers.len(),
        other => panic!("unexpected result: {other:?}"),
    };
    rig.wait(JOB_WORKER_MS - 1);
    assert_eq!(count(&mut rig), 1);
    rig.wait(1);
    assert_eq!(count(&mut rig), 0);
}

/// Returns the per-minute counts of completed jobs.
fn history(rig: &mut Rig, peer: &mut Peer) -> JobHistory {
    match call(rig, peer, JobRequest::History(name("q"), true)) {
        Ok(JobReply::History(history)) => history,
        other => panic!("unexpected result: {other:?}"),
    }
}

fn complete(rig: &mut Rig, peer: &mut Peer, id: &str) {
    push(rig, peer, vec![new_job(id)]);
    let jobs = pull(rig, peer);
    call(rig, peer, JobRequest::Ack(vec![ack(id, jobs[0].token)])).expect("ack failed");
}

#[test]
fn history_of_past_minutes_survives_a_kill() {
    let (mut rig, mut peer) = setup();
    complete(&mut rig, &mut peer, "a");
    complete(&mut rig, &mut peer, "b");
    rig.wait(120_000);
    rig.run_until_idle();
    assert_replay_matches(&mut rig);
    complete(&mut rig, &mut peer, "c");
    assert_eq!(history(&mut rig, &mut peer).minutes, [1, 0, 2]);
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    let mut rig = Rig::on(&store, now);
    let mut peer = rig.connect();
    let recovered = history(&mut rig, &mut peer);
    assert_eq!((recovered.total, recovered.minutes), (2, vec![2]), "the current minute is lost");
    let jobs = &rig.shard.logged().jobs;
    let archive = rig
        .shard
        .logged()
        .queues()
        .find(|queue| queue.spec.name == JOB_ARCHIVE_QUEUE)
        .map(|queue| queue.id)
        .expect("archive queue not found");
    let excess = |max| {
        let seqs = jobs.excess(archive, max);
        seqs.iter().filter_map(|seq| Some(jobs.at(archive, seq.0)?.job.id)).collect::<Vec<_>>()
    };
    assert_eq!((excess(1), excess(3)), (vec!["a".into(), "b".into()], vec![]));
}
