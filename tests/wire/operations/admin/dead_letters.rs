//! The dead-letter target of a queue or policy exists once the admin API has accepted it.

use harness::client::column;
use harness::{Gateway, Options};
use serde_json::{Value, json};

fn queue(name: &str, exchange: &str, key: &str) -> Value {
    json!({"name": name, "dead_letter_exchange": exchange, "dead_letter_key": key})
}

fn policy(exchange: &str, key: &str) -> Value {
    let definition =
        json!({"max-length": 1, "dead-letter-exchange": exchange, "dead-letter-routing-key": key});
    json!({"pattern": "^full$", "definition": definition})
}

#[test]
fn a_missing_dead_letter_queue_is_created_and_keeps_its_messages() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/queues", queue("tasks", "", "rejected"));
    admin.post("/queues/tasks/publish", json!({"data": "poison"}));
    admin.post("/queues/tasks/get", json!({"count": 1, "outcome": "reject"}));
    admin.wait_for_ready("rejected", 1);

    admin.post("/queues", json!({"name": "full"}));
    for data in ["dropped", "kept"] {
        admin.post("/queues/full/publish", json!({"data": data}));
    }
    admin.put("/policies/cap", policy("", "dropped"));
    admin.wait_for_ready("dropped", 1);
    admin.fails("POST /queues", json!({"name": "rejected", "length_max": 5}), 409, "declare it before");

    // An existing queue or stream stays as it is.
    admin.post("/queues", json!({"name": "limited", "length_max": 5}));
    admin.post("/topics", json!({"name": "stream"}));
    for (name, target) in [("a", "limited"), ("b", "stream"), ("itself", "itself")] {
        admin.post("/queues", queue(name, "", target));
    }
    admin.fails("GET /queues/stream", Value::Null, 404, "stream");

    let gateway = gateway.restart();
    for name in ["rejected", "dropped"] {
        gateway.admin().wait_for_ready(name, 1);
    }
}

#[test]
fn a_refused_declaration_or_policy_creates_nothing() {
    let gateway = Gateway::start_with(Options::default().config(
        "[[auth.tokens]]\nname = 'ann'\ntoken = 'ann'\ntags = ['administrator']\n\
         permissions = [{ configure = '^(tasks|other)$', write = '.*', read = '.*' }]\n\
         [[auth.tokens]]\nname = 'root'\ntoken = 'root'\ntags = ['administrator']\n\
         permissions = [{ configure = '.*', write = '.*', read = '.*' }]\n",
    ));
    let admin = gateway.admin().token("ann");
    admin.post("/queues", json!({"name": "tasks"}));
    for (route, body, status, detail) in [
        ("POST /queues", queue("other", "dlx", "k"), 400, "\"dlx\" does not exist"),
        ("PUT /policies/cap", policy("dlx", "k"), 400, "\"dlx\" does not exist"),
        ("POST /queues", queue("other", "", "dead"), 403, "dead"),
        ("PUT /policies/cap", policy("", "dead"), 403, "dead"),
        ("POST /queues", queue("forbidden", "", "other"), 403, "forbidden"),
        ("POST /queues", queue("tasks", "", "other"), 409, "dead-letter-exchange"),
    ] {
        admin.fails(route, body, status, detail);
    }
    assert_eq!(column(&admin.get("/queues")["queues"], "name"), json!(["tasks"]));
    assert_eq!(admin.get("/policies")["policies"], json!([]));

    // A target that exists needs no permission to configure it.
    gateway.admin().token("root").post("/queues", json!({"name": "dead"}));
    admin.post("/queues", queue("other", "", "dead"));
    admin.put("/policies/cap", policy("amq.direct", "k"));
}

#[test]
fn an_import_accepts_missing_targets_as_rabbitmq_does() {
    let gateway = Gateway::start();
    let queue = |name: &str, exchange: &str| {
        let arguments = json!({"x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": "dead"});
        json!({"vhost": "/", "name": name, "arguments": arguments})
    };
    let mut policy = policy("dlx", "dead");
    policy["vhost"] = "/".into();
    policy["name"] = "cap".into();
    let admin = gateway.admin();
    admin.post("/definitions", json!({"queues": [queue("a", ""), queue("b", "dlx")], "policies": [policy]}));
    assert_eq!(column(&admin.get("/queues")["queues"], "name"), json!(["a", "b"]));
    assert_eq!(column(&admin.get("/policies")["policies"], "name"), json!(["cap"]));
}

#[test]
fn every_way_back_restores_the_exchange_and_key_of_a_dead_letter() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/exchanges", json!({"name": "shop", "kind": "direct"}));
    let origins = ["gone", "paid", "sent"];
    let fail = |name: &str| {
        admin.post(&format!("/queues/{name}/get"), json!({"count": 9, "outcome": "reject"}));
    };
    for name in origins {
        admin.post("/queues", queue(name, "", "dead"));
        admin.post("/bindings", json!({"exchange": "shop", "queue": name, "key": format!("order.{name}")}));
    }
    for name in origins.repeat(2) {
        admin.post("/exchanges/shop/publish", json!({"key": format!("order.{name}"), "data": "x"}));
        fail(name);
    }
    admin.post("/queues/dead/publish", json!({"data": "no dead letter"}));
    admin.delete("/queues/gone");
    let expect_back = |name: &str, count: usize| {
        let messages = admin.get(&format!("/queues/{name}/messages"))["messages"].take();
        assert_eq!(column(&messages, "exchange"), json!(vec!["shop"; count]), "{name}");
        assert_eq!(column(&messages, "keys"), json!(vec![[format!("order.{name}")]; count]), "{name}");
        fail(name);
    };

    let seq = admin.get("/queues/dead/messages")["messages"][1]["seq"].take();
    admin.post(&format!("/queues/dead/messages/{seq}/move"), json!({}));
    expect_back("paid", 1);
    assert_eq!(admin.post("/queues/dead/move", json!({"origin": "paid"}))["moved"], 2);
    expect_back("paid", 2);

    // The missing queue does not hold up the others.
    let moved = admin.post("/queues/dead/move", json!({}));
    assert_eq!([&moved["moved"], &moved["remaining"]], [4, 3]);
    assert!(
        moved["stopped_by"].as_str().is_some_and(|error| error.contains("'gone' does not exist")),
        "{moved}"
    );
    expect_back("paid", 2);
    expect_back("sent", 2);
    assert_eq!(admin.post("/queues/dead/move", json!({"count": 3}))["moved"], 3);
}
