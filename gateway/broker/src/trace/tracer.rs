//! Buffers finished spans for the exporter, and counts those that are dropped.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use super::budget::{Budget, Share};
use super::span::Span;
use crate::limits::SPANS_BUFFERED_MAX;
use crate::lock::LockExt as _;

/// Collects the spans of all shards of a server. Clones share one buffer and one rate limit.
#[derive(Debug, Clone)]
pub struct Tracer {
    /// Only sampled messages take this lock.
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    started: Instant,
    /// Randomly seeded, so that a client cannot pick a name that shares another user's rate limit.
    hasher: RandomState,
    budget: Budget,
    finished: VecDeque<Span>,
    dropped: DroppedSpans,
}

/// The number of dropped spans since startup. A message that is not traced any further counts as one span.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DroppedSpans {
    /// Spans above the total rate or a user's rate.
    pub rate_limited: u64,
    /// Spans above a limit on finished or open spans.
    pub buffer_full: u64,
}

impl Tracer {
    /// Creates a tracer that records at most `spans_per_second` on average.
    #[must_use]
    pub fn new(spans_per_second: u64) -> Self {
        let state = State {
            started: Instant::now(),
            hasher: RandomState::new(),
            budget: Budget::new(spans_per_second),
            finished: VecDeque::new(),
            dropped: DroppedSpans::default(),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Takes at most `max` finished spans, oldest first, without waiting for more.
    #[must_use]
    pub fn drain(&self, max: usize) -> Vec<Span> {
        let mut state = self.state.locked();
        let count = max.min(state.finished.len());
        state.finished.drain(..count).collect()
    }

    /// Returns the number of dropped spans.
    #[must_use]
    pub fn dropped(&self) -> DroppedSpans {
        self.state.locked().dropped
    }

    /// Decides whether a sampled message of `user` is traced, and takes the permit for its publish span.
    pub(crate) fn admit_message(&self, user: &str) -> Option<Share> {
        let state = &mut *self.state.locked();
        let share = Share(state.hasher.hash_one(user) as u8);
        let is_admitted = state.budget.admit_message(share, state.started.elapsed());
        state.dropped.rate_limited += u64::from(!is_admitted);
        is_admitted.then_some(share)
    }

    pub(super) fn admit_span(&self, share: Share) -> bool {
        let state = &mut *self.state.locked();
        let is_admitted = state.budget.admit_span(share, state.started.elapsed());
        state.dropped.rate_limited += u64::from(!is_admitted);
        is_admitted
    }

    pub(super) fn push(&self, span: Span) {
        let mut state = self.state.locked();
        if state.finished.len() < SPANS_BUFFERED_MAX {
            state.finished.push_back(span);
        } else {
            state.dropped.buffer_full += 1;
        }
    }

    pub(super) fn count_overflow(&self) {
        self.state.locked().dropped.buffer_full += 1;
    }
}
