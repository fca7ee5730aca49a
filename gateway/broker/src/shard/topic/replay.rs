//! Selects retained events: where a subscription starts, its pages, and the results of history queries.
//!
//! A *position* is an LSN. A *loss* is a range of events that a subscriber can no longer read, for example
//! because retention removed them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use framegate_storage::Lsn;

use super::cursors::Cursors;
use crate::feed::{From, Page, Subscribe};
use crate::limits::{HISTORY_BYTES_MAX, HISTORY_EVENTS_MAX};
use crate::shard::bodies::{HistoryRead, PageRead, StoredEvent};
use crate::shard::command::PageRequest;
use crate::shard::log::ShardLog;
use crate::state::{OPEN_BLOCK, TopicEntry, TopicState};
use crate::types::cursor::Cursor;
use crate::types::group::{GroupStart, HistoryQuery};
use crate::types::ids::{Offset, TopicId};
use crate::types::message::Origin;
use crate::types::name::Name;

/// Where a subscription starts.
pub(super) struct StartPosition {
    /// The cursor to replay from, or `None` to start with live events.
    pub(super) after: Option<Cursor>,
    /// The requested cursor, if events after it were lost.
    pub(super) inexact_cursor: Option<String>,
}

/// A read-only view of the retained events that are visible to subscribers.
pub(crate) struct ReplayPlanner<'a> {
    log: &'a ShardLog,
    cursors: &'a Cursors,
}

impl<'a> ReplayPlanner<'a> {
    pub(super) fn new(log: &'a ShardLog, cursors: &'a Cursors) -> Self {
        Self { log, cursors }
    }

    fn states(&self, topics: &[(Name, TopicId)]) -> impl Iterator<Item = &'a TopicState> {
        topics.iter().filter_map(|(_, id)| self.log.logged().topic(*id))
    }

    /// Returns the cursor at which a subscription starts, and whether events after a requested cursor were
    /// lost.
    pub(super) fn start_position(
        &self,
        topics: &[(Name, TopicId)],
        vhost: &Name,
        request: &Subscribe,
        now_ms: u64,
    ) -> StartPosition {
        let removed_to = self.states(topics).map(|topic| topic.trimmed_to).max().unwrap_or(Lsn(0));
        // Start after the removed events, unless another topic retains an older one.
        let earliest = removed_to.min(self.position_before(topics, |topic| topic.entries.first()));
        let mut inexact_cursor = None;
        let position = match &request.from {
            From::Latest => return StartPosition { after: None, inexact_cursor },
            From::Earliest => earliest,
            From::Time(time_ms) => self.position_before(topics, |topic| topic.since(*time_ms)),
            From::Ago(ms) => self.position_before(topics, |topic| topic.since(now_ms.saturating_sub(*ms))),
            From::Offset(offset) => self.position_before(topics, |topic| offset.0.max(topic.entries.first())),
            From::Last(count) => self.position_before_last(topics, *count),
            From::After(requested) => {
                let cursor = requested.parse::<Cursor>().ok();
                let has_gap =
                    cursor.and_then(|c| self.cursors.has_gap(vhost, &request.patterns, c, self.log));
                let before_next = |lsn| self.position_before(topics, |topic| topic.after(lsn));
                let position = match cursor.map(|cursor| cursor.position).zip(has_gap) {
                    Some((lsn, false)) if lsn >= removed_to => {
                        return StartPosition { after: cursor, inexact_cursor };
                    }
                    // Events that are still retained after the cursor follow the loss notice.
                    Some((lsn, false)) => lsn.max(removed_to.min(before_next(lsn))),
                    Some((lsn, true)) => lsn.max(before_next(lsn)),
                    None => earliest,
                };
                inexact_cursor = Some(requested.clone());
                position
            }
        };
        let is_at_end = position == self.cursors.visible();
        let cursor = if is_at_end { self.cursors.live() } else { self.cursors.at(position) };
        StartPosition { after: Some(cursor), inexact_cursor }
    }

    /// Returns the position just before the earliest event at or after `offset` in any of the topics.
    fn position_before(&self, topics: &[(Name, TopicId)], offset: impl Fn(&TopicState) -> u64) -> Lsn {
        self.states(topics)
            .filter_map(|topic| topic.entries.at_or_after(offset(topic)))
            .map(|(_, entry)| Lsn(entry.lsn - 1))
            .fold(self.cursors.visible(), Lsn::min)
    }

    /// Returns the position just before the last `count` visible events. Later ones arrive live.
    fn position_before_last(&self, topics: &[(Name, TopicId)], count: u32) -> Lsn {
        let mut newest = BinaryHeap::new();
        for topic in self.states(topics) {
            let end = topic.after(self.cursors.visible());
            for offset in end.saturating_sub(count.into()).max(topic.entries.first())..end {
                newest.extend(topic.entries.get(offset).map(|entry| Reverse(entry.lsn)));
                if newest.len() > count as usize {
                    newest.pop();
                }
            }
        }
        newest.peek().map_or(self.cursors.visible(), |Reverse(lsn)| Lsn(lsn - 1))
    }

    /// Merges the topics' events into one page, in log order.
    ///
    /// The page ends before any event whose body is in the open block. Returns `None` if that is the first.
    pub(crate) fn page(&self, topics: &[(Name, TopicId)], request: &PageRequest) -> Option<PageRead> {
        let (after, visible) = (request.after, self.cursors.visible());
        let head = |topic: &TopicState, offset| {
            topic.entries.at_or_after(offset).map(|(offset, entry)| Reverse((entry.lsn, topic.id, offset)))
        };
        let (mut removed_to, mut has_new_loss) = (after, false);
        let mut heads = BinaryHeap::new();
        for topic in self.states(topics) {
            removed_to = removed_to.max(topic.trimmed_to);
            has_new_loss |= topic.trimmed_to > after && topic.trimmed_at > request.reported;
            heads.extend(head(topic, topic.after(after)));
        }
        if let Some(&Reverse((lsn, ..))) = heads.peek() {
            // A loss in one topic must not skip events that another one retains.
            removed_to = removed_to.min(Lsn(lsn - 1));
        }

        let (mut events, mut bytes) = (Vec::new(), 0);
        let mut complete_to = visible.max(after);
        while let Some(Reverse((lsn, id, offset))) = heads.pop()
            && lsn <= visible.0
        {
            let Some(topic) = self.log.logged().topic(id) else { continue };
            let Some(entry) = topic.entries.get(offset) else { continue };
            let is_full = events.len() >= request.events_max.max(1) || bytes >= request.bytes_max;
            if is_full || entry.block == OPEN_BLOCK {
                if !is_full && events.is_empty() {
                    return None;
                }
                complete_to = Lsn(lsn - 1);
                break;
            }
            bytes += entry.len as usize;
            events.push(self.stored_event(topic, offset, entry));
            heads.extend(head(topic, offset + 1));
        }
        let page = Page {
            events: Vec::new(),
            complete_to,
            trimmed_to: has_new_loss.then_some(removed_to),
            reported_to: self.log.last_lsn(),
        };
        Some(PageRead { events, page })
    }

    /// Selects the events of a history query. Treats the open block as [`page`](Self::page) does.
    pub(crate) fn history(&self, topic: &TopicState, query: &HistoryQuery) -> Option<HistoryRead> {
        let max = u64::from(query.max.clamp(1, HISTORY_EVENTS_MAX));
        let until = query.until_ms.map_or(u64::MAX, |ms| topic.since(ms.saturating_add(1)));
        let before = query.before.map_or(u64::MAX, |offset| offset.0);
        let end = topic.after(self.cursors.visible()).min(until).min(before);
        let mut offset = match query.from {
            GroupStart::Latest => end.saturating_sub(max).max(topic.entries.first()),
            start => offset_at(topic, start),
        };
        let (mut events, mut bytes) = (Vec::new(), 0);
        while offset < end && (events.len() as u64) < max && bytes < HISTORY_BYTES_MAX {
            let Some(entry) = topic.entries.get(offset) else { break };
            if entry.block == OPEN_BLOCK {
                if events.is_empty() {
                    return None;
                }
                break;
            }
            bytes += entry.len as usize;
            events.push(self.stored_event(topic, offset, entry));
            offset += 1;
        }
        Some(HistoryRead { events, next: (offset < end).then_some(Offset(offset)) })
    }

    fn stored_event(&self, topic: &TopicState, offset: u64, entry: &TopicEntry) -> StoredEvent {
        let (vhost, name) = (topic.vhost.clone(), topic.spec.name.clone());
        StoredEvent {
            body: entry.body(),
            cursor: self.cursors.at(Lsn(entry.lsn)),
            envelope: topic.envelope(Offset(offset)),
            origin: Origin { vhost, name, id: topic.id.0, seq: offset },
        }
    }
}

/// Resolves a start position to an offset within the topic's retained range.
pub(crate) fn offset_at(topic: &TopicState, start: GroupStart) -> u64 {
    let (first, next) = (topic.entries.first(), topic.entries.next());
    match start {
        GroupStart::Earliest => first,
        GroupStart::Latest => next,
        GroupStart::Offset(offset) => offset.0.clamp(first, next),
        GroupStart::Time(time_ms) => topic.since(time_ms).clamp(first, next),
    }
}
