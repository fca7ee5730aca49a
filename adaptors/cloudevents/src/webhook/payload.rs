//! Encodes events as webhook payloads. An event has the same body and id in every attempt.

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use framegate_adaptor_api::metadata::TraceContext;
use framegate_adaptor_api::webhook::Payload;
use framegate_adaptor_api::{AdaptError, Egress};
use framegate_broker::BACKLOG_TOPIC_PREFIX;
use framegate_broker::internal::is_pattern;
use framegate_frame::names::{ID, SOURCE, TYPE};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::codec::Codec;
use crate::event::{AttributeVisitor, BinaryFormat, HeaderEncoding, Scalar, join_batch, visit};

const STRUCTURED: HeaderValue = HeaderValue::from_static("application/cloudevents+json; charset=utf-8");
const BATCHED: HeaderValue = HeaderValue::from_static("application/cloudevents-batch+json; charset=utf-8");

/// The content mode of webhook requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mode {
    /// Falls back to structured mode for an event without data or a content type, because a webhook request
    /// must have both.
    Binary,
    #[default]
    Structured,
    Batched,
}

/// Encodes one event. In batched mode, the result is only an input for [`batch`].
pub(super) fn encode(
    codec: &Codec,
    event: Egress<'_>,
    mode: Mode,
    encoding: HeaderEncoding,
) -> Result<Payload, AdaptError> {
    if mode == Mode::Batched {
        return structured(codec, event, HeaderMap::new());
    }
    let frame = if mode == Mode::Binary {
        codec.to_binary_event(event.frame)
    } else {
        codec.unwrap_event(event.frame)
    };
    let mut payload = if mode == Mode::Binary
        && let Some(mut format) = BinaryFormat::for_frame(&frame, encoding)
    {
        let body = codec.encode(Egress { frame: &frame, ..event }, &mut format)?;
        Payload::new(format.into_headers(), body)
    } else {
        structured(codec, event, HeaderMap::from_iter([(CONTENT_TYPE, STRUCTURED)]))?
    };
    if let Some(trace) = TraceContext::from_frame(&frame, event.headers) {
        trace.write_http(&mut payload.headers);
    }
    Ok(payload.with_id(webhook_id([event])))
}

fn structured(codec: &Codec, event: Egress<'_>, headers: HeaderMap) -> Result<Payload, AdaptError> {
    let json = codec.split_json(event)?;
    Ok(Payload::new(headers, json.head).append(json.tail))
}

/// Combines the `payloads` that [`encode`] produced for `events`.
pub(super) fn batch<'a>(events: impl IntoIterator<Item = Egress<'a>>, payloads: &[Payload]) -> Payload {
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, BATCHED)]);
    let batch = if payloads.iter().all(|payload| payload.segments().count() == 1) {
        Payload::new(headers, join_batch(payloads.iter().map(|payload| &payload.body)))
    } else {
        let elements = payloads
            .iter()
            .flat_map(|payload| [Bytes::from(",")].into_iter().chain(payload.segments().cloned()));
        elements.skip(1).fold(Payload::new(headers, "[".into()), Payload::append).append("]".into())
    };
    batch.with_id(webhook_id(events))
}

/// Derives the `webhook-id` from each event's source and id. It contains no dot, which is the separator in
/// the signed content.
fn webhook_id<'a>(events: impl IntoIterator<Item = Egress<'a>>) -> String {
    let mut hash = Sha256::new();
    for event in events {
        let identity = Identity::of(event);
        // A broadcast may give several topics of a pattern the same event, and the receiver needs each copy.
        let origin = &event.origin.name;
        let topic =
            (is_pattern(origin) || origin.starts_with(BACKLOG_TOPIC_PREFIX)).then(|| event.envelope.key());
        for part in [identity.source.as_str(), identity.id.as_str()].into_iter().chain(topic) {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part.as_bytes());
        }
    }
    format!("msg_{}", HEXLOWER.encode(&hash.finalize()[..16]))
}

/// The attributes by which a receiver knows an event, including those that the server has derived.
#[derive(Default)]
pub(super) struct Identity {
    pub(super) id: String,
    source: String,
    pub(super) kind: String,
}

impl Identity {
    pub(super) fn of(event: Egress<'_>) -> Self {
        let mut identity = Self::default();
        visit(event, None, &mut identity);
        identity
    }
}

impl AttributeVisitor for Identity {
    fn attribute(&mut self, name: &str, value: &str, _: Scalar) {
        match name {
            ID => value.clone_into(&mut self.id),
            SOURCE => value.clone_into(&mut self.source),
            TYPE => value.clone_into(&mut self.kind),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::{Envelope, HeaderTable, Name, Origin};
    use framegate_frame::{Frame, FrameKind};

    use super::*;
    use crate::event::{EVENT_LIMITS, read_event, to_frame};

    fn with_egress<T>(frame: &Frame, seq: u64, visit: impl FnOnce(Egress<'_>) -> T) -> T {
        let envelope = Envelope::default();
        let headers = HeaderTable::default();
        let origin = Origin { vhost: Name::from_static("/"), name: Name::from_static("t"), id: 7, seq };
        visit(Egress { envelope: &envelope, frame, origin: &origin, headers: &headers })
    }

    fn frame(members: &str) -> Frame {
        let json = format!(r#"{{"specversion":"1.0","id":"1","source":"/s","type":"t"{members}}}"#);
        to_frame(&read_event(&Bytes::from(json)).unwrap(), &EVENT_LIMITS).unwrap()
    }

    fn request(members: &str, mode: Mode, encoding: HeaderEncoding) -> (String, HeaderMap, String) {
        let message = with_egress(&frame(members), 1, |egress| {
            encode(&Codec::for_tests(), egress, mode, encoding).unwrap()
        });
        let content_type = message.headers[CONTENT_TYPE].to_str().unwrap().to_owned();
        (content_type, message.headers, String::from_utf8_lossy(&message.body).into_owned())
    }

    #[test]
    fn binary_mode_sends_attributes_as_escaped_headers() {
        let members = r#","subject":"a \"b\" 100% €","n":5,"datacontenttype":"text/plain","data":"hi""#;
        let (content_type, headers, body) = request(members, Mode::Binary, HeaderEncoding::Percent);
        assert_eq!((content_type.as_str(), body.as_str()), ("text/plain", "hi"));
        assert_eq!(headers["ce-subject"], "a%20%22b%22%20100%25%20%E2%82%AC");
        for (name, value) in
            [("ce-specversion", "1.0"), ("ce-id", "1"), ("ce-source", "/s"), ("ce-type", "t"), ("ce-n", "5")]
        {
            assert_eq!(headers[name], value);
        }
        assert!(!headers.contains_key("ce-datacontenttype"));
        let (_, headers, _) = request(members, Mode::Binary, HeaderEncoding::None);
        assert_eq!(headers["ce-subject"].as_bytes(), "a \"b\" 100% €".as_bytes());
    }

    #[test]
    fn binary_mode_falls_back_to_structured() {
        for members in ["", r#","data_base64":"AP8=""#] {
            let (content_type, _, body) = request(members, Mode::Binary, HeaderEncoding::Percent);
            assert!(content_type.starts_with("application/cloudevents+json"), "{members}");
            assert!(body.starts_with(r#"{"specversion":"1.0""#), "{body}");
        }
        let (content_type, _, body) = request(r#","data":{"a":1}"#, Mode::Binary, HeaderEncoding::Percent);
        assert_eq!((content_type.as_str(), body.as_str()), ("application/json", r#"{"a":1}"#));
        let inner = r#","datacontenttype":"application/cloudevents+json","data":{"id":"2"}"#;
        let (content_type, ..) = request(inner, Mode::Structured, HeaderEncoding::Percent);
        assert_eq!(request(inner, Mode::Binary, HeaderEncoding::Percent).0, content_type);
    }

    #[test]
    fn id_depends_only_on_the_event_identity() {
        let one = with_egress(&frame(""), 1, |egress| webhook_id([egress]));
        assert_eq!(one, with_egress(&frame(r#","data":1"#), 2, |egress| webhook_id([egress])));
        assert!(one.starts_with("msg_") && !one.contains('.') && one.len() == 36);
        let first = frame("");
        let other = first.attrs().map(|(n, v)| (n, if n == "id" { "2" } else { v })).collect::<Vec<_>>();
        let other = Frame::build(FrameKind::Event, other, b"", &EVENT_LIMITS).unwrap();
        assert_ne!(one, with_egress(&other, 1, |egress| webhook_id([egress])));
        // An event without an id is identified by its position.
        let bare = Frame::build(FrameKind::Event, [("type", "t")], b"x", &EVENT_LIMITS).unwrap();
        assert_ne!(with_egress(&bare, 1, |e| webhook_id([e])), with_egress(&bare, 2, |e| webhook_id([e])));
    }

    #[test]
    fn batch_is_a_json_array() {
        let events: Vec<Payload> = [1, 2]
            .map(|seq| {
                with_egress(&frame(""), seq, |egress| {
                    encode(&Codec::for_tests(), egress, Mode::Batched, HeaderEncoding::Percent).unwrap()
                })
            })
            .into();
        let batch = batch([], &events);
        let parsed: serde_json::Value = serde_json::from_slice(&batch.body).unwrap();
        assert_eq!(parsed.as_array().map(Vec::len), Some(2));
        assert!(batch.headers[CONTENT_TYPE].to_str().unwrap().contains("batch"));
        assert_eq!(&super::batch([], &[]).body[..], b"[]");
    }
}
