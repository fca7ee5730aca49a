//! A WebSocket stays open while its bytes move, even if a transfer takes longer than the heartbeat timeout.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use harness::wait::WAIT_MAX;
use harness::{Gateway, Options};
use serde_json::{Value, json};
use tungstenite::client::IntoClientRequest as _;
use tungstenite::{Message, WebSocket};

/// A silent peer is closed within 2.1 s.
const CONFIG: &str = "protocols.cloudevents.ping_interval_ms = 700\nlisteners.mqtt.addr = '127.0.0.1:0'";
/// A transfer has this many pauses, and so takes 5 s.
const STEPS: usize = 100;
const TEXT: u8 = 0x81;
const BINARY: u8 = 0x82;

#[expect(clippy::disallowed_methods, reason = "simulates a slow network")]
fn pause() {
    std::thread::sleep(Duration::from_millis(50));
}

fn connect(gateway: &Gateway, path: &str, protocol: &str) -> WebSocket<TcpStream> {
    let address = gateway.address("http");
    let socket = TcpStream::connect(&address).expect("a connection");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    // On loopback, the buffer would otherwise grow to hold the whole transfer.
    nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::RcvBuf, &65_536).expect("a buffer size");
    let mut request = format!("ws://{address}{path}").into_client_request().expect("a request");
    request.headers_mut().insert("Sec-WebSocket-Protocol", protocol.parse().expect("a header"));
    tungstenite::client(request, socket).expect("an upgrade").0
}

/// Sends one frame of 126 to 65,535 bytes.
fn send_slowly(client: &mut WebSocket<TcpStream>, kind: u8, payload: &[u8]) {
    let [high, low] = u16::try_from(payload.len()).expect("a short payload").to_be_bytes();
    client.get_mut().write_all(&[kind, 0xfe, high, low, 0, 0, 0, 0]).expect("write");
    for part in payload.chunks(payload.len() / STEPS) {
        pause();
        client.get_mut().write_all(part).expect("an open connection");
    }
}

/// Returns the next message, and answers the pings before it.
fn receive(client: &mut WebSocket<TcpStream>) -> Vec<u8> {
    loop {
        let message = client.read().expect("a message");
        assert!(!message.is_close(), "{message:?}");
        if !message.is_ping() {
            return message.into_data().to_vec();
        }
    }
}

fn receive_json(client: &mut WebSocket<TcpStream>) -> Value {
    serde_json::from_slice(&receive(client)).expect("JSON")
}

fn event(id: usize) -> Value {
    json!({"specversion": "1.0", "id": id.to_string(), "source": "/t", "type": "t", "data": "x".repeat(30_000)})
}

#[test]
fn slow_publish_outlasts_the_ping_timeout() {
    let gateway = Gateway::start_with(Options::default().config(CONFIG));
    let mut client = connect(&gateway, "/v1/ws", "framegate.v1.json");
    let publish = json!({"op": "publish", "id": 1, "topic": "t", "event": event(0)});
    send_slowly(&mut client, TEXT, publish.to_string().as_bytes());
    assert_eq!(receive_json(&mut client)["op"], "ok");
}

#[test]
fn slow_mqtt_publish_outlasts_the_keep_alive() {
    const CONNECT_WITH_KEEP_ALIVE_1: &[u8] = b"\x10\x0d\0\x04MQTT\x04\x02\0\x01\0\x01c";
    const PUBLISH_OF_1019_BYTES: &[u8] = b"\x32\x80\x08\0\x01t\0\x01";
    let gateway = Gateway::start_with(Options::default().config(CONFIG));
    let mut client = connect(&gateway, "/mqtt", "mqtt");
    client.send(Message::binary(CONNECT_WITH_KEEP_ALIVE_1)).expect("write");
    assert_eq!(receive(&mut client), [0x20, 2, 0, 0], "CONNACK");
    send_slowly(&mut client, BINARY, &[PUBLISH_OF_1019_BYTES, &[b'x'; 1019]].concat());
    assert_eq!(receive(&mut client), [0x40, 2, 0, 1], "PUBACK");
}

#[cfg(target_os = "linux")]
#[test]
fn slow_replay_outlasts_the_ping_timeout() {
    let gateway = Gateway::start_with(Options::default().config(CONFIG));
    for id in 0..STEPS {
        gateway.http().publish("t", &event(id));
    }
    let mut client = connect(&gateway, "/v1/ws", "framegate.v1.json");
    let subscribe = json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t", "from": "earliest"});
    client.send(Message::text(subscribe.to_string())).expect("write");
    for _ in 0..STEPS {
        while receive_json(&mut client)["op"] != "event" {}
        pause();
    }
    client.send(Message::text(json!({"op": "ping", "id": 2}).to_string())).expect("write");
    while receive_json(&mut client)["op"] != "pong" {}
}
