//! The line protocol against the server.

use harness::Gateway;
use harness::lines::Lines;
use harness::messagex::MessageX;
use harness::sse::Sse;
use serde_json::json;
use tungstenite::Message;

use super::{USERS, assert_starts, connect, start};
use crate::access::fixture::{Fixture, jwt};

/// Reads `MSG topic cursor body` or `JOB queue tag body`, and returns the third word.
#[track_caller]
fn receive(client: &mut Lines, start: &str, body: &str) -> String {
    let line = client.line();
    let middle =
        line.strip_prefix(&format!("{start} ")).and_then(|rest| rest.strip_suffix(&format!(" {body}")));
    middle.unwrap_or_else(|| panic!("expected {start} and {body:.80}, got {line:.200}")).to_owned()
}

#[test]
fn topics_cross_protocols_and_resume_from_a_cursor_after_a_kill() {
    let gateway = start("");
    let mut client = connect(&gateway);
    let mut events = Sse::open(&gateway.address("http"), "topic=a.b", &[]);
    client.ok("SUB a.*");
    client.ok("SUB a.*");
    connect(&gateway).ok("PUB a.b one two");
    assert_eq!(events.next_event().json()["data"], "one two");
    let cursor = receive(&mut client, "MSG a.b", "one two");
    gateway
        .http()
        .header("Content-Type", "text/plain")
        .publish_bytes("a.c", b"line\nbreak")
        .expect_status(202);
    assert_eq!(client.line(), "LOST a.*");
    client.ok("UNSUB a.*");
    client.ok("PUB a.b later");
    assert_eq!(client.call("PING"), "PONG");

    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    client.ok(&format!("SUB a.b {cursor}"));
    receive(&mut client, "MSG a.b", "later");
    assert_eq!(client.call(&format!("SUB a.b {cursor}")), "ERR invalid already subscribed to 'a.b'");
    client.ok("UNSUB a.b");
    client.ok("SUB a.b no-cursor");
    assert_eq!(client.line(), "LOST a.b");
    receive(&mut client, "MSG a.b", "one two");
}

#[test]
fn queue_messages_stay_until_they_are_settled() {
    let gateway = start("");
    let mut client = connect(&gateway);
    for body in ["a", "b", "c"] {
        client.ok(&format!("PUSH q {body}"));
    }
    client.ok("CONSUME q");
    assert_eq!(["a", "b", "c"].map(|body| receive(&mut client, "JOB q", body)), ["1", "2", "3"]);
    for command in ["CANCEL q", "ACK 1", "NACK 2", "REJECT 3", "CONSUME q"] {
        client.ok(command);
    }
    assert_eq!(receive(&mut client, "JOB q", "b"), "4");
    assert_eq!(client.call("ACK 1"), "ERR invalid delivery tag 1 is already settled");

    let gateway = gateway.restart();
    assert_starts(&client.rest(), &["BYE draining"]);
    let mut client = connect(&gateway);
    let mut other = MessageX::connect(&gateway.address("messagex"));
    client.ok("CONSUME q");
    receive(&mut client, "JOB q", "b");
    client.ok("ACK 1");

    // A message that does not fit on a line stays for other consumers.
    let mut stomp = harness::peers::stomp::Stomp::connect(&gateway);
    stomp.call("SEND", &[("destination", "/queue/q")], b"line\nbreak");
    stomp.call("SEND", &[("destination", "/queue/q")], b"d");
    receive(&mut client, "JOB q", "d");
    stomp.send("SUBSCRIBE", &[("id", "1"), ("destination", "/queue/q")], b"");
    assert_eq!(stomp.expect("MESSAGE").body, b"line\nbreak");

    other.ok("QUEUE_DELETE", json!({"name": "q"}));
    assert_eq!(client.rest(), ["BYE cancelled the consumer of 'q' was cancelled"]);
}

#[test]
fn logins_are_required_checked_and_renewed() {
    let gateway = start(USERS);
    let mut client = connect(&gateway);
    client.write("SUB news\nAUTH reader r\nPUB news x\nSUB other\nCONSUME q\nSUB news\nAUTH reader r\n");
    let replies = [(); 7].map(|()| client.line());
    let forbidden = "ERR forbidden";
    assert_starts(&replies, &["ERR login_required", "OK", forbidden, forbidden, forbidden, "OK", "OK"]);

    // A client that ends its input still gets all replies.
    let mut writer = connect(&gateway);
    writer.write("AUTH ann a secret\nSUB other\nPUB news renewed\n");
    assert_eq!(writer.finish(), ["OK", "OK", "OK"]);
    receive(&mut client, "MSG news", "renewed");
    client.write("AUTH ann a secret\nPING\n");
    assert_eq!(client.rest(), ["ERR login_refused login refused"]);

    let mut client = connect(&gateway);
    client.write("AUTH ann wrong\nPING\n");
    assert_eq!(client.rest(), ["ERR login_refused login refused"]);
    let mut client = connect(&gateway);
    client.write("x".repeat(32 * 1024));
    assert_eq!(client.rest(), ["BYE too_large a packet exceeds 32768 bytes"]);
}

#[test]
fn own_publishes_arrive_before_the_reply_to_a_flush_or_an_unsubscribe() {
    let gateway = start("");
    let mut client = connect(&gateway);
    // More subscriptions than the driver polls at once, and more output than it writes at once.
    let topics = ["a", "b", "c", "d", "e", "f"];
    topics.iter().for_each(|topic| client.ok(&format!("SUB {topic}")));
    let publishes = topics.map(|topic| format!("PUB {topic} {}\n", "x".repeat(2000)).repeat(10)).concat();
    // Without a flush, the messages sometimes arrive first anyway, so one round would prove little.
    for last in ["FLUSH", "UNSUB f"].repeat(10) {
        client.ok("SUB f");
        client.write(format!("{publishes}{last}\nPING\n"));
        let lines = std::iter::repeat_with(|| client.line()).take_while(|line| line != "PONG");
        assert_eq!(lines.filter(|line| line.starts_with("MSG ")).count(), 60, "{last}");
    }
}

#[test]
fn a_pattern_that_can_never_deliver_to_the_user_is_refused() {
    let fixture = Fixture::empty();
    let mut client = connect(&fixture.gateway);
    client.ok(&format!("AUTH {}", jwt("ann", "read:topic:u.ann", 3600.0)));
    assert_starts(&[client.call("SUB admin.#")], &["ERR forbidden"]);
    client.ok("SUB u.*");
}

#[test]
fn a_websocket_carries_the_same_lines_and_bad_input_is_explained() {
    let gateway = start("");
    let address = gateway.address("lines-ws");
    let stream = std::net::TcpStream::connect(&address).expect("connect");
    stream.set_read_timeout(Some(harness::wait::WAIT_MAX)).expect("set the timeout");
    let (mut socket, _) = tungstenite::client(format!("ws://{address}/lines"), stream).expect("an upgrade");
    for part in ["PUB t", " x\nPING\nPUB t.* x\n"] {
        socket.send(Message::text(part)).expect("send");
    }
    let messages = std::iter::repeat_with(|| socket.read().expect("a message")).filter(Message::is_text);
    let replies: Vec<_> = messages.take(3).map(|message| message.to_string()).collect();
    assert_starts(&replies, &["OK\n", "PONG\n", "ERR invalid"]);

    for (input, last) in [
        (b"\xff\n".to_vec(), "BYE protocol_error a line is not UTF-8"),
        (vec![b'x'; 64 * 1024], "BYE too_large a packet exceeds 65536 bytes"),
    ] {
        let mut client = connect(&gateway);
        client.write([b"PUB t x\n", &input[..]].concat());
        assert_starts(&client.rest(), &["OK", last]);
    }
}

#[test]
fn a_subscriber_that_stops_reading_delays_nobody_and_then_catches_up() {
    let gateway = start("");
    let [mut stalled, mut reader, mut publisher] = [(); 3].map(|()| connect(&gateway));
    stalled.ok("SUB t");
    reader.ok("SUB t");
    // This is more than the sockets buffer.
    let bodies = || (0..150).map(|n| format!("{n}{}", "x".repeat(60_000)));
    publisher.write(bodies().map(|body| format!("PUB t {body}\n")).collect::<String>());
    for client in [&mut reader, &mut stalled] {
        bodies().for_each(|body| drop(receive(client, "MSG t", &body)));
    }
    assert_eq!(publisher.finish(), ["OK"; 150]);
}

#[test]
fn the_listeners_are_off_by_default() {
    let gateway = Gateway::start();
    assert!(!gateway.listeners().keys().any(|name| name.starts_with("lines")), "{:?}", gateway.listeners());
}
