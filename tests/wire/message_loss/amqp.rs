//! AMQP behaviour that applications written for RabbitMQ rely on to keep their messages.

use std::time::{Duration, Instant};

use harness::amqp_spec::*;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::{Gateway, Options, http, wait_until};
use serde_json::json;

use super::{bind, connect, declare, next_body, publish, removed_count};

const QUORUM: (&str, Field) = ("x-queue-type", Field::Text("quorum"));
const STREAM: (&str, Field) = ("x-queue-type", Field::Text("stream"));
const REJECT_PUBLISH: (&str, Field) = ("x-overflow", Field::Text("reject-publish"));
const DEFAULT_DLX: (&str, Field) = ("x-dead-letter-exchange", Field::Text(""));

fn dead_letter_key(key: &'static str) -> (&'static str, Field) {
    ("x-dead-letter-routing-key", Field::Text(key))
}

fn reject_head(client: &mut Amqp, queue: &str) {
    let tag = client.get(queue).expect("a message").0.longlong_at(0);
    client.send_method(1, BASIC_REJECT, args().longlong(tag).octet(0));
}

fn declare_exchange(client: &mut Amqp, name: &str, kind: &str, arguments: &[(&str, Field)]) {
    client.send_method(
        1,
        EXCHANGE_DECLARE,
        args().short(0).text(name).text(kind).octet(DURABLE).table(arguments),
    );
    client.expect_method(EXCHANGE_DECLARE_OK);
}

#[test]
fn quorum_queue_stores_transient_messages_and_dead_letters() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare(&mut client, "q", &[QUORUM]);
    declare(&mut client, "source", &[DEFAULT_DLX, dead_letter_key("q")]);
    publish(&mut client, "source", NO_PROPERTIES, b"dead letter");
    reject_head(&mut client, "source");
    let large = vec![7; 2 << 20];
    publish(&mut client, "q", NO_PROPERTIES, &large);
    publish(&mut client, "q", NO_PROPERTIES, b"transient");
    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    assert_eq!(next_body(&mut client, "q"), b"dead letter");
    assert!(next_body(&mut client, "q") == large);
    client.consume("q", "tag", 0);
    let content = client.delivery().2;
    assert_eq!((&content.body[..], &content.properties[..]), (&b"transient"[..], NO_PROPERTIES));
}

#[test]
fn stream_has_only_the_retention_of_its_arguments_and_survives_being_idle() {
    let limits = "[limits]\ntopic_idle_ms = 1000\ntopic_age_ms_max = 1000\n";
    let gateway = Gateway::start_with(Options::default().config(limits));
    let mut client = connect(&gateway);
    let address = gateway.address("http");
    declare(&mut client, "idle", &[STREAM]);
    declare(&mut client, "amqp", &[STREAM]);
    let stream = json!({"name": "messagex", "durable": true, "arguments": {"queueType": "stream"}});
    MessageX::connect(&gateway.address("messagex")).ok("QUEUE_DECLARE", stream);
    publish(&mut client, "amqp", NO_PROPERTIES, b"kept");
    publish(&mut client, "messagex", NO_PROPERTIES, b"kept");
    let event = json!({"specversion": "1.0", "id": "1", "source": "/test", "type": "test"});
    assert_eq!(http::publish(&address, "implicit", &event).status, 202);
    let topics = || http::Client::new(&address).admin().fetch("/topics").text();
    wait_until("the implicit topic to be removed", || (!topics().contains("implicit")).then_some(()));
    for (stream, count) in [("idle", 0), ("amqp", 1), ("messagex", 1)] {
        client.send_declare(1, stream, PASSIVE, &[]);
        assert_eq!(client.expect_method(QUEUE_DECLARE_OK).long_at(1 + stream.len()), count, "{stream}");
    }
    assert_eq!(removed_count(&gateway, "retention"), 1);
}

#[test]
fn conditional_delete_keeps_a_stream_that_is_in_use_or_not_empty() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare(&mut client, "empty", &[STREAM]);
    declare(&mut client, "log", &[STREAM]);
    publish(&mut client, "log", NO_PROPERTIES, b"kept");
    let mut consumer = MessageX::connect(&gateway.address("messagex"));
    consumer.consume("log", 1);
    for (stream, flags, expected) in [
        ("log", IF_UNUSED, "in use 50.40"),
        ("log", IF_EMPTY, "not empty 50.40"),
        ("empty", IF_UNUSED | IF_EMPTY, "50.41"),
    ] {
        let mut client = connect(&gateway);
        client.send_method(1, QUEUE_DELETE, args().short(0).text(stream).octet(flags));
        let error = client.method().summary();
        assert!(error.ends_with(expected), "{error}");
    }
    assert_eq!(declare(&mut client, "log", &[STREAM]), 1);
}

#[test]
fn queues_take_turns_under_a_channel_wide_prefetch() {
    let gateway = Gateway::start();
    let mut publisher = connect(&gateway);
    let mut client = connect(&gateway);
    client.send_method(1, BASIC_QOS, args().long(0).short(1).octet(1));
    client.expect_method(BASIC_QOS_OK);
    for queue in ["a", "b", "c"] {
        declare(&mut client, queue, &[]);
        client.consume(queue, queue, 0);
    }
    for queue in ["a", "b", "c"].repeat(5) {
        publish(&mut publisher, queue, NO_PROPERTIES, queue.as_bytes());
    }
    let mut order = Vec::new();
    for _ in 0..9 {
        let (tag, _, content) = client.delivery();
        order.extend(content.body);
        client.ack(tag, false);
    }
    assert_eq!(order, b"abcabcabc");
}

#[test]
fn at_least_once_dead_letter_waits_for_a_full_target() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let strategy = ("x-dead-letter-strategy", Field::Text("at-least-once"));
    declare(&mut client, "q", &[QUORUM, strategy, REJECT_PUBLISH, DEFAULT_DLX, dead_letter_key("target")]);
    declare(&mut client, "target", &[("x-max-length", Field::Int(1)), REJECT_PUBLISH]);
    publish(&mut client, "target", NO_PROPERTIES, b"filler");
    publish(&mut client, "q", NO_PROPERTIES, b"rejected");
    reject_head(&mut client, "q");
    assert_eq!(client.get("q"), None);
    assert_eq!(next_body(&mut client, "target"), b"filler");
    assert_eq!(next_body(&mut client, "target"), b"rejected");
}

#[test]
fn an_implicit_topic_releases_an_at_least_once_dead_letter_only_through_amq_topic() {
    for (exchange, is_kept) in [("", true), ("amq.topic", false)] {
        let gateway = Gateway::start();
        let mut client = connect(&gateway);
        let address = gateway.address("http");
        let get = |path: &str| http::Client::new(&address).admin().fetch(&format!("/{path}")).json();
        let event = json!({"specversion": "1.0", "id": "e1", "source": "/s", "type": "t"});
        assert!(http::publish(&address, "target", &event).status < 300);
        let events = || get("topics/target")["events"].as_u64().expect("a count");
        let strategy = ("x-dead-letter-strategy", Field::Text("at-least-once"));
        let exchange = ("x-dead-letter-exchange", Field::Text(exchange));
        declare(&mut client, "q", &[QUORUM, strategy, REJECT_PUBLISH, exchange, dead_letter_key("target")]);
        publish(&mut client, "q", NO_PROPERTIES, b"rejected");
        reject_head(&mut client, "q");
        wait_until("the copy", || (events() > 1).then_some(()));
        assert_eq!(get("queues/q")["parked"], u64::from(is_kept));
        if is_kept {
            declare(&mut client, "target", &[]);
            assert_eq!(next_body(&mut client, "target"), b"rejected");
        }
        assert_eq!(events(), 2);
    }
}

#[test]
fn at_least_once_takes_its_overflow_from_a_policy() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let strategy = ("x-dead-letter-strategy", Field::Text("at-least-once"));
    declare(&mut client, "q", &[QUORUM, strategy, DEFAULT_DLX, dead_letter_key("target")]);
    publish(&mut client, "q", NO_PROPERTIES, b"unbounded");
    reject_head(&mut client, "q");
    wait_until("the removal", || (removed_count(&gateway, "no_route") == 1).then_some(()));

    let policy = json!({"pattern": "^q$", "definition": {"overflow": "reject-publish"}}).to_string();
    let headers = [("Content-Type", "application/json")];
    let response = gateway.admin().headers(&headers).send_bytes("PUT /policies/p", policy.as_bytes());
    assert!(response.status < 300, "{}", response.text());
    publish(&mut client, "q", NO_PROPERTIES, b"rejected");
    reject_head(&mut client, "q");
    assert_eq!(client.get("q"), None);
    declare(&mut client, "target", &[]);
    assert_eq!(next_body(&mut client, "target"), b"rejected");
}

#[test]
fn dead_letters_are_routed_by_their_death_headers() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare(&mut client, "q", &[("x-dead-letter-exchange", Field::Text("amq.headers"))]);
    for reason in ["rejected", "expired"] {
        declare(&mut client, reason, &[]);
        let headers =
            [("x-match", "all-with-x"), ("x-first-death-reason", reason), ("x-last-death-queue", "q")];
        bind(
            &mut client,
            reason,
            "amq.headers",
            "",
            &headers.map(|(name, value)| (name, Field::Text(value))),
        );
    }
    let stale = args().short(property::HEADERS).table(&[("x-first-death-reason", Field::Text("expired"))]);
    publish(&mut client, "q", &stale.0, b"dead");
    reject_head(&mut client, "q");
    assert_eq!(next_body(&mut client, "rejected"), b"dead");
    assert_eq!(client.get("expired"), None);
}

#[test]
fn message_survives_a_chain_of_expiries_longer_than_its_history() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    for hop in 0..28 {
        let next = dead_letter_key(format!("q{}", hop + 1).leak());
        declare(&mut client, &format!("q{hop}"), &[("x-message-ttl", Field::Int(1)), DEFAULT_DLX, next]);
    }
    declare(&mut client, "q28", &[]);
    publish(&mut client, "q0", NO_PROPERTIES, b"arrived");
    assert_eq!(next_body(&mut client, "q28"), b"arrived");
}

#[test]
fn delay_given_as_a_string_delays_the_message() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_exchange(&mut client, "later", "x-delayed-message", &[("x-delayed-type", Field::Text("fanout"))]);
    declare(&mut client, "q", &[]);
    bind(&mut client, "q", "later", "", &[]);
    for delay in ["600000", "20"] {
        let properties = args().short(property::HEADERS).table(&[("x-delay", Field::Text(delay))]);
        client.publish(1, "later", "", 0, &properties.0, delay.as_bytes());
        client.expect_method(BASIC_ACK);
    }
    assert_eq!(next_body(&mut client, "q"), b"20");
    assert_eq!(client.get("q"), None);
}

#[test]
fn uncommitted_ack_survives_recover_and_covers_no_later_delivery() {
    let gateway = Gateway::start();
    let mut publisher = connect(&gateway);
    for (tag, multiple) in [(1, false), (1, true), (0, true)] {
        let queue = format!("{tag}-{multiple}");
        declare(&mut publisher, &queue, &[]);
        publish(&mut publisher, &queue, NO_PROPERTIES, b"acked");
        publish(&mut publisher, &queue, NO_PROPERTIES, b"open");
        let mut client = Amqp::connect(&gateway.address("amqp"));
        client.send_method(1, TX_SELECT, args());
        client.expect_method(TX_SELECT_OK);
        assert_eq!(next_body(&mut client, &queue), b"acked");
        client.ack(tag, multiple);
        assert_eq!(next_body(&mut client, &queue), b"open");
        client.send_method(1, BASIC_RECOVER, args().octet(1));
        client.expect_method(BASIC_RECOVER_OK);
        assert_eq!(next_body(&mut client, &queue), b"open");
        client.send_method(1, TX_COMMIT, args());
        client.expect_method(TX_COMMIT_OK);
        drop(client);
        assert_eq!(next_body(&mut publisher, &queue), b"open");
        assert_eq!(publisher.get(&queue), None);
    }
}

#[test]
fn expiration_of_up_to_ten_years_is_accepted() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare(&mut client, "q", &[]);
    let expiration = |ms| args().short(property::EXPIRATION).text(ms).0;
    for ms in ["5184000000", "315360000000"] {
        publish(&mut client, "q", &expiration(ms), b"");
        assert_eq!(client.get("q").expect("a message").1.properties, expiration(ms));
    }
    client.publish(1, "", "q", 0, &expiration("315360000001"), b"");
    assert!(client.method().summary().contains("{value_too_large,315360000001}"));
}

#[test]
fn line_breaks_are_stripped_from_exchange_names() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_exchange(&mut client, "e\n", "fanout", &[]);
    declare(&mut client, "q", &[]);
    bind(&mut client, "q", "\re\r\n", "", &[]);
    client.publish(1, "e", "", 0, NO_PROPERTIES, b"routed");
    client.expect_method(BASIC_ACK);
    assert_eq!(next_body(&mut client, "q"), b"routed");
}

#[test]
fn short_consumer_timeout_of_a_queue_or_consumer_closes_the_channel() {
    let gateway = Gateway::start();
    let timeout = [("x-consumer-timeout", Field::Int(200))];
    for (queue, queue_arguments, consumer_arguments) in [("a", &timeout[..], &[][..]), ("b", &[], &timeout)] {
        let mut client = connect(&gateway);
        declare(&mut client, queue, queue_arguments);
        publish(&mut client, queue, NO_PROPERTIES, b"unacked");
        let started = Instant::now();
        client.send_method(
            1,
            BASIC_CONSUME,
            args().short(0).text(queue).text("").octet(0).table(consumer_arguments),
        );
        client.expect_method(BASIC_CONSUME_OK);
        client.delivery();
        assert!(client.method().summary().contains("Timeout value used: 200 ms"));
        assert!(started.elapsed() >= Duration::from_millis(200));
        assert_eq!(next_body(&mut connect(&gateway), queue), b"unacked");
    }
}

#[test]
fn ignored_argument_is_logged_once() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let arguments = [
        ("x-delivery-limit", Field::Int(3)),
        ("x-dead-letter-strategy", Field::Text("at-least-once")),
        ("x-mesage-ttl", Field::Int(1)),
        ("x-max-length", Field::Int(1)),
    ];
    declare(&mut client, "a", &arguments);
    declare(&mut client, "b", &arguments);
    let log = gateway.log();
    assert_eq!(arguments.map(|(name, _)| log.matches(name).count()), [1, 1, 1, 0], "{log}");
}
