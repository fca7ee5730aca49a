//! The task that owns a vhost's webhooks: it executes their commands and fans out job events.
//!
//! Commands run in this task so that a client that disconnects cannot interrupt one between the store write
//! and the update in memory.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use framegate_adaptor_api::internal::{Cleanup, OwnedObjects, OwnedServices, task};
use framegate_adaptor_api::state::{Owner, StatusLists};
use framegate_adaptor_api::store::RecordStore;
use framegate_adaptor_api::webhook::{
    AddressFilter, Endpoint, HttpClient, Sink, WebhookStatus, owners_changed,
};
use framegate_adaptor_api::{Client, HttpContext};
use framegate_broker::{
    Access, BrokerError, Connection, Effect, JobEvent, JobReply, JobRequest, JobWatch, Kind, Name, Principal,
    Reply, Request, RequestId, Role,
};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::backlog::{BacklogBudget, VHOST_BYTES_MAX};
use super::command::{WebhookCommand, WebhookReply, WebhookResult};
use super::delivery::{DeliveryQueue, Notification};
use super::url::url_error;
use super::{Creator, LEGACY_QUEUE, Webhook, authorize, migration};
use crate::adaptor::ADAPTOR;
use crate::codec::JobCodec;
use crate::commands::CommandError;
use crate::events::{Audience, Hub};
use crate::limits::{RECONNECT_DELAY, WEBHOOK_TIMEOUT, WEBHOOKS_MAX};
use crate::metrics::Metrics;
use crate::settings::Settings;
use crate::shutdown::stopped;

const CALLS_QUEUED_MAX: usize = 64;
const NOT_FOUND: &str = "Webhook not found";

struct Call {
    principal: Principal,
    command: WebhookCommand,
    reply: oneshot::Sender<WebhookResult>,
}

/// A handle to the webhook task of a vhost.
#[derive(Default)]
pub(crate) struct Webhooks(OnceLock<mpsc::Sender<Call>>);

impl Webhooks {
    /// Spawns the task on the first call.
    pub(crate) fn start(self: &Arc<Self>, context: &HttpContext, hub: &Arc<Hub>, metrics: &Arc<Metrics>) {
        self.0.get_or_init(|| {
            let (sender, calls) = mpsc::channel(CALLS_QUEUED_MAX);
            task::spawn(Service::new(context.clone(), Arc::clone(hub), Arc::clone(metrics)).run(calls));
            let lists = context.state().get::<StatusLists>();
            let weak = sender.downgrade();
            lists
                .provide(&context.vhost, StatusLists::WEBHOOKS, ADAPTOR, move || status_rows(weak.upgrade()));
            OwnedServices::register(context, self);
            sender
        });
    }

    /// Executes a command. When the future completes, the change is durable and applies to all later job
    /// events.
    pub(crate) fn call(
        &self,
        principal: Principal,
        command: WebhookCommand,
    ) -> impl Future<Output = WebhookResult> + use<> {
        call(self.0.get().cloned(), principal, command)
    }
}

impl OwnedObjects for Webhooks {
    fn clean_up(
        self: Arc<Self>,
        account: &Principal,
        cleanup: Cleanup,
    ) -> BoxFuture<'_, Option<Vec<String>>> {
        Box::pin(async move {
            let call = |command| self.call(Principal::unrestricted(Name::from_static("management")), command);
            let WebhookReply::List(mut list) = call(WebhookCommand::List).await.ok()? else { return None };
            list.retain(|(webhook, _)| {
                webhook.creator.as_ref().is_some_and(|creator| creator.owner.is(account))
            });
            while cleanup == Cleanup::Everything
                && let Some((webhook, _)) = list.pop()
            {
                call(WebhookCommand::Remove { id: webhook.id }).await.ok()?;
            }
            Some(list.iter().map(|(webhook, _)| format!("job webhook {}", webhook.id)).collect())
        })
    }
}

async fn call(
    sender: Option<mpsc::Sender<Call>>,
    principal: Principal,
    command: WebhookCommand,
) -> WebhookResult {
    let sender = sender.ok_or("The webhook service is not running")?;
    let (reply, result) = oneshot::channel();
    sender.send(Call { principal, command, reply }).await.map_err(|_| BrokerError::Stopping)?;
    result.await.map_err(|_| BrokerError::Stopping)?
}

/// Returns the rows for the admin API, or none while the service is not running.
async fn status_rows(sender: Option<mpsc::Sender<Call>>) -> Vec<Value> {
    let principal = Principal::unrestricted(Name::from_static("management"));
    let Ok(WebhookReply::List(webhooks)) = call(sender, principal, WebhookCommand::List).await else {
        return Vec::new();
    };
    let rows = webhooks.into_iter().map(|(webhook, stats)| {
        let state = if webhook.enabled { "active" } else { "paused" };
        let mut status = WebhookStatus::new(ADAPTOR, &webhook.id, &webhook.url, state);
        if let Some(Creator { owner, .. }) = &webhook.creator {
            status.owner = Some(owner.name().to_owned());
            status.account = owner.account();
        }
        status.source = webhook.queue;
        status.delivered = Some(stats.successes);
        status.failed = Some(stats.failures);
        status.error = stats.last_error;
        json!(status)
    });
    rows.collect()
}

struct Registration {
    webhook: Webhook,
    /// The owner's permissions at registration.
    reader: Principal,
    /// The owner's current logins, one of which must also be allowed to read an event. `None` if they are unknown.
    logins: Option<Vec<Principal>>,
    /// `None` while the webhook is suspended, because its owner has lost access or its URL is invalid.
    deliveries: Option<DeliveryQueue>,
}

impl Registration {
    /// Returns whether the webhook is enabled and not suspended. A suspension is not stored, so it ends when
    /// the owner regains access.
    fn is_enabled(&self) -> bool {
        self.webhook.enabled && self.deliveries.is_some()
    }
}

struct Service {
    context: HttpContext,
    client: Client,
    store: RecordStore<Webhook>,
    codec: JobCodec,
    address_filter: AddressFilter,
    http: HttpClient,
    hub: Arc<Hub>,
    metrics: Arc<Metrics>,
    backlog: BacklogBudget,
    /// Keyed by UUIDv7, and therefore in creation order.
    webhooks: BTreeMap<String, Registration>,
    /// Whether the connection is subscribed to the broker's job events.
    is_watching: bool,
}

impl Service {
    fn new(context: HttpContext, hub: Arc<Hub>, metrics: Arc<Metrics>) -> Self {
        let address_filter = Settings::read(&context.settings).unwrap_or_default().address_filter();
        let principal = Principal::internal(Name::from_static(LEGACY_QUEUE));
        let client = Client { broker: context.broker.clone(), principal, vhost: context.vhost.clone() };
        Self {
            store: RecordStore::new(&context.broker, &context.vhost),
            codec: JobCodec::new(&context.adaptors, &context.state),
            http: HttpClient::for_server(&context, address_filter.clone(), WEBHOOK_TIMEOUT),
            context,
            client,
            address_filter,
            hub,
            metrics,
            backlog: BacklogBudget::new(VHOST_BYTES_MAX),
            webhooks: BTreeMap::new(),
            is_watching: false,
        }
    }

    async fn run(mut self, mut calls: mpsc::Receiver<Call>) {
        loop {
            let result = tokio::select! {
                biased;
                () = stopped(self.context.stopping.clone()) => return,
                result = self.serve(&mut calls) => result,
            };
            if let Err(error) = result {
                tracing::warn!(%error, "job webhook service failed; retrying");
                while let Ok(call) = calls.try_recv() {
                    let _ = call.reply.send(Err(error.clone().into()));
                }
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Loads the webhooks and serves them until the broker closes the connection.
    async fn serve(&mut self, calls: &mut mpsc::Receiver<Call>) -> Result<(), BrokerError> {
        let client = &self.client;
        let (connection, mut outbox) =
            client.broker.connect(&client.principal, &client.vhost, "job webhooks", Role::Internal)?;
        // A stream keeps its timer when a job event interrupts the wait.
        let mut owner_changes =
            pin!(stream::unfold(self.context.authenticator.changes(), |mut changes| async move {
                owners_changed(&mut changes).await;
                Some(((), changes))
            }));
        migration::migrate(client).await?;
        for webhook in self.store.load().await? {
            if !self.webhooks.contains_key(&webhook.id) {
                self.start(webhook);
            }
        }
        self.is_watching = false;
        self.update_watch(&connection).await?;
        loop {
            tokio::select! {
                // Revocation comes first, so that no later event reaches a former owner.
                biased;
                _ = owner_changes.next() => {
                    self.check_owners();
                    self.update_watch(&connection).await?;
                }
                Some(call) = calls.recv() => {
                    let result = self.execute(&call.principal, call.command).await;
                    let watch_result = self.update_watch(&connection).await;
                    let _ = call.reply.send(result);
                    watch_result?;
                }
                effects = outbox.recv() => {
                    let Some(effects) = effects else { return Ok(()) };
                    self.on_effects(&connection, effects)?;
                }
            }
        }
    }

    /// Subscribes to the broker's job events only while a webhook is enabled, because producing them costs
    /// the broker CPU time.
    async fn update_watch(&mut self, connection: &Connection) -> Result<(), BrokerError> {
        let enabled = self.webhooks.values().filter(|entry| entry.is_enabled()).count();
        if self.is_watching != (enabled > 0) {
            self.is_watching = enabled > 0;
            let watch = JobRequest::Watch(self.is_watching.then(JobWatch::default));
            connection.submit(vec![(RequestId(1), Request::Job(Box::new(watch)))]).await?;
        }
        self.metrics.set_webhook_counts(&self.client.vhost, self.webhooks.len(), enabled);
        Ok(())
    }

    fn on_effects(&self, connection: &Connection, effects: Vec<Effect>) -> Result<(), BrokerError> {
        let mut bytes = 0;
        for effect in effects {
            if let Effect::Reply(_, result) = effect
                && let Reply::Job(JobReply::Event(event)) = result?
            {
                self.fan_out(&event);
                bytes += event.window_bytes();
            }
        }
        if bytes > 0 {
            connection.written(bytes);
        }
        Ok(())
    }

    fn fan_out(&self, event: &JobEvent) {
        let Some(notification) = Notification::new(&self.codec, &self.backlog, event).map(Arc::new) else {
            return;
        };
        let may_read = |reader: &Principal| {
            reader.check(Access::Read, Kind::Queue, &event.queue, &self.client.vhost).is_ok()
        };
        for Registration { webhook, reader, logins, deliveries } in self.webhooks.values() {
            if let Some(deliveries) = deliveries
                && webhook.accepts(notification.event, &event.queue)
                && may_read(reader)
                && logins.as_ref().is_none_or(|logins| logins.iter().any(may_read))
            {
                deliveries.push(&notification);
            }
        }
    }

    async fn execute(&mut self, principal: &Principal, command: WebhookCommand) -> WebhookResult {
        match command {
            WebhookCommand::Add { url, webhook } => match url_error(&url, &self.address_filter) {
                Some(error) => Err(error.into()),
                None => self.add(principal, *webhook?).await,
            },
            WebhookCommand::List => {
                authorize(principal, Access::Read, &self.client.vhost)?;
                let visible = self
                    .webhooks
                    .values()
                    .filter(|entry| entry.webhook.is_managed_by(principal, &self.client.vhost));
                let describe = |entry: &Registration| {
                    let stats = entry.deliveries.as_ref().map(DeliveryQueue::stats).unwrap_or_default();
                    (Webhook { enabled: entry.is_enabled(), ..entry.webhook.clone() }, stats)
                };
                Ok(WebhookReply::List(visible.map(describe).collect()))
            }
            WebhookCommand::Remove { id } => {
                let webhook = self.find_for_update(principal, &id)?;
                self.store.delete(&webhook).await?;
                self.webhooks.remove(&id);
                self.emit(&webhook, "webhook:removed", json!({"id": id}));
                Ok(WebhookReply::Removed)
            }
            WebhookCommand::SetEnabled { id, enabled } => {
                let mut webhook = Webhook { enabled, ..self.find_for_update(principal, &id)? };
                if let Some(creator) = webhook.creator.as_mut().filter(|_| enabled) {
                    creator.owner.enable(principal);
                }
                let has_no_login = || self.logins(&webhook).is_some_and(|logins| logins.is_empty());
                if enabled && (has_no_login() || Sink::parse(&webhook.url, true).is_err()) {
                    return Err("Webhook is suspended: its owner lacks access or its URL is invalid".into());
                }
                self.store.put(&webhook).await?;
                let event = if enabled { "webhook:enabled" } else { "webhook:disabled" };
                self.emit(&webhook, event, json!({"webhookId": id}));
                let deliveries = self.webhooks.remove(&id).and_then(|entry| entry.deliveries);
                self.register(webhook, deliveries);
                Ok(WebhookReply::Updated)
            }
        }
    }

    async fn add(&mut self, principal: &Principal, mut webhook: Webhook) -> WebhookResult {
        let read_pattern = self.read_pattern(principal, &webhook)?;
        webhook.creator = Some(Creator { owner: Owner::new(principal), read_pattern });
        authorize(principal, Access::Read, &self.client.vhost)?;
        authorize(principal, Access::Write, &self.client.vhost)?;
        let creators = self.webhooks.values().filter_map(|entry| entry.webhook.creator.as_ref());
        let owned = creators.filter(|creator| creator.owner.is(principal)).count();
        self.client.broker.admit_webhook(principal, owned)?;
        if self.webhooks.len() >= WEBHOOKS_MAX as usize {
            return Err(format!("Too many webhooks (max {WEBHOOKS_MAX})").into());
        }
        self.store.put(&webhook).await?;
        self.start(webhook.clone());
        self.emit(
            &webhook,
            "webhook:added",
            json!({"url": webhook.url, "events": webhook.events, "id": webhook.id}),
        );
        Ok(WebhookReply::Added(Box::new(webhook)))
    }

    fn spawn_delivery(&self, webhook: &Webhook) -> Option<DeliveryQueue> {
        let endpoint = Endpoint::new(self.http.clone(), Sink::parse(&webhook.url, true).ok()?);
        Some(DeliveryQueue::spawn(webhook.clone(), endpoint, Arc::clone(&self.hub)))
    }

    fn emit(&self, webhook: &Webhook, name: &'static str, data: Value) {
        self.hub.emit_to(Audience::Webhook(Box::new(webhook.clone())), name, data);
    }

    fn find_for_update(&self, principal: &Principal, id: &str) -> Result<Webhook, CommandError> {
        let webhook = &self.webhooks.get(id).ok_or(NOT_FOUND)?.webhook;
        authorize(principal, Access::Read, &self.client.vhost)?;
        if !webhook.is_managed_by(principal, &self.client.vhost) {
            return Err(NOT_FOUND.into());
        }
        authorize(principal, Access::Write, &self.client.vhost)?;
        Ok(webhook.clone())
    }

    /// Checks that the user may read the webhook's queue, and returns the user's read permission.
    fn read_pattern(&self, principal: &Principal, webhook: &Webhook) -> Result<String, CommandError> {
        let vhost = &self.client.vhost;
        if let Some(queue) = &webhook.queue {
            principal.check(Access::Read, Kind::Queue, &Name::job_queue(queue)?, vhost)?;
        }
        Ok(principal.read_pattern(vhost).ok_or("A webhook requires read permission")?.to_owned())
    }

    /// Registers a webhook, suspending it if its owner has been removed or has lost access.
    fn start(&mut self, webhook: Webhook) {
        let deliveries = self.spawn_delivery(&webhook);
        self.register(webhook, deliveries);
    }

    /// Suspends and resumes webhooks according to the current access of their owners.
    fn check_owners(&mut self) {
        for Registration { webhook, deliveries, .. } in std::mem::take(&mut self.webhooks).into_values() {
            self.register(webhook, deliveries);
        }
    }

    /// Returns the owner's logins that may have the webhook, or `None` if they are unknown.
    fn logins(&self, webhook: &Webhook) -> Option<Vec<Principal>> {
        let may_read = |login: &Principal| self.read_pattern(login, webhook).is_ok();
        webhook.creator.as_ref()?.owner.logins(&self.context, &may_read)
    }

    fn register(&mut self, webhook: Webhook, mut deliveries: Option<DeliveryQueue>) {
        let logins = self.logins(&webhook);
        if logins.as_ref().is_none_or(|logins| !logins.is_empty()) {
            deliveries = deliveries.or_else(|| self.spawn_delivery(&webhook));
        } else if let Some(running) = deliveries.take() {
            tracing::warn!(id = webhook.id, "suspending job webhook: its owner no longer has access");
            running.cancel();
        }
        let reader = webhook.reader(&self.client.vhost);
        self.webhooks.insert(webhook.id.clone(), Registration { webhook, reader, logins, deliveries });
    }
}
