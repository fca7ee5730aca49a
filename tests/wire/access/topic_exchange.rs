//! Permissions on topics do not extend to `amq.topic`, which reaches every topic.

use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, Field, args};
use harness::{Gateway, Options};
use serde_json::json;

use super::fixture::Fixture;

#[test]
fn publishing_through_amq_topic_needs_a_permission_on_the_exchange() {
    let fixture = Fixture::empty();
    fixture.gateway.http().token("alice").post("/v1/topics/alice.topic/events", json!({"from": "alice"}));
    let message = |user: &str| json!({"exchangeName": "amq.topic", "routingKey": "alice.topic", "body": {"from": user}});
    assert_eq!(fixture.messagex("bob").fails("PUBLISH", message("bob")), "FORBIDDEN");
    fixture.messagex("root").ok("PUBLISH", message("root"));
    let topic = fixture.gateway.admin().token("root").get("/topics/alice.topic");
    assert_eq!(topic["events"], 2);
}

const RESTRICTED_USER: &str = r#"
[[auth.users]]
name = "bob"
password = "pw"
permissions = [{ configure = ".*", write = ".*", read = ".*" }]
topic_permissions = [{ write = 'bob\..*', read = 'news\..*' }]
"#;

#[test]
fn topic_permissions_restrict_every_route_into_and_out_of_the_exchange() {
    let gateway = Gateway::start_with(Options::default().config(RESTRICTED_USER));
    let is_allowed = |action: &dyn Fn(&mut Amqp)| {
        let mut client = Amqp::login_as(&gateway.address("amqp"), "/", b"\0bob\0pw");
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        client.declare("q");
        action(&mut client);
        // The next method is the reply to the action or to `basic.qos`, or the close of the channel if access
        // was refused.
        client.send_method(1, BASIC_QOS, args().long(0).short(1).octet(0));
        !client.method().summary().contains("ACCESS_REFUSED")
    };
    let publish =
        |exchange, key| is_allowed(&|client| client.publish(1, exchange, key, 0, NO_PROPERTIES, b""));
    assert!(publish("amq.topic", "bob.a") && publish("amq.direct", "alice.a"));
    assert!(!publish("amq.topic", "alice.a"));

    let cc = args().octet(b'S').long_text(b"alice.a").0;
    let properties =
        args().short(property::HEADERS).long_text(&args().text("CC").octet(b'A').long_text(&cc).0).0;
    assert!(!is_allowed(&|client| client.publish(1, "amq.topic", "bob.a", 0, &properties, b"")));

    let can_bind = |method, target, source, key| {
        is_allowed(&|client| {
            client.send_method(
                1,
                method,
                args().short(0).text(target).text(source).text(key).octet(0).table(&[]),
            );
        })
    };

    assert!(can_bind(QUEUE_BIND, "q", "amq.topic", "news.#"));
    assert!(!can_bind(QUEUE_BIND, "q", "amq.topic", "#"));
    assert!(!can_bind(EXCHANGE_BIND, "amq.fanout", "amq.topic", "alice.a"));
    assert!(!can_bind(EXCHANGE_BIND, "amq.topic", "amq.fanout", "bob.a"));

    let can_dead_letter = |key: Option<&'static str>| {
        let mut arguments = vec![("x-dead-letter-exchange", Field::Text("amq.topic"))];
        arguments.extend(key.map(|key| ("x-dead-letter-routing-key", Field::Text(key))));
        is_allowed(&|client| client.send_declare(1, "", 0, &arguments))
    };
    assert_eq!([Some("bob.a"), Some("alice.a"), None].map(can_dead_letter), [true, false, false]);

    let alternate = [("alternate-exchange", Field::Text("amq.topic"))];
    assert!(!is_allowed(&|client| client.send_method(
        1,
        EXCHANGE_DECLARE,
        args().short(0).text("x").text("direct").octet(0).table(&alternate)
    )));
}
