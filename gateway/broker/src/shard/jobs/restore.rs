//! Jobs that come from another store and are put down as they stood there. What is known here already stays as it is, and nobody is
//! told: nothing has happened to them.

use super::Answered;
use super::flows::key_of;
use super::place::envelope_of;
use crate::limits::{JOB_LOG_LINES_MAX, JOB_NEEDS_MAX, JOB_STEPS_MAX};
use crate::record::Record;
use crate::shard::Shard;
use crate::state::{JobEntry, Need, Ties};
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::job::{Job, JobPhase};
use crate::types::job_group::JobGroup;
use crate::types::name::Name;
use crate::types::request::{JobReply, RestoredJob};

impl Shard {
    /// Puts all of these jobs down, or none. Gives the places of those whose ids are known.
    pub(super) fn restore_jobs(
        &mut self,
        connection: ConnectionId,
        vhost: &Name,
        jobs: Vec<RestoredJob>,
    ) -> Answered {
        if jobs.iter().any(|restored| restored.needs.len() > JOB_NEEDS_MAX) {
            return Err(BrokerError::Limit { what: "jobs that a job needs", max: JOB_NEEDS_MAX as u64 });
        }
        // whatever may refuse comes first
        let kept = self.kept_queue(vhost).ok_or(BrokerError::Limit { what: "queues", max: 0 })?;
        for restored in &jobs {
            self.home_of(connection, vhost, &restored.job.queue)?;
        }
        let mut known = Vec::new();
        for (at, restored) in jobs.into_iter().enumerate() {
            if self.durable.jobs.get(vhost, &restored.job.id).is_some() {
                known.push(at);
                continue;
            }
            let home = self.home_of(connection, vhost, &restored.job.queue)?;
            self.restore_job(vhost, home, kept, restored);
        }
        Ok((self.newest(), JobReply::Ignored(known)))
    }

    fn restore_job(&mut self, vhost: &Name, home: QueueId, kept: QueueId, restored: RestoredJob) {
        let RestoredJob { mut job, frame, group, parent, on_death, needs } = restored;
        keep_newest(&mut job);
        if job.phase.is_open() {
            self.share_key(home, &mut job);
        }
        let group = group.map(|group| JobGroup::named(&group));
        let times_ms = [job.created_ms, job.run_ms, self.now.wall_ms];
        let mut envelope = envelope_of(&job.queue, &job.terms, group, times_ms);
        let place = if job.phase == JobPhase::Queued { home } else { kept };
        if place == kept {
            (envelope.deliver_at_ms, envelope.expires_at_ms, envelope.ttl_ms) = (0, 0, None);
        }
        let len = u32::try_from(frame.as_bytes().len()).unwrap_or(u32::MAX);
        let (seq, _) = self.put_message(place, envelope, Some(&frame), None, len);
        let phase = job.phase;
        let entry = JobEntry { vhost: vhost.clone(), home, place: (place, seq), job };
        let (key, mut is_news) = (key_of(&entry), false);
        self.put_job(entry);
        if parent.is_some() || !needs.is_empty() {
            let mut ties = Ties::new(parent, on_death);
            for (number, need) in (0..).zip(needs) {
                let here = self.need_of(vhost, &need.id);
                is_news |= here.is_over && !need.is_over;
                let (is_child, is_awaited) = (need.is_child, need.is_awaited);
                let is_over = need.is_over || here.is_over;
                // nobody asks a job that has ended
                let end = need.end.or(here.end).filter(|_| phase.is_open());
                ties.put(need.id, Some(Need { number, is_child, is_awaited, is_over, end }));
            }
            self.log(Record::JobTies { key: key.clone(), ties: Box::new(ties) }, None, true);
        }
        match phase {
            JobPhase::Failed => {
                self.one_more_dead(home);
                // it may have been dead for long
                self.look_at_dead(home, self.now.mono_ms);
            }
            JobPhase::Completed => self.remove_surplus(vhost),
            // what it needs may have been done here by now
            JobPhase::Dependent if is_news => self.release_dependent(&key),
            JobPhase::Queued | JobPhase::Dependent => {}
        }
    }
}

/// Cuts lists to what is kept of them.
fn keep_newest(job: &mut Job) {
    fn cut<T>(list: &mut Vec<T>, max: usize) {
        list.drain(..list.len().saturating_sub(max));
    }
    cut(&mut job.steps, JOB_STEPS_MAX);
    cut(&mut job.failures, JOB_STEPS_MAX);
    cut(&mut job.logs, JOB_LOG_LINES_MAX);
}
