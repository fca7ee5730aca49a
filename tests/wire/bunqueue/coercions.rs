//! Defaults and conversions of loosely typed input. The expected job options are those of bunqueue 2.9.22's
//! source. The counts, limits and HTTP defaults are what a running bunqueue 2.9.5 replied.

use harness::bunqueue::{Bunqueue, Value};
use harness::http;
use serde_json::{Value as Json, json};

use crate::bunqueue::http::value;
use crate::bunqueue::limits::{push, started};

fn call(client: &mut Bunqueue, command: &str, fields: &Json) -> Value {
    client.try_call(command, value(fields)).expect("a reply")
}

/// Returns the member at a path such as `data.limits`.
fn member<'a>(reply: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(reply, |value, name| value.get(name))
}

#[test]
fn job_options_are_normalized() {
    let (_gateway, mut client) = started();
    for (mut options, expected) in [
        (
            json!({"priority": "5", "maxAttempts": "3", "backoff": "200"}),
            json!({"priority": 5, "maxAttempts": 3, "backoff": 200}),
        ),
        (
            json!({"timeout": "50", "ttl": " 90000 ", "stallTimeout": "70"}),
            json!({"timeout": 50, "ttl": 90000, "stallTimeout": 70}),
        ),
        (json!({"keepLogs": "4", "stackTraceLimit": "2"}), json!({"keepLogs": 4, "stackTraceLimit": 2})),
        (json!({"delay": "1000000"}), json!({"state": "delayed"})),
        (json!({"delay": -5}), json!({"state": "waiting"})),
        (
            json!({"priority": 2_097_152, "timeout": 90_000_000}),
            json!({"priority": 2_097_152, "timeout": 90_000_000}),
        ),
        (json!({"groupId": "g", "priority": "7", "groupMaxSize": "9"}), json!({"priority": 7})),
        (json!({"maxAttempts": 0}), json!({"maxAttempts": 1})),
        (json!({"maxAttempts": -1}), json!({"maxAttempts": 1})),
        (json!({"maxAttempts": 2.1}), json!({"maxAttempts": 3})),
        (json!({"maxAttempts": 2_147_483_647}), json!({"maxAttempts": 2_147_483_647})),
        (json!({"maxAttempts": 1e12, "ttl": 1e18}), json!({"maxAttempts": 2_147_483_647, "ttl": 4.32e15})),
        (json!({"backoff": null, "lifo": 1}), json!({"backoff": 1000, "backoffConfig": null, "lifo": true})),
        (json!({"backoff": {"type": "fixed"}}), json!({"backoffConfig": {"type": "fixed", "delay": 1000}})),
        (
            json!({"backoff": {"type": "linear", "delay": "7"}}),
            json!({"backoffConfig": {"type": "linear", "delay": 7}}),
        ),
        (json!({"backoff": {"maxDelay": "0"}}), json!({"backoff": 1000, "backoffConfig.maxDelay": 0})),
        (json!({"uniqueKey": "k", "dedup": {"ttl": "5000"}}), json!({"deduplicationTtl": 5000})),
        // bunqueue keeps these values, whereas the broker's priorities are 32-bit integers.
        (json!({"priority": 1.5}), json!({"priority": 2})),
        (json!({"priority": -1e12}), json!({"priority": i32::MIN})),
    ] {
        options["queue"] = json!("q");
        let id = call(&mut client, "PUSH", &options).get("id").clone();
        let reply = client.ok("GetJob", [("id", id)]);
        for (path, expected) in expected.as_object().expect("an object") {
            assert_eq!(*member(reply.get("job"), path), value(expected), "{path} of {options}");
        }
    }
}

#[test]
fn negative_deduplication_ttl_has_already_expired() {
    let (_gateway, mut client) = started();
    let job = json!({"queue": "q", "uniqueKey": "k", "dedup": {"ttl": -1}});
    let [first, second] = [(); 2].map(|()| call(&mut client, "PUSH", &job).get("id").text().to_owned());
    assert_ne!(first, second);
}

#[test]
fn unusable_values_are_refused_by_name() {
    let (_gateway, mut client) = started();
    let cron = |options: Json| json!({"name": "c", "queue": "q", "repeatEvery": 1000, "jobOptions": options});
    for (command, fields, error) in [
        ("PUSHB", json!({"queue": "q", "jobs": [{}, {"ttl": "-1"}]}), "jobs[1]: ttl must be at least 0"),
        ("PUSH", json!({"queue": "q", "timestamp": "2026-01-01"}), "timestamp must be a number"),
        ("Cron", cron(json!({"timeout": -1})), "jobOptions.timeout must be at least 0"),
        ("Cron", cron(json!({"backoff": {"maxDelay": "x"}})), "jobOptions.backoff.maxDelay must be a number"),
        (
            "Cron",
            json!({"name": "c", "queue": "q", "repeatEvery": 5e15}),
            "Cron repeatEvery must be at most 4320000000000000 milliseconds",
        ),
        ("ChangeDelay", json!({"id": "a"}), "delay is required"),
        ("PULL", json!({"queue": "q", "lockTtl": "5000"}), "lockTtl must be a number"),
        ("PULLB", json!({"queue": "q", "count": "2"}), "count must be a number"),
        ("JobHeartbeat", json!({"id": "a", "duration": "5"}), "duration must be a number"),
        (
            "ExtendLocks",
            json!({"ids": ["a", "b"], "durations": [null, "5"]}),
            "durations[1]: duration must be a number",
        ),
    ] {
        assert_eq!(call(&mut client, command, &fields).get("error").text(), error);
    }
}

#[test]
fn progress_is_always_a_percentage() {
    let (_gateway, mut client) = started();
    for (index, (progress, expected, message)) in [
        (json!("50"), 50, json!(null)),
        (json!(" 1e1 "), 10, json!(null)),
        (json!("500"), 100, json!(null)),
        (json!(-1), 0, json!(null)),
        (json!(true), 1, json!(null)),
        (json!(null), 0, json!(null)),
        (json!("downloading"), 0, json!("downloading")),
        (json!({"step": 2}), 0, json!(r#"{"step":2}"#)),
    ]
    .into_iter()
    .enumerate()
    {
        let id = format!("job-{index}");
        push(&mut client, &id, []);
        client.ok("PULL", [("queue", "q".into())]);
        call(&mut client, "Progress", &json!({"id": id, "progress": progress}));
        let reply = client.ok("GetProgress", [("id", id.into())]);
        assert_eq!(
            (reply.get("progress"), reply.get("message")),
            (&expected.into(), &value(&message)),
            "{progress}"
        );
    }
}

#[test]
fn changes_to_a_job_are_normalized() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", [("priority", 9.into())]);
    for (command, mut fields, expected) in [
        ("ChangePriority", json!({"lifo": 1}), json!({"priority": 0, "lifo": true})),
        ("ChangePriority", json!({"priority": "4", "lifo": null}), json!({"priority": 4, "lifo": true})),
        ("ChangeDelay", json!({"delay": "1000000"}), json!({"state": "delayed"})),
        ("ChangeDelay", json!({"delay": -5}), json!({"state": "prioritized"})),
    ] {
        fields["id"] = json!("a");
        call(&mut client, command, &fields);
        let reply = client.ok("GetJob", [("id", "a".into())]);
        for (name, expected) in expected.as_object().expect("an object") {
            assert_eq!(*reply.get("job").get(name), value(expected), "{name} after {fields}");
        }
    }
}

/// Fills a new queue with three jobs in `state`. The first has the queue's name as its id, and three log lines.
fn fill(client: &mut Bunqueue, queue: &str, state: &str) {
    for suffix in ["", "-1", "-2"] {
        let id = format!("{queue}{suffix}");
        let delay = if state == "delayed" { 3_600_000 } else { 0 };
        call(client, "PUSH", &json!({"queue": queue, "jobId": id, "maxAttempts": 1, "delay": delay}));
        let commands: &[&str] = match state {
            "active" => &["PULL"],
            "completed" => &["PULL", "ACK"],
            "failed" => &["PULL", "FAIL"],
            _ => &[],
        };
        for command in commands {
            call(client, command, &json!({"queue": queue, "id": id}));
        }
        call(client, "AddLog", &json!({"id": queue, "message": "line"}));
    }
}

#[test]
fn counts_limits_and_route_defaults_match_bunqueue() {
    let (gateway, mut client) = started();
    // The state of the jobs, the command or route, its fields, a query to send afterwards, and a member of
    // the last reply with its value. A list is compared by its length.
    #[rustfmt::skip]
    let cases = [
        ("completed", "POST /queues/$/clean", json!({"state": "completed"}), "", "count", 3),
        ("waiting", "POST /queues/$/clean", json!({}), "", "count", 3),
        ("waiting", "Clean", json!({"grace": null}), "", "count", 3),
        ("failed", "Clean", json!({"grace": "0", "state": "failed"}), "", "count", 3),
        ("completed", "Clean", json!({"grace": "99999", "state": "completed"}), "", "count", 0),
        ("waiting", "Clean", json!({"grace": 0, "limit": 1.9}), "", "count", 1),
        ("waiting", "Clean", json!({"grace": 0, "limit": "1"}), "", "count", 0),
        ("delayed", "PromoteJobs", json!({"count": "1"}), "", "count", 1),
        ("delayed", "PromoteJobs", json!({"count": "x"}), "", "count", 0),
        ("delayed", "POST /queues/$/promote-jobs", json!({"count": "2"}), "", "count", 2),
        ("failed", "RetryDlq", json!({"count": "1"}), "", "count", 0),
        ("failed", "RetryDlq", json!({"filter": {"limit": "1"}}), "", "count", 1),
        ("failed", "RetryDlq", json!({"filter": {"olderThan": "1"}}), "", "count", 0),
        ("completed", "RetryCompleted", json!({"id": null, "count": "x"}), "", "count", 0),
        ("completed", "RetryCompleted", json!({"id": null, "timestamp": "x"}), "", "count", 0),
        ("failed", "Dlq", json!({"count": "1"}), "", "jobs", 1),
        ("waiting", "GetJobs", json!({"limit": "1"}), "", "jobs", 1),
        ("waiting", "GetJobs", json!({"offset": "1"}), "", "jobs", 2),
        ("waiting", "PULLB", json!({"count": 1.5}), "", "jobs", 2),
        ("waiting", "GetLogs", json!({"start": "1"}), "", "data.logs", 2),
        ("waiting", "GetLogs", json!({"start": -2}), "", "data.logs", 2),
        ("waiting", "GetLogs", json!({"start": 0, "end": -2}), "", "data.logs", 2),
        ("waiting", "ClearLogs", json!({"keepLogs": "2"}), "GetLogs", "data.logs", 2),
        ("waiting", "POST /jobs/$/logs", json!({"message": 7}), "GetLogs", "data.logs", 4),
        ("waiting", "RateLimit", json!({"limit": "5"}), "GetQueueLimits", "data.limits.rateLimit.max", 5),
        ("waiting", "PUT /queues/$/rate-limit", json!({"limit": "5", "duration": "2000"}), "GetQueueLimits", "data.limits.rateLimit.duration", 2000),
        ("waiting", "PUT /queues/$/concurrency", json!({"concurrency": "2"}), "GetQueueLimits", "data.limits.concurrencyLimit", 2),
        ("waiting", "SetStallConfig", json!({"config": {"maxStalls": "7"}}), "GetStallConfig", "config.maxStalls", 7),
        ("waiting", "SetDlqConfig", json!({"config": {"maxAge": "9000"}}), "GetDlqConfig", "config.maxAge", 9000),
        ("active", "POST /jobs/$/progress", json!({"progress": "50"}), "GetProgress", "progress", 50),
        ("active", "POST /jobs/$/fail", json!({"error": 404}), "Dlq", "jobs", 1),
        ("waiting", "POST /queues/$/jobs", json!({"uniqueKey": 5}), "Count", "count", 4),
    ];
    for (index, (state, command, fields, query, path, expected)) in cases.into_iter().enumerate() {
        let queue = format!("q{index}");
        fill(&mut client, &queue, state);
        let target = json!({"queue": queue, "id": queue});
        let mut reply = match command.split_once(' ') {
            Some((method, route)) => {
                let address = gateway.address("bunqueue-http");
                let route = route.replace('$', &queue);
                value(
                    &http::Client::new(&address)
                        .send_text(&format!("{method} {route}"), &fields.to_string())
                        .json(),
                )
            }
            None => {
                let mut all = target.clone();
                fields
                    .as_object()
                    .expect("an object")
                    .iter()
                    .for_each(|(name, field)| all[name] = field.clone());
                call(&mut client, command, &all)
            }
        };
        if !query.is_empty() {
            reply = call(&mut client, query, &target);
        }
        let actual = match member(&reply, path) {
            Value::List(items) => Value::Number(items.len() as f64),
            other => other.clone(),
        };
        assert_eq!(actual, expected.into(), "{command} {fields}: {reply:?}");
    }
}
