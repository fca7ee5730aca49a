//! The defaults of an import.

use serde_json::json;

use super::{amqp, over_amqp, publish, queue, start};

#[test]
fn an_import_defaults_to_durable() {
    let gateway = start();
    let definitions = json!({
        "queues": [
            {"vhost": "/", "name": "q"},
            {"vhost": "/", "name": "quorum", "arguments": {"x-queue-type": "quorum"}},
            {"vhost": "/", "name": "transient", "durable": false},
        ],
        "exchanges": [{"vhost": "/", "name": "x", "type": "fanout"}],
        "bindings": [{"vhost": "/", "source": "x", "destination": "q", "destination_type": "queue"}],
    });
    gateway.rabbitmq().ok("POST /definitions", &definitions);
    gateway.rabbitmq().put("/queues/%2F/put", json!({}));
    gateway.rabbitmq().put("/exchanges/%2F/put", json!({"type": "fanout"}));
    amqp(&gateway).declare("q");
    publish(&gateway, "x", "");

    let gateway = gateway.kill_and_restart();
    publish(&gateway, "x", "");
    assert_eq!(queue(&gateway, "q")["messages"], 2);
    assert_eq!(queue(&gateway, "quorum")["type"], "quorum");
    for path in ["queues/%2F/transient", "queues/%2F/put", "exchanges/%2F/put"] {
        assert_eq!(gateway.rabbitmq().fetch(&format!("/{path}")).status, 404, "{path}");
    }
}

#[test]
fn a_quorum_queue_has_a_default_delivery_limit_if_it_dead_letters_or_comes_from_rabbitmq_4() {
    let gateway = start();
    let none = json!({});
    let unlimited = json!("unlimited");
    let cases = [
        ("four", "4.2.5", &none, &none, &json!(20)),
        ("three", "3.13.7", &none, &none, &unlimited),
        ("argument", "3.13.7", &json!({"x-dead-letter-exchange": "x"}), &none, &json!(20)),
        ("policy", "3.13.7", &none, &json!({"dead-letter-exchange": "x"}), &json!(20)),
        ("declined", "4.2.5", &json!({"x-delivery-limit": -1}), &none, &unlimited),
        ("lifted", "4.2.5", &none, &json!({"delivery-limit": -1}), &unlimited),
        ("raised", "4.2.5", &none, &json!({"delivery-limit": 50}), &json!(50)),
    ];
    for (name, version, arguments, policy, limit) in cases {
        let mut arguments = arguments.clone();
        arguments["x-queue-type"] = json!("quorum");
        let queues = json!([{"vhost": "/", "name": name, "arguments": arguments}]);
        gateway.rabbitmq().post("/definitions", json!({"rabbit_version": version, "queues": queues}));
        if *policy != none {
            gateway
                .rabbitmq()
                .put(&format!("/policies/%2F/{name}"), json!({"pattern": name, "definition": policy}));
        }
        assert_eq!(over_amqp(&gateway, name, &arguments), Ok(()), "{name}");
        publish(&gateway, "amq.default", name);
        let get = json!({"count": 1, "ackmode": "reject_requeue_true", "encoding": "auto"});
        let route = format!("POST /queues/%2F/{name}/get");
        let deliveries = (0..22).filter(|_| gateway.rabbitmq().ok(&route, &get) != json!([])).count();
        assert_eq!(deliveries, if *limit == 20 { 21 } else { 22 }, "{name}");
        let row = queue(&gateway, name);
        assert_eq!([&row["delivery_limit"], &row["arguments"]], [limit, &arguments], "{name}");
    }

    let export = gateway.rabbitmq().get("/definitions/%2F");
    gateway.rabbitmq().delete("/queues/%2F/four");
    gateway.rabbitmq().ok("POST /definitions/%2F", &export);
    assert_eq!(queue(&gateway, "four")["delivery_limit"], 20, "an export keeps the limit");
    gateway
        .rabbitmq()
        .post("/definitions/%2F", json!({"rabbit_version": "4.2.5", "queues": export["queues"]}));
    assert_eq!(queue(&gateway, "three")["delivery_limit"], unlimited, "an existing queue gets no limit");
}
