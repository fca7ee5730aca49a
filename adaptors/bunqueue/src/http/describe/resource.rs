//! Schemas of jobs, schedules, workers and webhooks.

use framegate_adaptor_api::openapi::{list, one_of, or_null, schema, text};
use serde_json::{Value, json};

use super::object::{all, count, counts, each, flag, table, texts, with};

/// Returns the named schemas that responses refer to.
pub(super) fn named() -> [(&'static str, Value); 6] {
    let terms = json!({"jobName": text(), "maxLimit": or_null(count()), "timezone": or_null(text()), "priority": whole()});
    let fate = json!({"lastTriggered": or_null(count()), "enabled": flag()});
    [
        ("Refusal", all(json!({"ok": {"const": false}, "error": text(), "status?": text()}))),
        ("Job", job()),
        ("DeadJob", dead_job()),
        ("Schedule", with(times(), all(terms))),
        ("Webhook", with(with(hook("id"), all(fate)), counts(&["successCount", "failureCount"]))),
        ("Worker", with(worker("id"), counts(&["uptime"]))),
    ]
}

/// The schema of a webhook whose id property is called `id`.
pub(super) fn hook(id: &str) -> Value {
    all(json!({id: text(), "url": text(), "events": texts(), "queue": or_null(text()), "createdAt": count()}))
}

/// The schema of a worker whose id property is called `id`.
pub(super) fn worker(id: &str) -> Value {
    let texts = json!({
        id: text(), "name": text(), "queues": texts(), "hostname": text(), "status": {"const": "active"},
        "currentJob": {"type": "null"},
    });
    let figures =
        ["concurrency", "pid", "registeredAt", "lastSeen", "activeJobs", "processedJobs", "failedJobs"];
    with(all(texts), counts(&figures))
}

/// The schema of a schedule summary.
pub(super) fn times() -> Value {
    all(json!({
        "name": text(), "queue": text(), "schedule": or_null(text()), "repeatEvery": or_null(count()), "nextRun": count(),
        "executions": count(),
    }))
}

pub(super) fn storage() -> Value {
    all(json!({"diskFull": flag(), "error": or_null(text()), "since": or_null(count())}))
}

/// A percentage, or null if the worker reported a non-numeric value.
pub(super) fn progress() -> Value {
    json!({"type": ["number", "null"], "minimum": 0, "maximum": 100})
}

fn whole() -> Value {
    json!({"type": "integer"})
}

fn job() -> Value {
    let step = json!({
        "state": text(), "timestamp": count(), "error?": text(), "attempt?": count(),
    });
    let growth = all(json!({"type": one_of(&["fixed", "exponential"]), "delay": count()}));
    let state =
        ["waiting", "prioritized", "delayed", "active", "completed", "failed", "waiting-children", "paused"];
    let own = all(json!({
        "id": text(), "queue": text(), "name": text(), "data?": {}, "priority": whole(), "backoffConfig": or_null(growth),
        "dependsOn": texts(), "childrenIds": texts(), "tags": texts(), "progress": progress(), "stacktrace": or_null(texts()),
        "repeat": or_null(table(json!({}))), "timeline": list(all(step)), "state?": one_of(&state), "returnvalue?": {},
        "failedReason?": text(),
    }));
    let numbers = [
        "createdAt",
        "runAt",
        "attempts",
        "maxAttempts",
        "backoff",
        "childrenCompleted",
        "lastHeartbeat",
        "stallCount",
        "stackTraceLimit",
    ];
    let maybe_numbers = ["startedAt", "completedAt", "ttl", "timeout", "deduplicationTtl"];
    let maybe_texts = ["progressMessage", "uniqueKey", "customId", "parentId", "groupId"];
    let flags = [
        "durable",
        "lifo",
        "removeOnComplete",
        "removeOnFail",
        "failParentOnFailure",
        "removeDependencyOnFailure",
        "continueParentOnFailure",
        "ignoreDependencyOnFailure",
        "deduplicationExtend",
        "deduplicationReplace",
    ];
    let as_given = ["stallTimeout", "keepLogs", "sizeLimit", "debounceId", "debounceTtl"];
    [
        counts(&numbers),
        each(&maybe_numbers, &or_null(count())),
        each(&maybe_texts, &or_null(text())),
        each(&flags, &flag()),
        each(&as_given, &json!({"description": "Returned as submitted."})),
    ]
    .into_iter()
    .fold(own, with)
}

fn dead_job() -> Value {
    let failure = json!({"reason": text(), "error": or_null(text())});
    let failure = with(all(failure), counts(&["attempt", "startedAt", "failedAt", "duration"]));
    let own =
        json!({"job": schema("Job"), "reason": text(), "error": or_null(text()), "attempts": list(failure)});
    let times = each(&["lastRetryAt", "nextRetryAt", "expiresAt"], &or_null(count()));
    with(with(all(own), times), counts(&["enteredAt", "retryCount"]))
}
