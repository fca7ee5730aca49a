//! Parses the messages that agents publish to the reply queue.
//!
//! A reply is a JSON-RPC response, a bare result or update, or plain content.

use bytes::Bytes;
use framegate_broker::{HeaderTable, HeaderValue, JOB_COMPLETED_TYPE, JOB_FAILED_TYPE};
use framegate_frame::Frame;
use framegate_frame::names::{DATACONTENTTYPE, EMCORRELATIONID, REPLYTO, TYPE};
use serde_json::{Value, json};

use crate::document;
use crate::jsonrpc::{Fault, FaultKind, RpcResponse};
use crate::model::{Part, State, Version, result_to_v1};

/// The attribute that marks the last reply to a request.
pub(crate) const DONE: &str = "a2adone";
/// The attribute that numbers the replies to a request, for deduplication.
pub(crate) const SEQ: &str = "a2aseq";

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct AgentReply {
    /// The correlation ID of the request.
    pub(crate) call: String,
    pub(crate) content: ReplyContent,
    /// Whether this is the last reply to the request.
    pub(crate) done: bool,
    pub(crate) seq: Option<u64>,
    /// The queue of the agent instance that asks for the task's follow-up requests.
    pub(crate) instance: Option<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ReplyContent {
    /// A task, a message or an update.
    Object {
        /// The JSON as the agent sent it.
        raw: Bytes,
        /// The protocol version of `raw`.
        version: Version,
        /// The object in 1.0 form.
        value: Value,
        /// Whether it was wrapped in a JSON-RPC response.
        enveloped: bool,
        /// Whether it was a 1.0 task without the `task` wrapper, as `GetTask` returns it.
        bare_task: bool,
    },
    /// A JSON-RPC error.
    Error(Bytes),
    Plain(Part),
    Empty,
    /// A JSON-RPC response whose result is not an A2A object.
    Invalid,
}

const EVENTS: [&str; 4] = ["task", "message", "statusUpdate", "artifactUpdate"];

impl ReplyContent {
    pub(crate) fn parse(content_type: Option<&str>, data: &Bytes) -> Self {
        let plain = || {
            let media_type = content_type.unwrap_or("text/plain").to_owned();
            Self::Plain(Part { media_type, content: data.to_vec() })
        };
        if data.is_empty() {
            return Self::Empty;
        }
        // This is the fast path for streamed tokens.
        if data.trim_ascii_start().first() != Some(&b'{') {
            return plain();
        }
        let (raw, enveloped) = match RpcResponse::parse(data) {
            Some(RpcResponse::Error(raw)) => return Self::Error(raw),
            Some(RpcResponse::Result(raw)) => (raw, true),
            None => (data.clone(), false),
        };
        let value = match document::parse_reply(&raw) {
            Ok(value) => value,
            Err(error) if enveloped => {
                let fault = Fault::new(FaultKind::AgentResponse, format!("Invalid agent response: {error}"));
                return Self::Error(fault.to_rpc_json(Version::V1).into());
            }
            Err(_) => return plain(),
        };
        let version = Version::of(&value);
        let mut value = result_to_v1(value);
        let event = EVENTS.into_iter().find(|event| !value[event].is_null());
        if let Some(event) = event.filter(|event| value[event].is_object()) {
            // Drop any other members, because `Task` expects an object with exactly one.
            let value = Value::from_iter([(event, value[event].take())]);
            return Self::Object { raw, version, value, enveloped, bare_task: false };
        }
        if value.get("id").is_some() && value.get("status").is_some_and(Value::is_object) {
            return Self::Object { raw, version, value: json!({"task": value}), enveloped, bare_task: true };
        }
        if enveloped { Self::Invalid } else { plain() }
    }
}

impl AgentReply {
    /// Parses a message, or returns `None` if it has no correlation ID.
    pub(crate) fn parse(frame: &Frame, headers: &HeaderTable) -> Option<Self> {
        let call = frame.attr(EMCORRELATIONID).filter(|call| !call.is_empty())?.to_owned();
        // The result of a completed job is always the last reply.
        let mut done = frame.attr(TYPE) == Some(JOB_COMPLETED_TYPE);
        let mut seq = None;
        headers.read(frame, &mut |name, value| match (name, value) {
            (DONE, HeaderValue::Bool(is_done)) => done = is_done,
            (DONE, HeaderValue::Text(text)) => done = text == "true",
            (SEQ, HeaderValue::Int(number)) => seq = u64::try_from(number).ok(),
            (SEQ, HeaderValue::Text(text)) => seq = text.parse().ok(),
            _ => {}
        });
        let data = if frame.attr(TYPE) == Some(JOB_FAILED_TYPE) {
            failed_status(frame.data())
        } else {
            frame.data_bytes()
        };
        let content = ReplyContent::parse(frame.attr(DATACONTENTTYPE), &data);
        let instance = frame.attr(REPLYTO).filter(|queue| !queue.is_empty()).map(str::to_owned);
        Some(Self { call, content, done, seq, instance })
    }

    /// Replaces the content with a status update that fails the task.
    pub(crate) fn into_failure(self, reason: &str) -> Self {
        let status = failed_status(json!({"error": reason}).to_string().as_bytes());
        Self { content: ReplyContent::parse(None, &status), done: true, ..self }
    }
}

/// Converts the error of a failed job to a status update.
fn failed_status(data: &[u8]) -> Bytes {
    let failure = document::parse_flat_request(data).unwrap_or_default();
    let parts = [json!({"text": failure["error"].as_str().unwrap_or("The agent failed")})];
    let message =
        json!({"messageId": uuid::Uuid::new_v4().to_string(), "role": "ROLE_AGENT", "parts": parts});
    json!({"statusUpdate": {"status": {"state": State::Failed.v1_name(), "message": message}}})
        .to_string()
        .into()
}

#[cfg(test)]
mod tests {
    use framegate_frame::{FrameKind, Limits};

    use super::*;

    fn read(attributes: &[(&str, &str)], data: &str) -> Option<AgentReply> {
        let frame =
            Frame::build(FrameKind::Event, attributes.iter().copied(), data.as_bytes(), &Limits::GATEWAY);
        AgentReply::parse(&frame.unwrap(), &HeaderTable::default())
    }

    #[test]
    fn parses_every_reply_form() {
        let content = |data: &str| read(&[(EMCORRELATIONID, "c")], data).unwrap().content;
        let ReplyContent::Object { raw, version, value, enveloped, .. } = content(
            r#"{"jsonrpc":"2.0","id":1,"result":{"kind":"status-update", "status":{"state":"working"}}}"#,
        ) else {
            panic!("expected an object")
        };
        assert_eq!(
            (&*raw, version, enveloped),
            (&br#"{"kind":"status-update", "status":{"state":"working"}}"#[..], Version::V03, true)
        );
        assert_eq!(value, json!({"statusUpdate": {"status": {"state": "TASK_STATE_WORKING"}}}));
        for bare_task in [r#"{"task":{"id":"t"}}"#, r#"{"id":"t","status":{"state":"TASK_STATE_WORKING"}}"#] {
            assert!(
                matches!(
                    content(bare_task),
                    ReplyContent::Object { enveloped: false, version: Version::V1, .. }
                ),
                "{bare_task}"
            );
        }
        assert!(matches!(content(r#"{"jsonrpc":"2.0","id":1,"error":{"code":-1}}"#), ReplyContent::Error(_)));
        assert_eq!(content(r#"{"jsonrpc":"2.0","id":1,"result":7}"#), ReplyContent::Invalid);
        assert_eq!(content(""), ReplyContent::Empty);
        assert_eq!(
            content("hello"),
            ReplyContent::Plain(Part { media_type: "text/plain".to_owned(), content: b"hello".to_vec() })
        );
    }

    #[test]
    fn parses_reply_attributes() {
        let attributes = [(EMCORRELATIONID, "c"), (REPLYTO, "q"), (DONE, "true"), (SEQ, "7")];
        let reply = read(&attributes, "").unwrap();
        assert_eq!((reply.call.as_str(), reply.instance.as_deref()), ("c", Some("q")));
        assert_eq!((reply.done, reply.seq), (true, Some(7)));
        assert_eq!(read(&[], "x"), None);
    }
}
