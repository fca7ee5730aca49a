//! Format compatibility tests against one checked-in journal per format.
//!
//! Each journal must open and yield the same state, including bodies, as its script produces with the current
//! code.
//!
//! After adding a record type to the newest script, regenerate its journal with `GOLDEN_WRITE=1 cargo test
//! --locked -p framegate-broker golden`. Never regenerate a released format. Add an entry to `JOURNALS`
//! instead, with a script that extends the previous one.

use std::collections::BTreeSet;
use std::hash::Hasher;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use framegate_storage::{Pos, ShardId, ShardStore, take_varint};
use framegate_storage_journal::{Journal, Options};

use super::golden_script::{self, Script};
use super::rig::{Rig, name};
use super::store::Store;
use crate::access::Principal;
use crate::clock::Now;
use crate::handle::Broker;
use crate::limits::Limits;
use crate::record::{Joiner, RecordKind};
use crate::shard::log::recovery::{load, load_log};
use crate::shared::Config;
use crate::state::State;
use crate::types::request::{Query, Reply, Request};

/// A journal's directory and the script that produced it.
type Golden = (&'static str, fn(&mut Script));

/// Oldest format first.
const JOURNALS: &[Golden] = &[
    ("journal-1", golden_script::format_1),
    ("journal-2", golden_script::format_2),
    ("journal-2-parked", golden_script::format_2_parked),
    ("journal-2-removed", golden_script::format_2_removed),
    ("journal-2-annotated", golden_script::format_2_annotated),
    ("journal-2-ordered", golden_script::format_2_ordered),
    ("journal-2-deleted", golden_script::format_2_deleted),
];

fn golden_dir(journal: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(journal)
}

/// Runs a script with the current code.
fn run_script(script: fn(&mut Script)) -> Rig {
    let now = Now { wall_ms: 1_780_000_000_000, mono_ms: 10 };
    let limits = Limits { snapshot_every_ms: 0, ..Limits::default() };
    let mut writer = Script { rig: Rig::start(Store::files(), now, limits) };
    script(&mut writer);
    let Script { mut rig } = writer;
    rig.shard.finish();
    rig.store.release(usize::MAX);
    rig.store.shutdown().expect("stop failed");
    rig
}

fn save_golden(journal: &str, rig: &Rig) {
    let golden_dir = golden_dir(journal);
    let _ = std::fs::remove_dir_all(&golden_dir);
    std::fs::create_dir_all(&golden_dir).expect("failed to create the directory");
    for (name, bytes) in rig.store.image().into_iter().filter(|(name, _)| name != "LOCK") {
        std::fs::write(golden_dir.join(name), bytes).expect("write failed");
    }
}

/// A serialization of the whole state, including message bodies. It implements `Hasher` only to capture the
/// bytes that `State::hash_content` writes.
#[derive(Default)]
struct Transcript(Vec<u8>);

impl Hasher for Transcript {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        0
    }
}

impl Transcript {
    fn of(state: &State, store: &dyn ShardStore) -> Self {
        let mut transcript = Self::default();
        state.hash_content(&mut transcript, &mut |body, hasher| {
            let bytes = store.fetch(ShardId(0), &[body]).remove(0);
            hasher.write(&bytes.expect("readable body"));
        });
        transcript
    }

    fn assert_matches(&self, expected: &Self, context: &str) {
        if self.0 == expected.0 {
            return;
        }
        let differs = |(present, expected): (&u8, &u8)| present != expected;
        let first_difference = self.0.iter().zip(&expected.0).position(differs);
        let index = first_difference.unwrap_or_else(|| self.0.len().min(expected.0.len()));
        let excerpt = |transcript: &Self| {
            String::from_utf8_lossy(
                &transcript.0[index.saturating_sub(150)..transcript.0.len().min(index + 150)],
            )
            .into_owned()
        };
        panic!("{context}, byte {index}:\n{}\nis now\n{}", excerpt(self), excerpt(expected));
    }
}

/// Collects the record kinds in a block.
fn collect_kinds(mut records: &[u8], present: &mut BTreeSet<u8>) {
    // Each record is a kind, a flags byte, a varint length and the payload.
    while let [kind, _, rest @ ..] = records {
        present.insert(*kind);
        records = rest;
        let len = take_varint(&mut records).expect("invalid record length");
        records = &records[len as usize..];
    }
}

#[tokio::test]
async fn golden_journals_recover_the_expected_state() {
    let newest = JOURNALS.len() - 1;
    for (index, (journal, script)) in JOURNALS.iter().enumerate() {
        let rig = run_script(*script);
        if index == newest && std::env::var_os("GOLDEN_WRITE").is_some() {
            save_golden(journal, &rig);
        }
        let dir = tempfile::tempdir().expect("a temporary directory");
        for entry in std::fs::read_dir(golden_dir(journal)).expect("golden journal exists") {
            let entry = entry.expect("unreadable directory entry");
            std::fs::copy(entry.path(), dir.path().join(entry.file_name())).expect("copy failed");
        }
        let store: Arc<dyn ShardStore> =
            Arc::new(Journal::open(Options::new(dir.path())).expect("open failed"));
        let claim = store.claim(ShardId(0), Box::new(drop)).expect("claim failed");
        assert!(claim.clean, "{journal}");

        let expected = Transcript::of(rig.shard.logged(), &*rig.store);
        let loaded = load(&*store, claim.shard).expect("replay failed");
        assert!(loaded.from.0 > 1, "{journal}: expected a snapshot");
        Transcript::of(&loaded.state, &*store).assert_matches(&expected, journal);
        let from_log = load_log(&*store, claim.shard).expect("replay failed").state;
        Transcript::of(&from_log, &*store)
            .assert_matches(&expected, &format!("{journal}, without its snapshot"));

        let mut present = BTreeSet::new();
        let blocks = store.read(claim.shard, Pos(0), usize::MAX).expect("read failed");
        let mut joiner = Joiner::default();
        for block in blocks {
            collect_kinds(&block.records, &mut present);
            if let Some(joined) = joiner.push(block).expect("valid parts") {
                collect_kinds(&joined.records, &mut present);
            }
        }
        let snapshot = store.snapshot(claim.shard).expect("read failed").expect("snapshot exists");
        snapshot
            .parts
            .for_each(|part| collect_kinds(&part.expect("corrupt snapshot part")[1..], &mut present));
        let is_missing = |kind: &&RecordKind| !present.contains(&(**kind as u8));
        let missing: Vec<_> = RecordKind::ALL.iter().filter(is_missing).collect();
        assert!(
            index < newest || missing.is_empty(),
            "{journal} has no record of {missing:?}: add them to golden_script.rs and regenerate it (see golden.rs)"
        );

        let broker = Broker::start(store, Config::default()).expect("start failed");
        let query = Request::Query(Query::Queue(name("work")));
        let Ok(Reply::Queue(info)) =
            broker.call(&Principal::unrestricted(name("test")), &name("/"), query).await
        else {
            panic!("{journal}: expected queue info");
        };
        let work =
            rig.shard.logged().queues().find(|queue| *queue.spec.name == *"work").expect("queue exists");
        assert_eq!(info.bytes, work.bytes, "{journal}");
        broker.stop().await.expect("stop failed");
    }
}
