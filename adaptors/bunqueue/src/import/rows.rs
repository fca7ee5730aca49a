//! Converts database rows to MessagePack maps with the field names that bunqueue clients use.

use bytes::{BufMut as _, BytesMut};
use rusqlite::Row;
use rusqlite::types::ValueRef;

use crate::codec::{Item, MapWriter, Raw};
use crate::commands::CommandError;

/// A column's encoding.
#[derive(Debug, Clone, Copy)]
pub(super) enum Form {
    /// A number or a string.
    Plain,
    /// 0 or 1.
    Flag,
    /// One MessagePack value.
    Packed,
    /// A MessagePack map whose entries are merged into the row.
    Spread,
}

use Form::{Flag, Packed, Plain, Spread};

/// The column name, the field name and the encoding.
type Column = (&'static str, &'static str, Form);

/// The columns of `jobs`.
pub(super) const JOB: [Column; 37] = [
    ("id", "id", Plain),
    ("queue", "queue", Plain),
    ("name", "name", Plain),
    ("data", "data", Packed),
    ("priority", "priority", Plain),
    ("created_at", "createdAt", Plain),
    ("run_at", "runAt", Plain),
    ("started_at", "startedAt", Plain),
    ("completed_at", "completedAt", Plain),
    ("attempts", "attempts", Plain),
    ("max_attempts", "maxAttempts", Plain),
    ("backoff", "backoff", Plain),
    ("ttl", "ttl", Plain),
    ("timeout", "timeout", Plain),
    ("unique_key", "uniqueKey", Plain),
    ("custom_id", "customId", Plain),
    ("depends_on", "dependsOn", Packed),
    ("parent_id", "parentId", Plain),
    ("children_ids", "childrenIds", Packed),
    ("tags", "tags", Packed),
    ("lifo", "lifo", Flag),
    ("group_id", "groupId", Plain),
    ("progress", "progress", Plain),
    ("progress_msg", "progressMessage", Plain),
    ("remove_on_complete", "removeOnComplete", Flag),
    ("remove_on_fail", "removeOnFail", Flag),
    ("fail_parent_on_failure", "failParentOnFailure", Flag),
    ("remove_dependency_on_failure", "removeDependencyOnFailure", Flag),
    ("continue_parent_on_failure", "continueParentOnFailure", Flag),
    ("ignore_dependency_on_failure", "ignoreDependencyOnFailure", Flag),
    ("stall_timeout", "stallTimeout", Plain),
    ("last_heartbeat", "lastHeartbeat", Plain),
    ("stall_count", "stallCount", Plain),
    ("timeline", "timeline", Packed),
    ("stacktrace", "stacktrace", Packed),
    // The history of a job that was retried from the DLQ.
    ("dlq_retry_state", "earlier", Packed),
    ("extended_options", "", Spread),
];

/// The columns of `cron_jobs`.
pub(super) const SCHEDULE: [Column; 17] = [
    ("name", "name", Plain),
    ("queue", "queue", Plain),
    ("job_name", "jobName", Plain),
    ("data", "data", Packed),
    ("schedule", "schedule", Plain),
    ("repeat_every", "repeatEvery", Plain),
    ("priority", "priority", Plain),
    ("next_run", "nextRun", Plain),
    ("executions", "executions", Plain),
    ("max_limit", "maxLimit", Plain),
    ("timezone", "timezone", Plain),
    ("unique_key", "uniqueKey", Plain),
    ("dedup", "dedup", Packed),
    ("skip_missed_on_restart", "skipMissedOnRestart", Flag),
    ("skip_if_no_worker", "skipIfNoWorker", Flag),
    ("prevent_overlap", "preventOverlap", Flag),
    ("job_options", "jobOptions", Packed),
];

/// The columns of `queue_state`.
pub(super) const QUEUE: [Column; 11] = [
    ("name", "queue", Plain),
    ("paused", "paused", Flag),
    ("rate_limit", "limit", Plain),
    ("rate_limit_duration", "duration", Plain),
    ("rate_limit_expires_at", "until", Plain),
    ("concurrency_limit", "concurrency", Plain),
    ("stall_enabled", "enabled", Flag),
    ("stall_interval", "stallInterval", Plain),
    ("max_stalls", "maxStalls", Plain),
    ("stall_grace_period", "gracePeriod", Plain),
    ("dlq_config", "dead", Packed),
];

/// The columns of `group_state`.
pub(super) const GROUP: [Column; 6] = [
    ("queue", "queue", Plain),
    ("group_id", "groupId", Plain),
    ("rate_limit", "limit", Plain),
    ("rate_duration", "duration", Plain),
    ("concurrency_limit", "concurrency", Plain),
    ("paused", "paused", Flag),
];

/// The required tables and columns.
pub(super) const TABLES: [(&str, &[Column]); 8] = [
    ("jobs", &JOB),
    ("cron_jobs", &SCHEDULE),
    ("queue_state", &QUEUE),
    ("group_state", &GROUP),
    ("dlq", &[("job_id", "", Plain), ("entry", "", Packed), ("entered_at", "", Plain)]),
    ("job_results", &[("job_id", "", Plain), ("result", "", Packed)]),
    ("dependency_completions", &[("job_id", "", Plain), ("queue", "", Plain)]),
    (
        "flow_failures",
        &[
            ("parent_id", "", Plain),
            ("child_id", "", Plain),
            ("child_queue", "", Plain),
            ("mode", "", Plain),
            ("error", "", Plain),
        ],
    ),
];

/// Formats the column list of a SELECT.
pub(super) fn columns(columns: &[Column]) -> String {
    columns.iter().map(|(name, ..)| *name).collect::<Vec<_>>().join(", ")
}

/// Appends a row as a map, omitting NULL values. Fails if a value does not match its column's encoding.
pub(super) fn put(row: &Row<'_>, columns: &[Column], buffer: &mut BytesMut) -> Result<(), CommandError> {
    let mut map = MapWriter::begin(buffer);
    for (index, (column, field, form)) in columns.iter().enumerate() {
        let damaged = || CommandError::from(format!("column '{column}' is damaged"));
        match (form, row.get_ref(index).map_err(|_| damaged())?) {
            (_, ValueRef::Null) => {}
            (Flag, ValueRef::Integer(number)) => map.bool(field, number != 0),
            (Plain, ValueRef::Integer(number)) => map.int(field, number),
            (Plain, ValueRef::Real(number)) => map.number(field, number),
            (Plain, ValueRef::Text(text)) => {
                map.text(field, std::str::from_utf8(text).map_err(|_| damaged())?);
            }
            (Packed, ValueRef::Blob(bytes)) if is_value(bytes) => map.raw(field, bytes),
            (Spread, ValueRef::Blob(bytes)) => {
                let Some(Item::Map(entries)) = Raw::parse(bytes).map(Raw::item) else {
                    return Err(damaged());
                };
                entries.for_each(|(name, value)| map.entry(name.bytes()).put_slice(value.bytes()));
            }
            _ => return Err(damaged()),
        }
    }
    map.end();
    Ok(())
}

fn is_value(bytes: &[u8]) -> bool {
    Raw::parse(bytes).is_some()
}

/// Reads a text column. Other types yield an empty string.
pub(super) fn text(row: &Row<'_>, index: usize) -> String {
    match row.get_ref(index) {
        Ok(ValueRef::Text(text)) => String::from_utf8_lossy(text).into_owned(),
        _ => String::new(),
    }
}

/// Reads a blob column.
pub(super) fn blob<'r>(row: &'r Row<'_>, index: usize) -> Option<&'r [u8]> {
    match row.get_ref(index) {
        Ok(ValueRef::Blob(bytes)) => Some(bytes),
        _ => None,
    }
}
