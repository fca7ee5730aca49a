//! When a consumer with automatic acks ends while it is behind, each message is delivered or stays queued.

use std::io::Write as _;
use std::net::{Shutdown, TcpStream};

use harness::amqp_spec::*;
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, args};
use harness::peers::stomp::Stomp;
use harness::wait::WAIT_MAX;
use harness::{Gateway, Options, wait_until};
use serde_json::json;
use tungstenite::client::IntoClientRequest as _;
use tungstenite::{Message, WebSocket};

use super::{bind, connect, declare};

/// The backlog is larger than the buffers of a socket.
const MESSAGES: u32 = 100;
const MESSAGE_BYTES: usize = 100_000;

/// The publisher and the operator, who remain when the consumers' user is deleted.
const GUEST: &str = r#"
[[auth.users]]
name = "guest"
password = "guest"
tags = ["administrator"]
permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]
"#;

struct Fixture {
    gateway: Gateway,
    publisher: Amqp,
}

impl Fixture {
    fn start(queues: &[&str]) -> Self {
        Self::start_with(queues, GUEST)
    }

    /// At most two messages wait for a socket, so the server keeps reading the input of a stalled consumer.
    fn with_small_window(queues: &[&str]) -> Self {
        Self::start_with(queues, &format!("[limits]\nwindow_bytes = 150000\n{GUEST}"))
    }

    fn start_with(queues: &[&str], config: &str) -> Self {
        let gateway = Gateway::start_with(with_optional_listeners(Options::default().config(config)));
        let mut publisher = connect(&gateway);
        for queue in queues {
            declare(&mut publisher, queue, &[]);
            bind(&mut publisher, queue, "amq.fanout", "", &[]);
        }
        let fixture = Self { gateway, publisher };
        fixture
            .gateway
            .admin()
            .password("guest", "guest")
            .header("Content-Type", "application/json")
            .send_text("PUT /users/ann", r#"{"password": "secret"}"#)
            .expect_success();
        fixture
            .gateway
            .admin()
            .password("guest", "guest")
            .header("Content-Type", "application/json")
            .send_text("PUT /users/ann/permissions", r#"{"configure": ".*", "write": ".*", "read": ".*"}"#)
            .expect_success();
        fixture
    }

    fn amqp(&self, queue: &str) -> Amqp {
        let mut client = Amqp::login_as(&self.gateway.address("amqp"), "/", b"\0ann\0secret");
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        client.consume(queue, "c", NO_ACK);
        client
    }

    fn stomp(&self) -> Stomp {
        self.stomp_with_heartbeats("0,0")
    }

    fn stomp_with_heartbeats(&self, intervals: &str) -> Stomp {
        let mut client = Stomp::open(&self.gateway.address("stomp"));
        let headers =
            [("accept-version", "1.2"), ("login", "ann"), ("passcode", "secret"), ("heart-beat", intervals)];
        client.send("CONNECT", &headers, b"");
        client.expect("CONNECTED");
        client.call("SUBSCRIBE", &[("id", "s"), ("destination", "/amq/queue/stomp")], b"");
        client
    }

    fn stomp_websocket(&self) -> WebSocket<TcpStream> {
        let address = self.gateway.address("stomp-ws");
        let socket = TcpStream::connect(&address).expect("a connection");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
        let (mut client, _) = tungstenite::client(format!("ws://{address}/ws"), socket).expect("an upgrade");
        for packet in [
            "CONNECT\naccept-version:1.2\nlogin:ann\npasscode:secret\n\n\0",
            "SUBSCRIBE\nid:s\ndestination:/amq/queue/stomp\nreceipt:r\n\n\0",
        ] {
            client.send(Message::text(packet)).expect("write");
            client.read().expect("an answer");
        }
        client
    }

    fn messagex(&self) -> MessageX {
        let mut client = MessageX::connect(&self.gateway.address("messagex"));
        client.ok("AUTH", json!({"username": "ann", "password": "secret"}));
        client.ok("CONSUME", json!({"queueName": "messagex", "autoAck": true}));
        client
    }

    fn publish(&mut self, count: u32) {
        let properties = args().short(property::CONTENT_TYPE).text("text/plain").0;
        for _ in 0..count {
            self.publisher.publish(1, "amq.fanout", "", 0, &properties, &vec![b'x'; MESSAGE_BYTES]);
            self.publisher.expect_method(BASIC_ACK);
        }
    }

    fn wait_until_unused(&mut self, queue: &str) {
        wait_until("the consumer to end", || {
            self.publisher.send_declare(1, queue, DURABLE, &[]);
            (self.publisher.expect_method(QUEUE_DECLARE_OK).long_at(5 + queue.len()) == 0).then_some(())
        });
    }

    /// Checks that a queue has exactly the messages that its consumer did not receive.
    fn assert_rest(&mut self, queue: &str, received: u32, published: u32) {
        assert_eq!(
            received + declare(&mut self.publisher, queue, &[]),
            published,
            "{queue}: read {received}"
        );
    }
}

/// Returns the number of deliveries before a close whose summary starts with `close`.
fn read_amqp(client: &mut Amqp, close: &str) -> u32 {
    let mut count = 0;
    loop {
        let method = client.method();
        if method.id != BASIC_DELIVER {
            assert!(method.summary().starts_with(close), "{}", method.summary());
            return count;
        }
        client.content();
        count += 1;
    }
}

/// Returns the number of deliveries before the end of the connection.
fn read_amqp_to_end(client: &mut Amqp) -> u32 {
    std::iter::from_fn(|| client.next_frame()).filter(|(kind, ..)| *kind == FRAME_BODY).count() as u32
}

fn read_stomp(client: &mut Stomp, last: &str) -> u32 {
    std::iter::repeat_with(|| client.receive()).take_while(|packet| packet.command != last).count() as u32
}

fn send_close(client: &mut Amqp, channel: u16, method: MethodId) {
    client.send_method(channel, method, args().short(200).text("").short(0).short(0));
}

fn read_messagex(client: &mut MessageX) -> u32 {
    let packets = std::iter::from_fn(|| client.read_message().ok());
    packets.filter(|packet| packet["event"] == "MESSAGE_DELIVERED").count() as u32
}

#[test]
fn revocation_loses_no_message_and_delivers_no_later_one() {
    let mut fixture = Fixture::start(&["amqp", "stomp", "messagex", "idle"]);
    let mut amqp = fixture.amqp("amqp");
    let mut stomp = fixture.stomp();
    let mut messagex = fixture.messagex();
    fixture.publish(MESSAGES);
    fixture.publisher.send_method(1, QUEUE_PURGE, args().short(0).text("idle").octet(0));
    fixture.publisher.expect_method(QUEUE_PURGE_OK);
    let mut idle = fixture.amqp("idle");
    fixture.gateway.admin().password("guest", "guest").delete("/users/ann");
    fixture.publish(1);
    assert_eq!(read_amqp(&mut idle, "connection 320"), 0);
    fixture.assert_rest("idle", 0, 1);
    fixture.assert_rest("amqp", read_amqp(&mut amqp, "connection 320"), MESSAGES + 1);
    fixture.assert_rest("stomp", read_stomp(&mut stomp, "ERROR"), MESSAGES + 1);
    fixture.assert_rest("messagex", read_messagex(&mut messagex), MESSAGES + 1);
}

#[cfg(target_os = "linux")]
#[test]
#[expect(clippy::disallowed_methods, reason = "simulates a reader that is busy")]
fn stop_waits_for_the_messages_in_the_send_buffer() {
    let mut fixture = Fixture::start_with(&["amqp"], &format!("shutdown.grace_ms = 60000\n{GUEST}"));
    let mut client = fixture.amqp("amqp");
    // These exceed the client's receive buffer, so the rest waits in the server's send buffer.
    fixture.publish(8);
    wait_until("the deliveries", || (declare(&mut fixture.publisher, "amqp", &[]) == 0).then_some(()));
    fixture.gateway.terminate();
    std::thread::sleep(std::time::Duration::from_secs(5));
    // A socket that was closed too early answers with a reset.
    client.bytes(&[FRAME_HEARTBEAT, 0, 0, 0, 0, 0, 0, FRAME_END]);
    assert_eq!(read_amqp_to_end(&mut client), 8);
}

#[test]
fn amqp_errors_lose_no_message() {
    let queues = ["tag", "lookup", "method", "frame"];
    let mut fixture = Fixture::start(&queues);
    let mut clients = queues.map(|queue| fixture.amqp(queue));
    fixture.publish(MESSAGES);
    let [tag, lookup, method, frame] = &mut clients;
    tag.ack(9999, false);
    lookup.send_method(1, QUEUE_PURGE, args().short(0).text("missing").octet(0));
    method.send_method(1, CHANNEL_OPEN, args().text(""));
    frame.bytes(&[FRAME_METHOD, 0, 1, 0, 0, 0, 0, 0]);
    fixture.publish(1);
    let closes = ["channel 406", "channel 404", "connection 504", "connection 501"];
    for ((queue, client), close) in queues.iter().zip(&mut clients).zip(closes) {
        fixture.assert_rest(queue, read_amqp(client, close), MESSAGES + 1);
    }
}

#[test]
fn stomp_error_loses_no_message() {
    let mut fixture = Fixture::start(&["stomp"]);
    let mut client = fixture.stomp();
    fixture.publish(MESSAGES);
    client.send("UNSUBSCRIBE", &[("id", "unknown")], b"");
    fixture.publish(1);
    fixture.assert_rest("stomp", read_stomp(&mut client, "ERROR"), MESSAGES + 1);
}

/// Ends a lagging STOMP consumer's WebSocket with `frames`, and expects every message and then a close frame.
fn check_websocket_end(frames: &[u8]) {
    let config =
        format!("[listeners.stomp-ws]\naddr = '127.0.0.1:0'\n[limits]\nwindow_bytes = 150000\n{GUEST}");
    let mut fixture = Fixture::start_with(&["stomp"], &config);
    let mut client = fixture.stomp_websocket();
    for _ in 0..MESSAGES {
        fixture.publish(1);
        // The list waits for the consumer's task, which would otherwise encode its whole window at once.
        fixture.gateway.admin().password("guest", "guest").fetch("/connections").expect_success();
    }
    client.get_mut().write_all(frames).expect("write");
    // Reading earlier could let the server empty its output before it sees the frames.
    fixture.wait_until_unused("stomp");
    let messages = std::iter::repeat_with(|| client.read().expect("a message or a close frame"));
    let messages = messages.take_while(|message| !message.is_close());
    let received = messages.filter(|message| message.len() > MESSAGE_BYTES).count() as u32;
    fixture.assert_rest("stomp", received, MESSAGES);
}

#[test]
fn websocket_framing_error_loses_no_message() {
    const UNMASKED_FRAME: [u8; 2] = [0x81, 0];
    check_websocket_end(&UNMASKED_FRAME);
}

const PING_FRAME: [u8; 6] = [0x89, 0x80, 0, 0, 0, 0];
const PONG_FRAME: [u8; 6] = [0x8a, 0x80, 0, 0, 0, 0];
const CLOSE_FRAME: [u8; 6] = [0x88, 0x80, 0, 0, 0, 0];

#[test]
fn websocket_close_frame_loses_no_message() {
    check_websocket_end(&CLOSE_FRAME);
}

#[test]
fn websocket_close_frame_behind_an_unanswered_ping_loses_no_message() {
    check_websocket_end(&[PING_FRAME, CLOSE_FRAME].concat());
}

#[test]
fn websocket_pong_behind_a_close_frame_loses_no_message() {
    let config = format!("[listeners.stomp-ws]\naddr = '127.0.0.1:0'\n{GUEST}");
    let mut fixture = Fixture::start_with(&["stomp"], &config);
    let mut client = fixture.stomp_websocket();
    // These exceed the client's receive buffer, so the rest waits in the server's send buffer.
    fixture.publish(5);
    client.get_mut().write_all(&CLOSE_FRAME).expect("write");
    fixture.wait_until_unused("stomp");
    fixture.gateway.admin().password("guest", "guest").get("/connections");
    client.get_mut().write_all(&PONG_FRAME).expect("write");
    let messages = std::iter::repeat_with(|| client.read().expect("a message or a close frame"));
    let messages = messages.take_while(|message| !message.is_close());
    let received = messages.filter(|message| message.len() > MESSAGE_BYTES).count() as u32;
    fixture.assert_rest("stomp", received, 5);
}

#[test]
fn websocket_pong_behind_a_close_frame_loses_no_message_acknowledged_after_its_write() {
    let mut fixture = Fixture::start(&["events"]);
    let address = fixture.gateway.address("http");
    let socket = TcpStream::connect(&address).expect("a connection");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    let mut request = format!("ws://{address}/v1/ws").into_client_request().expect("a request");
    request.headers_mut().insert("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q=".parse().expect("a header"));
    let (mut client, _) = tungstenite::client(request, socket).expect("an upgrade");
    let subscribe = json!({"op": "subscribe", "id": 1, "sub": "s", "queue": "events", "ack": "auto"});
    client.send(Message::text(subscribe.to_string())).expect("write");
    // These exceed the client's receive buffer, so the rest waits in the server's send buffer.
    fixture.publish(5);
    wait_until("the deliveries", || (declare(&mut fixture.publisher, "events", &[]) == 0).then_some(()));
    fixture.gateway.admin().password("guest", "guest").get("/connections");
    client.get_mut().write_all(&CLOSE_FRAME).expect("write");
    fixture.wait_until_unused("events");
    fixture.gateway.admin().password("guest", "guest").get("/connections");
    client.get_mut().write_all(&PONG_FRAME).expect("write");
    let messages = std::iter::repeat_with(|| client.read().expect("a message or a close frame"));
    let messages = messages.take_while(|message| !message.is_close());
    let received = messages.filter(|message| message.len() > MESSAGE_BYTES).count() as u32;
    // A message whose write ends after the close frame is also requeued.
    assert!(received + declare(&mut fixture.publisher, "events", &[]) >= 5, "read {received}");
}

#[test]
fn websocket_close_frame_in_the_same_read_as_the_first_subscribe_loses_no_message() {
    let config = format!("[listeners.stomp-ws]\naddr = '127.0.0.1:0'\n{GUEST}");
    let mut fixture = Fixture::start_with(&["stomp"], &config);
    fixture.publish(3);
    let address = fixture.gateway.address("stomp-ws");
    let socket = TcpStream::connect(&address).expect("a connection");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    let (mut client, _) = tungstenite::client(format!("ws://{address}/ws"), socket).expect("an upgrade");
    client
        .send(Message::text("CONNECT\naccept-version:1.2\nlogin:ann\npasscode:secret\n\n\0"))
        .expect("write");
    client.read().expect("an answer");
    // This only buffers the packet, so the close sends both frames in one write.
    client.write(Message::text("SUBSCRIBE\nid:s\ndestination:/amq/queue/stomp\n\n\0")).expect("write");
    client.close(None).expect("write");
    let messages = std::iter::from_fn(|| client.read().ok());
    let received = messages.filter(|message| message.len() > MESSAGE_BYTES).count() as u32;
    fixture.assert_rest("stomp", received, 3);
}

#[test]
fn messagex_framing_error_loses_no_message() {
    let mut fixture = Fixture::start(&["messagex"]);
    let mut client = fixture.messagex();
    fixture.publish(MESSAGES);
    client.socket().write_all(&u32::MAX.to_be_bytes()).expect("write");
    fixture.publish(1);
    fixture.assert_rest("messagex", read_messagex(&mut client), MESSAGES + 1);
}

#[test]
fn amqp_channel_close_loses_no_message() {
    let mut fixture = Fixture::with_small_window(&["open", "failing"]);
    let mut open = fixture.amqp("open");
    let mut failing = fixture.amqp("failing");
    fixture.publish(MESSAGES);
    send_close(&mut open, 1, CHANNEL_CLOSE);
    failing.ack(9999, false);
    send_close(&mut failing, 1, CHANNEL_CLOSE);
    fixture.wait_until_unused("open");
    fixture.wait_until_unused("failing");
    fixture.assert_rest("open", read_amqp(&mut open, "20.41"), MESSAGES);
    // Either `channel.close` or `close-ok` comes first.
    fixture.assert_rest("failing", read_amqp(&mut failing, ""), MESSAGES);
    open.open(1);
    open.consume("open", "c", NO_ACK);
}

#[test]
fn amqp_connection_close_loses_no_message() {
    let mut fixture = Fixture::with_small_window(&["amqp"]);
    let mut client = fixture.amqp("amqp");
    fixture.publish(MESSAGES);
    send_close(&mut client, 0, CONNECTION_CLOSE);
    fixture.wait_until_unused("amqp");
    fixture.assert_rest("amqp", read_amqp(&mut client, "10.51"), MESSAGES);
}

#[test]
fn stomp_disconnect_loses_no_message() {
    let mut fixture = Fixture::with_small_window(&["stomp"]);
    let mut client = fixture.stomp();
    fixture.publish(MESSAGES);
    client.send("DISCONNECT", &[("receipt", "last")], b"");
    fixture.wait_until_unused("stomp");
    fixture.assert_rest("stomp", read_stomp(&mut client, "RECEIPT"), MESSAGES);
}

#[test]
fn messagex_disconnect_loses_no_message() {
    let mut fixture = Fixture::with_small_window(&["messagex"]);
    let mut client = fixture.messagex();
    for _ in 0..MESSAGES {
        fixture.publish(1);
        // The list waits for the consumer's task, which would otherwise encode its whole window at once.
        fixture.gateway.admin().password("guest", "guest").fetch("/connections").expect_success();
    }
    let id = client.try_send("DISCONNECT", json!({})).expect("write");
    fixture.wait_until_unused("messagex");
    let packets = std::iter::repeat_with(|| client.read_message().expect("a packet"));
    let received = packets.take_while(|packet| packet["requestId"] != id.as_str()).count() as u32;
    fixture.assert_rest("messagex", received, MESSAGES);
}

#[test]
fn half_close_loses_no_message() {
    let mut fixture = Fixture::with_small_window(&["amqp"]);
    let mut client = fixture.amqp("amqp");
    fixture.publish(MESSAGES);
    client.socket().shutdown(Shutdown::Write).expect("shut down");
    fixture.wait_until_unused("amqp");
    fixture.assert_rest("amqp", read_amqp_to_end(&mut client), MESSAGES);
}

#[test]
fn heartbeat_timeout_loses_no_message() {
    let mut fixture = Fixture::with_small_window(&["amqp", "stomp"]);
    let mut amqp = Amqp::raw(&fixture.gateway.address("amqp"));
    amqp.expect_method(CONNECTION_START);
    let start_ok = args().table(&[]).text("PLAIN").long_text(b"\0ann\0secret").text("en_US");
    amqp.send_method(0, CONNECTION_START_OK, start_ok);
    amqp.expect_method(CONNECTION_TUNE);
    amqp.send_method(0, CONNECTION_TUNE_OK, args().short(2047).long(131_072).short(1));
    amqp.send_method(0, CONNECTION_OPEN, args().text("/").text("").octet(0));
    amqp.expect_method(CONNECTION_OPEN_OK);
    amqp.open(1);
    amqp.consume("amqp", "c", NO_ACK);
    let mut stomp = fixture.stomp_with_heartbeats("1000,0");
    fixture.publish(MESSAGES);
    fixture.wait_until_unused("amqp");
    fixture.wait_until_unused("stomp");
    fixture.assert_rest("amqp", read_amqp_to_end(&mut amqp), MESSAGES);
    fixture.assert_rest("stomp", read_stomp(&mut stomp, "ERROR"), MESSAGES);
}
