//! The events of a stream that consumes a queue or a consumer group.
//!
//! A delivery stays leased until the connection has taken its bytes and polls for more. With `ack=explicit`,
//! it stays leased until the client settles it through `/v1/acks` or the lease expires, even if the stream ends first.

use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use framegate_adaptor_api::Client;
use framegate_broker::{
    BrokerError, Connection, ConnectionCommand, ConnectionId, ConnectionOptions, Consume, ConsumerId,
    Delivery, Effect, Lease, Outbox, Outcome, Position, Principal, Reply, Request, RequestId, Seq, Settle,
};
use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use tokio::sync::watch;
use tokio::time::Instant;

use super::body::{EventSource, Step};
use super::encode::{Format, Output};
use super::request::StreamRequest;
use crate::codec::Codec;
use crate::event::{JsonFormat, Receipt};
use crate::limits::{DELAY_MAX, STREAM_PREFETCH};
use crate::source::Leased;

const CONSUMER: ConsumerId = ConsumerId(1);
/// The id of the requests that start the consumer, which are sent one at a time.
const START: RequestId = RequestId(1);

pub(super) struct QueueSource {
    /// Declared first, so that it is dropped before its connection.
    settling: Option<BoxFuture<'static, Result<(), BrokerError>>>,
    connection: Connection,
    effects: BoxStream<'static, Vec<Effect>>,
    last_request: RequestId,
    format: Format,
    codec: Arc<Codec>,
    /// Deliveries to acknowledge once their output has been taken.
    unacked: Vec<Seq>,
    undeliverable: Vec<Seq>,
    /// Flow-control bytes to release once the output has been taken.
    window_bytes: usize,
    auto_ack: bool,
    /// Set if the stream ends because a gateway stops.
    stopping: watch::Receiver<bool>,
    /// The end of the stream's lifetime.
    ends_at: Option<Instant>,
}

/// Sends a request and waits for its reply. Other effects are added to `early`.
async fn call(
    connection: &Connection,
    outbox: &mut Outbox,
    request: Request,
    early: &mut Vec<Effect>,
) -> Result<Reply, BrokerError> {
    connection.submit(vec![(START, request)]).await?;
    let mut reply = None;
    loop {
        for effect in outbox.recv().await.ok_or(BrokerError::Stopping)? {
            match effect {
                Effect::Reply(START, result) => reply = Some(result),
                effect => early.push(effect),
            }
        }
        if let Some(result) = reply {
            return result;
        }
    }
}

impl QueueSource {
    /// Starts the consumer. Also returns whether a new group lacks events from its requested start on.
    pub(super) async fn start(
        client: &Client,
        source: &Leased,
        request: &StreamRequest,
        codec: Arc<Codec>,
        stopping: watch::Receiver<bool>,
        ends_at: Option<Instant>,
    ) -> Result<(Self, bool), BrokerError> {
        let StreamRequest { credit, format, .. } = *request;
        let (connection, mut outbox) = client.connect(&format!("cloudevents sse {}", source.name()))?;
        let mut first = Vec::new();
        let mut is_lost = false;
        // On the connection, because a mirror passes no other request to the shard's owner.
        if let Leased::Group(membership) = source {
            let found = call(&connection, &mut outbox, membership.group.lookup(), &mut first).await;
            if let Some(define) = membership.group.define_if_missing(found)? {
                is_lost = call(&connection, &mut outbox, define, &mut first).await?.is_start_lost();
            }
        }
        let lease = match (credit, source) {
            (Some(_), _) => Some(request.lease),
            // The group's default lease is too short for a slow reader.
            (None, Leased::Group(_)) => Some(DELAY_MAX),
            (None, Leased::Queue(_)) => None,
        };
        let consume = Consume {
            prefetch: Some(credit.unwrap_or(STREAM_PREFETCH)),
            lease_ms: lease.and_then(|lease| u64::try_from(lease.as_millis()).ok()),
            tokens: credit.is_some(),
            ..Consume::new(CONSUMER, source.name().clone())
        };
        if credit.is_none() {
            connection.send(ConnectionCommand::Configure(ConnectionOptions::ACKS_ON_WRITE));
        }
        call(&connection, &mut outbox, source.start(consume, &codec), &mut first).await?;
        let later = stream::unfold(outbox, |mut outbox| async move { Some((outbox.recv().await?, outbox)) });
        let source = Self {
            settling: None,
            connection,
            effects: stream::iter([first]).chain(later).boxed(),
            last_request: START,
            format,
            codec,
            unacked: Vec::new(),
            undeliverable: Vec::new(),
            window_bytes: 0,
            auto_ack: credit.is_none(),
            stopping,
            ends_at,
        };
        Ok((source, is_lost))
    }

    pub(super) fn connection_id(&self) -> ConnectionId {
        self.connection.id()
    }

    /// Settles the deliveries whose output has been taken.
    fn poll_settled(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BrokerError>> {
        if self.window_bytes > 0 {
            self.connection.written(mem::take(&mut self.window_bytes));
        }
        let mut requests = Vec::new();
        for (positions, outcome) in
            [(&mut self.undeliverable, Outcome::Undeliverable), (&mut self.unacked, Outcome::Ack)]
        {
            if !positions.is_empty() {
                self.last_request.0 += 1;
                let lease = Lease::Positions(CONSUMER, mem::take(positions));
                requests.push((self.last_request, Request::Settle(Settle::new(lease, outcome))));
            }
        }
        // No effect is read while a settlement is pending, so this never replaces one.
        if !requests.is_empty() {
            self.settling = Some(self.connection.submit(requests).boxed());
        }
        let result =
            ready!(self.settling.as_mut().map_or(Poll::Ready(Ok(())), |task| task.poll_unpin(context)));
        self.settling = None;
        Poll::Ready(result)
    }

    fn on_delivery(&mut self, delivery: &Delivery, output: &mut Output) {
        self.window_bytes += delivery.window_bytes();
        let Position::Queue(seq) = delivery.position else { return };
        // The id is stable but is not a cursor: a reconnecting client receives whatever is unsettled.
        let id = format!("{}-{}", delivery.origin.id, delivery.origin.seq);
        let codec = &self.codec;
        let receipt = Receipt::for_delivery(delivery);
        let json_format = JsonFormat::for_delivery(receipt);
        if self.format.push(output, &id, codec.delivery(delivery), json_format, codec).is_err() {
            codec.counters.undeliverable.add(1);
            self.undeliverable.push(seq);
        } else if self.auto_ack {
            self.unacked.push(seq);
        }
    }
}

impl Drop for QueueSource {
    fn drop(&mut self) {
        let is_stopping = *self.stopping.borrow();
        if !self.auto_ack && !is_stopping {
            self.connection.send(ConnectionCommand::DetachLeases);
        }
        // The client will reconnect, so a durable auto-delete queue must stay.
        if is_stopping || self.ends_at.is_some_and(|end| end <= Instant::now()) {
            self.connection.send(ConnectionCommand::Drain);
        }
    }
}

impl EventSource for QueueSource {
    const ENDS_WITH_BACKLOG: bool = false;
    const FAILS_WITHOUT_CONTROL: bool = false;

    fn poll_step(&mut self, context: &mut Context<'_>, output: &mut Output) -> Poll<Step> {
        if ready!(self.poll_settled(context)).is_err() {
            return Poll::Ready(Step::Stopped);
        }
        let Some(effects) = ready!(self.effects.poll_next_unpin(context)) else {
            return Poll::Ready(Step::Stopped);
        };
        let mut step = Step::Continue;
        for effect in effects {
            match effect {
                Effect::Delivery(delivery) => self.on_delivery(&delivery, output),
                Effect::Cancelled { .. } => step = Step::Gone,
                _ => {}
            }
        }
        Poll::Ready(step)
    }

    fn poll_written(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.poll_settled(context).map(drop)
    }

    fn set_principal(&mut self, principal: &Principal) {
        self.connection.set_principal(principal.clone());
    }
}
