//! The operations and schemas of jobs and their schedules.

use framegate_adaptor_api::internal::JOB_STATES;
use framegate_adaptor_api::openapi::{Operation, closed, list, number, one_of, schema, text, time};
use framegate_broker::limits::{JOB_BACKOFF_MS_MAX, JOB_ID_BYTES_MAX, SCHEDULE_NAME_BYTES_MAX};
use serde_json::{Value, json};

use super::{COMMON_ERRORS, JSON, QUEUE, schemas};
use crate::http::table::JobAction;
use crate::limits::{JOB_ATTEMPTS_MAX, JOB_DURATION_MAX, JOB_NAME_BYTES_MAX, POLL_WAIT_MAX};
use crate::settings::Settings;

pub(super) fn describe(action: JobAction, settings: &Settings) -> Operation {
    let on_job = |id, summary| {
        Operation::new(id, summary)
            .path("id", "The job's id", name(JOB_ID_BYTES_MAX))
            .error_responses("Refused", &[404])
    };
    let on_schedule = |id, summary| {
        Operation::new(id, summary).path("name", "The schedule's name", name(SCHEDULE_NAME_BYTES_MAX))
    };
    let operation = match action {
        JobAction::Add => {
            let batch =
                json!({"type": "array", "items": schema("NewJob"), "maxItems": settings.batch_events_max});
            let added = json!({"id": text(), "ids": list(text()), "state": state(), "duplicate": flag()});
            Operation::new("addJobs", "Adds a job, or an array of jobs atomically")
                .path("queue", &format!("{QUEUE}; created if it does not exist"), schemas::name())
                .header("Idempotency-Key", "Deduplicates retries of this request", text())
                .body(true, [(JSON, json!({"anyOf": [schema("NewJob"), batch]}))])
                .response(202, "Stored durably; an array gets `ids`", [(JSON, closed(&["duplicate"], added))])
                .error_responses("Refused", &[404, 409, 413, 501])
        }
        JobAction::Get => on_job("showJob", "Shows a job, or waits for it to finish")
            .query(
                "wait",
                "Seconds to wait for the job to complete or fail",
                number(0, POLL_WAIT_MAX.as_secs()),
            )
            .response(
                200,
                "The job; only its outcome if it was removed as it finished",
                [(JSON, schema("Job"))],
            ),
        JobAction::Reschedule => on_job("rescheduleJob", "Changes when a waiting or delayed job runs")
            .body(true, [(JSON, closed(&[], json!({"delay": duration(0), "runAt": time()})))])
            .response(204, "The job has its new time", [])
            .error_responses("Refused", &[409, 413]),
        JobAction::Cancel => on_job("cancelJob", "Removes a job that is waiting to run")
            .response(204, "The job will not run", [])
            .error_responses("Refused", &[409]),
        JobAction::ListSchedules => {
            let schedules = closed(&["schedules"], json!({"schedules": list(schema("Schedule"))}));
            Operation::new("listJobSchedules", "Lists the schedules of the queues that the caller may read")
                .query("queue", "Only the schedules of this queue", schemas::name())
                .response(200, "The schedules, oldest first", [(JSON, schedules)])
                .error_responses("Refused", &[404])
        }
        JobAction::SetSchedule => on_schedule("setJobSchedule", "Creates or replaces a schedule")
            .description("A schedule has either `cron` or `every`.")
            .body(true, [(JSON, new_schedule())])
            .response(200, "The stored schedule", [(JSON, schema("Schedule"))])
            .error_responses("Refused", &[404, 409, 413]),
        JobAction::DeleteSchedule => on_schedule("deleteJobSchedule", "Deletes a schedule")
            .response(204, "The schedule is deleted; its jobs remain", [])
            .error_responses("Refused", &[404]),
    };
    operation.error_responses("Refused", COMMON_ERRORS)
}

fn name(bytes_max: usize) -> Value {
    json!({"type": "string", "minLength": 1, "maxLength": bytes_max})
}

fn flag() -> Value {
    json!({"type": "boolean"})
}

fn state() -> Value {
    one_of(&JOB_STATES.map(|(_, name)| name))
}

fn duration(min_ms: u64) -> Value {
    let mut schema = number(min_ms, JOB_DURATION_MAX.as_secs() * 1000);
    schema["description"] = "In milliseconds".into();
    schema
}

/// The members that a job and the template of a schedule share.
fn template() -> Value {
    let mut backoff = duration(0);
    backoff["maximum"] = JOB_BACKOFF_MS_MAX.into();
    json!({
        "name": name(JOB_NAME_BYTES_MAX), "data": {},
        "priority": {"type": "integer", "minimum": i32::MIN, "maximum": i32::MAX},
        "attempts": number(1, JOB_ATTEMPTS_MAX.into()), "backoff": backoff, "timeout": duration(1),
        "removeOnComplete": flag(), "removeOnFail": flag(),
    })
}

pub(super) fn new_job() -> Value {
    let mut members = template();
    members["id"] = name(JOB_ID_BYTES_MAX);
    members["delay"] = duration(0);
    members["runAt"] = time();
    members["groupId"] = name(JOB_NAME_BYTES_MAX);
    closed(&[], members)
}

pub(super) fn job() -> Value {
    let integer = json!({"type": "integer"});
    let members = json!({
        "id": text(), "queue": text(), "name": text(), "state": state(), "priority": integer,
        "attempts": integer, "failedAttempts": integer, "progress": {"type": "number"},
        "createdAt": time(), "runAt": time(), "startedAt": time(), "finishedAt": time(),
        "error": text(), "data": {}, "data_base64": text(), "result": {}, "result_base64": text(),
    });
    closed(&["id", "state"], members)
}

fn new_schedule() -> Value {
    let members = json!({
        "queue": schemas::name(), "cron": text(), "timezone": text(), "every": duration(1),
        "maxRuns": number(1, u32::MAX.into()), "overlap": flag(), "catchUp": flag(),
        "job": closed(&[], template()),
    });
    closed(&["queue"], members)
}

pub(super) fn schedule() -> Value {
    let integer = json!({"type": "integer"});
    let members = json!({
        "name": text(), "queue": text(), "cron": text(), "timezone": text(), "every": integer,
        "nextRunAt": time(), "runs": integer, "maxRuns": integer,
    });
    closed(&["name", "queue", "nextRunAt", "runs"], members)
}
