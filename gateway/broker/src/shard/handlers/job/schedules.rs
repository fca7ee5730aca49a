//! Creates, lists and runs schedules.
//!
//! A run's job and the schedule's next time are written in one block, so a crash neither repeats nor loses a
//! run.

use std::sync::Arc;

use super::dedup::key_holder;
use super::events::notify_schedule_run;
use super::push::{PushMode, push_job};
use super::quota::admit_bytes;
use super::response::JobResult;
use crate::access::Principal;
use crate::limits::{SCHEDULE_FRAME_BYTES_MAX, SCHEDULE_NAME_BYTES_MAX, SCHEDULES_MAX, WORK_BATCH_MAX};
use crate::record::Record;
use crate::schedule::{NewSchedule, ParsedTiming, PatternError, Schedule};
use crate::shard::context::Context;
use crate::shard::handlers::Shard;
use crate::shard::ids::DETACHED;
use crate::state::State;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::request::{JobError, JobReply, NewJob, ScheduleOutcome};

/// How long a stored schedule is postponed if its timing cannot be evaluated.
const INVALID_TIMING_DELAY_MS: u64 = 24 * 60 * 60 * 1000;
/// How long a run is postponed if its job does not fit into the store's quota.
const QUOTA_DELAY_MS: u64 = 10_000;

/// Creates or replaces a schedule. A replaced schedule keeps its run count, and its next time if the timing
/// is unchanged. `run_now` applies only to a new schedule.
pub(super) fn upsert_schedule(
    shard: &mut Shard,
    vhost: &Name,
    name: Arc<str>,
    mut spec: NewSchedule,
    run_now: bool,
) -> JobResult {
    let schedules = &shard.log.logged().schedules;
    let previous = schedules.get(&(vhost.clone(), Arc::clone(&name)));
    if let Some(previous) = previous {
        spec.timing.inherit_day_rule(&previous.what.timing);
    }
    let timing = check_schedule(&name, &spec, schedules.len() + usize::from(previous.is_none()), &shard.ctx)?;
    let now_ms = shard.ctx.now.wall_ms;
    let next_ms = match previous {
        Some(previous) if previous.what.timing == spec.timing => previous.next_ms,
        None if run_now => now_ms,
        _ => timing.first(now_ms).ok_or(JobError::Pattern(PatternError::Never))?,
    };
    let (number, runs) =
        previous.map_or((schedules.next_number(), 0), |previous| (previous.number, previous.runs));
    let schedule = Schedule { name, what: spec, number, next_ms, runs };
    shard.jobs.scheduler.upsert(vhost, schedule.clone(), &mut shard.log);
    shard.jobs.scheduler.arm_timer(&mut shard.ctx);
    Ok(JobReply::Schedules(vec![Arc::new(schedule)]))
}

/// Imports a schedule from another server, unless its name is taken.
pub(super) fn restore_schedule(shard: &mut Shard, vhost: &Name, mut schedule: Schedule) -> JobResult {
    let schedules = &shard.log.logged().schedules;
    let key = (vhost.clone(), Arc::clone(&schedule.name));
    if schedules.get(&key).is_some() {
        return Ok(JobReply::Ignored(vec![0]));
    }
    check_schedule(&schedule.name, &schedule.what, schedules.len() + 1, &shard.ctx)?;
    schedule.number = schedules.next_number();
    shard.log.append_synced(Record::Schedule { vhost: vhost.clone(), schedule: Box::new(schedule.clone()) });
    shard.jobs.scheduler.resume(key, &schedule, &mut shard.log, &shard.ctx);
    shard.jobs.scheduler.arm_timer(&mut shard.ctx);
    Ok(JobReply::Ignored(Vec::new()))
}

/// Checks the limits and parses the timing. `total` is the number of schedules including this one.
fn check_schedule(
    name: &str,
    spec: &NewSchedule,
    total: usize,
    ctx: &Context,
) -> Result<ParsedTiming, BrokerError> {
    let limits = [
        ("bytes per schedule name", name.len(), SCHEDULE_NAME_BYTES_MAX),
        ("bytes per schedule message", spec.frame.as_bytes().len(), SCHEDULE_FRAME_BYTES_MAX),
        ("schedules", total, SCHEDULES_MAX),
    ];
    if let Some((limit, _, max)) = limits.into_iter().find(|(_, actual, max)| actual > max) {
        return Err(BrokerError::Limit { what: limit, max: max as u64 });
    }
    Ok(spec.timing.parse_with_offset(ctx.clock_offset()).map_err(JobError::Pattern)?)
}

/// Returns one schedule or all of them, omitting those whose queue the principal may not read.
pub(super) fn list_schedules(
    state: &State,
    vhost: &Name,
    name: Option<Arc<str>>,
    principal: &Principal,
) -> Vec<Arc<Schedule>> {
    let mut schedules = match name {
        Some(name) => state.schedules.get(&(vhost.clone(), name)).cloned().into_iter().collect(),
        None => state.schedules.in_vhost(vhost),
    };
    schedules
        .retain(|schedule| principal.check(Access::Read, Kind::Queue, &schedule.what.queue, vhost).is_ok());
    schedules
}

pub(super) fn remove_schedule(shard: &mut Shard, vhost: &Name, name: Arc<str>) -> JobReply {
    JobReply::Count(shard.jobs.scheduler.remove((vhost.clone(), name), &mut shard.log).is_some().into())
}

/// Resumes the stored schedules after recovery.
pub(crate) fn start_schedules(shard: &mut Shard) {
    let stored = shard.log.logged().schedules.iter();
    let stored: Vec<_> = stored.map(|(key, schedule)| (key.clone(), Arc::clone(schedule))).collect();
    for (key, schedule) in stored {
        shard.jobs.scheduler.resume(key, &schedule, &mut shard.log, &shard.ctx);
    }
    // The stored times may have been computed with another clock offset. A lag at the start acts as a step.
    realign_schedules(shard, shard.ctx.clock_offset().lag_ms().cast_signed());
}

/// Recomputes the next runs after the system clock has stepped by `step_ms`.
pub(crate) fn realign_schedules(shard: &mut Shard, step_ms: i64) {
    shard.jobs.scheduler.realign(step_ms, &mut shard.log, &shard.ctx);
    shard.jobs.scheduler.arm_timer(&mut shard.ctx);
}

/// Runs one batch of the schedules that are due.
pub(crate) fn on_schedule_timer(shard: &mut Shard) {
    if !shard.jobs.scheduler.take_timer(shard.ctx.now) {
        return;
    }
    for _ in 0..WORK_BATCH_MAX {
        let Some(key) = shard.jobs.scheduler.pop_due(shard.ctx.now) else {
            return shard.jobs.scheduler.arm_timer(&mut shard.ctx);
        };
        if let Some(schedule) = shard.log.logged().schedules.get(&key).cloned() {
            let (next_ms, runs) = run_schedule(shard, &key.0, &schedule);
            shard.jobs.scheduler.reschedule(key, next_ms, runs, &mut shard.log);
        }
        if shard.log.is_pass_full() {
            break;
        }
    }
    shard.jobs.scheduler.yield_now(&mut shard.ctx);
}

/// Pushes a schedule's job. Returns the time of the next run, if any, and the new run count.
fn run_schedule(shard: &mut Shard, vhost: &Name, schedule: &Schedule) -> (Option<u64>, u64) {
    let spec = &schedule.what;
    let now = shard.ctx.now;
    let mut runs = schedule.runs;
    let next_ms = match spec.timing.parse_with_offset(shard.ctx.clock_offset()) {
        Ok(timing) => timing.next(schedule.next_ms, now.wall_ms),
        // The schedule may use syntax from another release, or a time zone that this machine lacks.
        Err(error) => {
            tracing::warn!(name = %schedule.name, %error, "invalid schedule timing; retrying in one day");
            return (Some(now.wall_ms.saturating_add(INVALID_TIMING_DELAY_MS)), runs);
        }
    };
    if spec.needs_worker && !shard.jobs.workers.has_live_worker(vhost, &spec.queue, now) {
        notify_schedule_run(shard, vhost, schedule, ScheduleOutcome::Unserved);
        return (next_ms, runs);
    }
    if let Err(error) = admit_bytes(shard, spec.frame.as_bytes().len()) {
        if shard.ctx.should_warn("schedule quota") {
            tracing::warn!(name = %schedule.name, %error, "postponing scheduled jobs");
        }
        return (Some(now.wall_ms.saturating_add(QUOTA_DELAY_MS)), runs);
    }
    let job = NewJob {
        delay_ms: spec.delay_ms,
        options: spec.options.clone(),
        ..NewJob::new(spec.queue.clone(), spec.frame.clone())
    };
    // If the previous job still holds the key, the push returns its id and adds no job.
    let holder =
        spec.options.unique.as_ref().and_then(|unique| key_holder(shard, vhost, &spec.queue, &unique.key));
    // The block size may have been lowered since the schedule was stored.
    let checked = shard.ctx.shared.check_body(&job.frame);
    match checked.and_then(|()| push_job(shard, DETACHED, vhost, job, None, PushMode::Single)) {
        Ok(id) => {
            runs = runs.saturating_add(holder.is_none_or(|holder| holder.job.id != id).into());
            notify_schedule_run(shard, vhost, schedule, ScheduleOutcome::Made);
        }
        Err(error) => {
            notify_schedule_run(shard, vhost, schedule, ScheduleOutcome::Refused(error.to_string()));
            tracing::warn!(name = %schedule.name, queue = %spec.queue, %error, "failed to push scheduled job");
        }
    }
    (next_ms.filter(|_| spec.runs_max.is_none_or(|max| runs < max)), runs)
}
