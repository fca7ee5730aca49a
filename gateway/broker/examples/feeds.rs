//! Compares the cost of waking many feed subscribers with Tokio's `Notify` and `watch`.
//!
//! Run with `cargo run --release -p framegate-broker --features measure --example feeds`.
//!
//! Subscriber tasks only read. A thread outside the runtime publishes one event per pass, as the shard does.
//! In `paced` mode it waits for every subscriber to catch up; in `burst` mode it does not.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use framegate_broker::{SharedEvent, measure_feed::Feed};
use tokio::sync::{Notify, watch};

const SUBSCRIBERS: usize = 5000;
const EVENTS: u64 = 1000;

fn main() -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build()?;
    println!(
        "{SUBSCRIBERS} tasks, {EVENTS} events\n                     publisher us/event   total ns/delivery"
    );
    for paced in [true, false] {
        for (name, run) in [
            ("waiters", waiter_list as fn(_, _) -> _),
            ("waiters, hub", hub),
            ("Notify", notify),
            ("watch channel", channel),
        ] {
            let (publishing, total) = run(&runtime, paced);
            let pace = if paced { "paced" } else { "burst" };
            println!(
                "{name:14} {pace} {:19.1} {:19.0}",
                publishing.as_secs_f64() * 1e6 / EVENTS as f64,
                total.as_nanos() as f64 / (EVENTS as f64 * SUBSCRIBERS as f64)
            );
        }
    }
    Ok(())
}

/// Returns the CPU time of this thread, or zero without procfs. Wall time would include preemption.
fn thread_cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(text.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(0))
}

/// Publishes all events. Returns the publisher's CPU time and the wall time until every event was read.
fn drive(paced: bool, events_read: &AtomicU64, mut publish: impl FnMut()) -> (Duration, Duration) {
    let start = Instant::now();
    let mut publishing = Duration::ZERO;
    for n in 1..=EVENTS {
        let before = thread_cpu_time();
        publish();
        publishing += thread_cpu_time().saturating_sub(before);
        while paced && events_read.load(Ordering::Relaxed) < n * SUBSCRIBERS as u64 {
            std::thread::yield_now();
        }
    }
    while events_read.load(Ordering::Relaxed) < EVENTS * SUBSCRIBERS as u64 {
        std::thread::yield_now();
    }
    (publishing, start.elapsed())
}

fn waiter_list(runtime: &tokio::runtime::Runtime, paced: bool) -> (Duration, Duration) {
    measure_subscriptions(runtime, paced, false)
}

fn hub(runtime: &tokio::runtime::Runtime, paced: bool) -> (Duration, Duration) {
    measure_subscriptions(runtime, paced, true)
}

fn measure_subscriptions(
    runtime: &tokio::runtime::Runtime,
    paced: bool,
    use_hub: bool,
) -> (Duration, Duration) {
    let Some(mut feed) = Feed::new(256) else { return Default::default() };
    let events_read = Arc::new(AtomicU64::new(0));
    for _ in 0..SUBSCRIBERS {
        let mut subscription = feed.subscribe();
        let events_read = Arc::clone(&events_read);
        runtime.spawn(async move {
            let mut events = Vec::new();
            while subscription.next(&mut events, 64).await {
                events_read.fetch_add(events.len() as u64, Ordering::Relaxed);
                events.clear();
            }
        });
    }
    while feed.waiting() < SUBSCRIBERS {
        std::thread::yield_now();
    }
    if use_hub {
        runtime.spawn(feed.hub());
    }
    let measurement = drive(paced, &events_read, || feed.publish(use_hub));
    feed.close();
    measurement
}

type EventRing = Arc<Mutex<VecDeque<SharedEvent>>>;

fn read_batch(shared: &EventRing, from: &mut usize, events: &mut Vec<SharedEvent>) {
    let ring = shared.lock().unwrap_or_else(PoisonError::into_inner);
    events.extend(ring.range(*from..).take(64).cloned());
    *from += events.len();
}

fn notify(runtime: &tokio::runtime::Runtime, paced: bool) -> (Duration, Duration) {
    let Some(mut feed) = Feed::new(256) else { return Default::default() };
    let events_read = Arc::new(AtomicU64::new(0));
    let ring = EventRing::default();
    let notify = Arc::new(Notify::new());
    let waiting = Arc::new(AtomicUsize::new(0));
    for _ in 0..SUBSCRIBERS {
        let events_read = events_read.clone();
        let ring = ring.clone();
        let notify = notify.clone();
        let waiting = waiting.clone();
        runtime.spawn(async move {
            let mut from = 0;
            let mut events = Vec::new();
            while from < EVENTS as usize {
                let notified = notify.notified();
                read_batch(&ring, &mut from, &mut events);
                if events.is_empty() {
                    waiting.fetch_add(1, Ordering::Relaxed);
                    notified.await;
                    waiting.fetch_sub(1, Ordering::Relaxed);
                }
                events_read.fetch_add(events.len() as u64, Ordering::Relaxed);
                events.clear();
            }
        });
    }
    while waiting.load(Ordering::Relaxed) < SUBSCRIBERS {
        std::thread::yield_now();
    }
    let publish = || {
        let event = feed.event();
        ring.lock().unwrap_or_else(PoisonError::into_inner).push_back(event);
        notify.notify_waiters();
    };
    drive(paced, &events_read, publish)
}

fn channel(runtime: &tokio::runtime::Runtime, paced: bool) -> (Duration, Duration) {
    let Some(mut feed) = Feed::new(256) else { return Default::default() };
    let events_read = Arc::new(AtomicU64::new(0));
    let ring = EventRing::default();
    let (sender, receiver) = watch::channel(0_u64);
    for _ in 0..SUBSCRIBERS {
        let events_read = events_read.clone();
        let ring = ring.clone();
        let mut receiver = receiver.clone();
        runtime.spawn(async move {
            let mut from = 0;
            let mut events = Vec::new();
            while receiver.changed().await.is_ok() {
                loop {
                    read_batch(&ring, &mut from, &mut events);
                    if events.is_empty() {
                        break;
                    }
                    events_read.fetch_add(events.len() as u64, Ordering::Relaxed);
                    events.clear();
                }
            }
        });
    }
    let publish = || {
        let event = feed.event();
        ring.lock().unwrap_or_else(PoisonError::into_inner).push_back(event);
        sender.send_modify(|n| *n += 1);
    };
    drive(paced, &events_read, publish)
}
