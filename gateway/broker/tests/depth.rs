//! A delivery costs the same from a short queue and from a deep one, by counters: messages looked at in memory, and bytes read
//! from files, by the readers and nobody else. `DEPTH_MESSAGES=1000000` drains one that deep.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::support::{Client, frame, name, text};
use bytes::Bytes;
use framegate_broker::{
    Answer, Broker, ConsumerId, Effect, Fetch, HeaderTable, Limits, Publish, Reply, Request, RequestId,
    Startup,
};
use framegate_storage::{BodyRef, Caps, Front, ShardId, ShardStore, StoreError};
use framegate_storage_journal::sim::SimFiles;
use framegate_storage_journal::{Journal, Options};

/// Messages of one block, and of one pull.
const BATCH: u64 = 10;
/// Messages of a block behind those that are pulled.
const BEHIND: u64 = 250;
/// Above the ids that the client gives.
const FIRST_REQUEST: u64 = 10_000_000;

/// Counts bodies that are asked for by anybody but the readers: whoever runs a pass of the fold must not wait for a file.
struct Watched {
    journal: Arc<Journal>,
    elsewhere: Arc<AtomicUsize>,
}

impl Front for Watched {
    fn behind(&self) -> Result<Arc<dyn ShardStore>, StoreError> {
        Ok(Arc::clone(&self.journal) as Arc<dyn ShardStore>)
    }

    fn caps(&self) -> Caps {
        self.journal.caps()
    }

    fn fetch(&self, shard: ShardId, at: &[BodyRef]) -> Vec<Result<Bytes, StoreError>> {
        if !std::thread::current().name().is_some_and(|name| name.starts_with("reader-")) {
            self.elsewhere.fetch_add(at.len(), Relaxed);
        }
        self.journal.fetch(shard, at)
    }
}

/// Nothing is in the cache.
fn start(
    files: &SimFiles,
    read_ahead_bytes_max: usize,
    elsewhere: &Arc<AtomicUsize>,
) -> (Broker, Arc<Journal>) {
    let mut options = Options::new(PathBuf::from("/sim"));
    options.segment_bytes = 4 << 20;
    let journal = Arc::new(Journal::open_with(Arc::new(files.clone()), options).expect("opens"));
    let watched = Watched { journal: Arc::clone(&journal), elsewhere: Arc::clone(elsewhere) };
    let store: Arc<dyn ShardStore> = Arc::new(watched);
    let limits = Limits {
        cache_bytes_max: 0,
        read_ahead_bytes_max,
        disk_free_min_bytes: 0,
        snapshot_every_ms: 0,
        ..Limits::default()
    };
    let headers = HeaderTable::default();
    let broker = Broker::start(Startup { store, limits, headers, vhosts: vec![name("/")] });
    (broker.expect("starts"), journal)
}

/// All bodies have the same length, and all blocks.
fn body(n: u64) -> String {
    format!("{n:08}{}", "x".repeat(248))
}

/// Messages looked at, and bytes read, of draining a queue of so many messages.
async fn drain(messages: u64, read_ahead_bytes_max: usize) -> (u64, u64) {
    pull(messages, messages, read_ahead_bytes_max).await
}

async fn publish(c: &mut Client, from: u64, count: u64) {
    let publish = |n| {
        let publish = Publish::new(name(""), name("q"), frame(&body(n)));
        let publish = Publish { persistent: true, answer: Answer::Watermark, ..publish };
        (RequestId(FIRST_REQUEST + n), Request::Publish(publish))
    };
    c.connection.submit((from..from + count).map(publish).collect()).await.expect("taken");
    let last = FIRST_REQUEST + from + count - 1;
    while !matches!(c.effect().await, Effect::Confirmed { upto } if upto.0 == last) {}
}

/// The same of pulling some of them, from the head. Those behind are in larger blocks.
async fn pull(messages: u64, depth: u64, read_ahead_bytes_max: usize) -> (u64, u64) {
    let (files, elsewhere) = (SimFiles::new(), Arc::default());
    let (broker, journal) = start(&files, read_ahead_bytes_max, &elsewhere);
    let mut c = Client::new(&broker);
    c.declare("q").await;
    for from in (0..messages).step_by(BATCH as usize) {
        publish(&mut c, from, BATCH.min(messages - from)).await;
    }
    for from in (messages..depth).step_by(BEHIND as usize) {
        publish(&mut c, from, BEHIND.min(depth - from)).await;
    }
    drop(c);
    broker.stop().await.expect("a clean stop");
    drop((broker, journal));
    let (broker, journal) = start(&files, read_ahead_bytes_max, &elsewhere);
    let mut c = Client::new(&broker);
    let read = || journal.usage(ShardId(0)).bytes_read;
    let looked = || broker.metrics().slots_looked_at.load(Relaxed);
    // answered when the start is durable, so that the first pull begins with a queue that is open
    c.declare("another").await;
    let (looked_before, read_before) = (looked(), read());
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
        let Ok(Reply::Fetched { messages, .. }) = c.call(Request::Fetch(fetch)).await else {
            panic!("a pull is answered");
        };
        for message in &messages {
            c.connection.written(message.window_bytes());
            assert_eq!(text(&message.frame), body(next));
            next += 1;
        }
    }
    // the counters are told at the end of a pass
    c.declare("last").await;
    let cost = (looked() - looked_before, read() - read_before);
    if messages == depth {
        assert_eq!(broker.metrics().bodies_loaded.load(Relaxed), messages, "each body is read once");
    }
    assert_eq!(elsewhere.load(Relaxed), 0, "bodies were read by another thread than a reader");
    drop(c);
    broker.stop().await.expect("a clean stop");
    cost
}

#[tokio::test]
async fn the_head_of_a_million_messages_costs_what_the_head_of_ten_does() {
    // one stays: a read ends where it meets the next block, and behind the last message of a queue there is none
    let pulled = BATCH - 1;
    let short = pull(pulled, BATCH, 1).await;
    assert!(short.0 >= pulled && short.1 > pulled * 256, "{short:?}");
    assert_eq!(pull(pulled, 1_000_000, 1).await, short, "messages looked at, and bytes read");
}

#[tokio::test]
async fn a_delivery_from_a_deep_queue_looks_at_as_much_and_reads_as_much_as_from_a_short_one() {
    let deep = std::env::var("DEPTH_MESSAGES").ok().and_then(|n| n.parse().ok()).unwrap_or(20_000);
    // one block a read: then each block costs what the second of a short queue costs
    let (one_looked, one_read) = drain(BATCH, 1).await;
    let (two_looked, two_read) = drain(2 * BATCH, 1).await;
    let (deep_looked, deep_read) = drain(deep, 1).await;
    assert!(one_looked >= BATCH && one_read > BATCH * 256);
    let more = deep / BATCH - 1;
    assert_eq!(deep_looked, one_looked + more * (two_looked - one_looked), "messages looked at");
    // the number that each block begins with is longer in a deep queue
    let (least, number_bytes) = (one_read + more * (two_read - one_read), 3 * more);
    assert!((least..=least + number_bytes).contains(&deep_read), "{deep_read} bytes read, {least} expected");
    // the head of a queue costs no more than its end, but for the look at what comes behind it
    assert!(two_looked - one_looked <= one_looked + 1, "{two_looked} for two blocks, {one_looked} for one");
    assert_eq!(two_read, 2 * one_read);
    // with the usual read-ahead a deep queue costs no more
    let usual = Limits::default().read_ahead_bytes_max;
    let (looked, read) = drain(deep, usual).await;
    assert!(looked <= deep_looked, "{looked} messages were looked at, {deep_looked} without read-ahead");
    assert_eq!(read, deep_read, "no block is read twice");
}
