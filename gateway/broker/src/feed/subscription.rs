//! One subscriber's way through a feed: what is kept first, then what comes. Owns the place of the subscriber; never
//! holds anybody up.
//!
//! ```text
//!             the ring holds all above the place
//! Replaying ------------------------------------> Live -----> Ended  (watch closed, or a page failed)
//!     ^                                            |
//!     +--------------------------------------------+
//!       the place was evicted from the ring
//! ```
//! The fence: a subscription joins its watch before it looks at the store, so whatever is published meanwhile is in
//! the ring or was evicted from it, and the ring knows up to which position it evicted (its floor). Pages are read
//! until that floor is reached, and nothing above it is taken from them. Events in the ring at or below the place are
//! passed over.
//!
//! An event that no topic keeps is delivered to those that joined before it came. When it is evicted from the ring
//! before one of them read it, that one gets a loss notice.
//!
//! A subscription that is left without events rather than late (`Slow`) replays up to where it joined and no further: from then on
//! it is always live, and passes over what it is too late for.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use framegate_storage::Lsn;

use super::cursor::Cursor;
use super::event::FeedItem;
use super::parts::{Parts, Start};
use super::reader::Reader;
use super::replay::{Page, PageFuture, Replay};
use super::runs::Runs;
use super::slow::{Slow, newest};
use super::waiters::Slot;
use super::watch::Watch;
use crate::limits::READ_AHEAD_BYTES;
use crate::types::ids::WatchId;

/// Events of one page at most.
const PAGE_EVENTS_MAX: usize = 256;
/// Looks in a row that found nothing that may be shown, before other tasks get their turn.
const BARREN_MAX: usize = 16;

/// A live or replaying subscription to topics. Dropping it ends it.
pub struct Subscription {
    watch: Arc<Watch>,
    replay: Arc<dyn Replay>,
    slot: Slot,
    phase: Phase,
    /// Items found and not yet handed out.
    ready: VecDeque<FeedItem>,
    /// Place after which to go on when `ready` is handed out.
    position: Lsn,
    /// Place after the last item handed out.
    cursor: Cursor,
    runs: Runs,
    /// While live: index in the ring of the next event to look at.
    next: u64,
    /// Index in the ring from which live-only events are wanted.
    live_from: u64,
    /// Live-only events pushed before `live_from` and before `next`.
    live_seen: u64,
    exact: bool,
    /// Losses up to this record are told.
    told: Lsn,
    /// Newest position when it joined, and the index in the ring of the next event. What was there before is not left out.
    joined_at: (Lsn, u64),
    slow: Slow,
    /// Asked whether a topic may be shown; None: all may.
    reader: Option<Box<Reader>>,
    ended: Option<Box<dyn FnOnce(WatchId) + Send>>,
}

enum Phase {
    Replaying {
        page: Option<PageFuture>,
        /// A loss of live-only events was reported in this phase; one notice is enough.
        noticed: bool,
    },
    Live,
    Ended,
}

/// What a look into the ring found.
enum Look {
    Found,
    Nothing,
    Behind,
    Closed,
}

impl Subscription {
    /// Joins the watch. Everything kept above the start, and everything pushed from now on, will be yielded.
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts { watch, replay, start, lost, told, runs, generation, ended } = parts;
        let slot = watch.join();
        let (live_from, live_seen, head) = {
            let state = watch.state();
            let end = state.ring.end();
            (end, state.ring.live_before(end), state.ring.head())
        };
        let (position, phase) = match start {
            Start::Live => (head, Phase::Live),
            Start::After(position) => (position, Phase::Replaying { page: None, noticed: false }),
        };
        let exact = lost.is_none();
        let notice = lost.map(|(requested, resumed_from)| FeedItem::Lost { requested, resumed_from });
        let cursor = Cursor { generation, position };
        let (ready, ended) = (notice.into_iter().collect(), Some(ended));
        Self {
            watch,
            replay,
            slot,
            phase,
            ready,
            position,
            cursor,
            runs,
            next: live_from,
            live_from,
            live_seen,
            exact,
            told,
            joined_at: (head, live_from),
            slow: Slow::default(),
            reader: None,
            ended,
        }
    }

    /// The same for a user who may not read every topic that its patterns match.
    pub(crate) fn read_by(mut self, reader: Option<Reader>) -> Self {
        self.reader = reader.map(Box::new);
        self
    }

    /// From now on this becomes of it when it does not keep up.
    pub fn when_slow(&mut self, slow: Slow) {
        self.slow = slow;
    }

    /// Appends the next items to `into` (at most `max`, at least one) and waits while there is none; false when the
    /// broker has stopped. Cancel-safe: an item is either in `into` or comes again.
    pub async fn next(&mut self, into: &mut Vec<FeedItem>, max: usize) -> bool {
        poll_fn(|context| self.poll_next(context, into, max)).await
    }

    /// Like `next` without an async function's future: for bodies and drivers that poll many subscriptions.
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        into: &mut Vec<FeedItem>,
        max: usize,
    ) -> Poll<bool> {
        let max = max.max(1);
        let (before, mut barren) = (into.len(), 0);
        loop {
            if !self.ready.is_empty() {
                self.hand_out(into, max);
                return Poll::Ready(true);
            }
            self.cursor = self.cursor_at(self.position);
            if self.slow.leaves_out() && matches!(self.phase, Phase::Live) && self.leave_out() {
                continue;
            }
            match &mut self.phase {
                Phase::Live => match self.look(context, into, max) {
                    Look::Found if self.shows(into, before) => return Poll::Ready(true),
                    Look::Found if barren < BARREN_MAX => barren += 1,
                    Look::Found => {
                        context.waker().wake_by_ref();
                        return Poll::Pending;
                    }
                    Look::Nothing => return Poll::Pending,
                    Look::Behind if self.slow.leaves_out() => {}
                    Look::Behind => self.phase = Phase::Replaying { page: None, noticed: false },
                    Look::Closed => self.phase = Phase::Ended,
                },
                Phase::Replaying { page, .. } => {
                    let answer = match page {
                        Some(page) => page.as_mut().poll(context),
                        None => {
                            self.ask_or_go_live();
                            continue;
                        }
                    };
                    match answer {
                        Poll::Ready(Ok(page)) => self.take_page(page),
                        Poll::Ready(Err(_)) => self.phase = Phase::Ended,
                        Poll::Pending => {
                            let mut watch = self.watch.state();
                            if !watch.closed {
                                watch.waiters.wait(self.slot, context.waker(), false);
                                return Poll::Pending;
                            }
                            drop(watch);
                            self.phase = Phase::Ended;
                        }
                    }
                }
                Phase::Ended => return Poll::Ready(false),
            }
        }
    }

    /// Cursor after which the subscription stands now.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Whether the start that was asked for was found (false: a loss notice comes first).
    #[must_use]
    pub fn resumed_exactly(&self) -> bool {
        self.exact
    }

    /// It reads what is kept, and a page is under way.
    #[cfg(test)]
    pub(crate) fn is_replaying(&self) -> bool {
        matches!(self.phase, Phase::Replaying { page: Some(_), .. })
    }

    /// The cursor after advancing to `position`.
    fn cursor_at(&self, position: Lsn) -> Cursor {
        if position > self.cursor.position { self.runs.cursor(position) } else { self.cursor }
    }

    fn hand_out(&mut self, into: &mut Vec<FeedItem>, max: usize) {
        for item in self.ready.drain(..max.min(self.ready.len())) {
            let cursor = match &item {
                FeedItem::Event(event) => event.cursor,
                FeedItem::Lost { resumed_from, .. } => *resumed_from,
            };
            if cursor.position > self.cursor.position {
                self.cursor = cursor;
            }
            into.push(item);
        }
    }

    /// Takes out again what the user may not read. Whether something is left behind the first `before` items.
    fn shows(&mut self, into: &mut Vec<FeedItem>, before: usize) -> bool {
        if let Some(reader) = &mut self.reader {
            let mut at = 0;
            into.retain(|item| {
                at += 1;
                at <= before || !matches!(item, FeedItem::Event(event) if !reader.may_read(&event.topic))
            });
        }
        into.len() > before
    }

    /// Live: passes over what this subscriber is too late for. True: it has to be told.
    fn leave_out(&mut self) -> bool {
        let (to, position, live_before) = {
            let state = self.watch.state();
            let ring = &state.ring;
            let oldest = match self.slow {
                Slow::DropsOldest(events) if self.next >= self.joined_at.1 => {
                    ring.end().saturating_sub(events.max(1).into())
                }
                _ => 0,
            };
            let to = oldest.max(ring.first());
            if to <= self.next {
                return false;
            }
            (to, ring.position_before(to), ring.live_before(to))
        };
        self.next = to;
        self.live_from = self.live_from.max(to);
        self.live_seen = live_before;
        self.position = self.position.max(position);
        self.lose();
        true
    }

    /// Which of the events that wait are the newest of their topics, if only those are wanted. Found out on a copy: nobody waits for it.
    fn newest_waiting(&self) -> Vec<bool> {
        if self.slow != Slow::LatestOnly || self.next < self.joined_at.1 {
            return Vec::new();
        }
        let waiting: Vec<_> = {
            let state = self.watch.state();
            state.ring.from(self.next.max(state.ring.first())).cloned().collect()
        };
        if waiting.len() > 1 { newest(&waiting) } else { Vec::new() }
    }

    /// Live: copies what the ring has, or registers for the next wake.
    fn look(&mut self, context: &Context<'_>, into: &mut Vec<FeedItem>, max: usize) -> Look {
        let mut newest = self.newest_waiting().into_iter();
        let mut state = self.watch.state();
        if state.ring.first() > self.next {
            return Look::Behind;
        }
        let full = into.len() + max;
        for event in state.ring.from(self.next) {
            if into.len() == full {
                break;
            }
            let position = event.cursor.position;
            let wanted = match event.kept {
                Some(_) => position > self.position,
                None => self.next >= self.live_from,
            };
            if event.kept.is_none() && wanted {
                self.live_seen += 1;
            }
            self.next += 1;
            // what came since they were looked at is newer still
            let is_newest = newest.next().unwrap_or(true);
            if wanted {
                self.position = self.position.max(position);
                if position == self.position {
                    self.cursor = event.cursor;
                }
                if is_newest {
                    into.push(FeedItem::Event(Arc::clone(event)));
                }
            }
        }
        self.live_from = self.live_from.max(self.next);
        if into.len() > full - max {
            Look::Found
        } else if state.closed {
            Look::Closed
        } else {
            state.waiters.wait(self.slot, context.waker(), true);
            Look::Nothing
        }
    }

    /// Replaying, and no page under way: goes live when the ring holds all above the place, else asks for a page.
    fn ask_or_go_live(&mut self) {
        let (first, live_before, above, floor, closed) = {
            let state = self.watch.state();
            let ring = &state.ring;
            let first = ring.first();
            (first, ring.live_before(first), ring.index_above(self.position), ring.floor(), state.closed)
        };
        let Phase::Replaying { page, noticed } = &mut self.phase else { return };
        let mut lost = false;
        if first > self.live_from {
            lost = live_before > self.live_seen && !std::mem::replace(noticed, true);
            (self.live_from, self.live_seen) = (first, live_before);
        }
        if self.position >= floor || (self.slow.leaves_out() && self.position >= self.joined_at.0) {
            self.next = above.min(self.live_from);
            self.phase = Phase::Live;
            if self.position < floor {
                self.position = floor;
                lost = true;
            }
        } else if closed {
            self.phase = Phase::Ended;
        } else {
            let (id, told) = (self.watch.id(), self.told);
            *page = Some(self.replay.page(id, self.position, told, PAGE_EVENTS_MAX, READ_AHEAD_BYTES));
        }
        if lost {
            self.lose();
        }
    }

    fn take_page(&mut self, read: Page) {
        let before = self.position;
        if let Some(gone_to) = read.gone_to {
            self.position = before.max(gone_to);
            self.lose();
        }
        self.told = self.told.max(read.told);
        // The ring has what is above its floor, with the encodings that others have made.
        let floor = self.watch.state().ring.floor();
        let upto = read.complete_to.min(floor);
        for event in read.events {
            let position = event.cursor.position;
            if position > self.position && position <= upto {
                self.position = position;
                if self.reader.as_mut().is_none_or(|reader| reader.may_read(&event.topic)) {
                    self.ready.push_back(FeedItem::Event(event));
                }
            }
        }
        self.position = self.position.max(upto);
        if self.position == before && before < floor {
            // The store does not reach what the ring has evicted. Going on with a notice beats asking for ever.
            self.position = floor;
            self.lose();
        }
        self.phase = Phase::Replaying {
            page: None,
            noticed: matches!(self.phase, Phase::Replaying { noticed: true, .. }),
        };
    }

    /// A loss notice: the feed goes on after `position`. Two losses without an event between them are one.
    fn lose(&mut self) {
        let resumed_from = self.cursor_at(self.position);
        if let Some(FeedItem::Lost { resumed_from: known, .. }) = self.ready.back_mut() {
            *known = resumed_from;
        } else {
            self.ready.push_back(FeedItem::Lost { requested: None, resumed_from });
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.watch.leave(self.slot);
        if let Some(ended) = self.ended.take() {
            ended(self.watch.id());
        }
    }
}
