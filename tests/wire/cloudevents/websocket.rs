//! The CloudEvents WebSocket: both subprotocols, all operations, flow control and close codes.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use harness::messagex::MessageX;
use harness::websocket::Ws;
use harness::{Gateway, Options};
use serde_json::{Value, json};

fn event(id: &str, data: &Value) -> Value {
    json!({"specversion": "1.0", "id": id, "source": "/t", "type": "t", "data": data})
}

fn connect(gateway: &Gateway) -> Ws {
    Ws::connect(&gateway.address("http"))
}

#[test]
fn welcome_includes_the_limits() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let welcome = client.call(json!({"op": "hello", "client": "test/1"}));
    assert_eq!(welcome["op"], "welcome");
    for key in ["maxMessage", "maxInflight", "maxSubs"] {
        assert!(welcome["limits"][key].is_u64(), "{welcome}");
    }
    assert!(welcome["session"].is_string() && welcome["heartbeat"].is_u64(), "{welcome}");
}

#[test]
fn publish_subscribe_unsubscribe_and_ping() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.subscribe("s", "t.*");
    let response = client.call(json!({"op": "subscribe", "sub": "s", "topic": "t"}));
    assert_eq!(response["op"], "error", "same sub twice: {response}");
    let mut publisher = connect(&gateway);
    let ok = publisher.call(json!({"op": "publish", "topic": "t.1", "event": event("a", &json!(1))}));
    assert_eq!((&ok["op"], &ok["duplicate"]), (&json!("ok"), &json!(false)));
    let received = client.message();
    assert_eq!(
        (&received["op"], &received["sub"], &received["event"]["data"]),
        (&json!("event"), &json!("s"), &json!(1))
    );
    assert!(received["cursor"].is_string() && received["seq"].is_u64(), "{received}");
    let events = json!([event("b", &json!(2)), event("c", &json!(3))]);
    assert_eq!(publisher.call(json!({"op": "publish", "topic": "t.1", "events": events}))["op"], "ok");
    assert_eq!(
        (client.message()["event"]["data"].clone(), client.message()["event"]["data"].clone()),
        (json!(2), json!(3))
    );
    assert_eq!(client.call(json!({"op": "unsubscribe", "sub": "s"}))["op"], "ok");
    client.send_text(r#"{"op":"ping"}"#);
    assert_eq!(client.message()["op"], "pong");
    client.send_text(r#"[{"op":"ping"},{"op":"ping"}]"#);
    assert_eq!(
        (client.message()["op"].clone(), client.message()["op"].clone()),
        (json!("pong"), json!("pong"))
    );
}

#[test]
fn subscription_receives_the_publishes_that_are_pipelined_behind_it() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let [a, b, c] = ["a", "b", "c"].map(|id| event(id, &json!(id)));
    for (topic, member, events, ids) in
        [("t", "event", a, &["a"][..]), ("u", "events", json!([b, c]), &["b", "c"])]
    {
        let subscribe = json!({"op": "subscribe", "sub": topic, "topic": topic});
        client.send_text(&json!([subscribe, {"op": "publish", "topic": topic, member: events}]).to_string());
        for id in ids {
            assert_eq!(client.message()["event"]["id"], *id);
        }
    }
}

#[test]
fn filtered_events_consume_no_credit() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let filters = json!([{"any": [{"prefix": {"id": "a"}}, {"sql": "EXISTS vip AND vip"}]}]);
    let op = json!({"op": "subscribe", "sub": "s", "topic": "t", "ack": "explicit", "credit": 2, "filters": filters});
    assert_eq!(client.call(op)["op"], "ok");
    let mut publisher = connect(&gateway);
    for (id, vip) in [("b1", false), ("a1", false), ("b2", false), ("b3", true)] {
        let mut event = event(id, &json!(id));
        event["vip"] = json!(vip);
        assert_eq!(publisher.call(json!({"op": "publish", "topic": "t", "event": event}))["op"], "ok");
    }
    assert_eq!(
        (client.message()["event"]["id"].clone(), client.message()["event"]["id"].clone()),
        (json!("a1"), json!("b3"))
    );
    let code = |op: Value| connect(&gateway).call(op)["code"].clone();
    let bad = json!([{"sql": "vip AND"}]);
    assert_eq!(code(json!({"op": "subscribe", "sub": "s", "topic": "t", "filters": bad})), "bad_request");
    let queue =
        json!({"op": "subscribe", "sub": "s", "queue": "q", "ack": "auto", "filters": [{"sql": "TRUE"}]});
    assert_eq!(code(queue), "bad_request");
}

#[test]
fn supports_every_start_position_and_reports_lost_cursors() {
    let gateway = Gateway::start();
    for n in 0..4 {
        gateway.http().publish("t", &event(&n.to_string(), &json!(n)));
    }
    let mut client = connect(&gateway);
    let mut start = |sub: &str, from: Value| {
        let ok = client.call(json!({"op": "subscribe", "sub": sub, "topic": "t", "from": from}));
        assert_eq!(ok["op"], "ok", "{ok}");
        let first = loop {
            let message = client.message();
            if message["op"] == "event" && message["sub"] == sub {
                break message;
            }
        };
        let id = client.send(json!({"op": "unsubscribe", "sub": sub}));
        while client.message()["id"] != id {}
        (ok, first)
    };
    let (ok, first) = start("a", json!("earliest"));
    assert_eq!((&ok["lost"], &first["event"]["data"]), (&json!(false), &json!(0)));
    let (ok, next) = start("b", first["cursor"].clone());
    assert_eq!((&ok["lost"], &next["event"]["data"]), (&json!(false), &json!(1)));
    let (_, timed) = start("c", json!({"time": "2020-01-01T00:00:00Z"}));
    assert_eq!(timed["event"]["data"], 0);
    let (ok, lost) = start("d", json!("abc.0:1"));
    assert_eq!((&ok["lost"], &lost["event"]["data"]), (&json!(true), &json!(0)));
}

#[test]
fn a_queue_is_consumed_with_credit_and_explicit_acks() {
    let gateway = Gateway::start();
    let mut messagex = MessageX::connect(&gateway.address("messagex"));
    messagex.declare("q");
    for n in 0..6 {
        messagex.publish("q", &json!(n));
    }
    let mut client = connect(&gateway);
    let subscribe = json!({"op": "subscribe", "sub": "s", "queue": "q", "ack": "explicit", "credit": 2});
    assert_eq!(client.call(subscribe)["op"], "ok");
    let first_event = client.message();
    let second_event = client.message();
    assert_eq!(
        (&first_event["event"]["data"], &second_event["event"]["data"], &first_event["attempt"]),
        (&json!(0), &json!(1), &json!(1))
    );
    let counts = messagex.ok("QUEUE_GET", json!({"name": "q"}));
    assert_eq!(
        (&counts["unackedCount"], &counts["messageCount"]),
        (&json!(2), &json!(4)),
        "credit is respected"
    );
    client.send(json!({"op": "ack", "sub": "s", "ackIds": [first_event["ackId"]]}));
    let mut messages = [client.message(), client.message()];
    messages.sort_by_key(|m| m["op"] == "event");
    assert_eq!((&messages[0]["op"], &messages[1]["event"]["data"]), (&json!("ok"), &json!(2)));
    client.send(json!({"op": "nack", "sub": "s", "ackIds": [second_event["ackId"]]}));
    let mut messages = [client.message(), client.message()];
    messages.sort_by_key(|m| m["op"] == "event");
    assert_eq!((&messages[1]["event"]["data"], &messages[1]["attempt"]), (&json!(1), &json!(2)));
    let extend = json!({"op": "extend", "sub": "s", "ackIds": [messages[1]["ackId"]], "by": 30000});
    assert_eq!(client.call(extend)["op"], "ok");
    assert_eq!(client.call(json!({"op": "pause", "sub": "s"}))["op"], "ok");
    assert_eq!(client.call(json!({"op": "credit", "sub": "s", "add": 2}))["op"], "ok");
    assert_eq!(client.call(json!({"op": "ping"}))["op"], "pong", "no events while paused");
    let id = client.send(json!({"op": "resume", "sub": "s"}));
    let mut received = Vec::new();
    while received.len() < 2 {
        let message = client.message();
        if message["op"] == "event" {
            received.push(message["event"]["data"].clone());
        } else {
            assert_eq!(message["id"], id, "{message}");
        }
    }
    assert_eq!(received, [json!(3), json!(4)]);
}

#[test]
fn invalid_operations_get_errors_without_closing() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let mut code = |op: Value| {
        let response = client.call(op);
        assert_eq!(response["op"], "error", "{response}");
        response["code"].as_str().expect("code").to_owned()
    };
    assert_eq!(code(json!({"op": "jump"})), "unknown_op");
    assert_eq!(code(json!({"op": "subscribe", "sub": "s", "queue": "none", "ack": "auto"})), "not_found");
    assert_eq!(code(json!({"op": "subscribe", "sub": "s"})), "bad_request");
    assert_eq!(code(json!({"op": "unsubscribe", "sub": "none"})), "not_found");
    assert_eq!(code(json!({"op": "publish", "topic": "t", "event": {"id": "x"}})), "invalid_event");
    assert_eq!(code(json!({"op": "request", "topic": "t"})), "bad_request");
    assert_eq!(code(json!({"op": "history", "topic": "none"})), "not_found");
    assert_eq!(client.call(json!({"op": "presence", "topic": "none"}))["users"], json!([]));
    client.send_binary(b"x");
    assert_eq!(client.message()["code"], "protocol_error");
    assert_eq!(client.receive().expect_err("expected a close frame"), 1003);
}

#[test]
fn third_invalid_json_message_closes_the_connection() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    for _ in 0..3 {
        client.send_text("{");
    }
    assert_eq!([(); 4].map(|()| client.message()["op"].clone()), ["error", "error", "error", "notice"]);
    assert_eq!(client.receive(), Err(4400));
}

#[test]
fn oversized_message_closes_with_1009() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.send_text(&"x".repeat(1_200_000));
    assert_eq!(client.message()["code"], "too_large");
    assert_eq!(client.receive().expect_err("expected a close frame"), 1009);
}

#[test]
fn standard_binding_publishes_and_consumes_events() {
    let gateway = Gateway::start();
    let mut client =
        Ws::try_connect(&gateway.address("http"), "?topic=pure", "cloudevents.json").expect("connect");
    let sent = event("1", &json!({"a": 1}));
    client.send_text(&sent.to_string());
    let received = client.message();
    assert_eq!(
        (&received["id"], &received["data"], &received["specversion"]),
        (&json!("1"), &json!({"a": 1}), &json!("1.0"))
    );
}

#[test]
fn standard_binding_subscribes_before_it_accepts_the_handshake() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut publisher = Ws::connect(&address);
    for number in 0..300 {
        let topic = format!("t.{number}");
        let mut client =
            Ws::try_connect(&address, &format!("?topic={topic}"), "cloudevents.json").expect("connect");
        publisher.send(json!({"op": "publish", "topic": topic, "event": event("1", &json!(number))}));
        assert_eq!(client.message()["data"], number);
    }
}

#[test]
fn accepts_tokens_in_subprotocol_query_or_hello() {
    let config = "[[auth.tokens]]\nname = \"r\"\ntoken = \"tok\"\npermissions = [{ vhost = \"/\", read = \"open\" }]\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let address = gateway.address("http");
    let mut by_protocol = Ws::try_connect(&address, "", "framegate.v1.json, bearer.tok").expect("connect");
    by_protocol.subscribe("s", "open");
    let rejected = by_protocol.call(json!({"op": "subscribe", "sub": "x", "topic": "closed"}));
    assert_eq!((&rejected["code"], &rejected["status"]), (&json!("forbidden"), &json!(403)));
    let mut by_query = Ws::try_connect(&address, "?access_token=tok", "framegate.v1.json").expect("connect");
    by_query.subscribe("s", "open");
    let mut by_hello = Ws::try_connect(&address, "", "framegate.v1.json").expect("connect");
    assert_eq!(by_hello.call(json!({"op": "hello", "token": "tok"}))["op"], "welcome");
    by_hello.subscribe("s", "open");
    let mut unauthorized = Ws::try_connect(&address, "", "framegate.v1.json").expect("connect");
    unauthorized.send(json!({"op": "hello", "token": "no"}));
    let code = loop {
        if let Err(code) = unauthorized.receive() {
            break code;
        }
    };
    assert_eq!(code, 4401);
    let mut twice = Ws::try_connect(&address, "", "framegate.v1.json").expect("connect");
    twice.send_text(r#"[{"op":"hello","id":1,"token":"tok"},{"op":"hello","id":2,"token":"no"}]"#);
    let [first, second] = [(); 2].map(|()| twice.message());
    assert_eq!((&first["op"], &first["id"]), (&json!("welcome"), &json!(1)));
    assert_eq!((&second["status"], &second["id"]), (&json!(401), &json!(2)));
}

#[test]
fn upgrade_errors_are_problem_documents() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let upgrade = |headers: &str| {
        let mut socket = TcpStream::connect(&address).expect("connect");
        let key = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nUpgrade: websocket\r\n";
        let request = format!("GET /v1/ws HTTP/1.1\r\nHost: {address}\r\n{key}{headers}\r\n");
        socket.write_all(request.as_bytes()).expect("write");
        let mut lines = BufReader::new(socket);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(lines.read_line(&mut head).expect("read"), 0, "{head}");
        }
        head.make_ascii_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).expect("a length");
        let mut body = vec![0; length.parse().expect("a number")];
        lines.read_exact(&mut body).expect("read");
        (head, serde_json::from_slice::<Value>(&body).expect("valid JSON"))
    };
    let cases = [
        ("", 426, "upgrade_required"),
        ("Connection: Upgrade\r\nSec-WebSocket-Version: 8\r\n", 426, "upgrade_required"),
        ("Connection: keep-alive\r\nSec-WebSocket-Version: 13\r\n", 400, "bad_request"),
        (
            "Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\nOrigin: http://page.example\r\n",
            403,
            "origin_refused",
        ),
    ];
    for (headers, status, code) in cases {
        let (head, body) = upgrade(headers);
        assert!(head.starts_with(&format!("http/1.1 {status} ")), "{head}");
        assert!(head.contains("content-type: application/problem+json"), "{head}");
        assert_eq!(head.contains("sec-websocket-version: 13"), status == 426, "{head}");
        assert_eq!((&body["code"], &body["status"]), (&json!(code), &json!(status)));
        assert_eq!(body["type"], format!("urn:framegate:error:{code}"));
    }
}

#[test]
fn late_ack_does_not_settle_a_message_of_a_reused_subscription_name() {
    let gateway = Gateway::start();
    let mut publisher = MessageX::connect(&gateway.address("messagex"));
    let mut client = connect(&gateway);
    let mut receive_from = |queue: &str, client: &mut Ws| {
        publisher.declare(queue);
        publisher.publish(queue, &json!(queue));
        assert_eq!(
            client.call(json!({"op": "subscribe", "sub": "s", "queue": queue, "ack": "explicit"}))["op"],
            "ok"
        );
        client.message()["ackId"].take()
    };
    let late = receive_from("first", &mut client);
    assert_eq!(client.call(json!({"op": "unsubscribe", "sub": "s"}))["op"], "ok");
    let current = receive_from("second", &mut client);
    assert_eq!(client.call(json!({"op": "ack", "sub": "s", "ackIds": [late]}))["code"], "unknown_delivery");
    assert_eq!(client.call(json!({"op": "ack", "sub": "s", "ackIds": [current]}))["op"], "ok");
}
