//! Logins, vhosts, and the problems that refusals cause.

use harness::login::Login;
use harness::peers::amqp::v1::{AMQP_HEADER, Amqp10, Message, SASL_HEADER, code, source, string, target};
use harness::problems::{self, ROOT, includes};
use harness::{Gateway, Options, wait_until};
use serde_json::json;

#[test]
fn a_client_may_skip_sasl_only_where_anonymous_logins_are_allowed() {
    let gateway = Gateway::start();
    let mut client = Amqp10::raw(&gateway.address("amqp"));
    client.open("localhost").unwrap();
    let queue = client.declare("q", &[]);
    assert_eq!(client.publish(&queue, &Message::new("anonymous")), Ok(()));

    let gateway = Gateway::start_with(Options::default().config(&problems::config()));
    assert_eq!(Amqp10::raw(&gateway.address("amqp")).exchange_headers(AMQP_HEADER), SASL_HEADER);
}

#[test]
fn the_hostname_selects_a_vhost() {
    let gateway = Gateway::start_with(Options::default().config("vhosts = ['/', 'shop']"));
    let login = |hostname| Amqp10::login(&gateway, "guest", hostname);
    let queue = login("vhost:shop").unwrap().declare("orders", &[]);
    assert_eq!(gateway.admin().get("/queues/orders?vhost=shop")["name"], "orders");

    // Without the prefix, the name is that of a host, and the client gets the default vhost.
    let error = login("shop").unwrap().attach(target(Some(&queue))).unwrap_err();
    assert!(error.starts_with("detach amqp:not-found: ") && error.contains("vhost '/'"), "{error}");
    let error = login("vhost:missing").map(drop).unwrap_err();
    assert!(error.starts_with("close amqp:not-found: "), "{error}");

    // RabbitMQ's Python client sends no properties, and would reconnect without end after a `close`.
    let mut client = Amqp10::raw(&gateway.address("amqp"));
    client.authenticate("guest").unwrap();
    client.exchange_headers(AMQP_HEADER);
    client.perform(code::OPEN, vec![string("python"), string("vhost:missing")]);
    assert_eq!(client.remaining_bytes(), b"");
}

#[test]
fn a_schema_violation_and_forbidden_links_are_listed_as_problems() {
    let gateway = Gateway::start_with(Options::default().config(&problems::config()));
    let admin = gateway.admin().token(ROOT);
    admin.put("/schemas/bill", json!({"pattern": "bills", "schema": {"required": ["total"]}}));
    let mut root = Login { gateway: &gateway, user: ROOT }.amqp10();
    let queue = root.declare("bills", &[]);
    let bill =
        Message { id: "bill".to_owned(), content_type: "application/json".to_owned(), ..Message::new("{}") };
    let error = root.publish(&queue, &bill).unwrap_err();
    assert!(error.starts_with("rejected amqp:precondition-failed: "), "{error}");

    let mut restricted = Login { gateway: &gateway, user: "names" }.amqp10();
    for terminus in [source(&queue, None), target(Some("/exchanges/amq.topic/secret"))] {
        let error = restricted.attach(terminus).unwrap_err();
        assert!(error.starts_with("detach amqp:unauthorized-access: "), "{error}");
    }

    assert!(root.attach(target(Some("/queues/bils"))).is_err());

    let expected = [
        json!({"reason": "not_found", "destination": "bils", "count": 1}),
        json!({"reason": "schema_violation", "destination": "bills", "message_id": "bill", "user": ROOT}),
        json!({"reason": "read_forbidden", "destination": "bills", "user": "names", "count": 1}),
        json!({"reason": "write_forbidden", "user": "names", "count": 1}),
    ];
    let listed = wait_until("the problems", || {
        admin.get("/problems")["problems"].as_array().filter(|listed| listed.len() >= expected.len()).cloned()
    });
    for part in expected {
        assert!(listed.iter().any(|problem| includes(problem, &part)), "{part} is not among {listed:#?}");
    }
}
