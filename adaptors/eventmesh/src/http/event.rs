//! Reads CloudEvents from HTTP requests, in structured or binary mode.

use axum::http::{HeaderMap, HeaderValue, header};
use bytes::Bytes;
use framegate_adaptor_api::metadata::TraceContext;
use framegate_adaptor_api::payload::has_media_prefix;
use framegate_adaptor_api::{Inbound, WireMessage};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::response::HttpError;
use crate::convert::Converter;

const PREFIX: &str = "ce-";

/// Decodes the event of a request.
pub(crate) fn read(converter: &Converter, headers: &HeaderMap, body: &Bytes) -> Result<Inbound, HttpError> {
    let message = match binary_attributes(headers) {
        Some(head) => WireMessage { head: Value::Object(head).to_string().into(), body: body.clone() },
        None => WireMessage { head: body.clone(), body: Bytes::new() },
    };
    decode(converter, headers, message)
}

/// Decodes a structured event that is part of a request's body.
pub(crate) fn read_embedded(
    converter: &Converter,
    headers: &HeaderMap,
    json: String,
) -> Result<Inbound, HttpError> {
    decode(converter, headers, WireMessage { head: json.into(), body: Bytes::new() })
}

fn decode(converter: &Converter, headers: &HeaderMap, message: WireMessage) -> Result<Inbound, HttpError> {
    let inbound = converter
        .decode_cloudevent(message)
        .map_err(|error| HttpError::from(error).with_context("invalid CloudEvent"))?;
    Ok(with_trace_context(inbound, headers))
}

/// Adds the request's trace context, unless the message has its own.
pub(crate) fn with_trace_context(inbound: Inbound, headers: &HeaderMap) -> Inbound {
    match TraceContext::from_http(headers) {
        Some(trace) => Inbound { frame: trace.apply(inbound.frame), ..inbound },
        None => inbound,
    }
}

/// Decodes a CloudEvent if the headers declare one. Any other body becomes the data of a new event.
pub(crate) fn read_any(
    converter: &Converter,
    headers: &HeaderMap,
    body: &Bytes,
) -> Result<Inbound, HttpError> {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_event = |content_type: &str| has_media_prefix(content_type, "application/cloudevents");
    if headers.contains_key("ce-specversion") || content_type.is_some_and(is_event) {
        return read(converter, headers, body);
    }
    let mut generated = HeaderMap::new();
    let id = uuid::Uuid::new_v4().to_string();
    for (name, value) in [
        ("ce-specversion", "1.0"),
        ("ce-id", id.as_str()),
        ("ce-source", "/"),
        ("ce-type", "eventmesh.message"),
    ] {
        if let Ok(value) = value.parse() {
            generated.insert(name, value);
        }
    }
    // With `prefer_json`, the type of an untyped body is detected on delivery.
    let assumed = (!converter.wants_json()).then_some(HeaderValue::from_static("application/json"));
    if let Some(content_type) = headers.get(header::CONTENT_TYPE).cloned().or(assumed) {
        generated.insert(header::CONTENT_TYPE, content_type);
    }
    Ok(with_trace_context(read(converter, &generated, body)?, headers))
}

/// Collects the attributes of a binary-mode event, or returns `None` in structured mode.
fn binary_attributes(headers: &HeaderMap) -> Option<Map<String, Value>> {
    headers.get("ce-specversion")?;
    let mut head = Map::new();
    for (name, value) in headers {
        let name = match name.as_str() {
            name if *name == header::CONTENT_TYPE => "datacontenttype",
            name => match name.strip_prefix(PREFIX) {
                Some(attribute) => attribute,
                None => continue,
            },
        };
        let text = percent_decode_str(value.to_str().ok()?).decode_utf8_lossy().into_owned();
        head.insert(name.to_owned(), Value::String(text));
    }
    Some(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_binary_mode_attributes_from_headers() {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, "text/plain".parse().unwrap());
        assert_eq!(binary_attributes(&headers), None);
        for (name, value) in [("ce-specversion", "1.0"), ("ce-id", "a%20b"), ("x-other", "1")] {
            headers.insert(name, value.parse().unwrap());
        }
        let head = Value::Object(binary_attributes(&headers).unwrap());
        assert_eq!(
            head,
            serde_json::json!({"datacontenttype": "text/plain", "specversion": "1.0", "id": "a b"})
        );
    }
}
