//! Durability, flow control and timeouts of deliveries.

use harness::peers::amqp::Amqp;
use harness::peers::amqp::v1::{Amqp10, Message, Value, code, composite, source, string, symbol, target};
use harness::{Gateway, Options};

#[test]
fn an_accepted_durable_message_survives_a_kill() {
    let gateway = Gateway::start();
    let mut client = Amqp10::connect(&gateway);
    let queue = client.declare("orders", &[]);
    let message =
        Message { id: "order-1".to_owned(), subject: "paid".to_owned(), ..Message::new("4 apples") };
    client.publish(&queue, &message).unwrap();

    let gateway = gateway.kill_and_restart();
    let mut client = Amqp10::connect(&gateway);
    client.consume(source(&queue, None), 1).unwrap();
    assert_eq!(client.receive().unwrap().message, message);
}

/// Announces a session window, and fails if a transfer precedes the server's reply.
fn assert_no_transfer(client: &mut Amqp10, window: u32) {
    client.set_window(window, true);
    let frame = client.next_frame().expect("a flow");
    assert_eq!(frame.body.code(), Some(code::FLOW), "{frame:?}");
}

/// Reads a message by opening the window for one frame at a time.
fn receive_frame_by_frame(client: &mut Amqp10) -> Message {
    let mut payload = Vec::new();
    loop {
        client.set_window(1, false);
        let frame = client.next_frame().expect("a transfer");
        assert_eq!(frame.body.code(), Some(code::TRANSFER), "{frame:?}");
        assert_no_transfer(client, 0);
        payload.extend(&frame.payload);
        if !frame.has_more() {
            return Message::decode(&payload);
        }
    }
}

#[test]
fn credit_is_never_exceeded_with_a_session_window_of_one_frame() {
    let gateway = Gateway::start();
    let mut publisher = Amqp10::connect(&gateway);
    let queue = publisher.declare("q", &[]);
    let messages = ["a", "b", "c", "d", "e", "f"].map(|letter| Message::new(letter.repeat(1500)));
    for message in &messages {
        publisher.publish(&queue, message).unwrap();
    }

    let mut client = Amqp10::raw(&gateway.address("amqp"));
    client.frame_max = 512;
    client.window = 0;
    client.open("localhost").unwrap();
    let handle = client.consume(source(&queue, None), 3).unwrap();
    for (id, message) in (0..).zip(&messages[..3]) {
        assert_eq!(receive_frame_by_frame(&mut client).data, message.data);
        client.settle(id, code::ACCEPTED);
    }

    // Settling restores no credit, so the next message is still in the queue.
    assert_no_transfer(&mut client, 1);
    let mut other = Amqp::connect(&gateway.address("amqp"));
    assert_eq!(other.get("q").unwrap().1.body, messages[3].data);
    assert_no_transfer(&mut client, 1);
    assert_no_transfer(&mut client, 0);

    client.allow(handle, 3, 1);
    assert_eq!(receive_frame_by_frame(&mut client).data, messages[4].data);
    assert_no_transfer(&mut client, 1);
    assert_eq!(other.get("q").unwrap().1.body, messages[5].data);
}

#[test]
fn an_acknowledgement_timeout_detaches_the_link_and_requeues_its_message() {
    let gateway = Gateway::start_with(Options::default().config("protocols.amqp.ack_timeout_ms = 300"));
    let mut client = Amqp10::connect(&gateway);
    let queue = client.declare("q", &[]);
    client.publish(&queue, &Message::new("slow")).unwrap();
    client.consume(source(&queue, None), 1).unwrap();
    assert_eq!(client.receive().unwrap().message.text(), "slow");

    let error = client.error();
    assert!(error.starts_with("detach amqp:precondition-failed: ") && error.contains("300 ms"), "{error}");
    // The session stays open.
    client.consume(source(&queue, None), 1).unwrap();
    assert_eq!(client.receive().unwrap().message.text(), "slow");
}

#[test]
fn a_drain_on_a_stream_sends_the_available_events_first() {
    let gateway = Gateway::start();
    let mut client = Amqp10::connect(&gateway);
    let stream = client.declare("log", &[("x-queue-type", string("stream"))]);
    let sender = client.attach(target(Some(&stream))).unwrap();
    let events = Vec::from_iter((0..305).map(|number| Message::new(number.to_string())));
    for event in &events[..299] {
        client.transfer(sender, event, true);
    }
    client.send(sender, &events[299]).unwrap();

    let handle =
        client.attach(source(&stream, Some(("rabbitmq:stream-offset-spec", symbol("first"))))).unwrap();
    assert_eq!(client.drain(handle, 0, 200).unwrap(), events[..200]);
    assert_eq!(client.drain(handle, 200, 200).unwrap(), events[200..300]);
    assert_eq!(client.drain(handle, 400, 200).unwrap(), []);
    for event in &events[300..] {
        client.send(sender, event).unwrap();
    }
    assert_eq!(client.drain(handle, 600, 200).unwrap(), events[300..]);
}

#[test]
fn a_jms_queue_is_durable_and_a_jms_topic_never_becomes_a_queue() {
    let gateway = Gateway::start();
    let destination = |name: &str, kind: &str| {
        let mut fields = vec![Value::Null; 7];
        fields[0] = string(name);
        fields[6] = symbol(kind);
        composite(code::TARGET, fields)
    };
    let mut client = Amqp10::connect(&gateway);
    client.attach(destination("orders", "queue")).unwrap();
    assert_eq!(gateway.admin().get("/queues/orders")["durable"], true);
    let error = client.attach(destination("prices", "topic")).unwrap_err();
    assert!(error.starts_with("detach amqp:not-found: no topic 'prices'"), "{error}");
}
