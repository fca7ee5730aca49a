//! Tracks the topic subscriptions that a connection has requested, until they have started or failed.

use std::task::{Context, Poll};

use framegate_broker::{BrokerError, ConsumerId, Name, Principal};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::watch;

/// A subscription that the broker has yet to start.
pub(super) struct Pending {
    pub(super) consumer: ConsumerId,
    pub(super) patterns: Box<[Name]>,
    /// The principal of a renewal that followed the request.
    pub(super) renewed: Option<Principal>,
    serial: u64,
    /// Holds back later requests until it is dropped.
    guard: Option<watch::Receiver<bool>>,
}

/// A consumer, with its started subscription or its error.
type Outcome<F> = (ConsumerId, Result<(Pending, F), BrokerError>);

pub(super) struct Starting<F> {
    /// Each yields the serial number and the result of a request.
    requests: FuturesUnordered<BoxFuture<'static, (u64, Result<F, BrokerError>)>>,
    /// The entries of `requests` that have not been cancelled.
    pending: Vec<Pending>,
    /// Requests that failed without reaching the broker.
    rejected: Vec<(ConsumerId, BrokerError)>,
    /// The number of the latest request. It distinguishes a cancelled request from a new one by the same consumer.
    serial: u64,
}

impl<F: 'static> Starting<F> {
    pub(super) fn new() -> Self {
        Self { requests: FuturesUnordered::new(), pending: Vec::new(), rejected: Vec::new(), serial: 0 }
    }

    pub(super) fn add(
        &mut self,
        consumer: ConsumerId,
        patterns: Box<[Name]>,
        request: BoxFuture<'static, Result<F, BrokerError>>,
    ) {
        self.serial += 1;
        let serial = self.serial;
        self.pending.push(Pending { consumer, patterns, renewed: None, serial, guard: None });
        self.requests.push(request.map(move |result| (serial, result)).boxed());
    }

    pub(super) fn reject(&mut self, consumer: ConsumerId, error: BrokerError) {
        self.rejected.push((consumer, error));
    }

    pub(super) fn contains(&self, consumer: ConsumerId) -> bool {
        self.pending.iter().any(|entry| entry.consumer == consumer)
    }

    /// Returns the number of requests that the broker has yet to answer, including cancelled ones.
    pub(super) fn in_flight(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns whether `poll_next` has no more work.
    pub(super) fn is_done(&self) -> bool {
        self.requests.is_empty() && self.rejected.is_empty()
    }

    /// Gives a clone of `guard` to each pending subscription that has none.
    pub(super) fn hold(&mut self, guard: &watch::Receiver<bool>) {
        for entry in &mut self.pending {
            entry.guard.get_or_insert_with(|| guard.clone());
        }
    }

    /// Returns whether a pending subscription has a guard.
    pub(super) fn is_awaited(&self) -> bool {
        self.pending.iter().any(|entry| entry.guard.is_some())
    }

    /// Cancels a consumer's request. Returns whether it had one.
    pub(super) fn cancel(&mut self, consumer: ConsumerId) -> bool {
        let before = self.pending.len();
        self.pending.retain(|entry| entry.consumer != consumer);
        self.pending.len() < before
    }

    pub(super) fn cancel_all(&mut self) {
        self.pending.clear();
        self.requests.clear();
    }

    pub(super) fn set_principal(&mut self, principal: &Principal) {
        self.pending.iter_mut().for_each(|pending| pending.renewed = Some(principal.clone()));
    }

    /// Returns the next subscription that has started or failed.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Outcome<F>> {
        if let Some((consumer, error)) = self.rejected.pop() {
            return Poll::Ready((consumer, Err(error)));
        }
        while let Poll::Ready(Some((serial, result))) = self.requests.poll_next_unpin(cx) {
            let Some(index) = self.pending.iter().position(|entry| entry.serial == serial) else { continue };
            let pending = self.pending.swap_remove(index);
            return Poll::Ready((pending.consumer, result.map(|feed| (pending, feed))));
        }
        Poll::Pending
    }
}
