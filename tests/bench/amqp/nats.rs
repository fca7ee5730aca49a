//! Core NATS as a peer for the transient workload: one subject, one subscriber and no persistence.
//!
//! A publish is `PUB subject length`, CRLF, the body and CRLF. A delivery has the same layout and starts with
//! `MSG subject id length`.

use std::io;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::flow::{DIGITS, Encoder, Load, Progress, UNCONFIRMED_MAX, WRITE_BYTES, check_body};
use crate::servers::{Server, free_port, poll_until};

const READ_BYTES: usize = 256 * 1024;

impl Server {
    /// Starts the binary `NATS_SERVER`, without JetStream.
    pub(crate) fn nats() -> io::Result<Self> {
        let home = tempfile::tempdir()?;
        let port = free_port()?;
        let binary = std::env::var("NATS_SERVER").unwrap_or_else(|_| "nats-server".to_owned());
        let child = Command::new(&binary)
            .args(["-a", "127.0.0.1", "-p", &port.to_string()])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| io::Error::other(format!("{binary}: {error}; set NATS_SERVER")))?;
        let mut server = Self::started(child, home, "nats", None);
        server.native_address = format!("127.0.0.1:{port}");
        poll_until(|| std::net::TcpStream::connect(&server.native_address).ok())
            .ok_or_else(|| io::Error::other("nats-server did not start"))?;
        Ok(server)
    }
}

/// Publishes without confirms, as fast as the subscriber consumes.
pub(super) async fn run(address: &str, load: Load) -> io::Result<Vec<u32>> {
    let mut subscriber = open(address).await?;
    subscriber.write_all(format!("SUB {} 1\r\nPING\r\n", load.queue).as_bytes()).await?;
    wait_for_pong(&mut subscriber).await?;
    let mut publisher = open(address).await?;
    let progress = Arc::new(Progress::start(0));
    let consumer_task = tokio::spawn(consume(subscriber, load.clone(), Arc::clone(&progress)));
    let message = format!("PUB {} {}\r\n{}\r\n", load.queue, load.body_bytes, "x".repeat(load.body_bytes));
    let body_offset = message.len() - 2 - load.body_bytes;
    let mut encoder = Encoder::from_template(message.into_bytes(), body_offset);
    let mut sent = 0;
    let mut out = Vec::new();
    while sent < load.count {
        let advanced = progress.advanced.notified();
        let limit = load.count.min(progress.consumed.load(Ordering::Acquire) + UNCONFIRMED_MAX);
        if sent >= limit {
            advanced.await;
            continue;
        }
        while sent < limit && out.len() < WRITE_BYTES {
            encoder.write(sent, &mut out);
            sent += 1;
        }
        publisher.write_all(&out).await?;
        out.clear();
    }
    consumer_task.await.map_err(io::Error::other)??;
    Ok(Vec::new())
}

async fn open(address: &str) -> io::Result<TcpStream> {
    let mut socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    socket.write_all(b"CONNECT {\"verbose\":false,\"pedantic\":false}\r\nPING\r\n").await?;
    wait_for_pong(&mut socket).await?;
    Ok(socket)
}

async fn wait_for_pong(socket: &mut TcpStream) -> io::Result<()> {
    let mut received = Vec::new();
    while !received.ends_with(b"PONG\r\n") {
        if socket.read_buf(&mut received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

async fn consume(mut socket: TcpStream, load: Load, progress: Arc<Progress>) -> io::Result<()> {
    let padding = vec![b'x'; load.body_bytes - DIGITS];
    let mut input: Vec<u8> = Vec::new();
    let mut next = 0;
    while next < load.count {
        input.reserve(READ_BYTES);
        if socket.read_buf(&mut input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut offset = 0;
        while let Some(end) = input[offset..].windows(2).position(|pair| pair == b"\r\n") {
            let line = &input[offset..offset + end];
            let body_offset = offset + end + 2;
            if line == b"PING" {
                socket.write_all(b"PONG\r\n").await?;
                offset = body_offset;
                continue;
            }
            if !line.starts_with(b"MSG ") {
                return Err(io::Error::other(String::from_utf8_lossy(line).into_owned()));
            }
            let Some(body) = input.get(body_offset..body_offset + load.body_bytes + 2) else { break };
            check_body(&body[..load.body_bytes], next, &padding)?;
            next += 1;
            offset = body_offset + load.body_bytes + 2;
        }
        input.drain(..offset);
        progress.consumed.store(next, Ordering::Release);
        progress.advanced.notify_one();
    }
    Ok(())
}
