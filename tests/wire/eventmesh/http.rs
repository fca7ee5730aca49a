//! EventMesh over HTTP, SSE and WebSocket, beyond the recorded exchanges.

use std::time::{Duration, Instant};

use harness::eventmesh;
use harness::eventmesh::{EventMesh, Generation, mesh_message};
use harness::http::{self};
use harness::peers::amqp::{Amqp, args};
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use crate::eventmesh::tcp::{keep_dead_letters, reason_of_dead_letter};

fn event(id: &str) -> Value {
    json!({"specversion": "1.0", "id": id, "source": "/t", "type": "kind", "data": {"n": id}})
}

fn subscribe(gateway: &Gateway, client: &str, topic: &str, mode: &str) -> String {
    let body = json!({"clientId": client, "topic": topic, "mode": mode});
    let response = gateway.http_on("eventmesh-http").send("POST /events/subscribe", &body);
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["subscriptionId"].as_str().expect("an id").to_owned()
}

fn poll(gateway: &Gateway, query: &str) -> Vec<Value> {
    let response = gateway.http_on("eventmesh-http").fetch(&format!("/events/poll?{query}"));
    assert_eq!(response.status, 200, "{}", response.text());
    response.json().as_array().expect("a list").clone()
}

fn ids(deliveries: &[Value]) -> Vec<&str> {
    deliveries.iter().map(|delivery| delivery["event"]["id"].as_str().expect("an id")).collect()
}

fn ack(gateway: &Gateway, delivery: &Value) -> u16 {
    gateway
        .http_on("eventmesh-http")
        .send("POST /events/ack", &json!({"deliveryId": delivery["deliveryId"]}))
        .status
}

fn stream(gateway: &Gateway, client: &str) -> Sse {
    let path = format!("/events/stream?clientId={client}");
    let stream = Sse::request(&gateway.address("eventmesh-http"), "GET", &path, &[], b"");
    assert_eq!(stream.status, 200);
    stream
}

fn next_delivery(stream: &mut Sse) -> Value {
    let event = stream.try_next().expect("a readable stream").expect("an event");
    assert_eq!(event.id, event.json()["deliveryId"]);
    event.json()
}

#[test]
fn subscriptions_and_acks_survive_a_restart() {
    let gateway = Gateway::start();
    let first = subscribe(&gateway, "c", "a", "BROADCAST");
    assert_eq!(subscribe(&gateway, "c", "a", "BROADCAST"), first, "subscribing is idempotent");
    subscribe(&gateway, "c", "b", "LOAD_BALANCE");
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "a", &event("1"));
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "b", &event("2"));
    let mut deliveries = Vec::new();
    while deliveries.len() < 2 {
        deliveries.extend(poll(&gateway, "clientId=c&timeoutMs=30000"));
    }
    deliveries.sort_by_key(|delivery| delivery["event"]["id"].to_string());
    assert_eq!(ids(&deliveries), ["1", "2"]);
    assert_eq!((ack(&gateway, &deliveries[0]), ack(&gateway, &deliveries[0])), (200, 404));
    let gateway = gateway.kill_and_restart();
    assert_eq!(ack(&gateway, &deliveries[1]), 404, "a restart invalidates delivery IDs");
    let redelivered = poll(&gateway, "clientId=c&timeoutMs=30000");
    assert_eq!(ids(&redelivered), ["2"], "the subscription and acks survive a restart");
    assert_eq!(ack(&gateway, &redelivered[0]), 200);
    let unsubscribe = json!({"clientId": "c"});
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /events/unsubscribe", &unsubscribe).json(),
        json!({"removed": true})
    );
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /events/unsubscribe", &unsubscribe).json(),
        json!({"removed": false})
    );
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "a", &event("3"));
    assert_eq!(poll(&gateway, "clientId=c"), Vec::<Value>::new());
}

#[test]
fn modes_distribute_events_and_groups_are_shared_with_tcp() {
    let gateway = Gateway::start();
    for (client, mode) in
        [("l1", "LOAD_BALANCE"), ("l2", "LOAD_BALANCE"), ("b1", "BROADCAST"), ("b2", "BROADCAST")]
    {
        subscribe(&gateway, client, "t", mode);
    }
    let filtered = json!({"clientId": "m", "topic": "t", "mode": "MULTICAST", "filter": {"type": "other"}});
    assert_eq!(gateway.http_on("eventmesh-http").send("POST /events/subscribe", &filtered).status, 200);
    let grouped = json!({"clientId": "g", "topic": "t", "mode": "LOAD_BALANCE", "group": "workers"});
    assert_eq!(gateway.http_on("eventmesh-http").send("POST /events/subscribe", &grouped).status, 200);
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "t", &event("1"));
    let mut other = event("2");
    other["type"] = json!("other");
    assert_eq!(gateway.http_on("eventmesh-http").send("POST /events/publish?topic=t", &other).status, 202);
    for client in ["b1", "b2"] {
        assert_eq!(ids(&poll(&gateway, &format!("clientId={client}&timeoutMs=30000"))), ["1", "2"]);
    }
    assert_eq!(ids(&poll(&gateway, "clientId=m&timeoutMs=30000")), ["2"]);
    let shared =
        [poll(&gateway, "clientId=l1&max=1&timeoutMs=30000"), poll(&gateway, "clientId=l2&timeoutMs=30000")];
    assert_eq!(ids(&shared.concat()), ["1", "2"], "each client receives one event");
    assert_eq!(ids(&poll(&gateway, "clientId=g&max=1&timeoutMs=30000")), ["1"]);
    let mut tcp = EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "sub", "workers");
    tcp.listen("t", "CLUSTERING", "ASYNC");
    assert_eq!(tcp.push().body["id"], "2", "a member of the same group");
}

#[test]
fn multicast_subscriber_may_change_its_filter() {
    let gateway = Gateway::start();
    let http = gateway.http_on("eventmesh-http");
    for kind in ["first", "second"] {
        let body = json!({"clientId": "m", "topic": "t", "mode": "MULTICAST", "filter": {"type": kind}});
        http.ok("POST /events/subscribe", &body);
        let mut wanted = event(kind);
        wanted["type"] = json!(kind);
        for event in [event("other"), wanted] {
            eventmesh::publish(&http, "t", &event);
        }
        let deliveries = poll(&gateway, "clientId=m&timeoutMs=30000");
        assert_eq!(ids(&deliveries), [kind]);
        assert_eq!(ack(&gateway, &deliveries[0]), 200);
    }
}

#[test]
fn stream_follows_subscriptions_and_requeues_on_close() {
    let gateway = Gateway::start();
    subscribe(&gateway, "c", "a", "LOAD_BALANCE");
    let mut first = stream(&gateway, "c");
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "a", &event("1"));
    let delivery = next_delivery(&mut first);
    assert_eq!(delivery["event"]["data"], json!({"n": "1"}));
    assert_eq!(ack(&gateway, &delivery), 200);
    subscribe(&gateway, "c", "b", "BROADCAST");
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "b", &event("2"));
    assert_eq!(next_delivery(&mut first)["event"]["id"], "2", "a new subscription joins the open stream");
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "a", &event("3"));
    assert_eq!(next_delivery(&mut first)["event"]["id"], "3");
    subscribe(&gateway, "d", "a", "LOAD_BALANCE");
    drop(first);
    let mut second = stream(&gateway, "d");
    let redelivered = next_delivery(&mut second);
    assert_eq!(redelivered["event"]["id"], "3", "not acked when its stream ended");
    assert_eq!(ack(&gateway, &redelivered), 200);
}

#[test]
fn a_websocket_acks_and_changes_its_subscriptions() {
    let gateway = Gateway::start_with(Options {
        args: vec!["--listen".to_owned(), "eventmesh-ws=127.0.0.1:0".to_owned()],
        ..Options::default()
    });
    let path = "/events/stream?clientId=w";
    let mut socket = Ws::try_open(&gateway.address("eventmesh-ws"), path, "").expect("a socket");
    let mut round_trip = |command: Value| {
        socket.send_text(&command.to_string());
        socket.message()
    };
    assert_eq!(round_trip(json!({"type": "ping"})), json!({"type": "pong"}));
    let subscribed = round_trip(json!({"type": "subscribe", "topic": "t", "mode": "BROADCAST"}));
    assert_eq!(subscribed["type"], "subscribed", "{subscribed}");
    assert!(round_trip(json!({"type": "subscribe", "topic": "t", "mode": "NOPE"}))["error"].is_string());
    assert_eq!(
        round_trip(json!({"type": "ack", "deliveryId": "d-nope"})),
        json!({"error": "unknown deliveryId"})
    );
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "t", &event("1"));
    let delivery = socket.message();
    assert_eq!(delivery["event"]["id"], "1");
    socket.send_text(&json!({"type": "nack", "deliveryId": delivery["deliveryId"]}).to_string());
    let redelivered = socket.message();
    assert_eq!(redelivered["event"]["id"], "1", "{redelivered}");
    socket.send_text(&json!({"type": "ack", "deliveryId": redelivered["deliveryId"]}).to_string());
    socket.send_text(&json!({"type": "unsubscribe", "topic": "t"}).to_string());
    assert_eq!(socket.message(), json!({"type": "unsubscribed", "removed": true}));
    gateway.terminate();
    assert_eq!(socket.receive(), Err(1001), "shutdown closes the socket");
}

#[test]
fn batch_publish_is_atomic() {
    let gateway = Gateway::start();
    subscribe(&gateway, "c", "t", "BROADCAST");
    let bad = gateway
        .http_on("eventmesh-http")
        .send("POST /events/publish-batch?topic=t", &json!([event("1"), {"id": "2"}]));
    assert_eq!(bad.status, 400, "{}", bad.text());
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /events/publish-batch?topic=t", &json!([])).status,
        202
    );
    let good = json!([event("3"), event("4")]);
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /events/publish-batch?topic=t", &good).status,
        202
    );
    assert_eq!(ids(&poll(&gateway, "clientId=c&timeoutMs=30000")), ["3", "4"]);
}

/// Starts a gateway with the admin listener and extra EventMesh settings.
fn with_admin(settings: &str) -> Gateway {
    let args = ["--listen", "eventmesh-admin=127.0.0.1:0", "--allow-anonymous"].map(str::to_owned).to_vec();
    let permissions = r#"permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]"#;
    let token = "[[auth.tokens]]\nname = \"ops\"\ntoken = \"key\"\ntags = [\"administrator\"]";
    let guest = "[[auth.users]]\nname = 'guest'\npassword = 'guest'";
    let config = format!("{token}\n{permissions}\n{guest}\n{permissions}\n[protocols.eventmesh]\n{settings}");
    Gateway::start_with(Options { args, ..Options::default() }.config(&config))
}

#[test]
fn idle_client_loses_its_subscriptions() {
    let gateway = with_admin("subscription_idle_ms = 200\n");
    subscribe(&gateway, "gone", "t", "BROADCAST");
    subscribe(&gateway, "here", "t", "BROADCAST");
    let _stream = stream(&gateway, "here");
    wait_until("the idle subscription to expire", || {
        let rows = gateway
            .http_on("eventmesh-admin")
            .token("key")
            .fetch("/admin/subscriptions?topic=t")
            .expect_status(200)
            .json();
        (rows.as_array().map(Vec::len) == Some(1) && rows[0]["clientId"] == "here").then_some(())
    });
}

#[test]
fn unacked_event_is_dead_lettered_and_can_be_replayed() {
    let gateway = with_admin("");
    subscribe(&gateway, "c", "t", "BROADCAST");
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "t", &event("bad"));
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "t", &event("good"));
    assert_eq!(
        gateway
            .http_on("eventmesh-admin")
            .token("key")
            .fetch("/admin/clients?topic=t")
            .expect_status(200)
            .json(),
        json!([]),
        "no client is connected"
    );
    let deliveries = poll(&gateway, "clientId=c&timeoutMs=30000");
    assert_eq!(ids(&deliveries), ["bad", "good"]);
    let nack = gateway
        .http_on("eventmesh-http")
        .send("POST /events/nack", &json!({"deliveryId": deliveries[0]["deliveryId"]}));
    assert_eq!((nack.json(), ack(&gateway, &deliveries[1])), (json!({"status": "nacked"}), 200));
    // Five more attempts fail, because each stream closes without an ack.
    for _ in 0..5 {
        assert_eq!(next_delivery(&mut stream(&gateway, "c"))["event"]["id"], "bad");
    }
    let letters = wait_until("a dead letter", || {
        let letters = gateway
            .http_on("eventmesh-admin")
            .token("key")
            .fetch("/admin/dlq/browse?topic=t")
            .expect_status(200)
            .json();
        letters[0].is_object().then_some(letters)
    });
    let letter = &letters[0];
    assert_eq!((&letter["id"], &letter["emdlqtopic"]), (&json!("bad"), &json!("t")));
    assert_eq!((&letter["emdlqreason"], &letter["emdlqattempts"]), (&json!("delivery_limit"), &json!("6")));
    let counts =
        gateway.http_on("eventmesh-admin").token("key").fetch("/admin/metrics").expect_status(200).json();
    assert_eq!(
        (&counts["dlqCount"], &counts["publishCount"], &counts["ackCount"]),
        (&json!(1), &json!(2), &json!(1))
    );
    assert_eq!(
        gateway
            .http_on("eventmesh-admin")
            .token("key")
            .fetch("/admin/offsets?topic=t")
            .expect_status(200)
            .json()[0]["lag"],
        0
    );
    let mut stream = stream(&gateway, "c");
    assert_eq!(
        gateway
            .http_on("eventmesh-admin")
            .token("key")
            .send_text("POST /admin/dlq/replay?topic=t", "")
            .expect_status(200)
            .json(),
        json!({"replayed": 1})
    );
    assert_eq!(next_delivery(&mut stream)["event"]["id"], "bad");
    assert_eq!(
        gateway
            .http_on("eventmesh-admin")
            .token("key")
            .fetch("/admin/clients?topic=t")
            .expect_status(200)
            .json()[0]["clientId"],
        "c"
    );
    assert_eq!(
        gateway
            .http_on("eventmesh-admin")
            .token("key")
            .send_text("POST /admin/dlq/replay?topic=t", "")
            .expect_status(200)
            .json(),
        json!({"replayed": 0}),
        "each event is delivered once"
    );
    assert_eq!(
        gateway
            .http_on("eventmesh-admin")
            .token("key")
            .send_text("POST /admin/client/reject?clientId=c", "")
            .expect_status(200)
            .json(),
        json!({"rejected": true})
    );
    assert_eq!(
        gateway
            .http_on("eventmesh-admin")
            .token("key")
            .fetch("/admin/subscriptions")
            .expect_status(200)
            .json(),
        json!([])
    );
}

#[test]
fn admin_routes_require_a_token_and_set_rate_limits() {
    let gateway = with_admin("");
    let address = gateway.address("eventmesh-admin");
    assert_eq!(http::Client::new(&address).fetch("/admin/health").json(), json!({"status": "UP"}));
    let refused = http::Client::new(&address).token("x").fetch("/admin/metrics");
    assert_eq!((refused.status, refused.json()), (401, json!({"error": "unauthorized"})));
    gateway
        .http_on("eventmesh-admin")
        .token("key")
        .send_text("POST /admin/ratelimit?topic=t&rate=0", "")
        .expect_status(200);
    assert_eq!(
        gateway.http_on("eventmesh-admin").token("key").fetch("/admin/ratelimit").expect_status(200).json(),
        json!({"t": 0})
    );
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /events/publish?topic=t", &event("1")).status,
        429
    );
    gateway
        .http_on("eventmesh-admin")
        .token("key")
        .send_text("POST /admin/ratelimit?topic=t", "")
        .expect_status(200);
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "t", &event("1"));
}

#[test]
fn checks_credentials_permissions_and_signatures() {
    let config = r#"
[protocols.eventmesh]
signature_secret = "key"
[[auth.tokens]]
name = "ana"
token = "secret"
permissions = [{ vhost = "*", configure = ".*", write = "amq.topic|ok.*", read = "ok.*" }]
[[auth.tokens]]
name = "bob"
token = "other"
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
"#;
    let gateway = Gateway::start_with(Options::default().config(config));
    let address = gateway.address("eventmesh-http");
    let send = |token: &str, method: &str, path: &str, body: &Value| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        http::Client::new(&address)
            .header("Authorization", token)
            .send_bytes(&format!("{method} {path}"), body.as_bytes())
    };
    for path in ["/events/poll?clientId=c", "/events/stream?clientId=c"] {
        let refused = send("wrong", "GET", path, &Value::Null);
        assert_eq!((refused.status, refused.json()), (401, json!({"error": "invalid credential"})), "{path}");
    }
    for path in
        ["publish?topic=ok", "publish-batch?topic=ok", "subscribe", "unsubscribe", "ack", "nack", "reply"]
    {
        assert_eq!(
            send("Bearer wrong", "POST", &format!("/events/{path}"), &event("1")).status,
            401,
            "{path}"
        );
    }
    let mut signed = event("1");
    assert_eq!(send("secret", "POST", "/events/publish?topic=ok", &signed).status, 401, "not signed");
    // The HMAC-SHA256 of `1|/t|kind`.
    signed["emsignature"] = json!("1b64b1f7e36e2a1e413411707b7da3eb1a017212b5fd8dee455cbf90ab5a505e");
    let body = json!({"clientId": "c", "topic": "ok", "mode": "BROADCAST"});
    assert_eq!(send("secret", "POST", "/events/subscribe", &body).status, 200);
    let secret = json!({"clientId": "c", "topic": "secret", "mode": "BROADCAST"});
    assert_eq!(send("secret", "POST", "/events/subscribe", &secret).status, 403);
    assert_eq!(send("secret", "POST", "/events/publish?topic=ok", &signed).status, 202);
    let polled = send("secret", "GET", "/events/poll?clientId=c&timeoutMs=30000", &Value::Null).json();
    assert_eq!(polled[0]["event"]["id"], "1");
    let ack = json!({"deliveryId": polled[0]["deliveryId"]});
    assert_eq!(
        send("other", "POST", "/events/ack", &ack).status,
        404,
        "a user cannot ack another user's delivery"
    );
    assert_eq!(send("secret", "POST", "/events/ack", &ack).status, 200);
    let foreign = [("Authorization", "secret"), ("Origin", "http://elsewhere")];
    let refused =
        http::Client::new(&address).headers(&foreign).send_bytes("POST /events/publish?topic=ok", b"{}");
    assert_eq!(refused.status, 403, "cross-origin request");
}

#[test]
fn lite_topic_cursor_advances_on_read() {
    let gateway = Gateway::start();
    let lite = |method: &str, action: &str, body: &Value| {
        gateway
            .http_on("eventmesh-http")
            .send(&format!("{method} /events/lite/{action}?topic=p&lite=l"), body)
    };
    assert_eq!(lite("POST", "create", &Value::Null).json(), json!({"status": "created"}));
    assert_eq!(lite("POST", "publish", &event("1")).status, 202);
    assert_eq!(lite("POST", "publish", &event("2")).status, 202);
    let read = lite("GET", "poll", &Value::Null).json();
    assert_eq!((&read[0]["id"], &read[1]["id"]), (&json!("1"), &json!("2")));
    assert_eq!(
        gateway.http_on("eventmesh-http").fetch("/events/lite/poll?topic=p&lite=l&timeoutMs=0").json(),
        json!([])
    );
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /events/lite/create?topic=p", &Value::Null).status,
        400
    );
    let path = "/events/lite/publish-bytes?topic=p&lite=l";
    let address = gateway.address("eventmesh-http");
    assert_eq!(
        http::Client::new(&address).send_bytes(&format!("POST {path}"), b"").json(),
        json!({"error": "empty body"})
    );
    assert_eq!(http::Client::new(&address).send_bytes(&format!("POST {path}"), b"no frame").status, 400);
    // A stream chunk with session `s`, sequence 7 and text `hi`.
    let frame = b"\xEF\x01\x02\x00\x00\x00\x00\x07\x00\x01\x00\x00\x00\x02\x00\x03sid\x00\x00\x00\x01shi";
    assert_eq!(http::Client::new(&address).send_bytes(&format!("POST {path}"), frame).status, 202);
    let encoded = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, frame);
    assert_eq!(lite("GET", "poll-bytes", &Value::Null).json(), json!([encoded]));
}

#[test]
fn request_reply_works_between_http_and_tcp() {
    let gateway = Gateway::start();
    let mut worker = EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "sub", "workers");
    worker.listen("price", "CLUSTERING", "SYNC");
    let address = gateway.address("eventmesh-http");
    let waiting = std::thread::spawn(move || {
        http::Client::new(&address).send_text("POST /events/request?topic=price", &event("q").to_string())
    });
    let push = worker.push();
    let reply = json!({
        "topic": "price",
        "body": "7",
        "headers": {},
        "properties": {"emcorrelationid": push.body["emcorrelationid"]},
    });
    worker.try_send("RESPONSE_TO_SERVER", "5", &reply).expect("send failed");
    let response = waiting.join().expect("the client thread");
    assert_eq!(
        (response.status, response.header("content-type")),
        (200, Some("application/cloudevents+json"))
    );
    assert_eq!(response.json()["data"], 7, "{}", response.text());

    subscribe(&gateway, "w", "time", "LOAD_BALANCE");
    let mut caller = EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "pub", "callers");
    caller.try_send("REQUEST_TO_SERVER", "42", &mesh_message("time", "now?")).expect("send failed");
    let polled = poll(&gateway, "clientId=w&timeoutMs=30000");
    let reply = json!({"correlationId": polled[0]["event"]["emcorrelationid"], "event": event("noon")});
    assert_eq!(
        gateway.http_on("eventmesh-http").send("POST /events/reply", &reply).json(),
        json!({"status": "ok"})
    );
    let replied = caller.answer("42");
    assert_eq!((replied.code(), replied.body["body"].as_str()), (0, Some(r#"{"n":"noon"}"#)));
}

#[test]
fn callers_with_the_same_correlation_id_get_their_own_replies() {
    let gateway = Gateway::start();
    subscribe(&gateway, "w", "t", "LOAD_BALANCE");
    let [(first, first_queue), (second, _)] = ["a", "b"].map(|id| {
        let address = gateway.address("eventmesh-http");
        let mut request = event(id);
        request["emcorrelationid"] = json!("1");
        let caller = std::thread::spawn(move || {
            http::Client::new(&address).send_text("POST /events/request?topic=t", &request.to_string())
        });
        (caller, poll(&gateway, "clientId=w&timeoutMs=30000")[0]["event"]["replyto"].take())
    });
    let reply = |event: &Value| {
        gateway
            .http_on("eventmesh-http")
            .send("POST /events/reply", &json!({"correlationId": "1", "event": event}))
            .status
    };
    let mut response = event("a");
    assert_eq!(reply(&response), 409);
    response["replyto"] = first_queue;
    assert_eq!((reply(&response), reply(&response)), (200, 404));
    assert_eq!(first.join().expect("the first caller").json()["data"]["n"], "a");
    assert_eq!(reply(&event("b")), 200);
    assert_eq!(second.join().expect("the second caller").json()["data"]["n"], "b");
}

#[test]
fn unencodable_event_is_dead_lettered_without_blocking_others() {
    let gateway = with_admin("");
    subscribe(&gateway, "c", "p/l", "BROADCAST");
    keep_dead_letters(&gateway, "p/l");
    let mut stream = stream(&gateway, "c");
    // A stream chunk cannot be encoded as a CloudEvent.
    let frame = b"\xEF\x01\x02\x00\x00\x00\x00\x07\x00\x01\x00\x00\x00\x02\x00\x03sid\x00\x00\x00\x01shi";
    let path = "/events/lite/publish-bytes?topic=p&lite=l";
    assert_eq!(gateway.http_on("eventmesh-http").send_bytes(&format!("POST {path}"), frame).status, 202);
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "p/l", &event("good"));
    let good = next_delivery(&mut stream);
    assert_eq!((good["event"]["id"].as_str(), ack(&gateway, &good)), (Some("good"), 200));
    wait_until("the chunk to be dead-lettered", || {
        let offsets = gateway
            .http_on("eventmesh-admin")
            .token("key")
            .fetch("/admin/offsets?topic=p/l")
            .expect_status(200)
            .json();
        let is_dead =
            gateway.http_on("eventmesh-admin").token("key").fetch("/admin/metrics").expect_status(200).json()
                ["dlqCount"]
                == 1;
        (offsets[0]["lag"] == 0 && is_dead).then_some(())
    });
    assert_eq!(reason_of_dead_letter(&gateway, &[("Authorization", "Bearer key")]), "undeliverable");
}

#[test]
fn accepted_events_survive_kills_under_load() {
    let mut gateway = Gateway::start();
    subscribe(&gateway, "c", "t", "BROADCAST");
    let mut accepted = Vec::new();
    let mut seen = std::collections::BTreeSet::new();
    for round in 0..3 {
        let address = gateway.address("eventmesh-http");
        let publisher = std::thread::spawn(move || {
            let mut accepted = Vec::new();
            for n in 0.. {
                let id = format!("{round}-{n}");
                let body = event(&id).to_string();
                match http::try_request(&address, "POST", "/events/publish?topic=t", &[], body.as_bytes()) {
                    Ok(response) if response.status == 202 => accepted.push(id),
                    _ => return accepted,
                }
            }
            accepted
        });
        // Acknowledge one batch and leave the next unacknowledged.
        for delivery in poll(&gateway, "clientId=c&max=50&timeoutMs=30000") {
            seen.insert(ids(std::slice::from_ref(&delivery))[0].to_owned());
            ack(&gateway, &delivery);
        }
        poll(&gateway, "clientId=c&max=50&timeoutMs=30000");
        gateway.kill();
        accepted.extend(publisher.join().expect("published"));
        gateway = gateway.kill_and_restart();
    }
    wait_until("everything that was accepted", || {
        for delivery in poll(&gateway, "clientId=c&max=1000&timeoutMs=1000") {
            seen.insert(ids(std::slice::from_ref(&delivery))[0].to_owned());
            ack(&gateway, &delivery);
        }
        accepted.iter().all(|id| seen.contains(id)).then_some(())
    });
    assert!(accepted.len() > 3, "{accepted:?}");
}

#[test]
fn concurrent_replace_and_unsubscribe_leave_memory_and_store_equal() {
    let gateway = Gateway::start();
    let clients: Vec<_> = (0..20).map(|number| format!("c{number}")).collect();
    let unsubscribe = |gateway: &Gateway, client: &str| {
        gateway
            .http_on("eventmesh-http")
            .send("POST /events/unsubscribe", &json!({"clientId": client}))
            .json()["removed"]
            == true
    };
    for client in &clients {
        subscribe(&gateway, client, "t", "LOAD_BALANCE_STICKY");
        std::thread::scope(|scope| {
            scope.spawn(|| subscribe(&gateway, client, "t", "LOAD_BALANCE"));
            scope.spawn(|| unsubscribe(&gateway, client));
        });
        // This is a no-op if the subscription is in memory, so after the restart it exists only if the store
        // has it too.
        subscribe(&gateway, client, "t", "LOAD_BALANCE");
    }
    let gateway = gateway.kill_and_restart();
    assert!(clients.iter().all(|client| unsubscribe(&gateway, client)));
}

const STALLED_READERS: usize = 40;
/// A message size that exceeds the socket buffers.
const LARGE_BYTES: usize = 8 << 20;

/// Fails if the responses that `open` leaves unread each hold a copy of a `LARGE_BYTES` message.
fn assert_shared(gateway: &Gateway, open: impl FnOnce() -> Vec<http::Stream>) {
    let before = gateway.rss_kib();
    let responses = open();
    let growth = gateway.rss_kib().saturating_sub(before) as usize * 1024;
    assert!(growth < responses.len() / 2 * LARGE_BYTES, "memory grew by {} MiB", growth >> 20);
}

/// Sends a request and reads only the first 8 KiB of its response, so that the server must hold the rest.
fn open_large(address: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> http::Stream {
    let mut response = http::open(address, method, path, headers, body.as_bytes()).expect("send request");
    let mut received = 0;
    while received < 8192 {
        let piece = response.next_piece().expect("read response");
        assert!(!piece.is_empty(), "the response has only {received} bytes");
        received += piece.len();
    }
    response
}

#[test]
fn poll_without_a_subscription_waits_for_one() {
    let gateway = Gateway::start();
    subscribe(&gateway, "former", "t", "BROADCAST");
    gateway.http_on("eventmesh-http").send("POST /events/unsubscribe", &json!({"clientId": "former"}));
    eventmesh::publish(&gateway.http_on("eventmesh-http"), "t", &event("1"));
    for client in ["unknown", "former"] {
        let started = Instant::now();
        assert!(poll(&gateway, &format!("clientId={client}&timeoutMs=200")).is_empty());
        assert!(started.elapsed() >= Duration::from_millis(200), "{client}");
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| poll(&gateway, &format!("clientId={client}&timeoutMs=20000")));
            // This gives the other poll time to start.
            poll(&gateway, "clientId=other&timeoutMs=100");
            let body = json!({"clientId": client, "topic": "t", "mode": "BROADCAST", "from": "earliest"});
            assert_eq!(gateway.http_on("eventmesh-http").send("POST /events/subscribe", &body).status, 200);
            assert_eq!(ids(&waiting.join().expect("the poll")), ["1"]);
        });
    }
}

#[test]
fn stalled_form_callers_share_one_reply() {
    let gateway = with_admin("[[routes]]\nfrom = 'topic:t'\nto = 'queue:q'\n");
    let address = gateway.address("eventmesh-http");
    let mut service = Amqp::connect(&gateway.address("amqp"));
    service.consume("q", "c", 2);
    let mut event = json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t", "emttl": "60000"});
    event["emcorrelationid"] = json!("c");
    let form = format!("topic=t&content={event}");
    let headers =
        [("code", "101"), ("protocoltype", "cloudevents"), ("idc", "i"), ("sys", "s"), ("pid", "1")];
    std::thread::scope(|scope| {
        let mut callers = Vec::new();
        let mut addresses = args();
        for _ in 0..STALLED_READERS {
            callers.push(scope.spawn(|| open_large(&address, "POST", "/", &headers, &form)));
            // 0x0200 is the property `reply-to`.
            addresses =
                addresses.octet(b'S').long_text(service.delivery().2.text(0x0200).unwrap().as_bytes());
        }
        // The CC header routes one message to every reply queue. 0x2400 selects `headers` and
        // `correlation-id`.
        let table = args().text("CC").octet(b'A').long_text(&addresses.0);
        let properties = args().short(0x2400).long_text(&table.0).text("c");
        assert_shared(&gateway, || {
            service.publish(1, "", "", 0, &properties.0, &vec![0xff; LARGE_BYTES]);
            callers.into_iter().map(|caller| caller.join().unwrap()).collect()
        });
    });
}

#[test]
fn stalled_dead_letter_readers_share_one_event() {
    let gateway = with_admin("[[routes]]\nfrom = 'queue:q'\nto = 'topic:t_DLQ'\n");
    let mut publisher = Amqp::connect(&gateway.address("amqp"));
    // The route stores a transient message inline, where the store does not share reads as it does for blobs.
    publisher.publish(1, "", "q", 0, &args().short(0).0, &vec![0xff; LARGE_BYTES]);
    let address = gateway.address("eventmesh-admin");
    let path = "/admin/dlq/browse?topic=t";
    let length = wait_until("the dead letter", || {
        gateway.http_on("eventmesh-admin").token("key").fetch(path).expect_status(200).json()[0]["data_base64"].as_str().map(str::len)
    });
    assert_eq!(length, LARGE_BYTES.div_ceil(3) * 4);
    let open = |_| open_large(&address, "GET", path, &[("Authorization", "Bearer key")], "");
    assert_shared(&gateway, || (0..STALLED_READERS).map(open).collect());
}
