//! Limits of fields and batches, and options without effect.

use harness::bunqueue::{Value, map};

use super::text;
use crate::bunqueue::limits::{push, started};

#[test]
fn fields_are_accepted_at_their_limit_and_refused_above_it() {
    let (_gateway, mut client) = started();
    for (command, field, subject, max) in [
        ("AddLog", "message", "log line", 256 << 10),
        ("Progress", "message", "progress message", 256 << 10),
        ("FAIL", "error", "error", 256 << 10),
        ("FAIL", "stack", "stack trace", 256 << 10),
        ("ACK", "result", "job result", 16 << 20),
        ("PUSH", "jobId", "job id", 4096),
        ("PUSH", "parentId", "job id", 4096),
        ("PUSH", "childrenIds", "job id", 4096),
        ("PUSH", "uniqueKey", "deduplication key", 64 << 10),
        ("Cron", "schedule", "cron expression", 4096),
        ("RegisterWorker", "name", "worker name", 4096),
        ("RegisterWorker", "workerId", "worker id", 4096),
        ("RegisterWorker", "hostname", "worker hostname", 4096),
        ("RegisterWorker", "queues", "queue name", 256),
    ] {
        let id = format!("{command}.{field}");
        client.ok("PUSH", [("queue", id.clone().into()), ("jobId", id.clone().into())]);
        client.ok("PULL", [("queue", id.clone().into())]);
        let fields = |bytes: usize| {
            let value = match field {
                "stack" | "childrenIds" | "queues" => vec![text(bytes)].into(),
                "schedule" => format!("{:bytes$}", "0 0 1 1 *").into(),
                // The limit includes the MessagePack header.
                "result" => text(bytes - 5),
                _ => text(bytes),
            };
            [
                ("id", id.clone().into()),
                ("queue", "q".into()),
                ("name", "n".into()),
                ("queues", vec!["q"].into()),
                (field, value),
            ]
        };
        let expected = format!("{subject} too large: {} bytes, maximum is {max}", max + 1);
        assert_eq!(client.fails(command, fields(max + 1)), expected);
        client.ok(command, fields(max));
    }
}

#[test]
fn oversize_batches_are_refused_as_a_whole() {
    let (_gateway, mut client) = started();
    for (command, field) in [
        ("PUSHB", "jobs"),
        ("ACKB", "ids"),
        ("JobHeartbeatB", "ids"),
        ("ExtendLocks", "durations"),
        ("PUSH", "tags"),
        ("GetJobs", "state"),
    ] {
        let error = client.fails(command, [("queue", "q".into()), (field, vec![map([]); 100_001].into())]);
        assert_eq!(error, format!("{field} too large: 100001 items, maximum is 100000"));
    }
    let linked = vec![map([("childrenIds", vec!["c"; 10_000].into())]); 26];
    let error = client.fails("PUSHB", [("queue", "q".into()), ("jobs", linked.into())]);
    assert_eq!(error, "batch too large: 260000 dependencies and children, maximum is 250000");
    let wide = Value::Map((0..257).map(|n| (n.to_string(), Value::Nil)).collect());
    let error = client.fails("PUSHB", [("queue", "q".into()), ("jobs", vec![map([]), wide.clone()].into())]);
    assert_eq!(error, "jobs[1]: object too large: 257 fields, maximum is 256");
    let request = client.send("Ping", wide);
    assert_eq!(client.reply(&request).get("error").text(), "object too large: 259 fields, maximum is 256");
    assert_eq!(client.ok("Count", [("queue", "q".into())]).get("count").number(), 0.0);
}

#[test]
fn an_option_without_effect_is_logged_once() {
    let (gateway, mut client) = started();
    push(&mut client, "a", [("keepLogs", 5.into()), ("removeOnComplete", true.into())]);
    push(&mut client, "b", [("keepLogs", 5.into()), ("removeOnFail", 100.into())]);
    let log = harness::wait_until("the warning", || {
        Some(gateway.log()).filter(|log| log.contains("job option removeOnFail has no effect"))
    });
    assert_eq!(log.matches("job option keepLogs has no effect").count(), 1, "{log}");
    assert!(!log.contains("removeOnComplete"), "{log}");
}
