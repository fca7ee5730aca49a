//! Sessions and HTTP routes of every registered protocol, running against a real broker in memory.
//!
//! Each part of an input is the name of a mount, a space, and a packet or HTTP request for that mount. One
//! input can use several mounts, so messages also cross between protocols. A mount is an endpoint that a
//! protocol registers: a TCP, UDP or WebSocket session, or a set of HTTP routes.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::ConnectInfo;
use framegate_adaptor_api::connections;
use framegate_adaptor_api::internal::{
    DriverDeps, DriverMetrics, broker_hooks, drive_datagrams, drive_stream, protocols,
};
use framegate_adaptor_api::session::{SessionContext, WebSocketRequest};
use framegate_adaptor_api::state::Views;
use framegate_adaptor_api::testing::session_context;
use framegate_adaptor_api::{Authenticator, Credentials, HttpContext, LoginError, Serve, Session};
use framegate_broker::{Broker, Config, Name, Principal, Query, Request};
use framegate_storage_memory::MemoryStore;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, WriteHalf};
use tokio::sync::watch;
use tokio::task::{JoinSet, yield_now};
use tower::ServiceExt;

use super::input::{SEPARATOR, split, split_once};

const PARTS_MAX: usize = 32;
const BUFFER_BYTES: usize = 1 << 20;

/// Sends the input. Afterwards the broker must stop cleanly, and its log must be replayable.
pub fn run(input: &[u8]) -> bool {
    if may_contain_url(input) {
        return false;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("build runtime");
    runtime.block_on(async {
        let mut gateway = Gateway::start();
        for part in split(input, SEPARATOR).take(PARTS_MAX) {
            let (mount, payload) = split_once(part, b" ");
            if gateway.send(mount, payload).await.is_some() {
                gateway.run_until_idle().await;
            }
        }
        gateway.stop().await
    })
}

/// Detects `//` and every encoding that could hide it. Webhooks and agents would connect to a URL, and a
/// fuzzer must never contact the hosts that it invents.
fn may_contain_url(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input).to_ascii_lowercase();
    ["//", "\\/", "\\u00", "%2f", "%30", "%5c", "%75", "content-encoding"]
        .iter()
        .any(|needle| text.contains(needle))
}

fn principal() -> Principal {
    Principal::unrestricted(Name::from_static("guest"))
}

struct AcceptAll;

impl Authenticator for AcceptAll {
    fn authenticate<'a>(
        &'a self,
        _credentials: &'a Credentials,
        _anonymous: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>> {
        Box::pin(async { Ok(principal()) })
    }
}

enum Endpoint {
    Stream(WriteHalf<DuplexStream>),
    Http(Router),
}

struct Gateway {
    store: MemoryStore,
    principal: Principal,
    http: HttpContext,
    session: SessionContext,
    metrics: Arc<DriverMetrics>,
    stop: watch::Sender<bool>,
    endpoints: BTreeMap<&'static str, Endpoint>,
    tasks: JoinSet<()>,
    /// Set when a session writes output or a request succeeds.
    responded: Arc<AtomicBool>,
}

impl Gateway {
    fn start() -> Self {
        let session = session_context("fuzz", Value::Null).expect("registry is valid");
        let store = MemoryStore::new();
        let config = Config {
            vhosts: vec![session.vhost.clone()],
            hooks: broker_hooks(&session.adaptors),
            ..Config::default()
        };
        let (stop, stopping) = watch::channel(false);
        let http = HttpContext {
            broker: Broker::start(Arc::new(store.clone()), config).expect("start broker"),
            authenticator: Arc::new(AcceptAll),
            adaptors: session.adaptors.clone(),
            state: session.state.clone(),
            budget: session.budget.clone(),
            vhost: session.vhost.clone(),
            anonymous: true,
            settings: Arc::default(),
            message_bytes_max: session.message_bytes_max,
            stopping,
            listener: Arc::default(),
            listeners: Arc::default(),
            views: Views::default(),
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(
            http.broker.wake_subscribers(|wakers| wakers.into_iter().for_each(std::task::Waker::wake)),
        );
        Self {
            store,
            principal: principal(),
            http,
            session,
            metrics: Arc::default(),
            stop,
            endpoints: BTreeMap::new(),
            tasks,
            responded: Arc::default(),
        }
    }

    /// Sends `payload` to the mount `name`, connecting on first use. Returns `None` if the mount is unknown,
    /// the request is not valid HTTP or the connection is closed.
    async fn send(&mut self, name: &[u8], payload: &[u8]) -> Option<()> {
        let mut mounts = protocols().expect("registry is valid").into_iter().flat_map(|plugin| plugin.mounts);
        let mount = mounts.find(|mount| mount.name.as_bytes() == name)?;
        if !self.endpoints.contains_key(mount.name) {
            self.session.settings = Arc::new(settings_of(mount.name));
            self.http.settings = Arc::clone(&self.session.settings);
            let endpoint = match mount.serve {
                Serve::Stream(open) => self.connect(open(&self.session)),
                Serve::Datagram(open) => {
                    let peer = connections::Endpoint::new(mount.name, mount.name, self.session.peer);
                    self.spawn_driver(|server, deps| drive_datagrams(server, open, deps, peer, 1))
                }
                // Each write is read before the next one, so it arrives like a WebSocket message.
                Serve::WebSocket { open, .. } => {
                    self.connect(open(&self.session, &WebSocketRequest::default()).ok()?)
                }
                Serve::Http(router) | Serve::Site(router) => Endpoint::Http(router(&self.http)),
            };
            self.endpoints.insert(mount.name, endpoint);
            self.run_until_idle().await;
        }
        match self.endpoints.get_mut(mount.name)? {
            Endpoint::Stream(writer) => writer.write_all(&add_framing(mount.name, payload)).await.ok(),
            Endpoint::Http(router) => {
                let mut request = parse_request(payload)?;
                request.extensions_mut().insert(ConnectInfo(self.session.peer));
                let response = router.clone().oneshot(request);
                let responded = Arc::clone(&self.responded);
                // Long polls and event streams stay open while later parts are sent.
                self.tasks.spawn(async move {
                    let Ok(response) = response.await;
                    responded.fetch_or(response.status().is_success(), Ordering::Relaxed);
                    let _ = to_bytes(response.into_body(), BUFFER_BYTES).await;
                });
                Some(())
            }
        }
    }

    fn connect(&mut self, session: Box<dyn Session>) -> Endpoint {
        self.spawn_driver(|server, deps| drive_stream(server, session, deps))
    }

    fn spawn_driver<F>(&mut self, drive: impl FnOnce(DuplexStream, DriverDeps) -> F) -> Endpoint
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (client, server) = tokio::io::duplex(BUFFER_BYTES);
        let deps = DriverDeps {
            broker: self.http.broker.clone(),
            authenticator: Arc::new(AcceptAll),
            context: self.session.clone(),
            stop: self.stop.subscribe(),
            metrics: Arc::clone(&self.metrics),
        };
        self.tasks.spawn(drive(server, deps));
        let (mut reader, writer) = tokio::io::split(client);
        let responded = Arc::clone(&self.responded);
        self.tasks.spawn(async move {
            while let Ok(1..) = reader.read(&mut [0; 1024]).await {
                responded.store(true, Ordering::Relaxed);
            }
        });
        Endpoint::Stream(writer)
    }

    /// Lets tasks and the broker run until the log has been idle for two round trips.
    async fn run_until_idle(&self) {
        let mut idle_rounds = 0;
        while idle_rounds < 2 {
            yield_now().await;
            self.finish_pass().await;
            // Committing here is much faster than waiting for the store's thread.
            idle_rounds = if self.store.release(usize::MAX) == 0 { idle_rounds + 1 } else { 0 };
        }
    }

    /// Waits until the broker has handled every earlier command, appended its records and sent its effects.
    ///
    /// A query is answered before its pass ends, and any number of queries can join that pass.
    async fn finish_pass(&self) {
        let broker = &self.http.broker;
        let query = || broker.call(&self.principal, &self.http.vhost, Request::Query(Query::Topics));
        let passes = || broker.admin().metrics().passes.load(Ordering::Acquire);
        query().await.expect("broker responds");
        let before = passes();
        // This causes another pass, in case the first one had already ended.
        query().await.expect("broker responds");
        while passes() == before {
            std::thread::yield_now();
        }
    }

    /// Stops the broker and checks the invariants. Returns whether any part of the input got a response.
    async fn stop(mut self) -> bool {
        self.stop.send_replace(true);
        self.run_until_idle().await;
        self.tasks.abort_all();
        while let Some(result) = self.tasks.join_next().await {
            assert!(!result.is_err_and(|error| error.is_panic()), "a task panicked");
        }
        assert_eq!(self.metrics.panics_total.load(Ordering::Relaxed), 0, "a session panicked");
        self.http.broker.stop().await.expect("stop broker");
        framegate_broker::inspect(&self.store).expect("replay log");
        self.responded.load(Ordering::Relaxed)
    }
}

/// Returns the settings of a mount that has no defaults.
fn settings_of(mount: &str) -> Value {
    match mount {
        "socket" => json!({"topic": "t", "answer": "OK", "connection_topic": "t"}),
        "socket-udp" => json!({"topic": "t", "answer": "OK", "framing": "lines", "replies": true}),
        "socket-http" => json!({"topic": "t", "signature": "github", "secret": "secret"}),
        _ => Value::Null,
    }
}

/// Adds the length fields that a mutation would invalidate. A payload that starts with `!` is sent as is.
fn add_framing(mount: &str, payload: &[u8]) -> Vec<u8> {
    let length = |len: usize| (len as u32).to_be_bytes();
    match (mount, payload) {
        (_, [b'!', raw @ ..]) => raw.to_vec(),
        ("amqp", [kind, channel, body @ ..]) => {
            [&[*kind, 0, *channel][..], &length(body.len()), body, &[0xce]].concat()
        }
        _ if mount.ends_with("-udp") => [&length(payload.len()), payload].concat(),
        ("bunqueue" | "messagex", _) => [&length(payload.len()), payload].concat(),
        ("eventmesh", _) => {
            let (header, body) = split_once(payload, b"\n");
            let total = length(13 + header.len() + body.len());
            [&b"EventMesh0000"[..], &total, &length(header.len()), header, body].concat()
        }
        ("mqtt" | "mqtts" | "mqtt-ws", [first, body @ ..]) => {
            let mut header = vec![*first];
            let mut remaining = body.len();
            while remaining >= 0x80 {
                header.push(remaining as u8 | 0x80);
                remaining >>= 7;
            }
            [&header[..], &[remaining as u8], body].concat()
        }
        _ => payload.to_vec(),
    }
}

/// Parses `METHOD PATH`, header lines, an empty line and the body.
fn parse_request(payload: &[u8]) -> Option<axum::extract::Request> {
    let (head, body) = split_once(payload, b"\n\n");
    let mut lines = split(head, b"\n");
    let (method, path) = split_once(lines.next()?, b" ");
    let mut request = axum::http::Request::builder().method(method).uri(path);
    for line in lines {
        let (name, value) = split_once(line, b": ");
        request = request.header(name, value);
    }
    request.body(Body::from(body.to_vec())).ok()
}
