//! The acknowledgements that wait for the broker. They are sent in the order of their requests.

use std::collections::VecDeque;

use framegate_adaptor_api::broker::RequestId;

use super::request::FIRST_NUMBERED;
use crate::codec::{Ack, Fault};

/// Reading pauses while this many wait.
const WAITING_MAX: usize = 8192;
/// The capacity that an empty list keeps.
const IDLE_CAPACITY_MAX: usize = 64;

pub(super) struct Waiting {
    /// The packet to send and its id, if there is one.
    pub(super) packet: Option<(Ack, u16)>,
    /// Set if no request was made: the result is then known, and only waits for its turn.
    pub(super) result: Option<Result<(), Box<Fault>>>,
}

#[derive(Default)]
pub(super) struct Acks {
    waiting: VecDeque<Waiting>,
    /// The number of entries that have left.
    finished: u64,
    /// Whether a waiting refusal will close the connection, so that no later packet may take effect.
    pub(super) is_closing: bool,
    /// Whether `DISCONNECT` waits for the entries, because a publish before it is expected to be refused.
    pub(super) delays_disconnect: bool,
    has_new_request: bool,
    withheld_from: Option<RequestId>,
}

impl Acks {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_MAX
    }

    /// Adds an entry, and returns the id for its request.
    pub(super) fn push(&mut self, packet: Option<(Ack, u16)>) -> RequestId {
        self.has_new_request = true;
        self.waiting.push_back(Waiting { packet, result: None });
        RequestId(FIRST_NUMBERED + self.finished + self.waiting.len() as u64 - 1)
    }

    /// Records a request that needs no entry, such as a retained publish with QoS 0.
    pub(super) fn record_request(&mut self) {
        self.has_new_request = true;
    }

    /// Returns whether a request was added or recorded since the last call.
    pub(super) fn take_has_new_request(&mut self) -> bool {
        std::mem::take(&mut self.has_new_request)
    }

    /// Adds a packet that needs no request.
    pub(super) fn push_finished(&mut self, packet: (Ack, u16), result: Result<(), Fault>) {
        self.waiting.push_back(Waiting { packet: Some(packet), result: Some(result.map_err(Box::new)) });
    }

    /// Withholds the packet of a request. Acknowledgements must keep their order, so all later ones are withheld too.
    pub(super) fn withhold_from(&mut self, id: RequestId) {
        self.withheld_from.get_or_insert(id);
    }

    pub(super) fn is_withheld(&self, id: RequestId) -> bool {
        self.withheld_from.is_some_and(|first| id.0 >= first.0)
    }

    /// Removes the oldest entry if it is finished. A reply to `upto` finishes all requests up to that one.
    pub(super) fn pop(&mut self, upto: RequestId) -> Option<(RequestId, Waiting)> {
        let id = RequestId(FIRST_NUMBERED + self.finished);
        let entry = self.waiting.pop_front_if(|entry| id.0 <= upto.0 || entry.result.is_some())?;
        self.finished += 1;
        if self.waiting.is_empty() && self.waiting.capacity() > IDLE_CAPACITY_MAX {
            self.waiting = VecDeque::new();
        }
        Some((id, entry))
    }
}
