//! A reconnect storm: WebSocket clients with TLS and a JWT each connect again at once, and resume their topics.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jsonwebtoken::{EncodingKey, Header};
use rustls::HandshakeKind;
use rustls::client::Resumption;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::centrifugo;
use crate::certificate::Certificate;
use crate::fanout::CONNECTING_MAX;
use crate::frames::Frames;
use crate::load::{Body, BodyVerifier, MARKER, bodies};
use crate::options::Options;
use crate::publisher::read_response;
use crate::pubsub::ServerKind;
use crate::report::{Measurement, RatioTargets};
use crate::runner::{alternate, each_workload, within};
use crate::servers::Server;
use crate::setup::tls;
use crate::subscriber::{Handshake, text_message, upgrade, wait_for};

/// The events of each topic while its clients are away.
const MISSED_EVENTS: u64 = 20;
const SECRET: &str = "a secret that only the benchmark uses";
const RUN_TIMEOUT: Duration = Duration::from_secs(60);

struct Workload {
    name: &'static str,
    has_own_topics: bool,
    restarts: bool,
    create_certificate: fn() -> io::Result<Certificate>,
}

const OWN_TOPICS: Workload = Workload {
    name: "reconnect, own topics",
    has_own_topics: true,
    restarts: false,
    create_certificate: Certificate::create,
};

const WORKLOADS: [Workload; 4] = [
    OWN_TOPICS,
    Workload { name: "reconnect, one topic", has_own_topics: false, ..OWN_TOPICS },
    Workload { name: "reconnect, rsa", create_certificate: Certificate::create_rsa, ..OWN_TOPICS },
    Workload { name: "reconnect, restart", restarts: true, ..OWN_TOPICS },
];

pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    let kinds = ServerKind::selected(options, &["centrifugo"])?;
    let clients = options.subscribers.unwrap_or(if options.quick { 100 } else { 5000 });
    each_workload(
        options,
        &WORKLOADS,
        |workload| workload.name,
        |workload| {
            let certificate = (workload.create_certificate)()?;
            let (ours, peers) = alternate(options, workload.name, &kinds, |&kind| {
                let mut server = start(kind, &certificate)?;
                runtime.block_on(within(
                    RUN_TIMEOUT,
                    measure(&mut server, kind, &certificate, workload, clients),
                ))
            })?;
            for peer in &peers {
                ours.compare(peer, RatioTargets::NONE.cpu(0.6).p99(0.8));
            }
            Ok(())
        },
    )
}

fn start(kind: ServerKind, certificate: &Certificate) -> io::Result<Server> {
    if kind == ServerKind::Centrifugo {
        return centrifugo::start_with_recovery(certificate, SECRET);
    }
    with_environment(certificate, |environment| kind.start(environment))
}

fn with_environment<T>(certificate: &Certificate, start: impl FnOnce(&[(&str, &str)]) -> T) -> T {
    let keys = format!("[{{ algorithm = 'HS256', secret = '{SECRET}' }}]");
    let jwt = [
        ("FRAMEGATE_AUTH__JWT__ISSUER", "bench"),
        ("FRAMEGATE_AUTH__JWT__AUDIENCE", "framegate"),
        ("FRAMEGATE_AUTH__JWT__KEYS", &keys),
    ];
    start(&[&jwt[..], &tls::environment(certificate)].concat())
}

fn token(user: &str, scope: &str) -> io::Result<String> {
    let expiry = UNIX_EPOCH.elapsed().map_err(io::Error::other)?.as_secs() + 600;
    let claims = json!({"iss": "bench", "aud": "framegate", "sub": user, "exp": expiry, "scope": scope});
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(SECRET.as_bytes()))
        .map_err(io::Error::other)
}

/// Flushes, because TLS may buffer what it has accepted.
async fn send(socket: &mut TlsStream<TcpStream>, bytes: &[u8]) -> io::Result<()> {
    socket.write_all(bytes).await?;
    socket.flush().await
}

struct Client {
    kind: ServerKind,
    address: String,
    /// Has the client's own TLS sessions.
    connector: TlsConnector,
    token: String,
    topic: String,
    /// The members of a subscribe request that resume the topic.
    position: Value,
}

impl Client {
    /// Connects, and sends the login and the subscription together.
    async fn subscribe(&self) -> io::Result<(TlsStream<TcpStream>, Frames)> {
        let mut subscribe = self.position.clone();
        let (path, login, subscribe) = if self.kind == ServerKind::Centrifugo {
            subscribe["channel"] = json!(self.topic);
            let login = json!({"id": 1, "connect": {"token": self.token}});
            ("/connection/websocket", login, json!({"id": 2, "subscribe": subscribe}))
        } else {
            for (name, value) in [("op", "subscribe"), ("sub", "s"), ("topic", &self.topic)] {
                subscribe[name] = json!(value);
            }
            subscribe["id"] = json!(2);
            ("/v1/ws", json!({"op": "hello", "id": 1, "token": self.token}), subscribe)
        };
        let mut socket = tls::connect(&self.connector, &self.address).await?;
        send(&mut socket, Handshake::get(path, &upgrade("")).request.as_bytes()).await?;
        let mut response = Vec::new();
        wait_for(&mut socket, &mut response, "\r\n\r\n").await?;
        if !response.starts_with(b"HTTP/1.1 101") {
            return Err(io::Error::other(format!("upgrade failed: {}", String::from_utf8_lossy(&response))));
        }
        send(&mut socket, &[login, subscribe].map(|op| text_message(&op.to_string())).concat()).await?;
        Ok((socket, Frames::after_head(response)))
    }

    /// Makes the first connection, which ends once the client knows its position.
    async fn learn_position(mut self) -> io::Result<Self> {
        let (mut socket, mut frames) = self.subscribe().await?;
        loop {
            let (_, payload) = frames.next(&mut socket).await?;
            // Centrifugo joins its replies with line breaks.
            for reply in serde_json::Deserializer::from_slice(&payload).into_iter::<Value>() {
                let reply = reply?;
                if let Some(epoch) = reply["subscribe"].get("epoch") {
                    self.position = json!({"recover": true, "epoch": epoch, "offset": 0});
                } else if let Some(cursor) = reply.get("cursor") {
                    self.position = json!({"from": cursor});
                } else if reply["id"] == 2 {
                    return Err(io::Error::other(format!("subscription failed: {reply}")));
                } else {
                    continue;
                }
                return Ok(self);
            }
        }
    }

    /// Returns the socket, so that the cost of closing it stays out of the measurement.
    async fn catch_up(self, bodies: Arc<Vec<Body>>) -> io::Result<TlsStream<TcpStream>> {
        let (mut socket, mut frames) = self.subscribe().await?;
        let mut verifier = BodyVerifier::new(bodies);
        // Centrifugo's epoch is random letters, which may look like the start of a body.
        let is_confusing = |epoch: &&str| epoch.as_bytes().windows(MARKER.len()).any(|part| part == MARKER);
        let confusing_epoch = self.position["epoch"].as_str().filter(is_confusing);
        while !verifier.done() {
            let (_, mut payload) = frames.next(&mut socket).await?;
            if let Some(epoch) = confusing_epoch {
                payload = String::from_utf8_lossy(&payload).replace(epoch, "").into_bytes();
            }
            verifier.feed(&payload, |_| {})?;
        }
        Ok(socket)
    }
}

async fn measure(
    server: &mut Server,
    kind: ServerKind,
    certificate: &Certificate,
    workload: &Workload,
    count: u64,
) -> io::Result<Measurement> {
    let config = tls::client_config(certificate)?;
    let topics = if workload.has_own_topics { count } else { 1 };
    let new_connector = || {
        let mut config = config.clone();
        config.resumption = Resumption::in_memory_sessions(32);
        TlsConnector::from(Arc::new(config))
    };
    let first_connections = stream::iter(0..count).map(async |number| {
        let topic = format!("bench.{}", number % topics);
        let token = token(&format!("user{number}"), &format!("read:topic:{topic}"))?;
        let connector = new_connector();
        let address = server.http.clone();
        Client { kind, address, connector, token, topic, position: json!({}) }.learn_position().await
    });
    let mut clients: Vec<Client> =
        first_connections.buffer_unordered(CONNECTING_MAX as usize).try_collect().await?;
    let bodies = bodies(MISSED_EVENTS);
    let publisher = tls::connect(&new_connector(), &server.http).await?;
    publish(publisher, kind, topics, &bodies).await?;
    if workload.restarts {
        // Centrifugo would lose its history, so only its clients' TLS sessions are lost.
        if kind != ServerKind::Centrifugo {
            with_environment(certificate, |environment| server.respawn(environment))?;
        }
        for client in &mut clients {
            client.address.clone_from(&server.http);
            client.connector = new_connector();
        }
    }
    server.tree().wait_until_idle();

    let cpu = server.tree().cpu_seconds();
    let started = Instant::now();
    let mut storm = JoinSet::new();
    for client in clients {
        let caught_up = client.catch_up(Arc::clone(&bodies));
        storm.spawn(async move { caught_up.await.map(|socket| (socket, started.elapsed())) });
    }
    let results = storm.join_all().await.into_iter().collect::<io::Result<Vec<_>>>()?;
    let mut measurement = server.measurement(count, started.elapsed().as_secs_f64(), cpu);
    measurement.latencies_us = results.iter().map(|(_, time)| time.as_micros() as u32).collect();
    let kinds = results.iter().map(|(socket, _)| socket.get_ref().1.handshake_kind());
    let resumed = kinds.filter(|kind| *kind == Some(HandshakeKind::Resumed)).count();
    measurement.figures = vec![("resumed_share", resumed as f64 / count as f64)];
    Ok(measurement)
}

/// Publishes the bodies to each topic, as one batch.
async fn publish(
    mut socket: TlsStream<TcpStream>,
    kind: ServerKind,
    topics: u64,
    bodies: &[Body],
) -> io::Result<()> {
    let token = token("publisher", "write:topic:bench.#")?;
    let texts = || bodies.iter().map(|body| String::from_utf8_lossy(body));
    let mut response = Vec::new();
    for topic in (0..topics).map(|number| format!("bench.{number}")) {
        let (path, content_type, batch) = if kind == ServerKind::Centrifugo {
            let commands = texts().map(|text| json!({"publish": {"channel": topic, "data": text}}));
            ("/api/batch".to_owned(), "application/json", json!({"commands": commands.collect::<Value>()}))
        } else {
            let events = texts().map(|text| json!({"type": "bench", "data": text}));
            (kind.publish_path(&topic), "application/cloudevents-batch+json", events.collect())
        };
        let batch = batch.to_string();
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: bench\r\nAuthorization: Bearer {token}\r\nContent-Type: {content_type}\r\n\
             Content-Length: {}\r\n\r\n{batch}",
            batch.len()
        );
        send(&mut socket, request.as_bytes()).await?;
        read_response(&mut socket, &mut response).await?;
    }
    Ok(())
}
