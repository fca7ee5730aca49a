//! The phase in which a subscription reads pages of retained events, until its ring has the rest.
//!
//! A subscription to the last value of each topic first reads pages of retained messages. It has joined the ring by
//! then, so a message that changes meanwhile may arrive twice, but its newest value always arrives last.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use framegate_storage::Lsn;

use super::{Phase, Subscription};
use crate::feed::budget::Reservation;
use crate::feed::{FeedItem, Page, PageFuture, PageQuery, Plan, RetainedQuery, StartFilter, Watch};
use crate::limits::READ_AHEAD_BYTES;
use crate::types::error::BrokerError;
use crate::types::name::Name;

/// The maximum events and frame bytes of a page.
const FULL_PAGE: (usize, usize) = (256, READ_AHEAD_BYTES);
/// The same while the pages of other subscribers use up their budget.
const SMALL_PAGE: (usize, usize) = (8, 4096);
/// The memory that is reserved while a full page is being read.
const FULL_PAGE_BYTES: usize = 2 * READ_AHEAD_BYTES;

pub(super) struct Replaying {
    /// The page that is being read.
    pub(super) page: Option<PageFuture>,
    /// Whether a loss of live-only events has already been reported in this phase.
    loss_reported: bool,
    /// Up to this position, only the last event of each topic is replayed.
    last_events_at: Option<Lsn>,
    /// The name after which retained messages have yet to be read.
    retained_after: Option<Name>,
    plan: Arc<Mutex<Option<Plan>>>,
    /// The memory of the latest page, until the subscriber has taken its events.
    memory: Reservation,
}

impl Replaying {
    pub(super) fn start(watch: &Watch, last_events_at: Option<Lsn>) -> Phase {
        let memory = Reservation::new(&watch.state().ring.budget().pages);
        let plan = Arc::default();
        Phase::Replaying(Box::new(Self {
            page: None,
            loss_reported: false,
            last_events_at,
            retained_after: None,
            plan,
            memory,
        }))
    }

    /// Makes the next page select its topics anew.
    pub(super) fn forget_plan(&mut self) {
        self.plan = Arc::default();
    }

    /// Returns the limits of the next page, and reserves its memory.
    fn reserve_page(&mut self) -> (usize, usize) {
        let is_full = self.memory.available_bytes() >= FULL_PAGE_BYTES;
        self.memory.resize(if is_full { FULL_PAGE_BYTES } else { 0 });
        if is_full { FULL_PAGE } else { SMALL_PAGE }
    }
}

impl Subscription {
    /// Makes a new subscription to last values start with the retained messages. This reads the first of them,
    /// because the start cursor depends on whether there are any.
    pub(crate) async fn start_retained_messages(&mut self) -> Result<(), BrokerError> {
        if let Phase::Replaying(replaying) = &mut self.phase
            && replaying.last_events_at.is_some()
        {
            replaying.retained_after = Some(Name::default());
        }
        while self.ready.is_empty() {
            let Some(page) = self.request_retained_messages() else { break };
            let page = page.await?;
            self.apply_page(page);
        }
        Ok(())
    }

    /// Makes a new subscription start with the retained messages in place of its loss notice, whose cursor would
    /// skip them. The caller must add a new notice.
    pub(crate) async fn replace_notice_with_retained_messages(&mut self) -> Result<(), BrokerError> {
        self.ready.clear();
        if let Phase::Replaying(replaying) = &mut self.phase {
            // This range of last events is empty, so the replay skips no event.
            replaying.last_events_at = Some(self.position);
        }
        self.start_retained_messages().await
    }

    /// Makes a new subscription report that it could not resume at the cursor `requested`.
    pub(crate) fn start_with_loss_notice(&mut self, requested: String) {
        let resumed_from = self.cursor();
        self.ready.push_front(FeedItem::Lost { requested: Some(requested), resumed_from });
        self.resumed_exactly = false;
    }

    /// Requests the next page of retained messages, unless all have been read.
    fn request_retained_messages(&mut self) -> Option<PageFuture> {
        let Phase::Replaying(replaying) = &mut self.phase else { return None };
        let (name, at) = replaying.retained_after.clone().zip(replaying.last_events_at)?;
        let (events_max, bytes_max) = replaying.reserve_page();
        Some(self.replay.page(PageQuery {
            watch: self.watch.id(),
            after: at,
            last_events_at: Some(at),
            reported_to: self.reported_to,
            events_max,
            bytes_max,
            authorizer: self.authorizer.clone(),
            plan: Arc::default(),
            retained: Some(RetainedQuery::of_watch(name)),
        }))
    }

    pub(super) fn has_unread_retained_messages(&self) -> bool {
        matches!(&self.phase, Phase::Replaying(replaying) if replaying.retained_after.is_some())
            || self.ready.front().is_some_and(|item| match item {
                FeedItem::Event(event) => event.cursor.is_of_retained_message(),
                FeedItem::Lost { resumed_from, .. } => resumed_from.is_of_retained_message(),
            })
    }

    /// Moves the start of a new subscription to the last `count` matches among its first `window` events.
    /// Returns `false` if the window is full and has too few matches, so that earlier events may have more.
    pub(crate) async fn skip_to_last_matches(
        &mut self,
        count: usize,
        window: usize,
        filter: &StartFilter,
    ) -> Result<bool, BrokerError> {
        let Phase::Replaying(replaying) = &mut self.phase else { return Ok(true) };
        let mut searched_to = self.position;
        let mut remaining = window;
        // The position before each of the last matches.
        let mut starts = VecDeque::new();
        while remaining > 0 {
            let (events_max, bytes_max) = replaying.reserve_page();
            let page = self.replay.page(PageQuery {
                watch: self.watch.id(),
                after: searched_to,
                reported_to: self.reported_to,
                last_events_at: None,
                events_max: events_max.min(remaining),
                bytes_max,
                authorizer: self.authorizer.clone(),
                plan: Arc::clone(&replaying.plan),
                retained: None,
            });
            let events = page.await?.events;
            if events.is_empty() {
                break;
            }
            remaining = remaining.saturating_sub(events.len());
            for mut event in events {
                if let Some(redactor) = &self.redactor {
                    redactor.redact_event(&mut event);
                }
                if filter.0(&event) {
                    starts.push_back(searched_to);
                }
                searched_to = event.cursor.position;
            }
            starts.drain(..starts.len().saturating_sub(count));
        }
        replaying.forget_plan();
        self.position = starts.front().copied().unwrap_or(searched_to);
        self.cursor = self.cursor_at(self.position);
        Ok(starts.len() == count || remaining > 0)
    }

    /// Goes live if the ring holds every event after the position, and otherwise requests the next page.
    pub(super) fn request_page_or_go_live(&mut self) {
        let retained = self.request_retained_messages();
        let Phase::Replaying(replaying) = &mut self.phase else { return };
        if retained.is_some() {
            replaying.page = retained;
            return;
        }
        replaying.last_events_at.take_if(|at| *at <= self.position);
        let mut state = self.watch.state();
        let first = state.ring.first();
        let floor = state.ring.floor();
        let mut lost = false;
        if first > self.live_from {
            let live_only_before = state.ring.live_only_before(first);
            lost = live_only_before > self.live_only_seen
                && !std::mem::replace(&mut replaying.loss_reported, true);
            self.live_from = first;
            self.live_only_seen = live_only_before;
        }
        let may_skip = self.policy.is_lossy() && self.position >= self.joined_at.0;
        if replaying.last_events_at.is_none() && (self.position >= floor || may_skip) {
            self.next = state.ring.index_above(self.position).min(self.live_from);
            // Under the same lock, so that other subscribers cannot release these events first.
            state.ring.move_reader(&mut self.reader, self.next);
            drop(state);
            self.phase = Phase::Live;
            if self.position < floor {
                self.position = floor;
                lost = true;
            }
        } else if state.closed {
            drop(state);
            self.phase = Phase::Ended;
        } else {
            drop(state);
            let (events_max, bytes_max) = replaying.reserve_page();
            replaying.page = Some(self.replay.page(PageQuery {
                watch: self.watch.id(),
                after: self.position,
                reported_to: self.reported_to,
                last_events_at: replaying.last_events_at,
                events_max,
                bytes_max,
                authorizer: self.authorizer.clone(),
                plan: Arc::clone(&replaying.plan),
                retained: None,
            }));
        }
        if lost {
            self.report_loss();
        }
    }

    pub(super) fn apply_page(&mut self, page: Page) {
        let Phase::Replaying(replaying) = &mut self.phase else { return };
        replaying.page = None;
        let bytes: usize = page.events.iter().map(|event| event.memory_bytes()).sum();
        // Large frames count against the budget for unread deliveries instead.
        replaying.memory.resize(bytes.min(FULL_PAGE_BYTES));
        if replaying.retained_after.is_some() {
            replaying.retained_after = page.retained_after;
            self.ready.extend(page.events.into_iter().map(FeedItem::Event));
            return;
        }
        // Read events above the floor from the ring instead, to share their cached encodings.
        let end = replaying.last_events_at.unwrap_or_else(|| self.watch.state().ring.floor());
        let before = self.position;
        if let Some(trimmed_to) = page.trimmed_to {
            self.position = before.max(trimmed_to);
            self.report_loss();
        }
        self.reported_to = self.reported_to.max(page.reported_to);
        let upto = page.complete_to.min(end);
        for event in page.events {
            let position = event.cursor.position;
            if position > self.position && position <= upto {
                self.position = position;
                if self.authorizer.as_mut().is_none_or(|authorizer| authorizer.may_read(&event.topic)) {
                    self.ready.push_back(FeedItem::Event(event));
                }
            }
        }
        self.position = self.position.max(upto);
        if self.position == before && before < end {
            // The store lacks events that the ring evicted. Report a loss rather than retry forever.
            self.position = end;
            self.report_loss();
        }
    }
}
