//! Per-server counters, exported as `framegate_cloudevents_<name>_total`.

use framegate_adaptor_api::state::Counter;

#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Topic events encoded for SSE. Subscribers with the same format share one encoding.
    pub(crate) sse_encoded: Counter,
    /// Topic events encoded for WebSocket. Subscribers share one encoding.
    pub(crate) ws_encoded: Counter,
    /// Events sent to topic subscribers.
    pub(crate) delivered: Counter,
    /// Messages that CloudEvents cannot represent.
    pub(crate) undeliverable: Counter,
    /// Outbound attributes that have no valid CloudEvents form.
    pub(crate) dropped_attributes: Counter,
    /// Published `source` and `dataschema` values with non-ASCII characters.
    pub(crate) iri_values: Counter,
    /// Ignored `ce-datacontenttype` headers.
    pub(crate) ignored_headers: Counter,
    /// Webhook delivery requests started.
    pub(crate) webhook_attempts: Counter,
    /// Events that a receiver accepted.
    pub(crate) webhook_delivered: Counter,
    /// Events scheduled for another attempt.
    pub(crate) webhook_retried: Counter,
    /// Events that became dead letters.
    pub(crate) webhook_rejected: Counter,
    /// Events that did not match a webhook's filters.
    pub(crate) webhook_filtered: Counter,
    /// Requests that the address filter blocked.
    pub(crate) webhook_refused_addresses: Counter,
    /// Failed requests that delayed further requests.
    pub(crate) webhook_throttled: Counter,
    /// Subscriptions that the server disabled.
    pub(crate) webhook_disabled: Counter,
    /// Handshakes that ended without consent.
    pub(crate) webhook_refused_handshakes: Counter,
}

impl Counters {
    pub(crate) const HELP: &[(&str, &str)] = &[
        ("sse_encoded", "Topic events encoded for SSE, once for each format"),
        ("ws_encoded", "Topic events encoded for WebSocket"),
        ("delivered", "Events sent to topic subscribers"),
        ("undeliverable", "Messages that CloudEvents cannot represent"),
        ("dropped_attributes", "Outbound attributes without a valid CloudEvents form"),
        ("iri_values", "Published source and dataschema values with non-ASCII characters"),
        ("ignored_headers", "Ignored ce-datacontenttype headers"),
        ("webhook_attempts", "Webhook delivery requests started"),
        ("webhook_delivered", "Events that a webhook receiver accepted"),
        ("webhook_retried", "Events scheduled for another webhook attempt"),
        ("webhook_rejected", "Webhook events that were dead-lettered or dropped"),
        ("webhook_filtered", "Events that did not match the filters of a webhook"),
        ("webhook_refused_addresses", "Webhook requests that the address filter blocked"),
        ("webhook_throttled", "Failed webhook requests that delayed further ones"),
        ("webhook_disabled", "Webhook subscriptions that the server disabled"),
        ("webhook_refused_handshakes", "Webhook handshakes that ended without consent"),
    ];

    pub(crate) fn snapshot(&self) -> Vec<(&'static str, u64)> {
        [
            ("sse_encoded", &self.sse_encoded),
            ("ws_encoded", &self.ws_encoded),
            ("delivered", &self.delivered),
            ("undeliverable", &self.undeliverable),
            ("dropped_attributes", &self.dropped_attributes),
            ("iri_values", &self.iri_values),
            ("ignored_headers", &self.ignored_headers),
            ("webhook_attempts", &self.webhook_attempts),
            ("webhook_delivered", &self.webhook_delivered),
            ("webhook_retried", &self.webhook_retried),
            ("webhook_rejected", &self.webhook_rejected),
            ("webhook_filtered", &self.webhook_filtered),
            ("webhook_refused_addresses", &self.webhook_refused_addresses),
            ("webhook_throttled", &self.webhook_throttled),
            ("webhook_disabled", &self.webhook_disabled),
            ("webhook_refused_handshakes", &self.webhook_refused_handshakes),
        ]
        .map(|(name, counter)| (name, counter.get()))
        .into()
    }
}
