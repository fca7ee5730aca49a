//! Memory of idle subscribers, each of which has a topic of its own and has received one event.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use crate::load::body;
use crate::options::Options;
use crate::publisher::Publisher;
use crate::pubsub::{Format, ServerKind, Transport};
use crate::report::print_check;
use crate::runner::each_workload;
use crate::servers::{Binary, Server};
use crate::subscriber::wait_for;
use crate::{messagex, pusher};

/// The subscribers that are connected before the measurement, so that it omits the server's fixed buffers.
const WARM_UP: u64 = 1000;
/// The time in which the server samples its statistics, and returns the memory that it has freed.
const SETTLING_TIME: Duration = Duration::from_secs(8);
const KIB_MAX: f64 = 8.0;
const FRAMEGATE: ServerKind = ServerKind::Framegate(Binary::UNDER_TEST);

#[derive(Clone, Copy)]
enum Protocol {
    Mqtt,
    MessageX,
    Http(Transport),
    Pusher,
}

const WORKLOADS: [(&str, Protocol); 5] = [
    ("idle mqtt", Protocol::Mqtt),
    ("idle messagex", Protocol::MessageX),
    ("idle websocket", Protocol::Http(Transport::WebSocket)),
    ("idle pusher", Protocol::Pusher),
    ("idle sse", Protocol::Http(Transport::Sse)),
];

/// Measures the growth of anonymous memory per subscriber, with a new server for each protocol and binary.
pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    options.has_peer(&[])?;
    let count = options.subscribers.unwrap_or(if options.quick { 500 } else { 8000 });
    let environment = [pusher::ENVIRONMENT, &[("FRAMEGATE_LISTENERS__MQTT__ADDR", "127.0.0.1:0")]].concat();
    each_workload(
        options,
        &WORKLOADS,
        |(name, _)| name,
        |&(name, protocol)| {
            for binary in options.binaries() {
                let server = binary.start(&environment)?;
                let kib_each = runtime.block_on(measure(&server, protocol, count))?;
                print_check(&format!("{name}, {}", server.name), "kib_each", kib_each, KIB_MAX);
            }
            Ok(())
        },
    )
}

async fn measure(server: &Server, protocol: Protocol, count: u64) -> io::Result<f64> {
    let mut sockets = Vec::new();
    let mut sizes_kib = Vec::new();
    for numbers in [0..WARM_UP, WARM_UP..WARM_UP + count] {
        let mut publisher =
            Publisher::http(&server.http, FRAMEGATE.post("", Format::Text, false, "")).await?;
        for number in numbers {
            let topic = format!("idle-{number}");
            let mut socket = subscribe(server, protocol, &topic).await?;
            publisher.set_post(FRAMEGATE.post(&topic, Format::Text, false, ""));
            publisher.send(&body(number)).await?;
            wait_for(&mut socket, &mut Vec::new(), &format!("EVT{number:010}")).await?;
            sockets.push(socket);
        }
        tokio::time::sleep(SETTLING_TIME).await;
        sizes_kib.push(server.tree().anonymous_kib());
    }
    Ok(sizes_kib[1].saturating_sub(sizes_kib[0]) as f64 / count as f64)
}

async fn subscribe(server: &Server, protocol: Protocol, topic: &str) -> io::Result<TcpStream> {
    let (address, handshake) = match protocol {
        Protocol::Mqtt => return exchange(&server.mqtt, &mqtt_subscribe(topic), SUBACK).await,
        Protocol::MessageX => {
            let command = messagex::command(1, "TOPIC_SUBSCRIBE", &format!(r#"{{"topic":"{topic}"}}"#));
            return exchange(&server.messagex, &command, r#""success":true"#).await;
        }
        Protocol::Http(transport) => (&server.http, FRAMEGATE.handshake(transport, topic, "")),
        Protocol::Pusher => (&server.pusher, pusher::handshake(topic)),
    };
    let mut socket = handshake.connect(address).await?;
    handshake.subscribe(&mut socket).await?;
    Ok(socket)
}

async fn exchange(address: &str, request: &[u8], reply: &str) -> io::Result<TcpStream> {
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(request).await?;
    wait_for(&mut socket, &mut Vec::new(), reply).await?;
    Ok(socket)
}

/// The length, packet id and granted QoS of the reply to [`mqtt_subscribe`].
const SUBACK: &str = "\x03\x00\x01\x00";

/// Encodes an MQTT 3.1.1 `CONNECT` with a clean session and no keep-alive, and a `SUBSCRIBE` with QoS 0. The topic is
/// also the client id.
fn mqtt_subscribe(topic: &str) -> Vec<u8> {
    let name = [&[0, topic.len() as u8], topic.as_bytes()].concat();
    let packet = |kind: u8, body: Vec<u8>| [vec![kind, body.len() as u8], body].concat();
    let connect = packet(0x10, [b"\x00\x04MQTT\x04\x02\x00\x00", &name[..]].concat());
    let subscribe = packet(0x82, [&[0, 1], &name[..], &[0]].concat());
    [connect, subscribe].concat()
}
