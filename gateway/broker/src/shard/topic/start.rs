//! Finds the position at which a subscription starts.
//!
//! A *position* is an LSN. The search over many topics takes several passes. Its result is never after the
//! events that were visible when it began, so the replay covers whatever is published meanwhile.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use framegate_storage::Lsn;
use jiff::Timestamp;

use super::cursors::Cursors;
use super::matching::MatchingTopics;
use super::time_loss::TimeLoss;
use crate::destination::AuthorizedSubscribe;
use crate::feed::{From, Start, Subscribe};
use crate::shard::log::ShardLog;
use crate::state::TopicState;
use crate::types::cursor::Cursor;
use crate::types::name::Name;

/// Where a subscription starts.
pub(super) struct StartPosition {
    pub(super) start: Start,
    pub(super) cursor: Cursor,
    /// The requested position, if events after it were lost.
    pub(super) inexact_cursor: Option<String>,
    /// The start takes account of the losses up to this record.
    pub(super) reported_to: Lsn,
}

/// Selects the first event to replay from each topic.
#[derive(Clone, Copy)]
enum FirstEvent {
    Oldest,
    Since(u64),
    AtOffset(u64),
    After(Lsn),
    /// The last visible event.
    Last,
    /// One of this many last events of all topics together.
    AmongLast(usize),
}

/// A search in progress.
pub(crate) struct StartSearch {
    topics: MatchingTopics,
    first_event: FirstEvent,
    visible: Lsn,
    reported_to: Lsn,
    /// The newest event that retention has removed from any topic.
    removed_to: Lsn,
    /// Whether retention has removed the event at the requested offset.
    is_offset_removed: bool,
    /// The next offset in the topic of the requested offset.
    next_offset: u64,
    time_loss: Option<TimeLoss>,
    /// The position before the oldest event of all topics.
    before_oldest: Lsn,
    /// The position before the earliest event that `first_event` selects.
    before_first: Lsn,
    /// The positions of the newest events, for `AmongLast`.
    newest: BinaryHeap<Reverse<u64>>,
}

impl StartSearch {
    pub(super) fn new(
        vhost: &Name,
        authorized: &AuthorizedSubscribe,
        visible: Lsn,
        log: &ShardLog,
        now_ms: u64,
    ) -> Self {
        let Subscribe { patterns, from } = authorized.request();
        let first_event = match from {
            From::Latest | From::Earliest => FirstEvent::Oldest,
            From::Time(time_ms) | From::CheckedTime(time_ms) => FirstEvent::Since(*time_ms),
            From::Ago(ms) => FirstEvent::Since(now_ms.saturating_sub(*ms)),
            From::Offset(offset) | From::CheckedOffset(offset) => FirstEvent::AtOffset(offset.0),
            From::Last(count) => FirstEvent::AmongLast(*count as usize),
            From::LastPerTopic | From::LastPerTopicAfter(_) => FirstEvent::Last,
            From::After(text) => {
                text.parse::<Cursor>().map_or(FirstEvent::Oldest, |cursor| FirstEvent::After(cursor.position))
            }
        };
        let patterns =
            if matches!(from, From::Latest | From::Last(0)) { &[][..] } else { patterns.as_slice() };
        Self {
            topics: MatchingTopics::new(vhost, patterns, authorized.authorizer(vhost)),
            first_event,
            visible,
            reported_to: log.last_lsn(),
            removed_to: Lsn(0),
            is_offset_removed: false,
            next_offset: 0,
            time_loss: if let From::CheckedTime(time_ms) = from {
                Some(TimeLoss::new(*time_ms))
            } else {
                None
            },
            before_oldest: visible,
            before_first: visible,
            newest: BinaryHeap::new(),
        }
    }

    /// Looks at the next topics. Returns `true` when the search is complete.
    pub(crate) fn advance(&mut self, log: &ShardLog) -> bool {
        let visible = self.visible;
        let before = |topic: &TopicState, offset: u64| {
            let next = topic.next_event(offset.max(topic.entries.first()));
            next.map_or(visible, |(_, entry)| Lsn(entry.lsn - 1))
        };
        self.topics.visit(log.logged(), &mut |topic| {
            self.removed_to = self.removed_to.max(topic.trimmed_to);
            self.before_oldest = self.before_oldest.min(before(topic, 0));
            if let Some(loss) = &mut self.time_loss {
                loss.visit(topic);
            }
            let offset = match self.first_event {
                FirstEvent::Oldest => return,
                FirstEvent::Since(time_ms) => topic.since(time_ms),
                FirstEvent::AtOffset(offset) => {
                    self.is_offset_removed |= topic.has_lost_from(offset);
                    self.next_offset = self.next_offset.max(topic.entries.next());
                    offset
                }
                FirstEvent::After(position) => topic.after(position),
                FirstEvent::Last => topic.published_below(topic.after(visible)).unwrap_or(0),
                FirstEvent::AmongLast(count) => return keep_newest(&mut self.newest, count, topic, visible),
            };
            self.before_first = self.before_first.min(before(topic, offset));
        })
    }

    /// Returns the result of a complete search.
    pub(super) fn finish(
        mut self,
        vhost: &Name,
        request: &Subscribe,
        cursors: &Cursors,
        log: &ShardLog,
    ) -> StartPosition {
        let Self { visible, reported_to, removed_to, before_first, .. } = self;
        let result = |start, cursor| StartPosition { start, cursor, inexact_cursor: None, reported_to };
        let cursor_at =
            |position| if position == cursors.visible() { cursors.live() } else { cursors.at(position) };
        let after = |position| result(Start::After(position), cursor_at(position));
        // Start after the removed events, unless another topic retains an older one.
        let earliest = removed_to.min(self.before_oldest);
        match &request.from {
            From::Latest => result(Start::Live, cursors.live()),
            From::Earliest => after(earliest),
            From::Time(_) | From::Ago(_) | From::Offset(_) => after(before_first),
            From::Last(_) => after(self.newest.peek().map_or(visible, |Reverse(lsn)| Lsn(lsn - 1))),
            // `Broker::subscribe` replaces the second with another start.
            From::LastPerTopic | From::LastPerTopicAfter(_) => {
                result(Start::LastEvents { after: before_first, at: visible }, cursor_at(before_first))
            }
            From::CheckedOffset(offset) => {
                // An expired topic is deleted, and subscribing creates it again with new offsets.
                let had_events = |name: &Name| {
                    let last = log.logged().feeds.deleted.get(&Some((vhost.clone(), name.clone())));
                    last.is_some_and(|last| last > Lsn(0))
                };
                let is_lost = self.is_offset_removed
                    || offset.0 > self.next_offset
                    || (self.next_offset == 0 && request.patterns.iter().any(had_events));
                let inexact_cursor = is_lost.then(|| format!("offset:{}", offset.0));
                StartPosition { inexact_cursor, ..after(before_first) }
            }
            From::CheckedTime(time_ms) => {
                let is_lost = self.time_loss.as_ref().is_some_and(|loss| {
                    let may_read = &mut |name: &Name| self.topics.may_read(name);
                    cursors.has_gap_since(vhost, &request.patterns, loss, log, may_read)
                });
                let time = i64::try_from(*time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
                let inexact_cursor = is_lost.then(|| time.unwrap_or(Timestamp::MAX).to_string());
                StartPosition { inexact_cursor, ..after(before_first) }
            }
            From::After(requested) => {
                let cursor = requested.parse::<Cursor>().ok();
                let has_gap = cursor.and_then(|cursor| {
                    cursors.has_gap(vhost, &request.patterns, cursor, log, &mut |name| {
                        self.topics.may_read(name)
                    })
                });
                let position = match cursor.zip(has_gap) {
                    Some((cursor, false)) if cursor.position >= removed_to => {
                        return result(Start::After(cursor.position), cursor);
                    }
                    // Events that are still retained after the cursor follow the loss notice.
                    Some((cursor, false)) => cursor.position.max(removed_to.min(before_first)),
                    Some((cursor, true)) => cursor.position.max(before_first),
                    None => earliest,
                };
                StartPosition { inexact_cursor: Some(requested.clone()), ..after(position) }
            }
        }
    }
}

/// Adds a topic's events up to `visible` to the `count` newest ones.
fn keep_newest(newest: &mut BinaryHeap<Reverse<u64>>, count: usize, topic: &TopicState, visible: Lsn) {
    for (_, entry) in topic.events_below(topic.after(visible)) {
        newest.push(Reverse(entry.lsn));
        if newest.len() > count && newest.pop() == Some(Reverse(entry.lsn)) {
            return;
        }
    }
}
