//! Users, vhosts, permissions and their limits.

use harness::amqp_spec::*;
use harness::peers::amqp::args;
use harness::wait_until;
use serde_json::{Value, json};

use super::{Server, column};

/// The password `example` with the salt 01 02 03 04.
const HASH: &str = "AQIDBNqPWfLAx13X5LdOjl1zwluJG4uJHJr0NhW9OfRzXA2A";

fn add_ann(server: &Server) {
    server.0.rabbitmq().expect(
        201,
        "PUT /users/ann",
        &json!({"password_hash": HASH, "tags": "management, x"}),
    );
    server.0.rabbitmq().expect(
        201,
        "PUT /permissions/billing/ann",
        &json!({"configure": "ann", "write": "", "read": ".*"}),
    );
}

#[test]
fn stored_user_logs_in_until_it_is_deleted() {
    let server = Server::start();
    add_ann(&server);
    server.0.rabbitmq().expect(204, "PUT /users/ann", &json!({"tags": ["management"]}));
    let whoami = server.0.rabbitmq().password("ann", "example").fetch("/whoami").json();
    assert_eq!(whoami, json!({"name": "ann", "tags": ["management"]}));
    assert_eq!(server.0.rabbitmq().password("ann", "wrong").fetch("/whoami").status, 401);
    assert_eq!(
        column(&server.0.rabbitmq().password("ann", "example").fetch("/vhosts").json(), "name"),
        ["billing"]
    );
    assert_eq!(
        server
            .0
            .rabbitmq()
            .password("ann", "example")
            .send_text("PUT /queues/billing/for.ann.only", "")
            .status,
        201
    );
    assert_eq!(
        server.0.rabbitmq().password("ann", "example").send_text("PUT /queues/billing/other", "").status,
        401
    );
    server.0.rabbitmq().expect(400, "PUT /users/bob", &json!({"password_hash": "not base64"}));
    server.0.rabbitmq().expect(
        400,
        "PUT /permissions/nope/ann",
        &json!({"configure": "", "write": "", "read": ""}),
    );
    server.0.rabbitmq().expect(
        400,
        "PUT /permissions/billing/ann",
        &json!({"configure": "(", "write": "", "read": ""}),
    );

    let mut client = server.connect_as("billing", "ann", "example");
    server.0.rabbitmq().expect(204, "DELETE /users/ann", &Value::Null);
    assert!(client.method().summary().starts_with("connection 320 CONNECTION_FORCED - "));
}

#[test]
fn a_permission_for_guest_ends_anonymous_access_with_a_warning() {
    let server = Server::start();
    let anonymous = || server.0.admin().fetch("/queues").status;
    assert_eq!(anonymous(), 200);
    let permission = r#"{"configure": ".*", "write": ".*", "read": ".*"}"#;
    assert!(
        server
            .0
            .rabbitmq()
            .password("guest", "guest")
            .send_text("PUT /permissions/billing/guest", permission)
            .status
            < 300
    );
    assert_eq!(anonymous(), 401);
    wait_until("the warning", || server.0.log().contains("'guest' is now a stored user").then_some(()));
}

#[test]
fn default_queue_type_applies_to_durable_queues_without_a_type() {
    let server = Server::start();
    server.0.rabbitmq().expect(
        201,
        "PUT /vhosts/ledger",
        &json!({"default_queue_type": "quorum", "tags": "a,b"}),
    );
    server.0.rabbitmq().expect(400, "PUT /vhosts/ledger", &json!({"default_queue_type": "lazy"}));
    assert_eq!(
        server.0.rabbitmq().expect(200, "GET /vhosts/ledger", &Value::Null)["tags"],
        json!(["a", "b"])
    );
    let mut client = server.connect("ledger");
    client.declare("a");
    client.send_declare(1, "b", EXCLUSIVE | DURABLE, &[]);
    client.expect_method(QUEUE_DECLARE_OK);
    server.0.rabbitmq().expect(201, "PUT /queues/ledger/c", &json!({"durable": true}));
    server.0.rabbitmq().expect(
        201,
        "PUT /queues/ledger/d",
        &json!({"durable": true, "arguments": {"x-queue-type": "classic"}}),
    );
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /queues/ledger", &Value::Null), "type"),
        ["quorum", "classic", "quorum", "classic"]
    );
}

#[test]
fn channel_limit_counts_all_connections_of_a_user() {
    let server = Server::start();
    add_ann(&server);
    let mut first = server.connect_as("billing", "ann", "example");
    server.0.rabbitmq().expect(204, "PUT /user-limits/ann/max-channels", &json!({"value": 2}));
    assert_eq!(
        server.0.rabbitmq().expect(200, "GET /user-limits", &Value::Null),
        json!([{"user": "ann", "value": {"max-channels": 2}}])
    );
    let mut second = server.connect_as("billing", "ann", "example");
    second.send_method(2, CHANNEL_OPEN, args().text(""));
    let close = second.method().summary();
    assert!(close.starts_with("connection 530") && close.contains("user limit of (2)"), "{close}");
    first.open(2);
    server.0.rabbitmq().expect(400, "PUT /user-limits/ann/max-queues", &json!({"value": 2}));
}

#[test]
fn vhost_connection_limit_counts_open_connections() {
    let server = Server::start();
    let first = server.connect("billing");
    server.0.rabbitmq().expect(204, "PUT /vhost-limits/billing/max-connections", &json!({"value": 1}));
    let close = server.log_in("billing", "guest", "guest").method().summary();
    assert!(close.starts_with("connection 530") && close.contains("connection limit (1)"), "{close}");
    drop(first);
    wait_until("a free connection", || {
        (server.log_in("billing", "guest", "guest").method().id == CONNECTION_OPEN_OK).then_some(())
    });
}
