//! MessageX benchmark: a pipelining publisher and a concurrent consumer on one queue.
//!
//! A run fails unless every message is confirmed and delivered once and in order, and the queue ends up
//! empty.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use crate::load::{Body, BodyVerifier, bodies};
use crate::options::Options;
use crate::report::Measurement;
use crate::runner::{alternate, each_workload, repeat_for, within};
use crate::servers::Server;
use crate::steady;

const PREFETCH: u32 = 1000;
const RUN_TIMEOUT: Duration = Duration::from_secs(120);

/// The delivery guarantee of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// Durable queue, persistent messages, acks.
    Persistent,
    /// Transient queue and messages, auto-ack.
    Transient,
}

/// The name, the durability and the publisher's window. Without a window, it sends 2,000 messages per second.
const WORKLOADS: [(&str, Durability, Option<u64>); 5] = [
    ("messagex persistent, acks, one unconfirmed", Durability::Persistent, Some(1)),
    ("messagex persistent, acks, window 256", Durability::Persistent, Some(256)),
    ("messagex transient, auto-ack, window 256", Durability::Transient, Some(256)),
    ("messagex persistent, acks, 2,000/s, to delivery", Durability::Persistent, None),
    ("messagex transient, auto-ack, 2,000/s, to delivery", Durability::Transient, None),
];

pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    options.has_peer(&[])?;
    let duration = options.duration(5);
    each_workload(
        options,
        &WORKLOADS,
        |(name, ..)| name,
        |&(name, durability, window)| {
            let measure = |_: &()| match window {
                Some(window) => repeat_for(duration, || {
                    let count = options.count.unwrap_or(if window == 1 { 2_000 } else { 100_000 });
                    let server = Server::framegate()?;
                    runtime.block_on(within(RUN_TIMEOUT, measure(&server, durability, window, count)))
                }),
                None => {
                    let server = Server::framegate()?;
                    runtime.block_on(within(RUN_TIMEOUT, steady::run(&server, durability, duration)))
                }
            };
            alternate(options, name, &[()], measure).map(drop)
        },
    )
}

/// Encodes a length-prefixed command.
pub(crate) fn command(id: u64, name: &str, payload: &str) -> Vec<u8> {
    let text = format!(
        r#"{{"version":1,"type":"COMMAND","command":"{name}","requestId":"{id}","payload":{payload}}}"#
    );
    let mut packet = (text.len() as u32).to_be_bytes().to_vec();
    packet.extend_from_slice(text.as_bytes());
    packet
}

pub(crate) fn publish_command(id: u64, durability: Durability, body: &[u8]) -> Vec<u8> {
    let persistent = durability == Durability::Persistent;
    let text = String::from_utf8_lossy(body);
    let payload = format!(r#"{{"routingKey":"bench","persistent":{persistent},"body":"{text}"}}"#);
    command(id, "PUBLISH", &payload)
}

/// Declares the benchmark queue.
pub(crate) async fn declare(address: &str, durability: Durability) -> io::Result<()> {
    let mut socket = TcpStream::connect(address).await?;
    let durable = durability == Durability::Persistent;
    socket
        .write_all(&command(1, "QUEUE_DECLARE", &format!(r#"{{"name":"bench","durable":{durable}}}"#)))
        .await?;
    expect_success(&mut socket, &mut Packets::default()).await.map(drop)
}

async fn expect_success(socket: &mut TcpStream, packets: &mut Packets) -> io::Result<String> {
    let mut text = String::new();
    while text.is_empty() {
        packets.read(socket, |packet| text = String::from_utf8_lossy(packet).into_owned()).await?;
    }
    if !succeeded(text.as_bytes()) {
        return Err(io::Error::other(text));
    }
    Ok(text)
}

pub(crate) fn succeeded(packet: &[u8]) -> bool {
    packet.windows(14).any(|w| w == br#""success":true"#)
}

/// Splits a byte stream into packets.
#[derive(Default)]
pub(crate) struct Packets {
    buffer: Vec<u8>,
}

impl Packets {
    /// Reads once and calls `handle` for each complete packet. Returns their number.
    pub(crate) async fn read(
        &mut self,
        socket: &mut (impl AsyncReadExt + Unpin),
        mut handle: impl FnMut(&[u8]),
    ) -> io::Result<u64> {
        self.buffer.reserve(64 * 1024);
        if socket.read_buf(&mut self.buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut offset = 0;
        let mut count = 0;
        while let Some(head) = self.buffer.get(offset..offset + 4) {
            let len = u32::from_be_bytes([head[0], head[1], head[2], head[3]]) as usize;
            let Some(packet) = self.buffer.get(offset + 4..offset + 4 + len) else { break };
            handle(packet);
            offset += 4 + len;
            count += 1;
        }
        self.buffer.drain(..offset);
        Ok(count)
    }
}

async fn measure(
    server: &Server,
    durability: Durability,
    window: u64,
    count: u64,
) -> io::Result<Measurement> {
    declare(&server.messagex, durability).await?;
    let bodies = bodies(count);
    let consumer = start_consumer(&server.messagex, durability).await?;
    let cpu_before = server.tree().cpu_seconds();
    let started = Instant::now();
    let consumer_task = tokio::spawn(consume(consumer, durability, Arc::clone(&bodies), |_| {}));
    let latencies_us = publish(&server.messagex, durability, window, &bodies).await?;
    consumer_task.await.map_err(io::Error::other)??;
    Ok(Measurement { latencies_us, ..server.measurement(count, started.elapsed().as_secs_f64(), cpu_before) })
}

/// Publishes all bodies and returns the confirm latencies in microseconds.
async fn publish(
    address: &str,
    durability: Durability,
    window: u64,
    bodies: &[Body],
) -> io::Result<Vec<u32>> {
    let mut socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let packets_out: Vec<Vec<u8>> =
        bodies.iter().zip(1..).map(|(body, id)| publish_command(id, durability, body)).collect();
    let mut packets = Packets::default();
    let mut sent = 0;
    let mut confirmed = 0;
    let mut sent_at = VecDeque::new();
    let mut latencies_us = Vec::new();
    let mut out = Vec::new();
    while confirmed < bodies.len() as u64 {
        while sent - confirmed < window
            && let Some(packet) = packets_out.get(sent as usize)
        {
            out.extend_from_slice(packet);
            sent_at.push_back(Instant::now());
            sent += 1;
        }
        socket.write_all(&out).await?;
        out.clear();
        let mut failed = false;
        let responses = packets.read(&mut socket, |packet| failed |= !succeeded(packet)).await?;
        if failed {
            return Err(io::Error::other("a publish failed"));
        }
        latencies_us
            .extend(sent_at.drain(..responses as usize).map(|sent| sent.elapsed().as_micros() as u32));
        confirmed += responses;
    }
    Ok(latencies_us)
}

/// Connects and waits for the response to `CONSUME`.
pub(crate) async fn start_consumer(address: &str, durability: Durability) -> io::Result<TcpStream> {
    let mut socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let payload = match durability {
        Durability::Persistent => format!(r#"{{"queueName":"bench","prefetch":{PREFETCH}}}"#),
        Durability::Transient => r#"{"queueName":"bench","autoAck":true}"#.to_owned(),
    };
    socket.write_all(&command(1, "CONSUME", &payload)).await?;
    expect_success(&mut socket, &mut Packets::default()).await?;
    Ok(socket)
}

/// Consumes all bodies and calls `on_body` with each number. Sends one ack per read, and finally checks that
/// the queue is empty.
pub(crate) async fn consume(
    mut socket: TcpStream,
    durability: Durability,
    bodies: Arc<Vec<Body>>,
    mut on_body: impl FnMut(u64) + Send + 'static,
) -> io::Result<()> {
    let mut verifier = BodyVerifier::new(bodies);
    let mut packets = Packets::default();
    let mut id = 1;
    while !verifier.done() {
        let mut last_tag = None;
        let mut first_error = None;
        packets
            .read(&mut socket, |packet| {
                let before = verifier.next;
                if let Err(error) = verifier.feed(packet, &mut on_body) {
                    first_error = first_error.take().or(Some(error));
                }
                if verifier.next != before && durability == Durability::Persistent {
                    last_tag = parse_delivery_tag(packet).or(last_tag.take());
                }
            })
            .await?;
        if let Some(error) = first_error {
            return Err(error);
        }
        if let Some(tag) = last_tag {
            id += 1;
            let payload = format!(r#"{{"deliveryTag":"{tag}","multiple":true}}"#);
            socket.write_all(&command(id, "ACK", &payload)).await?;
        }
    }
    socket.write_all(&command(id + 1, "QUEUE_GET", r#"{"name":"bench"}"#)).await?;
    let mut text = String::new();
    while !text.contains("messageCount") {
        text = expect_success(&mut socket, &mut packets).await?;
    }
    if !text.contains(r#""messageCount":0"#) || !text.contains(r#""unackedCount":0"#) {
        return Err(io::Error::other(format!("the queue is not empty at the end: {text}")));
    }
    Ok(())
}

fn parse_delivery_tag(packet: &[u8]) -> Option<String> {
    let key = br#""deliveryTag":""#;
    let offset = packet.windows(key.len()).position(|w| w == key)? + key.len();
    let end = packet[offset..].iter().position(|b| *b == b'"')? + offset;
    String::from_utf8(packet[offset..end].to_vec()).ok()
}
