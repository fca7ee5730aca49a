//! Declares the query and body fields of the HTTP routes.

use crate::limits::{JOB_WAIT_MS_MAX, PULL_JOBS_MAX, PULL_WAIT_MS_MAX};

/// A field of the query or of the JSON body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Field {
    pub(crate) name: &'static str,
    /// The command field that receives the value. If several fields map to it, the last one present wins.
    pub(crate) maps_to: &'static str,
    pub(crate) location: Location,
    pub(crate) kind: Kind,
    /// The OpenAPI description.
    pub(crate) description: &'static str,
    pub(crate) is_required: bool,
}

/// Where a field appears in the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Location {
    Query,
    /// A member of the body.
    Body,
    /// A member of the body, or else the body itself.
    WholeBody,
}

/// A field's type. In a body, null counts as missing for every type except `Any`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A string, which must not be empty if the field is required.
    String,
    /// A string with a JSON Schema format.
    Format(&'static str),
    Number,
    /// A number or a numeric string.
    Numeric,
    /// A number in an inclusive range, validated by the command.
    Between(i64, i64),
    /// A truthy or falsy value. In a query, only `true` is true.
    Flag,
    /// Any JSON.
    Any,
    StringList,
    /// A list of anything.
    List,
    /// An object with the named schema.
    Object(&'static str),
    /// A value with the named schema, validated by the command.
    Schema(&'static str),
    /// Comma-separated strings. The parameter may be repeated.
    CommaSeparated,
    /// A job name. Any value other than a string selects the default name.
    JobName,
    /// The jobs of a PUSHB.
    Jobs,
}

pub(super) const fn query(name: &'static str, kind: Kind, description: &'static str) -> Field {
    Field { name, maps_to: name, location: Location::Query, kind, description, is_required: false }
}

pub(super) const fn body(name: &'static str, kind: Kind, description: &'static str) -> Field {
    Field { name, maps_to: name, location: Location::Body, kind, description, is_required: false }
}

impl Field {
    /// Makes this field an alias of the command field `name`.
    pub(super) const fn maps_to(self, name: &'static str) -> Self {
        Self { maps_to: name, ..self }
    }

    pub(super) const fn required(self) -> Self {
        Self { is_required: true, ..self }
    }
}

const fn config(schema: &'static str) -> Field {
    Field {
        location: Location::WholeBody,
        ..body("config", Kind::Object(schema), "The settings to change").required()
    }
}

/// A duration in ms.
const fn ms(max: i64) -> Kind {
    Kind::Between(0, max)
}

/// Numbers or numeric strings that the command validates.
const ANY_NUMBER: Kind = Kind::Schema("Numeric");
const DURATION: Kind = Kind::Schema("Duration");
const POSITIVE: Kind = Kind::Schema("Limit");

pub(super) const TOKEN: Field = body("token", Kind::String, "The token of the job's lock, if it has one");
pub(super) const DELAY: Field = body("delay", ANY_NUMBER, "The delay in ms");
pub(super) const IDS: Field = body("ids", Kind::StringList, "The job ids").required();
pub(super) const TOKENS: Field = body("tokens", Kind::List, "The lock tokens, in the order of `ids`");
pub(super) const LOCK_DURATION: Field = body("duration", Kind::Number, "The new lock duration in ms");
pub(super) const PROGRESS: &[Field] = &[
    body("progress", Kind::Any, "Percent; an object or other text counts as 0 and is the default message"),
    body("message", Kind::String, "The message"),
];
pub(super) const LOG_LINE: &[Field] = &[
    body("message", Kind::Schema("LogMessage"), "The message").required(),
    body("level", Kind::String, "info, warn or error"),
];
const LIMIT: Field = query("limit", Kind::Number, "The maximum number of items");
const OFFSET: Field = query("offset", Kind::Number, "The number of items to skip");

pub(super) const STALL_CONFIG: &[Field] = &[config("StallConfig")];
pub(super) const DLQ_CONFIG: &[Field] = &[config("DlqConfig")];
pub(super) const PAGE: &[Field] = &[LIMIT, OFFSET];
pub(super) const STATES: &[Field] = &[
    query("state", Kind::CommaSeparated, "Only jobs in these states"),
    query("status", Kind::CommaSeparated, "").maps_to("state"),
    query("states", Kind::CommaSeparated, "").maps_to("state"),
    LIMIT,
    OFFSET,
];

pub(super) const PULL: &[Field] = &[
    query("timeout", ms(PULL_WAIT_MS_MAX), "How long to wait for a job, in ms"),
    query("accept", Kind::Schema("Accept"), "How to convert messages from other protocols"),
];
pub(super) const PULL_BATCH: &[Field] = &[
    body("count", Kind::Between(1, PULL_JOBS_MAX), "The maximum number of items"),
    body("timeout", ms(PULL_WAIT_MS_MAX), "How long to wait for the first job, in ms"),
    body("owner", Kind::String, "The worker name; if set, each job is locked"),
    body("lockTtl", Kind::Number, "The lock duration in ms"),
    body("accept", Kind::Schema("Accept"), "How to convert messages from other protocols"),
];
pub(super) const WAIT: &[Field] = &[body("timeout", ms(JOB_WAIT_MS_MAX), "How long to wait, in ms")];

/// The fields of a job. In a batch, `jobId` is called `customId`.
pub(super) const JOB: &[Field] = &[
    body("name", Kind::JobName, "The job name"),
    body("data", Kind::Any, "The job payload"),
    body("priority", ANY_NUMBER, "Higher runs first; in a group, lower runs first"),
    DELAY,
    body("attempts", ANY_NUMBER, "").maps_to("maxAttempts"),
    body("maxAttempts", ANY_NUMBER, "The maximum number of attempts"),
    body("backoff", Kind::Schema("Backoff"), "The delay between attempts"),
    body("timeout", DURATION, "How long an attempt may take, in ms"),
    body("jobId", Kind::Schema("JobId"), "A custom id; an unfinished job with this id is returned instead"),
    body("removeOnComplete", Kind::Flag, "Removes the job when it completes"),
    body("removeOnFail", Kind::Flag, "Removes the job after its final failure"),
    body("durable", Kind::Flag, "Stored only; every job is durable"),
    body("ttl", DURATION, "The time to live in ms"),
    body("uniqueKey", Kind::Schema("Key"), "The deduplication key within the queue"),
    body("groupId", Kind::Schema("GroupId"), "The job's group; groups are served round-robin"),
    body("dependsOn", Kind::StringList, "Jobs that must be completed first"),
    body("tags", Kind::StringList, "Labels stored with the job"),
    body("lifo", Kind::Flag, "Runs before older jobs of the same priority"),
    body("repeat", Kind::Object("Repeat"), "Schedules a successor when the job completes"),
];

pub(super) const CRON: &[Field] = &[
    body("name", Kind::String, "The schedule name; an existing schedule is updated").required(),
    body("jobName", Kind::JobName, "The job name"),
    body("queue", Kind::Schema("QueueName"), "The target queue").required(),
    body("data", Kind::Any, "The job payload"),
    body(
        "schedule",
        Kind::Format("cron"),
        "A cron expression of five or six fields, or @hourly and the like",
    ),
    body("repeatEvery", Kind::Number, "An interval in ms, as an alternative to `schedule`"),
    body("priority", ANY_NUMBER, "The job priority"),
    body("maxLimit", Kind::Numeric, "The maximum number of runs"),
    body("timezone", Kind::Format("timezone"), "The IANA time zone of the expression"),
    body("uniqueKey", Kind::Schema("Key"), "The deduplication key"),
    body("dedup", Kind::Object("Dedup"), "How duplicates are handled"),
    body("skipMissedOnRestart", Kind::Flag, "If false, missed runs produce one job"),
    body("immediately", Kind::Flag, "Starts the first run immediately"),
    body("skipIfNoWorker", Kind::Flag, "Skips runs while the queue has no worker"),
    body("preventOverlap", Kind::Flag, "If false, runs even if the previous job is unfinished"),
    body("jobOptions", Kind::Object("CronJobOptions"), "Additional job options"),
];

pub(super) const WORKER: &[Field] = &[
    body("name", Kind::String, "The worker name").required(),
    body("queues", Kind::StringList, "The queues that the worker consumes").required(),
    body("concurrency", Kind::Number, "The number of concurrent jobs"),
    body("workerId", Kind::String, "The worker id; generated if omitted"),
    body("hostname", Kind::String, "The host name"),
    body("pid", Kind::Number, "The process id"),
    body("startedAt", Kind::Number, "The start time in Unix ms"),
];
pub(super) const WORKER_HEARTBEAT: &[Field] = &[
    body("activeJobs", Kind::Number, "The number of active jobs"),
    body("processed", Kind::Number, "The number of completed jobs"),
    body("failed", Kind::Number, "The number of failed jobs"),
];

pub(super) const WEBHOOK: &[Field] = &[
    body("url", Kind::Format("uri"), "The target URL").required(),
    body("events", Kind::Schema("WebhookEvents"), "The events to deliver").required(),
    body("queue", Kind::String, "Restricts events to this queue"),
    body("secret", Kind::String, "The HMAC signing secret"),
];

pub(super) const CLEAN: &[Field] = &[
    body("grace", Kind::Number, "The minimum job age in ms; defaults to 0"),
    body("state", Kind::String, "The state to clean; defaults to waiting jobs"),
    body("limit", Kind::Number, "The maximum number of items"),
];
pub(super) const RATE: &[Field] = &[
    body("limit", POSITIVE, "The maximum number of jobs").required(),
    body("duration", Kind::Numeric, "The window in ms"),
    body("ttl", Kind::Numeric, "The lifetime of the limit in ms"),
];
pub(super) const CONCURRENCY: &[Field] = &[
    body("limit", POSITIVE, "The maximum number of jobs").required(),
    body("concurrency", POSITIVE, "").maps_to("limit"),
];

pub(super) const ACK_BATCH: &[Field] =
    &[IDS, body("results", Kind::List, "The results, in the order of `ids`"), TOKENS];
pub(super) const EXTEND_LOCKS: &[Field] =
    &[IDS, TOKENS, body("durations", Kind::List, "The new lock durations in ms")];
pub(super) const FAILURE: &[Field] = &[
    body("error", Kind::Any, "The error message; a value that is not a string is stored as JSON"),
    TOKEN,
    body("unrecoverable", Kind::Flag, "Prevents further attempts"),
    body("stack", Kind::StringList, "Lines of the stack trace"),
];
pub(super) const PRIORITY: &[Field] = &[
    body("priority", ANY_NUMBER, "The new priority; defaults to 0"),
    body("lifo", Kind::Flag, "Runs before older jobs of the same priority"),
];
