//! The functions that `register_protocol!` calls.

use std::sync::Arc;

use super::adaptor::SimpleAdaptor;
use super::codec::Typed;
use super::session::SimpleSession;
use super::{Opening, SimpleProtocol, Transport};
use crate::FrameAdaptor;
use crate::session::{Credentials, Session, SessionContext, WebSocketRequest};

/// Creates the session of a TCP connection.
#[must_use]
pub fn open_simple<P: SimpleProtocol>(
    name: &'static str,
    context: &SessionContext,
    credentials: Option<Credentials>,
) -> Box<dyn Session> {
    let opening = Opening::new(context, Transport::Tcp, Vec::new());
    SimpleSession::boxed(name, Box::new(Typed::<P>::default()), context, credentials, opening)
}

/// Creates the session of a UDP peer. It needs [`Session::message_arrived`] for each datagram.
#[must_use]
pub fn open_simple_udp<P: SimpleProtocol>(name: &'static str, context: &SessionContext) -> Box<dyn Session> {
    let opening = Opening::new(context, Transport::Udp, Vec::new());
    SimpleSession::boxed(name, Box::new(Typed::<P>::default()), context, None, opening)
}

/// Creates the session of a WebSocket connection.
#[must_use]
pub fn open_simple_websocket<P: SimpleProtocol>(
    name: &'static str,
    context: &SessionContext,
    request: &WebSocketRequest,
) -> Box<dyn Session> {
    let credentials = request.credentials.clone();
    let opening = Opening::new(context, Transport::WebSocket, request.query.clone());
    SimpleSession::boxed(name, Box::new(Typed::<P>::default()), context, credentials, opening)
}

/// Creates the adaptor of the protocol `name`.
#[must_use]
pub fn simple_adaptor(name: &'static str) -> Arc<dyn FrameAdaptor> {
    Arc::new(SimpleAdaptor(name))
}
