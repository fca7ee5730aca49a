//! The cost of a delivery does not depend on queue depth.
//!
//! Cost is counted as slots (a queue's in-memory message entries) scanned and bytes read from files. Set
//! `DEPTH_MESSAGES=1000000` to drain a queue of that depth.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::support::{Client, frame, name, text};
use bytes::Bytes;
use framegate_broker::{
    Answer, Broker, Config, ConsumerId, Effect, Fetch, Limits, Publish, Reply, Request, RequestId,
};
use framegate_storage::{BodyRef, Caps, ShardId, ShardStore, StoreError, StoreProxy};
use framegate_storage_journal::sim::SimFiles;
use framegate_storage_journal::{Journal, Options};

/// Messages per block and per pull.
const BATCH: u64 = 10;
/// Messages per block in the backlog that is never pulled.
const BACKLOG_BATCH: u64 = 250;
/// Higher than any request id that `Client` assigns.
const FIRST_REQUEST: u64 = 10_000_000;

/// Counts bodies fetched outside the reader pool. A shard pass must never block on file I/O.
struct CountingStore {
    journal: Arc<Journal>,
    blocking_reads: Arc<AtomicUsize>,
}

impl StoreProxy for CountingStore {
    fn behind(&self) -> Result<Arc<dyn ShardStore>, StoreError> {
        Ok(Arc::clone(&self.journal) as Arc<dyn ShardStore>)
    }

    fn caps(&self) -> Caps {
        self.journal.caps()
    }

    fn fetch(&self, shard: ShardId, at: &[BodyRef]) -> Vec<Result<Bytes, StoreError>> {
        if !std::thread::current().name().is_some_and(|name| name.starts_with("reader-")) {
            self.blocking_reads.fetch_add(at.len(), Relaxed);
        }
        self.journal.fetch(shard, at)
    }
}

/// Starts a broker with the body cache disabled.
fn start(
    files: &SimFiles,
    read_ahead_bytes_max: usize,
    blocking_reads: &Arc<AtomicUsize>,
) -> (Broker, Arc<Journal>) {
    let mut options = Options::new(PathBuf::from("/sim"));
    options.segment_bytes = 4 << 20;
    let journal = Arc::new(Journal::open_with(Arc::new(files.clone()), options).expect("open failed"));
    let counting =
        CountingStore { journal: Arc::clone(&journal), blocking_reads: Arc::clone(blocking_reads) };
    let store: Arc<dyn ShardStore> = Arc::new(counting);
    let limits = Limits {
        cache_bytes_max: 0,
        read_ahead_bytes_max,
        disk_free_min_bytes: 0,
        snapshot_every_ms: 0,
        ..Limits::default()
    };
    let broker = Broker::start(store, Config { limits, ..Config::default() });
    (broker.expect("start failed"), journal)
}

/// Returns a fixed-length body, so that all blocks have the same size.
fn body(n: u64) -> String {
    format!("{n:08}{}", "x".repeat(248))
}

/// Returns the slots scanned and bytes read while draining a queue of the given depth.
async fn drain_cost(messages: u64, read_ahead_bytes_max: usize) -> (u64, u64) {
    pull_cost(messages, messages, read_ahead_bytes_max).await
}

/// Publishes `count` messages, numbered from `from`, as one batch and waits for the last confirm.
async fn publish(client: &mut Client, from: u64, count: u64) {
    let publish = |n| {
        let publish = Publish::new(name(""), name("q"), frame(&body(n)));
        let publish = Publish { persistent: true, answer: Answer::Cumulative, ..publish };
        (RequestId(FIRST_REQUEST + n), Request::Publish(publish))
    };
    client.connection.submit((from..from + count).map(publish).collect()).await.expect("submit failed");
    let last = FIRST_REQUEST + from + count - 1;
    while !matches!(client.effect().await, Effect::Confirmed { upto } if upto.0 == last) {}
}

/// Returns the slots scanned and bytes read while pulling the first `messages` of `depth` messages.
async fn pull_cost(messages: u64, depth: u64, read_ahead_bytes_max: usize) -> (u64, u64) {
    let files = SimFiles::new();
    let blocking_reads = Arc::default();
    let (broker, journal) = start(&files, read_ahead_bytes_max, &blocking_reads);
    let mut client = Client::new(&broker);
    client.declare("q").await;
    for from in (0..messages).step_by(BATCH as usize) {
        publish(&mut client, from, BATCH.min(messages - from)).await;
    }
    for from in (messages..depth).step_by(BACKLOG_BATCH as usize) {
        publish(&mut client, from, BACKLOG_BATCH.min(depth - from)).await;
    }
    drop(client);
    broker.stop().await.expect("stop failed");
    drop((broker, journal));
    let (broker, journal) = start(&files, read_ahead_bytes_max, &blocking_reads);
    let mut client = Client::new(&broker);
    let read = || journal.usage(ShardId(0)).bytes_read;
    let scanned = || broker.admin().metrics().slots_looked_at.load(Relaxed);
    // The reply waits for the startup record to be durable, so the queue is open for the first pull.
    client.declare("another").await;
    let scanned_before = scanned();
    let read_before = read();
    let mut next = 0;
    while next < messages {
        let fetch = Fetch {
            consumer: ConsumerId(1),
            queue: name("q"),
            max: (messages - next).min(BATCH) as u32,
            wait_ms: 60_000,
            auto_ack: true,
            lease_ms: None,
            tokens: false,
        };
        let Ok(Reply::Fetched { messages, .. }) = client.call(Request::Fetch(fetch)).await else {
            panic!("expected a fetch reply");
        };
        for message in &messages {
            client.connection.written(message.window_bytes());
            assert_eq!(text(&message.frame), body(next));
            next += 1;
        }
    }
    // Metrics are published at the end of a pass.
    client.declare("last").await;
    let cost = (scanned() - scanned_before, read() - read_before);
    if messages == depth {
        assert_eq!(broker.admin().metrics().bodies_loaded.load(Relaxed), messages, "each body is read once");
    }
    assert_eq!(blocking_reads.load(Relaxed), 0, "bodies were read outside the reader pool");
    drop(client);
    broker.stop().await.expect("stop failed");
    cost
}

#[tokio::test]
async fn pulling_from_the_head_costs_the_same_at_any_depth() {
    // Leave one message: a read stops at the next block, and the last message has no next block.
    let pulled = BATCH - 1;
    let (scanned, read) = pull_cost(pulled, BATCH, 1).await;
    assert!(scanned >= pulled && read > pulled * 256, "{scanned} slots scanned, {read} bytes read");
    assert_eq!(pull_cost(pulled, 1_000_000, 1).await, (scanned, read), "slots scanned, and bytes read");
}

#[tokio::test]
async fn drain_cost_is_linear_in_queue_depth() {
    let depth = std::env::var("DEPTH_MESSAGES").ok().and_then(|n| n.parse().ok()).unwrap_or(20_000);
    // With one block per read, every block costs the same as the second block of a short queue.
    let (one_scanned, one_read) = drain_cost(BATCH, 1).await;
    let (two_scanned, two_read) = drain_cost(2 * BATCH, 1).await;
    let (deep_scanned, deep_read) = drain_cost(depth, 1).await;
    assert!(one_scanned >= BATCH && one_read > BATCH * 256);
    let extra_blocks = depth / BATCH - 1;
    assert_eq!(deep_scanned, one_scanned + extra_blocks * (two_scanned - one_scanned), "slots scanned");
    // The sequence number at the start of each block has a longer encoding in a deep queue.
    let min_read = one_read + extra_blocks * (two_read - one_read);
    let extra_seq_bytes = 3 * extra_blocks;
    assert!(
        (min_read..=min_read + extra_seq_bytes).contains(&deep_read),
        "{deep_read} bytes read, {min_read} expected"
    );
    // A block that is not the last scans at most one extra slot.
    assert!(
        two_scanned - one_scanned <= one_scanned + 1,
        "{two_scanned} for two blocks, {one_scanned} for one"
    );
    assert_eq!(two_read, 2 * one_read);
    // The default read-ahead adds no cost.
    let default_read_ahead = Limits::default().read_ahead_bytes_max;
    let (scanned, read) = drain_cost(depth, default_read_ahead).await;
    assert!(scanned <= deep_scanned, "{scanned} slots scanned, {deep_scanned} without read-ahead");
    assert_eq!(read, deep_read, "no block is read twice");
}
