//! Background task that persists agents and tasks, applies agent replies and expires tasks.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::store::{KvStore, WriteBatch, migrate_queue};
use framegate_broker::{
    BrokerError, Connection, Consume, ConsumerId, Delivery, Effect, Kind, Lease, Name, Outbox, Outcome,
    Position, Query, Reply, Request, RequestId, Role, Seq, Settle,
};
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::layout::{self, AGENT_PREFIX, LEGACY_QUEUE, TASK_PREFIX, TaskLoader};
use super::slot::Slot;
use super::{ObjectKey, Save};
use crate::agents::AgentRegistry;
use crate::clock::{Clock, millis};
use crate::convert::Converter;
use crate::limits::{CHECKPOINT_REPLIES, DRAIN_POLL_INTERVAL, EXPIRY_INTERVAL, RETRY_DELAY};
use crate::metrics::Counters;
use crate::queues::{self, REPLY_QUEUE};
use crate::tasks::{PendingQueries, ReplyOutcome, TaskTable};

const CONSUMER: ConsumerId = ConsumerId(1);

/// The in-memory state that the writer shares with request handlers.
pub(crate) struct Tables {
    pub(crate) agents: Arc<AgentRegistry>,
    pub(crate) tasks: Arc<TaskTable>,
    pub(crate) queries: Arc<PendingQueries>,
}

/// A broker connection and its unfinished commits.
struct Session {
    connection: Connection,
    outbox: Outbox,
    last_id: u64,
    commits: HashMap<RequestId, (ObjectKey, WriteBatch)>,
    /// Batches that flow control has refused. They are resubmitted unchanged.
    blocked: Vec<(ObjectKey, WriteBatch)>,
}

impl Session {
    async fn submit(&mut self, request: Request) -> Result<RequestId, BrokerError> {
        self.last_id += 1;
        self.connection.submit(vec![(RequestId(self.last_id), request)]).await?;
        Ok(RequestId(self.last_id))
    }

    async fn commit(&mut self, key: ObjectKey, batch: WriteBatch) -> Result<(), BrokerError> {
        self.last_id += 1;
        self.commits.insert(RequestId(self.last_id), (key, batch.clone()));
        self.connection.commit(RequestId(self.last_id), batch).await
    }
}

pub(crate) struct Writer {
    http: HttpContext,
    kv: KvStore,
    tables: Tables,
    converter: Converter,
    counters: Arc<Counters>,
    clock: Clock,
    /// The broker's outage time at the last tick.
    outage_ms: u64,
    /// The write state of each stored or changed object, which is an agent or a task.
    slots: HashMap<ObjectKey, Slot>,
    /// Objects to write at the next tick.
    deferred: Vec<ObjectKey>,
    is_loaded: bool,
}

impl Writer {
    pub(crate) fn new(http: &HttpContext, tables: Tables, clock: Clock) -> Self {
        Self {
            kv: http.broker.kv_store(&http.vhost, "a2a"),
            converter: Converter::new(&http.adaptors),
            counters: http.state().get(),
            http: http.clone(),
            tables,
            clock,
            outage_ms: millis(http.broker.outage_time()),
            slots: HashMap::new(),
            deferred: Vec::new(),
            is_loaded: false,
        }
    }

    /// Runs until the server stops. Sets `recovered` once the tables hold all stored state and queued
    /// replies.
    pub(crate) async fn run(mut self, mut saves: mpsc::Receiver<Save>, recovered: watch::Sender<bool>) {
        let mut stopping = self.http.stopping.clone();
        loop {
            let result = tokio::select! {
                result = self.serve(&mut saves, &recovered) => result,
                _ = stopping.wait_for(|stopping| *stopping) => return,
            };
            let error = match result {
                Ok(()) | Err(BrokerError::Stopping | BrokerError::StorageFailed) => return,
                Err(error) => error,
            };
            tracing::warn!(%error, "A2A store failed; retrying");
            for key in self.slots.keys().cloned().collect::<Vec<_>>() {
                self.fail(key, &error);
            }
            self.slots.values_mut().for_each(Slot::clear_replies);
            sleep(RETRY_DELAY).await;
        }
    }

    async fn serve(
        &mut self,
        saves: &mut mpsc::Receiver<Save>,
        recovered: &watch::Sender<bool>,
    ) -> Result<(), BrokerError> {
        if !self.is_loaded {
            self.load().await?;
        }
        if self.slots.is_empty() && !self.is_in_use().await {
            // A server that does not use A2A gets no reply queue.
            recovered.send_replace(true);
            let Some(save) = saves.recv().await else { return Ok(()) };
            let key = self.enqueue(save);
            self.deferred.push(key);
        }
        let (connection, outbox) =
            self.http.broker.connect(&queues::principal(), &self.http.vhost, "a2a", Role::Client)?;
        let session =
            &mut Session { connection, outbox, last_id: 0, commits: HashMap::new(), blocked: Vec::new() };
        self.replay_replies(session).await?;
        recovered.send_replace(true);

        let mut ticks = interval(EXPIRY_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                effects = session.outbox.recv() => {
                    for effect in effects.ok_or(BrokerError::Stopping)? {
                        self.on_effect(session, effect).await?;
                    }
                }
                save = saves.recv() => {
                    let Some(save) = save else { return Ok(()) };
                    let key = self.enqueue(save);
                    self.write(session, key).await?;
                }
                () = self.http.broker.publishers_unblocked(), if !session.blocked.is_empty() => {
                    for (key, batch) in mem::take(&mut session.blocked) {
                        session.commit(key, batch).await?;
                    }
                }
                _ = ticks.tick() => self.on_tick(session).await?,
            }
        }
    }

    async fn load(&mut self) -> Result<(), BrokerError> {
        migrate_queue(&self.http.broker, &self.kv, LEGACY_QUEUE, layout::migrate_record).await?;
        let Tables { agents, tasks, .. } = &self.tables;
        self.kv
            .for_each(AGENT_PREFIX, |entry| match serde_json::from_slice(&entry.value) {
                Ok(agent) => agents.restore(agent),
                Err(error) => tracing::warn!(key = &*entry.key, %error, "skipping invalid A2A agent"),
            })
            .await?;
        let mut loader = TaskLoader::new(tasks, self.clock.now());
        self.kv.for_each(TASK_PREFIX, |entry| loader.push(&entry.key, &entry.value)).await?;
        for (key, counts) in loader.finish() {
            self.slots.insert(ObjectKey::Task(key), Slot::stored(counts));
        }
        self.is_loaded = true;
        Ok(())
    }

    /// Returns whether A2A has been used in this vhost, which is the case once the reply queue exists.
    async fn is_in_use(&self) -> bool {
        let query = Request::Query(Query::Queue(Name::from_static(REPLY_QUEUE)));
        let result = self.http.broker.call(&queues::principal(), &self.http.vhost, query).await;
        !matches!(result, Err(BrokerError::NotFound { .. }))
    }

    /// Applies all queued replies. Until then, clients and forwarders would see outdated tasks.
    async fn replay_replies(&mut self, session: &mut Session) -> Result<(), BrokerError> {
        let queue = Name::from_static(REPLY_QUEUE);
        session.submit(queues::declare(queue.clone())).await?;
        session
            .submit(Request::Consume(Consume { exclusive: true, ..Consume::new(CONSUMER, queue.clone()) }))
            .await?;
        loop {
            let query = session.submit(Request::Query(Query::Queue(queue.clone()))).await?;
            let mut remaining = None;
            while remaining.is_none() {
                for effect in session.outbox.recv().await.ok_or(BrokerError::Stopping)? {
                    match effect {
                        Effect::Reply(id, Ok(Reply::Queue(info))) if id == query => {
                            remaining = Some(info.ready);
                        }
                        effect => self.on_effect(session, effect).await?,
                    }
                }
            }
            if remaining == Some(0) {
                return Ok(());
            }
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    /// Adds a save request to the next write of its object, and returns the object's key.
    fn enqueue(&mut self, Save { key, publish, waiter }: Save) -> ObjectKey {
        self.slots.entry(key.clone()).or_default().request_write(publish, Some(waiter));
        key
    }

    async fn on_tick(&mut self, session: &mut Session) -> Result<(), BrokerError> {
        let now = self.clock.now();
        let earlier_ms = mem::replace(&mut self.outage_ms, millis(self.http.broker.outage_time()));
        if self.outage_ms > earlier_ms {
            self.tables.tasks.excuse(self.outage_ms - earlier_ms, now);
        }
        for key in self.tables.tasks.expire(now).into_iter().map(ObjectKey::Task) {
            self.slots.entry(key.clone()).or_default().request_write(None, None);
            self.deferred.push(key);
        }
        while let Some(key) = self.deferred.pop() {
            self.write(session, key).await?;
        }
        Ok(())
    }

    /// Commits an object's pending changes, unless a write is already in flight.
    async fn write(&mut self, session: &mut Session, key: ObjectKey) -> Result<(), BrokerError> {
        let Some(slot) = self.slots.get_mut(&key) else { return Ok(()) };
        if !slot.can_write() {
            if slot.is_unused() {
                self.slots.remove(&key);
            }
            return Ok(());
        }
        let mut batch = self.kv.batch();
        let mut write = |key: &str, value: Option<&[u8]>| match value {
            Some(value) => batch.put(key, value),
            None => batch.delete(key),
        };
        let mut counts = slot.counts();
        let encoded = match &key {
            ObjectKey::Agent(name) => {
                let json = self.tables.agents.get(name).map(|agent| serde_json::to_vec(&*agent)).transpose();
                json.map(|json| write(&format!("{AGENT_PREFIX}{name}"), json.as_deref()))
            }
            ObjectKey::Task(key) => {
                let delta = self.tables.tasks.take_delta(key);
                delta.map(|delta| counts = layout::write_task(key, delta, counts, write))
            }
        };
        let (publishes, replies) = slot.begin(counts);
        encoded.map_err(|error| BrokerError::Invalid {
            what: "record",
            value: error.to_string(),
            reason: "cannot be encoded",
        })?;
        for publish in publishes {
            batch.push(Request::Publish(publish));
        }
        if !replies.is_empty() {
            batch.push(acknowledge(replies));
        }
        session.commit(key, batch).await
    }

    /// Fails an object's write in flight, and schedules a full rewrite. The rewrite does not repeat the
    /// publishes of the failed write.
    fn fail(&mut self, key: ObjectKey, error: &BrokerError) {
        if self.slots.get_mut(&key).is_some_and(|slot| slot.fail(error)) {
            if let ObjectKey::Task(key) = &key {
                self.tables.tasks.invalidate(key);
            }
            self.deferred.push(key);
        }
    }

    async fn on_effect(&mut self, session: &mut Session, effect: Effect) -> Result<(), BrokerError> {
        match effect {
            Effect::Delivery(delivery) => self.on_agent_reply(session, &delivery).await?,
            Effect::Reply(id, result) => match (session.commits.remove(&id), result) {
                (Some((key, _)), Ok(reply)) => {
                    let result = self.check_routed(&reply);
                    if let Some(slot) = self.slots.get_mut(&key) {
                        slot.commit(&result);
                    }
                    self.write(session, key).await?;
                }
                (Some(commit), Err(BrokerError::Blocked { .. })) => session.blocked.push(commit),
                // The connection has lost its leases, so return the error and reconnect.
                (None, Err(error)) | (_, Err(error @ BrokerError::UnknownDelivery)) => return Err(error),
                (Some((key, _)), Err(error)) => {
                    tracing::warn!(?key, %error, "failed to store A2A state");
                    self.fail(key, &error);
                }
                (None, Ok(_)) => {}
            },
            Effect::Cancelled { .. } => return Err(self.queue_not_found(REPLY_QUEUE)),
            _ => {}
        }
        Ok(())
    }

    /// Fails if a request that was published in a commit reached no queue.
    fn check_routed(&self, reply: &Reply) -> Result<(), BrokerError> {
        match reply {
            Reply::Atomic(results) if results.iter().any(|result| result.queues == 0) => {
                Err(self.queue_not_found("a2a/agents/*/requests"))
            }
            _ => Ok(()),
        }
    }

    fn queue_not_found(&self, name: &'static str) -> BrokerError {
        BrokerError::NotFound {
            kind: Kind::Queue,
            name: Name::from_static(name),
            vhost: self.http.vhost.clone(),
        }
    }

    async fn on_agent_reply(
        &mut self,
        session: &mut Session,
        delivery: &Delivery,
    ) -> Result<(), BrokerError> {
        session.connection.written(delivery.window_bytes());
        let Position::Queue(seq) = delivery.position else { return Ok(()) };
        let (key, outcome) = match self.converter.to_reply(delivery) {
            Some(reply) => {
                self.tables.tasks.apply_reply(reply, seq.0, &self.tables.queries, self.clock.now())
            }
            None => (None, ReplyOutcome::Forged),
        };
        let (counter, changed_task) = match outcome {
            ReplyOutcome::Applied | ReplyOutcome::Checkpoint | ReplyOutcome::Rejected => {
                (&self.counters.replies, key)
            }
            ReplyOutcome::Late => (&self.counters.late_replies, None),
            ReplyOutcome::Repeated => (&self.counters.repeated_replies, None),
            ReplyOutcome::Forged => (&self.counters.forged_replies, None),
        };
        counter.increment();
        let Some(key) = changed_task.map(ObjectKey::Task) else {
            return session.submit(acknowledge(vec![seq])).await.map(drop);
        };
        let slot = match self.slots.get_mut(&key) {
            Some(slot) => slot,
            None => self.slots.entry(key.clone()).or_default(),
        };
        if slot.add_reply(seq) < CHECKPOINT_REPLIES && outcome == ReplyOutcome::Applied {
            return Ok(());
        }
        slot.request_write(None, None);
        self.write(session, key).await
    }
}

fn acknowledge(replies: Vec<Seq>) -> Request {
    Request::Settle(Settle::new(Lease::Positions(CONSUMER, replies), Outcome::Ack))
}
