//! Warnings about a publish that succeeds, but whose subscribers will not receive what its sender meant.

use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use framegate_adaptor_api::Warnings;
use framegate_adaptor_api::payload::has_media_prefix;
use framegate_frame::names::TYPE;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::PreparedEvent;
use super::header::PLAIN_TYPE;
use crate::limits::INSPECTED_BODY_BYTES_MAX;

/// Checks a single event.
pub(super) fn find(headers: &HeaderMap, event: &PreparedEvent) -> Warnings {
    let mut warnings = Warnings::default();
    let actual_type = event.attributes.get(TYPE).unwrap_or_default();
    let body = event.publish.frame.data().trim_ascii_start();
    if body.len() > INSPECTED_BODY_BYTES_MAX || !matches!(body.first(), Some(b'{' | b'[')) {
        return warnings;
    }
    let content_type = headers.get(CONTENT_TYPE).map(|value| value.as_bytes()).unwrap_or_default();
    let (first, format) = match body.strip_prefix(b"[") {
        Some(elements) => (elements, "cloudevents-batch"),
        None => (body, "cloudevents"),
    };
    if actual_type == PLAIN_TYPE
        && !has_media_prefix(content_type, "application/cloudevents")
        && starts_with_event(first)
    {
        warnings.push(format_args!(
            "the body looks like a CloudEvent, but became the data of a {PLAIN_TYPE} event; send it with \
             Content-Type: application/{format}+json, or add ?type=TYPE if it is data"
        ));
    }
    warnings
}

/// Returns whether the text starts with a JSON object that has `type`, and `specversion` or `data`.
fn starts_with_event(json: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Members {
        r#type: Option<IgnoredAny>,
        specversion: Option<IgnoredAny>,
        data: Option<IgnoredAny>,
    }

    // Searching first spares ordinary data the parser, which may allocate.
    let text = std::str::from_utf8(json).unwrap_or_default();
    text.contains(r#""type""#)
        && (text.contains(r#""data""#) || text.contains(r#""specversion""#))
        && Members::deserialize(&mut serde_json::Deserializer::from_slice(json))
            .is_ok_and(|has| has.r#type.is_some() && (has.specversion.is_some() || has.data.is_some()))
}
