//! Applies a [`TimeShift`] to jobs, locks and rate limits.

use super::Jobs;
use crate::record::PackedJob;
use crate::state::time_shift::TimeShift;
use crate::types::job::Job;

impl Jobs {
    pub(in crate::state) fn shift_times(&mut self, shift: TimeShift) {
        let locations: Vec<_> = self
            .by_location
            .iter()
            .flat_map(|(queue, jobs)| jobs.iter().map(|(seq, _)| (*queue, seq)))
            .collect();
        for (queue, seq) in locations {
            let Some(mut entry) = self.at(queue, seq) else { continue };
            times(&mut entry.job).for_each(|time_ms| shift.apply(time_ms));
            // Reinserting the job updates the indexes that are ordered by time.
            self.put(PackedJob::from(&entry));
        }
        let locks = self.locks.values_mut().flat_map(|lock| [&mut lock.started_ms, &mut lock.renewed_ms]);
        let rates = self.rules.values_mut().filter_map(|rules| rules.rate.as_mut()?.until_ms.as_mut());
        let groups = self.groups.values_mut().filter_map(|rules| rules.until_ms.as_mut());
        locks.chain(rates).chain(groups).for_each(|time_ms| shift.apply(time_ms));
    }
}

/// Returns a job's broker times. The bounds of a repeating job are calendar times, and are not included.
fn times(job: &mut Job) -> impl Iterator<Item = &mut u64> {
    [&mut job.created_ms, &mut job.run_ms, &mut job.heartbeat_ms]
        .into_iter()
        .chain(&mut job.started_ms)
        .chain(&mut job.finished_ms)
        .chain(&mut job.auto_retried_ms)
        .chain(job.options.unique.as_mut().and_then(|unique| unique.until_ms.as_mut()))
        .chain(job.options.repeat.as_mut().and_then(|repeat| repeat.last_ms.as_mut()))
        .chain(job.steps.iter_mut().map(|step| &mut step.at_ms))
        .chain(job.failures.iter_mut().flat_map(|failure| [&mut failure.started_ms, &mut failure.failed_ms]))
        .chain(job.logs.iter_mut().map(|line| &mut line.at_ms))
}
