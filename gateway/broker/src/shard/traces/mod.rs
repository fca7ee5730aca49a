//! Follows traced messages through queues and consumer groups, and records their spans.
//!
//! While a handler distributes a traced message, that message is *active*, and each new copy joins its trace. Later
//! hooks find the copy by its position, so they never read its frame. Without traced messages, a hook is one branch.

mod table;

use std::sync::Arc;

use framegate_storage::Lsn;

use self::table::{CopyTable, Location, TracedCopy};
use super::context::Context;
use crate::limits::{SPANS_BUFFERED_MAX, TRACED_COPIES_MAX};
use crate::record::SeqSet;
use crate::trace::{Destination, MessageTrace, Operation};
use crate::types::ids::QueueId;

/// The traced message that is being distributed.
pub(crate) struct Active {
    trace: Arc<MessageTrace>,
    copies: usize,
}

/// A span that ends when the log is durable up to `gate`.
struct GatedSpan {
    trace: Arc<MessageTrace>,
    operation: Operation<'static>,
    destination: Destination,
    start_ms: u64,
    gate: Lsn,
}

#[derive(Default)]
pub(crate) struct Traces {
    active: Option<Active>,
    copies: CopyTable,
    gated: Vec<GatedSpan>,
}

impl Traces {
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    #[inline]
    pub(crate) fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    /// Makes a new message the active one, until `leave`.
    pub(crate) fn enter_new(&mut self, trace: MessageTrace) {
        self.active = Some(Active { trace: Arc::new(trace), copies: 0 });
    }

    /// Makes a stored message the active one. The caller passes the result to `leave`, because a publish can
    /// dead-letter other messages.
    #[inline]
    pub(crate) fn enter(&mut self, source: Location) -> Option<Active> {
        let entered =
            self.copies.get_mut(source).map(|copy| Active { trace: Arc::clone(&copy.trace), copies: 0 });
        std::mem::replace(&mut self.active, entered)
    }

    #[inline]
    pub(crate) fn leave(&mut self, outer: Option<Active>) {
        self.active = outer;
    }

    /// Names the active message in its spans, which is a job.
    pub(crate) fn set_job_id(&self, id: &str) {
        if let Some(active) = &self.active {
            active.trace.set_job_id(id);
        }
    }

    /// Records a span without a duration for the active message.
    pub(crate) fn record(
        &self,
        operation: Operation<'_>,
        destination: &Destination,
        error: Option<&'static str>,
        ctx: &Context,
    ) {
        if let Some(active) = &self.active {
            active.trace.record(operation, destination, (now_ms(ctx), now_ms(ctx)), error);
        }
    }

    /// Starts a span for the active message that ends when `gate` becomes durable.
    pub(crate) fn record_until(
        &mut self,
        gate: Lsn,
        operation: Operation<'static>,
        destination: Destination,
        ctx: &Context,
    ) {
        let Some(Active { trace, .. }) = &self.active else { return };
        if self.gated.len() >= SPANS_BUFFERED_MAX {
            return trace.count_overflow();
        }
        self.gated.push(GatedSpan {
            trace: Arc::clone(trace),
            operation,
            destination,
            start_ms: now_ms(ctx),
            gate,
        });
    }

    pub(crate) fn on_durable(&mut self, lsn: Lsn, ctx: &Context) {
        for span in self.gated.extract_if(.., |span| span.gate <= lsn) {
            span.trace.record(span.operation, &span.destination, (span.start_ms, now_ms(ctx)), None);
        }
    }

    /// Starts the wait of a copy of the active message.
    pub(crate) fn add_copy(
        &mut self,
        location: Location,
        destination: impl FnOnce() -> Destination,
        ctx: &Context,
    ) {
        let Some(active) = &mut self.active else { return };
        if active.copies >= TRACED_COPIES_MAX {
            return active.trace.count_overflow();
        }
        active.copies += 1;
        self.copies.insert(location, TracedCopy::new(Arc::clone(&active.trace), destination(), now_ms(ctx)));
    }

    #[cold]
    pub(crate) fn start_delivery(&mut self, location: Location, ctx: &Context) {
        if let Some(copy) = self.copies.get_mut(location) {
            copy.start_delivery(now_ms(ctx));
        }
    }

    /// Ends the deliveries that are still open with an error. Their messages wait again.
    #[cold]
    pub(crate) fn fail_deliveries(
        &mut self,
        queue: QueueId,
        seqs: &SeqSet,
        error: &'static str,
        ctx: &Context,
    ) {
        for location in self.find(queue, seqs) {
            if let Some(copy) = self.copies.get_mut(location) {
                copy.end_delivery(Some(error), now_ms(ctx));
            }
        }
    }

    /// Follows a message that waits at a new position, such as a job before its retry.
    pub(crate) fn on_requeued(&mut self, from: Location, to: Location, ctx: &Context) {
        if let Some(mut copy) = self.copies.remove(from) {
            copy.end_delivery(Some("requeued"), now_ms(ctx));
            self.copies.insert(to, copy);
        }
    }

    pub(crate) fn on_dead_lettered(
        &mut self,
        location: Location,
        error: Option<&'static str>,
        ctx: &Context,
    ) {
        if let Some(copy) = self.copies.remove(location) {
            copy.finish(Operation::DeadLetter, error, now_ms(ctx));
        }
    }

    /// Ends the spans of removed messages. `error` is set if they were discarded.
    #[cold]
    pub(crate) fn remove(
        &mut self,
        queue: QueueId,
        seqs: &SeqSet,
        error: Option<&'static str>,
        ctx: &Context,
    ) {
        self.finish(self.find(queue, seqs), error, ctx);
    }

    /// Ends the spans of all messages below the position `end`, which were discarded.
    pub(crate) fn discard_below(&mut self, queue: QueueId, end: u64, reason: &'static str, ctx: &Context) {
        let locations = self.copies.find(queue, 0..end).collect();
        self.finish(locations, Some(reason), ctx);
    }

    fn finish(&mut self, locations: Vec<Location>, error: Option<&'static str>, ctx: &Context) {
        for copy in locations.into_iter().filter_map(|location| self.copies.remove(location)) {
            copy.finish(Operation::Discard, error, now_ms(ctx));
        }
    }

    fn find(&self, queue: QueueId, seqs: &SeqSet) -> Vec<Location> {
        seqs.runs().iter().flat_map(|&(first, len)| self.copies.find(queue, first..first + len)).collect()
    }
}

/// Returns system time, which the spans of other services use too.
fn now_ms(ctx: &Context) -> u64 {
    ctx.clock_offset().to_system(ctx.now.wall_ms)
}
