//! Configures the shared webhook worker with EventMesh's request formats and retry rules.
//!
//! A status other than 2xx, or a `retCode` of 2 or 5, is retried after 1 to 16 seconds. The statuses 410 and
//! 415 dead-letter the event at once.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::metadata::TraceContext;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::webhook::{
    Endpoint, Handler, HttpClient, OwnerAccess, Payload, Report, RetryPolicy, Signature, Sink, Verdict,
    Worker,
};
use framegate_adaptor_api::{Client, HttpContext};
use framegate_broker::internal::Action;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{Delivery, Name, Principal};
use framegate_frame::names;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use tokio::task::AbortHandle;

use super::{BodyFormat, Webhook};
use crate::convert::{Converter, parse_accept};
use crate::format::{Format, is_marked_as_cloudevent};
use crate::limits::{HOOK_RESPONSE_BYTES_MAX, HOOK_WINDOW, RETRY_AFTER_MAX};
use crate::subscriptions::replies::ReplyRoutes;

/// The characters that are percent-encoded in a form.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'*');

/// Why the latest request of a subscription failed, if it did.
pub(super) type LastError = Arc<Mutex<Option<String>>>;

/// Starts the worker of a subscription.
pub(super) fn spawn(
    context: &HttpContext,
    http: &HttpClient,
    hook: &Arc<Webhook>,
    replies: &Arc<ReplyRoutes>,
    last_error: LastError,
) -> Result<(AbortHandle, OwnerAccess), Box<dyn Error>> {
    let group = hook.group()?;
    let topic = group.topic.clone();
    let vhost = context.vhost.clone();
    let may_read = move |login: &Principal| login.may(Action::KeepWebhook(&topic), &vhost);
    let access = OwnerAccess::of(context, &hook.owner, &format!("EventMesh webhook {}", hook.id), may_read);
    let endpoint = Endpoint::new(http.clone(), Sink::parse(&hook.target.url, true)?);
    let converter = Converter::new(&context.adaptors).with_accept(parse_accept(hook.accept.as_deref())?);
    let encoder = Encoder { hook: Arc::clone(hook), converter, replies: Arc::clone(replies), last_error };
    let worker = Worker::new(group, endpoint, retry_policy(&hook.format), encoder)
        .concurrency(HOOK_WINDOW)
        .owned_by(access.clone())
        .accept_existing_group();
    // The worker checks the owner's permission itself.
    let principal = Principal::unrestricted(Name::new(hook.owner.name())?)
        .with_account(hook.owner.account().unwrap_or(0));
    let client = Client { broker: context.broker.clone(), principal, vhost: context.vhost.clone() };
    let label = format!("eventmesh hook {}", hook.id);
    let task = task::spawn(worker.run(client, label, context.stopping.clone(), context.stopping.clone()));
    Ok((task.abort_handle(), access))
}

/// Returns a policy that only classifies responses. The consumer group provides the backoff and the attempt
/// limit.
fn retry_policy(format: &BodyFormat) -> RetryPolicy {
    let classify = |status| match status {
        200..=299 => Verdict::Delivered,
        410 | 415 => Verdict::Reject,
        _ => Verdict::Retry,
    };
    let policy =
        RetryPolicy::new(classify).retry_after(|status| matches!(status, 429 | 503), RETRY_AFTER_MAX);
    match format {
        BodyFormat::Form => policy.check_body(HOOK_RESPONSE_BYTES_MAX, classify_ret_code),
        BodyFormat::Event { .. } => policy,
    }
}

/// Classifies a response by the `retCode` in its body. Any other body counts as delivered.
fn classify_ret_code(body: &[u8]) -> Verdict {
    const RETRY: i64 = 2;
    const NOT_LISTENING: i64 = 5;
    match framegate_broker::json::parse::<Value>(body).unwrap_or_default()["retCode"].as_i64() {
        Some(RETRY | NOT_LISTENING) => Verdict::Retry,
        _ => Verdict::Delivered,
    }
}

struct Encoder {
    hook: Arc<Webhook>,
    converter: Converter,
    replies: Arc<ReplyRoutes>,
    last_error: LastError,
}

impl Encoder {
    fn event(&self, delivery: &Delivery) -> Option<Payload> {
        let headers = [
            ("content-type", "application/cloudevents+json"),
            ("x-em-timestamp", &now_ms().to_string()),
            ("x-em-delivery-id", &format!("{}-{}", delivery.origin.id, delivery.origin.seq)),
        ];
        let [head, tail] = self.converter.encode_split(delivery).ok()?;
        Some(payload(&headers, head)?.append(tail))
    }

    /// Returns the structured event, percent-encoded and in two parts, of which the second may be shared.
    fn form_event(&self, delivery: &Delivery) -> Option<[Bytes; 2]> {
        let escape = |json: &[u8]| Bytes::from(percent_encode(json, ESCAPED).to_string());
        let payloads = &self.converter.payloads;
        let [head, tail] = self.converter.encode_split(delivery).ok()?;
        let event = self.converter.convert(Format::CloudEvents, &delivery.frame);
        let media_type = event.attr(names::DATACONTENTTYPE).and_then(|text| text.split(';').next());
        let has_json_suffix =
            media_type.is_some_and(|text| text.trim().to_ascii_lowercase().ends_with("+json"));
        if !has_json_suffix || event.data().is_empty() {
            let tail = payloads.encode_shared(&tail, "eventmesh/form-event", || Some(escape(&tail)))?;
            return Some([escape(&head), tail]);
        }
        // With such a type, EventMesh's Go SDK fails to parse a JSON value in `data`. Every SDK reads base64.
        let json = [&head[..], &tail[..]].concat();
        let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(&json).ok()?;
        members.remove("data");
        members.remove("data_base64");
        let mut head = serde_json::to_vec(&members).ok()?;
        head.pop();
        head.extend_from_slice(br#","data_base64":""#);
        let data = self.converter.event_data(&event).ok()?;
        let encode = || Some(escape((STANDARD.encode(&data) + "\"}").as_bytes()));
        Some([escape(&head), payloads.encode_shared(&data, "eventmesh/form-base64", encode)?])
    }

    fn form(&self, delivery: &Delivery) -> Option<Payload> {
        let frame = self.converter.convert(Format::Mesh, &delivery.frame);
        let attribute = |name| frame.attr(name).filter(|value| !value.is_empty());
        let json = self.converter.encode(Format::Mesh, &delivery.envelope, &frame, &delivery.origin).ok()?;
        let FormMessage { body, properties } = serde_json::from_slice(&json).ok()?;
        let [head, tail] = if is_marked_as_cloudevent(&delivery.frame) {
            self.form_event(delivery)?
        } else {
            let escape = || Some(utf8_percent_encode(&body, ESCAPED).to_string().into());
            [Bytes::new(), self.converter.share_data(&frame, "eventmesh/form", escape)?]
        };
        let fields = encode_form(&[
            ("bizseqno", attribute("bizseqno").or_else(|| attribute(names::ID)).unwrap_or_default()),
            ("uniqueId", attribute("uniqueid").unwrap_or_default()),
            ("randomNo", &now_ms().to_string()),
            ("topic", &self.hook.topic),
            ("extFields", &Value::Object(properties).to_string()),
        ]);
        let headers = [
            ("content-type", "application/x-www-form-urlencoded"),
            // EventMesh's request codes for a push that expects a reply (106) and for one that does not.
            ("code", if self.hook.is_call { "106" } else { "105" }),
            ("language", "JAVA"),
            ("version", "1.0"),
            ("eventmeshcluster", "framegate"),
        ];
        let content = payload(&headers, Bytes::from_static(b"content="))?.append(head).append(tail);
        Some(content.append(format!("&{fields}").into()))
    }
}

/// The members of a MeshMessage that a form has.
#[derive(Deserialize)]
struct FormMessage {
    body: String,
    /// Unlike a `Value`, a `Map` of strings is safe to parse with any key.
    properties: Map<String, Value>,
}

impl Handler for Encoder {
    fn encode(&self, delivery: &Delivery) -> Option<Payload> {
        let mut payload = match self.hook.format {
            BodyFormat::Event { .. } => self.event(delivery),
            BodyFormat::Form => self.form(delivery),
        }?;
        self.replies.track(delivery);
        let event = self.converter.payloads.unwrap_event(&delivery.frame);
        if let Some(trace) = TraceContext::from_frame(&event, &self.converter.headers) {
            trace.write_http(&mut payload.headers);
        }
        Some(payload)
    }

    fn on_report(&self, report: &Report<'_>) -> ControlFlow<()> {
        *self.last_error.locked() = report.attempt.error();
        ControlFlow::Continue(())
    }

    fn signature(&self) -> Signature {
        match &self.hook.format {
            BodyFormat::Event { secret } => {
                Signature::hmac_hex(HeaderName::from_static("x-em-signature"), secret.as_deref())
            }
            BodyFormat::Form => Signature::None,
        }
    }
}

fn payload(headers: &[(&'static str, &str)], body: Bytes) -> Option<Payload> {
    let mut map = HeaderMap::new();
    for &(name, value) in headers {
        map.insert(name, HeaderValue::from_str(value).ok()?);
    }
    Some(Payload::new(map, body))
}

fn encode_form(fields: &[(&str, &str)]) -> String {
    let pair = |(name, value): &(&str, &str)| format!("{name}={}", utf8_percent_encode(value, ESCAPED));
    fields.iter().map(pair).collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use framegate_adaptor_api::http::Query;

    use super::*;

    #[test]
    fn form_round_trips() {
        let fields = [("topic", "a b"), ("content", "{\"é\":\"1&2=3+4\"}")];
        assert!(Query::from_form(encode_form(&fields).as_bytes()).iter().eq(fields));
    }
}
