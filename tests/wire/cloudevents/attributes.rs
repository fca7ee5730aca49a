//! CloudEvents attribute rules, deduplication, WebSocket close codes and WebSocket queries.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use harness::http;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options};
use serde_json::{Value, json};

fn event(id: &str, extra: &Value) -> Value {
    let mut event = json!({"specversion": "1.0", "id": id, "source": "/t", "type": "t"});
    event.as_object_mut().expect("an object").extend(extra.as_object().expect("an object").clone());
    event
}

#[test]
fn valid_attributes_are_preserved_verbatim() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut sse = Sse::open(&address, "topic=t", &[]);
    let accepted = [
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
    for (n, extra) in accepted.iter().enumerate() {
        let response = http::publish(&address, "t", &event(&n.to_string(), extra));
        assert_eq!(response.status, 202, "{extra}: {}", response.text());
        let received = sse.next_event().json();
        for (name, value) in extra.as_object().expect("an object") {
            assert_eq!(received[name], *value, "{received}");
        }
    }
    let rejected = [
        json!({"source": ""}),
        json!({"type": ""}),
        json!({"ext": "a\u{1}"}),
        json!({"ext": "a\u{fdd0}"}),
        json!({"ext": [1]}),
        json!({"integer": 1.5}),
        json!({"under_score": "x"}),
        json!({"time": "2026-11-30T22:51:27"}),
    ];
    for extra in rejected {
        assert_eq!(http::publish(&address, "t", &event("x", &extra)).status, 400, "{extra}");
    }
}

#[test]
fn text_in_another_charset_is_delivered_as_base64() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut sse = Sse::open(&address, "topic=t", &[]);
    let headers = [("Content-Type", "text/plain; charset=latin-1")];
    assert_eq!(http::Client::new(&address).headers(&headers).publish_bytes("t", b"caf\xe9").status, 202);
    assert_eq!(sse.next_event().json()["data_base64"], "Y2Fm6Q==");
}

#[test]
fn duplicates_are_stored_once_and_changed_content_conflicts() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let first = http::publish(&address, "t", &event("1", &json!({"data": 1}))).json();
    let duplicate =
        http::publish(&address, "t", &event("1", &json!({"data": 1, "traceparent": "00-2"}))).json();
    assert_eq!((&duplicate["duplicate"], &duplicate["offset"]), (&json!(true), &first["offset"]));
    let other = event("1", &json!({"data": 2}));
    let conflict = http::publish(&address, "t", &other);
    assert_eq!((conflict.status, &conflict.json()["code"]), (409, &json!("conflict")));
    let headers = [("Content-Type", "application/cloudevents+json"), ("Prefer", "dedupe=none")];
    let path = "/v1/topics/t/events";
    assert_eq!(
        http::Client::new(&address)
            .headers(&headers)
            .send_text(&format!("POST {path}"), &other.to_string())
            .status,
        202
    );
    let idempotency_key = [("Idempotency-Key", "k")];
    let send = |body: &[u8]| {
        http::Client::new(&address).headers(&idempotency_key).send_bytes(&format!("POST {path}"), body)
    };
    assert_eq!(
        (send(b"a").json()["duplicate"].clone(), send(b"a").json()["duplicate"].clone()),
        (json!(false), json!(true))
    );
    assert_eq!(send(b"b").status, 409);
}

#[test]
fn reply_without_a_waiting_caller_is_rejected() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let reply = "framegate.reply.nobody";
    let event = event("1", &json!({}));
    assert_eq!(http::publish(&address, reply, &event).status, 404);
    let path = format!("/v1/topics/{reply}/events");
    let batch = [("Content-Type", "application/cloudevents-batch+json")];
    let two_events =
        json!([event, {"specversion": "1.0", "id": "2", "source": "/t", "type": "t"}]).to_string();
    let rejected = http::Client::new(&address)
        .headers(&batch)
        .send_bytes(&format!("POST {path}"), two_events.as_bytes());
    assert_eq!((rejected.status, &rejected.json()["code"]), (404, &json!("not_found")));
    let partial = [batch[0], ("Prefer", "return=representation")];
    assert_eq!(
        http::Client::new(&address)
            .headers(&partial)
            .send_bytes(&format!("POST {path}"), two_events.as_bytes())
            .status,
        422
    );
    let mut ws = Ws::connect(&address);
    for op in [
        json!({"op": "publish", "topic": reply, "event": event}),
        json!({"op": "publish", "topic": reply, "events": [event, event]}),
    ] {
        let response = ws.call(op);
        assert_eq!(
            (&response["code"], &response["status"]),
            (&json!("not_found"), &json!(404)),
            "{response}"
        );
    }
}

#[test]
fn websocket_close_code_identifies_the_error() {
    let config = "[[auth.tokens]]\nname = \"r\"\ntoken = \"tok\"\npermissions = [{ vhost = \"/\", read = \"open\" }]\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let address = gateway.address("http");
    let close_code = |query: &str, message: Option<&str>| {
        let query = format!("?access_token=tok&{query}");
        let mut ws = Ws::try_connect(&address, &query, "cloudevents.json").expect("connect");
        if let Some(text) = message {
            ws.send_text(text);
        }
        ws.receive().expect_err("expected a close frame")
    };
    assert_eq!(close_code("topic=closed", None), 4403);
    assert_eq!(close_code("topic=open", Some("{}")), 1007);
    assert_eq!(close_code("topic=open&mode=consume", Some("{}")), 1008);
    let open = Gateway::start();
    let mut missing =
        Ws::try_connect(&open.address("http"), "?queue=none&ack=auto", "cloudevents.json").expect("connect");
    assert_eq!(missing.receive().expect_err("expected a close frame"), 4404);
    let one_topic_gateway = Gateway::start_with(Options::default().config("[limits]\ntopics_max = 1\n"));
    let subscribe = |topic: &str| {
        Ws::try_connect(&one_topic_gateway.address("http"), topic, "cloudevents.json").expect("connect")
    };
    let mut first = subscribe("?topic=first");
    first.send_text(&event("1", &json!({})).to_string());
    assert_eq!(first.message()["id"], "1");
    assert_eq!(subscribe("?topic=second").receive().expect_err("expected a close frame"), 4429);
}

#[test]
fn websocket_without_pongs_is_closed_with_4408() {
    let gateway =
        Gateway::start_with(Options::default().config("[protocols.cloudevents]\nping_interval_ms = 100\n"));
    let address = gateway.address("http");
    let mut socket = TcpStream::connect(&address).expect("connect");
    let key = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n";
    let upgrade = format!(
        "GET /v1/ws HTTP/1.1\r\nHost: {address}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n{key}\r\n"
    );
    socket.write_all(upgrade.as_bytes()).expect("write");
    // The server sends two pings, a notice and a close frame.
    socket.set_read_timeout(Some(Duration::from_secs(15))).expect("set socket option");
    let mut received = Vec::new();
    socket.read_to_end(&mut received).expect("the server closes the connection");
    let head = received.windows(4).position(|end| end == b"\r\n\r\n").expect("a head") + 4;
    let close = [&[0x88, 16][..], &4408_u16.to_be_bytes(), b"heartbeat lost"].concat();
    let notice = br#"{"op":"notice","code":"heartbeat_lost","detail":"heartbeat lost","closing":true}"#;
    assert_eq!(received[head..], [&[0x89, 0, 0x89, 0, 0x81, 80][..], notice, &close].concat());
}

#[test]
fn websocket_supports_history_presence_and_requests() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    for id in ["1", "2", "3"] {
        assert_eq!(http::publish(&address, "t", &event(id, &json!({}))).status, 202);
    }
    let mut caller = Ws::connect(&address);
    let page = caller.call(json!({"op": "history", "topic": "t", "limit": 2}));
    assert_eq!((&page["events"][1]["id"], &page["next"]), (&json!("2"), &json!(2)));
    let last =
        caller.call(json!({"op": "history", "topic": "t", "from": "latest", "limit": 2, "reverse": true}));
    assert_eq!((&last["events"][0]["id"], &last["next"]), (&json!("3"), &Value::Null));
    let mut responder = Ws::connect(&address);
    responder.subscribe("s", "calls");
    let presence = caller.call(json!({"op": "presence", "topic": "calls"}));
    assert_eq!((&presence["op"], &presence["subscribers"]), (&json!("ok"), &json!(1)));
    for round in ["first", "second"] {
        let id = caller.send(json!({"op": "request", "topic": "calls", "event": event(round, &json!({}))}));
        let request = responder.message()["event"].clone();
        assert_eq!(request["id"], round);
        assert_eq!(caller.call(json!({"op": "ping"}))["op"], "pong", "a pending request must not block");
        let reply = event("a", &json!({"emcorrelationid": request["emcorrelationid"]}));
        assert_eq!(
            responder.call(json!({"op": "publish", "topic": request["replyto"], "event": reply}))["op"],
            "ok"
        );
        let received = caller.message();
        assert_eq!(
            (&received["op"], &received["id"], &received["event"]["id"]),
            (&json!("reply"), &json!(id), &json!("a"))
        );
    }
    let timed_out = caller
        .call(json!({"op": "request", "topic": "calls", "timeout": 1, "event": event("late", &json!({}))}));
    assert_eq!((&timed_out["code"], &timed_out["status"]), (&json!("timeout"), &json!(504)));
}

#[test]
fn standard_binding_applies_filters() {
    let gateway = Gateway::start();
    let query = "?topic=t&from=earliest&filter=%7B%22exact%22:%7B%22id%22:%222%22%7D%7D";
    let mut ws = Ws::try_connect(&gateway.address("http"), query, "cloudevents.json").expect("connect");
    for id in ["1", "2"] {
        ws.send_text(&event(id, &json!({})).to_string());
    }
    assert_eq!(ws.message()["id"], "2");
}
