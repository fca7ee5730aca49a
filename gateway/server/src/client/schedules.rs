//! `framegate schedules`: the schedules that create jobs.

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::VhostTarget;
use super::admin::{Admin, path};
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
    /// Delete a schedule. The jobs that it has created remain.
    Delete {
        /// Name of the schedule.
        name: String,
    },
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
        Some(Action::Delete { name }) => {
            admin.report(&admin.delete(&path(&["schedules", name]))?, format!("deleted schedule {name:?}"))
        }
    }
}
