//! What NServiceBus and rabbitmqadmin v2 require. The values are those of RabbitMQ 4.2.5.

use harness::amqp_spec::{DURABLE, QUEUE_DECLARE_OK};
use harness::peers::amqp::Field;
use harness::wait_until;
use serde_json::{Value, json};

use super::{Server, column};

#[test]
fn nservicebus_verifies_the_broker_and_lifts_the_delivery_limit() {
    let server = Server::start();
    assert_eq!(server.0.rabbitmq().expect(200, "GET /overview", &Value::Null)["disable_stats"], false);
    let flags = server.0.rabbitmq().expect(200, "GET /feature-flags?columns=name,state", &Value::Null);
    assert!(
        flags.as_array().expect("an array").contains(&json!({"name": "stream_queue", "state": "enabled"}))
    );

    server.0.rabbitmq().expect(
        201,
        "PUT /queues/%2F/sales",
        &json!({"durable": true, "arguments": {"x-queue-type": "quorum"}}),
    );
    let columns = "queues/%2F/sales?columns=delivery_limit,effective_policy_definition";
    assert_eq!(
        server.0.rabbitmq().expect(200, &format!("GET /{columns}"), &Value::Null),
        json!({"delivery_limit": "unlimited", "effective_policy_definition": {}})
    );
    let definition = json!({"delivery-limit": 100_000});
    let policy =
        json!({"pattern": "^sales$", "apply-to": "quorum_queues", "definition": definition, "priority": 0});
    server.0.rabbitmq().expect(201, "PUT /policies/%2F/nsb.sales.delivery-limit", &policy);

    let server = Server(server.0.kill_and_restart());
    assert_eq!(
        server.0.rabbitmq().expect(200, &format!("GET /{columns}"), &Value::Null),
        json!({"delivery_limit": 100_000, "effective_policy_definition": definition})
    );
    let export = server.0.rabbitmq().expect(200, "GET /definitions", &Value::Null);
    assert_eq!(export["policies"][0]["definition"], definition);
    server.0.rabbitmq().expect(204, "POST /definitions", &export);
}

#[test]
fn consumers_and_channels_have_the_members_that_typed_clients_require() {
    let server = Server::start();
    let mut client = server.connect("billing");
    client.declare("plain");
    client.send_declare(1, "slow", DURABLE, &[("x-consumer-timeout", Field::Int(7_200_000))]);
    client.expect_method(QUEUE_DECLARE_OK);
    client.consume("plain", "a", 0);
    client.consume("slow", "b", 0);
    assert_eq!(
        server.0.rabbitmq().expect(
            200,
            "GET /consumers?sort=consumer_tag&columns=arguments,consumer_timeout",
            &Value::Null
        ),
        json!([{"arguments": {}, "consumer_timeout": 1_800_000}, {"arguments": {}, "consumer_timeout": 7_200_000}])
    );
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /channels", &Value::Null), "messages_unconfirmed"),
        [0]
    );
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /nodes", &Value::Null), "being_drained"),
        [false]
    );
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /queues/detailed", &Value::Null), "name"),
        ["plain", "slow"]
    );
    let overview = server.0.rabbitmq().expect(200, "GET /overview", &Value::Null);
    assert!(overview["erlang_full_version"].is_string() && overview["statistics_db_event_queue"].is_u64());
}

#[test]
fn churn_counts_all_shards_and_the_channels_of_a_lost_connection() {
    let server = Server::start();
    let before = server.0.rabbitmq().expect(200, "GET /overview", &Value::Null)["churn_rates"].clone();
    for vhost in ["/", "billing"] {
        let mut client = server.connect(vhost);
        client.declare("q");
        client.declare("q");
    }
    // Like an AMQP handshake, the greeting and `AUTH` of a MessageX SDK are two logins on one socket.
    drop(crate::messagex::sdk::log_in(&server.0));
    server.0.rabbitmq().expect(204, "DELETE /queues/billing/q", &Value::Null);
    let expected = [
        ("connection_created", 3),
        ("connection_closed", 3),
        ("channel_created", 2),
        ("channel_closed", 2),
        ("queue_declared", 4),
        ("queue_created", 2),
        ("queue_deleted", 1),
    ];
    wait_until("the counters", || {
        let now = server.0.rabbitmq().expect(200, "GET /overview", &Value::Null)["churn_rates"].clone();
        let grew =
            |(name, by): &(&str, u64)| now[name].as_u64() == before[name].as_u64().map(|count| count + by);
        expected.iter().all(grew).then_some(())
    });
}

#[test]
fn a_failed_listener_check_says_what_is_missing() {
    let server = Server::start();
    assert_eq!(
        server.0.rabbitmq().expect(503, "GET /health/checks/port-listener/1", &Value::Null)["missing"],
        1
    );
    let request = "GET /health/checks/protocol-listener/amqp,amqp10,amqp1.0,ldap";
    let failure = server.0.rabbitmq().expect(503, request, &Value::Null);
    assert_eq!(failure["missing"], json!(["ldap"]));
    assert!(failure["protocols"].as_array().expect("an array").contains(&json!("amqp")));
}

#[test]
fn users_are_deleted_in_bulk_and_the_cluster_name_is_a_global_parameter() {
    let server = Server::start();
    let users =
        ["guest", "ann", "bob"].map(|name| json!({"name": name, "password": name, "tags": "administrator"}));
    let permission = json!({"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"});
    server.0.rabbitmq().expect(
        204,
        "POST /definitions",
        &json!({"users": users, "permissions": [permission]}),
    );
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /users/without-permissions", &Value::Null), "name"),
        ["ann", "bob"]
    );
    server.0.rabbitmq().expect(204, "POST /users/bulk-delete", &json!({"users": ["ann", "nobody"]}));
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /users", &Value::Null), "name"),
        ["bob", "guest"]
    );
    assert!(server.refusal("POST /users/bulk-delete", json!({"users": "bob"})).contains("invalid users"));

    server.0.rabbitmq().expect(204, "PUT /global-parameters/cluster_name", &json!({"value": "east"}));
    assert_eq!(
        server.0.rabbitmq().expect(200, "GET /global-parameters", &Value::Null),
        json!([{"name": "cluster_name", "value": "east"}])
    );
    assert!(server.refusal("PUT /global-parameters/other", json!({"value": 1})).contains("'other'"));
}

#[test]
fn definitions_are_uploaded_as_a_form() {
    let server = Server::start();
    let upload = |body: &str| {
        let content_type = ("Content-Type", "Multipart/Form-Data; charset=utf-8; boundary=\"b=1\"");
        let headers = [("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q="), content_type];
        server
            .0
            .http_on("amqp-http")
            .headers(&headers)
            .send_bytes("POST /api/definitions/billing", body.as_bytes())
    };
    let other = "--b=1\r\nContent-Disposition: form-data; name=\"note\"; filename=\"file\"\r\n\r\n{}\r\n";
    let file = "--b=1\r\nContent-Disposition: form-data; name=\"file\"; filename=\"d.json\"\r\n\
                Content-Type: application/json\r\n\r\n{\"queues\": [{\"name\": \"q\"}]}\r\n";
    for incomplete in [format!("{other}--b=1--\r\n"), format!("{other}{file}"), String::new()] {
        let response = upload(&incomplete);
        assert!(
            response.status == 400 && response.text().contains("field named file"),
            "{}",
            response.text()
        );
    }
    assert_eq!(server.0.rabbitmq().expect(200, "GET /queues", &Value::Null), json!([]));
    assert_eq!(upload(&format!("{other}{file}--b=1--\r\n")).status, 204);
    assert_eq!(column(&server.0.rabbitmq().expect(200, "GET /queues/billing", &Value::Null), "name"), ["q"]);
}
