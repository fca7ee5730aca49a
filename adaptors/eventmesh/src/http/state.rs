//! The state that the HTTP listeners of a vhost share.

use std::sync::Arc;

use axum::http::StatusCode;
use framegate_adaptor_api::http::EngineTopics;
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::sharding::client_stopping;
use framegate_adaptor_api::{Client, HttpContext, Inbound};
use framegate_broker::{BrokerError, Define, Name, Outcome, Query, Request};
use tokio::time::timeout;
use uuid::Uuid;

use super::guard::Guard;
use super::response::HttpError;
use super::sessions::Sessions;
use crate::convert::Converter;
use crate::limits::PUBLISH_TIMEOUT;
use crate::metrics::Counters;
use crate::settings::Settings;
use crate::subscriptions::mailbox::{Mailbox, Mailboxes};
use crate::subscriptions::replies::ReplyRoutes;
use crate::subscriptions::stream::{DeliveryEncoder, Stream, settle};
use crate::subscriptions::subscription::{ClientKey, SubscribeRequest};
use crate::webhook::Webhooks;

pub(crate) struct HttpState {
    pub(crate) context: HttpContext,
    pub(crate) settings: Settings,
    pub(crate) guard: Guard,
    pub(crate) converter: Converter,
    pub(crate) counters: Arc<Counters>,
    pub(crate) replies: Arc<ReplyRoutes>,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) encoder: DeliveryEncoder,
    pub(crate) sessions: Sessions,
    pub(crate) webhooks: Arc<Webhooks>,
}

impl HttpState {
    /// Returns the vhost's state, creating it on first use. Requires a Tokio runtime.
    pub(crate) fn for_vhost(context: &HttpContext) -> Arc<Self> {
        context.per_vhost(|| Arc::new(Self::new(context)))
    }

    fn new(context: &HttpContext) -> Self {
        // The settings were validated at startup.
        let settings = Settings::parse(&context.settings).unwrap_or_default();
        let encoder = DeliveryEncoder {
            converter: Converter::new(&context.adaptors),
            replies: Arc::default(),
            counters: context.state().get(),
        };
        let DeliveryEncoder { converter, replies, counters } = encoder.clone();
        let webhooks = Webhooks::start(context, &settings, Arc::clone(&replies));
        Self {
            guard: Guard::new(&settings, Arc::clone(&counters)),
            converter,
            replies,
            counters,
            mailboxes: Mailboxes::start(context, settings.subscription_idle),
            encoder,
            sessions: Sessions::new(settings.agent_stale),
            webhooks,
            context: context.clone(),
            settings,
        }
    }

    pub(crate) fn warn_ignored(&self, option: &str, reason: &'static str) {
        self.context.state().warn_ignored("eventmesh", option, reason);
    }

    /// Publishes events to a topic atomically.
    pub(crate) async fn publish(
        &self,
        client: &Client,
        topic: &Name,
        events: Vec<Inbound>,
    ) -> Result<(), HttpError> {
        let count = events.len();
        self.guard.check(
            (&client.principal, &client.vhost),
            topic,
            events.iter().map(|event| &event.frame),
        )?;
        let publishes = events.into_iter().map(|event| event.into_topic_publish(topic.clone())).collect();
        // Skip the timeout for a topic in an engine, which has its own timeout and a more specific error.
        let is_external = self.context.state().get::<EngineTopics>().contains(&client.vhost, topic);
        let publish = client.publish_all(publishes);
        let stored = if is_external { Ok(publish.await) } else { timeout(PUBLISH_TIMEOUT, publish).await };
        let timed_out = || {
            let error = format!("not stored within {} s", PUBLISH_TIMEOUT.as_secs());
            HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, error)
        };
        let failed = |error: HttpError| match error.status {
            StatusCode::TOO_MANY_REQUESTS => error.with_context("rate limited"),
            status if status.is_server_error() => error.with_context("publish failed"),
            _ => error,
        };
        let stored = stored.map_err(|_| timed_out()).and_then(|stored| stored.map_err(HttpError::from));
        if stored.is_ok() { &self.counters.published } else { &self.counters.publish_failed }
            .add(count as u64);
        stored.map(drop).map_err(failed)
    }

    /// Subscribes a client and returns the subscription ID. Events are retained from this point.
    pub(crate) async fn subscribe(
        &self,
        client: &Client,
        body: SubscribeRequest,
    ) -> Result<String, HttpError> {
        if body.accept.is_some() {
            self.warn_ignored("accept", "it is a query parameter of the poll or stream");
        }
        let (subscription, start) = body
            .validate(client.principal.name(), Uuid::new_v4().to_string())
            .map_err(HttpError::bad_request)?;
        if subscription.has_ignored_group() {
            self.warn_ignored("group", "BROADCAST and MULTICAST subscribers have their own group");
        }
        let group = subscription.group(start)?;
        subscription.check_permissions(client)?;
        self.claim(client, &subscription.client_key.client).await?;
        if self.mailboxes.is_group_taken(&subscription) {
            let detail =
                format!("the group '{}' belongs to another user; choose another clientId", group.name);
            return Err(HttpError::new(StatusCode::CONFLICT, detail));
        }
        let lookup = Query::Group { topic: group.topic.clone(), group: group.name.clone() };
        match client.call(Request::Define(Define::Group(group))).await {
            Ok(_) => {}
            // The user may join a group that another user has defined. Without a group, nothing would retain
            // the subscription's events.
            Err(refusal @ BrokerError::Forbidden { .. }) => match client.call(Request::Query(lookup)).await {
                // An anonymous reader may not look up groups.
                Ok(_) | Err(BrokerError::Forbidden { .. }) => {}
                Err(BrokerError::NotFound { .. }) => return Err(refusal.into()),
                Err(error) => return Err(error.into()),
            },
            Err(BrokerError::Inequivalent { .. }) => {
                self.warn_ignored("mode and from", "the group already exists with other settings");
            }
            Err(error) => return Err(error.into()),
        }
        Ok(self.mailboxes.put(subscription, client.principal.account()).await?)
    }

    /// Returns the key of a client ID. Fails with 403 if another user or token of the same name uses the ID.
    pub(crate) async fn claim(&self, client: &Client, id: &str) -> Result<ClientKey, HttpError> {
        let key = client_key(client, id);
        if self.mailboxes.claim(&self.context, &key, &client.principal).await {
            return Ok(key);
        }
        Err(HttpError::new(
            StatusCode::FORBIDDEN,
            format!("clientId '{id}' belongs to another user or token"),
        ))
    }

    /// Settles a delivery. Fails with 404 if the ID is unknown or belongs to another user.
    pub(crate) async fn settle(&self, client: &Client, id: &str, outcome: Outcome) -> Result<(), HttpError> {
        let token = self.mailboxes.token(id, &client.principal);
        let settled = match token {
            Some(token) => settle(client, token, outcome).await,
            None => Err(BrokerError::UnknownDelivery),
        };
        if settled.is_ok() && outcome == Outcome::Ack {
            self.counters.acked.add(1);
        }
        settled.map_err(|error| match error {
            BrokerError::UnknownDelivery => HttpError::new(StatusCode::NOT_FOUND, "unknown deliveryId"),
            other => other.into(),
        })
    }

    pub(crate) async fn stream(
        &self,
        client: &Client,
        id: &str,
        accept: Accept,
    ) -> Result<Stream, HttpError> {
        let mailbox: Arc<Mailbox> =
            self.mailboxes.open(&self.claim(client, id).await?, client.principal.account()).await;
        let stopping = client_stopping(&self.context.stopping);
        Ok(Stream::open(client, mailbox, self.encoder.with_accept(accept), self.settings.window, stopping)?)
    }
}

pub(crate) fn client_key(client: &Client, id: &str) -> ClientKey {
    ClientKey { user: client.principal.name().to_string(), client: id.to_owned() }
}
