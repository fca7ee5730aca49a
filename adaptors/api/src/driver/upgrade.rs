//! Completes a WebSocket upgrade over a transport that limits input before login.
//!
//! axum's socket has one message size limit for its whole life, but a session can log in with its first
//! message.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::Error;
use axum::extract::ws::Message;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use framegate_broker::feed::batch;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

use super::deflate::negotiate;
use super::limits::HANDSHAKE_HOLD_MAX;
use super::upgraded::UpgradedSocket;
use super::upgrading::Upgrading;
use super::{DriverDeps, drive_broker, websocket_transport};
use crate::connections::{Endpoint, Registration, Transport};
use crate::session::Session;

/// Spawns the driver for a validated upgrade request and returns the handshake response.
pub(crate) fn accept_websocket(
    upgrade: OnUpgrade,
    headers: &HeaderMap,
    subprotocol: Option<&'static str>,
    mut session: Box<dyn Session>,
    deps: DriverDeps,
    endpoint: Endpoint,
) -> impl Future<Output = Response> + use<> {
    let extension = negotiate(headers).filter(|_| deps.context.settings["websocket_compression"] == true);
    let compresses = extension.is_some();
    let hold = session.hold_handshake();
    let is_held = hold.is_some();
    tokio::spawn(async move {
        let io = match is_held {
            true => Ok(Upgrading::Waiting(upgrade)),
            false => upgrade.await.map(|io| Upgrading::Ready(TokioIo::new(io))),
        };
        match io {
            Ok(io) => start(io, session, deps, endpoint, compresses).await,
            Err(error) => tracing::debug!(%error, "websocket upgrade failed"),
        }
    });
    let mut response = handshake_response(headers, subprotocol);
    response.headers_mut().extend(extension.map(|value| (header::SEC_WEBSOCKET_EXTENSIONS, value)));
    async move {
        if let Some(hold) = hold {
            let _ = tokio::time::timeout(HANDSHAKE_HOLD_MAX, hold).await;
        }
        response
    }
}

pub(super) fn handshake_response(headers: &HeaderMap, subprotocol: Option<&'static str>) -> Response {
    let mut response = Response::default();
    // HTTP/2 has no Upgrade header, and its handshake ends with a plain 200 (RFC 8441).
    if headers.contains_key(header::UPGRADE)
        && let Some(key) = headers.get(header::SEC_WEBSOCKET_KEY)
    {
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let accept = HeaderValue::try_from(tungstenite::handshake::derive_accept_key(key.as_bytes()));
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        headers.extend(accept.map(|accept| (header::SEC_WEBSOCKET_ACCEPT, accept)));
    }
    if let Some(subprotocol) = subprotocol {
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(subprotocol));
    }
    response
}

async fn start(
    io: Upgrading,
    session: Box<dyn Session>,
    deps: DriverDeps,
    endpoint: Endpoint,
    compresses: bool,
) {
    let trusted = Arc::new(AtomicBool::new(deps.context.anonymous));
    let mut socket =
        UpgradedSocket::new(io, session.message_bytes_max(), Arc::clone(&trusted), &deps.context.budget)
            .await;
    if compresses {
        socket.enable_compression();
    }
    let transport = websocket_transport(socket, &*session).with_login_flag(trusted);
    let registration = Registration::new(deps.context.state(), endpoint, Transport::WebSocket);
    // A separate task frees the handshake state for the life of the connection.
    tokio::spawn(batch::run(Box::pin(drive_broker(transport, session, deps, registration))));
}

pub(super) fn incoming(message: tungstenite::Message) -> Result<Message, Error> {
    Ok(match message {
        tungstenite::Message::Text(text) => Message::Text(Bytes::from(text).try_into().map_err(Error::new)?),
        tungstenite::Message::Ping(data) => Message::Ping(data),
        tungstenite::Message::Pong(data) => Message::Pong(data),
        tungstenite::Message::Close(_) => Message::Close(None),
        binary => Message::Binary(binary.into_data()),
    })
}
