//! End-to-end tests of the AMQP behaviour that RabbitMQ applications rely on.

use harness::peers::amqp::{Amqp, Field, args};
use harness::{Gateway, wait_until};

fn connect(gateway: &Gateway) -> Amqp {
    Amqp::connect(&gateway.address("amqp"))
}

fn enable_confirms(client: &mut Amqp) {
    client.send(1, 85, 10, args().octet(0));
    client.expect(85, 11);
}

fn qos(client: &mut Amqp, count: u16, global: bool) {
    client.send(1, 60, 10, args().long(0).short(count).octet(global.into()));
    client.expect(60, 11);
}

fn bodies(client: &mut Amqp, count: usize) -> Vec<(String, bool)> {
    (0..count)
        .map(|_| {
            let (_, redelivered, content) = client.delivery();
            (String::from_utf8(content.body).expect("text"), redelivered)
        })
        .collect()
}

const PERSISTENT: [u8; 3] = [0x10, 0, 2];

#[test]
fn confirmed_messages_survive_a_kill_in_order() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    enable_confirms(&mut client);
    client.declare("q");
    for n in 1..=200 {
        client.publish(1, "", "q", 0, &PERSISTENT, format!("{n}").as_bytes());
    }
    let mut confirmed = 0;
    while confirmed < 200 {
        let ack = client.expect(60, 80);
        let tag = ack.longlong_at(0);
        assert!(tag > confirmed, "confirm tags must increase");
        assert!(tag == confirmed + 1 || ack.args[8] & 1 == 1, "a gap requires the multiple flag");
        confirmed = tag;
    }
    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    client.consume("q", "t", 2);
    let received = bodies(&mut client, 200);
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
        client.publish(1, "", "q", 0, &[0, 0], format!("{n}").as_bytes());
    }
    qos(&mut client, 3, false);
    client.consume("q", "t", 0);
    assert_eq!(bodies(&mut client, 3).iter().map(|b| b.0.as_str()).collect::<Vec<_>>(), ["0", "1", "2"]);
    client.ack(2, false);
    assert_eq!(bodies(&mut client, 1)[0].0, "3");
    client.send(1, 20, 40, args().short(200).text("").short(0).short(0));
    client.expect(20, 41);
    client.open(1);
    client.consume("q", "t", 2);
    let expected = [("0", true), ("2", true), ("3", true), ("4", false)];
    assert_eq!(bodies(&mut client, 4), expected.map(|(body, redelivered)| (body.to_owned(), redelivered)));
}

#[test]
fn global_prefetch_applies_to_existing_consumers() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("a");
    client.declare("b");
    client.consume("a", "a", 0);
    client.consume("b", "b", 0);
    qos(&mut client, 2, true);
    for queue in ["a", "b", "a", "b"] {
        client.publish(1, "", queue, 0, &[0, 0], queue.as_bytes());
    }
    let first = client.delivery().0;
    client.delivery();
    // A third delivery would arrive before this reply.
    qos(&mut client, 2, true);
    client.ack(first, false);
    client.delivery();
}

#[test]
fn two_connections_may_use_the_same_consumer_tag() {
    let gateway = Gateway::start();
    let (mut a, mut b) = (connect(&gateway), connect(&gateway));
    a.declare("q");
    for client in [&mut a, &mut b] {
        qos(client, 2, false);
        client.consume("q", "tag", 0);
    }
    for n in 0..4 {
        a.publish(1, "", "q", 0, &[0, 0], format!("{n}").as_bytes());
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
    let properties = args().short(0x2000).table(&[("b", Field::Tiny(-5)), ("n", Field::Int(1))]).0;
    client.publish(1, "amq.direct", "nowhere", 1, &properties, b"body");
    let returned = client.expect(60, 50);
    assert_eq!(returned.args[..2], 312_u16.to_be_bytes());
    assert_eq!(returned.text_at(2), "NO_ROUTE");
    let content = client.content();
    assert_eq!((content.properties, content.body), (properties, b"body".to_vec()));
    let ack = client.expect(60, 80);
    assert_eq!((ack.longlong_at(0), ack.args[8]), (1, 0));
}

#[test]
fn transactions_are_atomic() {
    let gateway = Gateway::start();
    let (mut client, mut other) = (connect(&gateway), connect(&gateway));
    client.declare("q");
    client.publish(1, "", "q", 0, &[0, 0], b"first");
    let (received, _) = wait_until("the message", || client.get("q"));
    client.send(1, 90, 10, args());
    client.expect(90, 11);
    client.publish(1, "", "q", 0, &[0, 0], b"second");
    client.ack(received.longlong_at(0), false);
    assert!(other.get("q").is_none(), "nothing is visible before the commit");
    client.send(1, 90, 30, args());
    client.expect(90, 31);
    // The rollback undid the ack, so the tag is still valid.
    client.ack(received.longlong_at(0), false);
    client.publish(1, "", "q", 0, &[0, 0], b"third");
    client.send(1, 90, 20, args());
    client.expect(90, 21);
    assert_eq!(other.get("q").expect("a message").1.body, b"third");
    assert!(other.get("q").is_none());
}

#[test]
fn direct_reply_to_reaches_the_requester() {
    let gateway = Gateway::start();
    let (mut client, mut server) = (connect(&gateway), connect(&gateway));
    server.declare("rpc");
    client.send(1, 60, 20, args().short(0).text("amq.rabbitmq.reply-to").text("").octet(2).table(&[]));
    let properties = args().short(0x0600).text("c1").text("amq.rabbitmq.reply-to").0;
    // This publish is pipelined before the reply queue has a name.
    client.publish(1, "", "rpc", 0, &properties, b"question");
    client.expect(60, 21);
    let (_, request) = wait_until("the request", || server.get("rpc"));
    let address = request.text(0x0200).expect("a reply address");
    assert!(address.starts_with("amq.rabbitmq.reply-to."), "{address}");
    server.send_declare(1, &address, 1, &[]);
    server.expect(50, 11);
    server.publish(1, "", &address, 1, &args().short(0x0400).text("c1").0, b"answer");
    let (_, _, reply) = client.delivery();
    assert_eq!((reply.text(0x0400).as_deref(), reply.body.as_slice()), (Some("c1"), &b"answer"[..]));
    drop(client);
    wait_until("the address to be gone", || {
        server.publish(1, "", &address, 1, &[0, 0], b"late");
        server.send_declare(1, "probe", 0, &[]);
        let returned = server.method().id == (60, 50);
        if returned {
            server.content();
            server.expect(50, 11);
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
        client.expect(10, 41);
        client.open(1);
        client
    };
    let (mut client, mut server) = (login(), login());
    server.declare("rpc");
    client.send(1, 60, 20, args().short(0).text("amq.rabbitmq.reply-to").text("").octet(2).table(&[]));
    client.publish(1, "", "rpc", 0, &args().short(0x0200).text("amq.rabbitmq.reply-to").0, b"question");
    client.expect(60, 21);
    let (_, request) = wait_until("the request", || server.get("rpc"));
    server.publish(1, "", &request.text(0x0200).expect("a reply address"), 1, &[0, 0], b"answer");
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
    client.send(1, 50, 40, args().short(0).text("q").octet(0));
    client.expect(50, 41);
    let cancel = client.expect(60, 30);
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
    client.publish(1, "", "to", 0, &args().short(0x2000).table(&headers).0, b"x");
    let expected = args().short(0x2000).table(&[("CC", Field::List(&["cc"])), ("n", Field::Tiny(1))]).0;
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
    client.send(1, 40, 10, delayed.table(&[("x-delayed-type", Field::Text("direct"))]));
    client.expect(40, 11);
    client.send(1, 50, 20, args().short(0).text("q").text("later").text("k").octet(0).table(&[]));
    client.expect(50, 21);
    let properties = args().short(0x2000).table(&[("x-delay", Field::Int(300))]).0;
    client.publish(1, "later", "k", 0, &properties, b"late");
    client.publish(1, "", "q", 0, &properties, b"now");
    client.consume("q", "t", 2);
    assert_eq!(bodies(&mut client, 2).iter().map(|b| b.0.as_str()).collect::<Vec<_>>(), ["now", "late"]);
}

#[test]
fn stream_can_be_replayed_from_any_offset() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    enable_confirms(&mut client);
    client.send_declare(1, "log", 2, &[("x-queue-type", Field::Text("stream"))]);
    client.expect(50, 11);
    for n in 0..5 {
        client.publish(1, "", "log", 0, &PERSISTENT, format!("{n}").as_bytes());
        client.expect(60, 80);
    }
    qos(&mut client, 2, false);
    let consume = |client: &mut Amqp, tag: &str, offset: Field| {
        let arguments = [("x-stream-offset", offset)];
        client.send(1, 60, 20, args().short(0).text("log").text(tag).octet(0).table(&arguments));
        client.expect(60, 21);
    };
    consume(&mut client, "all", Field::Text("first"));
    let mut last = 0;
    for n in 0..5 {
        let (tag, _, content) = client.delivery();
        assert_eq!(content.body, [b'0' + n]);
        let expected = args().short(0x3000).table(&[("x-stream-offset", Field::Long(n.into()))]).octet(2).0;
        assert_eq!(content.properties, expected);
        last = tag;
        client.ack(tag, true);
    }
    client.send(1, 60, 30, args().text("all").octet(0));
    client.expect(60, 31);
    consume(&mut client, "some", Field::Int(3));
    assert_eq!(bodies(&mut client, 2).iter().map(|b| b.0.as_str()).collect::<Vec<_>>(), ["3", "4"]);
    client.send(1, 60, 120, args().longlong(last + 2).octet(1));
    // Events published over another protocol are delivered too.
    let event =
        serde_json::json!({"specversion": "1.0", "id": "e", "source": "/s", "type": "t", "data": "5"});
    assert_eq!(harness::http::publish(&gateway.address("http"), "log", &event).status, 202);
    assert_eq!(client.delivery().2.text(0x0080).as_deref(), Some("e"));
    client.send(1, 60, 70, args().short(0).text("log").octet(0));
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
        hostile.send(channel, 20, 10, args().text(""));
        hostile.send(channel, 60, 40, args().short(0).text("").text("q").octet(0));
        let header = args().short(60).short(0).longlong(64 << 20).short(0).0;
        hostile.frame(2, channel, &header);
        hostile.frame(3, channel, b"a few bytes of it");
    }
    for _ in 0..2000 {
        hostile.expect(20, 11);
    }
    let mut good = connect(&gateway);
    good.declare("good");
    for _ in 0..100 {
        good.publish(1, "", "good", 0, &[0, 0], b"x");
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
    client.send(0, 10, 51, args());
    assert!(client.next_frame().is_none());
}
