//! The client-supplied definition of a webhook subscription, and its validation.

use std::collections::BTreeMap;

use axum::http::{HeaderName, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::webhook::{Secret, Sink};
use framegate_broker::external::patterns_overlap;
use framegate_broker::internal::is_pattern;
use framegate_broker::limits::{RETRY_ATTEMPTS_MAX, RETRY_DELAY_MS_MAX};
use framegate_broker::{Access, BrokerError, GroupStart, Kind, Name, Principal};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::payload::Mode;
use super::policy::SCHEDULE_MS;
use crate::event::{HeaderEncoding, Location};
use crate::filter::Filters;
use crate::http::problem::Problem;
use crate::limits::{
    WEBHOOK_BATCH_MAX, WEBHOOK_BATCH_WAIT_MAX, WEBHOOK_HEADER_BYTES_MAX, WEBHOOK_HEADERS_MAX,
    WEBHOOK_INFLIGHT_DEFAULT, WEBHOOK_INFLIGHT_MAX, WEBHOOK_INFLIGHT_START_MAX, WEBHOOK_TYPES_MAX,
};
use crate::settings::{WebhookSettings, explain_refusal};
use crate::source::group::{START_POSITIONS, parse_start};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Delivers only events with this `source`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<String>,
    /// Delivers only events of these types. Empty means all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) types: Vec<String>,
    pub(crate) config: Config,
    /// Filters that must all match.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) filters: Vec<Value>,
    /// The receiver's URL.
    pub(crate) sink: String,
    /// Must be `HTTP`.
    #[serde(default = "default_protocol")]
    pub(crate) protocol: String,
    #[serde(default, rename = "protocolsettings", skip_serializing_if = "ProtocolSettings::is_default")]
    pub(crate) protocol_settings: ProtocolSettings,
    #[serde(default, rename = "sinkcredential", skip_serializing_if = "Option::is_none")]
    pub(crate) credential: Option<Credential>,
    #[serde(default)]
    pub(crate) mode: Mode,
    /// The representation of data. The default follows `prefer_json`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) accept: Option<String>,
    #[serde(default = "default_batch", rename = "maxBatch")]
    pub(crate) batch_max: u32,
    /// How long a partial batch waits for more events.
    #[serde(default, rename = "maxWaitMs")]
    pub(crate) batch_wait_ms: u64,
    /// The maximum number of concurrent requests. Releases up to 0.1.4 always store it, and read its absence as 4.
    #[serde(default, rename = "maxInflight", skip_serializing_if = "Option::is_none")]
    pub(crate) inflight_max: Option<u32>,
    /// Whether an event waits until the previous one with its `partitionkey` is settled. Releases up to 0.1.4 cannot
    /// read a record with this member, so it is stored only if set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ordered: bool,
    #[serde(default)]
    pub(crate) retry: Retry,
    #[serde(default, rename = "deadLetterTopic", skip_serializing_if = "Option::is_none")]
    pub(crate) dead_letter_topic: Option<String>,
    /// The topic that receives an event for each attempt. Like `ordered`, it is stored only if set.
    #[serde(default, rename = "attemptTopic", skip_serializing_if = "Option::is_none")]
    pub(crate) attempt_topic: Option<String>,
    /// The signing secret, which is generated if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<String>,
    /// Requests per minute to request in the handshake.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rate: Option<u32>,
    /// Whether to perform the handshake. May be false only if the configuration allows it.
    #[serde(default = "default_handshake")]
    pub(crate) handshake: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    /// A topic or a pattern.
    pub(crate) topic: String,
    /// The start position in the topic.
    #[serde(default = "default_start")]
    pub(crate) from: String,
}

impl Config {
    pub(crate) fn is_pattern(&self) -> bool {
        is_pattern(&self.topic)
    }

    fn check(&self) -> Result<(), Problem> {
        Name::topic_or_pattern(&self.topic)
            .map_err(|error| invalid_member("config/topic", &error.to_string()))?;
        if self.is_pattern() && parse_start(&self.from) != Some(GroupStart::Latest) {
            return Err(invalid_member("config/from", "must be latest for a pattern"));
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ProtocolSettings {
    pub(crate) headers: BTreeMap<String, String>,
    /// Must be `POST`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) method: Option<String>,
    #[serde(rename = "headerEncoding")]
    pub(crate) header_encoding: HeaderEncoding,
}

impl ProtocolSettings {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Credentials for the receiver.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "credentialtype", deny_unknown_fields)]
pub(crate) enum Credential {
    /// Basic authentication.
    #[serde(rename = "PLAIN")]
    Plain { identifier: String, secret: String },
    /// A bearer token.
    #[serde(rename = "ACCESSTOKEN")]
    AccessToken { accesstoken: String },
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(credential)")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Retry {
    /// The maximum number of attempts, including the first.
    #[serde(rename = "maxAttempts")]
    pub(crate) attempts_max: u32,
    /// Delays between attempts. The last one repeats.
    #[serde(rename = "scheduleMs")]
    pub(crate) schedule_ms: Vec<u64>,
    /// The age after which an event is no longer retried.
    #[serde(rename = "maxAgeMs", skip_serializing_if = "Option::is_none")]
    pub(crate) age_ms_max: Option<u64>,
    #[serde(rename = "clientErrors")]
    pub(crate) client_errors: ClientErrors,
}

/// How to handle a response that rejects the event, which covers most statuses from 300 to 499.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ClientErrors {
    /// Dead-letters the event immediately.
    Reject,
    #[default]
    Retry,
}

impl Default for Retry {
    fn default() -> Self {
        Self {
            attempts_max: SCHEDULE_MS.len() as u32 + 1,
            schedule_ms: SCHEDULE_MS.to_vec(),
            age_ms_max: None,
            client_errors: ClientErrors::default(),
        }
    }
}

fn default_protocol() -> String {
    "HTTP".to_owned()
}

fn default_start() -> String {
    "latest".to_owned()
}

const fn default_batch() -> u32 {
    100
}

const fn default_handshake() -> bool {
    true
}

/// Returns whether a header is set by the server or controls the connection.
fn is_reserved(name: &str) -> bool {
    const RESERVED: [&str; 12] = [
        "authorization",
        "connection",
        "content-length",
        "content-type",
        "expect",
        "host",
        "keep-alive",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
    ];
    RESERVED.contains(&name) || ["ce-", "webhook-"].iter().any(|prefix| name.starts_with(prefix))
}

/// Accepts only printable ASCII within the length limit.
fn header_value(text: &str) -> Option<HeaderValue> {
    let is_plain =
        text.len() <= WEBHOOK_HEADER_BYTES_MAX && text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    HeaderValue::try_from(text).ok().filter(|_| is_plain)
}

fn invalid_member(member: &str, detail: &str) -> Problem {
    Problem::at(Location::Pointer(format!("/{member}")), detail)
}

impl Spec {
    /// Parses and validates a spec.
    pub(crate) fn read(json: Value, settings: &WebhookSettings) -> Result<Self, Problem> {
        // Serde would accept an array as the fields of a struct.
        let objects = ["", "/config", "/protocolsettings", "/sinkcredential", "/retry"];
        if let Some(pointer) =
            objects.into_iter().find(|pointer| json.pointer(pointer).is_some_and(Value::is_array))
        {
            return Err(Problem::at(Location::Pointer(pointer.to_owned()), "is not an object"));
        }
        let spec: Self = serde_json::from_value(json)
            .map_err(|error| Problem::new(400, "bad_request", format!("invalid subscription: {error}")))?;
        spec.check(settings)?;
        Ok(spec)
    }

    fn check(&self, settings: &WebhookSettings) -> Result<(), Problem> {
        self.config.check()?;
        self.start()?;
        self.accept()?;
        let sink = self.sink(settings)?;
        if let Some(address) = sink.address() {
            settings
                .address_filter()
                .check(address)
                .map_err(|error| invalid_member("sink", &explain_refusal(error)))?;
        }
        for (member, topic) in self.target_topics() {
            Name::topic(topic).map_err(|error| invalid_member(member, &error.to_string()))?;
            if patterns_overlap(&self.config.topic, topic) {
                return Err(invalid_member(member, "must differ from the subscription's topics"));
            }
        }
        if self.protocol != "HTTP" {
            return Err(invalid_member("protocol", "must be HTTP"));
        }
        if self.protocol_settings.method.as_deref().is_some_and(|method| method != "POST") {
            return Err(invalid_member("protocolsettings/method", "must be POST"));
        }
        self.headers()?;
        self.authorization()?;
        self.filters()?;
        if let Some(secret) = &self.secret {
            Secret::parse(secret).map_err(|detail| invalid_member("secret", detail))?;
        }
        if !self.handshake && settings.handshake_required {
            return Err(invalid_member(
                "handshake",
                "is required by protocols.cloudevents.webhooks.handshake_required",
            ));
        }
        self.check_numbers()
    }

    /// Returns the topics that the subscription publishes to, with their members.
    fn target_topics(&self) -> impl Iterator<Item = (&'static str, &str)> {
        [("deadLetterTopic", &self.dead_letter_topic), ("attemptTopic", &self.attempt_topic)]
            .into_iter()
            .filter_map(|(member, topic)| Some((member, topic.as_deref()?)))
    }

    /// Returns whether the source is a pattern that may match topics which the user cannot read.
    pub(crate) fn may_skip_topics(&self, user: &Principal, vhost: &Name) -> bool {
        Name::declared(&self.config.topic).is_ok_and(|source| {
            source.contains(['*', '#']) && user.check_whole_pattern(&source, vhost).is_err()
        })
    }

    /// Requires read permission on the topic, or on some topic of the pattern, and write permission on the
    /// topics for dead letters and attempts.
    pub(crate) fn check_permissions(&self, user: &Principal, vhost: &Name) -> Result<(), BrokerError> {
        let has_partial_rights = user.has_partial_rights();
        let user = user.service_rights();
        let source = Name::declared(&self.config.topic)?;
        if source.contains(['*', '#']) {
            user.check_patterns(std::slice::from_ref(&source), vhost)?;
            // The worker's check of each event is not enough in two cases: it knows the owner but not the token, and the
            // broker dead-letters expired events without it.
            if has_partial_rights || self.dead_letter_topic.is_some() {
                user.check_whole_pattern(&source, vhost)?;
            }
        } else {
            user.check(Access::Read, Kind::Topic, &source, vhost)?;
        }
        self.target_topics()
            .try_for_each(|(_, topic)| user.check(Access::Write, Kind::Topic, &Name::topic(topic)?, vhost))
    }

    /// Refuses a member that would have no effect, unless the stored definition `old` has it already.
    pub(crate) fn check_effect(&self, old: Option<&Self>) -> Result<(), Problem> {
        let is_new = |has: fn(&Self) -> bool| has(self) && !old.is_some_and(has);
        let is_batched = self.mode == Mode::Batched;
        if !is_batched && is_new(|spec| spec.batch_max != default_batch()) {
            return Err(invalid_member("maxBatch", "requires the mode batched"));
        }
        if !is_batched && is_new(|spec| spec.batch_wait_ms > 0) {
            return Err(invalid_member("maxWaitMs", "requires the mode batched"));
        }
        if self.mode != Mode::Binary
            && is_new(|spec| spec.protocol_settings.header_encoding == HeaderEncoding::None)
        {
            return Err(invalid_member("protocolsettings/headerEncoding", "requires the mode binary"));
        }
        if is_new(|spec| {
            spec.protocol_settings.headers.keys().any(|name| name.eq_ignore_ascii_case("user-agent"))
        }) {
            return Err(invalid_member("protocolsettings/headers/User-Agent", "is reserved"));
        }
        Ok(())
    }

    fn check_numbers(&self) -> Result<(), Problem> {
        let range = |member: &str, value: u64, from: u64, to: u64| {
            let detail =
                || invalid_member(member, &format!("has invalid value {value}: expected {from} to {to}"));
            if (from..=to).contains(&value) { Ok(()) } else { Err(detail()) }
        };
        range("maxBatch", self.batch_max.into(), 1, WEBHOOK_BATCH_MAX.into())?;
        range("maxWaitMs", self.batch_wait_ms, 0, WEBHOOK_BATCH_WAIT_MAX.as_millis() as u64)?;
        range("maxInflight", self.inflight_max.unwrap_or(1).into(), 1, WEBHOOK_INFLIGHT_MAX.into())?;
        range("rate", self.rate.unwrap_or(1).into(), 1, 1_000_000)?;
        range("retry/maxAttempts", self.retry.attempts_max.into(), 1, RETRY_ATTEMPTS_MAX.into())?;
        range("retry/maxAgeMs", self.retry.age_ms_max.unwrap_or(1), 1, 10 * RETRY_DELAY_MS_MAX)?;
        range("retry/scheduleMs", self.retry.schedule_ms.len() as u64, 1, RETRY_ATTEMPTS_MAX.into())?;
        for ms in &self.retry.schedule_ms {
            range("retry/scheduleMs", *ms, 1, RETRY_DELAY_MS_MAX)?;
        }
        Ok(())
    }

    /// Returns the bounds within which the number of concurrent requests adapts to the receiver.
    pub(crate) fn concurrency(&self) -> (u32, u32) {
        match self.inflight_max {
            Some(max) => (max.min(WEBHOOK_INFLIGHT_START_MAX), max),
            None if self.ordered => (WEBHOOK_INFLIGHT_DEFAULT, WEBHOOK_INFLIGHT_DEFAULT),
            None => (WEBHOOK_INFLIGHT_DEFAULT, WEBHOOK_INFLIGHT_MAX),
        }
    }

    pub(crate) fn sink(&self, settings: &WebhookSettings) -> Result<Sink, Problem> {
        Sink::parse(&self.sink, settings.plain_http).map_err(|detail| {
            // Several protocols share the parser, which therefore cannot name their whole key.
            invalid_member("sink", &detail.replace("webhooks.", "protocols.cloudevents.webhooks."))
        })
    }

    pub(crate) fn accept(&self) -> Result<Accept, Problem> {
        self.accept
            .as_deref()
            .map_or(Ok(Accept::Default), str::parse)
            .map_err(|error| invalid_member("accept", &format!("has an {error}")))
    }

    pub(crate) fn start(&self) -> Result<GroupStart, Problem> {
        parse_start(&self.config.from)
            .ok_or_else(|| invalid_member("config/from", &format!("must be {START_POSITIONS}")))
    }

    /// Returns the custom request headers.
    pub(crate) fn headers(&self) -> Result<Vec<(HeaderName, HeaderValue)>, Problem> {
        let custom = &self.protocol_settings.headers;
        let invalid =
            |name: &str, detail| invalid_member(&format!("protocolsettings/headers/{name}"), detail);
        if custom.len() > WEBHOOK_HEADERS_MAX {
            return Err(invalid_member("protocolsettings/headers", "has more than 32 members"));
        }
        custom
            .iter()
            .map(|(name, value)| {
                let header = HeaderName::try_from(name.as_str())
                    .map_err(|_| invalid(name, "is not a valid header name"))?;
                if is_reserved(header.as_str()) {
                    return Err(invalid(name, "is reserved"));
                }
                let value = header_value(value)
                    .ok_or_else(|| invalid(name, "must be at most 4096 bytes of printable ASCII"))?;
                Ok((header, value))
            })
            .collect()
    }

    /// Returns the `Authorization` header.
    pub(crate) fn authorization(&self) -> Result<Option<HeaderValue>, Problem> {
        let Some(credential) = &self.credential else { return Ok(None) };
        let text = match credential {
            Credential::Plain { identifier, .. } if identifier.contains(':') => {
                return Err(invalid_member("sinkcredential/identifier", "must not contain a colon"));
            }
            Credential::Plain { identifier, secret } => {
                format!("Basic {}", STANDARD.encode(format!("{identifier}:{secret}")))
            }
            Credential::AccessToken { accesstoken } => format!("Bearer {accesstoken}"),
        };
        let mut value = header_value(&text).ok_or_else(|| {
            invalid_member("sinkcredential", "must be printable ASCII and fit in a header of 4096 bytes")
        })?;
        value.set_sensitive(true);
        Ok(Some(value))
    }

    /// Combines `source`, `types` and `filters`.
    pub(crate) fn filters(&self) -> Result<Filters, Problem> {
        let mut all = Vec::new();
        if self.types.len() > WEBHOOK_TYPES_MAX {
            return Err(invalid_member("types", "has more than 50 members"));
        }
        if self.types.iter().any(String::is_empty) || self.source.as_ref().is_some_and(String::is_empty) {
            return Err(invalid_member("types", "and source must not contain an empty string"));
        }
        // The client's filters are first parsed alone, so that error pointers match the request.
        Filters::parse(&Value::Array(self.filters.clone()))
            .map_err(|error| invalid_member(&format!("filters{}", error.pointer), &error.detail))?;
        if let Some(source) = &self.source {
            all.push(json!({"exact": {"source": source}}));
        }
        if !self.types.is_empty() {
            let types = self.types.iter().map(|text| json!({"exact": {"type": text}}));
            all.push(json!({"any": types.collect::<Vec<_>>()}));
        }
        all.extend(self.filters.iter().cloned());
        let filters =
            Filters::parse(&Value::Array(all)).map_err(|error| invalid_member("filters", &error.detail))?;
        Ok(filters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> WebhookSettings {
        WebhookSettings::default()
    }

    fn base() -> Value {
        json!({"config": {"topic": "orders"}, "sink": "https://hooks.example/in"})
    }

    fn read(members: &Value) -> Result<Spec, Problem> {
        let mut document = base();
        for (name, value) in members.as_object().unwrap() {
            document[name] = value.clone();
        }
        Spec::read(document, &settings())
    }

    #[test]
    fn minimal_spec_gets_the_defaults() {
        let spec = read(&json!({})).unwrap();
        assert_eq!((spec.mode, spec.inflight_max, spec.handshake), (Mode::Structured, None, true));
        assert_eq!((spec.retry.attempts_max, spec.start().unwrap()), (10, GroupStart::Latest));
        assert!(spec.filters().unwrap().is_empty());
        assert_eq!(serde_json::to_value(&spec).unwrap().get("ordered"), None);
        assert_eq!(Spec::read(serde_json::to_value(&spec).unwrap(), &settings()).unwrap(), spec);
    }

    #[test]
    fn parses_every_member() {
        let spec = read(&json!({
            "source": "/s", "types": ["a", "b"], "filters": [{"exact": {"subject": "x"}}], "protocol": "HTTP",
            "config": {"topic": "t", "from": "2026-01-01T00:00:00Z"},
            "protocolsettings": {"headers": {"X-Team": "7"}, "method": "POST", "headerEncoding": "none"},
            "sinkcredential": {"credentialtype": "PLAIN", "identifier": "u", "secret": "p"},
            "mode": "batched", "maxBatch": 5, "maxWaitMs": 100, "maxInflight": 1, "deadLetterTopic": "dead",
            "ordered": true,
            "retry": {"maxAttempts": 3, "scheduleMs": [1, 2], "maxAgeMs": 1000, "clientErrors": "retry"},
            "secret": "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "rate": 60, "handshake": true,
        }))
        .unwrap();
        assert_eq!(spec.authorization().unwrap().unwrap(), "Basic dTpw");
        assert_eq!(spec.headers().unwrap()[0].0, "x-team");
        assert_eq!(spec.start().unwrap(), GroupStart::Time(1_767_225_600_000));
        assert!(!spec.filters().unwrap().is_empty());
        assert_eq!(Spec::read(serde_json::to_value(&spec).unwrap(), &settings()).unwrap(), spec);
        let token = json!({"sinkcredential": {"credentialtype": "ACCESSTOKEN", "accesstoken": "abc"}});
        assert_eq!(read(&token).unwrap().authorization().unwrap().unwrap(), "Bearer abc");
    }

    #[test]
    fn invalid_members_are_reported_with_their_pointer() {
        for (members, pointer) in [
            (json!({"config": {"topic": "a*"}}), "/config/topic"),
            (json!({"config": {"topic": "a.*", "from": "earliest"}}), "/config/from"),
            (json!({"config": {"topic": "a.*"}, "deadLetterTopic": "a.dead"}), "/deadLetterTopic"),
            (json!({"config": {"topic": "t", "from": "yesterday"}}), "/config/from"),
            (json!({"sink": "http://a.example/"}), "/sink"),
            (json!({"sink": "https://127.0.0.1/"}), "/sink"),
            (json!({"sink": "https://10.0.0.1/"}), "/sink"),
            (json!({"sink": "https://169.254.0.1/"}), "/sink"),
            (json!({"sink": "https://[::1]/"}), "/sink"),
            (json!({"sink": "https://[fd00::1]/"}), "/sink"),
            (json!({"sink": "https://0.0.0.0/"}), "/sink"),
            (json!({"sink": "https://[::ffff:10.0.0.1]/"}), "/sink"),
            (json!({"deadLetterTopic": "orders"}), "/deadLetterTopic"),
            (json!({"attemptTopic": "orders"}), "/attemptTopic"),
            (json!({"attemptTopic": "a.*"}), "/attemptTopic"),
            (json!({"protocol": "MQTT"}), "/protocol"),
            (json!({"protocolsettings": {"method": "PUT"}}), "/protocolsettings/method"),
            (json!({"protocolsettings": {"headers": {"Host": "x"}}}), "/protocolsettings/headers/Host"),
            (
                json!({"protocolsettings": {"headers": {"webhook-id": "x"}}}),
                "/protocolsettings/headers/webhook-id",
            ),
            (json!({"protocolsettings": {"headers": {"a": "x\r\ny"}}}), "/protocolsettings/headers/a"),
            (json!({"protocolsettings": {"headers": {"a": "é"}}}), "/protocolsettings/headers/a"),
            (
                json!({"sinkcredential": {"credentialtype": "ACCESSTOKEN", "accesstoken": "a\nb"}}),
                "/sinkcredential",
            ),
            (json!({"sinkcredential": ["ACCESSTOKEN", "abc"]}), "/sinkcredential"),
            (json!({"config": ["t", "latest"]}), "/config"),
            (json!({"retry": [3, [1]]}), "/retry"),
            (json!({"filters": [{"sql": "("}]}), "/filters/0/sql"),
            (json!({"secret": "whsec_AAAA"}), "/secret"),
            (json!({"handshake": false}), "/handshake"),
            (json!({"accept": "xml"}), "/accept"),
            (json!({"maxBatch": 0}), "/maxBatch"),
            (json!({"maxInflight": 257}), "/maxInflight"),
            (json!({"maxWaitMs": 60_001}), "/maxWaitMs"),
            (json!({"rate": 0}), "/rate"),
            (json!({"retry": {"maxAttempts": 0}}), "/retry/maxAttempts"),
            (json!({"retry": {"scheduleMs": []}}), "/retry/scheduleMs"),
            (json!({"retry": {"scheduleMs": [0]}}), "/retry/scheduleMs"),
            (json!({"types": [""]}), "/types"),
        ] {
            let problem = read(&members).unwrap_err();
            assert_eq!((problem.status, problem.violations.len()), (400, 1), "{members}");
            assert_eq!(problem.violations[0].location, Location::Pointer(pointer.to_owned()), "{members}");
        }
        for members in [json!({"mode": "x"}), json!({"color": 1}), json!({"config": {}}), json!({"sink": 1})]
        {
            assert_eq!(read(&members).unwrap_err().status, 400, "{members}");
        }
    }
}
