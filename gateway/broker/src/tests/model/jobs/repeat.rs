//! Jobs that repeat: what follows one that is completed, and when.

use std::rc::Rc;

use framegate_frame::Frame;

use super::push::fresh;
use super::{Body, Model, note};
use crate::schedule::Timing;
use crate::types::job::{Job, JobId, JobRepeat, JobState};
use crate::types::message::Envelope;
use crate::types::request::JobEventKind;

/// A job that is to follow another one, with its message.
pub(super) struct Next(Job, Envelope, Frame);

/// Behind now, not before its first day, and in the steps of those before it.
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
            let behind_ms = now_ms.max(from_ms.map_or(0, |from| from - 1)).max(repeat.last_ms.unwrap_or(0));
            pattern.clock().ok()?.first(behind_ms - repeat.offset_ms)? + repeat.offset_ms
        }
    };
    let is_last = repeat.max.is_some_and(|max| repeat.count >= max);
    Some(next_ms).filter(|next| !is_last && repeat.until_ms.is_none_or(|until| *next <= until))
}

impl Model {
    /// What follows a job that is about to be completed.
    pub(super) fn next_of(&self, id: &JobId) -> Option<Next> {
        let now_ms = self.now.wall_ms;
        let now = self.world.jobs.all.get(id)?;
        let repeat = now.job.terms.repeat.as_deref()?;
        let run_ms = next_ms(repeat, now_ms)?;
        let Body::Queued(uid) = now.body else { return None };
        let message = self.world.queues.get(&now.job.queue)?.messages.iter().find(|m| m.uid == uid)?;
        let mut terms = now.job.terms.clone();
        let repeat =
            JobRepeat { count: repeat.count + 1, last_ms: Some(run_ms), successor: None, ..repeat.clone() };
        terms.repeat = Some(Box::new(repeat));
        let envelope = Envelope {
            deliver_at_ms: run_ms,
            expires_at_ms: terms.ttl_ms.map_or(0, |ttl| now_ms + ttl),
            time_ms: now_ms,
            ..(*message.envelope).clone()
        };
        let mut job = Job { run_ms, ..fresh(id, &now.job.queue, &terms, now_ms) };
        note(&mut job, JobState::Delayed, now_ms);
        Some(Next(job, envelope, message.frame.clone()))
    }

    /// A job was completed: the next one is there. A key that another job has by now stays with that one.
    pub(super) fn follow(&mut self, id: &JobId, Next(mut job, envelope, frame): Next) {
        let now_ms = self.now.wall_ms;
        job.id = self.unnamed_id();
        let key = job.terms.unique.as_ref().map(|unique| &unique.key);
        let is_held = key.is_some_and(|key| self.holder(&job.queue, key).is_some());
        if is_held {
            self.met("a key stayed with whoever took it");
        }
        if let Some(unique) = &mut job.terms.unique {
            unique.until_ms = if is_held { Some(0) } else { unique.ttl_ms.map(|ttl| now_ms + ttl) };
        }
        if let Some(repeat) = self.job_now(id).and_then(|now| now.job.terms.repeat.as_mut()) {
            repeat.successor = Some(JobId::clone(&job.id));
        }
        self.news(&job.queue, Some(&job.id), &JobEventKind::Pushed);
        self.put_job(job, envelope, &frame);
        self.met("a job was followed by the next one");
    }

    /// The job that another message is for: of one that is completed, that which follows it.
    pub(super) fn still_to_run(&self, id: &JobId) -> JobId {
        let all = &self.world.jobs.all;
        let done = all.get(id).filter(|now| !now.job.phase.is_open());
        let next = done.and_then(|now| now.job.terms.repeat.as_ref()?.successor.clone());
        next.filter(|next| all.contains_key(next)).unwrap_or_else(|| JobId::clone(id))
    }

    /// A job that follows another one has got its name.
    pub(super) fn name_next(&mut self, unnamed: &JobId, id: &JobId) {
        for now in self.jobs_mut().all.values_mut() {
            let repeat = now.job.terms.repeat.as_ref();
            if repeat.is_some_and(|repeat| repeat.successor.as_ref() == Some(unnamed))
                && let Some(repeat) = &mut Rc::make_mut(now).job.terms.repeat
            {
                repeat.successor = Some(JobId::clone(id));
            }
        }
    }
}
