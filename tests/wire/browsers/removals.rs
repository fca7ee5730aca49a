//! Removing events from a topic's history.

use std::fs;
use std::path::Path;

use harness::gateway::run;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::v5;
use harness::receiver::{Reaction, Receiver};
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::presence::{options, token};
use crate::webhooks::subscriptions::ALLOW_LOOPBACK;

/// Shortens the time between the steps of an erasure.
const QUICK_ERASURE: &str = "[limits]\nsnapshot_every_ms = 500\n";

fn publish(gateway: &Gateway, texts: &[&str]) {
    for text in texts {
        gateway.http().publish_json("room", &json!(text));
    }
}

/// Returns the number of removed events.
fn remove(gateway: &Gateway, query: &str) -> Value {
    gateway.http().delete(&format!("/v1/topics/room/history{query}"))["removed"].take()
}

/// Returns the offset and the data of each event.
fn history(gateway: &Gateway) -> Value {
    let events = gateway.http().get("/v1/topics/room/history");
    let events = events.as_array().expect("a batch");
    events.iter().map(|event| json!([event["framegateoffset"], event["data"]])).collect()
}

/// Returns the data of a stream's events before `"end"`. A loss notice fails the test.
fn read_stream(gateway: &Gateway, query: &str) -> Vec<Value> {
    let mut stream = gateway.http().subscribe(query);
    assert_ne!(stream.header("x-framegate-resume"), Some("gap"), "{query}");
    let mut texts = Vec::new();
    loop {
        let event = stream.try_next().expect("a readable stream").expect("an open stream");
        let mut body = event.json();
        assert!(body.get("lost").is_none(), "{query}: {body}");
        match body["data"].take() {
            Value::Null => {}
            text if text == "end" => return texts,
            text => texts.push(text),
        }
    }
}

fn has_text(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| has_text(&entry.path(), text)),
        Err(_) => fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text)),
    }
}

#[test]
fn no_replay_has_a_removed_event_or_reports_a_loss() {
    let mut gateway = Gateway::start();
    publish(&gateway, &["spam"]);
    let first = gateway.http().get("/v1/topics/room/history")[0]["framegatecursor"].take();
    publish(&gateway, &["a", "spam", "b", "spam"]);
    assert_eq!(remove(&gateway, "?offset=0,2&offset=4&offset=99"), 3);
    assert_eq!(remove(&gateway, "?offset=2"), 0);
    publish(&gateway, &["end"]);
    let resumed = format!("from={}", first.as_str().expect("a cursor"));

    for round in ["running", "killed", "stopped"] {
        gateway = match round {
            "killed" => gateway.kill_and_restart(),
            "stopped" => gateway.restart(),
            _ => gateway,
        };
        assert_eq!(history(&gateway), json!([["1", "a"], ["3", "b"], ["5", "end"]]), "{round}");
        let group = format!("group={round}&from=earliest&ack=auto");
        for start in ["from=earliest", "from=offset:0", "rewind=3", &resumed, &group] {
            assert_eq!(read_stream(&gateway, &format!("topic=room&{start}")), ["a", "b"], "{round} {start}");
        }
        assert_eq!(read_stream(&gateway, "topic=%23&from=earliest"), ["a", "b"], "{round}");
        assert_eq!(gateway.admin().fetch("/topics/room/messages/2").status, 404);
    }
}

#[test]
fn clearing_a_topic_keeps_its_subscribers_and_offsets() {
    let gateway = Gateway::start();
    let mut open = gateway.http().subscribe("topic=room");
    publish(&gateway, &["a", "b", "c"]);
    assert_eq!([(); 3].map(|()| open.next_event().json()["data"].take()), ["a", "b", "c"]);
    assert_eq!(remove(&gateway, "?offset=1&notify=true"), 1);
    assert_eq!(remove(&gateway, "?notify=true"), 3);
    for expected in [json!({"topic": "room", "offsets": [1]}), json!({"topic": "room", "before": 4})] {
        let notice = open.next_event().json();
        assert_eq!([&notice["type"], &notice["data"]], [&json!("framegate.history.removed"), &expected]);
        if expected["before"].is_null() {
            assert_eq!(notice["framegateoffset"], "3");
        }
    }
    assert_eq!(remove(&gateway, ""), 1);
    publish(&gateway, &["d"]);
    assert_eq!(open.next_event().json()["data"], "d");
    assert_eq!(history(&gateway), json!([["5", "d"]]));
    assert_eq!(gateway.admin().get("/topics/room")["discarded"]["deleted"], 5);
}

#[test]
fn subscribers_that_are_behind_skip_a_removed_event() {
    let gateway = Gateway::start();
    let mut paused = Ws::connect(&gateway.address("http"));
    paused.subscribe("s", "room");
    paused.call(json!({"op": "pause", "sub": "s"}));
    publish(&gateway, &["spam"; 200]);
    publish(&gateway, &["end"]);
    let mut replaying = Ws::connect(&gateway.address("http"));
    replaying.call(json!({"op": "subscribe", "sub": "s", "topic": "*", "from": "earliest", "ack": "explicit", "credit": 1}));
    assert_eq!(replaying.message()["event"]["data"], "spam");

    let offsets = Vec::from_iter((0..200).map(|offset| offset.to_string()));
    assert_eq!(remove(&gateway, &format!("?offset={}", offsets.join(","))), 200);
    paused.send(json!({"op": "resume", "sub": "s"}));
    replaying.send(json!({"op": "credit", "sub": "s", "add": 1}));
    for mut socket in [paused, replaying] {
        let first = std::iter::repeat_with(|| socket.message()).find(|message| message["op"] != "ok");
        assert_eq!(first.expect("a message")["event"]["data"], "end");
    }
}

#[test]
fn groups_and_webhooks_skip_a_removed_event() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let poll =
        |max: u32| gateway.http().get(&format!("/v1/topics/room/events?group=g&from=earliest&max={max}"));
    // The webhooks hold their events until a batch is full.
    let receivers = ["room", "*"].map(|topic| {
        let receiver = Receiver::start();
        let webhook = json!({
            "config": {"topic": topic}, "sink": receiver.url(), "mode": "batched", "maxBatch": 3, "maxWaitMs": 60_000,
        });
        gateway.http().ok("POST /v1/subscriptions", &webhook);
        receiver
    });
    publish(&gateway, &["leased spam", "spam"]);
    let leased = poll(1)[0]["framegateackid"].take();

    assert_eq!(remove(&gateway, "?offset=0,1"), 2);
    gateway.http().send("POST /v1/acks", &json!({"nacks": [leased]}));
    publish(&gateway, &["a", "b", "c"]);
    for events in [poll(10)].into_iter().chain(receivers.map(|receiver| receiver.post().json())) {
        assert_eq!(harness::client::column(&events, "data"), json!(["a", "b", "c"]));
    }
}

#[test]
fn removing_the_last_retained_event_deletes_the_retained_message() {
    let gateway = Gateway::start_with(with_optional_listeners(Options::default()));
    for text in ["old", "current"] {
        gateway.http().post("/v1/topics/room/events?retain=true", json!(text));
    }
    remove(&gateway, "?offset=0");
    let mut device = v5("device").open(&gateway);
    device.subscribe("room", 0);
    assert_eq!(device.bodies(), [r#""current""#]);
    remove(&gateway, "?offset=1");
    assert_eq!(gateway.admin().get("/retained?topic=room")["messages"], json!([]));
}

#[test]
fn a_mistaken_request_removes_nothing() {
    let gateway = Gateway::start_with(options(""));
    let client = |scope: &str| gateway.http().token(&token("ann", "", scope));
    let member = client("read:topic:room write:topic:room");
    let moderator = client("configure:topic:room configure:topic:missing");
    member.publish_json("room", &json!("kept"));
    let too_many = format!("room/history?offset={}", ["0"; 1001].join(","));
    for (client, path, status, detail) in [
        (&member, "room/history", 403, "configure"),
        (&moderator, "missing/history", 404, "missing"),
        (&moderator, "room/history?ofset=0", 400, "'ofset'"),
        (&moderator, "room/history?before=0", 400, "'before'"),
        (&moderator, "room/history?offset=", 400, "framegateoffset"),
        (&moderator, "room/history?offset=0,undefined", 400, "'undefined'"),
        (&moderator, too_many.as_str(), 400, "the limit is 1000"),
    ] {
        client.fails(&format!("DELETE /v1/topics/{path}"), Value::Null, status, detail);
    }
    assert_eq!(moderator.delete("/v1/topics/room/history"), json!({"removed": 1}));
}

#[test]
fn the_text_of_a_removed_event_leaves_the_data_directory() {
    let config = format!(
        "{QUICK_ERASURE}[storage]\nsegment_bytes = 1048576\n{ALLOW_LOOPBACK}[protocols.cloudevents]\nevent_bytes_max = '4MiB'\n"
    );
    let mut gateway = Gateway::start_with(Options::default().config(&config));
    let down = Receiver::with(|_| Reaction::status(503));
    gateway.http().ok("POST /v1/subscriptions", &json!({"config": {"topic": "*"}, "sink": down.url()}));
    let filler = "x".repeat(100_000);
    let large = format!("secret-large{}", filler.repeat(15));
    let erasures = |gateway: &Gateway| gateway.log().matches("erased the removed events").count();
    let mut offset = 0;
    // The events are in the open segment, in a closed one, and in a file of their own.
    for (text, fillers, is_killed) in
        [("secret-open", 0, false), ("secret-closed", 25, true), (&*large, 1, true)]
    {
        let start = &text[..11];
        gateway.http().post("/v1/topics/room/events?retain=true", json!(text));
        publish(&gateway, &vec![filler.as_str(); fillers]);
        publish(&gateway, &["kept"]);
        assert!(has_text(&gateway.home().join("data"), start));
        let earlier = erasures(&gateway);
        assert_eq!(remove(&gateway, &format!("?offset={offset}")), 1);
        offset += fillers + 2;
        if is_killed {
            gateway = gateway.kill_and_restart();
        }
        wait_until("the erasure", || (erasures(&gateway) > earlier).then_some(()));
        assert!(!has_text(&gateway.home().join("data"), start), "{start}");
    }
    let gateway = gateway.kill_and_restart();
    let events = gateway.http().get("/v1/topics/room/history?limit=1000");
    let lengths =
        events.as_array().expect("a batch").iter().map(|event| event["data"].as_str().map(str::len));
    assert_eq!(lengths.sum::<Option<usize>>(), Some(26 * filler.len() + 3 * "kept".len()));
}

#[test]
fn a_backup_made_before_the_erasure_restores_no_removed_event() {
    let mut gateway = Gateway::start();
    publish(&gateway, &["a", "spam", "b"]);
    remove(&gateway, "?offset=1");
    let command = |gateway: &Gateway, args: &[&str]| {
        let (code, _, error) = run(args, &[], gateway.home());
        assert_eq!(code, Some(0), "{error}");
    };
    command(&gateway, &["backup", "backup.fgb", "--url", &gateway.address("http")]);
    gateway.kill();
    fs::remove_dir_all(gateway.home().join("data")).expect("a data directory");
    command(&gateway, &["restore", "backup.fgb", "--data-dir", "data"]);
    let gateway = gateway.kill_and_restart_with(Options::default().config(QUICK_ERASURE));
    assert_eq!(history(&gateway), json!([["0", "a"], ["2", "b"]]));
    wait_until("the erasure", || (!has_text(&gateway.home().join("data"), "spam")).then_some(()));
}
