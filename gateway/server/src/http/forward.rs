//! Forwards the requests of one client connection to the owners of their shards.
//!
//! A link is an authenticated connection to the owner of a shard. The client has at most one link per shard,
//! which speaks the client's version of HTTP. Headers, streams, upgrades and the end of input therefore pass
//! through unchanged.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::Response;
use framegate_adaptor_api::http::{Query, problem};
use framegate_adaptor_api::internal::{AcksOnWrite, EndOfInput, task};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::rt::Executor;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::connection::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use super::drain::PendingWork;
use super::half_close::HalfClose;
use crate::link::{Client, Link, LinkEnd, Purpose, tunnel};
use crate::node::{LocalShard, Node, Upstream, connect};
use crate::shutdown::until_signalled;

/// Attempts to send a request over links that close first. A request that was written is never repeated.
const ATTEMPTS_MAX: usize = 3;
/// Carries [`AcksOnWrite`] over a link.
const ACKS_ON_WRITE: &str = "framegate-acks-on-write";

/// Prepares a response of the owner for a link.
pub(crate) fn to_link_response(mut response: Response) -> Response {
    if response.extensions().get::<AcksOnWrite>().is_some() {
        response.headers_mut().insert(ACKS_ON_WRITE, HeaderValue::from_static("1"));
    }
    response
}

/// Returns whether the request is a poll with automatic acks, or the `get` of a management API. The owner stores
/// their acks before it responds.
fn may_remove_messages(request: &Request) -> bool {
    let uri = request.uri();
    match *request.method() {
        Method::GET => {
            uri.path().ends_with("/events") && Query::parse(uri.query()).get("ack") == Some("auto")
        }
        Method::POST => uri.path().ends_with("/get"),
        _ => false,
    }
}

pub(super) enum Forwarded {
    Response(Response),
    /// This node became the owner while the request was waiting.
    Local(Arc<LocalShard>, Request),
}

/// The links of one client connection.
pub(super) struct Forwarder {
    peer: SocketAddr,
    /// Reports the end of an HTTP/1 client's input. `None` for HTTP/2.
    half_close: Option<HalfClose>,
    /// Request bodies and tunnels that may still write to a link.
    unsent: PendingWork,
    /// One slot per shard. It stays locked while its link is opened, so that concurrent requests share the
    /// link.
    channels: OnceLock<Vec<Mutex<Option<Channel>>>>,
}

/// An HTTP connection over a link.
struct Channel {
    sender: Sender,
    /// Set when the shard's epoch changes. The link then takes no further request.
    replaced: watch::Receiver<bool>,
    /// A channel that closes when the connection's task ends.
    ended: watch::Receiver<bool>,
    link_end: LinkEnd,
    /// Whether the link was opened before this node's stop, of which the owner then tells its requests.
    precedes_stop: bool,
}

enum Sender {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

type PendingResponse =
    Pin<Box<dyn Future<Output = Result<Response<Incoming>, TrySendError<Request>>> + Send>>;

impl Channel {
    async fn is_open(&mut self) -> bool {
        let is_replaced = *self.replaced.borrow();
        !is_replaced
            && match &mut self.sender {
                Sender::Http1(sender) => sender.ready().await.is_ok(),
                Sender::Http2(sender) => !sender.is_closed(),
            }
    }

    fn send(&mut self, request: Request) -> PendingResponse {
        match &mut self.sender {
            Sender::Http1(sender) => Box::pin(sender.try_send_request(request)),
            Sender::Http2(sender) => Box::pin(sender.try_send_request(request)),
        }
    }
}

impl Forwarder {
    pub(super) fn new(peer: SocketAddr, half_close: Option<HalfClose>) -> Self {
        Self { peer, half_close, unsent: PendingWork::default(), channels: OnceLock::new() }
    }

    /// Sends a request to the owner of a shard. The error is a message for the client.
    pub(super) async fn send(
        &self,
        node: &Node,
        listener: &str,
        shard: u16,
        request: Request,
    ) -> Result<Forwarded, String> {
        let upgrade = request.extensions().get::<OnUpgrade>().cloned();
        let guard = self.unsent.begin();
        // hyper drops the body, and with it the guard, once it has buffered the whole request.
        let mut request = request.map(|body| {
            Body::new(body.map_err(move |error| {
                let _guard = &guard;
                error
            }))
        });
        let channels =
            self.channels.get_or_init(|| (0..node.config.shards).map(|_| Mutex::default()).collect());
        let unreachable = || format!("shard {shard} is unavailable: its owner cannot be reached");
        for _ in 0..ATTEMPTS_MAX {
            let slot = timeout(node.owner_timeout(), channels[usize::from(shard)].lock()).await;
            let mut slot = slot.map_err(|_| unreachable())?;
            if let Some(channel) = &mut *slot
                && !channel.is_open().await
            {
                *slot = None;
            }
            if slot.is_none() {
                let client = Client {
                    listener: listener.to_owned(),
                    address: self.peer,
                    certified: None,
                    logins: 0,
                    standby: node.name.clone(),
                    has_stalled: false,
                    arrival: None,
                };
                *slot = match connect(node, shard, &Purpose::Client(client)).await? {
                    Upstream::Local(shard) => return Ok(Forwarded::Local(shard, request)),
                    Upstream::Remote(link, replaced) => self.open(node, shard, link, replaced).await.ok(),
                };
            }
            let Some(channel) = &mut *slot else { continue };
            let _removal = (channel.precedes_stop && may_remove_messages(&request))
                .then(|| node.shards.track_removal(shard));
            let mut pending = channel.send(request);
            let mut ended = channel.ended.clone();
            let upgrade = upgrade.clone().map(|client| (client, channel.link_end.clone()));
            drop(slot);
            let result = match until_signalled(&mut ended, &mut pending).await {
                Some(result) => result,
                None => {
                    // Drop the sender, or a request that was queued just as the connection ended would hang.
                    channels[usize::from(shard)]
                        .lock()
                        .await
                        .take_if(|channel| channel.ended.same_channel(&ended));
                    pending.await
                }
            };
            match result {
                Ok(mut response) => {
                    if let Some((client, end)) =
                        upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS)
                    {
                        let owner = hyper::upgrade::on(&mut response);
                        self.spawn_tunnel(client, owner, end, node.input_ended(shard));
                    }
                    if response.headers_mut().remove(ACKS_ON_WRITE).is_some() {
                        response.extensions_mut().insert(AcksOnWrite);
                    }
                    return Ok(Forwarded::Response(response.map(Body::new)));
                }
                Err(error) if error.error().source().is_some_and(<dyn Error>::is::<axum::Error>) => {
                    let response = problem(
                        StatusCode::BAD_REQUEST,
                        "bad_request",
                        "the request body is incomplete or malformed",
                    );
                    return Ok(Forwarded::Response(response));
                }
                Err(mut error) => {
                    request = error.take_message().ok_or_else(|| {
                        let error = error.into_error();
                        format!("no response from the owner of shard {shard}: {error}; the request may have taken effect")
                    })?;
                }
            }
        }
        Err(unreachable())
    }

    /// Performs the HTTP handshake on `link` and spawns the task that drives the connection.
    async fn open(
        &self,
        node: &Node,
        shard: u16,
        link: Link,
        replaced: watch::Receiver<bool>,
    ) -> hyper::Result<Channel> {
        let link_end = link.end.clone();
        let io = TokioIo::new(LinkIo {
            link: link.drained_after(replaced.clone()),
            shard,
            client: self.half_close.clone(),
            unsent: self.unsent.clone(),
        });
        // Allow many response headers, because a CloudEvent in binary mode has one per attribute.
        let section = &node.config.http;
        let (running, ended) = watch::channel(false);
        let sender = if self.half_close.is_some() {
            let (sender, connection) =
                http1::Builder::new().max_headers(section.headers_max.max(256) * 2).handshake(io).await?;
            LinkExecutor.execute(async move { (connection.with_upgrades().await, running) });
            Sender::Http1(sender)
        } else {
            let (sender, connection) = http2::Builder::new(LinkExecutor)
                .max_header_list_size(u32::try_from(section.head_bytes_max * 2).unwrap_or(u32::MAX))
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .handshake(io)
                .await?;
            LinkExecutor.execute(async move { (connection.await, running) });
            Sender::Http2(sender)
        };
        Ok(Channel { sender, replaced, ended, link_end, precedes_stop: !*node.stopping.borrow() })
    }

    fn spawn_tunnel(
        &self,
        client: OnUpgrade,
        owner: OnUpgrade,
        end: LinkEnd,
        stopping: watch::Receiver<bool>,
    ) {
        let guard = self.unsent.begin();
        task::spawn(async move {
            if let Ok((client, owner)) = tokio::try_join!(client, owner) {
                tunnel(TokioIo::new(client), TokioIo::new(owner), end, stopping).await;
            }
            drop(guard);
        });
    }
}

/// Spawns the tasks of a link, which end with it.
#[derive(Clone)]
struct LinkExecutor;

impl<F: Future + Send + 'static> Executor<F> for LinkExecutor {
    fn execute(&self, task: F) {
        task::spawn(async move {
            task.await;
        });
    }
}

/// A link that passes on the end of the client's input. Only the owner knows whether that should cancel the
/// request, as it does a long poll.
struct LinkIo {
    link: Link,
    shard: u16,
    /// Reports the end of the client's input. `None` for HTTP/2, or once the end has been passed on.
    client: Option<HalfClose>,
    unsent: PendingWork,
}

/// Treats a write to a closed link as a success. An owner may reject a request and close before it has read
/// the body. A write error would hide that response, so the close is left for the next read to report.
fn ignore_close<T>(result: io::Result<T>, success: T) -> io::Result<T> {
    result.or_else(|error| match error.kind() {
        ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::NotConnected => Ok(success),
        _ => Err(error),
    })
}

impl AsyncRead for LinkIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.link.io).poll_read(context, buffer)
    }
}

impl AsyncWrite for LinkIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.client.as_ref().is_some_and(EndOfInput::has_arrived) {
            self.link.end.record();
        }
        Pin::new(&mut self.link.io).poll_write(context, bytes).map(|result| ignore_close(result, bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ignore_close(ready!(Pin::new(&mut self.link.io).poll_flush(context)), ())?;
        if self.unsent.is_done()
            && self
                .client
                .as_ref()
                .is_some_and(|client| client.poll_input_ended(self.shard, context).is_ready())
        {
            ready!(self.as_mut().poll_shutdown(context))?;
            self.client = None;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.link.io).poll_shutdown(context).map(|result| ignore_close(result, ()))
    }
}
