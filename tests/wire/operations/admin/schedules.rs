//! Creating and changing job schedules.

use harness::{Gateway, wait_until};
use serde_json::{Value, json};

#[test]
fn a_schedule_keeps_what_a_change_does_not_name() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let cron = json!({"name": "s", "queue": "q", "schedule": "0 9 * * *", "timezone": "Europe/Rome",
        "jobName": "old", "data": {"n": 1}, "maxLimit": 5, "jobOptions": {"maxAttempts": 7}});
    gateway.http_on("bunqueue-http").post("/crons", cron);
    let mut expected = admin.get("/schedules/s");
    for (member, value) in [
        ("job_name", json!("new")),
        ("priority", json!(3)),
        ("overlap", json!(true)),
        ("catch_up", json!(true)),
        ("runs_max", Value::Null),
        ("queue", json!("other")),
    ] {
        admin.expect(200, "PUT /schedules/s", &json!({member: value}));
        expected[member] = value;
        assert_eq!(admin.get("/schedules/s"), expected, "{member}");
    }
    assert_eq!([&expected["data"]["json"], &expected["attempts_max"]], [&json!({"n": 1}), &json!(7)]);
    let changed = admin.put("/schedules/s", json!({"every_ms": 90_000}));
    assert_eq!([&changed["every_ms"], &changed["pattern"]], [&json!(90_000), &Value::Null]);

    for (body, status, detail) in [
        (json!({"pattern": "@daily"}), 400, "missing queue"),
        (json!({"queue": "q"}), 400, "either pattern or every_ms"),
        (json!({"queue": "q", "pattern": "@daily", "every_ms": 1}), 400, "either pattern or every_ms"),
        (json!({"queue": "q", "pattern": "daily"}), 400, "invalid pattern \"daily\""),
        (json!({"queue": "q", "pattern": "@daily", "timezone": "Mars"}), 400, "unknown time zone 'Mars'"),
        (json!({"queue": "q", "every_ms": 1, "timezone": "UTC"}), 400, "timezone needs a pattern"),
        (json!({"queue": "q", "every_ms": 0}), 400, "invalid every_ms: expected an integer from 1"),
        (json!({"queue": "q", "every_ms": 1, "data": "x".repeat(1_100_000)}), 413, "the schedule's job has"),
    ] {
        admin.fails("PUT /schedules/new", body, status, detail);
    }
    admin.fails("GET /schedules/new", Value::Null, 404, "schedule \"new\" does not exist");
}

#[test]
fn a_skipped_run_is_not_counted() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let first = admin.put("/schedules/s", json!({"queue": "q", "every_ms": 20, "runs_max": 2, "data": 1}));
    let schedule = wait_until("several runs", || {
        let schedule = admin.get("/schedules/s");
        (schedule["next_ms"].as_u64() > first["next_ms"].as_u64().map(|ms| ms + 200)).then_some(schedule)
    });
    assert_eq!([&schedule["runs"], &admin.get("/job-queues/q")["waiting"]], [1, 1]);
    admin.post("/queues/q/get", json!({"outcome": "ack"}));
    wait_until("the last run", || (admin.get("/schedules")["total"] == 0).then_some(()));
    assert_eq!(admin.get("/job-queues/q")["waiting"], 1);
}
