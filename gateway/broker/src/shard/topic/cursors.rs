//! Issues cursors, and decides whether a subscriber that resumes at one has missed anything.
//!
//! An *unretained* event is sent to live subscribers but stored in no topic, so it cannot be replayed. Those
//! of the current broker run are tracked exactly, in memory. The log records only that a name had such events
//! during a run, so a cursor from an earlier run gets a loss notice if it might have missed one.
//!
//! A *run* lasts from one start of the broker to the next. A *gap* is an event that a resuming subscriber
//! cannot replay.

use std::collections::BTreeSet;

use framegate_storage::{Generation, Lsn};

use super::time_loss::TimeLoss;
use crate::feed::{LossKey, LossTable, NAMES_MAX, Run, Runs};
use crate::record::{FeedRecord, Record};
use crate::shard::context::Context;
use crate::shard::log::ShardLog;
use crate::state::TopicState;
use crate::types::backlog::is_pattern;
use crate::types::cursor::Cursor;
use crate::types::group::GroupStart;
use crate::types::name::Name;
use crate::types::presence_key;

/// The maximum number of names whose unretained events are tracked individually. Each costs one log record
/// per run.
const UNRETAINED_NAMES_MAX: usize = NAMES_MAX / 4;

#[derive(Debug)]
pub(super) struct Cursors {
    runs: Runs,
    /// Subscribers can see the events up to this LSN.
    visible: Lsn,
    /// Increases with every unretained event of this run.
    ordinal: u64,
    /// The ordinal, position and time of the latest unretained event, by name.
    unretained: LossTable<(u64, Lsn, u64)>,
    /// The time of the last event of each topic that was deleted in this run.
    deleted_ms: LossTable<u64>,
    /// The time at which this run began.
    started_ms: u64,
}

impl Cursors {
    /// Logs a new run id for the cursors issued from now on, unless the log is empty.
    pub(super) fn start_run(log: &mut ShardLog, ctx: &mut Context) -> Self {
        let claim = log.claim();
        if claim.next > Lsn(1) {
            let run = Run { id: Generation(ctx.ids.next_u64()), first: claim.next };
            log.append_synced(Record::Feed(FeedRecord::Run(run)));
        }
        let runs = Runs::new(claim.generation, &log.logged().feeds.restarts);
        Self {
            runs,
            visible: log.durable_lsn(),
            ordinal: 0,
            unretained: LossTable::default(),
            deleted_ms: LossTable::default(),
            started_ms: ctx.now.wall_ms,
        }
    }

    pub(super) fn runs(&self) -> &Runs {
        &self.runs
    }

    pub(super) fn visible(&self) -> Lsn {
        self.visible
    }

    /// Returns the cursor of the retained event at `position`.
    pub(super) fn at(&self, position: Lsn) -> Cursor {
        self.runs.cursor(position)
    }

    /// Returns the cursor after every visible event, retained or not.
    pub(super) fn live(&self) -> Cursor {
        self.runs.live_cursor(self.visible, self.ordinal)
    }

    /// Makes a retained event visible, and returns its cursor.
    pub(super) fn advance(&mut self, position: Lsn) -> Cursor {
        self.visible = position;
        self.at(position)
    }

    /// Counts an unretained event that becomes visible, and returns its cursor.
    pub(super) fn advance_unretained(&mut self, vhost: &Name, name: &Name, time_ms: u64) -> Cursor {
        if presence_key::is_reserved(name) {
            // These names would fill the table, after which every pattern would get loss notices.
            self.ordinal += 1;
        } else {
            self.record_unretained(self.key(vhost, name), self.visible, time_ms);
        }
        self.live()
    }

    /// Returns the cursor of an ephemeral event, which leaves no gap. The cursor is unique and follows the earlier
    /// ones, because clients compare cursors and acknowledge by them.
    pub(super) fn advance_ephemeral(&mut self) -> Cursor {
        self.ordinal += 1;
        self.live()
    }

    /// Records an unretained event that follows all visible events and those up to `pending`.
    pub(super) fn record_gap(
        &mut self,
        vhost: &Name,
        name: &Name,
        pending: Lsn,
        time_ms: u64,
        log: &mut ShardLog,
    ) {
        let key = self.key(vhost, name);
        if self.record_unretained(key.clone(), self.visible.max(pending), time_ms) {
            log.append(Record::Feed(FeedRecord::Unretained(key, log.open_lsn())));
        }
    }

    /// Returns the key under which a name is tracked. Once the table is full, new names share the key `None`.
    fn key(&self, vhost: &Name, name: &Name) -> LossKey {
        let key = Some((vhost.clone(), name.clone()));
        let has_space = self.unretained.iter().len() < UNRETAINED_NAMES_MAX;
        if has_space || self.unretained.get(&key).is_some() { key } else { None }
    }

    /// Records an unretained event. Returns whether it is the first for this key in this run.
    fn record_unretained(&mut self, key: LossKey, position: Lsn, time_ms: u64) -> bool {
        self.ordinal += 1;
        let previous = self.unretained.get(&key);
        let (_, last_position, last_ms) = previous.unwrap_or_default();
        self.unretained.raise(key, (self.ordinal, last_position.max(position), last_ms.max(time_ms)));
        previous.is_none()
    }

    /// Records the time of a deleted topic's last event, unless that is undated.
    pub(super) fn record_deletion(&mut self, topic: &TopicState) {
        let time_ms = topic.newest().map_or(topic.trimmed_ms, |(_, entry)| entry.time_ms);
        if time_ms > 0 {
            self.deleted_ms.raise(Some((topic.vhost.clone(), topic.spec.name.clone())), time_ms);
        }
    }

    /// Returns the offset at which `start` lies within a topic's retained range, and whether events from `start` on
    /// may be missing.
    pub(super) fn locate(&self, topic: &TopicState, start: GroupStart, log: &ShardLog) -> (u64, bool) {
        let first = topic.entries.first();
        let next = topic.entries.next();
        let names = std::slice::from_ref(&topic.spec.name);
        match start {
            GroupStart::Earliest => (first, false),
            GroupStart::Latest => (next, false),
            GroupStart::Offset(offset) => {
                (offset.0.clamp(first, next), offset.0 > next || topic.has_lost_from(offset.0))
            }
            GroupStart::Time(time_ms) => {
                let mut loss = TimeLoss::new(time_ms);
                loss.visit(topic);
                (topic.since(time_ms), self.has_gap_since(&topic.vhost, names, &loss, log, &mut |_| true))
            }
            GroupStart::After(cursor) => {
                match self.has_gap(&topic.vhost, names, cursor, log, &mut |_| true) {
                    Some(has_gap) => {
                        (topic.after(cursor.position), has_gap || cursor.position < topic.trimmed_to)
                    }
                    None => (first, true),
                }
            }
        }
    }

    /// Like [`has_gap`](Self::has_gap) for a time, once `loss` has visited the topics. It also covers retention.
    pub(super) fn has_gap_since(
        &self,
        vhost: &Name,
        patterns: &[Name],
        loss: &TimeLoss,
        log: &ShardLog,
        may_read: &mut dyn FnMut(&Name) -> bool,
    ) -> bool {
        let TimeLoss { time_ms, is_certain, undated_to, earlier_to } = *loss;
        let is_before_run = time_ms <= self.started_ms;
        if is_certain || (is_before_run && undated_to > earlier_to) {
            return true;
        }
        let history = &log.logged().feeds;
        let run_start = self.runs.resolve(self.at(earlier_to)).map_or(Lsn(0), |(run, _)| run.first);
        let mut checked = BTreeSet::new();
        let mut is_readable =
            |name: Option<&Name>| name.is_none_or(|name| checked.insert(name.clone()) && may_read(name));
        patterns.iter().any(|pattern| {
            let deleted = self.deleted_ms.matching(vhost, pattern).filter(|(_, ms)| *ms >= time_ms);
            let undated = history.deleted.matching(vhost, pattern);
            let undated = undated.filter(|(_, last)| is_before_run && *last > earlier_to);
            if deleted.map(|(name, _)| name).chain(undated.map(|(name, _)| name)).any(&mut is_readable) {
                return true;
            }
            is_pattern(pattern) && {
                let unretained =
                    self.unretained.matching(vhost, pattern).filter(|(_, (.., ms))| *ms >= time_ms);
                let undated = history.unretained.matching(vhost, pattern);
                let undated = undated.filter(|(_, position)| is_before_run && *position >= run_start);
                unretained.map(|(name, _)| name).chain(undated.map(|(name, _)| name)).any(&mut is_readable)
            }
        })
    }

    /// Returns whether events after `cursor` were unretained or deleted with their topic, or `None` if the
    /// cursor is not from this log.
    ///
    /// Only the names that the subscriber `may_read` count, because a loss notice would reveal the others.
    pub(super) fn has_gap(
        &self,
        vhost: &Name,
        patterns: &[Name],
        cursor: Cursor,
        log: &ShardLog,
        may_read: &mut dyn FnMut(&Name) -> bool,
    ) -> Option<bool> {
        let (run, ordinal) = self.runs.resolve(cursor)?;
        let is_current = run == self.runs.current();
        if cursor.position > self.visible || (is_current && ordinal > self.ordinal) {
            return None;
        }
        let history = &log.logged().feeds;
        // A readable name ends the search, so a name that was already checked is not readable.
        let mut checked = BTreeSet::new();
        let mut is_readable =
            |name: Option<&Name>| name.is_none_or(|name| checked.insert(name.clone()) && may_read(name));
        Some(patterns.iter().any(|pattern| {
            let deleted = || history.deleted.matching(vhost, pattern);
            if deleted().any(|(name, last)| last > cursor.position && is_readable(name)) {
                return true;
            }
            // Subscribing to a plain name creates its topic, which retains everything until it is deleted.
            if !pattern.contains(['*', '#']) && deleted().next().is_none() {
                return false;
            }
            if is_current {
                self.unretained.matching(vhost, pattern).any(|(name, (latest, position, _))| {
                    latest > ordinal && position >= cursor.position && is_readable(name)
                })
            } else {
                let mut entries = history.unretained.matching(vhost, pattern);
                entries.any(|(name, position)| position >= run.first && is_readable(name))
            }
        }))
    }
}
