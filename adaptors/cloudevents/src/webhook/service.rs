//! The webhook subscriptions of one vhost. A change is stored before it takes effect.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use framegate_adaptor_api::Client;
use framegate_adaptor_api::internal::{Cleanup, OwnedObjects, OwnedServices, task};
use framegate_adaptor_api::state::StatusLists;
use framegate_adaptor_api::store::RecordStore;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::webhook::{WebhookStatus, owners_changed};
use framegate_broker::internal::{DeadLetterStore, DeadLetters};
use framegate_broker::lock::LockExt as _;
use framegate_broker::{Broker, BrokerError, Define, Name, Principal, Reply, Request};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, timeout};

use super::attempts::disabled_event;
use super::dead_letters::{Counts, count_all};
use super::delivery::Dispatcher;
use super::history::History;
use super::record::{Record, Status, webhook_of_group};
use super::sender::{Sender, Stop, wake, warn_not_started};
use crate::adaptor::NAME;
use crate::http::Context;
use crate::http::problem::Problem;
use crate::limits::{WEBHOOK_LOAD_RETRY_DELAY, WEBHOOK_STORE_TIMEOUT};

/// The pause between two checks of all owners, for each subscription. It keeps their share of the CPU constant.
const OWNER_CHECK_PAUSE: Duration = Duration::from_millis(1);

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
    has_resent: bool,
    _sender: Option<Stop>,
}

pub(super) struct Webhooks {
    context: Arc<Context>,
    store: RecordStore<Record>,
    dispatcher: Arc<Dispatcher>,
    /// By id.
    entries: Mutex<HashMap<String, Entry>>,
    /// Serializes changes. Unlike `entries`, it is held while waiting for storage.
    write_lock: Arc<tokio::sync::Mutex<()>>,
    is_loaded: watch::Sender<bool>,
}

impl Webhooks {
    /// Creates the service and loads its subscriptions in the background.
    pub(super) fn start(context: Arc<Context>, generation: u64) -> Arc<Self> {
        let service = Arc::new_cyclic(|service: &Weak<Self>| {
            let service = service.clone();
            let disable = Box::new(move |record, reason| {
                if let Some(service) = service.upgrade() {
                    task::spawn(service.disable(record, reason));
                }
            });
            Self {
                store: RecordStore::new(&context.http.broker, &context.http.vhost),
                dispatcher: Arc::new(Dispatcher::new(Arc::clone(&context), generation, disable)),
                context,
                entries: Mutex::default(),
                write_lock: Arc::default(),
                is_loaded: watch::Sender::new(false),
            }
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
                service.list(|_| true).iter().map(|record| service.status(record, stores.as_ref())).collect()
            }
        });
        OwnedServices::register(http, &service);
        service
    }

    /// Returns a subscription's row for the admin API.
    fn status(&self, record: &Record, stores: Option<&HashMap<Name, Counts>>) -> Value {
        let is_suspended = record.status == Status::Active && !self.is_authorized(record);
        let state = if is_suspended { "suspended" } else { record.status.name() };
        let mut status = WebhookStatus::new(NAME, record.id(), &record.spec.sink, state);
        status.owner = Some(record.owner.name().to_owned());
        status.account = record.owner.account();
        status.source = Some(record.spec.config.topic.clone());
        let spec = &record.spec;
        status.is_filtered = spec.source.is_some() || !spec.types.is_empty() || !spec.filters.is_empty();
        let group = record.group_name().ok();
        status.group = group.as_ref().map(Name::to_string);
        if let Some((stores, group)) = stores.zip(group) {
            let counts = stores.get(&group).copied().unwrap_or_default();
            status.pending = counts.resent;
            status.dead_letters = Some(counts.dead);
            status.dead_letters_evicted = Some(counts.evicted);
            status.next_retry_ms = counts.next_retry_ms.filter(|_| state == "active");
        }
        let history = self.history(record.id());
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
                tracing::warn!(webhook = record.id(), error = problem.detail, "failed to delete webhook");
            }
        }
        // A node of 0.1.4 deletes a subscription without its dead letters.
        stores.retain(|group, counts| counts.has_store && webhook_of_group(group).is_some());
        for group in stores.keys() {
            if let Err(error) = self.delete_dead_letters(group).await {
                tracing::warn!(%group, %error, "failed to delete the dead letters of a deleted webhook");
            }
        }
        self.is_loaded.send_replace(true);
        task::spawn(Self::follow_owners(Arc::downgrade(&self), self.context.http.authenticator.changes()));
    }

    /// Wakes the senders whose owners have lost access, so that their workers log the suspension before an event waits.
    async fn follow_owners(service: Weak<Self>, mut changes: Option<watch::Receiver<()>>) {
        while let Some(service) = service.upgrade() {
            let records: Vec<_> = service.entries().values().map(|entry| Arc::clone(&entry.record)).collect();
            let pause = OWNER_CHECK_PAUSE * u32::try_from(records.len()).unwrap_or(u32::MAX);
            for record in records {
                if record.status == Status::Active && !service.is_authorized(&record) {
                    wake(&service.context.http, &record);
                }
                consume_budget().await;
            }
            drop(service);
            sleep(pause).await;
            owners_changed(&mut changes).await;
        }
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

    /// Returns the selected subscriptions, oldest first.
    pub(super) fn list(&self, is_selected: impl Fn(&Record) -> bool) -> Vec<Arc<Record>> {
        let entries = self.entries();
        let records = entries.values().map(|entry| &entry.record);
        let mut records: Vec<_> = records.filter(|record| is_selected(record)).cloned().collect();
        drop(entries);
        records.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        records
    }

    /// Returns whether the owner is still permitted to have this subscription.
    pub(super) fn is_authorized(&self, record: &Record) -> bool {
        let http = &self.context.http;
        record.owner.is_authorized(http, &|login| record.spec.check_permissions(login, &http.vhost).is_ok())
    }

    /// Applies a change and waits until it is durable. Returns whether events from the start of a new subscription on
    /// may be missing.
    ///
    /// The change runs in its own task, so that a client that disconnects cannot leave it half done.
    pub(super) async fn apply(self: &Arc<Self>, change: Change) -> Result<bool, Problem> {
        let service = Arc::clone(self);
        let commit = async {
            let guard = Arc::clone(&self.write_lock).lock_owned().await;
            let task = task::run(async move {
                let _guard = guard;
                match change {
                    Change::Create(record, login) => service.create(record, &login).await,
                    Change::Update(record) => service.update(record).await.map(|()| false),
                    Change::Delete(id) => service.delete(&id).await.map(|()| false),
                }
            });
            task.await.map_err(|_| unavailable())?
        };
        timeout(WEBHOOK_STORE_TIMEOUT, commit).await.map_err(|_| unavailable())?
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

    /// Creates the topic for a subscription's resent events, and lets its sender read it.
    pub(super) async fn prepare_resend(&self, record: &Record) -> Result<(), Problem> {
        // Otherwise a deletion could leave the topic behind.
        let _guard =
            timeout(WEBHOOK_STORE_TIMEOUT, self.write_lock.lock()).await.map_err(|_| unavailable())?;
        let current = self.get(record.id()).ok().filter(|current| current.key == record.key);
        let current = current.ok_or_else(not_found)?;
        self.define(Define::Group(current.resent_group()?)).await?;
        if let Some(entry) = self.entries().get_mut(record.id()).filter(|entry| !entry.has_resent) {
            *entry = self.new_entry(current, Arc::clone(&entry.history), true);
        }
        Ok(())
    }

    /// Ends the pause of a sender whose receiver was unavailable.
    pub(super) fn end_pause(&self, id: &str) {
        let mut entries = self.entries();
        if let Some(entry) = entries.get_mut(id).filter(|entry| entry.history.next_attempt_ms().is_some()) {
            *entry = self.new_entry(Arc::clone(&entry.record), Arc::clone(&entry.history), entry.has_resent);
        }
    }

    async fn create(&self, record: Record, login: &Principal) -> Result<bool, Problem> {
        if self.entries().contains_key(record.id()) {
            return Err(exists(record.id()));
        }
        if Broker::limits_webhooks(login) {
            let owned = self.entries().values().filter(|entry| entry.record.owner.is(login)).count();
            self.context.http.broker.admit_webhook(login, owned)?;
        }
        let max = self.context.settings.webhooks.subscriptions_max;
        if self.entries().len() >= max {
            let detail = format!(
                "limit of {max} webhook subscriptions reached; raise protocols.cloudevents.webhooks.subscriptions_max"
            );
            return Err(Problem::new(429, "limit", detail));
        }
        let stored = self.store_new(&record).await;
        if stored.is_ok() {
            self.install(Arc::new(record), false);
        } else {
            // Ignore a failure of the cleanup, and report the original error.
            let _ = self.finish_delete(&record).await;
        }
        stored
    }

    /// Stores the record last, so that a stored subscription never misses an event.
    async fn store_new(&self, record: &Record) -> Result<bool, Problem> {
        if record.spec.config.is_pattern() {
            // After a crash, this tombstone removes the group, whose backlog would grow without end.
            self.store.put(&record.with_status(Status::Deleting)).await?;
        }
        let group = self.define(Define::Group(record.group(record.spec.start()?)?)).await?;
        self.store.put(record).await?;
        Ok(group.is_start_lost())
    }

    /// Returns whether `record` directly follows the current version of its subscription.
    fn is_next_version(&self, record: &Record) -> bool {
        self.get(record.id())
            .is_ok_and(|current| current.key == record.key && current.version + 1 == record.version)
    }

    async fn update(&self, record: Record) -> Result<(), Problem> {
        if !self.is_next_version(&record) {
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
            result => result.map(drop),
        }
    }

    /// Disables a subscription, unless it has changed since `record` and therefore has a new worker.
    async fn disable(self: Arc<Self>, record: Arc<Record>, reason: &'static str) {
        let _guard = self.write_lock.lock().await;
        let at_ms = now_ms();
        let disabled = record.with_status(Status::Disabled { reason: reason.to_owned(), at_ms });
        // The event comes first, so that a crash can repeat it but not lose it.
        if self.is_next_version(&disabled)
            && let Some(event) = disabled_event(&record, reason, at_ms)
            && let Err(error) = self.client().call(Request::Publish(event)).await
        {
            tracing::warn!(webhook = record.id(), %error, "failed to publish the disabling of a webhook");
        }
        if self.update(disabled).await.is_ok() {
            self.context.codec.counters.webhook_disabled.add(1);
            tracing::warn!(webhook = record.id(), reason, sink = record.spec.sink, "webhook disabled");
        }
    }

    /// Makes a stored version current and replaces the subscription's sender.
    fn install(&self, record: Arc<Record>, has_resent: bool) {
        let mut entries = self.entries();
        let old = entries.get(record.id());
        let history = old.map(|entry| Arc::clone(&entry.history)).unwrap_or_default();
        let has_resent = has_resent || old.is_some_and(|entry| entry.has_resent);
        entries.insert(record.id().to_owned(), self.new_entry(record, history, has_resent));
    }

    fn new_entry(&self, record: Arc<Record>, history: Arc<History>, has_resent: bool) -> Entry {
        history.set_pause(None);
        let sink = || record.spec.sink(&self.context.settings.webhooks);
        let runs = matches!(record.status, Status::Active | Status::Disabled { .. })
            && sink().inspect_err(|problem| warn_not_started(&record, problem)).is_ok();
        let sender = runs.then(|| {
            let dispatcher = Arc::clone(&self.dispatcher);
            Sender { dispatcher, record: Arc::clone(&record), history: Arc::clone(&history), has_resent }
                .start()
        });
        Entry { record, history, has_resent, _sender: sender }
    }

    pub(super) async fn define(&self, define: Define) -> Result<Reply, BrokerError> {
        self.client().call(Request::Define(define)).await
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
            let mut records = self.list(|record| record.owner.is(account));
            while cleanup == Cleanup::Everything
                && let Some(record) = records.pop()
            {
                self.apply(Change::Delete(record.id().to_owned())).await.ok()?;
            }
            Some(records.iter().map(|record| format!("webhook {}", record.id())).collect())
        })
    }
}

pub(super) fn not_found() -> Problem {
    Problem::new(404, "not_found", "webhook subscription not found")
}

pub(super) fn exists(id: &str) -> Problem {
    Problem::new(409, "conflict", format!("a webhook with the id {id:?} already exists"))
}

pub(super) fn unavailable() -> Problem {
    Problem {
        retry_after_s: Some(5),
        ..Problem::new(503, "draining", "webhook subscriptions are temporarily unavailable")
    }
}
