//! Redis as a peer for the persistent workloads: one stream, one consumer group and `appendfsync always`.
//!
//! Redis replies to `XADD` after the sync, so the reply acts as the confirm, and `XACK` as the ack.
//! Acknowledged entries stay in the stream until the run deletes it. The client speaks RESP2.

use std::collections::VecDeque;
use std::io;
use std::process::{Command, Stdio};
use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::flow::{Encoder, Load, Pace, WRITE_BYTES, check_body};
use crate::servers::{Server, free_port, poll_until};

/// Messages per `XREADGROUP` and `XACK`.
const READ_COUNT: &str = "100";
const READ_BYTES: usize = 256 * 1024;

impl Server {
    /// Starts Debian's Redis server.
    pub(crate) fn redis() -> io::Result<Self> {
        let home = tempfile::tempdir()?;
        let port = free_port()?;
        let child = Command::new("redis-server")
            .args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""])
            .args(["--appendonly", "yes", "--appendfsync", "always", "--dir"])
            .arg(home.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|e| io::Error::other(format!("redis-server: {e} (Debian package redis-server)")))?;
        let mut server = Self::started(child, home, "redis", None);
        server.native_address = format!("127.0.0.1:{port}");
        poll_until(|| std::net::TcpStream::connect(&server.native_address).ok())
            .ok_or_else(|| io::Error::other("redis-server did not start"))?;
        Ok(server)
    }
}

/// Runs a [`Pace::Confirmed`] workload. Returns the confirm latencies in microseconds.
pub(super) async fn run(address: &str, load: Load) -> io::Result<Vec<u32>> {
    let Pace::Confirmed { window } = load.pace else {
        return Err(io::Error::other("redis is measured with confirms only"));
    };
    let mut consumer = Connection::open(address).await?;
    consumer.call(&[b"XGROUP", b"CREATE", load.queue.as_bytes(), b"g", b"0", b"MKSTREAM"]).await?;
    let mut publisher = Connection::open(address).await?;
    let consumer_task = tokio::spawn(consume(consumer, load.clone()));
    let latencies_us = publish(&mut publisher, &load, window).await?;
    let mut consumer = consumer_task.await.map_err(io::Error::other)??;
    let pending = consumer.call(&[b"XPENDING", load.queue.as_bytes(), b"g"]).await?;
    if pending != 0 {
        return Err(io::Error::other(format!("{pending} messages are not acked in {}", load.queue)));
    }
    consumer.call(&[b"DEL", load.queue.as_bytes()]).await?;
    Ok(latencies_us)
}

async fn publish(publisher: &mut Connection, load: &Load, window: u64) -> io::Result<Vec<u32>> {
    let body = vec![b'x'; load.body_bytes];
    let message = command(&[b"XADD", load.queue.as_bytes(), b"*", b"b", &body]);
    let body_offset = message.len() - 2 - load.body_bytes;
    let mut encoder = Encoder::from_template(message, body_offset);
    let mut pending: VecDeque<Instant> = VecDeque::new();
    let mut latencies_us = Vec::with_capacity(load.count as usize);
    let mut sent = 0;
    let mut out = Vec::new();
    while sent < load.count || !pending.is_empty() {
        while sent < load.count && (pending.len() as u64) < window && out.len() < WRITE_BYTES {
            encoder.write(sent, &mut out);
            pending.push_back(Instant::now());
            sent += 1;
        }
        publisher.socket.write_all(&out).await?;
        out.clear();
        if sent < load.count && (pending.len() as u64) < window {
            continue;
        }
        publisher
            .read(|reply| {
                let (Reply::BulkString(_), Some(sent_at)) = (&reply, pending.pop_front()) else {
                    return Err(io::Error::other(format!("expected an entry id, got {reply:?}")));
                };
                latencies_us.push(sent_at.elapsed().as_micros() as u32);
                Ok(())
            })
            .await?;
    }
    Ok(latencies_us)
}

async fn consume(mut consumer: Connection, load: Load) -> io::Result<Connection> {
    let padding = vec![b'x'; load.body_bytes - super::flow::DIGITS];
    let stream = load.queue.as_bytes();
    let read: &[&[u8]] = &[
        b"XREADGROUP",
        b"GROUP",
        b"g",
        b"c",
        b"COUNT",
        READ_COUNT.as_bytes(),
        b"BLOCK",
        b"1000",
        b"STREAMS",
        stream,
        b">",
    ];
    let read = command(read);
    let mut next = 0;
    let mut out = read.clone();
    let mut ids: Vec<Vec<u8>> = Vec::new();
    while next < load.count {
        consumer.socket.write_all(&out).await?;
        // The third array header has the message count. Each message is an id, a field name and a body.
        let mut array_headers = 0;
        let mut remaining = None;
        while remaining != Some(0) {
            consumer
                .read(|reply| {
                    match reply {
                        Reply::Integer(_) => {}
                        // The blocking read timed out.
                        Reply::Array(-1) => remaining = Some(0),
                        Reply::Array(count) => {
                            array_headers += 1;
                            if array_headers == 3 {
                                remaining = Some(count);
                            }
                        }
                        Reply::BulkString(body) if body.len() == load.body_bytes => {
                            check_body(body, next, &padding)?;
                            next += 1;
                            remaining = remaining.map(|remaining| remaining - 1);
                        }
                        Reply::BulkString(id) if id.contains(&b'-') && remaining.is_some() => {
                            ids.push(id.to_vec());
                        }
                        Reply::BulkString(_) => {}
                        other => {
                            return Err(io::Error::other(format!("expected messages, got {other:?}")));
                        }
                    }
                    Ok(())
                })
                .await?;
        }
        out.clear();
        if !ids.is_empty() {
            let mut parts: Vec<&[u8]> = vec![b"XACK", stream, b"g"];
            parts.extend(ids.iter().map(Vec::as_slice));
            out.extend(command(&parts));
            ids.clear();
        }
        if next < load.count {
            out.extend_from_slice(&read);
        }
    }
    consumer.socket.write_all(&out).await?;
    let mut acked = false;
    while !acked {
        consumer
            .read(|reply| {
                acked = matches!(reply, Reply::Integer(_));
                Ok(())
            })
            .await?;
    }
    Ok(consumer)
}

/// A RESP2 scalar or array header.
#[derive(Debug)]
enum Reply<'a> {
    SimpleString,
    Integer(i64),
    BulkString(&'a [u8]),
    Null,
    Array(i64),
}

struct Connection {
    socket: TcpStream,
    input: Vec<u8>,
}

fn command(parts: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", parts.len()).into_bytes();
    for part in parts {
        out.extend(format!("${}\r\n", part.len()).into_bytes());
        out.extend_from_slice(part);
        out.extend_from_slice(b"\r\n");
    }
    out
}

impl Connection {
    async fn open(address: &str) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(Self { socket, input: Vec::new() })
    }

    /// Sends a command. Returns the first scalar of the reply if it is an integer, and 0 otherwise.
    async fn call(&mut self, parts: &[&[u8]]) -> io::Result<i64> {
        self.socket.write_all(&command(parts)).await?;
        let mut number = None;
        while number.is_none() {
            self.read(|reply| {
                let value = if let Reply::Integer(value) = reply { value } else { 0 };
                number = number.or((!matches!(reply, Reply::Array(_))).then_some(value));
                Ok(())
            })
            .await?;
        }
        Ok(number.unwrap_or(0))
    }

    /// Reads from the socket once and calls `handle` for each complete value.
    async fn read(&mut self, mut handle: impl FnMut(Reply<'_>) -> io::Result<()>) -> io::Result<()> {
        self.input.reserve(READ_BYTES);
        if self.socket.read_buf(&mut self.input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut offset = 0;
        while let Some((reply, next)) = parse_reply(&self.input, offset)? {
            handle(reply)?;
            offset = next;
        }
        self.input.drain(..offset);
        Ok(())
    }
}

fn parse_reply(input: &[u8], offset: usize) -> io::Result<Option<(Reply<'_>, usize)>> {
    let rest = input.get(offset..).unwrap_or_default();
    let Some(end) = rest.windows(2).position(|pair| pair == b"\r\n") else { return Ok(None) };
    let line = &rest[..end];
    let next = offset + end + 2;
    let Some((kind, text)) = line.split_first() else { return Err(io::Error::other("empty RESP line")) };
    let number = || {
        let text = std::str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
        text.ok_or_else(|| io::Error::other("invalid RESP integer"))
    };
    Ok(Some(match kind {
        b'+' => (Reply::SimpleString, next),
        b'-' => return Err(io::Error::other(String::from_utf8_lossy(text).into_owned())),
        b':' => (Reply::Integer(number()?), next),
        b'*' => (Reply::Array(number()?), next),
        b'$' => match usize::try_from(number()?) {
            Err(_) => (Reply::Null, next),
            Ok(length) => match input.get(next..next + length + 2) {
                None => return Ok(None),
                Some(bytes) => (Reply::BulkString(&bytes[..length]), next + length + 2),
            },
        },
        _ => return Err(io::Error::other("unknown RESP type")),
    }))
}
