//! Corruption in the middle of the log prevents startup, and a repair keeps all undamaged data.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::mirror::options;
use crate::support::Client;
use framegate_broker::{Answer, Broker, Config, Limits, Outcome, inspect, lost_records};
use framegate_storage::{BodyRef, BodyStatus, Pos, ShardId, ShardStore, StoreError};
use framegate_storage_journal::sim::{Crash, SimFiles};
use framegate_storage_journal::{Files as _, Journal, repair_with};

const MESSAGES: usize = 900;

fn start(store: Arc<dyn ShardStore>) -> Broker {
    let limits = Limits { cache_bytes_max: 0, ..Limits::default() };
    Broker::start(store, Config { limits, ..Config::default() }).expect("start failed")
}

fn open(files: &SimFiles, dir: &str) -> Result<Journal, StoreError> {
    let mut options = options();
    options.dir = PathBuf::from(dir);
    Journal::open_with(Arc::new(files.clone()), options)
}

/// Writes a log with one block per message. Every third message is acknowledged, and a second queue is
/// declared halfway.
async fn write_journal() -> SimFiles {
    let files = SimFiles::new();
    let broker = start(Arc::new(open(&files, "/sim").expect("open failed")));
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.consume(1, "q", None).await;
    for n in 0..MESSAGES {
        client.put("q", &n.to_string()).await;
        let delivery = client.delivery().await;
        if n % 3 == 0 {
            client.settle(&[&delivery], Outcome::Ack).await.expect("ack failed");
        }
        if n == MESSAGES / 2 {
            client.declare("late").await;
        }
        if n > MESSAGES / 2 {
            client.publish("late", &n.to_string(), Answer::None).await;
        }
    }
    drop(client);
    broker.stop().await.expect("stop failed");
    drop(broker);
    files.crash(Crash::Process)
}

fn block_positions(files: &SimFiles) -> Vec<Pos> {
    let mut options = options();
    options.dir = PathBuf::from("/sim");
    let journal = Journal::open_read_only_with(Arc::new(files.copy()), options).expect("open failed");
    journal.read(ShardId(0), Pos(0), usize::MAX).expect("read failed").iter().map(|block| block.pos).collect()
}

/// Returns the segment path, offset and length of a block.
fn locate_block(files: &SimFiles, block: Pos) -> (PathBuf, usize, usize) {
    let segments = files.paths().into_iter().filter(|path| path.to_string_lossy().contains("seg-"));
    let mut matches = segments.filter_map(|path| {
        let location = framegate_storage_journal::damage::locate(&files.bytes(&path)?, block)?;
        Some((path, location.offset, location.len))
    });
    matches.next().expect("the block is in a segment")
}

#[tokio::test]
async fn bit_flip_is_detected_and_repair_loses_only_its_block() {
    let files = write_journal().await;
    let positions = block_positions(&files);
    // The first block declares the queue.
    for at in [0, positions.len() / 4, positions.len() / 2, positions.len() * 3 / 4] {
        corrupt_and_repair(&files, positions[at]).await;
    }
}

#[tokio::test]
async fn repair_marks_format_1_filler_as_discarded() {
    let files = write_journal().await;
    let positions = block_positions(&files);
    let (path, offset, len) = locate_block(&files, positions[10]);
    let mut bytes = files.bytes(&path).expect("file not found");
    bytes[offset + len / 2] ^= 4;
    files.set_bytes(&path, bytes);
    repair_with(&files, Path::new("/sim"), Path::new("/old"), &lost_records).expect("repair failed");
    files.remove(Path::new("/old/DISCARDED")).expect("removal failed");

    repair_with(&files, Path::new("/old"), Path::new("/new"), &lost_records).expect("repair failed");
    let journal = open_reader(&files, "/new");
    let status = |block| journal.body_status(ShardId(0), BodyRef { block, offset: 0, len: 1 });
    assert!(matches!(status(positions[10]), BodyStatus::Discarded));
    assert!(matches!(status(positions[11]), BodyStatus::Stored));
}

/// Flips a bit in `block` and checks that a repair recovers all other blocks.
async fn corrupt_and_repair(files: &SimFiles, block: Pos) {
    let damaged = files.copy();
    let (path, offset, len) = locate_block(&damaged, block);
    let mut bytes = damaged.bytes(&path).expect("file not found");
    bytes[offset + len / 2] ^= 4;
    damaged.set_bytes(&path, bytes);
    let journal = open(&damaged, "/sim").expect("open failed");
    let error = journal.claim(ShardId(0), Box::new(|_| {})).expect_err("expected an error");
    let StoreError::Corrupt { file, offset: reported, .. } = &error else { panic!("{error}") };
    assert_eq!((file, *reported), (&path, offset as u64));
    drop(journal);

    let repaired = repair_with(&damaged, Path::new("/sim"), Path::new("/new"), &lost_records);
    let repaired = repaired.expect("repair failed");
    assert_eq!(repaired.lost.len(), 1, "{repaired:?}");
    let lost = &repaired.lost[0];
    assert_eq!((lost.from, lost.to), (offset as u64, (offset + len) as u64));
    assert!((1..=20).contains(&lost.records), "{lost:?}");
    let journal = Arc::new(open(&damaged, "/new").expect("open failed"));
    let before = inspect(&*open_reader(&damaged, "/new")).expect("replay failed");
    let broker = start(Arc::clone(&journal) as Arc<dyn ShardStore>);
    let mut client = Client::new(&broker);
    // A queue whose declaration was lost is recovered under a generated name.
    client.consume(1, &before.queues[0].name, None).await;
    let messages = before.queues[0].messages as usize;
    let recovered: BTreeSet<usize> =
        client.texts(messages).await.iter().map(|text| text.parse().expect("invalid number")).collect();
    let expected: BTreeSet<usize> = (0..MESSAGES).filter(|n| n % 3 != 0).collect();
    let missing: Vec<&usize> = expected.difference(&recovered).collect();
    assert!(missing.len() as u64 <= lost.records, "missing {missing:?}, lost {lost:?}");
    // A lost ack causes a redelivery.
    let repeated: Vec<&usize> = recovered.difference(&expected).collect();
    assert!(repeated.len() as u64 <= lost.records, "redelivered {repeated:?}, lost {lost:?}");
    drop(client);
    broker.stop().await.expect("stop failed");
}

#[tokio::test]
async fn repair_keeps_blobs_and_reports_the_corrupt_one() {
    let files = SimFiles::new();
    let broker = start(Arc::new(open(&files, "/sim").expect("open failed")));
    let mut client = Client::new(&broker);
    client.declare("q").await;
    let body = |n: usize| n.to_string().repeat(400);
    for n in 0..6 {
        client.put("q", &body(n)).await;
        client.put("q", &n.to_string()).await;
    }
    drop(client);
    broker.stop().await.expect("stop failed");
    drop(broker);
    let files = files.crash(Crash::Process);
    let recovered = inspect(&*open_reader(&files, "/sim")).expect("replay failed");
    assert!(
        recovered.bodies.len() == 6 && recovered.bodies.iter().all(|(_, live)| *live >= 400),
        "{recovered:?}"
    );
    let mut blobs: Vec<PathBuf> =
        files.paths().into_iter().filter(|p| p.to_string_lossy().contains("body-")).collect();
    blobs.sort();
    let mut bytes = files.bytes(&blobs[2]).expect("file not found");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    files.set_bytes(&blobs[2], bytes);

    let repaired = repair_with(&files, Path::new("/sim"), Path::new("/new"), &lost_records);
    let lost = repaired.expect("repair failed").lost;
    assert!(lost.len() == 1 && lost[0].is_body && lost[0].file == blobs[2], "{lost:?}");
    let recovered = inspect(&*open_reader(&files, "/new")).expect("replay failed");
    assert_eq!(
        (recovered.bodies.len(), recovered.queues[0].messages),
        (5, 12),
        "the message record survives"
    );
    let broker = start(Arc::new(open(&files, "/new").expect("open failed")));
    let mut client = Client::new(&broker);
    client.consume(1, "q", None).await;
    let expected = (0..6).flat_map(|n| [Some(body(n)).filter(|_| n != 2), Some(n.to_string())]);
    assert_eq!(client.texts(11).await, expected.flatten().collect::<Vec<_>>());
    drop(client);
    broker.stop().await.expect("stop failed");
}

fn open_reader(files: &SimFiles, dir: &str) -> Box<Journal> {
    let mut options = options();
    options.dir = PathBuf::from(dir);
    Box::new(Journal::open_read_only_with(Arc::new(files.clone()), options).expect("open failed"))
}

#[tokio::test]
async fn repair_replaces_only_the_segment_with_a_corrupt_header() {
    let files = write_journal().await;
    let mut segments: Vec<PathBuf> =
        files.paths().into_iter().filter(|p| p.to_string_lossy().contains("seg-")).collect();
    segments.sort();
    assert!(segments.len() >= 3, "{segments:?}");
    let mut bytes = files.bytes(&segments[1]).expect("file not found");
    bytes[40] ^= 1;
    files.set_bytes(&segments[1], bytes);
    assert!(matches!(open(&files, "/sim"), Err(StoreError::Corrupt { .. })));
    let repaired =
        repair_with(&files, Path::new("/sim"), Path::new("/new"), &lost_records).expect("repair failed");
    assert_eq!(repaired.lost.len(), 1);
    assert_eq!(repaired.lost[0].file, segments[1]);
    let recovered = inspect(&*open_reader(&files, "/new")).expect("replay failed");
    assert!(recovered.queues.iter().any(|q| &*q.name == "q" && q.messages > 0));
    let broker = start(Arc::new(open(&files, "/new").expect("open failed")));
    broker.stop().await.expect("stop failed");
}

#[tokio::test]
async fn repair_copies_an_intact_journal_unchanged() {
    let files = write_journal().await;
    let before = inspect(&*open_reader(&files, "/sim")).expect("replay failed");
    let repaired =
        repair_with(&files, Path::new("/sim"), Path::new("/new"), &lost_records).expect("repair failed");
    assert_eq!(repaired.lost, []);
    assert_eq!(inspect(&*open_reader(&files, "/new")).expect("replay failed"), before);
    let repeated = repair_with(&files, Path::new("/sim"), Path::new("/new"), &lost_records);
    assert!(repeated.expect_err("expected an error").to_string().contains("not empty"));
    let missing = repair_with(&files, Path::new("/other"), Path::new("/new2"), &lost_records);
    assert!(missing.expect_err("expected an error").to_string().contains("no journal found"));
}
