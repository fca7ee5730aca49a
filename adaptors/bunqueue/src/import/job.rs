//! Converts a stored bunqueue job to a `RestoredJob`. Its options are parsed like those of a new job.

use std::sync::Arc;

use bytes::Bytes;
use framegate_broker::{Job, JobFailure, JobPhase, JobReason, JobStep, JobUnique, NewJob, RestoredJob};

use super::dependencies::list_dependencies;
use crate::codec::{Item, JobCodec, Map, Raw, as_map};
use crate::commands::{CommandError, Fields, JobInput, checked_queue};
use crate::handlers::new_job;
use crate::reply::job::{parse_state, reason};

/// Each PUSH option and the stored field that supplies it.
const OPTIONS: [(&str, &str); 27] = [
    ("name", "name"),
    ("data", "data"),
    ("priority", "priority"),
    ("timestamp", "createdAt"),
    ("maxAttempts", "maxAttempts"),
    ("backoff", "backoff"),
    ("ttl", "ttl"),
    ("timeout", "timeout"),
    ("uniqueKey", "uniqueKey"),
    ("dependsOn", "dependsOn"),
    ("parentId", "parentId"),
    ("childrenIds", "childrenIds"),
    ("groupId", "groupId"),
    ("lifo", "lifo"),
    ("removeOnComplete", "removeOnComplete"),
    ("removeOnFail", "removeOnFail"),
    ("stallTimeout", "stallTimeout"),
    ("stackTraceLimit", "stackTraceLimit"),
    ("keepLogs", "keepLogs"),
    ("sizeLimit", "sizeLimit"),
    ("debounceId", "debounceId"),
    ("debounceTtl", "debounceTtl"),
    ("repeat", "repeat"),
    ("failParentOnFailure", "failParentOnFailure"),
    ("removeDependencyOnFailure", "removeDependencyOnFailure"),
    ("continueParentOnFailure", "continueParentOnFailure"),
    ("ignoreDependencyOnFailure", "ignoreDependencyOnFailure"),
];

/// A job's state in the database.
pub(super) enum StoredState<'a> {
    /// Waiting or delayed.
    Queued,
    /// Active when the server stopped.
    Active,
    /// Waiting for dependencies.
    Dependent,
    /// Completed, with its result.
    Completed(Option<&'a [u8]>),
    /// Failed, with its DLQ entry.
    Dead(&'a Fields<'a>),
}

/// Parses a job, failing if it violates this server's limits.
pub(super) fn parse_job(
    codec: &JobCodec,
    fields: &Fields<'_>,
    stored_state: &StoredState<'_>,
) -> Result<RestoredJob, CommandError> {
    let id = fields.required_text("id")?;
    let queue = checked_queue(fields)?;
    let mut options = Fields::default();
    options.copy_from(fields, &OPTIONS);
    if let Some(Item::Map(_)) = fields.item("backoffConfig") {
        options.copy_from(fields, &[("backoff", "backoffConfig")]);
    }
    // Do not store default values as if the producer had set them.
    if fields.is_truthy("durable") {
        options.copy_from(fields, &[("durable", "durable")]);
    }
    if matches!(fields.item("tags"), Some(Item::List(tags)) if tags.count() > 0) {
        options.copy_from(fields, &[("tags", "tags")]);
    }
    let NewJob { frame, options: mut job_options, dependencies, group, .. } =
        new_job(codec, &queue, &JobInput::read_unchecked(&options, "jobId")?, &options)?;
    let created_ms = unsigned(fields, "createdAt").unwrap_or(0);
    if let Some(unique) = &mut job_options.unique {
        let ttl_ms = unsigned(fields, "deduplicationTtl").filter(|ttl_ms| *ttl_ms > 0);
        *unique = JobUnique {
            key: Arc::clone(&unique.key),
            until_ms: ttl_ms.map(|ttl_ms| created_ms.saturating_add(ttl_ms)),
            ttl_ms,
            extend: fields.is_truthy("deduplicationExtend"),
            replace: fields.is_truthy("deduplicationReplace"),
        };
    }
    // The failure history is in the DLQ entry, or in the retry state of a job that has left the DLQ. The
    // field "earlier" holds that state, from the column `dlq_retry_state`.
    let retry_state = fields.map("earlier")?.unwrap_or_default();
    let history = if let StoredState::Dead(entry) = stored_state { entry } else { &retry_state };
    let (phase, finished_ms) = match stored_state {
        StoredState::Queued | StoredState::Active => (JobPhase::Queued, None),
        StoredState::Dependent => (JobPhase::Dependent, None),
        StoredState::Completed(_) => {
            (JobPhase::Completed, unsigned(fields, "completedAt").or(Some(created_ms)))
        }
        StoredState::Dead(entry) => (JobPhase::Failed, unsigned(entry, "enteredAt").or(Some(created_ms))),
    };
    let result = match stored_state {
        StoredState::Completed(Some(result)) => Raw::parse(result).filter(|raw| !raw.is_undefined()),
        _ => None,
    };
    let count = |source: &Fields<'_>, name: &str| {
        u32::try_from(unsigned(source, name).unwrap_or(0)).unwrap_or(u32::MAX)
    };
    let lines = fields.texts("stacktrace").ok().flatten();
    let job = Job {
        id: Arc::from(id),
        queue,
        phase,
        is_named: fields.text("customId").is_some(),
        is_plain_message: false,
        options: job_options,
        created_ms,
        run_ms: unsigned(fields, "runAt").unwrap_or(created_ms),
        started_ms: unsigned(fields, "startedAt").filter(|_| !matches!(stored_state, StoredState::Active)),
        finished_ms,
        attempts: count(fields, "attempts"),
        stalls: count(fields, "stallCount"),
        auto_retries: count(history, "retryCount"),
        auto_retried_ms: unsigned(history, "lastRetryAt"),
        heartbeat_ms: unsigned(fields, "lastHeartbeat").unwrap_or(created_ms),
        progress: match fields.item("progress") {
            Some(Item::Int(number)) => number as f64,
            Some(Item::Float(number) | Item::BigInt(number)) => number,
            _ => 0.0,
        },
        progress_message: fields.text("progressMessage").map(Arc::from),
        stack: lines.map(|lines| lines.into_iter().map(Arc::from).collect()),
        result: result.map(|raw| Bytes::copy_from_slice(raw.bytes())),
        steps: maps(fields, "timeline").filter_map(step).collect(),
        failures: maps(history, "attempts").map(failure).collect(),
        logs: Vec::new(),
    };
    let group = group.map(|group| group.name);
    let parent = dependencies.parent.clone().map(|parent| (parent, dependencies.parent_queue.clone()));
    Ok(RestoredJob {
        job,
        frame,
        group,
        parent,
        on_death: dependencies.on_death,
        needs: list_dependencies(&dependencies),
    })
}

/// Reads an optional time or count.
fn unsigned(fields: &Fields<'_>, name: &str) -> Option<u64> {
    fields.lenient_int(name).map(|number| u64::try_from(number).unwrap_or(0))
}

/// Iterates over the maps in an optional list.
fn maps<'a>(fields: &Fields<'a>, name: &str) -> impl Iterator<Item = Map<'a>> + use<'a> {
    let list = fields.list(name).ok().flatten();
    list.into_iter().flatten().filter_map(as_map)
}

fn step(map: Map<'_>) -> Option<JobStep> {
    let fields = Fields::new(map);
    Some(JobStep {
        state: parse_state(fields.text("state")?)?,
        at_ms: unsigned(&fields, "timestamp")?,
        error: fields.text("error").map(Arc::from),
        attempt: unsigned(&fields, "attempt").and_then(|attempt| u32::try_from(attempt).ok()),
    })
}

fn failure(map: Map<'_>) -> JobFailure {
    let fields = Fields::new(map);
    let known = [
        JobReason::Explicit,
        JobReason::Attempts,
        JobReason::Timeout,
        JobReason::Stalled,
        JobReason::Discarded,
    ];
    let name = fields.text("reason").unwrap_or_default();
    JobFailure {
        attempt: u32::try_from(unsigned(&fields, "attempt").unwrap_or(0)).unwrap_or(u32::MAX),
        started_ms: unsigned(&fields, "startedAt").unwrap_or(0),
        failed_ms: unsigned(&fields, "failedAt").unwrap_or(0),
        reason: known.into_iter().find(|known| reason(*known) == name).unwrap_or(JobReason::Discarded),
        error: fields.text("error").map(Arc::from),
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use framegate_broker::JobState;

    use super::*;
    use crate::adaptor::{job_name, parse_fields};
    use crate::codec::{MapWriter, put_array_header, put_int};

    fn codec() -> JobCodec {
        JobCodec::new(&framegate_adaptor_api::adaptor::Adaptors::collect().unwrap(), &Default::default())
    }

    /// Encodes a job with most fields set.
    fn stored_job() -> BytesMut {
        let mut buffer = BytesMut::new();
        let mut map = MapWriter::begin(&mut buffer);
        [("id", "j1"), ("queue", "mails"), ("name", "welcome"), ("uniqueKey", "k"), ("parentId", "p")]
            .into_iter()
            .for_each(|(name, text)| map.text(name, text));
        for (name, number) in [
            ("createdAt", 1_700_000_000_000),
            ("runAt", 1_700_000_005_000),
            ("startedAt", 1_700_000_001_000),
            ("priority", 7),
            ("attempts", 2),
            ("backoff", 250),
            ("deduplicationTtl", 60_000),
        ] {
            map.int(name, number);
        }
        put_int(map.name("data"), 5);
        let mut backoff = map.map("backoffConfig");
        backoff.text("type", "fixed");
        backoff.int("delay", 250);
        backoff.end();
        let timeline = map.name("timeline");
        put_array_header(timeline, 2);
        for state in ["delayed", "something new"] {
            let mut step = MapWriter::begin(timeline);
            step.text("state", state);
            step.int("timestamp", 9);
            step.end();
        }
        map.end();
        buffer
    }

    #[test]
    fn stored_fields_are_restored() {
        let buffer = stored_job();
        let parsed = parse_job(&codec(), &parse_fields(&buffer), &StoredState::Queued).expect("read");
        let job = &parsed.job;
        assert_eq!((&*job.id, &*job.queue, job.phase), ("j1", "mails", JobPhase::Queued));
        let data = codec().data(&parsed.frame).expect("convert");
        assert_eq!((job_name(&parsed.frame), &data[..]), ("welcome", &[5][..]));
        assert_eq!((job.created_ms, job.run_ms), (1_700_000_000_000, 1_700_000_005_000));
        assert_eq!((job.attempts, job.options.priority, job.started_ms), (2, 7, Some(1_700_000_001_000)));
        let active = parse_job(&codec(), &parse_fields(&buffer), &StoredState::Active).expect("read");
        assert_eq!((active.job.phase, active.job.started_ms), (JobPhase::Queued, None));
        let unique = job.options.unique.as_ref().expect("a key");
        assert_eq!((&*unique.key, unique.until_ms), ("k", Some(1_700_000_060_000)));
        assert_eq!(job.options.backoff.growth, framegate_broker::BackoffStrategy::Fixed);
        assert_eq!(job.steps.iter().map(|step| step.state).collect::<Vec<_>>(), [JobState::Delayed]);
        assert_eq!(parsed.parent, Some(("p".into(), None)));
    }

    #[test]
    fn invalid_job_is_rejected_with_a_reason() {
        let mut buffer = BytesMut::new();
        let mut map = MapWriter::begin(&mut buffer);
        map.text("id", "j1");
        map.text("queue", "no such name");
        map.end();
        let error = parse_job(&codec(), &parse_fields(&buffer), &StoredState::Queued).expect_err("refused");
        assert_eq!(error, CommandError::from("Queue name contains invalid characters"));
    }
}
