//! `framegate import bunqueue FILE`: copies jobs, schedules and settings from a bunqueue SQLite database.
//!
//! Each row is converted to the field map that bunqueue would return for it, parsed like a client's command,
//! and submitted to the broker. The database is never modified.

mod batch;
mod database;
mod dependencies;
mod job;
mod report;
mod rows;
mod settings;
#[cfg(test)]
mod tests;

use std::path::Path;

use bytes::BytesMut;
use framegate_adaptor_api::ServerState;
use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::import::{AskBroker, Import};
use framegate_adaptor_api::util::now_ms;
use framegate_broker::limits::JOBS_COMPLETED_MAX;
use rusqlite::ToSql;

use self::batch::Batch;
use self::database::Database;
use self::job::{StoredState, parse_job};
use self::report::Report;
use crate::adaptor::parse_fields;
use crate::codec::JobCodec;

/// The server whose databases are supported.
const SOURCE_SERVER: &str = "bunqueue 2.9.5";

/// Validates a database and returns the function that imports it.
pub(crate) fn open(file: &Path) -> Result<Import, String> {
    let database = Database::open(file)?;
    let adaptors = Adaptors::collect().map_err(|error| error.to_string())?;
    let codec = JobCodec::new(&adaptors, &ServerState::default());
    Ok(Box::new(move |broker| {
        let mut report = Report::default();
        settings::restore(&database, broker, &mut report)?;
        import_dlq(&codec, &database, broker, &mut report)?;
        // All queries use the same time, so that a job that becomes due during the import is not missed.
        let now_ms = now_ms() as i64;
        // `OPEN` stands for the queued states and is substituted below. A limit of -1 means no limit.
        for (state, condition, order, max) in [
            ("completed", "state = 'completed'", "completed_at DESC, id DESC", JOBS_COMPLETED_MAX as i64),
            // Interrupted jobs go to the front of their queue.
            ("active", "state = 'active'", "started_at, rowid", -1),
            ("waiting", "state IN (OPEN) AND run_at <= ?1 AND priority <= 0", "run_at, rowid", -1),
            ("prioritized", "state IN (OPEN) AND run_at <= ?1 AND priority > 0", "run_at, rowid", -1),
            ("delayed", "state IN (OPEN) AND run_at > ?1", "run_at, rowid", -1),
            ("waiting-children", "state = 'waiting-children'", "run_at, rowid", -1),
        ] {
            let sql = format!(
                "SELECT {}, (SELECT result FROM job_results WHERE job_id = jobs.id) FROM jobs \
                 WHERE {} AND id NOT IN (SELECT job_id FROM dlq) ORDER BY {order} LIMIT ?2",
                rows::columns(&rows::JOB),
                condition.replace("OPEN", "'waiting', 'prioritized', 'delayed'")
            );
            import_jobs(
                &codec,
                &database,
                &sql,
                &[&now_ms, &max],
                &mut Batch::new(state),
                broker,
                &mut report,
            )?;
        }
        settings::restore_schedules(&codec, &database, broker, &mut report)?;
        Ok(report.lines())
    }))
}

/// Imports the DLQ. A DLQ entry takes precedence over any other row for the same job.
fn import_dlq(
    codec: &JobCodec,
    database: &Database,
    broker: &mut AskBroker<'_>,
    report: &mut Report,
) -> Result<(), String> {
    let mut batch = Batch::new("failed");
    database.for_each_row("SELECT job_id, entry FROM dlq ORDER BY entered_at, rowid", &[], |row| {
        let entry = rows::blob(row, 1).unwrap_or_default();
        let entry = parse_fields(entry);
        let job = entry.map("job").ok().flatten().unwrap_or_default();
        batch.add(
            database,
            &rows::text(row, 0),
            parse_job(codec, &job, &StoredState::Dead(&entry)),
            broker,
            report,
        )
    })?;
    batch.flush(broker, report)
}

/// Imports the jobs that `sql` selects, in delivery order.
fn import_jobs(
    codec: &JobCodec,
    database: &Database,
    sql: &str,
    parameters: &[&dyn ToSql],
    batch: &mut Batch,
    broker: &mut AskBroker<'_>,
    report: &mut Report,
) -> Result<(), String> {
    let state = batch.state;
    let mut map = BytesMut::new();
    database.for_each_row(sql, parameters, |row| {
        map.clear();
        let stored_state = match state {
            "completed" => StoredState::Completed(rows::blob(row, rows::JOB.len())),
            "waiting-children" => StoredState::Dependent,
            "active" => StoredState::Active,
            _ => StoredState::Queued,
        };
        let parsed = rows::put(row, &rows::JOB, &mut map)
            .and_then(|()| parse_job(codec, &parse_fields(&map), &stored_state));
        batch.add(database, &rows::text(row, 0), parsed, broker, report)
    })?;
    batch.flush(broker, report)
}
