//! The keys and values of agents and tasks.
//!
//! | Key | Value |
//! |---|---|
//! | `agent/NAME` | the registration |
//! | `task/KEY` | the task record, with empty lists |
//! | `task/KEY/history/N`, `task/KEY/artifacts/N` | the edits of one write to that list |
//!
//! Each numbered entry is a *segment* of its list. A record migrated from version 0.1.0 has its lists inline
//! until it is next written.

use framegate_broker::{Delivery, WriteBatch};
use framegate_frame::names;
use serde::de::Error as _;
use serde_json::Value;

use crate::clock::Now;
use crate::model::{LISTS, MergeState, apply_segment};
use crate::tasks::{TaskDelta, TaskRecord, TaskTable};

pub(super) const AGENT_PREFIX: &str = "agent/";
pub(super) const TASK_PREFIX: &str = "task/";
/// The queue in which version 0.1.0 stored its records. It stays reserved to protect them until migration.
pub(crate) const LEGACY_QUEUE: &str = "framegate.a2a";

/// The number of stored segments of each list in [`LISTS`].
pub(crate) type SegmentCounts = [u32; 2];

/// Adds a record from the legacy queue to `batch`, under its key in the store.
pub(super) fn migrate_record(delivery: &Delivery, batch: &mut WriteBatch) {
    let frame = &delivery.frame;
    let (Some("framegate.a2a.record"), Some(id)) = (frame.attr(names::TYPE), frame.attr(names::ID)) else {
        tracing::warn!(queue = LEGACY_QUEUE, position = ?delivery.position, "discarding invalid A2A record");
        return;
    };
    let key = match id.strip_prefix("agent:") {
        Some(name) => format!("{AGENT_PREFIX}{name}"),
        None => format!("{TASK_PREFIX}{id}"),
    };
    batch.put(&key, frame.data());
}

/// Calls `write` for each key to put or delete, and returns the new segment counts. If `delta` is `None`,
/// deletes the task.
pub(crate) fn write_task(
    key: &str,
    delta: Option<TaskDelta>,
    mut counts: SegmentCounts,
    mut write: impl FnMut(&str, Option<&[u8]>),
) -> SegmentCounts {
    write(&format!("{TASK_PREFIX}{key}"), delta.as_ref().map(|delta| delta.record.as_slice()));
    let lists = delta.map(|delta| delta.lists).unwrap_or_default();
    for ((name, list), count) in LISTS.iter().zip(lists).zip(&mut counts) {
        let segment_key = |number: u32| format!("{TASK_PREFIX}{key}/{name}/{number:010}");
        let old_count = *count;
        if !list.is_incremental {
            *count = 0;
        }
        if let Some(segment) = list.segment {
            write(&segment_key(*count), Some(&segment));
            *count += 1;
        }
        (*count..old_count).for_each(|number| write(&segment_key(number), None));
    }
    counts
}

/// A task whose segments are still being loaded.
struct PartialTask {
    record: TaskRecord,
    counts: SegmentCounts,
    /// Whether a segment number was missing.
    has_gap: bool,
}

/// Reassembles tasks from entries in key order, in which each record directly precedes its segments.
pub(crate) struct TaskLoader<'a> {
    table: &'a TaskTable,
    now: Now,
    current: Option<PartialTask>,
    loaded: Vec<(String, SegmentCounts)>,
}

impl<'a> TaskLoader<'a> {
    pub(crate) fn new(table: &'a TaskTable, now: Now) -> Self {
        Self { table, now, current: None, loaded: Vec::new() }
    }

    pub(crate) fn push(&mut self, key: &str, value: &[u8]) {
        if let Err(error) = self.try_push(key, value) {
            tracing::warn!(key, %error, "skipping invalid A2A task entry");
        }
    }

    /// Returns the key and the segment counts of every loaded task.
    pub(crate) fn finish(mut self) -> Vec<(String, SegmentCounts)> {
        self.flush();
        self.loaded
    }

    fn try_push(&mut self, key: &str, value: &[u8]) -> serde_json::Result<()> {
        let [_, task_key, name, number] = key.split('/').collect::<Vec<_>>()[..] else {
            self.flush();
            self.current =
                Some(PartialTask { record: serde_json::from_slice(value)?, counts: [0; 2], has_gap: false });
            return Ok(());
        };
        if let Some(task) = self.current.as_mut().filter(|task| task.record.key == task_key)
            && let Some(index) = LISTS.iter().position(|list| *list == name)
            && let Some(Value::Array(list)) = task.record.task.get_mut(name)
            && let Ok(number) = number.parse::<u32>()
        {
            task.has_gap |= number != task.counts[index];
            task.counts[index] = number.saturating_add(1);
            return apply_segment(list, value);
        }
        Err(serde_json::Error::custom("the segment has no task record"))
    }

    fn flush(&mut self) {
        let Some(PartialTask { record, counts, has_gap }) = self.current.take() else { return };
        // Inline lists and lists with missing segments cannot be extended, so the next write replaces them.
        let must_rewrite = has_gap || counts == [0; 2];
        let merge_state = if must_rewrite { MergeState::default() } else { MergeState::stored(&record.task) };
        self.loaded.push((record.key.clone(), counts));
        self.table.restore(record, merge_state, self.now);
    }
}
