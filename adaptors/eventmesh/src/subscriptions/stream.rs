//! The broker side of an SSE or WebSocket stream.
//!
//! A stream joins the consumer group of each of its client's subscriptions. When it closes, unacknowledged
//! events go to other members.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use framegate_adaptor_api::Client;
use framegate_adaptor_api::payload::Accept;
use framegate_broker::{
    BrokerError, Connection, ConnectionCommand, ConnectionId, Consume, ConsumerId, Define, Delivery, Effect,
    GroupStart, Lease, Name, Outbox, Outcome, Request, RequestId, Settle, Token,
};
use tokio::sync::watch;

use super::mailbox::Mailbox;
use super::replies::ReplyRoutes;
use super::subscription::Subscription;
use crate::convert::Converter;
use crate::groups::as_subscriber;
use crate::limits::ACK_TIMEOUT_MS;
use crate::metrics::Counters;

/// An encoded delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EncodedDelivery {
    pub(crate) id: String,
    /// `{"deliveryId":..,"event":{..}}`, in parts, so that large data can be shared.
    pub(crate) segments: [Bytes; 4],
}

/// Encodes deliveries for HTTP clients.
#[derive(Clone)]
pub(crate) struct DeliveryEncoder {
    pub(crate) converter: Converter,
    pub(crate) replies: Arc<ReplyRoutes>,
    pub(crate) counters: Arc<Counters>,
}

impl DeliveryEncoder {
    pub(crate) fn with_accept(&self, accept: Accept) -> Self {
        Self {
            converter: self.converter.with_accept(accept),
            replies: Arc::clone(&self.replies),
            counters: Arc::clone(&self.counters),
        }
    }

    /// Returns `None` if the message cannot be a CloudEvent. The caller must then settle it as undeliverable.
    pub(crate) fn write(
        &self,
        mailbox: &Mailbox,
        token: Token,
        delivery: &Delivery,
    ) -> Option<EncodedDelivery> {
        let [head, tail] = self.converter.encode_split(delivery).ok()?;
        self.replies.track(delivery);
        self.counters.dispatched.add(1);
        self.counters.redelivered.add(u64::from(delivery.attempt > 1));
        let id = mailbox.delivery_id(token);
        let start = format!(r#"{{"deliveryId":"{id}","event":"#);
        Some(EncodedDelivery { id, segments: [start.into(), head, tail, "}".into()] })
    }
}

/// Settles a delivery by its token. Fails with `UnknownDelivery` if its lease has ended.
pub(crate) async fn settle(client: &Client, token: Token, outcome: Outcome) -> Result<(), BrokerError> {
    let settle = Settle::new(Lease::Token(token), outcome).with_reply();
    client.call(Request::Settle(settle)).await.map(drop)
}

pub(crate) enum StreamEvent {
    Effects(Vec<Effect>),
    /// The client's subscriptions changed.
    Subscriptions,
    /// The broker has stopped.
    End,
}

pub(crate) struct Stream {
    pub(crate) mailbox: Arc<Mailbox>,
    encoder: DeliveryEncoder,
    connection: Connection,
    outbox: Outbox,
    subscriptions: watch::Receiver<Vec<Arc<Subscription>>>,
    /// The subscription that each group consumer of this stream serves.
    members: HashMap<ConsumerId, Arc<Subscription>>,
    /// The last request ID. Consumer IDs come from the same sequence.
    last_id: u32,
    window: u32,
    /// Delivered bytes that have not been reported to the broker's flow control.
    window_bytes: usize,
    /// Set when this server, or the gateway that forwards the client, stops.
    stopping: watch::Receiver<bool>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        // A stop is not the client's failure, so the events that it holds count no attempt.
        if *self.stopping.borrow() {
            self.connection.send(ConnectionCommand::Drain);
        }
        self.mailbox.touch();
    }
}

impl Stream {
    /// Opens a stream that allows `window` unacknowledged events per topic.
    pub(crate) fn open(
        client: &Client,
        mailbox: Arc<Mailbox>,
        encoder: DeliveryEncoder,
        window: u32,
        stopping: watch::Receiver<bool>,
    ) -> Result<Self, BrokerError> {
        let (connection, outbox) =
            as_subscriber(client).connect(&format!("eventmesh stream {}", mailbox.client_key.client))?;
        let mut subscriptions = mailbox.watch();
        subscriptions.mark_changed();
        let members = HashMap::new();
        Ok(Self {
            mailbox,
            encoder,
            connection,
            outbox,
            subscriptions,
            members,
            last_id: 0,
            window,
            window_bytes: 0,
            stopping,
        })
    }

    pub(crate) fn connection_id(&self) -> ConnectionId {
        self.connection.id()
    }

    /// Waits for the next event. This method is cancel safe.
    pub(crate) async fn next(&mut self) -> StreamEvent {
        // The caller only asks for more once it has written the previous deliveries.
        self.connection.written(std::mem::take(&mut self.window_bytes));
        tokio::select! {
            effects = self.outbox.recv() => effects.map_or(StreamEvent::End, StreamEvent::Effects),
            changed = self.subscriptions.changed() => {
                changed.map_or(StreamEvent::End, |()| StreamEvent::Subscriptions)
            }
        }
    }

    /// Handles an event and returns the deliveries to send. Fails once the broker has stopped.
    pub(crate) async fn handle_event(
        &mut self,
        event: StreamEvent,
    ) -> Result<Vec<EncodedDelivery>, BrokerError> {
        let effects = match event {
            StreamEvent::End => return Err(BrokerError::Stopping),
            StreamEvent::Subscriptions => return self.update_memberships().await.map(|()| Vec::new()),
            StreamEvent::Effects(effects) => effects,
        };
        let mut pushed = Vec::new();
        for effect in effects {
            match effect {
                Effect::Delivery(delivery) => {
                    self.window_bytes += delivery.window_bytes();
                    let Some(token) = delivery.token else { continue };
                    match self.encoder.write(&self.mailbox, token, &delivery) {
                        Some(encoded) => pushed.push(encoded),
                        None => {
                            let lease = Lease::Token(token);
                            let outcome = Outcome::Undeliverable;
                            self.submit(Request::Settle(Settle::new(lease, outcome))).await?;
                        }
                    }
                }
                // The topic or the group was deleted. The subscription remains, so join again.
                Effect::Cancelled { consumer, .. } => {
                    self.members.remove(&consumer);
                    self.subscriptions.mark_changed();
                }
                // A failed join affects only its subscription. A failed definition is ignored, because the
                // group may already exist.
                Effect::Reply(id, Err(error)) => {
                    let consumer = ConsumerId(u32::try_from(id.0).unwrap_or_default());
                    if let Some(subscription) = self.members.remove(&consumer) {
                        tracing::warn!(topic = subscription.topic, %error, "failed to join consumer group");
                    }
                }
                _ => {}
            }
        }
        Ok(pushed)
    }

    async fn submit(&mut self, request: Request) -> Result<(), BrokerError> {
        self.last_id += 1;
        self.connection.submit(vec![(RequestId(self.last_id.into()), request)]).await
    }

    /// Joins the groups of new subscriptions and leaves those of ended ones.
    async fn update_memberships(&mut self) -> Result<(), BrokerError> {
        let subscriptions = self.subscriptions.borrow_and_update().clone();
        let ended: Vec<ConsumerId> = self
            .members
            .iter()
            .filter(|(_, joined)| !subscriptions.contains(joined))
            .map(|(id, _)| *id)
            .collect();
        for consumer in ended {
            self.members.remove(&consumer);
            self.submit(Request::Cancel(consumer)).await?;
        }
        for subscription in subscriptions {
            if self.members.values().any(|joined| *joined == subscription) {
                continue;
            }
            let member = subscription.member(&self.encoder.converter.payloads)?;
            self.submit(Request::Define(Define::Group(subscription.group(GroupStart::Latest)?))).await?;
            // Use the ID of the consume request, so that an error reply identifies the consumer.
            let consumer = ConsumerId(self.last_id + 1);
            let consume = Consume {
                prefetch: Some(self.window),
                lease_ms: Some(ACK_TIMEOUT_MS),
                tokens: true,
                ..Consume::new(consumer, Name::topic(&subscription.topic)?)
            };
            self.members.insert(consumer, subscription);
            self.submit(Request::ConsumeGroup(consume, member)).await?;
        }
        Ok(())
    }
}
