//! What outlives a job or an attempt: the result of a removed job, a job's maximum backoff, and a long timeout.

use framegate_frame::Limits;

use super::jobs::{ack, call, fail, get, new_job, options, pull, pull_with, push, state};
use super::rig::{Peer, Rig, frame, name};
use crate::record::{JobHome, unpack_job};
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{BackoffStrategy, JobBackoff, JobOptions, JobState};
use crate::types::job_message::JOB_MAX_BACKOFF_ATTRIBUTE;
use crate::types::job_message::MaxBackoff;
use crate::types::request::{JobReply, JobRequest, NewJob};

const HOUR_MS: u64 = 3_600_000;

fn start() -> (Rig, Peer) {
    let mut rig = Rig::new();
    let peer = rig.connect();
    (rig, peer)
}

#[test]
fn result_of_a_removed_job_expires_after_a_minute() {
    let (mut rig, mut peer) = start();
    let options = JobOptions { remove_on_complete: true, ..options() };
    push(&mut rig, &mut peer, vec![NewJob { options, ..new_job("a") }]);
    let token = pull(&mut rig, &mut peer)[0].token;
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)])).expect("completed");
    rig.wait(59_999);
    let reply = call(&mut rig, &mut peer, JobRequest::Wait("a".into(), 0));
    assert!(matches!(reply, Ok(JobReply::Waited(Some(Some(result)))) if result == "result"));
    rig.wait(1);
    assert!(call(&mut rig, &mut peer, JobRequest::Wait("a".into(), 0)).is_err());
}

#[test]
fn maximum_backoff_may_exceed_the_default() {
    let (mut rig, mut peer) = start();
    let backoff = JobBackoff { delay_ms: 10 * HOUR_MS, growth: BackoffStrategy::Fixed };
    let frame = frame("a").with_attributes(&[(JOB_MAX_BACKOFF_ATTRIBUTE, Some("7200000"))], &Limits::GATEWAY);
    let job =
        NewJob { frame: frame.expect("valid"), options: JobOptions { backoff, ..options() }, ..new_job("a") };
    push(&mut rig, &mut peer, vec![job]);
    let token = pull(&mut rig, &mut peer)[0].token;
    call(&mut rig, &mut peer, fail("a", token)).expect("failed");
    assert_eq!(get(&mut rig, &mut peer, "a").job.run_ms, rig.now.wall_ms + 2 * HOUR_MS);
}

#[test]
fn maximum_backoff_changes_only_the_unused_bits_of_the_presence_mask() {
    let home = JobHome { vhost: name("/"), queue: name("q") };
    // Queue 1, id "a", flags, then the mask, creation time 5 and default options.
    let decode = |mask: &[u8]| {
        let packed = [&b"\x02\x01a\x00"[..], mask, &b"\x05\x00"[..]].concat();
        unpack_job(&packed, (QueueId(1), Seq(0)), |_| Some(&home)).expect("a job")
    };
    let old = decode(b"\x00");
    let new = decode(b"\x80\x80\x80\x80\xD0\x3E");
    assert_eq!((old.max_backoff, new.max_backoff), (None, Some(MaxBackoff::new(500))));
    assert_eq!(old.job, new.job);
}

#[test]
fn timeout_of_more_than_a_day_is_exact() {
    let (mut rig, mut peer) = start();
    let options = JobOptions { timeout_ms: Some(50 * HOUR_MS), max_attempts: 1, ..options() };
    push(&mut rig, &mut peer, vec![NewJob { options, ..new_job("a") }]);
    pull_with(&mut rig, &mut peer, 1, Some(100 * HOUR_MS));
    for ms in [24 * HOUR_MS, 24 * HOUR_MS, 2 * HOUR_MS - 1] {
        rig.wait(ms);
        rig.pass();
        assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    }
    rig.wait(1);
    rig.pass();
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Failed));
}
