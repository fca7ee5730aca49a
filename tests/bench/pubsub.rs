//! The servers that take events over HTTP and deliver them to browsers, and how clients address each.

use std::io;

use crate::centrifugo;
use crate::load::body_bytes;
use crate::options::Options;
use crate::servers::{Binary, Server};
use crate::subscriber::{Handshake, text_message, upgrade};

/// How events reach a subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    /// Server-Sent Events.
    Sse,
    /// WebSocket. framegate uses the `framegate.v1.json` subprotocol.
    WebSocket,
}

/// The payload of a published event.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Format {
    Text,
    /// An object whose only member is the text.
    Json,
}

impl Format {
    /// Returns the length of the text in a payload of the ordinary size.
    pub(crate) fn text_bytes(self) -> usize {
        match self {
            Self::Text => body_bytes(),
            Self::Json => body_bytes() - r#"{"text":""}"#.len(),
        }
    }
}

/// A publish request, split at the text of its event.
#[derive(Clone)]
pub(crate) struct Post {
    pub(crate) before: String,
    pub(crate) after: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerKind {
    Framegate(Binary),
    Nchan,
    Centrifugo,
    Null,
}

impl ServerKind {
    /// Returns the binary under test, the baselines and the peer, which must be one of `peers`.
    pub(crate) fn selected(options: &Options, peers: &[&str]) -> io::Result<Vec<Self>> {
        options.has_peer(peers)?;
        let peer = options.peer.as_deref().map(|peer| match peer {
            "nchan" => Self::Nchan,
            "centrifugo" => Self::Centrifugo,
            _ => Self::Null,
        });
        Ok(options.binaries().map(Self::Framegate).chain(peer).collect())
    }

    /// Starts the server and waits until its workers have initialized. Only framegate gets `environment`.
    pub(crate) fn start(self, environment: &[(&str, &str)]) -> io::Result<Server> {
        let server = match self {
            Self::Framegate(binary) => binary.start(environment),
            Self::Nchan => Server::nchan(None, false),
            Self::Centrifugo => centrifugo::start(),
            Self::Null => Server::null(),
        }?;
        server.tree().wait_until_idle();
        Ok(server)
    }

    pub(crate) fn publish_path(self, topic: &str) -> String {
        match self {
            Self::Framegate(_) => format!("/v1/topics/{topic}/events"),
            Self::Centrifugo => "/api/publish".to_owned(),
            Self::Nchan | Self::Null => format!("/pub?id={topic}"),
        }
    }

    /// Returns the request that publishes an event. `headers` has additional header lines.
    pub(crate) fn post(self, topic: &str, format: Format, is_ephemeral: bool, headers: &str) -> Post {
        const JSON: &str = "application/json";
        let command = |data: &str| format!(r#"{{"channel":"{topic}","data":{data}"#);
        let (content_type, start, after) = match (self, format) {
            (Self::Centrifugo, Format::Text) => (JSON, command("\""), "\"}"),
            (Self::Centrifugo, Format::Json) => (JSON, command(r#"{"text":""#), "\"}}"),
            (_, Format::Text) => ("text/plain", String::new(), ""),
            (_, Format::Json) => (JSON, r#"{"text":""#.to_owned(), "\"}"),
        };
        // The peers never write an event to disk.
        let query = if is_ephemeral && matches!(self, Self::Framegate(_)) { "?ephemeral=true" } else { "" };
        let before = format!(
            "POST {}{query} HTTP/1.1\r\nHost: bench\r\n{headers}Content-Type: {content_type}\r\n\
             Content-Length: {}\r\n\r\n{start}",
            self.publish_path(topic),
            start.len() + format.text_bytes() + after.len()
        );
        Post { before, after }
    }

    /// Returns the handshake of a subscription. `headers` has additional header lines.
    pub(crate) fn handshake(self, transport: Transport, topic: &str, headers: &str) -> Handshake {
        let accept = format!("Accept: text/event-stream\r\n{headers}");
        match (self, transport) {
            (Self::Framegate(_), Transport::Sse) => {
                Handshake::get(&format!("/v1/sse?topic={topic}"), &accept)
            }
            (Self::Framegate(_), Transport::WebSocket) => {
                let headers = upgrade(&format!("Sec-WebSocket-Protocol: framegate.v1.json\r\n{headers}"));
                let subscribe = format!(
                    r#"{{"op":"subscribe","id":1,"sub":"s","topic":"{topic}","ack":"auto","credit":1000}}"#
                );
                Handshake {
                    subscribe_message: text_message(&subscribe),
                    ready_marker: r#""op":"ok""#,
                    ..Handshake::get("/v1/ws", &headers)
                }
            }
            (Self::Centrifugo, _) => centrifugo::handshake(transport, topic),
            (_, Transport::Sse) => Handshake::get(&format!("/sub?id={topic}"), &accept),
            (_, Transport::WebSocket) => Handshake::get(&format!("/sub?id={topic}"), &upgrade(headers)),
        }
    }
}
