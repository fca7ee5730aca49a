//! Schemas of jobs, schedules, workers and webhooks.

use framegate_adaptor_api::openapi::{list, one_of, or_null, schema, text};
use serde_json::{Value, json};

use super::object::{count, counts, flag, map_of, merge, object, string_list, uniform};

/// Returns the named schemas that responses refer to.
pub(super) fn named_schemas() -> [(&'static str, Value); 6] {
    let options = json!({"jobName": text(), "maxLimit": or_null(count()), "timezone": or_null(text()), "priority": integer()});
    let delivery = json!({"lastTriggered": or_null(count()), "enabled": flag()});
    [
        ("Refusal", object(json!({"ok": {"const": false}, "error": text(), "status?": text()}))),
        ("Job", job()),
        ("DeadJob", dlq_entry()),
        ("Schedule", merge(schedule_summary(), object(options))),
        ("Webhook", merge(merge(webhook("id"), object(delivery)), counts(&["successCount", "failureCount"]))),
        ("Worker", merge(worker("id"), counts(&["uptime"]))),
    ]
}

/// The schema of a webhook whose id property is called `id`.
pub(super) fn webhook(id: &str) -> Value {
    object(
        json!({id: text(), "url": text(), "events": string_list(), "queue": or_null(text()), "createdAt": count()}),
    )
}

/// The schema of a worker whose id property is called `id`.
pub(super) fn worker(id: &str) -> Value {
    let base = json!({
        id: text(), "name": text(), "queues": string_list(), "hostname": text(), "status": {"const": "active"},
        "currentJob": {"type": "null"},
    });
    let counters =
        ["concurrency", "pid", "registeredAt", "lastSeen", "activeJobs", "processedJobs", "failedJobs"];
    merge(object(base), counts(&counters))
}

/// The schema of a schedule summary.
pub(super) fn schedule_summary() -> Value {
    object(json!({
        "name": text(), "queue": text(), "schedule": or_null(text()), "repeatEvery": or_null(count()), "nextRun": count(),
        "executions": count(),
    }))
}

pub(super) fn storage() -> Value {
    object(json!({"diskFull": flag(), "error": or_null(text()), "since": or_null(count())}))
}

/// A percentage, or null if an earlier release stored a non-numeric value.
pub(super) fn progress() -> Value {
    json!({"type": ["number", "null"], "minimum": 0, "maximum": 100})
}

fn integer() -> Value {
    json!({"type": "integer"})
}

fn job() -> Value {
    let step = json!({
        "state": text(), "timestamp": count(), "error?": text(), "attempt?": count(),
    });
    let backoff = object(json!({"type?": text(), "delay": count(), "maxDelay?": count()}));
    let state =
        ["waiting", "prioritized", "delayed", "active", "completed", "failed", "waiting-children", "paused"];
    let base = object(json!({
        "id": text(), "queue": text(), "name": text(), "data?": {}, "priority": integer(), "backoffConfig": or_null(backoff),
        "dependsOn": string_list(), "childrenIds": string_list(), "tags": string_list(), "progress": progress(), "stacktrace": or_null(string_list()),
        "repeat": or_null(map_of(json!({}))), "timeline": list(object(step)), "state?": one_of(&state), "returnvalue?": {},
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
    let nullable_numbers = ["startedAt", "completedAt", "ttl", "timeout", "deduplicationTtl"];
    let nullable_strings = ["progressMessage", "uniqueKey", "customId", "parentId", "groupId"];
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
    let verbatim = ["stallTimeout", "keepLogs", "sizeLimit", "debounceId", "debounceTtl"];
    [
        counts(&numbers),
        uniform(&nullable_numbers, &or_null(count())),
        uniform(&nullable_strings, &or_null(text())),
        object(json!({"attributes?": {"type": "object", "description": "The metadata of a message."}})),
        uniform(&flags, &flag()),
        uniform(&verbatim, &json!({"description": "Returned as submitted."})),
    ]
    .into_iter()
    .fold(base, merge)
}

fn dlq_entry() -> Value {
    let failure = json!({"reason": text(), "error": or_null(text())});
    let failure = merge(object(failure), counts(&["attempt", "startedAt", "failedAt", "duration"]));
    let base =
        json!({"job": schema("Job"), "reason": text(), "error": or_null(text()), "attempts": list(failure)});
    let timing = uniform(&["lastRetryAt", "nextRetryAt", "expiresAt"], &or_null(count()));
    merge(merge(object(base), timing), counts(&["enteredAt", "retryCount"]))
}
