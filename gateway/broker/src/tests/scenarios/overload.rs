//! Tests the pacing of publishers that flood a queue, and the spilling of a large transient backlog.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use framegate_storage_memory::MemoryStore;
use tokio::sync::Semaphore;

use super::rig::{Peer, Rig, info, message, name, pull, queue};
use crate::clock::Now;
use crate::limits::Limits;
use crate::types::definition::QueueProperties;
use crate::types::request::{Define, Publish, Request};

fn publishes(count: usize) -> Vec<Request> {
    vec![Request::Publish(Publish { persistent: false, ..message("q", "body") }); count]
}

/// A queue with a backlog, and a publisher that has one slot.
struct Flood {
    rig: Rig,
    publisher: Peer,
    consumer: Peer,
    slots: Arc<Semaphore>,
}

impl Flood {
    fn new() -> Self {
        let mut rig = Rig::new();
        let (mut publisher, consumer) = (rig.connect(), rig.connect());
        rig.call(&mut publisher, queue("q", QueueProperties::default())).expect("declare");
        rig.send(&mut publisher, publishes(5000));
        rig.run_until_idle();
        Self { rig, publisher, consumer, slots: Arc::new(Semaphore::new(1)) }
    }

    /// Each millisecond, publishes a batch if the slot is free, and consumes. Returns the number published.
    fn run(&mut self, millis: u64, batch: usize, consumed: u32) -> usize {
        let mut published = 0;
        for _ in 0..millis {
            if let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() {
                self.rig.send_in_slot(&mut self.publisher, publishes(batch), slot);
                published += batch;
            }
            if consumed > 0 {
                self.rig.send(&mut self.consumer, vec![pull(1, "q", consumed, 0, true)]);
            }
            self.rig.now.mono_ms += 1;
            self.rig.pass();
        }
        published
    }
}

#[test]
fn a_backlog_with_busy_consumers_grows_by_20_messages_per_millisecond() {
    let mut flood = Flood::new();
    flood.run(60, 100, 10);
    let published = flood.run(200, 100, 10);
    assert!(published.abs_diff(200 * (10 + 20)) <= 100, "{published}");
}

#[test]
fn a_queue_without_busy_consumers_accepts_messages_at_full_speed() {
    let mut flood = Flood::new();
    assert_eq!(flood.run(120, 100, 0), 120 * 100);
    assert!(flood.run(120, 100, 10) < 120 * 100);
    // The end of the consumption is noticed within two periods.
    flood.run(101, 100, 0);
    assert_eq!(flood.run(20, 100, 0), 20 * 100);
}

#[test]
fn small_batches_are_not_paced() {
    let mut flood = Flood::new();
    flood.run(60, 100, 10);
    flood.rig.send(&mut flood.publisher, publishes(1000));
    flood.slots.add_permits(1);
    assert_eq!(flood.run(10, 1, 10), 10);
}

#[test]
fn a_slot_is_kept_for_at_most_250_ms() {
    let mut flood = Flood::new();
    flood.run(60, 16, 10);
    assert_eq!(flood.run(1, 20_000, 10), 20_000);
    for _ in 0..249 {
        flood.rig.send(&mut flood.consumer, publishes(15));
        flood.rig.send(&mut flood.consumer, publishes(15));
        assert_eq!(flood.run(1, 16, 10), 0);
    }
    assert_eq!(flood.run(1, 16, 10), 16);
}

#[test]
fn a_sudden_backlog_does_not_slow_publishers_for_long() {
    let mut flood = Flood::new();
    flood.run(60, 16, 10);
    flood.run(1, 30_000, 10);
    flood.run(200, 16, 10);
    assert_eq!(flood.run(20, 16, 10), 20 * 16);
}

#[test]
fn a_connection_that_also_consumes_is_not_paced() {
    let mut flood = Flood::new();
    flood.rig.send(&mut flood.publisher, vec![pull(2, "q", 1, 0, false)]);
    assert_eq!(flood.run(120, 100, 10), 120 * 100);
}

#[test]
fn deleting_a_queue_releases_its_publishers() {
    let mut flood = Flood::new();
    flood.run(60, 16, 10);
    flood.run(1, 10_000, 10);
    assert_eq!(flood.slots.available_permits(), 0);
    let delete = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false };
    flood.rig.send(&mut flood.consumer, vec![Request::Define(delete)]);
    assert_eq!(flood.slots.available_permits(), 1);
}

#[test]
fn a_full_cache_spills_many_messages_per_block() {
    let limits = Limits { cache_bytes_max: 1 << 20, ..Limits::default() };
    let mut rig = Rig::start(&MemoryStore::paused(), Now { wall_ms: 1_000_000, mono_ms: 10 }, limits);
    rig.run_until_idle();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare");
    rig.send(&mut peer, publishes(10_000));
    rig.run_until_idle();

    let blocks_before = rig.shared().metrics.blocks.load(Ordering::Relaxed);
    for _ in 0..1000 {
        rig.send(&mut peer, publishes(1));
        rig.run_until_idle();
    }
    let blocks = rig.shared().metrics.blocks.load(Ordering::Relaxed) - blocks_before;
    assert!((1..=50).contains(&blocks), "{blocks}");
    assert!(rig.shared().metrics.cache_bytes.load(Ordering::Relaxed) <= 1 << 20);
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 11_000);
}
