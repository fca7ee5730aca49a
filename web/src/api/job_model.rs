//! The responses that describe jobs and job queues.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_adaptor_api::adaptor::readable;
#[cfg(feature = "schema")]
use framegate_adaptor_api::internal::JOB_STATES;
use framegate_adaptor_api::internal::state_name;
use framegate_adaptor_api::payload::{MSGPACK, MediaClass};
use framegate_broker::{JobId, JobInfo, JobQueueStats, JobReason};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

/// The largest payload that a response includes. Larger data and results are reported by size only.
const PAYLOAD_BYTES_MAX: usize = 64 * 1024;

/// Describes why an attempt failed.
fn reason(reason: JobReason) -> &'static str {
    match reason {
        JobReason::Explicit => "failed",
        JobReason::Attempts => "last attempt failed",
        JobReason::Timeout => "took too long",
        JobReason::Stalled => "worker was silent",
        JobReason::Discarded => "discarded",
    }
}

/// The number of jobs in each state.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct JobQueue<'a> {
    name: &'a str,
    paused: bool,
    waiting: u64,
    prioritized: u64,
    delayed: u64,
    active: u64,
    completed: u64,
    failed: u64,
    dependent: u64,
    /// All completions so far, including those of jobs that were not kept.
    completed_total: u64,
}

impl<'a> JobQueue<'a> {
    pub(super) fn new(stats: &'a JobQueueStats) -> Self {
        let counts = &stats.counts;
        Self {
            name: stats.name.as_str(),
            paused: counts.is_paused,
            waiting: counts.waiting,
            prioritized: counts.prioritized,
            delayed: counts.delayed,
            active: counts.active,
            completed: counts.completed,
            failed: counts.failed,
            dependent: counts.dependent,
            completed_total: stats.ended[0],
        }
    }
}

/// A job as lists show it. Times are in Unix milliseconds.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct JobSummary<'a> {
    id: &'a str,
    queue: &'a str,
    #[serde(rename = "type")]
    kind: Option<&'a str>,
    #[cfg_attr(feature = "schema", schemars(extend("enum" = JOB_STATES.map(|(_, name)| name))))]
    state: &'a str,
    priority: i32,
    attempts: u32,
    attempts_max: u32,
    created_ms: u64,
    run_ms: u64,
    started_ms: Option<u64>,
    finished_ms: Option<u64>,
    /// The error message of the last failed attempt.
    error: Option<&'a str>,
}

impl<'a> JobSummary<'a> {
    pub(super) fn new(info: &'a JobInfo) -> Self {
        let job = &info.job;
        Self {
            id: &job.id,
            queue: job.queue.as_str(),
            kind: info.frame.attr("type"),
            state: state_name(info.state),
            priority: job.options.priority,
            attempts: job.attempts,
            attempts_max: job.options.max_attempts,
            created_ms: job.created_ms,
            run_ms: job.run_ms,
            started_ms: info.active_ms.or(job.started_ms),
            finished_ms: job.finished_ms,
            error: job.failures.last().and_then(|failure| failure.error.as_deref()),
        }
    }
}

/// A job with its data, result, history, log and dependencies.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Job"))]
pub(super) struct JobDetails<'a> {
    #[serde(flatten)]
    summary: JobSummary<'a>,
    /// The media type of the data and the result.
    media_type: &'a str,
    data: JobData<'a>,
    result: Option<JobData<'a>>,
    progress: f64,
    progress_text: Option<&'a str>,
    stalls: u32,
    stack: Option<Vec<&'a str>>,
    steps: Vec<JobStep<'a>>,
    failures: Vec<JobFailure<'a>>,
    log: Vec<JobLogLine<'a>>,
    parent: Option<&'a str>,
    children: Vec<&'a str>,
    needs: Vec<&'a str>,
}

#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct JobStep<'a> {
    #[cfg_attr(feature = "schema", schemars(extend("enum" = JOB_STATES.map(|(_, name)| name))))]
    state: &'a str,
    time_ms: u64,
    error: Option<&'a str>,
}

#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct JobFailure<'a> {
    attempt: u32,
    started_ms: u64,
    failed_ms: u64,
    reason: &'a str,
    error: Option<&'a str>,
}

#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct JobLogLine<'a> {
    time_ms: u64,
    level: &'a str,
    text: &'a str,
}

impl<'a> JobDetails<'a> {
    pub(super) fn new(info: &'a JobInfo) -> Self {
        let job = &info.job;
        let frame = &info.frame;
        let dependencies = info.dependencies.as_deref();
        let media_type = frame.attr("datacontenttype").unwrap_or_default();
        let steps = job.steps.iter().map(|step| JobStep {
            state: state_name(step.state),
            time_ms: step.at_ms,
            error: step.error.as_deref(),
        });
        let failures = job.failures.iter().map(|failure| JobFailure {
            attempt: failure.attempt,
            started_ms: failure.started_ms,
            failed_ms: failure.failed_ms,
            reason: reason(failure.reason),
            error: failure.error.as_deref(),
        });
        let log = job.logs.iter().map(|line| JobLogLine {
            time_ms: line.at_ms,
            level: ["info", "warn"].get(usize::from(line.level)).copied().unwrap_or("error"),
            text: &line.text,
        });
        let texts = |texts: &'a [JobId]| -> Vec<&'a str> { texts.iter().map(|text| &**text).collect() };
        Self {
            summary: JobSummary::new(info),
            media_type,
            data: JobData::new(media_type, frame.data()),
            result: job.result.as_deref().map(|result| JobData::of_result(media_type, result)),
            progress: job.progress,
            progress_text: job.progress_message.as_deref(),
            stalls: job.stalls,
            stack: job.stack.as_deref().map(texts),
            steps: steps.collect(),
            failures: failures.collect(),
            log: log.collect(),
            parent: dependencies.and_then(|dependencies| dependencies.parent.as_deref()),
            children: dependencies.map(|dependencies| texts(&dependencies.children)).unwrap_or_default(),
            needs: dependencies.map(|dependencies| texts(&dependencies.needs)).unwrap_or_default(),
        }
    }
}

/// The size of a payload and, up to 64 KiB, its content as `json`, `text` or `base64`.
#[derive(Default, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct JobData<'a> {
    bytes: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    json: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

impl<'a> JobData<'a> {
    pub(super) fn new(media_type: &str, data: &'a [u8]) -> Self {
        let size = Self { bytes: data.len(), ..Self::default() };
        if data.len() > PAYLOAD_BYTES_MAX {
            return size;
        }
        if let Some(value) = readable(media_type, data) {
            // A `Value` rounds long decimals, and integers above 64 bits.
            let is_json = MediaClass::of(media_type) == MediaClass::Json;
            let json = if is_json { serde_json::from_slice(data) } else { to_raw_value(&value) };
            return Self { json: json.ok(), ..size };
        }
        match std::str::from_utf8(data) {
            Ok(text) => Self { text: Some(text), ..size },
            Err(_) => Self { base64: Some(STANDARD.encode(data)), ..size },
        }
    }

    /// The bundled job protocol stores every result as MessagePack, whatever the `media_type` of the job's data.
    fn of_result(media_type: &str, result: &'a [u8]) -> Self {
        let packed = Self::new(MSGPACK, result);
        if packed.json.is_some() { packed } else { Self::new(media_type, result) }
    }
}

/// Returns whether a job's id, name, last error or data contains a text, in any case. MessagePack is searched as JSON.
pub(super) fn contains(info: &JobInfo, lowercase: &str) -> bool {
    let matches = |text: &str| text.to_lowercase().contains(lowercase);
    let JobSummary { id, kind, error, .. } = JobSummary::new(info);
    let data = info.frame.data();
    let media_type = info.frame.attr("datacontenttype").unwrap_or_default();
    [Some(id), kind, error].into_iter().flatten().any(matches)
        || matches(&String::from_utf8_lossy(data))
        || JobData::new(media_type, data).json.is_some_and(|json| matches(json.get()))
}
