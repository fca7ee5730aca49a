//! A broker over the memory store, and a client that reaches it through the real driver.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use framegate_broker::{
    AMQ_TOPIC, BindTarget, BindingSpec, Broker, Config, Define, Name, Principal, Publish, Query, QueueSpec,
    Reply, Request,
};
use framegate_frame::{Frame, FrameKind, Limits, names};
use framegate_storage_memory::MemoryStore;
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tungstenite::Message;
use tungstenite::protocol::Role;

use super::report::preview;
use super::scenario::{Exchange, Scenario};
use crate::connections::Transport;
use crate::driver::{DriverDeps, DriverMetrics, loopback};
use crate::plugin::broker_hooks::broker_hooks;
use crate::session::{
    Authenticator, Credentials, LoginError, MessageFormat, Serve, SessionContext, WebSocketRequest,
};
use crate::testing::session_context;

/// How long to wait for output. Only a failing check waits this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const PIPE_BYTES: usize = 1024 * 1024;

/// Logs every client in as one user.
struct AnyCredentials(Principal);

impl Authenticator for AnyCredentials {
    fn authenticate<'a>(
        &'a self,
        _: &'a Credentials,
        _: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>> {
        Box::pin(std::future::ready(Ok(self.0.clone())))
    }
}

/// How a client's connection differs from an ordinary one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    /// The user has no write permission.
    ReadOnly,
    /// Subscriptions report a loss before their first event.
    LostEvents,
}

pub(super) struct Rig<'a> {
    pub(super) scenario: &'a Scenario,
    serve: Serve,
    broker: Broker,
    pub(super) context: SessionContext,
    metrics: Arc<DriverMetrics>,
    stop: watch::Sender<bool>,
}

impl<'a> Rig<'a> {
    pub(super) async fn start(scenario: &'a Scenario, serve: Serve) -> Result<Self, String> {
        let context = session_context(scenario.listener, serde_json::Value::clone(&scenario.settings))
            .map_err(|error| error.to_string())?;
        let config = Config {
            vhosts: vec![context.vhost.clone()],
            hooks: broker_hooks(&context.adaptors),
            ..Config::default()
        };
        let broker =
            Broker::start(Arc::new(MemoryStore::new()), config).map_err(|error| error.to_string())?;
        let metrics = Arc::default();
        let stop = watch::Sender::new(false);
        let rig = Self { scenario, serve, broker, context, metrics, stop };
        let queue = Name::from_static(Scenario::QUEUE);
        let spec = QueueSpec { name: queue.clone(), durable: true, ..QueueSpec::default() };
        rig.call(Request::Define(Define::Queue(spec))).await?;
        let binding = BindingSpec {
            exchange: Name::from_static(AMQ_TOPIC),
            target: BindTarget::Queue(queue),
            key: Name::from_static(Scenario::TOPIC),
            arguments: Default::default(),
        };
        rig.call(Request::Define(Define::Bind(binding))).await?;
        Ok(rig)
    }

    /// Stops the broker, and returns whether a session has panicked.
    pub(super) async fn stop(self) -> bool {
        drop(self.broker.stop().await);
        self.metrics.panics_total.load(Ordering::Relaxed) > 0
    }

    /// Publishes the body to the topic, and thereby to the queue.
    pub(super) async fn publish(&self) -> Result<(), String> {
        let attributes = [(names::DATACONTENTTYPE, "text/plain")];
        let frame = Frame::build(FrameKind::Event, attributes, Scenario::BODY.as_bytes(), &Limits::GATEWAY)
            .map_err(|error| error.to_string())?;
        self.call(Request::Publish(Publish::to_topic(Name::from_static(Scenario::TOPIC), frame)))
            .await
            .map(drop)
    }

    /// Returns the unsettled messages of the session's consumer group if it has one, or else of the queue.
    pub(super) async fn unsettled(&self) -> Result<u64, String> {
        if let Reply::Groups(groups) = self.call(Request::Query(Query::Groups(None))).await?
            && !groups.is_empty()
        {
            return Ok(groups.iter().map(|group| group.lag).sum());
        }
        self.queued().await
    }

    /// Returns whether a message has left the queue or a consumer group because a session rejected it.
    pub(super) async fn has_rejected(&self) -> Result<bool, String> {
        let Reply::Groups(groups) = self.call(Request::Query(Query::Groups(None))).await? else {
            return Err("the broker did not list its groups".to_owned());
        };
        let is_rejection =
            |(reason, count): (&str, u64)| count > 0 && matches!(reason, "rejected" | "dead_lettered");
        Ok(groups.iter().any(|group| group.counts.dropped + group.counts.dead_lettered > 0)
            || self.broker.admin().message_counters().removed().any(is_rejection))
    }

    pub(super) async fn queued(&self) -> Result<u64, String> {
        match self.call(Request::Query(Query::Queue(Name::from_static(Scenario::QUEUE)))).await? {
            Reply::Queue(queue) => Ok(queue.ready + queue.unacked),
            other => Err(format!("unexpected reply {other:?}")),
        }
    }

    /// Opens a connection and performs the handshake.
    pub(super) async fn connect(&self, fault: Fault) -> Result<TestClient, String> {
        let (session, transport) = match self.serve {
            Serve::Stream(open) => (open(&self.context), Transport::Tcp),
            Serve::WebSocket { path, subprotocols, open } => {
                let subprotocol = self.scenario.subprotocol.or(subprotocols.first().copied());
                let query = self.scenario.query.clone();
                let request = WebSocketRequest { query, subprotocol, ..WebSocketRequest::default() };
                let mut session = open(&self.context, &request)?;
                session.upgraded(self.scenario.path.unwrap_or(path));
                (session, Transport::WebSocket)
            }
            Serve::Datagram(_) => return Err("a scenario needs a TCP or WebSocket mount".to_owned()),
            Serve::Http(_) | Serve::Site(_) => return Err("an HTTP mount has no session".to_owned()),
        };
        let name = Name::from_static("compliance");
        let principal = match fault {
            Fault::ReadOnly => Principal::reader(name, self.context.vhost.clone(), ""),
            Fault::None | Fault::LostEvents => Principal::unrestricted(name),
        };
        let deps = DriverDeps {
            broker: self.broker.clone(),
            authenticator: Arc::new(AnyCredentials(principal)),
            context: self.context.clone(),
            stop: self.stop.subscribe(),
            metrics: Arc::clone(&self.metrics),
        };
        let (pipe, server) = tokio::io::duplex(PIPE_BYTES);
        let format = session.message_format();
        let driver =
            tokio::spawn(loopback::serve(server, transport, session, deps, fault == Fault::LostEvents));
        let socket = match transport {
            Transport::Tcp => Socket::Stream(pipe),
            _ => Socket::Messages(
                Box::new(WebSocketStream::from_raw_socket(pipe, Role::Client, None).await),
                format,
            ),
        };
        let mut client = TestClient { socket, driver, output: Vec::new() };
        for step in &self.scenario.handshake {
            client.exchange(step).await?;
        }
        Ok(client)
    }

    async fn call(&self, request: Request) -> Result<Reply, String> {
        let principal = Principal::unrestricted(Name::from_static("suite"));
        self.broker.call(&principal, &self.context.vhost, request).await.map_err(|error| error.to_string())
    }
}

enum Socket {
    Stream(DuplexStream),
    Messages(Box<WebSocketStream<DuplexStream>>, MessageFormat),
}

pub(super) struct TestClient {
    socket: Socket,
    driver: JoinHandle<()>,
    /// The output since the last packet was sent.
    pub(super) output: Vec<u8>,
}

impl TestClient {
    pub(super) async fn send(&mut self, packet: &[u8]) -> Result<(), String> {
        self.output.clear();
        let sent = match &mut self.socket {
            Socket::Stream(pipe) => pipe.write_all(packet).await.is_ok(),
            Socket::Messages(socket, format) => {
                let message = match (format, str::from_utf8(packet)) {
                    (MessageFormat::Text, Ok(text)) => Message::text(text),
                    _ => Message::binary(packet.to_vec()),
                };
                socket.send(message).await.is_ok()
            }
        };
        sent.then_some(()).ok_or_else(|| format!("the connection closed before {}", preview(packet)))
    }

    pub(super) async fn exchange(&mut self, exchange: &Exchange) -> Result<(), String> {
        self.send(&exchange.packet).await?;
        self.expect(&exchange.expected).await
    }

    /// Reads until the output contains `expected`.
    pub(super) async fn expect(&mut self, expected: &[u8]) -> Result<(), String> {
        match self.read_until(expected).await? {
            true => Ok(()),
            false => {
                Err(format!("expected {}, but it closed after {}", preview(expected), preview(&self.output)))
            }
        }
    }

    /// Like `expect`, but returns `false` if the connection closes first.
    pub(super) async fn read_until(&mut self, expected: &[u8]) -> Result<bool, String> {
        while !self.has_received(expected) {
            if !self.read().await.map_err(|error| format!("expected {}: {error}", preview(expected)))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn has_received(&self, expected: &[u8]) -> bool {
        expected.is_empty() || self.output.windows(expected.len()).any(|window| window == expected)
    }

    /// Reads more output. Returns `false` if the connection has closed.
    pub(super) async fn read(&mut self) -> Result<bool, String> {
        let Self { socket, output, .. } = self;
        let read = async {
            match socket {
                Socket::Stream(pipe) => pipe.read_buf(output).await.is_ok_and(|bytes| bytes > 0),
                Socket::Messages(socket, _) => match socket.next().await {
                    Some(Ok(Message::Close(_)) | Err(_)) | None => false,
                    Some(Ok(message)) => {
                        output.extend_from_slice(&message.into_data());
                        true
                    }
                },
            }
        };
        let is_open = timeout(RESPONSE_TIMEOUT, read).await;
        is_open.map_err(|_| format!("no more output within 30 s after {}", preview(&self.output)))
    }

    /// Ends the input and reads the remaining output. The broker has then received all of the session's
    /// requests, and its disconnect.
    pub(super) async fn finish(&mut self) -> Result<(), String> {
        match &mut self.socket {
            Socket::Stream(pipe) => drop(pipe.shutdown().await),
            Socket::Messages(socket, _) => drop(socket.send(Message::Close(None)).await),
        }
        while self.read().await? {}
        let ended = timeout(RESPONSE_TIMEOUT, &mut self.driver).await;
        ended.map(drop).map_err(|_| "the connection did not close within 30 s".to_owned())
    }
}
