//! Journals that are checked in, one for each format that was released: a start opens them, and finds in them what today's code
//! makes of the records that they were written from: every definition, message with its body, event, group, job and schedule.
//!
//! `GOLDEN_WRITE=1 cargo test --locked -p framegate-broker golden` writes the newest one anew: after a new kind of record was
//! added to its script, and only until it was released. A format that changes after that gets a journal of its own, a
//! line in `JOURNALS` with a script that goes on where the one before ends; the older ones stay as they are.

use std::collections::BTreeSet;
use std::hash::Hasher;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use framegate_storage::{Pos, ShardId, ShardStore, take_varint};
use framegate_storage_journal::{Journal, Options};

use super::golden_script::{self, Script};
use super::rig::{Rig, name};
use super::store::Store;
use crate::handle::{Broker, Startup};
use crate::limits::Limits;
use crate::record::{Joiner, RecordKind};
use crate::shard::Now;
use crate::shard::load::{load, load_log};
use crate::state::State;
use crate::types::headers::HeaderTable;
use crate::types::principal::Principal;
use crate::types::request::{Query, Reply, Request};

/// A folder, and what writes its journal.
type Golden = (&'static str, fn(&mut Script));

/// The newest one last.
const JOURNALS: &[Golden] = &[("journal-1", golden_script::first), ("journal-2", golden_script::second)];

fn folder(journal: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(journal)
}

/// A journal written by a script, now.
fn write(script: fn(&mut Script)) -> Rig {
    let now = Now { wall_ms: 1_780_000_000_000, mono_ms: 10 };
    let limits = Limits { snapshot_every_ms: 0, ..Limits::default() };
    let mut script_of = Script(Rig::start(Store::files(), now, limits));
    script(&mut script_of);
    let Script(mut rig) = script_of;
    rig.core.finish();
    rig.store.release(usize::MAX);
    rig.store.shutdown().expect("stops");
    rig
}

fn check_in(journal: &str, rig: &Rig) {
    let folder = folder(journal);
    let _ = std::fs::remove_dir_all(&folder);
    std::fs::create_dir_all(&folder).expect("a folder");
    for (name, bytes) in rig.store.image().into_iter().filter(|(name, _)| name != "LOCK") {
        std::fs::write(folder.join(name), bytes).expect("written");
    }
}

/// All that a state says, with the bodies of its messages.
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
            hasher.write(&bytes.expect("a body is there"));
        });
        transcript
    }

    fn expect(&self, expected: &Self, what: &str) {
        if self.0 == expected.0 {
            return;
        }
        let differs = |(found, expected): (&u8, &u8)| found != expected;
        let same = self.0.iter().zip(&expected.0).position(differs);
        let at = same.unwrap_or_else(|| self.0.len().min(expected.0.len()));
        let near = |all: &Self| {
            String::from_utf8_lossy(&all.0[at.saturating_sub(150)..all.0.len().min(at + 150)]).into_owned()
        };
        panic!("{what}, byte {at}:\n{}\nis now\n{}", near(self), near(expected));
    }
}

/// Kinds of the records in these bytes.
fn kinds(mut records: &[u8], into: &mut BTreeSet<u8>) {
    while let [kind, _, rest @ ..] = records {
        into.insert(*kind);
        records = rest;
        let len = take_varint(&mut records).expect("a length");
        records = &records[len as usize..];
    }
}

#[tokio::test]
async fn journals_that_are_checked_in_open_and_say_what_they_said() {
    let newest = JOURNALS.len() - 1;
    for (at, (journal, script)) in JOURNALS.iter().enumerate() {
        let rig = write(*script);
        if at == newest && std::env::var_os("GOLDEN_WRITE").is_some() {
            check_in(journal, &rig);
        }
        let dir = tempfile::tempdir().expect("a temporary directory");
        for entry in std::fs::read_dir(folder(journal)).expect("it is checked in") {
            let entry = entry.expect("an entry");
            std::fs::copy(entry.path(), dir.path().join(entry.file_name())).expect("copied");
        }
        let store: Arc<dyn ShardStore> = Arc::new(Journal::open(Options::new(dir.path())).expect("opens"));
        let claim = store.claim(ShardId(0), Box::new(drop)).expect("claimed");
        assert!(claim.clean, "{journal}");

        let expected = Transcript::of(&rig.core.durable, &*rig.store);
        let loaded = load(&*store, claim.shard).expect("understood");
        assert!(loaded.from.0 > 1, "{journal}: there is a snapshot");
        Transcript::of(&loaded.state, &*store).expect(&expected, journal);
        let of_log = load_log(&*store, claim.shard).expect("understood").state;
        Transcript::of(&of_log, &*store).expect(&expected, &format!("{journal}, without its snapshot"));

        let mut found = BTreeSet::new();
        let blocks = store.read(claim.shard, Pos(0), usize::MAX).expect("read");
        let mut joiner = Joiner::default();
        for block in blocks {
            kinds(&block.records, &mut found);
            if let Some(joined) = joiner.push(block).expect("valid parts") {
                kinds(&joined.records, &mut found);
            }
        }
        let snapshot = store.snapshot(claim.shard).expect("read").expect("there is one");
        snapshot.parts.for_each(|part| kinds(&part.expect("intact")[1..], &mut found));
        let is_missing = |kind: &&RecordKind| !found.contains(&(**kind as u8));
        let missing: Vec<_> = RecordKind::ALL.iter().filter(is_missing).collect();
        assert!(
            at < newest || missing.is_empty(),
            "{journal} has no record of {missing:?}: add them to golden_script.rs and write it anew (see golden.rs)"
        );

        let (limits, headers) = (Limits::default(), HeaderTable::default());
        let broker =
            Broker::start(Startup { store, limits, headers, vhosts: vec![name("/")] }).expect("starts");
        let query = Request::Query(Query::Queue(name("work")));
        let Ok(Reply::Queue(info)) =
            broker.call(&Principal::unrestricted(name("test")), &name("/"), query).await
        else {
            panic!("{journal}: the queue is there");
        };
        let work = rig.core.durable.queues().find(|queue| *queue.spec.name == *"work").expect("there");
        assert_eq!(info.bytes, work.bytes, "{journal}");
        broker.stop().await.expect("stops");
    }
}
