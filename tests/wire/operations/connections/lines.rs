//! A line protocol that uses nothing but `framegate_adaptor_api`, and a server that runs it in this process.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_adaptor_api::broker::feed::From as Start;
use framegate_adaptor_api::broker::{
    Broker, BrokerError, Config, Consume, ConsumerId, Effect, FeedItem, Fetch, Lease, Name, Outcome,
    Position, Principal, Query, QueueInfo, QueueSpec, Reply, Request, RequestId, Retain, SessionRequest,
    SessionSpec, SessionSubscription, Settle, StoreBatch, Subscribe,
};
use framegate_adaptor_api::connections::{
    ConnectionDetails, ConnectionEnd, ConnectionHandle, Connections, Disconnect,
};
use framegate_adaptor_api::frame::{Frame, FrameKind, Limits};
use framegate_adaptor_api::internal::{DriverDeps, drive_stream};
use framegate_adaptor_api::session::{Login, MessageFormat, SessionContext, Subscribed, Unacked};
use framegate_adaptor_api::testing::session_context;
use framegate_adaptor_api::{
    Authenticator, ConsumeOrDeclare, Credentials, Inbound, LoginError, Outbound, Progress, Session,
    SessionError, Welcome,
};
use framegate_storage_memory::MemoryStore;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// A deliberate bug in the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Bug {
    #[default]
    None,
    PanicsOnDelivery,
    DropsAcks,
    RejectsOnAck,
    AcksOnDelivery,
    IgnoresLoss,
    ConfirmsRefusals,
}

/// What the sessions of one server share.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) handles: Mutex<Vec<ConnectionHandle>>,
    pub(super) notices: Mutex<Vec<String>>,
    pub(super) ends: Mutex<Vec<ConnectionEnd>>,
}

#[derive(Default)]
pub(super) struct Lines {
    bug: Bug,
    shared: Arc<Shared>,
    name: Option<String>,
    /// The queue that gets a message when the connection ends.
    will: Option<Name>,
    consumers: ConsumeOrDeclare,
    unacked: Unacked,
    last_id: u32,
    accepts_fewer_rights: bool,
    /// Whether the session leaves automatic acks to the driver, as one without optional methods does.
    has_default_acks: bool,
}

pub(super) fn open(context: &SessionContext, bug: Bug) -> Box<dyn Session> {
    Box::new(Lines { bug, shared: context.state().get(), ..Lines::default() })
}

pub(super) fn message(text: &str) -> Inbound {
    Inbound::new(Frame::build(FrameKind::Event, [], text.as_bytes(), &Limits::GATEWAY).expect("frame"))
}

fn reply(out: &mut Outbound, text: impl std::fmt::Display) {
    out.put(format!("{text}\n").as_bytes());
    out.end_packet();
}

impl Lines {
    fn command(&mut self, line: &str, out: &mut Outbound) -> Option<()> {
        let mut words = line.splitn(3, ' ');
        let command = words.next()?;
        let argument = words.next()?;
        let name = Name::new(argument).ok();
        self.last_id += 1;
        let id = RequestId(self.last_id.into());
        let consumer = ConsumerId(self.last_id);
        match command {
            "LOGIN" => out.login = Some(Login::new(Credentials::token(argument))),
            "VHOST" => out.login = Some(Login::new(Credentials::token("ann")).with_vhost(argument)),
            "ANONYMOUS" => out.login = Some(Login::new(Credentials::Anonymous)),
            "RENEW" => out.renew_login(Credentials::token(argument)),
            "NARROW" => {
                self.accepts_fewer_rights = true;
                out.renew_login(Credentials::token(argument));
            }
            "DEFAULT" => self.has_default_acks = true,
            "FETCH" => {
                let queue = name?;
                let fetch = Fetch {
                    consumer,
                    queue,
                    max: 1,
                    wait_ms: 0,
                    auto_ack: true,
                    lease_ms: None,
                    tokens: false,
                };
                out.request(id, Request::Fetch(fetch));
            }
            "TOKENS" => {
                out.request(id, Request::Consume(Consume { tokens: true, ..Consume::new(consumer, name?) }));
            }
            "NAME" => self.name = Some(argument.to_owned()),
            "WILL" => self.will = name,
            "PUB" => out.request(id, Request::Publish(message(words.next()?).into_topic_publish(name?))),
            "SEND" => out.request(id, Request::Publish(message(words.next()?).into_queue_publish(name?))),
            "SUB" => out.subscribe.push((consumer, Subscribe::new(name, Start::Latest))),
            "CONSUME" => {
                let spec = QueueSpec { durable: true, ..QueueSpec::default() };
                self.consumers.start(id, Consume::new(consumer, name?), spec, out);
            }
            "TAKE" => {
                out.request(
                    id,
                    Request::Consume(Consume { auto_ack: true, ..Consume::new(consumer, name?) }),
                );
            }
            // Takes the messages of a topic through a stored session. There are three replies.
            "RESUME" => {
                let mut spec = SessionSpec::new(argument, 100, 100);
                spec.expiry_ms = SessionSpec::NEVER;
                let subscription = SessionSubscription::new(name?, Name::default(), 0);
                let consume = Consume { auto_ack: true, ..Consume::new(consumer, Name::default()) };
                out.session(id, SessionRequest::Open(Box::new(spec)));
                out.session(id, SessionRequest::Subscribe(vec![subscription]));
                out.session(id, SessionRequest::Consume(consume, None));
            }
            // Like `RESUME`, with retained messages, manual acks and a window of one.
            "WATCH" => {
                let mut subscription = SessionSubscription::new(name?, Name::default(), 0);
                subscription.wants_retained = true;
                let consume = Consume { prefetch: Some(1), ..Consume::new(consumer, Name::default()) };
                out.session(id, SessionRequest::Open(Box::new(SessionSpec::new(argument, 100, 100))));
                out.session(id, SessionRequest::Subscribe(vec![subscription]));
                out.session(id, SessionRequest::Consume(consume, None));
            }
            "RETAIN" => {
                let mut batch = StoreBatch::default();
                batch.push_retained(message(words.next()?).into_topic_publish(name?), Retain::Replace);
                out.commit(id, batch);
            }
            "ACK_AFTER_WRITE" => out.ack_after_write(id, Lease::Positions(consumer, Vec::new())),
            "PANIC" => panic!("this panic is intended"),
            "QUIT" => out.close(1000, argument),
            "ACK" => self.acknowledge(argument.parse().ok()?, out)?,
            "BINARY" => {
                out.put(argument.as_bytes());
                out.end_packet_as(MessageFormat::Binary);
            }
            _ => return None,
        }
        Some(())
    }

    fn acknowledge(&mut self, tag: u64, out: &mut Outbound) -> Option<()> {
        let (consumer, seqs) = self.unacked.take_consumer_upto(tag).ok()?;
        if self.bug != Bug::DropsAcks {
            let outcome = if self.bug == Bug::RejectsOnAck { Outcome::Reject } else { Outcome::Ack };
            let settle = Settle::new(Lease::Positions(consumer, seqs), outcome).with_reply();
            out.request(RequestId(0), Request::Settle(settle));
        }
        Some(())
    }
}

fn reply_with(
    out: &mut Outbound,
    result: Result<impl Sized, impl std::fmt::Display>,
) -> Result<(), SessionError> {
    reply(out, result.map_or_else(|error| format!("ERR {error}"), |_| "OK".to_owned()));
    Ok(())
}

impl Session for Lines {
    fn attach(&mut self, connection: ConnectionHandle) {
        self.shared.handles.lock().expect("not poisoned").push(connection);
    }

    fn open(&mut self, _: &mut Outbound) {}

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        let Some(end) = input.iter().position(|byte| *byte == b'\n') else { return Ok(Progress::default()) };
        match input[..end].strip_prefix(b"ECHO ") {
            Some(bytes) => {
                out.put(bytes);
                out.end_packet();
            }
            None => {
                let line = String::from_utf8_lossy(&input[..end]);
                self.command(&line, out).ok_or_else(|| SessionError::new("invalid command"))?;
            }
        }
        Ok(Progress { consumed: end + 1, need: 0 })
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        reply_with(out, result)
    }

    fn accepts_fewer_rights(&self) -> bool {
        self.accepts_fewer_rights
    }

    fn login_renewed(
        &mut self,
        result: Result<(), LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        reply_with(out, result)
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        match self.consumers.filter(effect) {
            Some(Effect::Reply(..)) if self.bug == Bug::ConfirmsRefusals => reply(out, "OK"),
            Some(Effect::Reply(_, Ok(Reply::Fetched { messages, .. }))) => {
                for message in messages {
                    self.effect(Effect::Delivery(message), out)?;
                }
            }
            Some(Effect::Reply(_, result)) => reply_with(out, result)?,
            Some(Effect::Delivery(delivery)) => {
                assert_ne!(self.bug, Bug::PanicsOnDelivery, "this panic is intended");
                if delivery.frame.data() == b"unacceptable" {
                    return Err(SessionError::new("unacceptable message"));
                }
                if delivery.frame.data() == b"inconvertible" {
                    return Ok(());
                }
                if delivery.frame.data() == b"fatal" {
                    out.put(b"MSG incomplete");
                    panic!("this panic is intended");
                }
                let Position::Queue(seq) = delivery.position else { return Ok(()) };
                let tag = self.unacked.push(delivery.consumer, seq);
                reply(out, format_args!("MSG {tag} {}", delivery.frame.data().escape_ascii()));
                if self.bug == Bug::AcksOnDelivery {
                    self.acknowledge(tag, out);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn subscribed(
        &mut self,
        _: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        reply_with(out, result)
    }

    fn feed(&mut self, _: ConsumerId, item: &FeedItem, out: &mut Outbound) -> Result<bool, SessionError> {
        match item {
            FeedItem::Event(event) => reply(out, format_args!("EVENT {}", event.frame.data().escape_ascii())),
            FeedItem::Lost { .. } if self.bug == Bug::IgnoresLoss => {}
            FeedItem::Lost { .. } => reply(out, "LOST"),
        }
        Ok(true)
    }

    fn woken(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        self.shared.notices.lock().expect("not poisoned").drain(..).for_each(|notice| reply(out, notice));
        Ok(())
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        details.name.clone_from(&self.name);
        details.properties.extend(self.name.clone().map(|name| ("name".to_owned(), name.into())));
        details.properties.insert("product".to_owned(), "lines".into());
    }

    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        reply(out, format_args!("BYE {disconnect}"));
    }

    fn closed(&mut self, end: &ConnectionEnd, out: &mut Outbound) {
        self.shared.ends.lock().expect("not poisoned").push(end.clone());
        if let Some(queue) = self.will.take() {
            out.request(RequestId(0), Request::Publish(message("will").into_queue_publish(queue)));
        }
    }

    fn tick(&mut self, _: Duration, _: &mut Outbound) -> Result<Duration, SessionError> {
        Ok(Duration::MAX)
    }

    fn drain(&mut self, out: &mut Outbound) {
        out.close(1001, "stopping");
    }

    fn takes_acked_deliveries(&self) -> bool {
        !self.has_default_acks
    }

    fn is_byte_stream(&self) -> bool {
        true
    }
}

/// Maps a token to its user.
struct Users<F>(F);

impl<F: Fn(&str) -> Principal + Send + Sync + 'static> Authenticator for Users<F> {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        _: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>> {
        Box::pin(std::future::ready(match credentials {
            Credentials::Token(token) => Ok(self.0(&token.0)),
            _ => Err(LoginError::Required),
        }))
    }
}

pub(super) fn administrator(name: &str) -> Principal {
    Principal::unrestricted(Name::new(name).expect("name"))
}

pub(super) struct Server {
    pub(super) deps: DriverDeps,
    pub(super) connections: Arc<Connections>,
    pub(super) shared: Arc<Shared>,
    _stop: watch::Sender<bool>,
}

impl Server {
    pub(super) fn start(users: impl Fn(&str) -> Principal + Send + Sync + 'static) -> Self {
        Self::with_limits(Default::default(), users)
    }

    pub(super) fn with_limits(
        limits: framegate_adaptor_api::broker::Limits,
        users: impl Fn(&str) -> Principal + Send + Sync + 'static,
    ) -> Self {
        let context = session_context("lines", Value::Null).expect("context");
        let config = Config { limits, vhosts: vec![context.vhost.clone()], ..Config::default() };
        let broker = Broker::start(Arc::new(MemoryStore::new()), config).expect("broker");
        let (_stop, stop) = watch::channel(false);
        let connections = context.state().get();
        let shared = context.state().get();
        let authenticator = Arc::new(Users(users));
        let deps = DriverDeps { broker, authenticator, context, stop, metrics: Arc::default() };
        Self { deps, connections, shared, _stop }
    }

    /// Connects through a pipe that holds 1 KiB.
    pub(super) fn connect(&self) -> Client {
        let (pipe, server) = tokio::io::duplex(1024);
        let driver =
            tokio::spawn(drive_stream(server, open(&self.deps.context, Bug::None), self.deps.clone()));
        Client { pipe: BufReader::new(pipe), driver }
    }

    pub(super) async fn log_in(&self, token: &str) -> Client {
        let mut client = self.connect();
        assert_eq!(client.call(&format!("LOGIN {token}")).await, "OK");
        client
    }

    pub(super) async fn call(&self, request: Request) -> Result<Reply, BrokerError> {
        self.deps.broker.call(&administrator("test"), &self.deps.context.vhost, request).await
    }

    pub(super) async fn queue(&self, name: &'static str) -> Option<QueueInfo> {
        match self.call(Request::Query(Query::Queue(Name::from_static(name)))).await {
            Ok(Reply::Queue(queue)) => Some(queue),
            _ => None,
        }
    }
}

pub(super) struct Client {
    pipe: BufReader<DuplexStream>,
    pub(super) driver: JoinHandle<()>,
}

impl Client {
    pub(super) async fn send(&mut self, line: &str) {
        self.pipe.write_all(format!("{line}\n").as_bytes()).await.expect("sent");
    }

    /// Returns the next line, which is empty once the connection has closed.
    pub(super) async fn line(&mut self) -> String {
        let mut line = String::new();
        self.pipe.read_line(&mut line).await.expect("read");
        line.trim_end().to_owned()
    }

    pub(super) async fn call(&mut self, line: &str) -> String {
        self.send(line).await;
        self.line().await
    }

    /// Waits until output has begun to arrive, without reading all of it.
    pub(super) async fn wait_for_output(&mut self) {
        self.pipe.fill_buf().await.expect("read");
    }

    /// Drops the socket and waits for the driver to end.
    pub(super) async fn hang_up(self) {
        drop(self.pipe);
        self.driver.await.expect("driver");
    }
}
