//! `framegate import bunqueue FILE`: copies jobs, schedules and settings from a bunqueue SQLite database.
//!
//! Each row is converted to the field map that bunqueue would return for it, parsed like a client's command,
//! and submitted to the broker. The database is never modified.

mod batch;
mod database;
mod needs;
mod restored;
mod rows;
mod settings;
mod tally;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use framegate_adaptor_api::{AskBroker, Import};
use framegate_broker::limits::JOBS_COMPLETED_MAX;
use rusqlite::ToSql;

use self::batch::Batch;
use self::database::Database;
use self::restored::{Stood, restored};
use self::tally::Tally;
use crate::adaptor::fields_of;

/// The server whose databases are supported.
const ORIGINAL: &str = "bunqueue 2.9.5";

/// Validates a database and returns the function that imports it.
pub(crate) fn open(file: &Path) -> Result<Import, String> {
    let database = Database::open(file)?;
    Ok(Box::new(move |ask| {
        let mut tally = Tally::default();
        settings::restore(&database, ask, &mut tally)?;
        dead(&database, ask, &mut tally)?;
        // All queries use the same time, so that a job that becomes due during the import is not missed.
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        for (state, which, order, max) in [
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
                which.replace("OPEN", "'waiting', 'prioritized', 'delayed'")
            );
            jobs(&database, &sql, &[&now_ms, &max], &mut Batch::new(state), ask, &mut tally)?;
        }
        settings::restore_schedules(&database, ask, &mut tally)?;
        Ok(tally.lines())
    }))
}

/// Imports the DLQ. A DLQ entry takes precedence over any other row for the same job.
fn dead(database: &Database, ask: &mut AskBroker<'_>, tally: &mut Tally) -> Result<(), String> {
    let mut batch = Batch::new("failed");
    database.each("SELECT job_id, entry FROM dlq ORDER BY entered_at, rowid", &[], |row| {
        let entry = rows::blob(row, 1).unwrap_or_default();
        let entry = fields_of(entry);
        let job = entry.map("job").ok().flatten().unwrap_or_default();
        batch.add(database, &rows::text(row, 0), restored(&job, &Stood::Dead(&entry)), ask, tally)
    })?;
    batch.end(ask, tally)
}

/// Imports the jobs that `sql` selects, in delivery order.
fn jobs(
    database: &Database,
    sql: &str,
    parameters: &[&dyn ToSql],
    batch: &mut Batch,
    ask: &mut AskBroker<'_>,
    tally: &mut Tally,
) -> Result<(), String> {
    let (state, mut map) = (batch.state, BytesMut::new());
    database.each(sql, parameters, |row| {
        map.clear();
        let stood = match state {
            "completed" => Stood::Completed(rows::blob(row, rows::JOB.len())),
            "waiting-children" => Stood::Dependent,
            "active" => Stood::Taken,
            _ => Stood::Queued,
        };
        let found = rows::put(row, &rows::JOB, &mut map).and_then(|()| restored(&fields_of(&map), &stood));
        batch.add(database, &rows::text(row, 0), found, ask, tally)
    })?;
    batch.end(ask, tally)
}
