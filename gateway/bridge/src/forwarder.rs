//! Sends the messages of an engine's outbound queue, at least once.
//!
//! The outbound queue holds messages that have no publisher to wait for the engine, such as dead letters.
//!
//! A message that the engine can never store moves to the poison topic, with the attributes `unsenttopic` and
//! `unsentreason`.

use std::sync::Arc;
use std::time::Duration;

use framegate_broker::external::{EngineFailure, ExternalMessage, MessageSource, SendResult, TopicSink};
use framegate_broker::{
    BrokerError, ConsumerId, Delivery, Fetch, Lease, Outcome, Publish, Reply, Request, Settle,
};
use framegate_frame::{Frame, Limits};
use futures_util::future::join_all;
use tokio::sync::oneshot;

use crate::context::{Context, is_permanent, is_shutdown};
use crate::sender::Sender;

const BATCH_MAX: u32 = 256;
const PULL_WAIT_MS: u64 = 30_000;
/// Added to the lease, to leave time for settling after both the topic lookup and the send have timed out.
const LEASE_MARGIN: Duration = Duration::from_secs(30);
const OUTAGE_DELAY: Duration = Duration::from_millis(500);
/// The requeue delay after a failure that affects only one message, such as a missing topic. Later messages
/// overtake it.
const RETRY_DELAY_MS: u64 = 5000;
/// The number of failed attempts after which later messages may overtake one, if the engine is available.
const ATTEMPTS_IN_ORDER_MAX: u32 = 10;
/// The attribute that names the original topic of a message on the poison topic.
const UNSENT_TOPIC: &str = "unsenttopic";

pub(crate) struct Forwarder {
    context: Arc<Context>,
    sender: Sender,
}

impl Forwarder {
    pub(crate) fn new(context: Arc<Context>, sender: Sender) -> Self {
        Self { context, sender }
    }

    /// Runs until the broker stops.
    pub(crate) async fn run(self) {
        loop {
            match self.forward_batch().await {
                Ok(()) => {}
                Err(error) if is_shutdown(&error) => return,
                Err(error) => {
                    let queue = &self.context.settings.topics.outbound_queue;
                    self.context.stats.warn("cannot forward the outbound queue", queue, &error);
                    tokio::time::sleep(OUTAGE_DELAY).await;
                }
            }
        }
    }

    async fn forward_batch(&self) -> Result<(), BrokerError> {
        let deliveries = self.pull().await?;
        // All sends start here, in the order of the queue.
        let answers: Vec<_> = deliveries.iter().map(|delivery| self.send(delivery)).collect();
        let settlements =
            deliveries.iter().zip(answers).map(|(delivery, answers)| self.finish(delivery, answers));
        join_all(settlements).await.into_iter().collect()
    }

    async fn pull(&self) -> Result<Vec<Delivery>, BrokerError> {
        let settings = &self.context.settings;
        let lease = settings.send_timeout * 2 + LEASE_MARGIN;
        let fetch = Fetch {
            consumer: ConsumerId(0),
            queue: settings.topics.outbound_queue.clone(),
            max: BATCH_MAX,
            wait_ms: PULL_WAIT_MS,
            auto_ack: false,
            lease_ms: Some(u64::try_from(lease.as_millis()).unwrap_or(u64::MAX)),
            tokens: true,
        };
        match self.context.call(Request::Fetch(fetch)).await? {
            Reply::Fetched { messages, .. } => Ok(messages),
            _ => Ok(Vec::new()),
        }
    }

    /// Sends a message under each of its routing keys that belongs to the engine.
    fn send(&self, Delivery { envelope, frame, .. }: &Delivery) -> Vec<oneshot::Receiver<SendResult>> {
        let broker = &self.context.broker;
        let clock_offset_ms = broker.clock_offset_ms() + broker.calendar().lead_ms().cast_signed();
        let keys = envelope.keys.iter().filter(|key| self.context.settings.topics.contains(key));
        keys.map(|topic| {
            let mut message = ExternalMessage::new(topic.clone(), frame.clone());
            message.priority = envelope.priority;
            message.expires_at_ms = (envelope.expires_at_ms != 0)
                .then(|| envelope.expires_at_ms.saturating_add_signed(-clock_offset_ms));
            message.source = MessageSource::of(envelope);
            message.deaths.clone_from(&envelope.deaths);
            let (done, answer) = oneshot::channel();
            self.sender.send(&message, Box::new(|result| drop(done.send(result))));
            answer
        })
        .collect()
    }

    /// Settles a delivery according to the engine's answers. Fails if the engine is unavailable.
    async fn finish(
        &self,
        delivery: &Delivery,
        answers: Vec<oneshot::Receiver<SendResult>>,
    ) -> Result<(), BrokerError> {
        if answers.is_empty() {
            return self.republish(delivery).await;
        }
        let mut errors = Vec::new();
        for answer in answers {
            errors.extend(answer.await.unwrap_or(Err(BrokerError::Stopping)).err());
        }
        // The delivery is kept as long as any of its topics may still accept it.
        match errors.into_iter().min_by_key(is_permanent) {
            None => self.settle(delivery, Outcome::Ack).await,
            Some(error) if is_permanent(&error) => self.poison(delivery, &error).await,
            Some(BrokerError::Engine { failure: EngineFailure::UnknownTopic, .. }) => {
                self.retry_later(delivery).await
            }
            Some(_) if delivery.attempt >= ATTEMPTS_IN_ORDER_MAX && self.context.stats.is_available() => {
                self.retry_later(delivery).await
            }
            Some(error) => self.settle(delivery, Outcome::Requeue { delay_ms: 0 }).await.and(Err(error)),
        }
    }

    /// Publishes a message again whose topic no longer matches this engine's configured patterns.
    async fn republish(&self, delivery: &Delivery) -> Result<(), BrokerError> {
        let topic = delivery.envelope.keys.first().cloned().unwrap_or_default();
        let publish = Publish {
            priority: delivery.envelope.priority,
            ..Publish::to_topic(topic, delivery.frame.clone())
        };
        let requests = [Request::Publish(publish)].into_iter().chain(settlement(delivery, Outcome::Ack));
        match self.context.call(Request::Atomic(requests.collect())).await {
            Ok(_) => Ok(()),
            Err(error) if is_permanent(&error) => self.poison(delivery, &error).await,
            Err(_) => self.retry_later(delivery).await,
        }
    }

    /// Moves a message that the engine can never store to the poison topic.
    async fn poison(&self, delivery: &Delivery, error: &BrokerError) -> Result<(), BrokerError> {
        let Context { broker, settings, principal, .. } = &*self.context;
        let Some(frame) = label_unsendable(delivery, error) else { return self.retry_later(delivery).await };
        let store = broker.kv_store(&settings.topics.vhost, crate::offsets::NAMESPACE);
        let mut batch = store.batch();
        batch.push_external(ExternalMessage::new(settings.poison_topic.clone(), frame));
        settlement(delivery, Outcome::Ack).into_iter().for_each(|request| batch.push(request));
        match store.commit(principal, batch).await {
            Ok(_) => Ok(()),
            Err(_) => self.retry_later(delivery).await,
        }
    }

    async fn retry_later(&self, delivery: &Delivery) -> Result<(), BrokerError> {
        self.settle(delivery, Outcome::Requeue { delay_ms: RETRY_DELAY_MS }).await
    }

    async fn settle(&self, delivery: &Delivery, outcome: Outcome) -> Result<(), BrokerError> {
        let request = settlement(delivery, outcome).ok_or(BrokerError::UnknownDelivery)?;
        self.context.call(request).await.map(drop)
    }
}

/// Adds the topic and the reason to a message. Returns `None` if it has no space for them, or if it has them
/// already, which means that a route from the poison topic has brought it back.
fn label_unsendable(Delivery { envelope, frame, .. }: &Delivery, error: &BrokerError) -> Option<Frame> {
    if frame.attr(UNSENT_TOPIC).is_some() {
        return None;
    }
    let reason = error.to_string().replace(char::is_control, " ");
    let labels = [(UNSENT_TOPIC, Some(envelope.key())), ("unsentreason", Some(&*reason))];
    frame.with_attributes(&labels, &Limits::GATEWAY).ok()
}

fn settlement(delivery: &Delivery, outcome: Outcome) -> Option<Request> {
    Some(Request::Settle(Settle::new(Lease::Token(delivery.token?), outcome).with_reply()))
}
