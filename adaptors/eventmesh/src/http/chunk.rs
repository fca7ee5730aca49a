//! A piece of a streamed answer: JSON to clients, a frame on its way (reference `eventmesh.md` 1.4 and 4.7).

use framegate_adaptor_api::CompactJson;
use framegate_frame::{Frame, FrameError, Limits, StreamChunk};
use serde::{Deserialize, Serialize};

/// The JSON form. Members without a value are written as `null`.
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
    /// The last chunk of a stream that the gateway ends.
    pub(crate) fn failed(session: &str, error: &str) -> Self {
        let (session_id, error) = (session.to_owned(), Some(error.to_owned()));
        Self { session_id, seq: -1, done: true, error, ..Self::default() }
    }

    /// Reads a frame; None when it is no chunk.
    pub(crate) fn of(frame: &Frame) -> Option<Self> {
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

    /// The frame of it.
    ///
    /// # Errors
    /// A limit of EventMesh's frames that it breaks.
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

    /// The event of a stream.
    pub(crate) fn event(&self) -> String {
        // plain data always serializes
        format!("data: {}\n\n", serde_json::to_string(self).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_survives_its_frame_and_nothing_is_null() {
        let json = r#"{"sessionId":"a:1","seq":3,"chunk":"hé","done":true,"error":null,"eventType":"tool","meta":{"n":1}}"#;
        let chunk: Chunk = serde_json::from_str(json).unwrap();
        assert_eq!(Chunk::of(&chunk.frame().unwrap()), Some(chunk.clone()));
        assert_eq!(chunk.event(), format!("data: {json}\n\n"));
        assert!(
            Chunk::failed("s", "timeout")
                .event()
                .contains(r#""seq":-1,"chunk":"","done":true,"error":"timeout""#)
        );
    }
}
