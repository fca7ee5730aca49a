//! Request headers that apply to every event of a publish: trace context and `Framegate-Header`.

use std::borrow::Cow;

use axum::http::{HeaderMap, HeaderName};
use framegate_adaptor_api::metadata::TraceContext;
use framegate_frame::is_reserved_from_clients;
use framegate_frame::names::{BAGGAGE, CONTEXT, TRACEPARENT};

use super::header::decode;
use crate::event::{Event, Location};
use crate::http::problem::Problem;
use crate::limits::{HEADER_NAME_BYTES_MAX, HEADERS_MAX};

/// Carries message headers whose names are not legal attribute names.
const MESSAGE_HEADER: HeaderName = HeaderName::from_static("framegate-header");

/// Adds the request's metadata to an event. The event's own attributes take precedence.
///
/// The request's `baggage` is returned instead. It may change between retries, so the caller adds it after it has
/// hashed the event for deduplication.
pub(super) fn apply(headers: &HeaderMap, event: &mut Event) -> Result<Option<String>, Problem> {
    // Proxies and client libraries join repeated headers with commas.
    let items = headers
        .get_all(MESSAGE_HEADER)
        .into_iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    for (index, item) in items.map(<[u8]>::trim_ascii).enumerate() {
        let invalid = |detail: &str| Problem::at(Location::Header(MESSAGE_HEADER.to_string()), detail);
        if index == HEADERS_MAX {
            return Err(invalid(&format!("has more than {HEADERS_MAX} items")));
        }
        let (name, value) = parse_item(item).map_err(|reason| {
            let excerpt: String = String::from_utf8_lossy(item).chars().take(40).collect();
            invalid(&format!("item {excerpt:?} {reason}"))
        })?;
        event.set_default(&name, &value);
    }
    if let Some(trace) = TraceContext::from_http(headers)
        && event.get(TRACEPARENT).is_none()
    {
        for (name, value) in trace.attributes().filter(|(name, _)| *name != BAGGAGE) {
            event.set_default(name, value);
        }
        return Ok(trace.baggage.map(Cow::into_owned));
    }
    Ok(None)
}

fn parse_item(item: &[u8]) -> Result<(Cow<'_, str>, Cow<'_, str>), &'static str> {
    let mut parts = item.splitn(2, |byte| *byte == b'=').map(|part| decode(part, false));
    let (name, value) = parts.next().zip(parts.next()).ok_or("is invalid: expected NAME=VALUE")?;
    let name = name?;
    if name.is_empty() || name.len() > HEADER_NAME_BYTES_MAX {
        return Err("is invalid: expected a name of 1 to 255 bytes");
    }
    if CONTEXT.contains(&&*name) || is_reserved_from_clients(&name) {
        return Err("has a reserved name");
    }
    Ok((name, value?))
}
