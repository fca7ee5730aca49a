//! The datagrams that wait for the session of one peer, within the listener's share of the memory budget.
//!
//! One peer may fill a quarter of that share, and a new peer is admitted only while half of it is free. Neither a fast
//! sender nor a flood of new addresses can then make the listener drop the datagrams of its other peers.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::internal::DropReason;
use framegate_adaptor_api::session::{PREFIX_BYTES, put_packet};
use framegate_broker::lock::LockExt as _;

use super::Shared;
use super::limits::{DATAGRAM_OVERHEAD_BYTES, PEER_SHARE};

pub(super) struct Queue {
    pub(super) shared: Arc<Shared>,
    pub(super) peer: SocketAddr,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Each datagram with its length prefix.
    packets: VecDeque<Bytes>,
    /// The memory of `packets`, and of those that have been taken but not released.
    charged_bytes: usize,
    unreleased_bytes: usize,
    /// The number of packets that have been taken.
    taken: u64,
    is_closed: bool,
    reader: Option<Waker>,
}

fn cost(packet_bytes: usize) -> usize {
    packet_bytes + DATAGRAM_OVERHEAD_BYTES
}

impl Queue {
    /// Creates the queue of a new peer, unless its first datagram is empty or dropped.
    pub(super) fn open(shared: &Arc<Shared>, peer: SocketAddr, datagram: &[u8]) -> Option<Arc<Self>> {
        let queue = Self { shared: Arc::clone(shared), peer, state: Mutex::default() };
        queue.push_within(datagram, shared.queued_bytes_max / 2).then(|| Arc::new(queue))
    }

    /// Queues a datagram, or counts it as dropped. An empty one is only a sign of life.
    pub(super) fn push(&self, datagram: &[u8]) {
        self.push_within(datagram, self.shared.queued_bytes_max);
    }

    fn push_within(&self, datagram: &[u8], listener_bytes_max: usize) -> bool {
        let mut packet = BytesMut::with_capacity(PREFIX_BYTES + datagram.len());
        if put_packet(&mut packet, datagram.len(), |packet| packet.extend_from_slice(datagram)).is_err() {
            return false;
        }
        let mut state = self.state.locked();
        if let Err((what, max)) = self.charge(&mut state, cost(packet.len()), listener_bytes_max) {
            drop(state);
            self.shared.count_dropped(Some(self.peer), DropReason::QueueFull, 1);
            self.shared.report_limit(what, max);
            return false;
        }
        state.packets.push_back(packet.freeze());
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
        true
    }

    /// The error is the name and the value of the exceeded limit.
    fn charge(
        &self,
        state: &mut State,
        bytes: usize,
        listener_bytes_max: usize,
    ) -> Result<(), (&'static str, usize)> {
        let peer_bytes_max = self.shared.queued_bytes_max / PEER_SHARE;
        if state.charged_bytes + bytes > peer_bytes_max {
            return Err(("bytes of waiting datagrams from one UDP peer", peer_bytes_max));
        }
        let mut queued = self.shared.queued.locked();
        let total = queued.bytes() + bytes;
        if total > listener_bytes_max {
            return Err(("bytes of waiting datagrams on a UDP listener", listener_bytes_max));
        }
        queued.set(total);
        state.charged_bytes += bytes;
        Ok(())
    }

    /// Ends the input after the datagrams that are queued.
    pub(super) fn close(&self) {
        let mut state = self.state.locked();
        state.is_closed = true;
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
    }

    /// Waits until a datagram is queued. Returns `false` if none will be.
    pub(super) async fn wait_for_datagram(&self) -> bool {
        poll_fn(|cx| self.poll_datagram(cx)).await
    }

    pub(super) fn poll_datagram(&self, cx: &Context<'_>) -> Poll<bool> {
        let mut state = self.state.locked();
        if !state.packets.is_empty() || state.is_closed {
            return Poll::Ready(!state.packets.is_empty());
        }
        // An idle peer keeps no room for its last burst.
        state.packets.shrink_to(1);
        state.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Takes the next packet, if it has at most `bytes_max` bytes. It stays charged until [`Self::release`].
    pub(super) fn take(&self, bytes_max: usize) -> Option<Bytes> {
        let mut state = self.state.locked();
        let packet = state.packets.pop_front_if(|packet| packet.len() <= bytes_max)?;
        state.unreleased_bytes += cost(packet.len());
        state.taken += 1;
        Some(packet)
    }

    pub(super) fn taken(&self) -> u64 {
        self.state.locked().taken
    }

    /// Returns the memory of the taken packets to the budget.
    pub(super) fn release(&self) {
        let mut state = self.state.locked();
        let bytes = std::mem::take(&mut state.unreleased_bytes);
        if bytes > 0 {
            state.charged_bytes -= bytes;
            let mut queued = self.shared.queued.locked();
            let total = queued.bytes() - bytes;
            queued.set(total);
        }
    }

    /// Drops the queued datagrams, for which there is no session.
    pub(super) fn discard(&self) {
        let count = std::iter::from_fn(|| self.take(usize::MAX)).count();
        self.shared.count_dropped(Some(self.peer), DropReason::Closed, count as u64);
        self.release();
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.discard();
    }
}
