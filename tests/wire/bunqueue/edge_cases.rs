//! Edge cases of bunqueue commands, found by differential testing against bunqueue.

use harness::bunqueue::{Bunqueue, Value, map};

use crate::bunqueue::limits::{push, started};

/// Pulls the next job with a lock and returns its token.
fn pull(client: &mut Bunqueue) -> Value {
    client.ok("PULL", [("queue", "q".into()), ("owner", "w".into())]).get("token").clone()
}

fn state(client: &mut Bunqueue, id: &str) -> String {
    client.ok("GetState", [("id", id.into())]).get("state").text().to_owned()
}

#[test]
fn zero_timeout_means_no_timeout() {
    let (_gateway, mut client) = started();
    push(&mut client, "long", [("timeout", 0.into())]);
    push(&mut client, "short", [("timeout", 1.into()), ("maxAttempts", 1.into())]);
    let token = pull(&mut client);
    pull(&mut client);
    harness::wait_until("the short job times out", || {
        (state(&mut client, "short") == "failed").then_some(())
    });
    assert_eq!(state(&mut client, "long"), "active");
    client.ok("ACK", [("id", "long".into()), ("token", token)]);
}

#[test]
fn batch_ack_skips_finished_jobs() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", []);
    push(&mut client, "b", []);
    let first = pull(&mut client);
    let second = pull(&mut client);
    client.ok("ACK", [("id", "a".into()), ("token", first.clone())]);
    let batch = [("ids", vec!["a", "b"].into()), ("tokens", Value::List(vec![first, second]))];
    let reply = client.ok("ACKB", batch.clone());
    assert_eq!(reply.get("data").get("ignoredIds").at(0).text(), "a");
    assert_eq!(state(&mut client, "b"), "completed");
    assert_eq!(client.fails("ACKB", batch), "Job not found or not in processing state: a");
}

#[test]
fn settling_a_failed_attempt_again_is_ignored() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", [("backoff", 3_600_000.into())]);
    let lock = [("id", "a".into()), ("token", pull(&mut client))];
    client.ok("FAIL", lock.clone());
    for command in ["FAIL", "ACK"] {
        let reply = client.ok(command, lock.clone());
        assert_eq!(reply.get("data").get("reason").text(), "already-finalized");
    }
    assert_eq!(state(&mut client, "a"), "delayed");
}

#[test]
fn lock_can_be_extended_without_a_token() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", []);
    let extend = [("id", "a".into()), ("duration", 60_000.into())];
    assert_eq!(client.fails("ExtendLock", extend.clone()), "Lock not found or invalid token");
    pull(&mut client);
    client.ok("ExtendLock", extend);
}

#[test]
fn clean_with_an_unknown_state_removes_nothing() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", []);
    for (state_name, count) in [("wating", 0), ("waiting-children", 0), ("active", 0), ("wait", 1)] {
        let clean = [("queue", "q".into()), ("grace", 0.into()), ("state", state_name.into())];
        assert_eq!(client.ok("Clean", clean).get("count").number(), f64::from(count), "{state_name}");
    }
    push(&mut client, "b", []);
    let states = vec!["completed", "failed"].into();
    let clean = [("queue", "q".into()), ("grace", 0.into()), ("state", states)];
    assert_eq!(client.ok("Clean", clean).get("count").number(), 0.0, "a list of states");
    assert_eq!(client.ok("Clean", [("queue", "q".into())]).get("count").number(), 0.0, "no grace period");
}

#[test]
fn job_can_depend_on_a_job_removed_on_completion() {
    let (_gateway, mut client) = started();
    push(&mut client, "first", [("removeOnComplete", true.into())]);
    let token = pull(&mut client);
    // An ACK cannot override the job's `removeOnComplete`.
    client.ok("ACK", [("id", "first".into()), ("token", token), ("removeOnComplete", false.into())]);
    assert_eq!(state(&mut client, "first"), "unknown");
    push(&mut client, "second", [("dependsOn", vec!["first"].into())]);
    assert_eq!(state(&mut client, "second"), "waiting");
}

#[test]
fn custom_id_is_released_when_the_job_finishes() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", []);
    let by_id = [("customId", "a".into())];
    assert_eq!(client.ok("GetJobByCustomId", by_id.clone()).get("job").get("id").text(), "a");
    let token = pull(&mut client);
    client.ok("AddLog", [("id", "a".into()), ("message", "".into())]);
    client.ok("ACK", [("id", "a".into()), ("token", token)]);
    assert_eq!(client.fails("GetJobByCustomId", by_id), "Job not found");
}

#[test]
fn job_cannot_replace_its_dependency() {
    let (_gateway, mut client) = started();
    push(&mut client, "first", [("uniqueKey", "k".into())]);
    let replacing = [
        ("queue", "q".into()),
        ("jobId", "second".into()),
        ("uniqueKey", "k".into()),
        ("dedup", map([("replace", true.into())])),
        ("dependsOn", vec!["first"].into()),
    ];
    let error = "Cannot replace deduplicated job first because live jobs depend on it";
    assert_eq!(client.fails("PUSH", replacing), error);
    assert_eq!(state(&mut client, "first"), "waiting");
}

#[test]
fn jobs_are_listed_as_paused_only_in_a_paused_queue() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", []);
    let listed = |client: &mut Bunqueue, states: Value| {
        let list = client.ok("GetJobs", [("queue", "q".into()), ("state", states)]);
        list.get("jobs").at(0).get("state").text().to_owned()
    };
    assert_eq!(listed(&mut client, vec!["waiting", "paused"].into()), "waiting");
    client.ok("Pause", [("queue", "q".into())]);
    assert_eq!(listed(&mut client, "paused".into()), "paused");
}

#[test]
fn numeric_ids_keys_and_owners_are_accepted() {
    let (_gateway, mut client) = started();
    let job = [("queue", "q".into()), ("jobId", 123.into()), ("uniqueKey", 7.into())];
    assert_eq!(client.ok("PUSH", job).get("id").text(), "123");
    assert_eq!(client.ok("GetJob", [("id", 123.into())]).get("job").get("uniqueKey").text(), "7");
    let duplicate = [("queue", "q".into()), ("uniqueKey", 7.into())];
    assert_eq!(client.ok("PUSH", duplicate).get("id").text(), "123", "the key is held");
    let pulled = client.ok("PULL", [("queue", "q".into()), ("owner", 1.into())]);
    client.ok("ACK", [("id", 123.into()), ("token", pulled.get("token").clone())]);
    assert_eq!(state(&mut client, "123"), "completed");
}

#[test]
fn lookup_by_custom_id_includes_the_failure_reason() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", []);
    let token = pull(&mut client);
    client.ok("FAIL", [("id", "a".into()), ("token", token), ("error", "boom".into())]);
    let reply = client.ok("GetJobByCustomId", [("customId", "a".into())]);
    assert_eq!(reply.get("job").get("failedReason").text(), "boom");
}

#[test]
fn non_string_errors_and_logs_are_stored_as_json() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", []);
    let token = pull(&mut client);
    client.ok("AddLog", [("id", "a".into()), ("message", map([("step", 1.into())]))]);
    let logs = client.ok("GetLogs", [("id", "a".into())]);
    assert_eq!(logs.get("data").get("logs").at(0).get("message").text(), r#"{"step":1}"#);
    client.ok("FAIL", [("id", "a".into()), ("token", token), ("error", 404.into())]);
    assert_eq!(client.ok("GetJob", [("id", "a".into())]).get("job").get("failedReason").text(), "404");
}

#[test]
fn retry_completed_honours_the_timestamp() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", []);
    let token = pull(&mut client);
    client.ok("ACK", [("id", "a".into()), ("token", token)]);
    let completed_at = client.ok("GetJob", [("id", "a".into())]).get("job").get("completedAt").number();
    let mut retry_until = |until: f64| {
        let retry = [("queue", "q".into()), ("timestamp", Value::Number(until))];
        client.ok("RetryCompleted", retry).get("count").number()
    };
    assert_eq!([retry_until(completed_at - 1.0), retry_until(completed_at)], [0.0, 1.0]);
}

#[test]
fn dlq_count_applies_together_with_a_filter() {
    let (_gateway, mut client) = started();
    for id in ["a", "b"] {
        push(&mut client, id, []);
        client.ok("Discard", [("id", id.into())]);
    }
    let filter = map([("reason", "unknown".into())]);
    let list = client.ok("Dlq", [("queue", "q".into()), ("count", 1.into()), ("filter", filter)]);
    assert_eq!((list.get("jobs").at(0).get("id").text(), list.get("jobs").list().len()), ("a", 1));
}

#[test]
fn obliterate_clears_queue_limits() {
    let (_gateway, mut client) = started();
    let queue = ("queue", Value::from("q"));
    client.ok("SetConcurrency", [queue.clone(), ("limit", 1.into())]);
    client.ok("RateLimit", [queue.clone(), ("limit", 1.into()), ("duration", 3_600_000.into())]);
    client.ok("Obliterate", [queue.clone()]);
    push(&mut client, "a", []);
    push(&mut client, "b", []);
    let pulled = client.ok("PULLB", [queue, ("count", 2.into())]);
    assert_eq!(pulled.get("jobs").list().len(), 2);
}
