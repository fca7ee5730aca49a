//! Decides which messages are traced.

use framegate_frame::Frame;

use super::Shared;
use crate::access::Principal;
use crate::trace::{MessageTrace, Share, TraceParent};
use crate::types::name::Name;

impl Shared {
    /// Returns whether tracing is on and the message has a sampled `traceparent`.
    #[inline]
    pub(crate) fn is_sampled(&self, frame: &Frame) -> bool {
        self.tracer.is_some() && TraceParent::of(frame, &self.headers).is_some()
    }

    /// Returns the publisher's share of the rate limit, if the message is sampled and within that limit.
    #[inline]
    pub(crate) fn admit_trace(&self, publisher: &Principal, frame: &Frame) -> Option<Share> {
        self.tracer.as_ref().filter(|_| self.is_sampled(frame))?.admit_message(publisher.name())
    }

    /// Starts the trace of a message that `admit_trace` has accepted.
    pub(crate) fn start_trace(&self, share: Share, vhost: &Name, frame: &Frame) -> Option<MessageTrace> {
        Some(MessageTrace::new(
            self.tracer.as_ref()?,
            share,
            TraceParent::of(frame, &self.headers)?,
            vhost,
            frame,
        ))
    }
}
