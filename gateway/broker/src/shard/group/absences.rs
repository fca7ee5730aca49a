//! The members that have left a filtered group, and the events that wait for their return.
//!
//! A filtered group skips an event that matches no member. A member that reconnects, or is between two pulls, would
//! lose its events that way, so they are *held* for a while.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;

use framegate_frame::Frame;

use super::sticky;
use crate::limits::NOTICE_MS;
use crate::shard::consumer::Consumers;
use crate::shard::context::Context;
use crate::shard::ids::ConsumerKey;
use crate::shard::timers::Timer;
use crate::types::callback::contain;
use crate::types::group::Filter;
use crate::types::ids::QueueId;
use crate::types::message::Envelope;

/// How long an absence lasts, from the first event that is held for it.
const GRACE_MS: u64 = 30_000;
/// Beyond this number, a group forgets its oldest absence.
const ABSENCES_MAX: usize = 64;
/// The total size of the exported filters that a group keeps. Further absences match every event.
const FILTER_BYTES_MAX: usize = 4096;

#[derive(Default)]
struct Absence {
    /// The hash of the exported filter, or `None` for the unknown members before a restart.
    identity: Option<u64>,
    /// `None` matches every event.
    filter: Option<Arc<dyn Filter>>,
    filter_bytes: usize,
    /// The service time at which it ends. Set by the first held event.
    until_ms: Option<u64>,
    /// The member, while it may still hold the leases of its last pull.
    worker: Option<ConsumerKey>,
    /// Further periods of grace, which are granted only while the group is not paused.
    extensions: u64,
}

impl Absence {
    /// Starts a period of grace that lasts at least until `earliest_ms`. Another follows it if the member is
    /// still working.
    fn wait(&mut self, group: QueueId, earliest_ms: u64, consumers: &Consumers, ctx: &mut Context) {
        self.worker.take_if(|key| consumers.lease_count(*key) == 0);
        let until_ms = *self.until_ms.insert(earliest_ms.max(ctx.served().mono_ms + GRACE_MS));
        ctx.timers.add(until_ms, Timer::Absence(group));
    }
}

#[derive(Default)]
pub(super) struct Absences {
    entries: VecDeque<Absence>,
    /// `GROUP_GAP_MAX` bounds these offsets.
    held: BTreeSet<u64>,
    /// The service time until which a departed member may still be reading. It belongs to the group, because any
    /// member with the same filter ends an absence.
    reading_until_ms: u64,
}

impl Absences {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Waits for members with any filter, because filters are not stored. That holds every unmatched event and can
    /// pause a busy group, in which case the wait ends with the current period of grace.
    pub(super) fn on_restart(&mut self) {
        self.entries.push_back(Absence { extensions: NOTICE_MS / GRACE_MS - 1, ..Absence::default() });
    }

    /// Prolongs the next waits, because a member that has just left may still be reading.
    pub(super) fn expect_late_return(&mut self, ctx: &Context) {
        self.reading_until_ms = ctx.served().mono_ms + NOTICE_MS;
    }

    pub(super) fn on_leave(&mut self, key: ConsumerKey, filter: Option<Arc<dyn Filter>>) {
        let Some((identity, bytes)) = identify(filter.as_deref()) else { return };
        if let Some(index) = self.position(identity) {
            self.entries[index].worker = Some(key);
            return;
        }
        if self.entries.len() == ABSENCES_MAX {
            self.entries.pop_front();
        }
        let used: usize = self.entries.iter().map(|absence| absence.filter_bytes).sum();
        let (filter, filter_bytes) =
            if used + bytes <= FILTER_BYTES_MAX { (filter, bytes) } else { (None, 0) };
        self.entries.push_back(Absence {
            identity: Some(identity),
            filter,
            filter_bytes,
            until_ms: None,
            worker: Some(key),
            extensions: 0,
        });
    }

    /// Ends a member's absence, and returns the offsets to assign again.
    pub(super) fn on_join(&mut self, filter: Option<&dyn Filter>) -> BTreeSet<u64> {
        let index = identify(filter).and_then(|(identity, _)| self.position(identity));
        match index.and_then(|index| self.entries.remove(index)) {
            // Nothing was held for this member, so its every pull need not read the events of the others.
            Some(Absence { until_ms: None, .. }) => BTreeSet::new(),
            _ => mem::take(&mut self.held),
        }
    }

    /// Holds an event if an absent member may want it. Returns whether it did.
    pub(super) fn hold(
        &mut self,
        group: QueueId,
        offset: u64,
        envelope: &Envelope,
        frame: &Frame,
        consumers: &Consumers,
        ctx: &mut Context,
    ) -> bool {
        let mut is_wanted = false;
        for absence in &mut self.entries {
            if !accepts(absence.filter.as_deref(), envelope, frame) {
                continue;
            }
            is_wanted = true;
            if absence.until_ms.is_none() {
                let earliest_ms = absence.identity.map_or(0, |_| self.reading_until_ms);
                absence.wait(group, earliest_ms, consumers, ctx);
            }
        }
        is_wanted && self.held.insert(offset)
    }

    /// Ends the absences that are due, and returns the offsets to assign again.
    pub(super) fn expire(
        &mut self,
        group: QueueId,
        is_paused: bool,
        consumers: &Consumers,
        ctx: &mut Context,
    ) -> BTreeSet<u64> {
        let now_ms = ctx.served().mono_ms;
        for absence in &mut self.entries {
            let is_extended = absence.worker.is_some() || (absence.extensions > 0 && !is_paused);
            if is_extended && absence.until_ms.is_some_and(|until_ms| until_ms <= now_ms) {
                absence.extensions = absence.extensions.saturating_sub(1);
                absence.wait(group, now_ms, consumers, ctx);
            }
        }
        let before = self.entries.len();
        self.entries.retain(|absence| absence.until_ms.is_none_or(|until_ms| until_ms > now_ms));
        let is_waiting = self.entries.iter().any(|absence| absence.until_ms.is_some());
        if is_waiting && self.entries.len() == before { BTreeSet::new() } else { mem::take(&mut self.held) }
    }

    pub(super) fn discard(&mut self, offset: u64) {
        self.held.remove(&offset);
    }

    pub(super) fn discard_below(&mut self, floor: u64) {
        self.held = self.held.split_off(&floor);
    }

    #[cfg(test)]
    pub(super) fn held(&self) -> &BTreeSet<u64> {
        &self.held
    }

    fn position(&self, identity: u64) -> Option<usize> {
        self.entries.iter().position(|absence| absence.identity == Some(identity))
    }
}

/// Applies a member's filter. An event that no filter accepts is skipped for good, so one that panics accepts it.
pub(super) fn accepts(filter: Option<&dyn Filter>, envelope: &Envelope, frame: &Frame) -> bool {
    filter.is_none_or(|filter| contain("group filter", || filter.matches(envelope, frame)).unwrap_or(true))
}

/// Returns the hash and size of a filter's text. Without one, the member cannot be recognized when it returns.
fn identify(filter: Option<&dyn Filter>) -> Option<(u64, usize)> {
    let text = filter.map_or(Some(String::new()), |filter| contain("group filter", || filter.export())?)?;
    Some((sticky::hash_bytes(text.as_bytes()), text.len()))
}
