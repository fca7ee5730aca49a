//! `framegate jobs`: job queues and their jobs.

use std::path::Path;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::VhostTarget;
use super::admin::{Admin, path, without_nulls};
use super::api::with_query;
use super::input::{parse_keyword, parse_ms, read_json};
use super::output::Format::{Left, Right, Time};
use super::output::{Columns, details, escape, field, items, text};
use crate::exit::{Exit, FatalError};

const QUEUES: &Columns = &[
    ("queue", "name", Left),
    ("waiting", "waiting", Right),
    ("prioritized", "prioritized", Right),
    ("delayed", "delayed", Right),
    ("dependent", "dependent", Right),
    ("active", "active", Right),
    ("completed", "completed", Right),
    ("failed", "failed", Right),
    ("paused", "paused", Right),
];
const JOBS: &Columns = &[
    ("id", "id", Left),
    ("name", "type", Left),
    ("state", "state", Left),
    ("priority", "priority", Right),
    ("attempts", "attempts", Right),
    ("created", "created_ms", Time),
    ("error", "error", Left),
];
const JOB_DETAILS: &Columns = &[
    ("queue", "queue", Left),
    ("maximum attempts", "attempts_max", Left),
    ("due", "run_ms", Time),
    ("started", "started_ms", Time),
    ("finished", "finished_ms", Time),
    ("progress", "progress", Left),
    ("parent", "parent", Left),
    ("children", "children", Left),
    ("depends on", "needs", Left),
];

#[derive(Debug, Args)]
pub(crate) struct JobsArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the job queues with their counts (the default).
    Queues,
    /// List the jobs of a queue, newest first.
    List {
        /// Name of the queue [default: list the job queues instead].
        queue: Option<String>,
        /// waiting, prioritized, delayed, dependent, active, completed or failed.
        #[arg(long, value_parser = parse_keyword, requires = "queue")]
        state: Option<String>,
        /// List at most N jobs.
        #[arg(long, value_name = "N", default_value_t = 50, requires = "queue")]
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        max: u32,
        /// Skip the N newest jobs.
        #[arg(long, value_name = "N", default_value_t = 0, requires = "queue")]
        offset: u32,
    },
    /// Show a job with its data, result, failures and log.
    Show(Job),
    /// Add a job and print its id.
    Add(NewJob),
    /// Run a failed or completed job again.
    Retry(Job),
    /// Make a delayed job ready now.
    Promote(Job),
    /// Remove a job.
    #[command(visible_alias = "delete")]
    Remove(Job),
    /// Stop delivering the jobs of a queue.
    Pause(Queue),
    /// Resume a paused queue.
    Resume(Queue),
}

#[derive(Debug, Args)]
struct Job {
    /// Id of the job.
    id: String,
}

#[derive(Debug, Args)]
struct Queue {
    /// Name of the queue.
    queue: String,
}

#[derive(Debug, Args)]
struct NewJob {
    /// Name of the queue, which is created if it does not exist.
    queue: String,
    /// Data of the job as JSON; `-` reads standard input.
    data: String,
    /// Name of the job.
    #[arg(long)]
    name: Option<String>,
    /// Id of the job, which must be new [default: generated].
    #[arg(long)]
    id: Option<String>,
    /// Jobs with a higher priority run first.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Run the job after this long, such as 10m.
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    delay: Option<u64>,
    /// Fail the job after N attempts.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    attempts: Option<u32>,
}

impl NewJob {
    fn to_body(&self) -> Result<JobBody, FatalError> {
        let options = without_nulls(json!({
            "name": self.name,
            "id": self.id,
            "priority": self.priority,
            "delay_ms": self.delay,
            "attempts_max": self.attempts,
        }));
        let data = match self.data.as_str() {
            "-" => read_json(Path::new("-"))?,
            data => serde_json::from_str(data.trim_start_matches('\u{feff}')).map_err(|error| {
                FatalError::usage(format!("invalid data {data:?}: expected JSON: {error}"))
            })?,
        };
        Ok(JobBody { data, options })
    }
}

#[derive(Serialize)]
struct JobBody {
    data: Box<RawValue>,
    #[serde(flatten)]
    options: Value,
}

pub(super) fn jobs(args: &JobsArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let change_job = |id: &str, action: &str| {
        let job = admin.trigger(&path(&["jobs", id, action]))?;
        admin.report(&job, format!("job {id:?} is {}", text(&job["state"])))
    };
    let change_queue = |queue: &str, action: &str| {
        admin.report(
            &admin.trigger(&path(&["job-queues", queue, action]))?,
            format!("{action}d queue {queue:?}"),
        )
    };
    match &args.action {
        None | Some(Action::Queues | Action::List { queue: None, .. }) => admin.list("job-queues", QUEUES),
        Some(Action::List { queue: Some(queue), state, max, offset }) => {
            let page = format!("{}?max={max}&offset={offset}", path(&["job-queues", queue, "jobs"]));
            admin.list(&with_query(&page, &[("state", state.as_deref())]), JOBS)
        }
        Some(Action::Show(Job { id })) => admin.show(&admin.get(&path(&["jobs", id]))?, format_job),
        Some(Action::Add(job)) => {
            // The API ignores a duplicate, which would discard the new data without notice.
            if let Some(id) = &job.id
                && admin.find(&path(&["jobs", id]))?.is_some()
            {
                return Err(FatalError::failed(format!("job {id:?} already exists")));
            }
            let response = admin.post(&path(&["job-queues", &job.queue, "jobs"]), &job.to_body()?)?;
            admin.report(&response, text(&response["id"]))
        }
        Some(Action::Retry(Job { id })) => change_job(id, "retry"),
        Some(Action::Promote(Job { id })) => change_job(id, "promote"),
        Some(Action::Remove(Job { id })) => {
            admin.report(&admin.delete(&path(&["jobs", id]))?, format!("removed job {id:?}"))
        }
        Some(Action::Pause(Queue { queue })) => change_queue(queue, "pause"),
        Some(Action::Resume(Queue { queue })) => change_queue(queue, "resume"),
    }
}

fn format_job(job: &Value) -> Vec<String> {
    let mut lines = details(job, &[JOBS, JOB_DETAILS].concat());
    for member in ["data", "result"].into_iter().filter(|member| !job[member].is_null()) {
        lines.push(field(member, &format_payload(&job[member])));
    }
    for failure in items(&job["failures"]) {
        let (time, reason) = (Time.apply(&failure["failed_ms"]), text(&failure["reason"]));
        let label = format!("attempt {}", text(&failure["attempt"]));
        lines.push(field(&label, &format!("{time} {reason}: {}", text(&failure["error"]))));
    }
    for entry in items(&job["log"]) {
        let (time, level) = (Time.apply(&entry["time_ms"]), text(&entry["level"]));
        lines.push(field("log", &format!("{time} {level} {}", text(&entry["text"]))));
    }
    lines
}

fn format_payload(payload: &Value) -> String {
    match (payload.get("json"), payload.get("text"), payload.get("base64")) {
        (Some(json), ..) => escape(&json.to_string()),
        (_, Some(plain), _) => text(plain),
        (.., Some(base64)) => format!("{} (base64)", text(base64)),
        _ => format!("{} bytes, too large to show", text(&payload["bytes"])),
    }
}
