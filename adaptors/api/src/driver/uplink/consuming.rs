//! Holds back the requests that take messages until the driver has checked that their peer has not left.

use framegate_broker::{ConnectionCommand, ConnectionOptions, Credit, Request, SessionRequest, StoreRequest};
use futures_util::FutureExt as _;
use tokio::time::Instant;

use super::Uplink;
use crate::driver::port::Port;
use crate::driver::store_queue::Step;

/// What is known of whether the peer has left.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::driver) enum PeerCheck {
    None,
    /// The peer's node has been asked.
    Asked,
    /// The peer was there at this time, and the broker has yet to admit the checked requests.
    Passed(Instant),
    /// The peer has given up during a stall. This is final.
    Left,
}

/// Returns whether `request` takes messages from a queue or group, or lets a consumer take them.
pub(super) fn consumes(request: &Request) -> bool {
    matches!(
        request,
        Request::Consume(_)
            | Request::ConsumeGroup(..)
            | Request::Fetch(_)
            | Request::FetchGroup(..)
            | Request::Credit(Credit::Consumer(..) | Credit::Ahead(..))
    )
}

pub(super) fn store_consumes(request: &StoreRequest) -> bool {
    matches!(request, StoreRequest::Session(SessionRequest::Consume(..)))
}

fn step_consumes(step: &Step) -> bool {
    match step {
        Step::Requests(requests) => requests.iter().any(|(_, request)| consumes(request)),
        Step::Store(_, request) => store_consumes(request),
        Step::Commits(_) | Step::Wait(_) => false,
    }
}

/// Makes a request of a peer that has left remove no message. It is still submitted, because the session awaits its
/// reply. A consumer gets no credit, and what a fetch leases returns when the connection closes.
fn remove_credit(request: &mut Request) {
    match request {
        Request::Consume(consume) | Request::ConsumeGroup(consume, _) => {
            consume.auto_ack = false;
            consume.prefetch = Some(0);
        }
        Request::Fetch(fetch) | Request::FetchGroup(fetch, _) => fetch.auto_ack = false,
        Request::Credit(Credit::Consumer(_, limit) | Credit::Ahead(_, limit)) => *limit = Some(0),
        _ => {}
    }
}

fn remove_step_credit(step: &mut Step) {
    match step {
        Step::Requests(requests) => requests.iter_mut().for_each(|(_, request)| remove_credit(request)),
        Step::Store(_, StoreRequest::Session(SessionRequest::Consume(consume, _))) => {
            consume.auto_ack = false;
            consume.prefetch = Some(0);
        }
        _ => {}
    }
}

impl<P: Port> Uplink<P> {
    /// Returns whether the unchecked requests are the next to be submitted.
    pub(in crate::driver) fn is_check_due(&self) -> bool {
        self.has_unchecked && self.submitting.is_none() && self.store.front().is_none_or(step_consumes)
    }

    /// Holds back the queued requests until the fence opens, because the peer may still give up meanwhile, and then
    /// until its node has answered. Returns `false` if the check can run now.
    pub(in crate::driver) fn delay_check(&mut self) -> bool {
        if self.check == PeerCheck::Left {
            return false;
        }
        if let Some(opened) = self.port.closed_fence() {
            self.check = PeerCheck::None;
            self.submitting = Some(opened);
        } else if self.check != PeerCheck::Asked
            && let Some(answered) = self.registration.ask_node()
        {
            self.check = PeerCheck::Asked;
            self.submitting = Some(answered.map(Ok).boxed());
        }
        self.submitting.is_some()
    }

    /// Lets the unchecked requests proceed. If the peer has left, they remove no message.
    pub(in crate::driver) fn finish_check(&mut self, has_peer_left: bool) {
        if std::mem::take(&mut self.has_unchecked) && has_peer_left {
            if self.check == PeerCheck::Left || self.registration.has_stalled() {
                // The stall has ended this consumer, so a durable auto-delete queue waits for its successor.
                self.send(ConnectionCommand::NodeLost);
            }
            // The leases then do not count against a delivery limit.
            self.send(ConnectionCommand::Configure(ConnectionOptions::ACKS_ON_WRITE));
            self.store.for_each_step(remove_step_credit);
            self.queued.iter_mut().for_each(|(_, request)| remove_credit(request));
        }
    }
}
