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
    by_location: BTreeMap<(QueueId, Seq), Log>,
    bytes: u64,
}

impl Logs {
    pub(crate) fn lines(&self, location: (QueueId, Seq)) -> &[JobLogLine] {
        self.by_location.get(&location).map_or(&[], |log| log.as_slice())
    }

    /// Memory used by all logs.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Memory used by one job's log.
    pub(super) fn bytes_at(&self, location: (QueueId, Seq)) -> u64 {
        bytes_of(self.lines(location))
    }

    pub(super) fn take(&mut self, location: (QueueId, Seq)) -> Option<Log> {
        self.by_location.remove(&location).inspect(|log| self.bytes -= bytes_of(log))
    }

    /// Stores the log of a job that has none.
    pub(super) fn insert(&mut self, location: (QueueId, Seq), log: Log) {
        if !log.is_empty() {
            self.bytes += bytes_of(&log);
            self.by_location.insert(location, log);
        }
    }

    /// Keeps the newest `keep` lines, then appends `line`.
    pub(super) fn change(&mut self, location: (QueueId, Seq), keep: u32, line: Option<JobLogLine>) {
        let mut log = self.take(location).unwrap_or_default();
        let lines = Arc::make_mut(&mut log);
        lines.drain(..lines.len().saturating_sub(keep as usize));
        lines.extend(line);
        self.insert(location, log);
    }
}

fn bytes_of(lines: &[JobLogLine]) -> u64 {
    lines.iter().map(|line| LINE_OVERHEAD_BYTES + line.text.len() as u64).sum()
}
