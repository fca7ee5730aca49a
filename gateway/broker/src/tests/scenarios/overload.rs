//! Tests the pacing of publishers that flood a queue, and the spilling of a large transient backlog.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use framegate_storage_memory::MemoryStore;
use tokio::sync::Semaphore;

use super::rig::{Peer, Rig, info, message, name, pull, queue};
use crate::clock::Now;
use crate::limits::Limits;
use crate::shared::Config;
use crate::types::definition::QueueProperties;
use crate::types::request::{Define, Publish, Request};
use crate::{BindTarget, BindingSpec};

fn publishes(count: usize) -> Vec<Request> {
    vec![Request::Publish(Publish { persistent: false, ..message("q", "body") }); count]
}

/// The time of one step, in which a publisher offers 30 messages and a consumer takes 20.
const STEP_MS: u64 = 20;
const OFFERED: usize = 30;

/// A queue with a backlog, and a publisher that has one slot.
struct Flood {
    rig: Rig,
    publisher: Peer,
    consumer: Peer,
    slots: Arc<Semaphore>,
    message: Publish,
}

impl Flood {
    fn new() -> Self {
        Self::on(Rig::new())
    }

    fn on(mut rig: Rig) -> Self {
        let mut publisher = rig.connect();
        let consumer = rig.connect();
        rig.call(&mut publisher, queue("archive", QueueProperties::default())).expect("declare");
        rig.call(&mut publisher, queue("q", QueueProperties::default())).expect("declare");
        rig.send(&mut publisher, publishes(1500));
        rig.run_until_idle();
        let message = Publish { persistent: false, ..message("q", "body") };
        Self { rig, publisher, consumer, slots: Arc::new(Semaphore::new(1)), message }
    }

    /// Publishes in each step in which the slot is free, and consumes. Returns the number published.
    fn run(&mut self, steps: usize) -> usize {
        let mut published = 0;
        for _ in 0..steps {
            if let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() {
                let batch = vec![Request::Publish(self.message.clone()); OFFERED];
                self.rig.send_in_slot(&mut self.publisher, batch, slot);
                published += OFFERED;
            }
            self.rig.send(&mut self.consumer, vec![pull(1, "q", 20, 0, true)]);
            self.rig.now.mono_ms += STEP_MS;
            self.rig.pass();
        }
        published
    }

    /// Returns the number published in the second after a burst that was absorbed.
    fn run_after_burst(&mut self) -> usize {
        assert_eq!(self.run(100), 100 * OFFERED);
        self.run(50)
    }
}

#[test]
fn a_lasting_overload_slows_publishers_to_three_quarters_of_the_consumers_rate() {
    let published = Flood::new().run_after_burst();
    assert!(published.abs_diff(50 * 15) <= 2 * OFFERED, "{published}");
}

#[test]
fn any_queue_of_a_fanout_can_slow_the_publisher() {
    let mut flood = Flood::new();
    for target in ["archive", "q"] {
        let exchange = name("amq.fanout");
        let target = BindTarget::Queue(name(target));
        let binding = BindingSpec { exchange, target, key: name(""), arguments: Vec::new() };
        flood.rig.call(&mut flood.publisher, Request::Define(Define::Bind(binding))).expect("bind");
    }
    flood.message.exchange = name("amq.fanout");
    let published = flood.run_after_burst();
    assert!(published.abs_diff(50 * 15) <= 2 * OFFERED, "{published}");
}

#[test]
fn a_latency_of_zero_disables_pacing() {
    let limits = Limits { pacing_latency_ms: 0, ..Limits::default() };
    let mut flood = Flood::on(Rig::configured(Config { limits, ..Config::default() }));
    assert_eq!(flood.run_after_burst(), 50 * OFFERED);
}

#[test]
fn a_connection_that_also_consumes_is_not_paced() {
    let mut flood = Flood::new();
    flood.rig.send(&mut flood.publisher, vec![pull(2, "q", 1, 0, false)]);
    assert_eq!(flood.run_after_burst(), 50 * OFFERED);
}

#[test]
fn deleting_a_queue_releases_its_publishers() {
    let mut flood = Flood::new();
    flood.run_after_burst();
    let slots = Arc::new(Semaphore::new(1));
    let slot = Arc::clone(&slots).try_acquire_owned().expect("a slot");
    flood.rig.send_in_slot(&mut flood.publisher, publishes(2000), slot);
    assert_eq!(slots.available_permits(), 0);
    let delete = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false };
    flood.rig.send(&mut flood.consumer, vec![Request::Define(delete)]);
    assert_eq!(slots.available_permits(), 1);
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
