//! Models schedules, and the placeholders for job ids that the broker generates.

use std::sync::Arc;

use super::pull::DETACHED;
use super::{JobResult, Model};
use crate::schedule::{NewSchedule, Schedule, Timing};
use crate::types::job::JobId;
use crate::types::name::Name;
use crate::types::request::{JobReply, NewJob};

impl Model {
    /// Creates or replaces a schedule. A replaced one keeps its run count, and its next time if the timing is
    /// unchanged.
    pub(super) fn schedule(&mut self, name: &Arc<str>, spec: &NewSchedule, at_once: bool) -> JobResult {
        let now_ms = self.now.wall_ms;
        let timing = spec.timing.parse().map_err(|_| "invalid pattern")?;
        self.adopt_schedule_numbers();
        let existing = self.state.jobs.schedules.get(name).cloned();
        let next_ms = match &existing {
            Some(existing) if existing.what.timing == spec.timing => existing.next_ms,
            None if at_once => now_ms,
            _ => timing.first(now_ms).ok_or("invalid pattern")?,
        };
        self.record_job_write();
        let newest = self.state.jobs.schedules.values().map(|schedule| schedule.number).max();
        let actual = match &self.shard_reply {
            Some(JobReply::Schedules(actual)) => actual.first().map(|schedule| schedule.number),
            _ => None,
        };
        // A new schedule has a higher number than all existing ones.
        let number = actual.filter(|actual| Some(*actual) > newest).ok_or("schedule number did not increase");
        let (number, runs) = match &existing {
            Some(existing) => (existing.number, existing.runs),
            None => (number?, 0),
        };
        let jobs = self.jobs_mut();
        let schedule = Schedule { name: Arc::clone(name), what: spec.clone(), number, next_ms, runs };
        jobs.schedules.insert(Arc::clone(name), schedule.clone());
        Ok(JobReply::Schedules(vec![Arc::new(schedule)]))
    }

    /// Returns the wall time of the next run of any schedule.
    pub(crate) fn next_schedule(&self) -> Option<u64> {
        self.state.jobs.schedules.values().map(|schedule| schedule.next_ms).min()
    }

    /// Runs the due schedules in order. With `after_start`, which is set after a restart or an import, no job
    /// is created: schedules that skip missed runs only advance to their next time.
    pub(crate) fn run_due_schedules(&mut self, after_start: bool) {
        let now_ms = self.now.wall_ms;
        let all = self.state.jobs.schedules.values();
        let mut due: Vec<_> = all.filter(|s| s.next_ms <= now_ms).cloned().collect();
        due.sort_by(|a, b| (a.next_ms, &a.name).cmp(&(b.next_ms, &b.name)));
        for schedule in due {
            let Ok(timing) = schedule.what.timing.parse() else { continue };
            let next_ms = timing.next(schedule.next_ms, now_ms);
            let is_missed = after_start && schedule.next_ms < now_ms && schedule.what.skips_missed;
            let mut runs = schedule.runs;
            let mut is_last = false;
            let spec = &schedule.what;
            if is_missed && timing.is_missed(schedule.next_ms, now_ms) {
                self.record_coverage("missed run skipped");
            } else if after_start {
                // The schedule runs on the next regular tick.
                continue;
            } else if !spec.needs_worker || self.has_live_worker(&spec.queue) {
                let job = NewJob {
                    queue: spec.queue.clone(),
                    id: None,
                    frame: spec.frame.clone(),
                    delay_ms: spec.delay_ms,
                    created_ms: None,
                    options: spec.options.clone(),
                    dependencies: Default::default(),
                    group: None,
                    has_custom_id: false,
                    position: None,
                    dedup: None,
                };
                let holder =
                    spec.options.unique.as_ref().and_then(|key| self.key_holder(&spec.queue, &key.key));
                runs +=
                    u64::from(self.push_job(DETACHED, &job, None, false).is_ok_and(|id| Some(id) != holder));
                is_last = spec.runs_max.is_some_and(|max| runs >= max);
                self.record_coverage("schedule ran");
            }
            let jobs = self.jobs_mut();
            match next_ms.filter(|_| !is_last) {
                Some(next_ms) => {
                    if let Some(schedule) = jobs.schedules.get_mut(&schedule.name) {
                        schedule.next_ms = next_ms;
                        schedule.runs = runs;
                    }
                }
                None => drop(jobs.schedules.remove(&schedule.name)),
            }
            self.record_job_write();
        }
    }

    /// Moves the next run of each cron schedule to the next match of its pattern, as a restart does. Only an imported
    /// schedule can have another time.
    pub(crate) fn realign_schedules(&mut self) {
        let now_ms = self.now.wall_ms;
        let schedules: Vec<_> = self.state.jobs.schedules.values().cloned().collect();
        for schedule in schedules {
            let is_pattern = matches!(schedule.what.timing, Timing::Pattern { .. });
            let next_ms = schedule.what.timing.parse().ok().and_then(|timing| timing.first(now_ms));
            if let Some(next_ms) = next_ms.filter(|next_ms| *next_ms != schedule.next_ms)
                && is_pattern
                && schedule.next_ms > now_ms
            {
                self.jobs_mut()
                    .schedules
                    .insert(Arc::clone(&schedule.name), Schedule { next_ms, ..schedule });
                self.record_job_write();
            }
        }
    }

    /// Returns a placeholder for an id that the broker generates.
    pub(super) fn placeholder_id(&mut self) -> JobId {
        self.placeholder_count += 1;
        Arc::from(format!("unnamed {}", self.placeholder_count))
    }

    /// Returns a queue's placeholder ids in order of creation.
    pub(crate) fn placeholders_of(&self, queue: &Name) -> Vec<JobId> {
        let mut matching: Vec<_> = self.state.jobs.all.iter().collect();
        matching.retain(|(id, entry)| id.starts_with("unnamed ") && entry.job.queue == *queue);
        let number = |id: &JobId| id.trim_start_matches("unnamed ").parse::<u64>().unwrap_or_default();
        matching.sort_by_key(|(id, _)| number(id));
        matching.into_iter().map(|(id, _)| JobId::clone(id)).collect()
    }

    /// Replaces a placeholder with the id that the broker generated.
    pub(crate) fn resolve_placeholder(&mut self, placeholder: &JobId, id: &JobId) {
        let jobs = self.jobs_mut();
        if let Some(mut entry) = jobs.all.remove(placeholder) {
            std::rc::Rc::make_mut(&mut entry).job.id = JobId::clone(id);
            jobs.all.insert(JobId::clone(id), entry);
        }
        self.rename_successor(placeholder, id);
        self.rename_in_events(placeholder, id);
    }
}
