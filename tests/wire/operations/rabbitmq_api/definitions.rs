//! Import and export of definitions.

use harness::amqp_spec::*;
use harness::peers::amqp::Field;
use serde_json::{Value, json};

use super::{Server, column};

/// An export of RabbitMQ 4.2.5.
fn sample() -> Value {
    serde_json::from_str(include_str!("../../../interop/rabbitmq-tools/definitions.json"))
        .expect("valid JSON")
}

/// Imports definitions that start with a byte order mark.
fn import(server: &Server, query: &str, definitions: &Value) -> (u16, Value) {
    let admin = server.0.admin().password("guest", "guest").header("Content-Type", "application/json");
    let response = admin.send_text(&format!("POST /definitions?{query}"), &format!("\u{feff}{definitions}"));
    (response.status, response.json())
}

#[test]
fn sample_imports_repeatably_and_survives_a_restart_and_a_round_trip() {
    let server = Server::start();
    let before = server.0.rabbitmq().expect(200, "GET /definitions", &Value::Null);
    let (status, mut report) = import(&server, "dry_run=true", &sample());
    let changes = report.as_object_mut().and_then(|members| members.remove("changes")).expect("changes");
    assert_eq!(column(&changes, "kind").iter().filter(|kind| **kind == "queue").count(), 4);
    let counts = json!({
        "vhosts": 3, "users": 4, "permissions": 5, "topic_permissions": 1, "policies": 1,
        "operator_policies": 1, "limits": 1, "exchanges": 4, "queues": 5, "bindings": 5,
    });
    let warnings = ["user 'guest': can log in from loopback addresses only"];
    assert_eq!((status, report), (200, json!({"dry_run": true, "counts": counts, "warnings": warnings})));
    assert_eq!(server.0.rabbitmq().expect(200, "GET /definitions", &Value::Null), before);

    server.0.rabbitmq().expect(204, "POST /definitions", &sample());
    let export = server.0.rabbitmq().expect(200, "GET /definitions", &Value::Null);
    let mut imported = sample();
    for queue in imported["queues"].as_array_mut().expect("queues") {
        if queue["arguments"]["x-queue-type"] == "quorum"
            && queue["arguments"].get("x-delivery-limit").is_none()
        {
            queue["framegate_default_delivery_limit"] = json!(true);
        }
    }
    for section in [
        "users",
        "permissions",
        "topic_permissions",
        "parameters",
        "policies",
        "queues",
        "exchanges",
        "bindings",
    ] {
        let exported = export[section].as_array().expect(section);
        let expected = &imported[section];
        let expected = expected.as_array().expect(section);
        assert!(
            exported.len() == expected.len() && expected.iter().all(|entry| exported.contains(entry)),
            "{exported:#?}"
        );
    }
    assert_eq!(import(&server, "", &sample()).1["warnings"], json!(warnings));
    let server = Server(server.0.kill_and_restart());
    assert_eq!(server.0.rabbitmq().expect(200, "GET /definitions", &Value::Null), export);

    let mut client = server.connect_as("shop", "shop-app", "example-app");
    let arguments = [("x-max-priority", Field::Tiny(5)), ("x-message-ttl", Field::Int(86_400_000))];
    client.send_declare(1, "orders.new", DURABLE, &arguments);
    client.expect_method(QUEUE_DECLARE_OK);
    client.publish(1, "shop.events", "refund", 0, NO_PROPERTIES, b"");
    assert!(client.method().summary().starts_with("channel 403"), "the topic permission applies");
    assert_eq!(server.0.rabbitmq().password("shop-watch", "example-watch").fetch("/overview").status, 200);

    server.0.rabbitmq().expect(
        201,
        "PUT /users/recent",
        &json!({"password": "example", "tags": "management"}),
    );
    let copy = Server::start();
    copy.0.rabbitmq().expect(
        204,
        "POST /definitions",
        &server.0.rabbitmq().expect(200, "GET /definitions", &Value::Null),
    );
    assert_eq!(
        copy.0.rabbitmq().expect(200, "GET /definitions", &Value::Null),
        server.0.rabbitmq().expect(200, "GET /definitions", &Value::Null)
    );
    assert_eq!(copy.0.rabbitmq().password("recent", "example").fetch("/whoami").status, 200);
}

#[test]
fn invalid_definitions_change_nothing() {
    let server = Server::start();
    let before = server.0.rabbitmq().expect(200, "GET /definitions", &Value::Null);
    for (pointer, value, expected) in [
        ("/queues/4/vhost", json!("nope"), "queues[4]: vhost 'nope' does not exist"),
        (
            "/queues/4/arguments/x-delivery-limit",
            json!("5"),
            "queue 'orders.paid' in vhost 'shop': invalid arg",
        ),
        ("/queues/2/name", json!("audit.#"), "has a wildcard"),
        (
            "/queues/0/arguments",
            json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "framegate.a2a"}),
            "is reserved",
        ),
        ("/exchanges/3/type", json!("x-random"), "unknown exchange type 'x-random'"),
        ("/bindings/4/destination", json!("gone"), "queue 'gone' does not exist"),
        ("/bindings/0/arguments/x-match", json!("most"), "x-match"),
        ("/policies/0/pattern", json!("("), "policy 'orders' in vhost 'shop'"),
        ("/permissions/3/user", json!("nobody"), "nobody"),
        ("/users/1/password_hash", json!("?"), "users[1]"),
        ("/vhosts/0/metadata/default_queue_type", json!("lazy"), "lazy"),
        ("/bindings", json!({}), "invalid bindings: expected an array"),
    ] {
        let mut definitions = sample();
        *definitions.pointer_mut(pointer).expect(pointer) = value;
        let reason = server.refusal("POST /definitions", definitions);
        assert!(reason.contains(expected), "{pointer}: {reason}");
    }
    let (status, problem) = import(&server, "", &json!({"queues": vec![json!({}); 25]}));
    assert_eq!((status, &problem["code"]), (400, &json!("invalid")));
    assert_eq!(problem["detail"].as_str().and_then(|detail| detail.lines().nth(20)), Some("and 5 more"));
    assert_eq!(server.0.rabbitmq().expect(200, "GET /definitions", &Value::Null), before);
}

#[test]
fn import_into_one_vhost_reports_what_it_does_not_enforce() {
    let server = Server::start();
    server.0.rabbitmq().expect(201, "PUT /queues/billing/kept", &json!({}));
    let mut client = server.connect("billing");
    client.send_declare(1, "private", EXCLUSIVE, &[]);
    client.expect_method(QUEUE_DECLARE_OK);
    let definitions = json!({
        "users": [{"name": "ann"}],
        "parameters": [{"component": "shovel", "name": "s", "value": {"src-uri": "amqp://user:secret@host"}}],
        "policies": [{"name": "ha", "pattern": "", "definition": {"ha-mode": "all"}}],
        "queues": [
            {"name": "kept", "durable": true},
            {"name": "lazy", "vhost": "elsewhere", "durable": true, "arguments": {"x-queue-mode": "lazy"}},
            {"name": "amq.gen-1", "durable": true},
        ],
        "bindings": [{"source": "amq.rabbitmq.event", "destination": "lazy", "destination_type": "queue"}],
    });
    let (status, problem) = import(&server, "vhost=billing", &definitions);
    assert!(
        status == 400 && problem.to_string().contains("cannot change durable from false to true"),
        "{problem}"
    );
    let (status, report) = import(&server, "vhost=billing&keep_policies=true", &definitions);
    assert_eq!(status, 200, "{report}");
    assert_eq!(
        report["warnings"],
        json!([
            "users: skipped, because the import is limited to one vhost",
            "policy 'ha' in vhost 'billing': the key ha-mode is not enforced",
            "queue 'kept' in vhost 'billing': kept as it is, because it exists with other settings",
            "queue 'lazy' in vhost 'billing': the argument x-queue-mode is not enforced \
             (not supported by this queue type)",
            "queue 'amq.gen-1' in vhost 'billing': skipped, because the name is reserved",
            "binding of 'lazy' to 'amq.rabbitmq.event' in vhost 'billing': skipped, because exchange \
             'amq.rabbitmq.event' does not exist",
            "shovel 's' in vhost 'billing': skipped: it has neither src-queue nor src-exchange",
        ])
    );
    let export = server.0.rabbitmq().expect(200, "GET /definitions/billing", &Value::Null);
    assert_eq!(column(&export["queues"], "name"), ["kept", "lazy"]);
    assert_eq!(column(&export["queues"], "durable"), [false, true]);
    assert!(export.get("users").is_none() && export["queues"][0].get("vhost").is_none(), "{export}");
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /definitions", &Value::Null)["queues"], "vhost"),
        ["billing", "billing"]
    );
}
