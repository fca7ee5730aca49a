//! The webhook subscriptions of one vhost. A change is stored before it takes effect.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use framegate_adaptor_api::store::RecordStore;
use framegate_adaptor_api::webhook::WebhookStatus;
use framegate_adaptor_api::{Cleanup, HttpContext, OwnedObjects, OwnedServices, StatusLists, now_ms, task};
use framegate_broker::lock::LockExt as _;
use framegate_broker::{
    AMQ_TOPIC, Arguments, BindTarget, BindingSpec, BrokerError, Define, GroupStart, Name, Principal, Request,
};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;

use super::delivery::Dispatcher;
use super::history::History;
use super::record::{Record, Status};
use crate::adaptor::NAME;
use crate::http::Context;
use crate::http::problem::Problem;
use crate::limits::WEBHOOK_STORE_TIMEOUT;

pub(super) enum Change {
    /// Counts against the limit of the login.
    Create(Record, Principal),
    /// Fails with 409 unless the version directly follows the current one.
    Update(Record),
    Delete(String),
}

struct Entry {
    record: Arc<Record>,
    history: Arc<History>,
    /// Dropping this stops the worker once its requests in flight have completed.
    _worker: Option<watch::Sender<bool>>,
}

pub(super) struct Webhooks {
    context: Arc<Context>,
    store: RecordStore<Record>,
    dispatcher: Dispatcher,
    entries: Mutex<HashMap<String, Entry>>,
    /// Serializes changes. Unlike `entries`, it is held while waiting for storage.
    write_lock: Arc<tokio::sync::Mutex<()>>,
    is_loaded: watch::Sender<bool>,
}

impl Webhooks {
    /// Creates the service and loads its subscriptions in the background.
    pub(super) fn start(context: Arc<Context>) -> Arc<Self> {
        let service = Arc::new(Self {
            store: RecordStore::new(&context.http.broker, &context.http.vhost),
            dispatcher: Dispatcher::new(Arc::clone(&context)),
            context,
            entries: Mutex::default(),
            write_lock: Arc::default(),
            is_loaded: watch::Sender::new(false),
        });
        task::spawn(Arc::clone(&service).load());
        let weak = Arc::downgrade(&service);
        let http = &service.context.http;
        http.state().get::<StatusLists>().provide(&http.vhost, StatusLists::WEBHOOKS, NAME, move || {
            let describe =
                |service: Arc<Self>| service.list().iter().map(|record| service.status(record)).collect();
            std::future::ready(weak.upgrade().map(describe).unwrap_or_default())
        });
        OwnedServices::register(http, &service);
        service
    }

    /// Returns a subscription's row for the admin API.
    fn status(&self, record: &Record) -> Value {
        let is_suspended = record.status == Status::Active && !self.is_authorized(record);
        let state = if is_suspended { "suspended" } else { record.status.name() };
        let mut status = WebhookStatus::new(NAME, &record.id, &record.spec.sink, state);
        status.owner = Some(record.owner.name().to_owned());
        status.account = record.owner.account();
        status.source = Some(record.spec.config.topic.clone());
        status.group = record.group(GroupStart::Earliest).ok().map(|group| group.name.to_string());
        let history = self.history(&record.id);
        status.delivered = Some(history.delivered());
        status.error = history.last_error();
        json!(status)
    }

    async fn load(self: Arc<Self>) {
        let Ok(records) = self.store.load().await else { return };
        let _guard = self.write_lock.lock().await;
        for record in records {
            if record.status != Status::Deleting {
                self.install(record);
            } else if let Err(problem) = self.finish_delete(&record).await {
                tracing::warn!(webhook = record.id, error = problem.detail, "failed to delete webhook");
            }
        }
        self.is_loaded.send_replace(true);
    }

    pub(super) async fn wait_until_loaded(&self) -> Result<(), Problem> {
        let mut is_loaded = self.is_loaded.subscribe();
        timeout(WEBHOOK_STORE_TIMEOUT, is_loaded.wait_for(|is_loaded| *is_loaded))
            .await
            .map(drop)
            .map_err(|_| unavailable())
    }

    pub(super) fn dispatcher(&self) -> &Dispatcher {
        &self.dispatcher
    }

    pub(super) fn get(&self, id: &str) -> Result<Arc<Record>, Problem> {
        self.entries().get(id).map(|entry| Arc::clone(&entry.record)).ok_or_else(not_found)
    }

    pub(super) fn history(&self, id: &str) -> Arc<History> {
        self.entries().get(id).map(|entry| Arc::clone(&entry.history)).unwrap_or_default()
    }

    /// Returns all subscriptions, oldest first.
    pub(super) fn list(&self) -> Vec<Arc<Record>> {
        let mut records: Vec<_> = self.entries().values().map(|entry| Arc::clone(&entry.record)).collect();
        records.sort_by(|a, b| (a.created_ms, &a.id).cmp(&(b.created_ms, &b.id)));
        records
    }

    /// Returns whether the owner is still permitted to have this subscription.
    pub(super) fn is_authorized(&self, record: &Record) -> bool {
        let http = &self.context.http;
        record.owner.is_authorized(http, &|login| record.spec.check_permissions(login, &http.vhost).is_ok())
    }

    /// Applies a change and waits until it is durable.
    ///
    /// The change runs in its own task, so that a client that disconnects cannot leave it half done.
    pub(super) async fn apply(self: &Arc<Self>, change: Change) -> Result<(), Problem> {
        let service = Arc::clone(self);
        let commit = async {
            let guard = Arc::clone(&self.write_lock).lock_owned().await;
            let task = task::run(async move {
                let _guard = guard;
                match change {
                    Change::Create(record, login) => service.create(record, &login).await,
                    Change::Update(record) => service.update(record).await,
                    Change::Delete(id) => service.delete(&id).await,
                }
            });
            task.await.map_err(|_| unavailable())?
        };
        timeout(WEBHOOK_STORE_TIMEOUT, commit).await.map_err(|_| unavailable())?
    }

    /// Restarts delivery from a position in the topic.
    pub(super) async fn seek(&self, record: &Record, to: GroupStart) -> Result<(), Problem> {
        let group = record.group(to)?;
        Ok(self.define(Define::SeekGroup { topic: group.topic, group: group.name, to }).await?)
    }

    async fn create(self: &Arc<Self>, record: Record, login: &Principal) -> Result<(), Problem> {
        let owned = self.entries().values().filter(|entry| entry.record.owner.is(login)).count();
        self.context.http.broker.admit_webhook(login, owned)?;
        let max = self.context.settings.webhooks.subscriptions_max;
        if self.entries().len() >= max {
            return Err(Problem::new(429, "limit", format!("limit of {max} webhook subscriptions reached")));
        }
        if let Err(problem) = self.store_new(&record).await {
            // Ignore a failure of the cleanup, and report the original error.
            let _ = self.finish_delete(&record).await;
            return Err(problem);
        }
        self.install(record);
        Ok(())
    }

    /// Stores the record last, so that a stored subscription never misses an event.
    async fn store_new(&self, record: &Record) -> Result<(), Problem> {
        let config = &record.spec.config;
        if config.is_pattern() {
            // After a crash, this tombstone removes the backlog, which no user could delete.
            self.store.put(&record.with_status(Status::Deleting)).await?;
        }
        self.define(Define::Group(record.group(record.spec.start()?)?)).await?;
        if config.is_pattern() {
            let binding = BindingSpec {
                exchange: Name::from_static(AMQ_TOPIC),
                target: BindTarget::Topic(record.topic()?),
                key: Name::declared(&config.topic)?,
                arguments: Arguments::default(),
            };
            self.define(Define::Bind(binding)).await?;
        }
        Ok(self.store.put(record).await?)
    }

    async fn update(self: &Arc<Self>, record: Record) -> Result<(), Problem> {
        if !self.get(&record.id).is_ok_and(|current| current.version + 1 == record.version) {
            return Err(Problem {
                retry_after_s: Some(1),
                ..Problem::new(409, "conflict", "the subscription was modified concurrently")
            });
        }
        self.store.put(&record).await?;
        self.install(record);
        Ok(())
    }

    /// Deletes a subscription. A tombstone is stored first, because the record and the group cannot be
    /// deleted atomically.
    async fn delete(&self, id: &str) -> Result<(), Problem> {
        let tombstone = self.get(id)?.with_status(Status::Deleting);
        self.store.put(&tombstone).await?;
        self.entries().remove(id);
        self.finish_delete(&tombstone).await
    }

    async fn finish_delete(&self, record: &Record) -> Result<(), Problem> {
        self.delete_group(record).await?;
        Ok(self.store.delete(record).await?)
    }

    async fn delete_group(&self, record: &Record) -> Result<(), BrokerError> {
        let group = record.group(GroupStart::Earliest)?;
        let deletion = if record.spec.config.is_pattern() {
            Define::DeleteTopic(group.topic)
        } else {
            Define::DeleteGroup { topic: group.topic, group: group.name }
        };
        match self.define(deletion).await {
            Err(BrokerError::NotFound { .. }) => Ok(()),
            result => result,
        }
    }

    /// Disables a subscription, unless it has changed since `record` and therefore has a new worker.
    async fn disable(self: Arc<Self>, record: Arc<Record>, reason: &'static str) {
        let _guard = self.write_lock.lock().await;
        let status = Status::Disabled { reason: reason.to_owned(), at_ms: now_ms() };
        if self.update(record.with_status(status)).await.is_ok() {
            self.context.codec.counters.webhook_disabled.add(1);
            tracing::warn!(webhook = record.id, reason, sink = record.spec.sink, "webhook disabled");
        }
    }

    /// Makes a stored version current and replaces the subscription's worker.
    fn install(self: &Arc<Self>, record: Record) {
        let history = self.history(&record.id);
        let record = Arc::new(record);
        let worker = self.start_worker(&record, &history);
        self.entries().insert(record.id.clone(), Entry { record, history, _worker: worker });
    }

    fn start_worker(
        self: &Arc<Self>,
        record: &Arc<Record>,
        history: &Arc<History>,
    ) -> Option<watch::Sender<bool>> {
        if record.status != Status::Active {
            return None;
        }
        let service = Arc::downgrade(self);
        let disable = Box::new(move |record, reason| {
            if let Some(service) = service.upgrade() {
                task::spawn(service.disable(record, reason));
            }
        });
        match self.dispatcher.spawn_worker(Arc::clone(record), Arc::clone(history), disable) {
            Ok(cancel) => Some(cancel),
            Err(problem) => {
                tracing::warn!(
                    webhook = record.id,
                    error = problem.detail,
                    "webhook not started: the configuration no longer allows it"
                );
                None
            }
        }
    }

    /// Creates, changes or deletes a group with the server's permissions, because a subscription's owner
    /// needs only read permission on the topic.
    async fn define(&self, define: Define) -> Result<(), BrokerError> {
        let HttpContext { broker, vhost, .. } = &self.context.http;
        // With a protocol, the call counts as a client's, which must leave the store's reserve.
        let principal = Principal::internal(Name::from_static("framegate.webhooks")).with_protocol("webhook");
        broker.call(&principal, vhost, Request::Define(define)).await.map(drop)
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<String, Entry>> {
        self.entries.locked()
    }
}

impl OwnedObjects for Webhooks {
    fn clean_up(
        self: Arc<Self>,
        account: &Principal,
        cleanup: Cleanup,
    ) -> BoxFuture<'_, Option<Vec<String>>> {
        Box::pin(async move {
            self.wait_until_loaded().await.ok()?;
            let mut records = self.list();
            records.retain(|record| record.owner.is(account));
            while cleanup == Cleanup::Everything
                && let Some(record) = records.pop()
            {
                self.apply(Change::Delete(record.id.clone())).await.ok()?;
            }
            Some(records.iter().map(|record| format!("webhook {}", record.id)).collect())
        })
    }
}

pub(super) fn not_found() -> Problem {
    Problem::new(404, "not_found", "webhook subscription not found")
}

fn unavailable() -> Problem {
    Problem {
        retry_after_s: Some(5),
        ..Problem::new(503, "draining", "webhook subscriptions are temporarily unavailable")
    }
}
