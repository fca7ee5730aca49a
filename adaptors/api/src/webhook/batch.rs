//! Groups pending deliveries into requests.

use std::collections::VecDeque;
use std::time::Duration;

use framegate_broker::Delivery;
use tokio::time::Instant;

use super::endpoint::Payload;

/// Limits and encoding of requests that carry several events.
#[derive(Debug, Clone, Copy)]
pub struct Batching {
    pub(super) events_max: u32,
    bytes_max: usize,
    linger: Duration,
    pub(super) combine: fn(&[Delivery], &[Payload]) -> Payload,
}

impl Batching {
    /// Sends a batch when it reaches either limit, or when its first event has waited for `linger`.
    ///
    /// `combine` merges the encoded events into one payload.
    #[must_use]
    pub fn new(
        events_max: u32,
        bytes_max: usize,
        linger: Duration,
        combine: fn(&[Delivery], &[Payload]) -> Payload,
    ) -> Self {
        Self { events_max: events_max.max(1), bytes_max, linger, combine }
    }
}

/// Deliveries that have not been sent yet.
#[derive(Default)]
pub(super) struct UnsentDeliveries {
    /// Events of rejected batches, which are resent individually to find the one at fault.
    singles: VecDeque<Delivery>,
    pending: VecDeque<(Delivery, Instant)>,
    /// The group's newest event, which was fetched to overtake the others.
    pub(super) newest: Option<Delivery>,
}

pub(super) enum NextBatch {
    Ready(Vec<Delivery>),
    WaitUntil(Instant),
    Empty,
}

impl UnsentDeliveries {
    pub(super) fn push(&mut self, delivery: Delivery) {
        self.pending.push_back((delivery, Instant::now()));
    }

    pub(super) fn resend_individually(&mut self, batch: Vec<Delivery>) {
        self.singles.extend(batch);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.singles.is_empty() && self.pending.is_empty()
    }

    /// Returns whether an event waits for its first attempt.
    pub(super) fn has_untried(&self) -> bool {
        self.newest.is_some() || self.last_untried().is_some()
    }

    /// Takes out the newest event that waits for its first attempt.
    pub(super) fn take_untried(&mut self) -> Option<Delivery> {
        self.newest.take().or_else(|| Some(self.pending.remove(self.last_untried()?)?.0))
    }

    fn last_untried(&self) -> Option<usize> {
        self.pending.iter().rposition(|(delivery, _)| delivery.attempt == 1)
    }

    /// Takes the selected deliveries out.
    pub(super) fn extract(&mut self, is_selected: impl Fn(&Delivery) -> bool) -> Vec<Delivery> {
        let (mut selected, others): (Vec<_>, Vec<_>) = self.singles.drain(..).partition(&is_selected);
        self.singles = others.into();
        selected.extend(self.newest.take_if(|delivery| is_selected(delivery)));
        for (delivery, since) in std::mem::take(&mut self.pending) {
            if is_selected(&delivery) {
                selected.push(delivery);
            } else {
                self.pending.push_back((delivery, since));
            }
        }
        selected
    }

    pub(super) fn next_batch(&mut self, batching: Option<&Batching>, now: Instant) -> NextBatch {
        if let Some(delivery) = self.singles.pop_front() {
            return NextBatch::Ready(vec![delivery]);
        }
        let Some(&(_, oldest)) = self.pending.front() else { return NextBatch::Empty };
        let mut count = 1;
        if let Some(batching) = batching {
            let events_max = batching.events_max as usize;
            let mut bytes = 0;
            let fitting = self.pending.iter().take(events_max).take_while(|(delivery, _)| {
                bytes += delivery.frame.as_bytes().len();
                bytes <= batching.bytes_max
            });
            count = fitting.count().max(1);
            let is_full = count == events_max || count < self.pending.len();
            if !is_full && oldest + batching.linger > now {
                return NextBatch::WaitUntil(oldest + batching.linger);
            }
        }
        NextBatch::Ready(self.pending.drain(..count).map(|(delivery, _)| delivery).collect())
    }
}
