//! The `a2a` adaptor, which converts between A2A messages and frames.
//!
//! The gateway selects a mapping with [`MessageKind`] and with the type of the output format. Without either,
//! the adaptor maps a JSON-RPC message as Apache EventMesh does, and the data is the unchanged message:
//!
//! | Message | Frame |
//! |---|---|
//! | | `specversion` 1.0, `source` eventmesh-a2a, `protocol` a2a |
//! | `id` as a string, or a random UUID | `id` |
//! | `jsonrpc` | `ema2aversion` |
//! | `method` | `a2amethod`, `ema2amethod`; `type` org.apache.eventmesh.a2a.METHOD.req, with `.` for `/` |
//! | `result` or `error` | `type` org.apache.eventmesh.a2a.common.response |
//! | `params._topic`, or else `org_id`, `unit_id` and `agent_id` | `subject` |
//! | `params._seq`, `params._agentId` | `seq`, `targetagent` |

use std::any::Any;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::adaptor::encode_with_to_wire;
use framegate_adaptor_api::internal::read_members;
use framegate_adaptor_api::metadata::{self, DEFAULT_TYPE, header_text, visit_headers};
use framegate_adaptor_api::payload::JSON;
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage, WireRef};
use framegate_broker::HeaderValue as MessageHeader;
use framegate_frame::{Frame, FrameKind, Limits, names};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::model::Part;
use crate::queues::REPLY_QUEUE;
use crate::tasks::{AgentReply, DONE};

pub(crate) const NAME: &str = "a2a";
/// The attribute that lists the client's extensions, separated by commas.
pub(crate) const EXTENSIONS: &str = "a2aextensions";
/// Characters that are percent-encoded in headers (CloudEvents HTTP binding, section 3.1.3.2).
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

/// The context of a message that the gateway has already parsed.
pub(crate) enum MessageKind {
    /// A client's request to an agent.
    Request,
    /// A remote agent's response or stream event.
    Reply,
    /// One part of a message to a topic.
    Part,
    /// A whole request to a topic.
    Verbatim,
}

/// The output format that receives a topic event as an `Artifact` object.
pub(crate) struct Artifact(pub(crate) Value);

pub(crate) struct A2aAdaptor;

impl FrameAdaptor for A2aAdaptor {
    fn name(&self) -> &'static str {
        NAME
    }

    /// `body` is a JSON-RPC message or batch. `head` is not used.
    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        decode_jsonrpc(&message.body, None)
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        Ok(WireMessage { head: Bytes::new(), body: message.frame.data_bytes() })
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        match message.context() {
            Some(MessageKind::Request) => decode_request(message),
            Some(MessageKind::Reply) => decode_reply(message),
            Some(MessageKind::Part) => decode_part(message),
            Some(MessageKind::Verbatim) => decode_jsonrpc(message.body, Some(JSON)),
            None => self.to_frame(message.to_message()?),
        }
    }

    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        if let Some(reply) = format.downcast_mut::<Option<AgentReply>>() {
            *reply = AgentReply::parse(message.frame, message.headers);
            Ok(Bytes::new())
        } else if let Some(Artifact(artifact)) = format.downcast_mut() {
            *artifact = encode_artifact(message);
            Ok(Bytes::new())
        } else if let Some(headers) = format.downcast_mut::<HeaderMap>() {
            encode_headers(message.frame, headers);
            Ok(message.frame.data_bytes())
        } else {
            encode_with_to_wire(self, message, format, out)
        }
    }
}

fn build(attributes: &[(&str, Option<&str>)], data: &[u8], limits: &Limits) -> Result<Inbound, AdaptError> {
    let present = attributes.iter().filter_map(|&(name, value)| Some((name, value?)));
    Ok(Inbound::new(Frame::build(FrameKind::Event, present, data, limits)?))
}

fn decode_request(request: WireRef<'_>) -> Result<Inbound, AdaptError> {
    let agent = request.text("agent");
    let method = request.text("method");
    let subject = format!("a2a/default/agents/{}/requests", agent.unwrap_or_default());
    let attributes = [
        (names::SPECVERSION, Some("1.0")),
        (names::ID, request.text("id")),
        (names::SOURCE, Some("/a2a/gateways/framegate")),
        (names::TYPE, Some("a2a.request")),
        (names::DATACONTENTTYPE, Some("application/json")),
        (names::SUBJECT, Some(&subject)),
        (names::EMCORRELATIONID, request.text("call")),
        (names::REPLYTO, Some(REPLY_QUEUE)),
        ("protocol", Some(NAME)),
        ("ema2aversion", Some("2.0")),
        ("ema2awire", request.text("version")),
        ("a2amethod", method),
        ("ema2amethod", method),
        ("targetagent", agent),
        ("a2ataskid", request.text("taskId")),
        ("a2acontextid", request.text("contextId")),
        ("a2amessageid", request.text("messageId").filter(|id| !id.chars().any(char::is_control))),
        ("a2auser", request.text("user")),
        (EXTENSIONS, request.text("extensions")),
        (names::TRACEPARENT, request.text(names::TRACEPARENT)),
        (names::TRACESTATE, request.text(names::TRACESTATE)),
        (names::BAGGAGE, request.text(names::BAGGAGE)),
    ];
    build(&attributes, request.body, &Limits::GATEWAY)
}

fn decode_reply(reply: WireRef<'_>) -> Result<Inbound, AdaptError> {
    let attributes = [
        (names::TYPE, Some("a2a.response")),
        (names::DATACONTENTTYPE, reply.text("mediaType")),
        (names::EMCORRELATIONID, reply.text("call")),
        (DONE, (reply.flag("done") == Some(true)).then_some("true")),
    ];
    build(&attributes, reply.body, &Limits::GATEWAY)
}

fn decode_part(part: WireRef<'_>) -> Result<Inbound, AdaptError> {
    let attributes = [
        (names::SPECVERSION, Some("1.0")),
        (names::ID, part.text("id")),
        (names::SOURCE, part.text("source").or(Some("/a2a"))),
        (names::TYPE, part.text("type").or(Some("a2a.message"))),
        (names::DATACONTENTTYPE, part.text("mediaType")),
    ];
    let others =
        part.fields.iter().filter(|(name, _)| !matches!(*name, "id" | "source" | "type" | "mediaType"));
    let attributes: Vec<_> =
        attributes.into_iter().chain(others.map(|(name, _)| (*name, part.text(name)))).collect();
    build(&attributes, part.body, &Limits::GATEWAY.public())
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct JsonRpcMessage<'a> {
    jsonrpc: Option<String>,
    method: Option<String>,
    #[serde(borrow)]
    id: Option<&'a RawValue>,
    params: Option<&'a RawValue>,
    result: Option<&'a RawValue>,
    error: Option<&'a RawValue>,
}

fn decode_jsonrpc(body: &[u8], media_type: Option<&str>) -> Result<Inbound, AdaptError> {
    let invalid = |error: serde_json::Error| AdaptError::invalid("message", error.to_string());
    let json: &RawValue = serde_json::from_slice(body).map_err(invalid)?;
    let message = if json.get().starts_with('{') {
        JsonRpcMessage::deserialize(json).map_err(invalid)?
    } else {
        JsonRpcMessage::default()
    };
    let wanted = ["_topic", "org_id", "unit_id", "agent_id", "_agentId", "_seq"];
    let params = message.params.map(|params| read_members(params, wanted)).unwrap_or_default();
    let [topic, org_id, unit_id, agent_id, agent, seq] = params.map(|param| param.and_then(attribute_value));
    let kind = match &message.method {
        Some(method) => format!("org.apache.eventmesh.a2a.{}.req", method.replace('/', ".")),
        None if message.result.or(message.error).is_some() => {
            "org.apache.eventmesh.a2a.common.response".to_owned()
        }
        None => NAME.to_owned(),
    };
    let id = message.id.and_then(attribute_value).unwrap_or_else(|| Uuid::new_v4().to_string());
    let subject = topic.or_else(|| Some(format!("a2a/v1/discovery/{}/{}/{}", org_id?, unit_id?, agent_id?)));
    let attributes = [
        (names::SPECVERSION, Some("1.0")),
        (names::ID, Some(&*id)),
        (names::SOURCE, Some("eventmesh-a2a")),
        (names::TYPE, Some(&*kind)),
        (names::DATACONTENTTYPE, media_type),
        (names::SUBJECT, subject.as_deref()),
        ("protocol", Some(NAME)),
        ("ema2aversion", message.jsonrpc.as_deref()),
        ("a2amethod", message.method.as_deref()),
        ("ema2amethod", message.method.as_deref()),
        ("targetagent", agent.as_deref()),
        ("seq", seq.as_deref()),
    ];
    build(&attributes, body, &Limits::EVENTMESH.public())
}

/// Returns the content of a string, `None` for `null`, and the JSON text of any other value.
fn attribute_value(value: &RawValue) -> Option<String> {
    serde_json::from_str(value.get()).unwrap_or_else(|_| Some(value.get().to_owned()))
}

fn encode_artifact(message: Egress<'_>) -> Value {
    let frame = message.frame;
    let id = metadata::id(message);
    let media_type = frame.attr(names::DATACONTENTTYPE).unwrap_or("application/octet-stream");
    let mut metadata = json!({});
    visit_headers(frame, message.headers, &mut |name, value| {
        metadata[name] = match value {
            MessageHeader::Bool(flag) => flag.into(),
            MessageHeader::Int(number) => number.into(),
            MessageHeader::Float(number) => number.into(),
            _ => header_text(&value).into(),
        };
    });
    for (name, default) in [
        (names::TYPE, Some(DEFAULT_TYPE)),
        (names::SOURCE, Some("/")),
        (names::SUBJECT, None),
        (names::TIME, None),
        (names::DATASCHEMA, None),
    ] {
        if let Some(value) = frame.attr(name).or(default) {
            metadata[name] = value.into();
        }
    }
    let parts = Value::Array(vec![Part::encode(media_type, frame.data())]);
    Value::from_iter([("artifactId", id.into()), ("parts", parts), ("metadata", metadata)])
}

/// Writes the attributes as the headers of a CloudEvent in binary mode.
fn encode_headers(frame: &Frame, headers: &mut HeaderMap) {
    for (name, value) in frame.attrs() {
        let name =
            if name == names::DATACONTENTTYPE { "content-type".to_owned() } else { format!("ce-{name}") };
        let value = utf8_percent_encode(value, ESCAPED).to_string();
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
            headers.insert(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use framegate_adaptor_api::adaptor::Adaptors;
    use framegate_adaptor_api::compliance::{Samples, check_adaptors};

    use super::*;

    #[test]
    fn header_values_are_percent_encoded() {
        let frame = build(&[("subject", Some("a/b:c \"%\u{20ac}"))], b"", &Limits::GATEWAY).unwrap().frame;
        let mut headers = HeaderMap::new();
        encode_headers(&frame, &mut headers);
        assert_eq!(headers["ce-subject"], "a/b:c%20%22%25%E2%82%AC");
    }

    #[test]
    fn passes_the_compliance_suite() {
        let messages = [
            json!({"jsonrpc": "2.0", "id": 1, "method": "message/send", "params": {"_seq": 3}}),
            json!({"jsonrpc": "2.0", "id": "a", "result": null}),
        ]
        .map(|message| WireMessage { head: Bytes::new(), body: message.to_string().into() });
        let samples = [Samples { adaptor: NAME, messages: messages.into() }];
        check_adaptors(&Adaptors::collect().unwrap(), &samples).assert();
    }
}
