//! Crash recovery at every file operation.
//!
//! A script writes more than 10,000 records to simulated files, triggering snapshots, segment deletion and
//! compaction. After each file operation, a copy of the files suffers a kill or a power failure. The
//! recovered state must match a plain replay of the surviving records, which must include every record
//! reported as durable. A write that contains several blocks is also cut after each block.
//!
//! Set `CRASH_STRIDE=N` to crash after every Nth operation only.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::mirror::{CrashInjector, Mirror, options};
use crate::support::{Client, frame, name};
use framegate_broker::{
    Answer, Broker, Config, ConsumerId, Delivery, Fetch, Limits, Outcome, Publish, Reply, Request,
    fingerprint,
};
use framegate_storage::{ShardId, ShardStore};
use framegate_storage_journal::Journal;
use framegate_storage_journal::sim::{Crash, SimFiles};

/// The minimum number of records that the script writes.
const RECORDS: u64 = 10_000;
/// Log bytes between snapshots, about a thousand records.
const SNAPSHOT_BYTES: u64 = 80_000;

async fn fetch(client: &mut Client, queue: &str, max: u32, auto_ack: bool) -> Vec<Delivery> {
    let consumer = ConsumerId(if auto_ack { 90 } else { 91 });
    let fetch =
        Fetch { consumer, queue: name(queue), max, wait_ms: 0, auto_ack, lease_ms: None, tokens: false };
    let Ok(Reply::Fetched { messages, .. }) = client.call(Request::Fetch(fetch)).await else {
        panic!("expected a fetch reply")
    };
    messages.iter().for_each(|m| client.connection.written(m.window_bytes()));
    messages
}

/// Runs a fixed mix of publishes, acks, requeues and topic events.
async fn run_script(client: &mut Client, mirror: &Mirror) {
    for queue in ["work", "stays", "returned"] {
        client.declare(queue).await;
    }
    let mut step = 0_u64;
    while mirror.records() < RECORDS {
        step += 1;
        let body = format!("{step}-{}", "x".repeat((step * 37 % 200) as usize));
        for n in 0..8 {
            client.publish("work", &body, if n == 7 { Answer::Reply } else { Answer::None }).await;
        }
        client.put("work", &body).await;
        fetch(client, "work", 9, true).await;
        if step.is_multiple_of(16) {
            client.put("stays", &body).await;
        }
        if step.is_multiple_of(5) {
            let topic = Publish::to_topic(name("topic"), frame(&body));
            client.call(Request::Publish(topic)).await.expect("publish failed");
        }
        if step.is_multiple_of(7) {
            client.put("returned", &body).await;
            let leased = fetch(client, "returned", 3, false).await;
            let leased: Vec<&Delivery> = leased.iter().collect();
            let outcome =
                if step.is_multiple_of(2) { Outcome::Ack } else { Outcome::Requeue { delay_ms: 0 } };
            client.settle(&leased, outcome).await.expect("settle failed");
        }
    }
}

#[tokio::test]
async fn recovery_matches_the_log_at_every_crash_point() {
    let stride = std::env::var("CRASH_STRIDE").ok().and_then(|n| n.parse().ok()).unwrap_or(1);
    let files = SimFiles::new();
    let injector = Arc::new(CrashInjector::new(files.clone(), stride));
    let observed = files.observed({
        let injector = Arc::clone(&injector);
        Arc::new(move || injector.on_change())
    });
    let journal = Journal::open_with(Arc::new(observed), options()).expect("open failed");
    let journal_metrics = journal.metrics();
    // The mirror keeps a copy of every block, from which it computes the expected state.
    let mirror = Arc::new(Mirror::new(journal, Arc::clone(&injector)));
    let store: Arc<dyn ShardStore> = Arc::clone(&mirror) as Arc<dyn ShardStore>;
    let limits = Limits {
        snapshot_log_bytes: SNAPSHOT_BYTES,
        snapshot_every_ms: 600_000,
        cache_bytes_max: 16 * 1024,
        ..Limits::default()
    };
    let broker = Broker::start(store, Config { limits, ..Config::default() }).expect("start failed");
    let mut client = Client::new(&broker);
    run_script(&mut client, &mirror).await;
    let metrics = broker.admin().metrics();
    // `extents_released` counts deleted segments, and `relocated_bodies` counts bodies relocated by compaction.
    let counts = [&metrics.snapshots, &metrics.extents_released, &metrics.relocated_bodies];
    let counts = counts.map(|counter| counter.load(Ordering::Relaxed));
    let blob_bytes = journal_metrics.body_bytes_written.load(Ordering::Relaxed);
    assert!(blob_bytes > 0, "no body was stored as a blob");
    let recycled = journal_metrics.segments_recycled.load(Ordering::Relaxed);
    println!("recycled segments: {recycled}");
    assert!(recycled >= 8, "only {recycled} segments were recycled");
    let (operations, crashes) = injector.counts();
    println!("records {}, file operations {operations}, crashes {crashes}", mirror.records());
    println!("snapshots, released, relocated: {counts:?}");
    println!("crashes within a write of several blocks {}", injector.mid_write_crashes());
    assert!(
        counts.iter().all(|n| *n > 0) && counts[0] >= 8,
        "snapshots, deleted segments, bodies relocated: {counts:?}"
    );
    assert!(crashes + 10 > operations / stride, "only {crashes} crashes were injected");
    drop(client);
    broker.stop().await.expect("stop failed");

    // Truncate the last write at every byte.
    let image = files.copy();
    let newest = image.paths().into_iter().filter(|p| p.to_string_lossy().contains("seg-")).max();
    let newest = newest.expect("no segment file");
    let bytes = image.bytes(&newest).expect("cannot read the segment");
    let last = mirror.last_block();
    let location = framegate_storage_journal::damage::locate(&bytes, last).expect("last block not found");
    for cut in location.offset..bytes.len() {
        let torn = image.copy();
        torn.set_bytes(&newest, bytes[..cut].to_vec());
        let torn = torn.crash(Crash::Process);
        let journal = Journal::open_with(Arc::new(torn), options()).expect("open failed");
        match journal.claim(ShardId(0), Box::new(|_| {})) {
            Ok(claim) => {
                let recovered = fingerprint(&journal).expect("replay failed");
                assert_eq!(recovered, mirror.expected_hash(claim.next), "cut at byte {cut}");
            }
            // The shutdown marker proves that the block was synced, so truncation counts as corruption.
            Err(error) => assert!(error.to_string().contains("durable"), "{error}"),
        }
    }
}
