//! Rows of cloudevents-http.md that need no test of their own: spelling of attributes, what is a repetition, how a WebSocket closes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use harness::http;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options};
use serde_json::{Value, json};

fn event(id: &str, more: &Value) -> Value {
    let mut event = json!({"specversion": "1.0", "id": id, "source": "/t", "type": "t"});
    event.as_object_mut().expect("object").extend(more.as_object().expect("object").clone());
    event
}

#[test]
fn attributes_are_taken_and_given_as_they_are_spelled() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut sse = Sse::open(&address, "topic=t", &[]);
    let taken = [
        json!({"source": "urn:x"}),
        json!({"source": "1-555-123"}),
        json!({"dataschema": "https://a.example/s"}),
        json!({"time": "2026-11-30t22:51:27.123456789012z"}),
        json!({"time": "2016-12-31T23:59:60-00:00"}),
        json!({"subject": "a b"}),
        json!({"bool": true, "integer": -2_147_483_648, "text": "5"}),
        json!({"averyveryverylongextensionname1": "x"}),
        json!({"partitionkey": "k", "sequence": "00000000000000000007", "traceparent": "00-1"}),
        json!({"datacontenttype": "Application/Vnd.X+JSON; a=b", "data": {"a": 1}}),
    ];
    for (n, more) in taken.iter().enumerate() {
        let answer = http::publish(&address, "t", &event(&n.to_string(), more));
        assert_eq!(answer.status, 202, "{more}: {}", answer.text());
        let got = sse.next_event().json();
        for (name, value) in more.as_object().expect("object") {
            assert_eq!(got[name], *value, "{got}");
        }
    }
    let refused = [
        json!({"source": ""}),
        json!({"type": ""}),
        json!({"ext": "a\u{1}"}),
        json!({"ext": "a\u{fdd0}"}),
        json!({"ext": [1]}),
        json!({"integer": 1.5}),
        json!({"under_score": "x"}),
        json!({"time": "2026-11-30T22:51:27"}),
    ];
    for more in refused {
        assert_eq!(http::publish(&address, "t", &event("x", &more)).status, 400, "{more}");
    }
}

#[test]
fn text_of_another_charset_stays_the_bytes_that_it_is() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut sse = Sse::open(&address, "topic=t", &[]);
    let headers = [("Content-Type", "text/plain; charset=latin-1")];
    assert_eq!(http::request(&address, "POST", "/v1/topics/t/events", &headers, b"caf\xe9").status, 202);
    assert_eq!(sse.next_event().json()["data_base64"], "Y2Fm6Q==");
}

#[test]
fn a_repeated_event_is_one_event_and_another_of_its_id_a_conflict() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let first = http::publish(&address, "t", &event("1", &json!({"data": 1}))).json();
    let again = http::publish(&address, "t", &event("1", &json!({"data": 1, "traceparent": "00-2"}))).json();
    assert_eq!((&again["duplicate"], &again["offset"]), (&json!(true), &first["offset"]));
    let other = event("1", &json!({"data": 2}));
    let conflict = http::publish(&address, "t", &other);
    assert_eq!((conflict.status, &conflict.json()["code"]), (409, &json!("conflict")));
    let headers = [("Content-Type", "application/cloudevents+json"), ("Prefer", "dedupe=none")];
    let path = "/v1/topics/t/events";
    assert_eq!(http::request(&address, "POST", path, &headers, other.to_string().as_bytes()).status, 202);
    let plain = [("Idempotency-Key", "k")];
    let send = |body: &[u8]| http::request(&address, "POST", path, &plain, body);
    assert_eq!(
        (send(b"a").json()["duplicate"].clone(), send(b"a").json()["duplicate"].clone()),
        (json!(false), json!(true))
    );
    assert_eq!(send(b"b").status, 409);
}

#[test]
fn a_reply_that_nobody_waits_for_is_refused_however_it_is_published() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let reply = "framegate.reply.nobody";
    let event = event("1", &json!({}));
    assert_eq!(http::publish(&address, reply, &event).status, 404);
    let path = format!("/v1/topics/{reply}/events");
    let batch = [("Content-Type", "application/cloudevents-batch+json")];
    let two = json!([event, {"specversion": "1.0", "id": "2", "source": "/t", "type": "t"}]).to_string();
    let refused = http::request(&address, "POST", &path, &batch, two.as_bytes());
    assert_eq!((refused.status, &refused.json()["code"]), (404, &json!("not_found")));
    let some = [batch[0], ("Prefer", "return=representation")];
    assert_eq!(http::request(&address, "POST", &path, &some, two.as_bytes()).status, 422);
    let mut ws = Ws::connect(&address);
    for op in [
        json!({"op": "publish", "topic": reply, "event": event}),
        json!({"op": "publish", "topic": reply, "events": [event, event]}),
    ] {
        let answer = ws.call(op);
        assert_eq!((&answer["code"], &answer["status"]), (&json!("not_found"), &json!(404)), "{answer}");
    }
}

#[test]
fn a_websocket_says_by_its_close_code_why_it_ends() {
    let config = "[[auth.tokens]]\nname = \"r\"\ntoken = \"tok\"\npermissions = [{ vhost = \"/\", read = \"open\" }]\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let address = gateway.address("http");
    let closed = |query: &str, says: Option<&str>| {
        let query = format!("?access_token=tok&{query}");
        let mut ws = Ws::try_connect(&address, &query, "cloudevents.json").expect("connected");
        if let Some(text) = says {
            ws.send_text(text);
        }
        ws.receive().expect_err("closed")
    };
    assert_eq!(closed("topic=closed", None), 4403);
    assert_eq!(closed("topic=open", Some("{}")), 1007);
    assert_eq!(closed("topic=open&mode=consume", Some("{}")), 1008);
    let open = Gateway::start();
    let mut missing =
        Ws::try_connect(&open.address("http"), "?queue=none", "cloudevents.json").expect("connected");
    assert_eq!(missing.receive().expect_err("closed"), 4404);
    let full = Gateway::start_with(Options::default().config("[limits]\ntopics_max = 1\n"));
    let subscribe =
        |topic: &str| Ws::try_connect(&full.address("http"), topic, "cloudevents.json").expect("connected");
    let mut first = subscribe("?topic=first");
    first.send_text(&event("1", &json!({})).to_string());
    assert_eq!(first.message()["id"], "1");
    assert_eq!(subscribe("?topic=second").receive().expect_err("closed"), 4429);
}

#[test]
fn a_websocket_that_answers_no_ping_is_closed_with_4408() {
    let gateway =
        Gateway::start_with(Options::default().config("[protocols.cloudevents]\nping_interval_ms = 100\n"));
    let address = gateway.address("http");
    let mut socket = TcpStream::connect(&address).expect("connected");
    let key = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n";
    let upgrade = format!(
        "GET /v1/ws HTTP/1.1\r\nHost: {address}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n{key}\r\n"
    );
    socket.write_all(upgrade.as_bytes()).expect("written");
    // two pings, then the end
    socket.set_read_timeout(Some(Duration::from_secs(15))).expect("set");
    let mut came = Vec::new();
    socket.read_to_end(&mut came).expect("the server ends it");
    let head = came.windows(4).position(|end| end == b"\r\n\r\n").expect("a head") + 4;
    let close = [&[0x88, 16][..], &4408_u16.to_be_bytes(), b"heartbeat lost"].concat();
    assert_eq!(came[head..], [&[0x89, 0, 0x89, 0][..], &close].concat());
}

#[test]
fn a_websocket_asks_and_is_answered() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    for id in ["1", "2", "3"] {
        assert_eq!(http::publish(&address, "t", &event(id, &json!({}))).status, 202);
    }
    let mut asks = Ws::connect(&address);
    let page = asks.call(json!({"op": "history", "topic": "t", "limit": 2}));
    assert_eq!((&page["events"][1]["id"], &page["next"]), (&json!("2"), &json!(2)));
    let last =
        asks.call(json!({"op": "history", "topic": "t", "from": "latest", "limit": 2, "reverse": true}));
    assert_eq!((&last["events"][0]["id"], &last["next"]), (&json!("3"), &Value::Null));
    let mut answers = Ws::connect(&address);
    answers.subscribe("s", "calls");
    let seen = asks.call(json!({"op": "presence", "topic": "calls"}));
    assert_eq!((&seen["op"], &seen["subscribers"]), (&json!("ok"), &json!(1)));
    for round in ["first", "second"] {
        let id = asks.send(json!({"op": "request", "topic": "calls", "event": event(round, &json!({}))}));
        let asked = answers.message()["event"].clone();
        assert_eq!(asked["id"], round);
        assert_eq!(asks.call(json!({"op": "ping"}))["op"], "pong", "a request holds up nothing");
        let reply = event("a", &json!({"emcorrelationid": asked["emcorrelationid"]}));
        assert_eq!(
            answers.call(json!({"op": "publish", "topic": asked["replyto"], "event": reply}))["op"],
            "ok"
        );
        let got = asks.message();
        assert_eq!((&got["op"], &got["id"], &got["event"]["id"]), (&json!("reply"), &json!(id), &json!("a")));
    }
    let late = asks
        .call(json!({"op": "request", "topic": "calls", "timeout": 1, "event": event("late", &json!({}))}));
    assert_eq!((&late["code"], &late["status"]), (&json!("timeout"), &json!(504)));
}
