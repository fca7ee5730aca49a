//! Encoder for the binary content mode of the CloudEvents HTTP binding.

use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use framegate_adaptor_api::Egress;
use framegate_adaptor_api::payload::compression;
use framegate_frame::names::DATACONTENTTYPE;
use framegate_frame::{Frame, FrameKind};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use super::attributes::{ACCEPTED_AT, AttributeVisitor, hints_of, visit};
use super::json_write::accepted_at;
use super::model::Scalar;

/// The ASCII characters that the binding escapes in header values.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum HeaderEncoding {
    /// Percent-encoded, as the binding requires.
    #[default]
    Percent,
    /// Raw UTF-8, for receivers that do not decode headers.
    None,
}

/// The adaptor format that puts attributes in `ce-` headers and returns the data as the body.
pub(crate) struct BinaryFormat {
    encoding: HeaderEncoding,
    headers: HeaderMap,
}

impl BinaryFormat {
    /// Returns `None` if the frame has no data or no usable content type.
    pub(crate) fn for_frame(frame: &Frame, encoding: HeaderEncoding) -> Option<Self> {
        Some(Self { encoding, headers: HeaderMap::from_iter([(CONTENT_TYPE, content_type(frame)?)]) })
    }

    pub(crate) fn encode(&mut self, message: Egress<'_>) -> Bytes {
        visit(message, None, self);
        if let Some(time) = accepted_at(message) {
            self.attribute(ACCEPTED_AT, &time.to_string(), Scalar::Text);
        }
        let is_http_coding = |label: &&str| {
            ["gzip", "deflate", "br", "zstd"].iter().any(|name| name.eq_ignore_ascii_case(label))
        };
        if let Some(Ok(coding)) = compression(message.frame).filter(is_http_coding).map(HeaderValue::from_str)
        {
            // Use the HTTP header instead of the attribute, which would be wrong once the receiver has
            // decompressed the body.
            self.headers.remove("ce-contentencoding");
            self.headers.insert(CONTENT_ENCODING, coding);
        }
        message.frame.data_bytes()
    }

    pub(crate) fn into_headers(self) -> HeaderMap {
        self.headers
    }
}

impl AttributeVisitor for BinaryFormat {
    fn attribute(&mut self, name: &str, value: &str, _: Scalar) {
        if name == DATACONTENTTYPE {
            return;
        }
        let Ok(name) = HeaderName::try_from(format!("ce-{name}")) else { return };
        let plain = match self.encoding {
            HeaderEncoding::None => HeaderValue::from_bytes(value.as_bytes()).ok(),
            HeaderEncoding::Percent => None,
        };
        let escaped = || HeaderValue::try_from(utf8_percent_encode(value, ESCAPED).to_string()).ok();
        if let Some(value) = plain.or_else(escaped) {
            // A frame has fewer attributes than a header map can hold.
            let _ = self.headers.try_insert(name, value);
        }
    }
}

/// Returns the `Content-Type` for the frame's data, or `None` if binary mode cannot carry the frame.
fn content_type(frame: &Frame) -> Option<HeaderValue> {
    if frame.kind() != FrameKind::Event || frame.data().is_empty() {
        return None;
    }
    if let Some(value) = frame.attr(DATACONTENTTYPE) {
        return HeaderValue::from_str(value).ok().filter(|value| !is_event_type(value));
    }
    let hints = hints_of(frame);
    let is_json = hints.is_none_or(|hints| hints.implied_json())
        && serde_json::from_slice::<&serde_json::value::RawValue>(frame.data()).is_ok();
    is_json.then_some(HeaderValue::from_static("application/json"))
}

/// Returns whether a receiver would mistake data of this type for a structured event.
fn is_event_type(value: &HeaderValue) -> bool {
    let prefix = b"application/cloudevents";
    value.as_bytes().get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}
