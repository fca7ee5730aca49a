//! Checks that one AMQP client cannot exhaust memory or stall other connections.

use std::io::Write as _;
use std::time::{Duration, Instant};

use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, args};
use harness::{Gateway, wait_until};

fn connect(gateway: &Gateway) -> Amqp {
    Amqp::connect(&gateway.address("amqp"))
}

#[test]
fn incomplete_bodies_use_bounded_memory_and_do_not_block_others() {
    const CHANNELS: u16 = 2000;
    const ANNOUNCED_BYTES: u64 = 64 << 20;
    const GROWTH_KIB_MAX: u64 = 300 * 1000;
    let gateway = Gateway::start();
    let mut other = connect(&gateway);
    other.declare("others");
    let before = gateway.rss_kib();
    let mut greedy = connect(&gateway);
    for channel in 2..=CHANNELS {
        greedy.send_method(channel, CHANNEL_OPEN, args().text(""));
    }
    for _ in 2..=CHANNELS {
        greedy.expect_method(CHANNEL_OPEN_OK);
    }
    let header = args().short(BASIC_CLASS).short(0).longlong(ANNOUNCED_BYTES).short(0).0;
    for channel in 1..=CHANNELS {
        greedy.send_method(channel, BASIC_PUBLISH, args().short(0).text("").text("others").octet(0));
        greedy.frame(FRAME_HEADER, channel, &header);
        greedy.frame(FRAME_BODY, channel, b"a beginning");
    }
    let started = Instant::now();
    for n in 0..100_u8 {
        other.publish(1, "", "others", 0, NO_PROPERTIES, &[n]);
        let (received, content) = wait_until("the message", || other.get("others"));
        assert_eq!(content.body, [n]);
        other.ack(received.longlong_at(0), false);
    }
    let elapsed = started.elapsed();
    let growth = gateway.rss_kib().saturating_sub(before);
    println!(
        "{growth} KiB for {CHANNELS} announced bodies; 100 messages of another connection in {elapsed:?}"
    );
    assert!(growth < GROWTH_KIB_MAX, "{growth} KiB");
    assert!(elapsed < Duration::from_secs(10), "{elapsed:?}");
    // Channel 1 still expects its body, which shows that the server read all input.
    greedy.send_method(1, BASIC_QOS, args().long(0).short(1).octet(0));
    let error = wait_until("the close", || {
        let method = greedy.method();
        (method.id == CONNECTION_CLOSE).then(|| method.summary())
    });
    assert!(error.starts_with("connection 505 UNEXPECTED_FRAME - expected content body"), "{error}");
}

#[test]
fn deliveries_of_a_deleted_queue_can_be_settled() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let mut other = connect(&gateway);
    for (queue, pushed) in [("pulled", false), ("pushed", true)] {
        client.declare(queue);
        for n in 0..4_u8 {
            client.publish(1, "", queue, 0, NO_PROPERTIES, &[n]);
        }
        let mut tags = Vec::new();
        if pushed {
            client.consume(queue, "t", 0);
            tags.extend((0..4).map(|_| client.delivery().0));
        } else {
            tags.extend((0..4).map(|_| wait_until("the message", || client.get(queue)).0.longlong_at(0)));
        }
        other.send_method(1, QUEUE_DELETE, args().short(0).text(queue).octet(0));
        other.expect_method(QUEUE_DELETE_OK);
        if pushed {
            assert_eq!(client.expect_method(BASIC_CANCEL).text_at(0), "t");
        }
        client.ack(tags[0], false);
        client.send_method(1, BASIC_REJECT, args().longlong(tags[1]).octet(1));
        client.send_method(1, BASIC_NACK, args().longlong(tags[2]).octet(0));
        client.ack(0, true);
        // The channel is still open and the name can be reused.
        client.send_declare(1, queue, DURABLE, &[]);
        let ok = client.expect_method(QUEUE_DECLARE_OK);
        assert_eq!(ok.long_at(ok.args.len() - 8), 0, "{queue}: nothing may be requeued");
        client.ack(tags[3] + 1, false);
        assert_eq!(client.method().summary().split(' ').nth(1), Some("406"), "an unknown tag is an error");
        client.send_method(1, CHANNEL_CLOSE_OK, args());
        client.open(1);
    }
}

#[test]
fn client_that_never_reads_its_returns_is_paused() {
    const SENT_BYTES_MAX: usize = 256 << 20;
    const GROWTH_KIB_MAX: u64 = 64 * 1024;
    let gateway = Gateway::start();
    let mut other = connect(&gateway);
    other.declare("others");
    let before = gateway.rss_kib();
    let mut greedy = connect(&gateway);
    let (class, method) = BASIC_PUBLISH;
    let mut message = Vec::new();
    for (kind, payload) in [
        (FRAME_METHOD, args().short(class).short(method).short(0).text("").text("nobody").octet(MANDATORY).0),
        (FRAME_HEADER, args().short(BASIC_CLASS).short(0).longlong(16 * 1024).short(0).0),
        (FRAME_BODY, vec![b'x'; 16 * 1024]),
    ] {
        message.extend([kind, 0, 1]);
        message.extend((payload.len() as u32).to_be_bytes());
        message.extend(payload);
        message.push(FRAME_END);
    }
    greedy.socket().set_write_timeout(Some(Duration::from_millis(500))).expect("set timeout");
    let mut sent = 0;
    while sent < SENT_BYTES_MAX && greedy.socket().write_all(&message).is_ok() {
        sent += message.len();
    }
    let growth = gateway.rss_kib().saturating_sub(before);
    println!("{growth} KiB for {sent} bytes of returned messages");
    assert!(sent < SENT_BYTES_MAX, "the server never paused reading");
    assert!(growth < GROWTH_KIB_MAX, "{growth} KiB");
    other.publish(1, "", "others", 0, NO_PROPERTIES, b"unaffected");
    wait_until("the message", || other.get("others"));
}

#[test]
fn one_channel_can_have_1500_consumers() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("q");
    for _ in 0..1500 {
        client.send_method(1, BASIC_CONSUME, args().short(0).text("q").text("").octet(0).table(&[]));
    }
    for _ in 0..1500 {
        client.expect_method(BASIC_CONSUME_OK);
    }
}
