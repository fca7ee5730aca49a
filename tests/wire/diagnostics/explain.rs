//! The dry run of a publish.

use std::collections::BTreeMap;

use harness::http::Client;
use harness::peers::mqtt;
use harness::receiver::Receiver;
use harness::{Gateway, wait_until};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::conservation::server::{NAME_USER, ROOT, Server};

const EXCHANGES: [&str; 4] = ["amq.topic", "x0", "x1", "x2"];
const QUEUES: [&str; 4] = ["q0", "q1", "q2", "q3"];
const KEYS: [&str; 4] = ["a", "a.b", "a.c", "b.c"];
const PATTERNS: [&str; 6] = ["a", "a.b", "a.*", "*.c", "b.#", "#"];

/// Sends requests to one vhost.
struct Vhost(Client, String);

impl Vhost {
    fn call(&self, route: &str, body: &Value) -> Result<Value, String> {
        self.0.try_ok(&format!("{route}?vhost={}", self.1), body)
    }

    #[track_caller]
    fn ok(&self, route: &str, body: Value) -> Value {
        self.call(route, &body).unwrap_or_else(|error| panic!("{route} {body}: {error}"))
    }

    /// Returns the number of messages in each queue that has any.
    fn depths(&self) -> BTreeMap<String, u64> {
        let list = self.ok("GET /queues", Value::Null);
        let depth = |queue: &Value| Some((queue["name"].as_str()?.to_owned(), queue["messages"].as_u64()?));
        list["queues"].as_array().expect("queues").iter().filter_map(depth).filter(|(_, n)| *n > 0).collect()
    }
}

fn pick(rng: &mut StdRng, choices: &[&'static str]) -> &'static str {
    choices.choose(rng).expect("a choice")
}

fn declare_random_topology(vhost: &Vhost, rng: &mut StdRng) {
    for name in &EXCHANGES[1..] {
        let kind = pick(rng, &["direct", "topic", "topic", "fanout", "headers"]);
        let mut exchange = json!({"name": name, "kind": kind});
        if rng.random_bool(0.3) {
            exchange["alternate"] = pick(rng, &EXCHANGES).into();
        }
        vhost.ok("POST /exchanges", exchange);
    }
    for name in QUEUES {
        vhost.ok("POST /queues", json!({"name": name}));
    }
    vhost.ok("POST /queues", json!({"name": "small", "length_max": 2, "overflow": "reject-publish"}));
    for index in 0..8 {
        let mut binding = json!({"exchange": pick(rng, &EXCHANGES), "key": pick(rng, &PATTERNS),
            "arguments": {"colour": pick(rng, &["red", "blue"])}});
        match index {
            0 => binding["queue"] = "small".into(),
            1..=3 => binding["to_exchange"] = pick(rng, &EXCHANGES).into(),
            _ => binding["queue"] = pick(rng, &QUEUES).into(),
        }
        vhost.ok("POST /bindings", binding);
    }
    for name in ["r0", "r1"] {
        let from = format!("topic:{}", pick(rng, &PATTERNS));
        let to = format!("queue:{}", pick(rng, &QUEUES));
        let mut route = json!({"name": name, "from": from, "to": to});
        if rng.random_bool(0.6) {
            route["filter"] = "colour = 'red'".into();
        }
        vhost.ok("POST /routes", route);
    }
    vhost.ok("PUT /schemas/s", json!({"pattern": pick(rng, &KEYS), "schema": {"type": "number"}}));
}

#[test]
fn an_explanation_agrees_with_the_publish_on_random_topologies() {
    let gateway = Gateway::start();
    let mut outcomes = BTreeMap::<String, u32>::new();
    for seed in 0..16 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let vhost = Vhost(gateway.admin(), format!("seed{seed}"));
        gateway.admin().put(&format!("/vhosts/{}", vhost.1), json!({}));
        declare_random_topology(&vhost, rng);
        let mut expected = BTreeMap::<String, u64>::new();
        for _ in 0..16 {
            let exchange = pick(rng, &EXCHANGES);
            let message = json!({"key": pick(rng, &KEYS), "data": pick(rng, &["1", "2", "[]"]),
                "content_type": "application/json", "headers": {"colour": pick(rng, &["red", "blue"])}});
            let explanation = vhost.ok(&format!("POST /exchanges/{exchange}/explain"), message.clone());
            let context = format!("seed {seed}, {exchange}, {message}: {explanation:#}");
            assert_eq!(vhost.depths(), expected, "before the publish; {context}");

            let published = vhost.call(&format!("POST /exchanges/{exchange}/publish"), &message);
            let outcome = explanation["outcome"].as_str().expect("an outcome");
            assert_eq!(published.is_err(), outcome == "refused", "{published:?}; {context}");
            if let Ok(published) = published {
                assert_eq!(published["routed"], explanation["reason"] != "unroutable", "{context}");
            }
            for step in explanation["steps"].as_array().expect("steps") {
                if step["kind"] == "queue" && step["outcome"] == "receives" {
                    *expected.entry(step["name"].as_str().expect("a name").to_owned()).or_default() += 1;
                }
            }
            wait_until("the routes to forward", || {
                let routes = vhost.ok("GET /routes", Value::Null);
                routes["routes"].as_array()?.iter().all(|route| route["pending"] == 0).then_some(())
            });
            assert_eq!(vhost.depths(), expected, "{context}");
            *outcomes.entry(explanation["reason"].as_str().unwrap_or(outcome).to_owned()).or_default() += 1;
        }
    }
    let met = Vec::from_iter(outcomes.keys());
    assert_eq!(
        met,
        ["delivered", "filtered", "queue_full", "schema_violation", "stored", "unroutable"],
        "{outcomes:?}"
    );
}

fn steps(explanation: &Value) -> Vec<String> {
    let line =
        |step: &Value| format!("{} {} {}", step["kind"], step["name"], step["outcome"]).replace('"', "");
    explanation["steps"].as_array().expect("steps").iter().map(line).collect()
}

#[test]
fn an_explanation_names_each_kind_of_receiver_and_changes_nothing() {
    let server = Server::start();
    let admin = server.admin();
    let receiver = Receiver::start();
    let http = server.login(ROOT).http("http");
    let hook =
        http.post("/v1/subscriptions", json!({"sink": receiver.url(), "config": {"topic": "shop.eu"}}));
    let mut device = mqtt::v5("till").expiring(60).with_login(ROOT, ROOT).open(server.gateway());
    device.subscribe("shop/#", 1);
    let mut page = server.login(ROOT).websocket();
    page.subscribe("1", "shop.eu");
    admin.post("/routes", json!({"name": "all", "from": "topic:shop.#", "to": "queue:copies"}));

    let explanation = admin.post("/topics/shop.eu/explain", json!({"data": "x"}));
    let found = steps(&explanation);
    let webhook = format!("webhook {} receives", hook["id"].as_str().expect("an id"));
    for step in ["topic shop.eu receives", &webhook, "subscribers shop.eu receives", "route all passes"] {
        assert!(found.iter().any(|line| line == step), "{step}: {explanation:#}");
    }
    assert!(found.iter().any(|line| line.starts_with("session ") && line.contains("till")), "{found:?}");
    assert_eq!(found.last().map(String::as_str), Some("queue copies receives"));

    admin.post("/topics/other/explain", json!({"data": "x"}));
    admin.expect(404, "GET /topics/other", &Value::Null);
    assert_eq!(admin.get("/topics/shop.eu")["events"], 0);
    let refused = admin.post(&format!("/topics/pay/explain?user={NAME_USER}"), json!({"data": "x"}));
    assert_eq!(steps(&refused), ["permission names stops"]);
    assert_eq!(admin.get("/problems")["total"], 0);
    admin.fails("POST /topics/pay/explain?user=nobody", json!({"data": "x"}), 404, "\"nobody\"");
}

#[test]
fn an_explanation_suggests_a_name_that_nearly_matches() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/exchanges", json!({"name": "shop", "kind": "topic"}));
    admin.post("/queues", json!({"name": "invoices"}));
    admin.post("/bindings", json!({"exchange": "shop", "queue": "invoices", "key": "order.*.paid"}));
    admin.post("/topics", json!({"name": "chat.lobby"}));
    for (path, key, outcome, suggestion) in [
        ("exchanges/shop", Some("orders.eu.paid"), "dropped", Some("order.eu.paid")),
        ("exchanges/shop", Some("weather"), "dropped", None),
        ("exchanges/shop", Some("order.eu.paid"), "delivered", None),
        ("exchanges/shops", Some("order.eu.paid"), "refused", Some("shop")),
        ("exchanges/amq.default", Some("invoice"), "dropped", Some("invoices")),
        ("queues/Invoices", None, "refused", Some("invoices")),
        ("topics/chat.loby", None, "stored", Some("chat.lobby")),
    ] {
        let message = key.map_or_else(|| json!({"data": "x"}), |key| json!({"data": "x", "key": key}));
        let explanation = admin.post(&format!("/{path}/explain"), message);
        let actual = [&explanation["outcome"], &explanation["suggestion"]];
        assert_eq!(actual, [&json!(outcome), &json!(suggestion)], "{path} {key:?}");
    }
}
