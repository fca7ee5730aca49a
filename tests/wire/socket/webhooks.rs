//! Signed webhooks.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::http::{Client, Response};
use harness::{Gateway, Options};
use serde_json::json;

use super::{GITHUB, bodies, github, hex, history, now_s, sign, start, wait_for_problem, with_listeners};

const STRIPE_SECRET: &str = "whsec_stripe";
const STANDARD_KEY: &[u8] = &[7; 24];

fn stripe(client: Client, secret: &str, time: u64, body: &str) -> Response {
    let signature = hex(&sign(secret.as_bytes(), &format!("{time}.{body}")));
    client
        .header("Stripe-Signature", &format!("t={time},v1=00,v1={signature},v0=00"))
        .send_text("POST /", body)
}

/// `prefix` starts the name of each header.
fn standard(client: Client, prefix: &str, key: &[u8], id: &str, time: u64) -> Response {
    let signature = format!("v1a,AAAA v1,{}", STANDARD.encode(sign(key, &format!("{id}.{time}.[1]"))));
    let headers = [("id", id), ("timestamp", &*time.to_string()), ("signature", &*signature)];
    let client = headers
        .iter()
        .fold(client, |client, (name, value)| client.header(&format!("{prefix}-{name}"), value));
    client.send_text("POST /hooks/any/path", "[1]")
}

#[test]
fn a_github_delivery_is_stored_once_even_across_a_kill() {
    let gateway =
        start("socket-http", &[("github", &format!("{GITHUB}\nprevious_secret = 'old'\nanswer = 'thanks'"))]);
    let deliver = |gateway: &Gateway, secret, id, body| github(gateway.http_on("github"), secret, id, body);
    assert_eq!(deliver(&gateway, "current", "1", "[1]").expect_status(200).text(), "thanks");
    let gateway = gateway.kill_and_restart();
    deliver(&gateway, "current", "1", "[1]").expect_status(200);
    deliver(&gateway, "old", "2", "[1]").expect_status(200);
    deliver(&gateway, "current", "2", "[2]").expect_status(409);

    // No header of the sender sets an attribute or selects a user.
    let headers =
        [("Content-Type", "application/cloudevents+json"), ("ce-type", "x"), ("Authorization", "Bearer x")];
    let forged = json!({"specversion": "1.0", "id": "x", "source": "/", "type": "x"});
    github(gateway.http_on("github").headers(&headers), "current", "3", &forged.to_string())
        .expect_status(200);

    let events = history(&gateway.http(), "github");
    assert_eq!(
        Vec::from_iter(events.iter().map(|event| json!([event["id"], event["type"], event["data"]]))),
        [
            json!(["1", "github.push", [1]]),
            json!(["2", "github.push", [1]]),
            json!(["3", "github.push", forged])
        ]
    );
    assert!(events[0]["peer"].as_str().unwrap().starts_with("127.0.0.1:"), "{events:?}");
}

#[test]
fn only_a_recent_request_with_a_valid_signature_is_stored() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    std::fs::write(&file, format!("{STRIPE_SECRET}\n")).unwrap();
    let secret = format!("whsec_{}", STANDARD.encode(STANDARD_KEY));
    let gateway = start(
        "socket-http",
        &[
            ("github", GITHUB),
            ("stripe", &format!("signature = 'stripe'\nsecret_file = {file:?}")),
            ("standard", &format!("signature = 'standard'\nsecret = '{secret}'")),
        ],
    );
    let on = |listener| gateway.http_on(listener);
    let now = now_s();
    let event = r#"{"id":"evt_1","pending_webhooks":2}"#;
    for (index, (status, response)) in [
        (401, on("github").send_text("POST /", "[1]")),
        (401, github(on("github"), "wrong", "1", "[1]")),
        (401, github(on("github"), "current", "", "[1]")),
        (405, on("github").fetch("/")),
        (401, stripe(on("stripe"), "whsec_wrong", now, event)),
        (401, stripe(on("stripe"), STRIPE_SECRET, now - 600, event)),
        (400, stripe(on("stripe"), STRIPE_SECRET, now, "{}")),
        (200, stripe(on("stripe"), STRIPE_SECRET, now, event)),
        (200, stripe(on("stripe"), STRIPE_SECRET, now + 1, &event.replace('2', "1"))),
        (401, standard(on("standard"), "webhook", &[8; 24], "wrong", now)),
        (401, standard(on("standard"), "webhook", STANDARD_KEY, "early", now + 600)),
        (200, standard(on("standard"), "webhook", STANDARD_KEY, "a", now)),
        (200, standard(on("standard"), "webhook", STANDARD_KEY, "a", now + 1)),
        (200, standard(on("standard"), "svix", STANDARD_KEY, "b", now)),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(response.status, status, "request {index}: {}", response.text());
    }
    for (topic, ids) in [("github", &[][..]), ("stripe", &["evt_1"]), ("standard", &["a", "b"])] {
        let events = history(&gateway.http(), topic);
        assert_eq!(Vec::from_iter(events.iter().map(|event| event["id"].as_str().unwrap())), ids);
        wait_for_problem(&gateway.admin(), &json!({"reason": "invalid", "destination": topic}));
    }
    let shown = format!("{} {}", gateway.log(), gateway.admin().get("/problems"));
    assert!(!shown.contains("whsec_"), "{shown}");
}

#[test]
fn a_delivery_that_is_not_stored_gets_an_error_and_can_be_repeated() {
    let options = Options::default().config("[limits]\nmessage_bytes_max = 65536\n");
    let gateway = Gateway::start_with(with_listeners(options, "socket-http", &[("github", GITHUB)]));
    let deliver = |body| github(gateway.http_on("github"), "current", "1", body).status;
    gateway.admin().put("/schemas/nothing", json!({"pattern": "#", "schema": false}));
    assert!((400..500).contains(&deliver("[1]")));
    gateway.admin().delete("/schemas/nothing");
    let large = "x".repeat(65_537);
    assert_eq!(deliver(&large), 413);
    assert_eq!(deliver("[1]"), 200);
    assert_eq!(bodies(&history(&gateway.http(), "github")), ["[1]"]);
}
