//! Driver tests with a fake broker, a line protocol, in-memory pipes and paused time.

mod fake_broker;
mod fake_session;
mod flow;
mod lifecycle;
mod sockets;
mod topics;
mod unfinished;
mod upgraded;
mod wakes;

use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU64;
use std::sync::Arc;

use framegate_broker::Name;
use framegate_broker::feed::batch;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::fake_broker::FakeBroker;
use self::fake_session::FakeSession;
use super::connection::Connection;
use super::drive;
use super::metrics::DriverMetrics;
use super::stream::StreamTransport;
use crate::connections::{ConnectionHandle, Registration, Transport};
use crate::plugin::registry::Adaptors;
use crate::plugin::state::ServerState;
use crate::session::SessionContext;
use crate::session::budget::UnfinishedBudget;

/// A running driver and the client's end of its pipe.
struct Fixture {
    client: DuplexStream,
    broker: FakeBroker,
    budget: UnfinishedBudget,
    stop: watch::Sender<bool>,
    metrics: Arc<DriverMetrics>,
    handle: ConnectionHandle,
    task: JoinHandle<()>,
}

fn context(budget: &UnfinishedBudget) -> SessionContext {
    let adaptors = Adaptors::collect().unwrap();
    SessionContext {
        peer: SocketAddr::from((Ipv4Addr::LOCALHOST, 1234)),
        listener: "lines",
        vhost: Name::from_static("/"),
        anonymous: true,
        headers: adaptors.headers().clone(),
        adaptors,
        state: ServerState::default(),
        budget: budget.clone(),
        settings: Arc::default(),
        message_bytes_max: 1 << 20,
    }
}

fn register(context: &SessionContext) -> Registration {
    super::register(context, Transport::Tcp)
}

impl Fixture {
    /// `pipe` and `budget` are capacities in bytes.
    fn new(pipe: usize, budget: usize, session: FakeSession) -> Self {
        Self::with_link(pipe, budget, session, None)
    }

    /// With a `link`, the client is connected through another node.
    fn with_link(pipe: usize, budget: usize, session: FakeSession, link: Option<NonZeroU64>) -> Self {
        let (client, server) = tokio::io::duplex(pipe);
        let broker = FakeBroker::default();
        let budget = UnfinishedBudget::new(budget);
        let (stop, stopped) = watch::channel(false);
        let metrics = Arc::<DriverMetrics>::default();
        let transport = StreamTransport::new(server);
        let port = broker.clone();
        let context = context(&budget);
        let task_metrics = Arc::clone(&metrics);
        let mut endpoint = super::endpoint_of(&context);
        endpoint.link = link;
        let registration = Registration::new(context.state(), endpoint, Transport::Tcp);
        let handle = registration.handle();
        let connection = Connection::new(
            Box::new(session),
            transport,
            port,
            &context,
            stopped,
            task_metrics,
            registration,
        );
        let task_metrics = Arc::clone(&metrics);
        let task =
            tokio::spawn(batch::run(Box::pin(
                async move { drive(Box::new(connection), &task_metrics).await },
            )));
        Self { client, broker, budget, stop, metrics, handle, task }
    }

    fn start() -> Self {
        Self::new(64 * 1024, 1 << 20, FakeSession::default())
    }

    async fn send(&mut self, text: &str) {
        self.client.write_all(text.as_bytes()).await.unwrap();
    }

    /// Asserts the next output.
    async fn expect(&mut self, text: &str) {
        let mut received = vec![0; text.len()];
        self.client.read_exact(&mut received).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&received), text);
    }

    /// Asserts the remaining output, and that the connection then closes.
    async fn expect_end(mut self, text: &str) {
        let mut received = Vec::new();
        self.client.read_to_end(&mut received).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&received), text);
        drop(self.client);
        self.task.await.unwrap();
        assert_eq!(self.broker.open_connections(), 0, "the broker connection must be closed");
        assert_eq!(self.budget.used(), 0);
    }
}
