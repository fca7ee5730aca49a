//! The owner's side: runs a connection, on a task of its own, for each client of another node that needs one.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use framegate_frame::Frame;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::call::{Call, RestoreFilter};
use super::encoding::{decode, encode};
use super::message::{LostStarts, PublishBatch, ToMirror, ToOwner, UserPages};
use super::publish_server::{self, AdmitPublishes};
use super::{EFFECTS_UNREAD_BYTES_MAX, MESSAGE_BYTES, effect_bytes};
use crate::access::{AccessRules, Grant, Principal, Revocation};
use crate::handle::{Broker, Connection, Outbox, Role};
use crate::mirror::Channel;
use crate::shared::{LARGE_BYTES_MIN, RemotePeer, UserQuery, mailbox};
use crate::types::connection::ConnectionCommand;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::fence::Fence;
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::name::Name;
use crate::types::request::{Effect, Reply};

/// How often the owner sends its time, so that a mirror follows a correction of the owner's clock.
const TIME_INTERVAL: Duration = Duration::from_secs(1);

/// Finds a login in the owner's directory by its [reference](crate::LoginValidator::reference). `Ok(None)` means
/// that only the client's node can judge it.
pub type FindLogin = Box<dyn Fn(&str) -> Result<Option<Principal>, Revocation> + Send + Sync>;

/// What the owner's node provides for all clients.
struct Host {
    restore_filter: Box<RestoreFilter>,
    find_login: FindLogin,
    fence: Fence,
}

type Context = Arc<Host>;
type Submission = Pin<Box<dyn Future<Output = Result<(), BrokerError>> + Send>>;

/// Serves the connections of one node until the channel ends. That, or dropping the future, closes them and
/// requeues their deliveries. `draining` must be set when the shard begins to stop.
pub fn serve_requests<'a>(
    broker: &'a Broker,
    restore_filter: Box<RestoreFilter>,
    find_login: FindLogin,
    admit: AdmitPublishes<'a>,
    draining: watch::Receiver<bool>,
    channel: Channel,
) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
    let host = Host { restore_filter, find_login, fence: broker.fence().clone() };
    let (publishes, batches) = mailbox::channel();
    let outgoing = channel.outgoing.clone();
    Box::pin(async move {
        tokio::select! {
            () = dispatch(broker, Arc::new(host), publishes, channel) => {}
            () = publish_server::serve(broker, admit, draining, batches, outgoing) => {}
        }
    })
}

async fn dispatch(
    broker: &Broker,
    context: Context,
    publishes: mailbox::Sender<PublishBatch>,
    Channel { mut incoming, outgoing }: Channel,
) {
    let mut inboxes = HashMap::<ConnectionId, mailbox::Sender<ToOwner>>::default();
    let mut tasks = JoinSet::new();
    let mut ticks = interval(TIME_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let bytes = tokio::select! {
            bytes = incoming.recv() => bytes,
            Some(_) = tasks.join_next() => continue,
            _ = ticks.tick() => {
                // If the channel is congested, the mirror continues from the previous reading.
                let _ = outgoing.try_send(encode(ConnectionId(0), &ToMirror::Time(broker.calendar().now_ms())));
                continue;
            }
        };
        let Some(bytes) = bytes else { return };
        let Some((id, message)) = decode(&bytes) else {
            return tracing::warn!("another gateway sent a malformed request; closing its connections");
        };
        if let ToOwner::Publishes(batch) = message {
            publishes.send(batch);
            continue;
        }
        match (inboxes.entry(id), &message) {
            (_, ToOwner::LoginFailed { vhost, label, user, reason }) => {
                broker.report_failed_login(vhost, label, user, reason);
            }
            (Entry::Occupied(inbox), ToOwner::Close) => inbox.remove().send(message),
            (Entry::Occupied(inbox), _) => inbox.get().send(message),
            (Entry::Vacant(_), ToOwner::Announce(peer)) if !broker.has_connection_listeners(&peer.vhost) => {}
            (Entry::Vacant(slot), ToOwner::Announce(peer) | ToOwner::Login { peer, .. }) => {
                let (sender, inbox) = mailbox::channel();
                let opened = connect(broker, peer);
                slot.insert(sender).send(message);
                tasks.spawn(serve_client(id, opened, inbox, outgoing.clone(), Arc::clone(&context)));
            }
            (Entry::Vacant(_), _) => {}
        }
    }
}

/// Opens a connection that has no permissions until its `Login`. The node has applied the connection limits.
fn connect(broker: &Broker, peer: &RemotePeer) -> Result<(Connection, Outbox), BrokerError> {
    let grant = Grant::new(peer.vhost.clone(), AccessRules::new(None, None, None));
    let principal = Principal::new(peer.user.clone(), Vec::new(), vec![grant]);
    broker.connect(&principal, &peer.vhost, &peer.label, Role::Internal)
}

async fn serve_client(
    id: ConnectionId,
    opened: Result<(Connection, Outbox), BrokerError>,
    inbox: mailbox::Receiver<ToOwner>,
    outgoing: mpsc::Sender<Bytes>,
    context: Context,
) {
    let result = match opened {
        Ok((connection, outbox)) => {
            let _listed = connection.shared().remote_connections.insert(id, connection.id());
            let mut client = Client::new(connection, Arc::clone(&context));
            let result = client.run(id, inbox, outbox, &outgoing).await;
            // Behind a closed fence, the client has probably given up on a reply.
            client.is_closed = (client.is_closed || result.is_err()) && context.fence.is_open();
            result
        }
        Err(error) => Err(error),
    };
    if let Err(error) = result {
        let message = encode(id, &ToMirror::Ended(error));
        let _ = outgoing.send(message).await;
    }
}

/// The owner's state of one client.
struct Client {
    connection: Connection,
    context: Context,
    /// The client's login in this node's directory, which may be newer than that of its node.
    login: Option<Principal>,
    /// Whether a request may have taken effect.
    has_submitted: bool,
    /// Whether the node has closed the connection, or the broker has ended it, without a stall.
    is_closed: bool,
    /// The batches that have not been submitted yet.
    batches: VecDeque<Vec<(RequestId, Call)>>,
    /// The messages other than effects that wait for space in the channel.
    notices: VecDeque<ToMirror>,
    /// The effects that wait for credit, or for space in the channel.
    effects: VecDeque<Effect>,
    /// The size of the effects that have been sent, but have not left the node's outbox.
    unread_bytes: usize,
    /// The pages of users that unanswered presence queries want.
    user_queries: HashMap<RequestId, (Name, UserQuery)>,
    /// The window bytes of all deliveries that have been sent, and of those that the client has been given.
    delivered_bytes: u64,
    written_bytes: u64,
    /// Large frames, each with `delivered_bytes` after it. Holding them until they are written keeps them in
    /// the budget for unread deliveries.
    large_frames: VecDeque<(u64, Frame)>,
}

impl Client {
    fn new(connection: Connection, context: Context) -> Self {
        Self {
            notices: VecDeque::from([ToMirror::Opened(connection.id())]),
            connection,
            context,
            login: None,
            has_submitted: false,
            is_closed: false,
            batches: VecDeque::new(),
            effects: VecDeque::new(),
            unread_bytes: 0,
            user_queries: HashMap::default(),
            delivered_bytes: 0,
            written_bytes: 0,
            large_frames: VecDeque::new(),
        }
    }

    /// Runs until the node closes the connection, or fails if the broker does.
    async fn run(
        &mut self,
        id: ConnectionId,
        mut inbox: mailbox::Receiver<ToOwner>,
        mut outbox: Outbox,
        outgoing: &mpsc::Sender<Bytes>,
    ) -> Result<(), BrokerError> {
        let mut submission: Option<Submission> = None;
        loop {
            while submission.is_none()
                && let Some(batch) = self.batches.pop_front()
            {
                self.check_login()?;
                submission = self.submit(batch);
            }
            let has_credit = self.unread_bytes < EFFECTS_UNREAD_BYTES_MAX;
            let can_send = !self.notices.is_empty() || (has_credit && !self.effects.is_empty());
            // No branch waits in its body: a submission that is not polled would hold up others at admission.
            tokio::select! {
                message = inbox.recv() => match message {
                    Some(message) => self.on_message(message)?,
                    None => return Ok(()),
                },
                result = complete(&mut submission) => {
                    result.map_err(|_| BrokerError::Interrupted)?;
                    submission = None;
                    self.notices.push_back(ToMirror::Admitted);
                }
                effects = outbox.recv(), if self.effects.is_empty() => {
                    self.effects = effects.ok_or(BrokerError::Interrupted)?.into();
                }
                permit = outgoing.reserve(), if can_send => {
                    let Ok(permit) = permit else { return Ok(()) };
                    self.check_login()?;
                    let message = self.notices.pop_front().unwrap_or_else(|| self.take_effects());
                    permit.send(encode(id, &message));
                }
            }
        }
    }

    /// Fails if the login has been revoked, which ends the connection and requeues its deliveries.
    fn check_login(&self) -> Result<(), BrokerError> {
        let revocation = self.login.as_ref().and_then(|login| login.revocation(self.connection.vhost()));
        if revocation.is_some() { Err(self.refusal()) } else { Ok(()) }
    }

    /// Returns the error for the unanswered requests of a revoked login.
    fn refusal(&self) -> BrokerError {
        if self.has_submitted {
            return BrokerError::Interrupted;
        }
        let vhost = self.connection.vhost();
        self.connection.principal().forbidden(Access::Read, Kind::Vhost, vhost, vhost)
    }

    fn on_message(&mut self, message: ToOwner) -> Result<(), BrokerError> {
        match message {
            ToOwner::Login { principal, protocol, reference, .. } => {
                let principal: Principal = serde_json::from_str(&principal)
                    .map_err(|_| BrokerError::NotSupported { what: "this login through another gateway" })?;
                let found = reference.map_or(Ok(None), |reference| (self.context.find_login)(&reference));
                let login = found.map_err(|_| self.refusal())?;
                if login.as_ref().is_some_and(|login| !login.covers(&principal, self.connection.vhost())) {
                    return Err(self.refusal());
                }
                self.login = login;
                self.connection.set_principal(match protocol {
                    Some(protocol) => principal.with_protocol(protocol),
                    None => principal,
                });
            }
            ToOwner::Submit(batch) => self.batches.push_back(batch.0),
            ToOwner::Command(command) => self.connection.send(command),
            ToOwner::Received(bytes) => self.unread_bytes = self.unread_bytes.saturating_sub(bytes),
            ToOwner::Written(bytes) => {
                // The count may include deliveries of the previous owner.
                let bytes = (bytes as u64).min(self.delivered_bytes - self.written_bytes);
                self.written_bytes += bytes;
                while self.large_frames.front().is_some_and(|(end, _)| *end <= self.written_bytes) {
                    self.large_frames.pop_front();
                }
                self.connection.written(bytes as usize);
            }
            ToOwner::Close => self.is_closed = true,
            ToOwner::Announce(_) | ToOwner::LoginFailed { .. } | ToOwner::Publishes(_) => {}
        }
        Ok(())
    }

    /// Returns `None` if the batch is deferred, because the broker would refuse its publishes.
    fn submit(&mut self, batch: Vec<(RequestId, Call)>) -> Option<Submission> {
        let is_stopping = self.connection.shared().stopping.load(Ordering::Acquire);
        if is_stopping && batch.iter().any(|(_, call)| call.frame_bytes() > 0) {
            self.notices.push_back(ToMirror::Deferred);
            return None;
        }
        self.has_submitted = true;
        let mut requests = Vec::with_capacity(batch.len());
        for (id, mut call) in batch {
            if let Call::Presence(topic, query) = &mut call {
                self.user_queries.extend(query.take().map(|query| (id, (topic.clone(), query))));
            }
            match call.into_request(&*self.context.restore_filter) {
                Ok(request) => requests.push((id, request)),
                Err(error) => self.effects.push_back(Effect::Reply(id, Err(error))),
            }
        }
        Some(Box::pin(self.connection.submit(requests)))
    }

    fn take_effects(&mut self) -> ToMirror {
        let mut effects = Vec::new();
        let mut pages = Vec::new();
        let mut bytes = 0;
        while bytes < MESSAGE_BYTES
            && let Some(effect) = self.effects.pop_front()
        {
            match &effect {
                Effect::Delivery(delivery) => {
                    self.delivered_bytes += delivery.window_bytes() as u64;
                    if delivery.frame.as_bytes().len() >= LARGE_BYTES_MIN {
                        self.large_frames.push_back((self.delivered_bytes, delivery.frame.clone()));
                    }
                }
                Effect::Reply(id, result) => {
                    if let Some((topic, UserQuery { after, limit })) = self.user_queries.remove(id)
                        && let Ok(Reply::Presence(_)) = result
                    {
                        pages.push(self.connection.publish_check().present_users(
                            &topic,
                            after.as_deref(),
                            limit,
                        ));
                    }
                }
                _ => {}
            }
            bytes += effect_bytes(&effect);
            effects.push(effect);
        }
        self.unread_bytes += bytes;
        let lost = LostStarts::of(&mut effects);
        ToMirror::Effects(effects, UserPages(pages), lost)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // Otherwise the channel has ended or the shard has stalled, which is no failure of the client.
        if !self.is_closed {
            self.connection.send(ConnectionCommand::NodeLost);
        }
    }
}

/// Waits for the submission, or forever if there is none.
async fn complete(submission: &mut Option<Submission>) -> Result<(), BrokerError> {
    match submission {
        Some(submission) => submission.await,
        None => pending().await,
    }
}
