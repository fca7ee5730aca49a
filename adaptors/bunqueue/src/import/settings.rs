//! Imports queue settings, group settings and schedules, without overwriting existing ones.

use bytes::BytesMut;
use framegate_adaptor_api::import::AskBroker;
use framegate_broker::{
    JobGroup, JobGroupChange, JobQueuePolicy, JobQueuePolicyChange, JobRate, JobReply, JobRequest, Name,
    Reply, Request, Schedule,
};

use super::batch::check_recoverable;
use super::database::Database;
use super::report::Report;
use super::rows;
use crate::adaptor::parse_fields;
use crate::codec::JobCodec;
use crate::commands::{CommandError, Fields, checked_queue};
use crate::handlers::{new_schedule, parse_dlq_config, parse_stall_config};

// The labels of the lines in the import report.
const QUEUES: &str = "queue settings";
const GROUPS: &str = "group settings";
const SCHEDULES: &str = "schedules";

/// Imports queue and group settings.
pub(super) fn restore(
    database: &Database,
    broker: &mut AskBroker<'_>,
    report: &mut Report,
) -> Result<(), String> {
    for_each_row(database, "queue_state", &rows::QUEUE, QUEUES, report, |fields| {
        let queue = checked_queue(fields)?;
        let missing = missing_settings(fields, &queue, broker)?;
        apply(missing, broker)
    })?;
    for_each_row(database, "group_state", &rows::GROUP, GROUPS, report, |fields| {
        let queue = checked_queue(fields)?;
        let group = JobGroup::named(fields.required_text("groupId")?);
        let existing = match call_broker(JobRequest::Group(queue.clone(), group), broker)? {
            JobReply::Group(info) => info.rules,
            _ => return Err(ImportError::unexpected()),
        };
        let number = |name: &str| positive(fields, name);
        let rate = number("limit").zip(number("duration")).filter(|_| existing.rate.is_none());
        let concurrency = number("concurrency").filter(|_| existing.concurrency.is_none());
        let changes = [
            (fields.is_truthy("paused") && !existing.is_paused).then_some(JobGroupChange::Pause(true)),
            rate.map(|rate| JobGroupChange::Rate(Some(rate))),
            concurrency.map(|max| JobGroupChange::Concurrency(Some(max))),
        ];
        let changes = changes.into_iter().flatten();
        apply(changes.map(|change| JobRequest::ChangeGroup(queue.clone(), group, change)).collect(), broker)
    })
}

pub(super) fn restore_schedules(
    codec: &JobCodec,
    database: &Database,
    broker: &mut AskBroker<'_>,
    report: &mut Report,
) -> Result<(), String> {
    for_each_row(database, "cron_jobs", &rows::SCHEDULE, SCHEDULES, report, |fields| {
        let (name, spec, _) = new_schedule(codec, fields)?;
        let next_ms = positive(fields, "nextRun").unwrap_or(0);
        let runs = positive(fields, "executions").unwrap_or(0);
        let schedule = Schedule { name, what: spec, number: 0, next_ms, runs };
        match call_broker(JobRequest::RestoreSchedule(Box::new(schedule)), broker)? {
            JobReply::Ignored(existing) => Ok(existing.is_empty()),
            _ => Err(ImportError::unexpected()),
        }
    })
}

enum ImportError {
    /// Skips the row.
    Skip(CommandError),
    /// Aborts the import.
    Abort(String),
}

impl ImportError {
    fn unexpected() -> Self {
        Self::Abort("unexpected broker reply".to_owned())
    }
}

impl From<CommandError> for ImportError {
    fn from(error: CommandError) -> Self {
        Self::Skip(error)
    }
}

/// Calls `import_row` for each row of a table. The callback returns whether it imported anything.
fn for_each_row(
    database: &Database,
    table: &str,
    columns: &[(&'static str, &'static str, rows::Form)],
    kind: &'static str,
    report: &mut Report,
    mut import_row: impl FnMut(&Fields<'_>) -> Result<bool, ImportError>,
) -> Result<(), String> {
    let mut map = BytesMut::new();
    let sql = format!("SELECT {} FROM {table} ORDER BY rowid", rows::columns(columns));
    database.for_each_row(&sql, &[], |row| {
        map.clear();
        let outcome = match rows::put(row, columns, &mut map) {
            Ok(()) => import_row(&parse_fields(&map)),
            Err(error) => Err(ImportError::Skip(error)),
        };
        match outcome {
            Ok(imported) => report.add(kind, usize::from(imported), usize::from(!imported)),
            Err(ImportError::Skip(CommandError(reason))) => report.skip(kind, &rows::text(row, 0), &reason),
            Err(ImportError::Abort(reason)) => return Err(reason),
        }
        Ok(())
    })
}

fn call_broker(request: JobRequest, broker: &mut AskBroker<'_>) -> Result<JobReply, ImportError> {
    match broker(Request::Job(Box::new(request))) {
        Ok(Reply::Job(reply)) => Ok(reply),
        Ok(_) => Err(ImportError::unexpected()),
        Err(error) => match check_recoverable(error) {
            Ok(error) => Err(ImportError::Skip(error.to_string().into())),
            Err(reason) => Err(ImportError::Abort(reason)),
        },
    }
}

/// Applies `changes` and returns whether there were any.
fn apply(changes: Vec<JobRequest>, broker: &mut AskBroker<'_>) -> Result<bool, ImportError> {
    let imported = !changes.is_empty();
    changes.into_iter().try_for_each(|change| call_broker(change, broker).map(drop))?;
    Ok(imported)
}

/// Returns requests for the queue settings that are in the database but not yet in the broker.
fn missing_settings(
    fields: &Fields<'_>,
    queue: &Name,
    broker: &mut AskBroker<'_>,
) -> Result<Vec<JobRequest>, ImportError> {
    let JobReply::Limits(limits) = call_broker(JobRequest::Limits(queue.clone()), broker)? else {
        return Err(ImportError::unexpected());
    };
    let JobReply::Counts(counts) = call_broker(JobRequest::Counts(queue.clone()), broker)? else {
        return Err(ImportError::unexpected());
    };
    let JobReply::QueuePolicy(policy) = call_broker(JobRequest::QueuePolicy(queue.clone()), broker)? else {
        return Err(ImportError::unexpected());
    };
    let positive_u32 = |name: &str| positive(fields, name).map(|max| u32::try_from(max).unwrap_or(u32::MAX));
    let mut missing = Vec::new();
    if policy == JobQueuePolicy::default() {
        let changes = [
            Some(parse_stall_config(fields)?),
            fields.map("dead")?.as_ref().map(parse_dlq_config).transpose()?,
        ];
        let changes = changes.into_iter().flatten().filter(|change| !is_default(change));
        missing.extend(changes.map(|change| JobRequest::SetQueuePolicy(queue.clone(), change)));
    }
    if let Some(max) = positive_u32("limit").filter(|_| limits.rate.is_none()) {
        let per_ms = positive(fields, "duration").unwrap_or(1000);
        let until_ms = positive(fields, "until");
        missing.push(JobRequest::SetRate(queue.clone(), Some(JobRate { max, per_ms, until_ms })));
    }
    if let Some(max) = positive_u32("concurrency").filter(|_| limits.concurrency.is_none()) {
        missing.push(JobRequest::SetConcurrency(queue.clone(), Some(max)));
    }
    if fields.is_truthy("paused") && !counts.is_paused {
        missing.push(JobRequest::Pause(queue.clone(), true));
    }
    Ok(missing)
}

/// Returns whether `change` sets only default values.
fn is_default(change: &JobQueuePolicyChange) -> bool {
    let default = JobQueuePolicy::default();
    let same = JobQueuePolicyChange {
        detects_stalls: change.detects_stalls.map(|_| default.detects_stalls),
        heartbeat_timeout_ms: change.heartbeat_timeout_ms.map(|_| default.heartbeat_timeout_ms),
        grace_ms: change.grace_ms.map(|_| default.grace_ms),
        stalls_max: change.stalls_max.map(|_| default.stalls_max),
        auto_retry: change.auto_retry.map(|_| default.auto_retry),
        auto_retry_delay_ms: change.auto_retry_delay_ms.map(|_| default.auto_retry_delay_ms),
        auto_retries_max: change.auto_retries_max.map(|_| default.auto_retries_max),
        dlq_retention_ms: change.dlq_retention_ms.map(|_| default.dlq_retention_ms),
        dlq_capacity: change.dlq_capacity.map(|_| default.dlq_capacity),
    };
    same == *change
}

fn positive(fields: &Fields<'_>, name: &str) -> Option<u64> {
    fields.lenient_int(name).and_then(|number| u64::try_from(number).ok()).filter(|number| *number > 0)
}
