//! Every reader takes a cursor, an offset or a time as its start, and is told if events from there on are missing.

use harness::messagex::MessageX;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::streams::control;

const LONG_AGO: &str = "2020-01-01T00:00:00Z";

fn publish(gateway: &Gateway, topic: &str, id: &str) {
    let event = json!({"specversion": "1.0", "id": id, "source": "/s", "type": "t"});
    gateway.http().publish(topic, &event).expect_status(202);
}

fn current_cursor(gateway: &Gateway, topic: &str) -> String {
    let reply = gateway.http().get(&format!("/v1/topics/{topic}/cursor"));
    reply["cursor"].as_str().expect("a cursor").to_owned()
}

/// Publishes an event that is newer than all earlier ones, and returns its time.
fn publish_later(gateway: &Gateway, topic: &str, id: &str) -> String {
    let start = std::time::Instant::now();
    wait_until("the clock", || (start.elapsed().as_millis() > 2).then_some(()));
    publish(gateway, topic, id);
    let page = gateway.http().get(&format!("/v1/topics/{topic}/history?from=latest&limit=1"));
    page[0]["framegatetime"].as_str().expect("a time").to_owned()
}

/// Makes the topics under `kept.` keep their last two events.
fn limit_retention(gateway: &Gateway) {
    let policy = json!({"pattern": "^kept\\.", "apply_to": "topics", "definition": {"max-length": 2}});
    gateway.admin().put("/policies/two", policy);
}

fn wait_for_oldest(gateway: &Gateway, topic: &str, id: &str) {
    let path = format!("/v1/topics/{topic}/history");
    wait_until("retention", || (gateway.http().get(&path)[0]["id"] == id).then_some(()));
}

fn is_gap(gateway: &Gateway, topic: &str, from: &str) -> bool {
    let stream = Sse::open(&gateway.address("http"), &format!("topic={topic}&from={from}"), &[]);
    stream.header("x-framegate-resume").expect("a stream") == "gap"
}

#[test]
fn the_current_cursor_precedes_every_later_event() {
    let gateway = Gateway::start();
    publish(&gateway, "rooms.a", "before");
    let topics = ["rooms.a", "rooms.new", "rooms.*", "rooms.%23"];
    let cursors = topics.map(|topic| current_cursor(&gateway, topic));
    let gateway = gateway.kill_and_restart();
    publish(&gateway, "rooms.a", "after");
    publish(&gateway, "rooms.new", "after");
    for (topic, cursor) in topics.iter().zip(&cursors) {
        let mut stream = Sse::open(&gateway.address("http"), &format!("topic={topic}&from={cursor}"), &[]);
        assert_eq!(stream.header("x-framegate-resume"), Some("exact"), "{topic}");
        assert_eq!(stream.next_event().json()["id"], "after", "{topic}");
    }
}

#[test]
fn every_reader_takes_every_position_and_reports_a_loss() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let http = gateway.http();
    limit_retention(&gateway);
    let expired = current_cursor(&gateway, "kept.t");
    publish(&gateway, "kept.t", "0");
    let before_oldest = current_cursor(&gateway, "kept.t");
    publish_later(&gateway, "kept.t", "1");
    let before_newest = current_cursor(&gateway, "kept.t");
    let newest_time = publish_later(&gateway, "kept.t", "2");
    wait_for_oldest(&gateway, "kept.t", "1");
    let oldest_time = http.get("/v1/topics/kept.t/history")[0]["framegatetime"].take();

    let rows = [
        (expired.as_str(), "1", true),
        ("offset:0", "1", true),
        (LONG_AGO, "1", true),
        ("foreign.0:1", "1", true),
        (&before_oldest, "1", false),
        (oldest_time.as_str().expect("a time"), "1", false),
        ("earliest", "1", false),
        (&before_newest, "2", false),
        ("offset:2", "2", false),
        (&newest_time, "2", false),
    ];
    for (row, (from, first, is_lost)) in rows.into_iter().enumerate() {
        let check = |reader: &str, id: &Value, has_notice: bool| {
            assert_eq!((id.as_str(), has_notice), (Some(first), is_lost), "{reader} from {from}");
        };
        let filter = "filter=%7B%22exact%22:%7B%22type%22:%22t%22%7D%7D";
        for path in ["history?", &format!("history?{filter}&"), &format!("events?group=poll{row}&")] {
            let page = http.fetch(&format!("/v1/topics/kept.t/{path}from={from}"));
            check(path, &page.json()[0]["id"], page.header("x-framegate-resume") == Some("gap"));
        }
        for source in ["topic=kept.t", &format!("topic=kept.t&group=sse{row}&ack=explicit")] {
            let mut stream = Sse::open(&address, &format!("{source}&from={from}"), &[]);
            let has_notice = stream.header("x-framegate-resume") == Some("gap");
            if has_notice {
                assert_eq!(control(&mut stream, "lost").expect("a notice").json()["requested"], from);
            }
            check(source, &stream.next_event().json()["id"], has_notice);
        }

        let page = Ws::connect(&address).call(json!({"op": "history", "topic": "kept.t", "from": from}));
        check("WebSocket history", &page["events"][0]["id"], page["lost"] == true);
        let subscribe =
            json!({"op": "subscribe", "sub": "s", "topic": "kept.t", "from": from, "ack": "explicit"});
        let mut join = subscribe.clone();
        join["group"] = format!("ws{row}").into();
        for operation in [subscribe, join] {
            let mut socket = Ws::connect(&address);
            let has_notice = socket.call(operation.clone())["lost"] == true;
            let event = std::iter::repeat_with(|| socket.message()).find(|message| message["op"] == "event");
            check(&operation.to_string(), &event.expect("an event")["event"]["id"], has_notice);
        }
        let query = format!("?topic=kept.t&group=binding{row}&ack=auto&from={from}");
        let receive = || Ws::try_connect(&address, &query, "cloudevents.json").expect("connect").receive();
        match receive() {
            Ok(event) => check(&query, &event["id"], false),
            Err(code) => check(&query, &receive().expect("an event")["id"], code == 4410),
        }

        let tcp = || MessageX::connect(&gateway.address("messagex"));
        assert_eq!(tcp().ok("TOPIC_SUBSCRIBE", json!({"topic": "kept.t", "from": from}))["lost"], is_lost);
        let group = format!("tcp{row}");
        let joined = tcp().ok("GROUP_CONSUME", json!({"topic": "kept.t", "group": group, "from": from}));
        let path = format!("/topics/kept.t/groups/{group}");
        check("raw TCP", &gateway.admin().get(&path)["offset"].to_string().into(), joined["lost"] == true);

        if from.contains(".0:") {
            gateway.admin().post(&format!("{path}/seek"), json!({"to": "latest"}));
            let moved = gateway.admin().post(&format!("{path}/seek"), json!({"cursor": from}));
            check("seek", &moved["offset"].to_string().into(), moved["warnings"].is_array());
        }
    }

    // The next event would get a lower offset than the requested one.
    for (from, is_lost) in [("offset:3", false), ("offset:4", true)] {
        assert_eq!(is_gap(&gateway, "kept.t", from), is_lost, "{from}");
        let page = http.fetch(&format!("/v1/topics/kept.t/history?from={from}"));
        assert_eq!(page.header("x-framegate-resume").is_some(), is_lost, "{from}");
    }
    // Only the member that creates a group chooses its start.
    let again = http.fetch("/v1/topics/kept.t/events?group=poll1&from=offset:0");
    assert_eq!(again.header("x-framegate-resume"), None);
}

#[test]
fn a_time_gets_a_loss_notice_for_expired_deleted_and_unretained_events() {
    let gateway = Gateway::start_with(Options::default().config("[limits]\nsnapshot_every_ms = 20\n"));
    limit_retention(&gateway);
    publish(&gateway, "deleted.t", "0");
    gateway.admin().delete("/topics/deleted.t");
    gateway.http().publish("whole.t", &json!({"type": "t"})).expect_status(202);
    let event = json!({"specversion": "1.0", "id": "0", "source": "/s", "type": "t"});
    let live = Sse::open(&gateway.address("http"), "topic=live.*", &[]);
    gateway.http().post_event("/v1/exchanges/amq.topic/events?key=live.t", &event).expect_status(202);
    drop(live);
    publish(&gateway, "kept.t", "0");
    publish(&gateway, "kept.t", "1");
    let later = publish_later(&gateway, "kept.t", "2");
    wait_for_oldest(&gateway, "kept.t", "1");

    let check = |gateway: &Gateway| {
        for topic in ["kept.t", "kept.*", "deleted.t", "deleted.*", "live.*"] {
            assert!(is_gap(gateway, topic, LONG_AGO), "{topic}");
        }
        for (topic, from) in [("whole.*", LONG_AGO), ("unused", LONG_AGO), ("kept.*", &later)] {
            assert!(!is_gap(gateway, topic, from), "{topic}");
        }
    };
    check(&gateway);
    assert!(!is_gap(&gateway, "%23", &later));
    let snapshots = gateway.metric("framegate_snapshots_total");
    wait_until("a snapshot", || {
        gateway.http().publish("other", &json!({"type": "t"}));
        (gateway.metric("framegate_snapshots_total") > snapshots + 1.0).then_some(())
    });
    let gateway = gateway.kill_and_restart();
    check(&gateway);
    assert!(!is_gap(&gateway, "%23", &publish_later(&gateway, "other", "0")));
}
