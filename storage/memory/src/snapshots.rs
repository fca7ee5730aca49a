//! The two most recent snapshots of a memory store.

use bytes::Bytes;
use framegate_storage::{Lsn, Pos, Snapshot};

struct Entry {
    upto: Lsn,
    replay_from: Pos,
    parts: Vec<Bytes>,
    intact: bool,
}

/// At most two snapshots, oldest first.
#[derive(Default)]
pub(crate) struct Snapshots {
    entries: Vec<Entry>,
}

impl Snapshots {
    pub(crate) fn put(&mut self, upto: Lsn, replay_from: Pos, parts: Vec<Bytes>) {
        self.entries.retain(|entry| entry.upto < upto);
        self.entries.push(Entry { upto, replay_from, parts, intact: true });
        if self.entries.len() > 2 {
            self.entries.remove(0);
        }
    }

    /// Returns the newest intact snapshot.
    pub(crate) fn newest(&self) -> Option<Snapshot> {
        let entry = self.entries.iter().rev().find(|entry| entry.intact)?;
        let parts = entry.parts.clone();
        Some(Snapshot {
            upto: entry.upto,
            replay_from: entry.replay_from,
            parts: Box::new(parts.into_iter().map(Ok)),
        })
    }

    /// Returns the older snapshot's replay position. Blocks below it may be released.
    pub(crate) fn older_replay_from(&self) -> Option<Pos> {
        self.entries.first().map(|entry| entry.replay_from)
    }

    /// Marks the newest snapshot as corrupt. Returns false if it is missing or already corrupt.
    pub(crate) fn corrupt_newest(&mut self) -> bool {
        self.entries.last_mut().is_some_and(|entry| std::mem::replace(&mut entry.intact, false))
    }
}
