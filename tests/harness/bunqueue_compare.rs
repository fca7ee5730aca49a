//! Compares a server's replies with replies recorded from bunqueue.
//!
//! Generated ids and tokens may differ, but must map one-to-one to the recorded ones. A timestamp must lie in
//! the interval in which the server could have produced it, and must not change unless the recorded one does.
//! Everything else must be equal. An `undefined` field equals a missing one.

use std::collections::HashMap;

use crate::bunqueue::Value;

/// The range of timestamps generated during the recording. Smaller values came from a request.
const RECORDED_MS: std::ops::Range<f64> = 1_790_000_000_000.0..1_900_000_000_000.0;
/// Fields that hold a future time.
const FUTURE_TIMES: [&str; 4] = ["runAt", "nextRun", "nextRetryAt", "expiresAt"];
/// Tolerance for a future time, in addition to the retry jitter of 50 %.
const FUTURE_SLACK_MS: f64 = 1500.0;
/// Measurements that differ between runs and only need to be non-negative.
const MEASUREMENTS: [&str; 8] = [
    "uptime",
    "pushPerSec",
    "pullPerSec",
    "avgLatencyMs",
    "avgProcessingMs",
    "memoryUsageMb",
    "sqliteSizeMb",
    "activeConnections",
];
/// Fields that hold a remaining time in ms.
const REMAINING_TIMES: [&str; 2] = ["rateLimitTtl", "ttl"];
/// How much of a remaining time may have elapsed during the recording.
const RECORDED_ELAPSED_MS: f64 = 5000.0;
/// How much of a recorded attempt's duration may be latency, which a faster replay does not have.
const RECORDED_LATENCY_MS: f64 = 50.0;
/// The length of a hyphenated UUID.
const ID_BYTES: usize = 36;

/// The time span of an exchange, in Unix ms.
#[derive(Debug, Clone, Copy)]
pub struct Interval {
    /// The time before the request was sent.
    pub sent_ms: f64,
    /// The time after the reply was read.
    pub received_ms: f64,
}

/// Tracks ids and timestamps across the replies of one replay.
#[derive(Debug, Default, Clone)]
pub struct Comparer {
    /// Maps recorded ids to the server's ids.
    to_actual: HashMap<String, String>,
    /// Maps the server's ids to recorded ids.
    to_recorded: HashMap<String, String>,
    /// The recorded and the actual timestamp, by object and field.
    times: HashMap<String, (f64, f64)>,
    /// When each id first appeared in a request or reply.
    first_seen: HashMap<String, f64>,
    /// The job id in the current request.
    requested_job: Option<String>,
    /// The latest recorded timestamp that is not a future time.
    recorded_now: f64,
}

impl Comparer {
    /// The recorded request with the server's ids in place of the recorded ones.
    #[must_use]
    pub fn request(&self, recorded: &Value) -> Value {
        match recorded {
            Value::Text(text) => Value::Text(self.translate(text)),
            Value::List(values) => Value::List(values.iter().map(|value| self.request(value)).collect()),
            Value::Map(entries) => Value::Map(
                entries.iter().map(|(key, value)| (self.translate(key), self.request(value))).collect(),
            ),
            other => other.clone(),
        }
    }

    /// Notes the ids of a request that is about to be sent.
    pub fn sending(&mut self, request: &Value, sent_ms: f64) {
        self.track_ids(request, sent_ms);
        self.requested_job = match request.get("id") {
            Value::Text(id) => Some(id.clone()),
            _ => None,
        };
    }

    /// Sets the start time of a recording whose first replies contain only future times.
    pub fn began(&mut self, recorded_ms: f64) {
        self.recorded_now = recorded_ms;
    }

    /// Compares a reply with the recorded one.
    ///
    /// # Errors
    /// The first difference, with its path.
    pub fn reply(&mut self, recorded: &Value, actual: &Value, interval: Interval) -> Result<(), String> {
        self.track_ids(actual, interval.sent_ms);
        self.recorded_now = latest_timestamp(recorded, "", self.recorded_now);
        self.compare_value("reply", "", "", recorded, actual, interval)
    }

    fn translate(&self, text: &str) -> String {
        let mut out = String::new();
        for part in split_ids(text) {
            out.push_str(match part {
                Part::Id(id) => self.to_actual.get(id).map_or(id, String::as_str),
                Part::Text(text) => text,
            });
        }
        out
    }

    fn track_ids(&mut self, value: &Value, at_ms: f64) {
        match value {
            Value::Text(text) if text.len() <= 64 => {
                self.first_seen.entry(text.clone()).or_insert(at_ms);
            }
            Value::List(values) => values.iter().for_each(|value| self.track_ids(value, at_ms)),
            Value::Map(entries) => entries.iter().for_each(|(_, value)| self.track_ids(value, at_ms)),
            _ => {}
        }
    }

    /// Compares two values recursively. `path` locates them in error messages, and `name` is their field
    /// name. `owner` identifies the enclosing object across replies: its id, then one line per nested key.
    fn compare_value(
        &mut self,
        path: &str,
        name: &str,
        owner: &str,
        recorded: &Value,
        actual: &Value,
        interval: Interval,
    ) -> Result<(), String> {
        let mismatch = || Err(format!("{path}: {actual:?} where {recorded:?} was recorded"));
        match (recorded, actual) {
            (_, Value::Big(_)) => Err(format!("{path}: a 64-bit integer, which clients cannot read")),
            (Value::Text(a), Value::Text(b)) => self.compare_text(path, a, b),
            (Value::Number(a), Value::Number(b)) => self.compare_number(path, name, owner, *a, *b, interval),
            (Value::List(a), Value::List(b)) => {
                if a.len() != b.len() {
                    return Err(format!("{path}: {} elements where {} were recorded", b.len(), a.len()));
                }
                for (index, (a, b)) in a.iter().zip(b).enumerate() {
                    self.compare_value(
                        &format!("{path}[{index}]"),
                        name,
                        &format!("{owner}\n{index}"),
                        a,
                        b,
                        interval,
                    )?;
                }
                Ok(())
            }
            (Value::Map(a), Value::Map(b)) => {
                let object_id = ["id", "jobId", "name"].map(|key| recorded.get(key));
                let id =
                    object_id.into_iter().chain([recorded.get("job").get("id")]).find_map(|id| match id {
                        Value::Text(id) => Some(id.clone()),
                        _ => None,
                    });
                let owner = id.unwrap_or_else(|| format!("{owner}\n{name}"));
                for (key, a) in a.iter().filter(|(key, value)| *value != Value::Absent && key != "_state") {
                    let actual_key = self.translate_key(path, key)?;
                    let b = actual.get(&actual_key);
                    self.compare_value(&format!("{path}.{key}"), key, &owner, a, b, interval)?;
                }
                let expected =
                    |key: &String| a.iter().any(|(k, v)| *v != Value::Absent && self.translate(k) == *key);
                match b.iter().find(|(key, value)| *value != Value::Absent && !expected(key)) {
                    Some((key, value)) => Err(format!("{path}.{key}: {value:?} where nothing was recorded")),
                    None => Ok(()),
                }
            }
            (a, b) if a == b => Ok(()),
            _ => mismatch(),
        }
    }

    /// Translates a recorded key. Any id in it must have appeared before.
    fn translate_key(&self, path: &str, key: &str) -> Result<String, String> {
        for part in split_ids(key) {
            if let Part::Id(id) = part
                && !self.to_actual.contains_key(id)
            {
                return Err(format!("{path}.{key}: {id} was not seen before"));
            }
        }
        Ok(self.translate(key))
    }

    fn compare_text(&mut self, path: &str, recorded: &str, actual: &str) -> Result<(), String> {
        let a = split_ids(recorded);
        let b = split_ids(actual);
        let mismatch = || Err(format!("{path}: '{actual}' where '{recorded}' was recorded"));
        if a.len() != b.len() {
            return mismatch();
        }
        for (a, b) in a.into_iter().zip(b) {
            match (a, b) {
                (Part::Text(a), Part::Text(b)) if a == b => {}
                (Part::Id(a), Part::Id(b)) => {
                    let known = (
                        self.to_actual.get(a).map(String::as_str),
                        self.to_recorded.get(b).map(String::as_str),
                    );
                    match known {
                        (None, None) => {
                            self.to_actual.insert(a.to_owned(), b.to_owned());
                            self.to_recorded.insert(b.to_owned(), a.to_owned());
                        }
                        (Some(to_actual), Some(to_recorded)) if to_actual == b && to_recorded == a => {}
                        (to_actual, to_recorded) => {
                            return Err(format!(
                                "{path}: {a} cannot map to {b}: they already map to {to_actual:?} and {to_recorded:?}"
                            ));
                        }
                    }
                }
                _ => return mismatch(),
            }
        }
        Ok(())
    }

    /// Compares two numbers, with a tolerance for measurements, durations and timestamps.
    fn compare_number(
        &mut self,
        path: &str,
        name: &str,
        owner: &str,
        recorded: f64,
        actual: f64,
        interval: Interval,
    ) -> Result<(), String> {
        let mismatch = |detail: &str| Err(format!("{path}: {actual} where {recorded} was recorded{detail}"));
        if actual == recorded && !RECORDED_MS.contains(&recorded) || recorded.is_nan() && actual.is_nan() {
            return Ok(());
        }
        if MEASUREMENTS.contains(&name) {
            return if actual >= 0.0 { Ok(()) } else { mismatch("") };
        }
        let id = owner.split('\n').next().unwrap_or_default();
        let object_id = self.translate(id);
        let requested_job = self.requested_job.as_ref().and_then(|id| self.first_seen.get(id));
        let from_ms = self.first_seen.get(&object_id).or(requested_job).copied().unwrap_or(interval.sent_ms);
        let within = |low: f64, high: f64| {
            if (low..=high).contains(&actual) {
                Ok(())
            } else {
                mismatch(&format!(", outside {low} to {high}"))
            }
        };
        // The extra millisecond allows for the rounding of both clocks.
        let elapsed_since = |start_ms: f64| interval.received_ms - start_ms + 1.0;
        if name == "duration" && path.contains(".attempts[") {
            return within((recorded - RECORDED_LATENCY_MS).max(0.0), elapsed_since(from_ms));
        }
        if REMAINING_TIMES.contains(&name) && recorded > RECORDED_ELAPSED_MS && actual > 0.0 {
            let replay_start_ms = self.first_seen.values().copied().fold(interval.sent_ms, f64::min);
            return within(recorded - elapsed_since(replay_start_ms), recorded + RECORDED_ELAPSED_MS);
        }
        if !RECORDED_MS.contains(&recorded) {
            return mismatch("");
        }
        if actual.fract() != 0.0 {
            return mismatch(", expected an integer timestamp");
        }
        let field_key = format!("{owner}/{name}");
        if let Some((previous_recorded, previous_actual)) = self.times.get(&field_key)
            && *previous_recorded == recorded
            // Entries recorded within one millisecond may span two in the replay.
            && (*previous_actual == actual || name != "timestamp")
        {
            return if *previous_actual == actual {
                Ok(())
            } else {
                mismatch(&format!(", which was {previous_actual} before"))
            };
        }
        let ahead_ms =
            if FUTURE_TIMES.contains(&name) { (recorded - self.recorded_now).max(0.0) } else { 0.0 };
        let (low, high) = if ahead_ms > 0.0 {
            let slack = ahead_ms.min(4000.0) * 0.5 + FUTURE_SLACK_MS;
            (from_ms + ahead_ms - slack, interval.received_ms + ahead_ms + slack)
        } else {
            (from_ms, interval.received_ms)
        };
        within(low.floor(), high.ceil())?;
        self.times.insert(field_key, (recorded, actual));
        Ok(())
    }
}

/// Returns the latest timestamp in `value`, ignoring future times.
fn latest_timestamp(value: &Value, name: &str, so_far: f64) -> f64 {
    match value {
        Value::Number(number) if RECORDED_MS.contains(number) && !FUTURE_TIMES.contains(&name) => {
            so_far.max(*number)
        }
        Value::List(values) => {
            values.iter().fold(so_far, |so_far, value| latest_timestamp(value, name, so_far))
        }
        Value::Map(entries) => {
            entries.iter().fold(so_far, |so_far, (key, value)| latest_timestamp(value, key, so_far))
        }
        _ => so_far,
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Part<'a> {
    Id(&'a str),
    Text(&'a str),
}

/// Splits a string into ids and the text between them.
fn split_ids(text: &str) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    let mut from = 0;
    let mut offset = 0;
    while offset + ID_BYTES <= text.len() {
        match text.get(offset..offset + ID_BYTES).filter(|candidate| is_id(candidate)) {
            Some(id) => {
                if from < offset {
                    parts.push(Part::Text(&text[from..offset]));
                }
                parts.push(Part::Id(id));
                offset += ID_BYTES;
                from = offset;
            }
            None => offset += 1,
        }
    }
    if from < text.len() || parts.is_empty() {
        parts.push(Part::Text(&text[from..]));
    }
    parts
}

/// Returns whether `text` is a version 7 UUID.
fn is_id(text: &str) -> bool {
    text.bytes().enumerate().all(|(offset, byte)| match offset {
        8 | 13 | 18 | 23 => byte == b'-',
        14 => byte == b'7',
        _ => byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte),
    })
}
