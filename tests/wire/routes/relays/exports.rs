//! Definitions with the values that RabbitMQ accepts, spelled as its export spells them.

use harness::Gateway;
use harness::peers::amqp::{Content, args};
use serde_json::{Value, json};

use super::{connect, publish};

#[test]
fn headers_bindings_match_as_before_their_export_and_survive_another() {
    let gateway = Gateway::start();
    let binding = json!({
        "vhost": "/", "source": "amq.headers", "destination": "q", "destination_type": "queue", "routing_key": "",
        "arguments": {
            "x-match": "any", "v": "undefined", "b": "Not UTF-8, base64 is: /w\n==", "d": 1.15, "l": [1, {"a": 2}],
        },
    });
    let definitions = json!({"queues": [{"vhost": "/", "name": "q"}], "bindings": [binding]});
    let warnings = gateway.admin().ok("POST /definitions", &definitions)["warnings"].to_string();
    for text in ["argument v matches any value", "argument d is imported as a float"] {
        assert!(warnings.contains(text), "{warnings}");
    }
    let exported = gateway.admin().get("/definitions");
    assert_eq!(exported["bindings"][0]["arguments"]["l"], json!([1, {"a": 2}]));
    let copy = Gateway::start();
    assert_eq!(copy.admin().ok("POST /definitions", &exported)["warnings"], json!([]));

    let messages =
        [("v", b'S', b"x"), ("b", b'x', b"\xff"), ("b", b'x', b"\xfe")].map(|(name, tag, value)| {
            let table = args().text(name).octet(tag).long_text(value).0;
            Content { properties: args().short(0x2000).long_text(&table).0, body: Vec::new() }
        });
    for server in [&gateway, &copy] {
        publish(connect(server, "/"), "amq.headers", "", &messages);
        assert_eq!(server.admin().get("/queues/q")["ready"], 2);
    }
}

#[test]
fn values_that_rabbitmq_accepts_do_not_fail_an_import() {
    let gateway = Gateway::start();
    let queue = |name, arguments: Value| json!({"vhost": "/", "name": name, "arguments": arguments});
    let shovel = |from, to| {
        let value = json!({"src-uri": "amqp://", "src-queue": from, "dest-uri": "amqp://", "dest-queue": to});
        json!({"component": "shovel", "vhost": "/", "name": from, "value": value})
    };
    let definitions = json!({
        "queues": [
            queue("a.b", json!({"x-queue-type": "quorum", "x-delivery-limit": -5})),
            queue("axb", json!({})),
            queue("log", json!({"x-queue-type": "stream"})),
        ],
        "policies": [{"vhost": "/", "name": "p", "pattern": r"^\Qa.b\E$", "definition": {"delivery-limit": -2}}],
        "parameters": [
            {"component": "vhost-limits", "vhost": "/", "name": "limits", "value": {"max-queues": 1}},
            shovel("log", "axb"),
            shovel("axb", "log"),
        ],
    });
    let warnings = json!([
        "vhost '/': 2 queues exceed the limit of 1, so no other can be declared",
        "shovel 'log' in vhost '/': skipped: 'log' is a stream; add a route with topic:log instead",
        "shovel 'axb' in vhost '/': skipped: 'log' is a stream; add a route with topic:log instead",
    ]);
    for path in ["POST /definitions?dry_run=true", "POST /definitions"] {
        assert_eq!(gateway.admin().ok(path, &definitions)["warnings"], warnings);
    }
    let exported = gateway.admin().get("/definitions");
    assert_eq!(exported["policies"][0]["pattern"], r"^a\.b$");
    assert_eq!(exported["parameters"][0]["value"], json!({"max-queues": 1}));
    gateway.admin().get("/queues/axb");
    assert!(gateway.admin().call("POST /queues", &json!({"name": "more"})).0 >= 400);
}

#[test]
fn an_export_keeps_what_policies_match_and_does_not_declare_their_limits() {
    let gateway = Gateway::start();
    let copy = Gateway::start();
    connect(&gateway, "/").declare("q");
    gateway.admin().post("/topics", json!({"name": "t"}));
    let default_age = gateway.admin().get("/topics/t")["age_ms_max"].as_u64().expect("an age");
    gateway
        .admin()
        .put("/policies/q", json!({"pattern": "^q$", "definition": {"delivery-limit": 3, "max-length": 9}}));
    gateway
        .admin()
        .put("/policies/t", json!({"pattern": "^t$", "apply_to": "topics", "definition": {"max-age": "2s"}}));

    copy.admin().ok("POST /definitions", &gateway.admin().get("/definitions"));
    assert_eq!(copy.admin().get("/queues/q")["policy"], "q");
    assert_eq!(copy.admin().get("/topics/t")["age_ms_max"], 2000);
    copy.admin().delete("/policies/t");
    assert_eq!(copy.admin().get("/topics/t")["age_ms_max"], default_age);
}

#[test]
fn a_policy_for_topics_is_exported_for_streams_and_imported_as_it_was() {
    let gateway = Gateway::start();
    let copy = Gateway::start();
    let policy = json!({"pattern": "^t", "apply_to": "topics", "definition": {"max-length-bytes": 4096}});
    for kind in ["policies", "operator-policies"] {
        gateway.admin().ok(&format!("PUT /{kind}/p"), &policy);
    }
    let exported = gateway.admin().get("/definitions");
    assert_eq!(exported["policies"][0]["apply-to"], "streams");
    assert_eq!(exported["parameters"][0]["value"]["apply-to"], "streams");
    copy.admin().ok("POST /definitions", &exported);
    for path in ["/policies/p", "/operator-policies/p"] {
        assert_eq!(copy.admin().get(path), gateway.admin().get(path));
    }
}
