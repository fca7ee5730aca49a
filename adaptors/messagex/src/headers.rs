//! Headers of messages: read from frames of this protocol for the broker, and written for clients whatever protocol they came by.
//! Never stores any: they live in the frame's private attribute or its extension attributes.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_broker::{Death, HeaderValue};
use framegate_frame::{Frame, unescape_bytes};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::json::{self, Object, Shape};

/// Name of the adaptor; its private attribute is `~messagex`.
pub(crate) const ADAPTOR: &str = "messagex";

/// The JSON of this adaptor's private attribute; empty for frames without one.
pub(crate) fn private_text(frame: &Frame) -> Cow<'_, str> {
    let own = frame.private().filter(|(adaptor, _)| *adaptor == ADAPTOR);
    match own.map(|(_, escaped)| unescape_bytes(escaped)) {
        Some(Ok(Cow::Borrowed(bytes))) => String::from_utf8_lossy(bytes),
        Some(Ok(Cow::Owned(bytes))) => Cow::Owned(
            String::from_utf8(bytes).unwrap_or_else(|e| String::from_utf8_lossy(e.as_bytes()).into_owned()),
        ),
        _ => Cow::Borrowed(""),
    }
}

/// Hands every header of a frame that this adaptor made to `visit`, typed as in its JSON; arrays and objects as their text.
pub(crate) fn read(frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    let private = private_text(frame);
    let mut headers = None;
    let whole = json::members(&private, |name, value| {
        if name == "headers" {
            headers = Some(value);
        }
    });
    if let (Ok(()), Some(headers)) = (whole, headers) {
        // What `to_frame` wrote is an object.
        let _ = json::members(headers, |name, raw| visit(&name, value(raw)));
    }
}

/// A JSON value as the broker compares it.
pub(crate) fn value(raw: &str) -> HeaderValue<'_> {
    match json::shape(raw) {
        Shape::Null => HeaderValue::Null,
        Shape::Bool => HeaderValue::Bool(raw == "true"),
        Shape::Number => match raw.parse() {
            Ok(number) => HeaderValue::Int(number),
            Err(_) => HeaderValue::Float(raw.parse().unwrap_or(f64::NAN)),
        },
        Shape::Text => json::text(raw).map_or(HeaderValue::Null, HeaderValue::Text),
        Shape::Array | Shape::Object => HeaderValue::Text(json::compact(raw)),
    }
}

/// Appends a header's value as JSON: bytes as base64 text, times in ms.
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

/// Appends what is known of a message's deaths, in the words of AMQP.
pub(crate) fn put_deaths(object: &mut Object<'_>, deaths: &[Death]) {
    let Some(first) = Death::first(deaths) else { return };
    object.field("x-death", &deaths.iter().map(death_json).collect::<Value>());
    object.field("x-first-death-reason", first.reason.as_str());
    object.field("x-first-death-queue", first.queue.as_str());
    object.field("x-first-death-exchange", first.exchange.as_str());
}

/// The header belongs to the broker when a message has died.
pub(crate) fn is_of_deaths(name: &str) -> bool {
    name == "x-death" || name.starts_with("x-first-death-")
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
