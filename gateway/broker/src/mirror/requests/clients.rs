//! The node's side: sends the requests of a mirror's connections, and fails them if the channel is lost.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use foldhash::HashMap;
use tokio::sync::{Notify, oneshot};

use super::call::{Call, Calls};
use super::encoding::{decode, encode};
use super::link::Link;
use super::message::{ToMirror, ToOwner};
use super::publish_queue::PublishQueue;
use super::{MESSAGE_BYTES, effect_bytes};
use crate::access::Principal;
use crate::clock::CalendarClock;
use crate::lock::LockExt as _;
use crate::mirror::Channel;
use crate::presence::UserPage;
use crate::shared::{RemotePeer, RemoteShard, UserQuery, mailbox};
use crate::types::connection::{ConnectionCommand, ConnectionOptions};
use crate::types::error::BrokerError;
use crate::types::event::ConnectionEvent;
use crate::types::ids::{ConnectionId, ConsumerId, RequestId};
use crate::types::name::Name;
use crate::types::request::{Answer, CancelReason, Effect, Reply, Request};

/// The connections of a mirror.
#[derive(Default)]
pub(in crate::mirror) struct Requests {
    state: Mutex<State>,
    /// Signals the start or end of a channel, or that the mirror is stopping.
    changed: Notify,
    pub(in crate::mirror) publishes: PublishQueue,
}

#[derive(Default)]
struct State {
    link: Link,
    /// The number of channels so far.
    channels: u64,
    clients: HashMap<ConnectionId, Client>,
    is_stopping: bool,
}

struct Client {
    peer: RemotePeer,
    principal: Arc<ArcSwap<Principal>>,
    /// `None` once the connection has ended.
    outbox: Option<mailbox::Sender<Vec<Effect>>>,
    /// Whether the session settles the deliveries that are leased despite automatic acks.
    settles_leases: bool,
    /// Whether the session has set [`ConnectionOptions::acks_on_write`].
    acks_on_write: bool,
    /// Whether the session has sent [`ConnectionCommand::NodeLost`].
    is_abandoned: bool,
    /// The connection's id on the owner, if it is open there.
    owner_id: Option<ConnectionId>,
    /// Whether an owner may have opened a connection, which must then be closed.
    is_announced: bool,
    // These two are boxed and created on first use, because most clients only subscribe.
    session: Option<Box<Session>>,
    users: Option<Box<Users>>,
}

/// What a connection has on the current owner.
struct Session {
    /// The principal that the owner has.
    principal: Arc<Principal>,
    /// The batches that the owner has yet to admit.
    submissions: VecDeque<Submission>,
    /// The unanswered requests, with the consumer that each starts.
    pending: BTreeMap<RequestId, Option<ConsumerId>>,
    /// The consumers that are running or starting.
    consumers: BTreeMap<ConsumerId, ConsumerKind>,
    is_blocked: bool,
    /// The size of the effects that have left the outbox since the last `Received`.
    received_bytes: usize,
}

/// A batch that has been sent. Dropping this completes the submission.
struct Submission {
    requests: Vec<RequestId>,
    /// Tells the submitter to send the batch again on the next channel.
    defer: oneshot::Sender<()>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ConsumerKind {
    QueueOrGroup,
    ReplyQueue,
}

/// The pages of users for presence queries, in the order of those queries.
#[derive(Default)]
struct Users {
    wanted: VecDeque<UserQuery>,
    arrived: VecDeque<UserPage>,
}

/// What a call changes in a [`Session`]. It is noted before the call is encoded.
#[derive(Clone, Copy)]
struct Tracked {
    id: RequestId,
    has_reply: bool,
    starts: Option<(ConsumerId, ConsumerKind)>,
    cancels: Option<ConsumerId>,
}

impl Tracked {
    fn new(id: RequestId, call: &Call) -> Self {
        let starts = match call {
            Call::Consume(consume) | Call::ConsumeGroup { consume, .. } => {
                Some((consume.consumer, ConsumerKind::QueueOrGroup))
            }
            Call::Mailbox(consumer, _) => Some((*consumer, ConsumerKind::ReplyQueue)),
            _ => None,
        };
        let cancels = if let Call::Cancel(consumer) = call { Some(*consumer) } else { None };
        Self { id, has_reply: call.has_reply(), starts, cancels }
    }
}

impl Session {
    fn track(&mut self, Tracked { id, has_reply, starts, cancels }: Tracked) {
        if has_reply {
            self.pending.insert(id, starts.map(|(consumer, _)| consumer));
        }
        self.consumers.extend(starts);
        if let Some(consumer) = cancels {
            self.consumers.remove(&consumer);
        }
    }

    fn on_deferred(&mut self) {
        let Some(Submission { requests, defer }) = self.submissions.pop_front() else { return };
        for consumer in requests.iter().filter_map(|id| self.pending.remove(id).flatten()) {
            self.consumers.remove(&consumer);
        }
        let _ = defer.send(());
    }

    fn on_effect(&mut self, effect: &Effect) {
        match effect {
            Effect::Reply(id, result) => {
                if let Some(consumer) = self.pending.remove(id).flatten()
                    && result.as_ref().is_err_and(|error| *error != BrokerError::ConsumerExists)
                {
                    self.consumers.remove(&consumer);
                }
            }
            Effect::Cancelled { consumer, .. } => drop(self.consumers.remove(consumer)),
            Effect::Blocked(is_blocked) => self.is_blocked = *is_blocked,
            _ => {}
        }
    }
}

impl Client {
    fn push(&self, effects: Vec<Effect>) {
        if let Some(outbox) = self.outbox.as_ref().filter(|_| !effects.is_empty()) {
            outbox.send(effects);
        }
    }

    /// Tells the owner how the session settles its deliveries. Unlike other reports, these must not be dropped.
    fn send_lease_modes(&self, id: ConnectionId, link: &Link) {
        if self.settles_leases {
            // The owner leases every delivery until the session has encoded it. An automatic ack there would lose the
            // deliveries that a broken link, a closed fence or a revocation keeps from the client.
            let lease_all = ConnectionOptions::safe_up_to(0, 0);
            link.send(id, &ToOwner::Command(ConnectionCommand::Configure(lease_all)));
        }
        if self.acks_on_write {
            link.send(id, &ToOwner::Command(ConnectionCommand::Configure(ConnectionOptions::ACKS_ON_WRITE)));
        }
        if self.is_abandoned {
            link.send(id, &ToOwner::Command(ConnectionCommand::NodeLost));
        }
    }

    /// Tells the owner that this node, and not the client, ends the connection.
    fn send_draining(&self, id: ConnectionId, link: &Link) {
        if self.session.is_some() {
            link.send(id, &ToOwner::Command(ConnectionCommand::Drain));
        }
    }

    /// Returns the session, after telling the owner of the current principal if it does not have it.
    fn log_in(&mut self, id: ConnectionId, link: &Link) -> &mut Session {
        self.is_announced = true;
        let current = self.principal.load_full();
        if !self.session.as_ref().is_some_and(|session| Arc::ptr_eq(&session.principal, &current)) {
            let principal = serde_json::to_string(&*current).unwrap_or_default();
            let protocol = current.protocol();
            let reference = current.login_reference();
            link.send(id, &ToOwner::Login { peer: self.peer.clone(), principal, protocol, reference });
            self.send_lease_modes(id, link);
        }
        let session = self.session.get_or_insert_with(|| {
            Box::new(Session {
                principal: Arc::clone(&current),
                submissions: VecDeque::new(),
                pending: BTreeMap::new(),
                consumers: BTreeMap::new(),
                is_blocked: false,
                received_bytes: 0,
            })
        });
        session.principal = current;
        session
    }

    /// Fails the unanswered requests after the owner's connection is gone. A consumer of a queue or group has lost
    /// its deliveries, so its connection ends. Any other logs in again with its next request.
    fn interrupt(&mut self, error: &BrokerError) {
        self.owner_id = None;
        let Some(session) = self.session.take() else { return };
        let Session { pending, consumers, is_blocked, .. } = *session;
        let mut effects: Vec<_> =
            pending.into_keys().map(|id| Effect::Reply(id, Err(error.clone()))).collect();
        effects.extend(is_blocked.then_some(Effect::Blocked(false)));
        let must_end = consumers.values().any(|kind| *kind == ConsumerKind::QueueOrGroup);
        let reply_queues = consumers.into_iter().filter(|(_, kind)| *kind == ConsumerKind::ReplyQueue);
        effects.extend(
            reply_queues
                .map(|(consumer, _)| Effect::Cancelled { consumer, reason: CancelReason::Interrupted }),
        );
        self.push(effects);
        if must_end {
            self.outbox = None;
        }
    }
}

/// Interrupts all connections when a channel's future ends or is dropped.
struct Connected<'a>(&'a Requests);

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.publishes.close();
        let mut state = self.0.state.locked();
        state.link.close();
        state.clients.values_mut().for_each(|client| client.interrupt(&BrokerError::Interrupted));
        self.0.changed.notify_waiters();
    }
}

impl Requests {
    /// Serves the connections through `channel` until it ends. Only one call may run at a time.
    pub(in crate::mirror) async fn run(&self, channel: Channel, calendar: &CalendarClock) {
        let Channel { mut incoming, outgoing } = channel;
        let mut queue = {
            let mut state = self.state.locked();
            state.channels += 1;
            state.link.open()
        };
        let _connected = Connected(self);
        self.changed.notify_waiters();
        let send = async {
            while let Some((message, _room)) = queue.recv().await {
                if outgoing.send(message).await.is_err() {
                    break;
                }
            }
            // The owner's last replies may still be queued.
            std::future::pending::<()>().await;
        };
        let receive = async {
            while let Some(bytes) = incoming.recv().await {
                let Some((id, message)) = decode(&bytes) else {
                    return tracing::warn!("the shard's owner sent a malformed reply; reconnecting");
                };
                match message {
                    ToMirror::Time(now_ms) => calendar.follow(now_ms),
                    ToMirror::Admitted if id == ConnectionId(0) => self.publishes.open(),
                    ToMirror::Deferred if id == ConnectionId(0) => self.publishes.on_deferred(),
                    ToMirror::Results(results) => self.publishes.on_results(results),
                    message => self.on_message(id, message),
                }
            }
        };
        tokio::select! {
            () = send => {}
            () = receive => {}
            never = self.publishes.send_batches(&outgoing) => match never {},
        }
    }

    fn with_client<T>(&self, id: ConnectionId, run: impl FnOnce(&mut Client, &Link) -> T) -> Option<T> {
        let State { link, clients, .. } = &mut *self.state.locked();
        clients.get_mut(&id).map(|client| run(client, link))
    }

    fn on_message(&self, id: ConnectionId, message: ToMirror) {
        self.with_client(id, |client, link| match (message, &mut client.session) {
            (ToMirror::Opened(owner_id), _) => client.owner_id = Some(owner_id),
            (ToMirror::Admitted, Some(session)) => drop(session.submissions.pop_front()),
            (ToMirror::Deferred, Some(session)) => session.on_deferred(),
            (ToMirror::Effects(mut effects, pages, lost), Some(session)) => {
                lost.restore(&mut effects);
                effects.iter().for_each(|effect| session.on_effect(effect));
                if let Some(users) = &mut client.users {
                    users.arrived.extend(pages.0);
                }
                client.push(effects);
            }
            (ToMirror::Ended(error), _) => {
                link.send(id, &ToOwner::Close);
                client.interrupt(&error);
            }
            (ToMirror::Admitted | ToMirror::Deferred | ToMirror::Effects(..), None)
            | (ToMirror::Time(_) | ToMirror::Results(_), _) => {}
        });
    }

    /// Converts a request. Returns `None` if it needs no call, because it is a command or has been refused.
    fn prepare(&self, id: ConnectionId, request_id: RequestId, request: Request) -> Option<Call> {
        let request = match request {
            Request::Report(event) => {
                self.send(id, ConnectionCommand::Report(event));
                return None;
            }
            Request::Configure(options @ ConnectionOptions { on_failed_publish: None, .. }) => {
                self.send(id, ConnectionCommand::Configure(options));
                return None;
            }
            request => request,
        };
        let is_cumulative =
            matches!(&request, Request::Publish(publish) if publish.answer == Answer::Cumulative);
        let mut call = Call::new(request);
        match &mut call {
            Some(Call::Presence(_, query)) => {
                *query =
                    self.with_client(id, |client, _| client.users.as_mut()?.wanted.pop_front()).flatten();
            }
            Some(_) => {}
            None => {
                let error = BrokerError::NotSupported { what: "this request through another gateway" };
                let effect = match is_cumulative {
                    true => Effect::Refused { id: request_id, error },
                    false => Effect::Reply(request_id, Err(error)),
                };
                self.with_client(id, |client, _| client.push(vec![effect]));
            }
        }
        call
    }

    /// Waits for a channel, sends a batch, and waits until it is admitted or interrupted.
    async fn send_batch(&self, id: ConnectionId, calls: Vec<(RequestId, Call)>) -> Result<(), BrokerError> {
        let tracked: Vec<_> = calls.iter().map(|(id, call)| Tracked::new(*id, call)).collect();
        let message = encode(id, &ToOwner::Submit(Calls(calls)));
        let mut used_channel = 0;
        loop {
            let reserved = self.state.locked().link.reserve(message.clone());
            let batch = reserved.await;
            let changed = self.changed.notified();
            let (defer, deferred) = oneshot::channel();
            let is_sent = {
                let State { link, channels, clients, is_stopping } = &mut *self.state.locked();
                // The end of the outbox reports an ended connection, after the effects that are still in it.
                let Some(client) = clients.get_mut(&id).filter(|client| client.outbox.is_some()) else {
                    return Ok(());
                };
                if link.is_open() && *channels > used_channel {
                    let session = client.log_in(id, link);
                    tracked.iter().for_each(|call| session.track(*call));
                    let requests = tracked.iter().map(|call| call.id).collect();
                    session.submissions.push_back(Submission { requests, defer });
                    link.push(batch);
                    used_channel = *channels;
                    true
                } else if *is_stopping {
                    return Err(BrokerError::Stopping);
                } else {
                    drop(batch);
                    false
                }
            };
            if !is_sent {
                changed.await;
            } else if deferred.await.is_err() {
                return Ok(());
            }
        }
    }
}

impl RemoteShard for Requests {
    fn open(
        &self,
        id: ConnectionId,
        peer: RemotePeer,
        principal: Arc<ArcSwap<Principal>>,
        outbox: mailbox::Sender<Vec<Effect>>,
    ) {
        let mut state = self.state.locked();
        let is_announced = state.link.report(id, &ToOwner::Announce(peer.clone()));
        let client = Client {
            peer,
            principal,
            outbox: Some(outbox),
            settles_leases: false,
            acks_on_write: false,
            is_abandoned: false,
            owner_id: None,
            is_announced,
            session: None,
            users: None,
        };
        state.clients.insert(id, client);
    }

    fn submit(
        &self,
        id: ConnectionId,
        requests: Vec<(RequestId, Request)>,
    ) -> Pin<Box<dyn Future<Output = Result<(), BrokerError>> + Send + '_>> {
        Box::pin(async move {
            let mut calls = Vec::new();
            let mut bytes = 0;
            for (request_id, request) in requests {
                let Some(call) = self.prepare(id, request_id, request) else { continue };
                bytes += call.frame_bytes();
                calls.push((request_id, call));
                if bytes >= MESSAGE_BYTES {
                    self.send_batch(id, mem::take(&mut calls)).await?;
                    bytes = 0;
                }
            }
            if calls.is_empty() { Ok(()) } else { self.send_batch(id, calls).await }
        })
    }

    fn publish<'a>(
        &'a self,
        principal: &'a Principal,
        vhost: &'a Name,
        request: Request,
    ) -> Pin<Box<dyn Future<Output = Result<Reply, BrokerError>> + Send + 'a>> {
        Box::pin(self.publishes.publish(principal, vhost, request))
    }

    fn renew(&self, id: ConnectionId) {
        // Otherwise the owner would end an idle consumer once its previous login is revoked.
        self.with_client(id, |client, link| {
            if client.session.is_some() {
                client.log_in(id, link);
            }
        });
    }

    fn send(&self, id: ConnectionId, command: ConnectionCommand) {
        self.with_client(id, |client, link| {
            match command {
                ConnectionCommand::Configure(options) => {
                    client.settles_leases |= options.safe_delivery_size.is_some();
                    client.acks_on_write |= options.acks_on_write;
                }
                ConnectionCommand::NodeLost => client.is_abandoned = true,
                ConnectionCommand::Drain => {
                    client.send_draining(id, link);
                    // The deliveries that are on their way are leased, so the session need not wait for them.
                    return client.push(vec![Effect::Reply(ConnectionCommand::DRAINED, Ok(Reply::Done))]);
                }
                // Release 0.1.4 cannot decode this event, and a failure has the same effect on a consumer's jobs.
                ConnectionCommand::Report(ConnectionEvent::Lost) => {
                    if client.session.is_some() {
                        let failed = ConnectionEvent::Failed("the connection was lost".to_owned());
                        link.report(id, &ToOwner::Command(ConnectionCommand::Report(failed)));
                    }
                    return;
                }
                command => {
                    if client.session.is_none() && client.owner_id.is_none() {
                        // The owner, or its interest in broker events, may be newer than the connection.
                        client.is_announced |= link.report(id, &ToOwner::Announce(client.peer.clone()));
                    }
                    link.report(id, &ToOwner::Command(command));
                    return;
                }
            }
            if client.session.is_some() {
                client.send_lease_modes(id, link);
            }
        });
    }

    fn received(&self, id: ConnectionId, effects: &[Effect]) {
        let bytes: usize = effects.iter().map(effect_bytes).sum();
        self.with_client(id, |client, link| {
            let Some(session) = &mut client.session else { return };
            session.received_bytes += bytes;
            if session.received_bytes >= MESSAGE_BYTES {
                link.send(id, &ToOwner::Received(mem::take(&mut session.received_bytes)));
            }
        });
    }

    fn written(&self, id: ConnectionId, bytes: usize) {
        self.state.locked().link.send(id, &ToOwner::Written(bytes));
    }

    fn prefetch_users(&self, id: ConnectionId, query: UserQuery) {
        self.with_client(id, |client, _| client.users.get_or_insert_default().wanted.push_back(query));
    }

    fn take_users(&self, id: ConnectionId) -> UserPage {
        self.with_client(id, |client, _| client.users.as_mut()?.arrived.pop_front())
            .flatten()
            .unwrap_or_default()
    }

    fn close(&self, id: ConnectionId) {
        let mut state = self.state.locked();
        if state.clients.remove(&id).is_some_and(|client| client.is_announced) {
            state.link.send(id, &ToOwner::Close);
        }
    }

    fn report_failed_login(&self, vhost: &Name, label: &str, user: &str, reason: &str) {
        let [label, user, reason] = [label, user, reason].map(str::to_owned);
        let message = ToOwner::LoginFailed { vhost: vhost.clone(), label, user, reason };
        self.state.locked().link.report(ConnectionId(0), &message);
    }

    fn stop_waiting(&self) {
        let State { link, clients, is_stopping, .. } = &mut *self.state.locked();
        if !mem::replace(is_stopping, true) {
            clients.iter().for_each(|(id, client)| client.send_draining(*id, link));
        }
        self.changed.notify_waiters();
    }
}
