//! Runs a session over a byte stream, a WebSocket or the datagrams of a UDP peer.
//!
//! A driver owns the socket, the session, the broker connection and the subscriptions. Dropping its future
//! releases all leases.
//!
//! - Input is read into a per-thread buffer. Only an incomplete message stays with the connection. It is
//!   charged to the server's budget above 4 KiB, and times out after 60 s without progress.
//! - One read produces one batch of requests. Reading pauses during a login and while the batch awaits
//!   admission, but effects, subscriptions and ticks continue.
//! - Reading also pauses for about a millisecond between the small writes of a fast, pipelining client.
//! - The output of one round is one vectored write. Blocked output pauses effects and eventually reading, and
//!   closes the connection after 30 s.
//! - When the server stops or closes the connection, the deliveries that the broker has already acknowledged are
//!   written first.
//! - The connection is in the [registry](crate::connections) from its start until it begins to close.
//! - A panic in a session closes only its own connection.

mod auto_ack;
mod connection;
mod datagram_drops;
mod datagrams;
mod deflate;
mod deps;
mod feeds;
mod fragments;
mod frames;
pub(crate) mod handshake;
pub(crate) mod last_events;
mod leasing;
mod lifecycle;
mod limits;
pub(crate) mod linger;
#[cfg(any(test, feature = "compliance"))]
pub(crate) mod loopback;
mod metrics;
mod outgoing;
mod output;
pub(crate) mod peer_close;
mod port;
mod read_batching;
mod reassembly;
mod replies;
mod socket;
mod starting_feeds;
mod store_queue;
mod stream;
mod timer;
mod transport;
mod upgrade;
mod upgraded;
mod upgrading;
mod uplink;
mod wake_filter;
mod websocket;
mod woken_feeds;

#[cfg(test)]
mod tests;

use std::any::Any;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncWrite};

use self::connection::Connection;
use self::outgoing::Outgoing;
use self::port::{BrokerPort, Port};
use self::stream::StreamTransport;
use self::transport::Transport;
use self::websocket::WebSocketTransport;
use crate::connections::{self, Endpoint, Registration};
use crate::plugin::protocol::Protocol;
use crate::session::{Session, SessionContext};

pub use self::datagram_drops::DropReason;
pub use self::datagrams::drive_datagrams;
pub use self::deps::DriverDeps;
pub(crate) use self::limits::{CLOSE_REASON_BYTES, DATAGRAM_BYTES_MAX};
pub use self::limits::{LAST_OUTPUT_TIMEOUT, SUBSCRIPTIONS_MAX};
pub use self::metrics::DriverMetrics;
pub use self::socket::ServerSocket;
pub(crate) use self::upgrade::accept_websocket;

/// Runs a session over a byte stream until it closes. Drop the future to abort the connection.
pub fn drive_stream<S>(
    stream: S,
    session: Box<dyn Session>,
    deps: DriverDeps,
) -> impl Future<Output = ()> + Send
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let registration = register(&deps.context, connections::Transport::Tcp);
    drive_broker(StreamTransport::new(stream), session, deps, registration)
}

/// Registers a connection of which only the session's context is known.
fn register(context: &SessionContext, transport: connections::Transport) -> Registration {
    Registration::new(context.state(), endpoint_of(context), transport)
}

fn endpoint_of(context: &SessionContext) -> Endpoint {
    let protocol = Protocol::of_mount(context.listener).map_or(context.listener, |plugin| plugin.name);
    Endpoint::new(protocol, context.listener, context.peer)
}

fn websocket_transport<S, M: Outgoing>(socket: S, session: &dyn Session) -> WebSocketTransport<S, M> {
    WebSocketTransport::new(socket, session.message_format())
        .with_ping_interval(session.ping_interval())
        .with_byte_stream(session.is_byte_stream())
}

/// Runs a session against the real broker.
///
/// The connection is boxed outside the `async` block, because a future reserves space for every value moved
/// through it.
fn drive_broker<W: Transport>(
    transport: W,
    session: Box<dyn Session>,
    deps: DriverDeps,
    registration: Registration,
) -> impl Future<Output = ()> + Send + use<W> {
    let DriverDeps { broker, authenticator, context, stop, metrics } = deps;
    let port = BrokerPort::new(broker, authenticator, context.anonymous);
    let connection =
        Box::new(Connection::new(session, transport, port, &context, stop, metrics.clone(), registration));
    async move {
        let _open = metrics.open();
        drive(connection, &metrics).await;
    }
}

/// Polls a connection until it closes.
async fn drive<P: Port, W: Transport>(mut connection: Box<Connection<P, W>>, metrics: &DriverMetrics)
where
    P::Feed: 'static,
{
    // The second run writes the output that a panic has left.
    for _ in 0..2 {
        let Err(panic) = AssertUnwindSafe(poll_fn(|cx| connection.poll(cx))).catch_unwind().await else {
            return;
        };
        DriverMetrics::add(&metrics.panics_total, 1);
        if !connection.on_panic(panic_text(&*panic)) {
            return;
        }
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
