//! The functions that `register_protocol!` calls.

use std::sync::Arc;

use super::SimpleProtocol;
use super::adaptor::SimpleAdaptor;
use super::codec::Typed;
use super::session::SimpleSession;
use crate::FrameAdaptor;
use crate::session::{Credentials, Session, SessionContext, WebSocketRequest};

/// Creates the session of a TCP connection.
#[must_use]
pub fn open_simple<P: SimpleProtocol>(
    name: &'static str,
    context: &SessionContext,
    credentials: Option<Credentials>,
) -> Box<dyn Session> {
    SimpleSession::boxed(name, Box::new(Typed::<P>::default()), context, credentials, Vec::new())
}

/// Creates the session of a WebSocket connection.
#[must_use]
pub fn open_simple_websocket<P: SimpleProtocol>(
    name: &'static str,
    context: &SessionContext,
    request: &WebSocketRequest,
) -> Box<dyn Session> {
    let credentials = request.credentials.clone();
    let query = request.query.clone();
    SimpleSession::boxed(name, Box::new(Typed::<P>::default()), context, credentials, query)
}

/// Creates the adaptor of the protocol `name`.
#[must_use]
pub fn simple_adaptor(name: &'static str) -> Arc<dyn FrameAdaptor> {
    Arc::new(SimpleAdaptor(name))
}
