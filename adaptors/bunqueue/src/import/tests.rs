//! Imports small databases into a mock broker.

use std::path::PathBuf;

use framegate_broker::{BrokerError, JobPhase, JobReply, JobRequest, Reply, Request};
use rusqlite::{Connection, params};

use super::{open, rows};

/// A temporary database file.
struct TempDatabase(PathBuf);

impl TempDatabase {
    /// Creates the tables and inserts jobs, each given as id, queue, state and encoded dependencies.
    fn with(jobs: &[(&str, &str, &str, Option<&[u8]>)]) -> Self {
        let file = std::env::temp_dir().join(format!("framegate-test-{}.db", uuid::Uuid::new_v4()));
        let database = Connection::open(&file).expect("a database");
        for (table, columns) in rows::TABLES {
            let sql = format!("CREATE TABLE {table} ({})", rows::columns(columns));
            database.execute(&sql, []).expect("a table");
        }
        database
            .execute_batch(
                "ALTER TABLE jobs ADD COLUMN state; CREATE TABLE migrations (version); INSERT INTO migrations VALUES (37)",
            )
            .expect("schema created");
        for (id, queue, state, needs) in jobs {
            let sql = "INSERT INTO jobs (id, queue, name, data, priority, created_at, run_at, depends_on, state) \
                       VALUES (?1, ?2, 'n', x'05', 0, 1000, 2000, ?3, ?4)";
            database.execute(sql, params![id, queue, needs, state]).expect("a job");
        }
        Self(file)
    }
}

impl Drop for TempDatabase {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Imports into a broker that rejects any batch containing the job "bad". Returns the report, and the id,
/// phase and run time of each accepted job.
fn import(database: &TempDatabase) -> (Vec<String>, Vec<(String, JobPhase, u64)>) {
    let mut accepted = Vec::new();
    let import = open(&database.0).expect("a valid database");
    let lines = import(&mut |request| {
        let Request::Job(request) = request else { panic!("{request:?}") };
        let JobRequest::Restore(jobs) = *request else { panic!("{request:?}") };
        if jobs.iter().any(|restored| &*restored.job.id == "bad") {
            return Err(BrokerError::Limit { what: "badness", max: 0 });
        }
        let summarize = |job: framegate_broker::Job| (job.id.to_string(), job.phase, job.run_ms);
        accepted.extend(jobs.into_iter().map(|restored| summarize(restored.job)));
        Ok(Reply::Job(JobReply::Ignored(Vec::new())))
    });
    (lines.expect("imported"), accepted)
}

#[test]
fn rejected_job_does_not_block_its_batch() {
    let database = TempDatabase::with(&[
        ("a", "q", "waiting", None),
        ("bad", "q", "waiting", None),
        ("b", "no such name", "waiting", None),
        ("c", "q", "waiting", None),
    ]);
    let (lines, accepted) = import(&database);
    assert_eq!(accepted.iter().map(|(id, ..)| &**id).collect::<Vec<_>>(), ["a", "c"]);
    let [line] = &lines[..] else { panic!("{lines:?}") };
    assert!(
        line.starts_with(
            "waiting: 2 imported, 1 skipped: Queue name contains invalid characters (first: 'b')"
        )
    );
    assert!(line.contains("badness") && line.ends_with("(first: 'bad')"), "{line}");
}

#[test]
fn job_waits_only_for_unfinished_dependencies() {
    let done = &b"\x91\xA4done"[..];
    let open = &b"\x92\xA4done\xA4open"[..];
    let database = TempDatabase::with(&[
        ("done", "q", "completed", None),
        ("open", "q", "waiting", None),
        ("ready", "q", "waiting-children", Some(done)),
        ("waits", "q", "waiting-children", Some(open)),
    ]);
    let (_, accepted) = import(&database);
    let phase = |id: &str| accepted.iter().find(|(job_id, ..)| job_id == id).map(|(_, phase, _)| *phase);
    assert_eq!(phase("done"), Some(JobPhase::Completed));
    assert_eq!(phase("ready"), Some(JobPhase::Queued));
    assert_eq!(phase("waits"), Some(JobPhase::Dependent));
    assert!(accepted.iter().all(|(_, _, run_ms)| *run_ms == 2000));
}
