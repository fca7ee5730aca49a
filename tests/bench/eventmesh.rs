//! EventMesh TCP benchmark: a pipelining publisher and an acknowledging group member on one topic, with 10
//! and with 10,000 unrelated subscriptions. A run fails unless every message arrives once and in order.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use crate::load::{Body, BodyVerifier, bodies};
use crate::report::Measurement;
use crate::servers::Server;

/// Maximum number of unacknowledged publishes.
const WINDOW: u64 = 256;
/// Bytes that the length field counts in addition to the header and the body.
const OVERHEAD_BYTES: usize = 13;
/// Size of the magic, the version and the two length fields.
const PREFIX_BYTES: usize = 21;
/// Number of unrelated topics, and the maximum number of subscriptions per connection.
const TOPICS: usize = 1000;

pub(crate) fn run(runtime: &Runtime, quick: bool) -> io::Result<()> {
    let count = if quick { 5_000 } else { 100_000 };
    for unrelated in [10, 10_000] {
        let server = Server::framegate()?;
        runtime.block_on(measure(&server, unrelated, count))?.print();
    }
    Ok(())
}

fn package(command: &str, seq: u64, body: &str) -> Vec<u8> {
    let header = format!(r#"{{"cmd":"{command}","code":0,"seq":"{seq:010}","properties":{{}}}}"#);
    let length = |bytes: usize| (bytes as u32).to_be_bytes();
    let mut package = b"EventMesh0000".to_vec();
    package.extend(length(OVERHEAD_BYTES + header.len() + body.len()));
    package.extend(length(header.len()));
    package.extend_from_slice(header.as_bytes());
    package.extend_from_slice(body.as_bytes());
    package
}

/// A connection and its read buffer.
struct Client {
    socket: TcpStream,
    buffer: Vec<u8>,
}

impl Client {
    async fn connect(address: &str, purpose: &str) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut client = Self { socket, buffer: Vec::new() };
        let agent = format!(r#"{{"version":"2.1","group":"bench","purpose":"{purpose}","unack":1000}}"#);
        client.call("HELLO_REQUEST", &agent).await?;
        Ok(client)
    }

    async fn call(&mut self, command: &str, body: &str) -> io::Result<()> {
        self.socket.write_all(&package(command, 0, body)).await?;
        let mut result = Ok(());
        let to_error = |header: &[u8]| io::Error::other(String::from_utf8_lossy(header).into_owned());
        while self
            .read(|header, _| {
                if !is_success(header) {
                    result = Err(to_error(header));
                }
            })
            .await?
            == 0
        {}
        result
    }

    async fn subscribe(&mut self, topics: impl Iterator<Item = String>) -> io::Result<()> {
        let items: Vec<String> = topics
            .map(|topic| format!(r#"{{"topic":"{topic}","mode":"CLUSTERING","type":"ASYNC"}}"#))
            .collect();
        self.call("SUBSCRIBE_REQUEST", &format!(r#"{{"topicList":[{}]}}"#, items.join(","))).await?;
        self.call("LISTEN_REQUEST", "").await
    }

    /// Reads once and calls `handle` with the header and body of each complete package. Returns their number.
    async fn read(&mut self, mut handle: impl FnMut(&[u8], &[u8])) -> io::Result<u64> {
        use tokio::io::AsyncReadExt as _;
        self.buffer.reserve(64 * 1024);
        if self.socket.read_buf(&mut self.buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut offset = 0;
        let mut count = 0;
        while let Some(prefix) = self.buffer.get(offset..offset + PREFIX_BYTES) {
            let read_length = |offset: usize| {
                u32::from_be_bytes([
                    prefix[offset],
                    prefix[offset + 1],
                    prefix[offset + 2],
                    prefix[offset + 3],
                ]) as usize
            };
            let package_len = read_length(13) - OVERHEAD_BYTES;
            let header = read_length(17);
            let Some(package) = self.buffer.get(offset + PREFIX_BYTES..offset + PREFIX_BYTES + package_len)
            else {
                break;
            };
            handle(&package[..header], &package[header..]);
            offset += PREFIX_BYTES + package_len;
            count += 1;
        }
        self.buffer.drain(..offset);
        Ok(count)
    }
}

fn is_success(header: &[u8]) -> bool {
    header.windows(8).any(|w| w == br#""code":0"#)
}

async fn measure(server: &Server, unrelated: usize, count: u64) -> io::Result<Measurement> {
    let address = &server.eventmesh;
    let mut idle_clients = Vec::new();
    for first in (0..unrelated).step_by(TOPICS) {
        let mut client = Client::connect(address, "sub").await?;
        let topics = (first..unrelated.min(first + TOPICS)).map(|n| format!("other.{}", n % TOPICS));
        client.subscribe(topics).await?;
        idle_clients.push(client);
    }
    let mut subscriber = Client::connect(address, "sub").await?;
    subscriber.subscribe(std::iter::once("bench".to_owned())).await?;
    let publisher = Client::connect(address, "pub").await?;
    let bodies = bodies(count);
    let cpu_before = server.tree().cpu_seconds();
    let started = Instant::now();
    let consumer_task = tokio::spawn(consume(subscriber, Arc::clone(&bodies)));
    let latencies_us = publish(publisher, &bodies).await?;
    consumer_task.await.map_err(io::Error::other)??;
    Ok(Measurement {
        path: format!("eventmesh publish to push, {unrelated} others"),
        server: server.name,
        count,
        seconds: started.elapsed().as_secs_f64(),
        cpu_seconds: server.tree().cpu_seconds() - cpu_before,
        peak_kib: server.tree().peak_kib(),
        latencies_us,
        ..Measurement::default()
    })
}

/// Publishes all bodies and returns the ack latencies in microseconds.
async fn publish(mut client: Client, bodies: &[Body]) -> io::Result<Vec<u32>> {
    let message = |(body, seq): (&Body, u64)| {
        let body = String::from_utf8_lossy(body);
        package(
            "ASYNC_MESSAGE_TO_SERVER",
            seq,
            &format!(r#"{{"topic":"bench","properties":{{}},"body":"{body}"}}"#),
        )
    };
    let packages: Vec<Vec<u8>> = bodies.iter().zip(1..).map(message).collect();
    let mut sent = 0;
    let mut acked = 0;
    let mut out = Vec::new();
    let mut sent_at = std::collections::VecDeque::new();
    let mut latencies_us = Vec::new();
    while acked < bodies.len() as u64 {
        while sent - acked < WINDOW
            && let Some(package) = packages.get(sent as usize)
        {
            out.extend_from_slice(package);
            sent_at.push_back(Instant::now());
            sent += 1;
        }
        client.socket.write_all(&out).await?;
        out.clear();
        let mut failed = false;
        let acks = client.read(|header, _| failed |= !is_success(header)).await?;
        if failed {
            return Err(io::Error::other("a publish failed"));
        }
        latencies_us.extend(sent_at.drain(..acks as usize).map(|sent| sent.elapsed().as_micros() as u32));
        acked += acks;
    }
    Ok(latencies_us)
}

/// Receives all bodies and acknowledges each push by its sequence number.
async fn consume(mut client: Client, bodies: Arc<Vec<Body>>) -> io::Result<()> {
    let mut verifier = BodyVerifier::new(bodies);
    while !verifier.done() {
        let mut acks = Vec::new();
        let mut first_error = None;
        client
            .read(|header, body| {
                if let Err(error) = verifier.feed(body, |_| {}) {
                    first_error = first_error.take().or(Some(error));
                }
                acks.extend(
                    parse_seq(header)
                        .map(|seq| package("ASYNC_MESSAGE_TO_CLIENT_ACK", seq, ""))
                        .unwrap_or_default(),
                );
            })
            .await?;
        if let Some(error) = first_error {
            return Err(error);
        }
        client.socket.write_all(&acks).await?;
    }
    Ok(())
}

fn parse_seq(header: &[u8]) -> Option<u64> {
    let key = br#""seq":""#;
    let offset = header.windows(key.len()).position(|w| w == key)? + key.len();
    let end = header[offset..].iter().position(|b| *b == b'"')? + offset;
    std::str::from_utf8(&header[offset..end]).ok()?.parse().ok()
}
