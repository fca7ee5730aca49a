//! The part of a subscription's worker that filters and encodes events, and records its attempts.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::webhook::{Handler, Payload, Report, Signature, Verdict};
use framegate_adaptor_api::{Egress, metadata};
use framegate_broker::external::patterns_overlap;
use framegate_broker::internal::Action;
use framegate_broker::{DeathReason, Delivery, Envelope, Filter, Name, Outcome, Principal, Publish};

use super::attempts::{self, Attempt};
use super::delivery::{Dispatcher, count_error, explain_error, signature};
use super::event_ref::EventRef;
use super::history::History;
use super::payload::{self, Identity};
use super::record::Record;
use crate::codec::Codec;
use crate::filter::Filters;
use crate::http::Context;
use crate::http::problem::Problem;
use crate::source::group::member_filter;

/// Called with the reason when a worker's subscription must be disabled.
pub(super) type Disable = Box<dyn Fn(Arc<Record>, &'static str) + Send + Sync>;

/// Returns whether a login may read a topic by which an event matches `pattern`. It has several with AMQP's `CC`.
pub(super) fn may_read(login: &Principal, vhost: &Name, pattern: &str, event: &Envelope) -> bool {
    let mut topics = event.keys.iter().filter(|topic| patterns_overlap(pattern, topic));
    topics.any(|topic| login.may(Action::KeepWebhook(topic), vhost))
}

pub(super) struct SubscriptionHandler {
    context: Arc<Context>,
    dispatcher: Arc<Dispatcher>,
    codec: Arc<Codec>,
    record: Arc<Record>,
    filters: Filters,
    history: Arc<History>,
}

impl SubscriptionHandler {
    pub(super) fn new(
        dispatcher: Arc<Dispatcher>,
        record: Arc<Record>,
        history: Arc<History>,
    ) -> Result<Self, Problem> {
        let context = Arc::clone(&dispatcher.context);
        let codec = context.codec.with_accept(record.spec.accept()?);
        let filters = record.spec.filters()?;
        Ok(Self { context, dispatcher, codec, record, filters, history })
    }

    fn may_read(&self, delivery: &Delivery) -> bool {
        let http = &self.context.http;
        let pattern = &self.record.spec.config.topic;
        self.record
            .owner
            .is_authorized(http, &|login| may_read(login, &http.vhost, pattern, &delivery.envelope))
    }

    /// Iterates over a request's events, and what it meant for each.
    fn attempts(&self, report: &Report<'_>) -> impl Iterator<Item = (Identity, Attempt)> {
        let duration_ms = u64::try_from(report.attempt.duration.as_millis()).unwrap_or(u64::MAX);
        let at_ms = now_ms().saturating_sub(duration_ms);
        report.deliveries.iter().enumerate().map(move |(index, delivery)| {
            // The receiver knows a structured event that another protocol has carried by its own attributes.
            let frame = self.codec.unwrap_event(&delivery.frame);
            let event = Identity::of(Egress { frame: &frame, ..self.codec.delivery(delivery) });
            let attempt = Attempt {
                id: report.id.to_owned(),
                event_id: event.id.clone(),
                event_ref: EventRef::of(&delivery.origin),
                events: report.deliveries.len(),
                number: delivery.attempt,
                at_ms,
                duration_ms,
                response: report.attempt.status.as_ref().copied().map_err(explain_error),
                outcome: attempts::outcome(report, index),
            };
            (event, attempt)
        })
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

    fn record(&self, report: &Report<'_>) -> Vec<Publish> {
        if self.record.spec.attempt_topic.is_none() {
            return Vec::new();
        }
        let attempts = self.attempts(report).zip(report.deliveries).enumerate();
        let events = attempts.filter_map(|(index, ((event, attempt), delivery))| {
            let topic = metadata::topic(self.codec.delivery(delivery));
            attempt.event(&self.record, (&event, topic), &report.attempt.response, report.outcomes.get(index))
        });
        events.collect()
    }

    fn on_report(&self, report: &Report<'_>) -> ControlFlow<()> {
        if let Some((_, attempt)) = self.attempts(report).next() {
            self.dispatcher.histories.push(&self.history, attempt);
        }
        if let Err(error) = &report.attempt.status {
            count_error(&self.context, error);
        }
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
        (self.dispatcher.disable)(Arc::clone(&self.record), reason);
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
    use framegate_broker::{Broker, Config, ConsumerId, Origin, Position, Seq, lost_records};
    use framegate_frame::{Frame, FrameKind};
    use framegate_storage::{Block, BlockFlags, ShardId, ShardStore};
    use framegate_storage_memory::MemoryStore;
    use futures_util::future::BoxFuture;
    use serde_json::json;
    use tokio::sync::watch;

    use super::*;
    use crate::event::EVENT_LIMITS;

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
        let dispatcher = Arc::new(Dispatcher::new(context_at(broker_ms), 0, Box::new(|_, _| {})));
        let record = Arc::new(serde_json::from_value(record).unwrap());
        let handler = SubscriptionHandler::new(dispatcher, record, Arc::default()).unwrap();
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
