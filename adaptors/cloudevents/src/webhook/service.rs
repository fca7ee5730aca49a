//! The webhook subscriptions of one vhost. A change is stored before it takes effect.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use framegate_adaptor_api::Client;
use framegate_adaptor_api::internal::{Cleanup, OwnedObjects, OwnedServices, task};
use framegate_adaptor_api::state::StatusLists;
use framegate_adaptor_api::store::RecordStore;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::webhook::WebhookStatus;
use framegate_broker::internal::{DeadLetterStore, DeadLetters};
use framegate_broker::lock::LockExt as _;
use framegate_broker::{BrokerError, Define, GroupStart, Name, Principal, Request};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::dead_letters::{Counts, count_all};
use super::delivery::Dispatcher;
use super::history::History;
use super::record::{Record, Status, is_webhook_group};
use crate::adaptor::NAME;
use crate::http::Context;
use crate::http::problem::Problem;
use crate::limits::{WEBHOOK_LOAD_RETRY_DELAY, WEBHOOK_STORE_TIMEOUT};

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
    /// Whether a dead letter has been resent. The topic for those exists only from then on.
    has_resent: bool,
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
            let service = weak.upgrade();
            async move {
                let Some(service) = service.filter(|service| !service.entries().is_empty()) else {
                    return Vec::new();
                };
                let stores = count_all(&service.client()).await.ok();
                service.list().iter().map(|record| service.status(record, stores.as_ref())).collect()
            }
        });
        OwnedServices::register(http, &service);
        service
    }

    /// Returns a subscription's row for the admin API.
    fn status(&self, record: &Record, stores: Option<&HashMap<Name, Counts>>) -> Value {
        let is_suspended = record.status == Status::Active && !self.is_authorized(record);
        let state = if is_suspended { "suspended" } else { record.status.name() };
        let mut status = WebhookStatus::new(NAME, &record.id, &record.spec.sink, state);
        status.owner = Some(record.owner.name().to_owned());
        status.account = record.owner.account();
        status.source = Some(record.spec.config.topic.clone());
        let group = record.group_name().ok();
        status.group = group.as_ref().map(Name::to_string);
        if let Some((stores, group)) = stores.zip(group) {
            let counts = stores.get(&group).copied().unwrap_or_default();
            status.pending = counts.resent;
            status.dead_letters = Some(counts.dead);
            status.dead_letters_evicted = Some(counts.evicted);
        }
        let history = self.history(&record.id);
        status.delivered = Some(history.delivered());
        status.error = history.last_error();
        status.next_attempt_ms = history.next_attempt_ms().filter(|_| state == "active");
        json!(status)
    }

    async fn load(self: Arc<Self>) {
        let Ok(records) = self.store.load().await else { return };
        let _guard = self.write_lock.lock().await;
        let mut stores = loop {
            match count_all(&self.client()).await {
                Ok(stores) => break stores,
                Err(BrokerError::Stopping | BrokerError::StorageFailed) => return,
                // The vhost may not exist.
                Err(BrokerError::NotFound { .. } | BrokerError::Forbidden { .. }) => break HashMap::new(),
                Err(error) => {
                    tracing::warn!(%error, "failed to count the dead letters of webhooks; retrying");
                }
            }
            sleep(WEBHOOK_LOAD_RETRY_DELAY).await;
        };
        for record in records {
            let counts = record.group_name().ok().and_then(|group| stores.remove(&group));
            if record.status != Status::Deleting {
                self.install(
                    Arc::new(record.upgraded()),
                    counts.is_some_and(|counts| counts.resent.is_some()),
                );
            } else if let Err(problem) = self.finish_delete(&record).await {
                tracing::warn!(webhook = record.id, error = problem.detail, "failed to delete webhook");
            }
        }
        // A node of 0.1.4 deletes a subscription without its dead letters.
        stores.retain(|group, _| is_webhook_group(group));
        for group in stores.keys() {
            if let Err(error) = self.delete_dead_letters(group).await {
                tracing::warn!(%group, %error, "failed to delete the dead letters of a deleted webhook");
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

    /// Sends the events from a position in the topic on again. Earlier events that are still owed stay so.
    pub(super) async fn replay(&self, record: &Record, from: GroupStart) -> Result<(), Problem> {
        let group = record.group(from)?;
        Ok(self.define(Define::ReplayGroup { topic: group.topic, group: group.name, from }).await?)
    }

    pub(super) fn dead_letters(&self, record: &Record) -> Result<DeadLetters, BrokerError> {
        let http = &self.context.http;
        let group = record.group_name()?;
        Ok(DeadLetters::new(
            http.broker.clone(),
            http.vhost.clone(),
            DeadLetterStore::of(&group)?.dead,
            group,
        ))
    }

    /// Makes a subscription's dead letters pending again, and returns their number.
    pub(super) async fn resend(self: &Arc<Self>, record: &Record) -> Result<u64, Problem> {
        if let Status::Disabled { .. } = record.status {
            let detail = "the subscription is disabled; enable it before you resend its dead letters";
            return Err(Problem::new(409, "disabled", detail));
        }
        let dead_letters = self.dead_letters(record)?;
        let total = dead_letters.count().await?;
        if total == 0 {
            return Ok(0);
        }
        self.define(Define::Group(record.resent_group()?)).await?;
        self.consume_resent(&record.id);
        // In its own task, the move is completed even if the client disconnects.
        let resend = task::run(async move { dead_letters.resend(total).await });
        Ok(resend.await.map_err(|_| unavailable())??)
    }

    /// Replaces a subscription's worker, unless it consumes the resent events already.
    fn consume_resent(self: &Arc<Self>, id: &str) {
        if let Some(entry) = self.entries().get_mut(id).filter(|entry| !entry.has_resent) {
            *entry = self.new_entry(Arc::clone(&entry.record), Arc::clone(&entry.history), true);
        }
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
        self.install(Arc::new(record), false);
        Ok(())
    }

    /// Stores the record last, so that a stored subscription never misses an event.
    async fn store_new(&self, record: &Record) -> Result<(), Problem> {
        if record.spec.config.is_pattern() {
            // After a crash, this tombstone removes the group, whose backlog would grow without end.
            self.store.put(&record.with_status(Status::Deleting)).await?;
        }
        self.define(Define::Group(record.group(record.spec.start()?)?)).await?;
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
        self.install(Arc::new(record), false);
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
        self.delete_if_present(Define::DeleteGroup { topic: record.topic()?, group: record.group_name()? })
            .await?;
        self.delete_dead_letters(&record.group_name()?).await?;
        Ok(self.store.delete(record).await?)
    }

    async fn delete_dead_letters(&self, group: &Name) -> Result<(), BrokerError> {
        let store = DeadLetterStore::of(group)?;
        // In this order, a worker that is still stopping cannot create the dead topic again.
        self.delete_if_present(Define::DeleteTopic(store.resent)).await?;
        self.delete_if_present(Define::DeleteTopic(store.dead)).await
    }

    async fn delete_if_present(&self, deletion: Define) -> Result<(), BrokerError> {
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
    fn install(self: &Arc<Self>, record: Arc<Record>, has_resent: bool) {
        let mut entries = self.entries();
        let old = entries.get(&record.id);
        let history = old.map(|entry| Arc::clone(&entry.history)).unwrap_or_default();
        let has_resent = has_resent || old.is_some_and(|entry| entry.has_resent);
        entries.insert(record.id.clone(), self.new_entry(record, history, has_resent));
    }

    fn new_entry(self: &Arc<Self>, record: Arc<Record>, history: Arc<History>, has_resent: bool) -> Entry {
        history.set_pause(None);
        let worker = self.start_worker(&record, &history, has_resent);
        Entry { record, history, has_resent, _worker: worker }
    }

    fn start_worker(
        self: &Arc<Self>,
        record: &Arc<Record>,
        history: &Arc<History>,
        has_resent: bool,
    ) -> Option<watch::Sender<bool>> {
        if !matches!(record.status, Status::Active | Status::Disabled { .. }) {
            return None;
        }
        let service = Arc::downgrade(self);
        let disable = Box::new(move |record, reason| {
            if let Some(service) = service.upgrade() {
                task::spawn(service.disable(record, reason));
            }
        });
        match self.dispatcher.spawn_worker(Arc::clone(record), Arc::clone(history), has_resent, disable) {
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

    async fn define(&self, define: Define) -> Result<(), BrokerError> {
        self.client().call(Request::Define(define)).await.map(drop)
    }

    /// Returns a client with the server's permissions, because a subscription's owner needs only read permission on
    /// the topic.
    fn client(&self) -> Client {
        let http = &self.context.http;
        // With a protocol, the call counts as a client's, which must leave the store's reserve.
        let principal = Principal::internal(Name::from_static("framegate.webhooks")).with_protocol("webhook");
        Client { broker: http.broker.clone(), principal, vhost: http.vhost.clone() }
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
