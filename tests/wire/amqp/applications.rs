//! End-to-end tests of the AMQP behaviour that RabbitMQ applications rely on.

use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, Field, args};
use harness::{Gateway, wait_until};

fn connect(gateway: &Gateway) -> Amqp {
    Amqp::connect(&gateway.address("amqp"))
}

fn enable_confirms(client: &mut Amqp) {
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
}

fn set_prefetch(client: &mut Amqp, count: u16, global: bool) {
    client.send_method(1, BASIC_QOS, args().long(0).short(count).octet(global.into()));
    client.expect_method(BASIC_QOS_OK);
}

fn receive_bodies(client: &mut Amqp, count: usize) -> Vec<(String, bool)> {
    (0..count)
        .map(|_| {
            let (_, redelivered, content) = client.delivery();
            (String::from_utf8(content.body).expect("a string"), redelivered)
        })
        .collect()
}

#[test]
fn confirmed_messages_survive_a_kill_in_order() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    enable_confirms(&mut client);
    client.declare("q");
    for n in 1..=200 {
        client.publish(1, "", "q", 0, PERSISTENT, format!("{n}").as_bytes());
    }
    let mut confirmed = 0;
    while confirmed < 200 {
        let ack = client.expect_method(BASIC_ACK);
        let tag = ack.longlong_at(0);
        assert!(tag > confirmed, "confirm tags must increase");
        assert!(tag == confirmed + 1 || ack.args[8] & 1 == 1, "a gap requires the multiple flag");
        confirmed = tag;
    }
    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    client.consume("q", "t", NO_ACK);
    let received = receive_bodies(&mut client, 200);
    assert!(
        received.iter().enumerate().all(|(index, (body, _))| *body == (index + 1).to_string()),
        "{received:?}"
    );
}

#[test]
fn closing_a_channel_requeues_in_original_order() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("q");
    for n in 0..5 {
        client.publish(1, "", "q", 0, NO_PROPERTIES, format!("{n}").as_bytes());
    }
    set_prefetch(&mut client, 3, false);
    client.consume("q", "t", 0);
    assert_eq!(
        receive_bodies(&mut client, 3).iter().map(|(body, _)| body.as_str()).collect::<Vec<_>>(),
        ["0", "1", "2"]
    );
    client.ack(2, false);
    assert_eq!(receive_bodies(&mut client, 1)[0].0, "3");
    client.send_method(1, CHANNEL_CLOSE, args().short(200).text("").short(0).short(0));
    client.expect_method(CHANNEL_CLOSE_OK);
    client.open(1);
    client.consume("q", "t", NO_ACK);
    let expected = [("0", true), ("2", true), ("3", true), ("4", false)];
    assert_eq!(
        receive_bodies(&mut client, 4),
        expected.map(|(body, redelivered)| (body.to_owned(), redelivered))
    );
}

#[test]
fn global_prefetch_applies_to_existing_consumers() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("a");
    client.declare("b");
    client.consume("a", "a", 0);
    client.consume("b", "b", 0);
    set_prefetch(&mut client, 2, true);
    for queue in ["a", "b", "a", "b"] {
        client.publish(1, "", queue, 0, NO_PROPERTIES, queue.as_bytes());
    }
    let (first_tag, ..) = client.delivery();
    client.delivery();
    // A third delivery would arrive before this reply.
    set_prefetch(&mut client, 2, true);
    client.ack(first_tag, false);
    client.delivery();
}

#[test]
fn two_connections_may_use_the_same_consumer_tag() {
    let gateway = Gateway::start();
    let mut a = connect(&gateway);
    let mut b = connect(&gateway);
    a.declare("q");
    for client in [&mut a, &mut b] {
        set_prefetch(client, 2, false);
        client.consume("q", "tag", 0);
    }
    for n in 0..4 {
        a.publish(1, "", "q", 0, NO_PROPERTIES, format!("{n}").as_bytes());
    }
    // Both prefetch windows fill before the first ack, so the order of acks does not matter.
    let mut seen = Vec::new();
    for client in [&mut a, &mut b] {
        let deliveries = [client.delivery(), client.delivery()];
        seen.extend(deliveries.iter().map(|(_, _, content)| content.body[0]));
        client.ack(deliveries[1].0, true);
    }
    seen.sort_unstable();
    assert_eq!(seen, b"0123");
}

#[test]
fn unroutable_message_is_returned_before_its_confirm() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    enable_confirms(&mut client);
    let properties = args().short(property::HEADERS).table(&[("b", Field::Tiny(-5)), ("n", Field::Int(1))]).0;
    client.publish(1, "amq.direct", "nowhere", MANDATORY, &properties, b"body");
    let returned = client.expect_method(BASIC_RETURN);
    assert_eq!(returned.args[..2], 312_u16.to_be_bytes());
    assert_eq!(returned.text_at(2), "NO_ROUTE");
    let content = client.content();
    assert_eq!((content.properties, content.body), (properties, b"body".to_vec()));
    let ack = client.expect_method(BASIC_ACK);
    assert_eq!((ack.longlong_at(0), ack.args[8]), (1, 0));
}

#[test]
fn transactions_are_atomic() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let mut other = connect(&gateway);
    client.declare("q");
    client.publish(1, "", "q", 0, NO_PROPERTIES, b"first");
    let (received, _) = wait_until("the message", || client.get("q"));
    client.send_method(1, TX_SELECT, args());
    client.expect_method(TX_SELECT_OK);
    client.publish(1, "", "q", 0, NO_PROPERTIES, b"second");
    client.ack(received.longlong_at(0), false);
    assert!(other.get("q").is_none(), "nothing is visible before the commit");
    client.send_method(1, TX_ROLLBACK, args());
    client.expect_method(TX_ROLLBACK_OK);
    // The rollback undid the ack, so the tag is still valid.
    client.ack(received.longlong_at(0), false);
    client.publish(1, "", "q", 0, NO_PROPERTIES, b"third");
    client.send_method(1, TX_COMMIT, args());
    client.expect_method(TX_COMMIT_OK);
    assert_eq!(other.get("q").expect("a message").1.body, b"third");
    assert!(other.get("q").is_none());
}

#[test]
fn direct_reply_to_reaches_the_requester() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let mut server = connect(&gateway);
    server.declare("rpc");
    client.send_method(
        1,
        BASIC_CONSUME,
        args().short(0).text("amq.rabbitmq.reply-to").text("").octet(NO_ACK).table(&[]),
    );
    let properties = args()
        .short(property::CORRELATION_ID | property::REPLY_TO)
        .text("c1")
        .text("amq.rabbitmq.reply-to")
        .0;
    // This publish is pipelined before the reply queue has a name.
    client.publish(1, "", "rpc", 0, &properties, b"question");
    client.expect_method(BASIC_CONSUME_OK);
    let (_, request) = wait_until("the request", || server.get("rpc"));
    let address = request.text(property::REPLY_TO).expect("a reply address");
    assert!(address.starts_with("amq.rabbitmq.reply-to."), "{address}");
    server.send_declare(1, &address, PASSIVE, &[]);
    server.expect_method(QUEUE_DECLARE_OK);
    server.publish(
        1,
        "",
        &address,
        MANDATORY,
        &args().short(property::CORRELATION_ID).text("c1").0,
        b"answer",
    );
    let (_, _, reply) = client.delivery();
    assert_eq!(
        (reply.text(property::CORRELATION_ID).as_deref(), reply.body.as_slice()),
        (Some("c1"), &b"answer"[..])
    );
    drop(client);
    wait_until("the address to be gone", || {
        server.publish(1, "", &address, MANDATORY, NO_PROPERTIES, b"late");
        server.send_declare(1, "probe", 0, &[]);
        let returned = server.method().id == BASIC_RETURN;
        if returned {
            server.content();
            server.expect_method(QUEUE_DECLARE_OK);
        }
        returned.then_some(())
    });
}

#[test]
fn direct_reply_to_needs_no_extra_permissions() {
    let users = "[[auth.users]]\nname = \"ann\"\npassword = \"s\"\n\
                 permissions = [{ vhost = \"/\", configure = \"rpc\", write = \"amq\\\\.default\", read = \"rpc\" }]\n";
    let gateway = Gateway::start_with(harness::Options::default().config(users));
    let login = || {
        let mut client = Amqp::login_as(&gateway.address("amqp"), "/", b"\0ann\0s");
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        client
    };
    let mut client = login();
    let mut server = login();
    server.declare("rpc");
    client.send_method(
        1,
        BASIC_CONSUME,
        args().short(0).text("amq.rabbitmq.reply-to").text("").octet(NO_ACK).table(&[]),
    );
    client.publish(
        1,
        "",
        "rpc",
        0,
        &args().short(property::REPLY_TO).text("amq.rabbitmq.reply-to").0,
        b"question",
    );
    client.expect_method(BASIC_CONSUME_OK);
    let (_, request) = wait_until("the request", || server.get("rpc"));
    server.publish(
        1,
        "",
        &request.text(property::REPLY_TO).expect("a reply address"),
        MANDATORY,
        NO_PROPERTIES,
        b"answer",
    );
    assert_eq!(client.delivery().2.body, b"answer");
    client.send_declare(1, "other", 0, &[]);
    assert!(
        client
            .method()
            .summary()
            .starts_with("channel 403 ACCESS_REFUSED - configure access to queue 'other'")
    );
}

#[test]
fn delete_ok_precedes_the_consumer_cancel() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("q");
    client.consume("q", "t", 0);
    client.send_method(1, QUEUE_DELETE, args().short(0).text("q").octet(0));
    client.expect_method(QUEUE_DELETE_OK);
    let cancel = client.expect_method(BASIC_CANCEL);
    assert_eq!((cancel.text_at(0).as_str(), cancel.args.last()), ("t", Some(&1)));
}

#[test]
fn cc_and_bcc_route_and_bcc_is_removed() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    for queue in ["to", "cc", "bcc"] {
        client.declare(queue);
    }
    let headers = [("CC", Field::List(&["cc"])), ("BCC", Field::List(&["bcc"])), ("n", Field::Tiny(1))];
    client.publish(1, "", "to", 0, &args().short(property::HEADERS).table(&headers).0, b"x");
    let expected =
        args().short(property::HEADERS).table(&[("CC", Field::List(&["cc"])), ("n", Field::Tiny(1))]).0;
    for queue in ["to", "cc", "bcc"] {
        let (_, content) = wait_until("the copy", || client.get(queue));
        assert_eq!(content.properties, expected, "{queue}");
    }
}

#[test]
fn only_delayed_exchanges_apply_x_delay() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("q");
    let delayed = args().short(0).text("later").text("x-delayed-message").octet(0);
    client.send_method(1, EXCHANGE_DECLARE, delayed.table(&[("x-delayed-type", Field::Text("direct"))]));
    client.expect_method(EXCHANGE_DECLARE_OK);
    client.send_method(1, QUEUE_BIND, args().short(0).text("q").text("later").text("k").octet(0).table(&[]));
    client.expect_method(QUEUE_BIND_OK);
    let properties = args().short(property::HEADERS).table(&[("x-delay", Field::Int(300))]).0;
    client.publish(1, "later", "k", 0, &properties, b"late");
    client.publish(1, "", "q", 0, &properties, b"now");
    client.consume("q", "t", NO_ACK);
    assert_eq!(
        receive_bodies(&mut client, 2).iter().map(|(body, _)| body.as_str()).collect::<Vec<_>>(),
        ["now", "late"]
    );
}

#[test]
fn stream_can_be_replayed_from_any_offset() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    enable_confirms(&mut client);
    client.send_declare(1, "log", DURABLE, &[("x-queue-type", Field::Text("stream"))]);
    client.expect_method(QUEUE_DECLARE_OK);
    for n in 0..5 {
        client.publish(1, "", "log", 0, PERSISTENT, format!("{n}").as_bytes());
        client.expect_method(BASIC_ACK);
    }
    set_prefetch(&mut client, 2, false);
    let consume = |client: &mut Amqp, tag: &str, offset: Field| {
        let arguments = [("x-stream-offset", offset)];
        client.send_method(
            1,
            BASIC_CONSUME,
            args().short(0).text("log").text(tag).octet(0).table(&arguments),
        );
        client.expect_method(BASIC_CONSUME_OK);
    };
    consume(&mut client, "all", Field::Text("first"));
    let mut last = 0;
    for n in 0..5 {
        let (tag, _, content) = client.delivery();
        assert_eq!(content.body, [b'0' + n]);
        let expected = args()
            .short(property::HEADERS | property::DELIVERY_MODE)
            .table(&[("x-stream-offset", Field::Long(n.into()))])
            .octet(MODE_PERSISTENT)
            .0;
        assert_eq!(content.properties, expected);
        last = tag;
        client.ack(tag, true);
    }
    client.send_method(1, BASIC_CANCEL, args().text("all").octet(0));
    client.expect_method(BASIC_CANCEL_OK);
    consume(&mut client, "some", Field::Int(3));
    assert_eq!(
        receive_bodies(&mut client, 2).iter().map(|(body, _)| body.as_str()).collect::<Vec<_>>(),
        ["3", "4"]
    );
    client.send_method(1, BASIC_NACK, args().longlong(last + 2).octet(1));
    // Events published over another protocol are delivered too.
    let event =
        serde_json::json!({"specversion": "1.0", "id": "e", "source": "/s", "type": "t", "data": "5"});
    gateway.http().publish("log", &event);
    assert_eq!(client.delivery().2.text(property::MESSAGE_ID).as_deref(), Some("e"));
    client.send_method(1, BASIC_GET, args().short(0).text("log").octet(0));
    let error = client.method().summary();
    let text = "basic.get not supported by stream queues queue 'log' in vhost '/'";
    assert_eq!(error, format!("connection 540 NOT_IMPLEMENTED - {text} 60.70"));
}

#[test]
fn pipelined_incomplete_bodies_use_bounded_memory() {
    let gateway = Gateway::start();
    let mut hostile = connect(&gateway);
    let before = gateway.rss_kib();
    for channel in 2..=2001_u16 {
        hostile.send_method(channel, CHANNEL_OPEN, args().text(""));
        hostile.send_method(channel, BASIC_PUBLISH, args().short(0).text("").text("q").octet(0));
        let header = args().short(BASIC_CLASS).short(0).longlong(64 << 20).short(0).0;
        hostile.frame(FRAME_HEADER, channel, &header);
        hostile.frame(FRAME_BODY, channel, b"a few bytes of it");
    }
    for _ in 0..2000 {
        hostile.expect_method(CHANNEL_OPEN_OK);
    }
    let mut good = connect(&gateway);
    good.declare("good");
    for _ in 0..100 {
        good.publish(1, "", "good", 0, NO_PROPERTIES, b"x");
        assert!(good.get("good").is_some());
    }
    let growth = gateway.rss_kib().saturating_sub(before);
    println!("{growth} KiB for 2000 announced bodies");
    assert!(growth < 300 * 1024, "{growth} KiB");
}

#[test]
fn shutdown_closes_connections_with_320() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    gateway.terminate();
    let error = client.method().summary();
    let text = "broker forced connection closure with reason 'shutdown'";
    assert_eq!(error, format!("connection 320 CONNECTION_FORCED - {text} 0.0"));
    client.send_method(0, CONNECTION_CLOSE_OK, args());
    assert!(client.next_frame().is_none());
}
