//! Routes each command, and the broker's reply to it, to the function that handles it.

use framegate_adaptor_api::Outbound;
use framegate_broker::JobReply;

use super::{
    Call, InProgress, Pending, consume, control, dashboard, flows, groups, hello, limits, policy, produce,
    query, schedules, stats, workers,
};
use crate::codec::{JobCodec, put_string_array};
use crate::commands::{CommandError, Op};
use crate::metrics::Metrics;
use crate::reply::{ReqId, put_data, put_done, put_ok};

/// Validates a command, then answers it or submits it to the broker.
pub(super) fn start(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    match call.op {
        // Sessions handle Auth, and `Handler` passes webhook commands to the webhook service.
        Op::Auth | Op::AddWebhook | Op::ListWebhooks | Op::RemoveWebhook | Op::SetWebhookEnabled => Ok(()),
        Op::Hello => hello::hello(call),
        Op::Ping => hello::ping(call),
        Op::Push | Op::PushBatch => produce::push(call),
        Op::PushFlow => flows::push_flow(call),
        Op::UpdateParent
        | Op::RemoveChildDependency
        | Op::RemoveUnprocessedChildren
        | Op::GetChildrenValues
        | Op::GetFailedChildrenValues
        | Op::GetIgnoredChildrenFailures => flows::relationship(call),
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
        | Op::SetGroupRateLimit => groups::group(call),
        Op::Pull | Op::PullBatch => consume::pull(call),
        Op::Ack => consume::ack(call),
        Op::AckBatch => consume::ack_batch(call),
        Op::Fail => consume::fail(call),
        Op::JobHeartbeat | Op::JobHeartbeatBatch | Op::ExtendLock | Op::ExtendLocks => consume::extend(call),
        Op::Progress | Op::AddLog | Op::ClearLogs => consume::annotate(call),
        Op::GetJob
        | Op::GetJobByCustomId
        | Op::GetState
        | Op::GetResult
        | Op::GetProgress
        | Op::GetLogs
        | Op::WaitJob => query::query_job(call),
        Op::GetJobs
        | Op::GetJobCounts
        | Op::Count
        | Op::IsPaused
        | Op::ListQueues
        | Op::Dlq
        | Op::GetCountsPerPriority
        | Op::GetDlqStats => query::query_queue(call),
        Op::Pause
        | Op::Resume
        | Op::Drain
        | Op::Obliterate
        | Op::Clean
        | Op::RetryDlq
        | Op::PurgeDlq
        | Op::RemoveDlqJob
        | Op::PromoteJobs
        | Op::RetryCompleted => control::control_queue(call),
        Op::Cancel
        | Op::Promote
        | Op::MoveToWait
        | Op::MoveToDelayed
        | Op::MoveToWaitingChildren
        | Op::Discard
        | Op::ChangePriority
        | Op::ChangeDelay => control::change_job(call),
        Op::SubscribeEvents | Op::UnsubscribeEvents => control::watch(call),
        Op::RegisterWorker | Op::Heartbeat | Op::UnregisterWorker | Op::ListWorkers => workers::worker(call),
        Op::RateLimit
        | Op::RateLimitClear
        | Op::SetConcurrency
        | Op::ClearConcurrency
        | Op::GetQueueLimits => limits::queue_limits(call),
        Op::GetStallConfig | Op::SetStallConfig | Op::GetDlqConfig | Op::SetDlqConfig => {
            policy::configure(call)
        }
        Op::Cron => schedules::schedule(call),
        Op::CronGet | Op::CronList | Op::CronDelete => schedules::manage_schedules(call),
        Op::Update => control::update(call),
        Op::GetDeduplicationJobId | Op::RemoveDeduplicationKey => control::deduplication_key(call),
        Op::RemoveJobDeduplicationKey => control::release_job_key(call),
        Op::DashboardQueue => dashboard::queue_page(call),
        Op::Stats
        | Op::Metrics
        | Op::Prometheus
        | Op::StorageStatus
        | Op::DashboardOverview
        | Op::DashboardQueues
        | Op::TrimEvents
        | Op::CompactMemory => stats::query_stats(call),
    }
}

/// Writes the reply to a successful broker request, or submits the command's next request.
pub(super) fn complete(
    in_progress: &mut InProgress,
    codec: &JobCodec,
    metrics: &Metrics,
    req_id: &ReqId,
    pending: &Pending,
    reply: JobReply,
    out: &mut Outbound,
) {
    match reply {
        JobReply::Pushed(ids) => produce::reply_pushed(req_id, pending, &ids, out),
        JobReply::Pulled(jobs) => consume::reply_pulled(in_progress, codec, req_id, pending, &jobs, out),
        JobReply::Ignored(indices) if !indices.is_empty() && matches!(pending.op, Op::Ack | Op::Fail) => {
            consume::check_late_outcome(in_progress, req_id, pending, out);
        }
        JobReply::Job(job) if matches!(pending.op, Op::Ack | Op::Fail) => {
            consume::reply_late_outcome(req_id, pending, job.as_deref(), out);
        }
        JobReply::Ignored(indices) => consume::reply_settled(req_id, pending, &indices, out),
        JobReply::Jobs(jobs) if pending.op == Op::Update => {
            control::continue_update(in_progress, codec, req_id, pending, &jobs, out);
        }
        JobReply::Jobs(jobs) if pending.op == Op::PushFlow => flows::reply_flow(codec, req_id, &jobs, out),
        JobReply::Children(children) => flows::reply_children(req_id, pending, &children, out),
        JobReply::Group(group) => groups::reply_group(req_id, pending, &group, out),
        JobReply::Jobs(jobs) => query::reply_jobs(codec, req_id, pending, &jobs, out),
        JobReply::Job(job) => query::reply_metadata(req_id, pending, job.as_deref(), out),
        JobReply::Workers(workers) => workers::reply_workers(req_id, pending, &workers, out),
        JobReply::Schedules(list) => schedules::reply_schedules(req_id, pending, &list, out),
        JobReply::QueuePolicy(settings) => policy::reply_policy(req_id, pending, &settings, out),
        JobReply::Limits(limits) => limits::reply_limits(req_id, &limits, out),
        JobReply::Priorities(counts) => query::reply_priorities(req_id, pending, &counts, out),
        JobReply::DeduplicationKeyOwner(id) => {
            put_data(req_id, out, |map| map.text_or_nil("jobId", id.as_deref()));
        }
        JobReply::Counts(counts) => query::reply_counts(req_id, pending, &counts, out),
        JobReply::Count(count) if pending.op == Op::CronDelete => {
            schedules::reply_deleted(req_id, count, out);
        }
        JobReply::Count(count) if groups::returns_count(pending.op) => {
            groups::reply_count(req_id, pending, count, out);
        }
        JobReply::Count(count) => consume::reply_count(req_id, pending, count, out),
        JobReply::Removed(ids) => put_ok(req_id, out, |map| {
            map.int("count", i64::try_from(ids.len()).unwrap_or(i64::MAX));
            put_string_array(map.name("ids"), ids.iter().map(|id| &**id));
        }),
        JobReply::Queues(names) => put_ok(req_id, out, |map| {
            put_string_array(map.name("queues"), names.iter().map(|name| name.as_str()));
        }),
        JobReply::Stats(snapshot) => stats::reply_stats(metrics, req_id, pending, &snapshot, out),
        JobReply::History(history) => stats::reply_history(req_id, pending, &history, out),
        JobReply::DlqStats(snapshot) => stats::reply_dlq_stats(req_id, pending, &snapshot, out),
        JobReply::Waited(result) => query::reply_wait(req_id, result, out),
        JobReply::Failed(error) => query::reply_failed(req_id, error.as_deref(), out),
        JobReply::Done if pending.op == Op::AddLog => {
            put_data(req_id, out, |map| map.bool("added", true));
        }
        JobReply::Done if pending.op == Op::MoveToWaitingChildren => {
            put_data(req_id, out, |map| map.bool("moved", true));
        }
        JobReply::Done | JobReply::Event(_) => put_done(req_id, out),
    }
}
