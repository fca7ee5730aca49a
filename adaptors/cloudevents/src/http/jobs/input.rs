//! Reads a job's data and options. `prefix` is the JSON pointer of the job within the request.
//!
//! Unknown members have already been refused, against the OpenAPI document.

use framegate_adaptor_api::internal::job_frame;
use framegate_adaptor_api::util::read_object;
use framegate_broker::limits::{JOB_BACKOFF_MS_MAX, JOB_ID_BYTES_MAX};
use framegate_broker::{JobBackoff, JobId, JobOptions, Name, NewGroup, NewJob};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_path_to_error::Segment;

use crate::event::{Location, check_value, to_unix_ms};
use crate::http::problem::Problem;
use crate::limits::{JOB_ATTEMPTS_MAX, JOB_DATA_DEPTH_MAX, JOB_DURATION_MAX, JOB_NAME_BYTES_MAX};

pub(super) const DURATION_MS_MAX: u64 = JOB_DURATION_MAX.as_secs() * 1000;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct JobInput<'a> {
    #[serde(deserialize_with = "present")]
    id: Option<String>,
    #[serde(deserialize_with = "present")]
    name: Option<String>,
    #[serde(borrow, deserialize_with = "present")]
    data: Option<&'a RawValue>,
    #[serde(deserialize_with = "present")]
    delay: Option<u64>,
    #[serde(deserialize_with = "present")]
    run_at: Option<String>,
    priority: i32,
    #[serde(deserialize_with = "present")]
    attempts: Option<u64>,
    #[serde(deserialize_with = "present")]
    backoff: Option<u64>,
    #[serde(deserialize_with = "present")]
    timeout: Option<u64>,
    #[serde(deserialize_with = "present")]
    group_id: Option<String>,
    remove_on_complete: bool,
    remove_on_fail: bool,
}

/// Tells `null` from a missing member. JavaScript writes an invalid date or number as `null`, which is no default.
pub(super) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

impl JobInput<'_> {
    /// Validates the job. `now_ms` is the calendar time.
    pub(super) fn into_job(self, queue: Name, now_ms: u64, prefix: &str) -> Result<NewJob, Problem> {
        let Self { id, name, data, group_id, priority, remove_on_complete, remove_on_fail, .. } = &self;
        check_name(prefix, "id", id.as_deref(), JOB_ID_BYTES_MAX)?;
        check_name(prefix, "name", name.as_deref(), JOB_NAME_BYTES_MAX)?;
        check_name(prefix, "groupId", group_id.as_deref(), JOB_NAME_BYTES_MAX)?;
        // A URL could not name such a job.
        if let Some(id @ ("." | "..")) = id.as_deref() {
            return Err(invalid(prefix, "id", &format!("has invalid value {id:?}: expected more than dots")));
        }
        let data = data.map(RawValue::get);
        if data.is_some_and(is_too_deep) {
            return Err(invalid(
                prefix,
                "data",
                &format!("is nested deeper than {JOB_DATA_DEPTH_MAX} levels"),
            ));
        }
        let defaults = JobOptions::default();
        let attempts = in_range(prefix, "attempts", self.attempts, 1, JOB_ATTEMPTS_MAX.into())?;
        let backoff_ms = in_range(prefix, "backoff", self.backoff, 0, JOB_BACKOFF_MS_MAX)?;
        let options = JobOptions {
            priority: *priority,
            max_attempts: attempts.and_then(|count| count.try_into().ok()).unwrap_or(defaults.max_attempts),
            backoff: JobBackoff {
                delay_ms: backoff_ms.unwrap_or(defaults.backoff.delay_ms),
                ..defaults.backoff
            },
            timeout_ms: in_range(prefix, "timeout", self.timeout, 1, DURATION_MS_MAX)?,
            remove_on_complete: *remove_on_complete,
            remove_on_fail: *remove_on_fail,
            ..defaults
        };
        let delay_ms = delay_ms(self.delay, self.run_at.as_deref(), now_ms, prefix)?.unwrap_or(0);
        Ok(NewJob {
            id: id.as_deref().map(JobId::from),
            has_custom_id: id.is_some(),
            delay_ms,
            // The delay counts from the creation time, so this keeps `runAt` exact.
            created_ms: (self.run_at.is_some() && delay_ms > 0).then_some(now_ms),
            options,
            group: group_id.as_deref().map(|name| NewGroup { name: name.into(), max: None }),
            ..NewJob::new(queue, job_frame(name.as_deref(), group_id.as_deref(), data)?)
        })
    }
}

pub(super) fn parse<'a, T: Deserialize<'a>>(json: &'a [u8], prefix: &str) -> Result<T, Problem> {
    read_object(json).map_err(|error| {
        // Tracking the path is slow, so only a failure does it.
        let tracked =
            serde_path_to_error::deserialize::<_, T>(&mut serde_json::Deserializer::from_slice(json));
        if let Some(located) = tracked.err().filter(|located| located.inner().is_data())
            && let Some(Segment::Map { key }) = located.path().iter().next()
        {
            return invalid(prefix, key, &format!("is invalid: {error}"));
        }
        let place = if prefix.is_empty() { "the body" } else { prefix };
        Problem::new(400, "bad_request", format!("{place} is invalid: {error}"))
    })
}

pub(super) fn invalid(prefix: &str, member: &str, detail: &str) -> Problem {
    Problem::at(Location::member(prefix, member), detail)
}

/// Returns the delay that either `delay` or `runAt` sets. A time in the past means no delay.
pub(super) fn delay_ms(
    delay: Option<u64>,
    run_at: Option<&str>,
    now_ms: u64,
    prefix: &str,
) -> Result<Option<u64>, Problem> {
    let Some(text) = run_at else { return in_range(prefix, "delay", delay, 0, DURATION_MS_MAX) };
    if delay.is_some() {
        return Err(invalid(prefix, "runAt", "cannot be combined with delay"));
    }
    let delay_ms = to_unix_ms(text).map(|at_ms| at_ms.max(0).unsigned_abs().saturating_sub(now_ms));
    delay_ms.filter(|ms| *ms <= DURATION_MS_MAX).map(Some).ok_or_else(|| {
        let days = JOB_DURATION_MAX.as_secs() / 86_400;
        let detail =
            format!("has invalid value \"{text:.40}\": expected an RFC 3339 time within {days} days");
        invalid(prefix, "runAt", &detail)
    })
}

pub(super) fn in_range(
    prefix: &str,
    member: &str,
    value: Option<u64>,
    min: u64,
    max: u64,
) -> Result<Option<u64>, Problem> {
    match value {
        Some(value) if !(min..=max).contains(&value) => {
            Err(invalid(prefix, member, &format!("has invalid value {value}: expected {min} to {max}")))
        }
        value => Ok(value),
    }
}

/// Checks a text that a worker receives as an attribute of an event.
fn check_name(prefix: &str, member: &str, text: Option<&str>, bytes_max: usize) -> Result<(), Problem> {
    let Some(text) = text else { return Ok(()) };
    if text.is_empty() || text.len() > bytes_max {
        return Err(invalid(prefix, member, &format!("has {} bytes: expected 1 to {bytes_max}", text.len())));
    }
    check_value("jobid", text).map_err(|reason| invalid(prefix, member, reason))
}

/// Returns whether valid JSON is too deep to be converted, so that some workers would receive it as a string.
fn is_too_deep(json: &str) -> bool {
    let mut depth = 0_usize;
    let mut is_in_string = false;
    let mut bytes = json.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b'[' | b'{' if !is_in_string => depth += 1,
            b']' | b'}' if !is_in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > JOB_DATA_DEPTH_MAX {
            return true;
        }
    }
    false
}
