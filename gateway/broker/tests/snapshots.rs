//! Snapshots, space reclamation and unclean shutdown.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::{Client, name, start_on, text};
use bytes::Bytes;
use framegate_broker::{Answer, Broker, Config, ConsumerId, Fetch, Limits, Outcome, Reply, Request};
use framegate_storage::{
    BodyRef, Caps, Claim, Extent, Lsn, Pos, ShardId, ShardStore, StoreError, StoreProxy,
};
use framegate_storage_memory::MemoryStore;

/// Returns limits that trigger snapshots by log length only.
fn snapshot_limits(bytes: u64) -> Limits {
    Limits { snapshot_log_bytes: bytes, snapshot_every_ms: 0, cache_bytes_max: 0, ..Limits::default() }
}

fn log_bytes(store: &MemoryStore) -> u64 {
    store.usage(ShardId(0)).log_bytes
}

/// Sends filler traffic until `count` snapshots have been written.
async fn force_snapshots(client: &mut Client, broker: &Broker, count: u64) {
    while broker.admin().metrics().snapshots.load(Ordering::Relaxed) < count {
        client.put("filler", &"f".repeat(2000)).await;
        drain(client, "filler", 1).await;
    }
}

/// Consumes up to `max` messages in auto-ack mode and returns how many it received.
async fn drain(client: &mut Client, queue: &str, max: u32) -> usize {
    let mut received = 0;
    let fetch = Fetch {
        consumer: ConsumerId(99),
        queue: name(queue),
        max,
        wait_ms: 50,
        auto_ack: true,
        lease_ms: None,
        tokens: false,
    };
    while received < max as usize {
        let fetch = Fetch { max: max - received as u32, ..fetch.clone() };
        let reply = client.call(Request::Fetch(fetch)).await.expect("fetch failed");
        let Reply::Fetched { messages, .. } = reply else { panic!("{reply:?}") };
        if messages.is_empty() {
            break;
        }
        for message in &messages {
            client.connection.written(message.window_bytes());
        }
        received += messages.len();
    }
    received
}

#[tokio::test]
async fn restart_falls_back_to_the_older_snapshot_if_the_newest_is_corrupt() {
    let store = MemoryStore::new();
    let broker = start_on(&store, snapshot_limits(64 * 1024));
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.declare("filler").await;
    for n in 0..50 {
        client.put("q", &n.to_string()).await;
    }
    client.consume(1, "q", Some(10)).await;
    let mut held = Vec::new();
    for _ in 0..10 {
        held.push(client.delivery().await);
    }
    client.settle(&[&held[3], &held[5]], Outcome::Ack).await.expect("ack failed");
    client.settle(&[&held[0]], Outcome::Requeue { delay_ms: 0 }).await.expect("requeue failed");
    force_snapshots(&mut client, &broker, 2).await;
    let remaining: Vec<String> = (0..50).filter(|n| *n != 3 && *n != 5).map(|n| n.to_string()).collect();
    drop((client, held));
    broker.stop().await.expect("stop failed");
    for damaged in [false, true] {
        if damaged {
            assert!(store.corrupt_snapshot());
        }
        let snapshot = store.snapshot(ShardId(0)).expect("read failed").expect("a snapshot exists");
        assert!(snapshot.upto > Lsn(50));
        let broker = start_on(&store, snapshot_limits(u64::MAX));
        let mut client = Client::new(&broker);
        client.consume(1, "q", Some(100)).await;
        assert_eq!(client.texts(48).await, remaining);
        drop(client);
        broker.stop().await.expect("stop failed");
    }
}

#[tokio::test]
async fn draining_a_queue_reclaims_its_space() {
    let store = MemoryStore::new();
    let broker = start_on(&store, snapshot_limits(256 * 1024));
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.declare("filler").await;
    let body = "x".repeat(8000);
    for _ in 0..1000 {
        client.put("q", &body).await;
    }
    assert!(log_bytes(&store) > 8_000_000);
    client.consume(1, "q", Some(100)).await;
    for _ in 0..1000 {
        let delivery = client.delivery().await;
        client.settle(&[&delivery], Outcome::Ack).await.expect("ack failed");
    }
    let before = broker.admin().metrics().snapshots.load(Ordering::Relaxed);
    force_snapshots(&mut client, &broker, before + 3).await;
    assert!(log_bytes(&store) < 4_000_000, "{} bytes are left", log_bytes(&store));
    broker.stop().await.expect("stop failed");
}

#[tokio::test]
async fn long_lived_messages_are_relocated_with_bounded_write_amplification() {
    let store = MemoryStore::new();
    let broker = start_on(&store, snapshot_limits(512 * 1024));
    let mut client = Client::new(&broker);
    for queue in ["q", "long-lived", "filler"] {
        client.declare(queue).await;
    }
    let body = "x".repeat(8000);
    for n in 0..40 {
        client.put("long-lived", &format!("{n}")).await;
        for _ in 0..50 {
            client.put("q", &body).await;
        }
        assert_eq!(drain(&mut client, "q", 50).await, 50);
    }
    let metrics = broker.admin().metrics();
    while log_bytes(&store) > 6_000_000 {
        let snapshots = metrics.snapshots.load(Ordering::Relaxed);
        force_snapshots(&mut client, &broker, snapshots + 1).await;
    }
    let moved = metrics.relocated_bytes.load(Ordering::Relaxed);
    let published = metrics.published_bytes.load(Ordering::Relaxed);
    assert!(moved > 0, "nothing was moved");
    assert!(moved <= published, "relocated {moved} bytes for {published} published");
    drop(client);
    broker.stop().await.expect("stop failed");
    let broker = start_on(&store, snapshot_limits(u64::MAX));
    let mut client = Client::new(&broker);
    client.consume(1, "long-lived", Some(100)).await;
    let expected: Vec<String> = (0..40).map(|n| n.to_string()).collect();
    assert_eq!(client.texts(40).await, expected);
}

#[tokio::test]
async fn stop_on_a_full_disk_returns_an_error() {
    let store = MemoryStore::new();
    let broker = start_on(&store, Limits { stop_full_ms: 20, ..Limits::default() });
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.put("q", "safe").await;
    store.set_full(true);
    client.publish("q", "never confirmed", Answer::Reply).await;
    let error = broker.stop().await.expect_err("not everything was written");
    assert!(matches!(error, StoreError::Full { .. }), "{error}");
    drop((client, broker));
    store.set_full(false);
    store.cut_unwritten();
    let broker = start_on(&store, Limits::default());
    let mut client = Client::new(&broker);
    client.consume(1, "q", None).await;
    assert_eq!(client.texts(1).await, ["safe"]);
}

#[tokio::test]
async fn dropping_all_handles_releases_the_store() {
    let store: Arc<dyn ShardStore> = Arc::new(MemoryStore::new());
    let weak = Arc::downgrade(&store);
    let broker = Broker::start(store, Config::default()).expect("start failed");
    let mut client = Client::new(&broker);
    drop(broker);
    client.declare("q").await;
    client.put("q", "a connection keeps the broker alive").await;
    drop(client);
    // Background threads hold the store until they exit.
    while weak.upgrade().is_some() {
        tokio::task::yield_now().await;
    }
}

/// A store that can fail one read, or every attempt to release an extent.
struct FlakyStore {
    store: MemoryStore,
    fail_next_read: AtomicBool,
    fail_releases: AtomicBool,
}

impl FlakyStore {
    fn error() -> StoreError {
        StoreError::Io { action: "read", path: "disk".into(), detail: "EIO".to_owned() }
    }
}

impl StoreProxy for FlakyStore {
    fn behind(&self) -> Result<Arc<dyn ShardStore>, StoreError> {
        Ok(Arc::new(self.store.clone()))
    }
    fn caps(&self) -> Caps {
        self.store.caps()
    }
    fn fetch(&self, shard: ShardId, at: &[BodyRef]) -> Vec<Result<Bytes, StoreError>> {
        if self.fail_next_read.swap(false, Ordering::Relaxed) {
            return at.iter().map(|_| Err(Self::error())).collect();
        }
        self.store.fetch(shard, at)
    }
    fn release_extent(&self, claim: &Claim, extent: &Extent) -> Result<(), StoreError> {
        if self.fail_releases.load(Ordering::Relaxed) {
            return Err(Self::error());
        }
        ShardStore::release_extent(&self.store, claim, extent)
    }
}

#[tokio::test]
async fn transient_read_error_is_retried() {
    let store = Arc::new(FlakyStore {
        store: MemoryStore::new(),
        fail_next_read: AtomicBool::new(true),
        fail_releases: AtomicBool::new(false),
    });
    let limits = Limits { cache_bytes_max: 0, ..Limits::default() };
    let shared: Arc<dyn ShardStore> = Arc::clone(&store) as Arc<dyn ShardStore>;
    let broker = Broker::start(shared, Config { limits, ..Config::default() });
    let broker = broker.expect("start failed");
    let mut client = Client::new(&broker);
    client.declare("q").await;
    for n in 0..5 {
        client.put("q", &n.to_string()).await;
    }
    client.consume(1, "q", None).await;
    let mut received = Vec::new();
    for _ in 0..5 {
        received.push(text(&client.delivery().await.frame));
    }
    assert_eq!(received, ["0", "1", "2", "3", "4"]);
    assert!(!store.fail_next_read.load(Ordering::Relaxed), "the read failure was injected");
    broker.stop().await.expect("stop failed");
}

#[tokio::test]
async fn failed_extent_release_is_retried_without_failing_the_snapshot() {
    let store = MemoryStore::new();
    let flaky = Arc::new(FlakyStore {
        store: store.clone(),
        fail_next_read: AtomicBool::new(false),
        fail_releases: AtomicBool::new(true),
    });
    let limits = snapshot_limits(512 * 1024);
    let config = Config { limits, ..Config::default() };
    let broker = Broker::start(Arc::clone(&flaky) as Arc<dyn ShardStore>, config).expect("start failed");
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.declare("filler").await;
    let body = "x".repeat(8000);
    for _ in 0..10 {
        for _ in 0..200 {
            client.put("q", &body).await;
        }
        assert_eq!(drain(&mut client, "q", 200).await, 200);
    }
    let metrics = broker.admin().metrics();
    while metrics.release_failures.load(Ordering::Relaxed) == 0 {
        let snapshots = metrics.snapshots.load(Ordering::Relaxed);
        force_snapshots(&mut client, &broker, snapshots + 1).await;
    }
    assert_eq!(metrics.snapshot_failures.load(Ordering::Relaxed), 0);
    assert_eq!(metrics.extents_released.load(Ordering::Relaxed), 0, "every release failed");
    flaky.fail_releases.store(false, Ordering::Relaxed);
    while metrics.extents_released.load(Ordering::Relaxed) == 0 {
        let snapshots = metrics.snapshots.load(Ordering::Relaxed);
        force_snapshots(&mut client, &broker, snapshots + 1).await;
    }
}

/// A store that panics in its first read and in its first snapshot.
struct PanickingStore {
    store: MemoryStore,
    has_read: AtomicBool,
    has_snapshot: AtomicBool,
}

impl StoreProxy for PanickingStore {
    fn behind(&self) -> Result<Arc<dyn ShardStore>, StoreError> {
        Ok(Arc::new(self.store.clone()))
    }
    fn caps(&self) -> Caps {
        self.store.caps()
    }
    fn fetch(&self, shard: ShardId, at: &[BodyRef]) -> Vec<Result<Bytes, StoreError>> {
        assert!(self.has_read.swap(true, Ordering::Relaxed), "injected");
        self.store.fetch(shard, at)
    }
    fn put_snapshot(
        &self,
        claim: &Claim,
        upto: Lsn,
        replay_from: Pos,
        parts: &mut dyn Iterator<Item = Bytes>,
    ) -> Result<(), StoreError> {
        assert!(self.has_snapshot.swap(true, Ordering::Relaxed), "injected");
        ShardStore::put_snapshot(&self.store, claim, upto, replay_from, parts)
    }
}

#[tokio::test]
async fn reads_and_snapshots_are_retried_after_the_store_panics() {
    let store = Arc::new(PanickingStore {
        store: MemoryStore::new(),
        has_read: AtomicBool::new(false),
        has_snapshot: AtomicBool::new(false),
    });
    let config = Config { limits: snapshot_limits(64 * 1024), ..Config::default() };
    let broker = Broker::start(Arc::clone(&store) as Arc<dyn ShardStore>, config).expect("start failed");
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.declare("filler").await;
    for n in 0..5 {
        client.put("q", &n.to_string()).await;
    }
    client.consume(1, "q", None).await;
    assert_eq!(client.texts(5).await, ["0", "1", "2", "3", "4"]);
    assert!(store.has_read.load(Ordering::Relaxed), "the read panic was injected");

    let snapshot = force_snapshots(&mut client, &broker, 1);
    tokio::time::timeout(Duration::from_secs(30), snapshot).await.expect("no snapshot followed the panic");
    assert_eq!(broker.admin().metrics().snapshot_failures.load(Ordering::Relaxed), 1);
    broker.stop().await.expect("stop failed");
}
