//! Who hears of jobs, at which pace, and what figures say of them.

use super::jobs::{ack, ask, check, new, pull, push, started};
use super::rig::{Peer, Rig, name};
use crate::limits::{JOB_WATCH_AGAIN_MS, JOB_WORKER_MS};
use crate::shard::delayed::KEPT;
use crate::types::request::{
    Effect, JobChange, JobHistory, JobReply, JobRequest, JobWatch, JobWorker, Reply, Request,
};

fn watch(rig: &mut Rig, peer: &mut Peer, after: Option<u64>) {
    let watch = JobWatch { queue: Some(name("q")), after };
    // events come under the same id as the answer
    rig.send(peer, vec![Request::Job(Box::new(JobRequest::Watch(Some(watch))))]);
    rig.settle();
}

/// Numbers and jobs of events that came.
fn heard(peer: &mut Peer) -> Vec<(u64, String)> {
    let event = |effect| match effect {
        Effect::Reply(_, Ok(Reply::Job(JobReply::Event(event)))) => {
            Some((event.number, event.id.as_deref().unwrap_or_default().to_owned()))
        }
        _ => None,
    };
    peer.effects().into_iter().filter_map(event).collect()
}

fn ids(events: &[(u64, String)]) -> Vec<&str> {
    events.iter().map(|(_, id)| id.as_str()).collect()
}

#[test]
fn watcher_that_comes_again_hears_what_it_missed() {
    let (mut rig, mut worker) = started();
    let mut watcher = rig.connect();
    watch(&mut rig, &mut watcher, None);
    push(&mut rig, &mut worker, vec![new("a")]);
    let first = heard(&mut watcher);
    assert_eq!(ids(&first), ["a"]);
    rig.disconnect(watcher);
    push(&mut rig, &mut worker, vec![new("b"), new("c")]);
    let mut again = rig.connect();
    watch(&mut rig, &mut again, Some(first[0].0));
    let missed = heard(&mut again);
    assert_eq!(ids(&missed), ["b", "c"]);
    assert!(missed[0].0 > first[0].0, "numbers grow");
    rig.disconnect(again);
    rig.wait(JOB_WATCH_AGAIN_MS);
    push(&mut rig, &mut worker, vec![new("d")]);
    let mut late = rig.connect();
    watch(&mut rig, &mut late, Some(missed[1].0));
    assert_eq!(ids(&heard(&mut late)), [""; 0], "nobody was there for too long: none was made");
}

#[test]
fn only_who_watches_all_queues_hears_what_is_told_beside() {
    let (mut rig, mut worker) = started();
    let (mut of_queue, mut of_all) = (rig.connect(), rig.connect());
    watch(&mut rig, &mut of_queue, None);
    ask(&mut rig, &mut of_all, JobRequest::Watch(Some(JobWatch::default()))).expect("watching");
    push(&mut rig, &mut worker, vec![new("a")]);
    let discard = JobRequest::Change("a".into(), None, JobChange::Discard);
    ask(&mut rig, &mut worker, discard).expect("dead");
    assert_eq!(ids(&heard(&mut of_queue)), ["a"], "that it was made");
    assert_eq!(ids(&heard(&mut of_all)), ["a", "a"], "and that it is kept as dead");
}

#[test]
fn slow_watcher_waits_for_room_and_keeps_the_order() {
    let (mut rig, mut worker) = started();
    let mut watcher = rig.connect_with(300);
    watch(&mut rig, &mut watcher, None);
    let all: Vec<String> = (0..10).map(|number| format!("j{number}")).collect();
    push(&mut rig, &mut worker, all.iter().map(|id| new(id)).collect());
    let mut seen = heard(&mut watcher);
    assert_eq!(seen.len(), 3, "128 bytes each, and the last one passes what is left");
    while seen.len() < 10 {
        let before = seen.len();
        rig.give_back(&watcher, 3 * 128);
        rig.settle();
        seen.extend(heard(&mut watcher));
        assert!(seen.len() > before);
    }
    assert_eq!(ids(&seen), all);
}

#[test]
fn worker_that_is_silent_for_90_seconds_is_forgotten() {
    let (mut rig, mut peer) = started();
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
    ask(&mut rig, &mut peer, JobRequest::Register(worker)).expect("registered");
    let mut count = |rig: &mut Rig| match ask(rig, &mut peer, JobRequest::Workers) {
        Ok(JobReply::Workers(workers)) => workers.len(),
        other => panic!("{other:?}"),
    };
    rig.wait(JOB_WORKER_MS - 1);
    assert_eq!(count(&mut rig), 1);
    rig.wait(1);
    assert_eq!(count(&mut rig), 0);
}

fn history(rig: &mut Rig, peer: &mut Peer) -> JobHistory {
    match ask(rig, peer, JobRequest::History(name("q"), true)) {
        Ok(JobReply::History(history)) => history,
        other => panic!("{other:?}"),
    }
}

fn complete(rig: &mut Rig, peer: &mut Peer, id: &str) {
    push(rig, peer, vec![new(id)]);
    let jobs = pull(rig, peer);
    ask(rig, peer, JobRequest::Ack(vec![ack(id, jobs[0].token)])).expect("completed");
}

#[test]
fn minutes_are_written_when_they_are_over_and_survive_a_kill() {
    let (mut rig, mut peer) = started();
    complete(&mut rig, &mut peer, "a");
    complete(&mut rig, &mut peer, "b");
    rig.wait(120_000);
    rig.settle();
    check(&mut rig);
    complete(&mut rig, &mut peer, "c");
    assert_eq!(history(&mut rig, &mut peer).minutes, [1, 0, 2]);
    let (store, now) = (rig.store.clone(), rig.now);
    drop(rig);
    let mut rig = Rig::on(&store, now);
    let mut peer = rig.connect();
    let known = history(&mut rig, &mut peer);
    assert_eq!((known.total, known.minutes), (2, vec![2]), "the minute that was not over is lost");
    let jobs = &rig.core.durable.jobs;
    let kept =
        rig.core.durable.queues().find(|queue| queue.spec.name == KEPT).map(|queue| queue.id).expect("made");
    let surplus = |max| {
        let seqs = jobs.surplus(kept, max);
        seqs.iter().filter_map(|seq| Some(jobs.at(kept, seq.0)?.job.id)).collect::<Vec<_>>()
    };
    assert_eq!((surplus(1), surplus(3)), (vec!["a".into(), "b".into()], vec![]));
}
