//! Response schemas of commands. `tests/interop/openapi` checks the server against them.

use framegate_adaptor_api::openapi::{list, one_of, or_null, schema, text};
use serde_json::{Value, json};

use super::object::{count, counts, flag, map_of, merge, object, ok, string_list, uniform};
use super::resource::{progress, storage, webhook, worker};
use crate::commands::Op;
use crate::handlers::REASONS;

const STATES: [&str; 8] =
    ["waiting", "prioritized", "delayed", "active", "completed", "failed", "waiting-children", "paused"];

/// Returns the schema of a successful reply.
pub(super) fn reply(op: Op) -> Value {
    let removed = || data(json!({"removed": {"const": true}}));
    ok(match op {
        Op::Ping => data(json!({"pong": {"const": true}, "time": count()})),
        Op::StorageStatus => json!({"data": storage()}),
        Op::ListQueues => json!({"queues": string_list()}),
        Op::Push => json!({"id": text()}),
        Op::PushBatch => json!({"ids": string_list()}),
        Op::Pull => json!({"job": or_null(schema("Job")), "warnings?": string_list()}),
        Op::PullBatch => json!({"jobs": list(schema("Job")), "tokens?": list(or_null(text()))}),
        Op::GetJobs => json!({"jobs": list(schema("Job"))}),
        Op::GetJob | Op::GetJobByCustomId => json!({"job": schema("Job")}),
        Op::GetJobCounts => json!({"counts": counts(&STATES)}),
        Op::GetCountsPerPriority => json!({"queue": text(), "counts": map_of(count())}),
        Op::IsPaused => json!({"paused": flag()}),
        Op::Clean => json!({"count": count(), "ids": string_list()}),
        Op::Count
        | Op::Drain
        | Op::ExtendLocks
        | Op::PromoteJobs
        | Op::PurgeDlq
        | Op::RetryCompleted
        | Op::RetryDlq => json!({"count": count()}),
        Op::GetStallConfig => {
            let timing = counts(&["stallInterval", "maxStalls", "gracePeriod"]);
            json!({"config": merge(object(json!({"enabled": flag()})), timing)})
        }
        Op::GetDlqConfig => {
            let counts = counts(&["autoRetryInterval", "maxAutoRetries", "maxEntries"]);
            json!({"config": merge(object(json!({"autoRetry": flag(), "maxAge": or_null(count())})), counts)})
        }
        // `data` is present only if the job had already been settled.
        Op::Ack | Op::Fail => {
            json!({"data?": object(json!({"applied": {"const": false}, "reason": text()}))})
        }
        Op::AckBatch => {
            json!({"data?": object(json!({"ignoredIds": string_list(), "ignoredIndices": list(count())}))})
        }
        Op::JobHeartbeat | Op::Heartbeat => data(json!({"ok": {"const": true}})),
        Op::JobHeartbeatBatch => data(json!({"ok": {"const": true}, "count": count()})),
        Op::GetState => json!({"id": text(), "state": one_of(&[&STATES[..7], &["unknown"]].concat())}),
        Op::GetResult => json!({"id": text(), "result?": {}}),
        Op::GetChildrenValues => data(json!({"values": map_of(json!({}))})),
        Op::GetProgress => json!({"progress": progress(), "message": or_null(text())}),
        Op::WaitJob => {
            json!({"completed": flag(), "result?": {}, "failed?": {"const": true}, "error?": text()})
        }
        Op::GetLogs => {
            let level = one_of(&["info", "warn", "error"]);
            let line = object(json!({"timestamp": count(), "level": level, "message": text()}));
            data(json!({"logs": list(line), "count": count()}))
        }
        Op::AddLog => data(json!({"added": {"const": true}})),
        Op::Cron | Op::CronGet => json!({"cron": schema("Schedule")}),
        Op::CronList => json!({"crons": list(schema("Schedule"))}),
        Op::AddWebhook => json!({"data": webhook("webhookId")}),
        Op::ListWebhooks => {
            data(json!({"webhooks": list(schema("Webhook")), "stats": counts(&["total", "enabled"])}))
        }
        Op::RemoveWebhook | Op::UnregisterWorker => removed(),
        Op::RegisterWorker => json!({"data": worker("workerId")}),
        Op::ListWorkers => {
            let stats =
                ["total", "active", "totalProcessed", "totalFailed", "activeJobs", "concurrencySlots"];
            data(json!({"workers": list(schema("Worker")), "stats": counts(&stats)}))
        }
        Op::GetDlqStats => json!({"stats": dlq()}),
        Op::DashboardQueue => queue(),
        // All other replies contain only `ok`.
        _ => json!({}),
    })
}

fn data(members: Value) -> Value {
    json!({"data": object(members)})
}

/// The schema of DLQ statistics.
fn dlq() -> Value {
    let reasons = counts(&REASONS);
    let extra = json!({"byReason": reasons, "byQueue": map_of(count())});
    let timing = uniform(&["oldestEntry", "newestEntry"], &or_null(count()));
    merge(merge(counts(&["total", "pendingRetry", "expired"]), object(extra)), timing)
}

/// The schema of a queue's dashboard.
fn queue() -> Value {
    let by_state = counts(&[&STATES[..], &["totalCompleted", "totalFailed"]].concat());
    let dlq = merge(object(json!({"id": text(), "data?": {}})), counts(&["attempts", "createdAt"]));
    let job = json!({"id": text(), "priority": {"type": "integer"}, "progress": progress()});
    let job = merge(object(job), counts(&["createdAt", "runAt", "attempts"]));
    json!({
        "name": text(), "counts": by_state, "paused": flag(), "priorityCounts": map_of(count()), "dlqPreview": list(dlq),
        "timestamp": count(), "jobs?": uniform(&["waiting", "active", "delayed", "paused"], &list(job)),
    })
}
