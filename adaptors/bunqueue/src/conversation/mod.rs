//! What a client that is logged in and the broker have going. Starts commands and turns the broker's effects into replies and
//! events. Never reads packets.

mod care;
mod consume;
mod control;
mod dashboard;
mod events;
mod figures;
mod flows;
mod groups;
mod hooks;
mod limits;
mod produce;
mod prometheus;
mod query;
mod schedules;
mod session;
mod workers;

#[cfg(feature = "import")]
pub(crate) use self::{
    care::{dead, stalls},
    produce::new_job,
    schedules::new_schedule,
};
pub(crate) use dashboard::collections;
pub(crate) use events::put as put_job_event;
pub(crate) use figures::{REASONS, Sums, hundredths};
pub(crate) use prometheus::text as prometheus_text;
pub(crate) use session::VERSION;
pub(crate) use workers::is_active;

use std::sync::Arc;

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::post::Guard;
use framegate_broker::{
    BrokerError, Effect, JobError, JobId, JobReply, JobRequest, JobState, Principal, Reply, Request,
};

use crate::commands::{Fields, Op, Refusal};
use crate::hook::Hook;
use crate::job::word;
use crate::limits::LISTS_IN_PROGRESS_MAX;
use crate::measures::MEASURES;
use crate::news::{Audience, Hub, Told, begun, done};
use crate::pending::InProgress;
use crate::reply::{ReqId, put_data, put_done, put_error, put_ok};

/// State of a connection that is logged in.
#[derive(Default)]
pub(crate) struct Conversation {
    in_progress: InProgress<Waiting>,
    lists_in_progress: usize,
    /// The client looks for a job's name in its data.
    is_legacy: bool,
    /// Holders of pulls so far.
    holders: u32,
    /// Judges where web hooks may lead.
    guard: Guard,
    /// Hears what is done, when somebody listens.
    hub: Option<Arc<Hub>>,
    /// The logged-in user, who owns the webhooks added here.
    principal: Option<Principal>,
}

/// A command that waits for the broker, and what is to be made of its reply.
#[derive(Debug)]
pub(crate) struct Waiting {
    op: Op,
    /// What else the reply or an error needs.
    with: Beside,
    /// What is told when it is done.
    told: Option<Box<Told>>,
}

/// What else a reply needs.
#[derive(Debug)]
enum Beside {
    Nothing,
    /// The job that the command named.
    Id(Box<str>),
    /// The queue that the command named.
    Queue(Box<str>),
    /// Ids of a batch, in its order.
    Ids(Vec<JobId>),
    /// With an owner there are tokens.
    Owned(bool),
    /// A part of a list.
    Range(usize, usize),
    /// Ready jobs of the list are shown as held back.
    HeldBack,
    /// The data that a job gets.
    Data(Box<[u8]>),
    /// What a web hook will be.
    Hook(Box<Hook>),
    /// Whether a web hook is to be enabled.
    Enabled(bool),
    /// What is known of a queue so far.
    Page(Box<dashboard::Page>),
}

/// A command that is being started.
pub(crate) struct Call<'c, 'a> {
    pub(crate) op: Op,
    pub(crate) req_id: &'c ReqId,
    pub(crate) fields: &'c Fields<'a>,
    pub(crate) out: &'c mut Outbound,
}

impl Conversation {
    pub(crate) fn new(guard: Guard, hub: Arc<Hub>) -> Self {
        Self { guard, hub: Some(hub), ..Self::default() }
    }

    pub(crate) fn set_principal(&mut self, principal: &Principal) {
        self.principal = Some(principal.clone());
    }

    /// A command that comes now can be started.
    pub(crate) fn has_room(&self) -> bool {
        self.in_progress.has_room() && self.lists_in_progress < LISTS_IN_PROGRESS_MAX
    }

    /// No command is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_progress.is_empty()
    }

    /// Starts a command. It is answered at once or when the broker has said something.
    pub(crate) fn start(&mut self, op: Op, req_id: &ReqId, fields: &Fields<'_>, out: &mut Outbound) {
        let mut call = Call { op, req_id, fields, out };
        if let Err(Refusal(text)) = self.run(&mut call) {
            put_error(req_id, &text, out);
        }
    }

    fn run(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        call.fields.check_count()?;
        match call.op {
            // The session has answered it.
            Op::Auth => Ok(()),
            Op::Hello => self.hello(call),
            Op::Ping => Self::ping(call),
            Op::Push | Op::PushBatch => self.push(call),
            Op::PushFlow => self.push_flow(call),
            Op::UpdateParent
            | Op::RemoveChildDependency
            | Op::RemoveUnprocessedChildren
            | Op::GetChildrenValues
            | Op::GetFailedChildrenValues
            | Op::GetIgnoredChildrenFailures => self.family(call),
            Op::GetGroupActiveCount
            | Op::GetGroupConcurrency
            | Op::GetGroupJobsCount
            | Op::GetGroupRateLimit
            | Op::GetGroupRateLimitTtl
            | Op::GetGroupsJobsCount
            | Op::IsGroupPaused
            | Op::PauseGroup
            | Op::RateLimitGroup
            | Op::RemoveGroupConcurrency
            | Op::RemoveGroupRateLimit
            | Op::ResumeGroup
            | Op::SetGroupConcurrency
            | Op::SetGroupRateLimit => self.group(call),
            Op::Pull | Op::PullBatch => self.pull(call),
            Op::Ack => self.ack(call),
            Op::AckBatch => self.ack_batch(call),
            Op::Fail => self.fail(call),
            Op::JobHeartbeat | Op::JobHeartbeatBatch | Op::ExtendLock | Op::ExtendLocks => self.extend(call),
            Op::Progress | Op::AddLog | Op::ClearLogs => self.note(call),
            Op::GetJob
            | Op::GetJobByCustomId
            | Op::GetState
            | Op::GetResult
            | Op::GetProgress
            | Op::GetLogs
            | Op::WaitJob => self.ask_job(call),
            Op::GetJobs
            | Op::GetJobCounts
            | Op::Count
            | Op::IsPaused
            | Op::ListQueues
            | Op::Dlq
            | Op::GetCountsPerPriority
            | Op::GetDlqStats => self.ask_queue(call),
            Op::Pause
            | Op::Resume
            | Op::Drain
            | Op::Obliterate
            | Op::Clean
            | Op::RetryDlq
            | Op::PurgeDlq
            | Op::RemoveDlqJob
            | Op::PromoteJobs
            | Op::RetryCompleted => self.control_queue(call),
            Op::Cancel
            | Op::Promote
            | Op::MoveToWait
            | Op::MoveToDelayed
            | Op::MoveToWaitingChildren
            | Op::Discard
            | Op::ChangePriority
            | Op::ChangeDelay => self.change_job(call),
            Op::SubscribeEvents | Op::UnsubscribeEvents => self.watch(call),
            Op::RegisterWorker | Op::Heartbeat | Op::UnregisterWorker | Op::ListWorkers => self.worker(call),
            Op::RateLimit
            | Op::RateLimitClear
            | Op::SetConcurrency
            | Op::ClearConcurrency
            | Op::GetQueueLimits => self.limit(call),
            Op::GetStallConfig | Op::SetStallConfig | Op::GetDlqConfig | Op::SetDlqConfig => self.care(call),
            Op::Cron => self.schedule(call),
            Op::CronGet | Op::CronList | Op::CronDelete => self.ask_schedules(call),
            Op::Update => self.update(call),
            Op::GetDeduplicationJobId | Op::RemoveDeduplicationKey => self.key(call),
            Op::RemoveJobDeduplicationKey => self.key_of(call),
            Op::AddWebhook | Op::ListWebhooks | Op::RemoveWebhook | Op::SetWebhookEnabled => self.hook(call),
            Op::DashboardQueue => self.page(call),
            Op::Stats
            | Op::Metrics
            | Op::Prometheus
            | Op::StorageStatus
            | Op::DashboardOverview
            | Op::DashboardQueues
            | Op::TrimEvents
            | Op::CompactMemory => self.ask_figures(call),
        }
    }

    /// Asks the broker; the reply answers the command.
    fn ask(&mut self, call: &mut Call<'_, '_>, with: Beside, is_wait: bool, request: JobRequest) {
        let is_heard = self.hub.as_ref().is_some_and(|hub| hub.is_on());
        let told = if is_heard { begun(call.op, call.fields) } else { None };
        let waiting = Waiting { op: call.op, with, told };
        self.lists_in_progress += usize::from(is_list(call.op));
        let id = self.in_progress.start(call.req_id, waiting, is_wait);
        call.out.request(id, Request::Job(Box::new(request)));
    }

    /// Something the broker says.
    pub(crate) fn effect(&mut self, effect: Effect, out: &mut Outbound) {
        match effect {
            Effect::Reply(_, Ok(Reply::Job(JobReply::Event(event)))) => events::put(&event, out),
            Effect::Reply(id, result) => {
                let Some(pending) = self.in_progress.take(id) else { return };
                self.lists_in_progress -= usize::from(is_list(pending.waiting.op));
                MEASURES.took(pending.waiting.op, pending.began.elapsed());
                let (req_id, waiting) = (pending.req_id, pending.waiting);
                if let (Some(hub), Some(told), Ok(Reply::Job(reply))) = (&self.hub, &waiting.told, &result)
                    && let Some(principal) = &self.principal
                {
                    let audience = match &waiting.with {
                        Beside::Hook(hook) => Audience::Webhook(hook.clone()),
                        _ => Audience::Actor(principal.clone()),
                    };
                    done(hub, audience, told, reply);
                }
                match result {
                    Ok(Reply::Job(reply)) if matches!(waiting.with, Beside::Page(_)) => {
                        self.next_part(&req_id, waiting, reply, out);
                    }
                    Ok(Reply::Job(reply)) => self.complete(&req_id, &waiting, reply, out),
                    Ok(_) => put_error(&req_id, "Internal server error", out),
                    Err(error) => refuse(&req_id, &waiting, &error, out),
                }
            }
            // Nothing here is consumed, and publishes are answered by replies.
            _ => {}
        }
    }

    fn complete(&mut self, req_id: &ReqId, waiting: &Waiting, reply: JobReply, out: &mut Outbound) {
        match reply {
            reply
                if matches!(
                    waiting.op,
                    Op::AddWebhook | Op::ListWebhooks | Op::RemoveWebhook | Op::SetWebhookEnabled
                ) =>
            {
                self.hooked(req_id, waiting, &reply, out);
            }
            JobReply::Pushed(ids) => Self::pushed(req_id, waiting, &ids, out),
            JobReply::Pulled(jobs) => self.pulled(req_id, waiting, &jobs, out),
            JobReply::Ignored(indices) => Self::settled(req_id, waiting, &indices, out),
            JobReply::Jobs(jobs) if waiting.op == Op::Update => self.rewrite(req_id, waiting, &jobs, out),
            JobReply::Jobs(jobs) if waiting.op == Op::PushFlow => self.flow_pushed(req_id, &jobs, out),
            JobReply::Children(ends) => Self::children(req_id, waiting, &ends, out),
            JobReply::Group(group) => Self::group_shown(req_id, waiting, &group, out),
            JobReply::Jobs(jobs) => self.shown(req_id, waiting, &jobs, out),
            JobReply::Job(job) => Self::peeked(req_id, waiting, job.as_deref(), out),
            JobReply::Workers(workers) => Self::workers(req_id, waiting, &workers, out),
            JobReply::Schedules(found) => Self::scheduled(req_id, waiting, &found, out),
            JobReply::Care(care) => Self::cared(req_id, waiting, &care, out),
            JobReply::Limits(limits) => Self::limits(req_id, &limits, out),
            JobReply::Priorities(counts) => Self::by_priority(req_id, waiting, &counts, out),
            JobReply::Holder(id) => put_data(req_id, out, |map| map.text_or_nil("jobId", id.as_deref())),
            JobReply::Counts(counts) => Self::counted(req_id, waiting, &counts, out),
            JobReply::Count(count) if waiting.op == Op::CronDelete => Self::unscheduled(req_id, count, out),
            JobReply::Count(count) if groups::counts(waiting.op) => {
                Self::group_changed(req_id, waiting, count, out);
            }
            JobReply::Count(count) => Self::count(req_id, waiting, count, out),
            JobReply::Removed(ids) => put_ok(req_id, out, |map| {
                map.int("count", i64::try_from(ids.len()).unwrap_or(i64::MAX));
                crate::codec::put_texts(map.name("ids"), ids.iter().map(|id| &**id));
            }),
            JobReply::Queues(names) => put_ok(req_id, out, |map| {
                crate::codec::put_texts(map.name("queues"), names.iter().map(|name| name.as_str()));
            }),
            JobReply::Figures(figures) => Self::figures(req_id, waiting, &figures, out),
            JobReply::History(history) => Self::history(req_id, waiting, &history, out),
            JobReply::DeadFigures(figures) => Self::dead_figures(req_id, waiting, &figures, out),
            JobReply::Waited(result) => put_ok(req_id, out, |map| {
                map.bool("completed", result.is_some());
                if let Some(result) = result.flatten() {
                    map.raw("result", &result);
                }
            }),
            JobReply::Done if waiting.op == Op::AddLog => {
                put_data(req_id, out, |map| map.bool("added", true));
            }
            JobReply::Done if waiting.op == Op::MoveToWaitingChildren => {
                put_data(req_id, out, |map| map.bool("moved", true));
            }
            JobReply::Done | JobReply::Event(_) => put_done(req_id, out),
        }
    }
}

fn is_list(op: Op) -> bool {
    matches!(op, Op::GetJobs | Op::Dlq)
}

/// Writes an error in the words of the original.
fn refuse(req_id: &ReqId, waiting: &Waiting, error: &BrokerError, out: &mut Outbound) {
    let op = waiting.op;
    let id = match (&waiting.with, error) {
        (
            _,
            BrokerError::Job(JobError::Unknown(id) | JobError::TokenRequired(id) | JobError::WrongToken(id)),
        ) => id,
        (Beside::Id(id), _) => &**id,
        _ => "",
    };
    let in_state = |state: Option<JobState>| {
        format!("Job is not active (current state: {})", state.map_or("unknown", word))
    };
    let state = match error {
        BrokerError::Job(JobError::WrongState { state, .. }) => Some(*state),
        _ => None,
    };
    if let BrokerError::Job(error) = error
        && let Some(text) = flows::wrong_ties(error, op)
    {
        return put_error(req_id, &text, out);
    }
    let text = match (error, op) {
        (BrokerError::Job(JobError::TokenRequired(_)), _) => format!("Lock token required for job {id}"),
        (BrokerError::Job(JobError::WrongToken(_)), _) => {
            format!("Invalid or expired lock token for job {id}")
        }
        (BrokerError::Job(JobError::TooLarge { .. }), _) => error.to_string(),
        (BrokerError::Job(JobError::Pattern(error)), _) => schedules::wrong_pattern(error),
        (BrokerError::Job(JobError::KeyHeld), _) => "Duplicate unique_key (extended TTL)".to_owned(),
        (BrokerError::Job(_), Op::Ack | Op::AckBatch | Op::Fail) => {
            format!("Job not found or not in processing state: {id}")
        }
        (BrokerError::Job(_), Op::RemoveWebhook | Op::SetWebhookEnabled) => "Webhook not found".to_owned(),
        (BrokerError::Job(_), Op::Cancel) => "Job not found or cannot be cancelled".to_owned(),
        (BrokerError::Job(_), Op::Promote) => "Job not found or not delayed".to_owned(),
        (BrokerError::Job(_), Op::Update) => "Job not found or cannot be updated".to_owned(),
        (BrokerError::Job(_), Op::ChangePriority) => "Job not found or not in queue".to_owned(),
        (BrokerError::Job(_), Op::ChangeDelay) => "Job not found or cannot change delay".to_owned(),
        (BrokerError::Job(_), Op::MoveToWait) => {
            format!("Cannot move job from state '{}' to waiting", state.map_or("unknown", word))
        }
        (
            BrokerError::Job(JobError::WrongState { .. }),
            Op::Progress | Op::GetProgress | Op::MoveToDelayed,
        ) => in_state(state),
        (BrokerError::Job(_), _) => "Job not found".to_owned(),
        (error, _) => error.to_string(),
    };
    put_error(req_id, &text, out);
}
