//! Messages delayed for a year must not prevent the log from being reclaimed.
//!
//! A single such message pins at most its own segment; many are relocated together. The first test scales a
//! workload of 100 million messages, all size limits and the snapshot interval down by 1,000, which preserves the
//! number of segments. The test on real files uses a twentieth of the defaults, or the defaults themselves with
//! `YEAR_MESSAGES=2000000`.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use crate::support::{Client, consumer, frame, name};
use framegate_broker::{
    Answer, Broker, Config, Consume, Effect, Limits, Publish, Query, Reply, Request, RequestId,
};
use framegate_storage::{ShardId, ShardStore};
use framegate_storage_journal::sim::SimFiles;
use framegate_storage_journal::{DiskFiles, Files, Journal, Options};

const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;
/// The workload before scaling.
const MESSAGES: u64 = 100_000_000;
const SEGMENT_BYTES: u64 = 64 << 20;
const SNAPSHOT_BYTES: u64 = 256 << 20;
/// The simulated workloads are divided by this.
const SIM_SCALE: u64 = 1000;
const BODY_BYTES: usize = 256;
/// Messages per submitted batch.
const BATCH: u64 = 50;
/// How long reclaiming space may take.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(120);
/// Higher than any request id that `Client` assigns.
const FIRST_REQUEST: u64 = 1_000_000;

struct Workload {
    files: Arc<dyn Files>,
    options: Options,
    limits: Limits,
    messages: u64,
    /// The number of delayed messages, spread evenly through the workload.
    delayed_count: u64,
    /// Whether snapshots stall. Cleared once the log has too many segments.
    is_stalled: Arc<AtomicBool>,
}

impl Workload {
    /// Divides the segment size, the snapshot size and the snapshot interval by `scale`.
    fn new(files: Arc<dyn Files>, dir: PathBuf, messages: u64, scale: u64, delayed_count: u64) -> Self {
        let mut options = Options::new(dir);
        options.segment_bytes = SEGMENT_BYTES / scale;
        options.first_segment_bytes = options.segment_bytes;
        let limits = Limits {
            snapshot_log_bytes: SNAPSHOT_BYTES / scale,
            // The timer takes the follow-up snapshot, which frees the segments that a late snapshot has released.
            snapshot_every_ms: Limits::default().snapshot_every_ms / scale,
            disk_free_min_bytes: 0,
            ..Limits::default()
        };
        Self { files, options, limits, messages, delayed_count, is_stalled: Arc::default() }
    }

    fn simulated(delayed_count: u64) -> Self {
        let files = Arc::new(SimFiles::new());
        Self::new(files, PathBuf::from("/sim"), MESSAGES / SIM_SCALE, SIM_SCALE, delayed_count)
    }

    /// Returns a simulated workload whose first snapshot stalls until the log has too many segments.
    fn with_late_snapshot(delayed_count: u64) -> Self {
        let is_stalled = Arc::new(AtomicBool::new(true));
        let stall = Arc::clone(&is_stalled);
        let files = SimFiles::new().observed(Arc::new(move || {
            while thread::current().name() == Some("compactor") && stall.load(Relaxed) {
                thread::yield_now();
            }
        }));
        Self { files: Arc::new(files), is_stalled, ..Self::simulated(delayed_count) }
    }

    fn start(&self) -> (Broker, Arc<Journal>) {
        let journal = Journal::open_with(Arc::clone(&self.files), self.options.clone()).expect("open failed");
        let journal = Arc::new(journal);
        let store: Arc<dyn ShardStore> = Arc::clone(&journal) as Arc<dyn ShardStore>;
        let limits = self.limits.clone();
        let broker = Broker::start(store, Config { limits, ..Config::default() });
        (broker.expect("start failed"), journal)
    }

    /// Publishes and consumes the workload, checks that disk use and write amplification stay bounded, and
    /// checks that the delayed messages survive a restart.
    async fn run(self) {
        let (broker, journal) = self.start();
        let mut client = Client::new(&broker);
        client.declare("later").await;
        client.declare("q").await;
        let consume = Consume { auto_ack: true, ..consumer(1, "q", None) };
        client.call(Request::Consume(consume)).await.expect("consume failed");
        let body = frame(&"x".repeat(BODY_BYTES));
        // Allow the segments written since the older snapshot, plus some slack.
        let segments_max = 2 * self.limits.snapshot_log_bytes / self.options.segment_bytes + 8;
        let mut disk_max = 0;
        let mut segments = 0;
        for from in (0..self.messages).step_by(BATCH as usize) {
            if (from / BATCH).is_multiple_of(self.messages / BATCH / self.delayed_count) {
                let publish = Publish::new(name(""), name("later"), frame("in a year"));
                let delayed =
                    Publish { persistent: true, delay_ms: YEAR_MS, answer: Answer::Reply, ..publish };
                client.call(Request::Publish(delayed)).await.expect("publish failed");
            }
            let publish = |n| {
                let publish = Publish::new(name(""), name("q"), body.clone());
                let publish = Publish { persistent: true, answer: Answer::Cumulative, ..publish };
                (RequestId(FIRST_REQUEST + n), Request::Publish(publish))
            };
            client
                .connection
                .submit((from..from + BATCH).map(publish).collect())
                .await
                .expect("submit failed");
            let mut delivered = 0;
            let mut confirmed = false;
            while delivered < BATCH || !confirmed {
                match client.effect().await {
                    Effect::Delivery(delivery) => {
                        client.connection.written(delivery.window_bytes());
                        delivered += 1;
                    }
                    Effect::Confirmed { upto } => {
                        confirmed |= upto.0 == FIRST_REQUEST + from + BATCH - 1;
                    }
                    other => panic!("unexpected result: {other:?}"),
                }
            }
            let mut usage = journal.usage(ShardId(0));
            disk_max = disk_max.max(usage.disk_bytes);
            segments = segments.max(usage.segments);
            // A snapshot can be late on a busy machine. It must free dead segments without further publishes.
            let deadline = Instant::now() + RECLAIM_TIMEOUT;
            while usage.segments > segments_max {
                self.is_stalled.store(false, Relaxed);
                assert!(
                    Instant::now() < deadline,
                    "{} segments, at most {segments_max} are needed",
                    usage.segments
                );
                tokio::task::yield_now().await;
                usage = journal.usage(ShardId(0));
            }
        }
        let metrics = broker.admin().metrics();
        let log = journal.metrics();
        let published = metrics.published_bytes.load(Relaxed);
        let written = log.bytes_written.load(Relaxed);
        let snapshots = metrics.snapshots.load(Relaxed);
        let relocated = metrics.relocated_bodies.load(Relaxed);
        let created = log.segments.load(Relaxed);
        let deleted = log.segments_deleted.load(Relaxed);
        let relocated_bytes = metrics.relocated_bytes.load(Relaxed);
        println!(
            "{} messages, {published} bytes published, {written} written ({:.2} times), {relocated} bodies of {relocated_bytes} \
             bytes relocated, {snapshots} snapshots, {created} segments created, {deleted} deleted, at most {segments} \
             and {disk_max} bytes at once",
            self.messages,
            written as f64 / published as f64
        );
        assert!(written <= 2 * published, "written {written} for {published}");
        assert_eq!(
            relocated > 0,
            self.delayed_count > 4,
            "messages are relocated only if they pin many segments"
        );
        assert!(relocated_bytes <= published / 10, "{relocated_bytes} bytes relocated");
        drop(client);
        broker.stop().await.expect("stop failed");
        drop((broker, journal));
        let (broker, _journal) = self.start();
        let mut client = Client::new(&broker);
        let Ok(Reply::Queue(info)) = client.call(Request::Query(Query::Queue(name("later")))).await else {
            panic!("expected queue info");
        };
        assert_eq!(
            info.bytes,
            self.delayed_count * frame("in a year").as_bytes().len() as u64,
            "delayed messages survive: {info:?}"
        );
    }
}

#[tokio::test]
async fn messages_delayed_for_a_year_do_not_pin_the_log() {
    for delayed_count in [1, 20] {
        Workload::simulated(delayed_count).run().await;
    }
}

#[tokio::test]
async fn segments_are_freed_after_a_late_snapshot_without_further_publishes() {
    Workload::with_late_snapshot(20).run().await;
}

#[tokio::test]
async fn messages_delayed_for_a_year_do_not_pin_the_log_on_real_files() {
    let configured = std::env::var("YEAR_MESSAGES").ok().and_then(|n| n.parse().ok());
    let (messages, scale) = configured.map_or((100_000, 20), |messages| (messages, 1));
    let dir = tempfile::tempdir().expect("a temporary directory");
    Workload::new(Arc::new(DiskFiles), dir.path().join("data"), messages, scale, 1).run().await;
}
