//! Operations in progress on one WebSocket.
//!
//! The broker may reply in any order, but responses are written in the order of their operations.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::{Outbound, Warnings};
use framegate_broker::{ConsumerId, Lease, Request, RequestId, Settle};
use serde::Serialize;
use serde_json::value::RawValue;

use super::write::{add_warnings, error, message};
use crate::http::batch::Label;
use crate::http::problem::Problem;
use crate::http::topic_info::PresenceRequest;
use crate::limits::INFLIGHT_MAX;

/// The position of a response in the output order.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot(u64);

/// A handle for sending the response to one operation. Later responses wait until it has been sent.
#[derive(Debug)]
#[must_use]
pub(super) struct Ticket {
    pub(super) slot: Slot,
    pub(super) id: Option<Box<RawValue>>,
    /// The subscription that the response names.
    pub(super) sub: Option<String>,
    pub(super) warnings: Warnings,
}

/// What to do with a broker reply.
#[derive(Debug)]
pub(super) enum Pending {
    Publish {
        ticket: Ticket,
        /// The events, if they were sent as an array.
        batch: Option<Vec<Label>>,
    },
    Settle {
        ticket: Ticket,
        /// The request, if it ends several leases.
        batch: Option<Box<Settle>>,
    },
    Prefetch(Ticket, ConsumerId),
    Presence {
        ticket: Ticket,
        request: Box<PresenceRequest>,
    },
    History {
        ticket: Ticket,
        reverse: bool,
        accept: Accept,
    },
    /// A step in starting a subscription.
    Subscribe {
        ticket: Ticket,
        consumer: ConsumerId,
        step: SubscribeStep,
    },
    ReplyQueue(ConsumerId),
    /// The publish of a `request` operation.
    Call {
        correlation_id: String,
    },
}

#[derive(Debug, Clone, Copy)]
pub(super) enum SubscribeStep {
    FindGroup,
    CreateGroup,
    /// Whether the new group lacks events from its requested start on.
    Consume {
        is_lost: bool,
    },
}

#[derive(Debug)]
struct Response {
    head: Vec<u8>,
    /// Follows `head`, and is written without a copy.
    segments: Vec<Bytes>,
}

#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// Responses from `first_slot` on. `None` is incomplete, and an empty response is skipped.
    responses: VecDeque<Option<Response>>,
    first_slot: u64,
    pending: HashMap<RequestId, Pending>,
    /// Topic subscriptions that the driver is starting.
    pending_feeds: HashMap<ConsumerId, Ticket>,
    last_request: u64,
    last_consumer: u32,
}

impl Pipeline {
    pub(super) fn reserve(&mut self, id: Option<Box<RawValue>>) -> Ticket {
        let slot = Slot(self.first_slot + self.responses.len() as u64);
        // Most clients have one operation in progress at a time.
        self.responses.reserve_exact(usize::from(self.responses.is_empty()));
        self.responses.push_back(None);
        Ticket { slot, id, sub: None, warnings: Warnings::default() }
    }

    /// Completes an operation with an encoded response, or with none if `response` is empty.
    pub(super) fn complete(&mut self, ticket: Ticket, response: Vec<u8>) {
        self.complete_segmented(ticket, response, Vec::new());
    }

    pub(super) fn complete_segmented(&mut self, ticket: Ticket, mut head: Vec<u8>, segments: Vec<Bytes>) {
        add_warnings(&mut head, &ticket.warnings);
        if let Some(slot) = self.responses.get_mut((ticket.slot.0 - self.first_slot) as usize) {
            *slot = Some(Response { head, segments });
        }
    }

    pub(super) fn respond(&mut self, ticket: Ticket, op: &str, members: impl Serialize) {
        let response = message(op, ticket.id.as_deref(), ticket.sub.as_deref(), members);
        self.complete(ticket, response);
    }

    /// Responds with `ok`, but only if the operation has an id.
    pub(super) fn succeed(&mut self, ticket: Ticket, members: impl Serialize) {
        if ticket.id.is_some() {
            self.respond(ticket, "ok", members);
        } else {
            self.complete(ticket, Vec::new());
        }
    }

    pub(super) fn fail(&mut self, ticket: Ticket, problem: impl Into<Problem>) {
        let response = error(ticket.id.as_deref(), ticket.sub.as_deref(), &problem.into());
        self.complete(ticket, response);
    }

    /// Writes the responses up to the first incomplete one.
    pub(super) fn flush(&mut self, out: &mut Outbound) {
        while let Some(Some(response)) = self.responses.front() {
            if !response.head.is_empty() {
                out.put(&response.head);
                for segment in &response.segments {
                    out.put_bytes(segment.clone());
                }
                out.end_packet();
            }
            self.responses.pop_front();
            self.first_slot += 1;
        }
    }

    /// Frees the space that a burst of operations has left, because subscribers are often idle afterwards.
    pub(super) fn shrink(&mut self) {
        self.responses.shrink_to_fit();
    }

    pub(super) fn is_written(&self, slot: Slot) -> bool {
        slot.0 < self.first_slot
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.responses.is_empty()
    }

    /// Returns the number of outstanding broker replies.
    pub(super) fn in_flight(&self) -> usize {
        self.pending.len() + self.pending_feeds.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.in_flight() >= INFLIGHT_MAX || self.responses.len() >= 2 * INFLIGHT_MAX
    }

    pub(super) fn submit(&mut self, request: Request, pending: Pending, out: &mut Outbound) {
        // A subscription must receive the events that its client publishes after it.
        if !self.pending_feeds.is_empty() && matches!(request, Request::Publish(_) | Request::Atomic(_)) {
            out.await_subscriptions();
        }
        self.submit_untracked(request, out);
        self.pending.insert(RequestId(self.last_request), pending);
    }

    /// Submits a request whose reply is ignored.
    pub(super) fn submit_untracked(&mut self, request: Request, out: &mut Outbound) {
        self.last_request += 1;
        out.request(RequestId(self.last_request), request);
    }

    /// Acknowledges auto-ack deliveries once the output has been written.
    pub(super) fn ack_after_write(&mut self, lease: Lease, out: &mut Outbound) {
        self.last_request += 1;
        out.ack_after_write(RequestId(self.last_request), lease);
    }

    pub(super) fn take_pending(&mut self, id: RequestId) -> Option<Pending> {
        self.pending.remove(&id)
    }

    pub(super) fn track_feed(&mut self, consumer: ConsumerId, ticket: Ticket) {
        self.pending_feeds.insert(consumer, ticket);
    }

    pub(super) fn take_feed(&mut self, consumer: ConsumerId) -> Option<Ticket> {
        let ticket = self.pending_feeds.remove(&consumer);
        // Most connections subscribe only once.
        self.pending_feeds.shrink_to_fit();
        ticket
    }

    pub(super) fn next_consumer(&mut self) -> ConsumerId {
        self.last_consumer += 1;
        ConsumerId(self.last_consumer)
    }
}

#[cfg(test)]
mod tests {
    use framegate_adaptor_api::session::Chunk;

    use super::*;

    #[test]
    fn responses_are_written_in_operation_order() {
        let mut pipeline = Pipeline::default();
        let mut out = Outbound::default();
        let [first, second, third] = [(); 3].map(|()| pipeline.reserve(None));
        let second_slot = second.slot;
        pipeline.complete(second, b"b".into());
        pipeline.flush(&mut out);
        assert!(out.take_chunks().is_empty());
        pipeline.succeed(first, ());
        pipeline.flush(&mut out);
        assert_eq!(out.take_chunks(), [Chunk::Bytes("b".into()), Chunk::EndPacket]);
        assert!(pipeline.is_written(second_slot) && !pipeline.is_written(third.slot));
        assert!(!pipeline.is_flushed());
    }
}
