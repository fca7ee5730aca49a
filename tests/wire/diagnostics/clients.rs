//! A beginner's mistakes get an error or a warning that names them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

#[test]
fn wrong_protocol_is_named_to_the_client_and_in_the_log() {
    let all = &["messagex", "bunqueue", "eventmesh", "amqp", "mqtt", "stomp"][..];
    for (listeners, input, reply, logged) in [
        (all, "GET / HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 400 ", "does not serve HTTP"),
        (all, "\x16\x03\x01\0\x05\x01\0\0\x01\0", "\x15\x03\x01\0\x02\x02\x28", "a TLS handshake"),
        (&all[..3], "\x55\0\0\0", "little-endian length 85", "little-endian length 85"),
        (&all[1..2], "{\"command\":\"PING\"}\n", "expects MessagePack", "expects MessagePack"),
        (&all[2..3], "{\"command\":\"PING\"}\n", "begin with EventMesh0000", "begin with EventMesh0000"),
    ] {
        // Each case has a server of its own, because the log's rate is limited.
        let gateway = Gateway::start_with(with_optional_listeners(Options::default()));
        for listener in listeners {
            let mut socket = TcpStream::connect(gateway.address(listener)).expect("connect");
            let mut output = Vec::new();
            socket.set_read_timeout(Some(Duration::from_secs(30))).expect("set timeout");
            socket.write_all(input.as_bytes()).expect("write");
            socket.read_to_end(&mut output).expect(listener);
            let output = String::from_utf8_lossy(&output);
            let is_expected =
                if listeners == all { output.starts_with(reply) } else { output.contains(reply) };
            assert!(is_expected, "{listener}: {output:?}");
        }
        wait_until(logged, || (gateway.log().matches(logged).count() >= listeners.len()).then_some(()));
        if input.starts_with("GET ") {
            let url = format!("http://{}", gateway.address("amqp"));
            let (_, _, error) = harness::gateway::run(&["status", "--url", &url], &[], gateway.home());
            assert!(error.contains("is this the address of a framegate http listener?"), "{error}");
        }
    }
}

#[track_caller]
fn assert_warning(reply: &Value, expected: Option<&str>) {
    match expected {
        Some(text) => assert!(reply["warnings"].to_string().contains(text), "{reply} lacks {text}"),
        None => assert_eq!(reply.get("warnings"), None),
    }
}

#[test]
fn subscription_with_a_likely_mistake_starts_with_a_warning() {
    let gateway = Gateway::start();
    let http = gateway.address("http");
    for (topic, warning) in [
        ("orders*", Some("as in 'orders.#'")),
        ("orders/#", Some("as in 'orders.#'")),
        ("orders/eu/+", Some("as in 'orders.eu.*'")),
        ("sensors/+/t", Some("as in 'sensors.*.t'")),
        ("spBv1.0/#", Some("as in 'spBv1/0.#'")),
        ("stat/plug", Some("as in 'stat.plug'")),
        ("a/b.c++.*.#", None),
    ] {
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.try_send("TOPIC_SUBSCRIBE", json!({"topic": topic, "from": "latest"})).expect("send");
        let response = client.read_message().expect("a response");
        assert_eq!(response["success"], true, "{response}");
        assert_warning(&response, warning);

        let response =
            Ws::connect(&http).call(json!({"op": "subscribe", "sub": "s", "topic": topic, "from": "latest"}));
        assert_ne!(response["op"], "error", "{response}");
        assert_warning(&response, warning);

        let topic = topic.replace('#', "%23").replace('+', "%2B");
        let mut stream = Sse::open(&http, &format!("topic={topic}&from=latest&live=true&_=1"), &[]);
        let mut next = || stream.try_next().expect("a read").expect("an event").json();
        assert_eq!(next()["subscribed"], true);
        assert_warning(&next(), warning);
    }
    wait_until("a warning for each protocol", || {
        (gateway.log().matches("topic 'orders*'").count() == 3).then_some(())
    });
}

#[test]
fn warning_is_in_the_response_to_its_own_command() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect_with_lines(&gateway.address("messagex"));
    let cases = [
        (json!({"command": "TOPIC_PUBLISH", "payload": {"topic": "a/b", "body": 1}}), Some("as in 'a.b'")),
        (json!({"command": "PING"}), None),
        (json!({"command": "TOPIC_SUBSCRIBE", "payload": {"topic": "t*"}}), Some("as in 't.#'")),
    ];
    let input = cases.each_ref().map(|(command, _)| command.to_string()).join("\n");
    client.write_frame(input.as_bytes()).expect("write");
    let mut responses = cases.each_ref().map(|_| client.read_message().expect("a response"));
    responses.sort_by_key(|response| response["requestId"].to_string());
    for (response, (_, warning)) in responses.iter().zip(cases) {
        assert_warning(response, warning);
    }
}

#[test]
fn publish_in_mqtt_spelling_gets_a_warning() {
    let gateway = Gateway::start();
    let http = gateway.address("http");
    let mut client = MessageX::connect(&gateway.address("messagex"));
    let mut socket = Ws::connect(&http);
    for (topic, warning) in [
        ("cmnd/plug/POWER", Some("as in 'cmnd.plug.POWER'")),
        ("spBv1.0/plant/NCMD", Some("as in 'spBv1/0.plant.NCMD'")),
        ("spBv1/0.plant.NCMD", None),
    ] {
        let response = http::Client::new(&http).send_bytes(&format!("POST /v1/topics/{topic}/events"), b"ON");
        assert_eq!(response.status, 202);
        assert_warning(&response.json(), warning);

        client.try_send("TOPIC_PUBLISH", json!({"topic": topic, "body": "ON"})).expect("send");
        assert_warning(&client.read_message().expect("a response"), warning);

        let event = json!({"specversion": "1.0", "id": topic, "source": "/s", "type": "t"});
        assert_warning(&socket.call(json!({"op": "publish", "topic": topic, "event": event})), warning);
    }
}
