//! The codec of docs/operations/engines.md.

use std::sync::Arc;

use framegate_adaptor_api::codec::{
    Bytes, Event, Frame, FrameCodec, FrameError, StreamChunk, StreamRequest, WireCodec,
};
use framegate_adaptor_api::{WireCodecPlugin, inventory};

inventory::submit! { WireCodecPlugin::new("marked", || Arc::new(Marked(FrameCodec::default()))) }

struct Marked(FrameCodec);

fn mark(frame: Bytes) -> Bytes {
    [&b"M"[..], &frame].concat().into()
}

fn unmark(value: Bytes) -> Result<Bytes, FrameError> {
    match value.first() {
        Some(b'M') => Ok(value.slice(1..)),
        Some(&found) => Err(FrameError::Magic { found }),
        None => Err(FrameError::TooShort { need: 1, have: 0 }),
    }
}

impl WireCodec for Marked {
    fn encode_event(&self, event: &Event<'_>) -> Result<Bytes, FrameError> {
        self.0.encode_event(event).map(mark)
    }
    fn decode_event(&self, value: Bytes) -> Result<Frame, FrameError> {
        self.0.decode_event(unmark(value)?)
    }
    fn encode_request(&self, request: &StreamRequest<'_>) -> Result<Bytes, FrameError> {
        self.0.encode_request(request).map(mark)
    }
    fn decode_request(&self, value: Bytes) -> Result<Frame, FrameError> {
        self.0.decode_request(unmark(value)?)
    }
    fn encode_chunk(&self, chunk: &StreamChunk<'_>) -> Result<Bytes, FrameError> {
        self.0.encode_chunk(chunk).map(mark)
    }
    fn decode_chunk(&self, value: Bytes) -> Result<Frame, FrameError> {
        self.0.decode_chunk(unmark(value)?)
    }
}
