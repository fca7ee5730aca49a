//! The broker, followers and migrations on a shared store whose reads and acknowledgements can fail.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use framegate_broker::migrate::{Migration, MigrationError};
use framegate_broker::{
    Answer, Broker, BrokerError, Config, ConsumerId, FeedItem, Fetch, Follower, Limits, Publish, Query,
    QueueProperties, Reply, Request, StartError, Subscribe, feed,
};
use framegate_storage::{
    BodyRef, Caps, Claim, LogStatus, Pos, Report, ReportFn, ShardId, ShardStore, StoreError, StoreProxy,
    StoredBlock,
};
use framegate_storage_memory::{MemoryOptions, MemoryStore};

use crate::support::{Client, anyone, frame, name, text};

/// Replaces the result of a log read, given its start position and the blocks that the store returned.
type ReadFault = Box<dyn FnMut(Pos, Vec<StoredBlock>) -> Result<Vec<StoredBlock>, StoreError> + Send>;
/// Replaces the result of a body fetch, given the position of the body's block.
type FetchFault = fn(Pos) -> Result<Bytes, StoreError>;

/// One node's view of a shared store.
#[derive(Default)]
struct Remote {
    store: MemoryStore,
    read_fault: Mutex<Option<ReadFault>>,
    fetch_fault: Mutex<Option<FetchFault>>,
    reports: Arc<Mutex<Reports>>,
    bytes_read: AtomicUsize,
    /// The blocks whose bodies could not be fetched, with the number of attempts.
    failed_fetches: Mutex<BTreeMap<Pos, usize>>,
    shutdowns: AtomicUsize,
}

/// Relays the store's durability reports to the broker. Withholding them simulates a slow store.
#[derive(Default)]
struct Reports {
    callback: Option<ReportFn>,
    /// Set while reports are withheld.
    withheld: Option<Vec<Report>>,
}

impl Reports {
    fn send(&mut self, report: Report) {
        match (&mut self.withheld, &mut self.callback) {
            (Some(withheld), _) => withheld.push(report),
            (None, callback) => callback.as_mut().expect("claimed")(report),
        }
    }
}

impl Remote {
    fn new(store: &MemoryStore) -> Arc<Self> {
        Arc::new(Self { store: store.clone(), ..Self::default() })
    }

    fn follower(self: &Arc<Self>) -> Follower {
        Follower::new(self.clone())
    }

    fn on_read(
        &self,
        fault: impl FnMut(Pos, Vec<StoredBlock>) -> Result<Vec<StoredBlock>, StoreError> + Send + 'static,
    ) {
        *self.read_fault.lock().expect("lock") = Some(Box::new(fault));
    }

    fn withhold_reports(&self) {
        self.reports.lock().expect("lock").withheld = Some(Vec::new());
    }

    fn resume_reports(&self) {
        let mut reports = self.reports.lock().expect("lock");
        for report in reports.withheld.take().expect("withheld") {
            reports.send(report);
        }
    }
}

impl StoreProxy for Remote {
    fn behind(&self) -> Result<Arc<dyn ShardStore>, StoreError> {
        Ok(Arc::new(self.store.clone()))
    }

    fn caps(&self) -> Caps {
        Caps { shared: true, ..self.store.caps() }
    }

    fn claim(&self, shard: ShardId, report: ReportFn) -> Result<Claim, StoreError> {
        self.reports.lock().expect("lock").callback = Some(report);
        let reports = Arc::clone(&self.reports);
        self.store.claim(shard, Box::new(move |report| reports.lock().expect("lock").send(report)))
    }

    fn read(&self, shard: ShardId, from: Pos, bytes_max: usize) -> Result<Vec<StoredBlock>, StoreError> {
        let mut blocks = self.store.read(shard, from, bytes_max)?;
        if let Some(fault) = &mut *self.read_fault.lock().expect("lock") {
            blocks = fault(from, blocks)?;
        }
        self.bytes_read.fetch_add(blocks.iter().map(|block| block.records.len()).sum(), Ordering::Relaxed);
        Ok(blocks)
    }

    fn fetch(&self, shard: ShardId, at: &[BodyRef]) -> Vec<Result<Bytes, StoreError>> {
        let Some(fault) = *self.fetch_fault.lock().expect("lock") else { return self.store.fetch(shard, at) };
        let mut failed = self.failed_fetches.lock().expect("lock");
        at.iter().for_each(|body| *failed.entry(body.block).or_default() += 1);
        at.iter().map(|body| fault(body.block)).collect()
    }

    /// Leaves the store open, because another node may own it.
    fn shutdown(&self) -> Result<(), StoreError> {
        self.shutdowns.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

fn outage() -> StoreError {
    StoreError::Unavailable { detail: "no quorum".to_owned() }
}

fn promote(follower: Follower) -> Broker {
    follower.promote(Config::default()).expect("promoted")
}

/// Starts an owner whose queue `q` holds `bodies`.
async fn owner_with(remote: &Arc<Remote>, bodies: &[&str]) -> (Broker, Client) {
    let broker = promote(remote.follower());
    let mut client = Client::new(&broker);
    client.declare("q").await;
    for body in bodies {
        client.put("q", body).await;
    }
    (broker, client)
}

async fn assert_queue(broker: &Broker, expected: &[&str]) {
    let mut client = Client::new(broker);
    let info = client.call(Request::Query(Query::Queue(name("q")))).await;
    assert!(matches!(&info, Ok(Reply::Queue(info)) if info.ready == expected.len() as u64), "{info:?}");
    client.consume(1, "q", None).await;
    assert_eq!(client.texts(expected.len()).await, expected);
}

#[expect(clippy::disallowed_methods, reason = "the state of another thread is polled")]
fn wait_until(mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < Duration::from_secs(30), "timed out");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Returns once the effects of all earlier requests have been flushed.
async fn barrier(broker: &Broker) {
    let stats =
        || async { broker.call(&anyone(), &name("/"), Request::Query(Query::Stats)).await.expect("stats") };
    stats().await;
    let passes = broker.admin().metrics().passes.load(Ordering::Relaxed);
    stats().await;
    wait_until(|| broker.admin().metrics().passes.load(Ordering::Relaxed) > passes);
}

#[tokio::test]
async fn only_durable_messages_are_delivered_and_their_order_is_kept() {
    let remote = Remote::new(&MemoryStore::new());
    let (broker, mut publisher) = owner_with(&remote, &["stored"]).await;
    remote.withhold_reports();
    publisher.publish("q", "pending", Answer::Reply).await;
    let transient = Publish { persistent: false, ..Publish::new(name(""), name("q"), frame("transient")) };
    publisher.send(Request::Publish(transient)).await;
    barrier(&broker).await;

    let mut consumer = Client::new(&broker);
    consumer.consume(1, "q", None).await;
    assert_eq!(consumer.texts(1).await, ["stored"]);
    barrier(&broker).await;
    assert_eq!((consumer.pending(), publisher.pending()), (0, 0));
    remote.resume_reports();
    assert_eq!(consumer.texts(2).await, ["pending", "transient"]);
}

#[tokio::test]
async fn waiting_for_the_store_neither_expires_nor_trims_messages() {
    for properties in [
        QueueProperties { message_ttl_ms: Some(0), ..QueueProperties::default() },
        QueueProperties { length_max: Some(1), ..QueueProperties::default() },
    ] {
        let remote = Remote::new(&MemoryStore::new());
        let broker = promote(remote.follower());
        let mut client = Client::new(&broker);
        client.declare_with("q", properties).await;
        client.consume(1, "q", None).await;
        remote.withhold_reports();
        for body in ["a", "b", "c"] {
            client.publish("q", body, Answer::Reply).await;
        }
        barrier(&broker).await;
        assert_eq!(client.pending(), 0);
        remote.resume_reports();
        assert_eq!(client.texts(3).await, ["a", "b", "c"]);
    }
}

#[tokio::test]
async fn fetch_after_an_unconfirmed_publish_waits_for_the_message() {
    let remote = Remote::new(&MemoryStore::new());
    let (broker, mut publisher) = owner_with(&remote, &[]).await;
    remote.withhold_reports();
    publisher.publish("q", "a", Answer::Reply).await;
    let mut client = Client::new(&broker);
    let consumer = ConsumerId(1);
    let fetch = Fetch {
        consumer,
        queue: name("q"),
        max: 1,
        wait_ms: 0,
        auto_ack: true,
        lease_ms: None,
        tokens: false,
    };
    let id = client.send(Request::Fetch(fetch)).await;
    barrier(&broker).await;
    assert_eq!(client.pending(), 0);
    remote.resume_reports();
    assert!(matches!(client.reply(id).await, Ok(Reply::Fetched { messages, .. }) if messages.len() == 1));
}

#[tokio::test]
async fn failed_fetches_lose_no_message_and_skip_no_event() {
    // An outage is no sign of damage, so only a missing body raises the alarms of the queue and the topic.
    let faults: [(FetchFault, u64); 2] =
        [(|_| Err(outage()), 0), (|pos| Err(StoreError::NotFound { pos }), 2)];
    for (fault, alarms) in faults {
        let store = MemoryStore::new();
        let (_owner, mut client) = owner_with(&Remote::new(&store), &["a", "b"]).await;
        client.call(Request::Publish(Publish::to_topic(name("t"), frame("event")))).await.expect("published");

        let remote = Remote::new(&store);
        *remote.fetch_fault.lock().expect("lock") = Some(fault);
        let broker = promote(remote.follower());
        let mut client = Client::new(&broker);
        client.consume(1, "q", None).await;
        let request = Subscribe { patterns: vec![name("t")], from: feed::From::Earliest };
        let mut subscription = broker.subscribe(&anyone(), &name("/"), request).await.expect("subscribed");
        let mut items = Vec::new();
        tokio::join!(subscription.next(&mut items, 1), async {
            // Each of the three bodies has its own block. A retry shows that the first failure has been handled.
            let retried = || remote.failed_fetches.lock().expect("lock").values().filter(|n| **n > 1).count();
            wait_until(|| retried() == 3);
            assert_eq!(broker.admin().alarms().unreadable, alarms);
            *remote.fetch_fault.lock().expect("lock") = None;
        });
        assert!(matches!(&items[..], [FeedItem::Event(event)] if text(&event.frame) == "event"));
        assert_eq!(client.texts(2).await, ["a", "b"]);
    }
}

#[tokio::test]
async fn an_empty_read_is_not_the_end_of_the_log() {
    let store = MemoryStore::new();
    let _owner = owner_with(&Remote::new(&store), &["a"]).await;
    let remote = Remote::new(&store);
    remote.on_read(|_, _| Ok(Vec::new()));
    assert!(matches!(remote.follower().claim(), Err(StartError::Gap { expected: 1, .. })));
    assert_eq!(remote.shutdowns.load(Ordering::Relaxed), 1, "the claim is released");

    let remote = Remote::new(&store);
    let mut empty_reads = 0..3;
    remote.on_read(move |_, blocks| Ok(empty_reads.next().map_or(blocks, |_| Vec::new())));
    assert_queue(&promote(remote.follower()), &["a"]).await;
}

#[tokio::test]
async fn takeover_reads_only_new_blocks_even_after_an_outage() {
    let store = MemoryStore::new();
    let large = "x".repeat(10_000);
    let (_owner, mut client) = owner_with(&Remote::new(&store), &[&large]).await;
    let remote = Remote::new(&store);
    let mut follower = remote.follower();
    follower.catch_up().expect("caught up");
    assert_eq!(follower.stored_vhosts(), ["/"]);
    remote.on_read(|_, _| Err(outage()));
    assert!(matches!(follower.catch_up(), Err(StartError::Store(StoreError::Unavailable { .. }))));
    remote.on_read(|_, blocks| Ok(blocks));

    client.put("q", "new").await;
    remote.bytes_read.store(0, Ordering::Relaxed);
    assert_queue(&promote(follower), &[&large, "new"]).await;
    assert!(remote.bytes_read.load(Ordering::Relaxed) < large.len());
}

#[tokio::test]
async fn follower_joins_a_split_block_across_reads() {
    let store =
        MemoryStore::with_options(MemoryOptions { block_bytes_max: 1024, ..MemoryOptions::default() });
    let (_owner, mut client) = owner_with(&Remote::new(&store), &[]).await;
    let body = "x".repeat(600);
    let publish =
        || Request::Publish(Publish { persistent: true, ..Publish::new(name(""), name("q"), frame(&body)) });
    client.call(Request::Atomic(vec![publish(), publish(), publish()])).await.expect("published");

    let remote = Remote::new(&store);
    remote.on_read(|_, blocks| Ok(blocks.into_iter().take(1).collect()));
    let mut follower = remote.follower();
    for _ in 0..10 {
        follower.catch_up().expect("one more block");
    }
    assert_queue(&promote(follower), &[&body, &body, &body]).await;
}

#[tokio::test]
async fn follower_reloads_the_snapshot_after_a_purge() {
    let store = MemoryStore::new();
    let limits = Limits { snapshot_log_bytes: 5000, ..Limits::default() };
    let owner = crate::support::start_on(&store, limits);
    let mut client = Client::new(&owner);
    client.declare("q").await;
    let remote = Remote::new(&store);
    let mut follower = remote.follower();
    follower.catch_up().expect("caught up");

    let large = "x".repeat(5000);
    client.put("q", &large).await;
    wait_until(|| owner.admin().metrics().snapshots.load(Ordering::Relaxed) > 0);
    client.put("q", "after").await;
    let retained = store.snapshot(ShardId(0)).expect("readable").expect("a snapshot").replay_from;
    remote.on_read(
        move |pos, blocks| if pos < retained { Err(StoreError::NotFound { pos }) } else { Ok(blocks) },
    );
    follower.catch_up().expect("reloaded");
    assert_queue(&promote(follower), &[&large, "after"]).await;
}

#[tokio::test]
async fn fenced_broker_confirms_nothing_and_frees_its_resources() {
    let store = MemoryStore::new();
    let remote = Remote::new(&store);
    let (old, client) = owner_with(&remote, &["a"]).await;
    let new = promote(Remote::new(&store).follower());
    assert!(new.epoch() > old.epoch());

    let publish = Publish { persistent: true, ..Publish::new(name(""), name("q"), frame("stale")) };
    let result = old.call(&anyone(), &name("/"), Request::Publish(publish)).await;
    assert!(matches!(result, Err(BrokerError::StorageFailed)), "{result:?}");
    assert!(matches!(old.stop().await, Err(StoreError::Fenced { .. })));
    drop(old);
    // The shard and each of its threads hold the store. An open connection must not keep them alive.
    assert_eq!((Arc::strong_count(&remote), remote.shutdowns.load(Ordering::Relaxed)), (1, 1));
    drop(client);
    assert_queue(&new, &["a"]).await;
}

#[tokio::test]
async fn migration_detects_a_changed_body_and_leaves_the_target_unfinished() {
    let source = Remote::new(&MemoryStore::new());
    owner_with(&source, &["a"]).await.0.stop().await.expect("stopped");
    let target = Remote::new(&MemoryStore::new());
    *target.fetch_fault.lock().expect("lock") = Some(|_| Ok(frame("b").as_bytes().clone()));
    let result = Migration::begin(source, target.clone()).expect("begun").copy(&[], &mut |_| {});
    assert!(matches!(result, Err(MigrationError::Mismatch)));
    assert_eq!(target.store.status(ShardId(0)).expect("status"), LogStatus::Unfinished);
}
