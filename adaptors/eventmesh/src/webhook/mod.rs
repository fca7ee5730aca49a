//! Webhook subscriptions.
//!
//! Each URL is a member of a consumer group, so the broker tracks its progress, retries and dead letters.
//!
//! EventMesh's own subscriptions never expire, so its clients never subscribe again and need not send
//! heartbeats. Here one *expires* if its heartbeats stop, so that its events wait in the group instead of being
//! dead-lettered, and the next heartbeat resumes it.

mod delivery;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_adaptor_api::internal::{Cleanup, OwnedObjects, OwnedServices, task};
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::state::{Owner, StatusLists};
use framegate_adaptor_api::store::Record;
use framegate_adaptor_api::webhook::{AddressFilter, HttpClient, OwnerAccess, Sink, WebhookStatus};
use framegate_adaptor_api::{Client, HttpContext, ServerState};
use framegate_broker::internal::Action;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{Broker, BrokerError, Define, GroupSpec, Kind, Name, Principal, Request};
use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{RwLock, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::codec::command::Command;
use crate::codec::topics::{Mode, TopicItem};
use crate::groups;
use crate::limits::{HOOK_EXPIRED_RETENTION, HOOK_TIMEOUT, HOOKS_MAX, SWEEP_INTERVAL};
use crate::settings::Settings;
use crate::store::Writer;
use crate::subscriptions::replies::ReplyRoutes;

/// The request format of a webhook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BodyFormat {
    /// A form of the legacy HTTP protocol. The subscription expires if its heartbeats stop.
    Form,
    /// A structured CloudEvent, signed if there is a secret.
    Event { secret: Option<String> },
}

/// A callback URL and its consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) url: String,
    pub(crate) group: String,
}

/// A stored subscription. The serialized names are part of the storage format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Webhook {
    pub(crate) id: String,
    #[serde(flatten)]
    pub(crate) owner: Owner,
    pub(crate) target: Target,
    pub(crate) topic: String,
    is_broadcast: bool,
    /// Whether events are delivered as requests that expect a reply.
    pub(crate) is_call: bool,
    #[serde(rename = "shape")]
    pub(crate) format: BodyFormat,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) accept: Option<String>,
    /// Whether the subscriber has sent a heartbeat.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_heartbeats: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_expired: bool,
}

/// The queue in which version 0.1.0 stored these records.
pub(crate) const LEGACY_QUEUE: &str = "framegate.eventmesh.hooks";

impl Record for Webhook {
    const NAMESPACE: &'static str = crate::store::NAMESPACE;
    const PREFIX: &'static str = "webhook/";
    const LEGACY_QUEUE: Option<&'static str> = Some(LEGACY_QUEUE);

    fn key(&self) -> String {
        self.id.clone()
    }
}

impl Webhook {
    /// The subscription's consumer group. A broadcast subscription has its own.
    pub(crate) fn group(&self) -> Result<GroupSpec, BrokerError> {
        let name = match self.is_broadcast {
            true => format!("{}{}", groups::HOOK_PREFIX, self.id),
            false => self.target.group.clone(),
        };
        groups::group(&Name::topic(&self.topic)?, Name::declared(&name)?)
    }

    /// Returns whether the client owns the subscription, and is not a login with too few rights for it.
    fn is_managed_by(&self, Client { principal, vhost, .. }: &Client) -> bool {
        let may_read = |topic: Name| principal.may(Action::KeepWebhook(&topic), vhost);
        self.owner.is(principal)
            && (!principal.has_partial_rights() || Name::topic(&self.topic).is_ok_and(may_read))
    }

    /// Returns whether this is the user's subscription with the target and topic of `new`.
    fn is_repeated_by(&self, new: &Self, user: &Principal) -> bool {
        self.owner.is(user) && (&self.target, &self.topic) == (&new.target, &new.topic)
    }
}

struct Running {
    hook: Arc<Webhook>,
    last_seen: Instant,
    last_error: delivery::LastError,
    /// `None` if the subscription has expired, or the settings do not allow it.
    worker: Option<(AbortHandle, OwnerAccess)>,
}

impl Running {
    /// Returns the subscription's row for the admin API.
    fn status(&self) -> Value {
        let is_active = self.worker.as_ref().is_some_and(|(_, access)| access.is_granted());
        let hook = &self.hook;
        let state = if is_active { "active" } else { "suspended" };
        let mut status = WebhookStatus::new("eventmesh", &hook.id, &hook.target.url, state);
        status.owner = Some(hook.owner.name().to_owned());
        status.account = hook.owner.account();
        status.source = Some(hook.topic.clone());
        status.group = hook.group().ok().map(|group| group.name.to_string());
        status.error.clone_from(&self.last_error.locked());
        json!(status)
    }
}

impl Drop for Running {
    /// Stops the worker. Its unacknowledged events go to other group members.
    fn drop(&mut self) {
        if let Some((worker, _)) = &self.worker {
            worker.abort();
        }
    }
}

/// The webhook subscriptions of a vhost.
pub(crate) struct Webhooks {
    running: Arc<Mutex<HashMap<String, Running>>>,
    store: Writer<Webhook>,
    /// Expiry and heartbeats rewrite records, so they exclude the requests that replace or delete one.
    changes: RwLock<()>,
    http: HttpClient,
    server: ServerState,
    broker: Broker,
    vhost: Name,
}

impl Webhooks {
    /// Loads the stored subscriptions and starts their workers.
    pub(crate) fn start(context: &HttpContext, settings: &Settings, replies: Arc<ReplyRoutes>) -> Arc<Self> {
        let running = Arc::<Mutex<HashMap<String, Running>>>::default();
        let broker = context.broker.clone();
        let vhost = context.vhost.clone();
        let filter = AddressFilter::new(settings.hook_addresses.clone());
        let http = HttpClient::for_server(context, filter, HOOK_TIMEOUT);
        let activate = {
            let running = Arc::clone(&running);
            let context = context.clone();
            let http = http.clone();
            move |hook: Webhook| {
                let hook = Arc::new(hook);
                // Restarting the worker at the first heartbeat would repeat its requests.
                if let Some(current) = running.locked().get_mut(&hook.id)
                    && *hook == (Webhook { has_heartbeats: true, ..Webhook::clone(&current.hook) })
                {
                    current.hook = hook;
                    return;
                }
                let last_error = delivery::LastError::default();
                let spawn = || {
                    delivery::spawn(&context, &http, &hook, &replies, Arc::clone(&last_error)).inspect_err(|error| {
                        tracing::warn!(id = hook.id, owner = hook.owner.name(), %error, "suspending EventMesh webhook");
                    })
                };
                let worker = if hook.is_expired { None } else { spawn().ok() };
                running
                    .locked()
                    .insert(hook.id.clone(), Running { hook, last_seen: Instant::now(), last_error, worker });
            }
        };
        let weak = Arc::downgrade(&running);
        context.state().get::<StatusLists>().provide(&vhost, StatusLists::WEBHOOKS, "eventmesh", move || {
            let rows = weak.upgrade().map(|running| running.locked().values().map(Running::status).collect());
            std::future::ready(rows.unwrap_or_default())
        });
        let shared = Arc::clone(&running);
        let deactivate = move |hook: &Webhook| drop(shared.locked().remove(&hook.id));
        let store = Writer::start(context, activate, deactivate);
        let changes = RwLock::default();
        let server = context.state().clone();
        let webhooks = Arc::new(Self { running, store, changes, http, server, broker, vhost });
        task::spawn(Arc::clone(&webhooks).sweep(settings.subscription_idle, context.stopping.clone()));
        OwnedServices::register(context, &webhooks);
        webhooks
    }

    /// Subscribes a URL to a topic. Repeating a subscription renews it and can replace its secret and
    /// `accept`.
    pub(crate) async fn subscribe(
        &self,
        client: &Client,
        target: &Target,
        item: &TopicItem,
        format: &BodyFormat,
        accept: Accept,
    ) -> Result<(), BrokerError> {
        let invalid_url = |reason| BrokerError::Invalid { what: "url", value: target.url.clone(), reason };
        let sink = Sink::parse(&target.url, true).map_err(invalid_url)?;
        let mut hook = Webhook {
            id: Uuid::new_v4().to_string(),
            owner: Owner::new(&client.principal),
            target: target.clone(),
            topic: item.topic.to_string(),
            is_broadcast: item.mode == Mode::Broadcasting,
            is_call: item.push == Command::RequestToClient,
            format: format.clone(),
            accept: accept.as_str().map(str::to_owned),
            has_heartbeats: false,
            is_expired: false,
        };
        // Public topics do not count, or any visitor could use up the limit on webhooks.
        client.principal.authorize(Action::Consume(Kind::Topic, &item.topic), &client.vhost)?;
        if !hook.is_broadcast {
            client.principal.check_group(&item.topic, &target.group, &client.vhost)?;
        }
        if self.http.refuses(&sink).await {
            return Err(invalid_url("has an address that is neither public nor listed in hook_addresses"));
        }
        self.store.loaded().await;
        let _changing = self.changes.read().await;
        let previous = self.renew(&hook, client)?;
        if let Some(previous) = &previous {
            hook.id.clone_from(&previous.id);
            hook.owner.clone_from(&previous.owner);
            hook.owner.enable(&client.principal);
            hook.has_heartbeats = previous.has_heartbeats && !previous.is_expired;
            if !matches!(
                (&previous.format, format),
                (BodyFormat::Event { .. }, BodyFormat::Event { secret: Some(_) })
            ) {
                hook.format.clone_from(&previous.format);
            }
            if hook.is_broadcast != previous.is_broadcast {
                // Changing the mode would change the consumer group and abandon the undelivered events.
                self.server.warn_ignored("eventmesh", "mode", "unsubscribe to change the mode of a webhook");
                hook.is_broadcast = previous.is_broadcast;
                hook.is_call = previous.is_call;
            }
            if hook == **previous {
                return Ok(());
            }
        }
        let group = hook.group()?;
        // Define the group now, so that it retains events published before the worker joins.
        match client.call(Request::Define(Define::Group(group))).await {
            Ok(_) | Err(BrokerError::Inequivalent { .. }) => {}
            // The worker defines the group with the server's permissions, which would also create the topic.
            Err(BrokerError::Forbidden { .. }) => {
                client.broker.ensure_topic(&client.principal, &client.vhost, &item.topic).await?;
            }
            Err(error) => return Err(error),
        }
        self.store.put(hook).await
    }

    /// Renews and returns the subscription that `hook` repeats. If there is none, checks the limit.
    fn renew(&self, hook: &Webhook, client: &Client) -> Result<Option<Arc<Webhook>>, BrokerError> {
        let user = &client.principal;
        let mut running = self.running.locked();
        if let Some(existing) = running.values_mut().find(|existing| existing.hook.is_repeated_by(hook, user))
        {
            existing.last_seen = Instant::now();
            return Ok(Some(Arc::clone(&existing.hook)));
        }
        let owned = running.values().filter(|existing| existing.hook.owner.is(user)).count();
        client.broker.admit_webhook(user, owned)?;
        if running.len() >= HOOKS_MAX {
            return Err(BrokerError::Limit { what: "webhook subscriptions", max: HOOKS_MAX as u64 });
        }
        Ok(None)
    }

    /// Removes the target's subscriptions to `topics`, or all of them. Returns how many were removed.
    ///
    /// An administrator also removes other users' suspended subscriptions, whose owner may no longer exist.
    pub(crate) async fn remove(&self, client: &Client, target: &Target, topics: Option<&[String]>) -> usize {
        self.store.loaded().await;
        let _changing = self.changes.read().await;
        self.remove_where(|running| {
            let hook = &running.hook;
            let is_suspended = || running.worker.as_ref().is_none_or(|(_, access)| !access.is_granted());
            let may_clean_up = client.principal.has_tag("administrator") && is_suspended();
            (hook.is_managed_by(client) || may_clean_up)
                && hook.target == *target
                && topics.is_none_or(|topics| topics.contains(&hook.topic))
        })
        .await
    }

    async fn remove_where(&self, should_remove: impl Fn(&Running) -> bool) -> usize {
        let removed: Vec<_> = self
            .running
            .locked()
            .extract_if(|_, running| should_remove(running))
            .map(|(_, running)| Arc::clone(&running.hook))
            .collect();
        self.store.delete(&removed).await;
        for hook in &removed {
            if let Some(group) = hook.group().ok().filter(|_| hook.is_broadcast) {
                let delete = Define::DeleteGroup { topic: group.topic, group: group.name };
                let principal = Principal::unrestricted(Name::from_static("framegate.eventmesh"));
                // The group may already have been deleted.
                let _ = self.broker.call(&principal, &self.vhost, Request::Define(delete)).await;
            }
        }
        removed.len()
    }

    /// Records a heartbeat for the user's subscriptions with this URL, and resumes those that have expired.
    pub(crate) async fn touch(&self, client: &Client, url: &str) -> Result<(), BrokerError> {
        self.store.loaded().await;
        let renew = |running: &mut Running| {
            let hook = &running.hook;
            if hook.target.url != url || !hook.is_managed_by(client) || hook.format != BodyFormat::Form {
                return None;
            }
            running.last_seen = Instant::now();
            (hook.is_expired || !hook.has_heartbeats).then(|| Webhook {
                has_heartbeats: true,
                is_expired: false,
                ..Webhook::clone(hook)
            })
        };
        // Most heartbeats change no record, and need not wait for other requests.
        let changed = self.running.locked().values_mut().filter_map(renew).count();
        if changed == 0 {
            return Ok(());
        }
        let _changing = self.changes.write().await;
        let hooks = self.running.locked().values_mut().filter_map(renew).collect();
        self.put_all(hooks).await
    }

    async fn put_all(&self, hooks: Vec<Webhook>) -> Result<(), BrokerError> {
        join_all(hooks.into_iter().map(|hook| self.store.put(hook))).await.into_iter().collect()
    }

    /// Expires the subscriptions whose heartbeats have stopped, and removes those that were never resumed.
    /// Outages do not count as idle time.
    async fn sweep(self: Arc<Self>, idle: Duration, mut stopping: watch::Receiver<bool>) {
        let mut outage_time = self.broker.outage_time();
        let expire = |Running { hook, last_seen, .. }: &Running| {
            (hook.has_heartbeats && !hook.is_expired && last_seen.elapsed() >= idle)
                .then(|| Webhook { is_expired: true, ..Webhook::clone(hook) })
        };
        loop {
            tokio::select! {
                () = sleep(SWEEP_INTERVAL.min(idle)) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            let _changing = self.changes.write().await;
            let earlier = std::mem::replace(&mut outage_time, self.broker.outage_time());
            let unserved = outage_time.saturating_sub(earlier);
            let now = Instant::now();
            for running in self.running.locked().values_mut() {
                running.last_seen = now.min(running.last_seen + unserved);
            }
            let expired = self.running.locked().values().filter_map(expire).collect();
            if let Err(error) = self.put_all(expired).await {
                tracing::warn!(%error, "failed to expire EventMesh webhooks");
            }
            self.remove_where(|running| {
                running.hook.is_expired && running.last_seen.elapsed() >= HOOK_EXPIRED_RETENTION
            })
            .await;
        }
    }
}

impl OwnedObjects for Webhooks {
    fn clean_up(
        self: Arc<Self>,
        account: &Principal,
        cleanup: Cleanup,
    ) -> BoxFuture<'_, Option<Vec<String>>> {
        Box::pin(async move {
            self.store.loaded().await;
            let _changing = self.changes.read().await;
            if cleanup == Cleanup::Everything {
                self.remove_where(|running| running.hook.owner.is(account)).await;
            }
            let running = self.running.locked();
            let owned = running.values().filter(|running| running.hook.owner.is(account));
            Some(owned.map(|running| format!("EventMesh webhook {}", running.hook.id)).collect())
        })
    }
}
