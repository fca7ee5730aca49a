//! The broker side of a connection: login, request batches, effects and the delivery window.

mod backlog;
mod consuming;
mod last_deliveries;
mod login;
mod topic_rules;

use std::collections::VecDeque;
use std::task::{Context, Poll};

use framegate_broker::{
    BrokerError, ConnectionCommand, Delivery, Effect, JobInfo, JobReply, JobRequest, Name, Principal,
    PublishCheck, Reply, Request, RequestId, StoreRequest,
};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{Fuse, StreamExt as _};
use tokio::time::Instant;

pub(super) use self::backlog::is_reply;
pub(super) use self::consuming::PeerCheck;
pub(super) use self::login::LoginKind;
use self::login::{FailedLogin, LoginAttempt};
use super::auto_ack::{AutoAck, Stage};
use super::leasing::{self, Leasing};
use super::limits::REQUESTS_WAITING_MAX;
use super::port::{BrokerConnection, Effects, Port};
use super::read_batching::ReadBatching;
use super::replies::PendingReplies;
use super::store_queue::StoreQueue;
use crate::connections::{LoginStage, Registration};
use crate::session::{Login, LoginError, Outbound, Welcome};

#[derive(Debug)]
pub(super) enum Event {
    /// The broker accepted a batch.
    Submitted,
    /// A login is about to replace a broker connection with automatic acks. The next poll does so.
    Replacing,
    /// A login completed. `keeps_access` is set if it has the previous user, vhost and rights.
    LoggedIn { result: Result<Welcome, LoginError>, user: String, keeps_access: bool },
    /// New credentials for the current login were checked.
    Renewed { result: Result<(), LoginError>, user: String },
    /// The broker no longer accepts requests.
    Failed(BrokerError),
}

struct Authenticated<L> {
    connection: L,
    /// Fused, because filling the backlog may reach the end before the session is told of it.
    effects: Fuse<Effects>,
    principal: Principal,
    vhost: Name,
}

/// Submits one batch at a time, and orders logins after the requests before them.
pub(super) struct Uplink<P: Port> {
    // Declared first, so that the batch in flight is dropped before its connection.
    submitting: Option<BoxFuture<'static, Result<(), BrokerError>>>,
    current: Option<Authenticated<P::BrokerConnection>>,
    /// The store requests that are queued. They precede `queued`.
    pub(super) store: StoreQueue,
    queued: Vec<(RequestId, Request)>,
    /// The message bytes that have been queued since the uplink was last idle.
    message_bytes: u32,
    /// Effects that wait for output to be written.
    backlog: VecDeque<Vec<Effect>>,
    /// The weight of the replies in `backlog`, unless that is empty.
    backlog_weight: usize,
    /// A login that waits for the queued requests to be submitted, and its client id.
    login: Option<Box<(Login, Option<String>)>>,
    /// The login whose credentials are being checked.
    attempt: Option<Box<LoginAttempt>>,
    /// The result of a login on a mirror, which is withheld until the shard's owner has admitted it.
    unadmitted: Option<Box<Event>>,
    verified: Option<Box<login::Verified>>,
    /// The latest login, if it failed.
    failed_login: Option<Box<FailedLogin>>,
    /// The bytes of deliveries that were passed to the session but not yet reported as written.
    unwritten_bytes: usize,
    replies: PendingReplies,
    /// Created by the first request other than a report, so that a connection that only subscribes stays small.
    batching: Option<Box<ReadBatching>>,
    /// Created by the first request for deliveries with automatic acks.
    pub(super) auto_ack: Option<Box<AutoAck>>,
    pub(super) leasing: Leasing,
    /// Whether a queued request takes messages, and the peer has yet to be checked for it.
    pub(super) has_unchecked: bool,
    pub(super) check: PeerCheck,
    /// The kind of the latest login.
    kind: LoginKind,
    /// The stage of the latest login.
    stage: LoginStage,
    port: P,
    label: Box<str>,
    vhost: Name,
    pub(super) registration: Registration,
}

impl<P: Port> Uplink<P> {
    /// Creates an uplink that has not logged in. `vhost` is the default for logins.
    pub(super) fn new(port: P, label: String, vhost: Name, registration: Registration) -> Self {
        Self {
            submitting: None,
            current: None,
            store: StoreQueue::default(),
            queued: Vec::new(),
            message_bytes: 0,
            backlog: VecDeque::new(),
            backlog_weight: 0,
            login: None,
            attempt: None,
            unadmitted: None,
            verified: None,
            failed_login: None,
            unwritten_bytes: 0,
            replies: PendingReplies::default(),
            batching: None,
            auto_ack: None,
            leasing: Leasing::BySize,
            has_unchecked: false,
            check: PeerCheck::None,
            kind: LoginKind::New,
            stage: LoginStage::Final,
            port,
            label: label.into(),
            vhost,
            registration,
        }
    }

    /// Queues requests. Returns `false` before login, which indicates a bug in the session.
    pub(super) fn push(&mut self, mut requests: Vec<(RequestId, Request)>) -> bool {
        if self.current.is_none() {
            return false;
        }
        if self.leasing == Leasing::DriverSettles
            && requests.iter().any(|(_, request)| AutoAck::is_requested_by(request))
        {
            requests.insert(0, leasing::lease_all());
        }
        // A requeue waits behind the held acks, or it would repeat messages that the client is about to receive.
        // The acks cannot go early instead, because a close may still discard the output.
        if let Some(auto_ack) = &mut self.auto_ack
            && !auto_ack.held_acks.is_empty()
        {
            while let Some(index) =
                requests.iter().position(|(_, request)| matches!(request, Request::Recover(Some(_))))
            {
                auto_ack.held_acks.push(requests.remove(index));
            }
        }
        let mut bytes = self.waiting_bytes();
        let had_auto_ack = self.auto_ack.is_some();
        if !requests.iter().all(|(_, request)| matches!(request, Request::Report(_) | Request::Configure(_)))
        {
            self.batching.get_or_insert_with(|| Box::new(ReadBatching::new(Instant::now())));
        }
        for (id, request) in &requests {
            bytes += message_bytes(request);
            self.replies.on_request(*id, request);
            if let Some(batching) = &mut self.batching {
                batching.on_request(*id, request);
            }
            self.has_unchecked |= consuming::consumes(request);
            if AutoAck::is_requested_by(request) {
                self.auto_ack.get_or_insert_with(AutoAck::start).is_requested = true;
            }
        }
        self.message_bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        if !had_auto_ack {
            self.register_stopper();
        }
        if self.queued.is_empty() {
            self.queued = requests;
        } else {
            self.queued.extend(requests);
        }
        true
    }

    /// Keeps acks until the output has been written.
    pub(super) fn hold_acks(&mut self, acks: Vec<(RequestId, Request)>) {
        if acks.is_empty() {
            return;
        }
        let had_auto_ack = self.auto_ack.is_some();
        // The session leases its deliveries, and acknowledges them for its client.
        let auto_ack = self.auto_ack.get_or_insert_with(AutoAck::start);
        auto_ack.held_acks.extend(acks);
        auto_ack.acks_after_write = true;
        if !had_auto_ack {
            self.register_stopper();
        }
    }

    /// Queues the acks that have waited for the output.
    pub(super) fn release_acks(&mut self) {
        let acks = self.take_held_acks();
        if !acks.is_empty() {
            self.push(acks);
        }
    }

    pub(super) fn take_held_acks(&mut self) -> Vec<(RequestId, Request)> {
        self.auto_ack.as_mut().map(|auto_ack| std::mem::take(&mut auto_ack.held_acks)).unwrap_or_default()
    }

    /// Like `push`, for a store request.
    pub(super) fn push_store(&mut self, id: RequestId, request: StoreRequest) -> bool {
        if self.current.is_none() {
            return false;
        }
        let mut bytes = self.waiting_bytes() + size_of::<StoreRequest>();
        if let StoreRequest::Commit(batch) = &request {
            bytes += batch.written_bytes() + size_of_val(batch.requests.as_slice());
            bytes += batch.requests.iter().map(message_bytes).sum::<usize>();
        }
        self.message_bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.replies.on_store_request();
        self.has_unchecked |= consuming::store_consumes(&request);
        self.store.push(&mut self.queued, id, request);
        true
    }

    /// Makes the requests that are pushed later wait for a future.
    pub(super) fn push_wait(&mut self, wait: BoxFuture<'static, Result<(), BrokerError>>) {
        self.store.push_wait(&mut self.queued, wait);
    }

    /// Returns whether every request has reached the broker.
    fn is_flushed(&self) -> bool {
        self.submitting.is_none() && self.queued.is_empty() && self.store.is_empty()
    }

    /// Returns the bytes of the messages that the broker has not admitted yet.
    pub(super) fn waiting_bytes(&self) -> usize {
        if self.is_flushed() { 0 } else { self.message_bytes as usize }
    }

    pub(super) fn publish_check(&self) -> Option<PublishCheck> {
        self.current.as_ref()?.connection.publish_check()
    }

    /// Returns whether no batch or login is in progress.
    pub(super) fn idle(&self) -> bool {
        self.is_flushed() && !self.is_logging_in()
    }

    /// Returns the end of the pause between two reads, if there is one.
    pub(super) fn read_paused_until(&self) -> Option<Instant> {
        self.batching.as_ref()?.paused_until()
    }

    pub(super) fn batching(&mut self) -> Option<&mut ReadBatching> {
        self.batching.as_deref_mut()
    }

    /// Returns whether the broker is applying backpressure to a batch.
    pub(super) fn is_submitting(&self) -> bool {
        self.submitting.is_some()
    }

    /// Returns whether there is space for the requests that further effects may cause.
    pub(super) fn accepts_effects(&self, requests: usize) -> bool {
        self.queued.len() + self.store.len() + requests < REQUESTS_WAITING_MAX || self.store.awaits_reply()
    }

    /// Returns whether replies other than long polls are outstanding.
    pub(super) fn awaits_prompt_reply(&self) -> bool {
        self.replies.has_prompt()
    }

    pub(super) fn awaits_any_reply(&self) -> bool {
        self.replies.has_any()
    }

    /// Returns the authenticated user and the vhost.
    pub(super) fn principal(&self) -> Option<(&Principal, &Name)> {
        self.current.as_ref().map(|current| (&current.principal, &current.vhost))
    }

    pub(super) fn port(&self) -> &P {
        &self.port
    }

    /// Advances the current batch or login. Also returns `Pending` if there is none.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        if let Some(event) = self.unadmitted.take() {
            return self.poll_admission(*event, cx);
        }
        if let Some(current) = self.current.as_ref().filter(|_| !self.store.is_empty())
            && self.submitting.is_none()
        {
            self.submitting = self.store.submit_next(&current.connection, &self.registration);
            if self.submitting.is_none() {
                return Poll::Pending;
            }
        }
        if let Some(submitting) = &mut self.submitting {
            let Poll::Ready(result) = submitting.poll_unpin(cx) else { return Poll::Pending };
            self.submitting = None;
            return Poll::Ready(result.map_or_else(Event::Failed, |()| Event::Submitted));
        }
        if let Some(current) = self.current.as_ref().filter(|_| !self.queued.is_empty()) {
            let mut submitting = current.connection.submit(std::mem::take(&mut self.queued));
            if let Poll::Ready(result) = submitting.poll_unpin(cx) {
                return Poll::Ready(result.map_or_else(Event::Failed, |()| Event::Submitted));
            }
            self.submitting = Some(submitting);
            return Poll::Pending;
        }
        self.poll_login(cx)
    }

    /// Returns the next batch of effects, or `None` if the broker has stopped. Pending before login.
    pub(super) fn poll_effects(&mut self, cx: &mut Context<'_>) -> Poll<Option<Vec<Effect>>> {
        if let Some(effects) = self.pop_backlog() {
            return Poll::Ready(Some(effects));
        }
        match &mut self.current {
            Some(current) if self.unadmitted.is_none() => current.effects.poll_next_unpin(cx),
            _ => Poll::Pending,
        }
    }

    /// Accounts for an effect that is passed to the session.
    pub(super) fn on_effect(&mut self, effect: &Effect) {
        match effect {
            Effect::Delivery(delivery) => self.unwritten_bytes += delivery.window_bytes(),
            Effect::Reply(_, Ok(Reply::Job(JobReply::Pulled(jobs)))) => {
                self.unwritten_bytes += jobs.iter().map(JobInfo::window_bytes).sum::<usize>();
            }
            Effect::Reply(_, Ok(Reply::Job(JobReply::Event(event)))) => {
                self.unwritten_bytes += event.window_bytes();
            }
            Effect::Reply(_, Ok(Reply::Fetched { messages, .. })) => {
                self.unwritten_bytes += messages.iter().map(Delivery::window_bytes).sum::<usize>();
            }
            _ => {}
        }
        if let Effect::Reply(id, result) = effect {
            self.store.on_reply(*id, result);
        }
        self.replies.on_effect(effect);
        if let Some(batching) = &mut self.batching {
            batching.on_effect(effect);
        }
    }

    /// Queues the held acks and reopens the delivery window after all output has been written.
    pub(super) fn written(&mut self, has_peer_closed: bool) {
        // A browser discards what it receives after its close frame, so those messages are left to be requeued.
        if has_peer_closed {
            self.take_held_acks();
        }
        self.release_acks();
        if let Some(current) = self.current.as_ref().filter(|_| self.unwritten_bytes > 0) {
            current.connection.written(self.unwritten_bytes);
        }
        self.unwritten_bytes = 0;
    }

    /// Sends a command to the broker connection. Without one, it reports the failed login.
    pub(super) fn send(&self, command: ConnectionCommand) {
        if let Some(current) = &self.current {
            current.connection.send(command);
        } else if let Some(FailedLogin { vhost, user, error }) = self.failed_login.as_deref() {
            self.port.report_failed_login(vhost, &self.label, user, error);
        }
    }

    pub(super) fn report_bad_inputs(&self, out: &mut Outbound) {
        for input in out.take_bad_inputs() {
            let (user, vhost) =
                self.principal().map_or(("", &self.vhost), |(user, vhost)| (user.name().as_str(), vhost));
            self.port.report_bad_input(vhost, self.registration.listener(), &self.label, user, &input);
        }
    }

    /// Tells the broker that the server is stopping. Returns whether acknowledged deliveries may be on their way.
    pub(super) fn begin_flush(&mut self) -> bool {
        let Some(current) = &self.current else { return false };
        current.connection.send(ConnectionCommand::Drain);
        let Some(auto_ack) = &mut self.auto_ack else { return false };
        auto_ack.stage = Stage::Flushing;
        true
    }

    /// Holds back the last requests and the disconnect until the server has checked whether a timeout is the fault
    /// of the client's node. Returns `false` if the client has none.
    pub(super) fn check_timeout(&mut self) -> bool {
        let Some(current) = &self.current else { return false };
        let Some(check) = self.registration.timeout_check(current.connection.id()) else { return false };
        let submitting = self.submitting.take();
        self.submitting = Some(Box::pin(async move {
            check.await;
            match submitting {
                Some(submitting) => submitting.await,
                None => Ok(()),
            }
        }));
        true
    }

    pub(super) fn is_flushing(&self) -> bool {
        self.auto_ack.as_ref().is_some_and(|auto_ack| auto_ack.stage == Stage::Flushing)
    }

    /// Drops the requests that have not reached the broker.
    pub(super) fn drop_requests(&mut self) {
        self.submitting = None;
        self.queued = Vec::new();
        self.has_unchecked = false;
        self.store = StoreQueue::default();
    }

    /// Closes the broker connection, releasing its leases and dropping unsubmitted requests.
    pub(super) fn disconnect(&mut self) {
        self.drop_requests();
        self.backlog.clear();
        self.take_held_acks();
        self.cancel_login();
        self.current = None;
        self.unwritten_bytes = 0;
    }
}

fn message_bytes(request: &Request) -> usize {
    match request {
        Request::Publish(publish) => publish.frame.as_bytes().len(),
        Request::Atomic(requests) => {
            requests.iter().map(|part| size_of::<Request>() + message_bytes(part)).sum()
        }
        Request::Job(request) => match &**request {
            JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
                jobs.iter().map(|job| size_of_val(job) + job.frame.as_bytes().len()).sum()
            }
            _ => 0,
        },
        _ => 0,
    }
}
