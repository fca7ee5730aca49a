//! Boundary values of bunqueue commands. Job options are covered by the adaptor's unit tests.

use harness::Gateway;
use harness::bunqueue::{Bunqueue, Value, map};

/// Starts a server and connects a client to it.
pub(crate) fn started() -> (Gateway, Bunqueue) {
    let gateway = Gateway::start();
    let client = Bunqueue::connect(&gateway.address("bunqueue"));
    (gateway, client)
}

pub(crate) fn push<const N: usize>(client: &mut Bunqueue, id: &str, options: [(&str, Value); N]) {
    let mut job = map([("queue", "q".into()), ("jobId", id.into()), ("data", 1.into())]);
    options.into_iter().for_each(|(name, value)| job.set(name, value));
    let request = client.send("PUSH", job);
    assert_eq!(client.reply(&request).get("id").text(), id);
}

#[test]
fn numeric_fields_enforce_their_bounds() {
    let (_gateway, mut client) = started();
    push(&mut client, "done", []);
    client.ok("PULL", [("queue", "q".into())]);
    client.ok("ACK", [("id", "done".into())]);
    push(&mut client, "j", []);
    for (command, id, field, valid, invalid, text) in [
        ("WaitJob", "done", "timeout", 600_000.0, 600_001.0, "timeout must be at most 600000"),
        ("WaitJob", "done", "timeout", 0.0, -1.0, "timeout must be at least 0"),
        ("ChangePriority", "j", "priority", 1e300, f64::INFINITY, "priority must be a finite number"),
        ("ChangeDelay", "j", "delay", 1e300, f64::INFINITY, "delay must be a finite number"),
        ("MoveToDelayed", "j", "delay", -1e300, f64::NAN, "delay must be a finite number"),
        ("ClearLogs", "j", "keepLogs", f64::INFINITY, f64::NAN, "keepLogs must be a number"),
    ] {
        client.ok(command, [("id", id.into()), (field, valid.into())]);
        assert_eq!(
            client.fails(command, [("id", id.into()), (field, invalid.into())]),
            text,
            "{command} {invalid}"
        );
    }
    for (field, valid, invalid, text) in [
        ("timeout", 0.0, 60_001.0, "timeout must be at most 60000"),
        ("count", 1000.0, 1001.0, "count must be at most 1000"),
        ("count", 1.0, 0.0, "count must be at least 1"),
    ] {
        client.ok("PULLB", [("queue", "empty".into()), (field, valid.into())]);
        assert_eq!(client.fails("PULLB", [("queue", "empty".into()), (field, invalid.into())]), text);
    }
    let error =
        client.fails("Metrics", [("queue", "q".into()), ("type", "failed".into()), ("start", (-1).into())]);
    assert_eq!(error, "start must be a non-negative safe integer");
    let max_safe_integer = 9_007_199_254_740_991.0;
    client.ok("TrimEvents", [("queue", "q".into()), ("maxLength", max_safe_integer.into())]);
    let error =
        client.fails("TrimEvents", [("queue", "q".into()), ("maxLength", (max_safe_integer + 1.0).into())]);
    assert_eq!(error, "maxLength must be a non-negative safe integer");
}

#[test]
fn jobs_keep_the_newest_100_log_lines_and_20_timeline_entries() {
    let (_gateway, mut client) = started();
    push(
        &mut client,
        "j",
        [("maxAttempts", 1000.into()), ("backoff", 0.into()), ("stackTraceLimit", 1000.into())],
    );
    let log_count_and_oldest = |client: &mut Bunqueue| {
        let reply = client.ok("GetLogs", [("id", "j".into())]);
        let first = reply.get("data").get("logs").at(0).get("message").text().to_owned();
        (reply.get("data").get("count").number(), first)
    };
    for line in 0..100 {
        client.ok("AddLog", [("id", "j".into()), ("message", format!("line {line}").into())]);
    }
    assert_eq!(log_count_and_oldest(&mut client), (100.0, "line 0".to_owned()));
    client.ok("AddLog", [("id", "j".into()), ("message", "line 100".into())]);
    assert_eq!(log_count_and_oldest(&mut client), (100.0, "line 1".to_owned()));
    let fail_with_stack = |client: &mut Bunqueue, length: usize| {
        client.ok("PULL", [("queue", "q".into()), ("timeout", 10_000.into())]);
        let trace: Vec<String> = (0..length).map(|line| format!("at {line}")).collect();
        client.ok("FAIL", [("id", "j".into()), ("stack", trace.into())]);
        let job = client.ok("GetJob", [("id", "j".into())]).get("job").clone();
        (job.get("stacktrace").list().len(), job.get("timeline").list().len())
    };
    assert_eq!(fail_with_stack(&mut client, 100).0, 100);
    assert_eq!(fail_with_stack(&mut client, 101).0, 100);
    let timeline_lengths: Vec<usize> = (0..12).map(|_| fail_with_stack(&mut client, 1).1).collect();
    assert!(
        timeline_lengths.windows(2).all(|pair| pair[0] <= pair[1]) && timeline_lengths[11] == 20,
        "{timeline_lengths:?}"
    );
}

#[test]
fn stack_trace_limit_defaults_to_10_lines() {
    let (_gateway, mut client) = started();
    push(&mut client, "j", [("maxAttempts", 1.into())]);
    client.ok("PULL", [("queue", "q".into())]);
    let trace: Vec<String> = (0..11).map(|line| format!("at {line}")).collect();
    client.ok("FAIL", [("id", "j".into()), ("stack", trace.into())]);
    let job = client.ok("GetJob", [("id", "j".into())]).get("job").clone();
    assert_eq!((job.get("stacktrace").list().len(), job.get("stackTraceLimit").number()), (10, 10.0));
}
