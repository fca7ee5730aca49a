//! Starts a server with the feature that an HTTP workload measures, and prepares its clients' requests.

mod collector;
mod login;
pub(crate) mod tls;

use std::io;

use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

use crate::options::Options;
use crate::publisher::read_response;
use crate::pubsub::{Format, Post, ServerKind, Transport};
use crate::report::{Measurement, Runs};
use crate::runner::alternate;
use crate::servers::{Binary, Server};
use crate::subscriber::{DEFLATE_OFFER, Handshake};
use collector::Collector;

const SAMPLED: &str = "traceparent: 00-5d1c0e7a93b24f68a1c47e02b9d6f835-7e41a09c3b5d26f8-01\r\n";

/// How framegate is configured and used. Peers run as `Anonymous`, unless a variant names nchan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Setup {
    /// Stored events, without credentials.
    Anonymous,
    Ephemeral,
    /// `sync = "interval"`.
    SyncInterval,
    StoredToken,
    /// One RS256 token for all connections.
    Jwt,
    Tls,
    /// Every event is sampled, and a collector on loopback receives the spans.
    Traced,
    /// Every event is validated against a JSON Schema.
    Schema,
    /// `permessage-deflate`, also in nchan.
    Compressed,
    /// TLS, also in nchan.
    Https,
    /// Like `Https`, with event streams over HTTP/2.
    Http2,
}

impl Setup {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Anonymous => "anonymous",
            Self::Ephemeral => "ephemeral",
            Self::SyncInterval => "sync interval",
            Self::StoredToken => "stored token",
            Self::Jwt => "jwt",
            Self::Tls => "tls",
            Self::Traced => "traced",
            Self::Schema => "schema",
            Self::Compressed => "compressed",
            Self::Https => "https",
            Self::Http2 => "http2",
        }
    }

    /// Alternates between new servers of each kind. To show the cost of a feature, it adds the binary under test
    /// without that feature as a further peer, which has the name of its setup.
    pub(crate) fn alternate(
        self,
        options: &Options,
        path: &str,
        kinds: &[ServerKind],
        measure: impl Fn(&Target) -> io::Result<Measurement>,
    ) -> io::Result<(Runs, Vec<Runs>)> {
        let reference = match self {
            Self::Jwt => Some(Self::StoredToken),
            Self::Tls | Self::Traced | Self::Schema => Some(Self::Anonymous),
            _ => None,
        };
        let mut servers: Vec<_> = kinds.iter().map(|kind| (*kind, self)).collect();
        servers.extend(reference.map(|setup| (ServerKind::Framegate(Binary::UNDER_TEST), setup)));
        alternate(options, path, &servers, |&(kind, setup)| {
            let mut target = setup.start(kind, &[])?;
            if setup != self {
                target.server.name = setup.name();
            }
            let measurement = measure(&target)?;
            if let Some(collector) = &target.collector {
                collector.wait_for_export()?;
            }
            Ok(measurement)
        })
    }

    /// Starts a server. Only framegate gets `environment`.
    pub(crate) fn start(self, kind: ServerKind, environment: &[(&str, &str)]) -> io::Result<Target> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let start = |settings: &[(&str, &str)]| kind.start(&[environment, settings].concat());
        let mut collector = None;
        let (server, headers) = match (kind, self) {
            (ServerKind::Framegate(binary), Self::StoredToken) => login::stored_token(binary, start(&[])?)?,
            (ServerKind::Framegate(binary), Self::Jwt) => login::jwt(binary, start)?,
            (ServerKind::Framegate(_), Self::Tls | Self::Https | Self::Http2) => (
                tls::behind_tunnel(&runtime, |certificate| start(&tls::environment(certificate)))?,
                String::new(),
            ),
            (ServerKind::Nchan, Self::Https | Self::Http2) => (
                tls::behind_tunnel(&runtime, |certificate| Server::nchan(Some(certificate), false))?,
                String::new(),
            ),
            (ServerKind::Framegate(_), Self::Compressed) => {
                let setting = ("FRAMEGATE_PROTOCOLS__CLOUDEVENTS__WEBSOCKET_COMPRESSION", "true");
                (start(&[setting])?, DEFLATE_OFFER.to_owned())
            }
            (ServerKind::Nchan, Self::Compressed) => (Server::nchan(None, true)?, DEFLATE_OFFER.to_owned()),
            (ServerKind::Framegate(_), Self::Traced) => {
                let url = collector.insert(Collector::start(&runtime)?).url.as_str();
                (start(&[("OTEL_EXPORTER_OTLP_ENDPOINT", url)])?, SAMPLED.to_owned())
            }
            (ServerKind::Framegate(_), Self::Schema) => {
                let server = start(&[])?;
                runtime.block_on(put_schema(&server.http))?;
                (server, String::new())
            }
            (_, Self::SyncInterval) => (start(&[("FRAMEGATE_STORAGE__SYNC", "interval")])?, String::new()),
            _ => (start(&[])?, String::new()),
        };
        Ok(Target { server, kind, setup: self, headers, collector, _runtime: runtime })
    }
}

/// A running server, and what its clients must send.
pub(crate) struct Target {
    pub(crate) server: Server,
    pub(crate) kind: ServerKind,
    setup: Setup,
    /// The additional header lines of every request.
    headers: String,
    collector: Option<Collector>,
    /// Runs the collector or the TLS tunnel until the server has stopped.
    _runtime: Runtime,
}

impl Target {
    pub(crate) fn post(&self, topic: &str, format: Format) -> Post {
        self.kind.post(topic, format, self.setup == Setup::Ephemeral, &self.headers)
    }

    pub(crate) fn handshake(&self, transport: Transport, topic: &str) -> Handshake {
        let handshake = self.kind.handshake(transport, topic, &self.headers);
        match (self.setup, self.kind) {
            (Setup::Http2, ServerKind::Nchan) => handshake.over_http2(": hi"),
            (Setup::Http2, _) => handshake.over_http2("retry:"),
            _ => handshake,
        }
    }
}

async fn put_schema(address: &str) -> io::Result<()> {
    let schema = json!({
        "type": "object",
        "required": ["text"],
        "properties": {"text": {"type": "string", "minLength": 1}},
        "additionalProperties": false,
    });
    let body = json!({"pattern": "bench.#", "schema": schema}).to_string();
    let request = format!(
        "PUT /admin/v1/schemas/bench HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(request.as_bytes()).await?;
    read_response(&mut socket, &mut Vec::new()).await.map(drop)
}
