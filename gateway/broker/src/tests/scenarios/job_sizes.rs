//! Write amplification of job operations, and stored jobs that exceed the current limits.

use framegate_storage::ShardId;

use super::jobs::{ack, assert_replay_matches, call, counts, fail, get, new_job, pull, push, setup};
use super::rig::{Rig, name};
use crate::limits::JOB_TEXT_BYTES_MAX;
use crate::record::{PackedJob, Record};
use crate::types::flow::{ChildFailurePolicy, NewDependencies};
use crate::types::job::{JobLogLine, JobState};
use crate::types::request::{JobAck, JobRequest, NewJob};

fn bytes_written(rig: &Rig) -> u64 {
    rig.store.usage(ShardId(0)).log_bytes
}

#[test]
fn each_log_line_is_written_once() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    for n in 0..100 {
        let line = JobRequest::Log { id: "a".into(), level: 0, text: format!("{n:01000}").into() };
        call(&mut rig, &mut peer, line).expect("log request failed");
    }
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)])).expect("ack failed");
    assert!(bytes_written(&rig) < 110_000, "wrote {} bytes", bytes_written(&rig));
    assert_eq!(get(&mut rig, &mut peer, "a").job.logs.len(), 100);
    assert_replay_matches(&mut rig);
    call(&mut rig, &mut peer, JobRequest::Obliterate(name("q"))).expect("obliterate failed");
    let jobs = &rig.shard.logged().jobs;
    assert_eq!((jobs.logs.bytes(), jobs.completed_bytes()), (0, 0));
}

#[test]
fn an_oversize_format_1_log_survives_a_lock_expiry_without_being_rewritten() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    let mut entry = rig.shard.logged().jobs.get(&name("/"), "a").expect("job not found");
    entry.job.logs = vec![JobLogLine { at_ms: 1, level: 0, text: "x".repeat(2 * JOB_TEXT_BYTES_MAX).into() }];
    rig.shard.log_mut().write(Record::Job(PackedJob::from(&entry)), None, true);
    pull(&mut rig, &mut peer);
    rig.wait(60_000);
    let store = rig.store.clone();
    let now = rig.now;
    let before = bytes_written(&rig);
    drop(rig);
    let mut rig = Rig::on(&store, now);
    let mut peer = rig.connect();
    let job = get(&mut rig, &mut peer, "a");
    assert_eq!((job.state, job.job.stalls, &job.job.logs), (JobState::Waiting, 1, &entry.job.logs));
    assert!(bytes_written(&rig) - before < 1000);

    // Format 1 cleared a log by writing the job without lines.
    let mut entry = rig.shard.logged().jobs.get(&name("/"), "a").expect("job not found");
    entry.job.logs.clear();
    rig.shard.log_mut().write(Record::Job(PackedJob::from(&entry)), None, true);
    assert_eq!(get(&mut rig, &mut peer, "a").job.logs, []);
}

#[test]
fn propagated_failure_is_bounded_and_keeps_its_cause() {
    const DEPTH: u64 = 3000;
    let (mut rig, mut peer) = setup();
    let link = |n: u64| {
        let mut job = new_job(&n.to_string());
        job.options.max_attempts = 1;
        job.dependencies.on_death = ChildFailurePolicy::FailsParent;
        job.dependencies.parent = Some((n + 1).to_string().into());
        job.dependencies.needs.extend(n.checked_sub(1).map(|child| child.to_string().into()));
        job
    };
    call(&mut rig, &mut peer, JobRequest::PushFlow((0..DEPTH).map(link).collect())).expect("push failed");
    let token = pull(&mut rig, &mut peer)[0].token;
    call(&mut rig, &mut peer, fail("0", token)).expect("failure report refused");
    assert_eq!(counts(&mut rig, &mut peer).failed, DEPTH);
    let error = get(&mut rig, &mut peer, "2999").job.failures.remove(0).error.expect("missing error");
    assert!(error.starts_with("Child job 2998 failed: ") && error.ends_with("Child job 0 failed: boom"));
    assert!(bytes_written(&rig) < DEPTH * 3000, "wrote {} bytes", bytes_written(&rig));
}

#[test]
fn a_result_is_copied_to_parents_only_and_within_a_limit() {
    let (mut rig, mut peer) = setup();
    let many = |prefix: &str, dependencies: NewDependencies| -> Vec<NewJob> {
        (0..100)
            .map(|n| NewJob { dependencies: dependencies.clone(), ..new_job(&format!("{prefix}{n}")) })
            .collect()
    };
    let parents_of = |id: &str| {
        many("parent", NewDependencies { children: vec![id.into()], ..NewDependencies::default() })
    };
    push(&mut rig, &mut peer, vec![new_job("a"), new_job("b")]);
    let pulled = pull(&mut rig, &mut peer);
    let complete = |index: usize| {
        let result = Some(vec![0; 1 << 20].into());
        JobRequest::Ack(vec![JobAck { result, ..ack(&pulled[index].job.id, pulled[index].token) }])
    };
    push(
        &mut rig,
        &mut peer,
        many("dependent", NewDependencies { needs: vec!["a".into()], ..NewDependencies::default() }),
    );
    call(&mut rig, &mut peer, complete(0)).expect("ack failed");
    assert!(bytes_written(&rig) < 2 << 20);
    push(&mut rig, &mut peer, parents_of("b"));
    for request in [complete(1), JobRequest::Push(parents_of("a"))] {
        let error = call(&mut rig, &mut peer, request).expect_err("too many copies").to_string();
        assert!(error.starts_with("child results copied to parents too large"), "{error}");
    }
}
