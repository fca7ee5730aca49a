//! The protocol `socket`: packets over TCP and UDP, and signed webhooks.

mod configuration;
mod replies;
mod tcp;
mod udp;
mod webhooks;

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream, UdpSocket};
use std::time::UNIX_EPOCH;

use aws_lc_rs::hmac;
use harness::http::{Client, Response};
use harness::peers::event_to_sample;
use harness::problems::includes;
use harness::wait::WAIT_MAX;
use harness::{Gateway, Options, wait_until};
use serde_json::Value;

/// The secret of the listeners that [`github`] posts to.
pub(crate) const GITHUB: &str = "signature = 'github'\nsecret = 'current'";

/// Returns the configuration of a listener. `keys` continue its own table, and `settings` are the protocol's.
pub(crate) fn listener(name: &str, kind: &str, keys: &str, settings: &str) -> String {
    format!(
        "[listeners.{name}]\nkind = '{kind}'\naddr = '127.0.0.1:0'\n{keys}\n[protocols.socket.{name}]\n{settings}\n"
    )
}

/// Adds listeners of one kind. Each publishes to the topic of its name.
fn with_listeners(options: Options, kind: &str, listeners: &[(&str, &str)]) -> Options {
    listeners.iter().fold(options, |options, (name, settings)| {
        options.config(&listener(name, kind, "", &format!("topic = '{name}'\n{settings}")))
    })
}

fn start(kind: &str, listeners: &[(&str, &str)]) -> Gateway {
    Gateway::start_with(with_listeners(Options::default(), kind, listeners))
}

fn connect(gateway: &Gateway, listener: &str) -> TcpStream {
    let socket = TcpStream::connect(gateway.address(listener)).expect("connect");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("set the timeout");
    socket.set_nodelay(true).expect("set TCP_NODELAY");
    socket
}

/// Returns what the server sends until it closes the connection.
fn rest(mut socket: TcpStream) -> Vec<u8> {
    let mut output = Vec::new();
    socket.read_to_end(&mut output).expect("read");
    output
}

/// Sends `input` and half-closes, as `nc` does. Returns the server's output.
pub(crate) fn send(gateway: &Gateway, listener: &str, input: &[u8]) -> Vec<u8> {
    let mut socket = connect(gateway, listener);
    socket.write_all(input).expect("write");
    socket.shutdown(Shutdown::Write).expect("shut down");
    rest(socket)
}

pub(crate) fn udp_peer(gateway: &Gateway, listener: &str) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("bind");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("set the timeout");
    socket.connect(gateway.address(listener)).expect("connect");
    socket
}

pub(crate) fn receive(socket: &UdpSocket) -> Vec<u8> {
    let mut datagram = vec![0; 2048];
    let len = socket.recv(&mut datagram).expect("a datagram");
    datagram.truncate(len);
    datagram
}

fn sign(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().expect("the time").as_secs()
}

/// Posts a delivery as GitHub does.
pub(crate) fn github(client: Client, secret: &str, id: &str, body: &str) -> Response {
    let signature = format!("sha256={}", hex(&sign(secret.as_bytes(), body)));
    let headers =
        [("X-Hub-Signature-256", &*signature), ("X-GitHub-Delivery", id), ("X-GitHub-Event", "push")];
    client.headers(&headers).send_text("POST /", body)
}

/// Returns the events that a topic has now.
pub(crate) fn history(client: &Client, topic: &str) -> Vec<Value> {
    match client.call(&format!("GET /v1/topics/{topic}/history?limit=1000"), &Value::Null) {
        (200, Value::Array(events)) => events,
        (404, _) => Vec::new(),
        other => panic!("{other:?}"),
    }
}

/// Waits until a topic has at least `count` events, and returns all of them.
fn events(gateway: &Gateway, topic: &str, count: usize) -> Vec<Value> {
    wait_until("the events", || Some(history(&gateway.http(), topic)).filter(|events| events.len() >= count))
}

/// Returns the data of each event, with bytes that are not printable escaped.
pub(crate) fn bodies(events: &[Value]) -> Vec<String> {
    events.iter().map(|event| event_to_sample(event).data.escape_ascii().to_string()).collect()
}

/// Waits until a problem with each member of `part` is listed.
pub(crate) fn wait_for_problem(admin: &Client, part: &Value) {
    wait_until(&format!("the problem {part}"), || {
        admin.get("/problems")["problems"]
            .as_array()?
            .iter()
            .any(|problem| includes(problem, part))
            .then_some(())
    });
}
