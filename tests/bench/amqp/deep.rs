//! Fills a queue and drains it later, checking that every message is confirmed and delivered once, intact and
//! in order.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::flow::{Load, PREFETCH, Pace, Progress, consume, publish_confirmed};
use super::wire::Connection;

const RUN_TIMEOUT: Duration = Duration::from_secs(900);
/// Timed `basic.get` calls per connection. Each round uses a new connection.
const PULLS: usize = 10;
const PULL_ROUNDS: usize = 100;
/// Maximum number of unconfirmed publishes.
const WINDOW: u64 = 1000;

/// A durable queue of `count` persistent messages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeepQueue {
    pub(crate) count: u64,
    pub(crate) body_bytes: usize,
}

impl DeepQueue {
    fn load(self) -> Load {
        Load {
            queue: "deep".to_owned(),
            consumer_tag: "consumer",
            count: self.count,
            body_bytes: self.body_bytes,
            persistent: true,
            pace: Pace::Confirmed { window: WINDOW },
        }
    }

    /// Declares and fills the queue. Returns the elapsed seconds.
    pub(crate) async fn fill(self, address: &str) -> io::Result<f64> {
        with_timeout(async {
            let load = self.load();
            let started = Instant::now();
            let mut publisher = Connection::open(address).await?;
            publisher.declare(&load.queue, true, false).await?;
            publisher.select_confirms().await?;
            publish_confirmed(&mut publisher, &load, WINDOW).await?;
            let ready = publisher.declare(&load.queue, true, true).await?;
            if u64::from(ready) != self.count {
                return Err(io::Error::other(format!("expected {} messages, found {ready}", self.count)));
            }
            Ok(started.elapsed().as_secs_f64())
        })
        .await
    }

    /// Returns the number of ready messages.
    pub(crate) async fn ready(self, address: &str) -> io::Result<u64> {
        Connection::open(address).await?.declare(&self.load().queue, true, true).await.map(u64::from)
    }

    /// Returns the median `basic.get` latency in microseconds and requeues the messages. The queue must hold
    /// at least `PULLS` messages.
    pub(crate) async fn pull_us(self, address: &str) -> io::Result<f64> {
        with_timeout(async {
            let mut times = Vec::new();
            for _ in 0..PULL_ROUNDS {
                let mut connection = Connection::open(address).await?;
                for _ in 0..PULLS {
                    let started = Instant::now();
                    connection.get(&self.load().queue).await?;
                    times.push(started.elapsed().as_secs_f64() * 1e6);
                }
                drop(connection);
                // Wait until the messages have been requeued.
                while self.ready(address).await? < self.count {}
            }
            times.sort_by(f64::total_cmp);
            Ok(times[times.len() / 2])
        })
        .await
    }

    /// Consumes and acknowledges all messages. Returns the elapsed seconds.
    pub(crate) async fn drain(self, address: &str) -> io::Result<f64> {
        with_timeout(async {
            let load = self.load();
            let mut consumer = Connection::open(address).await?;
            let started = Instant::now();
            consumer.consume(&load.queue, load.consumer_tag, Some(PREFETCH)).await?;
            let (mut consumer, _) = consume(consumer, load.clone(), Arc::new(Progress::start(0))).await?;
            let seconds = started.elapsed().as_secs_f64();
            match consumer.declare(&load.queue, true, true).await? {
                0 => Ok(seconds),
                remaining => Err(io::Error::other(format!("{remaining} messages remain after draining"))),
            }
        })
        .await
    }
}

async fn with_timeout<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timed_out = || io::Error::other(format!("deep queue timed out after {RUN_TIMEOUT:?}"));
    tokio::time::timeout(RUN_TIMEOUT, work).await.map_err(|_| timed_out())?
}
