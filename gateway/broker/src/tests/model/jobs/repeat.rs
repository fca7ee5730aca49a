//! Models the successors of repeating jobs.

use std::rc::Rc;

use framegate_frame::Frame;

use super::push::initial_job;
use super::{Body, Model, record_state};
use crate::schedule::Timing;
use crate::types::job::{Job, JobId, JobRepeat, JobState};
use crate::types::message::Envelope;
use crate::types::request::JobEventKind;

/// The next job of a series, with its message.
pub(super) struct Successor {
    job: Job,
    envelope: Envelope,
    frame: Frame,
}

/// Returns the next run: after now, not before the start date, and aligned with the earlier runs.
fn next_ms(repeat: &JobRepeat, now_ms: u64) -> Option<u64> {
    let from_ms = repeat.from_ms.filter(|from| *from > now_ms);
    let next_ms = match &repeat.timing {
        Timing::Every(every_ms) => {
            let first_ms = from_ms.unwrap_or(now_ms + every_ms) + repeat.offset_ms;
            let mut next_ms = repeat.last_ms.map_or(first_ms, |last| last + every_ms);
            while next_ms <= now_ms || from_ms.is_some_and(|from| next_ms < from) {
                next_ms += every_ms;
            }
            next_ms
        }
        pattern => {
            let after_ms = now_ms.max(from_ms.map_or(0, |from| from - 1)).max(repeat.last_ms.unwrap_or(0));
            pattern.parse().ok()?.first(after_ms - repeat.offset_ms)? + repeat.offset_ms
        }
    };
    let is_last = repeat.max.is_some_and(|max| repeat.count >= max);
    Some(next_ms).filter(|next| !is_last && repeat.until_ms.is_none_or(|until| *next <= until))
}

impl Model {
    /// Builds the successor of a job that is about to complete.
    pub(super) fn successor_of(&self, id: &JobId) -> Option<Successor> {
        let now_ms = self.now.wall_ms;
        let entry = self.state.jobs.all.get(id)?;
        let repeat = entry.job.options.repeat.as_deref()?;
        let run_ms = next_ms(repeat, now_ms)?;
        let Body::Queued(uid) = entry.body else { return None };
        let message =
            self.state.queues.get(&entry.job.queue)?.messages.iter().find(|message| message.uid == uid)?;
        let mut options = entry.job.options.clone();
        let repeat =
            JobRepeat { count: repeat.count + 1, last_ms: Some(run_ms), successor: None, ..repeat.clone() };
        options.repeat = Some(Box::new(repeat));
        let envelope = Envelope {
            deliver_at_ms: run_ms,
            expires_at_ms: options.ttl_ms.map_or(0, |ttl| now_ms + ttl),
            time_ms: now_ms,
            ..(*message.envelope).clone()
        };
        let mut job = Job { run_ms, ..initial_job(id, &entry.job.queue, &options, now_ms) };
        record_state(&mut job, JobState::Delayed, now_ms);
        Some(Successor { job, envelope, frame: message.frame.clone() })
    }

    /// Stores a completed job's successor. The successor does not take a deduplication key that another job
    /// now holds.
    pub(super) fn push_successor(&mut self, id: &JobId, Successor { mut job, envelope, frame }: Successor) {
        let now_ms = self.now.wall_ms;
        job.id = self.placeholder_id();
        let key = job.options.unique.as_ref().map(|unique| &unique.key);
        let is_held = key.is_some_and(|key| self.last_key_holder(&job.queue, key).is_some());
        if is_held {
            self.record_coverage("successor yielded its key");
        }
        if let Some(unique) = &mut job.options.unique {
            unique.until_ms = if is_held { Some(0) } else { unique.ttl_ms.map(|ttl| now_ms + ttl) };
        }
        if let Some(repeat) = self.job_mut(id).and_then(|entry| entry.job.options.repeat.as_mut()) {
            repeat.successor = Some(JobId::clone(&job.id));
        }
        self.expect_job_event(&job.queue, Some(&job.id), &JobEventKind::Pushed);
        self.put_job(job, envelope, &frame);
        self.record_coverage("successor created");
    }

    /// Returns the job that a data update applies to: a finished job's successor, or else the job itself.
    pub(super) fn update_target(&self, id: &JobId) -> JobId {
        let all = &self.state.jobs.all;
        let finished = all.get(id).filter(|entry| !entry.job.phase.is_unfinished());
        let next = finished.and_then(|entry| entry.job.options.repeat.as_ref()?.successor.clone());
        next.filter(|next| all.contains_key(next)).unwrap_or_else(|| JobId::clone(id))
    }

    /// Replaces a successor's placeholder id with the id that the broker generated.
    pub(super) fn rename_successor(&mut self, placeholder: &JobId, id: &JobId) {
        for entry in self.jobs_mut().all.values_mut() {
            let repeat = entry.job.options.repeat.as_ref();
            if repeat.is_some_and(|repeat| repeat.successor.as_ref() == Some(placeholder))
                && let Some(repeat) = &mut Rc::make_mut(entry).job.options.repeat
            {
                repeat.successor = Some(JobId::clone(id));
            }
        }
    }
}
