//! Sends an app's webhooks.
//!
//! Each receiver gets one request at a time, so events arrive in order. With batching, a request has the events that
//! have waited meanwhile. Events wait in memory, like the subscriptions that they describe.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_adaptor_api::axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::state::Counter;
use framegate_adaptor_api::tokio::sync::Notify;
use framegate_adaptor_api::tokio::task::AbortHandle;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::webhook::{
    AddressFilter, Attempt, Endpoint, HttpClient, Payload, RetryPolicy, Signature, Verdict,
};
use framegate_adaptor_api::{
    AdaptError, FrameAdaptor, HttpContext, Inbound, ServerState, WireRef, payload, tokio, tracing,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::adaptor::Head;
use crate::channel::ChannelKind;
use crate::limits::{WEBHOOK_ATTEMPTS_MAX, WEBHOOK_BACKLOG_BYTES_MAX, WEBHOOK_BATCH_BYTES, WEBHOOK_TIMEOUT};
use crate::settings::{AppSettings, WebhookSettings};

const DROPPED: &str = "webhook_events_dropped";
pub(crate) const COUNTER_HELP: &[(&str, &str)] =
    &[(DROPPED, "Webhook events that were dropped because the receiver was too slow or kept failing.")];

#[derive(Default)]
struct DroppedEvents(Counter);

pub(crate) fn counters(state: &ServerState) -> Vec<(&'static str, u64)> {
    vec![(DROPPED, state.get::<DroppedEvents>().0.get())]
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EventKind {
    ChannelOccupied,
    ChannelVacated,
    MemberAdded,
    MemberRemoved,
    ClientEvent,
    CacheMiss,
}

/// An event that a client has sent to the other subscribers of a channel.
#[derive(Serialize, Deserialize)]
pub(crate) struct ClientEvent {
    pub(crate) channel: String,
    pub(crate) topic: String,
    pub(crate) name: String,
    pub(crate) data: String,
    pub(crate) socket_id: String,
    pub(crate) user_id: Option<String>,
}

impl ClientEvent {
    pub(crate) fn decode(&self, adaptor: &dyn FrameAdaptor) -> Result<Inbound, AdaptError> {
        let head = Head::new(&self.name, Some(&self.socket_id), self.user_id.as_deref()).encode();
        adaptor.decode(WireRef::new(&head, self.data.as_bytes()))
    }
}

pub(crate) struct Webhooks {
    webhooks: Vec<Arc<Webhook>>,
    tasks: Mutex<Vec<AbortHandle>>,
}

impl Webhooks {
    pub(crate) fn new(app: &AppSettings, state: &ServerState) -> Self {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(payload::JSON));
        headers.insert("x-pusher-key", HeaderValue::from_str(&app.key).expect("a validated key is ASCII"));
        let signature = Signature::hmac_hex(HeaderName::from_static("x-pusher-signature"), Some(&app.secret));
        let webhooks = app.webhooks.iter().map(|settings| Webhook {
            settings: settings.clone(),
            headers: headers.clone(),
            signature: signature.clone(),
            batch_bytes: if app.batch_webhooks { WEBHOOK_BATCH_BYTES } else { 1 },
            backlog: Mutex::default(),
            has_events: Notify::new(),
            dropped: state.get(),
            log_limit: LogLimit::default(),
        });
        Self { webhooks: webhooks.map(Arc::new).collect(), tasks: Mutex::default() }
    }

    /// Starts a task for each receiver.
    pub(crate) fn start(&self, context: &HttpContext) {
        for webhook in &self.webhooks {
            // Only administrators set these URLs, and the backend usually has a private address.
            let networks = ["0.0.0.0/0", "::/0"].into_iter().filter_map(|network| network.parse().ok());
            // Pusher's PHP library finds the signature headers only in title case.
            let client =
                HttpClient::for_server(context, AddressFilter::new(networks.collect()), WEBHOOK_TIMEOUT)
                    .with_title_case_headers();
            let webhook = Arc::clone(webhook);
            let mut stopping = context.stopping.clone();
            let task = tokio::spawn(async move {
                // A stopping node does not report that its clients leave. That report could arrive after the next
                // owner has reported their return.
                tokio::select! {
                    biased;
                    _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
                    () = Box::pin(webhook.run(client)) => {}
                }
            });
            self.tasks.locked().push(task.abort_handle());
        }
    }

    /// Discards the waiting and later events, as a stopping node does.
    pub(crate) fn stop(&self) {
        self.tasks.locked().iter().for_each(AbortHandle::abort);
    }

    /// Queues an event for the receivers that want it. `fields` without a value are left out.
    pub(crate) fn send(&self, kind: EventKind, channel: &str, fields: &[(&str, Option<&str>)]) {
        for webhook in self.receivers_of(kind) {
            let mut event = json!({"name": kind, "channel": channel});
            for (name, value) in fields.iter().filter(|(_, value)| value.is_some()) {
                event[*name] = json!(value);
            }
            if webhook.backlog.locked().push(event.to_string(), kind, ChannelKind::of(channel)) {
                webhook.has_events.notify_one();
            } else {
                webhook.drop_event("an event was dropped, because too many are waiting");
            }
        }
    }

    pub(crate) fn send_client_event(&self, event: &ClientEvent) {
        let fields = [
            ("event", Some(event.name.as_str())),
            ("data", Some(event.data.as_str())),
            ("socket_id", Some(event.socket_id.as_str())),
            ("user_id", event.user_id.as_deref()),
        ];
        self.send(EventKind::ClientEvent, &event.channel, &fields);
    }

    /// Calls `report` if a receiver wants the event, and counts a loss if that returns `false`.
    pub(crate) fn report_with(&self, kind: EventKind, report: impl FnOnce() -> bool) {
        if self.receivers_of(kind).next().is_some() && !report() {
            for webhook in self.receivers_of(kind) {
                webhook.drop_event("an event was dropped, because it cannot be passed to the shard's owner");
            }
        }
    }

    fn receivers_of(&self, kind: EventKind) -> impl Iterator<Item = &Arc<Webhook>> {
        self.webhooks.iter().filter(move |webhook| {
            webhook.settings.events.as_ref().is_none_or(|wanted| wanted.contains(&kind))
        })
    }
}

#[derive(Default)]
struct Backlog {
    events: VecDeque<Box<str>>,
    bytes: usize,
}

impl Backlog {
    /// Returns `false` if there is no room. Anyone can occupy public channels, and one member can send many client
    /// events, so both leave room for the other events.
    fn push(&mut self, event: String, kind: EventKind, channel: ChannelKind) -> bool {
        let max = match (kind, channel) {
            (_, ChannelKind::Public) => WEBHOOK_BACKLOG_BYTES_MAX / 2,
            (EventKind::ClientEvent, _) => WEBHOOK_BACKLOG_BYTES_MAX / 4 * 3,
            _ => WEBHOOK_BACKLOG_BYTES_MAX,
        };
        if self.bytes + event.len() > max {
            return false;
        }
        self.bytes += event.len();
        self.events.push_back(event.into());
        true
    }

    fn take_batch(&mut self, batch_bytes: usize) -> Vec<Box<str>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < batch_bytes
            && let Some(event) = self.events.pop_front()
        {
            bytes += event.len();
            batch.push(event);
        }
        self.bytes -= bytes;
        batch
    }
}

struct Webhook {
    settings: WebhookSettings,
    headers: HeaderMap,
    signature: Signature,
    /// The size at which a request takes no further event.
    batch_bytes: usize,
    backlog: Mutex<Backlog>,
    has_events: Notify,
    dropped: Arc<DroppedEvents>,
    log_limit: LogLimit,
}

impl Webhook {
    async fn run(&self, client: HttpClient) {
        let endpoint = Endpoint::new(client, self.settings.url.clone());
        let policy =
            RetryPolicy::new(
                |status| if (200..300).contains(&status) { Verdict::Delivered } else { Verdict::Retry },
            )
            .delays([1, 2, 4, 8, 15, 30, 60].map(Duration::from_secs))
            .attempts_max(WEBHOOK_ATTEMPTS_MAX);
        let on_attempt = |attempt: &Attempt| {
            if let Some(error) = attempt.error() {
                self.warn(&error);
            }
        };
        loop {
            let events = self.backlog.locked().take_batch(self.batch_bytes);
            if events.is_empty() {
                self.has_events.notified().await;
                continue;
            }
            let body = format!(r#"{{"time_ms":{},"events":[{}]}}"#, now_ms(), events.join(","));
            let request = Payload::new(self.headers.clone(), body.into());
            let verdict = endpoint.deliver(&request, &self.signature, &policy, || true, on_attempt).await;
            if verdict != Some(Verdict::Delivered) {
                self.dropped.0.add(events.len() as u64);
                self.warn("events were dropped after the last attempt");
            }
        }
    }

    fn drop_event(&self, reason: &str) {
        self.dropped.0.increment();
        self.warn(reason);
    }

    fn warn(&self, reason: &str) {
        if let Some(suppressed) = self.log_limit.acquire() {
            // The rest of the URL may contain a secret.
            let host = self.settings.url.authority.as_str();
            tracing::warn!(host, reason, suppressed, "a Pusher webhook failed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_channels_and_client_events_leave_room_in_the_backlog() {
        let mut backlog = Backlog::default();
        let quarter = || "x".repeat(WEBHOOK_BACKLOG_BYTES_MAX / 4);
        for (kind, channel, accepted) in [
            (EventKind::ChannelOccupied, ChannelKind::Public, 2),
            (EventKind::ClientEvent, ChannelKind::Presence, 1),
            (EventKind::MemberRemoved, ChannelKind::Presence, 1),
        ] {
            assert_eq!((0..3).filter(|_| backlog.push(quarter(), kind, channel)).count(), accepted);
        }
        assert_eq!(backlog.take_batch(WEBHOOK_BATCH_BYTES).len(), 1);
        assert!(backlog.push(quarter(), EventKind::MemberRemoved, ChannelKind::Presence));
    }
}
