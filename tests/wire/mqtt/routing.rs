//! A session counts as a route only for the messages that it can receive.

use harness::amqp_spec::{BASIC_RETURN, CONNECTION_OPEN_OK, MANDATORY, PERSISTENT};
use harness::peers::amqp::Amqp;
use harness::peers::mqtt::*;
use harness::{Gateway, wait_until};
use serde_json::json;

use super::permissions::{USERS, root};
use super::{start, subscriber};

fn start_with_alternate_exchange() -> Gateway {
    let gateway = start(USERS);
    let policy = json!({"pattern": r"^amq\.topic$", "definition": {"alternate-exchange": "amq.fanout"}});
    gateway.admin().token("root").ok("PUT /policies/p", &policy);
    gateway.admin().token("root").post("/queues", json!({"name": "rest"}));
    let binding = json!({"exchange": "amq.fanout", "queue": "rest", "key": ""});
    gateway.admin().token("root").ok("POST /bindings", &binding);
    gateway
}

fn amqp(gateway: &Gateway, user: &str) -> Amqp {
    let mut client = Amqp::login_as(&gateway.address("amqp"), "/", format!("\0{user}\0{user}").as_bytes());
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    client
}

/// Publishes a message, and returns whether it reaches the alternate exchange.
fn takes_alternate(gateway: &Gateway, topic: &str) -> bool {
    let count = || gateway.admin().token("root").get("/queues/rest")["ready"].as_u64();
    let before = count().expect("a count");
    root().open(gateway).publish(&message(topic, "x"));
    count() == Some(before + 1)
}

#[test]
fn forbidden_message_takes_the_alternate_exchange() {
    for filter in ["#", "$share/g/#"] {
        let gateway = start_with_alternate_exchange();
        let check =
            |gateway: &Gateway| ["users/ann/t", "users/bob/t"].map(|key| takes_alternate(gateway, key));
        let _ann = subscriber(&gateway, &v5("ann").stored().with_login("ann", "ann"), filter, 1);
        assert_eq!(check(&gateway), [false, true], "{filter}");

        let gateway = gateway.kill_and_restart();
        assert_eq!(check(&gateway), [false, true], "{filter}");
        let mut unrestricted = subscriber(&gateway, &root(), filter, 1);
        assert_eq!(check(&gateway), [false, false], "{filter}");
        unrestricted.unsubscribe(filter);
        assert_eq!(check(&gateway), [false, true], "{filter}");
    }
}

#[test]
fn qos_0_subscription_is_a_route_only_while_its_client_is_online() {
    let gateway = start_with_alternate_exchange();
    let connect = Connect { client_id: "c".to_owned(), ..root() }.stored();
    let check = |gateway: &Gateway| ["kept", "other"].map(|topic| takes_alternate(gateway, topic));
    let mut client = subscriber(&gateway, &connect, "#", 1);
    client.subscribe("#", 0);
    client.subscribe("kept", 1);
    assert_eq!(check(&gateway), [false, false]);
    drop(client);
    wait_until("the session to be offline", || (check(&gateway) == [false, true]).then_some(()));

    let gateway = gateway.kill_and_restart();
    assert_eq!(check(&gateway), [false, true]);
    let _client = connect.resume(&gateway);
    assert_eq!(check(&gateway), [false, false]);
}

#[test]
fn forbidden_message_is_returned_to_a_mandatory_publisher() {
    for filter in ["#", "$share/g/#"] {
        let gateway = start(USERS);
        let mut ann = subscriber(&gateway, &v5("").with_login("ann", "ann"), filter, 1);
        let mut publisher = amqp(&gateway, "writer");
        for key in ["users.ann.t", "users.bob.t"] {
            publisher.publish(1, "amq.topic", key, MANDATORY, PERSISTENT, key.as_bytes());
        }
        assert_eq!(ann.take().body(), "users.ann.t");
        publisher.expect_method(BASIC_RETURN);
        assert_eq!(publisher.content().body, b"users.bob.t");
    }
}
