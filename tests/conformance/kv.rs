//! The plugins' key-value store on the journal: ordering, isolation, atomicity, compaction and crashes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use framegate_adaptor_api::store::migrate_queue;
use framegate_broker::{
    Broker, BrokerError, Config, KvStore, Limits, Name, Principal, Publish, PublishKind, Request,
};
use framegate_frame::{Frame, FrameKind};
use framegate_storage_journal::sim::{Crash, SimFiles};
use framegate_storage_journal::{Journal, Options};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

const QUEUE: &str = "records";

fn name(text: &'static str) -> Name {
    Name::from_static(text)
}

fn owner() -> Principal {
    Principal::internal(name(QUEUE))
}

/// Starts a broker whose sizes are small enough to cause blobs, split blocks, snapshots and compaction.
fn start(files: &SimFiles) -> (Broker, KvStore) {
    let mut options = Options::new("/sim");
    options.segment_bytes = 32 << 10;
    options.first_segment_bytes = 32 << 10;
    options.block_bytes_max = 8 << 10;
    options.body_bytes_min = 4 << 10;
    let store = Arc::new(Journal::open_with(Arc::new(files.clone()), options).expect("open"));
    let limits = Limits { snapshot_log_bytes: 64 << 10, ..Limits::default() };
    let vhosts = vec![name("/"), name("other")];
    let broker = Broker::start(store, Config { limits, vhosts, ..Config::default() }).expect("start");
    let store = broker.kv_store(&name("/"), "plugin");
    (broker, store)
}

async fn entries(store: &KvStore, prefix: &str) -> Vec<(String, Vec<u8>)> {
    let mut entries = Vec::new();
    store
        .for_each(prefix, |entry| entries.push((entry.key.to_string(), entry.value.to_vec())))
        .await
        .expect("scan");
    entries
}

fn record(id: &str, data: &[u8]) -> Publish {
    let frame = Frame::build(FrameKind::Event, [("id", id)], data, &framegate_frame::Limits::GATEWAY);
    let publish = Publish::new(name(""), name(QUEUE), frame.expect("invalid frame"));
    Publish { persistent: true, kind: PublishKind::Queue, publisher: Some(name(QUEUE)), ..publish }
}

async fn queue_length(broker: &Broker) -> Option<u64> {
    match broker.admin().queries(&owner(), &name("/")).queue(&name(QUEUE)).await {
        Ok(queue) => Some(queue.ready),
        Err(BrokerError::NotFound { .. }) => None,
        other => panic!("unexpected reply: {other:?}"),
    }
}

#[tokio::test]
async fn scans_are_ordered_paged_and_confined_to_their_scope() {
    let (broker, store) = start(&SimFiles::new());
    broker.kv_store(&name("other"), "plugin").put("b/vhost", b"x").await.expect("put");
    broker.kv_store(&name("/"), "plugin2").put("b/namespace", b"x").await.expect("put");
    let expected: Vec<_> = (0..1500).map(|n| (format!("b/{n:04}"), vec![n as u8])).collect();
    let mut batch = store.batch();
    expected.iter().rev().for_each(|(key, value)| batch.put(key, value));
    batch.put("a", b"");
    store.commit(&owner(), batch).await.expect("commit");

    assert_eq!(entries(&store, "b/").await, expected);
    assert_eq!(entries(&store, "").await.len(), 1501);
    assert_eq!(store.scan("b/", Some("")).await.expect("scan").len(), 1024);
    assert_eq!(store.get("a").await, Ok(Some("".into())));
    assert_eq!(store.get("b/").await, Ok(None));
}

#[tokio::test]
async fn refused_batch_changes_nothing() {
    let (broker, store) = start(&SimFiles::new());
    let mut valid = store.batch();
    valid.put("key", b"value");
    valid.push(Request::Publish(record("1", b"")));
    let mut long_key = valid.clone();
    let mut missing_exchange = valid.clone();
    long_key.put(&"k".repeat(65_537), b"");
    missing_exchange.push(Request::Publish(Publish { exchange: name("missing"), ..record("2", b"") }));

    assert!(matches!(store.commit(&owner(), long_key).await, Err(BrokerError::Invalid { what: "key", .. })));
    assert!(matches!(store.commit(&owner(), missing_exchange).await, Err(BrokerError::NotFound { .. })));
    assert_eq!((store.get("key").await, queue_length(&broker).await), (Ok(None), None));
    store.commit(&owner(), valid).await.expect("commit");
    assert_eq!((store.get("key").await, queue_length(&broker).await), (Ok(Some("value".into())), Some(1)));
}

#[tokio::test]
async fn committed_values_survive_compaction_and_power_cuts() {
    let mut files = SimFiles::new();
    let mut rng = StdRng::seed_from_u64(1);
    let mut model = BTreeMap::new();
    for round in 0..3 {
        let (broker, store) = start(&files);
        assert!(entries(&store, "").await == Vec::from_iter(model.clone()), "after power cut {round}");
        let metrics = broker.admin().metrics();
        let mut step = 0;
        while [&metrics.relocated_bodies, &metrics.extents_released]
            .iter()
            .any(|count| count.load(Ordering::Relaxed) < 5)
        {
            step += 1;
            assert!(step < 20_000, "compaction never ran");
            // A value that is never overwritten keeps its segment alive until compaction relocates it.
            let mut batch = store.batch();
            let pinned = format!("pinned/{round}/{step}");
            batch.put(&pinned, pinned.as_bytes());
            model.insert(pinned.clone(), pinned.into_bytes());
            for _ in 0..8 {
                let key = rng.random_range(0..10).to_string();
                if rng.random_ratio(1, 4) {
                    batch.delete(&key);
                    model.remove(&key);
                } else {
                    let value = vec![rng.random::<u8>(); rng.random_range(0..4500)];
                    batch.put(&key, &value);
                    model.insert(key, value);
                }
            }
            store.commit(&owner(), batch).await.expect("commit");
            assert_eq!(store.get("0").await.expect("get").map(Vec::from).as_ref(), model.get("0"));
        }
        files = files.copy().crash(Crash::Power(round));
    }
}

#[tokio::test]
async fn queue_migration_resumes_after_a_power_cut_and_keeps_the_newest_versions() {
    let files = SimFiles::new();
    let (broker, store) = start(&files);
    let forged = Publish { publisher: None, ..record("0", b"forged") };
    let records = (0..150).map(|n| record(&(n % 100).to_string(), &[n])).chain([forged]);
    broker
        .call(&owner(), &name("/"), Request::Atomic(records.map(Request::Publish).collect()))
        .await
        .expect("publish");
    let expected =
        Vec::from_iter(BTreeMap::from_iter((50..150_u8).map(|n| ((n % 100).to_string(), vec![n]))));

    let mut crashes = Vec::new();
    let migration = migrate_queue(&broker, &store, QUEUE, |message, batch| {
        if batch.is_empty() {
            crashes.push(files.copy().crash(Crash::Power(0)));
        }
        batch.put(message.frame.attr("id").expect("id"), message.frame.data());
    });
    migration.await.expect("migrate");
    assert!(crashes.len() >= 3, "the migration takes several steps");
    for files in crashes {
        let (broker, store) = start(&files);
        let migration = migrate_queue(&broker, &store, QUEUE, |message, batch| {
            batch.put(message.frame.attr("id").expect("id"), message.frame.data());
        });
        migration.await.expect("resume");
        assert_eq!(entries(&store, "").await, expected);
        assert_eq!(queue_length(&broker).await, None);
    }
}
