//! Jobs and schedules under `/v1`.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::thread;

use harness::bunqueue::{Bunqueue, Value as Packed};
use harness::gateway::binary;
use harness::http::Client;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

const ADD: &str = "/v1/queues/q/jobs";
const HOUR_MS: u64 = 3_600_000;

/// Leases the ready jobs of the queue `q`.
fn take(http: &Client) -> Vec<Value> {
    http.get("/v1/queues/q/events?max=100").as_array().expect("events").clone()
}

fn complete(http: &Client, event: &Value, result: &Value) {
    http.post("/v1/acks", json!({"acks": [{"id": event["framegateackid"], "result": result}]}));
}

fn status(http: &Client, route: &str, body: &Value) -> u16 {
    http.send(route, body).status
}

#[test]
fn workers_get_the_same_job_from_either_api_and_both_show_its_result() {
    let gateway = Gateway::start();
    let http = gateway.http();
    let bunqueue = gateway.http_on("bunqueue-http");
    let mut worker = Bunqueue::connect(&gateway.address("bunqueue"));
    let add_both = |data: &Value| {
        let mut job = json!({
            "name": "send", "data": data, "priority": 2, "attempts": 5, "backoff": 200, "timeout": 60_000, "groupId": "g",
        });
        job["id"] = "ours".into();
        http.post(ADD, job.clone());
        job.as_object_mut().expect("an object").remove("id");
        job["jobId"] = "theirs".into();
        bunqueue.post("/queues/q/jobs", job);
    };
    let check_results = |result: &Value| {
        for id in ["ours", "theirs"] {
            assert_eq!(http.get(&format!("/v1/jobs/{id}"))["result"], *result, "{id}");
            assert_eq!(bunqueue.get(&format!("/jobs/{id}/result"))["result"], *result, "{id}");
        }
    };
    for data in [json!({"n": u64::MAX, "list": [1.5, null]}), json!("text"), json!(1_700_000_000_000_u64)] {
        add_both(&data);
        let [ours, theirs] = ["ours", "theirs"].map(|id| {
            let job = worker.ok("PULL", [("queue", "q".into())]).get("job").clone();
            assert_eq!([job.get("id").text(), job.get("customId").text()], [id; 2]);
            worker.ok("ACK", [("id", id.into()), ("result", Packed::Big((1 << 53) + 1))]);
            job
        });
        for field in
            "name data priority maxAttempts backoff backoffConfig timeout groupId attributes".split(' ')
        {
            assert_eq!(ours.get(field), theirs.get(field), "{field}");
        }
        check_results(&json!((1_u64 << 53) + 1));

        add_both(&data);
        let events = take(&http);
        assert_eq!(events.len(), 2);
        for (event, id) in events.iter().zip(["ours", "theirs"]) {
            assert_eq!(
                [&event["jobid"], &event["type"], &event["data"]],
                [&json!(id), &json!("send"), &data]
            );
            assert_eq!(http.get(&format!("/v1/jobs/{id}"))["data"], data);
            complete(&http, event, &data);
        }
        check_results(&data);
    }
    let exact = r#"{"n":123456789012345678901234567890}"#;
    http.send_bytes(&format!("POST {ADD}"), format!(r#"{{"id":"exact","data":{exact}}}"#).as_bytes());
    assert!(http.fetch("/v1/jobs/exact").text().contains(exact));
}

#[test]
fn a_retry_adds_nothing_after_a_kill_even_if_its_jobs_are_gone() {
    let gateway = Gateway::start();
    let batch =
        json!([{"data": 1, "removeOnComplete": true}, {"data": 2}, {"id": "later", "delay": HOUR_MS}]);
    let add = |gateway: &Gateway, key, body: &Value| {
        gateway.http().header("Idempotency-Key", key).post(ADD, body.clone())
    };
    let first = add(&gateway, "k", &batch);
    assert_eq!(first["duplicate"], false);
    let http = gateway.http();
    let events = take(&http);
    assert_eq!(events.len(), 2);
    for (index, event) in events.iter().enumerate() {
        assert_eq!(event["jobid"], first["ids"][index]);
        complete(&http, event, &json!("done"));
    }
    http.delete("/v1/jobs/later");

    let gateway = gateway.kill_and_restart();
    let http = gateway.http();
    assert_eq!(add(&gateway, "k", &batch), json!({"ids": first["ids"], "duplicate": true}));
    assert!(take(&http).is_empty());
    assert_eq!(http.fetch("/v1/jobs/later").status, 404);
    gateway.http().header("Idempotency-Key", "k").fails(
        &format!("POST {ADD}"),
        json!({}),
        409,
        "another body",
    );
    assert_eq!(add(&gateway, "other", &batch)["duplicate"], false);
    assert_eq!(take(&http).len(), 2);
}

#[test]
fn a_refused_batch_adds_nothing_and_leaves_its_key_unused() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let http = gateway.http().header("Idempotency-Key", "k");
    let route = format!("POST {ADD}");
    gateway.http().post(ADD, json!({"id": "taken", "data": 0, "delay": HOUR_MS}));
    http.fails(&route, json!([{"data": 1}, {"id": "taken"}]), 409, "\"taken\" already exists");
    admin.put("/schemas/s", json!({"pattern": "q", "apply_to": "queues", "schema": {"type": "integer"}}));
    assert_eq!(http.send(&route, &json!([{"data": 1}, {"data": "x"}])).json()["code"], "schema_violation");
    assert!(admin.get("/problems").to_string().contains("schema"));

    admin.put(
        "/policies/p",
        json!({"pattern": "^q$", "definition": {"max-length": 2, "overflow": "reject-publish"}}),
    );
    let batch = json!([{"data": 1}, {"data": 2}, {"data": 3}]);
    assert_eq!(http.send(&route, &batch).json()["code"], "queue_full");
    assert!(take(&http).is_empty());
    admin.delete("/policies/p");
    assert_eq!(http.post(ADD, batch)["duplicate"], false);
    assert_eq!(take(&http).len(), 3);
}

#[test]
fn only_a_job_that_waits_can_be_rescheduled_or_cancelled() {
    let gateway = Gateway::start();
    let http = gateway.http();
    let at = new_year(1);
    for id in ["a/1", "b"] {
        assert_eq!(http.post(ADD, json!({"id": id, "runAt": at}))["state"], "delayed");
    }
    assert_eq!(http.get("/v1/jobs/a%2F1")["runAt"], at);
    assert_eq!(status(&http, "PATCH /v1/jobs/a/1", &json!({"runAt": new_year(2)})), 204);
    assert_eq!(status(&http, "DELETE /v1/jobs/b", &Value::Null), 204);

    let gateway = gateway.kill_and_restart();
    let http = gateway.http();
    assert_eq!(http.get("/v1/jobs/a/1")["runAt"], new_year(2));
    http.fails("DELETE /v1/jobs/b", Value::Null, 404, "\"b\" does not exist");
    assert!(take(&http).is_empty());
    http.ok("PATCH /v1/jobs/a/1", &json!({"delay": 0}));
    let events = http.get("/v1/queues/q/events?wait=10");
    let check_refusals = |state| {
        http.fails("PATCH /v1/jobs/a/1", json!({"delay": HOUR_MS}), 409, state);
        http.fails("DELETE /v1/jobs/a/1", Value::Null, 409, state);
    };
    check_refusals("is active");
    complete(&http, &events[0], &json!(1));
    check_refusals("is completed");
}

/// Returns the start of a year that is `years` after the next one.
fn new_year(years: u64) -> String {
    let this_year = 1970 + framegate_adaptor_api::util::now_ms() / 31_556_952_000;
    format!("{}-01-01T00:00:00Z", this_year + 1 + years)
}

#[test]
fn a_wait_ends_with_the_outcome_or_with_the_current_state() {
    let gateway = Gateway::start();
    let http = gateway.http();
    let jobs =
        json!([{"id": "kept"}, {"id": "removed", "removeOnComplete": true}, {"id": "bad", "attempts": 1}]);
    http.post(ADD, jobs);
    assert_eq!(http.get("/v1/jobs/kept?wait=1")["state"], "waiting");
    let [kept, removed, bad] = thread::scope(|scope| {
        let http = &http;
        let waits = ["kept", "removed", "bad"]
            .map(|id| scope.spawn(move || http.get(&format!("/v1/jobs/{id}?wait=300"))));
        let events = take(http);
        complete(http, &events[0], &json!({"n": 1}));
        complete(http, &events[1], &json!("two"));
        http.post("/v1/acks", json!({"nacks": [{"id": events[2]["framegateackid"], "error": "no paper"}]}));
        waits.map(|wait| wait.join().expect("a response"))
    });
    assert_eq!([&kept["state"], &kept["result"]], [&json!("completed"), &json!({"n": 1})]);
    assert_eq!(removed, json!({"id": "removed", "state": "completed", "result": "two"}));
    assert_eq!(
        [&bad["state"], &bad["error"], &bad["failedAttempts"]],
        [&json!("failed"), &json!("no paper"), &json!(1)]
    );
    assert_eq!(http.fetch("/v1/jobs/missing?wait=300").status, 404);

    http.post(ADD, json!({"id": "cancelled"}));
    thread::scope(|scope| {
        let wait = scope.spawn(|| http.fetch("/v1/jobs/cancelled?wait=300").status);
        wait_until("the wait", || {
            gateway.admin().get("/connections").to_string().contains("long-poll").then_some(())
        });
        assert_eq!(status(&http, "DELETE /v1/jobs/cancelled", &Value::Null), 204);
        assert_eq!(wait.join().expect("a response"), 404);
    });
}

#[test]
fn a_schedule_adds_jobs_and_is_the_same_in_both_apis() {
    let gateway = Gateway::start();
    let http = gateway.http();
    let daily =
        http.put("/v1/schedules/daily", json!({"queue": "r", "cron": "0 9 * * *", "timezone": "Asia/Tokyo"}));
    assert!(daily["nextRunAt"].as_str().expect("a time").ends_with("T00:00:00Z"), "{daily}");
    assert_eq!(gateway.http_on("bunqueue-http").get("/crons/daily")["cron"]["timezone"], "Asia/Tokyo");

    let mut often = json!({"queue": "q", "every": 10, "job": {"name": "tick", "data": {"n": 1}}});
    http.put("/v1/schedules/often", often.clone());
    let listed = || http.get("/v1/schedules?queue=q")["schedules"][0].clone();
    let first = wait_until("the first run", || Some(listed()).filter(|schedule| schedule["runs"] == 1));
    let skipped = wait_until("a skipped run", || Some(listed()).filter(|schedule| *schedule != first));
    assert_eq!(skipped["runs"], 1);
    let events = take(&http);
    assert_eq!(events.len(), 1, "runs do not overlap");
    assert_eq!([&events[0]["type"], &events[0]["data"]], [&json!("tick"), &json!({"n": 1})]);
    http.delete("/v1/schedules/often");
    http.fails("DELETE /v1/schedules/often", Value::Null, 404, "\"often\" does not exist");

    often["overlap"] = true.into();
    often["maxRuns"] = 2.into();
    http.put("/v1/schedules/often", often);
    wait_until("the last run", || (http.get("/v1/schedules")["schedules"] == json!([daily])).then_some(()));
    assert_eq!(take(&http).len(), 2);
}

#[test]
fn invalid_input_is_refused_with_its_place() {
    let gateway = Gateway::start();
    let http = gateway.http();
    let add = "POST /v1/queues/q/jobs";
    let set = "PUT /v1/schedules/s";
    for (route, body, status, detail) in [
        (add, json!({"jobId": "a"}), 400, "unknown member 'jobId'"),
        (add, json!(7), 400, "not an object"),
        (add, json!([{}, {"attempts": 0}]), 400, "/1/attempts has invalid value 0"),
        (add, json!([{"id": "a"}, {"id": "a"}]), 400, "/1/id repeats the id \"a\""),
        (add, json!({"delay": "5s"}), 400, "/delay is invalid"),
        (add, json!({"attempts": null}), 400, "/attempts is invalid"),
        (add, json!({"backoff": 2 * HOUR_MS}), 400, "expected 0 to 3600000"),
        (set, json!({"queue": "q", "every": 1000, "maxRuns": null}), 400, "/maxRuns is invalid"),
        ("GET /v1/schedules?queue=%01", Value::Null, 400, "control characters"),
        (add, json!({"runAt": null}), 400, "/runAt is invalid"),
        (add, json!({"runAt": "tomorrow"}), 400, "\"tomorrow\""),
        (add, json!({"runAt": "2000-01-01T00:00:00Z", "delay": 1}), 400, "cannot be combined"),
        (add, json!({"delay": u64::MAX}), 400, "/delay has invalid value"),
        (add, json!({"id": ""}), 400, "/id has 0 bytes"),
        (add, json!({"name": "x".repeat(257)}), 400, "/name has 257 bytes"),
        (add, json!(vec![json!({}); 1001]), 413, "1001 jobs"),
        ("PATCH /v1/jobs/a", json!({}), 400, "/delay or /runAt is required"),
        ("GET /v1/jobs/a?wait=301", Value::Null, 400, "from 0 to 300"),
        (set, json!({"queue": "q"}), 400, "/cron or /every is required"),
        (set, json!({"queue": "q", "cron": "0 25 * * *"}), 400, "\"0 25 * * *\""),
        (set, json!({"queue": "q", "cron": "@daily", "timezone": "Mars"}), 400, "\"Mars\""),
        (set, json!({"queue": "q", "every": 1000, "timezone": "UTC"}), 400, "requires cron"),
        (set, json!({"queue": "q", "every": 1000, "job": {"id": "a"}}), 400, "unknown member 'id' in 'job'"),
        (
            set,
            json!({"queue": "q", "every": 1000, "job": {"data": "x".repeat(1 << 16)}}),
            413,
            "at most 65536",
        ),
    ] {
        http.fails(route, body, status, detail);
    }
    let nested = |depth| format!(r#"{{"data":{}"[\"["{}}}"#, "[".repeat(depth), "]".repeat(depth));
    assert_eq!(http.send_bytes(add, nested(128).as_bytes()).status, 400);
    assert_eq!(gateway.admin().get("/job-queues")["queues"], json!([]));
    assert_eq!(http.send_bytes(add, nested(127).as_bytes()).status, 202);
}

#[test]
fn a_job_may_be_larger_than_an_event() {
    let gateway = Gateway::start();
    let http = gateway.http();
    let data = json!("x".repeat(2 << 20));
    http.post(ADD, json!({"data": data}));
    assert_eq!(take(&http)[0]["data"].as_str().map(str::len), Some(2 << 20));
}

#[test]
fn an_unread_job_counts_against_the_memory_budget() {
    let gateway =
        Gateway::start_with(Options::default().config("[limits]\nunfinished_bytes_max = '16MiB'\n"));
    let http = gateway.http();
    http.post(ADD, json!([{"id": "large", "data": "x".repeat(12 << 20)}, {"id": "small"}]));
    let address = gateway.address("http");
    let mut stalled = TcpStream::connect(&address).expect("a connection");
    write!(stalled, "GET /v1/jobs/large HTTP/1.1\r\nHost: {address}\r\n\r\n").expect("a request");
    let mut head = [0; 12];
    stalled.read_exact(&mut head).expect("a response");
    assert_eq!(&head, b"HTTP/1.1 200");
    assert_eq!(http.fetch("/v1/jobs/large").status, 503);
    assert_eq!(http.get("/v1/jobs/small")["state"], "waiting");
    drop(stalled);
    wait_until("room in the budget", || (http.fetch("/v1/jobs/large").status == 200).then_some(()));
}

#[test]
fn the_command_line_does_not_replace_a_finished_job() {
    let gateway = Gateway::start();
    let http = gateway.http();
    http.post(ADD, json!({"id": "once"}));
    complete(&http, &take(&http)[0], &json!(1));
    let output = Command::new(binary())
        .args(["jobs", "add", "q", "1", "--id", "once"])
        .env_clear()
        .env("FRAMEGATE_URL", gateway.address("http"))
        .output()
        .expect("the command ends");
    assert!(String::from_utf8_lossy(&output.stderr).contains("already exists"), "{output:?}");
    assert_eq!(http.get("/v1/jobs/once")["state"], "completed");
}

const LOGINS: &str = r#"
[[auth.tokens]]
name = "owner"
token = "owner"
scopes = ["read:queue:q", "write:queue:q"]
[[auth.tokens]]
name = "producer"
token = "producer"
scopes = ["write:queue:q"]
[[auth.tokens]]
name = "worker"
token = "worker"
scopes = ["read:queue:q"]
[[auth.tokens]]
name = "stranger"
token = "stranger"
scopes = ["read:queue:other", "write:queue:other"]
[[auth.tokens]]
name = "browser"
token = "browser"
scopes = ["subscribe:topic:#", "publish:topic:#"]
"#;

#[test]
fn a_job_of_another_queue_looks_like_a_missing_one() {
    let gateway = Gateway::start_with(Options::default().config(LOGINS));
    let [owner, producer, worker, stranger, browser] =
        ["owner", "producer", "worker", "stranger", "browser"].map(|token| gateway.http().token(token));
    let schedule = json!({"queue": "q", "every": HOUR_MS});
    let answers = || {
        let requests = [
            ("GET /v1/jobs/j", Value::Null),
            ("GET /v1/jobs/j?wait=300", Value::Null),
            ("PATCH /v1/jobs/j", json!({"delay": 0})),
            ("DELETE /v1/jobs/j", Value::Null),
            ("DELETE /v1/schedules/s", Value::Null),
            ("GET /v1/schedules", Value::Null),
        ];
        [&stranger, &browser]
            .map(|client| requests.each_ref().map(|(route, body)| client.send(route, body).text()))
    };
    let before = answers();
    producer.post(ADD, json!({"id": "j", "delay": HOUR_MS}));
    producer.put("/v1/schedules/s", schedule.clone());
    assert_eq!(answers(), before);
    stranger.fails(
        "POST /v1/queues/other/jobs",
        json!({"id": "j"}),
        409,
        "a job with this id already exists",
    );
    stranger.fails("PUT /v1/schedules/s", json!({"queue": "other", "every": HOUR_MS}), 409, "already exists");
    for client in [&worker, &stranger, &browser] {
        assert_eq!(status(client, &format!("POST {ADD}"), &json!({})), 403);
        assert_eq!(status(client, "PUT /v1/schedules/new", &schedule), 403);
    }
    assert_eq!(status(&worker, "DELETE /v1/jobs/j", &Value::Null), 403);
    assert_eq!(worker.get("/v1/jobs/j")["state"], "delayed");
    assert_eq!(producer.fetch("/v1/jobs/j").status, 404);
    producer.delete("/v1/jobs/j");

    let add =
        |client: &Client| client.clone().header("Idempotency-Key", "k").post(ADD, json!({}))["id"].take();
    assert_ne!(add(&owner), add(&producer), "each user has its own keys");
}
