//! No command takes effect behind a publish that closes its AMQP channel, or its STOMP or MQTT connection.

use harness::amqp_spec::*;
use harness::matrix::with_optional_listeners;
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::mqtt::{PUBACK, PUBLISH, framed, message, v3, v5};
use harness::peers::stomp::Stomp;
use harness::{Gateway, Options, wait_until};

use super::{bind, connect, declare, next_body, publish, removed_count};

const NO_WAIT: u8 = 16;
const USERS: &str = r#"
[auth]
allow_anonymous = true
[[auth.users]]
name = "guest"
password = "guest"
permissions = [{ vhost = "/", configure = ".*", write = "^(amq.default|[^a].*|acked)$", read = ".*" }]
"#;
/// A missing and a forbidden exchange, each with the start of its error.
const FAILURES: [(&str, &str); 2] = [("missing", "channel 404"), ("amq.fanout", "channel 403")];

fn start() -> (Gateway, Amqp) {
    let gateway = Gateway::start_with(with_optional_listeners(Options::default().config(USERS)));
    let client = connect(&gateway);
    (gateway, client)
}

/// Declares a queue with one message.
fn fill(client: &mut Amqp, queue: &str) {
    declare(client, queue, &[]);
    publish(client, queue, NO_PROPERTIES, b"input");
}

/// Expects the error of the publish, and completes the close.
fn expect_failure(worker: &mut Amqp, error: &str) {
    let close = worker.method().summary();
    assert!(close.starts_with(error) && close.ends_with("60.40"), "{close}");
    worker.send_method(1, CHANNEL_CLOSE_OK, args());
    // The reply shows that the server has handled all earlier input.
    worker.open(1);
    worker.declare("other");
}

#[test]
fn no_amqp_method_takes_effect_behind_a_failed_publish() {
    type Command = fn(&mut Amqp, &str);
    let commands: [(&str, Command); 5] = [
        ("purge", |worker, queue| worker.send_method(1, QUEUE_PURGE, args().short(0).text(queue).octet(0))),
        ("delete", |worker, queue| worker.send_method(1, QUEUE_DELETE, args().short(0).text(queue).octet(0))),
        ("get", |worker, queue| worker.send_method(1, BASIC_GET, args().short(0).text(queue).octet(1))),
        ("consume", |worker, queue| {
            worker.send_method(
                1,
                BASIC_CONSUME,
                args().short(0).text(queue).text("c").octet(NO_ACK).table(&[]),
            );
        }),
        ("publish", |worker, queue| worker.publish(1, "", queue, 0, NO_PROPERTIES, b"later")),
    ];
    let (gateway, mut client) = start();
    for (name, command) in commands {
        for (exchange, error) in FAILURES {
            for (mode, mut worker) in
                [Amqp::connect(&gateway.address("amqp")), connect(&gateway)].into_iter().enumerate()
            {
                let queue = format!("{name}-{exchange}-{mode}");
                fill(&mut client, &queue);
                worker.pipeline(|worker| {
                    worker.publish(1, exchange, "", 0, NO_PROPERTIES, b"result");
                    command(worker, &queue);
                });
                expect_failure(&mut worker, error);
                assert_eq!(declare(&mut worker, &queue, &[]), 1, "{queue}");
            }
        }
    }
}

#[test]
fn an_ack_behind_a_failed_publish_has_no_effect() {
    let (gateway, mut client) = start();
    for (exchange, error) in FAILURES {
        for source in ["consumer", "get"] {
            let queue = format!("{source}-{exchange}");
            let mut worker = connect(&gateway);
            fill(&mut client, &queue);
            if source == "get" {
                worker.get(&queue).expect("a message");
            } else {
                worker.consume(&queue, "c", 0);
                worker.delivery();
            }
            worker.pipeline(|worker| {
                worker.publish(1, exchange, "", 0, NO_PROPERTIES, b"result");
                worker.ack(1, false);
            });
            expect_failure(&mut worker, error);
            assert_eq!(declare(&mut worker, &queue, &[]), 1, "{queue}");
        }
    }
}

#[test]
fn an_ack_has_no_effect_if_the_exchange_disappears_before_the_publish_is_routed() {
    let (gateway, mut client) = start();
    fill(&mut client, "work");
    let mut worker = Amqp::connect(&gateway.address("amqp"));
    worker.send_method(
        1,
        EXCHANGE_DECLARE,
        args().short(0).text("x").text("fanout").octet(NO_WAIT).table(&[]),
    );
    worker.consume("work", "c", 0);
    worker.delivery();
    worker.open(2);
    worker.pipeline(|worker| {
        worker.send_method(2, EXCHANGE_DELETE, args().short(0).text("x").octet(2));
        worker.publish(1, "x", "", 0, NO_PROPERTIES, b"result");
        worker.ack(1, false);
    });
    expect_failure(&mut worker, "channel 404");
    assert_eq!(declare(&mut worker, "work", &[]), 1);
}

#[test]
fn a_failed_publish_does_not_affect_other_channels() {
    let (gateway, mut client) = start();
    fill(&mut client, "work");
    let mut worker = Amqp::connect(&gateway.address("amqp"));
    worker.get("work").expect("a message");
    worker.open(2);
    worker.pipeline(|worker| {
        worker.publish(2, "missing", "", 0, NO_PROPERTIES, b"result");
        worker.ack(1, false);
        worker.publish(1, "", "work", 0, NO_PROPERTIES, b"later");
    });
    worker.expect_method(CHANNEL_CLOSE);
    assert_eq!(next_body(&mut worker, "work"), b"later");
    assert_eq!(removed_count(&gateway, "acked"), 1);
}

#[test]
fn a_client_that_closes_its_channel_learns_of_the_failed_publish() {
    let (gateway, _) = start();
    let mut worker = Amqp::connect(&gateway.address("amqp"));
    worker.pipeline(|worker| {
        worker.publish(1, "missing", "", 0, NO_PROPERTIES, b"result");
        worker.send_method(1, CHANNEL_CLOSE, args().short(200).text("").short(0).short(0));
        worker.send_method(1, CHANNEL_OPEN, args().text(""));
    });
    for method in [CHANNEL_CLOSE, CHANNEL_CLOSE_OK, CHANNEL_OPEN_OK] {
        worker.expect_method(method);
    }
    worker.declare("other");
}

/// The channel, method and reply of the two closes.
const CLOSES: [(u16, MethodId, MethodId); 2] =
    [(1, CHANNEL_CLOSE, CHANNEL_CLOSE_OK), (0, CONNECTION_CLOSE, CONNECTION_CLOSE_OK)];

#[test]
fn a_close_is_answered_after_the_error_of_an_earlier_method_or_publish() {
    type Command = fn(&mut Amqp);
    let commands: [(&str, Command); 4] = [
        ("60.40", |worker| {
            worker.publish(1, "missing", "", 0, NO_PROPERTIES, b"failed");
            worker.publish(1, "", "other", 0, NO_PROPERTIES, b"skipped");
        }),
        ("50.10", |worker| worker.send_declare(1, "missing", PASSIVE, &[])),
        // The octet sets `no-wait`.
        ("50.20", |worker| {
            let bind = args().short(0).text("other").text("missing").text("").octet(1).table(&[]);
            worker.send_method(1, QUEUE_BIND, bind);
        }),
        ("60.80", |worker| worker.ack(1, false)),
    ];
    let (gateway, mut client) = start();
    declare(&mut client, "other", &[]);
    for (method, command) in commands {
        for (channel, close, close_ok) in CLOSES {
            for mut worker in [Amqp::connect(&gateway.address("amqp")), connect(&gateway)] {
                // The error of a channel with a no-ack consumer waits for the last delivery.
                if method == "60.80" {
                    worker.consume("other", "c", NO_ACK);
                }
                worker.pipeline(|worker| {
                    command(worker);
                    worker.send_method(channel, close, args().short(200).text("").short(0).short(0));
                });
                let error = worker.method().summary();
                assert!(error.starts_with("channel 40") && error.ends_with(method), "{method}: {error}");
                worker.expect_method(close_ok);
            }
        }
    }
}

#[test]
fn a_close_is_answered_after_a_returned_message_and_a_failed_commit() {
    let (gateway, mut client) = start();
    declare_full_queue(&mut client);
    for (channel, close, close_ok) in CLOSES {
        for is_transaction in [false, true] {
            let mut worker = Amqp::connect(&gateway.address("amqp"));
            worker.pipeline(|worker| {
                if is_transaction {
                    worker.send_method(1, TX_SELECT, args());
                    worker.publish(1, "", "full", 0, NO_PROPERTIES, b"refused");
                    worker.send_method(1, TX_COMMIT, args());
                } else {
                    worker.publish(1, "", "missing", MANDATORY, NO_PROPERTIES, b"returned");
                }
                worker.send_method(channel, close, args().short(200).text("").short(0).short(0));
            });
            if is_transaction {
                worker.expect_method(TX_SELECT_OK);
                worker.expect_method(CHANNEL_CLOSE);
            } else {
                worker.expect_method(BASIC_RETURN);
                assert_eq!(worker.content().body, b"returned");
            }
            worker.expect_method(close_ok);
        }
    }
}

#[test]
fn no_message_is_removed_behind_a_failed_nowait_method() {
    let (gateway, mut client) = start();
    for queue in ["purged", "acked", "committed"] {
        fill(&mut client, queue);
        let mut worker = Amqp::connect(&gateway.address("amqp"));
        if queue != "purged" {
            worker.get(queue).expect("a message");
        }
        if queue == "committed" {
            worker.send_method(1, TX_SELECT, args());
            worker.expect_method(TX_SELECT_OK);
            worker.ack(1, false);
        }
        worker.pipeline(|worker| {
            let bind = args().short(0).text(queue).text("missing").text("").octet(1).table(&[]);
            worker.send_method(1, QUEUE_BIND, bind);
            match queue {
                "acked" => worker.ack(1, false),
                "committed" => worker.send_method(1, TX_COMMIT, args()),
                _ => worker.send_method(1, QUEUE_PURGE, args().short(0).text(queue).octet(0)),
            }
        });
        worker.expect_method(CHANNEL_CLOSE);
        assert_eq!(next_body(&mut client, queue), b"input", "{queue}");
    }
}

#[test]
fn an_ack_has_no_effect_behind_a_failed_nowait_consume_purge_or_delete() {
    let (gateway, mut client) = start();
    fill(&mut client, "used");
    for queue in ["consume", "purge", "delete"] {
        fill(&mut client, queue);
        let mut worker = Amqp::connect(&gateway.address("amqp"));
        worker.get(queue).expect("a message");
        worker.pipeline(|worker| {
            // Each octet sets `no-wait`, and the last also sets `if-empty`.
            match queue {
                "consume" => {
                    let consume = args().short(0).text("missing").text("c").octet(8).table(&[]);
                    worker.send_method(1, BASIC_CONSUME, consume);
                }
                "purge" => worker.send_method(1, QUEUE_PURGE, args().short(0).text("missing").octet(1)),
                _ => worker.send_method(1, QUEUE_DELETE, args().short(0).text("used").octet(6)),
            }
            worker.ack(1, false);
        });
        worker.expect_method(CHANNEL_CLOSE);
        assert_eq!(next_body(&mut client, queue), b"input", "{queue}");
    }
}

#[test]
fn an_ack_has_no_effect_behind_a_failed_method_whose_reply_is_not_awaited() {
    let (gateway, mut client) = start();
    for queue in ["declare", "bind", "consume", "get"] {
        fill(&mut client, queue);
        let mut worker = Amqp::connect(&gateway.address("amqp"));
        worker.get(queue).expect("a message");
        worker.pipeline(|worker| {
            let missing = args().short(0).text("missing");
            match queue {
                "declare" => worker.send_method(1, QUEUE_DECLARE, missing.octet(1).table(&[])),
                "bind" => {
                    worker.send_method(1, QUEUE_BIND, missing.text("acked").text("").octet(0).table(&[]));
                }
                "consume" => worker.send_method(1, BASIC_CONSUME, missing.text("c").octet(0).table(&[])),
                _ => worker.send_method(1, BASIC_GET, missing.octet(0)),
            }
            worker.ack(1, false);
        });
        worker.expect_method(CHANNEL_CLOSE);
        assert_eq!(next_body(&mut client, queue), b"input", "{queue}");
    }
}

#[test]
fn no_publish_is_confirmed_behind_a_method_that_finds_no_queue() {
    let (gateway, mut client) = start();
    for queue in ["declare", "consume", "purge"] {
        declare(&mut client, queue, &[]);
        let mut worker = connect(&gateway);
        worker.pipeline(|worker| {
            let missing = args().short(0).text("missing");
            match queue {
                "declare" => worker.send_method(1, QUEUE_DECLARE, missing.octet(1).table(&[])),
                "consume" => worker.send_method(1, BASIC_CONSUME, missing.text("c").octet(0).table(&[])),
                _ => worker.send_method(1, QUEUE_PURGE, missing.octet(0)),
            }
            worker.publish(1, "", "missing", 0, NO_PROPERTIES, b"unroutable");
            worker.publish(1, "", queue, 0, NO_PROPERTIES, b"routable");
        });
        let first = worker.method().summary();
        assert!(first.starts_with("channel 404"), "{queue}: {first}");
        assert_eq!(declare(&mut client, queue, &[]), 0, "{queue}");
    }
}

#[test]
fn an_ack_takes_effect_behind_a_publish_that_closes_no_channel() {
    let (gateway, mut client) = start();
    fill(&mut client, "work");
    declare_full_queue(&mut client);
    let mut worker = connect(&gateway);
    worker.consume("work", "c", 0);
    worker.delivery();
    worker.pipeline(|worker| {
        let exchange = args().short(0).text("new").text("fanout").octet(NO_WAIT).table(&[]);
        worker.send_method(1, EXCHANGE_DECLARE, exchange);
        worker.publish(1, "new", "", 0, NO_PROPERTIES, b"result");
        worker.publish(1, "", "full", 0, NO_PROPERTIES, b"result");
        worker.ack(1, false);
    });
    worker.expect_method(BASIC_ACK);
    worker.expect_method(BASIC_NACK);
    wait_until("the ack", || (removed_count(&gateway, "acked") == 1).then_some(()));
}

fn declare_full_queue(client: &mut Amqp) {
    let arguments = [("x-max-length", Field::Int(0)), ("x-overflow", Field::Text("reject-publish"))];
    declare(client, "full", &arguments);
}

#[test]
fn no_stomp_command_takes_effect_behind_a_failed_send() {
    let (gateway, mut client) = start();
    declare_full_queue(&mut client);
    for (index, target) in
        ["/exchange/missing", "/exchange/amq.fanout", "/amq/queue/full"].into_iter().enumerate()
    {
        for command in ["ACK", "SUBSCRIBE", "COMMIT"] {
            let queue = format!("{command}-{index}");
            fill(&mut client, &queue);
            let mut worker = Stomp::open(&gateway.address("stomp"));
            worker.send(
                "CONNECT",
                &[("accept-version", "1.2"), ("login", "guest"), ("passcode", "guest")],
                b"",
            );
            worker.expect("CONNECTED");
            let source = format!("/amq/queue/{queue}");
            let send = format!("SEND\ndestination:{target}\n\n\0");
            let input = if command == "SUBSCRIBE" {
                format!("{send}SUBSCRIBE\nid:s\ndestination:{source}\n\n\0")
            } else {
                worker.send("SUBSCRIBE", &[("id", "s"), ("destination", &source), ("ack", "client")], b"");
                let ack = format!("ACK\nid:{}\n\n\0", worker.expect("MESSAGE").header("ack"));
                let transaction = format!(
                    "BEGIN\ntransaction:t\n\n\0SEND\ndestination:{target}\ntransaction:t\n\n\0COMMIT\ntransaction:t\n\n\0"
                );
                [if command == "ACK" { send } else { transaction }, ack].concat()
            };
            worker.bytes(input.as_bytes());
            worker.expect("ERROR");
            assert_eq!(next_body(&mut client, &queue), b"input", "{queue}");
        }
    }
}

#[test]
fn no_mqtt_packet_takes_effect_behind_a_publish_that_closes_the_connection() {
    const WORKER: &str = r"
[[auth.users]]
name = 'worker'
password = 'worker'
permissions = [{ vhost = '/', write = '.*', read = '.*' }]
topic_permissions = [{ write = '^(full|later|other)$', read = '.*' }]
";
    let gateway =
        Gateway::start_with(with_optional_listeners(Options::default().config(&[USERS, WORKER].concat())));
    let mut client = connect(&gateway);
    declare_full_queue(&mut client);
    declare(&mut client, "later", &[]);
    ["full", "later"].iter().for_each(|queue| bind(&mut client, queue, "amq.topic", queue, &[]));
    let mut publisher = v5("").open(&gateway);
    let cases = [
        (false, message("forbidden", "")),
        (false, message("full", "x").with_qos(0).retained()),
        (false, message("forbidden", "").with_qos(2)),
        (false, message("forbidden", "result").retained()),
        (false, message("full", "")),
        (false, message(&"long".repeat(100), "")),
        (true, message("full", "x").with_qos(0).retained()),
    ];
    for (index, (is_v5, refused)) in cases.into_iter().enumerate() {
        let id = format!("worker{index}");
        let login = if is_v5 { v5(&id) } else { v3(&id) }.stored().with_login("worker", "worker");
        let mut worker = login.open(&gateway);
        worker.subscribe(&id, 1);
        let [first, second] = ["first", "second"].map(|body| {
            publisher.publish(&message(&id, body));
            framed(PUBACK << 4, &[&worker.expect(PUBLISH).id.to_be_bytes()])
        });
        let [earlier, later] =
            [("other", 2), ("later", 3)].map(|(topic, id)| message(topic, "").with_id(id).encode(is_v5));
        worker.write(&[earlier, first, refused.encode(is_v5), second, later].concat());
        while worker.receive().is_some() {}
        let mut worker = login.resume(&gateway);
        publisher.publish(&message(&id, "third"));
        assert_eq!(worker.expect(PUBLISH).body(), "second", "{index}");
        assert_eq!(declare(&mut client, "later", &[]), 0, "{index}");
    }
}
