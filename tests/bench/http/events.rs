//! Posts numbered JSON events to the topics in turn. A run fails unless every request succeeds and each
//! topic's subscriber receives its events once and intact.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::fanout::CONNECTING_MAX;
use crate::load::MARKER;
use crate::process::ProcessTree;
use crate::publisher::{Progress, read_response};
use crate::pubsub::{Format, Post, Transport};
use crate::report::Measurement;
use crate::runner::within;
use crate::setup::Target;

/// The events before the measurement, in addition to one per topic.
const WARM_UP_EVENTS: u64 = 2000;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
const DIGITS: usize = 10;

/// The topics of a run, and how the one subscriber of each is connected.
#[derive(Debug, Clone, Copy)]
pub(super) struct Audience {
    pub(super) topics: u64,
    pub(super) transport: Option<Transport>,
}

fn topic(number: u64) -> String {
    format!("bench.{number}")
}

pub(super) async fn measure(
    target: &Target,
    Audience { topics, transport }: Audience,
    connections: u64,
    duration: Duration,
) -> io::Result<Measurement> {
    let server = &target.server;
    let padding: Arc<[u8]> = vec![b'x'; Format::Json.text_bytes() - MARKER.len() - DIGITS].into();
    let progress = Arc::new(Progress::new(1, 0));
    let mut readers = JoinSet::new();
    if let Some(transport) = transport {
        let subscriptions = stream::iter(0..topics).map(async |number| {
            let handshake = target.handshake(transport, &topic(number));
            let mut socket = handshake.connect(&server.http).await?;
            handshake.subscribe(&mut socket).await.map(|_| socket)
        });
        let sockets: Vec<TcpStream> = subscriptions.buffered(CONNECTING_MAX as usize).try_collect().await?;
        for (topic, socket) in (0..).zip(sockets) {
            let subscriber = Subscriber { topic, topics, padding: Arc::clone(&padding), seen: Vec::new() };
            let progress = Arc::clone(&progress);
            readers.spawn(
                async move { subscriber.read(socket, &progress).await.map_err(|e| progress.fail(&e)) },
            );
        }
        // nchan responds before a subscriber has joined its channel.
        server.tree().wait_until_idle();
    }
    let posts = (0..topics).map(|number| target.post(&topic(number), Format::Json)).collect();
    let events = Events { posts, padding, next: Cell::new(0) };
    let mut sockets = try_join_all((0..connections).map(|_| TcpStream::connect(&server.http))).await?;
    sockets.iter().try_for_each(|socket| socket.set_nodelay(true))?;
    let mut publish_while = async |goes_on: &dyn Fn() -> bool| {
        let publishers = try_join_all(sockets.iter_mut().map(|socket| events.post(socket, goes_on))).await?;
        let delivered = if transport.is_some() { events.next.get() } else { 0 };
        let result = within(DELIVERY_TIMEOUT, progress.wait_for_deliveries(delivered)).await;
        result.map_err(|error| io::Error::other(format!("not every event arrived: {error}")))?;
        io::Result::Ok(publishers.concat())
    };
    publish_while(&|| events.next.get() < topics + WARM_UP_EVENTS).await?;

    // The server is a child of this process.
    let own_cpu = || ProcessTree(std::process::id()).cpu_seconds() - server.tree().cpu_seconds();
    let client_cpu = own_cpu();
    let cpu = server.tree().cpu_seconds();
    let started = Instant::now();
    let latencies_us = publish_while(&|| started.elapsed() < duration).await?;
    let measurement = server.measurement(latencies_us.len() as u64, started.elapsed().as_secs_f64(), cpu);
    let figures = vec![("client_cores", (own_cpu() - client_cpu) / measurement.seconds)];
    Ok(Measurement { latencies_us, figures, ..measurement })
}

/// The sequence of events that all connections share.
struct Events {
    /// The request of each topic.
    posts: Vec<Post>,
    /// The text that fills a body after the marker and the number.
    padding: Arc<[u8]>,
    next: Cell<u64>,
}

impl Events {
    /// Posts one event at a time, and returns the response times in microseconds.
    async fn post(&self, socket: &mut TcpStream, goes_on: &dyn Fn() -> bool) -> io::Result<Vec<u32>> {
        let mut request = Vec::new();
        let mut response = Vec::with_capacity(4096);
        let mut latencies_us = Vec::new();
        while goes_on() {
            let number = self.next.replace(self.next.get() + 1);
            request.clear();
            let post = &self.posts[number as usize % self.posts.len()];
            request.extend_from_slice(post.before.as_bytes());
            request.extend_from_slice(MARKER);
            io::Write::write_fmt(&mut request, format_args!("{number:0DIGITS$}"))?;
            request.extend_from_slice(&self.padding);
            request.extend_from_slice(post.after.as_bytes());
            let sent = Instant::now();
            socket.write_all(&request).await?;
            read_response(socket, &mut response).await?;
            latencies_us.push(sent.elapsed().as_micros() as u32);
        }
        Ok(latencies_us)
    }
}

/// Verifies the events of one topic. They come from many connections, so they have no order.
struct Subscriber {
    topic: u64,
    topics: u64,
    padding: Arc<[u8]>,
    /// Whether each of the topic's events has arrived.
    seen: Vec<bool>,
}

impl Subscriber {
    /// Reads until an error occurs.
    async fn read(mut self, mut socket: TcpStream, progress: &Progress) -> io::Result<()> {
        let mut input = Vec::with_capacity(if self.topics <= 100 { 64 * 1024 } else { 2048 });
        while socket.read_buf(&mut input).await? > 0 {
            let mut offset = 0;
            let mut events = 0;
            while let Some(text) = input.get(offset..offset + MARKER.len() + DIGITS + self.padding.len()) {
                if let Some(event) = text.strip_prefix(MARKER) {
                    self.verify(event)?;
                    offset += text.len();
                    events += 1;
                } else {
                    offset +=
                        text[1..].iter().position(|byte| *byte == MARKER[0]).map_or(text.len(), |n| n + 1);
                }
            }
            input.drain(..offset);
            progress.deliver(events);
        }
        Err(io::Error::other(format!("the stream of {} ended", topic(self.topic))))
    }

    fn verify(&mut self, event: &[u8]) -> io::Result<()> {
        let (digits, padding) = event.split_at(DIGITS);
        let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse::<u64>().ok());
        if let Some(number) =
            number.filter(|number| number % self.topics == self.topic && *padding == *self.padding)
        {
            let index = (number / self.topics) as usize;
            self.seen.resize(self.seen.len().max(index + 1), false);
            if !std::mem::replace(&mut self.seen[index], true) {
                return Ok(());
            }
        }
        let event = String::from_utf8_lossy(event);
        Err(io::Error::other(format!("the event {event:?} is duplicated, corrupt or on the wrong topic")))
    }
}
