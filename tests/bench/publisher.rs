//! Publishes events over HTTP/1.1 or AMQP, and tracks their delivery to the subscribers.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

use crate::amqp::wire::{Connection, publish_text};
use crate::load::Body;
use crate::pubsub::Post;

/// State shared by the publisher and the subscribers.
pub(crate) struct Progress {
    /// Total deliveries across all subscribers.
    delivered: AtomicU64,
    /// Number of events in the run. The publisher lowers it before it sends the last one.
    events: AtomicU64,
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
            events: AtomicU64::new(events),
            ready: AtomicU64::new(0),
            failed: OnceLock::new(),
            changed: Notify::new(),
            started: Instant::now(),
            published_ns: (0..events).map(|_| AtomicU64::new(0)).collect(),
            subscribers,
        }
    }

    pub(crate) fn events(&self) -> u64 {
        self.events.load(Ordering::Acquire)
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

/// What limits the publish rate.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Pace {
    /// At most this many events are not yet fully delivered. A window of one prevents batching.
    Window(u64),
    PerSecond(u32),
}

/// A connection that sends one event per write.
pub(crate) enum Publisher {
    /// Waits for the response to each request.
    Http { socket: TcpStream, post: Post, response: Vec<u8> },
    /// Publishes persistent messages to `amq.topic`, without confirms.
    Amqp { connection: Connection, topic: &'static str },
}

impl Publisher {
    pub(crate) async fn http(address: &str, post: Post) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(Self::Http { socket, post, response: Vec::with_capacity(4096) })
    }

    pub(crate) async fn amqp(address: &str, topic: &'static str) -> io::Result<Self> {
        Ok(Self::Amqp { connection: Connection::open(address).await?, topic })
    }

    /// Replaces the request of an HTTP publisher, for example to change its topic.
    pub(crate) fn set_post(&mut self, new_post: Post) {
        if let Self::Http { post, .. } = self {
            *post = new_post;
        }
    }

    /// Publishes until `duration` has passed or the bodies run out, and waits for all deliveries.
    pub(crate) async fn run(
        &mut self,
        progress: &Progress,
        pace: Pace,
        duration: Duration,
        bodies: &[Body],
    ) -> io::Result<()> {
        let deadline = Instant::now() + duration;
        let (window, mut ticks) = match pace {
            Pace::Window(window) => (window, None),
            Pace::PerSecond(rate) => {
                let period = Duration::from_secs(1) / rate;
                let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
                // Catching up on missed ticks would cause bursts, which a server can batch.
                ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
                (u64::MAX, Some(ticks))
            }
        };
        for (number, body) in bodies.iter().enumerate() {
            let count = number as u64 + 1;
            if let Some(ticks) = &mut ticks {
                ticks.tick().await;
            }
            progress.wait_for_deliveries(count.saturating_sub(window)).await?;
            if Instant::now() >= deadline {
                progress.events.store(count, Ordering::Release);
            }
            progress.published(number);
            self.send(body).await?;
            if count == progress.events() {
                break;
            }
        }
        progress.wait_for_deliveries(progress.events()).await
    }

    pub(crate) async fn send(&mut self, body: &[u8]) -> io::Result<()> {
        match self {
            Self::Http { socket, post, response } => {
                socket.write_all(&[post.before.as_bytes(), body, post.after.as_bytes()].concat()).await?;
                read_response(socket, response).await.map(drop)
            }
            Self::Amqp { connection, topic } => connection.write(&publish_text(topic, body)).await,
        }
    }
}

/// Reads a response with a `Content-Length` and returns its body. Fails unless the status is a success.
pub(crate) async fn read_response(
    socket: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
) -> io::Result<String> {
    buffer.clear();
    loop {
        if socket.read_buf(buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let text = String::from_utf8_lossy(buffer);
        let Some((head, rest)) = text.split_once("\r\n\r\n") else { continue };
        let mut headers = head.lines().filter_map(|line| line.split_once(':'));
        let length = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
        if rest.len() < length.and_then(|(_, value)| value.trim().parse().ok()).unwrap_or(0) {
            continue;
        }
        if !head.starts_with("HTTP/1.1 20") {
            return Err(io::Error::other(format!("request failed: {text}")));
        }
        return Ok(rest.to_owned());
    }
}
