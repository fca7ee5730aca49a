//! Webhook subscriptions: handshake, content modes, signatures, retries, updates and restarts.

use std::time::Duration;

use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

/// Allows webhooks to loopback addresses without TLS.
pub(crate) const ALLOW_LOOPBACK: &str = r#"
[protocols.cloudevents.webhooks]
origin = "gateway.example"
plain_http = true
allow_addresses = ["127.0.0.0/8"]
timeout_ms = 1000
"#;

pub(crate) fn start() -> Gateway {
    Gateway::start_with(Options::default().config(ALLOW_LOOPBACK))
}

/// Subscribes a receiver to a topic with additional `members`, and returns the subscription.
pub(crate) fn subscribe(gateway: &Gateway, receiver: &Receiver, topic: &str, members: &Value) -> Value {
    let mut body = json!({"config": {"topic": topic}, "sink": receiver.url()});
    for (name, value) in members.as_object().expect("members") {
        body[name] = value.clone();
    }
    let response = gateway.http().send("POST /v1/subscriptions", &body);
    assert_eq!(response.status, 201, "{}", response.text());
    response.json()
}

pub(crate) fn subscription_path(subscription: &Value) -> String {
    format!("/{}", subscription["id"].as_str().expect("an id"))
}

pub(crate) fn event_with(members: Value) -> Value {
    let mut event =
        json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "kind", "data": {"n": 1}});
    for (name, value) in members.as_object().expect("members") {
        event[name] = value.clone();
    }
    event
}

fn subscription_status(gateway: &Gateway, path: &str) -> Value {
    gateway.http().fetch(&format!("/v1/subscriptions{path}")).json()["status"].clone()
}

/// Returns a retry policy without noticeable delays.
pub(crate) fn fast_retries(attempts: u32) -> Value {
    json!({"maxAttempts": attempts, "scheduleMs": [1]})
}

/// Reads the event ids of a topic from its beginning.
pub(crate) struct TopicReader(Sse);

impl TopicReader {
    pub(crate) fn open(gateway: &Gateway, topic: &str) -> Self {
        Self(Sse::open(&gateway.address("http"), &format!("topic={topic}&lastEventId=earliest"), &[]))
    }

    pub(crate) fn next(&mut self) -> String {
        self.0.next_event().json()["id"].as_str().expect("an id").to_owned()
    }
}

#[test]
fn delivers_signed_events_after_the_handshake() {
    let gateway = start();
    let receiver = Receiver::start();
    let created = subscribe(&gateway, &receiver, "t", &json!({}));
    assert_eq!((&created["status"], &created["protocol"]), (&json!("active"), &json!("HTTP")));
    assert!(created["secret"].as_str().expect("a generated secret").starts_with("whsec_"), "{created}");
    let requests = receiver.requests();
    assert_eq!(
        (requests.len(), requests[0].method.as_str(), requests[0].path.as_str()),
        (1, "OPTIONS", "/in?k=v")
    );
    assert_eq!(requests[0].header("webhook-request-origin"), "gateway.example");
    gateway.http().publish("t", &event_with(json!({"id": "e1"})));
    let post = receiver.post();
    assert_eq!(post.path, "/in?k=v");
    assert_eq!(post.header("content-type"), "application/cloudevents+json; charset=utf-8");
    assert_eq!(post.header("webhook-request-origin"), "gateway.example");
    assert_eq!(post.header("host"), receiver.address());
    assert_eq!((&post.json()["id"], &post.json()["data"]), (&json!("e1"), &json!({"n": 1})));
    assert!(post.header("webhook-id").starts_with("msg_"));
    assert!(post.header("webhook-timestamp").parse::<u64>().expect("seconds") > 1_600_000_000);
    assert!(post.header("webhook-signature").starts_with("v1,"));
    // The secret is returned only on creation.
    let subscription =
        gateway.http().fetch(&format!("/v1/subscriptions{}", subscription_path(&created))).json();
    assert_eq!((&subscription["secret"], &subscription["secrets"]), (&Value::Null, &json!(1)));
    wait_until("the counter", || {
        (gateway.metric("framegate_cloudevents_webhook_delivered_total") == 1.0).then_some(())
    });
}

#[test]
fn failed_handshake_creates_no_subscription() {
    let gateway = start();
    for reaction in [
        Reaction::status(200),
        Reaction::with(200, "WebHook-Allowed-Origin: somebody.else"),
        Reaction::with(405, "Allow: POST"),
        Reaction::Close,
        Reaction::Hang,
    ] {
        let receiver = Receiver::with_all(move |_| reaction.clone());
        let body = json!({"config": {"topic": "t"}, "sink": receiver.url()});
        let response = gateway.http().send("POST /v1/subscriptions", &body);
        assert_eq!(
            (response.status, &response.json()["code"]),
            (422, &json!("handshake_refused")),
            "{}",
            response.text()
        );
    }
    assert_eq!(gateway.http().fetch("/v1/subscriptions").json(), json!({"subscriptions": []}));
    // Consent depends on the headers, not on the status.
    let receiver = Receiver::with_all(|_| Reaction::with(405, "WebHook-Allowed-Origin: gateway.example"));
    subscribe(&gateway, &receiver, "t", &json!({}));
}

#[test]
fn requested_rate_must_be_granted_and_is_enforced() {
    let gateway = start();
    let silent = Receiver::with_all(|_| Reaction::with(200, "WebHook-Allowed-Origin: *"));
    let body = json!({"config": {"topic": "t"}, "sink": silent.url(), "rate": 600});
    assert_eq!(gateway.http().send("POST /v1/subscriptions", &body).status, 422);
    assert_eq!(silent.requests()[0].header("webhook-request-rate"), "600");
    let allowed = "WebHook-Allowed-Origin: *\r\nWebHook-Allowed-Rate: 240";
    let receiver = Receiver::with_all(move |request| match request.method.as_str() {
        "OPTIONS" => Reaction::with(200, allowed),
        _ => Reaction::status(204),
    });
    let created = subscribe(&gateway, &receiver, "t", &json!({"rate": 600}));
    assert_eq!(created["allowedRate"], 240);
    for n in 0..4 {
        gateway.http().publish("t", &event_with(json!({"id": n.to_string()})));
    }
    let times: Vec<_> = (0..4).map(|_| receiver.post().at).collect();
    // 240 per minute is one every 250 ms. The bound allows for scheduling jitter.
    assert!(times[3] - times[0] >= Duration::from_millis(600), "{:?}", times[3] - times[0]);
}

#[test]
fn receiver_can_consent_later_at_the_callback() {
    let config = format!("{ALLOW_LOOPBACK}callback_url = \"http://hooks.example\"\n");
    let gateway = Gateway::start_with(Options::default().config(&config));
    let receiver = Receiver::with_all(|_| Reaction::status(200));
    let created = subscribe(&gateway, &receiver, "t", &json!({"rate": 60}));
    assert_eq!(created["status"], "pending");
    let callback = receiver.requests()[0].header("webhook-request-callback").to_owned();
    let path = callback.strip_prefix("http://hooks.example").expect("our URL").to_owned();
    assert!(
        path.starts_with(&format!("/v1/subscriptions{}/consent/", subscription_path(&created))),
        "{path}"
    );
    for action in ["pause", "test"] {
        let rejected = gateway
            .http()
            .send(&format!("POST /v1/subscriptions{}/{action}", subscription_path(&created)), &Value::Null);
        assert_eq!((rejected.status, &rejected.json()["code"]), (409, &json!("pending")), "{action}");
    }
    assert_eq!(receiver.requests().len(), 1, "no requests before consent");
    let address = gateway.address("http");
    let wrong_token = format!("{path}x");
    assert_eq!(http::Client::new(&address).fetch(&wrong_token).status, 404);
    gateway.http().publish("t", &event_with(json!({"id": "early"})));
    assert_eq!(
        http::Client::new(&address)
            .header("WebHook-Allowed-Rate", "6000")
            .send_bytes(&format!("POST {path}"), b"")
            .status,
        204
    );
    assert_eq!(receiver.post().json()["id"], "early");
    assert_eq!(
        gateway.http().fetch(&format!("/v1/subscriptions{}", subscription_path(&created))).json()["allowedRate"],
        6000
    );
    // The token is single-use.
    assert_eq!(http::Client::new(&address).fetch(&path).status, 404);
}

#[test]
fn delivers_in_binary_mode_with_custom_headers() {
    let gateway = start();
    let receiver = Receiver::start();
    let settings = json!({"mode": "binary", "protocolsettings": {"headers": {"X-Team": "blue"}, "method": "POST"},
        "sinkcredential": {"credentialtype": "ACCESSTOKEN", "accesstoken": "tok"}});
    let created = subscribe(&gateway, &receiver, "t", &settings);
    assert_eq!(created["sinkcredential"], json!({"credentialtype": "ACCESSTOKEN"}));
    gateway.http().publish(
        "t",
        &event_with(json!({"datacontenttype": "text/plain", "data": "hi", "subject": "a b%€"})),
    );
    let post = receiver.post();
    assert_eq!((post.header("content-type"), post.body.as_slice()), ("text/plain", &b"hi"[..]));
    assert_eq!((post.header("ce-id"), post.header("ce-subject")), ("1", "a%20b%25%E2%82%AC"));
    assert_eq!((post.header("x-team"), post.header("authorization")), ("blue", "Bearer tok"));
    assert_eq!(receiver.requests()[0].header("authorization"), "Bearer tok");
    let raw = json!({"protocolsettings": {"headerEncoding": "none"}, "sinkcredential": {"credentialtype": "PLAIN",
        "identifier": "u", "secret": "p"}});
    assert_eq!(
        gateway.http().send(&format!("PATCH /v1/subscriptions{}", subscription_path(&created)), &raw).status,
        200
    );
    gateway.http().publish("t", &event_with(json!({"id": "2", "subject": "a b"})));
    let post = receiver.post();
    assert_eq!((post.header("ce-subject"), post.header("authorization")), ("a b", "Basic dTpw"));
}

#[test]
fn source_types_and_filters_select_events() {
    let gateway = start();
    let receiver = Receiver::start();
    let filters = json!({"source": "/t", "types": ["a", "b"], "filters": [{"prefix": {"id": "yes"}}]});
    subscribe(&gateway, &receiver, "t", &filters);
    for (id, kind, source) in [
        ("yes1", "c", "/t"),
        ("yes2", "a", "/other"),
        ("no", "a", "/t"),
        ("yes3", "a", "/t"),
        ("yes4", "b", "/t"),
    ] {
        gateway.http().publish("t", &event_with(json!({"id": id, "type": kind, "source": source})));
    }
    let mut ids = [receiver.post().json()["id"].clone(), receiver.post().json()["id"].clone()];
    ids.sort_by_key(Value::to_string);
    assert_eq!(ids, ["yes3", "yes4"]);
    assert_eq!(gateway.metric("framegate_cloudevents_webhook_filtered_total"), 3.0);
}

#[test]
fn retries_with_the_same_id_and_then_dead_letters() {
    let gateway = start();
    let mut failures_left = 2;
    let receiver = Receiver::with(move |post| {
        if post.json()["id"] == "flaky" && failures_left > 0 {
            failures_left -= 1;
            return Reaction::status(500);
        }
        Reaction::status(if post.json()["id"] == "doomed" { 503 } else { 200 })
    });
    let created =
        subscribe(&gateway, &receiver, "t", &json!({"retry": fast_retries(3), "deadLetterTopic": "dead"}));
    gateway.http().publish("t", &event_with(json!({"id": "flaky"})));
    let ids: Vec<String> = (0..3).map(|_| receiver.post().header("webhook-id").to_owned()).collect();
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    gateway.http().publish("t", &event_with(json!({"id": "doomed"})));
    let mut dead = TopicReader::open(&gateway, "dead");
    assert_eq!(dead.next(), "doomed");
    let doomed: Vec<_> = (0..3).map(|_| receiver.post()).collect();
    assert!(doomed.iter().all(|post| post.json()["id"] == "doomed"));
    assert!(receiver.try_post().is_none(), "expected exactly three attempts");
    let log =
        gateway.http().fetch(&format!("/v1/subscriptions{}/deliveries", subscription_path(&created))).json();
    let newest = &log["deliveries"][0];
    assert_eq!(
        (&newest["status"], &newest["attempt"], &newest["outcome"]),
        (&json!(503), &json!(3), &json!("failed"))
    );
    assert_eq!(log["deliveries"].as_array().map(Vec::len), Some(6), "{log}");
}

#[test]
fn client_errors_are_final_if_so_configured() {
    let gateway = start();
    let retry = json!({"scheduleMs": [3_600_000], "clientErrors": "reject"});
    for status in [302, 400, 401, 403, 415, 422] {
        let receiver = Receiver::with(move |_| Reaction::status(status));
        let topic = format!("t{status}");
        subscribe(&gateway, &receiver, &topic, &json!({"retry": retry, "deadLetterTopic": "dead"}));
        gateway.http().publish(&topic, &event_with(json!({"id": status.to_string()})));
        let _ = receiver.post();
    }
    let mut dead = TopicReader::open(&gateway, "dead");
    let mut ids: Vec<String> = (0..6).map(|_| dead.next()).collect();
    ids.sort();
    assert_eq!(ids, ["302", "400", "401", "403", "415", "422"]);
}

#[test]
fn events_older_than_max_age_are_not_retried() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::status(500));
    let retry = json!({"maxAttempts": 100, "scheduleMs": [30], "maxAgeMs": 1});
    subscribe(&gateway, &receiver, "t", &json!({"retry": retry, "deadLetterTopic": "dead"}));
    gateway.http().publish("t", &event_with(json!({"id": "old"})));
    assert_eq!(TopicReader::open(&gateway, "dead").next(), "old");
    assert!(receiver.requests().len() < 10);
}

#[test]
fn every_matching_event_that_reaches_the_age_limit_is_dead_lettered() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::status(500));
    subscribe(&gateway, &receiver, "t", &json!({"types": ["kind"], "deadLetterTopic": "dead"}));
    let ids: Vec<String> = (0..30).map(|number| number.to_string()).collect();
    for id in &ids {
        gateway.http().publish("t", &event_with(json!({"id": format!("other-{id}"), "type": "other"})));
        gateway.http().publish("t", &event_with(json!({"id": id})));
    }
    let _ = receiver.post();
    let url = format!("http://{}", gateway.address("http"));
    let arguments = ["retention", "t", "--max-age", "1s", "--url", &url];
    let (status, _, error) = harness::gateway::run(&arguments, &[], gateway.home());
    assert_eq!(status, Some(0), "{error}");

    let mut dead = TopicReader::open(&gateway, "dead");
    for id in ids {
        assert_eq!(dead.next(), id);
    }
}

#[test]
fn continuous_failure_disables_the_subscription() {
    let config = format!("{ALLOW_LOOPBACK}disable_after_s = 1\n");
    let gateway = Gateway::start_with(Options::default().config(&config));
    let receiver = Receiver::with(|_| Reaction::status(500));
    // The second attempt comes after `disable_after_s` and before the circuit breaker opens.
    let retry = json!({"maxAttempts": 9, "scheduleMs": [1300]});
    let created = subscribe(&gateway, &receiver, "t", &json!({"retry": retry}));
    gateway.http().publish("t", &event_with(json!({"id": "x"})));
    wait_until("the disabled status", || {
        (subscription_status(&gateway, &subscription_path(&created)) == "disabled").then_some(())
    });
    assert_eq!(
        gateway.http().fetch(&format!("/v1/subscriptions{}", subscription_path(&created))).json()["reason"],
        "failing"
    );
}

#[test]
fn honors_retry_after() {
    let gateway = start();
    let mut first = true;
    let receiver = Receiver::with(move |_| match std::mem::take(&mut first) {
        true => Reaction::with(429, "Retry-After: 1"),
        false => Reaction::status(204),
    });
    subscribe(&gateway, &receiver, "t", &json!({"retry": fast_retries(5)}));
    gateway.http().publish("t", &event_with(json!({"id": "x"})));
    let rejected = receiver.post();
    let retried = receiver.post();
    assert!(retried.at - rejected.at >= Duration::from_millis(990), "{:?}", retried.at - rejected.at);
    assert!(gateway.metric("framegate_cloudevents_webhook_throttled_total") >= 1.0);
}

#[test]
fn subscriptions_and_backlog_survive_restarts_and_kills() {
    let mut gateway = start();
    let receiver = Receiver::start();
    let created = subscribe(&gateway, &receiver, "t", &json!({"retry": fast_retries(100)}));
    let path = subscription_path(&created);
    gateway.http().publish("t", &event_with(json!({"id": "0"})));
    let first = receiver.post();
    wait_until("the ack", || {
        (gateway.metric("framegate_cloudevents_webhook_delivered_total") == 1.0).then_some(())
    });
    receiver.react(|_| Reaction::status(500));
    for (n, kill) in [(1, true), (2, false), (3, true)] {
        gateway.http().publish("t", &event_with(json!({"id": n.to_string()})));
        gateway = if kill { gateway.kill_and_restart() } else { gateway.restart() };
        let subscription = wait_until("the subscription", || {
            let response = gateway.http().fetch(&format!("/v1/subscriptions{path}"));
            (response.status == 200).then(|| response.json())
        });
        assert_eq!(
            (&subscription["status"], &subscription["config"]["topic"]),
            (&json!("active"), &json!("t"))
        );
    }
    receiver.react(|_| Reaction::status(204));
    let mut seen = std::collections::BTreeSet::new();
    wait_until("the backlog", || {
        while let Some(post) = receiver.try_post() {
            seen.insert(post.json()["id"].as_str().expect("an id").to_owned());
            assert_eq!(post.header("webhook-signature").split(',').next(), Some("v1"));
        }
        (seen.len() == 3 && gateway.metric("framegate_cloudevents_webhook_delivered_total") >= 3.0)
            .then_some(())
    });
    assert!(!seen.contains("0"), "a delivered event was resent: {:?}", first.header("webhook-id"));
}

#[test]
fn a_subscription_is_paused_changed_replayed_and_deleted() {
    let gateway = start();
    let receiver = Receiver::start();
    let created = subscribe(&gateway, &receiver, "t", &json!({}));
    let path = subscription_path(&created);
    assert_eq!(
        gateway.http().send(&format!("POST /v1/subscriptions{path}/pause"), &Value::Null).json()["status"],
        "paused"
    );
    gateway.http().publish("t", &event_with(json!({"id": "waits"})));
    // A test event is sent even while the subscription is paused.
    let tested = gateway.http().send(&format!("POST /v1/subscriptions{path}/test"), &Value::Null).json();
    assert_eq!(tested["status"], 204, "{tested}");
    let post = receiver.post();
    assert_eq!(
        (&post.json()["type"], post.header("webhook-id")),
        (&json!("framegate.webhook.test"), tested["id"].as_str().expect("an id"))
    );
    assert_eq!(
        gateway.http().send(&format!("POST /v1/subscriptions{path}/enable"), &Value::Null).json()["status"],
        "active"
    );
    assert_eq!(receiver.post().json()["id"], "waits");
    // PATCH merges, whereas PUT replaces.
    let patched = gateway
        .http()
        .send(&format!("PATCH /v1/subscriptions{path}"), &json!({"maxInflight": 1, "types": ["kind"]}))
        .json();
    assert_eq!((&patched["maxInflight"], &patched["types"]), (&json!(1), &json!(["kind"])));
    let replacement = json!({"config": {"topic": "t"}, "sink": receiver.url(), "mode": "binary"});
    let put = gateway.http().send(&format!("PUT /v1/subscriptions{path}"), &replacement).json();
    assert_eq!((&put["mode"], &put["types"], &put["secrets"]), (&json!("binary"), &Value::Null, &json!(1)));
    for immutable in [json!({"config": {"topic": "u"}}), json!({"deadLetterTopic": "d"})] {
        assert_eq!(
            gateway.http().send(&format!("PATCH /v1/subscriptions{path}"), &immutable).status,
            400,
            "{immutable}"
        );
    }
    assert_eq!(
        gateway
            .http()
            .send(&format!("POST /v1/subscriptions{path}/replay?from=earliest"), &Value::Null)
            .status,
        202
    );
    let replayed = receiver.post();
    assert_eq!((replayed.header("ce-id"), replayed.header("content-type")), ("waits", "application/json"));
    assert_eq!(
        gateway.http().send(&format!("POST /v1/subscriptions{path}/replay"), &Value::Null).status,
        400
    );
    let listed = gateway.http().fetch("/v1/subscriptions?topic=t").json();
    assert_eq!(listed["subscriptions"][0]["id"], created["id"]);
    assert_eq!(gateway.http().fetch("/v1/subscriptions?topic=other").json()["subscriptions"], json!([]));
    assert_eq!(gateway.http().send(&format!("DELETE /v1/subscriptions{path}"), &Value::Null).status, 204);
    for (method, at) in [("GET", path.clone()), ("DELETE", path.clone()), ("POST", format!("{path}/enable"))]
    {
        assert_eq!(gateway.http().send(&format!("{method} /v1/subscriptions{at}"), &Value::Null).status, 404);
    }
    let gateway = gateway.kill_and_restart();
    assert_eq!(gateway.http().fetch("/v1/subscriptions").json()["subscriptions"], json!([]));
    let rejected = gateway.http().send(&format!("POST /v1/subscriptions{path}"), &Value::Null);
    assert_eq!((rejected.status, rejected.header("allow")), (405, Some("GET, PUT, PATCH, DELETE, OPTIONS")));
    assert_eq!(
        gateway.http().send("OPTIONS /v1/subscriptions", &Value::Null).header("allow"),
        Some("GET, POST, OPTIONS")
    );
}

#[test]
fn exactly_one_concurrent_delete_succeeds() {
    let gateway = start();
    let receiver = Receiver::start();
    for n in 0..8 {
        let path = subscription_path(&subscribe(&gateway, &receiver, &format!("t{n}"), &json!({})));
        let delete = || gateway.http().send(&format!("DELETE /v1/subscriptions{path}"), &Value::Null).status;
        let statuses: Vec<u16> = std::thread::scope(|scope| {
            let all: Vec<_> = (0..4).map(|_| scope.spawn(delete)).collect();
            all.into_iter().map(|thread| thread.join().expect("a response")).collect()
        });
        assert_eq!(statuses.iter().filter(|status| **status == 204).count(), 1, "{statuses:?}");
        assert!(statuses.iter().all(|status| [204, 404, 409].contains(status)), "{statuses:?}");
    }
    assert_eq!(gateway.http().fetch("/v1/subscriptions").json()["subscriptions"], json!([]));
}

#[test]
fn rotated_secret_signs_alongside_the_new_one() {
    let gateway = start();
    let receiver = Receiver::start();
    let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    let created = subscribe(&gateway, &receiver, "t", &json!({"secret": secret}));
    assert_eq!(created.get("secret"), None, "a supplied secret is not echoed");
    let key = "whsk_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
    let changed = gateway
        .http()
        .send(&format!("PATCH /v1/subscriptions{}", subscription_path(&created)), &json!({"secret": key}))
        .json();
    assert_eq!(changed["secrets"], 2);
    assert!(changed["publicKey"].as_str().expect("a key").starts_with("whpk_"), "{changed}");
    gateway.http().publish("t", &event_with(json!({"id": "x"})));
    let post = receiver.post();
    let entries: Vec<&str> = post.header("webhook-signature").split(' ').collect();
    assert!(
        entries.len() == 2 && entries[0].starts_with("v1a,") && entries[1].starts_with("v1,"),
        "{entries:?}"
    );
}

#[test]
fn loopback_and_malformed_sinks_are_rejected_by_default() {
    let gateway = Gateway::start();
    let receiver = Receiver::start();
    let body = |sink: &str| json!({"config": {"topic": "t"}, "sink": sink});
    let port = receiver.address().rsplit(':').next().expect("bind");
    // Only the test's own receiver is named here. Unit tests cover the other address ranges without I/O.
    for prefix in [
        "https://127.0.0.1",
        "https://[::ffff:127.0.0.1]",
        "http://localhost",
        "https://user:pw@localhost",
        "ftp://localhost",
        "not a URL",
    ] {
        let sink = &format!("{prefix}:{port}/");
        let response = gateway.http().send("POST /v1/subscriptions", &body(sink));
        assert_eq!(
            (response.status, &response.json()["errors"][0]["pointer"]),
            (400, &json!("/sink")),
            "{sink}"
        );
    }
    let remedy = "is not allowed: it is loopback; list it in protocols.cloudevents.webhooks.allow_addresses";
    gateway.http().fails("POST /v1/subscriptions", body(&format!("https://127.0.0.1:{port}/")), 400, remedy);
    // A host name is checked when it is resolved.
    let response =
        gateway.http().send("POST /v1/subscriptions", &body(&format!("https://localhost:{port}/")));
    assert_eq!(response.status, 422);
    assert!(response.text().contains(remedy), "{}", response.text());
    assert!(receiver.requests().is_empty(), "the receiver was contacted");
    assert_eq!(gateway.metric("framegate_cloudevents_webhook_refused_addresses_total"), 1.0);
}

const USERS: &str = r#"
[[auth.users]]
name = "ann"
password = "a"
permissions = [{ vhost = "/", configure = "", write = "", read = "t" }]
[[auth.users]]
name = "bob"
password = "b"
permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]
[[auth.users]]
name = "root"
password = "r"
tags = ["administrator"]
permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]
"#;

#[test]
fn subscriptions_are_private_and_require_permissions() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK).config(USERS));
    let receiver = Receiver::start();
    let as_user = |token: &str, method: &str, path: &str, body: &Value| {
        let text = if body.is_null() { String::new() } else { body.to_string() };
        let path = format!("/v1/subscriptions{path}");
        gateway.http().header("Authorization", token).send_bytes(&format!("{method} {path}"), text.as_bytes())
    };
    let ann = "Basic YW5uOmE=";
    let bob = "Basic Ym9iOmI=";
    let root = "Basic cm9vdDpy";
    let body = |topic: &str| json!({"config": {"topic": topic}, "sink": receiver.url()});
    assert_eq!(gateway.http().fetch("/v1/subscriptions").status, 401);
    assert_eq!(as_user(ann, "POST", "", &body("secret")).status, 403);
    let mut dead = body("t");
    dead["deadLetterTopic"] = json!("dead");
    assert_eq!(as_user(ann, "POST", "", &dead).status, 403);
    let created = as_user(ann, "POST", "", &body("t"));
    assert_eq!((created.status, &created.json()["owner"]), (201, &json!("ann")));
    let path = subscription_path(&created.json());
    assert_eq!(created.header("location"), Some(format!("/v1/subscriptions{path}").as_str()));
    assert_eq!(as_user(bob, "GET", &path, &Value::Null).status, 404);
    assert_eq!(as_user(bob, "DELETE", &path, &Value::Null).status, 404);
    assert_eq!(as_user(bob, "GET", "", &Value::Null).json()["subscriptions"], json!([]));
    assert_eq!(as_user(root, "GET", "", &Value::Null).json()["subscriptions"][0]["owner"], "ann");
    assert_eq!(as_user(root, "DELETE", &path, &Value::Null).status, 204);
}

#[test]
fn clients_cannot_forge_or_delete_stored_subscriptions() {
    let gateway = start();
    let receiver = Receiver::start();
    let created = subscribe(&gateway, &receiver, "t", &json!({}));
    let mut messagex = harness::messagex::MessageX::connect(&gateway.address("messagex"));
    let queue = "framegate.webhooks";
    assert_eq!(messagex.fails("CONSUME", json!({"queueName": queue})), "FORBIDDEN");
    assert_eq!(messagex.fails("PUBLISH", json!({"queueName": queue, "body": {"id": "forged"}})), "FORBIDDEN");
    assert_eq!(messagex.fails("QUEUE_DELETE", json!({"name": queue})), "FORBIDDEN");
    let gateway = gateway.kill_and_restart();
    gateway.http().publish("t", &event_with(json!({"id": "after"})));
    assert_eq!(receiver.post().json()["id"], "after");
    assert_eq!(
        gateway
            .http()
            .send(&format!("DELETE /v1/subscriptions{}", subscription_path(&created)), &Value::Null)
            .status,
        204
    );
}

#[test]
fn subscription_count_is_limited() {
    let config = format!("{ALLOW_LOOPBACK}subscriptions_max = 1\nhandshake_required = false\n");
    let gateway = Gateway::start_with(Options::default().config(&config));
    let receiver = Receiver::with_all(|_| Reaction::status(204));
    // With `handshake_required = false`, a subscription may skip the handshake.
    subscribe(&gateway, &receiver, "t", &json!({"handshake": false}));
    let body = json!({"config": {"topic": "t"}, "sink": receiver.url(), "handshake": false});
    let response = gateway.http().send("POST /v1/subscriptions", &body);
    assert_eq!((response.status, &response.json()["code"]), (429, &json!("limit")));
    gateway.http().publish("t", &event_with(json!({"id": "x"})));
    assert_eq!(receiver.post().json()["id"], "x");
}
