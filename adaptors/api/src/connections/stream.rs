//! Ties the body of an event stream to its registration, so that other tasks can close or renew it.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use axum::http::Response;
use bytes::Bytes;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{Principal, Revocation};
use futures_util::future::BoxFuture;
use http_body::Frame;

use super::entry::Entry;
use super::{ClientId, ConnectionHandle, Connections, Disconnect, LoginStage, Registration};
use crate::Credentials;
use crate::session::login_client::LoginClient;

type PolledFrame = Poll<Option<Result<Frame<Bytes>, axum::Error>>>;

/// The body of an event stream that tells its client why it is closed, and whose login can be renewed.
///
/// Other tasks call both methods, because nothing polls a body while its peer is not reading. They must not
/// block.
pub trait ControlledBody: HttpBody<Data = Bytes, Error = axum::Error> + Unpin + Send + 'static {
    /// Releases the stream's subscriptions and leases. The body then yields its last events and ends.
    fn disconnect(&mut self, disconnect: &Disconnect);

    /// Continues with a principal that has the user and every right of the previous one.
    fn renew(&mut self, principal: &Principal);
}

/// Why [`Connections::renew_stream`] refused a principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RenewalError {
    /// The stream has ended or belongs to another user.
    #[error("this user has no open stream with that id")]
    UnknownStream,
    /// Running subscriptions are not authorized again, so no right may be lost.
    #[error("the token lacks a right that the stream's current token has")]
    RightsLost,
    /// The new credentials are no longer valid.
    #[error(transparent)]
    Revoked(Revocation),
    /// Another node serves the stream, and has not confirmed the renewal.
    #[error("the gateway that serves the stream cannot renew it now; try again later")]
    Unavailable,
}

impl Entry {
    /// Includes the time, because the ids of connections start again after a restart.
    pub(super) fn stream_id(&self) -> String {
        format!("{}-{:x}", self.id, self.connected_at_ms)
    }
}

impl Connections {
    /// Replaces the login of the stream that has this [id](super::Tracked::stream_id), and so its expiry.
    ///
    /// # Errors
    /// See [`RenewalError`]. The stream then keeps its login, unless the new one was revoked during the call.
    pub fn renew_stream(&self, id: &str, principal: &Principal) -> Result<(), RenewalError> {
        let entry = self.stream_entry(id)?;
        let stream = entry.state().stream.upgrade().ok_or(RenewalError::UnknownStream)?;
        let result = stream.renew(principal);
        let handle = ConnectionHandle(entry);
        match result {
            Ok(()) => handle.wake(),
            Err(RenewalError::Revoked(revocation)) => drop(handle.close(Disconnect::revoked(revocation))),
            Err(_) => {}
        }
        result
    }

    /// Like [`renew_stream`](Self::renew_stream), and also reaches a stream that a mirror serves. `principal`
    /// must be the result of logging in with `credentials`.
    pub fn renew_stream_anywhere<'a>(
        &'a self,
        id: &'a str,
        principal: &'a Principal,
        credentials: Credentials,
    ) -> BoxFuture<'a, Result<(), RenewalError>> {
        Box::pin(async move {
            let entry = self.stream_entry(id)?;
            let Some(node) = &entry.node else { return self.renew_stream(id, principal) };
            if entry.state().login.as_ref().is_none_or(|(user, _)| user.name() != principal.name()) {
                return Err(RenewalError::UnknownStream);
            }
            node.renew(id, credentials).await
        })
    }

    /// Describes the client of a stream, for the login that renews it.
    #[must_use]
    pub fn stream_client(&self, id: &str) -> Option<LoginClient> {
        self.stream_entry(id).ok().map(|entry| entry.login_client())
    }

    fn stream_entry(&self, id: &str) -> Result<Arc<Entry>, RenewalError> {
        let client = id.split_once('-').and_then(|(client, _)| client.parse().ok());
        let entry = client.and_then(|client| self.entry(ClientId(client)));
        entry.filter(|entry| entry.stream_id() == id).ok_or(RenewalError::UnknownStream)
    }
}

/// A body that knows nothing of its connection, and ends at once when that is closed.
pub(super) struct PlainBody(pub(super) Option<Body>);

impl HttpBody for PlainBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        self.0.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx))
    }
}

impl ControlledBody for PlainBody {
    fn disconnect(&mut self, _: &Disconnect) {
        self.0 = None;
    }

    fn renew(&mut self, _: &Principal) {}
}

/// An event stream, as its response and its registry entry share it.
pub(super) struct OpenStream(Mutex<StreamState>);

struct StreamState {
    body: Box<dyn ControlledBody>,
    /// `None` once the stream has been ordered to close.
    registration: Option<Registration>,
}

impl OpenStream {
    /// Returns a response whose body keeps `registration` until it ends or is closed.
    pub(super) fn start(
        registration: Registration,
        response: Response<Box<dyn ControlledBody>>,
    ) -> Response<Body> {
        let handle = registration.handle();
        let (mut parts, body) = response.into_parts();
        let stream = Arc::new(Self(Mutex::new(StreamState { body, registration: Some(registration) })));
        handle.0.state().stream = Arc::downgrade(&stream);
        // An order to close may have arrived before the entry knew of the stream.
        stream.release(&handle.0);
        parts.extensions.insert(handle.clone());
        Response::from_parts(parts, Body::new(TrackedBody { stream, handle, is_between_events: true }))
    }

    /// Disconnects the body and leaves the registry, if `entry` has been ordered to close.
    pub(super) fn release(&self, entry: &Entry) {
        let Some(disconnect) = entry.state().disconnect.clone() else { return };
        let mut state = self.0.locked();
        if let Some(registration) = state.registration.take() {
            state.body.disconnect(&disconnect);
            drop(state);
            drop(registration);
        }
    }

    fn renew(&self, principal: &Principal) -> Result<(), RenewalError> {
        let StreamState { body, registration } = &mut *self.0.locked();
        let registration = registration.as_mut().filter(|registration| registration.handle().is_open());
        let registration = registration.ok_or(RenewalError::UnknownStream)?;
        let login = registration.entry.state().login.clone();
        let (earlier, vhost) = login
            .filter(|(earlier, _)| earlier.name() == principal.name())
            .ok_or(RenewalError::UnknownStream)?;
        if !principal.covers(&earlier, &vhost) {
            return Err(RenewalError::RightsLost);
        }
        // The stream keeps its places under the connection limits, so only a revocation can fail this.
        registration.log_in(principal, &vhost, LoginStage::Final).map_err(|_| {
            RenewalError::Revoked(principal.revocation(&vhost).unwrap_or(Revocation::CredentialsChanged))
        })?;
        body.renew(principal);
        Ok(())
    }
}

/// Returns whether a chunk ends with a blank line or with a comment, such as a heartbeat.
fn ends_between_events(chunk: &[u8]) -> bool {
    let Some(lines) = chunk.strip_suffix(b"\n") else { return false };
    lines.ends_with(b"\n")
        || lines.rsplit(|byte| *byte == b'\n').next().is_some_and(|line| line.starts_with(b":"))
}

struct TrackedBody {
    stream: Arc<OpenStream>,
    handle: ConnectionHandle,
    /// Whether the last chunk ended an event. Otherwise a comment would complete a truncated one.
    is_between_events: bool,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        let this = self.get_mut();
        let mut state = this.stream.0.locked();
        let signals = state.registration.as_mut().and_then(|registration| registration.poll_signals(cx));
        if signals.is_some_and(|signals| signals.disconnect.is_some()) {
            drop(state);
            this.stream.release(&this.handle.0);
            state = this.stream.0.locked();
        }
        let frame = ready!(Pin::new(&mut *state.body).poll_frame(cx));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            state.registration.iter().for_each(|registration| registration.add_bytes_out(data.len()));
            this.is_between_events = ends_between_events(data);
        }
        if frame.is_some() || state.registration.is_some() {
            return Poll::Ready(frame);
        }
        let disconnect = this.handle.0.state().disconnect.clone();
        let disconnect = disconnect.filter(|_| std::mem::take(&mut this.is_between_events));
        Poll::Ready(
            disconnect.map(|order| Ok(Frame::data(format!(": connection closed: {order}\n\n").into()))),
        )
    }
}
