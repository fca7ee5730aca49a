//! A blocking interface to NATS clients that run on their own thread.
//!
//! There is one client for each server. Pings take longer than a lease to detect a server that hangs, so a
//! request that stays unanswered is repeated through the next server. The one that answers is used from then on.

use std::fmt::Display;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use async_nats::{Client, HeaderMap, Message, Request, RequestErrorKind};
use bytes::Bytes;
use framegate_storage::StoreError;
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::Result;
use crate::link::{CONNECT_TIMEOUT, Link, RECONNECT_DELAY_MAX};
use crate::options::Options;

/// A request is repeated after this fraction of the lease. An idle owner writes after a quarter of it, which
/// leaves time to try three servers.
const RESENDS_PER_LEASE: u32 = 5;
const RESEND_DELAY_MIN: Duration = Duration::from_millis(50);
const RESEND_DELAY_MAX: Duration = Duration::from_millis(500);
/// How long a direct get waits for its first reply. NATS may have passed it to a replica that hangs.
const DIRECT_GET_TIMEOUT: Duration = Duration::from_millis(500);

/// A reply, or the reason why there is none.
pub(crate) type Reply = Result<Message, String>;

/// A runtime that can be used and dropped on any thread, including those of another runtime.
struct IoThread {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl IoThread {
    fn start() -> std::io::Result<Self> {
        let runtime =
            Builder::new_multi_thread().worker_threads(1).thread_name("jetstream-io").enable_all().build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Blocks until `future` completes. Returns `None` if it panics.
    fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> Option<T> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.handle.spawn(async move { drop(sender.send(future.await)) });
        receiver.recv().ok()
    }
}

impl Drop for IoThread {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// The reply to a request that any one of several servers may answer.
pub(crate) struct TracedReply {
    /// The name of the server that answered, unless its trace was lost.
    pub(crate) server: Option<String>,
    pub(crate) message: Message,
}

pub(crate) struct Connection {
    links: Vec<Arc<Link>>,
    /// The index of the link that is tried first.
    preferred: Arc<AtomicUsize>,
    /// The client that connected first.
    first: Client,
    servers: String,
    /// The time without a reply after which the next server is tried.
    resend_delay: Duration,
    io: IoThread,
}

impl Connection {
    /// Waits until one server is connected, for up to `options.timeout`. The others follow in the background.
    pub(crate) fn open(options: &Options) -> Result<Self> {
        let servers = options.servers.join(", ");
        let io = IoThread::start().map_err(|error| StoreError::Io {
            action: "start a client for",
            path: (&servers).into(),
            detail: error.to_string(),
        })?;
        let links: Vec<_> = options.servers.iter().map(|url| Arc::new(Link::new(url))).collect();
        let (sender, attempts) = mpsc::channel();
        for (index, link) in links.iter().enumerate() {
            let link = Arc::clone(link);
            let options = options.clone();
            let sender = sender.clone();
            io.handle.spawn(async move {
                while link.client().is_none() {
                    drop(sender.send((index, link.connect(&options).await)));
                    sleep(RECONNECT_DELAY_MAX).await;
                }
            });
        }
        let (index, first) = wait_for_first(&attempts, options)?;
        let resend_delay = match links.len() {
            1 => RESEND_DELAY_MAX,
            _ => (options.lease / RESENDS_PER_LEASE).clamp(RESEND_DELAY_MIN, RESEND_DELAY_MAX),
        };
        Ok(Self { links, preferred: Arc::new(index.into()), first, servers, resend_delay, io })
    }

    /// Returns the client that connected first, which describes its server.
    pub(crate) fn client(&self) -> &Client {
        &self.first
    }

    pub(crate) fn unavailable(&self, cause: impl Display) -> StoreError {
        let mut detail = format!("NATS at {}: {cause}", self.servers);
        if let Some(error) = self.in_order().find_map(|(_, link)| link.last_error()) {
            detail += &format!(" (last connection error: {error})");
        }
        StoreError::Unavailable { detail }
    }

    /// Returns whether a server has refused to report the account's limits since the last call.
    pub(crate) fn take_account_info_denial(&self) -> bool {
        self.links.iter().filter(|link| link.take_account_info_denial()).count() > 0
    }

    /// Prefers the next server, because this one may be cut off from the rest of its cluster.
    pub(crate) fn switch_server(&self) {
        if let Some((index, _)) = self.connected().nth(1) {
            self.preferred.store(index, Ordering::Relaxed);
        }
    }

    pub(crate) fn connected_count(&self) -> usize {
        self.connected().count()
    }

    pub(crate) fn missing_servers(&self) -> Vec<String> {
        let missing = self.links.iter().filter(|link| link.connected().is_none());
        missing.map(|link| link.url().to_owned()).collect()
    }

    fn in_order(&self) -> impl Iterator<Item = (usize, &Arc<Link>)> {
        let preferred = self.preferred.load(Ordering::Relaxed);
        self.links.iter().enumerate().cycle().skip(preferred).take(self.links.len())
    }

    fn connected(&self) -> impl Iterator<Item = (usize, &Client)> {
        self.in_order().filter_map(|(index, link)| Some((index, link.connected()?)))
    }

    /// Sends a request through the preferred server without blocking. Its outcome arrives on `replies` within
    /// `wait`.
    pub(crate) fn send(
        &self,
        subject: String,
        request: Request,
        wait: Duration,
        replies: mpsc::Sender<Reply>,
    ) {
        match self.connected().next() {
            Some((_, client)) => self.send_with(client, None, subject, request, wait, replies),
            None => drop(replies.send(Err("not connected".to_owned()))),
        }
    }

    /// Sends a request that is safe to repeat through one server after another, until an outcome arrives on
    /// `replies`. Returns `None` if there is none after `patience`; it may then arrive until `wait` has passed.
    pub(crate) fn send_until_answered(
        &self,
        subject: &str,
        request: &dyn Fn() -> Request,
        (patience, wait): (Duration, Duration),
        replies: &(mpsc::Sender<Reply>, mpsc::Receiver<Reply>),
    ) -> Option<Reply> {
        let start = Instant::now();
        let mut is_sent = false;
        for (index, client) in self.connected() {
            let prefer = std::mem::replace(&mut is_sent, true).then_some(index);
            self.send_with(client, prefer, subject.to_owned(), request(), wait, replies.0.clone());
            if let Ok(reply) = replies.1.recv_timeout(self.resend_delay) {
                return Some(reply);
            }
        }
        if !is_sent {
            return Some(Err("not connected".to_owned()));
        }
        replies.1.recv_timeout(patience.saturating_sub(start.elapsed())).ok()
    }

    /// If a reply arrives, the link `prefer` becomes the preferred one.
    fn send_with(
        &self,
        client: &Client,
        prefer: Option<usize>,
        subject: String,
        request: Request,
        wait: Duration,
        replies: mpsc::Sender<Reply>,
    ) {
        let client = client.clone();
        let preferred = Arc::clone(&self.preferred);
        self.io.handle.spawn(async move {
            let outcome = timeout(wait, client.send_request(subject, request)).await;
            if let Some(index) = prefer.filter(|_| outcome.is_ok()) {
                preferred.store(index, Ordering::Relaxed);
            }
            drop(replies.send(match outcome {
                Ok(Ok(message)) => Ok(message),
                Ok(Err(error)) if error.kind() == RequestErrorKind::NoResponders => {
                    Err("JetStream is not running or has no leader".to_owned())
                }
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err(format!("no reply within {wait:?}")),
            }));
        });
    }

    /// Sends a request that is safe to repeat, and returns its first outcome.
    pub(crate) fn request(&self, subject: String, payload: Bytes, wait: Duration) -> Reply {
        let request = move || Request::new().payload(payload.clone());
        self.send_until_answered(&subject, &request, (wait, wait), &mpsc::channel())
            .unwrap_or_else(|| Err(format!("no reply within {wait:?}")))
    }

    /// Sends a request through one server only.
    pub(crate) fn request_once(&self, subject: String, payload: Bytes, wait: Duration) -> Reply {
        let (sender, receiver) = mpsc::channel();
        self.send(subject, Request::new().payload(payload), wait, sender);
        receiver.recv().map_err(|error| error.to_string())?
    }

    /// Sends a direct get and collects up to `count` replies, stopping at a status message or a pause of `wait`.
    pub(crate) fn request_many(
        &self,
        subject: String,
        payload: Bytes,
        count: usize,
        wait: Duration,
    ) -> Vec<Message> {
        let Some(client) = self.connected().next().map(|(_, client)| client.clone()) else {
            return Vec::new();
        };
        let collect = async move {
            let inbox = client.new_inbox();
            let mut pause = DIRECT_GET_TIMEOUT;
            let mut replies = timeout(pause, client.subscribe(inbox.clone())).await.ok()?.ok()?;
            timeout(pause, client.publish_with_reply(subject, inbox, payload)).await.ok()?.ok()?;
            let mut messages = Vec::new();
            while messages.len() < count
                && let Ok(Some(message)) = timeout(pause, replies.next()).await
                && message.status.is_none()
            {
                messages.push(message);
                pause = wait;
            }
            Some(messages)
        };
        self.io.run(collect).flatten().unwrap_or_default()
    }

    /// Sends `count` copies of a direct get at once, and returns the replies that arrive within `wait`.
    pub(crate) fn request_traced(
        &self,
        subject: &str,
        payload: &Bytes,
        count: usize,
        wait: Duration,
    ) -> Vec<TracedReply> {
        let Some((_, client)) = self.connected().next() else { return Vec::new() };
        let copies = (0..count).map(|_| trace(client.clone(), subject.to_owned(), payload.clone(), wait));
        self.io.run(join_all(copies)).into_iter().flatten().flatten().collect()
    }

    /// Answers requests on `subject` with an empty reply until the result is dropped.
    pub(crate) fn respond(&self, subject: &str) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for client in self.links.iter().filter_map(|link| link.client().cloned()) {
            let subject = subject.to_owned();
            let respond = async move {
                let Ok(mut requests) = client.subscribe(subject).await else { return };
                while let Some(request) = requests.next().await {
                    if let Some(inbox) = request.reply {
                        drop(client.publish(inbox, Bytes::new()).await);
                    }
                }
            };
            tasks.spawn_on(respond, &self.io.handle);
        }
        tasks
    }
}

/// Returns the first client that connects. Gives up early if every server has failed and one of them objects
/// to the configuration.
fn wait_for_first(
    attempts: &mpsc::Receiver<(usize, Result<Client>)>,
    options: &Options,
) -> Result<(usize, Client)> {
    let start = Instant::now();
    let mut is_logged = false;
    let mut errors = vec![None; options.servers.len()];
    while let Ok((index, attempt)) = attempts.recv_timeout(options.timeout + CONNECT_TIMEOUT) {
        match attempt {
            Ok(client) => return Ok((index, client)),
            Err(error) => errors[index] = Some(error),
        }
        let is_late = start.elapsed() >= options.timeout;
        if errors.iter().any(Option::is_none) && !is_late {
            continue;
        }
        let mut details = Vec::new();
        for error in errors.iter().flatten() {
            let StoreError::Unavailable { detail } = error else { return Err(error.clone()) };
            details.push(detail.as_str());
        }
        let error = StoreError::Unavailable { detail: details.join("; ") };
        if is_late {
            return Err(error);
        }
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!("{error}; retrying for {:?}", options.timeout);
        }
    }
    let detail = format!("cannot connect to NATS at {}: timed out", options.servers.join(", "));
    Err(StoreError::Unavailable { detail })
}

/// Sends a request with message tracing, because the reply to a direct get does not name its server. Every
/// server on the request's path reports an event, and the one that did not pass it on has answered it.
async fn trace(client: Client, subject: String, payload: Bytes, wait: Duration) -> Option<TracedReply> {
    let mut server = None;
    let mut message = None;
    let exchange = async {
        let inbox = client.new_inbox();
        let mut arrivals = client.subscribe(format!("{inbox}.*")).await.ok()?;
        let reply_to = format!("{inbox}.reply");
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Trace-Dest", format!("{inbox}.trace"));
        client.publish_with_reply_and_headers(subject, reply_to.clone(), headers, payload).await.ok()?;
        while server.is_none() || message.is_none() {
            let arrival = arrivals.next().await?;
            if arrival.subject.as_str() == reply_to {
                message = Some(arrival);
            } else if let Ok(event) = serde_json::from_slice::<Value>(&arrival.payload)
                && event["hops"].is_null()
            {
                server = event["server"]["name"].as_str().map(str::to_owned);
            }
        }
        Some(())
    };
    let _ = timeout(wait, exchange).await;
    Some(TracedReply { server, message: message? })
}
