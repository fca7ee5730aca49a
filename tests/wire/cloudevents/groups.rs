//! Consumer groups and slow consumer policies over Server-Sent Events and WebSocket.

use harness::http;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

fn event_with(id: &str, extra: &Value) -> Value {
    let mut event = json!({"specversion": "1.0", "id": id, "source": "/t", "type": "t"});
    event.as_object_mut().expect("an object").extend(extra.as_object().expect("an object").clone());
    event
}

fn id_of(event: &Value) -> String {
    event["id"].as_str().expect("an id").to_owned()
}

/// Waits until the groups of topic `t` have `count` members in total.
fn wait_for_members(gateway: &Gateway, count: usize) {
    wait_until("the members", || {
        let response = gateway.http().fetch("/v1/topics/t/presence");
        let members = response.json()["members"].as_array().map(Vec::len);
        (members == Some(count)).then_some(())
    });
}

#[test]
fn group_streams_share_events_and_resume() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut streams = ["a", "b"]
        .map(|member| Sse::open(&address, &format!("topic=t&group=g&member={member}&ack=auto"), &[]));
    wait_for_members(&gateway, 2);
    for n in 0..4 {
        gateway.http().publish("t", &event_with(&n.to_string(), &json!({})));
    }
    let mut received: Vec<String> = streams
        .iter_mut()
        .flat_map(|sse| [sse.next_event(), sse.next_event()])
        .map(|e| id_of(&e.json()))
        .collect();
    received.sort_unstable();
    assert_eq!(received, ["0", "1", "2", "3"], "events are distributed round-robin");
    drop(streams);
    wait_for_members(&gateway, 0);
    gateway.http().publish("t", &event_with("later", &json!({})));
    // Events that were in flight when the streams closed may be redelivered first.
    let mut resumed = Sse::open(&address, "topic=t&group=g&from=earliest&ack=auto", &[]);
    while id_of(&resumed.next_event().json()) != "later" {}
}

#[test]
fn stream_supports_explicit_acks() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    for id in ["1", "2"] {
        gateway.http().publish("t", &event_with(id, &json!({})));
    }
    let mut sse = Sse::open(&address, "topic=t&group=g&from=earliest&ack=explicit&credit=1&lease=3", &[]);
    let first = sse.next_event().json();
    assert_eq!((id_of(&first), &first["framegateattempt"]), ("1".to_owned(), &json!(1)));
    let acks = json!({"acks": [first["framegateackid"]]}).to_string();
    let settled = http::Client::new(&address).send_bytes("POST /v1/acks", acks.as_bytes());
    assert_eq!(settled.json()["settled"], 1);
    assert_eq!(id_of(&sse.next_event().json()), "2", "the ack restored credit");
    drop(sse);
    let mut next = Sse::open(&address, "topic=t&group=g&ack=explicit", &[]);
    let resumed = next.next_event().json();
    assert_eq!((id_of(&resumed), &resumed["framegateattempt"]), ("2".to_owned(), &json!(2)));
}

#[test]
fn sticky_and_filtered_groups_assign_events_consistently() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let (sender, received) = std::sync::mpsc::channel();
    for member in ["a", "b"] {
        let query = format!("topic=t&group=s&distribution=sticky&member={member}&ack=auto");
        let mut sse = Sse::open(&address, &query, &[]);
        let sender = sender.clone();
        std::thread::spawn(move || {
            while let Ok(Some(event)) = sse.try_next() {
                let key = event.json()["partitionkey"].as_str().map(str::to_owned);
                if key.is_some_and(|key| sender.send((key, member)).is_err()) {
                    break;
                }
            }
        });
    }
    let mut workers = ["red", "blue"].map(|colour| {
        let mut ws = Ws::connect(&address);
        let filters = json!([{"exact": {"colour": colour}}]);
        let op = json!({"op": "subscribe", "sub": "s", "topic": "t", "mode": "group", "group": colour, "filters": filters, "ack": "auto"});
        assert_eq!(ws.call(op)["op"], "ok");
        ws
    });
    wait_for_members(&gateway, 4);
    let keys: Vec<String> = (0..12).map(|n| format!("k{}", n % 6)).collect();
    for (n, key) in keys.iter().enumerate() {
        let colour = if n % 2 == 0 { "red" } else { "blue" };
        gateway
            .http()
            .publish("t", &event_with(&n.to_string(), &json!({"partitionkey": key, "colour": colour})));
    }
    for (index, worker) in workers.iter_mut().enumerate() {
        for n in 0..6 {
            assert_eq!(id_of(&worker.message()["event"]), (2 * n + index).to_string(), "in order, by filter");
        }
    }
    let mut owners = std::collections::HashMap::new();
    for (key, member) in received.iter().take(keys.len()) {
        assert_eq!(*owners.entry(key.clone()).or_insert(member), member, "{key} goes to one member");
    }
    assert_eq!(owners.len(), 6);
    let other = Ws::connect(&address).call(
        json!({"op": "subscribe", "sub": "s", "topic": "t", "group": "red", "distribution": "balanced", "ack": "auto"}),
    );
    assert_eq!((&other["code"], &other["status"]), (&json!("inequivalent"), &json!(409)));
}

#[test]
fn a_group_keeps_its_filter_and_refuses_a_member_with_another() {
    const RED: &str = r#"{"exact":{"colour":"red","type":"t"}}"#;
    const BLUE: &str = r#"{"exact":{"colour":"blue"}}"#;
    let escaped =
        |filter: &str| filter.bytes().map(|byte| format!("%{byte:02X}")).collect::<Vec<_>>().concat();
    let poll = |group: &str, filter: &str| {
        format!("GET /v1/topics/t/events?group={group}&filter={}", escaped(filter))
    };
    let gateway = Gateway::start();
    gateway.http().ok(&format!("{}&wait=0", poll("g", RED)), &Value::Null);
    gateway.http().ok("GET /v1/topics/t/events?group=all&wait=0", &Value::Null);
    for colour in ["blue", "red"] {
        gateway.http().publish("t", &event_with(colour, &json!({"colour": colour}))).expect_status(202);
    }

    let gateway = gateway.kill_and_restart();
    let http = gateway.http();
    let refusal = |current: &str, given: &str| {
        format!("with filter '{current}', not '{given}'; all members of a group")
    };
    let stream = format!("GET /v1/sse?topic=t&group=g&ack=explicit&filter={}", escaped(BLUE));
    for (request, detail) in [
        (poll("g", BLUE), refusal(RED, BLUE)),
        (stream, refusal(RED, BLUE)),
        ("GET /v1/topics/t/events?group=g".to_owned(), refusal(RED, "none")),
        (poll("all", BLUE), refusal("none", BLUE)),
    ] {
        http.fails(&request, Value::Null, 409, &detail);
    }
    let filters = json!([{"exact": {"colour": "blue"}}]);
    let op = json!({"op": "subscribe", "sub": "s", "topic": "t", "group": "g", "ack": "explicit", "filters": filters});
    let refused = Ws::connect(&gateway.address("http")).call(op);
    assert_eq!((&refused["code"], &refused["status"]), (&json!("inequivalent"), &json!(409)));
    let group = gateway.admin().get("/topics/t/groups/g");
    assert_eq!((&group["filter"], &group["lag"]), (&json!(RED), &json!(2)));
    let explanation = gateway.admin().post("/topics/t/explain", json!({"data": "x"}));
    let steps = explanation["steps"].as_array().expect("steps");
    assert!(
        steps.iter().any(|step| step["name"] == "g" && step["detail"].to_string().contains("filter")),
        "{explanation}"
    );

    let reordered = r#"[{"exact": {"type": "t", "colour": "red"}}]"#;
    assert_eq!(http.ok(&format!("{}&wait=30", poll("g", reordered)), &Value::Null)[0]["id"], "red");
}

#[test]
fn unacked_events_of_a_closed_websocket_go_to_another_member() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    gateway.http().publish("t", &event_with("1", &json!({})));
    let join =
        json!({"op": "subscribe", "sub": "s", "topic": "t", "mode": "pop", "group": "g", "from": "earliest"});
    let mut first = Ws::connect(&address);
    assert_eq!(first.call(join.clone())["op"], "ok");
    let delivery = first.message();
    assert_eq!((&delivery["event"]["id"], &delivery["attempt"]), (&json!("1"), &json!(1)));
    let mut second = Ws::connect(&address);
    assert_eq!(second.call(join)["op"], "ok");
    drop(first);
    let resumed = second.message();
    assert_eq!((&resumed["event"]["id"], &resumed["attempt"]), (&json!("1"), &json!(2)));
    assert_eq!(second.call(json!({"op": "ack", "sub": "s", "ackIds": [resumed["ackId"]]}))["op"], "ok");
    let mut plain =
        Ws::try_connect(&address, "?topic=t&group=h&from=earliest&mode=consume&ack=auto", "cloudevents.json")
            .expect("connect");
    assert_eq!(plain.message()["id"], "1", "the plain binding can be a member too");
}

#[test]
fn slow_consumer_policies_drop_events_only_on_request() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut drop_oldest = Sse::open(&address, "topic=t&slow=drop_oldest&buffer=10", &[]);
    let mut latest_only = Ws::connect(&address);
    let subscribe = json!({"op": "subscribe", "sub": "s", "topic": "t", "slow": "latest_only"});
    assert_eq!(latest_only.call(subscribe)["op"], "ok");
    let mut lossless = Sse::open(&address, "topic=t&slow=disconnect", &[]);
    // The total exceeds the socket buffers of both ends.
    let data = json!({"data": "x".repeat(256 * 1024)});
    for n in 0..60 {
        gateway.http().publish("t", &event_with(&n.to_string(), &data));
    }
    let mut loss_notices = 0;
    let mut received = 0;
    while let Some(event) = drop_oldest.try_next().expect("connection should be open") {
        match event.name.as_str() {
            "framegate" => loss_notices += usize::from(event.json()["lost"] == true),
            _ => received += 1,
        }
        if event.data.contains("\"id\":\"59\"") {
            break;
        }
    }
    assert!(loss_notices > 0 && received < 60, "{received} events, {loss_notices} notices");
    let mut latest_count = 0;
    loop {
        let message = latest_only.message();
        latest_count += usize::from(message["op"] == "event");
        if message["event"]["id"] == "59" {
            break;
        }
    }
    assert!(latest_count < 60, "{latest_count}");
    for n in 0..60 {
        assert_eq!(id_of(&lossless.next_event().json()), n.to_string(), "the default policy drops nothing");
    }
}

#[test]
fn wildcard_delivers_only_readable_topics() {
    let config = "[[auth.tokens]]\nname = \"r\"\ntoken = \"tok\"\npermissions = [{ vhost = \"/\", read = \"[^.]+\", write = \".*\" }]\n\
                  [[auth.tokens]]\nname = \"w\"\ntoken = \"none\"\npermissions = [{ vhost = \"/\", write = \".*\" }]\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let address = gateway.address("http");
    let bearer = [("Authorization", "Bearer tok"), ("Content-Type", "application/cloudevents+json")];
    let send = |topic: &str| {
        let event = json!({"specversion": "1.0", "id": topic, "source": "/t", "type": "t"}).to_string();
        let path = format!("/v1/topics/{topic}/events");
        assert_eq!(
            http::Client::new(&address)
                .headers(&bearer)
                .send_bytes(&format!("POST {path}"), event.as_bytes())
                .status,
            202
        );
    };
    send("before.secret");
    send("before");
    let mut live = Sse::open(&address, "topic=%23", &bearer);
    let mut replayed = Sse::open(&address, "topic=%23&lastEventId=earliest", &bearer);
    send("own.secret");
    send("own");
    assert_eq!(id_of(&live.next_event().json()), "own");
    assert_eq!(["before", "own"].map(|_| id_of(&replayed.next_event().json())), ["before", "own"]);
    let named = http::Client::new(&address).headers(&bearer).fetch("/v1/sse?topic=own.secret");
    let unreadable = http::Client::new(&address).token("none").fetch("/v1/sse?topic=%23");
    assert_eq!((named.status, unreadable.status), (403, 403));
}

#[test]
fn abandoned_poll_takes_no_event() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut abandoned = std::net::TcpStream::connect(&address).expect("connect");
    let poll = "GET /v1/topics/t/events?group=g&wait=300 HTTP/1.1\r\nHost: x\r\n\r\n";
    std::io::Write::write_all(&mut abandoned, poll.as_bytes()).expect("send");
    wait_for_members(&gateway, 1);
    abandoned.shutdown(std::net::Shutdown::Both).expect("shut down socket");
    drop(abandoned);
    wait_for_members(&gateway, 0);
    gateway.http().publish("t", &event_with("1", &json!({})));
    let response = http::Client::new(&address).fetch("/v1/topics/t/events?group=g&wait=60");
    assert_eq!(response.json()[0]["framegateattempt"], 1, "{}", response.text());
}

#[test]
fn unread_stream_does_not_delay_shutdown() {
    let config = "[shutdown]\ngrace_ms = 3600000\n";
    let mut gateway = Gateway::start_with(Options::default().config(config));
    let mut stuck = Sse::open(&gateway.address("http"), "topic=t", &[]);
    let data = json!({"data": "x".repeat(512 * 1024)});
    for n in 0..40 {
        gateway.http().publish("t", &event_with(&n.to_string(), &data));
    }
    gateway.terminate();
    assert_eq!(gateway.wait().code(), Some(0), "{}", gateway.log());
    while matches!(stuck.try_next(), Ok(Some(_))) {}
}
