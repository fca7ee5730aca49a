//! Converts between JSON headers and the broker's protocol-neutral header values.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use framegate_adaptor_api::metadata::EventHeaders;
use framegate_adaptor_api::msgpack::replace_lone_surrogates;
use framegate_broker::{Death, DeathReason, HeaderValue, JSON_HEADER_PREFIX};
use framegate_frame::names::FRAMEGATEUSER;
use framegate_frame::{Frame, unescape_bytes};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::commands::Dialect;
use crate::json::{self, JsonType, Object};

/// Name of the adaptor; its private attribute is `~messagex`.
pub(crate) const ADAPTOR: &str = "messagex";

/// Returns the JSON in the frame's `~messagex` attribute, or an empty string.
pub(crate) fn private_text(frame: &Frame) -> Cow<'_, str> {
    let private = frame.private().filter(|(adaptor, _)| *adaptor == ADAPTOR);
    match private.map(|(_, escaped)| unescape_bytes(escaped)) {
        Some(Ok(Cow::Borrowed(bytes))) => String::from_utf8_lossy(bytes),
        Some(Ok(Cow::Owned(bytes))) => Cow::Owned(
            String::from_utf8(bytes).unwrap_or_else(|e| String::from_utf8_lossy(e.as_bytes()).into_owned()),
        ),
        _ => Cow::Borrowed(""),
    }
}

/// Calls `visit` for each header of a frame published over MessageX.
pub(crate) fn read(frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    let private = private_text(frame);
    let mut headers = None;
    let parsed = json::members(&private, |name, value| {
        if name == "headers" {
            headers = Some(value);
        }
    });
    if let (Ok(()), Some(headers)) = (parsed, headers) {
        // The headers were validated when the message was published.
        let _ = members_lossy(headers, &mut |name, raw| {
            if matches!(json::type_of(raw), JsonType::Array | JsonType::Object) {
                visit(&format!("{JSON_HEADER_PREFIX}{name}"), HeaderValue::Text(raw.into()));
            }
            visit(name, value(raw));
        });
    }
}

/// Visits every header. An unpaired surrogate in a name must not hide the headers after it.
fn members_lossy(headers: &str, visit: &mut dyn FnMut(&str, &str)) -> Result<(), serde_json::Error> {
    if !headers.contains('\\') {
        return json::members(headers, |name, raw| visit(&name, raw));
    }
    let repaired = replace_lone_surrogates(headers.as_bytes());
    json::members(&String::from_utf8_lossy(&repaired), |name, raw| visit(&name, raw))
}

/// Returns the private attribute without the removed headers, and with `user` as the publisher.
pub(crate) fn replace_user(
    private: &[u8],
    is_removed: fn(&str) -> bool,
    user: Option<&str>,
) -> Option<Vec<u8>> {
    let mut buffer = BytesMut::new();
    let mut original = "{}";
    let mut object = Object::begin(&mut buffer);
    let parsed = json::members(str::from_utf8(private).ok()?, |name, raw| match &*name {
        "headers" => original = raw,
        name => object.raw(name, raw),
    });
    parsed.ok()?;
    let mut headers = Object::begin(object.name("headers"));
    let copied = members_lossy(original, &mut |name, raw| {
        if !is_removed(name) {
            headers.raw(name, raw);
        }
    });
    copied.ok()?;
    if let Some(user) = user {
        headers.field(FRAMEGATEUSER, user);
    }
    headers.end();
    object.end();
    Some(buffer.into())
}

/// Finds the CloudEvents attributes in a validated `headers` object.
pub(crate) fn event_headers(headers: &str) -> EventHeaders {
    let mut event = EventHeaders::default();
    // Fast path: parse the headers only if a name may start with a CloudEvents prefix.
    if headers
        .as_bytes()
        .windows(3)
        .any(|start| matches!(start, [b'"', b'c' | b'C', b'e' | b'E' | b'l' | b'L']))
    {
        let _ = json::members(headers, |name, raw| event.add(&name, || value(raw)));
    }
    event
}

/// Converts a JSON value. Arrays and objects become JSON text.
pub(crate) fn value(raw: &str) -> HeaderValue<'_> {
    match json::type_of(raw) {
        JsonType::Null => HeaderValue::Null,
        JsonType::Bool => HeaderValue::Bool(raw == "true"),
        JsonType::Number => match raw.parse() {
            Ok(number) => HeaderValue::Int(number),
            Err(_) => HeaderValue::Float(raw.parse().unwrap_or(f64::NAN)),
        },
        JsonType::Text => json::text_lossy(raw).map_or(HeaderValue::Null, HeaderValue::Text),
        JsonType::Array | JsonType::Object => HeaderValue::Text(json::compact(raw)),
    }
}

/// Serializes a header value, with bytes as base64 and times in ms.
pub(crate) struct HeaderJson<'a>(pub(crate) &'a HeaderValue<'a>);

impl Serialize for HeaderJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            HeaderValue::Null => serializer.serialize_unit(),
            HeaderValue::Bool(flag) => serializer.serialize_bool(*flag),
            HeaderValue::Int(number) => serializer.serialize_i64(*number),
            HeaderValue::Float(number) => serializer.serialize_f64(*number),
            HeaderValue::Text(text) => serializer.serialize_str(text),
            HeaderValue::Bytes(bytes) => serializer.serialize_str(&STANDARD.encode(bytes)),
            HeaderValue::Time(seconds) => serializer.serialize_u64(seconds.saturating_mul(1000)),
        }
    }
}

/// Appends the dead-letter history under its AMQP header names.
pub(crate) fn put_deaths(object: &mut Object<'_>, deaths: &[Death]) {
    let Some(first) = Death::first(deaths) else { return };
    object.field("x-death", &deaths.iter().map(death_json).collect::<Value>());
    object.field("x-first-death-reason", first.reason.as_str());
    object.field("x-first-death-queue", first.queue.as_str());
    object.field("x-first-death-exchange", first.exchange.as_str());
}

/// Appends the history as the MessageX broker writes it: oldest first, after any that the publisher's own
/// `headers` hold.
pub(crate) fn put_sdk_deaths(object: &mut Object<'_>, deaths: &[Death], headers: Option<&str>) {
    let (Some(first), Some(last)) = (Death::first(deaths), deaths.first()) else { return };
    let reason = |death: &Death| match death.reason {
        DeathReason::DeliveryLimit => "max-delivery-count",
        other => other.as_str(),
    };
    // The publisher's entries stay text, because a tree of them could be a hundred times as large.
    let mut entries = Vec::<String>::new();
    let mut first_queue = None;
    let _ = json::members(headers.unwrap_or("{}"), |name, raw| match &*name {
        "x-death" => {
            let list = json::compact(raw);
            let items = list.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
            entries = Vec::from_iter(items.filter(|items| !items.is_empty()).map(str::to_owned));
        }
        "x-first-death-queue" => first_queue = json::text(raw),
        _ => {}
    });
    entries.extend(deaths.iter().rev().map(|death| {
        let time =
            i64::try_from(death.time_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let time = time.map(|time| format!("{time:.3}"));
        json!({"queue": death.queue.as_str(), "reason": reason(death), "count": death.count, "time": time})
            .to_string()
    }));
    object.raw("x-death", &format!("[{}]", entries.join(",")));
    object.field("x-first-death-reason", reason(first));
    object.field("x-first-death-queue", first_queue.as_deref().unwrap_or(first.queue.as_str()));
    object.field("x-first-death-exchange", first.exchange.as_str());
    object.field("x-last-death-queue", last.queue.as_str());
    object.field("x-last-death-reason", reason(last));
}

/// Returns whether the broker replaces this header in a dead-lettered message.
pub(crate) fn is_death_header(name: &str, dialect: Dialect) -> bool {
    name == "x-death"
        || name.starts_with("x-first-death-")
        || (dialect == Dialect::Sdk && matches!(name, "x-last-death-queue" | "x-last-death-reason"))
}

fn death_json(death: &Death) -> Value {
    let mut entry = json!({
        "count": death.count,
        "reason": death.reason.as_str(),
        "queue": death.queue.as_str(),
        "time": death.time_ms,
        "exchange": death.exchange.as_str(),
        "routing-keys": death.keys.iter().map(|key| key.as_str()).collect::<Value>(),
    });
    if let Some(ttl_ms) = death.ttl_ms {
        entry["original-expiration"] = ttl_ms.to_string().into();
    }
    entry
}
