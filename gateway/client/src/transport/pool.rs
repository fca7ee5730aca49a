//! A round-robin pool whose connections reconnect in the background.

use std::fmt::{self, Debug};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::connection::Connection;
use super::connector::Connector;
use super::stats::Recorder;
use super::{Backoff, Link, Protocol, Request, Stats};
use crate::options::DURATION_MAX;
use crate::{Error, Options, Result};

/// The space that a request leaves for its id.
const ID_BYTES_MAX: usize = 40;

/// The pool of a client. Dropping it closes the connections.
pub(crate) struct Pool {
    shared: Arc<Shared>,
    tasks: Mutex<JoinSet<()>>,
    next_link: AtomicUsize,
    next_key: AtomicU64,
}

/// The state that the pool shares with its tasks.
struct Shared {
    protocol: Protocol,
    options: Options,
    connector: Connector,
    stats: Recorder,
    state: watch::Sender<State>,
}

struct State {
    /// The most recent link of each slot, which may have closed since.
    slots: Vec<Option<Link>>,
    is_closed: bool,
}

impl State {
    fn links(&self) -> impl Iterator<Item = &Link> {
        self.slots.iter().flatten().filter(|link| !link.is_closed())
    }
}

impl Pool {
    /// Makes one attempt for each connection, and fails if none succeeds.
    pub(crate) async fn connect(address: &str, options: Options, protocol: Protocol) -> Result<Arc<Self>> {
        options.validate()?;
        let connector = Connector::new(address, &options)?;
        let state = watch::Sender::new(State { slots: vec![None; options.pool_size], is_closed: false });
        let shared = Arc::new(Shared { protocol, options, connector, stats: Recorder::default(), state });
        let mut tasks = JoinSet::new();
        let mut attempts = Vec::new();
        for slot in 0..shared.options.pool_size {
            let (sender, receiver) = oneshot::channel();
            tasks.spawn(Arc::clone(&shared).maintain(slot, sender));
            attempts.push(receiver);
        }
        let mut outcome = Err(Error::Closed);
        for attempt in attempts {
            outcome = outcome.or(attempt.await.unwrap_or(Err(Error::Closed)));
        }
        outcome?;
        let (next_link, next_key) = Default::default();
        Ok(Arc::new(Self { shared, tasks: Mutex::new(tasks), next_link, next_key }))
    }

    pub(crate) fn options(&self) -> &Options {
        &self.shared.options
    }

    /// Returns a key for [`Link::subscribe`] that is unique in this pool.
    pub(crate) fn unique_key(&self) -> String {
        format!("client-{}", self.next_key.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns the next connected link, waiting up to the command timeout for one.
    pub(crate) async fn link(&self) -> Result<Link> {
        self.link_before(Instant::now() + self.options().command_timeout).await
    }

    /// Sends a request on any connection. The server may hold its reply for `wait`.
    pub(crate) async fn request(&self, request: Request, wait: Duration) -> Result<Bytes> {
        self.execute(None, request, wait.min(DURATION_MAX)).await
    }

    /// Sends a request on `link` only.
    pub(crate) async fn request_on(&self, link: &Link, request: Request) -> Result<Bytes> {
        self.execute(Some(link), request, Duration::ZERO).await
    }

    pub(crate) fn stats(&self) -> Stats {
        let mut stats = self.shared.stats.snapshot();
        for link in self.shared.state.borrow().links() {
            stats.connected += 1;
            stats.in_flight += self.options().max_in_flight - link.available_permits();
        }
        stats
    }

    pub(crate) async fn close(&self) {
        self.shared.state.send_modify(|state| state.is_closed = true);
        let mut tasks = std::mem::take(&mut *self.tasks.lock().unwrap_or_else(PoisonError::into_inner));
        tasks.shutdown().await;
    }

    async fn execute(&self, link: Option<&Link>, request: Request, wait: Duration) -> Result<Bytes> {
        let len = request.len();
        let max = self.shared.protocol.packet_bytes_max - ID_BYTES_MAX;
        if len > max {
            return Err(Error::InvalidInput(format!("request too large: {len} bytes, maximum is {max}")));
        }
        let result = self.send_and_receive(link, request, wait).await;
        self.shared.stats.record_request(result.as_ref().err());
        result
    }

    async fn send_and_receive(
        &self,
        pinned: Option<&Link>,
        mut request: Request,
        wait: Duration,
    ) -> Result<Bytes> {
        let deadline = Instant::now() + self.options().command_timeout;
        let reply = loop {
            let link = match pinned {
                Some(link) => link.clone(),
                None => self.link_before(deadline).await?,
            };
            match timeout_at(deadline, link.send(request, wait)).await.map_err(|_| Error::Timeout)? {
                Ok(reply) => break reply,
                Err(_) if pinned.is_some() => return Err(self.closed_error()),
                // The request was never queued, so using another connection is not a replay.
                Err(unsent) => request = unsent,
            }
        };
        let reply = timeout_at(deadline + wait, reply).await.map_err(|_| Error::Timeout)?;
        reply.unwrap_or_else(|_| Err(self.closed_error()))
    }

    fn closed_error(&self) -> Error {
        if self.shared.state.borrow().is_closed {
            Error::Closed
        } else {
            Error::lost("the connection is closed")
        }
    }

    async fn link_before(&self, deadline: Instant) -> Result<Link> {
        if let Some(link) = self.select_link()? {
            return Ok(link);
        }
        let mut changes = self.shared.state.subscribe();
        loop {
            if let Some(link) = self.select_link()? {
                return Ok(link);
            }
            if timeout_at(deadline, changes.changed()).await.is_err() {
                return Err(match self.shared.stats.snapshot().last_connection_error {
                    Some(error @ Error::NotConnected(_)) => error,
                    Some(error) => Error::NotConnected(error.to_string()),
                    None => Error::NotConnected("no connection is available".to_owned()),
                });
            }
        }
    }

    fn select_link(&self) -> Result<Option<Link>> {
        let state = self.shared.state.borrow();
        if state.is_closed {
            return Err(Error::Closed);
        }
        let turn = self.next_link.fetch_add(1, Ordering::Relaxed);
        let Some(index) = turn.checked_rem(state.links().count()) else { return Ok(None) };
        // A link can close between the two passes.
        Ok(state.links().nth(index).or_else(|| state.links().next()).cloned())
    }
}

impl Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("address", &self.shared.connector.address()).finish_non_exhaustive()
    }
}

impl Shared {
    /// Keeps one slot connected until the task is aborted. Reports the outcome of the first attempt.
    async fn maintain(self: Arc<Self>, slot: usize, first_attempt: oneshot::Sender<Result<()>>) {
        let mut first_attempt = Some(first_attempt);
        let mut report = |outcome| drop(first_attempt.take().map(|sender| sender.send(outcome)));
        let mut backoff = Backoff::new(&self.options);
        let address = self.connector.address();
        loop {
            match self.open().await {
                Ok(mut connection) => {
                    backoff.reset();
                    let (link, mut commands) = Link::new(self.options.max_in_flight);
                    self.state.send_modify(|state| state.slots[slot] = Some(link));
                    report(Ok(()));
                    let Err(error) = connection.run(&mut commands).await;
                    tracing::warn!(address, slot, ?error, "connection lost");
                    self.stats.record_disconnect(&error);
                    connection.close(commands, &error).await;
                }
                Err(error) => {
                    tracing::warn!(address, slot, ?error, "failed to connect");
                    self.stats.record_connect_error(&error);
                    report(Err(error));
                }
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn open(&self) -> Result<Connection<'_>> {
        let attempt = async {
            let socket = self.connector.connect().await.map_err(Error::lost)?;
            Connection::open(socket, &self.protocol, &self.options, &self.stats).await
        };
        let limit = self.options.connect_timeout;
        let reason = match timeout(limit, attempt).await {
            Ok(Err(Error::ConnectionLost(reason))) => reason,
            Ok(result) => return result,
            Err(_) => format!("timed out after {limit:?}"),
        };
        Err(Error::NotConnected(format!("{}: {reason}", self.connector.address())))
    }
}
