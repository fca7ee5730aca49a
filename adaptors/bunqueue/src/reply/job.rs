//! Encodes jobs and DLQ entries for replies. Clients expect every field, so unset fields are written as nil.

use bytes::{Bytes, BytesMut};
use framegate_broker::{
    BackoffStrategy, ChildFailurePolicy, JOB_GROUP_HEADER, JobInfo, JobReason, JobRepeat, JobState, JobStep,
    Timing,
};
use framegate_frame::names;

use super::Splice;
use crate::adaptor::{LEGACY, job_name, join_value, max_backoff_ms, parse_fields, stored_options};
use crate::codec::{
    Attributes, JobCodec, MapWriter, Raw, put_array_header, put_nil, put_string_array, put_text,
};
use crate::commands::links::with_dependencies;
use crate::commands::numbers::numeric;
use crate::commands::{Fields, with_name};

/// The size from which job data is spliced: sent from the frame's buffer instead of copied into the reply.
const SPLICE_BYTES_MIN: usize = 64 * 1024;

/// Selects the optional fields of an encoded job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobDetail {
    /// No optional fields, as in a reply to PULL.
    Basic,
    /// The result and the failure reason, if present.
    Outcome,
    /// `Outcome` plus the job's state.
    State,
    /// Like `State`, but a ready job is reported as "paused".
    Paused,
}

pub(crate) fn state_name(state: JobState) -> &'static str {
    match state {
        JobState::Waiting => "waiting",
        JobState::Prioritized => "prioritized",
        JobState::Delayed => "delayed",
        JobState::Active => "active",
        JobState::Completed => "completed",
        JobState::Failed => "failed",
        JobState::Dependent => "waiting-children",
    }
}

pub(crate) fn parse_state(name: &str) -> Option<JobState> {
    [
        JobState::Waiting,
        JobState::Prioritized,
        JobState::Delayed,
        JobState::Active,
        JobState::Completed,
        JobState::Failed,
        JobState::Dependent,
    ]
    .into_iter()
    .find(|state| state_name(*state) == name)
}

pub(crate) fn reason(reason: JobReason) -> &'static str {
    match reason {
        JobReason::Explicit => "explicit_fail",
        JobReason::Attempts => "max_attempts_exceeded",
        JobReason::Timeout => "timeout",
        JobReason::Stalled => "stalled",
        JobReason::Discarded => "unknown",
    }
}

/// Converts a time or a count to the signed type used for encoding, saturating on overflow.
pub(crate) fn to_i64(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Appends a job, without its data if a layer refuses that.
pub(crate) fn put_job(buffer: &mut BytesMut, info: &JobInfo, detail: JobDetail, codec: &JobCodec) {
    encode_job(buffer, info, codec.data_parts(&info.frame).unwrap_or_default(), detail, codec, None);
}

/// Appends a pulled job. Large data is spliced in, so that the workers of a fanned-out message share one
/// copy.
pub(crate) fn put_pulled_job(
    buffer: &mut BytesMut,
    info: &JobInfo,
    data: (BytesMut, Bytes),
    codec: &JobCodec,
    splices: &mut Vec<Splice>,
) {
    let is_large = info.frame.data().len() >= SPLICE_BYTES_MIN;
    encode_job(buffer, info, data, JobDetail::Basic, codec, is_large.then_some(splices));
}

fn encode_job(
    buffer: &mut BytesMut,
    info: &JobInfo,
    data: (BytesMut, Bytes),
    detail: JobDetail,
    codec: &JobCodec,
    splices: Option<&mut Vec<Splice>>,
) {
    let job = &info.job;
    let job_options = &job.options;
    let private = stored_options(&info.frame);
    let options = parse_fields(&private);
    let mut map = MapWriter::begin(buffer);
    map.text("id", &job.id);
    map.text("queue", &job.queue);
    let message = codec.message(info);
    // A plain message (`is_plain_message`) or a job that names its publisher has attributes to report. A pushed job's trace
    // context is reported only with `attributes_key`.
    let shows_trace = codec.attributes_key.is_some() && message.attr(names::TRACEPARENT).is_some();
    let has_attributes = job.is_plain_message || shows_trace || message.attr(names::FRAMEGATEUSER).is_some();
    let attributes = has_attributes.then(|| codec.attributes(&message));
    map.text("name", job_name(&message));
    put_data(&mut map, info, data, &options, attributes.as_ref(), codec, splices);
    if let Some(attributes) = &attributes {
        attributes.put(map.name("attributes"));
    }
    map.int("createdAt", to_i64(job.created_ms));
    map.int("runAt", to_i64(job.run_ms));
    map.int_or_nil("startedAt", info.active_ms.or(job.started_ms).map(to_i64));
    map.int_or_nil("completedAt", completed_ms(info).map(to_i64));
    map.int("attempts", i64::from(job.attempts));
    map.int("backoff", to_i64(job_options.backoff.delay_ms));
    match job_options.backoff.growth {
        BackoffStrategy::Plain => map.nil("backoffConfig"),
        growth => {
            let mut config = map.map("backoffConfig");
            let stored = options.map("backoff").ok().flatten();
            let usual_type = if growth == BackoffStrategy::Fixed { "fixed" } else { "exponential" };
            if let Some(name) = stored.as_ref().map_or(Some(usual_type), |stored| stored.text("type")) {
                config.text("type", name);
            }
            config.int("delay", to_i64(job_options.backoff.delay_ms));
            if let Some(ms) = stored.as_ref().and_then(max_backoff_ms) {
                config.int("maxDelay", to_i64(ms));
            }
            config.end();
        }
    }
    let dependencies = info.dependencies.as_deref();
    let (needs, children) = dependencies
        .map(|dependencies| (&dependencies.needs[..], &dependencies.children[..]))
        .unwrap_or_default();
    put_string_array(map.name("dependsOn"), needs.iter().map(|id| &**id));
    put_string_array(map.name("childrenIds"), children.iter().map(|id| &**id));
    map.int("childrenCompleted", 0);
    put_stored_option(&mut map, &options, "tags", |buffer| put_array_header(buffer, 0));
    map.number("progress", job.progress);
    map.text_or_nil("progressMessage", job.progress_message.as_deref());
    match &job.stack {
        Some(lines) => put_string_array(map.name("stacktrace"), lines.iter().map(|line| &**line)),
        None => map.nil("stacktrace"),
    }
    match &job_options.repeat {
        Some(repeat) => put_repeat(map.map("repeat"), repeat, &options),
        None => map.nil("repeat"),
    }
    map.bool("durable", options.is_truthy("durable"));
    map.int("lastHeartbeat", to_i64(info.heartbeat_ms.unwrap_or(job.heartbeat_ms)));
    map.int("stallCount", i64::from(job.stalls));
    map.int("priority", i64::from(job_options.priority));
    map.bool("lifo", job_options.newest_first);
    map.int("maxAttempts", i64::from(job_options.max_attempts));
    map.bool("removeOnComplete", job_options.remove_on_complete);
    map.bool("removeOnFail", job_options.remove_on_fail);
    map.int_or_nil("ttl", job_options.ttl_ms.map(to_i64));
    map.int_or_nil("timeout", job_options.timeout_ms.map(to_i64));
    let unique = job_options.unique.as_ref();
    map.text_or_nil("uniqueKey", unique.map(|unique| &*unique.key));
    let message_id = attributes.as_ref().and_then(|_| message.attr(names::ID).or(message.attr(names::JOBID)));
    map.text_or_nil("customId", job.is_named.then_some(&*job.id).or(message_id));
    map.text_or_nil("parentId", dependencies.and_then(|dependencies| dependencies.parent.as_deref()));
    put_stored_option(&mut map, &options, "groupId", |buffer| {
        let header = attributes.as_ref().and_then(|all| all.text(JOB_GROUP_HEADER));
        match header.as_deref().or(message.attr(JOB_GROUP_HEADER)) {
            Some(group) => put_text(buffer, group),
            None => put_nil(buffer),
        }
    });
    put_stored_number(&mut map, &options, "stallTimeout");
    map.int("stackTraceLimit", i64::from(job_options.stack_lines_max));
    put_stored_number(&mut map, &options, "keepLogs");
    put_stored_number(&mut map, &options, "sizeLimit");
    for (name, policy) in [
        ("failParentOnFailure", ChildFailurePolicy::FailsParent),
        ("removeDependencyOnFailure", ChildFailurePolicy::Forgotten),
        ("continueParentOnFailure", ChildFailurePolicy::FreesParent),
        ("ignoreDependencyOnFailure", ChildFailurePolicy::Excused),
    ] {
        map.bool(name, dependencies.is_some_and(|dependencies| dependencies.on_death == policy));
    }
    map.int_or_nil("deduplicationTtl", unique.and_then(|unique| unique.ttl_ms).map(to_i64));
    map.bool("deduplicationExtend", unique.is_some_and(|unique| unique.extend));
    map.bool("deduplicationReplace", unique.is_some_and(|unique| unique.replace));
    put_stored_option(&mut map, &options, "debounceId", put_nil);
    put_stored_number(&mut map, &options, "debounceTtl");
    put_timeline(&mut map, info);
    if detail != JobDetail::Basic {
        let is_ready = matches!(info.state, JobState::Waiting | JobState::Prioritized);
        match detail {
            JobDetail::Paused if is_ready => map.text("state", "paused"),
            JobDetail::Paused | JobDetail::State => map.text("state", state_name(info.state)),
            JobDetail::Outcome | JobDetail::Basic => {}
        }
        if let Some(result) = &job.result {
            map.raw("returnvalue", result);
        }
        let failed = job.steps.iter().rev().find(|step| step.state == JobState::Failed);
        if let Some(error) = failed.and_then(|step| step.error.as_deref()).filter(|error| !error.is_empty()) {
            map.text("failedReason", error);
        }
    }
    map.end();
}

/// Writes the current repeat settings. Options without effect are echoed from `options`.
fn put_repeat(mut map: MapWriter<'_>, repeat: &JobRepeat, options: &Fields<'_>) {
    let options = options.map("repeat").ok().flatten().unwrap_or_default();
    match &repeat.timing {
        Timing::Every(every_ms) => map.int("every", to_i64(*every_ms)),
        Timing::Pattern { text, zone, .. } => {
            map.text("pattern", text);
            if let Some(zone) = zone {
                map.text("tz", zone);
            }
        }
    }
    map.int("count", to_i64(repeat.count));
    for (name, number) in [
        ("limit", repeat.max),
        ("startDate", repeat.from_ms),
        ("endDate", repeat.until_ms),
        ("prevMillis", repeat.last_ms),
        ("offset", Some(repeat.offset_ms).filter(|offset_ms| *offset_ms > 0)),
    ] {
        if let Some(number) = number {
            map.int(name, to_i64(number));
        }
    }
    for name in ["immediately", "jobId"] {
        if let Some(raw) = options.raw(name) {
            map.raw(name, raw.bytes());
        }
    }
    map.end();
}

/// Returns the completion time, which failed jobs do not have.
fn completed_ms(info: &JobInfo) -> Option<u64> {
    info.job.finished_ms.filter(|_| info.state == JobState::Completed)
}

/// Writes the `data` field. The data is spliced unless the job's name or its changed dependencies must be
/// merged into it.
fn put_data(
    map: &mut MapWriter<'_>,
    info: &JobInfo,
    (header, bytes): (BytesMut, Bytes),
    options: &Fields<'_>,
    attributes: Option<&Attributes>,
    codec: &JobCodec,
    splices: Option<&mut Vec<Splice>>,
) {
    let name_in_data = codec.is_legacy && options.is_truthy(LEGACY);
    let changed = info.dependencies.as_deref().filter(|dependencies| dependencies.is_changed);
    let changed_data = codec.attributes_key.as_deref().filter(|_| header.is_empty()).and_then(|key| {
        attributes.and_then(|attributes| attributes.insert_into(&bytes, key)).or_else(|| {
            Some((
                BytesMut::new(),
                Attributes::correct_user(&bytes, key, info.frame.attr(names::FRAMEGATEUSER))?,
            ))
        })
    });
    let (header, bytes) = changed_data.unwrap_or((header, bytes));
    let has_data = !header.is_empty() || !bytes.is_empty();
    if let Some(splices) = splices.filter(|_| has_data && !name_in_data && changed.is_none()) {
        let buffer = map.name("data");
        buffer.extend_from_slice(&header);
        return splices.push(Splice { offset: buffer.len(), bytes });
    }
    let mut data = join_value(&header, bytes);
    if let Some(changed) = changed.and_then(|dependencies| with_dependencies(&data, dependencies)) {
        data = changed.into();
    }
    let Some(raw) = Raw::parse(&data) else { return };
    match name_in_data.then(|| with_name(raw, job_name(&info.frame))).flatten() {
        Some(named) => map.raw("data", &named),
        None => map.raw("data", &data),
    }
}

fn put_timeline(map: &mut MapWriter<'_>, info: &JobInfo) {
    let active =
        info.active_ms.map(|at_ms| JobStep { state: JobState::Active, at_ms, error: None, attempt: None });
    let buffer = map.name("timeline");
    put_array_header(buffer, info.job.steps.len() + usize::from(active.is_some()));
    for step in info.job.steps.iter().chain(&active) {
        let mut entry = MapWriter::begin(buffer);
        entry.text("state", state_name(step.state));
        entry.int("timestamp", to_i64(step.at_ms));
        if let Some(error) = &step.error {
            entry.text("error", error);
        }
        if let Some(attempt) = step.attempt {
            entry.int("attempt", i64::from(attempt));
        }
        entry.end();
    }
}

/// Echoes a stored option, or writes a default if the producer did not set it.
#[inline]
fn put_stored_option(
    map: &mut MapWriter<'_>,
    options: &Fields<'_>,
    name: &str,
    put_default: impl FnOnce(&mut BytesMut),
) {
    match options.raw(name) {
        Some(raw) => map.raw(name, raw.bytes()),
        None => put_default(map.name(name)),
    }
}

/// Echoes a stored numeric option. A numeric string is reported as its number.
#[inline]
fn put_stored_number(map: &mut MapWriter<'_>, options: &Fields<'_>, name: &str) {
    match options.item(name).and_then(numeric) {
        Some(number) => map.number(name, number),
        None => put_stored_option(map, options, name, put_nil),
    }
}

/// Appends the DLQ entry of a failed job.
pub(crate) fn put_dlq_entry(buffer: &mut BytesMut, info: &JobInfo, codec: &JobCodec) {
    let job = &info.job;
    let mut map = MapWriter::begin(buffer);
    put_job(map.name("job"), info, JobDetail::Basic, codec);
    let entered_ms = job.finished_ms.unwrap_or(job.created_ms);
    map.int("enteredAt", to_i64(entered_ms));
    let last = job.failures.last();
    map.text("reason", failure_reason(info));
    map.text_or_nil("error", last.and_then(|failure| failure.error.as_deref()));
    let buffer = map.name("attempts");
    put_array_header(buffer, job.failures.len());
    for failure in &job.failures {
        let mut entry = MapWriter::begin(buffer);
        entry.int("attempt", i64::from(failure.attempt));
        entry.int("startedAt", to_i64(failure.started_ms));
        entry.int("failedAt", to_i64(failure.failed_ms));
        entry.text("reason", reason(failure.reason));
        entry.text_or_nil("error", failure.error.as_deref());
        let duration_ms = match failure.reason {
            JobReason::Discarded => 0,
            _ => failure.failed_ms.saturating_sub(failure.started_ms),
        };
        entry.int("duration", to_i64(duration_ms));
        entry.end();
    }
    map.int("retryCount", i64::from(job.auto_retries));
    map.int_or_nil("lastRetryAt", job.auto_retried_ms.map(to_i64));
    map.int_or_nil("nextRetryAt", info.queue_policy.auto_retry_ms(job).map(to_i64));
    map.int_or_nil("expiresAt", info.queue_policy.removal_ms(job).map(to_i64));
    map.end();
}

pub(crate) fn failure_reason(info: &JobInfo) -> &'static str {
    info.job.failures.last().map_or("unknown", |failure| reason(failure.reason))
}
