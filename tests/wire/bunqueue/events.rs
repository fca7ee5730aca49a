//! Dashboard events over SSE and WebSocket: the recorded streams, and every event that they do not cover.

use std::io;

use harness::bunqueue::{Bunqueue, Value, map};
use harness::bunqueue_compare::{Comparer, Interval};
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, http, wait_until};
use serde_json::json;

use crate::bunqueue::http::value;
use crate::bunqueue::replay::{TOKENS, now_ms};

/// An event's name and data.
type Event = (String, serde_json::Value);

/// Events that are emitted by a timer.
const PERIODIC: [&str; 4] = ["stats:snapshot", "health:status", "storage:status", "queue:idle"];

/// Runs the recorded commands. `queue:counts` is debounced, so `await_counts` runs before jobs are purged.
fn run_recorded_commands(gateway: &Gateway, await_counts: impl FnOnce()) {
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let queue = || ("queue", Value::from("s.q"));
    let id = |id: &str| ("id", Value::from(id));
    client.ok(
        "PUSH",
        [
            queue(),
            ("data", map([("a", 1.into())])),
            ("jobId", "s1".into()),
            ("lifo", true.into()),
            ("maxAttempts", 1.into()),
        ],
    );
    client.ok("PULL", [queue()]);
    client.ok("Progress", [id("s1"), ("progress", 10.into())]);
    client.ok("FAIL", [id("s1"), ("error", "e1".into())]);
    client.ok("PULL", [queue()]);
    client.ok("ACK", [id("ws1"), ("result", 5.into())]);
    await_counts();
    client.ok("Pause", [queue()]);
    client.ok("Resume", [queue()]);
    client.ok("PurgeDlq", [queue()]);
    client
        .ok("Cron", [("name", "scron".into()), queue(), ("data", 1.into()), ("repeatEvery", 60_000.into())]);
    client.ok("CronDelete", [("name", "scron".into())]);
    client.ok(
        "RegisterWorker",
        [("name", "w".into()), ("queues", vec!["s.q"].into()), ("workerId", "sw1".into())],
    );
    client.ok("Heartbeat", [id("sw1")]);
    client.ok("UnregisterWorker", [("workerId", "sw1".into())]);
    client.ok("RateLimit", [queue(), ("limit", 5.into())]);
    client.ok("RateLimitClear", [queue()]);
    client.ok("SetConcurrency", [queue(), ("limit", 2.into())]);
    client.ok("ClearConcurrency", [queue()]);
    client.ok(
        "PUSHB",
        [queue(), ("jobs", Value::List(vec![map([("data", 1.into())]), map([("data", 2.into())])]))],
    );
}

/// Runs the last recorded commands. Call this after the counts have arrived.
fn run_recorded_cleanup(gateway: &Gateway) {
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    client.ok("Drain", [("queue", "s.q".into())]);
    client.ok("Obliterate", [("queue", "s.q".into())]);
}

/// Checks that a stream has exactly the recorded events. Events with different names may arrive in any order.
struct StreamMatcher {
    comparer: Comparer,
    began_ms: f64,
    received: Vec<Event>,
}

impl StreamMatcher {
    fn new() -> Self {
        Self { comparer: Comparer::default(), began_ms: now_ms(), received: Vec::new() }
    }

    fn expect_event(&mut self, (name, recorded): &Event, mut next: impl FnMut() -> Event) {
        let mut snapshots = 0;
        loop {
            while let Some(at) = self.received.iter().position(|(event, _)| event == name) {
                let (_, event) = self.received.remove(at);
                if PERIODIC.contains(&name.as_str()) {
                    let names = |data: &serde_json::Value| -> Vec<String> {
                        data.as_object().expect("an object").keys().cloned().collect()
                    };
                    assert_eq!(names(&event), names(recorded), "{name}");
                    return;
                }
                let interval = Interval { sent_ms: self.began_ms, received_ms: now_ms() };
                let mut comparer = self.comparer.clone();
                match comparer.reply(&value(recorded), &value(&event), interval) {
                    Ok(()) => {
                        self.comparer = comparer;
                        return;
                    }
                    // The number of intermediate counts depends on timing.
                    Err(_) if name == "queue:counts" => {}
                    Err(error) => panic!("{name}: {error}"),
                }
            }
            self.received.push(next());
            // Periodic snapshots keep the read from timing out, so fail after a fixed number of them instead.
            snapshots +=
                usize::from(self.received.last().is_some_and(|(event, _)| event == "stats:snapshot"));
            assert!(snapshots < 8, "no {name} like {recorded} among {:?}", self.received);
        }
    }

    fn finish(self) {
        let ignored = ["queue:counts", "client:connected", "client:disconnected"];
        let unexpected = self
            .received
            .iter()
            .filter(|(name, _)| !PERIODIC.contains(&name.as_str()) && !ignored.contains(&name.as_str()));
        assert_eq!(unexpected.collect::<Vec<_>>(), Vec::<&Event>::new(), "unexpected events");
    }
}

/// Parses a recorded SSE stream, skipping the greeting.
fn recorded_events(text: &str) -> Vec<Event> {
    let blocks = text.split("\n\n").filter(|block| block.starts_with("id: "));
    blocks
        .map(|block| {
            let field = |name: &str| {
                block
                    .lines()
                    .find_map(|line| line.strip_prefix(name))
                    .unwrap_or_else(|| panic!("{name} in {block}"))
            };
            (field("event: ").to_owned(), serde_json::from_str(field("data: ")).expect("valid JSON"))
        })
        // These events concern queues from other recordings.
        .filter(|(name, _)| name != "queue:idle")
        .collect()
}

fn open_stream(address: &str, path: &str, after: &str) -> Sse {
    let headers = [("Last-Event-ID", after)];
    let mut stream = Sse::request(address, "GET", path, if after.is_empty() { &[] } else { &headers }, b"");
    assert_eq!((stream.status, stream.header("content-type")), (200, Some("text/event-stream")));
    assert_eq!(stream.header("cache-control"), Some("no-cache"));
    let hello = stream.try_next().expect("a stream").expect("an event");
    assert_eq!((hello.name.as_str(), &hello.json()["connected"]), ("message", &json!(true)));
    assert_eq!(stream.retry, Some(3000));
    stream
}

fn next_event(stream: &mut Sse) -> Event {
    let event = stream.next_event();
    (event.name.clone(), event.json())
}

#[test]
fn streams_match_the_recording() {
    // Indexes into `matchers`.
    const ALL_SSE: usize = 0;
    const FILTERED_SSE: usize = 1;
    const PLAIN_WS: usize = 2;
    const SUBSCRIBED_WS: usize = 3;

    let gateway = Gateway::start();
    let address = gateway.address("bunqueue-http");
    let recorded: serde_json::Value =
        serde_json::from_str(include_str!("../../vectors/bunqueue/21-sse.json")).expect("valid JSON");
    let text = |name: &str| recorded[name].as_str().expect("a stream").to_owned();
    let transcript: serde_json::Value =
        serde_json::from_str(include_str!("../../vectors/bunqueue/22-ws.json")).expect("valid JSON");
    let transcript = transcript.as_array().expect("a list");
    let recorded_messages = |conn: &str, dir: &str| -> Vec<serde_json::Value> {
        let entries = transcript.iter().filter(|entry| entry["conn"] == conn && entry["dir"] == dir);
        entries
            .map(|entry| entry["text"].as_str().expect("a string"))
            .map(|text| serde_json::from_str(text).unwrap_or_else(|_| json!(text)))
            .collect()
    };

    let mut all = open_stream(&address, "/events", "");
    let mut filtered = open_stream(&address, "/events/queues/s.q", "");
    let mut other = open_stream(&address, "/events/queues/other", "");
    let mut plain = Ws::try_open(&address, "/ws", "").expect("a socket");
    let mut other_socket = Ws::try_open(&address, "/ws/queues/other", "").expect("a socket");
    let mut subscribed = Ws::try_open(&address, "/ws", "").expect("a socket");
    let mut matchers =
        [StreamMatcher::new(), StreamMatcher::new(), StreamMatcher::new(), StreamMatcher::new()];

    // The subscriber's last recorded command is Unsubscribe.
    let commands = recorded_messages("subscribed", "client");
    let (unsubscribe, commands) = commands.split_last().expect("recorded commands");
    for command in commands {
        subscribed.send_text(&command.as_str().map_or_else(|| command.to_string(), str::to_owned));
    }
    let (first, rest): (Vec<_>, Vec<_>) =
        recorded_messages("subscribed", "server").into_iter().partition(|event| {
            event.get("ok").is_some()
                || event["event"] == "job:pushed" && event["data"]["jobId"] == "ws1"
                || event["event"] == "queue:counts" && event["data"]["waiting"] == 1
        });
    let (unsubscribed, first) = first.split_last().expect("recorded replies");
    let by_name = |event: &serde_json::Value| -> Event {
        let name = ["event", "eventType", "reqId", "error"].into_iter().find_map(|name| event[name].as_str());
        (name.expect("a name").to_owned(), event.clone())
    };
    for event in first {
        matchers[SUBSCRIBED_WS].expect_event(&by_name(event), || by_name(&subscribed.message()));
    }
    let events = recorded_events(&text("events_all"));
    let last = events.iter().position(|(name, _)| name == "queue:drained").expect("recorded");
    let counts = |waiting: i64| {
        let is_match = move |(name, data): &&Event| name == "queue:counts" && data["waiting"] == waiting;
        events.iter().find(is_match).expect("recorded").clone()
    };
    matchers[ALL_SSE].expect_event(&counts(1), || next_event(&mut all));
    run_recorded_commands(&gateway, || matchers[ALL_SSE].expect_event(&counts(0), || next_event(&mut all)));
    for (matcher, stream) in [(ALL_SSE, &mut all), (FILTERED_SSE, &mut filtered)] {
        let is_checked =
            |(name, data): &&Event| matcher == ALL_SSE && name == "queue:counts" && data["waiting"] != 2;
        for event in events[..last].iter().filter(|event| !is_checked(event)) {
            matchers[matcher].expect_event(event, || next_event(stream));
        }
    }
    for event in rest {
        // Skip an intermediate count that the faster replay may not produce.
        if event["event"] != "queue:counts" || event["data"]["waiting"] != 0 {
            matchers[SUBSCRIBED_WS].expect_event(&by_name(&event), || by_name(&subscribed.message()));
        }
    }
    subscribed.send_text(&unsubscribe.to_string());
    matchers[SUBSCRIBED_WS].expect_event(&by_name(unsubscribed), || by_name(&subscribed.message()));
    for event in recorded_messages("legacy-unsubscribed", "server") {
        matchers[PLAIN_WS].expect_event(&by_name(&event), || by_name(&plain.message()));
    }
    run_recorded_cleanup(&gateway);
    for (matcher, stream) in [(ALL_SSE, &mut all), (FILTERED_SSE, &mut filtered)] {
        for event in &events[last..] {
            matchers[matcher].expect_event(event, || next_event(stream));
        }
    }
    matchers.into_iter().for_each(StreamMatcher::finish);

    // A subscriber to another queue receives none of the job events.
    let last_event = loop {
        let (name, data) = next_event(&mut other);
        assert!(!name.starts_with("job:") || data["queue"] == "other", "{name}: {data}");
        if name == "queue:removed" {
            break name;
        }
    };
    assert_eq!(last_event, "queue:removed");
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    client.ok("PUSH", [("queue", "other".into()), ("data", 1.into()), ("jobId", "o1".into())]);
    assert_eq!(other_socket.message()["jobId"], "o1");
}

#[test]
fn reconnecting_client_receives_missed_job_events() {
    let gateway = Gateway::start();
    let address = gateway.address("bunqueue-http");
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let mut push =
        |id: &str| drop(client.ok("PUSH", [("queue", "q".into()), ("data", 1.into()), ("jobId", id.into())]));
    let mut stream = open_stream(&address, "/events", "");
    push("1");
    let last_id = loop {
        let event = stream.next_event();
        if event.name == "job:pushed" {
            break event.id;
        }
    };
    drop(stream);
    let mut observer = open_stream(&address, "/events", "");
    push("2");
    push("3");
    while wait_for_event(&mut observer, "job:pushed")["jobId"] != "3" {}
    let mut resumed = open_stream(&address, "/events/queues/q", &last_id);
    let missed: Vec<Event> = (0..2).map(|_| next_event(&mut resumed)).collect();
    assert!(missed.iter().all(|(name, _)| name == "job:pushed"), "{missed:?}");
    assert_eq!((&missed[0].1["jobId"], &missed[1].1["jobId"]), (&json!("2"), &json!("3")));
}

/// Returns the data of the next event called `name`. The number of periodic snapshots bounds the wait.
fn wait_for_event(stream: &mut Sse, name: &str) -> serde_json::Value {
    wait_for_any(stream, &[name]).1
}

/// Waits for two events in either order. Command events and job events are not ordered relative to each
/// other.
fn wait_for_both(stream: &mut Sse, names: [&str; 2]) -> [serde_json::Value; 2] {
    let (first, data) = wait_for_any(stream, &names);
    match first == names[0] {
        true => [data, wait_for_event(stream, names[1])],
        false => [wait_for_event(stream, names[0]), data],
    }
}

fn wait_for_any(stream: &mut Sse, names: &[&str]) -> Event {
    let mut received = Vec::new();
    loop {
        let (event, data) = next_event(stream);
        if names.contains(&event.as_str()) {
            return (event, data);
        }
        received.push(event);
        let snapshots = received.iter().filter(|event| *event == "stats:snapshot").count();
        assert!(snapshots < 5, "none of {names:?} among {received:?}");
    }
}

#[test]
fn job_and_queue_events_are_emitted() {
    let gateway = Gateway::start();
    let mut stream = open_stream(&gateway.address("bunqueue-http"), "/events", "");
    assert_eq!(wait_for_event(&mut stream, "storage:status")["diskFull"], false);
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let queue = || ("queue", Value::from("q"));
    let id = |id: &str| ("id", Value::from(id));
    assert_eq!(wait_for_event(&mut stream, "client:connected")["transport"], "tcp");
    let push = |client: &mut Bunqueue, id: &str, options: Vec<(&str, Value)>| {
        let mut fields = map([queue(), ("data", 1.into()), ("jobId", id.into())]);
        options.into_iter().for_each(|(name, value)| fields.set(name, value));
        let sent = client.send("PUSH", fields);
        assert_eq!(*client.reply(&sent).get("ok"), Value::Bool(true));
    };

    push(&mut client, "a", vec![("delay", 3_600_000.into())]);
    client.ok("Promote", [id("a")]);
    assert_eq!(wait_for_event(&mut stream, "job:promoted"), json!({"jobId": "a"}));
    client.ok("ChangePriority", [id("a"), ("priority", 3.into())]);
    assert_eq!(wait_for_event(&mut stream, "job:priority-changed"), json!({"jobId": "a", "newPriority": 3}));
    client.ok("Update", [id("a"), ("data", 2.into())]);
    assert_eq!(wait_for_event(&mut stream, "job:data-updated"), json!({"jobId": "a"}));
    client.ok("ChangeDelay", [id("a"), ("delay", 0.into())]);
    assert_eq!(wait_for_event(&mut stream, "job:delay-changed"), json!({"jobId": "a", "newDelay": 0}));
    client.ok("PULL", [queue(), ("timeout", 5000.into())]);
    client.ok("MoveToDelayed", [id("a"), ("delay", 3_600_000.into())]);
    let [delayed, moved] = wait_for_both(&mut stream, ["job:delayed", "job:moved-to-delayed"]);
    assert_eq!((&delayed["delay"], moved), (&json!(3_600_000), json!({"jobId": "a", "delay": 3_600_000})));
    client.ok("Cancel", [id("a")]);
    assert_eq!(wait_for_event(&mut stream, "job:removed")["prev"], "waiting");

    for index in 0..2 {
        push(&mut client, &format!("u{index}"), vec![("uniqueKey", "key".into())]);
    }
    assert_eq!(wait_for_event(&mut stream, "job:duplicated")["jobId"], "u0");
    assert_eq!(wait_for_event(&mut stream, "job:deduplicated")["strategy"], "default");
    client.ok("Discard", [id("u0")]);
    assert_eq!(wait_for_event(&mut stream, "job:discarded"), json!({"jobId": "u0"}));
    client.ok("RetryDlq", [queue(), ("jobId", "u0".into())]);
    assert_eq!(wait_for_event(&mut stream, "dlq:retried"), json!({"queue": "q", "jobId": "u0", "count": 1}));
    client.ok("Discard", [id("u0")]);
    client.ok("RetryDlq", [queue()]);
    assert_eq!(wait_for_event(&mut stream, "dlq:retry-all"), json!({"queue": "q", "count": 1}));

    // Pulls are rejected by the concurrency limit, then by the rate limit.
    push(&mut client, "c1", vec![]);
    client.ok("SetConcurrency", [queue(), ("limit", 1.into())]);
    client.ok("PULL", [queue()]);
    client.ok("PULL", [queue()]);
    assert_eq!(wait_for_event(&mut stream, "concurrency:rejected"), json!({"queue": "q"}));
    client.ok("ClearConcurrency", [queue()]);
    client.ok("RateLimit", [("queue", "slow".into()), ("limit", 1.into()), ("duration", 3_600_000.into())]);
    for job_id in ["s1", "s2"] {
        push(&mut client, job_id, vec![("queue", "slow".into())]);
    }
    client.ok("PULL", [("queue", "slow".into())]);
    client.ok("PULL", [("queue", "slow".into())]);
    assert_eq!(wait_for_event(&mut stream, "ratelimit:rejected"), json!({"queue": "slow"}));
    client.ok("PULLB", [queue(), ("count", 5.into())]);
    client.ok("Obliterate", [queue()]);
    push(&mut client, "b1", vec![]);
    push(&mut client, "b2", vec![]);
    client.ok("PULLB", [queue(), ("count", 5.into())]);
    assert_eq!(wait_for_event(&mut stream, "batch:pulled"), json!({"queue": "q", "count": 2}));
    client.ok("ACKB", [("ids", vec!["b1", "b2"].into())]);
    client.ok("Clean", [queue(), ("grace", 0.into()), ("state", "completed".into())]);
    assert_eq!(
        wait_for_event(&mut stream, "queue:cleaned"),
        json!({"queue": "q", "state": "completed", "count": 2})
    );

    // Attempts that end without a reply from the worker.
    let single_attempt = || ("maxAttempts", Value::from(1));
    push(&mut client, "t1", vec![single_attempt(), ("timeout", 1.into())]);
    client.ok("PULL", [queue()]);
    assert_eq!(wait_for_event(&mut stream, "dlq:added")["reason"], "timeout");
    assert_eq!(wait_for_event(&mut stream, "job:timeout")["jobId"], "t1");
    push(&mut client, "l1", vec![]);
    client.ok("PULL", [queue(), ("owner", "w".into()), ("lockTtl", 1.into())]);
    assert_eq!(wait_for_event(&mut stream, "job:lock-expired")["jobId"], "l1");
    assert_eq!(wait_for_event(&mut stream, "job:stalled")["jobId"], "l1");
    client.ok("Obliterate", [queue()]);
    push(&mut client, "x1", vec![("ttl", 1.into())]);
    assert_eq!(wait_for_event(&mut stream, "job:expired")["jobId"], "x1");
    push(&mut client, "w1", vec![]);
    client.ok("PULL", [queue()]);
    client.ok("MoveToWaitingChildren", [id("w1")]);
    assert_eq!(wait_for_event(&mut stream, "job:waiting-children")["prev"], "active");
    push(&mut client, "r1", vec![("maxAttempts", 2.into()), ("backoff", 3_600_000.into())]);
    client.ok("PULL", [queue()]);
    client.ok("FAIL", [id("r1")]);
    assert_eq!(wait_for_event(&mut stream, "job:retried")["prev"], "failed");

    // Configuration changes.
    let config = |name: &str, value: Value| ("config", map([(name, value)]));
    client.ok("SetStallConfig", [queue(), config("maxStalls", 2.into())]);
    assert_eq!(
        wait_for_event(&mut stream, "config:stall-changed"),
        json!({"queue": "q", "config": {"maxStalls": 2}})
    );
    let auto_retry = map([("autoRetry", true.into()), ("autoRetryInterval", 1.into())]);
    client.ok("SetDlqConfig", [queue(), ("config", auto_retry)]);
    assert_eq!(wait_for_event(&mut stream, "config:dlq-changed")["config"]["autoRetry"], true);
    push(&mut client, "d1", vec![single_attempt()]);
    client.ok("PULL", [queue()]);
    client.ok("FAIL", [id("d1")]);
    assert_eq!(wait_for_event(&mut stream, "dlq:auto-retried")["queue"], "q");
}

#[test]
fn idle_queue_is_reported() {
    let gateway = Gateway::start();
    let mut stream = open_stream(&gateway.address("bunqueue-http"), "/events", "");
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    client.ok("PUSH", [("queue", "q".into()), ("data", 1.into())]);
    client.ok("Drain", [("queue", "q".into())]);
    let (_, idle) = std::iter::repeat_with(|| next_event(&mut stream))
        .take(40)
        .find(|(name, _)| name == "queue:idle")
        .expect("queue:idle within 40 events");
    assert_eq!((&idle["queue"], idle["idleSeconds"].as_u64() >= Some(30)), (&json!("q"), true));
}

#[test]
fn flow_schedule_and_webhook_events_are_emitted() {
    let config = "[protocols.bunqueue.webhooks]\nallow_addresses = [\"127.0.0.1\"]\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let mut stream = open_stream(&gateway.address("bunqueue-http"), "/events", "");
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let job = |id: &str, input: Value| map([("id", id.into()), ("queue", "f".into()), ("input", input)]);
    let child = |parent: &str| {
        let data = map([("__parentId", parent.into()), ("__parentQueue", "f".into())]);
        map([("data", data), ("parentId", parent.into()), ("maxAttempts", 1.into())])
    };
    let parent = |child: &str| {
        let children = || Value::from(vec![child]);
        let data = map([("__childrenIds", children())]);
        map([("data", data), ("childrenIds", children()), ("dependsOn", children())])
    };
    for (child_id, parent_id) in [("c1", "p1"), ("c2", "p2")] {
        client.ok(
            "PUSHF",
            [("jobs", Value::List(vec![job(child_id, child(parent_id)), job(parent_id, parent(child_id))]))],
        );
        client.ok("PULL", [("queue", "f".into())]);
        if child_id == "c1" {
            client.ok("ACK", [("id", child_id.into())]);
            let done = wait_for_event(&mut stream, "flow:completed");
            assert_eq!(done, json!({"parentJobId": "p1", "queue": "f", "childrenCount": 1}));
            client.ok("PULL", [("queue", "f".into())]);
        } else {
            client.ok("FAIL", [("id", child_id.into()), ("error", "no".into())]);
            let failed = json!({"parentJobId": "p2", "failedChildId": "c2", "queue": "f", "error": "no"});
            assert_eq!(wait_for_event(&mut stream, "flow:failed"), failed);
        }
    }

    let cron = |options: (&str, Value)| {
        map([("name", "n".into()), ("queue", "c".into()), ("repeatEvery", 100.into()), options])
    };
    let mut schedule = |options| {
        let sent = client.send("Cron", cron(options));
        assert_eq!(*client.reply(&sent).get("ok"), Value::Bool(true));
    };
    schedule(("immediately", true.into()));
    let [created, fired] = wait_for_both(&mut stream, ["cron:created", "cron:fired"]);
    assert_eq!(created["every"], 100);
    assert_eq!(fired, json!({"name": "n", "queue": "c"}));
    schedule(("skipIfNoWorker", true.into()));
    wait_for_event(&mut stream, "cron:updated");
    assert_eq!(wait_for_event(&mut stream, "cron:skipped")["reason"], "no-worker");
    let volatile = br#"{"name": "v", "durable": false}"#;
    let response = gateway.admin().send_bytes("POST /queues", volatile);
    assert_eq!(response.status, 201, "{}", response.text());
    client.ok("Cron", [("name", "m".into()), ("queue", "v".into()), ("repeatEvery", 100.into())]);
    let missed = wait_for_event(&mut stream, "cron:missed");
    assert_eq!((&missed["name"], &missed["queue"]), (&json!("m"), &json!("v")));

    let receiver = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
    let url = format!("http://{}/hook", receiver.local_addr().expect("an address"));
    let hook = client.ok("AddWebhook", [("url", url.as_str().into()), ("events", vec!["job.pushed"].into())]);
    let hook = hook.get("data").get("webhookId").clone();
    assert_eq!(wait_for_event(&mut stream, "webhook:added")["url"], url);
    client.ok("SetWebhookEnabled", [("id", hook.clone()), ("enabled", false.into())]);
    assert_eq!(wait_for_event(&mut stream, "webhook:disabled")["webhookId"], hook.text());
    client.ok("SetWebhookEnabled", [("id", hook.clone()), ("enabled", true.into())]);
    wait_for_event(&mut stream, "webhook:enabled");
    wait_until("the webhook is enabled", || {
        let text = client.ok("Prometheus", []).get("data").get("metrics").text().to_owned();
        text.contains("bunqueue_webhooks_enabled 1").then_some(())
    });
    let respond = |status: &'static str| {
        let receiver = receiver.try_clone().expect("a listener");
        std::thread::spawn(move || respond_once(&receiver, status).expect("a webhook request"))
    };
    let responder = respond("204 No Content");
    client.ok("PUSH", [("queue", "w".into()), ("data", 1.into())]);
    assert_eq!(wait_for_event(&mut stream, "webhook:fired")["event"], "job.pushed");
    responder.join().expect("responder thread panicked");
    drop(receiver);
    client.ok("PUSH", [("queue", "w".into()), ("data", 1.into())]);
    assert_eq!(wait_for_event(&mut stream, "webhook:failed")["url"], url);
    client.ok("RemoveWebhook", [("webhookId", hook)]);
    wait_for_event(&mut stream, "webhook:removed");
}

/// Accepts one HTTP request and responds with `status`.
fn respond_once(receiver: &std::net::TcpListener, status: &str) -> io::Result<()> {
    use io::{BufRead as _, Read as _, Write as _};
    let (socket, _) = receiver.accept()?;
    let mut reader = io::BufReader::new(socket);
    let mut line = String::new();
    let mut length = 0;
    while reader.read_line(&mut line)? > 2 {
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
        line.clear();
    }
    reader.read_exact(&mut vec![0; length])?;
    reader.get_mut().write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").as_bytes())
}

#[test]
fn closing_a_websocket_requeues_its_jobs() {
    let gateway = Gateway::start_with(Options::default().config(TOKENS));
    let address = gateway.address("bunqueue-http");
    let refused = http::request(&address, "GET", "/ws", &[], b"");
    assert_eq!((refused.status, refused.json()["error"].clone()), (401, json!("Unauthorized")));
    let mut stream = open_stream(&address, "/events?access_token=secret-two", "");
    assert_eq!(http::request(&address, "GET", "/stats", &[], b"").status, 401);
    assert_eq!(wait_for_event(&mut stream, "auth:failed"), json!({"transport": "http"}));

    let mut socket = Ws::try_open(&address, "/ws?access_token=secret-two", "").expect("a socket");
    let call = |socket: &mut Ws, mut command: serde_json::Value| {
        command["reqId"] = json!("r");
        socket.send_text(&command.to_string());
        loop {
            let message = socket.message();
            if message["reqId"] == "r" {
                return message;
            }
        }
    };
    assert_eq!(call(&mut socket, json!({"cmd": "Auth", "token": "wrong"}))["error"], "Invalid token");
    assert_eq!(call(&mut socket, json!({"cmd": "Auth", "token": "secret-two"}))["ok"], true);
    assert_eq!(call(&mut socket, json!({"cmd": "Nope"}))["error"], "Unknown command: Nope");
    assert_eq!(call(&mut socket, json!({"cmd": "PUSH", "queue": "q", "data": 1, "jobId": "j"}))["id"], "j");
    assert_eq!(call(&mut socket, json!({"cmd": "PULL", "queue": "q"}))["job"]["id"], "j");
    drop(socket);
    let headers = [("Authorization", "Bearer secret-two")];
    wait_until("the job is requeued", || {
        let state = http::request(&address, "GET", "/jobs/j/state", &headers, b"").json();
        (state["state"] == "waiting").then_some(())
    });
}
