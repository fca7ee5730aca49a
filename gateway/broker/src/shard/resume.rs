//! Issues cursors, and decides whether a subscriber that resumes at one has missed anything.
//!
//! Unretained events of the current run are tracked exactly, in memory. The log only notes once per run that a
//! name had some, so a cursor from an earlier run gets a loss notice whenever it might have missed one.

use framegate_storage::{Generation, Lsn};

use super::Shard;
use crate::feed::{Cursor, MarkKey, Marks, NAMES_MAX, Run, Runs};
use crate::record::{FeedRecord, Record};
use crate::routing::Targets;
use crate::types::message::Envelope;
use crate::types::name::Name;

/// Names of unretained events that one run tracks individually, at the cost of one log record each.
const UNRETAINED_NAMES_MAX: usize = NAMES_MAX / 4;

#[derive(Debug)]
pub(super) struct Cursors {
    pub(super) runs: Runs,
    /// Unretained events of this run so far.
    ordinal: u64,
    /// Ordinal and position of the latest unretained event, by name.
    unretained: Marks<(u64, Lsn)>,
}

impl Cursors {
    pub(super) fn new(runs: Runs) -> Self {
        Self { runs, ordinal: 0, unretained: Marks::default() }
    }

    /// The cursor after `position` and after every unretained event so far.
    pub(super) fn live(&self, position: Lsn) -> Cursor {
        self.runs.live_cursor(position, self.ordinal)
    }

    /// Counts an unretained event that follows `position`, and returns its cursor.
    pub(super) fn count_unretained(&mut self, vhost: &Name, name: &Name, position: Lsn) -> Cursor {
        let key = self.key(vhost, name);
        self.mark(key, position);
        self.live(position)
    }

    fn key(&self, vhost: &Name, name: &Name) -> MarkKey {
        let key = Some((vhost.clone(), name.clone()));
        let has_room = self.unretained.iter().len() < UNRETAINED_NAMES_MAX;
        if has_room || self.unretained.get(&key).is_some() { key } else { None }
    }

    /// Returns whether this is the key's first mark.
    fn mark(&mut self, key: MarkKey, position: Lsn) -> bool {
        self.ordinal += 1;
        let known = self.unretained.get(&key);
        self.unretained.raise(key, (self.ordinal, known.map_or(position, |(_, known)| known.max(position))));
        known.is_none()
    }
}

impl Shard {
    /// Gives this run its own cursors, unless it is the log's first.
    pub(super) fn start_run(&mut self) {
        if self.claim.next > Lsn(1) {
            let run = Run { id: Generation(self.chance.draw()), first: self.claim.next };
            self.log(Record::Feed(FeedRecord::Run(run)), None, true);
            self.cursors = Cursors::new(Runs::new(self.claim.generation, &self.durable.feeds.restarts));
        }
    }

    /// Notes a message that subscribers can receive but not replay.
    pub(super) fn note_unretained(&mut self, vhost: &Name, envelope: &Envelope, targets: &Targets) {
        let Some(name) = envelope.keys.first().filter(|_| targets.watchable) else { return };
        let retains = |id: &_| self.durable.topic(*id).is_some_and(|topic| topic.spec.name == *name);
        if targets.topics.iter().any(retains) {
            return;
        }
        let pending = self.gated_feed.back().map(|event| event.gate).unwrap_or_default();
        let key = self.cursors.key(vhost, name);
        if self.cursors.mark(key.clone(), self.visible_to.max(pending)) {
            self.log(Record::Feed(FeedRecord::Unretained(key, self.first)), None, false);
        }
    }

    /// Whether events after `cursor` were unretained or deleted with their topic. `None` if the cursor is not
    /// from this log.
    pub(super) fn has_gap(&self, vhost: &Name, patterns: &[Name], cursor: Cursor) -> Option<bool> {
        let (run, ordinal) = self.cursors.runs.resolve(cursor)?;
        let is_current = run == self.cursors.runs.current();
        if cursor.position > self.visible_to || (is_current && ordinal > self.cursors.ordinal) {
            return None;
        }
        let history = &self.durable.feeds;
        Some(patterns.iter().any(|pattern| {
            match history.deleted.matching(vhost, pattern).max() {
                Some(last) if last > cursor.position => true,
                // Subscribing to a plain name creates its topic, which retains everything until it is deleted.
                None if !pattern.contains(['*', '#']) => false,
                _ if is_current => {
                    let mut marks = self.cursors.unretained.matching(vhost, pattern);
                    marks.any(|(latest, position)| latest > ordinal && position >= cursor.position)
                }
                _ => history.unretained.matching(vhost, pattern).any(|position| position >= run.first),
            }
        }))
    }
}
