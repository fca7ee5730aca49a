//! The bounded table of traced messages in queues and consumer groups.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::limits::TRACED_MESSAGES_MAX;
use crate::trace::{Destination, MessageTrace, Operation, Share};
use crate::types::ids::{QueueId, Seq};

pub(super) type Location = (QueueId, Seq);

/// One copy of a traced message. It always has an open span, which is either a wait or a delivery.
pub(super) struct TracedCopy {
    pub(super) trace: Arc<MessageTrace>,
    destination: Destination,
    since_ms: u64,
    attempts: u32,
    is_leased: bool,
}

impl TracedCopy {
    pub(super) fn new(trace: Arc<MessageTrace>, destination: Destination, now_ms: u64) -> Self {
        Self { trace, destination, since_ms: now_ms, attempts: 0, is_leased: false }
    }

    pub(super) fn start_delivery(&mut self, now_ms: u64) {
        self.end_delivery(Some("abandoned"), now_ms);
        self.end_span(Operation::Wait, None, now_ms);
        self.attempts = self.attempts.saturating_add(1);
        self.is_leased = true;
    }

    /// Ends the delivery, if there is one, and starts another wait.
    pub(super) fn end_delivery(&mut self, error: Option<&'static str>, now_ms: u64) {
        if std::mem::take(&mut self.is_leased) {
            self.end_span(Operation::Deliver { attempt: self.attempts }, error, now_ms);
        }
    }

    /// Ends the open span. If the message has left with an error or as a dead letter, `exit` is recorded too.
    pub(super) fn finish(mut self, exit: Operation<'_>, error: Option<&'static str>, now_ms: u64) {
        self.end_delivery(error, now_ms);
        // A message that leaves at the end of a delivery has not waited again.
        if self.attempts == 0 || self.since_ms < now_ms {
            self.end_span(Operation::Wait, None, now_ms);
        }
        if error.is_some() || matches!(exit, Operation::DeadLetter) {
            self.end_span(exit, error, now_ms);
        }
    }

    fn end_span(&mut self, operation: Operation<'_>, error: Option<&'static str>, now_ms: u64) {
        self.trace.record(operation, &self.destination, (self.since_ms, now_ms), error);
        self.since_ms = now_ms;
    }
}

#[derive(Default)]
pub(super) struct CopyTable {
    /// Each copy with its key in `by_age`.
    copies: BTreeMap<Location, (u64, TracedCopy)>,
    by_age: BTreeMap<Share, BTreeMap<u64, Location>>,
    inserted: u64,
}

impl CopyTable {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    pub(super) fn get_mut(&mut self, location: Location) -> Option<&mut TracedCopy> {
        self.copies.get_mut(&location).map(|(_, copy)| copy)
    }

    pub(super) fn find(&self, queue: QueueId, seqs: Range<u64>) -> impl Iterator<Item = Location> {
        self.copies.range((queue, Seq(seqs.start))..(queue, Seq(seqs.end))).map(|(location, _)| *location)
    }

    pub(super) fn insert(&mut self, location: Location, copy: TracedCopy) {
        self.remove(location);
        if self.copies.len() >= TRACED_MESSAGES_MAX
            && let Some(evicted) = self.evict()
        {
            evicted.trace.count_overflow();
        }
        self.inserted += 1;
        self.by_age.entry(copy.trace.share()).or_default().insert(self.inserted, location);
        self.copies.insert(location, (self.inserted, copy));
    }

    pub(super) fn remove(&mut self, location: Location) -> Option<TracedCopy> {
        let (number, copy) = self.copies.remove(&location)?;
        self.by_age.get_mut(&copy.trace.share())?.remove(&number);
        Some(copy)
    }

    /// Removes the oldest copy of the user who has the most, so that one user's backlog ends no other's traces.
    fn evict(&mut self) -> Option<TracedCopy> {
        let largest = self.by_age.values().max_by_key(|locations| locations.len())?;
        let oldest = *largest.values().next()?;
        self.remove(oldest)
    }
}

#[cfg(test)]
mod tests {
    use framegate_frame::{Frame, FrameKind, Limits};

    use super::*;
    use crate::trace::{TraceParent, Tracer};
    use crate::types::headers::HeaderTable;
    use crate::types::name::Name;

    #[test]
    fn full_table_evicts_the_oldest_copy_of_the_user_with_the_most() {
        let text = format!("00-{:032x}-{:016x}-01", 1, 2);
        let frame =
            Frame::build(FrameKind::Event, [("traceparent", text.as_str())], b"", &Limits::GATEWAY).unwrap();
        let parent = TraceParent::of(&frame, &HeaderTable::default()).unwrap();
        let tracer = Tracer::new(1);
        let mut table = CopyTable::default();
        let queue = QueueId(1);
        for seq in 0..=TRACED_MESSAGES_MAX as u64 {
            let trace =
                MessageTrace::new(&tracer, Share(u8::from(seq > 0)), parent, &Name::default(), &frame);
            table.insert((queue, Seq(seq)), TracedCopy::new(Arc::new(trace), Destination::new("q"), 0));
        }
        assert_eq!(table.find(queue, 0..3).collect::<Vec<_>>(), [(queue, Seq(0)), (queue, Seq(2))]);
        assert_eq!(tracer.dropped().buffer_full, 1);
    }
}
