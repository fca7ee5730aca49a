//! Outgoing effects and replies.
//!
//! An effect can have a *gate*: the LSN that must be durable before it is sent. Replies and confirms of one
//! connection stay in order, so a gated one delays those after it. Deliveries bypass that order,
//! unless one of them has a gate itself. The confirm of a publish to a topic engine also waits for its receipt.
//!
//! A *receipt* holds the engine's answer. A *call* is a request that is made without a connection.
//!
//! On a shared store such as JetStream, a delivery also waits here until its message is durable. Hiding the message
//! in its queue instead would change the effect of a TTL of 0, of length limits, and of a get after a publish.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;

use framegate_storage::Lsn;
use tokio::sync::oneshot;

use super::command::{Peer, ReplyTo};
use super::flow_control::FlowControl;
use super::ids::{AnswerTo, ConsumerKey, DETACHED, IdMap};
use super::log::ShardLog;
use crate::access::Principal;
use crate::shared::mailbox;
use crate::types::error::BrokerError;
use crate::types::external::Receipt;
use crate::types::ids::{ConnectionId, ConsumerId, RequestId, Token};
use crate::types::message::Delivery;
use crate::types::request::{Effect, Reply};

/// Bounds the memory that a small batch wastes when it follows a large one.
const PREALLOCATED_EFFECTS_MAX: usize = 256;

struct GatedEffect {
    gate: Lsn,
    receipt: Option<Receipt>,
    effect: Effect,
}

impl GatedEffect {
    fn is_ready(&self, durable: Lsn) -> bool {
        self.gate <= durable && self.receipt.as_ref().is_none_or(|receipt| receipt.get().is_some())
    }

    /// Returns the effect, or a refusal in place of a confirm that the engine did not give.
    fn resolve(self) -> Effect {
        match (self.receipt.as_ref().and_then(|receipt| receipt.get()), self.effect) {
            (Some(Err(error)), Effect::Confirmed { upto }) => {
                Effect::Refused { id: upto, error: error.clone() }
            }
            (Some(Err(error)), Effect::Reply(id, _)) => Effect::Reply(id, Err(error.clone())),
            (Some(Ok(position)), Effect::Reply(id, Ok(Reply::Published(mut published)))) => {
                position.describe(&mut published);
                Effect::Reply(id, Ok(Reply::Published(published)))
            }
            (_, effect) => effect,
        }
    }
}

struct ConnectionOutbox {
    peer: Peer,
    /// `None` for the detached connection, and after a storage failure.
    sender: Option<mailbox::Sender<Vec<Effect>>>,
    /// Sent at the end of the pass.
    ready: Vec<Effect>,
    /// The size of the previous batch, which predicts the next one.
    last_batch_len: u16,
    gated: VecDeque<GatedEffect>,
    /// While set, deliveries wait for this LSN in `gated`, so that they stay in order.
    delivery_gate: Option<Lsn>,
    /// The number of effects in `gated` that have a receipt.
    receipts: usize,
    /// Consumers whose start is confirmed by a reply in `gated`.
    starting: Vec<(RequestId, ConsumerId)>,
    /// Only publishers receive flow control notifications.
    has_published: bool,
    close_reason: Option<Box<str>>,
    /// Whether the connection ends without a clean close.
    is_lost: bool,
}

impl ConnectionOutbox {
    /// Returns the index of the first gated effect that depends on an engine. Deliveries go ahead of it.
    fn first_receipt(&self) -> Option<usize> {
        if self.receipts == 0 {
            return None;
        }
        self.gated.iter().position(|gated| gated.receipt.is_some())
    }

    fn begin_batch(&mut self, id: ConnectionId, to_flush: &mut Vec<ConnectionId>) {
        if self.ready.is_empty() {
            to_flush.push(id);
            self.ready.reserve(self.last_batch_len.into());
        }
    }

    /// Adds an effect to this pass's batch. Consecutive confirms merge, because they are cumulative.
    fn push(&mut self, id: ConnectionId, effect: Effect, to_flush: &mut Vec<ConnectionId>) {
        self.begin_batch(id, to_flush);
        match (&effect, self.ready.last_mut()) {
            (Effect::Confirmed { upto }, Some(Effect::Confirmed { upto: last })) => *last = *upto,
            _ => self.ready.push(effect),
        }
    }
}

struct GatedReply {
    gate: Lsn,
    call: u64,
    result: Result<Reply, BrokerError>,
}

/// The outboxes of all connections and pending calls.
#[derive(Default)]
pub(crate) struct Outboxes {
    /// Boxed, because up to half of the table's slots are empty.
    connections: IdMap<ConnectionId, Box<ConnectionOutbox>>,
    to_flush: Vec<ConnectionId>,
    /// Connections that have gated effects.
    gated: BTreeSet<ConnectionId>,
    calls: IdMap<u64, ReplyTo>,
    /// The users of the pending calls that may read messages, but not every topic.
    call_readers: IdMap<u64, Arc<Principal>>,
    last_call: u64,
    has_cancelled_calls: bool,
    gated_replies: VecDeque<GatedReply>,
    flush_listeners: Vec<oneshot::Sender<()>>,
}

impl Outboxes {
    pub(crate) fn add_connection(
        &mut self,
        id: ConnectionId,
        peer: Peer,
        sender: Option<mailbox::Sender<Vec<Effect>>>,
    ) {
        let outbox = ConnectionOutbox {
            peer,
            sender,
            ready: Vec::new(),
            last_batch_len: 0,
            gated: VecDeque::new(),
            delivery_gate: None,
            receipts: 0,
            starting: Vec::new(),
            has_published: false,
            close_reason: None,
            is_lost: false,
        };
        self.connections.insert(id, Box::new(outbox));
    }

    pub(crate) fn remove_connection(&mut self, id: ConnectionId) {
        self.connections.remove(&id);
        self.gated.remove(&id);
    }

    pub(crate) fn peer(&self, id: ConnectionId) -> Option<&Peer> {
        self.connections.get(&id).map(|outbox| &outbox.peer)
    }

    /// Returns all client connections, in arbitrary order.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (ConnectionId, &Peer)> {
        self.connections.iter().filter(|(id, _)| **id != DETACHED).map(|(id, outbox)| (*id, &outbox.peer))
    }

    /// Counts the connections, except those of the server's own tasks.
    pub(crate) fn client_count(&self) -> usize {
        let is_client = |peer: &Peer| peer.principal.as_ref().is_none_or(|user| !user.load().is_internal());
        self.peers().filter(|(_, peer)| is_client(peer)).count()
    }

    pub(crate) fn close_reason(&self, id: ConnectionId) -> Option<&str> {
        self.connections.get(&id)?.close_reason.as_deref()
    }

    pub(crate) fn set_close_reason(&mut self, id: ConnectionId, reason: String) {
        if let Some(outbox) = self.connections.get_mut(&id) {
            outbox.close_reason = Some(reason.into());
        }
    }

    pub(crate) fn is_lost(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(|outbox| outbox.is_lost)
    }

    pub(crate) fn set_lost(&mut self, id: ConnectionId) {
        if let Some(outbox) = self.connections.get_mut(&id) {
            outbox.is_lost = true;
        }
    }

    /// Sends a delivery at the end of this pass, ahead of any gated replies, unless deliveries are delayed.
    pub(crate) fn push(&mut self, id: ConnectionId, effect: Effect) {
        let Some(outbox) = self.connections.get_mut(&id) else { return };
        match outbox.delivery_gate {
            None => outbox.push(id, effect, &mut self.to_flush),
            Some(gate) => {
                let index = outbox.first_receipt().unwrap_or(outbox.gated.len());
                outbox.gated.insert(index, GatedEffect { gate, receipt: None, effect });
            }
        }
    }

    /// Like `push`, but moves the delivery straight into the batch.
    #[inline(always)]
    pub(crate) fn push_delivery(&mut self, id: ConnectionId, delivery: Delivery) {
        match self.connections.get_mut(&id).filter(|outbox| outbox.delivery_gate.is_none()) {
            Some(outbox) => {
                outbox.begin_batch(id, &mut self.to_flush);
                // Unlike `push`, this reserves the space first, and builds the effect in it.
                outbox.ready.extend(std::iter::once(delivery).map(Effect::Delivery));
            }
            None => self.push(id, Effect::Delivery(delivery)),
        }
    }

    /// Delays a connection's further deliveries until `gate`, which is zero or not durable yet.
    pub(crate) fn delay_deliveries(&mut self, id: ConnectionId, gate: Lsn) {
        if gate > Lsn(0)
            && let Some(outbox) = self.connections.get_mut(&id)
        {
            outbox.delivery_gate = outbox.delivery_gate.max(Some(gate));
            self.gated.insert(id);
        }
    }

    /// Sends an effect once `gate` is durable and all earlier gated effects have been sent.
    pub(crate) fn push_ordered(&mut self, id: ConnectionId, gate: Lsn, effect: Effect, log: &ShardLog) {
        let Some(outbox) = self.connections.get_mut(&id) else { return };
        if gate <= log.durable_lsn() && outbox.gated.is_empty() {
            return outbox.push(id, effect, &mut self.to_flush);
        }
        // A block becomes durable as a whole, so merging its confirms delays none of them.
        if let Effect::Confirmed { upto } = &effect
            && let Some(GatedEffect {
                gate: last_gate,
                receipt: None,
                effect: Effect::Confirmed { upto: last },
            }) = outbox.gated.back_mut()
            && *last_gate >= gate.min(log.open_lsn())
        {
            *last = *upto;
            *last_gate = gate.max(*last_gate);
            return;
        }
        // An effect is large, and many connections never wait for more than one.
        outbox.gated.reserve_exact(usize::from(outbox.gated.is_empty()));
        outbox.gated.push_back(GatedEffect { gate, receipt: None, effect });
        self.gated.insert(id);
    }

    /// Like `push_ordered`, for a confirm that also waits for an engine's answer. Returns `true` if that is
    /// already there and no earlier effect waits, in which case the caller must call `release_up_to`.
    pub(crate) fn push_after_receipt(
        &mut self,
        id: ConnectionId,
        gate: Lsn,
        effect: Effect,
        receipt: Receipt,
    ) -> bool {
        let Some(outbox) = self.connections.get_mut(&id) else { return false };
        let is_due = outbox.gated.is_empty() && receipt.get().is_some();
        outbox.gated.push_back(GatedEffect { gate, receipt: Some(receipt), effect });
        outbox.receipts += 1;
        self.gated.insert(id);
        is_due
    }

    /// Returns `true` if the reply to `to` will be gated. `release_up_to` then reports when the consumer may
    /// start, so that no delivery overtakes that reply.
    pub(crate) fn defer_consumer_start(
        &mut self,
        to: AnswerTo,
        consumer: ConsumerId,
        has_gate: bool,
    ) -> bool {
        let AnswerTo::Request(id, request) = to else { return false };
        let Some(outbox) =
            self.connections.get_mut(&id).filter(|outbox| has_gate || !outbox.gated.is_empty())
        else {
            return false;
        };
        outbox.starting.push((request, consumer));
        true
    }

    /// Subscribes a connection to flow control notifications, and sends the first one if it applies.
    pub(crate) fn register_publisher(&mut self, id: ConnectionId, flow_control: &FlowControl) {
        if let Some(outbox) = self.connections.get_mut(&id)
            && !mem::replace(&mut outbox.has_published, true)
            && flow_control.is_blocked()
        {
            outbox.push(id, Effect::Blocked(true), &mut self.to_flush);
        }
    }

    pub(crate) fn notify_publishers(&mut self, blocked: bool) {
        for (id, outbox) in self.connections.iter_mut().filter(|(_, outbox)| outbox.has_published) {
            outbox.push(*id, Effect::Blocked(blocked), &mut self.to_flush);
        }
    }

    pub(crate) fn register_call(&mut self, reply: ReplyTo) -> AnswerTo {
        self.last_call += 1;
        self.calls.insert(self.last_call, reply);
        AnswerTo::Call(self.last_call)
    }

    /// Records the user of a call that may read messages. A connection has its own.
    pub(crate) fn set_reader(&mut self, to: AnswerTo, principal: &Principal, vhost: &str) {
        if let AnswerTo::Call(call) = to
            && !principal.may_receive_all(vhost)
        {
            self.call_readers.insert(call, Arc::new(principal.clone()));
        }
    }

    /// Returns the user who gets the messages in a reply, unless it is known to be unrestricted.
    pub(crate) fn reader(&self, to: AnswerTo) -> Option<Arc<Principal>> {
        match to {
            AnswerTo::Request(connection, _) => self.connection_reader(connection),
            AnswerTo::Call(call) => self.call_readers.get(&call).cloned(),
            AnswerTo::Discard => None,
        }
    }

    pub(crate) fn connection_reader(&self, id: ConnectionId) -> Option<Arc<Principal>> {
        Some(self.peer(id)?.principal.as_ref()?.load_full())
    }

    /// Replies to a call now. If the caller has stopped waiting, returns the tokens of the reply's messages.
    pub(crate) fn complete_call(&mut self, call: u64, result: Result<Reply, BrokerError>) -> Vec<Token> {
        self.call_readers.remove(&call);
        match self.calls.remove(&call).and_then(|caller| caller.send(result).err()) {
            Some(Ok(Reply::Fetched { messages, .. })) => messages.iter().filter_map(|m| m.token).collect(),
            _ => Vec::new(),
        }
    }

    /// Replies to a call once `gate` is durable.
    pub(crate) fn complete_call_after(&mut self, call: u64, gate: Lsn, result: Result<Reply, BrokerError>) {
        self.gated_replies.push_back(GatedReply { gate, call, result });
    }

    /// Returns whether a reply would be received. A connection counts as waiting until it disconnects.
    pub(crate) fn is_caller_waiting(&self, to: AnswerTo) -> bool {
        match to {
            AnswerTo::Call(call) => self.calls.get(&call).is_some_and(|reply| !reply.is_closed()),
            AnswerTo::Request(..) | AnswerTo::Discard => true,
        }
    }

    /// Drops the gated replies of cancelled calls, which would pile up while the disk is stalled. A reply with messages
    /// stays, because they are requeued when it is released.
    pub(crate) fn drop_cancelled_replies(&mut self) {
        self.gated_replies.retain(|GatedReply { call, result, .. }| {
            let is_kept = matches!(result, Ok(Reply::Fetched { .. }))
                || self.calls.get(call).is_some_and(|reply| !reply.is_closed());
            if !is_kept {
                self.calls.remove(call);
                self.call_readers.remove(call);
            }
            is_kept
        });
    }

    pub(crate) fn note_cancelled_call(&mut self) {
        self.has_cancelled_calls = true;
    }

    /// Returns whether a call was cancelled since the last check.
    pub(crate) fn take_cancelled_flag(&mut self) -> bool {
        mem::take(&mut self.has_cancelled_calls)
    }

    /// Releases the effects whose gates are durable. Returns the consumers that may now start, and adds the messages
    /// of cancelled calls to `unread`.
    pub(crate) fn release_up_to(&mut self, lsn: Lsn, unread: &mut Vec<Token>) -> Vec<ConsumerKey> {
        while let Some(reply) = self.gated_replies.pop_front_if(|reply| reply.gate <= lsn) {
            unread.append(&mut self.complete_call(reply.call, reply.result));
        }
        let mut started = Vec::new();
        self.gated.retain(|&id| {
            let Some(outbox) = self.connections.get_mut(&id) else { return false };
            while let Some(gated) = outbox.gated.pop_front_if(|gated| gated.is_ready(lsn)) {
                outbox.receipts -= usize::from(gated.receipt.is_some());
                let effect = gated.resolve();
                if let Effect::Reply(request, _) = &effect
                    && let Some(index) = outbox.starting.iter().position(|(start, _)| start == request)
                {
                    started.push((id, outbox.starting.swap_remove(index).1));
                }
                outbox.push(id, effect, &mut self.to_flush);
            }
            outbox
                .delivery_gate
                .take_if(|_| outbox.gated.front().is_none_or(|gated| gated.receipt.is_some()));
            !outbox.gated.is_empty()
        });
        started
    }

    /// Notifies `listener` when the effects of this pass are flushed.
    pub(crate) fn notify_on_flush(&mut self, listener: oneshot::Sender<()>) {
        self.flush_listeners.push(listener);
    }

    /// Sends each connection the effects of this pass as one batch.
    pub(crate) fn flush(&mut self) {
        for id in self.to_flush.drain(..) {
            let Some(outbox) = self.connections.get_mut(&id) else { continue };
            let effects = mem::take(&mut outbox.ready);
            outbox.last_batch_len = effects.len().min(PREALLOCATED_EFFECTS_MAX) as u16;
            if let Some(sender) = &outbox.sender {
                // If the receiver was dropped, a disconnect command follows.
                sender.send(effects);
            }
        }
        for listener in self.flush_listeners.drain(..) {
            let _ = listener.send(());
        }
    }

    /// Discards all effects, closes every connection's channel and fails every call.
    pub(crate) fn fail_all(&mut self) {
        for outbox in self.connections.values_mut() {
            outbox.sender = None;
            outbox.ready.clear();
            outbox.gated.clear();
            outbox.receipts = 0;
        }
        for (_, reply) in self.calls.drain() {
            let _ = reply.send(Err(BrokerError::StorageFailed));
        }
        self.call_readers.clear();
        self.gated_replies.clear();
    }

    /// Removes a call's reply that waits for the log.
    #[cfg(test)]
    pub(crate) fn take_gated_reply(&mut self, to: AnswerTo) -> Option<Result<Reply, BrokerError>> {
        let AnswerTo::Call(call) = to else { return None };
        let index = self.gated_replies.iter().position(|reply| reply.call == call)?;
        self.calls.remove(&call);
        self.gated_replies.remove(index).map(|reply| reply.result)
    }

    #[cfg(test)]
    pub(crate) fn ready_effects(&self, id: ConnectionId) -> &[Effect] {
        self.connections.get(&id).map_or(&[], |outbox| &outbox.ready)
    }

    #[cfg(test)]
    pub(crate) fn gated_effects(&self, id: ConnectionId) -> Option<impl Iterator<Item = &Effect>> {
        self.connections.get(&id).map(|outbox| outbox.gated.iter().map(|gated| &gated.effect))
    }
}
