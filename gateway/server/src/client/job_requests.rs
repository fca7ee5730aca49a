//! The commands of `framegate jobs` that use `/v1`, and so need a permission on the queue but no tag.

use std::path::Path;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use framegate_adaptor_api::internal::strip_byte_order_mark;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::admin::{Admin, without_nulls};
use super::api::segment;
use super::input::{parse_ms, read_json};
use super::output::{escape, one_line};
use super::reply::invalid_response;
use crate::exit::{Exit, FatalError};

/// The longest wait of one request, which is below the timeouts of this client and of usual proxies.
const POLL_WAIT: Duration = Duration::from_secs(25);

// The options that a job shares with the jobs of a schedule.
#[derive(Debug, Args)]
pub(super) struct JobOptions {
    /// Jobs with a higher priority run first.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Fail the job after N attempts [default: 3].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    attempts: Option<u32>,
    /// Base delay before a retry, which grows with each attempt [default: 1s].
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    backoff: Option<u64>,
    /// Fail an attempt that runs for this long.
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    timeout: Option<u64>,
}

/// A job whose data keeps every digit of its numbers.
#[derive(Serialize)]
pub(super) struct JobBody<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(flatten)]
    options: Value,
}

impl JobOptions {
    /// Adds these options and the data to the object `members`.
    pub(super) fn to_body<'a>(&self, mut members: Value, data: Option<&'a RawValue>) -> JobBody<'a> {
        members["priority"] = json!(self.priority);
        members["attempts"] = json!(self.attempts);
        members["backoff"] = json!(self.backoff);
        members["timeout"] = json!(self.timeout);
        JobBody { data, options: without_nulls(members) }
    }
}

/// Reads a JSON argument, or standard input for `-`.
pub(super) fn read_data(argument: &str) -> Result<Box<RawValue>, FatalError> {
    match argument {
        "-" => read_json(Path::new("-")),
        data => serde_json::from_slice(strip_byte_order_mark(data.as_bytes()))
            .map_err(|error| FatalError::usage(format!("invalid data {data:?}: expected JSON: {error}"))),
    }
}

#[derive(Debug, Args)]
struct Due {
    /// Run the job after this long, such as 10m.
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    delay: Option<u64>,
    /// Run the job at this time, such as 2030-01-31T09:00:00+01:00.
    #[arg(long, value_name = "TIME", conflicts_with = "delay")]
    at: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct AddArgs {
    /// Name of the queue, which is created if it does not exist.
    queue: String,
    /// Data of the job as JSON; `-` reads standard input.
    data: String,
    /// Add one job for each element of the data, which is an array.
    #[arg(long, conflicts_with = "id")]
    each: bool,
    /// Name of the job.
    #[arg(long)]
    name: Option<String>,
    /// Id of the job, which must be new [default: generated].
    #[arg(long)]
    id: Option<String>,
    /// Group of the job; workers take jobs from each group in turn.
    #[arg(long, value_name = "ID")]
    group_id: Option<String>,
    /// Add nothing if the same command had this key in the last 10 minutes.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    due: Due,
    #[command(flatten)]
    options: JobOptions,
}

#[derive(Default, Serialize, Deserialize)]
struct Added {
    id: Option<String>,
    ids: Vec<String>,
}

pub(super) fn add(admin: &Admin, args: &AddArgs) -> Result<Exit, FatalError> {
    let data = read_data(&args.data)?;
    // The API would replace a finished job, and so run it again. With a key, the job may be this command's own.
    if let Some(id) = &args.id
        && args.idempotency_key.is_none()
        && admin.api().find_json(&job_path(id))?.is_some()
    {
        return Err(FatalError::failed(format!("job {id:?} already exists")));
    }
    let members = json!({
        "name": args.name, "id": args.id, "groupId": args.group_id, "delay": args.due.delay, "runAt": args.due.at,
    });
    let mut request = admin.api().post(&format!("/v1/queues/{}/jobs", segment(&args.queue)));
    if let Some(key) = &args.idempotency_key {
        request = request.header("idempotency-key", key);
    }
    let response = if args.each {
        let elements: Vec<&RawValue> = serde_json::from_str(data.get())
            .map_err(|error| FatalError::usage(format!("invalid data for --each: {error}")))?;
        let jobs = elements.into_iter().map(|data| args.options.to_body(members.clone(), Some(data)));
        admin.send(request, &Vec::from_iter(jobs))?
    } else {
        admin.send(request, &args.options.to_body(members, Some(&*data)))?
    };
    admin.show(&response, |added: &Added| added.id.iter().chain(&added.ids).map(|id| escape(id)).collect())
}

#[derive(Debug, Args)]
pub(super) struct WaitArgs {
    /// Id of the job.
    id: String,
    /// Give up after this long [default: never].
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    timeout: Option<u64>,
}

#[derive(Deserialize)]
struct Outcome {
    state: String,
    error: Option<String>,
    result: Option<Box<RawValue>>,
    result_base64: Option<String>,
}

pub(super) fn wait(admin: &Admin, WaitArgs { id, timeout }: &WaitArgs) -> Result<Exit, FatalError> {
    let api = admin.api();
    let started = Instant::now();
    let remaining =
        || timeout.map_or(POLL_WAIT, |ms| Duration::from_millis(ms).saturating_sub(started.elapsed()));
    loop {
        let seconds = remaining().min(POLL_WAIT).as_millis().div_ceil(1000);
        let response: Box<RawValue> =
            api.read_json(api.get(&format!("{}?wait={seconds}", job_path(id))).call())?;
        let Outcome { state, error, .. } = serde_json::from_str(response.get()).map_err(invalid_response)?;
        match state.as_str() {
            "completed" => {
                return admin.print_exactly(&response, |job: &Outcome| {
                    let result = job.result.as_deref().map(one_line).or_else(|| job.result_base64.clone());
                    Vec::from_iter(result)
                });
            }
            "failed" => {
                let error = escape(error.as_deref().unwrap_or("no error was reported"));
                return Err(FatalError::failed(format!("job {id:?} has failed: {error}")));
            }
            _ if remaining().is_zero() => {
                return Err(FatalError::failed(format!("job {id:?} is still {}", escape(&state))));
            }
            _ => {}
        }
    }
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("due").required(true).args(["delay", "at"])))]
pub(super) struct RescheduleArgs {
    /// Id of the job.
    id: String,
    #[command(flatten)]
    due: Due,
}

pub(super) fn reschedule(
    admin: &Admin,
    RescheduleArgs { id, due }: &RescheduleArgs,
) -> Result<Exit, FatalError> {
    let api = admin.api();
    let body = without_nulls(json!({"delay": due.delay, "runAt": due.at}));
    api.read_body(api.patch(&job_path(id)).content_type("application/json").send(body.to_string()))?;
    admin.report(&json!({"id": id}), format!("rescheduled job {id:?}"))
}

pub(super) fn cancel(admin: &Admin, id: &str) -> Result<Exit, FatalError> {
    let api = admin.api();
    api.read_body(api.delete(&job_path(id)).call())?;
    admin.report(&json!({"id": id}), format!("cancelled job {id:?}"))
}

fn job_path(id: &str) -> String {
    format!("/v1/jobs/{}", segment(id))
}
