//! Persistent client connections over TCP and WebSocket.

mod tcp;
mod ws;

pub(crate) use tcp::BunqueueSession;
pub(crate) use ws::WsSession;
