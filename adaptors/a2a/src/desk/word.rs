//! What an agent says: one message to the gateway's reply queue. Structured (a JSON-RPC response, or a result or event alone) or plain
//! content, which a simple agent may send.

use bytes::Bytes;
use framegate_broker::{HeaderTable, HeaderValue};
use framegate_frame::Frame;
use framegate_frame::names::{DATACONTENTTYPE, EMCORRELATIONID, REPLYTO};
use serde_json::{Value, json};

use crate::document;
use crate::rpc::{Answer, Fault, Wrong};
use crate::shape::{Part, Version, result_up};

/// Marks an agent's last word to a request.
pub(crate) const DONE: &str = "a2adone";
/// Numbers an agent's words to a request, so that one sent again is known.
pub(crate) const SEQ: &str = "a2aseq";

/// A word.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Word {
    /// The request that it answers.
    pub(crate) call: String,
    pub(crate) said: Said,
    /// Nothing follows.
    pub(crate) done: bool,
    pub(crate) seq: Option<u64>,
    /// Queue of the instance that wants the task's next requests.
    pub(crate) instance: Option<String>,
}

/// Its content.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Said {
    /// A result or an event.
    Object {
        /// As it came.
        raw: Bytes,
        /// Its generation.
        version: Version,
        /// In the shape of 1.0.
        value: Value,
        /// It was a whole JSON-RPC response.
        enveloped: bool,
        /// It was a task of 1.0 without its name, as the answer to a request about a task is.
        alone: bool,
    },
    /// A JSON-RPC error.
    Error(Bytes),
    /// Plain content.
    Plain(Part),
    /// Only that it is done.
    Nothing,
    /// JSON that is no answer.
    Rubbish,
}

const EVENTS: [&str; 4] = ["task", "message", "statusUpdate", "artifactUpdate"];

impl Said {
    /// Reads the content of a word.
    pub(crate) fn read(content_type: Option<&str>, data: &Bytes) -> Self {
        let plain = || {
            let media_type = content_type.unwrap_or("text/plain").to_owned();
            Self::Plain(Part { media_type, content: data.to_vec() })
        };
        if data.is_empty() {
            return Self::Nothing;
        }
        // tokens come by the thousand
        if data.trim_ascii_start().first() != Some(&b'{') {
            return plain();
        }
        let (raw, enveloped) = match Answer::read(data) {
            Some(Answer::Error(raw)) => return Self::Error(raw),
            Some(Answer::Result(raw)) => (raw, true),
            None => (data.clone(), false),
        };
        let value = match document::parse_reply(&raw) {
            Ok(value) => value,
            Err(error) if enveloped => {
                let fault = Fault::new(Wrong::AgentResponse, format!("Invalid agent response: {error}"));
                return Self::Error(fault.rpc(Version::V1).into());
            }
            Err(_) => return plain(),
        };
        let version = Version::of(&value);
        let value = result_up(value);
        if EVENTS.iter().any(|event| value.get(event).is_some_and(Value::is_object)) {
            return Self::Object { raw, version, value, enveloped, alone: false };
        }
        if value.get("id").is_some() && value.get("status").is_some_and(Value::is_object) {
            return Self::Object { raw, version, value: json!({"task": value}), enveloped, alone: true };
        }
        if enveloped { Self::Rubbish } else { plain() }
    }
}

impl Word {
    /// Reads a message; None: it does not say what it answers.
    pub(crate) fn read(frame: &Frame, headers: &HeaderTable) -> Option<Self> {
        let call = frame.attr(EMCORRELATIONID).filter(|call| !call.is_empty())?.to_owned();
        let (mut done, mut seq) = (false, None);
        headers.read(frame, &mut |name, value| match (name, value) {
            (DONE, HeaderValue::Bool(is_done)) => done = is_done,
            (DONE, HeaderValue::Text(text)) => done = text == "true",
            (SEQ, HeaderValue::Int(number)) => seq = u64::try_from(number).ok(),
            (SEQ, HeaderValue::Text(text)) => seq = text.parse().ok(),
            _ => {}
        });
        let said = Said::read(frame.attr(DATACONTENTTYPE), &frame.data_bytes());
        let instance = frame.attr(REPLYTO).filter(|queue| !queue.is_empty()).map(str::to_owned);
        Some(Self { call, said, done, seq, instance })
    }
}

#[cfg(test)]
mod tests {
    use framegate_frame::{FrameKind, Limits};

    use super::*;

    fn read(attributes: &[(&str, &str)], data: &str) -> Option<Word> {
        let frame =
            Frame::build(FrameKind::Event, attributes.iter().copied(), data.as_bytes(), &Limits::GATEWAY);
        Word::read(&frame.unwrap(), &HeaderTable::default())
    }

    #[test]
    fn every_form_of_an_answer_is_read() {
        let said = |data: &str| read(&[(EMCORRELATIONID, "c")], data).unwrap().said;
        let Said::Object { raw, version, value, enveloped, .. } = said(
            r#"{"jsonrpc":"2.0","id":1,"result":{"kind":"status-update", "status":{"state":"working"}}}"#,
        ) else {
            panic!("an event")
        };
        assert_eq!(
            (&*raw, version, enveloped),
            (&br#"{"kind":"status-update", "status":{"state":"working"}}"#[..], Version::V03, true)
        );
        assert_eq!(value, json!({"statusUpdate": {"status": {"state": "TASK_STATE_WORKING"}}}));
        for alone in [r#"{"task":{"id":"t"}}"#, r#"{"id":"t","status":{"state":"TASK_STATE_WORKING"}}"#] {
            assert!(
                matches!(said(alone), Said::Object { enveloped: false, version: Version::V1, .. }),
                "{alone}"
            );
        }
        assert!(matches!(said(r#"{"jsonrpc":"2.0","id":1,"error":{"code":-1}}"#), Said::Error(_)));
        assert_eq!(said(r#"{"jsonrpc":"2.0","id":1,"result":7}"#), Said::Rubbish);
        assert_eq!(said(""), Said::Nothing);
        assert_eq!(
            said("hello"),
            Said::Plain(Part { media_type: "text/plain".to_owned(), content: b"hello".to_vec() })
        );
    }

    #[test]
    fn a_word_names_its_request_and_may_say_more() {
        let attributes = [(EMCORRELATIONID, "c"), (REPLYTO, "q"), (DONE, "true"), (SEQ, "7")];
        let word = read(&attributes, "").unwrap();
        assert_eq!((word.call.as_str(), word.instance.as_deref()), ("c", Some("q")));
        assert_eq!((word.done, word.seq), (true, Some(7)));
        assert_eq!(read(&[], "x"), None);
    }
}
