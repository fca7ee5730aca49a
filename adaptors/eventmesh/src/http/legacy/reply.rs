//! Encodes the response to code 101, whose `retMsg` is a string that contains the reply as JSON.

use axum::body::Body;
use axum::http::{Response, StatusCode};
use bytes::Bytes;
use framegate_adaptor_api::http::SegmentedBody;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::Delivery;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::convert::Converter;
use crate::format::Format;
use crate::http::response::with_content_type;

/// The members of a MeshMessage that a reply has.
#[derive(Deserialize)]
struct MeshReply<'a> {
    topic: Value,
    #[serde(borrow)]
    body: &'a RawValue,
    /// Unlike a `Value`, a `Map` of strings is safe to parse with any key.
    properties: Map<String, Value>,
}

/// Returns a successful response. Callers that receive the same large reply share its encoded data.
pub(super) fn reply_response(
    converter: &Converter,
    reply: &Delivery,
    format: Format,
) -> Option<Response<Body>> {
    let payloads = &converter.payloads;
    let mut segments = vec![Bytes::from(r#"{"retCode":0,"retMsg":""#)];
    match format {
        Format::CloudEvents => {
            let [head, tail] = converter.encode_split(reply).ok()?;
            segments.extend([
                escape(&head)?,
                payloads.encode_shared(&tail, "eventmesh/event-reply", || escape(&tail))?,
            ]);
        }
        Format::Mesh => {
            let frame = converter.convert(format, &reply.frame);
            let json = converter.encode_delivery(format, reply).ok()?;
            let MeshReply { topic, body, properties } = serde_json::from_slice(&json).ok()?;
            let properties = Value::Object(properties);
            segments.extend([
                escape(format!(r#"{{"topic":{topic},"body":"#).as_bytes())?,
                converter.share_data(&frame, "eventmesh/mesh-reply", || escape(body.get().as_bytes()))?,
                escape(format!(r#","properties":{properties}}}"#).as_bytes())?,
            ]);
        }
    }
    segments.push(format!(r#"","resTime":{}}}"#, now_ms()).into());
    Some(with_content_type(StatusCode::OK, "application/json", Body::new(SegmentedBody::new(segments))))
}

/// Escapes UTF-8 text as part of a JSON string.
fn escape(text: &[u8]) -> Option<Bytes> {
    let quoted = Bytes::from(serde_json::to_vec(str::from_utf8(text).ok()?).ok()?.into_boxed_slice());
    Some(quoted.slice(1..quoted.len() - 1))
}
