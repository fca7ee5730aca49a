//! Outbound requests of a subscription: the handshake, test events and the delivery worker.
//!
//! Changing or pausing a subscription uses one attempt of each fetched event.
//!
//! An event that reaches the topic's age limit goes to the `deadLetterTopic`. While no worker runs, the broker does not
//! know the subscription's filters, and also dead-letters events that they exclude.
//!
//! A retried batch keeps its `webhook-id` unless other events have joined it, or it is split.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Method, header};
use bytes::Bytes;
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::webhook::{
    Batching, ConnectionPool, Endpoint, Handler, HttpClient, OwnerAccess, Payload, Report, SendError,
    Signature, Throttle, Verdict, Worker,
};
use framegate_adaptor_api::{Client, Egress};
use framegate_broker::external::patterns_overlap;
use framegate_broker::internal::Action;
use framegate_broker::{
    DeathReason, Delivery, Envelope, Filter, GroupStart, HeaderTable, Name, Origin, Outcome, Principal,
};
use framegate_frame::{Frame, FrameKind, names};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;
use uuid::Uuid;

use super::handshake::{self, Consent, REQUEST_ORIGIN};
use super::history::{Attempt, History};
use super::payload::{self, Mode};
use super::policy::retry_policy;
use super::record::{Record, Status};
use super::spec::Spec;
use crate::codec::Codec;
use crate::event::EVENT_LIMITS;
use crate::filter::Filters;
use crate::http::Context;
use crate::http::problem::Problem;
use crate::limits::{WEBHOOK_BATCH_BYTES, WEBHOOK_HANDSHAKE_TIMEOUT};
use crate::settings::explain_refusal;
use crate::source::group::member_filter;

/// Called with the reason when a worker's subscription must be disabled.
type Disable = Box<dyn Fn(Arc<Record>, &'static str) + Send + Sync>;

pub(super) struct Dispatcher {
    context: Arc<Context>,
    client: HttpClient,
}

impl Dispatcher {
    pub(super) fn new(context: Arc<Context>) -> Self {
        let settings = &context.settings.webhooks;
        let client = HttpClient::for_server(
            &context.http,
            settings.address_filter(),
            Duration::from_millis(settings.timeout_ms),
        );
        Self { context, client }
    }

    /// Requests the receiver's consent. Returns the resulting status and the granted rate.
    ///
    /// Without consent, the subscription is pending if a callback URL is configured, and is rejected
    /// otherwise.
    pub(super) async fn handshake(&self, id: &str, spec: &Spec) -> Result<(Status, Option<u32>), Problem> {
        if !spec.handshake {
            return Ok((Status::Active, None));
        }
        let settings = &self.context.settings.webhooks;
        let token = Uuid::new_v4().simple().to_string();
        let base = settings.callback_url.trim_end_matches('/');
        let callback = (!base.is_empty()).then(|| format!("{base}/v1/subscriptions/{id}/consent/{token}"));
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
        let data = json!({"subscription": record.id}).to_string();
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

    /// Starts a worker, which stops when the returned sender is dropped. With `has_resent`, it also delivers the dead
    /// letters that are resent.
    pub(super) fn spawn_worker(
        &self,
        record: Arc<Record>,
        history: Arc<History>,
        has_resent: bool,
        disable: Disable,
    ) -> Result<watch::Sender<bool>, Problem> {
        let spec = &record.spec;
        let http = &self.context.http;
        let handler = SubscriptionHandler {
            context: Arc::clone(&self.context),
            codec: self.context.codec.with_accept(spec.accept()?),
            record: Arc::clone(&record),
            filters: spec.filters()?,
            history,
            disable,
        };
        let label = format!("webhook {}", record.id);
        let owned = Arc::clone(&record);
        let vhost = http.vhost.clone();
        let access = OwnerAccess::of(http, &record.owner, &label, move |login| {
            owned.spec.check_permissions(login, &vhost).is_ok()
        });
        let mut worker = Worker::new(
            // No group on a pattern can start there, so a worker that is still stopping cannot create its backlog again.
            record.group(GroupStart::Earliest)?,
            self.endpoint(spec)?,
            retry_policy(&spec.retry),
            handler,
        )
        .concurrency(spec.inflight_max)
        .limit_unsettled_bytes()
        .owned_by(access)
        .throttle(Throttle::new(record.rate()));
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
        let client = Client { broker: http.broker.clone(), principal, vhost: http.vhost.clone() };
        let (cancel, cancelled) = watch::channel(false);
        task::spawn(worker.run(client, label, cancelled, http.stopping.clone()));
        Ok(cancel)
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

fn signature(context: &Context, record: &Record) -> Signature {
    Signature::Standard(record.secrets(context.http.broker_now_ms()))
}

/// Counts a blocked address and returns the message for the subscription's owner.
fn record_error(context: &Context, error: &SendError) -> String {
    let SendError::Refused(refused) = error else { return error.to_string() };
    context.codec.counters.webhook_refused_addresses.add(1);
    explain_refusal(*refused)
}

/// Returns whether a login may read a topic by which an event matches `pattern`. It has several with AMQP's `CC`.
pub(super) fn may_read(login: &Principal, vhost: &Name, pattern: &str, event: &Envelope) -> bool {
    let mut topics = event.keys.iter().filter(|topic| patterns_overlap(pattern, topic));
    topics.any(|topic| login.may(Action::KeepWebhook(topic), vhost))
}

struct SubscriptionHandler {
    context: Arc<Context>,
    codec: Arc<Codec>,
    record: Arc<Record>,
    filters: Filters,
    history: Arc<History>,
    disable: Disable,
}

impl SubscriptionHandler {
    fn may_read(&self, delivery: &Delivery) -> bool {
        let http = &self.context.http;
        let pattern = &self.record.spec.config.topic;
        self.record
            .owner
            .is_authorized(http, &|login| may_read(login, &http.vhost, pattern, &delivery.envelope))
    }

    fn log_attempt(&self, report: &Report<'_>) {
        let duration_ms = u64::try_from(report.attempt.duration.as_millis()).unwrap_or(u64::MAX);
        self.history.push(Attempt {
            id: report.id.to_owned(),
            events: report.deliveries.len(),
            number: report.deliveries.first().map_or(1, |delivery| delivery.attempt),
            at_ms: now_ms().saturating_sub(duration_ms),
            duration_ms,
            response: report.attempt.status.clone().map_err(|error| record_error(&self.context, &error)),
            outcome: match report.attempt.verdict {
                Verdict::Delivered => "delivered",
                Verdict::Reject => "rejected",
                Verdict::Gone => "gone",
                _ => "retry",
            },
        });
    }
}

impl Handler for SubscriptionHandler {
    fn encode(&self, delivery: &Delivery) -> Option<Payload> {
        let spec = &self.record.spec;
        let codec = &self.codec;
        payload::encode(codec, codec.delivery(delivery), spec.mode, spec.protocol_settings.header_encoding)
            .ok()
    }

    fn signature(&self) -> Signature {
        signature(&self.context, &self.record)
    }

    fn accepts(&self, delivery: &Delivery) -> bool {
        let codec = &self.codec;
        let is_match = self.filters.matches_message(codec, codec.delivery(delivery))
            && (!self.record.spec.config.is_pattern() || self.may_read(delivery));
        codec.counters.webhook_filtered.add(u64::from(!is_match));
        is_match
    }

    fn filter(&self) -> Option<Arc<dyn Filter>> {
        let vhost = self.context.http.vhost.clone();
        let topic = self.record.topic().ok()?;
        Some(member_filter(vhost, topic, self.filters.clone(), Arc::clone(&self.codec)))
    }

    fn is_expired(&self, delivery: &Delivery) -> bool {
        let age_ms = self.context.http.broker_now_ms().saturating_sub(delivery.envelope.time_ms);
        self.record.spec.retry.age_ms_max.is_some_and(|max| age_ms > max)
    }

    fn give_up(&self, reason: DeathReason) -> Outcome {
        self.context.codec.counters.webhook_rejected.add(1);
        Outcome::GiveUp(reason)
    }

    fn on_request(&self) {
        self.context.codec.counters.webhook_attempts.add(1);
    }

    fn on_pause(&self, remaining: Option<Duration>) {
        self.history.set_pause(remaining);
    }

    fn on_report(&self, report: &Report<'_>) -> ControlFlow<()> {
        self.log_attempt(report);
        let counters = &self.context.codec.counters;
        counters.webhook_throttled.add(report.is_throttled.into());
        for outcome in report.outcomes {
            match outcome {
                Outcome::Ack => counters.webhook_delivered.add(1),
                Outcome::GiveUp(_) => {}
                _ => counters.webhook_retried.add(1),
            }
        }
        let disable_after_s = self.context.settings.webhooks.disable_after_s;
        let reason = if disable_after_s > 0 && report.failing_for.as_secs() >= disable_after_s {
            "failing"
        } else if report.attempt.verdict == Verdict::Gone {
            "gone"
        } else {
            return ControlFlow::Continue(());
        };
        (self.disable)(Arc::clone(&self.record), reason);
        ControlFlow::Break(())
    }
}

#[cfg(test)]
mod tests {
    use framegate_adaptor_api::adaptor::Adaptors;
    use framegate_adaptor_api::session::UnfinishedBudget;
    use framegate_adaptor_api::state::Views;
    use framegate_adaptor_api::webhook::Secret;
    use framegate_adaptor_api::{Authenticator, Credentials, HttpContext, LoginError, ServerState};
    use framegate_broker::{Broker, Config, ConsumerId, Position, Seq, lost_records};
    use framegate_storage::{Block, BlockFlags, ShardId, ShardStore};
    use framegate_storage_memory::MemoryStore;
    use futures_util::future::BoxFuture;

    use super::*;

    const DAY_MS: u64 = 86_400_000;

    struct DenyAll;

    impl Authenticator for DenyAll {
        fn authenticate<'a>(
            &'a self,
            _: &'a Credentials,
            _: bool,
        ) -> BoxFuture<'a, Result<Principal, LoginError>> {
            Box::pin(async { Err(LoginError::Refused) })
        }
    }

    /// Starts a broker whose log ends at `time_ms`, from which broker time continues.
    fn context_at(time_ms: u64) -> Arc<Context> {
        let store = Arc::new(MemoryStore::new());
        let claim = store.claim(ShardId(0), Box::new(drop)).unwrap();
        let records = vec![lost_records(1, 3).unwrap().into()];
        let block =
            Block { first: claim.next, count: 1, time_ms, records, sync: true, flags: BlockFlags::default() };
        store.append(&claim, block).unwrap();
        store.shutdown().unwrap();
        let vhost = Name::from_static("/");
        let config = Config { vhosts: vec![vhost.clone()], ..Config::default() };
        Arc::new(Context::new(&HttpContext {
            broker: Broker::start(store, config).unwrap(),
            authenticator: Arc::new(DenyAll),
            adaptors: Adaptors::collect().unwrap(),
            state: ServerState::default(),
            budget: UnfinishedBudget::default(),
            vhost,
            anonymous: false,
            settings: Arc::default(),
            message_bytes_max: 1 << 20,
            stopping: watch::channel(false).1,
            listener: Arc::default(),
            listeners: Arc::default(),
            views: Views::default(),
        }))
    }

    #[tokio::test]
    async fn event_age_and_secret_rotation_ignore_a_clock_step() {
        // The system clock has been set back by ten days.
        let broker_ms = now_ms() + 10 * DAY_MS;
        let secret = Secret::generate().unwrap().text();
        let record = json!({
            "id": "1", "version": 2, "owner": "ann", "created_ms": 0, "status": {"state": "active"},
            "previous": {"secret": secret, "until_ms": broker_ms - DAY_MS},
            "spec": {"config": {"topic": "t"}, "sink": "", "secret": secret, "retry": {"maxAgeMs": DAY_MS}},
        });
        let handler = SubscriptionHandler {
            context: context_at(broker_ms),
            codec: Codec::for_tests(),
            record: Arc::new(serde_json::from_value(record).unwrap()),
            filters: Filters::default(),
            history: Arc::default(),
            disable: Box::new(|_, _| {}),
        };
        let published_at = |time_ms| Delivery {
            consumer: ConsumerId(1),
            position: Position::Queue(Seq(1)),
            token: None,
            attempt: 1,
            redelivered: false,
            envelope: Envelope { time_ms, ..Envelope::default() },
            frame: Frame::build(FrameKind::Event, [("id", "1")], b"", &EVENT_LIMITS).unwrap(),
            origin: Origin { vhost: Name::default(), name: Name::default(), id: 0, seq: 0 },
        };
        assert!(!handler.is_expired(&published_at(broker_ms)));
        assert!(handler.is_expired(&published_at(broker_ms - 2 * DAY_MS)));
        assert!(matches!(handler.signature(), Signature::Standard(secrets) if secrets.len() == 1));
    }
}
