//! Job schedules, without their run counts. An existing one keeps its count, and its next time if the timing stays.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_adaptor_api::internal::job_frame;
use framegate_broker::limits::{
    JOB_KEY_BYTES_MAX, SCHEDULE_FRAME_BYTES_MAX, SCHEDULE_NAME_BYTES_MAX, SCHEDULES_MAX,
};
use framegate_broker::{
    BackoffStrategy, JobBackoff, JobOptions, JobReply, JobRequest, JobUnique, Name, NewSchedule, Reply,
    Timing,
};
use framegate_frame::{Frame, FrameKind, Limits};
use framegate_management::Error;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{Kind, Scope};
use crate::management::definitions::{BATCH_SIZE, OMITTED, is_reserved, missing_secret, read_entry};

pub(super) struct Schedule {
    name: String,
    what: NewSchedule,
    /// The job of an entry that omits its data, until the data is taken from the stored schedule.
    without_data: Option<Job>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(clippy::struct_excessive_bools, reason = "the members of an entry")]
struct Entry {
    name: String,
    queue: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    cron: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timezone: Option<String>,
    /// The rule of a cron expression that release 0.1.0 has stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    needs_both_days: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    every_ms: Option<u64>,
    runs_max: Option<u64>,
    #[serde(default)]
    overlap: bool,
    #[serde(default)]
    catch_up: bool,
    #[serde(default)]
    needs_worker: bool,
    #[serde(default)]
    job: Job,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Job {
    /// Without any, the data is JSON.
    attributes: Option<Map<String, Value>>,
    /// The data as text, which keeps its numbers exact.
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
    delay_ms: u64,
    priority: i32,
    newest_first: bool,
    max_attempts: u32,
    backoff_ms: u64,
    #[serde(with = "Growth")]
    backoff: BackoffStrategy,
    ttl_ms: Option<u64>,
    timeout_ms: Option<u64>,
    stall_ms: Option<u64>,
    remove_on_complete: bool,
    remove_on_fail: bool,
    stack_lines_max: u32,
    /// Takes the place of the key that keeps the runs from overlapping.
    #[serde(skip_serializing_if = "Option::is_none")]
    deduplication: Option<Deduplication>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "BackoffStrategy", rename_all = "lowercase")]
enum Growth {
    Plain,
    Fixed,
    Exponential,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Deduplication {
    key: String,
    ttl_ms: Option<u64>,
    #[serde(default)]
    extend: bool,
    #[serde(default)]
    replace: bool,
}

impl Default for Job {
    fn default() -> Self {
        Self::with_options(&JobOptions::default())
    }
}

impl Job {
    fn with_options(options: &JobOptions) -> Self {
        Self {
            attributes: None,
            data: None,
            data_base64: None,
            delay_ms: 0,
            priority: options.priority,
            newest_first: options.newest_first,
            max_attempts: options.max_attempts,
            backoff_ms: options.backoff.delay_ms,
            backoff: options.backoff.growth,
            ttl_ms: options.ttl_ms,
            timeout_ms: options.timeout_ms,
            stall_ms: options.stall_ms,
            remove_on_complete: options.remove_on_complete,
            remove_on_fail: options.remove_on_fail,
            stack_lines_max: options.stack_lines_max,
            deduplication: None,
        }
    }

    fn options(&self) -> JobOptions {
        let unique =
            self.deduplication.as_ref().map(|Deduplication { key, ttl_ms, extend, replace }| JobUnique {
                key: key.as_str().into(),
                until_ms: None,
                ttl_ms: *ttl_ms,
                extend: *extend,
                replace: *replace,
            });
        JobOptions {
            priority: self.priority,
            newest_first: self.newest_first,
            max_attempts: self.max_attempts,
            backoff: JobBackoff { delay_ms: self.backoff_ms, growth: self.backoff },
            ttl_ms: self.ttl_ms,
            timeout_ms: self.timeout_ms,
            stall_ms: self.stall_ms,
            remove_on_complete: self.remove_on_complete,
            remove_on_fail: self.remove_on_fail,
            stack_lines_max: self.stack_lines_max,
            unique,
            repeat: None,
        }
    }

    fn frame(&self) -> Result<Frame, String> {
        let data = match (&self.data, &self.data_base64) {
            (Some(_), Some(_)) => {
                return Err("job.data and job.data_base64 are mutually exclusive".to_owned());
            }
            (_, Some(text)) => {
                STANDARD.decode(text).map_err(|error| format!("invalid job.data_base64: {error}"))?
            }
            (text, None) => text.clone().unwrap_or_default().into_bytes(),
        };
        let frame = if let Some(attributes) = &self.attributes {
            let texts = attributes.iter().map(|(name, value)| Some((name.as_str(), value.as_str()?)));
            let texts =
                texts.collect::<Option<Vec<_>>>().ok_or("invalid job.attributes: expected strings")?;
            Frame::build(FrameKind::Event, texts, &data, &Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING))
        } else if data.is_empty() {
            job_frame(None, None, None)
        } else {
            framegate_broker::json::parse::<Value>(&data).map_err(|error| {
                format!("invalid job.data: {error}; data that is not JSON needs job.attributes")
            })?;
            job_frame(None, None, std::str::from_utf8(&data).ok())
        };
        frame.map_err(|error| format!("invalid job: {error}"))
    }
}

impl Kind for Schedule {
    const SECTION: &'static str = "framegate_schedules";
    const NOUN: &'static str = "schedule";
    const MAX: usize = SCHEDULES_MAX;

    fn from_json(entry: &Value) -> Result<Self, String> {
        let Entry {
            name,
            queue,
            cron,
            timezone,
            every_ms,
            runs_max,
            mut job,
            needs_both_days,
            overlap,
            catch_up,
            needs_worker,
        } = read_entry(entry)?;
        let omits_data = job.data_base64.is_none() && job.data.take_if(|data| data == OMITTED).is_some();
        let timing = match (cron, every_ms) {
            (Some(cron), None) => {
                Timing::Pattern { text: cron.into(), zone: timezone.map(Into::into), needs_both_days }
            }
            (None, Some(ms)) if timezone.is_none() && !needs_both_days => Timing::Every(ms),
            _ => return Err("expected either cron, with an optional timezone, or every_ms".to_owned()),
        };
        let mut options = job.options();
        match options.unique {
            Some(_) if overlap => {
                return Err("overlap and job.deduplication are mutually exclusive".to_owned());
            }
            None if !overlap => options.unique = Some(JobUnique::for_schedule(&name)),
            _ => {}
        }
        let what = NewSchedule {
            queue: Name::declared(&queue).map_err(|error| error.to_string())?,
            frame: job.frame()?,
            delay_ms: job.delay_ms,
            options,
            timing,
            runs_max,
            skips_missed: !catch_up,
            needs_worker,
        };
        Ok(Self { name, what, without_data: omits_data.then_some(job) })
    }

    fn to_json(&self, has_secrets: bool) -> Value {
        let NewSchedule { queue, frame, delay_ms, options, timing, runs_max, skips_missed, needs_worker } =
            &self.what;
        let (cron, timezone, needs_both_days, every_ms) = match timing {
            Timing::Every(ms) => (None, None, false, Some(*ms)),
            Timing::Pattern { text, zone, needs_both_days } => {
                (Some(text.to_string()), zone.as_deref().map(str::to_owned), *needs_both_days, None)
            }
        };
        // The data is a message's content, which an administrator may not be allowed to read.
        let text = if has_secrets || frame.data().is_empty() {
            std::str::from_utf8(frame.data()).ok().filter(|text| *text != OMITTED)
        } else {
            Some(OMITTED)
        };
        let own_key =
            options.unique.as_ref().filter(|unique| **unique != JobUnique::for_schedule(&self.name));
        let job = Job {
            attributes: Some(frame.attrs().map(|(name, value)| (name.to_owned(), value.into())).collect()),
            data: text.map(str::to_owned),
            data_base64: text.is_none().then(|| STANDARD.encode(frame.data())),
            delay_ms: *delay_ms,
            deduplication: own_key.map(|unique| Deduplication {
                key: unique.key.to_string(),
                ttl_ms: unique.ttl_ms,
                extend: unique.extend,
                replace: unique.replace,
            }),
            ..Job::with_options(options)
        };
        json!(Entry {
            name: self.name.clone(),
            queue: queue.to_string(),
            cron,
            timezone,
            needs_both_days,
            every_ms,
            runs_max: *runs_max,
            overlap: options.unique.is_none(),
            catch_up: !skips_missed,
            needs_worker: *needs_worker,
            job,
        })
    }

    fn name(&self) -> String {
        self.name.clone()
    }

    async fn list(scope: Scope<'_>) -> Result<Vec<Self>, Error> {
        match scope.call_jobs(JobRequest::Schedules(None)).await? {
            JobReply::Schedules(schedules) => Ok(Vec::from_iter(schedules.iter().map(|stored| Self {
                name: stored.name.to_string(),
                what: stored.what.clone(),
                without_data: None,
            }))),
            other => Err(Error::unexpected(&Reply::Job(other))),
        }
    }

    fn resolve(&mut self, current: Option<&Self>, _: Scope<'_>) -> Result<(), String> {
        let what = &mut self.what;
        if let Some(job) = self.without_data.take() {
            let stored = current.ok_or_else(|| missing_secret("job.data"))?.what.frame.data();
            what.frame = Job { data_base64: Some(STANDARD.encode(stored)), ..job }.frame()?;
        }
        if let Some(current) = current {
            what.timing.inherit_day_rule(&current.what.timing);
        }
        what.timing.check().map_err(|error| format!("invalid cron, timezone or every_ms: {error}"))?;
        if is_reserved("queue", &what.queue) {
            return Err(format!("the name '{}' is reserved", what.queue));
        }
        if what.runs_max == Some(0) || what.options.max_attempts == 0 {
            return Err("invalid runs_max or job.max_attempts 0: expected at least 1".to_owned());
        }
        let key_bytes = what.options.unique.as_ref().map_or(0, |unique| unique.key.len());
        for (member, bytes, max) in [
            ("name", self.name.len(), SCHEDULE_NAME_BYTES_MAX),
            ("job", what.frame.as_bytes().len(), SCHEDULE_FRAME_BYTES_MAX),
            ("deduplication key", key_bytes, JOB_KEY_BYTES_MAX),
        ] {
            if bytes > max {
                return Err(format!("its {member} has {bytes} bytes: expected at most {max}"));
            }
        }
        Ok(())
    }

    async fn put_all(changed: Vec<Self>, scope: Scope<'_>) -> Result<(), Error> {
        for batch in changed.chunks(BATCH_SIZE) {
            let requests = batch.iter().map(|Self { name, what, .. }| JobRequest::Schedule {
                name: name.as_str().into(),
                what: Box::new(what.clone()),
                at_once: false,
            });
            try_join_all(requests.map(|request| scope.call_jobs(request))).await?;
        }
        Ok(())
    }
}
