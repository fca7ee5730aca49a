//! Response schemas of commands. `tests/interop/openapi` checks the server against them.

use framegate_adaptor_api::openapi::{list, one_of, or_null, schema, text};
use serde_json::{Value, json};

use super::object::{all, count, counts, each, flag, ok, table, texts, with};
use super::resource::{hook, progress, storage, worker};
use crate::commands::Op;
use crate::conversation::REASONS;

const STATES: [&str; 8] =
    ["waiting", "prioritized", "delayed", "active", "completed", "failed", "waiting-children", "paused"];

/// Returns the schema of a successful reply.
pub(super) fn reply(op: Op) -> Value {
    let removed = || data(json!({"removed": {"const": true}}));
    ok(match op {
        Op::Ping => data(json!({"pong": {"const": true}, "time": count()})),
        Op::StorageStatus => json!({"data": storage()}),
        Op::ListQueues => json!({"queues": texts()}),
        Op::Push => json!({"id": text()}),
        Op::PushBatch => json!({"ids": texts()}),
        Op::Pull => json!({"job": or_null(schema("Job"))}),
        Op::PullBatch => json!({"jobs": list(schema("Job")), "tokens?": list(or_null(text()))}),
        Op::GetJobs => json!({"jobs": list(schema("Job"))}),
        Op::GetJob | Op::GetJobByCustomId => json!({"job": schema("Job")}),
        Op::GetJobCounts => json!({"counts": counts(&STATES)}),
        Op::GetCountsPerPriority => json!({"queue": text(), "counts": table(count())}),
        Op::IsPaused => json!({"paused": flag()}),
        Op::Clean => json!({"count": count(), "ids": texts()}),
        Op::Count
        | Op::Drain
        | Op::ExtendLocks
        | Op::PromoteJobs
        | Op::PurgeDlq
        | Op::RetryCompleted
        | Op::RetryDlq => json!({"count": count()}),
        Op::GetStallConfig => {
            let times = counts(&["stallInterval", "maxStalls", "gracePeriod"]);
            json!({"config": with(all(json!({"enabled": flag()})), times)})
        }
        Op::GetDlqConfig => {
            let counts = counts(&["autoRetryInterval", "maxAutoRetries", "maxEntries"]);
            json!({"config": with(all(json!({"autoRetry": flag(), "maxAge": or_null(count())})), counts)})
        }
        // `data` is present only if the job had already been settled.
        Op::Ack | Op::Fail => json!({"data?": all(json!({"applied": {"const": false}, "reason": text()}))}),
        Op::AckBatch => {
            json!({"data?": all(json!({"ignoredIds": texts(), "ignoredIndices": list(count())}))})
        }
        Op::JobHeartbeat | Op::Heartbeat => data(json!({"ok": {"const": true}})),
        Op::JobHeartbeatBatch => data(json!({"ok": {"const": true}, "count": count()})),
        Op::GetState => json!({"id": text(), "state": one_of(&[&STATES[..7], &["unknown"]].concat())}),
        Op::GetResult => json!({"id": text(), "result?": {}}),
        Op::GetChildrenValues => data(json!({"values": table(json!({}))})),
        Op::GetProgress => json!({"progress": progress(), "message": or_null(text())}),
        Op::WaitJob => json!({"completed": flag(), "result?": {}}),
        Op::GetLogs => {
            let level = one_of(&["info", "warn", "error"]);
            let line = all(json!({"timestamp": count(), "level": level, "message": text()}));
            data(json!({"logs": list(line), "count": count()}))
        }
        Op::AddLog => data(json!({"added": {"const": true}})),
        Op::Cron | Op::CronGet => json!({"cron": schema("Schedule")}),
        Op::CronList => json!({"crons": list(schema("Schedule"))}),
        Op::AddWebhook => json!({"data": hook("webhookId")}),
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
        Op::GetDlqStats => json!({"stats": dead()}),
        Op::DashboardQueue => queue(),
        // All other replies contain only `ok`.
        _ => json!({}),
    })
}

fn data(members: Value) -> Value {
    json!({"data": all(members)})
}

/// The schema of DLQ statistics.
fn dead() -> Value {
    let reasons = counts(&REASONS);
    let more = json!({"byReason": reasons, "byQueue": table(count())});
    let times = each(&["oldestEntry", "newestEntry"], &or_null(count()));
    with(with(counts(&["total", "pendingRetry", "expired"]), all(more)), times)
}

/// The schema of a queue's dashboard.
fn queue() -> Value {
    let by_state = counts(&[&STATES[..], &["totalCompleted", "totalFailed"]].concat());
    let dead = with(all(json!({"id": text(), "data?": {}})), counts(&["attempts", "createdAt"]));
    let job = json!({"id": text(), "priority": {"type": "integer"}, "progress": progress()});
    let job = with(all(job), counts(&["createdAt", "runAt", "attempts"]));
    json!({
        "name": text(), "counts": by_state, "paused": flag(), "priorityCounts": table(count()), "dlqPreview": list(dead),
        "timestamp": count(), "jobs?": each(&["waiting", "active", "delayed", "paused"], &list(job)),
    })
}
