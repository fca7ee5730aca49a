//! Removing events from a topic's history.

use std::fs;
use std::path::Path;

use harness::gateway::run;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{
    CONTENT_TYPE, Connect, PUBACK, PUBCOMP, PUBLISH, PUBREL, RECEIVE_MAX, message, v3, v5,
};
use harness::receiver::{Reaction, Receiver};
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::presence::{BACKEND, options, token};
use crate::webhooks::subscriptions::ALLOW_LOOPBACK;

/// Shortens the time between the steps of an erasure.
pub(super) const QUICK_ERASURE: &str = "[limits]\nsnapshot_every_ms = 500\n";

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
pub(super) fn read_stream(gateway: &Gateway, query: &str) -> Vec<Value> {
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

pub(super) fn has_text(path: &Path, text: &str) -> bool {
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
fn a_page_cannot_forge_a_notice_of_the_server() {
    let gateway = Gateway::start_with(options(""));
    let page = token("ann", "", "publish:topic:room");
    let backend = gateway.http().token(BACKEND);
    let mut stream = backend.subscribe("topic=room");
    let mut device = v5("").with_login("", &page).open(&gateway);
    for kind in ["framegate.history.removed", "framegate.presence.leave", "framegate.webhook.disabled"] {
        let request = format!("POST /v1/topics/room/events?type={kind}");
        gateway.http().token(&page).fails(&request, json!({}), 400, "is reserved for the server");

        let event = json!({"specversion": "1.0", "id": "1", "source": "/", "type": kind}).to_string();
        device.publish(&message("room", &event).with_text(CONTENT_TYPE, "application/cloudevents+json"));
        assert_eq!(stream.next_event().json()["type"], "framegate.message");

        backend.post(&format!("/v1/topics/room/events?type={kind}"), json!({}));
        assert_eq!(stream.next_event().json()["type"], kind);
    }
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
    gateway.http().get("/v1/topics/*/events?group=away");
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

fn start_with_mqtt(config: &str) -> Gateway {
    let gateway = Gateway::start_with(with_optional_listeners(Options::default().config(config)));
    gateway.admin().post("/topics", json!({"name": "room"}));
    gateway
}

#[test]
fn a_removal_from_a_burst_takes_exactly_its_own_copies() {
    let gateway = start_with_mqtt(QUICK_ERASURE);
    // The references to the bodies fill several batches of a relocation.
    let devices = Vec::from_iter((0..20).map(|number| v5(&format!("device{number}")).stored()));
    for device in &devices {
        let mut client = device.open(&gateway);
        client.subscribe("room", 1);
        client.disconnect();
    }
    // The events have the same length, and many arrive in the same millisecond.
    let text = |offset: u16| format!("secret-{offset:03}");
    let packet = |offset| message("room", text(offset)).retained().with_id(offset + 1).encode(false);
    let mut publisher = v3("publisher").open(&gateway);
    publisher.write(&Vec::from_iter((0..200).flat_map(packet)));
    for id in 1..=200 {
        publisher.expect_reply(PUBACK, id);
    }
    let retained = |gateway: &Gateway| {
        let mut client = v5("").open(gateway);
        client.subscribe("room", 0);
        client.bodies()
    };
    let wait_for_erasure = |gateway: &Gateway, offset| {
        let data = gateway.home().join("data");
        wait_until("the erasure", || (!has_text(&data, &text(offset))).then_some(()));
    };

    assert_eq!(remove(&gateway, "?offset=198"), 1);
    assert_eq!(retained(&gateway), [text(199)]);
    let gateway = gateway.kill_and_restart();
    assert_eq!(remove(&gateway, "?offset=196"), 1);
    // This relocates all the other bodies.
    wait_for_erasure(&gateway, 196);
    let gateway = gateway.restart();
    let offsets = Vec::from_iter((0..196).filter(|offset| offset % 4 != 1).map(|offset| offset.to_string()));
    assert_eq!(remove(&gateway, &format!("?offset={}", offsets.join(","))), 147);
    assert_eq!(retained(&gateway), [text(199)]);
    assert_eq!(remove(&gateway, "?offset=199"), 1);
    assert_eq!(retained(&gateway), [""; 0]);
    wait_for_erasure(&gateway, 199);

    let gateway = gateway.kill_and_restart();
    let kept = Vec::from_iter((1..200).step_by(4).map(text));
    for device in &devices {
        assert_eq!(device.resume(&gateway).bodies(), kept);
    }
}

/// Removes an event, and checks that no file has its text when the log reports the erasure.
fn erase(gateway: &Gateway, offset: u64, text: &str) {
    let erasures = || gateway.log().matches("erased the removed events").count();
    let earlier = erasures();
    assert_eq!(remove(gateway, &format!("?offset={offset}")), 1);
    wait_until("the erasure", || (erasures() > earlier).then_some(()));
    assert!(!has_text(&gateway.home().join("data"), text), "{text}");
}

#[test]
fn a_removal_takes_exactly_its_own_transient_copies() {
    // Without a cache, each copy is written to the disk.
    for cache in ["", "cache_bytes_max = 1\n"] {
        let gateway = start_with_mqtt(&format!("{QUICK_ERASURE}{cache}"));
        let mut publisher = v3("publisher").open(&gateway);
        publisher.publish(&message("room", "retained secret").retained());
        let mut slow = v5("slow").with_number(RECEIVE_MAX, 1).open(&gateway);
        slow.subscribe("other", 1);
        for text in ["sent", "waiting"] {
            publisher.publish(&message("other", text));
        }
        let unacknowledged = slow.expect(PUBLISH).id;
        slow.subscribe("room", 1);
        // The events have the same length and millisecond, and the last two have the same content.
        let burst = ["secret-1", "secret-2", "secret-3", "repeated", "repeated"];
        publisher.write(&burst.map(|text| message("room", text).with_qos(0).encode(false)).concat());
        publisher.publish(&message("room", "end"));

        // This relocates the other bodies, which separates the queued retained message from its event.
        erase(&gateway, 2, "secret-2");
        erase(&gateway, 0, "retained secret");
        assert_eq!(remove(&gateway, "?offset=4"), 1);
        slow.ack(PUBACK, unacknowledged);
        let mut received = slow.bodies();
        received.dedup();
        assert_eq!(received, ["waiting", "secret-1", "secret-3", "repeated", "end"], "{cache}");
    }
}

#[test]
fn a_retained_will_goes_with_its_own_event() {
    let gateway = start_with_mqtt(QUICK_ERASURE);
    let connect = |number| v3("").with_will(message("room", format!("secret-{number}")).retained());
    // Connections that end together publish their wills in the same millisecond.
    drop(Vec::from_iter((0..8).map(|number| connect(number).open(&gateway))));
    let events = wait_until("the wills", || Some(history(&gateway)).filter(|events| events.get(7).is_some()));
    let text = |offset: usize| events[offset][1].as_str().unwrap();
    let retained = || gateway.admin().get("/retained?topic=room")["messages"].as_array().unwrap().len();

    erase(&gateway, 6, text(6));
    assert_eq!(retained(), 1);
    erase(&gateway, 7, text(7));
    assert_eq!(retained(), 0);
}

#[test]
fn no_session_sends_or_repeats_a_removed_event() {
    for query in ["?offset=0,1", ""] {
        let gateway = start_with_mqtt("");
        let subscribe = |connect: &Connect, filter| {
            let mut client = connect.open(&gateway);
            client.subscribe(filter, 1);
            client
        };
        let slow = |id| v5(id).with_number(RECEIVE_MAX, 1);
        let [member, lost, late] = ["member", "lost", "late"].map(|id| slow(id).stored());
        subscribe(&member, "$share/group/room").disconnect();
        let mut connected =
            [slow("stored").stored(), slow("clean")].map(|connect| subscribe(&connect, "room"));
        let mut about_to_fail = vec![subscribe(&lost, "room")];
        gateway.http().post("/v1/topics/room/events?retain=true", json!("sent"));
        about_to_fail.push(subscribe(&late, "room"));
        publish(&gateway, &["waiting"]);
        for client in &mut about_to_fail {
            assert_eq!(client.expect(PUBLISH).body(), r#""sent""#);
        }
        let unacknowledged = connected.each_mut().map(|client| client.expect(PUBLISH).id);

        assert_eq!(remove(&gateway, query), 2);
        publish(&gateway, &["a", "b"]);
        drop(about_to_fail);
        for (client, id) in connected.iter_mut().zip(unacknowledged) {
            client.ack(PUBACK, id);
        }
        for mut client in connected.into_iter().chain([member, lost, late].map(|each| each.resume(&gateway)))
        {
            assert_eq!([client.take().body(), client.take().body()], [r#""a""#, r#""b""#], "{query}");
        }
    }
}

#[test]
fn a_session_releases_the_packet_id_of_a_removed_qos_2_message() {
    for is_killed in [false, true] {
        let gateway = start_with_mqtt("");
        let connect = v5("device").stored();
        let mut client = connect.open(&gateway);
        client.subscribe("room", 2);
        v5("publisher").open(&gateway).publish(&message("room", "spam").with_qos(2));
        let id = client.expect(PUBLISH).id;
        client.disconnect();

        assert_eq!(remove(&gateway, "?offset=0"), 1);
        let gateway = if is_killed { gateway.kill_and_restart() } else { gateway };
        let mut client = connect.resume(&gateway);
        assert_eq!(client.expect(PUBREL).id, id);
        client.ack(PUBCOMP, id);
        // The answer to this publish shows that the server has handled `PUBCOMP`.
        client.publish(&message("other", "x").with_qos(1));
        client.disconnect();

        let mut client = connect.resume(&gateway);
        publish(&gateway, &["next"]);
        assert_eq!(client.expect(PUBLISH).body(), r#""next""#);
    }
}

#[test]
fn the_positions_of_removed_messages_count_as_definitions_until_the_client_returns() {
    let gateway = start_with_mqtt("[limits]\nlook_every_ms = 10\n");
    let connect = v5("device").stored();
    let mut client = connect.open(&gateway);
    client.subscribe("room", 1);
    let mut publisher = v3("publisher").open(&gateway);
    publisher
        .write(&Vec::from_iter((1..=1000).flat_map(|id| message("room", "spam").with_id(id).encode(false))));
    for _ in 0..1000 {
        client.expect(PUBLISH);
    }
    client.disconnect();

    let is_charged = || gateway.metric("framegate_definition_bytes") > 5000.0;
    assert!(!is_charged());
    assert_eq!(remove(&gateway, ""), 1000);
    wait_until("the charge", || is_charged().then_some(()));
    let _client = connect.resume(&gateway);
    wait_until("its release", || (!is_charged()).then_some(()));
}

#[test]
fn routes_and_bridges_skip_a_removed_event_but_a_queue_keeps_its_copy() {
    let gateway = start_with_mqtt("");
    let mut remote = start_with_mqtt("");
    let admin = gateway.admin();
    admin.post("/queues", json!({"name": "full", "length_max": 1, "overflow": "reject-publish"}));
    admin.post("/queues", json!({"name": "bound"}));
    admin.post("/bindings", json!({"exchange": "amq.topic", "queue": "bound", "key": "room"}));
    admin.post("/routes", json!({"name": "local", "from": "topic:room", "to": "queue:full"}));
    let url = format!("mqtt://{}", remote.address("mqtt"));
    admin.post("/routes", json!({"name": "bridge", "from": "topic:room", "to": "topic:room", "to_url": url}));
    remote.kill();
    publish(&gateway, &["a", "spam", "b"]);
    admin.wait_for_ready("full", 1);
    let wait_for_pending = |route: &str, count: u64| {
        let path = format!("/routes/{route}");
        wait_until(&format!("{count} pending in {path}"), || {
            (admin.get(&path)["pending"] == count).then_some(())
        });
    };
    wait_for_pending("bridge", 3);

    assert_eq!(remove(&gateway, "?offset=1"), 1);
    wait_for_pending("bridge", 2);
    for (queue, texts) in [("full", &["a", "b"][..]), ("bound", &["a", "spam", "b"])] {
        for text in texts {
            let path = format!("/v1/queues/{queue}/events?max=1&ack=auto");
            let event = wait_until("an event", || gateway.http().get(&path).get(0).cloned());
            assert_eq!(event["data"], *text, "{queue}");
        }
    }
}
