//! EventMesh's legacy HTTP protocol and its webhook subscriptions.
//!
//! A legacy request is a form whose `code` header selects the operation: 101 sends a request, 104 publishes,
//! 203 is a heartbeat, 206 subscribes, 207 unsubscribes and 301 replies. The server pushes events with code
//! 105 and requests with 106. In its responses, a `retCode` of 0 means success.

use aws_lc_rs::hmac;
use harness::eventmesh::post_form;
use harness::eventmesh::{EventMesh, Generation};
use harness::http::{self};
use harness::peers::amqp::{Amqp, args};
use harness::receiver::{Reaction, ReceivedRequest, Receiver};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

/// Starts a gateway that allows loopback webhooks.
fn start() -> Gateway {
    let config = "[protocols.eventmesh]\nhook_addresses = [\"127.0.0.1\"]\n";
    let args = vec!["--listen".to_owned(), "eventmesh-admin=127.0.0.1:0".to_owned()];
    Gateway::start_with(Options { args, ..Options::default() }.config(config))
}

/// Sends a legacy request, which is always answered with status 200, and returns the reply.
fn send(gateway: &Gateway, code: &str, protocol: &str, fields: &[(&str, &str)]) -> Value {
    let response = post_form(gateway.http_on("eventmesh-http"), ("u", "p"), code, protocol, fields);
    let reply = response.expect_status(200).json();
    assert!(reply["resTime"].is_u64());
    reply
}

/// Decodes a field of a posted form.
fn field(request: &ReceivedRequest, name: &str) -> String {
    let body = String::from_utf8(request.body.clone()).expect("text");
    let entry = body.split('&').filter_map(|pair| pair.split_once('=')).find(|(key, _)| *key == name);
    let mut bytes = Vec::new();
    let mut rest = entry.expect("the field").1.as_bytes();
    while let [first, tail @ ..] = rest {
        if let (b'%', [high, low, tail @ ..]) = (first, tail) {
            let hex = [*high, *low];
            let hex = std::str::from_utf8(&hex).expect("text");
            bytes.push(u8::from_str_radix(hex, 16).expect("hex"));
            rest = tail;
        } else {
            bytes.push(*first);
            rest = tail;
        }
    }
    String::from_utf8(bytes).expect("text")
}

fn ret_code(code: u8) -> Reaction {
    Reaction::Respond(200, String::new(), format!("{{\"retCode\":{code}}}").into_bytes())
}

fn subscribe(gateway: &Gateway, url: &str, topic: &str, kind: &str) {
    let items = json!([{"topic": topic, "mode": "CLUSTERING", "type": kind}]).to_string();
    let result = send(gateway, "206", "", &[("topic", &items), ("consumerGroup", "C"), ("url", url)]);
    assert_eq!((&result["retCode"], &result["retMsg"]), (&json!(0), &json!("success")));
}

#[test]
fn form_subscription_delivers_and_survives_a_restart() {
    let gateway = start();
    let receiver = Receiver::with(|_| ret_code(1));
    subscribe(&gateway, &receiver.url(), "t", "ASYNC");
    let message = [
        ("topic", "t"),
        ("content", "h\u{e9} & so"),
        ("bizseqno", "b1"),
        ("uniqueid", "u1"),
        ("ttl", "30000"),
        ("producergroup", "P"),
    ];
    assert_eq!(send(&gateway, "104", "eventmeshmessage", &message)["retCode"], 0);
    let request = receiver.post();
    assert_eq!((request.header("code"), request.path.as_str()), ("105", "/in?k=v"));
    let fields = ["content", "bizseqno", "uniqueId", "topic"].map(|name| field(&request, name));
    assert_eq!(fields, ["h\u{e9} & so", "b1", "u1", "t"]);
    let gateway = gateway.kill_and_restart();
    let event = json!({
        "specversion": "1.0",
        "id": "2",
        "source": "/s",
        "type": "k",
        "subject": "t",
        "data": {"a": 1},
    });
    let event = event.to_string();
    assert_eq!(
        send(&gateway, "104", "cloudevents", &[("content", &event), ("producergroup", "P")])["retCode"],
        0
    );
    // An event that was delivered just before the kill may be repeated.
    let is_repeat = |request: &ReceivedRequest| field(request, "uniqueId") == "u1";
    let mut request = receiver.post();
    while is_repeat(&request) {
        request = receiver.post();
    }
    let content: Value = serde_json::from_str(&field(&request, "content")).expect("JSON");
    assert_eq!((&content["id"], &content["data"]), (&json!("2"), &json!({"a": 1})));
    let url = receiver.url();
    let heartbeat = json!([{"topic": "t", "url": url}]).to_string();
    assert_eq!(
        send(&gateway, "203", "", &[("clientType", "SUB"), ("heartbeatEntities", &heartbeat)])["retCode"],
        0
    );
    let unsubscribe = [("topic", r#"["t"]"#), ("consumerGroup", "C"), ("url", &url)];
    assert_eq!(send(&gateway, "207", "", &unsubscribe)["retCode"], 0);
    for code in ["201", "202"] {
        assert_eq!(send(&gateway, code, "", &[])["retCode"], 0);
    }
}

#[test]
fn form_publish_keeps_the_properties_in_ext_fields() {
    let gateway = start();
    let receiver = Receiver::with(|_| ret_code(1));
    subscribe(&gateway, &receiver.url(), "t", "ASYNC");
    let publish = |id: &str, properties: &str| {
        let message = [("topic", "t"), ("content", "x"), ("bizseqno", id), ("extFields", properties)];
        assert_eq!(send(&gateway, "104", "eventmeshmessage", &message)["retCode"], 0);
        serde_json::from_str::<Value>(&field(&receiver.post(), "extFields")).expect("JSON")
    };
    let properties = publish("1", r#"{"tenant":"acme","bizseqno":"stale"}"#);
    assert_eq!([&properties["tenant"], &properties["bizseqno"]], ["acme", "1"]);

    assert_eq!(publish("2", "tenant=acme").get("tenant"), None);
    wait_until("the warning", || gateway.log().contains("must be a JSON object").then_some(()));
}

#[test]
fn unknown_path_is_dispatched_by_its_request_code() {
    let gateway = start();
    let client = || gateway.http_on("eventmesh-http");
    let route = "POST /eventmesh/heartbeat";
    let headers = [("code", "203"), ("idc", "FT"), ("sys", "1234"), ("pid", "1")];
    let heartbeat = |entities: &str| {
        let form = format!("clientType=SUB&consumerGroup=C&heartbeatEntities={entities}");
        client().headers(&headers).send_text(route, &form).expect_status(200).json()
    };
    assert_eq!(heartbeat("[]")["retCode"], 0);
    let refusal = heartbeat("7");
    assert!(refusal["retMsg"].as_str().expect("a reason").starts_with("heartbeatEntities"), "{refusal}");
    assert_eq!(client().send_text(route, "").status, 404);
}

#[test]
fn form_has_the_whole_event_only_if_it_was_published_as_cloudevents() {
    let gateway = start();
    let receiver = Receiver::with(|_| ret_code(1));
    subscribe(&gateway, &receiver.url(), "t", "ASYNC");
    let content = || field(&receiver.post(), "content");
    let assert_whole = |event: &Value| {
        let received: Value = serde_json::from_str(&content()).expect("JSON");
        for (name, value) in event.as_object().expect("an object") {
            assert!(received[name] == *value, "{name}");
        }
        // EventMesh's Java example parses the content as an event only if it has this attribute.
        assert_eq!(received["protocoltype"], "cloudevents");
    };
    let mut event =
        json!({"specversion": "1.0", "id": "1", "source": "/s", "type": "k", "subject": "t", "own": "a&b"});
    for data in [json!({"cups": "=+%".repeat(90_000)}), json!({"cups": 2})] {
        event["data"] = data;
        assert_eq!(send(&gateway, "104", "cloudevents", &[("content", &event.to_string())])["retCode"], 0);
        assert_whole(&event);
    }
    EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "pub", "g")
        .with_cloudevents()
        .publish(&event);
    assert_whole(&event);
    assert_eq!(gateway.http_on("eventmesh-http").send("POST /events/publish?topic=t", &event).status, 202);
    assert_eq!(content(), r#"{"cups":2}"#);

    // The Go example publishes this type, and can read its data only as base64.
    event.as_object_mut().expect("an object").remove("data");
    event["datacontenttype"] = json!("application/cloudevents+json");
    event["data_base64"] = json!("eyJjdXBzIjoyfQ==");
    assert_eq!(send(&gateway, "104", "cloudevents", &[("content", &event.to_string())])["retCode"], 0);
    assert_whole(&event);
}

#[test]
fn form_with_base64_data_passes_through_layers() {
    let options = Options::default().config("protocols.eventmesh.hook_addresses = ['127.0.0.1']");
    let gateway = Gateway::start_with(options.env("REFUSE_MARKED", "1"));
    let receiver = Receiver::with(|_| ret_code(1));
    subscribe(&gateway, &receiver.url(), "t", "ASYNC");
    let event = json!({
        "specversion": "1.0", "id": "1", "source": "/s", "type": "k", "subject": "t",
        "datacontenttype": "application/order+json", "data": ["SECRET"],
    });
    assert_eq!(send(&gateway, "104", "cloudevents", &[("content", &event.to_string())])["retCode"], 0);
    let received: Value = serde_json::from_str(&field(&receiver.post(), "content")).expect("JSON");
    // The encoding of `["masked"]`.
    assert_eq!(received["data_base64"], "WyJtYXNrZWQiXQ==");
}

#[test]
fn webhook_subscriber_replies_to_a_request() {
    let gateway = start();
    let receiver = Receiver::with(|_| ret_code(0));
    subscribe(&gateway, &receiver.url(), "ask", "SYNC");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            send(
                &gateway,
                "101",
                "eventmeshmessage",
                &[("topic", "ask"), ("content", "ping"), ("bizseqno", "7")],
            )
        });
        let request = receiver.post();
        assert_eq!((request.header("code"), field(&request, "content").as_str()), ("106", "ping"));
        let fields = field(&request, "extFields");
        assert!(fields.contains(r#""replyto":"eventmesh.reply."#), "{fields}");
        let other_caller = fields.replace("eventmesh.reply.", "eventmesh.reply.other");
        let stray =
            [("origtopic", "ask"), ("content", "no"), ("bizseqno", "7"), ("extFields", &other_caller)];
        assert_eq!(send(&gateway, "301", "", &stray)["retCode"], 16);
        let only_id = fields.replace("replyto", "unused");
        let stray =
            [("origtopic", "ask"), ("content", &other_caller), ("bizseqno", "7"), ("extFields", &only_id)];
        assert_eq!(
            send(&gateway, "301", "cloudevents", &stray)["retCode"],
            16,
            "the event names another caller"
        );
        let reply = [("origtopic", "ask"), ("content", "pong"), ("bizseqno", "7"), ("extFields", &fields)];
        assert_eq!(send(&gateway, "301", "", &reply)["retCode"], 0);
        let response = waiting.join().expect("the client thread");
        let message: Value = serde_json::from_str(response["retMsg"].as_str().expect("text")).expect("JSON");
        assert_eq!((&response["retCode"], &message["body"]), (&json!(0), &json!("pong")));
        assert_eq!(send(&gateway, "301", "", &reply)["retCode"], 16, "the request already has a reply");
    });
}

#[test]
fn invalid_forms_get_specific_ret_codes() {
    let gateway = start();
    let code = |code: &str, protocol: &str, fields: &[(&str, &str)]| {
        send(&gateway, code, protocol, fields)["retCode"].clone()
    };
    assert_eq!(code("102", "", &[]), 2);
    assert_eq!(code("104", "openmessage", &[]), 6);
    assert_eq!(code("104", "", &[("content", "x"), ("bizseqno", "1")]), 7);
    assert_eq!(code("206", "", &[("topic", "[]x"), ("consumerGroup", "C"), ("url", "unused")]), 7);
    assert_eq!(
        code("206", "", &[("topic", r#"[{"topic":"t"}]"#), ("consumerGroup", "C"), ("url", "here")]),
        7
    );
    let bare = gateway.http_on("eventmesh-http").header("code", "104").send_bytes("POST /", b"");
    assert_eq!(bare.json()["retCode"], 6, "{}", bare.text());
}

#[test]
fn hanging_or_rejected_event_does_not_block_others() {
    let gateway = start();
    let receiver = Receiver::with(|request| match request.json()["id"].as_str() {
        Some("hang") => Reaction::Hang,
        Some("bad") => Reaction::status(415),
        _ => Reaction::status(200),
    });
    let subscriber = json!({"url": receiver.url(), "consumerGroup": "g", "topics": ["t"], "secret": "key"});
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /eventmesh/subscribe", &subscriber).json(),
        json!({"status": "ok"})
    );
    for id in ["hang", "bad", "good"] {
        let message = json!({"topic": "t", "bizSeqNo": id, "uniqueId": "u", "content": "{}"});
        assert_eq!(
            gateway.http_on("eventmesh-http").send("POST /eventmesh/publish", &message).json(),
            json!({"status": "ok"})
        );
    }
    let good = std::iter::repeat_with(|| receiver.post()).find(|request| request.json()["id"] == "good");
    let good = good.expect("the valid event");
    assert_eq!((good.json()["source"].as_str(), good.header("x-em-signature").len()), (Some("legacy:u"), 64));
    assert!(!good.header("x-em-timestamp").is_empty() && !good.header("x-em-delivery-id").is_empty());
    let letter = wait_until("a dead letter", || {
        let path = "/events/subscribe";
        let reader = json!({"clientId": "dead", "topic": "t_DLQ", "mode": "BROADCAST", "from": "earliest"});
        assert_eq!(gateway.http_on("eventmesh-http").send(&format!("POST {path}"), &reader).status, 200);
        let address = gateway.address("eventmesh-http");
        let polled = http::Client::new(&address).fetch("/events/poll?clientId=dead").json();
        polled[0].is_object().then(|| polled[0]["event"].clone())
    });
    assert_eq!((&letter["id"], &letter["emdlqreason"]), (&json!("bad"), &json!("rejected")));
    let unsubscribe = json!({"url": receiver.url(), "consumerGroup": "g"});
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /eventmesh/unsubscribe", &unsubscribe).json(),
        json!({"status": "ok", "removed": 1})
    );
}

#[test]
fn path_routes_respond_with_ret_codes() {
    let gateway = start();
    let receiver = Receiver::with(|_| ret_code(1));
    let ok = |path: &str, body: &Value| {
        let response = gateway.http_on("eventmesh-http").send(&format!("POST {path}"), body);
        assert_eq!(
            (response.status, &response.json()["retCode"]),
            (200, &json!(0)),
            "{path}: {}",
            response.text()
        );
    };
    ok("/eventmesh/topic/create", &json!({"topic": "t"}));
    let items = json!([{"topic": "t", "mode": "CLUSTERING", "type": "ASYNC"}]);
    ok("/eventmesh/subscribe/local", &json!({"url": receiver.url(), "consumerGroup": "g", "topic": items}));
    ok("/eventmesh/publish/t", &json!({"plain": "data"}));
    assert_eq!(field(&receiver.post(), "content"), r#"{"plain":"data"}"#);
    ok("/eventmesh/unsubscribe/local", &json!({"url": receiver.url(), "consumerGroup": "g", "topic": ["t"]}));
    ok("/eventmesh/topic/delete", &json!({"topic": "t"}));
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /eventmesh/bridge/publish", &json!({})).status,
        404
    );
}

#[test]
fn subscribing_again_replaces_the_secret_but_never_removes_it() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::status(200));
    let subscriber =
        |secret| json!({"url": receiver.url(), "consumerGroup": "g", "topics": ["t"], "secret": secret});
    for secret in [Some("old"), Some("new"), None] {
        assert_eq!(
            gateway.http_on("eventmesh-http").send("POST /eventmesh/subscribe", &subscriber(secret)).status,
            200
        );
    }
    let legacy = json!({"url": receiver.url(), "consumerGroup": "g", "topic": [{"topic": "t"}]});
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /eventmesh/subscribe/local", &legacy).json()["retCode"],
        0
    );
    let gateway = gateway.kill_and_restart();
    assert_eq!(
        gateway
            .http_on("eventmesh-http")
            .send("POST /eventmesh/publish", &json!({"topic": "t", "content": "x"}))
            .status,
        200
    );
    let request = receiver.post();
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"new"), &request.body);
    let expected: String = tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(request.header("x-em-signature"), expected);
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /eventmesh/unsubscribe", &subscriber(None)).json()["removed"],
        1
    );
    let gateway = gateway.kill_and_restart();
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /eventmesh/unsubscribe", &subscriber(None)).json()["removed"],
        0
    );
}

#[test]
fn form_requests_and_lite_events_need_a_signature() {
    let config = "[protocols.eventmesh]\nsignature_secret = 'key'\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let fields = [("topic", "t"), ("content", "x"), ("bizseqno", "1"), ("ttl", "1")];
    assert_eq!(send(&gateway, "101", "", &fields)["retMsg"], "invalid signature");
    let event = json!({"specversion": "1.0", "id": "1", "source": "/s", "type": "k"});
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /events/lite/publish?topic=p&lite=l", &event).status,
        401
    );
}

#[test]
fn ignored_options_are_logged_once() {
    let gateway = start();
    for _ in 0..2 {
        gateway
            .http_on("eventmesh-http")
            .send("POST /events/lite/create?topic=p&lite=l&queueCount=4", &json!({}));
    }
    gateway.http_on("eventmesh-http").send(
        "POST /events/subscribe",
        &json!({"clientId": "c", "topic": "t", "mode": "BROADCAST", "group": "g"}),
    );
    let event =
        json!({"specversion": "1.0", "id": "1", "source": "/s", "type": "k", "subject": "t"}).to_string();
    send(&gateway, "104", "cloudevents", &[("content", &event), ("extFields", r#"{"a":"b"}"#)]);
    let warnings = |option: &str| {
        gateway.log().lines().filter(|line| line.contains("ignoring option") && line.contains(option)).count()
    };
    wait_until("the last warning", || (warnings("extFields") > 0).then_some(()));
    assert_eq!(["queueCount", "group", "extFields"].map(warnings), [1; 3]);
}

#[test]
fn form_reply_is_escaped_at_any_size() {
    let gateway =
        Gateway::start_with(Options::default().config("[[routes]]\nfrom = 'topic:t'\nto = 'queue:q'\n"));
    let mut service = Amqp::connect(&gateway.address("amqp"));
    service.consume("q", "c", 2);
    let event =
        json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t", "emttl": "60000"}).to_string();
    let fields = [("topic", "t"), ("content", &event), ("bizseqno", "1"), ("ttl", "60000")];
    for (protocol, member) in [("cloudevents", "data"), ("eventmeshmessage", "body")] {
        for padding in [0, 3 << 20] {
            let text = format!("\"é\\\n{}", "x".repeat(padding));
            let response = std::thread::scope(|scope| {
                let caller = scope.spawn(|| send(&gateway, "101", protocol, &fields));
                let request = service.delivery().2;
                // The AMQP flags of `correlation-id` and `reply-to`. 0x8000 below adds `content-type`.
                let [correlation_id, reply_to] = [0x0400, 0x0200].map(|flag| request.text(flag).unwrap());
                let properties = args().short(0x8400).text("text/plain").text(&correlation_id);
                service.publish(1, "", &reply_to, 0, &properties.0, text.as_bytes());
                caller.join().unwrap()
            });
            assert_eq!(response["retCode"], 0);
            let reply: Value = serde_json::from_str(response["retMsg"].as_str().unwrap()).unwrap();
            assert!(reply[member] == text, "{protocol} with {padding} bytes of padding");
        }
    }
}

/// Returns the state of each webhook, in the order of their topics.
fn states(gateway: &Gateway) -> Vec<Value> {
    let list = gateway.admin().fetch("/webhooks").json();
    let mut hooks = list["webhooks"].as_array().expect("a list").clone();
    hooks.sort_by_key(|hook| hook["source"].to_string());
    hooks.iter().map(|hook| hook["state"].clone()).collect()
}

#[test]
fn subscription_to_a_disallowed_address_is_refused() {
    let gateway = Gateway::start();
    let receiver = Receiver::start();
    for url in [receiver.url(), receiver.url().replace("127.0.0.1", "localhost")] {
        let fields = [("topic", r#"[{"topic":"t"}]"#), ("consumerGroup", "C"), ("url", &url)];
        let refusal = send(&gateway, "206", "", &fields);
        assert!(refusal["retCode"] == 7 && refusal.to_string().contains("hook_addresses"), "{refusal}");
        let subscriber =
            json!({"url": url, "consumerGroup": "g", "topic": [{"topic": "t"}], "topics": ["t"]});
        assert_eq!(
            gateway.http_on("eventmesh-http").send("POST /eventmesh/subscribe/local", &subscriber).json()["retCode"],
            7
        );
        assert_eq!(
            gateway.http_on("eventmesh-http").send("POST /eventmesh/subscribe", &subscriber).status,
            400
        );
    }
    assert!(states(&gateway).is_empty() && receiver.requests().is_empty());
}

#[test]
fn heartbeat_resumes_an_expired_subscription_but_not_a_cancelled_one() {
    let options = |idle_ms: u32| {
        let config = format!("hook_addresses = ['127.0.0.1']\nsubscription_idle_ms = {idle_ms}\n");
        Options::default().config(&format!("[protocols.eventmesh]\n{config}"))
    };
    let gateway = Gateway::start_with(options(200));
    let [beating, silent] = [(); 2].map(|()| Receiver::with(|_| ret_code(1)));
    let url = beating.url();
    let heartbeat = |gateway: &Gateway| {
        let entities = json!([{"topic": "a", "url": url}]).to_string();
        assert_eq!(send(gateway, "203", "", &[("heartbeatEntities", &entities)])["retCode"], 0);
    };
    // As in EventMesh, a subscriber need not send heartbeats.
    subscribe(&gateway, &silent.url(), "b", "ASYNC");
    subscribe(&gateway, &url, "a", "ASYNC");
    heartbeat(&gateway);
    wait_until("the expiry", || (states(&gateway) == ["suspended", "active"]).then_some(()));
    for topic in ["a", "b"] {
        let message = [("topic", topic), ("content", topic), ("bizseqno", "1")];
        assert_eq!(send(&gateway, "104", "eventmeshmessage", &message)["retCode"], 0);
    }
    assert_eq!(field(&silent.post(), "content"), "b");

    let gateway = gateway.kill_and_restart_with(options(60_000));
    wait_until("the stored states", || (states(&gateway) == ["suspended", "active"]).then_some(()));
    assert!(beating.requests().is_empty());
    heartbeat(&gateway);
    assert_eq!(field(&beating.post(), "content"), "a");

    let unsubscribe = [("topic", r#"["a"]"#), ("consumerGroup", "C"), ("url", &url)];
    assert_eq!(send(&gateway, "207", "", &unsubscribe)["retCode"], 0);
    heartbeat(&gateway);
    assert_eq!(states(&gateway), ["active"]);
}
