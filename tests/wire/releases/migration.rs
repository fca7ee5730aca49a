//! The migration of 0.1.0's plugin state from queues to the key-value store.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use framegate_broker::{Inspection, inspect};
use framegate_storage::{ShardId, ShardStore as _, StoredBlock};
use framegate_storage_journal::{Journal, damage};
use harness::{Gateway, wait_until};

use super::data::{assert_content, unpack};
use super::recordings::V0_1_0;
use super::released_data::open_directory;

const STATE_QUEUES: &[&str] = &[
    "framegate.a2a",
    "framegate.webhooks",
    "framegate/webhooks/jobs",
    "framegate.eventmesh.hooks",
    "framegate.eventmesh.subscriptions",
];

fn try_inspect(data: &Path) -> Option<Inspection> {
    inspect(&Journal::open_read_only(data).ok()?).ok()
}

/// Returns the name and length of each queue that holds plugin state.
fn state_queues(report: &Inspection) -> Vec<(String, u64)> {
    let queues = report.queues.iter().map(|queue| (queue.name.to_string(), queue.messages));
    queues.filter(|(name, _)| STATE_QUEUES.contains(&name.as_str())).collect()
}

fn wait_for_migration(gateway: &Gateway) {
    let data = gateway.home().join("data");
    wait_until("the migration", || try_inspect(&data).filter(|report| state_queues(report).is_empty()));
}

fn blocks_after_snapshot(data: &Path) -> Vec<StoredBlock> {
    let journal = Journal::open_read_only(data).expect("open");
    let shard = ShardId(0);
    let mut next = journal.snapshot(shard).expect("read").expect("snapshot").replay_from;
    let mut blocks = Vec::new();
    loop {
        let page = journal.read(shard, next, usize::MAX).expect("read");
        let Some(last) = page.last() else { return blocks };
        next = journal.next_pos(shard, last.pos).expect("next position");
        blocks.extend(page);
    }
}

/// Copies a data directory, simulating a crash just before `block` was written.
fn copy_up_to(source: &Path, target: &Path, block: &StoredBlock) {
    fs::create_dir(target).expect("create");
    for entry in fs::read_dir(source).expect("read directory").map(|entry| entry.expect("entry")) {
        let mut bytes = fs::read(entry.path()).expect("read");
        if let Some(location) = damage::locate(&bytes, block.pos) {
            bytes[location.offset..].fill(0);
        }
        fs::write(target.join(entry.file_name()), bytes).expect("write");
    }
}

#[test]
fn plugin_state_survives_a_kill_at_each_step_of_its_migration() {
    let mut released = None;
    let mut migrated =
        open_directory(V0_1_0.options().env("FRAMEGATE_LIMITS__SNAPSHOT_EVERY_MS", "0"), |data| {
            unpack(V0_1_0, data);
            released = try_inspect(data);
        });
    let released = released.expect("the fixture opens");
    assert_eq!(state_queues(&released).len(), STATE_QUEUES.len());
    wait_for_migration(&migrated);
    migrated.kill();
    let source = migrated.home().join("data");

    let mut stages = BTreeSet::new();
    for block in blocks_after_snapshot(&source).iter().filter(|block| block.first >= released.next) {
        let gateway = open_directory(V0_1_0.options(), |data| {
            copy_up_to(&source, data, block);
            let report = try_inspect(data).expect("the copy opens");
            assert_eq!(report.next, block.first);
            stages.insert(state_queues(&report));
        });
        wait_for_migration(&gateway);
        assert_content(V0_1_0, &gateway);
    }
    assert!(stages.len() >= 2, "no kill interrupted the migration: {stages:?}");
    assert_content(V0_1_0, &migrated.kill_and_restart());
}
