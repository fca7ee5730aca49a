//! An HTTP/1.1 keep-alive publisher that limits the number of events that are not yet fully delivered.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::load::Body;

/// State shared by the publisher and the subscribers.
pub(crate) struct Progress {
    /// Total deliveries across all subscribers.
    delivered: AtomicU64,
    /// Number of active subscriptions.
    ready: AtomicU64,
    /// The first subscriber error, which aborts all waits.
    failed: OnceLock<String>,
    changed: Notify,
    started: Instant,
    published_ns: Vec<AtomicU64>,
    subscribers: u64,
}

impl Progress {
    pub(crate) fn new(subscribers: u64, events: u64) -> Self {
        Self {
            delivered: AtomicU64::new(0),
            ready: AtomicU64::new(0),
            failed: OnceLock::new(),
            changed: Notify::new(),
            started: Instant::now(),
            published_ns: (0..events).map(|_| AtomicU64::new(0)).collect(),
            subscribers,
        }
    }

    /// Records that a subscription is active.
    pub(crate) fn subscribed(&self) {
        self.ready.fetch_add(1, Ordering::AcqRel);
        self.changed.notify_one();
    }

    /// Records a subscriber error.
    pub(crate) fn fail(&self, error: &io::Error) {
        // Later errors are consequences of the first.
        let _ = self.failed.set(error.to_string());
        self.changed.notify_one();
    }

    /// Records `count` deliveries.
    pub(crate) fn deliver(&self, count: u64) {
        let total = self.delivered.fetch_add(count, Ordering::AcqRel) + count;
        if total / self.subscribers != (total - count) / self.subscribers {
            self.changed.notify_one();
        }
    }

    /// Returns the microseconds since event `number` was published.
    pub(crate) fn age_us(&self, number: u64) -> u32 {
        let published = self.published_ns[number as usize].load(Ordering::Acquire);
        (self.now_ns().saturating_sub(published) / 1000) as u32
    }

    /// Waits until `count` subscriptions are active or a subscriber fails.
    pub(crate) async fn ready(&self, count: u64) -> io::Result<()> {
        self.wait_until(|| self.ready.load(Ordering::Acquire) >= count).await
    }

    /// Waits until `events` events per subscriber have been delivered or a subscriber fails.
    pub(crate) async fn wait_for_deliveries(&self, events: u64) -> io::Result<()> {
        self.wait_until(|| self.delivered.load(Ordering::Acquire) >= events * self.subscribers).await
    }

    /// Records the publish time of an event.
    pub(crate) fn published(&self, number: usize) {
        self.published_ns[number].store(self.now_ns(), Ordering::Release);
    }

    async fn wait_until(&self, reached: impl Fn() -> bool) -> io::Result<()> {
        while !reached() {
            if let Some(error) = self.failed.get() {
                return Err(io::Error::other(error.clone()));
            }
            self.changed.notified().await;
        }
        Ok(())
    }

    fn now_ns(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }
}

/// Publishes all bodies, with at most `window` events in flight.
pub(crate) async fn publish(
    address: &str,
    path: &str,
    progress: &Progress,
    window: u64,
    bodies: &[Body],
) -> io::Result<()> {
    let mut socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let mut buffer = Vec::with_capacity(4096);
    let mut request = Vec::with_capacity(1024);
    for (number, body) in bodies.iter().enumerate() {
        progress.wait_for_deliveries((number as u64 + 1).saturating_sub(window)).await?;
        request.clear();
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: bench\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        request.extend_from_slice(head.as_bytes());
        request.extend_from_slice(body);
        progress.published(number);
        socket.write_all(&request).await?;
        read_response(&mut socket, &mut buffer).await?;
    }
    Ok(())
}

/// Reads a response with a `Content-Length` and returns its body. Fails unless the status is a success.
pub(crate) async fn read_response(socket: &mut TcpStream, buffer: &mut Vec<u8>) -> io::Result<String> {
    buffer.clear();
    loop {
        if socket.read_buf(buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let text = String::from_utf8_lossy(buffer);
        let Some((head, rest)) = text.split_once("\r\n\r\n") else { continue };
        let lower = head.to_ascii_lowercase();
        let length =
            lower.lines().find_map(|l| l.strip_prefix("content-length:")?.trim().parse::<usize>().ok());
        if rest.len() < length.unwrap_or(0) {
            continue;
        }
        if !head.starts_with("HTTP/1.1 20") {
            return Err(io::Error::other(format!("request failed: {text}")));
        }
        return Ok(rest.to_owned());
    }
}
