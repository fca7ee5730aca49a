//! Showing jobs: what is known of them is picked here, messages that are not in memory are read by the reader pool.

use framegate_storage::Lsn;

use crate::shard::browse::{BrowseJob, Unseen};
use crate::shard::{AnswerTo, Shard};
use crate::state::JobEntry;
use crate::types::error::BrokerError;
use crate::types::job::{Job, JobId, JobState};
use crate::types::message::Origin;
use crate::types::name::Name;
use crate::types::request::{Browsed, JobError, JobInfo, JobReply, Reply};

/// A job whose message is being read.
pub(crate) struct JobHead {
    entry: JobEntry,
    state: JobState,
    active_ms: Option<u64>,
    heartbeat_ms: Option<u64>,
}

impl Shard {
    /// Shows one job.
    pub(super) fn get_job(&mut self, to: AnswerTo, vhost: &Name, id: &JobId) {
        match self.durable.jobs.get(vhost, id) {
            Some(entry) => self.show_jobs(to, vec![entry]),
            None => {
                let error = BrokerError::Job(JobError::Unknown(JobId::clone(id)));
                self.answer(to, Lsn(0), Err(error));
            }
        }
    }

    /// What is known of a job but its message.
    pub(super) fn peek_job(&self, vhost: &Name, id: &JobId) -> Option<Box<(Job, JobState)>> {
        let entry = self.durable.jobs.get(vhost, id)?;
        let state = self.job_state(&entry);
        Some(Box::new((entry.job, state)))
    }

    pub(super) fn show_jobs(&mut self, to: AnswerTo, entries: Vec<JobEntry>) {
        let (mut heads, mut messages) = (Vec::new(), Vec::new());
        for entry in entries {
            let (queue, seq) = entry.place;
            let Some(state) = self.durable.queue(queue) else { continue };
            let (Some(slot), Some(envelope)) = (state.slots.get(seq.0), state.envelope(seq)) else {
                continue;
            };
            let frame = self.live.get(&queue).and_then(|live| live.frames.get(&seq.0).cloned());
            let Some(frame) = frame.map(Ok).or_else(|| slot.body().map(Err)) else { continue };
            let origin =
                Origin { vhost: state.vhost.clone(), name: state.spec.name.clone(), id: queue.0, seq: seq.0 };
            let shown =
                move |frame| Browsed { seq, held: false, redelivered: false, envelope, frame, origin };
            messages.push(Unseen { frame, shown: Box::new(shown) });
            let active = self.jobs.active.get(&(queue, seq.0));
            heads.push(JobHead {
                state: self.job_state(&entry),
                active_ms: active.map(|active| active.began_ms),
                heartbeat_ms: active.map(|active| active.heartbeat_ms),
                entry,
            });
        }
        if messages.iter().all(|m| m.frame.is_ok()) {
            let messages = messages.into_iter().filter_map(|m| m.frame.ok().map(m.shown)).collect();
            return self.jobs_read(to, heads, messages);
        }
        if let Err(error) = self.reader.browse(BrowseJob { to, messages, more: false, jobs: Some(heads) }) {
            self.answer(to, Lsn(0), Err(error));
        }
    }

    /// Messages of jobs have been read; those that could not be are left out, and their jobs with them.
    pub(in crate::shard) fn jobs_read(&mut self, to: AnswerTo, heads: Vec<JobHead>, messages: Vec<Browsed>) {
        let mut messages = messages.into_iter().peekable();
        let mut jobs = Vec::with_capacity(heads.len());
        for head in heads {
            let place = (head.entry.place.0.0, head.entry.place.1.0);
            let Some(message) = messages.next_if(|m| (m.origin.id, m.origin.seq) == place) else { continue };
            let ties = self.shown_ties(&head.entry);
            let (state, active_ms, heartbeat_ms) = (head.state, head.active_ms, head.heartbeat_ms);
            let care = self.durable.jobs.care(head.entry.home);
            let job = head.entry.job;
            jobs.push(JobInfo {
                job,
                ties,
                state,
                active_ms,
                heartbeat_ms,
                token: None,
                care,
                frame: message.frame,
            });
        }
        self.answer(to, Lsn(0), Ok(Reply::Job(JobReply::Jobs(jobs))));
    }
}
