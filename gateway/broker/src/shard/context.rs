//! Services that every component may use: time, timers, ids, limits and metrics.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::ids::{DETACHED, IdGenerator};
use super::timers::{Timer, Timers};
use crate::access::Principal;
use crate::clock::{ClockOffset, Now};
use crate::shared::Shared;
use crate::types::ids::ConnectionId;

const WARNING_INTERVAL_MS: u64 = 1000;

/// Passed to a component for the duration of a call.
pub(crate) struct Context {
    pub(crate) now: Now,
    pub(crate) timers: Timers,
    pub(crate) ids: IdGenerator,
    pub(crate) shared: Arc<Shared>,
    /// The connection of the request in progress, or `DETACHED`.
    pub(crate) connection: ConnectionId,
    /// The user of the request in progress, if it has no connection and could create a definition or be refused.
    pub(crate) caller: Option<Box<Principal>>,
    next_warning_ms: HashMap<&'static str, u64>,
}

impl Context {
    pub(crate) fn new(shared: Arc<Shared>, now: Now) -> Self {
        Self {
            now,
            timers: Timers::default(),
            ids: IdGenerator::default(),
            shared,
            connection: DETACHED,
            caller: None,
            next_warning_ms: HashMap::new(),
        }
    }

    /// Sets the time. Broker time never decreases: after a small backward adjustment of the system clock, it
    /// stays constant until the clock has caught up.
    pub(crate) fn advance(&mut self, now: Now) {
        self.now = Now { wall_ms: now.wall_ms.max(self.now.wall_ms), mono_ms: now.mono_ms };
    }

    /// Returns service time: both clocks without the outages of this run. Deadlines that measure a client's
    /// inactivity use it, because a client cannot act during an outage.
    pub(crate) fn served(&self) -> Now {
        let outage_ms = self.timers.outage_ms;
        Now { wall_ms: self.now.wall_ms.saturating_sub(outage_ms), mono_ms: self.now.mono_ms - outage_ms }
    }

    pub(crate) fn clock_offset(&self) -> ClockOffset {
        ClockOffset(self.shared.clock_offset_ms.load(Ordering::Relaxed))
    }

    /// Returns broker time minus the time of the `CalendarClock`, for absolute times that clients supply.
    pub(crate) fn calendar_offset(&self) -> ClockOffset {
        ClockOffset(self.clock_offset().0 + self.shared.calendar.lead_ms().cast_signed())
    }

    /// Converts a deadline in broker time to monotonic time. A past deadline is due now.
    pub(crate) fn to_monotonic(&self, wall_ms: u64) -> u64 {
        self.now.mono_ms.saturating_add(wall_ms.saturating_sub(self.now.wall_ms))
    }

    pub(crate) fn schedule_after(&mut self, delay_ms: u64, timer: Timer) {
        let now = if timer.uses_service_time() { self.served() } else { self.now };
        self.timers.add(now.mono_ms.saturating_add(delay_ms), timer);
    }

    /// Limits per-message warnings to one of each kind per second. The metrics have the exact counts.
    pub(crate) fn should_warn(&mut self, kind: &'static str) -> bool {
        let next_ms = self.next_warning_ms.entry(kind).or_default();
        let is_due = *next_ms <= self.now.mono_ms;
        if is_due {
            *next_ms = self.now.mono_ms + WARNING_INTERVAL_MS;
        }
        is_due
    }
}
