//! Buffers plain content that an agent streams into a task.
//!
//! Agents send thousands of small tokens. Each becomes an event immediately, but the task's JSON is only
//! updated when it is read or stored.

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;

use crate::document;
use crate::model::{MergeState, Part, append_part};

/// The ID of the artifact that collects plain content.
const ARTIFACT: &str = "answer";
/// The approximate size of an event without its prefix and content.
const OVERHEAD_BYTES: usize = 64;

#[derive(Debug)]
pub(super) struct PlainStream {
    /// The JSON that all events start with.
    prefix: String,
    /// Content that is not in the artifact yet. Consecutive text of one media type is merged.
    parts: Vec<Part>,
    ends_in_text: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Text<'a> {
    text: &'a str,
    media_type: &'a str,
}

impl PlainStream {
    /// Creates a stream for `task`, whose IDs must not change while the stream exists.
    pub(super) fn new(task: &Value) -> Self {
        let id = &task["id"];
        let context = &task["contextId"];
        let prefix = format!(
            r#"{{"artifactUpdate":{{"taskId":{id},"contextId":{context},"artifact":{{"artifactId":"{ARTIFACT}","parts":["#
        );
        Self { prefix, parts: Vec::new(), ends_in_text: false }
    }

    /// Encodes a chunk as an `artifactUpdate` event.
    pub(super) fn event(&self, chunk: &Part, append: bool) -> Bytes {
        let mut event = Vec::with_capacity(self.prefix.len() + chunk.content.len() + OVERHEAD_BYTES);
        event.extend_from_slice(self.prefix.as_bytes());
        let written = match chunk.text() {
            Some(text) => serde_json::to_writer(&mut event, &Text { text, media_type: &chunk.media_type }),
            None => document::serialize(&chunk.value(), &mut serde_json::Serializer::new(&mut event)),
        };
        debug_assert!(written.is_ok(), "writing to a Vec cannot fail");
        event.extend_from_slice(if append { b"]},\"append\":true}}" } else { b"]},\"append\":false}}" });
        Bytes::from(event)
    }

    pub(super) fn push(&mut self, chunk: Part) {
        let is_text = chunk.text().is_some();
        let continues_text = std::mem::replace(&mut self.ends_in_text, is_text) && is_text;
        match self.parts.last_mut().filter(|last| continues_text && last.media_type == chunk.media_type) {
            Some(last) => last.content.extend_from_slice(&chunk.content),
            None => self.parts.push(chunk),
        }
    }

    /// Appends the buffered content to the task's artifact.
    pub(super) fn flush(&self, task: &mut Value, state: &mut MergeState) {
        for part in &self.parts {
            append_part(task, ARTIFACT, part.value(), state);
        }
    }
}
