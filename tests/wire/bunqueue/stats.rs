//! Job statistics and history, event retention, DLQ filters and repeating jobs.

use harness::Gateway;
use harness::bunqueue::{Bunqueue, Value, map};

fn connect(gateway: &Gateway) -> Bunqueue {
    Bunqueue::connect(&gateway.address("bunqueue"))
}

fn push(client: &mut Bunqueue, id: &str) {
    client.ok(
        "PUSH",
        [("queue", "q".into()), ("jobId", id.into()), ("data", 1.into()), ("maxAttempts", 1.into())],
    );
}

fn complete(client: &mut Bunqueue, id: &str) {
    push(client, id);
    client.ok("PULL", [("queue", "q".into())]);
    client.ok("ACK", [("id", id.into())]);
}

fn fail(client: &mut Bunqueue, id: &str) {
    push(client, id);
    client.ok("PULL", [("queue", "q".into())]);
    client.ok("FAIL", [("id", id.into()), ("error", "no".into())]);
}

fn numeric_fields(value: &Value, names: &[&str]) -> Vec<f64> {
    names.iter().map(|name| value.get(name).number()).collect()
}

#[test]
fn stats_are_consistent_and_history_survives_a_restart() {
    let receiver = harness::receiver::Receiver::start();
    let mut gateway =
        Gateway::start_with(harness::Options::default().config(crate::bunqueue::webhooks::ALLOW_LOOPBACK));
    let mut client = connect(&gateway);
    ["a", "b", "c"].into_iter().for_each(|id| complete(&mut client, id));
    fail(&mut client, "d");
    ["e", "f"].into_iter().for_each(|id| push(&mut client, id));
    // Webhooks must not be counted as jobs.
    client.ok("AddWebhook", [("url", receiver.url().into()), ("events", vec!["job.progress"].into())]);
    let stats = client.ok("Stats", []);
    let values =
        numeric_fields(stats.get("stats"), &["waiting", "active", "delayed", "dlq", "completed", "failed"]);
    assert_eq!(values, [2.0, 0.0, 0.0, 1.0, 3.0, 1.0]);
    assert!(stats.get("stats").get("pushPerSec").number() > 0.0);
    let metrics = client.ok("Metrics", []);
    let values = numeric_fields(
        metrics.get("metrics"),
        &["totalPushed", "totalPulled", "totalCompleted", "totalFailed"],
    );
    assert_eq!(values, [6.0, 4.0, 3.0, 1.0]);
    assert!(metrics.get("metrics").get("memoryUsageMb").number() > 1.0);
    let text = client.ok("Prometheus", []).get("data").get("metrics").text().to_owned();
    for line in [
        "bunqueue_jobs_waiting 2",
        "bunqueue_jobs_completed_total 3",
        "bunqueue_queue_jobs_dlq{queue=\"q\"} 1",
    ] {
        assert!(text.lines().any(|actual| actual == line), "{line} is missing from {text}");
    }
    gateway.terminate();
    assert!(gateway.wait().success());
    let gateway = gateway.restart();
    let mut client = connect(&gateway);
    // Returns the total count, the sum of the data points, and whether their number is reported correctly.
    let history = |client: &mut Bunqueue, kind: &str| {
        let reply = client.ok("Metrics", [("queue", "q".into()), ("type", kind.into())]);
        let data = reply.get("data");
        let sum: f64 = data.get("data").list().iter().map(Value::number).sum();
        (
            data.get("meta").get("count").number(),
            sum,
            data.get("count").number() as usize == data.get("data").list().len(),
        )
    };
    assert_eq!(history(&mut client, "completed"), (3.0, 3.0, true));
    assert_eq!(history(&mut client, "failed"), (1.0, 1.0, true));
    let page = client.ok("DashboardQueue", [("queue", "q".into()), ("includeJobs", true.into())]);
    let page = page.get("data");
    assert_eq!(
        numeric_fields(page.get("counts"), &["waiting", "completed", "totalCompleted", "totalFailed"]),
        [2.0, 3.0, 3.0, 1.0]
    );
    assert_eq!(page.get("dlqPreview").at(0).get("id").text(), "d");
    let waiting: Vec<&str> =
        page.get("jobs").get("waiting").list().iter().map(|job| job.get("id").text()).collect();
    assert_eq!(waiting, ["e", "f"]);
    client.ok("CompactMemory", []);
    client.ok("Obliterate", [("queue", "q".into())]);
    assert_eq!(history(&mut client, "completed"), (0.0, 0.0, true));
}

#[test]
fn trimmed_events_are_counted_once() {
    let gateway = Gateway::start();
    let mut watcher = connect(&gateway);
    let mut client = connect(&gateway);
    watcher.ok("SubscribeEvents", [("queue", "q".into())]);
    ["a", "b", "c"].into_iter().for_each(|id| push(&mut client, id));
    (0..3).for_each(|_| assert_eq!(watcher.event().get("eventType").text(), "pushed"));
    let mut trim = |max: i32| {
        let reply = client.ok("TrimEvents", [("queue", "q".into()), ("maxLength", max.into())]);
        reply.get("data").get("removed").number()
    };
    assert_eq!([trim(2), trim(2), trim(0), trim(0)], [1.0, 0.0, 2.0, 0.0]);
}

#[test]
fn dead_jobs_are_filtered() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    ["a", "b", "c", "d"].into_iter().for_each(|id| fail(&mut client, id));
    push(&mut client, "e");
    client.ok("Discard", [("id", "e".into())]);
    let mut dlq_ids = |filter: Value| {
        let reply = client.ok("Dlq", [("queue", "q".into()), ("filter", filter)]);
        let ids = reply.get("jobs").list().iter().map(|job| job.get("id").text().to_owned());
        assert_eq!(reply.get("jobs").list().len(), reply.get("entries").list().len());
        ids.collect::<Vec<_>>().join("")
    };
    assert_eq!(dlq_ids(map([("reason", "max_attempts_exceeded".into())])), "abcd");
    assert_eq!(dlq_ids(map([("reason", "unknown".into())])), "e");
    assert_eq!(dlq_ids(map([("reason", "worker_lost".into())])), "");
    assert_eq!(dlq_ids(map([("offset", 1.into()), ("limit", 2.into())])), "bc");
    assert_eq!(dlq_ids(map([("olderThan", 1000.into())])), "");
    assert_eq!(dlq_ids(map([("newerThan", 1000.into())])), "abcde");
    assert_eq!(dlq_ids(map([("retriable", true.into())])), "");
    assert_eq!(dlq_ids(map([("expired", true.into())])), "");
    let unknown = map([("reason", "unknown".into())]);
    assert_eq!(
        client.ok("RetryDlq", [("queue", "q".into()), ("filter", unknown)]).get("count").number(),
        1.0
    );
    assert_eq!(client.ok("GetState", [("id", "e".into())]).get("state").text(), "waiting");
    let stats = client.ok("GetDlqStats", [("queue", "q".into())]);
    assert_eq!(stats.get("data").get("stats").get("total").number(), 4.0);
}

#[test]
fn repeating_job_runs_until_its_limit() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let repeat = map([("every", 50.into()), ("limit", 2.into()), ("jobId", "own".into())]);
    let first = client.ok("PUSH", [("queue", "q".into()), ("data", 1.into()), ("repeat", repeat)]);
    let first = first.get("id").text().to_owned();
    let mut run_ids = Vec::new();
    for round in 0..3 {
        let reply = client.ok("PULL", [("queue", "q".into()), ("timeout", 10_000.into())]);
        let job = reply.get("job");
        assert_eq!(job.get("repeat").get("count").number() as usize, round);
        assert_eq!(job.get("repeat").get("jobId").text(), "own");
        assert_eq!(job.get("data").number() as usize, round.min(1) + 1, "Update applies to the successor");
        run_ids.push(job.get("id").text().to_owned());
        client.ok("ACK", [("id", job.get("id").clone())]);
        if round == 0 {
            client.ok("Update", [("id", first.as_str().into()), ("data", 2.into())]);
        }
    }
    run_ids.dedup();
    assert_eq!((run_ids.len(), &run_ids[0]), (3, &first), "each run has a new id");
    let counts = client.ok("GetJobCounts", [("queue", "q".into())]);
    assert_eq!(numeric_fields(counts.get("counts"), &["completed", "delayed", "waiting"]), [3.0, 0.0, 0.0]);
}

#[test]
fn slow_subscriber_receives_all_events_in_order() {
    let gateway = Gateway::start();
    let mut watcher = connect(&gateway);
    let mut client = connect(&gateway);
    watcher.ok("SubscribeEvents", [("queue", "q".into())]);
    let result = "x".repeat(100_000);
    for number in 0..40 {
        let id = format!("j{number}");
        push(&mut client, &id);
        client.ok("PULL", [("queue", "q".into())]);
        client.ok("ACK", [("id", id.as_str().into()), ("result", result.as_str().into())]);
    }
    for number in 0..40 {
        for kind in ["pushed", "pulled", "completed"] {
            let event = watcher.event();
            assert_eq!(
                (event.get("eventType").text(), event.get("jobId").text()),
                (kind, &*format!("j{number}"))
            );
        }
    }
}
