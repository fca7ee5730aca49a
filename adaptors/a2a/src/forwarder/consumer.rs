//! Runs one queue consumer per remote agent, and one Tokio task per request in flight.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::webhook::{HttpClient, OwnerAccess, Sink};
use framegate_broker::lock::LockExt as _;
use framegate_broker::{
    Answer, BrokerError, Consume, ConsumerId, Delivery, Effect, Lease, Name, Outcome, Position, Publish,
    Request, RequestId, Role, Seq, Settle,
};
use framegate_frame::Frame;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::request::ForwardRequest;
use crate::agents::{Agent, AgentRegistry, request_queue};
use crate::clock::Clock;
use crate::convert::Converter;
use crate::limits::{FORWARDS_MAX, RELAYED_REPLIES_MAX, RETRY_DELAY};
use crate::queues::{self, REPLY_QUEUE};
use crate::tasks::TaskTable;

const REQUESTS: ConsumerId = ConsumerId(1);

/// The running forwarders by agent name. Dropping a sender stops its forwarder.
#[derive(Default)]
pub(crate) struct Forwarders(Mutex<HashMap<String, watch::Sender<()>>>);

impl Forwarders {
    /// Replaces or removes an agent's forwarder.
    pub(crate) fn set(&self, name: &str, forwarder: Option<Forwarder>) {
        let mut running = self.0.locked();
        running.remove(name);
        if let Some(forwarder) = forwarder {
            let (stop_sender, stop) = watch::channel(());
            running.insert(name.to_owned(), stop_sender);
            task::spawn(forwarder.run(stop));
        }
    }
}

/// A broker operation on behalf of a request in flight.
pub(super) enum Action {
    Reply(Frame),
    Settle(Seq, Outcome),
}

/// Consumes the request queue of one agent.
pub(crate) struct Forwarder {
    pub(crate) http: HttpContext,
    pub(crate) tasks: Arc<TaskTable>,
    pub(crate) agent: Arc<Agent>,
    /// The source of the agent's current credentials. They are looked up for each request, so that rotating
    /// them needs no restart of the forwarder, which would abort the requests in flight.
    pub(crate) agents: Arc<AgentRegistry>,
    pub(crate) converter: Converter,
    pub(crate) clock: Clock,
    pub(crate) client: HttpClient,
    pub(crate) sink: Sink,
    pub(crate) access: OwnerAccess,
    /// Limits the warnings about replies, which any caller can cause.
    pub(crate) warnings: LogLimit,
}

impl Forwarder {
    async fn run(self, mut stop: watch::Receiver<()>) {
        let mut stopping = self.http.stopping.clone();
        let forwarder = Arc::new(self);
        loop {
            tokio::select! {
                result = forwarder.access.run(|| forwarder.session()) => match result {
                    Err(BrokerError::Stopping | BrokerError::StorageFailed) => return,
                    Err(error) => {
                        let agent = &forwarder.agent.name;
                        tracing::warn!(%error, agent, "failed to consume agent requests; retrying");
                    }
                    Ok(()) => {}
                },
                _ = stop.changed() => return,
                _ = async { drop(stopping.wait_for(|stopping| *stopping).await) } => return,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Runs until an error occurs. Dropping the future aborts the requests in flight and requeues them.
    async fn session(self: &Arc<Self>) -> Result<(), BrokerError> {
        let (connection, mut outbox) = self.http.broker.connect(
            &queues::principal(),
            &self.http.vhost,
            "a2a forwarder",
            Role::Client,
        )?;
        let consume = Consume {
            prefetch: Some(FORWARDS_MAX),
            ..Consume::new(REQUESTS, request_queue(&self.agent.name)?)
        };
        connection.submit(vec![(RequestId(1), Request::Consume(consume))]).await?;
        let (actions, mut receiver) = mpsc::channel(RELAYED_REPLIES_MAX);
        let mut in_flight = JoinSet::new();
        let mut last_id = 1;
        loop {
            tokio::select! {
                effects = outbox.recv() => for effect in effects.ok_or(BrokerError::Stopping)? {
                    match effect {
                        Effect::Delivery(delivery) => {
                            connection.written(delivery.window_bytes());
                            if let Some(request) = self.prepare(delivery, actions.clone()) {
                                in_flight.spawn(request.run());
                            }
                        }
                        // The request was purged or has expired.
                        Effect::Reply(_, Err(BrokerError::UnknownDelivery)) => {}
                        Effect::Reply(_, Err(error)) => return Err(error),
                        Effect::Cancelled { .. } => return Err(BrokerError::UnknownDelivery),
                        _ => {}
                    }
                },
                Some(first) = receiver.recv() => {
                    let mut batch = vec![first];
                    while let Ok(next) = receiver.try_recv() {
                        batch.push(next);
                    }
                    let first = last_id + 1;
                    last_id += batch.len() as u64;
                    let requests = (first..).map(RequestId).zip(batch.into_iter().map(to_request));
                    connection.submit(requests.collect()).await?;
                }
                Some(_) = in_flight.join_next() => {}
            }
        }
    }

    fn prepare(
        self: &Arc<Self>,
        delivery: Delivery,
        actions: mpsc::Sender<Action>,
    ) -> Option<ForwardRequest> {
        let Position::Queue(seq) = delivery.position else { return None };
        Some(ForwardRequest { forwarder: Arc::clone(self), seq, delivery, actions })
    }
}

fn to_request(action: Action) -> Request {
    match action {
        Action::Reply(frame) => Request::Publish(Publish {
            answer: Answer::None,
            ..queues::publish(Name::from_static(REPLY_QUEUE), frame)
        }),
        Action::Settle(seq, outcome) => {
            Request::Settle(Settle::new(Lease::Positions(REQUESTS, vec![seq]), outcome))
        }
    }
}
