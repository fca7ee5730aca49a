//! File system faults under concurrent publishers.
//!
//! After a restart, confirmed messages must be present and in order, and nothing may appear that was not
//! sent. No publisher may hang.
//!
//! | Fault | Expected result |
//! |---|---|
//! | A sync, write, rename or directory sync fails | The shard stops and sends no more confirms. |
//! | The disk is full | Publishers wait and are confirmed once there is space. |
//! | Short writes | No visible effect. |
//! | Power failure | Only unsynced data is lost, torn or reordered. |
//!
//! `crashes.rs` covers torn final blocks and `repair.rs` covers bit flips.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::{Client, anyone, frame, name, text};
use framegate_broker::{
    Answer, Broker, BrokerError, Config, Connection, Effect, Limits, Outbox, Outcome, Publish, Query, Reply,
    Request, RequestId, Role,
};
use framegate_storage::{ShardStore, StoreError};
use framegate_storage_journal::sim::{Crash, SimFaults, SimFiles};
use framegate_storage_journal::{Journal, Options};

fn options() -> Options {
    let mut options = Options::new(PathBuf::from("/sim"));
    options.segment_bytes = 8 << 10;
    options.first_segment_bytes = 8 << 10;
    options.block_bytes_max = 1 << 20;
    options.idle_mark = None;
    options.full_retry = Duration::from_millis(1);
    options
}

fn start(files: &SimFiles) -> Broker {
    let journal = Journal::open_with(Arc::new(files.clone()), options()).expect("open failed");
    let store: Arc<dyn ShardStore> = Arc::new(journal);
    // Disable the disk monitor, so that only a failed write detects a full disk.
    let limits = Limits { disk_free_min_bytes: 0, ..Limits::default() };
    Broker::start(store, Config { limits, ..Config::default() }).expect("start failed")
}

type Fault = fn(&mut SimFaults);

/// A connection that publishes numbered messages and tracks their confirms.
struct Publisher {
    connection: Connection,
    outbox: Outbox,
    /// The number of the first message. Each publisher uses its own range of numbers.
    first: u64,
    sent: u64,
    confirmed: BTreeSet<u64>,
    refused: u64,
}

impl Publisher {
    fn new(broker: &Broker, first: u64) -> Self {
        let (connection, outbox) =
            broker.connect(&anyone(), &name("/"), "test", Role::Client).expect("connect failed");
        Self { connection, outbox, first, sent: 0, confirmed: BTreeSet::new(), refused: 0 }
    }

    /// Sends `count` messages, one per batch, stopping early if the broker refuses one.
    async fn send(&mut self, count: u64, bytes: usize) {
        for _ in 0..count {
            let n = self.first + self.sent;
            let body = frame(&format!("{n} {}", "x".repeat(bytes)));
            let answer = Answer::Reply;
            let publish = Publish { persistent: true, answer, ..Publish::new(name(""), name("q"), body) };
            self.sent += 1;
            if self.connection.submit(vec![(RequestId(n), Request::Publish(publish))]).await.is_err() {
                return;
            }
        }
    }

    /// Waits until every publish has a reply or the broker stops.
    async fn wait_for_replies(&mut self) {
        while self.confirmed.len() as u64 + self.refused < self.sent {
            let Some(effects) = self.outbox.recv().await else { return };
            for effect in effects {
                match effect {
                    Effect::Reply(id, Ok(_)) => {
                        assert!(self.confirmed.insert(id.0), "{id:?} was confirmed twice");
                    }
                    Effect::Reply(..) => self.refused += 1,
                    _ => {}
                }
            }
        }
    }
}

/// Starts a broker with one queue that holds ten confirmed messages.
async fn start_with_messages(files: &SimFiles) -> (Broker, Publisher) {
    let broker = start(files);
    Client::new(&broker).declare("q").await;
    let mut first = Publisher::new(&broker, 0);
    first.send(10, 100).await;
    first.wait_for_replies().await;
    assert_eq!(first.confirmed.len(), 10);
    (broker, first)
}

/// Returns the message numbers in the queue, in order.
async fn queued_numbers(broker: &Broker) -> Vec<u64> {
    let mut client = Client::new(broker);
    let Ok(Reply::Queue(info)) = client.call(Request::Query(Query::Queue(name("q")))).await else {
        return Vec::new();
    };
    client.consume(1, "q", None).await;
    let mut recovered = Vec::new();
    for _ in 0..info.ready {
        let body = text(&client.delivery().await.frame);
        recovered.push(body.split(' ').next().and_then(|n| n.parse().ok()).expect("invalid number"));
    }
    recovered
}

/// Asserts that no confirmed message is lost, and that none is duplicated, invented or reordered.
fn assert_recovered<'a>(context: &str, recovered: &[u64], publishers: impl Iterator<Item = &'a Publisher>) {
    let all: BTreeSet<u64> = recovered.iter().copied().collect();
    assert_eq!(all.len(), recovered.len(), "{context}: duplicates: {recovered:?}");
    let mut sent = BTreeSet::new();
    for publisher in publishers {
        let lost: Vec<_> = publisher.confirmed.difference(&all).collect();
        assert!(lost.is_empty(), "{context}: confirmed and lost: {lost:?}");
        let range = publisher.first..publisher.first + publisher.sent;
        assert!(
            recovered.iter().filter(|n| range.contains(n)).is_sorted(),
            "{context}: order: {recovered:?}"
        );
        sent.extend(range);
    }
    let never_sent: Vec<_> = all.difference(&sent).collect();
    assert!(never_sent.is_empty(), "{context}: never sent: {never_sent:?}");
}

#[tokio::test]
async fn fatal_io_error_stops_the_shard_and_a_restart_recovers() {
    let faults: [(&str, Fault); 4] = [
        ("sync", |f| f.fail_sync = true),
        ("write to", |f| f.fail_write = true),
        ("rename into place", |f| f.fail_rename = true),
        ("sync the directory of", |f| f.fail_sync_dir = true),
    ];
    for (action, fault) in faults {
        let files = SimFiles::new();
        let (broker, first) = start_with_messages(&files).await;
        files.faults(fault);
        let mut publishers: Vec<Publisher> = (1..9).map(|n| Publisher::new(&broker, n * 1000)).collect();
        // Publish enough to start a new segment.
        for publisher in &mut publishers {
            publisher.send(30, 200).await;
        }
        for publisher in &mut publishers {
            publisher.wait_for_replies().await;
            assert!(
                publisher.confirmed.len() < 30,
                "{action}: every publish was confirmed despite the fault"
            );
        }
        let mut failure = broker.failure();
        let reported = failure.wait_for(Option::is_some).await.expect("failure is reported").clone();
        let error = broker.stop().await.expect_err("the stop is not clean");
        assert_eq!(reported.map(|reported| reported.to_string()), Some(error.to_string()));
        let StoreError::Fatal { action: failed, path, detail } = &error else { panic!("{action}: {error}") };
        assert_eq!(failed.split(' ').next(), action.split(' ').next(), "{error}");
        assert!(path.to_string_lossy().contains("seg-"), "no file name in: {error}");
        assert!(detail.contains("errno 5"), "no error number in: {error}");
        let late = broker.call(&anyone(), &name("/"), Request::Query(Query::Stats)).await;
        assert_eq!(late.expect_err("expected no replies"), BrokerError::StorageFailed);
        let all: Vec<&Publisher> = publishers.iter().chain([&first]).collect();
        for crash in [Crash::Process, Crash::Power(1), Crash::Power(2), Crash::Power(3)] {
            let broker = start(&files.copy().crash(crash));
            assert_recovered(
                &format!("{action}, {crash:?}"),
                &queued_numbers(&broker).await,
                all.iter().copied(),
            );
            broker.stop().await.expect("stop failed");
        }
    }
}

#[tokio::test]
async fn full_disk_blocks_publishers_but_not_consumers() {
    for mid_write in [false, true] {
        let files = SimFiles::new();
        let (broker, mut first) = start_with_messages(&files).await;
        files.faults(|faults| {
            faults.full = true;
            faults.full_log = mid_write;
            // Short writes make the disk fill up partway through a block.
            faults.write_bytes_max = Some(1000);
        });
        let blocked = &broker.admin().metrics().held_disk_full;
        let mut second = Publisher::new(&broker, 1000);
        let mut third = Publisher::new(&broker, 2000);
        let mut image = None;
        let publish = async {
            tokio::join!(second.send(60, 500), third.send(60, 500));
        };
        let consume_then_free_space = async {
            while blocked.load(Ordering::Relaxed) == 0 {
                tokio::task::yield_now().await;
            }
            let refused = Publish::new(name(""), name("q"), frame("does not wait"));
            let answer = broker.call(&anyone(), &name("/"), Request::Publish(refused)).await;
            assert!(matches!(answer, Err(BrokerError::Blocked { .. })), "{answer:?}");
            // Existing messages can still be consumed and settled.
            let mut worker = Client::new(&broker);
            worker.consume(1, "q", Some(5)).await;
            for _ in 0..5 {
                let delivery = worker.delivery().await;
                worker.settle(&[&delivery], Outcome::Requeue { delay_ms: 0 }).await.expect("settle failed");
            }
            image = Some(files.copy());
            files.faults(|faults| *faults = SimFaults::default());
        };
        tokio::join!(publish, consume_then_free_space);
        second.wait_for_replies().await;
        third.wait_for_replies().await;
        assert_eq!(
            (second.confirmed.len(), third.confirmed.len()),
            (60, 60),
            "blocked publishes were confirmed"
        );
        assert_eq!(blocked.load(Ordering::Relaxed), 0);
        first.send(1, 1).await;
        first.wait_for_replies().await;
        assert_recovered(
            "after freeing space",
            &queued_numbers(&broker).await,
            [&first, &second, &third].into_iter(),
        );
        broker.stop().await.expect("stop failed");
        // Crash the image that was taken while the disk was full.
        for crash in [Crash::Process, Crash::Power(4), Crash::Power(5)] {
            let broker = start(&image.as_ref().expect("image of the full disk").copy().crash(crash));
            let recovered = queued_numbers(&broker).await;
            let confirmed: BTreeSet<u64> = (0..10).collect();
            assert!(confirmed.is_subset(&recovered.iter().copied().collect()), "{crash:?}: {recovered:?}");
            broker.stop().await.expect("stop failed");
        }
    }
}

#[tokio::test]
async fn short_writes_lose_nothing() {
    let files = SimFiles::new();
    files.faults(|faults| faults.write_bytes_max = Some(7));
    let (broker, first) = start_with_messages(&files).await;
    let mut second = Publisher::new(&broker, 1000);
    second.send(100, 300).await;
    second.wait_for_replies().await;
    assert_eq!(second.confirmed.len(), 100);
    let restarted = start(&files.copy().crash(Crash::Power(1)));
    assert_recovered("after a power cut", &queued_numbers(&restarted).await, [&first, &second].into_iter());
}

#[tokio::test]
async fn confirmed_messages_survive_a_power_cut_at_any_file_operation() {
    const OPERATIONS: u64 = 80;
    let mut failures = 0;
    for operation in 1..=OPERATIONS {
        let files = SimFiles::new();
        let (broker, first) = start_with_messages(&files).await;
        files.faults(|faults| faults.crash_after = Some(operation));
        let mut publishers: Vec<Publisher> = (1..5).map(|n| Publisher::new(&broker, n * 1000)).collect();
        for _ in 0..12 {
            for publisher in &mut publishers {
                publisher.send(3, 150).await;
            }
            for publisher in &mut publishers {
                publisher.wait_for_replies().await;
            }
        }
        failures += u64::from(broker.failure().borrow().is_some());
        let all: Vec<&Publisher> = publishers.iter().chain([&first]).collect();
        for seed in 0..3 {
            let broker = start(&files.copy().crash(Crash::Power(operation * 3 + seed)));
            assert_recovered(
                &format!("operation {operation}, seed {seed}"),
                &queued_numbers(&broker).await,
                all.iter().copied(),
            );
        }
    }
    assert!(failures > OPERATIONS / 2, "too few file operations in the burst: only {failures} runs crashed");
}
