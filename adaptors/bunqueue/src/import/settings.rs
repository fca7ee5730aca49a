//! Imports queue settings, group settings and schedules, without overwriting existing ones.

use bytes::BytesMut;
use framegate_adaptor_api::AskBroker;
use framegate_broker::{
    JobCare, JobCareChange, JobGroup, JobGroupChange, JobRate, JobReply, JobRequest, Name, Reply, Request,
    Schedule,
};

use super::batch::passing;
use super::database::Database;
use super::rows;
use super::tally::Tally;
use crate::adaptor::fields_of;
use crate::commands::{Fields, Refusal, checked_queue};
use crate::conversation::{dead, new_schedule, stalls};

const QUEUES: &str = "queue settings";
const GROUPS: &str = "group settings";
const SCHEDULES: &str = "schedules";

/// Imports queue and group settings.
pub(super) fn restore(database: &Database, ask: &mut AskBroker<'_>, tally: &mut Tally) -> Result<(), String> {
    each(database, "queue_state", &rows::QUEUE, QUEUES, tally, |fields| {
        let queue = checked_queue(fields)?;
        let missing = missing_of(fields, &queue, ask)?;
        tell(missing, ask)
    })?;
    each(database, "group_state", &rows::GROUP, GROUPS, tally, |fields| {
        let queue = checked_queue(fields)?;
        let group = JobGroup::named(fields.need_text("groupId")?);
        let known = match question(JobRequest::Group(queue.clone(), group), ask)? {
            JobReply::Group(info) => info.rules,
            _ => return Err(Stop::unexpected()),
        };
        let number = |name: &str| positive(fields, name);
        let rate = number("limit").zip(number("duration")).filter(|_| known.rate.is_none());
        let concurrency = number("concurrency").filter(|_| known.concurrency.is_none());
        let changes = [
            (fields.is_truthy("paused") && !known.is_paused).then_some(JobGroupChange::Pause(true)),
            rate.map(|rate| JobGroupChange::Rate(Some(rate))),
            concurrency.map(|max| JobGroupChange::Concurrency(Some(max))),
        ];
        let changes = changes.into_iter().flatten();
        tell(changes.map(|change| JobRequest::ChangeGroup(queue.clone(), group, change)).collect(), ask)
    })
}

pub(super) fn restore_schedules(
    database: &Database,
    ask: &mut AskBroker<'_>,
    tally: &mut Tally,
) -> Result<(), String> {
    each(database, "cron_jobs", &rows::SCHEDULE, SCHEDULES, tally, |fields| {
        let (name, what, _) = new_schedule(fields)?;
        let next_ms = positive(fields, "nextRun").unwrap_or(0);
        let runs = positive(fields, "executions").unwrap_or(0);
        let schedule = Schedule { name, what, number: 0, next_ms, runs };
        match question(JobRequest::RestoreSchedule(Box::new(schedule)), ask)? {
            JobReply::Ignored(known) => Ok(known.is_empty()),
            _ => Err(Stop::unexpected()),
        }
    })
}

enum Stop {
    /// Skips the row.
    This(Refusal),
    /// Aborts the import.
    All(String),
}

impl Stop {
    fn unexpected() -> Self {
        Self::All("unexpected broker reply".to_owned())
    }
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::This(refusal)
    }
}

/// Calls `import_row` for each row of a table. It returns whether it imported anything.
fn each(
    database: &Database,
    table: &str,
    columns: &[(&'static str, &'static str, rows::Form)],
    what: &'static str,
    tally: &mut Tally,
    mut act: impl FnMut(&Fields<'_>) -> Result<bool, Stop>,
) -> Result<(), String> {
    let mut map = BytesMut::new();
    let sql = format!("SELECT {} FROM {table} ORDER BY rowid", rows::columns(columns));
    database.each(&sql, &[], |row| {
        map.clear();
        let outcome = match rows::put(row, columns, &mut map) {
            Ok(()) => act(&fields_of(&map)),
            Err(refusal) => Err(Stop::This(refusal)),
        };
        match outcome {
            Ok(came) => tally.add(what, usize::from(came), usize::from(!came)),
            Err(Stop::This(Refusal(reason))) => tally.refuse(what, &rows::text(row, 0), &reason),
            Err(Stop::All(reason)) => return Err(reason),
        }
        Ok(())
    })
}

fn question(request: JobRequest, ask: &mut AskBroker<'_>) -> Result<JobReply, Stop> {
    match ask(Request::Job(Box::new(request))) {
        Ok(Reply::Job(reply)) => Ok(reply),
        Ok(_) => Err(Stop::unexpected()),
        Err(error) => match passing(error) {
            Ok(error) => Err(Stop::This(error.to_string().into())),
            Err(reason) => Err(Stop::All(reason)),
        },
    }
}

/// Applies `changes` and returns whether there were any.
fn tell(changes: Vec<JobRequest>, ask: &mut AskBroker<'_>) -> Result<bool, Stop> {
    let came = !changes.is_empty();
    changes.into_iter().try_for_each(|change| question(change, ask).map(drop))?;
    Ok(came)
}

/// Returns requests for the queue settings that are in the database but not yet in the broker.
fn missing_of(fields: &Fields<'_>, queue: &Name, ask: &mut AskBroker<'_>) -> Result<Vec<JobRequest>, Stop> {
    let JobReply::Limits(limits) = question(JobRequest::Limits(queue.clone()), ask)? else {
        return Err(Stop::unexpected());
    };
    let JobReply::Counts(counts) = question(JobRequest::Counts(queue.clone()), ask)? else {
        return Err(Stop::unexpected());
    };
    let JobReply::Care(care) = question(JobRequest::Care(queue.clone()), ask)? else {
        return Err(Stop::unexpected());
    };
    let small = |name: &str| positive(fields, name).map(|max| u32::try_from(max).unwrap_or(u32::MAX));
    let mut missing = Vec::new();
    if care == JobCare::default() {
        let changes = [Some(stalls(fields)?), fields.map("dead")?.as_ref().map(dead).transpose()?];
        let changes = changes.into_iter().flatten().filter(|change| !is_usual(change));
        missing.extend(changes.map(|change| JobRequest::SetCare(queue.clone(), change)));
    }
    if let Some(max) = small("limit").filter(|_| limits.rate.is_none()) {
        let (per_ms, until_ms) = (positive(fields, "duration").unwrap_or(1000), positive(fields, "until"));
        missing.push(JobRequest::SetRate(queue.clone(), Some(JobRate { max, per_ms, until_ms })));
    }
    if let Some(max) = small("concurrency").filter(|_| limits.concurrency.is_none()) {
        missing.push(JobRequest::SetConcurrency(queue.clone(), Some(max)));
    }
    if fields.is_truthy("paused") && !counts.is_paused {
        missing.push(JobRequest::Pause(queue.clone(), true));
    }
    Ok(missing)
}

/// Returns whether `change` sets only default values.
fn is_usual(change: &JobCareChange) -> bool {
    let usual = JobCare::default();
    let same = JobCareChange {
        watches_silence: change.watches_silence.map(|_| usual.watches_silence),
        silence_ms: change.silence_ms.map(|_| usual.silence_ms),
        grace_ms: change.grace_ms.map(|_| usual.grace_ms),
        stalls_max: change.stalls_max.map(|_| usual.stalls_max),
        revives: change.revives.map(|_| usual.revives),
        revive_ms: change.revive_ms.map(|_| usual.revive_ms),
        revivals_max: change.revivals_max.map(|_| usual.revivals_max),
        dead_ms: change.dead_ms.map(|_| usual.dead_ms),
        dead_max: change.dead_max.map(|_| usual.dead_max),
    };
    same == *change
}

fn positive(fields: &Fields<'_>, name: &str) -> Option<u64> {
    fields.lenient(name).and_then(|number| u64::try_from(number).ok()).filter(|number| *number > 0)
}
