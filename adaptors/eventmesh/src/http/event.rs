//! Reads CloudEvents from HTTP requests, in structured or binary mode.

use axum::http::{HeaderMap, HeaderValue, header};
use bytes::Bytes;
use framegate_adaptor_api::{Inbound, WireMessage};
use framegate_broker::{Name, Publish};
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
    converter
        .decode_cloudevent(message)
        .map_err(|error| HttpError::from(error).with_context("invalid CloudEvent"))
}

/// Decodes a CloudEvent if the headers declare one. Any other body becomes the data of a new event.
pub(crate) fn read_any(
    converter: &Converter,
    headers: &HeaderMap,
    body: &Bytes,
) -> Result<Inbound, HttpError> {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_event = |content_type: &str| content_type.starts_with("application/cloudevents");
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
    generated.insert(
        header::CONTENT_TYPE,
        headers.get(header::CONTENT_TYPE).cloned().unwrap_or(HeaderValue::from_static("application/json")),
    );
    read(converter, &generated, body)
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

pub(crate) fn to_topic(topic: Name, inbound: Inbound) -> Publish {
    Publish {
        persistent: inbound.persistent,
        priority: inbound.priority,
        ttl_ms: inbound.ttl_ms,
        delay_ms: inbound.delay_ms,
        ..Publish::to_topic(topic, inbound.frame)
    }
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
