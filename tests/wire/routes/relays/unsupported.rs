//! `framegate import rabbitmq --from` on a RabbitMQ that uses features which framegate lacks.

use harness::Gateway;
use harness::gateway::run;
use harness::receiver::{Reaction, Receiver};
use serde_json::{Value, json};

/// Imports from a management API that answers each of the `paths` with its value, and any other with an empty list.
fn import(gateway: &Gateway, paths: Value, flags: &[&str]) -> (Option<i32>, String, String) {
    let rabbit = Receiver::with_all(move |request| {
        let path = request.path.split('?').next().unwrap_or_default();
        let body = paths.get(path).map_or_else(|| "[]".to_owned(), Value::to_string);
        Reaction::Respond(200, "Content-Type: application/json\r\n".to_owned(), body.into_bytes())
    });
    let from = format!("http://guest:guest@{}", rabbit.address());
    let to = gateway.address("http");
    run(&[&["import", "rabbitmq", "--from", &from, "--url", &to], flags].concat(), &[], gateway.home())
}

#[test]
fn clients_of_missing_protocols_are_named_once_for_each_protocol() {
    let gateway = Gateway::start();
    let connections = [
        ("Web AMQP 1-0", "bob", "/"),
        ("Web AMQP 1-0", "ann", "/"),
        ("Web AMQP 1-0", "ann", "/"),
        ("stream", "eve", "logs"),
        ("AMQP 0-9-1", "joe", "/"),
        ("AMQP 1-0", "joe", "/"),
        ("MQTT 5-0", "joe", "/"),
    ];
    let rows = connections
        .map(|(protocol, user, vhost)| json!({"protocol": protocol, "user": user, "vhost": vhost}));
    let paths = json!({"/api/definitions": {}, "/api/definitions/%2F": {}, "/api/connections": rows});
    let expected = [
        r#"user "ann", user "bob": connected over the protocol "Web AMQP 1-0""#,
        r#"user "eve": connected over the protocol "stream""#,
    ];
    for (flags, count) in [(&["--dry-run"][..], 2), (&["--vhost", "/"][..], 1)] {
        let (code, _, error) = import(&gateway, paths.clone(), flags);
        assert_eq!((code, error.matches("connected over").count()), (Some(0), count), "{error}");
        assert!(
            expected[..count].iter().all(|text| error.contains(text)) && !error.contains("joe"),
            "{error}"
        );
    }
}

#[test]
fn an_exchange_of_an_unknown_type_is_skipped_with_its_bindings() {
    let gateway = Gateway::start();
    let bind = |vhost, source, kind, destination| {
        json!({
            "vhost": vhost, "source": source, "destination_type": kind, "destination": destination,
            "routing_key": "", "arguments": {},
        })
    };
    let kept = [bind("/", "plain", "queue", "rpc"), bind("other", "rpc", "exchange", "amq.fanout")];
    let definitions = json!({
        "vhosts": [{"name": "other"}],
        "exchanges": [
            {"vhost": "/", "name": "rpc", "type": "x-local-random"},
            {"vhost": "/", "name": "later", "type": "x-delayed-message", "arguments": {"x-delayed-type": "x-random"}},
            {"vhost": "/", "name": "plain", "type": "fanout"},
            {"vhost": "other", "name": "rpc", "type": "fanout"},
        ],
        "queues": [{"vhost": "/", "name": "rpc"}],
        "bindings": [bind("/", "rpc", "queue", "rpc"), bind("/", "plain", "exchange", "rpc"), kept[0], kept[1]],
    });
    let (code, _, error) = import(&gateway, json!({"/api/definitions": definitions}), &[]);
    assert_eq!((code, error.matches("skipped with its bindings").count()), (Some(0), 2), "{error}");
    assert!(error.contains(r#"exchange "rpc" in vhost "/""#) && error.contains("x-local-random"), "{error}");
    assert_eq!(gateway.admin().get("/definitions")["bindings"], json!(kept));
}

#[test]
fn a_queue_that_dead_letters_to_a_skipped_exchange_moves_only_once_that_is_replaced() {
    let gateway = Gateway::start();
    let queue = json!({
        "vhost": "/", "name": "q", "durable": true, "arguments": {"x-dead-letter-exchange": "dead"},
        "messages": 1, "effective_policy_definition": {},
    });
    let exchanges = |kind| json!([{"vhost": "/", "name": "dead", "type": kind}]);
    let paths = json!({
        "/api/definitions/%2F": {"queues": [queue], "exchanges": exchanges("x-local-random")},
        "/api/queues/%2F": [queue],
        "/api/users/guest/permissions": [{"vhost": "/"}],
    });
    let broker = super::url(&gateway);
    let flags = ["--vhost", "/", "--move-messages", "--dry-run", "--broker-url", &broker];
    let (code, out, error) = import(&gateway, paths.clone(), &flags);
    assert!(code == Some(1) && out.contains(r#"dead-letter exchange "dead" was skipped"#), "{out} {error}");
    gateway.admin().ok("POST /definitions", &json!({"exchanges": exchanges("fanout")}));
    let (code, out, error) = import(&gateway, paths, &flags);
    assert!(code == Some(0) && out.contains("would be drained"), "{out} {error}");
}
