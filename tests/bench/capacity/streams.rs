//! The peak memory of 10,000 event streams on separate topics that read 100 events each.

use std::io;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use super::socket::{BODY_BYTES, Socket};
use super::{CONNECTING_MAX, megabytes, print_target};
use crate::options::Options;
use crate::publisher::read_response;
use crate::servers::Server;
use crate::subscriber::Handshake;

const EVENTS: u64 = 100;
/// The events in one HTTP request.
const BATCH: u64 = 10;
const PUBLISHERS: u64 = 32;
const PEAK_MB_MAX: f64 = 150.0;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

fn topic(number: u64) -> String {
    format!("user.{number}")
}

/// `--subscribers` is the number of streams. The server remembers the ids of deduplicated events for ten
/// minutes, so they are measured separately.
pub(crate) async fn run(options: &Options) -> io::Result<()> {
    let count = options.subscribers.unwrap_or(if options.quick { 200 } else { 10_000 });
    for (name, deduplicates) in [("dedupe=none", false), ("deduplicated", true)] {
        if options.selects(name) {
            measure(format!("{count} streams with {EVENTS} events each, {name}"), count, deduplicates)
                .await?;
        }
    }
    Ok(())
}

async fn measure(path: String, count: u64, deduplicates: bool) -> io::Result<()> {
    let server = Server::framegate()?;
    let empty_kib = server.tree().rss_kib();
    let readers = stream::iter(0..count).map(|number| open(&server, number));
    let readers: Vec<_> = readers.buffer_unordered(CONNECTING_MAX).try_collect().await?;
    let idle_kib = server.tree().rss_kib();
    let started = Instant::now();

    if deduplicates {
        let events = (0..EVENTS * count).map(|id| (topic(id % count), id));
        Socket::connect(&server.http).await?.publish(events).await?;
    } else {
        try_join_all((0..PUBLISHERS).map(|first| post_batches(&server, first, count))).await?;
    }
    // The streams stay open until the memory has been read.
    let mut streams = Vec::new();
    for reader in readers {
        streams.push(tokio::time::timeout(DELIVERY_TIMEOUT, reader).await???);
    }
    let figures = json!({
        "path": path,
        "seconds": started.elapsed().as_secs_f64(),
        "empty_rss_kib": empty_kib,
        "idle_rss_kib": idle_kib,
        "rss_kib": server.tree().rss_kib(),
    });
    println!("{figures}");
    print_target(&path, "peak_rss_mb", megabytes(server.tree().peak_kib()), PEAK_MB_MAX);
    Ok(())
}

/// Publishes one publisher's share of the events, without deduplication.
async fn post_batches(server: &Server, first: u64, topics: u64) -> io::Result<()> {
    let mut socket = TcpStream::connect(&server.http).await?;
    let mut buffer = Vec::new();
    let data = "x".repeat(BODY_BYTES);
    let event = |id: u64| {
        format!(r#"{{"specversion":"1.0","id":"{id}","source":"/bench","type":"t","data":"{data}"}}"#)
    };
    let body = format!("[{}]", Vec::from_iter((0..BATCH).map(event)).join(","));
    for number in (first..topics * EVENTS / BATCH).step_by(PUBLISHERS as usize) {
        let request = format!(
            "POST /v1/topics/{}/events HTTP/1.1\r\nHost: bench\r\nPrefer: dedupe=none\r\n\
             Content-Type: application/cloudevents-batch+json\r\nContent-Length: {}\r\n\r\n{body}",
            topic(number % topics),
            body.len()
        );
        socket.write_all(request.as_bytes()).await?;
        read_response(&mut socket, &mut buffer).await?;
    }
    Ok(())
}

async fn open(server: &Server, number: u64) -> io::Result<JoinHandle<io::Result<TcpStream>>> {
    let handshake =
        Handshake::get(&format!("/v1/sse?topic={}", topic(number)), "Accept: text/event-stream\r\n");
    let mut socket = handshake.connect(&server.http).await?;
    handshake.subscribe(&mut socket).await?;
    Ok(tokio::spawn(read_events(socket)))
}

async fn read_events(socket: TcpStream) -> io::Result<TcpStream> {
    let mut reader = BufReader::new(socket);
    let mut line = Vec::new();
    let mut events = 0;
    while events < EVENTS {
        line.clear();
        if reader.read_until(b'\n', &mut line).await? == 0 {
            return Err(io::Error::other(format!("a stream ended after {events} events")));
        }
        // Control events are shorter than a body.
        events += u64::from(line.starts_with(b"data:") && line.len() > BODY_BYTES);
    }
    Ok(reader.into_inner())
}
