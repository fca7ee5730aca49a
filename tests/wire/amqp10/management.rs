//! What the management link and RabbitMQ's HTTP API report.

use harness::peers::amqp::v1::{Amqp10, Value, string};
use harness::{Gateway, Options};

#[test]
fn a_connection_is_listed_with_its_container_id() {
    let gateway = Gateway::start_with(Options::default().config("listeners.amqp-http.addr = '127.0.0.1:0'"));
    let _client = Amqp10::connect(&gateway);
    let connections = gateway.rabbitmq().expect(200, "GET /connections", &serde_json::Value::Null);
    assert_eq!(connections[0]["container_id"], "tests");
}

#[test]
fn a_stream_is_described_with_its_declared_arguments() {
    let gateway = Gateway::start();
    let mut client = Amqp10::connect(&gateway);
    // The server answers with an `int`.
    let int = |number: i32| Value::Encoded([&[0x71][..], &number.to_be_bytes()].concat());
    let declared = [
        ("x-queue-type", string("stream")),
        ("x-max-age", string("3600s")),
        ("x-max-length-bytes", int(1_000_000)),
        ("x-stream-max-segment-size-bytes", int(500_000)),
    ];
    let address = client.declare("log", &declared);
    let info = client.manage("GET", &address, Value::Null).unwrap();
    for (name, value) in &declared {
        assert_eq!(info.get("arguments").get(name), value, "{name}");
    }
}
