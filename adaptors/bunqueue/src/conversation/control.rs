//! Commands that change a queue or one job.

use framegate_adaptor_api::Outbound;
use framegate_broker::{DeadFilter, JobChange, JobInfo, JobRequest, JobState, JobWatch, Name, Request};

use super::consume::{given_token, id};
use super::query::dead_filter;
use super::{Beside, Call, Conversation, Waiting};
use crate::adaptor::{LEGACY, data_of, fields_of, job_frame, name_of, private_of};
use crate::codec::Item;
use crate::commands::{Op, Range, Refusal, any_queue, checked_data};
use crate::limits::{PRIORITY_MAX, YEAR_MS};
use crate::links::keep_links;
use crate::reply::{ReqId, put_error};

impl Conversation {
    pub(super) fn control_queue(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let fields = call.fields;
        let shown = fields.need_text("queue")?;
        let Some(queue) = any_queue(fields)? else {
            return Err(format!("queue '{shown}' cannot exist").into());
        };
        let number = |name: &str| fields.lenient(name).map(|n| u32::try_from(n.max(0)).unwrap_or(u32::MAX));
        let job = |name: &str| Ok::<_, Refusal>(fields.key(name)?.map(|own| id(&own)));
        let request = match call.op {
            Op::Pause => JobRequest::Pause(queue, true),
            Op::Resume => JobRequest::Pause(queue, false),
            Op::Drain => JobRequest::Drain(queue),
            Op::Obliterate => JobRequest::Obliterate(queue),
            Op::Clean => {
                let grace = fields.lenient("grace");
                let (state, max) = match fields.item("state") {
                    None
                    | Some(Item::Text("" | "wait" | "waiting" | "delayed" | "prioritized" | "paused")) => {
                        (None, u32::MAX)
                    }
                    Some(Item::Text("completed")) => (Some(JobState::Completed), u32::MAX),
                    Some(Item::Text("failed")) => (Some(JobState::Failed), u32::MAX),
                    // An unknown state or a list of states must not remove anything.
                    _ => (None, 0),
                };
                // The same applies if `grace` is missing.
                let max = grace.map_or(0, |_| max.min(number("limit").unwrap_or(1000)));
                let grace_ms = grace.map_or(0, |ms| u64::try_from(ms).unwrap_or(0));
                JobRequest::Clean { queue, grace_ms, state, max }
            }
            Op::RetryDlq => {
                let given = fields.map("filter")?.unwrap_or_default();
                let max =
                    given.lenient("limit").filter(|max| *max > 0).and_then(|max| u32::try_from(max).ok());
                let max = number("count").or(max).unwrap_or(u32::MAX);
                let (filter, max) =
                    dead_filter(&given).map_or((DeadFilter::default(), 0), |meant| (meant, max));
                JobRequest::RetryDead { queue, id: job("jobId")?, filter, max }
            }
            Op::RetryCompleted => JobRequest::RetryCompleted {
                queue,
                id: job("id")?,
                until_ms: fields.lenient("timestamp").map(|ms| u64::try_from(ms).unwrap_or(0)),
                max: number("count").unwrap_or(u32::MAX),
            },
            Op::PromoteJobs => JobRequest::PromoteAll(queue, number("count").unwrap_or(u32::MAX)),
            Op::RemoveDlqJob => JobRequest::PurgeDead { queue, id: Some(id(&fields.need_key("jobId")?)) },
            _ => JobRequest::PurgeDead { queue, id: None },
        };
        self.ask(call, Beside::Queue(shown.into()), false, request);
        Ok(())
    }

    pub(super) fn change_job(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let fields = call.fields;
        let own = fields.need_key("id")?;
        let delay =
            || Ok::<_, Refusal>(fields.number("delay", Range::upto(YEAR_MS))?.unwrap_or(0).unsigned_abs());
        let change = match call.op {
            Op::Cancel => JobChange::Cancel,
            Op::Promote => JobChange::Promote,
            Op::MoveToWait => JobChange::Requeue,
            Op::Discard => JobChange::Discard,
            Op::MoveToWaitingChildren => JobChange::AwaitChildren,
            Op::ChangePriority => {
                let priority = fields.number("priority", Range::whole(-PRIORITY_MAX, PRIORITY_MAX))?;
                let priority = priority.ok_or("priority is required")?;
                JobChange::Priority {
                    priority: i32::try_from(priority).unwrap_or(0),
                    newest_first: fields.raw("lifo").map(|_| fields.is_truthy("lifo")),
                }
            }
            _ => JobChange::Delay(delay()?),
        };
        let request = JobRequest::Change(id(&own), given_token(call), change);
        self.ask(call, Beside::Id(own.into()), false, request);
        Ok(())
    }

    pub(super) fn watch(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let queue: Option<Name> = match call.op {
            Op::SubscribeEvents => Some(crate::commands::checked_queue(call.fields)?),
            _ => None,
        };
        let watch = queue.map(|queue| JobWatch { queue: Some(queue), after: None });
        self.ask(call, Beside::Nothing, false, JobRequest::Watch(watch));
        Ok(())
    }

    /// Looks up or releases a deduplication key.
    pub(super) fn key(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let fields = call.fields;
        let shown = fields.need_text("queue")?;
        let key = std::sync::Arc::from(fields.need_key("deduplicationId")?);
        let Some(queue) = any_queue(fields)? else {
            return Err(format!("queue '{shown}' cannot exist").into());
        };
        let request = match call.op {
            Op::RemoveDeduplicationKey => JobRequest::FreeKey(queue, key),
            _ => JobRequest::KeyHolder(queue, key),
        };
        self.ask(call, Beside::Nothing, false, request);
        Ok(())
    }

    /// Releases the deduplication key that a job holds.
    pub(super) fn key_of(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let own = id(&call.fields.need_key("id")?);
        self.ask(call, Beside::Nothing, false, JobRequest::FreeKeyOf(own));
        Ok(())
    }

    /// Starts an Update by fetching the job, whose name and options must be preserved.
    pub(super) fn update(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let own = call.fields.need_key("id")?;
        let data = checked_data(call.fields)?;
        self.ask(call, Beside::Data(data.into()), false, JobRequest::Get(id(&own)));
        Ok(())
    }

    /// Continues an Update by submitting the rebuilt frame.
    pub(super) fn rewrite(
        &mut self,
        req_id: &ReqId,
        waiting: &Waiting,
        jobs: &[JobInfo],
        out: &mut Outbound,
    ) {
        let (Some(job), Beside::Data(data)) = (jobs.first(), &waiting.with) else {
            return put_error(req_id, "Job not found or cannot be updated", out);
        };
        let private = private_of(&job.frame);
        let given = fields_of(&private);
        let kept = match keep_links(&data_of(&job.frame), data) {
            Ok(kept) => kept,
            Err(refusal) => return put_error(req_id, &refusal.to_string(), out),
        };
        let data = kept.as_deref().unwrap_or(data);
        match job_frame(name_of(&job.frame), data, &given, given.is_truthy(LEGACY)) {
            Ok(frame) => {
                let own = std::sync::Arc::clone(&job.job.id);
                let with = Beside::Id((&*own).into());
                let waiting = Waiting { op: Op::Update, with, told: waiting.told.clone() };
                let request = JobRequest::Change(own, None, JobChange::Message(frame));
                let number = self.in_progress.start(req_id, waiting, false);
                out.request(number, Request::Job(Box::new(request)));
            }
            Err(error) => put_error(req_id, &error.to_string(), out),
        }
    }
}
