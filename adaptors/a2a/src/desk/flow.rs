//! Plain content that streams into a task. Tokens come by the thousand: each is an event at once and touches nothing else of its task; the
//! artifact has them when somebody looks.

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;

use crate::document;
use crate::shape::{Part, grow};

/// The artifact that plain content goes to.
const ARTIFACT: &str = "answer";
/// Bytes of an event beside its head and the piece, about.
const REST_BYTES: usize = 64;

/// See the top of the file.
#[derive(Debug)]
pub(super) struct Flow {
    /// What each event begins with.
    head: String,
    /// What is not in the artifact yet. Text behind text of the same kind is one part.
    parts: Vec<Part>,
    /// The last of them is text.
    ends_in_text: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Text<'a> {
    text: &'a str,
    media_type: &'a str,
}

impl Flow {
    /// A flow into a task whose ids stay.
    pub(super) fn new(task: &Value) -> Self {
        let (id, context) = (&task["id"], &task["contextId"]);
        let head = format!(
            r#"{{"artifactUpdate":{{"taskId":{id},"contextId":{context},"artifact":{{"artifactId":"{ARTIFACT}","parts":["#
        );
        Self { head, parts: Vec::new(), ends_in_text: false }
    }

    /// The event of a piece.
    pub(super) fn event(&self, piece: &Part, append: bool) -> Bytes {
        let mut event = Vec::with_capacity(self.head.len() + piece.content.len() + REST_BYTES);
        event.extend_from_slice(self.head.as_bytes());
        let written = match piece.text() {
            Some(text) => serde_json::to_writer(&mut event, &Text { text, media_type: &piece.media_type }),
            None => document::serialize(&piece.value(), &mut serde_json::Serializer::new(&mut event)),
        };
        debug_assert!(written.is_ok(), "memory takes everything");
        event.extend_from_slice(if append { b"]},\"append\":true}}" } else { b"]},\"append\":false}}" });
        Bytes::from(event)
    }

    /// Keeps a piece for the artifact.
    pub(super) fn keep(&mut self, piece: Part) {
        let is_text = piece.text().is_some();
        let goes_on = std::mem::replace(&mut self.ends_in_text, is_text) && is_text;
        match self.parts.last_mut().filter(|last| goes_on && last.media_type == piece.media_type) {
            Some(last) => last.content.extend_from_slice(&piece.content),
            None => self.parts.push(piece),
        }
    }

    /// Puts what was kept into the artifact.
    pub(super) fn pour(&self, task: &mut Value) {
        for part in &self.parts {
            grow(task, ARTIFACT, part.value());
        }
    }
}
