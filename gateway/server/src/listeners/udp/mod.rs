//! UDP listeners: each peer address is a connection, whose datagrams reach a session as those of a TCP client do.
//!
//! Source addresses can be forged, and some senders use a new port for each message. Peers therefore have a limit of
//! their own instead of taking connection permits, and a new peer replaces the longest idle one.

mod config;
mod limits;
mod peers;
mod queue;
mod receive_buffer;
mod stream;

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_adaptor_api::internal::{DropReason, task};
use framegate_adaptor_api::session::Reservation;
use framegate_broker::{BrokerError, Name, Principal};
use tokio::net::UdpSocket;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

pub(super) use self::config::{check, settings};
use self::limits::{BUDGET_SHARE, CONNECTIONS_SHARE, PEERS_MAX, QUEUED_BYTES_MIN, RECEIVE_BATCH_MAX};
use self::peers::Peers;
use self::queue::Queue;
pub(super) use self::stream::PeerStream;
use super::ConnectionLimiter;
use super::dispatch::StreamDispatcher;
use super::tasks::ConnectionTasks;
use crate::node::{Listener, Node};
use crate::shutdown::signalled;

/// Binds a socket. Must be called within the runtime.
pub(super) fn bind(name: &str, addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind(addr)?;
    socket.set_nonblocking(true)?;
    receive_buffer::enlarge(name, &socket);
    UdpSocket::from_std(socket)
}

/// What the peers of one listener share.
struct Shared {
    node: Arc<Node>,
    listener: Arc<Listener>,
    socket: UdpSocket,
    /// The memory of all queued datagrams.
    queued: Mutex<Reservation>,
    queued_bytes_max: usize,
}

impl Shared {
    fn count_dropped(&self, peer: Option<SocketAddr>, reason: DropReason, count: u64) {
        self.listener.stats.driver().datagram_drops.record(self.listener.plan.name, peer, reason, count);
    }

    /// Lists an exceeded limit among the problems of the listener's vhost, if this node owns its shard.
    fn report_limit(&self, what: &'static str, max: usize) {
        let plan = &self.listener.plan;
        let Some(shard) = self.node.shards.serving(self.node.config.shard_of(&plan.vhost)) else { return };
        // The sender has not logged in, so this only gives the problem a user name.
        let user = Name::new(plan.anonymous_user.as_deref().unwrap_or("anonymous")).unwrap_or_default();
        let error = BrokerError::Limit { what, max: max as u64 };
        shard.broker().report_refusal(&Principal::new(user, Vec::new(), Vec::new()), &plan.vhost, &error);
    }
}

/// Serves a socket until the node stops.
pub(super) fn start(
    node: &Arc<Node>,
    listener: &Arc<Listener>,
    socket: UdpSocket,
    dispatcher: StreamDispatcher,
    limiter: &ConnectionLimiter,
) {
    let Some(settings) = listener.plan.udp else { return };
    let listeners = node.listeners.iter().filter(|other| other.plan.udp.is_some()).count();
    let peers_max = (limiter.connections_max() / CONNECTIONS_SHARE / listeners).clamp(1, PEERS_MAX);
    let shared = Arc::new(Shared {
        node: Arc::clone(node),
        listener: Arc::clone(listener),
        socket,
        queued: Mutex::new(node.budget.reservation()),
        queued_bytes_max: (node.budget.max() / BUDGET_SHARE / listeners).max(QUEUED_BYTES_MIN),
    });
    let received = Arc::new(Notify::new());
    task::spawn(receive_buffer::watch(Arc::clone(&shared), Arc::clone(&received)));
    let receiver = Receiver {
        shared,
        dispatcher: Arc::new(dispatcher),
        limiter: limiter.clone(),
        tasks: ConnectionTasks::until(node.abort.clone()),
        peers: Peers::new(peers_max, Duration::from_millis(settings.idle_timeout_ms)),
        waiting: VecDeque::new(),
        slots: Arc::new(Semaphore::new(peers_max)),
        received,
    };
    task::spawn(receiver.run());
}

struct Receiver {
    shared: Arc<Shared>,
    dispatcher: Arc<StreamDispatcher>,
    limiter: ConnectionLimiter,
    tasks: ConnectionTasks,
    peers: Peers,
    /// New peers that wait for a slot, which an evicted peer keeps until its datagrams are stored.
    waiting: VecDeque<Arc<Queue>>,
    slots: Arc<Semaphore>,
    received: Arc<Notify>,
}

impl Receiver {
    async fn run(mut self) {
        let mut stopping = self.shared.node.stopping.clone();
        let mut buffer = vec![0; u16::MAX.into()];
        loop {
            let expiry = self.peers.next_expiry();
            let mut slot = None;
            tokio::select! {
                () = signalled(&mut stopping) => return,
                _ = self.shared.socket.readable() => {}
                () = sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => {}
                free = Arc::clone(&self.slots).acquire_owned(), if !self.waiting.is_empty() => slot = free.ok(),
            }
            let is_drained = self.receive(&mut buffer);
            self.peers.expire(Instant::now());
            while !self.waiting.is_empty()
                && let Some(slot) = slot.take().or_else(|| Arc::clone(&self.slots).try_acquire_owned().ok())
                && let Some(queue) = self.waiting.pop_front()
            {
                self.spawn(queue, slot);
            }
            if is_drained {
                tokio::task::coop::consume_budget().await;
            } else {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Queues a batch of datagrams. Returns whether the socket has no more.
    fn receive(&mut self, buffer: &mut [u8]) -> bool {
        let now = Instant::now();
        for index in 0..RECEIVE_BATCH_MAX {
            match self.shared.socket.try_recv_from(buffer) {
                Ok((len, peer)) => self.enqueue(&buffer[..len], peer, now),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return true,
                Err(error) => {
                    self.shared.listener.stats.accept_error();
                    tracing::debug!("{}: cannot receive: {error}", self.shared.listener.plan.name);
                    break;
                }
            }
            if index == 0 {
                self.received.notify_one();
            }
        }
        false
    }

    fn enqueue(&mut self, datagram: &[u8], peer: SocketAddr, now: Instant) {
        self.shared.listener.stats.read(datagram.len());
        if let Some(queue) = self.peers.refresh(peer, now) {
            return queue.push(datagram);
        }
        if let Some(queue) = Queue::open(&self.shared, peer, datagram) {
            self.peers.insert(Arc::clone(&queue), now);
            self.waiting.push_back(queue);
        }
    }

    fn spawn(&self, queue: Arc<Queue>, slot: OwnedSemaphorePermit) {
        let guard = self.limiter.register_peer(slot, &self.shared.listener.stats);
        let dispatcher = Arc::clone(&self.dispatcher);
        self.tasks.spawn(async move {
            let _guard = guard;
            // A stream ends early when its shard moves. The remaining datagrams then go to the new owner.
            while queue.wait_for_datagram().await {
                let taken = queue.taken();
                Box::pin(dispatcher.serve_peer(PeerStream::new(Arc::clone(&queue)), queue.peer)).await;
                if queue.taken() == taken {
                    queue.discard();
                }
            }
        });
    }
}
