//! `framegate jobs`: job queues and their jobs.

use clap::{Args, Subcommand};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::VhostTarget;
use super::admin::{Admin, path};
use super::api::with_query;
use super::input::parse_keyword;
use super::job_requests::{self, AddArgs, RescheduleArgs, WaitArgs};
use super::output::Format::{Left, Right, Time};
use super::output::{Columns, counted, details, escape, field, one_line, table, text};
use super::reply::{decode, decode_all};
use crate::exit::{Exit, FatalError};

const QUEUES: &Columns<JobQueue> = &[
    ("queue", |queue| json!(queue.name), Left),
    ("waiting", |queue| json!(queue.waiting), Right),
    ("prioritized", |queue| json!(queue.prioritized), Right),
    ("delayed", |queue| json!(queue.delayed), Right),
    ("dependent", |queue| json!(queue.dependent), Right),
    ("active", |queue| json!(queue.active), Right),
    ("completed", |queue| json!(queue.completed), Right),
    ("failed", |queue| json!(queue.failed), Right),
    ("paused", |queue| json!(queue.paused), Right),
];
const JOBS: &Columns<JobEntry> = &[
    ("id", |job| json!(job.id), Left),
    ("name", |job| json!(job.kind), Left),
    ("state", |job| json!(job.state), Left),
    ("priority", |job| json!(job.priority), Right),
    ("failed attempts", |job| json!(job.attempts), Right),
    ("created", |job| json!(job.created_ms), Time),
    ("error", |job| json!(job.error), Left),
];
const JOB_DETAILS: &Columns<JobEntry> = &[
    ("queue", |job| json!(job.queue), Left),
    ("maximum attempts", |job| json!(job.attempts_max), Left),
    ("due", |job| json!(job.run_ms), Time),
    ("started", |job| json!(job.started_ms), Time),
    ("finished", |job| json!(job.finished_ms), Time),
    ("progress", |job| json!(job.progress), Left),
    ("parent", |job| json!(job.parent), Left),
    ("children", |job| json!(job.children), Left),
    ("depends on", |job| json!(job.needs), Left),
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
        /// List only the jobs whose id, name, error or data contain this text.
        #[arg(long, value_name = "TEXT", requires = "queue", allow_hyphen_values = true)]
        search: Option<String>,
    },
    /// Show a job with its data, result, failures and log.
    Show(Job),
    /// Add a job and print its id.
    Add(Box<AddArgs>),
    /// Wait for a job and print its result; exit with 1 if it fails.
    Wait(WaitArgs),
    /// Change when a waiting or delayed job runs.
    Reschedule(RescheduleArgs),
    /// Remove a job that is waiting to run.
    Cancel(Job),
    /// Run a failed or completed job again, or all failed jobs of a queue.
    Retry {
        /// Id of the job.
        #[arg(required_unless_present = "queue", conflicts_with = "queue")]
        id: Option<String>,
        /// Retry all failed jobs of this queue instead.
        #[arg(long)]
        queue: Option<String>,
    },
    /// Make a delayed job ready now.
    Promote(Job),
    /// Remove a job that has failed or is waiting to run.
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

pub(super) fn jobs(args: &JobsArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let change_job = |id: &str, action: &str| {
        let job = admin.trigger(&path(&["jobs", id, action]))?;
        admin.show(&job, |job: &JobEntry| vec![format!("job {id:?} is {}", escape(&job.state))])
    };
    let change_queue = |queue: &str, action: &str| {
        admin.report(
            &admin.trigger(&path(&["job-queues", queue, action]))?,
            format!("{action}d queue {queue:?}"),
        )
    };
    match &args.action {
        None | Some(Action::Queues | Action::List { queue: None, .. }) => admin.list("job-queues", QUEUES),
        Some(Action::List { queue: Some(queue), state, max, offset, search }) => {
            let query = [("state", state.as_deref()), ("search", search.as_deref())];
            list(&admin, &with_query(&path(&["job-queues", queue, "jobs"]), &query), *offset, *max)
        }
        Some(Action::Show(Job { id })) => admin.show_exactly(&path(&["jobs", id]), format_job),
        Some(Action::Add(job)) => job_requests::add(&admin, job),
        Some(Action::Wait(wait)) => job_requests::wait(&admin, wait),
        Some(Action::Reschedule(job)) => job_requests::reschedule(&admin, job),
        Some(Action::Cancel(Job { id })) => job_requests::cancel(&admin, id),
        Some(Action::Retry { queue: Some(queue), .. }) => {
            let response = admin.trigger(&path(&["job-queues", queue, "retry"]))?;
            admin.show(&response, |Retried { retried }| {
                vec![format!("retried {} of queue {queue:?}", counted(*retried, "job"))]
            })
        }
        Some(Action::Retry { id, .. }) => change_job(id.as_deref().unwrap_or_default(), "retry"),
        Some(Action::Promote(Job { id })) => change_job(id, "promote"),
        Some(Action::Remove(Job { id })) => {
            admin.report(&admin.delete(&path(&["jobs", id]))?, format!("removed job {id:?}"))
        }
        Some(Action::Pause(Queue { queue })) => change_queue(queue, "pause"),
        Some(Action::Resume(Queue { queue })) => change_queue(queue, "resume"),
    }
}

/// Prints up to `max` jobs. A search takes as many requests as it needs.
fn list(admin: &Admin, route: &str, offset: u32, max: u32) -> Result<Exit, FatalError> {
    let mut jobs = Vec::new();
    let mut next_offset = Some(offset);
    while let Some(offset) = next_offset.filter(|_| jobs.len() < max as usize) {
        let wanted = (max as usize - jobs.len()).to_string();
        let query = [("max", Some(wanted.as_str())), ("offset", Some(&offset.to_string()))];
        let page: JobPage = decode(&admin.get(&with_query(route, &query))?)?;
        jobs.extend(page.jobs);
        next_offset = page.next_offset;
    }
    admin.print(&json!({ "jobs": jobs }), || Ok(table(&decode_all::<JobEntry>(&jobs)?, JOBS)))
}

#[derive(Default, Serialize, Deserialize)]
struct JobPage {
    jobs: Vec<Value>,
    next_offset: Option<u32>,
}

#[derive(Default, Serialize, Deserialize)]
struct Retried {
    retried: u64,
}

/// The number of jobs in each state.
#[derive(Default, Serialize, Deserialize)]
struct JobQueue {
    name: String,
    waiting: u64,
    prioritized: u64,
    delayed: u64,
    dependent: u64,
    active: u64,
    completed: u64,
    failed: u64,
    paused: bool,
}

/// A job. Lists omit the members from `progress` on.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct JobEntry {
    id: String,
    queue: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    state: String,
    priority: i32,
    attempts: u32,
    attempts_max: u32,
    created_ms: u64,
    run_ms: u64,
    started_ms: Option<u64>,
    finished_ms: Option<u64>,
    error: Option<String>,
    progress: Option<f64>,
    parent: Option<String>,
    children: Vec<String>,
    needs: Vec<String>,
    data: Option<Payload>,
    result: Option<Payload>,
    failures: Vec<Failure>,
    log: Vec<LogLine>,
}

/// The data or the result of a job. A large one has only its size.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Payload {
    bytes: u64,
    #[serde(deserialize_with = "present")]
    json: Option<Box<RawValue>>,
    text: Option<String>,
    base64: Option<String>,
}

/// Tells the payload `null` from a missing member.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(deserializer).map(Some)
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Failure {
    attempt: u32,
    failed_ms: u64,
    reason: String,
    error: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct LogLine {
    time_ms: u64,
    level: String,
    text: String,
}

fn format_job(job: &JobEntry) -> Vec<String> {
    let mut lines = details(job, &[JOBS, JOB_DETAILS].concat());
    lines.extend(job.data.as_ref().map(|data| field("data", &format_payload(data))));
    lines.extend(job.result.as_ref().map(|result| field("result", &format_payload(result))));
    for failure in &job.failures {
        let label = format!("attempt {}", failure.attempt);
        let time = Time.apply(&json!(failure.failed_ms));
        let error = text(&json!(failure.error));
        lines.push(field(&label, &format!("{time} {}: {error}", escape(&failure.reason))));
    }
    for line in &job.log {
        let time = Time.apply(&json!(line.time_ms));
        lines.push(field("log", &format!("{time} {} {}", escape(&line.level), escape(&line.text))));
    }
    lines
}

fn format_payload(payload: &Payload) -> String {
    match payload {
        Payload { json: Some(json), .. } => escape(&one_line(json)),
        Payload { text: Some(plain), .. } => escape(plain),
        Payload { base64: Some(base64), .. } => format!("{} (base64)", escape(base64)),
        Payload { bytes, .. } => format!("{bytes} bytes, too large to show"),
    }
}
