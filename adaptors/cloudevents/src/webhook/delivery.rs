//! Outbound requests of a subscription: the handshake, test events and the delivery worker.
//!
//! An event that reaches the topic's age limit goes to the `deadLetterTopic`. While no worker runs, the broker does not
//! know the subscription's filters, and also dead-letters events that they exclude.
//!
//! A retried batch keeps its `webhook-id` unless other events have joined it, or it is split.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Method, header};
use bytes::Bytes;
use framegate_adaptor_api::webhook::{
    Batching, ConnectionPool, Endpoint, HttpClient, OwnerAccess, Payload, SendError, Signature, Worker,
};
use framegate_adaptor_api::{Client, Egress};
use framegate_broker::{Delivery, Envelope, GroupStart, HeaderTable, Name, Origin, Principal};
use framegate_frame::{Frame, FrameKind, names};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use uuid::Uuid;

use super::handler::{Disable, SubscriptionHandler};
use super::handshake::{self, Consent, REQUEST_ORIGIN};
use super::history::{Histories, History};
use super::payload::{self, Mode};
use super::policy::retry_policy;
use super::record::{Record, Status};
use super::spec::Spec;
use crate::event::EVENT_LIMITS;
use crate::http::Context;
use crate::http::problem::Problem;
use crate::limits::{
    WEBHOOK_BATCH_BYTES, WEBHOOK_HANDSHAKE_TIMEOUT, WEBHOOK_IDLE_WORKERS_MAX, WEBHOOK_STARTING_MAX,
};
use crate::settings::explain_refusal;

/// What the subscriptions of a vhost share.
pub(super) struct Dispatcher {
    pub(super) context: Arc<Context>,
    client: HttpClient,
    /// The vhost's generation when its subscriptions were loaded.
    generation: u64,
    pub(super) histories: Histories,
    pub(super) starting_workers: Semaphore,
    pub(super) idle_workers: Semaphore,
    pub(super) disable: Disable,
}

impl Dispatcher {
    pub(super) fn new(context: Arc<Context>, generation: u64, disable: Disable) -> Self {
        let settings = &context.settings.webhooks;
        let client = HttpClient::for_server(
            &context.http,
            settings.address_filter(),
            Duration::from_millis(settings.timeout_ms),
        );
        Self {
            context,
            client,
            generation,
            histories: Histories::default(),
            starting_workers: Semaphore::new(WEBHOOK_STARTING_MAX),
            idle_workers: Semaphore::new(WEBHOOK_IDLE_WORKERS_MAX),
            disable,
        }
    }

    /// Returns whether the vhost still exists. A later one of the same name must not get these subscriptions.
    pub(super) fn is_current(&self) -> bool {
        let http = &self.context.http;
        http.broker.admin().vhost_generation(&http.vhost) == Some(self.generation)
    }

    /// Returns the path of a subscription, or of something below it. It names any vhost but `listener`, the default.
    pub(super) fn path(&self, rest: &str, listener: &Name) -> String {
        match &self.context.http.vhost {
            vhost if vhost == listener => format!("/v1/subscriptions/{rest}"),
            vhost => {
                format!("/v1/subscriptions/{rest}?vhost={}", utf8_percent_encode(vhost, NON_ALPHANUMERIC))
            }
        }
    }

    /// Requests the receiver's consent. Returns the resulting status and the granted rate.
    ///
    /// Without consent, the subscription is pending if a callback URL is configured, and is rejected
    /// otherwise.
    pub(super) async fn handshake(
        &self,
        id: &str,
        spec: &Spec,
        listener: &Name,
    ) -> Result<(Status, Option<u32>), Problem> {
        if !spec.handshake {
            return Ok((Status::Active, None));
        }
        let settings = &self.context.settings.webhooks;
        let token = Uuid::new_v4().simple().to_string();
        let base = settings.callback_url.trim_end_matches('/');
        let path = self.path(&format!("{id}/consent/{token}"), listener);
        let callback = (!base.is_empty()).then(|| format!("{base}{path}"));
        let mut headers = handshake::request_headers(&settings.origin, spec.rate, callback.as_deref());
        headers.extend(spec.authorization()?.map(|value| (header::AUTHORIZATION, value)));
        let sink = spec.sink(settings)?;
        let pool = ConnectionPool::default();
        let request = self.client.send(&sink, Method::OPTIONS, &headers, Bytes::new(), &pool);
        let reason = match timeout(WEBHOOK_HANDSHAKE_TIMEOUT, request).await {
            Ok(Ok(response)) => match handshake::consent(&response.headers, &settings.origin, spec.rate) {
                Ok(Consent { rate }) => return Ok((Status::Active, rate)),
                Err(reason) => reason.to_owned(),
            },
            Ok(Err(error)) => record_error(&self.context, &error),
            Err(_) => "the receiver did not respond in time".to_owned(),
        };
        if callback.is_some() {
            return Ok((Status::Pending { token }, None));
        }
        self.context.codec.counters.webhook_refused_handshakes.add(1);
        let setting = if settings.handshake_required {
            "set protocols.cloudevents.webhooks.handshake_required = false, restart the server, and "
        } else {
            ""
        };
        let detail = format!(
            "webhook handshake failed: {reason}; if the receiver cannot answer OPTIONS, {setting}create the webhook \
             with \"handshake\": false"
        );
        Err(Problem::new(422, "handshake_refused", detail))
    }

    /// Sends a generated event directly to the receiver and returns the result as JSON.
    pub(super) async fn send_test(&self, record: &Record) -> Result<Value, Problem> {
        let spec = &record.spec;
        let codec = &self.context.codec;
        let id = Uuid::now_v7().to_string();
        let attributes = [
            (names::SPECVERSION, "1.0"),
            (names::ID, id.as_str()),
            (names::SOURCE, "/v1/subscriptions"),
            (names::TYPE, "framegate.webhook.test"),
            (names::DATACONTENTTYPE, "application/json"),
        ];
        let data = json!({"subscription": record.id()}).to_string();
        let event = Egress {
            envelope: &Envelope::default(),
            frame: &Frame::build(FrameKind::Event, attributes, data.as_bytes(), &EVENT_LIMITS)?,
            origin: &Origin { vhost: Name::default(), name: Name::default(), id: 0, seq: 0 },
            headers: &codec.headers,
        };
        let mut payload = payload::encode(codec, event, spec.mode, spec.protocol_settings.header_encoding)?;
        if spec.mode == Mode::Batched {
            payload = payload::batch([event], &[payload]);
        }
        Ok(match self.endpoint(spec)?.post(&payload, &signature(&self.context, record)).await {
            Ok(response) => json!({"id": payload.id, "status": response.status}),
            Err(error) => json!({"id": payload.id, "error": record_error(&self.context, &error)}),
        })
    }

    /// Builds a worker and its login. With `has_resent`, it also delivers the events that are resent.
    pub(super) fn worker(
        self: &Arc<Self>,
        record: &Arc<Record>,
        history: &Arc<History>,
        has_resent: bool,
        label: &str,
    ) -> Result<(Worker<SubscriptionHandler>, Client), Problem> {
        let spec = &record.spec;
        let http = &self.context.http;
        let handler = SubscriptionHandler::new(Arc::clone(self), Arc::clone(record), Arc::clone(history))?;
        let owned = Arc::clone(record);
        let vhost = http.vhost.clone();
        let access = OwnerAccess::of(http, &record.owner, label, move |login| {
            owned.spec.check_permissions(login, &vhost).is_ok()
        });
        let (requests_min, requests_max) = spec.concurrency();
        let mut worker = Worker::new(
            // No group on a pattern can start there, so a worker that is still stopping cannot create its backlog again.
            record.group(GroupStart::Earliest)?,
            self.endpoint(spec)?,
            retry_policy(&spec.retry),
            handler,
        )
        .adaptive_concurrency(requests_min, requests_max)
        .limit_unsettled_bytes()
        .owned_by(access);
        if spec.mode == Mode::Batched {
            let linger = Duration::from_millis(spec.batch_wait_ms);
            worker = worker.batching(Batching::new(spec.batch_max, WEBHOOK_BATCH_BYTES, linger, combine));
        }
        if has_resent {
            worker = worker.also_consume(record.resent_group()?);
        }
        if let Status::Disabled { .. } = record.status {
            worker = worker.disabled();
        }
        let name = Name::new(record.owner.name())?;
        // Resent dead letters are in a private topic.
        let principal = if has_resent { Principal::internal(name) } else { Principal::unrestricted(name) };
        let principal = principal.with_account(record.owner.account().unwrap_or(0));
        Ok((worker, Client { broker: http.broker.clone(), principal, vhost: http.vhost.clone() }))
    }

    fn endpoint(&self, spec: &Spec) -> Result<Endpoint, Problem> {
        let settings = &self.context.settings.webhooks;
        let mut headers = HeaderMap::from_iter(spec.headers()?);
        headers.extend(spec.authorization()?.map(|value| (header::AUTHORIZATION, value)));
        headers.extend(HeaderValue::try_from(&settings.origin).map(|origin| (REQUEST_ORIGIN, origin)));
        Ok(Endpoint::new(self.client.clone(), spec.sink(settings)?).with_headers(headers))
    }
}

/// Combines the payloads of several deliveries into one batch request.
fn combine(deliveries: &[Delivery], payloads: &[Payload]) -> Payload {
    // No header readers are needed: the batch id depends only on the `source` and `id` attributes.
    let headers = HeaderTable::default();
    payload::batch(deliveries.iter().map(|delivery| Egress::from_delivery(delivery, &headers)), payloads)
}

pub(super) fn signature(context: &Context, record: &Record) -> Signature {
    Signature::Standard(record.secrets(context.http.broker_now_ms()))
}

/// Counts a blocked address and returns the message for the subscription's owner.
fn record_error(context: &Context, error: &SendError) -> String {
    count_error(context, error);
    explain_error(error)
}

pub(super) fn count_error(context: &Context, error: &SendError) {
    context.codec.counters.webhook_refused_addresses.add(matches!(error, SendError::Refused(_)).into());
}

pub(super) fn explain_error(error: &SendError) -> String {
    match error {
        SendError::Refused(refused) => explain_refusal(*refused),
        error => error.to_string(),
    }
}
