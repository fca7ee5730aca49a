//! Pages of a job list: their content at every offset, and the work that the last one takes.

use super::jobs::{ack, call, fail, new_job, pull, push, setup};
use super::rig::{Peer, Rig, message, name, pull as fetch};
use crate::types::job::JobState::{self, Active, Completed, Delayed, Failed, Prioritized, Waiting};
use crate::types::request::{DlqFilter, DlqList, Effect, JobList, JobReply, JobRequest, Reply, Request};

fn ids(rig: &mut Rig, peer: &mut Peer, request: JobRequest) -> Vec<String> {
    rig.send(peer, vec![Request::Job(Box::new(request))]);
    loop {
        rig.pass();
        for effect in peer.effects() {
            if let Effect::Reply(_, Ok(Reply::Job(JobReply::Jobs(jobs)))) = effect {
                return jobs.iter().map(|info| info.job.id.to_string()).collect();
            }
        }
        rig.handle_next_command();
    }
}

fn list(states: &[JobState], descending: bool, offset: usize, max: u32) -> JobRequest {
    let queue = name("q");
    let states = states.to_vec();
    let offset = offset as u32;
    JobRequest::List(JobList { queue, states, include_paused: false, offset, max, descending })
}

#[test]
fn last_page_walks_at_most_twice_as_many_jobs_as_the_first() {
    let (mut rig, mut peer) = setup();
    for first in (0..5000).step_by(1000) {
        push(&mut rig, &mut peer, (first..first + 1000).map(|id| new_job(&id.to_string())).collect());
    }
    assert_eq!(pull(&mut rig, &mut peer).len(), 10);
    for (states, first_id) in [(&[][..], 0), (&[Waiting][..], 10)] {
        for descending in [false, true] {
            let mut expected: Vec<_> = (first_id..5000).map(|id| id.to_string()).collect();
            if descending {
                expected.reverse();
            }
            let offset = expected.len() - 50;
            let before = rig.shard.jobs_walked();
            assert_eq!(ids(&mut rig, &mut peer, list(states, descending, offset, 50)), expected[offset..]);
            assert_eq!(rig.shard.jobs_walked() - before, 100);
        }
    }
}

#[test]
fn every_page_is_a_slice_of_the_whole_list() {
    let (mut rig, mut peer) = setup();
    for round in 0..4 {
        // The jobs of a round share a timestamp, and the order of their ids is not that of their arrival.
        let job = |i: u64| {
            let mut job = new_job(&format!("{}-{round}", i * 7 % 16));
            job.options.priority = i32::from(i.is_multiple_of(5));
            job.options.max_attempts = 1;
            job.delay_ms = if i.is_multiple_of(6) { 60_000 } else { 0 };
            job
        };
        push(&mut rig, &mut peer, (0..16).map(job).collect());
        rig.put(&mut peer, message("q", "plain"));
        for (i, info) in pull(&mut rig, &mut peer).into_iter().enumerate().skip(2) {
            let id = &*info.job.id;
            let token = info.token;
            let request =
                if i.is_multiple_of(2) { JobRequest::Ack(vec![ack(id, token)]) } else { fail(id, token) };
            call(&mut rig, &mut peer, request).expect("an outcome");
        }
        if round == 3 {
            rig.call(&mut peer, fetch(9, "q", 3, 0, false)).expect("a fetch");
        }
        rig.wait(1);

        let filters = [&[][..], &[Waiting], &[Prioritized, Failed], &[Delayed, Active], &[Completed, Failed]];
        for (states, descending) in filters.into_iter().flat_map(|states| [(states, false), (states, true)]) {
            let all = ids(&mut rig, &mut peer, list(states, descending, 0, 1000));
            // Going backwards, no request can resume from the previous one.
            for offset in (0..all.len() + 2).rev() {
                let page = ids(&mut rig, &mut peer, list(states, descending, offset, 3));
                let expected: Vec<_> = all.iter().skip(offset).take(3).cloned().collect();
                assert_eq!(page, expected, "{states:?} at {offset}, descending: {descending}");
            }
        }
    }
    let dead = |offset, max| {
        JobRequest::ListDlq(DlqList { queue: name("q"), filter: DlqFilter::default(), offset, max })
    };
    let all = ids(&mut rig, &mut peer, dead(0, 1000));
    assert!(all.len() >= 12, "{all:?}");
    for offset in 0..18 {
        let expected: Vec<_> = all.iter().skip(offset as usize).take(3).cloned().collect();
        assert_eq!(ids(&mut rig, &mut peer, dead(offset, 3)), expected);
    }
}
