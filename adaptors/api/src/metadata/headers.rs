//! Presents the extension attributes and headers of any message to another protocol.

use std::borrow::Cow;
use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_broker::{HeaderTable, HeaderValue};
use framegate_frame::names::{CONTEXT, EMCORRELATIONID, EMMQOFFSET, EMMQPARTITION, FRAMEWORK, REPLYTO};
use framegate_frame::{Frame, is_reserved_from_clients};

use super::binding::strip_event_prefix;
use super::{EVENT_ADAPTOR, TOPIC};

/// Returns the CloudEvents extension name of a header: its ASCII letters and digits, in lower case and
/// without a CloudEvents prefix. Returns `None` if that name is empty or has another meaning.
#[must_use]
pub fn attribute_name(header: &str) -> Option<Cow<'_, str>> {
    let header = strip_event_prefix(header).unwrap_or(header);
    let name: Cow<'_, str> = if header.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    {
        header.into()
    } else {
        header.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect()
    };
    // An application's `Reply-To` header must not become the reply address.
    let is_accidental = name.len() != header.len() && FRAMEWORK.contains(&&*name);
    (is_extension(&name) && !matches!(&*name, "" | "data") && !is_accidental).then_some(name)
}

/// Visits the extension attributes and then the publisher's headers, each name once.
///
/// Names are unchanged, except that an extension loses its CloudEvents prefix.
pub fn visit_headers(frame: &Frame, headers: &HeaderTable, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    if frame.private().is_none_or(|(adaptor, _)| adaptor == EVENT_ADAPTOR) {
        // A CloudEvent, or a frame without a private attribute, has no headers other than its attributes.
        return headers.read(frame, &mut |name, value| {
            if is_extension(name) || is_position(name) {
                visit(name, value);
            }
        });
    }
    for (name, value) in frame.attrs().filter(|(name, _)| is_extension(name) || is_position(name)) {
        visit(name, HeaderValue::Text(value.into()));
    }
    let mut seen = BTreeSet::new();
    headers.read(frame, &mut |name, value| {
        let unprefixed = strip_event_prefix(name);
        // Skip the reply address and the correlation id. They are either attributes already, or were copied
        // from another message. Only the server names the topic.
        if matches!(unprefixed, Some(EMCORRELATIONID | REPLYTO)) || unprefixed.unwrap_or(name) == TOPIC {
            return;
        }
        let name = unprefixed.filter(|name| is_extension(name)).unwrap_or(name);
        let is_attribute = is_extension(name) && frame.attr(name).is_some();
        if !is_attribute && !is_reserved_from_clients(name) && seen.insert(name.to_owned()) {
            visit(name, value);
        }
    });
}

/// Like [`visit_headers`], but under each header's [`attribute_name`] and without null values.
///
/// If names collide, one without punctuation wins. Returns the number of headers that were left without a
/// name.
pub fn visit_extensions(
    frame: &Frame,
    headers: &HeaderTable,
    visit: &mut dyn FnMut(&str, HeaderValue<'_>),
) -> u64 {
    let mut dropped = 0;
    let mut seen = BTreeSet::new();
    let mut deferred = Vec::new();
    let mut claim = |name: &str| frame.attr(name).is_none() && seen.insert(name.to_owned());
    visit_headers(frame, headers, &mut |header, value| match attribute_name(header) {
        _ if matches!(value, HeaderValue::Null) => {}
        None if is_position(header) => visit(header, value),
        Some(name) if name.len() != header.len() => deferred.push((name.into_owned(), value.into_owned())),
        Some(name) if (name == header && frame.attr(header).is_some()) || claim(&name) => visit(&name, value),
        None if strip_event_prefix(header).is_some_and(|name| frame.attr(name).is_some()) => {}
        _ => dropped += 1,
    });
    for (name, value) in deferred {
        if claim(&name) {
            visit(&name, value);
        } else {
            dropped += 1;
        }
    }
    dropped
}

/// Returns the string form of a header, with bytes in base64 and times in RFC 3339, or `None` for null.
#[must_use]
pub fn header_text<'a>(value: &'a HeaderValue<'_>) -> Option<Cow<'a, str>> {
    Some(Cow::Owned(match value {
        HeaderValue::Null => return None,
        HeaderValue::Text(text) => return Some(Cow::Borrowed(text)),
        HeaderValue::Bool(flag) => flag.to_string(),
        HeaderValue::Int(number) => number.to_string(),
        HeaderValue::Float(number) => number.to_string(),
        HeaderValue::Bytes(bytes) => STANDARD.encode(bytes),
        HeaderValue::Time(seconds) => {
            let time =
                i64::try_from(*seconds).ok().and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
            time.map_or_else(|| seconds.to_string(), |time| time.to_string())
        }
    }))
}

/// Returns whether an attribute holds the partition or offset of a topic engine's record. Consumers see
/// these, although publishers cannot set them.
fn is_position(name: &str) -> bool {
    matches!(name, EMMQPARTITION | EMMQOFFSET)
}

fn is_extension(name: &str) -> bool {
    !CONTEXT.contains(&name) && !is_reserved_from_clients(name)
}

#[cfg(test)]
mod tests {
    use framegate_frame::{FrameKind, Limits};

    use super::*;

    #[test]
    fn record_position_is_the_only_reserved_extension() {
        let attributes = [("~other", ""), ("emmqpartition", "2"), ("emmqoffset", "17"), ("empopck", "k")];
        for attributes in [&attributes[..], &attributes[1..]] {
            let frame = Frame::build(FrameKind::Event, attributes.iter().copied(), b"", &Limits::GATEWAY);
            let mut visited = Vec::new();
            visit_extensions(&frame.unwrap(), &HeaderTable::default(), &mut |name, _| {
                visited.push(name.to_owned());
            });
            assert_eq!(visited, ["emmqpartition", "emmqoffset"]);
        }
    }

    #[test]
    fn extensions_get_unique_legal_names() {
        let names = [
            "a-b",
            "AB",
            "X-Request-Id",
            "ce-tier",
            "ok",
            "OK",
            "Reply-To",
            "em-origin",
            "Da-ta",
            "Type",
            "-",
        ];
        let frame =
            Frame::build(FrameKind::Event, names.map(|name| (name, name)), b"", &Limits::GATEWAY).unwrap();
        let mut visited = Vec::new();
        let dropped = visit_extensions(&frame, &HeaderTable::default(), &mut |name, value| {
            visited.push(format!("{name}={}", header_text(&value).unwrap()));
        });
        assert_eq!(visited, ["ab=AB", "ok=ok", "xrequestid=X-Request-Id", "tier=ce-tier"]);
        assert_eq!(dropped, 7);
    }
}
