//! The defaults of an import.

use serde_json::{Value, json};

use super::{amqp, call, publish, queue, send, start};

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
    call(&gateway, "POST /api/definitions", &definitions);
    call(&gateway, "PUT /api/queues/%2F/put", &json!({}));
    call(&gateway, "PUT /api/exchanges/%2F/put", &json!({"type": "fanout"}));
    amqp(&gateway).declare("q");
    publish(&gateway, "x", "");

    let gateway = gateway.kill_and_restart();
    publish(&gateway, "x", "");
    assert_eq!(queue(&gateway, "q")["messages"], 2);
    assert_eq!(queue(&gateway, "quorum")["type"], "quorum");
    for path in ["queues/%2F/transient", "queues/%2F/put", "exchanges/%2F/put"] {
        assert_eq!(send(&gateway, &format!("GET /api/{path}"), &Value::Null).status, 404, "{path}");
    }
}
