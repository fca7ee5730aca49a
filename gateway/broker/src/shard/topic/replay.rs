//! Selects retained events: the pages of a subscription, and the results of history queries.
//!
//! A *position* is an LSN. A *loss* is a range of events that a subscriber can no longer read, for example
//! because retention removed them. A topic's *head* is the first event that a page would take from it.
//!
//! A page of a few topics looks at all of them. For more, a scan over several passes first builds a [`Plan`].

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use framegate_storage::Lsn;

use super::cursors::Cursors;
use super::deletions::Deletions;
use super::matching::MatchingTopics;
use crate::feed::{Page, PageQuery, Plan, Pool};
use crate::limits::{HISTORY_BYTES_MAX, HISTORY_EVENTS_MAX};
use crate::shard::bodies::{HistoryRead, PageRead, StoredEvent};
use crate::shard::log::ShardLog;
use crate::state::{OPEN_BLOCK, TopicEntry, TopicState};
use crate::types::group::{GroupStart, HistoryQuery};
use crate::types::ids::{Offset, TopicId};
use crate::types::message::Origin;
use crate::types::name::Name;

/// The outcome of selecting the events of a page.
pub(crate) enum PageSelection {
    Ready(PageRead),
    /// The body of the first event is in the open block.
    InOpenBlock,
    /// The page has too many topics for one pass. Select it again once the scan is complete.
    NeedsScan(Box<PageScan>),
}

/// A scan in progress, which builds the plan for a query.
pub(crate) struct PageScan {
    topics: MatchingTopics,
    plan: Plan,
}

impl PageScan {
    /// Looks at the next topics. Returns `true` when the scan is complete.
    pub(crate) fn advance(&mut self, query: &PageQuery, log: &ShardLog) -> bool {
        self.plan.update_memory();
        self.topics.visit(log.logged(), &mut |topic| {
            if has_new_loss(topic, query) {
                self.plan.record_loss(query.after);
            }
            if let Some((lsn, _)) = head(topic, query) {
                self.plan.insert(lsn, topic.id);
            }
        })
    }

    /// Stores the result of a complete scan with its query.
    pub(crate) fn finish(mut self, query: &PageQuery) {
        self.plan.update_memory();
        *query.plan() = Some(self.plan);
    }
}

/// Returns the position and offset of a topic's head.
fn head(topic: &TopicState, query: &PageQuery) -> Option<(Lsn, u64)> {
    let (offset, entry) = match query.last_events_at {
        Some(at) => {
            let offset = topic.published_below(topic.after(at))?;
            (offset, topic.entries.get(offset)?)
        }
        None => topic.next_event(topic.after(query.after))?,
    };
    (entry.lsn > query.after.0).then_some((Lsn(entry.lsn), offset))
}

/// Returns whether the query's subscriber has lost events of this topic, and has not been told.
fn has_new_loss(topic: &TopicState, query: &PageQuery) -> bool {
    query.last_events_at.is_none() && topic.trimmed_to > query.after && topic.trimmed_at > query.reported_to
}

/// Returns the offset at which a history page must start to reach `end` within its limits.
fn newest_page_start(topic: &TopicState, end: u64, events_max: u64) -> u64 {
    let mut newest_first = topic.events_below(end).take(events_max as usize);
    // A page's last event may exceed the byte limit, so it is not counted.
    let mut start = newest_first.next().map_or(end, |(offset, _)| offset);
    let mut bytes = 0;
    for (offset, entry) in newest_first {
        bytes += entry.len as usize;
        if bytes >= HISTORY_BYTES_MAX {
            break;
        }
        start = offset;
    }
    start
}

/// A read-only view of the retained events that are visible to subscribers.
pub(crate) struct ReplayPlanner<'a> {
    log: &'a ShardLog,
    cursors: &'a Cursors,
    deletions: &'a Deletions,
}

impl<'a> ReplayPlanner<'a> {
    pub(super) fn new(log: &'a ShardLog, cursors: &'a Cursors, deletions: &'a Deletions) -> Self {
        Self { log, cursors, deletions }
    }

    /// Selects the next events of the topics that match `patterns`. A plan is charged to `pool`.
    pub(super) fn page(
        &self,
        vhost: &Name,
        patterns: &[Name],
        query: &PageQuery,
        pool: &Arc<Pool>,
    ) -> PageSelection {
        let mut plan = query.plan();
        plan.take_if(|plan| !plan.covers(query.after));
        let has_deletion = || self.deletions.has_new_loss(vhost, patterns, query, self.log);
        if let Some(plan) = &mut *plan {
            // The scan saw no topic that was deleted before it. Later pages notice those in the plan.
            if plan.starts_at(query.after) && has_deletion() {
                plan.record_loss(query.after);
            }
            return self.planned_page(plan, query).map_or(PageSelection::InOpenBlock, PageSelection::Ready);
        }
        let end = query.last_events_at.unwrap_or(self.cursors.visible());
        // Last events report no losses, so those of later events must stay unreported.
        let reported_to = query.last_events_at.map_or(self.log.last_lsn(), |_| query.reported_to);
        let matching = || MatchingTopics::new(vhost, patterns, query.authorizer.as_deref().cloned());
        let mut heads = Vec::new();
        let mut removed_to = query.after;
        let mut has_loss = false;
        let is_complete = matching().visit(self.log.logged(), &mut |topic| {
            removed_to = removed_to.max(topic.trimmed_to);
            has_loss |= has_new_loss(topic, query);
            heads.extend(head(topic, query).map(|(lsn, offset)| Reverse((lsn, topic.id, offset))));
        });
        if !is_complete {
            let plan = Plan::new(query.after, end, reported_to, pool);
            return PageSelection::NeedsScan(Box::new(PageScan { topics: matching(), plan }));
        }
        let has_loss = has_loss || has_deletion();
        // A loss in one topic must not skip events that another one retains.
        let removed_to = heads.iter().map(|Reverse((lsn, ..))| Lsn(lsn.0 - 1)).fold(removed_to, Lsn::min);
        let page = Page { trimmed_to: has_loss.then_some(removed_to), reported_to, ..Page::default() };
        self.merge(heads, end, query, page).map_or(PageSelection::InOpenBlock, PageSelection::Ready)
    }

    /// Selects a page from the first topics of a plan. They stay in the plan until a later query has passed
    /// them, because the subscriber may not get or use the whole page.
    fn planned_page(&self, plan: &mut Plan, query: &PageQuery) -> Option<PageRead> {
        let refresh = |plan: &mut Plan, position| {
            let mut heads = Vec::new();
            while let Some((planned, id)) = plan.pop_up_to(position) {
                let topic = self.log.logged().topic(id);
                // Retention or a deletion may have removed the head, or later events, since it was planned.
                let removed_to = topic.map_or(planned, |topic| topic.trimmed_to);
                let is_lost = removed_to >= planned && removed_to > query.after;
                if is_lost && query.last_events_at.is_none() {
                    plan.record_loss(query.after);
                }
                let head = topic.and_then(|topic| head(topic, query));
                heads.extend(head.map(|(lsn, offset)| Reverse((lsn, id, offset))));
            }
            heads.iter().for_each(|Reverse((lsn, id, _))| plan.insert(*lsn, *id));
            heads
        };
        refresh(plan, query.after);
        let end = plan.end_of(query.events_max.max(1));
        let heads = refresh(plan, end);
        let trimmed_to = plan.has_loss(query.after).then_some(query.after);
        self.merge(heads, end, query, Page { trimmed_to, reported_to: plan.reported_to(), ..Page::default() })
    }

    /// Merges the topics' events up to `end` in log order, and completes `page` for them.
    ///
    /// The page ends before any event whose body is in the open block. Returns `None` if that is the first.
    fn merge(
        &self,
        heads: Vec<Reverse<(Lsn, TopicId, u64)>>,
        end: Lsn,
        query: &PageQuery,
        mut page: Page,
    ) -> Option<PageRead> {
        let mut heads = BinaryHeap::from(heads);
        let mut events = Vec::new();
        let mut bytes = 0;
        page.complete_to = end.max(query.after);
        while let Some(Reverse((lsn, id, offset))) = heads.pop()
            && lsn <= end
        {
            let Some(topic) = self.log.logged().topic(id) else { continue };
            let Some(entry) = topic.entries.get(offset) else { continue };
            let is_full = events.len() >= query.events_max.max(1) || bytes >= query.bytes_max;
            if is_full || entry.block == OPEN_BLOCK {
                if !is_full && events.is_empty() {
                    return None;
                }
                page.complete_to = Lsn(lsn.0 - 1);
                break;
            }
            bytes += entry.len as usize;
            events.push(self.stored_event(topic, offset, entry));
            let next = topic.next_event(offset + 1);
            heads.extend(next.map(|(offset, entry)| Reverse((Lsn(entry.lsn), id, offset))));
        }
        Some(PageRead { events, page })
    }

    /// Selects the events of a history query. Treats the open block as [`merge`](Self::merge) does.
    pub(crate) fn history(&self, topic: &TopicState, query: &HistoryQuery) -> Option<HistoryRead> {
        let max = u64::from(query.max.clamp(1, HISTORY_EVENTS_MAX));
        let until = query.until_ms.map_or(u64::MAX, |ms| topic.since(ms.saturating_add(1)));
        let before = query.before.map_or(u64::MAX, |offset| offset.0);
        let end = topic.after(self.cursors.visible()).min(until).min(before);
        let (start, is_lost) = match query.from {
            GroupStart::Latest => (newest_page_start(topic, end, max), false),
            start => self.cursors.locate(topic, start, self.log),
        };
        let mut events = Vec::new();
        let mut bytes = 0;
        let retained =
            std::iter::successors(topic.next_event(start), |(offset, _)| topic.next_event(offset + 1));
        for (offset, entry) in retained.take_while(|(offset, _)| *offset < end) {
            if entry.block == OPEN_BLOCK && events.is_empty() {
                return None;
            }
            if entry.block == OPEN_BLOCK || events.len() as u64 == max || bytes >= HISTORY_BYTES_MAX {
                return Some(HistoryRead { events, next: Some(Offset(offset)), is_lost });
            }
            bytes += entry.len as usize;
            events.push(self.stored_event(topic, offset, entry));
        }
        Some(HistoryRead { events, next: None, is_lost })
    }

    fn stored_event(&self, topic: &TopicState, offset: u64, entry: &TopicEntry) -> StoredEvent {
        let vhost = topic.vhost.clone();
        let name = topic.spec.name.clone();
        StoredEvent {
            body: entry.body(),
            cursor: self.cursors.at(Lsn(entry.lsn)),
            envelope: topic.envelope(Offset(offset)),
            origin: Origin { vhost, name, id: topic.id.0, seq: offset },
            key: None,
        }
    }
}
