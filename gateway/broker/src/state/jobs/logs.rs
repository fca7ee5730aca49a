//! Job logs, kept apart from the job records so that neither a new line nor a state change rewrites them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::types::ids::{QueueId, Seq};
use crate::types::job::JobLogLine;

/// Approximate memory of a line besides its text.
const LINE_OVERHEAD_BYTES: u64 = 64;

/// The lines of one job, oldest first. Shared with snapshots.
pub(super) type Log = Arc<Vec<JobLogLine>>;

/// Logs by the position of the job's message.
#[derive(Debug, Clone, Default)]
pub(crate) struct Logs {
    by_place: BTreeMap<(QueueId, Seq), Log>,
    bytes: u64,
}

impl Logs {
    pub(crate) fn lines(&self, place: (QueueId, Seq)) -> &[JobLogLine] {
        self.by_place.get(&place).map_or(&[], |log| log.as_slice())
    }

    /// Memory used by all logs.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Memory used by one job's log.
    pub(super) fn bytes_at(&self, place: (QueueId, Seq)) -> u64 {
        bytes_of(self.lines(place))
    }

    pub(super) fn take(&mut self, place: (QueueId, Seq)) -> Option<Log> {
        self.by_place.remove(&place).inspect(|log| self.bytes -= bytes_of(log))
    }

    /// Stores the log of a job that has none.
    pub(super) fn insert(&mut self, place: (QueueId, Seq), log: Log) {
        if !log.is_empty() {
            self.bytes += bytes_of(&log);
            self.by_place.insert(place, log);
        }
    }

    /// Keeps the newest `keep` lines, then appends `line`.
    pub(super) fn change(&mut self, place: (QueueId, Seq), keep: u32, line: Option<JobLogLine>) {
        let mut log = self.take(place).unwrap_or_default();
        let lines = Arc::make_mut(&mut log);
        lines.drain(..lines.len().saturating_sub(keep as usize));
        lines.extend(line);
        self.insert(place, log);
    }
}

fn bytes_of(lines: &[JobLogLine]) -> u64 {
    lines.iter().map(|line| LINE_OVERHEAD_BYTES + line.text.len() as u64).sum()
}
