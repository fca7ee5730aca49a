//! Runs one publisher and one consumer concurrently on one queue.
//!
//! A run fails unless every message arrives once, intact and in order, all requested confirms arrive, and the
//! queue ends up empty.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

use super::wire::{Connection, Incoming, ack_up_to, publish};

/// Prefetch count of a consumer with manual acks.
pub(super) const PREFETCH: u16 = 1000;
/// Deliveries per ack. With fewer, a peer could confirm an already acknowledged message without syncing it.
const ACK_EVERY: u64 = 100;
/// Maximum number of messages in flight when confirms are disabled.
pub(super) const UNCONFIRMED_MAX: u64 = 10_000;
/// Size at which the write buffer is flushed.
pub(super) const WRITE_BYTES: usize = 64 * 1024;
/// Length of the decimal sequence number at the start of each body.
pub(super) const DIGITS: usize = 10;

/// What limits the publish rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// At most `window` unconfirmed messages.
    Confirmed { window: u64 },
    /// The speed of the consumer.
    Unconfirmed,
    /// Only the server's backpressure. There are no confirms, and the consumer uses manual acks.
    Flood,
    /// A fixed number of messages per millisecond, without confirms.
    Steady { per_ms: u64 },
}

/// The workload for one queue.
#[derive(Debug, Clone)]
pub(crate) struct Load {
    pub(crate) queue: String,
    pub(crate) consumer_tag: &'static str,
    pub(crate) count: u64,
    pub(crate) body_bytes: usize,
    /// Selects a durable queue, persistent messages and manual acks instead of transient messages and
    /// auto-ack.
    pub(crate) persistent: bool,
    pub(crate) pace: Pace,
}

impl Load {
    fn has_manual_acks(&self) -> bool {
        self.persistent || self.pace == Pace::Flood
    }
}

/// State shared by the publisher and the consumer.
#[derive(Debug)]
pub(super) struct Progress {
    started: Instant,
    pub(super) consumed: AtomicU64,
    pub(super) advanced: Notify,
    /// Send time of each message in nanoseconds since `started`. Empty unless deliveries are timed.
    sent_ns: Vec<AtomicU64>,
}

impl Progress {
    /// Starts the clock and allocates `samples` send times.
    pub(super) fn start(samples: u64) -> Self {
        Self {
            started: Instant::now(),
            consumed: AtomicU64::new(0),
            advanced: Notify::new(),
            sent_ns: (0..samples).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    fn send_times(&self, numbers: Range<u64>) -> &[AtomicU64] {
        self.sent_ns.get(numbers.start as usize..numbers.end as usize).unwrap_or_default()
    }

    fn record_sent(&self, numbers: Range<u64>) {
        let now = self.started.elapsed().as_nanos() as u64;
        self.send_times(numbers).iter().for_each(|sent| sent.store(now, Ordering::Release));
    }
}

/// Runs the workload. Returns the confirm latencies in microseconds, or the delivery latencies for
/// [`Pace::Flood`] and [`Pace::Steady`].
pub(crate) async fn run(address: &str, load: Load) -> io::Result<Vec<u32>> {
    let mut consumer = Connection::open(address).await?;
    consumer.declare(&load.queue, load.persistent, false).await?;
    let prefetch = load.has_manual_acks().then_some(PREFETCH);
    consumer.consume(&load.queue, load.consumer_tag, prefetch).await?;
    let mut publisher = Connection::open(address).await?;
    if let Pace::Confirmed { .. } = load.pace {
        publisher.select_confirms().await?;
    }
    let times_deliveries = matches!(load.pace, Pace::Flood | Pace::Steady { .. });
    let samples = if times_deliveries { load.count } else { 0 };
    let progress = Arc::new(Progress::start(samples));
    let consumer_task = tokio::spawn(consume(consumer, load.clone(), Arc::clone(&progress)));
    let confirm_latencies = match load.pace {
        Pace::Confirmed { window } => publish_confirmed(&mut publisher, &load, window).await?,
        Pace::Unconfirmed | Pace::Flood => publish_unconfirmed(&mut publisher, &load, &progress).await?,
        Pace::Steady { per_ms } => publish_steady(&mut publisher, &load, per_ms, &progress).await?,
    };
    let (mut consumer, delivery_latencies) = consumer_task.await.map_err(io::Error::other)??;
    let ready = consumer.declare(&load.queue, load.persistent, true).await?;
    if ready != 0 {
        return Err(io::Error::other(format!("{ready} messages remain in {}", load.queue)));
    }
    consumer.delete(&load.queue).await?;
    Ok(if times_deliveries { delivery_latencies } else { confirm_latencies })
}

/// Encodes publishes by patching the sequence number into a template.
pub(super) struct Encoder {
    message: Vec<u8>,
    body_offset: usize,
}

impl Encoder {
    fn new(load: &Load) -> Self {
        let message = publish(&load.queue, load.persistent, &vec![b'x'; load.body_bytes]);
        let body_offset = message.len() - 1 - load.body_bytes;
        Self { message, body_offset }
    }

    /// Uses an encoded message of any protocol whose body starts at `body_offset`.
    pub(super) fn from_template(message: Vec<u8>, body_offset: usize) -> Self {
        Self { message, body_offset }
    }

    pub(super) fn write(&mut self, number: u64, out: &mut Vec<u8>) {
        self.message[self.body_offset..self.body_offset + DIGITS].copy_from_slice(&digits(number));
        out.extend_from_slice(&self.message);
    }
}

fn digits(mut number: u64) -> [u8; DIGITS] {
    let mut out = [b'0'; DIGITS];
    for digit in out.iter_mut().rev() {
        *digit += (number % 10) as u8;
        number /= 10;
    }
    out
}

pub(super) async fn publish_confirmed(
    publisher: &mut Connection,
    load: &Load,
    window: u64,
) -> io::Result<Vec<u32>> {
    publish_encoded(publisher, Encoder::new(load), load.count, window).await
}

/// Publishes `count` messages with at most `window` unconfirmed. Returns the confirm latencies in microseconds.
pub(super) async fn publish_encoded(
    publisher: &mut Connection,
    mut encoder: Encoder,
    count: u64,
    window: u64,
) -> io::Result<Vec<u32>> {
    let mut sent = 0;
    let mut in_flight = 0;
    let mut first_tag = 1;
    // Send times, starting at delivery tag `first_tag`. Confirmed entries are `None`.
    let mut pending: VecDeque<Option<Instant>> = VecDeque::new();
    let mut latencies_us = Vec::with_capacity(count as usize);
    let mut out = Vec::new();
    while sent < count || in_flight > 0 {
        while sent < count && in_flight < window && out.len() < WRITE_BYTES {
            encoder.write(sent, &mut out);
            pending.push_back(Some(Instant::now()));
            sent += 1;
            in_flight += 1;
        }
        publisher.write(&out).await?;
        out.clear();
        if sent < count && in_flight < window {
            continue;
        }
        publisher
            .read(|incoming| {
                let Incoming::Ack { tag, multiple } = incoming else {
                    return Err(io::Error::other(format!("expected a confirm, got {incoming:?}")));
                };
                let last = tag.checked_sub(first_tag).map(|last| last as usize);
                let last = last.filter(|last| *last < pending.len());
                let Some(last) = last else {
                    return Err(io::Error::other(format!("confirm for unknown delivery tag {tag}")));
                };
                let from = if multiple { 0 } else { last };
                for sent_at in pending.range_mut(from..=last) {
                    if let Some(sent_at) = sent_at.take() {
                        latencies_us.push(sent_at.elapsed().as_micros() as u32);
                        in_flight -= 1;
                    }
                }
                while pending.front().is_some_and(Option::is_none) {
                    pending.pop_front();
                    first_tag += 1;
                }
                Ok(())
            })
            .await?;
    }
    Ok(latencies_us)
}

pub(super) async fn publish_unconfirmed(
    publisher: &mut Connection,
    load: &Load,
    progress: &Progress,
) -> io::Result<Vec<u32>> {
    let mut encoder = Encoder::new(load);
    let mut out = Vec::new();
    let mut sent = 0;
    let in_flight_max = if load.pace == Pace::Flood { load.count } else { UNCONFIRMED_MAX };
    while sent < load.count {
        let advanced = progress.advanced.notified();
        let limit = load.count.min(progress.consumed.load(Ordering::Acquire) + in_flight_max);
        if sent >= limit {
            advanced.await;
            continue;
        }
        let first = sent;
        while sent < limit && out.len() < WRITE_BYTES {
            encoder.write(sent, &mut out);
            sent += 1;
        }
        progress.record_sent(first..sent);
        publisher.write(&out).await?;
        out.clear();
    }
    Ok(Vec::new())
}

async fn publish_steady(
    publisher: &mut Connection,
    load: &Load,
    per_ms: u64,
    progress: &Progress,
) -> io::Result<Vec<u32>> {
    let mut encoder = Encoder::new(load);
    let mut ticks = tokio::time::interval(Duration::from_millis(1));
    // Catching up on missed ticks would cause bursts that distort the latency.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut out = Vec::new();
    let mut sent = 0;
    while sent < load.count {
        ticks.tick().await;
        out.clear();
        for _ in 0..per_ms.min(load.count - sent) {
            encoder.write(sent, &mut out);
            progress.record_sent(sent..sent + 1);
            sent += 1;
        }
        publisher.write(&out).await?;
    }
    Ok(Vec::new())
}

pub(super) async fn consume(
    mut consumer: Connection,
    load: Load,
    progress: Arc<Progress>,
) -> io::Result<(Connection, Vec<u32>)> {
    let padding = vec![b'x'; load.body_bytes - DIGITS];
    let mut body = Vec::new();
    let mut next = 0;
    let mut acked = 0;
    let mut newest_tag = 0;
    let mut latencies_us = Vec::with_capacity(progress.sent_ns.len());
    while next < load.count {
        let before = next;
        consumer
            .read(|incoming| {
                match incoming {
                    Incoming::Deliver { tag } => newest_tag = tag,
                    Incoming::Header { size, .. } if size == load.body_bytes as u64 => body.clear(),
                    Incoming::Body(part) if part.len() == load.body_bytes => {
                        check_body(part, next, &padding)?;
                        next += 1;
                    }
                    Incoming::Body(part) => {
                        body.extend_from_slice(part);
                        if body.len() >= load.body_bytes {
                            check_body(&body, next, &padding)?;
                            next += 1;
                        }
                    }
                    other => {
                        return Err(io::Error::other(format!("expected a delivery, got {other:?}")));
                    }
                }
                Ok(())
            })
            .await?;
        let now = progress.started.elapsed().as_nanos() as u64;
        for sent in progress.send_times(before..next) {
            latencies_us.push(((now - sent.load(Ordering::Acquire)) / 1000) as u32);
        }
        if load.has_manual_acks() && (next - acked >= ACK_EVERY || next == load.count) {
            // The body of the newest delivery may be incomplete, in which case its tag must not be
            // acknowledged.
            acked = next.min(newest_tag);
            consumer.write(&ack_up_to(acked)).await?;
        }
        progress.consumed.store(next, Ordering::Release);
        progress.advanced.notify_one();
    }
    Ok((consumer, latencies_us))
}

/// Checks that `body` is message `number` and is intact.
pub(super) fn check_body(body: &[u8], number: u64, padding: &[u8]) -> io::Result<()> {
    if body[..DIGITS] == digits(number) && body[DIGITS..] == *padding {
        return Ok(());
    }
    Err(io::Error::other(format!("message {number} is missing, duplicated, corrupt or out of order")))
}
