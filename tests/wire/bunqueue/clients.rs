//! Replays the traffic of the published clients, with the same connections and order.
//!
//! The recordings omit most repeated commands, so the tests send those that later replies depend on.

use std::collections::HashMap;

use harness::Options;
use harness::bunqueue::{Bunqueue, Value, decode, map};

use crate::bunqueue::replay::{Deviation, Entry, Replay, entries, event, now_ms, packet};

/// The timeout of a long poll that succeeded in the recording.
const POLL_TIMEOUT_MS: f64 = 30_000.0;
/// The delay applied to a failed job. The job is promoted when the recording pulls it.
const RETRY_DELAY_MS: f64 = 3_600_000.0;

/// The connections of one replayed recording.
struct Clients {
    replay: Replay,
    began_ms: f64,
    connections: HashMap<u64, Bunqueue>,
    /// The unanswered request of each connection, and when it was sent.
    outstanding: HashMap<u64, (Entry, f64)>,
    /// Returns how the reply with a given `key` may differ from the recording.
    deviation: fn(&str) -> Option<Deviation>,
}

/// Identifies an entry by connection and request id, such as `4.20`.
fn key(entry: &Entry) -> String {
    format!("{}.{}", entry.connection, entry.reply.get("reqId").text())
}

/// Removes the job names that this server adds to job data for legacy clients.
fn strip_job_names(value: &Value) -> Value {
    match value {
        Value::Map(entries) => {
            let name = value.get("name");
            let is_named = |key: &str, data: &Value| {
                key == "data" && matches!(name, Value::Text(_)) && data.get("name") == name
            };
            let inner = |(key, actual): &(String, Value)| match actual {
                Value::Map(data) if is_named(key, actual) => {
                    (key.clone(), Value::Map(data.iter().filter(|(key, _)| key != "name").cloned().collect()))
                }
                actual => (key.clone(), strip_job_names(actual)),
            };
            Value::Map(entries.iter().map(inner).collect())
        }
        Value::List(values) => Value::List(values.iter().map(strip_job_names).collect()),
        value => value.clone(),
    }
}

impl Clients {
    /// Replays a recording. `send_omitted` is called with each request's `key` before that request is sent.
    fn replay(recording: &str, send_omitted: fn(&mut Self, &str), deviation: fn(&str) -> Option<Deviation>) {
        let replay = Replay::start(Options::default());
        let mut clients = Self {
            replay,
            began_ms: now_ms(),
            connections: HashMap::new(),
            outstanding: HashMap::new(),
            deviation,
        };
        for entry in entries(recording) {
            if entry.request.is_empty() {
                clients.expect_event(&entry);
                continue;
            }
            clients.expect_reply(entry.connection);
            send_omitted(&mut clients, &key(&entry));
            clients.send(entry);
        }
        for connection in clients.outstanding.keys().copied().collect::<Vec<_>>() {
            clients.expect_reply(connection);
        }
        clients.replay.finish();
    }

    fn client(&mut self, connection: u64) -> &mut Bunqueue {
        let replay = &self.replay;
        self.connections.entry(connection).or_insert_with(|| replay.connect())
    }

    /// Translates a recorded id.
    fn actual_id(&self, id: &str) -> Value {
        self.replay.comparer.request(&id.into())
    }

    fn send(&mut self, mut entry: Entry) {
        let connection = entry.connection;
        let mut request = decode(&entry.request[4..]).expect("a recorded request");
        let sent_ms = now_ms();
        if matches!(request.get("startedAt"), Value::Number(_)) {
            request.set("startedAt", sent_ms.into());
        }
        let jobs = match entry.reply.get("job") {
            Value::Map(_) => std::slice::from_ref(entry.reply.get("job")),
            _ if entry.name == "PULLB" => entry.reply.get("jobs").list(),
            _ => &[],
        };
        let is_long_poll = ["PULL", "PULLB", "WaitJob"].contains(&entry.name.as_str());
        if is_long_poll && (!jobs.is_empty() || entry.name == "WaitJob") {
            request.set("timeout", POLL_TIMEOUT_MS.into());
            for job in jobs.iter().filter(|job| job.get("attempts").number() > 0.0) {
                let id = self.actual_id(job.get("id").text());
                self.replay.main.ok("Promote", [("id", id)]);
            }
        }
        entry.request = packet(&request);
        self.client(connection);
        let client = self.connections.get_mut(&connection).expect("connect");
        self.replay.send(client, &entry, sent_ms);
        self.outstanding.insert(connection, (entry, sent_ms));
        if !is_long_poll {
            self.expect_reply(connection);
        }
    }

    /// Receives and compares the connection's outstanding reply, if any.
    fn expect_reply(&mut self, connection: u64) {
        let Some((entry, sent_ms)) = self.outstanding.remove(&connection) else { return };
        let actual = strip_job_names(&self.client(connection).next_reply());
        self.replay.compare(&entry, &actual, sent_ms, (self.deviation)(&key(&entry)).as_ref());
        if entry.name == "FAIL" {
            let request = decode(&entry.request[4..]).expect("decode request");
            let id = self.actual_id(request.get("id").text());
            // This fails harmlessly after the job's last attempt.
            self.replay.main.call("MoveToDelayed", [("id", id), ("delay", RETRY_DELAY_MS.into())]);
        }
    }

    /// Waits for a recorded event, skipping those that the recording omits.
    fn expect_event(&mut self, entry: &Entry) {
        let expected = self.replay.comparer.request(entry.reply.get("event"));
        let actual = loop {
            let actual = self.client(entry.connection).event();
            if ["eventType", "jobId"].iter().all(|field| actual.get(field) == expected.get(field)) {
                break actual;
            }
        };
        self.replay.compare(entry, &event(actual), self.began_ms, None);
    }

    /// Pulls jobs and binds their tokens to the recorded `tokens`.
    fn pull_batch(&mut self, connection: u64, tokens: &[&str]) {
        let count = f64::from(u32::try_from(tokens.len()).expect("count fits in u32"));
        let request = [("queue", "py.batch".into()), ("count", count.into()), ("owner", "w".into())];
        let reply = self.client(connection).ok("PULLB", request);
        let interval = harness::bunqueue_compare::Interval { sent_ms: self.began_ms, received_ms: now_ms() };
        let recorded = Value::List(tokens.iter().map(|token| (*token).into()).collect());
        self.replay
            .comparer
            .reply(&recorded, reply.get("tokens"), interval)
            .expect("token count should match");
    }
}

#[test]
fn npm_client() {
    const FIRST: &str = "01a22ea6-50ff-7682-8a21-99d1de35060f";
    const CHILD: &str = "01a22ea6-5a52-7009-9d94-7721968558f4";
    const OTHER_CHILD: &str = "01a22ea6-5a52-700a-b0e8-f0fe973af928";
    const PARENT: &str = "01a22ea6-5a52-7008-b5dc-e6c9348d4a19";
    let send_omitted = |clients: &mut Clients, next: &str| match next {
        "4.20" => {
            let id = clients.actual_id(FIRST);
            clients.replay.main.ok("AddLog", [("id", id), ("message", "working".into())]);
        }
        // Complete both children and start their parent.
        "8.3" => {
            clients.expect_reply(6);
            let token = clients.actual_id("01a22ea6-5a61-7728-a843-08a8a5025fdf");
            let main = &mut clients.replay.main;
            main.ok("ACK", [("id", CHILD.into()), ("token", token), ("result", "child:c1".into())]);
            main.ok("PULL", [("queue", "npm.child".into())]);
            main.ok("ACK", [("id", OTHER_CHILD.into()), ("result", "child:c2".into())]);
            let worker = clients.client(8);
            let id = "worker-npm.parent-1796078983761-cp2qm41v";
            worker.ok(
                "RegisterWorker",
                [("name", "w".into()), ("queues", vec!["npm.parent"].into()), ("workerId", id.into())],
            );
            worker.ok("PULL", [("queue", "npm.parent".into())]);
        }
        "9.2" => {
            let first = format!("npm.child:{CHILD}");
            let second = format!("npm.child:{OTHER_CHILD}");
            let children = map([(first.as_str(), "child:c1".into()), (second.as_str(), "child:c2".into())]);
            clients.client(8).ok("ACK", [("id", PARENT.into()), ("result", map([("kids", children)]))]);
        }
        _ => {}
    };
    let deviation = |key: &str| match key {
        // `byQueue` lists only queues that currently have failed jobs.
        "2.23" => Some(Deviation::Except(&["npm.demo"])),
        _ => None,
    };
    Clients::replay(include_str!("../../vectors/bunqueue/30-npm-client-2.9.5.json"), send_omitted, deviation);
}

#[test]
fn python_client() {
    let send_omitted = |clients: &mut Clients, next: &str| {
        let register = |clients: &mut Clients, connection: u64, id: &str| {
            let fields = [("name", "w".into()), ("queues", vec!["q"].into()), ("workerId", id.into())];
            clients.client(connection).ok("RegisterWorker", fields);
        };
        match next {
            "2.15" => {
                let progress = [("id", "py-b2".into()), ("progress", 50.into()), ("message", "half".into())];
                clients.replay.main.ok("Progress", progress);
            }
            "2.21" => {
                let id = clients.actual_id("01a22ea6-6d72-75f5-97d9-0f2066ff4b04");
                clients.replay.main.ok("AddLog", [("id", id), ("message", "working".into())]);
            }
            "3.10" => register(clients, 3, "py-vm-31647-2e91c03d"),
            "5.11" => register(clients, 5, "py-vm-31647-d1ab85a4"),
            "7.4" => clients.pull_batch(
                7,
                &[
                    "01a22ea6-7858-7526-baaf-1caa988b2f98",
                    "01a22ea6-7858-7527-b769-34989b8572c8",
                    "01a22ea6-7858-7528-887b-4dfcda4494e8",
                    "01a22ea6-7858-7529-863e-c1aaa677e22f",
                ],
            ),
            "7.7" => clients.pull_batch(
                7,
                &["01a22ea6-7890-732e-8b55-76619ef8f62b", "01a22ea6-7890-732f-a1d2-834c588634f4"],
            ),
            _ => {}
        }
    };
    let deviation = |key: &str| match key {
        // The recorded totals include the workers of earlier recordings.
        "1.21" => Some(Deviation::Except(&["totalProcessed", "totalFailed"])),
        "1.25" => Some(Deviation::Shape),
        _ => None,
    };
    Clients::replay(
        include_str!("../../vectors/bunqueue/31-python-client-0.1.5.json"),
        send_omitted,
        deviation,
    );
}
