//! Runs a session against a scripted broker, without sockets (feature `compliance`).

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use framegate_broker::{
    BrokerError, ConnectionId, ConsumerId, Effect, FeedItem, Name, Request, RequestId, StoreRequest,
    Subscribe,
};

use crate::plugin::registry::{Adaptors, RegistryError};
use crate::plugin::state::ServerState;
use crate::session::budget::UnfinishedBudget;
use crate::session::outbound::{Chunk, Close, Outbound};
use crate::session::{
    Credentials, Login, LoginError, Session, SessionContext, SessionError, Subscribed, Welcome,
};

/// Creates a context with a loopback peer, the vhost `/`, anonymous access and a 64 MiB message limit.
///
/// # Errors
/// Fails if the registry is invalid.
pub fn session_context(
    listener: &'static str,
    settings: serde_json::Value,
) -> Result<SessionContext, RegistryError> {
    let state = ServerState::default();
    let adaptors = Adaptors::for_server(&state)?;
    Ok(SessionContext {
        peer: SocketAddr::from((Ipv4Addr::LOCALHOST, 40_000)),
        listener,
        vhost: Name::from_static("/"),
        anonymous: true,
        headers: adaptors.headers().clone(),
        adaptors,
        state,
        budget: UnfinishedBudget::default(),
        settings: Arc::new(settings),
        message_bytes_max: 64 * 1024 * 1024,
    })
}

type Responder = Box<dyn FnMut(RequestId, &Request) -> Vec<Effect> + Send>;
type LoginHandler = Box<dyn FnMut(&Login) -> Result<Welcome, LoginError> + Send>;

/// A session under test. Configure the broker's replies, then call [`Self::open`].
pub struct SessionScript {
    session: Box<dyn Session>,
    out: Outbound,
    /// Input that the session has not consumed.
    rest: Vec<u8>,
    /// The length that `rest` must reach before the session is called again.
    need: usize,
    open_packet: Vec<u8>,
    effects: VecDeque<Effect>,
    responder: Responder,
    login_handler: LoginHandler,
    /// The completed packets, in order.
    pub packets: Vec<Vec<u8>>,
    /// All output, without packet boundaries.
    pub output: Vec<u8>,
    /// All requests in order, including any made before login.
    pub requests: Vec<(RequestId, Request)>,
    /// The commits, reads and claims in order. Answer them with [`Self::effect`].
    pub store_requests: Vec<(RequestId, StoreRequest)>,
    /// Logins in order.
    pub logins: Vec<Login>,
    /// The subscriptions that await [`Self::subscribed`].
    pub subscriptions: Vec<(ConsumerId, Subscribe)>,
    /// The cancelled subscriptions.
    pub unsubscribed: Vec<ConsumerId>,
    /// The resumed subscriptions.
    pub resumed: Vec<ConsumerId>,
    /// The close that the session requested.
    pub closed: Option<Close>,
    /// The first error that the session returned.
    pub failed: Option<SessionError>,
    /// The errors that the session logged with [`Outbound::log_error`].
    pub errors: Vec<String>,
    /// Whether the session used the broker before login.
    pub asked_before_login: bool,
    logged_in: bool,
}

impl SessionScript {
    /// Creates a script that accepts every login and replies to no request.
    #[must_use]
    pub fn new(session: Box<dyn Session>) -> Self {
        Self {
            session,
            out: Outbound::default(),
            rest: Vec::new(),
            need: 0,
            open_packet: Vec::new(),
            effects: VecDeque::new(),
            responder: Box::new(|_, _| Vec::new()),
            login_handler: Box::new(welcome),
            packets: Vec::new(),
            output: Vec::new(),
            requests: Vec::new(),
            store_requests: Vec::new(),
            logins: Vec::new(),
            subscriptions: Vec::new(),
            unsubscribed: Vec::new(),
            resumed: Vec::new(),
            closed: None,
            failed: None,
            errors: Vec::new(),
            asked_before_login: false,
            logged_in: false,
        }
    }

    /// Sets the function that replies to requests. Its effects are delivered before the next input.
    #[must_use]
    pub fn answering(
        mut self,
        responder: impl FnMut(RequestId, &Request) -> Vec<Effect> + Send + 'static,
    ) -> Self {
        self.responder = Box::new(responder);
        self
    }

    /// Sets the function that accepts or rejects logins.
    #[must_use]
    pub fn admitting(
        mut self,
        login_handler: impl FnMut(&Login) -> Result<Welcome, LoginError> + Send + 'static,
    ) -> Self {
        self.login_handler = Box::new(login_handler);
        self
    }

    /// Opens the session.
    pub fn open(&mut self) {
        self.session.open(&mut self.out);
        self.run_until_idle(Ok(()));
    }

    /// Appends stream input, and calls the session if it has the bytes it needs. Ignored after the session
    /// has ended.
    pub fn feed(&mut self, input: &[u8]) {
        if self.has_ended() {
            return;
        }
        self.rest.extend_from_slice(input);
        self.process_input();
    }

    /// Like `feed`, in fragments of at most `size` bytes.
    pub fn feed_in_pieces(&mut self, input: &[u8], size: usize) {
        for fragment in input.chunks(size.max(1)) {
            self.feed(fragment);
        }
    }

    /// Like `feed`, but calls the session even if it needs more input.
    pub fn feed_eagerly(&mut self, input: &[u8]) {
        self.need = 0;
        self.feed(input);
    }

    /// Passes one WebSocket message to the session.
    pub fn message(&mut self, input: &[u8]) {
        if self.has_ended() {
            return;
        }
        let result = self.session.read(input, &mut self.out).map(drop);
        self.run_until_idle(result);
    }

    /// Passes one datagram to the session of a UDP listener.
    pub fn datagram(&mut self, input: &[u8]) {
        if !self.has_ended() {
            self.session.message_arrived(input.len());
            self.feed_eagerly(input);
        }
    }

    /// Delivers an unsolicited effect, such as a delivery.
    pub fn effect(&mut self, effect: Effect) {
        self.effects.push_back(effect);
        self.run_until_idle(Ok(()));
        self.process_input();
    }

    /// Completes the subscription of `consumer`.
    pub fn subscribed(&mut self, consumer: ConsumerId, result: Result<Subscribed, BrokerError>) {
        self.subscriptions.retain(|(waiting, _)| *waiting != consumer);
        let result = self.session.subscribed(consumer, result, &mut self.out);
        self.run_until_idle(result);
        self.process_input();
    }

    /// Delivers a subscription item. Returns whether the session accepts more.
    pub fn item(&mut self, consumer: ConsumerId, item: &FeedItem) -> bool {
        let result = self.session.feed(consumer, item, &mut self.out);
        let more = *result.as_ref().unwrap_or(&false);
        self.run_until_idle(result.map(drop));
        more
    }

    /// Calls `tick`. Returns the time until the next one, or `None` if the session failed.
    pub fn tick(&mut self, now: Duration) -> Option<Duration> {
        let result = self.session.tick(now, &mut self.out);
        let wait = result.as_ref().ok().copied();
        self.run_until_idle(result.map(drop));
        wait
    }

    /// Starts a graceful shutdown.
    pub fn drain(&mut self) {
        self.session.drain(&mut self.out);
        self.run_until_idle(Ok(()));
    }

    /// Tells the session that the server is closing its connection.
    pub fn disconnect(&mut self, disconnect: &crate::connections::Disconnect) {
        self.session.disconnect(disconnect, &mut self.out);
        self.out.close(1008, disconnect.reason.as_str());
        self.collect();
    }

    /// Takes the packets completed since the last call.
    pub fn take_packets(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.packets)
    }

    /// Takes the output since the last call.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Takes the requests since the last call.
    pub fn take_requests(&mut self) -> Vec<(RequestId, Request)> {
        std::mem::take(&mut self.requests)
    }

    /// Returns whether the session has closed or failed.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.closed.is_some() || self.failed.is_some()
    }

    /// Input that the session has not consumed.
    #[must_use]
    pub fn rest(&self) -> &[u8] {
        &self.rest
    }

    /// Returns the session, for direct calls.
    pub fn session(&mut self) -> &mut dyn Session {
        &mut *self.session
    }

    /// Passes the unconsumed input to the session until it stops making progress.
    fn process_input(&mut self) {
        while !self.has_ended() && !self.rest.is_empty() && self.rest.len() >= self.need {
            let result = self.session.read(&self.rest, &mut self.out);
            let progress = *result.as_ref().unwrap_or(&crate::session::Progress::default());
            assert!(
                progress.consumed <= self.rest.len(),
                "consumed {} of {}",
                progress.consumed,
                self.rest.len()
            );
            self.rest.drain(..progress.consumed);
            self.need = progress.need;
            let progressed = self.run_until_idle(result.map(drop));
            if progress.consumed == 0 && !progressed {
                return;
            }
        }
    }

    /// Processes logins and effects until none remain. Returns whether there were any.
    fn run_until_idle(&mut self, mut result: Result<(), SessionError>) -> bool {
        let mut progressed = false;
        loop {
            self.collect();
            if let Err(error) = result {
                self.failed.get_or_insert(error);
                return progressed;
            }
            if let Some(login) = self.out.login.take() {
                let outcome = (self.login_handler)(&login);
                self.logged_in |= outcome.is_ok();
                self.logins.push(login);
                progressed = true;
                result = match self.out.take_renewal() {
                    true => self.session.login_renewed(outcome.map(drop), &mut self.out),
                    false => self.session.logged_in(outcome, &mut self.out),
                };
                continue;
            }
            let Some(effect) = self.effects.pop_front() else { return progressed };
            progressed = true;
            result = self.session.effect(effect, &mut self.out);
        }
    }

    /// Records the session's output and actions, and queues the scripted replies to its requests.
    fn collect(&mut self) {
        for chunk in self.out.take_chunks() {
            match chunk {
                Chunk::Bytes(bytes) => {
                    self.output.extend_from_slice(&bytes);
                    self.open_packet.extend_from_slice(&bytes);
                }
                Chunk::EndPacket => self.packets.push(std::mem::take(&mut self.open_packet)),
            }
        }
        self.out.take_formats();
        self.errors.append(&mut self.out.take_errors());
        for (id, request) in std::mem::take(&mut self.out.requests) {
            self.asked_before_login |= !self.logged_in;
            self.effects.extend((self.responder)(id, &request));
            self.requests.push((id, request));
        }
        for (_, id, request) in self.out.take_store_requests() {
            self.asked_before_login |= !self.logged_in;
            self.store_requests.push((id, request));
        }
        self.asked_before_login |= !self.logged_in && !self.out.subscribe.is_empty();
        self.subscriptions.append(&mut self.out.subscribe);
        self.unsubscribed.append(&mut self.out.unsubscribe);
        self.resumed.append(&mut self.out.resume_feed);
        if let Some(close) = self.out.close.take() {
            self.closed.get_or_insert(close);
        }
    }
}

fn welcome(login: &Login) -> Result<Welcome, LoginError> {
    let user = match &login.credentials {
        Credentials::Password { user, .. } | Credentials::Certificate(user) => user.as_str(),
        Credentials::Token(_) => "token",
        Credentials::Anonymous => "anonymous",
    };
    let vhost = login.vhost.as_deref().unwrap_or("/");
    Ok(Welcome { connection: ConnectionId(1), user: Name::new(user)?, account: 0, vhost: Name::new(vhost)? })
}
