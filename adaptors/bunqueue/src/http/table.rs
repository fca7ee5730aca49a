//! The HTTP route table. Most routes run a command with fields from the path, the query and the body.

use super::field::{
    BEAT, CLEAN, CONCURRENCY, CRON, DEATHS, DELAY, FAILURE, Field, IDS, JOB, Kind, LOCK, LOCKS, MESSAGE,
    PAGE, PRIORITY, PULL, PULLS, Place, RATE, RESULTS, STALLS, STATES, TOKEN, TOKENS, WAIT, WEB_HOOK, WORKER,
    body, query,
};
use crate::commands::Op;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) method: &'static str,
    /// A segment in braces is percent-decoded and passed as the command field of that name.
    pub(crate) path: &'static str,
    /// The OpenAPI summary.
    pub(crate) summary: &'static str,
    pub(crate) does: Does,
    /// The accepted query and body fields. All others are ignored.
    pub(crate) fields: &'static [Field],
    /// The status of a response whose `ok` is false.
    pub(crate) refused: u16,
    pub(crate) needs_body: bool,
}

/// How a route is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Does {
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
    Dead,
    /// Releases unused memory.
    Compact,
    /// Memory usage.
    Heap,
}

impl Page {
    /// Returns whether the page is served without authentication by default.
    pub(crate) fn is_open(self) -> bool {
        matches!(self, Self::Health | Self::Alive | Self::Ready | Self::Prometheus)
    }
}

const fn route(
    method: &'static str,
    path: &'static str,
    does: Does,
    fields: &'static [Field],
    summary: &'static str,
) -> Route {
    Route { method, path, summary, does, fields, refused: 200, needs_body: false }
}

impl Route {
    const fn refused(self, status: u16) -> Self {
        Self { refused: status, ..self }
    }

    const fn with_body(self) -> Self {
        Self { needs_body: true, ..self }
    }

    /// Returns whether the route accepts a body.
    pub(crate) fn takes_body(&self) -> bool {
        self.needs_body || self.fields.iter().any(|field| field.place != Place::Query)
    }
}

/// Routes are matched in order, so a literal path must precede any pattern that also matches it.
#[rustfmt::skip]
pub(crate) const ROUTES: &[Route] = &[
    route("GET", "/health", Does::Page(Page::Health), &[], "Reports server health").refused(503),
    route("GET", "/healthz", Does::Page(Page::Alive), &[], "Liveness probe"),
    route("GET", "/live", Does::Page(Page::Alive), &[], "Liveness probe"),
    route("GET", "/ready", Does::Page(Page::Ready), &[], "Readiness probe").refused(503),
    route("GET", "/prometheus", Does::Page(Page::Prometheus), &[], "Returns Prometheus metrics"),
    route("GET", "/ping", Does::Command(Op::Ping), &[], "Returns the server time"),
    route("GET", "/storage", Does::Command(Op::StorageStatus), &[], "Returns the storage status"),
    route("GET", "/stats", Does::Page(Page::Stats), &[], "Returns job counts, rates and memory usage"),
    route("GET", "/metrics", Does::Page(Page::Metrics), &[], "Returns totals since startup"),
    route("GET", "/dashboard", Does::Page(Page::Overview), &[], "Returns the dashboard overview"),
    route("GET", "/dashboard/queues", Does::Page(Page::Queues), PAGE, "Lists queues with job counts"),
    route("GET", "/dashboard/queues/{queue}", Does::Flat(Op::DashboardQueue), &[query("includeJobs", Kind::Flag, "Includes the first jobs in each state")], "Returns a queue's dashboard").refused(400),
    route("POST", "/gc", Does::Page(Page::Compact), &[], "Releases unused memory"),
    route("GET", "/heapstats", Does::Page(Page::Heap), &[], "Returns memory usage"),
    route("GET", "/openapi.json", Does::Describe, &[], "Returns this document"),

    route("GET", "/events", Does::Events, &[], "Streams Server-Sent Events").refused(503),
    route("GET", "/events/queues/{queue}", Does::Events, &[], "Opens a stream with the job events of one queue").refused(503),
    route("GET", "/ws", Does::Socket, &[], "Commands and events over a WebSocket").refused(503),
    route("GET", "/ws/queues/{queue}", Does::Socket, &[], "Opens a stream with the job events of one queue").refused(503),

    route("GET", "/queues", Does::Command(Op::ListQueues), &[], "Lists queue names"),
    route("GET", "/queues/summary", Does::Page(Page::Summary), &[], "Returns an array of queues with job counts"),
    route("POST", "/queues/{queue}/jobs", Does::Command(Op::Push), JOB, "Adds a job").refused(400).with_body(),
    route("GET", "/queues/{queue}/jobs", Does::Command(Op::Pull), PULL, "Pulls a job without a lock"),
    route("POST", "/queues/{queue}/jobs/bulk", Does::Command(Op::PushBatch), &[body("jobs", Kind::Jobs, "The jobs")], "Adds jobs").refused(400).with_body(),
    route("POST", "/queues/{queue}/jobs/pull-batch", Does::Command(Op::PullBatch), PULLS, "Pulls jobs, locking them if `owner` is set"),
    route("GET", "/queues/{queue}/jobs/list", Does::Command(Op::GetJobs), STATES, "Lists jobs"),
    route("GET", "/queues/{queue}/counts", Does::Command(Op::GetJobCounts), &[], "Counts jobs by state"),
    route("GET", "/queues/{queue}/count", Does::Command(Op::Count), &[], "Counts queued jobs"),
    route("GET", "/queues/{queue}/priority-counts", Does::Command(Op::GetCountsPerPriority), &[], "Counts waiting jobs by priority"),
    route("GET", "/queues/{queue}/paused", Does::Command(Op::IsPaused), &[], "Returns whether a queue is paused"),
    route("GET", "/queues/{queue}/workers", Does::Page(Page::Workers), &[], "Lists a queue's workers"),
    route("POST", "/queues/{queue}/pause", Does::Command(Op::Pause), &[], "Pauses a queue"),
    route("POST", "/queues/{queue}/resume", Does::Command(Op::Resume), &[], "Resumes a queue"),
    route("POST", "/queues/{queue}/drain", Does::Command(Op::Drain), &[], "Removes waiting jobs"),
    route("POST", "/queues/{queue}/obliterate", Does::Command(Op::Obliterate), &[], "Removes a queue's jobs and settings"),
    route("POST", "/queues/{queue}/clean", Does::Command(Op::Clean), CLEAN, "Removes old jobs"),
    route("POST", "/queues/{queue}/promote-jobs", Does::Command(Op::PromoteJobs), &[body("count", Kind::Number, "The maximum number of jobs")], "Makes delayed jobs ready"),
    route("POST", "/queues/{queue}/retry-completed", Does::Command(Op::RetryCompleted), &[body("id", Kind::Text, "Retries only this job")], "Retries completed jobs"),
    route("GET", "/queues/{queue}/dlq", Does::Page(Page::Dead), PAGE, "Lists DLQ entries"),
    route("GET", "/queues/{queue}/dlq/stats", Does::Flat(Op::GetDlqStats), &[], "Returns DLQ statistics"),
    route("POST", "/queues/{queue}/dlq/retry", Does::Command(Op::RetryDlq), &[body("jobId", Kind::Text, "Retries only this job")], "Retries jobs in the DLQ"),
    route("POST", "/queues/{queue}/dlq/purge", Does::Command(Op::PurgeDlq), &[], "Purges the DLQ"),
    route("PUT", "/queues/{queue}/rate-limit", Does::Command(Op::RateLimit), RATE, "Sets the rate limit"),
    route("DELETE", "/queues/{queue}/rate-limit", Does::Command(Op::RateLimitClear), &[], "Removes the rate limit"),
    route("PUT", "/queues/{queue}/concurrency", Does::Command(Op::SetConcurrency), CONCURRENCY, "Sets the concurrency limit"),
    route("DELETE", "/queues/{queue}/concurrency", Does::Command(Op::ClearConcurrency), &[], "Removes the concurrency limit"),
    route("GET", "/queues/{queue}/stall-config", Does::Command(Op::GetStallConfig), &[], "Returns the stall settings"),
    route("PUT", "/queues/{queue}/stall-config", Does::Command(Op::SetStallConfig), STALLS, "Updates the stall settings"),
    route("GET", "/queues/{queue}/dlq-config", Does::Command(Op::GetDlqConfig), &[], "Returns the DLQ settings"),
    route("PUT", "/queues/{queue}/dlq-config", Does::Command(Op::SetDlqConfig), DEATHS, "Updates the DLQ settings"),

    route("POST", "/jobs/ack-batch", Does::Command(Op::AckBatch), RESULTS, "Completes jobs").refused(400),
    route("POST", "/jobs/extend-locks", Does::Command(Op::ExtendLocks), LOCKS, "Extends locks").refused(400),
    route("POST", "/jobs/heartbeat-batch", Does::Command(Op::JobHeartbeatBatch), &[IDS, TOKENS], "Records job heartbeats").refused(400),
    route("GET", "/jobs/custom/{customId}", Does::Command(Op::GetJobByCustomId), &[], "Returns a job by custom id").refused(404),
    route("GET", "/jobs/{id}", Does::Command(Op::GetJob), &[], "Returns a job").refused(404),
    route("DELETE", "/jobs/{id}", Does::Command(Op::Cancel), &[], "Cancels a job that is not active"),
    route("POST", "/jobs/{id}/ack", Does::Command(Op::Ack), &[body("result", Kind::Any, "The job result"), TOKEN], "Completes a job").refused(400),
    route("POST", "/jobs/{id}/fail", Does::Command(Op::Fail), FAILURE, "Fails an attempt").refused(400),
    route("GET", "/jobs/{id}/state", Does::Command(Op::GetState), &[], "Returns a job's state").refused(404),
    route("GET", "/jobs/{id}/result", Does::Command(Op::GetResult), &[], "Returns a job's result").refused(404),
    route("GET", "/jobs/{id}/children", Does::Command(Op::GetChildrenValues), &[], "Returns the results of a job's children").refused(404),
    route("GET", "/jobs/{id}/progress", Does::Command(Op::GetProgress), &[], "Returns a job's progress").refused(404),
    route("POST", "/jobs/{id}/progress", Does::Command(Op::Progress), &[body("progress", Kind::Number, "Percent"), MESSAGE], "Updates a job's progress").refused(400),
    route("POST", "/jobs/{id}/promote", Does::Command(Op::Promote), &[], "Makes a delayed job ready").refused(400),
    route("POST", "/jobs/{id}/discard", Does::Command(Op::Discard), &[], "Moves a job to the DLQ").refused(400),
    route("POST", "/jobs/{id}/move-to-wait", Does::Command(Op::MoveToWait), &[TOKEN], "Moves a job to the waiting state").refused(400),
    route("POST", "/jobs/{id}/move-to-delayed", Does::Command(Op::MoveToDelayed), &[DELAY, TOKEN], "Delays a job").refused(400),
    route("POST", "/jobs/{id}/extend-lock", Does::Command(Op::ExtendLock), &[LOCK, TOKEN], "Extends a lock").refused(400),
    route("POST", "/jobs/{id}/heartbeat", Does::Command(Op::JobHeartbeat), &[TOKEN, LOCK], "Records a job heartbeat").refused(400),
    route("POST", "/jobs/{id}/wait", Does::Command(Op::WaitJob), WAIT, "Waits until a job is completed"),
    route("PUT", "/jobs/{id}/data", Does::Command(Op::Update), &[body("data", Kind::Any, "The new data")], "Changes a job's data").refused(400).with_body(),
    route("PUT", "/jobs/{id}/priority", Does::Command(Op::ChangePriority), PRIORITY, "Changes a job's priority").refused(400),
    route("PUT", "/jobs/{id}/delay", Does::Command(Op::ChangeDelay), &[DELAY], "Changes a job's delay").refused(400),
    route("GET", "/jobs/{id}/logs", Does::Command(Op::GetLogs), &[], "Returns a job's log"),
    route("POST", "/jobs/{id}/logs", Does::Command(Op::AddLog), &[MESSAGE.needed(), body("level", Kind::Text, "info, warn or error")], "Adds a line to a job's log").refused(400),
    route("DELETE", "/jobs/{id}/logs", Does::Command(Op::ClearLogs), &[], "Empties a job's log"),

    route("GET", "/crons", Does::Command(Op::CronList), &[], "Lists schedules"),
    route("POST", "/crons", Does::Command(Op::Cron), CRON, "Adds or changes a schedule").refused(400).with_body(),
    route("GET", "/crons/{name}", Does::Command(Op::CronGet), &[], "Returns a schedule").refused(404),
    route("DELETE", "/crons/{name}", Does::Command(Op::CronDelete), &[], "Removes a schedule").refused(404),
    route("GET", "/webhooks", Does::Command(Op::ListWebhooks), &[], "Lists webhooks"),
    route("POST", "/webhooks", Does::Command(Op::AddWebhook), WEB_HOOK, "Adds a webhook").refused(400).with_body(),
    route("DELETE", "/webhooks/{webhookId}", Does::Command(Op::RemoveWebhook), &[], "Removes a webhook").refused(404),
    route("PUT", "/webhooks/{id}/enabled", Does::Command(Op::SetWebhookEnabled), &[body("enabled", Kind::Flag, "Whether events are delivered")], "Enables or disables a webhook").refused(400),
    route("GET", "/workers", Does::Command(Op::ListWorkers), &[], "Lists workers"),
    route("POST", "/workers", Does::Command(Op::RegisterWorker), WORKER, "Registers a worker").refused(400).with_body(),
    route("DELETE", "/workers/{workerId}", Does::Command(Op::UnregisterWorker), &[], "Removes a worker").refused(404),
    route("POST", "/workers/{id}/heartbeat", Does::Command(Op::Heartbeat), BEAT, "Records a worker heartbeat"),
];
