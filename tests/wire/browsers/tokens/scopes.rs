//! Topic scopes on every protocol, RabbitMQ's scopes, and the scopes that grant nothing.

use harness::messagex::MessageX;
use harness::peers::stomp::Stomp;
use harness::sse::Sse;
use harness::wait_until;
use harness::websocket::Ws;

use super::*;
use crate::access::clients::Client;
use crate::access::fixture::Fixture;

const RABBITMQ: &str = "scope_prefix = 'rabbitmq.'";

fn scoped(scopes: &str) -> String {
    token(&json!({"scope": scopes}))
}

fn prefixed(scopes: &str) -> String {
    scoped(&scopes.split(' ').map(|scope| format!("rabbitmq.{scope} ")).collect::<String>())
}

fn log_in(gateway: &Gateway, token: &str, vhost: &str) -> Option<MessageX> {
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.call("AUTH", json!({"token": token, "vhost": vhost})).ok().map(|_| client)
}

fn is_allowed(client: &mut MessageX, command: &str, fields: Value) -> bool {
    client
        .call(command, fields)
        .map_err(|failure| assert_eq!(failure.code, "FORBIDDEN", "{failure:?}"))
        .is_ok()
}

fn open_stream(gateway: &Gateway, token: &str, topics: &str) -> Sse {
    let topics: String =
        topics.split(' ').map(|topic| format!("topic={}&", topic.replace('#', "%23"))).collect();
    Sse::open(&gateway.address("http"), &format!("{topics}access_token={token}"), &[])
}

#[test]
fn scope_with_a_hash_delivers_on_every_protocol() {
    let gateway = start(&(hmac_config("") + "[listeners]\nstomp.addr = '127.0.0.1:0'\n"));
    let reader = scoped("read:topic:users.ann.#");
    let writer = scoped("write:topic:users.#");
    let mut messagex = log_in(&gateway, &reader, "/").unwrap();
    assert_eq!(messagex.fails("CONSUME", json!({"queueName": "users.ann"})), "QUEUE_NOT_FOUND");
    assert_eq!(messagex.fails("CONSUME", json!({"queueName": "users.bob"})), "FORBIDDEN");
    assert_eq!(gateway.http().token(&writer).publish_json("users.ann", &json!(1)).status, 202);
    messagex.consume("users.ann", 10);

    let mut stream = open_stream(&gateway, &reader, "users.#");
    let mut socket = Ws::connect(&gateway.address("http"));
    socket.call(json!({"op": "hello", "token": reader}));
    socket.subscribe("s", "users.ann.#");
    let mut stomp = Stomp::open(&gateway.address("stomp"));
    stomp.send(
        "CONNECT",
        &[("accept-version", "1.2"), ("host", "/"), ("login", "x"), ("passcode", &reader)],
        b"",
    );
    assert_eq!(stomp.receive().command, "CONNECTED");
    stomp.send("SUBSCRIBE", &[("id", "s"), ("destination", "/topic/users.ann.#"), ("receipt", "1")], b"");
    assert_eq!(stomp.receive().command, "RECEIPT");

    for topic in ["users.bob", "users.anna", "users.ann.a.b", "users.ann"] {
        assert_eq!(gateway.http().token(&writer).publish_json(topic, &json!(1)).status, 202, "{topic}");
    }
    let mut events = std::iter::repeat_with(|| stream.next_event()).filter(|event| event.name != "framegate");
    for topic in ["users.ann.a.b\"", "users.ann\""] {
        for received in
            [events.next().unwrap().data, socket.message().to_string(), format!("{:?}", stomp.receive())]
        {
            assert!(received.contains(topic), "{topic}: {received}");
        }
    }
    assert_eq!(messagex.delivery()["body"], 1);
}

#[test]
fn subscription_that_can_never_deliver_is_refused() {
    let gateway = start(&hmac_config(""));
    for (scopes, topics, is_accepted) in [
        ("read:topic:users.ann.#", "users.bob.#", false),
        ("read:topic:users.ann.#", "users.bob.# orders.*", false),
        ("read:topic:users.ann.#", "users.bob.# users.*", true),
        ("read:topic:users.ann.*", "users.*", false),
        ("read:topic:users.ann.*", "*.*.inbox", true),
        ("read:topic:users.*", "users.*.inbox", false),
        ("read:topic:users.a*.inbox", "users.ann.#", true),
        ("read:topic:users.ann", "users.ann.*", false),
        ("read:topic:users.ann", "#.users.#.ann.#", true),
        ("read:topic:*.eu", "orders.*", true),
        ("read:topic:*.eu", "#.us", false),
        ("read:topic:a*z", "*", true),
        ("read:queue:a", "#", false),
    ] {
        let token = scoped(scopes);
        let status = open_stream(&gateway, &token, topics).status;
        assert_eq!(status, if is_accepted { 200 } else { 403 }, "{scopes} on {topics}");
        if !topics.contains(' ') {
            let mut socket = Ws::connect(&gateway.address("http"));
            socket.call(json!({"op": "hello", "token": token}));
            let reply = socket.call(json!({"op": "subscribe", "sub": "s", "topic": topics}));
            assert_eq!(reply["code"] == "forbidden", !is_accepted, "{scopes} on {topics}: {reply}");
        }
    }
}

#[test]
fn rabbitmq_scopes_select_vhosts_and_names() {
    let gateway = start(&format!("vhosts = ['/', 'prod-eu', 'prod-us', 'test']\n{}", hmac_config(RABBITMQ)));
    assert_eq!(gateway.http().token(&prefixed("write:*/*")).publish_json("orders", &json!(1)).status, 202);
    for (scopes, vhost, queue, expected) in [
        ("configure:*/*", "test", "q", true),
        ("read:*/* write:*/*", "test", "q", false),
        ("configure:%2F/start*middle*end", "/", "start.a.middle.end", true),
        ("configure:%2f/start*middle*end", "/", "start.end", false),
        ("configure:%2F/q", "test", "q", false),
        ("configure:*/a%2Fb%2A/*", "/", "a/b*", true),
        ("configure:*/a%2Fb%2A", "/", "a/bc", false),
        ("configure:*/a.#", "/", "a.b", false),
        ("configure:prod-*/q", "prod-us", "q", true),
        ("configure:prod-*/q", "test", "q", false),
        ("configure:prod-*/a configure:*-eu/b configure:*/c", "prod-eu", "b", true),
        ("configure:prod-*/a configure:*-eu/b configure:*/c", "prod-eu", "c", true),
        ("configure:prod-*/a configure:*-eu/b configure:*/c", "prod-us", "b", false),
        ("configure:*/{vhost}-{sub}-*", "test", "test-ann-1", true),
        ("configure:*/{vhost}-{sub}-*", "prod-eu", "test-ann-1", false),
        ("configure:*/{missing}*", "/", "q", false),
        // framegate's own scopes keep their meaning.
        ("configure:queue:a/b", "/", "a/b", true),
        ("configure:queue:{sub}", "/", "ann", false),
    ] {
        let client = log_in(&gateway, &prefixed(scopes), vhost);
        let is_declared =
            client.is_some_and(|mut client| is_allowed(&mut client, "QUEUE_DECLARE", json!({"name": queue})));
        assert_eq!(is_declared, expected, "{scopes}: {queue} in {vhost}");
    }
}

#[test]
fn rabbitmq_scopes_restrict_routing_keys() {
    let fixture = Fixture::with(start(&hmac_config(RABBITMQ)));
    let gateway = &fixture.gateway;
    let mut root = fixture.messagex(&prefixed("configure:*/*"));
    root.declare("q");
    root.ok("EXCHANGE_DECLARE", json!({"name": "logs", "type": "topic"}));
    for (scopes, exchange, key, expected) in [
        ("write:*/lo*/app.*", "logs", "app.a.b", true),
        ("write:*/lo*/app.*", "logs", "db.a", false),
        ("write:*/lo*/app.*", "amq.topic", "app.a", false),
        ("write:*/lo*/app.* write:*/*gs/db.*", "logs", "db.a", true),
        ("write:*/lo*/app.* write:*/logs", "logs", "db.a", true),
        ("write:*/lo*/app.* read:*/logs/*", "logs", "db.a", false),
        ("write:*/*/u-{sub}-*", "amq.topic", "u-ann-1", true),
        ("write:*/*/u-{sub}-*", "amq.topic", "u-bob-1", false),
        ("write:*/*/u-{sub}-*", "amq.direct", "q", true),
        ("write:*/*/a write:topic:b", "amq.topic", "b", true),
        ("write:*/q", "amq.topic", "q", false),
    ] {
        let fields = json!({"exchangeName": exchange, "routingKey": key, "body": 1});
        let is_published = is_allowed(&mut fixture.messagex(&prefixed(scopes)), "PUBLISH", fields);
        assert_eq!(is_published, expected, "{scopes}: {key} to {exchange}");
    }
    let token = prefixed("write:%2F/q read:%2F/amq.topic/orders.# write:*/*/orders.*");
    let mut client = fixture.messagex(&token);
    let bind = |key| json!({"queueName": "q", "exchangeName": "amq.topic", "routingKey": key});
    assert_eq!(["orders.#", "#"].map(|key| is_allowed(&mut client, "QUEUE_BIND", bind(key))), [true, false]);
    assert_eq!(["orders.eu", "users"].map(|topic| open_stream(gateway, &token, topic).status), [200, 403]);
    assert_eq!(
        ["orders.eu", "users"].map(|topic| gateway
            .http()
            .token(&token)
            .publish_json(topic, &json!(1))
            .status),
        [202, 403]
    );

    for (before, after, expected) in [
        ("read:*/logs/a.b", "read:*/lo*/a.* write:*/*", true),
        ("read:*/logs/a.b", "read:*/logs", true),
        ("read:*/logs", "read:*/logs read:*/other/a", true),
        ("read:*/logs", "read:*/logs/a.*", false),
        ("read:*/logs/a.*", "read:*/logs/a.b", false),
        ("read:*/news", "read:*/news read:*/amq.topic/a", false),
        ("read:topic:a", "read:*/a", false),
    ] {
        let secret = json!({"secret": prefixed(after)});
        let outcome = Client::new(&fixture, &prefixed(before)).send("amqp", "ConnectionUpdateSecret", secret);
        assert_eq!(outcome.is_ok(), expected, "{before} to {after}: {outcome:?}");
    }
}

#[test]
fn scopes_that_grant_nothing_are_reported_at_a_limited_rate() {
    let gateway = start(&hmac_config(""));
    let started = std::time::Instant::now();
    assert_eq!(
        gateway
            .http()
            .token(&scoped("openid write:messages https://example.org/mail.read"))
            .publish_json("t", &json!(1))
            .status,
        403
    );
    gateway.http().token(&scoped("write:topic:home/lamp/#")).publish_json("t", &json!(1));
    wait_until("a warning about slashes", || gateway.log().contains("as in 'home.lamp.#'").then_some(()));
    let suspects = ["write:*/*", "rabbitmq.write:*/*", "write:topics:t", "produce:topic:t", "WRITE:topic:t"];
    for scope in suspects {
        assert_eq!(gateway.http().token(&scoped(scope)).publish_json("t", &json!(1)).status, 403, "{scope}");
    }
    for n in 0..50 {
        gateway.http().token(&scoped(&format!("read:topics:{n}"))).publish_json("t", &json!(1));
    }
    let log = wait_until("the warnings", || Some(gateway.log()).filter(|log| log.contains("read:topics:0")));
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("JWT scope ignored")).collect();
    assert!(suspects.iter().zip(&warnings).all(|(scope, line)| line.contains(scope)), "{warnings:#?}");
    assert!(warnings[0].contains("needs auth.jwt.rabbitmq_scopes = true"), "{warnings:#?}");
    assert!(warnings.len() as u64 <= 11 + started.elapsed().as_secs() / 10, "{warnings:#?}");

    assert_eq!(
        start(&hmac_config("rabbitmq_scopes = true"))
            .http()
            .token(&scoped("write:*/*"))
            .publish_json("t", &json!(1))
            .status,
        202
    );
}

#[test]
fn token_may_be_filled_with_long_wildcard_scopes() {
    let gateway = start(&hmac_config(""));
    let room = |n: usize| format!("rooms.{n:08}-0000-4000-8000-000000000000");
    let scopes: Vec<_> = (0..100).map(|n| format!("write:topic:{}.#", room(n))).collect();
    let token = scoped(&scopes.join(" "));
    let topics = [room(0), room(99) + ".chat", room(99) + "0", room(100)];
    assert_eq!(
        topics.map(|topic| gateway.http().token(&token).publish_json(&topic, &json!(1)).status),
        [202, 202, 403, 403]
    );
}
