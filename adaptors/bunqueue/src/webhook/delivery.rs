//! Formats job events for webhooks and delivers them, with one task per webhook.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::webhook::{Endpoint, Payload, RetryPolicy, Signature, Verdict};
use framegate_broker::lock::LockExt as _;
use framegate_broker::{JobEvent, JobEventKind};
use futures_util::stream::{self, StreamExt as _};
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::Webhook;
use super::backlog::{BacklogBudget, WEBHOOK_BYTES_MAX};
use crate::codec::{JobCodec, Raw, to_json_lossy};
use crate::events::{Audience, Hub};
use crate::limits::{
    JSON_BYTES_MAX, WEBHOOK_ATTEMPTS_MAX, WEBHOOK_BACKLOG_MAX, WEBHOOK_REQUESTS_MAX, WEBHOOK_RETRY_DELAY,
};

const EVENT: HeaderName = HeaderName::from_static("x-webhook-event");
const TIMESTAMP: HeaderName = HeaderName::from_static("x-webhook-timestamp");
const SIGNATURE: HeaderName = HeaderName::from_static("x-webhook-signature");

/// A job event in webhook format, shared by all webhooks that receive it.
pub(super) struct Notification {
    pub(super) event: &'static str,
    payload: Payload,
    /// The event's space in the vhost's backlog, or `None` if that is full.
    permit: Option<OwnedSemaphorePermit>,
}

impl Notification {
    /// Returns `None` if webhooks cannot subscribe to this kind of event.
    pub(super) fn new(codec: &JobCodec, vhost_backlog: &BacklogBudget, event: &JobEvent) -> Option<Self> {
        let value = |bytes: &[u8]| Raw::parse(bytes).and_then(|raw| to_json_lossy(raw, JSON_BYTES_MAX));
        let mut extra_fields = Vec::new();
        let mut put = |name: &'static str, value: Option<String>| {
            extra_fields.extend(value.map(|value| (name, value)));
        };
        let name = match &event.kind {
            JobEventKind::Pushed => "job.pushed",
            JobEventKind::Pulled => "job.started",
            JobEventKind::Completed(result) => {
                put("data", result.as_deref().and_then(value));
                "job.completed"
            }
            JobEventKind::Failed { error, .. } => {
                put("data", event.frame.as_ref().and_then(|frame| value(&codec.data(frame).ok()?)));
                put("error", error.as_deref().map(|error| json!(error).to_string()));
                "job.failed"
            }
            JobEventKind::Progress(progress, _) => {
                put("progress", Some(json!(progress).to_string()));
                "job.progress"
            }
            _ => return None,
        };
        let id = event.id.as_deref().unwrap_or_default();
        let mut body =
            json!({"event": name, "timestamp": event.at_ms, "jobId": id, "queue": event.queue.as_str()})
                .to_string();
        // Appended as text, because a JSON tree of job data takes many times its size.
        for (name, value) in extra_fields {
            body.pop();
            body.extend([",\"", name, "\":", &value, "}"]);
        }
        let headers = HeaderMap::from_iter([
            (header::CONTENT_TYPE, HeaderValue::from_static("application/json")),
            (EVENT, HeaderValue::from_static(name)),
            (TIMESTAMP, HeaderValue::from(event.at_ms)),
        ]);
        Some(Self {
            event: name,
            permit: vhost_backlog.reserve(body.len()),
            payload: Payload::new(headers, body.into()),
        })
    }
}

/// A webhook's delivery counters since startup.
#[derive(Clone, Default)]
pub(crate) struct DeliveryStats {
    pub(super) last_success_ms: Option<u64>,
    pub(super) successes: u64,
    pub(super) failures: u64,
    pub(super) last_error: Option<String>,
}

/// The handle of a delivery task. After it is dropped, the task delivers the queued events and exits.
pub(super) struct DeliveryQueue {
    target: Arc<Target>,
    backlog: BacklogBudget,
    sender: mpsc::Sender<(Arc<Notification>, OwnedSemaphorePermit)>,
}

impl DeliveryQueue {
    pub(super) fn spawn(webhook: Webhook, endpoint: Endpoint, hub: Arc<Hub>) -> Self {
        let signature = Signature::hmac_hex(SIGNATURE, webhook.secret.as_deref());
        let classify =
            |status| if (200..300).contains(&status) { Verdict::Delivered } else { Verdict::Retry };
        let policy = RetryPolicy::new(classify)
            .delays([WEBHOOK_RETRY_DELAY, WEBHOOK_RETRY_DELAY * 2])
            .attempts_max(WEBHOOK_ATTEMPTS_MAX);
        let (stats, is_cancelled) = Default::default();
        let target = Arc::new(Target { webhook, endpoint, signature, policy, hub, stats, is_cancelled });
        let (sender, mut receiver) = mpsc::channel(WEBHOOK_BACKLOG_MAX);
        let queue =
            Self { target: Arc::clone(&target), backlog: BacklogBudget::new(WEBHOOK_BYTES_MAX), sender };
        let events = stream::poll_fn(move |cx| receiver.poll_recv(cx));
        task::spawn(events.for_each_concurrent(WEBHOOK_REQUESTS_MAX, move |(notification, permit)| {
            Arc::clone(&target).deliver(notification, permit)
        }));
        queue
    }

    /// Queues an event, or counts it as failed if a backlog is full.
    pub(super) fn push(&self, notification: &Arc<Notification>) {
        let permit =
            notification.permit.as_ref().and_then(|_| self.backlog.reserve(notification.payload.body.len()));
        if permit.is_none_or(|permit| self.sender.try_send((Arc::clone(notification), permit)).is_err()) {
            tracing::warn!(url = self.target.webhook.url, "job webhook backlog is full; dropping event");
            self.target.stats().failures += 1;
        }
    }

    /// Stops the task without delivering the queued events.
    pub(super) fn cancel(self) {
        self.target.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub(super) fn stats(&self) -> DeliveryStats {
        self.target.stats().clone()
    }
}

struct Target {
    webhook: Webhook,
    endpoint: Endpoint,
    signature: Signature,
    policy: RetryPolicy,
    hub: Arc<Hub>,
    stats: Mutex<DeliveryStats>,
    is_cancelled: AtomicBool,
}

impl Target {
    async fn deliver(self: Arc<Self>, notification: Arc<Notification>, _permit: OwnedSemaphorePermit) {
        let Self { webhook, endpoint, signature, policy, hub, .. } = &*self;
        let is_active = || !self.is_cancelled.load(Ordering::Relaxed);
        let delivery = endpoint.deliver(&notification.payload, signature, policy, is_active, |attempt| {
            self.stats().last_error = attempt.error();
        });
        let Some(verdict) = delivery.await else { return };
        let outcome = if verdict == Verdict::Delivered {
            let mut stats = self.stats();
            stats.successes += 1;
            stats.last_success_ms = Some(now_ms());
            "webhook:fired"
        } else {
            tracing::warn!(url = webhook.url, event = notification.event, "job webhook delivery failed");
            self.stats().failures += 1;
            "webhook:failed"
        };
        if hub.is_active() {
            let data = json!({"webhookId": webhook.id, "url": webhook.url, "event": notification.event});
            hub.emit_to(Audience::Webhook(Box::new(webhook.clone())), outcome, data);
        }
    }

    fn stats(&self) -> MutexGuard<'_, DeliveryStats> {
        self.stats.locked()
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::Name;

    use super::*;

    fn event(kind: JobEventKind) -> JobEvent {
        let queue = Name::from_static("mails");
        let id = Some(Arc::from("j1"));
        JobEvent { number: 1, kind, queue, id, at_ms: 1_700_000_000_000, frame: None }
    }

    #[test]
    fn body_describes_the_event() {
        let codec =
            JobCodec::new(&framegate_adaptor_api::adaptor::Adaptors::collect().unwrap(), &Default::default());
        let backlog = BacklogBudget::new(WEBHOOK_BYTES_MAX);
        let result = Some(bytes::Bytes::from_static(b"\x81\xA2ok\xC3"));
        let notification =
            Notification::new(&codec, &backlog, &event(JobEventKind::Completed(result))).unwrap();
        let body: serde_json::Value = serde_json::from_slice(&notification.payload.body).unwrap();
        let expected = json!({"event": "job.completed", "timestamp": 1_700_000_000_000_u64, "jobId": "j1", "queue": "mails", "data": {"ok": true}});
        assert_eq!(body, expected);
        assert!(Notification::new(&codec, &backlog, &event(JobEventKind::Paused)).is_none());
    }
}
