//! `framegate schedules`: the schedules that create jobs.

use clap::{ArgGroup, Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::VhostTarget;
use super::admin::{Admin, path, without_nulls};
use super::api::segment;
use super::input::parse_ms;
use super::job_requests::{JobBody, JobOptions, read_data};
use super::output::Columns;
use super::output::Format::{Interval, Left, Right, Time};
use crate::exit::{Exit, FatalError};

const SCHEDULES: &Columns<Schedule> = &[
    ("name", |schedule| json!(schedule.name), Left),
    ("queue", |schedule| json!(schedule.queue), Left),
    ("pattern", |schedule| json!(schedule.pattern), Left),
    ("every", |schedule| json!(schedule.every_ms), Interval),
    ("next run", |schedule| json!(schedule.next_ms), Time),
    ("runs", |schedule| json!(schedule.runs), Right),
];
const DETAILS: &Columns<Schedule> = &[
    ("time zone", |schedule| json!(schedule.timezone), Left),
    ("maximum runs", |schedule| json!(schedule.runs_max), Left),
];

#[derive(Debug, Args)]
pub(crate) struct SchedulesArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the schedules with their next runs (the default).
    List,
    /// Show a schedule.
    Show {
        /// Name of the schedule.
        name: String,
    },
    /// Create or replace a schedule.
    Add(Box<AddArgs>),
    /// Delete a schedule. The jobs that it has created remain.
    Delete {
        /// Name of the schedule.
        name: String,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("timing").required(true).args(["cron", "every"])))]
struct AddArgs {
    /// Name of the schedule.
    name: String,
    /// Queue that receives the jobs.
    queue: String,
    /// Data of each job as JSON; `-` reads standard input.
    data: Option<String>,
    /// Cron expression, such as "0 9 * * *" or @daily.
    #[arg(long, value_name = "EXPRESSION")]
    cron: Option<String>,
    /// Time zone of the cron expression, such as Europe/Berlin [default: the server's].
    #[arg(long, value_name = "ZONE", conflicts_with = "every")]
    timezone: Option<String>,
    /// Interval between runs, such as 10m.
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    every: Option<u64>,
    /// Delete the schedule after it has added N jobs.
    #[arg(long, value_name = "N")]
    max_runs: Option<u32>,
    /// Add a job even if the previous one has not finished.
    #[arg(long)]
    overlap: bool,
    /// Add one job for the runs that were due while the server was down.
    #[arg(long)]
    catch_up: bool,
    /// Name of each job.
    #[arg(long, value_name = "NAME")]
    job_name: Option<String>,
    #[command(flatten)]
    options: JobOptions,
}

#[derive(Serialize)]
struct ScheduleBody<'a> {
    job: JobBody<'a>,
    #[serde(flatten)]
    members: Value,
}

fn add(admin: &Admin, args: &AddArgs) -> Result<Exit, FatalError> {
    let data = args.data.as_deref().map(read_data).transpose()?;
    let body = ScheduleBody {
        job: args.options.to_body(json!({"name": args.job_name}), data.as_deref()),
        members: without_nulls(json!({
            "queue": args.queue, "cron": args.cron, "timezone": args.timezone, "every": args.every,
            "maxRuns": args.max_runs, "overlap": args.overlap, "catchUp": args.catch_up,
        })),
    };
    let response = admin.send(admin.api().put(&format!("/v1/schedules/{}", segment(&args.name))), &body)?;
    admin.report(&response, format!("set schedule {:?}", args.name))
}

#[derive(Default, Serialize, Deserialize)]
struct Schedule {
    name: String,
    queue: String,
    pattern: Option<String>,
    every_ms: Option<u64>,
    timezone: Option<String>,
    next_ms: u64,
    runs: u64,
    runs_max: Option<u64>,
}

pub(super) fn schedules(args: &SchedulesArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    match &args.action {
        None | Some(Action::List) => admin.list("schedules", SCHEDULES),
        Some(Action::Show { name }) => admin.describe_row("schedule", name, &[SCHEDULES, DETAILS]),
        Some(Action::Add(schedule)) => add(&admin, schedule),
        Some(Action::Delete { name }) => {
            admin.report(&admin.delete(&path(&["schedules", name]))?, format!("deleted schedule {name:?}"))
        }
    }
}
