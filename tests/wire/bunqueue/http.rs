//! The bunqueue HTTP API: recorded exchanges, invalid requests and long polls.

use std::io::Write as _;
use std::net::TcpStream;

use harness::bunqueue::Value;
use harness::bunqueue_compare::{Comparer, Interval};
use harness::http::{Response, request};
use harness::{Gateway, Options, http, wait_until};
use serde_json::json;

use crate::bunqueue::replay::{Deviation, TOKENS, compare_shape, metric_types, now_ms, without_fields};

const RECORDED: &str = include_str!("../../vectors/bunqueue/20-http.json");

/// The token used in the HTTP recording.
const RECORDED_TOKEN: &str = "secret-one";

/// Converts JSON to the comparer's value type.
pub(crate) fn value(json: &serde_json::Value) -> Value {
    match json {
        serde_json::Value::Null => Value::Nil,
        serde_json::Value::Bool(flag) => Value::Bool(*flag),
        serde_json::Value::Number(number) => Value::Number(number.as_f64().expect("a number")),
        serde_json::Value::String(text) => Value::Text(text.clone()),
        serde_json::Value::Array(values) => Value::List(values.iter().map(value).collect()),
        serde_json::Value::Object(members) => {
            Value::Map(members.iter().map(|(name, member)| (name.clone(), value(member))).collect())
        }
    }
}

/// The inverse of `value`.
fn to_json(value: &Value) -> serde_json::Value {
    match value {
        Value::Bool(flag) => json!(flag),
        Value::Number(number) if number.fract() == 0.0 => json!(*number as i64),
        Value::Number(number) => json!(number),
        Value::Text(text) => json!(text),
        Value::List(values) => values.iter().map(to_json).collect(),
        Value::Map(members) => members.iter().map(|(name, member)| (name.clone(), to_json(member))).collect(),
        _ => serde_json::Value::Null,
    }
}

/// Lists the deliberate differences from the recording.
fn deviation(name: &str) -> Option<Deviation> {
    match name {
        // The recorded server also held queues and jobs from other recordings.
        "health"
        | "list_queues"
        | "queues_summary"
        | "stats"
        | "metrics"
        | "prometheus"
        | "dashboard"
        | "dashboard_queues"
        | "gc"
        | "auth_health_open"
        | "auth_stats_ok"
        | "auth_prometheus_open" => Some(Deviation::Shape),
        // The recording omits the values.
        "heapstats" => Some(Deviation::Skip),
        // Failures from before the retry are listed too.
        "dlq" | "dlq_page" => Some(Deviation::Success),
        // The comparer has no earlier reply to bound these timestamps with.
        "dlq_stats" => Some(Deviation::Except(&["oldestEntry", "newestEntry"])),
        // Totals exclude unregistered workers.
        "worker_list" => Some(Deviation::Except(&["totalProcessed", "totalFailed", "uptime"])),
        _ => None,
    }
}

fn compare(
    comparer: &mut Comparer,
    entry: &serde_json::Value,
    actual: &Response,
    interval: Interval,
) -> Result<(), String> {
    if actual.status != entry["status"] {
        return Err(format!(
            "status {} where {} was recorded: {}",
            actual.status,
            entry["status"],
            actual.text()
        ));
    }
    for (name, recorded) in entry["response_headers"].as_object().expect("headers") {
        let actual = actual.header(name);
        let recorded = recorded.as_str();
        if actual != recorded {
            return Err(format!("{name}: {actual:?} where {recorded:?} was recorded"));
        }
    }
    let deviation = deviation(entry["name"].as_str().expect("a name"));
    let recorded = &entry["response_json"];
    if recorded.is_null() {
        let recorded = entry["response_text"].as_str().expect("a string");
        return match deviation {
            // The recorded text is truncated.
            Some(Deviation::Shape) => {
                let recorded = metric_types(recorded);
                let (_, complete) = recorded.split_last().expect("series");
                let actual = actual.text();
                if metric_types(&actual).starts_with(complete) {
                    Ok(())
                } else {
                    Err(format!("{:?}", metric_types(&actual)))
                }
            }
            _ if actual.text() == recorded => Ok(()),
            _ => Err(format!("{:?} where {recorded:?} was recorded", actual.text())),
        };
    }
    let recorded = value(recorded);
    let actual = value(&actual.json());
    match deviation {
        None => comparer.reply(&recorded, &actual, interval),
        Some(Deviation::Except(names)) => {
            comparer.reply(&without_fields(&recorded, names), &without_fields(&actual, names), interval)
        }
        Some(Deviation::Shape) => compare_shape("reply", &recorded, &actual),
        Some(Deviation::Success) if *actual.get("ok") != Value::Bool(true) => Err(format!("{actual:?}")),
        Some(_) => Ok(()),
    }
}

#[test]
fn prometheus_needs_a_login_and_names_only_its_queues() {
    let logins = "[[auth.tokens]]\nname = 'mailer'\ntoken = 'mailer'\npermissions = [{ read = 'emails' }]\n\
                  [[auth.tokens]]\nname = 'monitor'\ntoken = 'monitor'\ntags = ['monitoring']\npermissions = [{ vhost = '*' }]";
    let gateway = Gateway::start_with(Options::default().config(&format!("{TOKENS}{logins}")));
    let jobs = || gateway.http_on("bunqueue-http");
    let queues = ["emails", "payroll"];
    for queue in queues {
        jobs().token("secret-two").post(&format!("/queues/{queue}/jobs"), json!({"data": 1}));
    }
    assert_eq!(jobs().fetch("/prometheus").status, 401);
    for (token, expected) in
        [("secret-two", [true, true]), ("mailer", [true, false]), ("monitor", [true, true])]
    {
        let metrics = jobs().token(token).fetch("/prometheus").expect_status(200).text();
        assert_eq!(queues.map(|queue| metrics.contains(queue)), expected, "{token}");
    }
}

#[test]
fn responses_match_the_recording() {
    let without_auth = Gateway::start();
    // bunqueue's own `/prometheus` is public.
    let config =
        format!("protocols.bunqueue.metrics_auth = false\n{}", TOKENS.replace("secret-two", RECORDED_TOKEN));
    let with_auth = Gateway::start_with(Options::default().config(&config));
    let mut comparer = Comparer::default();
    let mut mismatches = Vec::new();
    let mut entries: Vec<serde_json::Value> = serde_json::from_str(RECORDED).expect("a JSON list");
    // bunqueue accepts a negative `delay` since 2.9.11, but still refuses a negative `ttl`.
    let refused =
        entries.iter_mut().find(|entry| entry["name"] == "push_validation_error").expect("recorded");
    refused["request"]["body"] = json!({"data": 1, "ttl": -1});
    refused["response_json"]["error"] = json!("ttl must be at least 0");
    for entry in &entries {
        let name = entry["name"].as_str().expect("a name");
        let recorded = &entry["request"];
        let gateway = if name.starts_with("auth_") { &with_auth } else { &without_auth };
        let Value::Text(path) = comparer.request(&value(&recorded["path"])) else {
            panic!("expected a path")
        };
        let body = match &recorded["body"] {
            serde_json::Value::Null => String::new(),
            serde_json::Value::String(text) => text.clone(),
            other => to_json(&comparer.request(&value(other))).to_string(),
        };
        let headers = recorded["headers"].as_object().expect("headers").iter();
        let headers: Vec<(&str, &str)> =
            headers.map(|(name, value)| (name.as_str(), value.as_str().expect("a string"))).collect();
        let sent_ms = now_ms();
        // The comparer expects the job id in a field, as in TCP requests.
        let job = path.split('/').skip_while(|part| *part != "jobs").nth(1).unwrap_or_default();
        comparer.sending(&value(&json!({"id": job})), sent_ms);
        let method = recorded["method"].as_str().expect("a method");
        let actual = request(&gateway.address("bunqueue-http"), method, &path, &headers, body.as_bytes());
        let interval = Interval { sent_ms, received_ms: now_ms() };
        if let Err(mismatch) = compare(&mut comparer, entry, &actual, interval) {
            mismatches.push(format!("{name}: {mismatch}"));
        }
    }
    assert!(
        mismatches.is_empty(),
        "{} of {} differ:\n{}",
        mismatches.len(),
        entries.len(),
        mismatches.join("\n")
    );
    assert!(entries.len() > 100);
}

#[test]
fn invalid_requests_are_rejected() {
    let gateway = Gateway::start_with(Options::default().config("[http]\nbody_bytes_max = 2000\n"));
    let address = gateway.address("bunqueue-http");
    let deep = format!("{}{}", "[".repeat(900), "]".repeat(900));
    let long_path = format!("/queues/{}/jobs", "a".repeat(300));
    let cases: [(&str, &str, &str, u16, &str); 19] = [
        ("POST", "/queues/q/jobs", "", 400, "Invalid JSON body"),
        ("POST", "/queues/q/jobs", "{\"data\":", 400, "Invalid JSON body"),
        ("POST", "/queues/q/jobs", &deep, 400, "Invalid JSON body"),
        ("POST", "/queues/q/jobs", "{\"data\":\"\u{0}\"}", 400, "Invalid JSON body"),
        ("POST", "/queues/q/jobs", "{\"priority\":\"high\"}", 400, "priority must be a number"),
        (
            "POST",
            "/queues/q/jobs",
            "{\"data\":1,\"name\":\"\"}",
            400,
            "Job name must be a non-empty string of at most 256 characters",
        ),
        ("POST", &long_path, "{}", 400, "Queue name too long (max 256 characters)"),
        ("POST", "/queues/%FF%00/jobs", "{}", 400, "Queue name contains invalid characters"),
        ("POST", "/queues/q/jobs/bulk", "{\"jobs\":5}", 400, "jobs must be an array"),
        ("POST", "/jobs/ack-batch", "[]", 400, "Invalid JSON body"),
        ("POST", "/queues/q/clean", "5", 400, "Invalid JSON body"),
        ("POST", "/jobs/ack-batch", "{}", 400, "ids is required"),
        ("POST", "/jobs/ack-batch", "{\"ids\":[1]}", 400, "ids must be an array of strings"),
        ("PUT", "/jobs/1/priority", "null", 400, "Invalid JSON body"),
        ("PUT", "/jobs/1/delay", "{}", 400, "delay is required"),
        ("POST", "/workers", "{\"name\":\"w\",\"queues\":\"q\"}", 400, "queues must be an array"),
        ("POST", "/queues/q/jobs/pull-batch", "{\"count\":1e9}", 200, "count must be at most 1000"),
        ("GET", "/queues/q/jobs?timeout=99999999", "", 200, "timeout must be at most 60000"),
        ("TRACE", "/queues", "", 404, "Not found"),
    ];
    for (method, path, body, status, error) in cases {
        let response = request(&address, method, path, &[], body.as_bytes());
        assert_eq!(
            (response.status, response.json()),
            (status, json!({"ok": false, "error": error})),
            "{method} {path}"
        );
    }
    let long = format!("{{\"data\":\"{}\"}}", "x".repeat(2000));
    assert_eq!(request(&address, "POST", "/queues/q/jobs", &[], long.as_bytes()).status, 413);
    let status_for_origin =
        |origin: &str| request(&address, "POST", "/queues/q/jobs", &[("Origin", origin)], b"{}").status;
    assert_eq!(
        (status_for_origin("https://page.example"), status_for_origin(&format!("http://{address}"))),
        (403, 200)
    );
    assert_eq!(request(&address, "GET", "/ping", &[], b"").status, 200);
}

#[test]
fn fields_of_the_wrong_type_are_rejected() {
    let gateway = Gateway::start();
    let address = gateway.address("bunqueue-http");
    for (path, body, status, error) in [
        ("/queues/q/jobs", json!({"uniqueKey": true}), 400, "uniqueKey must be a string"),
        ("/queues/q/jobs", json!({"repeat": 5}), 400, "repeat must be an object"),
        (
            "/queues/q/jobs",
            json!({"repeat": {"every": 1, "pattern": {}}}),
            400,
            "repeat.pattern must be a string",
        ),
        (
            "/queues/q/jobs/bulk",
            json!({"jobs": [{}, {"uniqueKey": []}]}),
            400,
            "jobs[1]: uniqueKey must be a string",
        ),
        ("/jobs/1/fail", json!({"stack": "at f"}), 400, "stack must be an array"),
        ("/jobs/1/fail", json!({"stack": [1]}), 400, "stack must be an array of strings"),
        // Ignoring this field could remove more jobs than intended.
        ("/queues/q/clean", json!({"grace": "5000"}), 200, "grace must be a number"),
    ] {
        let response = request(&address, "POST", path, &[], body.to_string().as_bytes());
        assert_eq!(
            (response.status, response.json()),
            (status, json!({"ok": false, "error": error})),
            "{body}"
        );
    }
    let empty = json!({"uniqueKey": null, "repeat": null, "lifo": {"count": 5}}).to_string();
    assert_eq!(request(&address, "POST", "/queues/q/jobs", &[], empty.as_bytes()).status, 200);
}

#[test]
fn a_poll_timeout_with_a_unit_gets_a_warning() {
    let gateway = Gateway::start();
    let poll = |path| request(&gateway.address("bunqueue-http"), "GET", path, &[], b"").json();
    let warning = "timeout=30s is read as 30 ms; write milliseconds without a unit, such as timeout=30000";
    assert_eq!(poll("/queues/q/jobs?timeout=30"), json!({"ok": true, "job": null}));
    assert_eq!(poll("/queues/q/jobs?timeout=30s"), json!({"ok": true, "job": null, "warnings": [warning]}));
    wait_until("the warning in the log", || gateway.log().contains(warning).then_some(()));
}

#[test]
fn long_poll_waits_for_a_job_and_ends_on_disconnect() {
    let gateway = Gateway::start();
    let address = gateway.address("bunqueue-http");
    let wait_for_polls = |count: usize| {
        wait_until(&format!("{count} long polls"), || {
            let listed = gateway.admin().fetch("/connections").json();
            let rows = listed["connections"].as_array()?;
            let polls = rows.iter().filter(|row| row["transport"] == "long-poll").count();
            (polls == count).then_some(())
        });
    };
    // A client that disconnects must not be given the job.
    let path = "/queues/q/jobs?timeout=60000";
    let mut abandoned = TcpStream::connect(&address).expect("a connection");
    write!(abandoned, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("write");
    wait_for_polls(1);
    drop(abandoned);
    wait_for_polls(0);
    let poll_address = address.clone();
    let waiting = std::thread::spawn(move || {
        http::open(&poll_address, "GET", path, &[], b"").expect("a response").finish().expect("a body")
    });
    wait_for_polls(1);
    let push = request(&address, "POST", "/queues/q/jobs", &[], br#"{"data":{"n":1},"jobId":"own id"}"#);
    assert_eq!(push.json(), json!({"ok": true, "id": "own id"}));
    let pulled = waiting.join().expect("the poll ends").json();
    assert_eq!((&pulled["job"]["id"], &pulled["job"]["data"]), (&json!("own id"), &json!({"n": 1})));
    // The job is not tied to a connection, so it stays active.
    let state = request(&address, "GET", "/jobs/own%20id/state", &[], b"").json();
    assert_eq!(state["state"], "active");
    let delayed = request(&address, "POST", "/jobs/own%20id/move-to-delayed", &[], br#"{"delay":3600000}"#);
    assert_eq!(delayed.json(), json!({"ok": true}));
    assert_eq!(request(&address, "POST", "/jobs/own%20id/promote", &[], b"").json(), json!({"ok": true}));
    let redelivered = request(&address, "GET", "/queues/q/jobs", &[], b"").json();
    assert_eq!(redelivered["job"]["id"], "own id");
    assert_eq!(request(&address, "POST", "/jobs/own%20id/ack", &[], b"").json(), json!({"ok": true}));
}
