//! The flow control of a session, and the deliveries that it has sent.
//!
//! A window counts frames, so the client's window can stop a large message halfway.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use framegate_adaptor_api::session::{Held, Outbound};
use framegate_broker::Seq;

use super::codec::{Begin, Flow, Writer, descriptor, put_frame, put_frame_before};
use crate::limits::{AMQP10_LINKS_MAX, AMQP10_SESSION_WINDOW};

/// The size of a `transfer` frame without its payload, at most.
const TRANSFER_BYTES_MAX: usize = 48;
/// The server has no outgoing window. Some clients read this number as a signed one.
const OUTGOING_WINDOW: u32 = i32::MAX as u32;

/// An encoded message that is not yet, or not completely, in the output.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) head: Bytes,
    pub(super) body: Bytes,
    /// The position of a message that the broker has leased.
    pub(super) lease: Option<Seq>,
    /// Counts the message against the memory budget if it has to wait.
    pub(super) held: Held,
}

impl Outgoing {
    pub(super) fn new(head: Bytes, body: Bytes, lease: Option<Seq>) -> Self {
        Self { head, body, lease, held: Held::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.head.len() + self.body.len()
    }
}

/// A delivery from a queue whose outcome the client has not reported.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unsettled {
    pub(super) handle: u8,
    pub(super) seq: Seq,
    /// When a check for acknowledgement timeouts first saw it.
    pub(super) since: Option<Duration>,
}

/// The state of a link, for a `flow`.
#[derive(Debug, Clone, Copy)]
pub(super) struct LinkFlow {
    pub(super) handle: u8,
    pub(super) delivery_count: u32,
    pub(super) credit: u32,
    pub(super) drain: bool,
}

#[derive(Debug)]
struct Started {
    handle: u8,
    delivery_id: u32,
    is_settled: bool,
    message: Outgoing,
}

#[derive(Debug)]
pub(super) struct Transfers {
    pub(super) channel: u8,
    frame_max: usize,
    next_incoming_id: u32,
    /// The frames that have arrived since the server last announced its window.
    received: u32,
    next_outgoing_id: u32,
    /// The frames that the client can still take.
    window: u32,
    /// Unlike the ids on the wire, this one does not wrap.
    next_delivery_id: u64,
    /// The message that the window has stopped halfway.
    started: Option<Started>,
    pub(super) unsettled: BTreeMap<u64, Unsettled>,
}

impl Transfers {
    /// Answers the client's `begin`.
    pub(super) fn begin(channel: u8, begin: Begin, frame_max: usize, out: &mut Outbound) -> Self {
        put_frame(out.buffer(), channel.into(), descriptor::BEGIN, |fields| {
            fields.ushort(channel.into()).uint(0).uint(AMQP10_SESSION_WINDOW).uint(OUTGOING_WINDOW);
            fields.uint(AMQP10_LINKS_MAX - 1);
        });
        Self {
            channel,
            frame_max,
            next_incoming_id: begin.next_outgoing_id,
            received: 0,
            next_outgoing_id: 0,
            window: begin.incoming_window,
            next_delivery_id: 0,
            started: None,
            unsettled: BTreeMap::new(),
        }
    }

    /// Counts a `transfer` of the client. TCP limits what it can send, so the window is renewed unconditionally.
    pub(super) fn count_incoming(&mut self, out: &mut Outbound) {
        self.next_incoming_id = self.next_incoming_id.wrapping_add(1);
        self.received += 1;
        if self.received >= AMQP10_SESSION_WINDOW / 2 {
            self.put_flow(None, out);
        }
    }

    /// Applies the client's window. Returns whether that ends a stall.
    pub(super) fn update_window(&mut self, flow: &Flow, out: &mut Outbound) -> bool {
        let was_stalled = !self.is_ready();
        let in_flight = self.next_outgoing_id.wrapping_sub(flow.next_incoming_id.unwrap_or(0));
        self.window = flow.incoming_window.saturating_sub(in_flight);
        self.continue_started(out);
        was_stalled && self.started.is_none()
    }

    /// Returns whether a new delivery can start.
    pub(super) fn is_ready(&self) -> bool {
        self.window > 0 && self.started.is_none()
    }

    pub(super) fn is_sending(&self, handle: u8) -> bool {
        self.started.as_ref().is_some_and(|started| started.handle == handle)
    }

    /// Starts a delivery. The session must be [ready](Self::is_ready).
    pub(super) fn send(&mut self, handle: u8, is_settled: bool, message: Outgoing, out: &mut Outbound) {
        let id = self.next_delivery_id;
        self.next_delivery_id += 1;
        if let Some(seq) = message.lease.filter(|_| !is_settled) {
            self.unsettled.insert(id, Unsettled { handle, seq, since: None });
        }
        self.started = Some(Started { handle, delivery_id: id as u32, is_settled, message });
        self.continue_started(out);
    }

    /// Returns whether the whole message can be sent now.
    pub(super) fn fits(&self, message: &Outgoing) -> bool {
        self.is_ready() && message.len().div_ceil(self.frame_max - TRANSFER_BYTES_MAX) <= self.window as usize
    }

    fn continue_started(&mut self, out: &mut Outbound) {
        while self.window > 0
            && let Some(Started { handle, delivery_id, is_settled, message }) = &mut self.started
        {
            let bytes = message.len().min(self.frame_max - TRANSFER_BYTES_MAX);
            let has_more = bytes < message.len();
            put_frame_before(out.buffer(), self.channel.into(), descriptor::TRANSFER, bytes, |fields| {
                fields.uint((*handle).into()).uint(*delivery_id).binary(&delivery_id.to_be_bytes());
                fields.uint(0).bool(*is_settled).bool(has_more);
            });
            let head_bytes = bytes.min(message.head.len());
            out.put(&message.head[..head_bytes]);
            message.head.advance(head_bytes);
            out.put_bytes(message.body.split_to(bytes - head_bytes));
            self.window -= 1;
            self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
            if !has_more {
                self.started = None;
            }
        }
    }

    /// Removes and returns the next unsettled delivery from `first` to `last`, which are ids on the wire.
    pub(super) fn take_unsettled(&mut self, first: u32, last: u32) -> Option<Unsettled> {
        // An id on the wire stands for the nearest one with the same low bits.
        let next = self.next_delivery_id as i64;
        let start = next + i64::from(first.wrapping_sub(next as u32) as i32);
        let end = u64::try_from(start + i64::from(last.wrapping_sub(first))).ok()?;
        let id = *self.unsettled.range(start.max(0) as u64..=end).next()?.0;
        self.unsettled.remove(&id)
    }

    /// Forgets the deliveries of a link that has ended.
    pub(super) fn forget(&mut self, handle: u8) {
        self.unsettled.retain(|_, delivery| delivery.handle != handle);
        self.started.take_if(|started| started.handle == handle);
    }

    pub(super) fn put_flow(&mut self, link: Option<LinkFlow>, out: &mut Outbound) {
        self.received = 0;
        put_frame(out.buffer(), self.channel.into(), descriptor::FLOW, |fields| {
            fields.uint(self.next_incoming_id).uint(AMQP10_SESSION_WINDOW);
            fields.uint(self.next_outgoing_id).uint(OUTGOING_WINDOW);
            if let Some(link) = link {
                // `available` is left out, because the session does not know it.
                fields
                    .uint(link.handle.into())
                    .uint(link.delivery_count)
                    .uint(link.credit)
                    .null()
                    .bool(link.drain);
            }
        });
    }

    /// Settles the client's deliveries from `first` to `last`. `outcome` writes their state.
    pub(super) fn put_disposition(
        &self,
        (first, last): (u32, u32),
        out: &mut Outbound,
        outcome: impl FnOnce(&mut Writer<'_>),
    ) {
        put_frame(out.buffer(), self.channel.into(), descriptor::DISPOSITION, |fields| {
            outcome(fields.bool(true).uint(first).uint(last).bool(true));
        });
    }
}
