//! Who waits for one job's end.

use bytes::Bytes;
use framegate_storage::Lsn;

use crate::shard::timers::Timer;
use crate::shard::{AnswerTo, Shard};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::job::{JobId, JobPhase};
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::{JobError, JobReply, Reply};

impl Shard {
    /// Answers when a job is completed, or after so many ms.
    pub(super) fn wait_job(&mut self, to: AnswerTo, vhost: &Name, id: JobId, ms: u64, principal: &Principal) {
        let Some(entry) = self.durable.jobs.get(vhost, &id) else {
            return self.answer(to, Lsn(0), Err(BrokerError::Job(JobError::Unknown(id))));
        };
        if entry.job.phase == JobPhase::Completed {
            let result = entry.job.result;
            return self.answer(to, Lsn(0), Ok(Reply::Job(JobReply::Waited(Some(result)))));
        }
        if self.jobs.waiting.len() >= self.shared.limits.waiters_max {
            let max = self.shared.limits.waiters_max as u64;
            return self.answer(to, Lsn(0), Err(BrokerError::Limit { what: "waits for jobs", max }));
        }
        self.jobs.next_wait += 1;
        let number = self.jobs.next_wait;
        self.jobs.waits.entry((vhost.clone(), JobId::clone(&id))).or_default().push(number);
        self.jobs.waiting.insert(number, (to, vhost.clone(), id, principal.clone()));
        self.timers.add(self.now.mono_ms.saturating_add(ms), Timer::JobWait(number));
    }

    /// A job was completed.
    pub(super) fn job_completed(&mut self, vhost: &Name, queue: &Name, id: &JobId, result: Option<Bytes>) {
        if self.jobs.waits.is_empty() {
            return;
        }
        let Some(numbers) = self.jobs.waits.remove(&(vhost.clone(), JobId::clone(id))) else { return };
        let gate = self.newest();
        for number in numbers {
            if let Some((to, .., principal)) = self.jobs.waiting.remove(&number) {
                // The id may have been reused in another queue since the wait began.
                let allowed = principal.check(Access::Read, Kind::Queue, queue, vhost);
                self.answer(to, gate, allowed.map(|()| Reply::Job(JobReply::Waited(Some(result.clone())))));
            }
        }
    }

    /// Somebody has waited long enough.
    pub(in crate::shard) fn job_wait_over(&mut self, number: u64) {
        let Some((to, vhost, id, _)) = self.jobs.waiting.remove(&number) else { return };
        let key = (vhost, id);
        if let Some(numbers) = self.jobs.waits.get_mut(&key) {
            numbers.retain(|other| *other != number);
            if numbers.is_empty() {
                self.jobs.waits.remove(&key);
            }
        }
        self.answer(to, Lsn(0), Ok(Reply::Job(JobReply::Waited(None))));
    }
}
