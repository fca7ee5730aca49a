//! The HTTP route table. Most routes run a command with fields from the path, the query and the body.

use super::field::{
    ACK_BATCH, CLEAN, CONCURRENCY, CRON, DELAY, DLQ_CONFIG, EXTEND_LOCKS, FAILURE, Field, IDS, JOB, Kind,
    LOCK_DURATION, LOG_LINE, Location, PAGE, PRIORITY, PROGRESS, PULL, PULL_BATCH, RATE, STALL_CONFIG,
    STATES, TOKEN, TOKENS, WAIT, WEBHOOK, WORKER, WORKER_HEARTBEAT, body, query,
};
use crate::commands::Op;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) method: &'static str,
    /// A segment in braces is percent-decoded and passed as the command field of that name.
    pub(crate) path: &'static str,
    /// The OpenAPI summary.
    pub(crate) summary: &'static str,
    pub(crate) action: Action,
    /// The accepted query and body fields. All others are ignored.
    pub(crate) fields: &'static [Field],
    /// The status of a response whose `ok` is false.
    pub(crate) error_status: u16,
    pub(crate) needs_body: bool,
}

/// How a route is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Runs a command and returns its reply.
    Command(Op),
    /// Like `Command`, with the reply's `data` fields moved to the top level.
    Flat(Op),
    /// Returns a response that has no equivalent command.
    Page(Page),
    /// Server-Sent Events.
    Events,
    /// A WebSocket.
    Socket,
    /// Returns the OpenAPI document.
    Describe,
}

/// An HTTP-only response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Page {
    /// A health report.
    Health,
    /// The liveness probe.
    Alive,
    /// The readiness probe.
    Ready,
    /// The Prometheus exposition.
    Prometheus,
    /// Counts, memory and sizes.
    Stats,
    /// Totals.
    Metrics,
    /// The dashboard overview.
    Overview,
    /// Queues with their counts, page by page.
    Queues,
    /// All queues with their counts, as a bare list.
    Summary,
    /// Workers of one queue.
    Workers,
    /// A page of a queue's DLQ.
    Dlq,
    /// Releases unused memory.
    Compact,
    /// Memory usage.
    Heap,
}

impl Page {
    /// Returns whether the page is served without authentication by default.
    pub(crate) fn is_public(self) -> bool {
        matches!(self, Self::Health | Self::Alive | Self::Ready | Self::Prometheus)
    }
}

const fn route(
    method: &'static str,
    path: &'static str,
    action: Action,
    fields: &'static [Field],
    summary: &'static str,
) -> Route {
    Route { method, path, summary, action, fields, error_status: 200, needs_body: false }
}

impl Route {
    const fn error_status(self, status: u16) -> Self {
        Self { error_status: status, ..self }
    }

    const fn with_body(self) -> Self {
        Self { needs_body: true, ..self }
    }

    /// Returns whether the route accepts a body.
    pub(crate) fn takes_body(&self) -> bool {
        self.needs_body || self.fields.iter().any(|field| field.location != Location::Query)
    }
}

/// Routes are matched in order, so a literal path must precede any pattern that also matches it.
#[rustfmt::skip]
pub(crate) const ROUTES: &[Route] = &[
    route("GET", "/health", Action::Page(Page::Health), &[], "Reports server health").error_status(503),
    route("GET", "/healthz", Action::Page(Page::Alive), &[], "Liveness probe"),
    route("GET", "/live", Action::Page(Page::Alive), &[], "Liveness probe"),
    route("GET", "/ready", Action::Page(Page::Ready), &[], "Readiness probe").error_status(503),
    route("GET", "/prometheus", Action::Page(Page::Prometheus), &[], "Returns Prometheus metrics"),
    route("GET", "/ping", Action::Command(Op::Ping), &[], "Returns the server time"),
    route("GET", "/storage", Action::Command(Op::StorageStatus), &[], "Returns the storage status"),
    route("GET", "/stats", Action::Page(Page::Stats), &[], "Returns job counts, rates and memory usage"),
    route("GET", "/metrics", Action::Page(Page::Metrics), &[], "Returns totals since startup"),
    route("GET", "/dashboard", Action::Page(Page::Overview), &[], "Returns the dashboard overview"),
    route("GET", "/dashboard/queues", Action::Page(Page::Queues), PAGE, "Lists queues with job counts"),
    route("GET", "/dashboard/queues/{queue}", Action::Flat(Op::DashboardQueue), &[query("includeJobs", Kind::Flag, "Includes the first jobs in each state")], "Returns a queue's dashboard").error_status(400),
    route("POST", "/gc", Action::Page(Page::Compact), &[], "Releases unused memory"),
    route("GET", "/heapstats", Action::Page(Page::Heap), &[], "Returns memory usage"),
    route("GET", "/openapi.json", Action::Describe, &[], "Returns this document"),

    route("GET", "/events", Action::Events, &[], "Streams Server-Sent Events").error_status(503),
    route("GET", "/events/queues/{queue}", Action::Events, &[], "Opens a stream with the job events of one queue").error_status(503),
    route("GET", "/ws", Action::Socket, &[], "Commands and events over a WebSocket").error_status(503),
    route("GET", "/ws/queues/{queue}", Action::Socket, &[], "Opens a stream with the job events of one queue").error_status(503),

    route("GET", "/queues", Action::Command(Op::ListQueues), &[], "Lists queue names"),
    route("GET", "/queues/summary", Action::Page(Page::Summary), &[], "Returns an array of queues with job counts"),
    route("POST", "/queues/{queue}/jobs", Action::Command(Op::Push), JOB, "Adds a job").error_status(400).with_body(),
    route("GET", "/queues/{queue}/jobs", Action::Command(Op::Pull), PULL, "Pulls a job without a lock"),
    route("POST", "/queues/{queue}/jobs/bulk", Action::Command(Op::PushBatch), &[body("jobs", Kind::Jobs, "The jobs")], "Adds jobs").error_status(400).with_body(),
    route("POST", "/queues/{queue}/jobs/pull-batch", Action::Command(Op::PullBatch), PULL_BATCH, "Pulls jobs, locking them if `owner` is set"),
    route("GET", "/queues/{queue}/jobs/list", Action::Command(Op::GetJobs), STATES, "Lists jobs"),
    route("GET", "/queues/{queue}/counts", Action::Command(Op::GetJobCounts), &[], "Counts jobs by state"),
    route("GET", "/queues/{queue}/count", Action::Command(Op::Count), &[], "Counts queued jobs"),
    route("GET", "/queues/{queue}/priority-counts", Action::Command(Op::GetCountsPerPriority), &[], "Counts waiting jobs by priority"),
    route("GET", "/queues/{queue}/paused", Action::Command(Op::IsPaused), &[], "Returns whether a queue is paused"),
    route("GET", "/queues/{queue}/workers", Action::Page(Page::Workers), &[], "Lists a queue's workers"),
    route("POST", "/queues/{queue}/pause", Action::Command(Op::Pause), &[], "Pauses a queue"),
    route("POST", "/queues/{queue}/resume", Action::Command(Op::Resume), &[], "Resumes a queue"),
    route("POST", "/queues/{queue}/drain", Action::Command(Op::Drain), &[], "Removes waiting jobs"),
    route("POST", "/queues/{queue}/obliterate", Action::Command(Op::Obliterate), &[], "Removes a queue's jobs and settings"),
    route("POST", "/queues/{queue}/clean", Action::Command(Op::Clean), CLEAN, "Removes old jobs"),
    route("POST", "/queues/{queue}/promote-jobs", Action::Command(Op::PromoteJobs), &[body("count", Kind::Numeric, "The maximum number of jobs")], "Makes delayed jobs ready"),
    route("POST", "/queues/{queue}/retry-completed", Action::Command(Op::RetryCompleted), &[body("id", Kind::Schema("Key"), "Retries only this job")], "Retries completed jobs"),
    route("GET", "/queues/{queue}/dlq", Action::Page(Page::Dlq), PAGE, "Lists DLQ entries"),
    route("GET", "/queues/{queue}/dlq/stats", Action::Flat(Op::GetDlqStats), &[], "Returns DLQ statistics"),
    route("POST", "/queues/{queue}/dlq/retry", Action::Command(Op::RetryDlq), &[body("jobId", Kind::Schema("Key"), "Retries only this job")], "Retries jobs in the DLQ"),
    route("POST", "/queues/{queue}/dlq/purge", Action::Command(Op::PurgeDlq), &[], "Purges the DLQ"),
    route("PUT", "/queues/{queue}/rate-limit", Action::Command(Op::RateLimit), RATE, "Sets the rate limit"),
    route("DELETE", "/queues/{queue}/rate-limit", Action::Command(Op::RateLimitClear), &[], "Removes the rate limit"),
    route("PUT", "/queues/{queue}/concurrency", Action::Command(Op::SetConcurrency), CONCURRENCY, "Sets the concurrency limit"),
    route("DELETE", "/queues/{queue}/concurrency", Action::Command(Op::ClearConcurrency), &[], "Removes the concurrency limit"),
    route("GET", "/queues/{queue}/stall-config", Action::Command(Op::GetStallConfig), &[], "Returns the stall settings"),
    route("PUT", "/queues/{queue}/stall-config", Action::Command(Op::SetStallConfig), STALL_CONFIG, "Updates the stall settings"),
    route("GET", "/queues/{queue}/dlq-config", Action::Command(Op::GetDlqConfig), &[], "Returns the DLQ settings"),
    route("PUT", "/queues/{queue}/dlq-config", Action::Command(Op::SetDlqConfig), DLQ_CONFIG, "Updates the DLQ settings"),

    route("POST", "/jobs/ack-batch", Action::Command(Op::AckBatch), ACK_BATCH, "Completes jobs").error_status(400),
    route("POST", "/jobs/extend-locks", Action::Command(Op::ExtendLocks), EXTEND_LOCKS, "Extends locks").error_status(400),
    route("POST", "/jobs/heartbeat-batch", Action::Command(Op::JobHeartbeatBatch), &[IDS, TOKENS], "Records job heartbeats").error_status(400),
    route("GET", "/jobs/custom/{customId}", Action::Command(Op::GetJobByCustomId), &[], "Returns a job by custom id").error_status(404),
    route("GET", "/jobs/{id}", Action::Command(Op::GetJob), &[], "Returns a job").error_status(404),
    route("DELETE", "/jobs/{id}", Action::Command(Op::Cancel), &[], "Removes a job that is neither active nor failed"),
    route("POST", "/jobs/{id}/ack", Action::Command(Op::Ack), &[body("result", Kind::Any, "The job result"), TOKEN], "Completes a job").error_status(400),
    route("POST", "/jobs/{id}/fail", Action::Command(Op::Fail), FAILURE, "Fails an attempt").error_status(400),
    route("GET", "/jobs/{id}/state", Action::Command(Op::GetState), &[], "Returns a job's state").error_status(404),
    route("GET", "/jobs/{id}/result", Action::Command(Op::GetResult), &[], "Returns a job's result").error_status(404),
    route("GET", "/jobs/{id}/children", Action::Command(Op::GetChildrenValues), &[], "Returns the results of a job's children").error_status(404),
    route("GET", "/jobs/{id}/progress", Action::Command(Op::GetProgress), &[], "Returns a job's progress").error_status(404),
    route("POST", "/jobs/{id}/progress", Action::Command(Op::Progress), PROGRESS, "Updates a job's progress").error_status(400),
    route("POST", "/jobs/{id}/promote", Action::Command(Op::Promote), &[], "Makes a delayed job ready").error_status(400),
    route("POST", "/jobs/{id}/discard", Action::Command(Op::Discard), &[], "Moves a job to the DLQ").error_status(400),
    route("POST", "/jobs/{id}/move-to-wait", Action::Command(Op::MoveToWait), &[TOKEN], "Moves a job to the waiting state").error_status(400),
    route("POST", "/jobs/{id}/move-to-delayed", Action::Command(Op::MoveToDelayed), &[DELAY.required(), TOKEN], "Delays a job").error_status(400),
    route("POST", "/jobs/{id}/extend-lock", Action::Command(Op::ExtendLock), &[LOCK_DURATION, TOKEN], "Extends a lock").error_status(400),
    route("POST", "/jobs/{id}/heartbeat", Action::Command(Op::JobHeartbeat), &[TOKEN, LOCK_DURATION], "Records a job heartbeat").error_status(400),
    route("POST", "/jobs/{id}/wait", Action::Command(Op::WaitJob), WAIT, "Waits until a job has completed or failed"),
    route("PUT", "/jobs/{id}/data", Action::Command(Op::Update), &[body("data", Kind::Any, "The new data")], "Changes a job's data").error_status(400).with_body(),
    route("PUT", "/jobs/{id}/priority", Action::Command(Op::ChangePriority), PRIORITY, "Changes a job's priority").error_status(400),
    route("PUT", "/jobs/{id}/delay", Action::Command(Op::ChangeDelay), &[DELAY.required()], "Changes a job's delay").error_status(400),
    route("GET", "/jobs/{id}/logs", Action::Command(Op::GetLogs), &[], "Returns a job's log"),
    route("POST", "/jobs/{id}/logs", Action::Command(Op::AddLog), LOG_LINE, "Adds a line to a job's log").error_status(400),
    route("DELETE", "/jobs/{id}/logs", Action::Command(Op::ClearLogs), &[], "Empties a job's log"),

    route("GET", "/crons", Action::Command(Op::CronList), &[], "Lists schedules"),
    route("POST", "/crons", Action::Command(Op::Cron), CRON, "Adds or changes a schedule").error_status(400).with_body(),
    route("GET", "/crons/{name}", Action::Command(Op::CronGet), &[], "Returns a schedule").error_status(404),
    route("DELETE", "/crons/{name}", Action::Command(Op::CronDelete), &[], "Removes a schedule").error_status(404),
    route("GET", "/webhooks", Action::Command(Op::ListWebhooks), &[], "Lists webhooks"),
    route("POST", "/webhooks", Action::Command(Op::AddWebhook), WEBHOOK, "Adds a webhook").error_status(400).with_body(),
    route("DELETE", "/webhooks/{webhookId}", Action::Command(Op::RemoveWebhook), &[], "Removes a webhook").error_status(404),
    route("PUT", "/webhooks/{id}/enabled", Action::Command(Op::SetWebhookEnabled), &[body("enabled", Kind::Flag, "Whether events are delivered")], "Enables or disables a webhook").error_status(400),
    route("GET", "/workers", Action::Command(Op::ListWorkers), &[], "Lists workers"),
    route("POST", "/workers", Action::Command(Op::RegisterWorker), WORKER, "Registers a worker").error_status(400).with_body(),
    route("DELETE", "/workers/{workerId}", Action::Command(Op::UnregisterWorker), &[], "Removes a worker").error_status(404),
    route("POST", "/workers/{id}/heartbeat", Action::Command(Op::Heartbeat), WORKER_HEARTBEAT, "Records a worker heartbeat"),
];
