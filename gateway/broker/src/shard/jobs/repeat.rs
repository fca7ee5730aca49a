//! Jobs that repeat: each is followed by the next one when it is completed, with the same message, in the same block.

use super::place::Message;
use crate::schedule::Clock;
use crate::shard::Shard;
use crate::state::JobEntry;
use crate::types::job::{Job, JobId, JobPhase, JobRepeat, JobState, JobStep};
use crate::types::request::JobEventKind;

/// The one that follows a job.
pub(super) struct Successor {
    message: Message,
    job: Job,
}

impl JobRepeat {
    /// When the next one is ready, ms since 1970; None: there is none.
    pub(super) fn next_ms(&self, now_ms: u64) -> Option<u64> {
        if self.max.is_some_and(|max| self.count >= max) {
            return None;
        }
        let clock = self.timing.clock().ok()?;
        let next_ms = match &clock {
            Clock::Every(every_ms) => {
                let ahead = self.from_ms.filter(|from_ms| *from_ms > now_ms);
                let next_ms = match self.last_ms {
                    Some(last_ms) => last_ms.saturating_add(*every_ms),
                    None => ahead.unwrap_or(now_ms + every_ms).saturating_add(self.offset_ms),
                };
                let earliest_ms = ahead.unwrap_or(now_ms + 1);
                next_ms + earliest_ms.saturating_sub(next_ms).div_ceil(*every_ms) * every_ms
            }
            Clock::Pattern(pattern, _) => {
                let from_ms = self.from_ms.map_or(0, |from_ms| from_ms.saturating_sub(1));
                let behind_ms = now_ms.max(from_ms).max(self.last_ms.unwrap_or(0));
                pattern.next(behind_ms.saturating_sub(self.offset_ms))?.saturating_add(self.offset_ms)
            }
        };
        Some(next_ms).filter(|next_ms| self.until_ms.is_none_or(|until_ms| *next_ms <= until_ms))
    }
}

impl Shard {
    /// What follows a job that is about to be completed. Its message has to be taken before that of the job goes.
    pub(super) fn successor_of(&mut self, entry: &JobEntry) -> Option<Successor> {
        let repeat = entry.job.terms.repeat.as_deref()?;
        let now_ms = self.now.wall_ms;
        // Patterns, start dates and end dates are in system time.
        let offset = self.clock_offset();
        let last_ms = repeat.last_ms.map(|ms| offset.to_system(ms));
        let run_ms =
            offset.to_broker(JobRepeat { last_ms, ..repeat.clone() }.next_ms(offset.to_system(now_ms))?);
        let mut message = self.message_at(entry.place, true)?;
        let mut job = entry.job.clone();
        let count = repeat.count.saturating_add(1);
        let repeat = JobRepeat { count, last_ms: Some(run_ms), successor: None, ..repeat.clone() };
        job.terms.repeat = Some(Box::new(repeat));
        if let Some(unique) = &mut job.terms.unique {
            unique.until_ms = unique.ttl_ms.map(|ttl| now_ms.saturating_add(ttl));
        }
        message.envelope.deliver_at_ms = run_ms;
        message.envelope.attempts = 0;
        message.envelope.time_ms = now_ms;
        message.envelope.expires_at_ms = job.terms.ttl_ms.map_or(0, |ttl| now_ms.saturating_add(ttl).max(1));
        let job = Job {
            id: self.new_job_id(),
            phase: JobPhase::Queued,
            is_named: false,
            created_ms: now_ms,
            run_ms,
            started_ms: None,
            attempts: 0,
            stalls: 0,
            revivals: 0,
            revived_ms: None,
            heartbeat_ms: now_ms,
            progress: 0.0,
            progress_message: None,
            stack: None,
            steps: vec![JobStep { state: JobState::Delayed, at_ms: now_ms, error: None, attempt: None }],
            failures: Vec::new(),
            logs: Vec::new(),
            ..job
        };
        Some(Successor { message, job })
    }

    /// It is there from now on.
    pub(super) fn add_successor(&mut self, entry: &JobEntry, next: Successor) {
        let Successor { message: Message { envelope, frame, body, len }, mut job } = next;
        self.share_key(entry.home, &mut job);
        let (seq, _) = self.put_message(entry.home, envelope, frame.as_ref(), body, len);
        let id = JobId::clone(&job.id);
        self.put_job(JobEntry {
            vhost: entry.vhost.clone(),
            home: entry.home,
            place: (entry.home, seq),
            job,
        });
        self.count_pushed(entry.home);
        self.tell_job(&entry.vhost, &entry.job.queue, Some(&id), JobEventKind::Pushed, None);
    }

    /// The job that other data is for: of one that is completed, that which follows it.
    pub(super) fn still_to_run(&self, entry: JobEntry) -> JobEntry {
        let repeat = entry.job.terms.repeat.as_deref().filter(|_| entry.job.phase == JobPhase::Completed);
        let next =
            repeat.and_then(|repeat| self.durable.jobs.get(&entry.vhost, repeat.successor.as_deref()?));
        next.unwrap_or(entry)
    }
}

impl Successor {
    pub(super) fn id(&self) -> JobId {
        JobId::clone(&self.job.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::Timing;

    fn every(every_ms: u64) -> JobRepeat {
        JobRepeat {
            timing: Timing::Every(every_ms),
            count: 0,
            max: None,
            from_ms: None,
            until_ms: None,
            offset_ms: 0,
            last_ms: None,
            successor: None,
        }
    }

    #[test]
    fn next_one_is_an_interval_later_and_never_in_the_past() {
        assert_eq!(every(100).next_ms(1000), Some(1100));
        assert_eq!(
            JobRepeat { last_ms: Some(1000), ..every(100) }.next_ms(1010),
            Some(1100),
            "it keeps its grid"
        );
        assert_eq!(JobRepeat { last_ms: Some(1000), ..every(100) }.next_ms(1350), Some(1400));
        assert_eq!(JobRepeat { last_ms: Some(1000), ..every(100) }.next_ms(1400), Some(1500), "behind now");
        assert_eq!(JobRepeat { from_ms: Some(5000), offset_ms: 7, ..every(100) }.next_ms(1000), Some(5007));
    }

    #[test]
    fn it_ends_by_count_and_by_date() {
        assert_eq!(JobRepeat { count: 2, max: Some(3), ..every(100) }.next_ms(1000), Some(1100));
        assert_eq!(JobRepeat { count: 3, max: Some(3), ..every(100) }.next_ms(1000), None);
        assert_eq!(JobRepeat { until_ms: Some(1100), ..every(100) }.next_ms(1000), Some(1100));
        assert_eq!(JobRepeat { until_ms: Some(1099), ..every(100) }.next_ms(1000), None);
    }

    #[test]
    fn patterns_repeat_by_the_clock() {
        let timing = Timing::Pattern { text: "*/5 * * * * *".into(), zone: Some("UTC".into()) };
        let repeat = JobRepeat { timing, ..every(1) };
        assert_eq!(repeat.next_ms(1_000_000_001_000), Some(1_000_000_005_000));
        assert_eq!(
            JobRepeat { offset_ms: 500, ..repeat.clone() }.next_ms(1_000_000_001_000),
            Some(1_000_000_005_500)
        );
        let later = JobRepeat { last_ms: Some(1_000_000_005_000), ..repeat };
        assert_eq!(later.next_ms(1_000_000_002_000), Some(1_000_000_010_000));
    }
}
