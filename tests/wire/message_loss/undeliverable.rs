//! A message that a consumer's protocol cannot carry stays in its queue and blocks nothing.

use harness::amqp_spec::*;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, wait_until};
use serde_json::json;

use super::{bind, connect, declare, next_body, publish, removed_count};

fn wait_for_undeliverable(gateway: &Gateway, count: u64) {
    let counted = || gateway.metric("framegate_messages_undeliverable_total") as u64;
    wait_until("the undeliverable count", || (counted() == count).then_some(()));
}

#[test]
fn messagex_skips_a_message_that_exceeds_a_packet() {
    let gateway = Gateway::start();
    let mut amqp = connect(&gateway);
    // `large` fits a packet, but exceeds the safe delivery size.
    let too_large = vec![0xff; 800_000];
    let large = "x".repeat(140_000);
    for (command, auto_ack) in [("CONSUME", false), ("CONSUME", true), ("GET", false), ("GET", true)] {
        let queue = format!("{command}-{auto_ack}");
        declare(&mut amqp, &queue, &[]);
        let mut client = MessageX::connect(&gateway.address("messagex"));
        let request = json!({"queueName": queue, "autoAck": auto_ack});
        if command == "CONSUME" {
            client.ok(command, request.clone());
        }
        publish(&mut amqp, &queue, NO_PROPERTIES, &too_large);
        publish(
            &mut amqp,
            &queue,
            &args().short(property::CONTENT_TYPE).text("text/plain").0,
            large.as_bytes(),
        );
        let delivery = if command == "GET" {
            assert_eq!(client.fails(command, request.clone()), "MESSAGE_TOO_LARGE");
            client.ok(command, request)["message"].take()
        } else {
            client.delivery()
        };
        assert!(delivery["body"] == large, "{queue}");
        assert!(next_body(&mut amqp, &queue) == too_large, "{queue}");
    }
    wait_for_undeliverable(&gateway, 4);
    wait_until("the automatic acks", || (removed_count(&gateway, "acked") == 2).then_some(()));
    assert!(gateway.log().contains("cannot carry a message"));
}

fn connect_with_small_frames(gateway: &Gateway) -> Amqp {
    let mut client = Amqp::raw(&gateway.address("amqp"));
    client.expect_method(CONNECTION_START);
    client.send_method(
        0,
        CONNECTION_START_OK,
        args().table(&[]).text("PLAIN").long_text(b"\0guest\0guest").text("en_US"),
    );
    client.expect_method(CONNECTION_TUNE);
    client.send_method(0, CONNECTION_TUNE_OK, args().short(2047).long(8192).short(0));
    client.send_method(0, CONNECTION_OPEN, args().text("/").text("").octet(0));
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    client
}

#[test]
fn amqp_skips_a_message_whose_headers_exceed_the_frame_size() {
    let gateway = Gateway::start();
    let mut amqp = connect(&gateway);
    let headers =
        |bytes| args().short(property::HEADERS).table(&[("h", Field::Text("x".repeat(bytes).leak()))]).0;
    for (pulls, no_ack) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let queue = format!("{pulls}-{no_ack}");
        declare(&mut amqp, &queue, &[]);
        publish(&mut amqp, &queue, &headers(9000), b"too large");
        publish(&mut amqp, &queue, &headers(7000), b"fits");
        let mut client = connect_with_small_frames(&gateway);
        let content = if pulls {
            client.send_method(1, BASIC_GET, args().short(0).text(&queue).octet(no_ack));
            client.expect_method(BASIC_GET_OK);
            client.content()
        } else {
            client.consume(&queue, "tag", no_ack << 1);
            client.delivery().2
        };
        assert_eq!(content.body, b"fits");
        assert_eq!(next_body(&mut amqp, &queue), b"too large");
    }
    wait_for_undeliverable(&gateway, 4);
    wait_until("the automatic acks", || (removed_count(&gateway, "acked") == 2).then_some(()));
}

#[test]
fn cloudevents_consumers_skip_a_frame_that_is_not_an_event() {
    let gateway = Gateway::start();
    let mut amqp = connect(&gateway);
    let address = gateway.address("http");
    let queues = ["auto", "explicit", "binding", "sse"];
    for queue in queues {
        declare(&mut amqp, queue, &[]);
        bind(&mut amqp, queue, "amq.topic", "p/l", &[]);
    }
    let mut ws = Ws::connect(&address);
    for ack in ["auto", "explicit"] {
        ws.call(json!({"op": "subscribe", "sub": ack, "queue": ack, "ack": ack}));
    }
    let _binding = Ws::try_connect(&address, "?queue=binding&ack=auto", "cloudevents.json").expect("connect");
    let _sse = Sse::open(&address, "queue=sse&ack=auto", &[]);
    // A stream chunk frame with the text `hi`, which has no CloudEvent form.
    let chunk = b"\xEF\x01\x02\x00\x00\x00\x00\x07\x00\x01\x00\x00\x00\x02\x00\x03sid\x00\x00\x00\x01shi";
    let path = "/events/lite/publish-bytes?topic=p&lite=l";
    assert_eq!(gateway.http_on("eventmesh-http").send_bytes(&format!("POST {path}"), chunk).status, 202);
    wait_for_undeliverable(&gateway, 4);
    for queue in queues {
        assert_eq!(next_body(&mut amqp, queue), b"hi");
    }
}

#[test]
fn event_skipped_by_a_stream_consumer_is_counted() {
    let gateway = Gateway::start();
    let mut amqp = connect(&gateway);
    declare(&mut amqp, "log", &[("x-queue-type", Field::Text("stream"))]);
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.consume("log", 10);
    publish(&mut amqp, "log", NO_PROPERTIES, &vec![0xff; 800_000]);
    publish(&mut amqp, "log", NO_PROPERTIES, b"next");
    assert_eq!(client.delivery()["offset"], 1);
    wait_for_undeliverable(&gateway, 1);
}
