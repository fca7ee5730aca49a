//! The 64 KiB limit on input before login.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use harness::Gateway;
use harness::bunqueue::{Bunqueue, map};
use harness::websocket::Ws;
use serde_json::json;

use super::fixture::Fixture;

const LIMIT: usize = 64 * 1024;

#[test]
fn announcing_a_large_packet_before_login_closes_the_connection() {
    let gateway = Fixture::empty().gateway;
    let length = &(LIMIT as u32).to_be_bytes()[..];
    for (listener, prefix) in [
        ("bunqueue", length.to_vec()),
        ("messagex", length.to_vec()),
        ("messagex", vec![b'{'; LIMIT + 1]),
        ("eventmesh", [b"EventMesh0000", length, &[0, 0, 0, 2]].concat()),
        ("mqtt", vec![0x10, 0x80, 0x80, 0x04]),
        ("amqp", [b"AMQP\0\0\x09\x01\x01\0\0", length].concat()),
    ] {
        let mut socket = TcpStream::connect(gateway.address(listener)).expect("connect");
        // Shorter than every login timeout, which would also close the connection.
        socket.set_read_timeout(Some(Duration::from_secs(8))).expect("set timeout");
        socket.write_all(&prefix).expect("write");
        let mut output = Vec::new();
        socket.read_to_end(&mut output).expect(listener);
        // MQTT has no error message before CONNECT, and AMQP has a lower limit of its own.
        let output = String::from_utf8_lossy(&output);
        assert!(
            matches!(listener, "mqtt" | "amqp") || output.contains("before login"),
            "{listener}: {output:?}"
        );
    }
}

#[test]
fn large_packet_is_accepted_after_login_or_without_auth() {
    for (gateway, token) in [(Fixture::empty().gateway, Some("bob")), (Gateway::start(), None)] {
        let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
        if let Some(token) = token {
            client.write_packet(&vec![0; LIMIT - 4]).expect("the largest packet before login");
            assert_eq!(client.next_reply().get("error").text(), "Invalid command format");
            client.send("Auth", map([("token", token.into())]));
        }
        client.ok("PUSH", [("queue", "bob.jobs".into()), ("data", "x".repeat(4 * LIMIT).into())]);
    }
}

#[test]
fn websocket_input_is_limited_before_authentication() {
    let gateway = Fixture::empty().gateway;
    let large = json!({"op": "hello", "client": "x".repeat(LIMIT)});
    let connect =
        |query| Ws::try_connect(&gateway.address("http"), query, "framegate.v1.json").expect("connect");
    let mut socket = connect("");
    socket.send(large.clone());
    assert_eq!(socket.message()["code"], "too_large");
    assert_eq!(socket.receive(), Err(1009));
    assert_eq!(connect("?access_token=bob").call(large.clone())["op"], "welcome");
    let mut socket = connect("");
    socket.send(json!({"op": "hello", "token": "bob"}));
    socket.send(large);
    socket.message();
    assert_eq!(socket.message()["op"], "welcome");
}
