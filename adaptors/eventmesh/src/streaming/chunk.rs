//! A chunk of a streamed response, which clients see as JSON and the broker as a frame.

use bytes::Bytes;
use framegate_adaptor_api::http::sse::Event;
use framegate_adaptor_api::util::CompactJson;
use framegate_frame::{Frame, FrameError, Limits, StreamChunk};
use serde::{Deserialize, Serialize};

/// The JSON form. Absent members are written as `null`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Chunk {
    pub(crate) session_id: String,
    pub(crate) seq: i32,
    pub(crate) chunk: String,
    pub(crate) done: bool,
    pub(crate) error: Option<String>,
    pub(crate) event_type: Option<String>,
    pub(crate) meta: Option<CompactJson>,
}

impl Chunk {
    /// The final chunk of a stream that the gateway aborts.
    pub(crate) fn failed(session: &str, error: &str) -> Self {
        let session_id = session.to_owned();
        let error = Some(error.to_owned());
        Self { session_id, seq: -1, done: true, error, ..Self::default() }
    }

    /// Returns `None` if the frame is not a stream chunk.
    pub(crate) fn from_frame(frame: &Frame) -> Option<Self> {
        let chunk = StreamChunk::from_frame(frame).ok()?;
        let text = |text: Option<&str>| text.map(str::to_owned);
        Some(Self {
            session_id: chunk.sid.to_owned(),
            seq: chunk.seq,
            chunk: chunk.text.to_owned(),
            done: chunk.done,
            error: text(chunk.error),
            event_type: text(chunk.etype),
            meta: chunk.meta.map(CompactJson::parse_or_quote),
        })
    }

    /// Fails if the chunk exceeds EventMesh's frame limits.
    pub(crate) fn frame(&self) -> Result<Frame, FrameError> {
        let chunk = StreamChunk {
            sid: &self.session_id,
            seq: self.seq,
            done: self.done,
            error: self.error.as_deref(),
            etype: self.event_type.as_deref(),
            meta: self.meta.as_ref().map(CompactJson::get),
            text: &self.chunk,
        };
        chunk.to_frame(&Limits::EVENTMESH)
    }

    /// Encodes the chunk as a Server-Sent Event.
    pub(crate) fn event(&self) -> Bytes {
        // Serializing plain data cannot fail.
        Event::new().encode(&serde_json::to_vec(self).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_round_trips_through_a_frame() {
        let json = r#"{"sessionId":"a:1","seq":3,"chunk":"hé","done":true,"error":null,"eventType":"tool","meta":{"n":1}}"#;
        let chunk: Chunk = serde_json::from_str(json).unwrap();
        assert_eq!(Chunk::from_frame(&chunk.frame().unwrap()), Some(chunk.clone()));
        assert_eq!(chunk.event(), format!("data: {json}\n\n"));
        assert!(
            String::from_utf8_lossy(&Chunk::failed("s", "timeout").event())
                .contains(r#""seq":-1,"chunk":"","done":true,"error":"timeout""#)
        );
    }
}
