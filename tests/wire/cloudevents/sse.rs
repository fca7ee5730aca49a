//! Server-Sent Events: framing, headers, resumption, heartbeats, filters and fan-out.

use harness::messagex::MessageX;
use harness::sse::Sse;
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

fn example(id: &str, data: &Value) -> Value {
    json!({"specversion": "1.0", "id": id, "source": "/t", "type": "com.example", "data": data})
}

#[test]
fn response_headers_disable_caching_and_buffering() {
    let gateway = Gateway::start();
    let sse = Sse::open(&gateway.address("http"), "topic=t", &[("Origin", "http://localhost:3000")]);
    assert_eq!(sse.header("content-type"), Some("text/event-stream; charset=utf-8"));
    assert_eq!(sse.header("cache-control"), Some("no-store, no-transform"));
    assert_eq!(sse.header("x-accel-buffering"), Some("no"));
    assert_eq!(sse.header("content-encoding"), None);
    assert!(sse.header("x-framegate-resume").is_some());
    assert!(sse.header("access-control-allow-origin").is_some());
    let exposed =
        sse.header("access-control-expose-headers").expect("an expose-headers header").to_lowercase();
    assert!(exposed.contains("x-framegate-resume"));
}

#[test]
fn every_event_has_an_id_and_lines_are_split() {
    let gateway = Gateway::start();
    let mut sse = Sse::open(&gateway.address("http"), "topic=t", &[]);
    let pretty =
        "{\"specversion\":\"1.0\",\"id\":\"p\",\"source\":\"/t\",\"type\":\"t\",\"data\":{\r\n \"a\":\r1\n}}";
    let headers = [("Content-Type", "application/cloudevents+json")];
    let path = "/v1/topics/t/events";
    assert_eq!(
        gateway.http().headers(&headers).send_bytes(&format!("POST {path}"), pretty.as_bytes()).status,
        202
    );
    let event = sse.next_event();
    assert_eq!((event.name.as_str(), &event.json()["data"]), ("message", &json!({"a": 1})));
    assert!(!event.id.is_empty());
    assert_eq!(sse.retry, Some(3000));
}

#[test]
fn new_stream_starts_with_its_cursor() {
    let gateway = Gateway::start();
    let mut sse = Sse::open(&gateway.address("http"), "topic=t", &[]);
    let start = sse.try_next().expect("connection should be open").expect("a control event");
    assert_eq!((start.name.as_str(), &start.json()["subscribed"]), ("framegate", &json!(true)));
    gateway.http().publish("t", &example("1", &json!("missed")));
    let mut resumed = Sse::open(&gateway.address("http"), "topic=t", &[("Last-Event-ID", &start.id)]);
    assert_eq!(
        resumed.try_next().expect("connection should be open").expect("an event").json()["data"],
        "missed"
    );
}

#[test]
fn the_event_name_can_be_the_type() {
    let gateway = Gateway::start();
    let mut sse = Sse::open(&gateway.address("http"), "topic=t&event=type", &[]);
    gateway.http().publish("t", &example("1", &json!(1)));
    assert_eq!(sse.next_event().name, "com.example");
}

#[test]
fn supports_every_cursor_source_and_start_position() {
    let gateway = Gateway::start();
    for n in 0..6 {
        gateway.http().publish("t", &example(&n.to_string(), &json!(n)));
    }
    let address = gateway.address("http");
    let first = |query: &str, headers: &[(&str, &str)]| Sse::open(&address, query, headers).next_event();
    let cursor = first("topic=t&lastEventId=earliest", &[]).id;
    assert_eq!(first("topic=t", &[("Last-Event-ID", &cursor)]).json()["data"], 1);
    for name in ["lastEventId", "last-event-id", "last_event_id"] {
        assert_eq!(first(&format!("topic=t&{name}={cursor}"), &[]).json()["data"], 1, "{name}");
    }
    let header_wins = first("topic=t&lastEventId=earliest", &[("Last-Event-ID", &cursor)]);
    assert_eq!(header_wins.json()["data"], 1);
    assert_eq!(first("topic=t&rewind=2", &[]).json()["data"], 4);
    assert_eq!(first("topic=t&since=2020-01-01T00:00:00Z", &[]).json()["data"], 0);
    let mut latest = Sse::open(&address, "topic=t&lastEventId=latest", &[]);
    gateway.http().publish("t", &example("new", &json!("new")));
    assert_eq!(latest.next_event().json()["data"], "new");
}

#[test]
fn unknown_cursor_gets_a_loss_notice_and_all_retained_events() {
    let gateway = Gateway::start();
    gateway.http().publish("t", &example("1", &json!(1)));
    for id in ["garbage", "zzz.0:1", "1"] {
        let mut sse = Sse::open(&gateway.address("http"), "topic=t", &[("Last-Event-ID", id)]);
        assert_ne!(sse.header("x-framegate-resume"), Some("exact"));
        let notice = sse.try_next().expect("connection should be open").expect("notice");
        assert_eq!(notice.name, "framegate", "{notice:?}");
        let body = notice.json();
        assert_eq!((&body["lost"], &body["requested"]), (&json!(true), &json!(id)));
        assert!(body["resumedFrom"].is_string(), "{body}");
        assert_eq!(sse.next_event().json()["data"], 1);
    }
}

#[test]
fn a_heartbeat_is_a_comment_without_an_event() {
    let options = Options::default().config("[protocols.cloudevents]\nheartbeat_s = 1\n");
    let gateway = Gateway::start_with(options);
    let mut sse = Sse::open(&gateway.address("http"), "topic=t", &[]);
    let publisher = {
        let address = gateway.address("http");
        std::thread::spawn(move || {
            wait_until("the heartbeat interval", || {
                let metrics = http::Client::new(&address).fetch("/metrics").text();
                metrics
                    .lines()
                    .find(|l| l.starts_with("framegate_uptime_seconds"))
                    .and_then(|l| l.rsplit(' ').next()?.parse::<f64>().ok())
                    .filter(|s| *s > 2.5)
            });
            let event = json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t", "data": 1});
            assert_eq!(http::publish(&address, "t", &event).status, 202);
        })
    };
    assert_eq!(sse.next_event().json()["data"], 1);
    assert!(sse.comments >= 1, "expected a heartbeat before the event");
    publisher.join().expect("publisher thread panicked");
}

#[test]
fn bad_subscriptions_are_refused_with_a_reason() {
    let gateway = Gateway::start();
    let get = |query: &str| gateway.http().fetch(&format!("/v1/sse{query}"));
    assert_eq!(get("").status, 400);
    assert_eq!(get("?topic=").status, 400);
    assert_eq!(get("?topic=t&since=yesterday").status, 400);
    assert_eq!(get("?topic=t&rewind=x").status, 400);
    assert_eq!(get("?queue=none&ack=auto").status, 404);
    let both = get("?queue=none&topic=t&ack=auto");
    assert_eq!(both.status, 400, "{}", both.text());
    let many = (0..101).map(|n| format!("topic=t{n}")).collect::<Vec<_>>().join("&");
    assert_eq!(get(&format!("?{many}")).status, 400);
}

#[test]
fn filters_select_events_and_invalid_filters_are_rejected() {
    let gateway = Gateway::start();
    let query = |filter: &str| {
        let escaped: String = filter.bytes().map(|byte| format!("%{byte:02X}")).collect();
        format!("topic=t&filter={escaped}")
    };
    let address = gateway.address("http");
    let mut by_text =
        Sse::open(&address, &query(r#"[{"suffix":{"id":"3"}},{"not":{"exact":{"id":"13"}}}]"#), &[]);
    let mut by_sql = Sse::open(&address, &query(r#"{"sql":"INT(id) > 3 AND id NOT IN ('5')"}"#), &[]);
    let mut by_all =
        Sse::open(&address, &query(r#"{"all":[{"suffix":{"id":"3"}},{"sql":"id <> '3'"}]}"#), &[]);
    for n in [1, 13, 3, 5, 23] {
        gateway.http().publish("t", &example(&n.to_string(), &json!(n)));
    }
    let ids = |sse: &mut Sse| [sse.next_event(), sse.next_event()].map(|event| event.json()["data"].clone());
    assert_eq!(ids(&mut by_text), [3, 23]);
    assert_eq!(ids(&mut by_sql), [13, 23]);
    assert_eq!(ids(&mut by_all), [13, 23]);
    for (filter, expected) in [
        ("x", "is not JSON"),
        (r#"{"near":{"id":"1"}}"#, "/0/near"),
        (r#"{"exact":{"id":5}}"#, "/0/exact/id"),
        (r#"{"sql":"id ="}"#, "at byte 4"),
        (r#"{"sql":"SOUNDEX(id) = 'a'"}"#, "unknown function SOUNDEX"),
    ] {
        let response = http::Client::new(&address).fetch(&format!("/v1/sse?{}", query(filter)));
        assert_eq!(response.status, 400, "{filter}");
        assert!(response.text().contains(expected), "{filter}: {}", response.text());
    }
}

#[test]
fn head_request_has_no_side_effects() {
    let gateway = Gateway::start();
    let head = |query: &str| gateway.http().send_bytes(&format!("HEAD /v1/sse?{query}"), b"");
    let response = head("topic=t");
    assert_eq!((response.status, response.body.len()), (200, 0));
    assert_eq!(response.header("content-type"), Some("text/event-stream; charset=utf-8"));
    assert_eq!(response.header("cache-control"), Some("no-store, no-transform"));
    let topics = gateway.admin().fetch("/topics");
    assert_eq!((topics.status, topics.text().contains("\"t\"")), (200, false), "{}", topics.text());
    assert_eq!((head("").status, head("topic=t*&group=g&ack=auto").status), (400, 400));
    let other = gateway.http().send_bytes("PUT /v1/sse?topic=t", b"");
    assert_eq!((other.status, other.header("allow")), (405, Some("GET, HEAD, OPTIONS")));
}

#[test]
fn queue_stream_acknowledges_written_events() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    let mut sse = Sse::open(&gateway.address("http"), "queue=q&ack=auto", &[]);
    client.publish("q", &json!({"a": 1}));
    let event = sse.next_event().json();
    assert_eq!((&event["data"], &event["type"]), (&json!({"a": 1}), &json!("framegate.message")));
    assert_eq!(event["source"], "///");
    wait_until("the ack", || {
        (client.ok("QUEUE_GET", json!({"name": "q"}))["unackedCount"] == 0).then_some(())
    });
    assert_eq!(client.ok("QUEUE_GET", json!({"name": "q"}))["messageCount"], 0);
}

#[test]
fn fan_out_encodes_each_event_once_per_format() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut plain: Vec<Sse> = (0..50).map(|_| Sse::open(&address, "topic=t", &[])).collect();
    let mut typed: Vec<Sse> = (0..50).map(|_| Sse::open(&address, "topic=t&event=type", &[])).collect();
    let before = gateway.metric("framegate_cloudevents_sse_encoded_total");
    for n in 0..20 {
        gateway.http().publish("t", &example(&n.to_string(), &json!(n)));
    }
    for sse in plain.iter_mut().chain(&mut typed) {
        for n in 0..20 {
            assert_eq!(sse.next_event().json()["data"], n);
        }
    }
    let encoded = gateway.metric("framegate_cloudevents_sse_encoded_total") - before;
    assert!((encoded - 40.0).abs() < 0.5, "expected 40 encodings for 20 events in 2 formats, got {encoded}");
}

#[test]
fn pattern_cut_at_an_unescaped_hash_gets_a_warning() {
    let gateway = Gateway::start();
    let mut stream = Sse::open(&gateway.address("http"), "topic=orders.", &[]);
    let mut next = || stream.try_next().expect("a read").expect("an event");
    assert_eq!(next().json()["subscribed"], true);
    let event = next();
    let warning = "topic 'orders.' ends with a dot; in a URL, write the wildcard # as %23";
    assert_eq!((event.name.as_str(), event.json()), ("framegate", json!({"warnings": [warning]})));
    wait_until("the warning in the log", || gateway.log().contains(warning).then_some(()));
}
