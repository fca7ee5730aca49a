//! The backend's consumers of the moderated topic: two webhooks, a consumer group and a bound durable queue.

use std::collections::BTreeSet;
use std::time::Instant;

use harness::messagex::MessageX;
use harness::receiver::Receiver;
use harness::wait_until;
use serde_json::{Value, json};

use super::connections::LIFETIME_MAX;
use super::logins::MODERATED;
use super::server::Server;

/// Follows the messages under test, so that a consumer knows when it has seen them all.
const LAST: &str = "last";

struct Webhook {
    name: &'static str,
    path: String,
    receiver: Receiver,
}

pub(super) struct Backend {
    webhooks: [Webhook; 2],
}

impl Backend {
    /// Creates the consumers. None of them takes a message before [`Self::fetch_late`].
    pub(super) fn create(server: &Server) -> Self {
        server.gateway().admin().token("root").post("/topics", json!({"name": MODERATED}));
        server.gateway().http().token("root").get(&format!("/v1/topics/{MODERATED}/events?group=archive"));

        let mut client = MessageX::connect(&server.address("messagex"));
        client.ok("AUTH", json!({"token": "root"}));
        client.declare("archive");
        client.ok(
            "QUEUE_BIND",
            json!({"queueName": "archive", "exchangeName": "amq.topic", "routingKey": MODERATED}),
        );

        let webhooks = [("webhook", MODERATED), ("pattern webhook", "rooms.*")].map(|(name, topic)| {
            let receiver = Receiver::start();
            let definition = json!({"config": {"topic": topic}, "sink": receiver.url(), "maxInflight": 1});
            let created = server.gateway().http().token("root").ok("POST /v1/subscriptions", &definition);
            let path = format!("/v1/subscriptions/{}", created["id"].as_str().expect("an id"));
            server.gateway().http().token("root").post(&format!("{path}/pause"), Value::Null);
            Webhook { name, path, receiver }
        });
        Self { webhooks }
    }

    /// Waits until the lifetimes of the published messages are over, and returns what each consumer then gets.
    pub(super) fn fetch_late(&self, server: &Server) -> Vec<(&'static str, BTreeSet<String>)> {
        let published = Instant::now();
        wait_until("the lifetimes to end", || (published.elapsed() > LIFETIME_MAX * 11 / 10).then_some(()));
        server.gateway().http().token("root").post(&format!("/v1/topics/{MODERATED}/events"), json!(LAST));

        let poll = |path: &str| {
            let route = format!("GET {path}ack=auto&max=100&wait=20");
            until_last(|| {
                server
                    .gateway()
                    .http()
                    .token("root")
                    .ok(&route, &Value::Null)
                    .as_array()
                    .expect("events")
                    .clone()
            })
        };
        let mut received = vec![
            ("consumer group", poll(&format!("/v1/topics/{MODERATED}/events?group=archive&"))),
            ("queue", poll("/v1/queues/archive/events?")),
        ];
        for Webhook { name, path, receiver } in &self.webhooks {
            server.gateway().http().token("root").post(&format!("{path}/enable"), Value::Null);
            received.push((name, until_last(|| vec![receiver.post().json()])));
            server.gateway().http().token("root").post(&format!("{path}/pause"), Value::Null);
        }
        received
    }
}

/// Returns the data of the events before [`LAST`].
fn until_last(mut next_events: impl FnMut() -> Vec<Value>) -> BTreeSet<String> {
    let mut texts = BTreeSet::new();
    while !texts.remove(LAST) {
        let events = next_events();
        assert!(!events.is_empty(), "the last message is missing after {texts:?}");
        texts.extend(events.iter().map(|event| event["data"].as_str().expect("a text").to_owned()));
    }
    texts
}
