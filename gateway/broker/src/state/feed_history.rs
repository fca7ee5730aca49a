//! The stored history that cursors are checked against: broker runs, and events that cannot be replayed.
//!
//! A *run* lasts from one start of the broker to the next.

use framegate_storage::Lsn;

use super::TopicState;
use crate::feed::{LossTable, Run};
use crate::record::FeedRecord;

/// The maximum number of restarts that are remembered. An older cursor gets a loss notice.
const RESTARTS_MAX: usize = 4096;

#[derive(Debug, Clone, Default)]
pub(crate) struct FeedHistory {
    /// Every run but the first, oldest first.
    pub(crate) restarts: Vec<Run>,
    /// For each name, a position within the latest run in which an event was published but not retained.
    pub(crate) unretained: LossTable<Lsn>,
    /// The last event of each deleted topic. The catch-all entry also covers records lost in a repair.
    pub(crate) deleted: LossTable<Lsn>,
}

impl FeedHistory {
    pub(super) fn apply(&mut self, record: FeedRecord) {
        match record {
            FeedRecord::Run(run) => {
                self.restarts.push(run);
                if self.restarts.len() > RESTARTS_MAX {
                    // The oldest remaining run takes over all earlier positions.
                    self.restarts.remove(0);
                    self.restarts[0].first = Lsn(0);
                }
            }
            FeedRecord::Unretained(key, lsn) => self.unretained.raise(key, lsn),
            FeedRecord::Deleted(key, lsn) => self.deleted.raise(key, lsn),
        }
    }

    pub(super) fn topic_deleted(&mut self, topic: &TopicState) {
        let key = Some((topic.vhost.clone(), topic.spec.name.clone()));
        self.deleted.raise(key, topic.newest().map_or(topic.trimmed_to, |(_, entry)| Lsn(entry.lsn)));
    }

    /// The records that rebuild this history from a snapshot.
    pub(super) fn records(&self) -> impl Iterator<Item = FeedRecord> {
        let runs = self.restarts.iter().copied().map(FeedRecord::Run);
        runs.chain(self.unretained.iter().map(|(key, lsn)| FeedRecord::Unretained(key.clone(), lsn)))
            .chain(self.deleted.iter().map(|(key, lsn)| FeedRecord::Deleted(key.clone(), lsn)))
    }
}
