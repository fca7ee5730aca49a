//! Backups of a running broker, and their restoration.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use framegate_broker::backup::{BackupError, SectionReader, SectionWriter};
use framegate_broker::feed::From;
use framegate_broker::limits::BACKUPS_MAX;
use framegate_broker::policy::{Policy, PolicyKind};
use framegate_broker::{
    Broker, BrokerError, Config, Define, FeedItem, Limits, Publish, Query, Reply, Request, Subscribe,
    Subscription, lost_records,
};
use framegate_storage::{ShardId, ShardStore};
use framegate_storage_journal::sim::{Crash, SimFiles};
use framegate_storage_journal::{Journal, repair_with};
use framegate_storage_memory::MemoryStore;
use serde_json::json;

use crate::mirror::options;
use crate::support::{Client, anyone, frame, name, start, start_on, text};

const FIXTURE: &str = "tests/golden/backup-1";

fn collect(writer: SectionWriter) -> Vec<u8> {
    writer.flat_map(|piece| piece.expect("backup failed")).collect()
}

async fn begin(broker: &Broker) -> SectionWriter {
    SectionWriter::start(broker, 0, 1).await.expect("backup did not start")
}

fn restore(section: &[u8]) -> Broker {
    let store = MemoryStore::new();
    let reader = SectionReader::open(section).expect("invalid header");
    let (_, copy) = reader.restore(Arc::new(store.clone()), &mut |_| {}).expect("restore failed");
    copy.commit().expect("commit failed");
    start_on(&store, Limits::default())
}

/// Starts a broker on a journal with small segments, in which a body of 248 bytes has its own file.
fn start_on_journal(files: &SimFiles, dir: &str, snapshot_log_bytes: u64) -> (Broker, Arc<dyn ShardStore>) {
    let mut options = options();
    options.dir = dir.into();
    let journal: Arc<dyn ShardStore> =
        Arc::new(Journal::open_with(Arc::new(files.clone()), options).expect("open failed"));
    let limits = Limits { snapshot_log_bytes, cache_bytes_max: 0, ..Limits::default() };
    let config = Config { limits, ..Config::default() };
    (Broker::start(Arc::clone(&journal), config).expect("start failed"), journal)
}

async fn drain(broker: &Broker, queue: &str) -> Vec<String> {
    let mut client = Client::new(broker);
    let Ok(Reply::Queue(info)) = client.call(Request::Query(Query::Queue(name(queue)))).await else {
        panic!()
    };
    client.consume(1, queue, None).await;
    client.texts(info.ready as usize).await
}

async fn publish_event(broker: &Broker, body: &str) -> String {
    let publish = Request::Publish(Publish::to_topic(name("t"), frame(body)));
    match broker.call(&anyone(), &name("/"), publish).await {
        Ok(Reply::Published(published)) => published.cursor.expect("a cursor").to_string(),
        other => panic!("{other:?}"),
    }
}

async fn subscribe(broker: &Broker, from: From) -> Subscription {
    let request = Subscribe { patterns: vec![name("t")], from };
    broker.subscribe(&anyone(), &name("/"), request).await.expect("subscribe failed")
}

async fn next_item(feed: &mut Subscription) -> FeedItem {
    let mut items = Vec::new();
    assert!(feed.next(&mut items, 1).await);
    items.remove(0)
}

/// Backs up a queue with a leased message, a topic, a plugin value and a policy.
async fn sample() -> Vec<u8> {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.put("q", "leased").await;
    client.put("q", "ready").await;
    client.consume(1, "q", Some(1)).await;
    client.delivery().await;
    publish_event(&broker, "event").await;
    broker.kv_store(&name("/"), "plugin").put("key", b"value").await.expect("put failed");
    let body = json!({ "pattern": "^q$", "definition": { "max-length": 9 } });
    let policy = Policy::from_json(PolicyKind::Regular, "cap", &body).expect("valid policy");
    broker.admin().policies(&name("/")).put(policy).await.expect("put failed");
    collect(begin(&broker).await)
}

async fn check_sample(section: &[u8]) {
    let summary =
        SectionReader::open(section).and_then(|reader| reader.verify(&mut |_| {})).expect("invalid");
    assert_eq!((summary.messages, summary.vhosts), (3, vec![name("/")]));
    let broker = restore(section);
    assert_eq!(drain(&broker, "q").await, ["leased", "ready"]);
    let value = broker.kv_store(&name("/"), "plugin").get("key").await.expect("get failed");
    assert_eq!(value.as_deref(), Some(&b"value"[..]));
    assert_eq!(broker.admin().policies(&name("/")).applied_to_queue(&name("q")).policy, Some(name("cap")));
    assert!(broker.call(&anyone(), &name("/"), Request::Query(Query::Topic(name("t")))).await.is_ok());
}

/// `GOLDEN_WRITE=1` writes the fixture if it is missing. That of a released format must never change.
#[tokio::test]
async fn a_new_backup_and_the_fixture_of_format_1_restore_all_state() {
    let section = sample().await;
    check_sample(&section).await;
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(FIXTURE);
    if std::env::var_os("GOLDEN_WRITE").is_some() && !path.exists() {
        std::fs::write(&path, section).expect("write failed");
    }
    check_sample(&std::fs::read(path).expect("the fixture is missing")).await;
}

#[tokio::test]
async fn every_truncation_and_every_changed_byte_is_detected() {
    let section = sample().await;
    let verify = |bytes: &[u8]| SectionReader::open(bytes)?.verify(&mut |_| {});
    for at in 0..section.len() {
        assert!(matches!(verify(&section[..at]), Err(BackupError::Truncated)), "cut at {at}");
        let mut damaged = section.clone();
        damaged[at] ^= 1 << (at % 8);
        match (at, verify(&damaged)) {
            (0..8, Err(BackupError::NotABackup))
            | (8..12, Err(BackupError::Version(_)))
            | (12.., Err(BackupError::Damaged(_))) => {}
            (_, other) => panic!("byte {at}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn compaction_keeps_the_bodies_of_a_backup_until_it_ends() {
    let (broker, store) = start_on_journal(&SimFiles::new(), "/sim", 16 << 10);
    let mut client = Client::new(&broker);
    client.declare("q").await;
    let bodies: Vec<_> =
        (0..400).map(|n| format!("{n:0width$}", width = if n % 50 == 0 { 5000 } else { 150 })).collect();
    for body in &bodies {
        client.put("q", body).await;
    }
    let writer = begin(&broker).await;
    let oldest_segment = store.extents(ShardId(0))[0];
    let blobs = store.bodies(ShardId(0));
    assert!(!blobs.is_empty());

    let mut churn = async || {
        client.call(Request::Define(Define::Purge(name("q")))).await.expect("purge failed");
        client.put("q", &bodies[1]).await;
    };
    let snapshots = || broker.admin().metrics().snapshots.load(Ordering::Relaxed);
    let before = snapshots();
    let released = || broker.admin().metrics().extents_released.load(Ordering::Relaxed);
    while snapshots() < before + 6 || released() < 2 {
        churn().await;
    }
    assert_eq!(drain(&restore(&collect(writer)), "q").await, bodies);

    let limit = snapshots() + 100;
    while store.extents(ShardId(0)).contains(&oldest_segment) || !store.bodies(ShardId(0)).is_empty() {
        assert!(snapshots() < limit, "the space of the finished backup was not reclaimed");
        churn().await;
    }
}

#[tokio::test]
async fn cursors_from_after_the_backup_get_a_loss_notice() {
    let (broker, _store) = start();
    let before = publish_event(&broker, "first").await;
    publish_event(&broker, "second").await;
    let section = collect(begin(&broker).await);
    let mut lost_future = Vec::new();
    for _ in 0..20 {
        lost_future.push(publish_event(&broker, "lost").await);
    }

    let restored = restore(&section);
    for _ in 0..40 {
        publish_event(&restored, "new").await;
    }
    let mut feed = subscribe(&restored, From::After(before)).await;
    assert!(feed.resumed_exactly());
    assert!(matches!(next_item(&mut feed).await, FeedItem::Event(event) if text(&event.frame) == "second"));
    for cursor in lost_future {
        let mut feed = subscribe(&restored, From::After(cursor.clone())).await;
        assert!(!feed.resumed_exactly(), "{cursor}");
        assert!(!matches!(next_item(&mut feed).await, FeedItem::Event(_)), "{cursor}");
    }
}

#[tokio::test]
async fn transient_messages_are_left_out_even_if_they_were_spilled() {
    let store = MemoryStore::new();
    let broker = start_on(&store, Limits { cache_bytes_max: 0, ..Limits::default() });
    let mut client = Client::new(&broker);
    client.declare("q").await;
    let transient = Publish { persistent: false, ..Publish::new(name(""), name("q"), frame("transient")) };
    client.send(Request::Publish(transient)).await;
    client.put("q", "persistent").await;
    assert_eq!(drain(&restore(&collect(begin(&broker).await)), "q").await, ["persistent"]);
}

#[tokio::test]
async fn an_unreadable_body_aborts_a_backup_until_a_repair_discards_it() {
    let files = SimFiles::new();
    let (broker, store) = start_on_journal(&files, "/sim", u64::MAX);
    let mut client = Client::new(&broker);
    client.declare("q").await;
    let large = "x".repeat(1000);
    client.put("q", &large).await;
    client.put("q", "intact").await;
    let has_body = |bytes: &Vec<u8>| bytes.windows(large.len()).any(|window| window == large.as_bytes());
    let blob = files.paths().into_iter().find_map(|path| Some((files.bytes(&path).filter(has_body)?, path)));
    let (mut bytes, path) = blob.expect("a body file");
    bytes[500] ^= 1;
    files.set_bytes(&path, bytes);

    let mut pieces: Vec<_> = begin(&broker).await.collect();
    assert!(matches!(pieces.pop(), Some(Err(BackupError::Copy(_)))));
    let section: Vec<u8> = pieces.into_iter().flat_map(|piece| piece.expect("a piece")).collect();
    let error = SectionReader::open(&section[..]).and_then(|reader| reader.skip(&mut |_| {}));
    assert!(matches!(&error, Err(BackupError::Aborted(cause)) if cause.contains("/sim")), "{error:?}");

    broker.stop().await.expect("stop failed");
    drop((client, broker, store));
    let files = files.crash(Crash::Process);
    repair_with(&files, Path::new("/sim"), Path::new("/new"), &lost_records).expect("repair failed");
    let (broker, _) = start_on_journal(&files, "/new", u64::MAX);
    assert_eq!(drain(&restore(&collect(begin(&broker).await)), "q").await, ["intact"]);
}

#[tokio::test]
async fn concurrent_backups_are_limited() {
    let (broker, _store) = start();
    let mut writers = Vec::new();
    for _ in 0..BACKUPS_MAX {
        writers.push(begin(&broker).await);
    }
    assert!(matches!(SectionWriter::start(&broker, 0, 1).await, Err(BrokerError::Limit { .. })));
    writers.pop();
    begin(&broker).await;
}
