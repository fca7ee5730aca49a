//! Runs the real driver over an in-memory pipe, for the compliance suite.

use std::task::{Context, Poll, ready};

use axum::Error;
use framegate_broker::feed::StartFilter;
use framegate_broker::{
    BrokerError, Connection as BrokerConnection, Cursor, FeedItem, Name, PresenceWatcher, Principal,
    SlowConsumerPolicy, Subscribe, Subscription,
};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _, TryFutureExt as _};
use tokio::io::DuplexStream;
use tokio_tungstenite::WebSocketStream;
use tungstenite::protocol::Role;

use super::connection::Connection;
use super::port::{BrokerPort, Effects, Feed, Port};
use super::stream::StreamTransport;
use super::transport::Transport;
use super::upgrade::incoming;
use super::{DriverDeps, drive, register, websocket_transport};
use crate::connections::Transport as TransportKind;
use crate::session::{Credentials, LoginError, Session};

/// Serves one connection. With `loses_events`, each subscription gets a loss notice before its first event.
pub(crate) async fn serve(
    pipe: DuplexStream,
    kind: TransportKind,
    session: Box<dyn Session>,
    deps: DriverDeps,
    loses_events: bool,
) {
    if kind == TransportKind::Tcp {
        return run(StreamTransport::new(pipe), kind, session, deps, loses_events).await;
    }
    let socket = WebSocketStream::from_raw_socket(pipe, Role::Server, None)
        .await
        .map(|message| incoming(message.map_err(Error::new)?))
        .sink_map_err(Error::new);
    let transport = websocket_transport(socket, &*session);
    run(transport, kind, session, deps, loses_events).await;
}

impl<S, F> super::outgoing::DirectWrite for futures_util::sink::SinkMapErr<S, F> {}

fn run<W: Transport>(
    transport: W,
    kind: TransportKind,
    session: Box<dyn Session>,
    deps: DriverDeps,
    loses_events: bool,
) -> impl Future<Output = ()> + Send {
    let DriverDeps { broker, authenticator, context, stop, metrics } = deps;
    let inner = BrokerPort::new(broker, authenticator, context.anonymous);
    let port = LossyPort { inner, loses_events };
    let registration = register(&context, kind);
    let connection =
        Box::new(Connection::new(session, transport, port, &context, stop, metrics.clone(), registration));
    async move { drive(connection, &metrics).await }
}

/// The real broker, with an injected loss notice. A real loss would depend on timing.
struct LossyPort {
    inner: BrokerPort,
    loses_events: bool,
}

impl Port for LossyPort {
    type BrokerConnection = BrokerConnection;
    type Feed = LossyFeed;

    fn authenticate(&self, credentials: Credentials) -> BoxFuture<'static, Result<Principal, LoginError>> {
        self.inner.authenticate(credentials)
    }

    fn connect(
        &self,
        principal: &Principal,
        vhost: &Name,
        label: &str,
    ) -> Result<(BrokerConnection, Effects), BrokerError> {
        self.inner.connect(principal, vhost, label)
    }

    fn subscribe(
        &self,
        principal: Principal,
        vhost: Name,
        request: Subscribe,
        filter: Option<StartFilter>,
    ) -> BoxFuture<'static, Result<LossyFeed, BrokerError>> {
        let loses_events = self.loses_events;
        let wrap = move |inner: Subscription| LossyFeed { gap: loses_events.then(|| inner.cursor()), inner };
        self.inner.subscribe(principal, vhost, request, filter).map_ok(wrap).boxed()
    }
}

struct LossyFeed {
    inner: Subscription,
    /// The position of the loss that is still to be reported.
    gap: Option<Cursor>,
}

impl Feed for LossyFeed {
    fn poll_next(&mut self, cx: &mut Context<'_>, into: &mut Vec<FeedItem>, max: usize) -> Poll<bool> {
        let is_running = ready!(self.inner.poll_next(cx, into, max));
        if let Some(resumed_from) = self.gap.take() {
            into.insert(0, FeedItem::Lost { requested: None, resumed_from });
        }
        Poll::Ready(is_running)
    }

    fn cursor(&self) -> Cursor {
        self.inner.cursor()
    }

    fn watch_presence(&self) -> Option<PresenceWatcher> {
        Some(self.inner.watch_presence())
    }

    fn exact(&self) -> bool {
        self.inner.resumed_exactly()
    }

    fn is_caught_up(&self) -> bool {
        self.inner.is_caught_up()
    }

    fn set_slow_consumer_policy(&mut self, slow: SlowConsumerPolicy) {
        self.inner.set_slow_consumer_policy(slow);
    }
}
