//! A test fixture that drives a shard pass by pass, on a store whose writes complete only on request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use framegate_frame::{Frame, FrameKind, Limits as FrameLimits};
use framegate_storage::{Claim, Report, ShardId};
use framegate_storage_memory::MemoryStore;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::store::Store;
use crate::access::Principal;
use crate::clock::Now;
use crate::destination::{Authorized, AuthorizedSubscribe};
use crate::feed::{FeedItem, Subscribe, Subscription};
use crate::handle::route_request;
use crate::limits::Limits;
use crate::shard::Shard;
use crate::shard::command::{self, Batch, Command, CommandSender, NewConnection, Task};
use crate::shard::log::recovery;
use crate::shared::{Config, Shared, Window, mailbox};
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::error::BrokerError;
use crate::types::group::History;
use crate::types::ids::{ConnectionId, ConsumerId, RequestId, Seq};
use crate::types::message::{DeathReason, Delivery, Position};
use crate::types::name::Name;
use crate::types::request::{
    Browsed, Consume, Define, Effect, Fetch, Lease, Outcome, Publish, Query, QueueInfo, Reply, Request,
    Settle,
};
use crate::types::route::RouteTask;

/// How long a test waits for a background thread before it fails.
const BACKGROUND_WAIT_MAX: Duration = Duration::from_secs(120);

/// A shard with its store, command queue and injected time.
pub(crate) struct Rig {
    pub(crate) store: Store,
    pub(crate) shard: Shard,
    pub(crate) claim: Claim,
    pub(crate) now: Now,
    commands: Receiver<Command>,
    shared: Arc<Shared>,
    next_connection: u64,
    /// The last LSN that the store reported as durable.
    durable_lsn: Arc<AtomicU64>,
}

/// Hashes of the state recovered from the store and of the state in memory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StateHashes {
    pub(crate) replayed: u64,
    pub(crate) live: u64,
}

/// The client side of a connection.
pub(crate) struct Peer {
    pub(crate) id: ConnectionId,
    pub(crate) user: Principal,
    outbox: mailbox::Receiver<Vec<Effect>>,
    window: Arc<Window>,
    last_request_id: u64,
    /// Effects that were received while waiting for a specific reply.
    buffered: Vec<Effect>,
}

pub(crate) fn name(text: &str) -> Name {
    Name::new(text).expect("invalid name")
}

pub(crate) fn frame(text: &str) -> Frame {
    let attributes = [("datacontenttype", "text/plain")];
    Frame::build(FrameKind::Event, attributes, text.as_bytes(), &FrameLimits::GATEWAY).expect("invalid frame")
}

/// Returns a delivery's body.
pub(crate) fn text(delivery: &Delivery) -> String {
    String::from_utf8(delivery.frame.data().to_vec()).expect("invalid UTF-8")
}

pub(crate) fn seq(delivery: &Delivery) -> Seq {
    match delivery.position {
        Position::Queue(seq) => seq,
        Position::Topic(..) => panic!("expected a queue position"),
    }
}

/// Builds a persistent publish to a queue.
pub(crate) fn message(queue: &str, body: &str) -> Publish {
    Publish { persistent: true, ..Publish::new(name(""), name(queue), frame(body)) }
}

pub(crate) fn consumer(id: u32, queue: &str, prefetch: Option<u32>) -> Consume {
    Consume {
        consumer: ConsumerId(id),
        queue: name(queue),
        prefetch,
        pool: None,
        exclusive: false,
        auto_ack: false,
        lease_ms: None,
        tokens: false,
        priority: 0,
    }
}

/// Builds a pull whose leases belong to the consumer id `holder`.
pub(crate) fn pull(holder: u32, queue: &str, max: u32, wait_ms: u64, auto_ack: bool) -> Request {
    let consumer = ConsumerId(holder);
    let queue = name(queue);
    Request::Fetch(Fetch { consumer, queue, max, wait_ms, auto_ack, lease_ms: None, tokens: false })
}

/// Builds the declaration of a durable queue.
pub(crate) fn queue(queue_name: &str, properties: QueueProperties) -> Request {
    let spec = QueueSpec { name: name(queue_name), durable: true, properties, ..QueueSpec::default() };
    Request::Define(Define::Queue(spec))
}

pub(crate) fn settlement(consumer: u32, seqs: &[Seq], outcome: Outcome) -> Settle {
    Settle::new(Lease::Positions(ConsumerId(consumer), seqs.to_vec()), outcome).with_reply()
}

/// Returns properties that dead-letter to the queue `key` through the default exchange.
pub(crate) fn dead_letter_to(key: &str) -> QueueProperties {
    QueueProperties {
        dead_letter_exchange: Some(name("")),
        dead_letter_key: Some(name(key)),
        ..QueueProperties::default()
    }
}

/// Queries the status of a queue.
pub(crate) fn info(rig: &mut Rig, peer: &mut Peer, queue: &str) -> QueueInfo {
    match rig.call(peer, Request::Query(Query::Queue(name(queue)))) {
        Ok(Reply::Queue(info)) => info,
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Drains a queue. Returns each message's body, with the reason and count from the newest entry of its
/// dead-letter history.
pub(crate) fn drain_dead_letters(
    rig: &mut Rig,
    peer: &mut Peer,
    queue: &str,
) -> Vec<(String, DeathReason, u64)> {
    let mut all = Vec::new();
    while info(rig, peer, queue).ready > 0 {
        rig.send(peer, vec![pull(77, queue, 100, 1000, true)]);
        all.extend(rig.wait_for_fetch(peer));
    }
    all.iter().map(|d| (text(d), d.envelope.deaths[0].reason, d.envelope.deaths[0].count)).collect()
}

impl Rig {
    /// Starts a shard on an empty in-memory store.
    pub(crate) fn new() -> Self {
        Self::configured(Config::default())
    }

    pub(crate) fn configured(config: Config) -> Self {
        let now = Now { wall_ms: 1_000_000, mono_ms: 10 };
        let mut rig = Self::start_with_skew(Store::from(&MemoryStore::paused()), now, config, 0);
        rig.run_until_idle();
        rig
    }

    /// Recovers a shard from a store and runs it until it is idle.
    pub(crate) fn on(store: impl Into<Store>, now: Now) -> Self {
        let mut rig = Self::start(store, now, Limits::default());
        rig.run_until_idle();
        rig
    }

    /// Recovers a shard without running a pass.
    pub(crate) fn start(store: impl Into<Store>, now: Now, limits: Limits) -> Self {
        Self::start_with_skew(store.into(), now, Config { limits, ..Config::default() }, 0)
    }

    /// Like `start`, with a system clock that is `skew_ms` later than the store's.
    pub(crate) fn start_with_skew(store: Store, now: Now, config: Config, skew_ms: i64) -> Self {
        let (sender, commands) = CommandSender::channel();
        let reports = sender.clone();
        let durable_lsn = Arc::new(AtomicU64::new(0));
        let durable = Arc::clone(&durable_lsn);
        let report = Box::new(move |report| {
            if let Report::Durable { upto } = &report {
                durable.store(upto.0, Ordering::SeqCst);
            }
            let _ = reports.send(Command::Report(report));
        });
        let claim = store.claim(ShardId(0), report).expect("claim failed");
        let mut recovered = recovery::load(&*store, claim.shard).expect("recovery failed");
        recovered.clock_skew_ms = skew_ms;
        let generation = claim.generation;
        durable_lsn.store(claim.next.0 - 1, Ordering::SeqCst);
        let fence = crate::Fence::default();
        let shared = Shared::new(config, Vec::new(), usize::MAX, generation, fence);
        let shard = Shard::new(recovered, claim, store.shared(), Arc::clone(&shared), &sender, now)
            .expect("failed to start");
        Self { store, shard, claim, now, commands, shared, next_connection: 0, durable_lsn }
    }

    /// Returns the last LSN that the store reported as durable.
    pub(crate) fn durable_lsn(&self) -> u64 {
        self.durable_lsn.load(Ordering::SeqCst)
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Handles all queued commands.
    pub(crate) fn handle_queued_commands(&mut self) {
        while let Ok(message) = self.commands.try_recv() {
            self.shard.handle(message, self.now);
        }
    }

    /// Blocks until a background thread sends a command, and handles it.
    pub(crate) fn handle_next_command(&mut self) {
        let command =
            self.commands.recv_timeout(BACKGROUND_WAIT_MAX).expect("no background thread has answered");
        self.shard.handle(command, self.now);
    }

    /// Runs one pass.
    pub(crate) fn pass(&mut self) {
        self.handle_queued_commands();
        self.shard.run_timers(self.now);
        self.shard.end_pass();
    }

    /// Waits for a pending body read. Returns `false` if there is none.
    pub(crate) fn wait_for_read(&mut self) -> bool {
        let loading = self.shard.bodies().has_pending_reads();
        if loading {
            self.handle_next_command();
        }
        loading
    }

    /// Waits until the messages that precede a policy's byte limit have been measured.
    pub(crate) fn wait_for_payload_sizes(&mut self) {
        while self.shard.is_measuring_payloads() {
            self.handle_next_command();
        }
    }

    /// Waits until no snapshot is being written.
    pub(crate) fn wait_for_snapshot(&mut self) {
        while self.shard.is_snapshot_running() {
            self.handle_next_command();
        }
    }

    pub(crate) fn subscribe(&mut self, request: Subscribe) -> Result<Subscription, BrokerError> {
        let (reply, mut answer) = oneshot::channel();
        let request = AuthorizedSubscribe::unchecked(request);
        self.shard.handle(Command::Subscribe { vhost: name("/"), request, reply }, self.now);
        answer.try_recv().expect("no immediate reply").map(Subscription::new)
    }

    /// Returns all items that are available to a subscription. It is still replaying if it needs another pass.
    pub(crate) fn read(&mut self, subscription: &mut Subscription) -> Vec<FeedItem> {
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let mut context = Context::from_waker(&waker);
        let mut items = Vec::new();
        let deadline = Instant::now() + BACKGROUND_WAIT_MAX;
        loop {
            match subscription.poll_next(&mut context, &mut items, usize::MAX >> 1) {
                Poll::Ready(true) => {}
                Poll::Ready(false) => panic!("the feed ended"),
                Poll::Pending if subscription.is_replaying() => {
                    self.handle_queued_commands();
                    // A relocation whose read has just finished may have moved the next event into the open block.
                    if self.shard.has_deferred_reads() {
                        return items;
                    }
                    assert!(Instant::now() < deadline, "the replay is stuck");
                    std::thread::park_timeout(BACKGROUND_WAIT_MAX);
                }
                Poll::Pending => return items,
            }
        }
    }

    /// Runs passes until the shard is idle, all records are durable and no read is pending.
    pub(crate) fn run_until_idle(&mut self) {
        loop {
            self.pass();
            if self.store.release(usize::MAX) > 0 || self.shard.has_more() {
                continue;
            }
            if !self.shard.bodies().has_pending_reads() {
                break;
            }
            self.handle_next_command();
        }
        self.pass();
    }

    /// Advances the clock.
    pub(crate) fn wait(&mut self, ms: u64) {
        self.now.wall_ms += ms;
        self.now.mono_ms += ms;
    }

    /// Advances the clock by an outage. `total_ms` is the length of all outages of this run.
    pub(crate) fn suffer_outage(&mut self, ms: u64, total_ms: u64) {
        self.wait(ms);
        self.shard.set_outage_time(self.now, total_ms);
        self.run_until_idle();
    }

    /// Opens a connection with a practically unlimited delivery window.
    pub(crate) fn connect(&mut self) -> Peer {
        self.connect_with_window(1 << 40)
    }

    /// Opens a connection with a delivery window of `window` bytes.
    pub(crate) fn connect_with_window(&mut self, window: usize) -> Peer {
        self.next_connection += 1;
        let (sender, outbox) = mailbox::channel();
        let window = Arc::new(Window::new(window));
        let id = ConnectionId(self.next_connection);
        let connection = NewConnection {
            id,
            peer: command::Peer {
                vhost: name("/"),
                user: name("test"),
                account: 0,
                label: "test".to_owned(),
                is_relay: false,
                principal: None,
            },
            outbox: sender,
            window: Arc::clone(&window),
        };
        self.shard.handle(Command::Connect(Box::new(connection)), self.now);
        Peer {
            id,
            user: Principal::unrestricted(name("test")),
            outbox,
            window,
            last_request_id: 0,
            buffered: Vec::new(),
        }
    }

    /// Submits requests as one batch, without ending the pass.
    pub(crate) fn send(&mut self, peer: &mut Peer, requests: Vec<Request>) -> Vec<RequestId> {
        let slot = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("a new semaphore has its permit");
        self.send_in_slot(peer, requests, slot)
    }

    /// Like `send`, with a slot whose release the caller can observe.
    pub(crate) fn send_in_slot(
        &mut self,
        peer: &mut Peer,
        requests: Vec<Request>,
        slot: OwnedSemaphorePermit,
    ) -> Vec<RequestId> {
        let user = peer.user.clone();
        let vhost = name("/");
        let mut ids = Vec::new();
        let mut tasks = Vec::new();
        for request in requests {
            peer.last_request_id += 1;
            ids.push(RequestId(peer.last_request_id));
            tasks
                .push((RequestId(peer.last_request_id), route_request(&self.shared, &user, &vhost, request)));
        }
        let batch = Batch { connection: peer.id, tasks, permit: None, slot, applied: None };
        self.shard.handle(Command::Batch(batch), self.now);
        ids
    }

    /// Submits a route's task, without ending the pass.
    pub(crate) fn send_route_task(&mut self, peer: &mut Peer, task: RouteTask) -> RequestId {
        let slot = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("a new semaphore has its permit");
        peer.last_request_id += 1;
        let id = RequestId(peer.last_request_id);
        let tasks = vec![(id, Task::Route(Authorized::unchecked(task)))];
        let batch = Batch { connection: peer.id, tasks, permit: None, slot, applied: None };
        self.shard.handle(Command::Batch(batch), self.now);
        id
    }

    /// Submits a request and returns its reply.
    pub(crate) fn call(&mut self, peer: &mut Peer, request: Request) -> Result<Reply, BrokerError> {
        let id = self.send(peer, vec![request])[0];
        self.run_until_idle();
        let mut answer = None;
        for effect in peer.effects() {
            match effect {
                Effect::Reply(request_id, result) if request_id == id => answer = Some(result),
                other => peer.buffered.push(other),
            }
        }
        answer.expect("no reply")
    }

    /// Publishes a message and makes it durable.
    pub(crate) fn put(&mut self, peer: &mut Peer, publish: Publish) {
        self.send(peer, vec![Request::Publish(publish)]);
        self.run_until_idle();
    }

    /// Waits for deliveries whose bodies must be read first.
    pub(crate) fn wait_for_deliveries(&mut self, peer: &mut Peer) -> Vec<Delivery> {
        loop {
            let deliveries = peer.deliveries();
            if !deliveries.is_empty() {
                return deliveries;
            }
            self.handle_next_command();
            self.pass();
        }
    }

    /// Waits for the reply to a pull.
    pub(crate) fn wait_for_fetch(&mut self, peer: &mut Peer) -> Vec<Delivery> {
        loop {
            self.run_until_idle();
            for effect in peer.effects() {
                match effect {
                    Effect::Reply(_, Ok(Reply::Fetched { messages, .. })) => return messages,
                    other => peer.buffered.push(other),
                }
            }
        }
    }

    /// Waits for the reply to a browse.
    pub(crate) fn wait_for_browse(&mut self, peer: &mut Peer) -> Vec<Browsed> {
        loop {
            self.pass();
            for effect in peer.effects() {
                match effect {
                    Effect::Reply(_, Ok(Reply::Browsed { messages, .. })) => return messages,
                    other => peer.buffered.push(other),
                }
            }
            self.advance_read(peer);
        }
    }

    /// Waits for a body, or else lets the store finish the writes that hold back the reply.
    fn advance_read(&mut self, peer: &Peer) {
        if self.shard.outboxes().gated_effects(peer.id).is_some_and(|mut gated| gated.next().is_some()) {
            self.store.release(usize::MAX);
        } else {
            self.handle_next_command();
        }
    }

    /// Waits for the reply to a history query.
    pub(super) fn wait_for_history(&mut self, peer: &mut Peer, id: RequestId) -> History {
        loop {
            self.pass();
            for effect in peer.effects() {
                match effect {
                    Effect::Reply(request_id, Ok(Reply::History(history))) if request_id == id => {
                        return history;
                    }
                    other => peer.buffered.push(other),
                }
            }
            self.advance_read(peer);
        }
    }

    /// Closes a connection and runs the shard until it is idle.
    pub(crate) fn disconnect(&mut self, peer: Peer) {
        self.drop_connection(peer.id);
        self.run_until_idle();
    }

    /// Closes a connection without ending the pass.
    pub(crate) fn drop_connection(&mut self, id: ConnectionId) {
        self.shard.handle(Command::Disconnect(id), self.now);
    }

    /// Returns bytes to a connection's delivery window.
    pub(crate) fn release_window(&mut self, peer: &Peer, bytes: usize) {
        if peer.window.release(bytes) {
            self.shard.handle(Command::Resume(peer.id), self.now);
        }
    }

    /// Asserts that replaying the log yields the state in memory.
    #[track_caller]
    pub(crate) fn assert_log_matches_state(&self) {
        let StateHashes { replayed, live } = self.hashes();
        assert_eq!(replayed, live);
    }

    pub(crate) fn hashes(&self) -> StateHashes {
        let state = recovery::load(&*self.store, self.claim.shard).expect("recovery failed").state;
        StateHashes { replayed: state.content_hash(), live: self.shard.logged().content_hash() }
    }
}

impl Peer {
    /// Takes all received effects.
    pub(crate) fn effects(&mut self) -> Vec<Effect> {
        let mut all = std::mem::take(&mut self.buffered);
        while let Some(more) = self.outbox.try_recv() {
            all.extend(more);
        }
        all
    }

    /// Takes the received deliveries, and discards other effects.
    pub(crate) fn deliveries(&mut self) -> Vec<Delivery> {
        let delivery = |e| if let Effect::Delivery(d) = e { Some(d) } else { None };
        self.effects().into_iter().filter_map(delivery).collect()
    }

    /// Takes the received deliveries and returns their bodies.
    pub(crate) fn texts(&mut self) -> Vec<String> {
        self.deliveries().iter().map(text).collect()
    }
}

/// Wakes the test thread when a replaying subscription has read more events from the log.
struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
