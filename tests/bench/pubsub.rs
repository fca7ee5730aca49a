//! The servers that take events over HTTP and deliver them to browsers, and how clients address each.

use std::io;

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerKind {
    Framegate(Binary),
    Nchan,
    Null,
}

impl ServerKind {
    /// Returns the binary under test, the baselines and the peer, which must be one of `peers`.
    pub(crate) fn selected(options: &Options, peers: &[&str]) -> io::Result<Vec<Self>> {
        options.has_peer(peers)?;
        let peer = options.peer.as_deref().map(|peer| if peer == "nchan" { Self::Nchan } else { Self::Null });
        Ok(options.binaries().map(Self::Framegate).chain(peer).collect())
    }

    /// Starts the server and waits until its workers have initialized. Only framegate gets `environment`.
    pub(crate) fn start(self, environment: &[(&str, &str)]) -> io::Result<Server> {
        let server = match self {
            Self::Framegate(binary) => binary.start(environment),
            Self::Nchan => Server::nchan(),
            Self::Null => Server::null(),
        }?;
        server.tree().wait_until_idle();
        Ok(server)
    }

    pub(crate) fn publish_path(self, topic: &str) -> String {
        match self {
            Self::Framegate(_) => format!("/v1/topics/{topic}/events"),
            Self::Nchan | Self::Null => format!("/pub?id={topic}"),
        }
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
            (_, Transport::Sse) => Handshake::get(&format!("/sub?id={topic}"), &accept),
            (_, Transport::WebSocket) => Handshake::get(&format!("/sub?id={topic}"), &upgrade(headers)),
        }
    }
}
