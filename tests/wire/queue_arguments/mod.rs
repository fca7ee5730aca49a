//! Queue arguments, the selection of policies, and the defaults of an import.

mod declared;
mod import;
mod policies;
mod protocols;
mod stomp;

use harness::amqp_spec::{DURABLE, QUEUE_DECLARE_OK};
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field};
use harness::{Gateway, Options};
use serde_json::{Value, json};

fn start() -> Gateway {
    let options = Options::default().config("listeners.amqp-http.addr = '127.0.0.1:0'");
    Gateway::start_with(with_optional_listeners(options))
}

fn amqp(gateway: &Gateway) -> Amqp {
    Amqp::connect(&gateway.address("amqp"))
}

/// Declares a durable queue, and returns the error text if that fails.
type Declare = fn(&Gateway, &str, &Value) -> Result<(), String>;

fn over_amqp(gateway: &Gateway, name: &str, arguments: &Value) -> Result<(), String> {
    let field = |value: &Value| match value {
        Value::Bool(flag) => Field::Bool(*flag),
        Value::String(text) => Field::Text(text.clone().leak()),
        number => Field::Long(number.as_i64().expect("an integer")),
    };
    let members = arguments.as_object().expect("an object");
    let table: Vec<_> = members.iter().map(|(name, value)| (name.as_str(), field(value))).collect();
    let mut client = amqp(gateway);
    client.send_declare(1, name, DURABLE, &table);
    let reply = client.method();
    if reply.id == QUEUE_DECLARE_OK { Ok(()) } else { Err(reply.summary()) }
}

fn over_messagex(gateway: &Gateway, name: &str, arguments: &Value) -> Result<(), String> {
    let payload = json!({"name": name, "durable": true, "arguments": arguments});
    let result = MessageX::connect(&gateway.address("messagex")).call("QUEUE_DECLARE", payload);
    result.map(drop).map_err(|failure| format!("{failure:?}"))
}

fn over_http(gateway: &Gateway, name: &str, arguments: &Value) -> Result<(), String> {
    let body = json!({"durable": true, "arguments": arguments});
    let response = gateway.rabbitmq().send(&format!("PUT /queues/%2F/{name}"), &body);
    if response.status < 300 { Ok(()) } else { Err(response.text()) }
}

const PROTOCOLS: [(&str, Declare); 3] =
    [("amqp", over_amqp), ("messagex", over_messagex), ("http", over_http)];

#[track_caller]
fn queue(gateway: &Gateway, name: &str) -> Value {
    gateway.rabbitmq().get(&format!("/queues/%2F/{name}"))
}

#[track_caller]
fn put_queue(gateway: &Gateway, name: &str, arguments: &Value) {
    gateway.rabbitmq().put(&format!("/queues/%2F/{name}"), json!({"durable": true, "arguments": arguments}));
}

/// Publishes a persistent message, which must be routed.
#[track_caller]
fn publish(gateway: &Gateway, exchange: &str, key: &str) {
    let message = json!({"routing_key": key, "payload": "x", "properties": {"delivery_mode": 2}});
    assert_eq!(
        gateway.rabbitmq().ok(&format!("POST /exchanges/%2F/{exchange}/publish"), &message)["routed"],
        true
    );
}
