//! Subscriptions, which start a new consumer whenever their connection is lost.

use std::fmt::{self, Debug};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::{Stream, StreamExt};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::delivery::Session;
use super::topology::binding_command;
use super::{Delivery, QueueOptions};
use crate::options::check_range;
use crate::transport::{Backoff, Pool};
use crate::{Error, Result};

/// The deliveries that are buffered beyond the prefetch. The server restores credit without an
/// acknowledgement when it ends a delivery itself, for example after a job's timeout.
const EXTRA_DELIVERIES_MAX: usize = 1024;

/// The position at which a subscription starts to read a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamOffset {
    /// The oldest retained message.
    First,
    /// The newest message.
    Last,
    /// The next message that is published.
    Next,
    /// The message with this offset.
    At(u64),
}

/// The options of a subscription.
///
/// ```
/// use framegate_client::messagex::{QueueOptions, SubscribeOptions};
///
/// // A temporary queue, which is declared and bound again after each reconnect.
/// let queue = QueueOptions::new().durable(false).auto_delete(true);
/// let options = SubscribeOptions::new().declare(queue).bind("amq.topic", "orders.*");
/// ```
#[derive(Debug, Clone)]
#[must_use]
#[non_exhaustive]
pub struct SubscribeOptions {
    prefetch: u16,
    exclusive: bool,
    offset: Option<StreamOffset>,
    accept: Option<String>,
    declare: Option<QueueOptions>,
    bindings: Vec<(String, String)>,
}

impl Default for SubscribeOptions {
    fn default() -> Self {
        Self {
            prefetch: 100,
            exclusive: false,
            offset: None,
            accept: None,
            declare: None,
            bindings: Vec::new(),
        }
    }
}

impl SubscribeOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the number of unsettled deliveries, from 1 to 65,535. The default is 100.
    pub fn prefetch(self, prefetch: u16) -> Self {
        Self { prefetch, ..self }
    }

    /// Sets whether this must be the only consumer of the queue.
    pub fn exclusive(self, exclusive: bool) -> Self {
        Self { exclusive, ..self }
    }

    /// Sets where to start in a stream. The default is [`StreamOffset::Next`].
    pub fn offset(self, offset: StreamOffset) -> Self {
        Self { offset: Some(offset), ..self }
    }

    /// Asks the server to convert bodies. With `application/json`, job data arrives as JSON.
    pub fn accept(self, media_type: impl Into<String>) -> Self {
        Self { accept: Some(media_type.into()), ..self }
    }

    /// Declares the queue before subscribing, and again after each reconnect.
    pub fn declare(self, queue: QueueOptions) -> Self {
        Self { declare: Some(queue), ..self }
    }

    /// Binds the queue to an exchange before subscribing, and again after each reconnect.
    pub fn bind(mut self, exchange: impl Into<String>, routing_key: impl Into<String>) -> Self {
        self.bindings.push((exchange.into(), routing_key.into()));
        self
    }

    fn consume_payload(&self, queue: &str, tag: &str) -> Value {
        let mut payload = json!({
            "queueName": queue, "consumerTag": tag, "prefetch": self.prefetch, "exclusive": self.exclusive,
        });
        if let Some(accept) = &self.accept {
            payload["accept"] = json!(accept);
        }
        if let Some(offset) = self.offset {
            payload["arguments"]["streamOffset"] = match offset {
                StreamOffset::First => json!("first"),
                StreamOffset::Last => json!("last"),
                StreamOffset::Next => json!("next"),
                StreamOffset::At(offset) => json!(offset),
            };
        }
        payload
    }
}

/// A stream of deliveries from one queue.
///
/// If its connection is lost, the subscription discards its buffered deliveries and subscribes again. A queue
/// redelivers the unsettled messages. A stream continues after the last message that was yielded, or at the
/// initial offset if there was none.
///
/// The subscription yields an error and ends if the server cancels it or refuses to resume it, a delivery is
/// malformed, or the client is closed. Dropping it cancels it in the background.
#[must_use = "a dropped subscription is cancelled"]
#[non_exhaustive]
pub struct Subscription {
    source: Source,
    state: State,
}

enum State {
    Active(Consumer),
    Resuming(BoxFuture<'static, Result<Consumer>>),
    Ended,
}

impl Subscription {
    pub(super) async fn start(pool: Arc<Pool>, queue: &str, options: SubscribeOptions) -> Result<Self> {
        check_range("prefetch", options.prefetch, 1..=u16::MAX)?;
        if queue.is_empty() {
            return Err(Error::InvalidInput("invalid queue \"\": expected a name".to_owned()));
        }
        let source = Source { pool, queue: queue.to_owned(), options };
        let state = State::Active(source.consume().await?);
        Ok(Self { source, state })
    }

    /// Waits for the next delivery. Returns `None` once the subscription has ended.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Delivery>> {
        StreamExt::next(self).await
    }

    /// Cancels the subscription and requeues its buffered deliveries. Yielded ones can still be settled.
    pub async fn cancel(self) -> Result<()> {
        let State::Active(mut consumer) = self.state else { return Ok(()) };
        // A task finishes the cancellation even if this future is dropped.
        match tokio::spawn(consumer.cancel()).await.unwrap_or(Err(Error::Closed)) {
            // Losing the connection has the same effect.
            Err(Error::ConnectionLost(_) | Error::Closed) => Ok(()),
            result => result,
        }
    }
}

impl Stream for Subscription {
    type Item = Result<Delivery>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { source, state } = self.get_mut();
        let error = loop {
            match state {
                State::Ended => return Poll::Ready(None),
                State::Resuming(resume) => match ready!(resume.as_mut().poll(cx)) {
                    Ok(consumer) => *state = State::Active(consumer),
                    Err(error) => break error,
                },
                State::Active(consumer) => match ready!(consumer.poll_delivery(cx)) {
                    Some(Ok(delivery)) => {
                        if let Some(offset) = delivery.offset() {
                            source.options.offset = Some(StreamOffset::At(offset.saturating_add(1)));
                        }
                        return Poll::Ready(Some(Ok(delivery)));
                    }
                    Some(Err(error)) => break error,
                    None => *state = State::Resuming(Box::pin(source.clone().resume())),
                },
            }
        };
        *state = State::Ended;
        Poll::Ready(Some(Err(error)))
    }
}

impl Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("queue", &self.source.queue).finish_non_exhaustive()
    }
}

/// Everything that is needed to start a consumer.
#[derive(Clone)]
struct Source {
    pool: Arc<Pool>,
    queue: String,
    options: SubscribeOptions,
}

impl Source {
    async fn consume(&self) -> Result<Consumer> {
        let Self { pool, queue, options } = self;
        let link = pool.link().await?;
        if let Some(declare) = &options.declare {
            pool.request_on(&link, declare.declare_command(queue)?).await?;
        }
        for (exchange, routing_key) in &options.bindings {
            pool.request_on(&link, binding_command("QUEUE_BIND", queue, exchange, routing_key)?).await?;
        }
        let tag = pool.unique_key();
        let events = link.subscribe(tag.clone(), usize::from(options.prefetch) + EXTRA_DELIVERIES_MAX);
        // Created first, so that the consumer is cancelled after a timeout or if this future is dropped.
        let mut consumer =
            Consumer { session: Session { pool: Arc::clone(pool), link }, tag, events: Some(events) };
        let result =
            consumer.session.execute("CONSUME", &options.consume_payload(queue, &consumer.tag)).await;
        if let Err(Error::Server { .. }) = result {
            consumer.events = None;
            consumer.session.link.unsubscribe(consumer.tag.clone());
        }
        result.map(|()| consumer)
    }

    async fn resume(self) -> Result<Consumer> {
        let mut backoff = Backoff::new(self.pool.options());
        loop {
            match self.consume().await {
                Err(error) if self.is_transient(&error) => {
                    tracing::warn!(queue = self.queue, ?error, "failed to resume the subscription");
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                result => return result,
            }
        }
    }

    fn is_transient(&self, error: &Error) -> bool {
        match error.code() {
            // The server may still hold the previous consumer, or it may be stopping.
            Some("RESOURCE_LOCKED" | "INTERNAL_ERROR") => true,
            // The end of the previous consumer can delete an auto-delete queue just after it was declared.
            Some("QUEUE_NOT_FOUND") => self.options.declare.is_some(),
            _ => matches!(error, Error::NotConnected(_) | Error::ConnectionLost(_) | Error::Timeout),
        }
    }
}

/// A consumer on one connection.
struct Consumer {
    session: Session,
    tag: String,
    /// `None` if there is nothing left to cancel.
    events: Option<mpsc::Receiver<Result<Bytes>>>,
}

impl Consumer {
    /// Returns `None` if the connection is lost.
    fn poll_delivery(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Delivery>>> {
        let Some(events) = &mut self.events else { return Poll::Ready(None) };
        // The server requeues the deliveries of a lost connection, and they could not be settled anyway.
        let event = ready!(events.poll_recv(cx)).filter(|_| !self.session.link.is_closed());
        Poll::Ready(event.map(|payload| Delivery::parse(&self.session, &payload?)))
    }

    fn cancel(&mut self) -> impl Future<Output = Result<()>> + Send + use<> {
        let session = self.session.clone();
        let tag = self.tag.clone();
        let events = self.events.take();
        async move {
            let Some(mut events) = events else { return Ok(()) };
            let cancelled = session.release("CANCEL", &json!({ "consumerTag": tag })).await;
            session.link.unsubscribe(tag);
            // No delivery follows the response, so the buffer is complete.
            let mut buffered = Vec::new();
            while let Ok(Ok(payload)) = events.try_recv() {
                buffered.push(Delivery::parse(&session, &payload)?.requeue());
            }
            match cancelled {
                Err(error) if error.code() != Some("CONSUMER_NOT_FOUND") => Err(error),
                _ => try_join_all(buffered).await.map(drop),
            }
        }
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        if self.events.is_some() {
            let cancel = self.cancel();
            self.session.clean_up(cancel);
        }
    }
}
