//! The pluggable encoding of frames that are exchanged with a peer.

use bytes::Bytes;

use crate::chunk::StreamChunk;
use crate::error::FrameError;
use crate::event::Event;
use crate::frame::Frame;
use crate::limits::Limits;
use crate::request::StreamRequest;

/// Encodes and decodes the three frame kinds.
///
/// Implementations must be pure and must not panic. A decoded frame must be readable through the view of its
/// kind.
pub trait WireCodec: Send + Sync + 'static {
    /// Encodes a stream request.
    ///
    /// # Errors
    /// Fails if the result would exceed a limit.
    fn encode_request(&self, request: &StreamRequest<'_>) -> Result<Bytes, FrameError>;

    /// Decodes a frame for [`StreamRequest::from_frame`].
    ///
    /// # Errors
    /// Fails if `bytes` is not a valid stream request.
    fn decode_request(&self, bytes: Bytes) -> Result<Frame, FrameError>;

    /// Encodes a stream chunk.
    ///
    /// # Errors
    /// Fails if the result would exceed a limit.
    fn encode_chunk(&self, chunk: &StreamChunk<'_>) -> Result<Bytes, FrameError>;

    /// Decodes a frame for [`StreamChunk::from_frame`].
    ///
    /// # Errors
    /// Fails if `bytes` is not a valid stream chunk.
    fn decode_chunk(&self, bytes: Bytes) -> Result<Frame, FrameError>;

    /// Encodes an event.
    ///
    /// # Errors
    /// Fails if the result would exceed a limit.
    fn encode_event(&self, event: &Event<'_>) -> Result<Bytes, FrameError>;

    /// Decodes a frame for [`Event::from_frame`].
    ///
    /// # Errors
    /// Fails if `bytes` is not a valid event.
    fn decode_event(&self, bytes: Bytes) -> Result<Frame, FrameError>;
}

/// The default codec, which uses the frame format itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameCodec {
    /// Limits for encoding and decoding.
    pub limits: Limits,
}

impl Default for FrameCodec {
    /// Uses [`Limits::EVENTMESH`].
    fn default() -> Self {
        Self { limits: Limits::EVENTMESH }
    }
}

impl WireCodec for FrameCodec {
    fn encode_request(&self, request: &StreamRequest<'_>) -> Result<Bytes, FrameError> {
        request.to_frame(&self.limits).map(Frame::into_bytes)
    }

    fn decode_request(&self, bytes: Bytes) -> Result<Frame, FrameError> {
        let frame = Frame::parse(bytes, &self.limits)?;
        StreamRequest::from_frame(&frame)?;
        Ok(frame)
    }

    fn encode_chunk(&self, chunk: &StreamChunk<'_>) -> Result<Bytes, FrameError> {
        chunk.to_frame(&self.limits).map(Frame::into_bytes)
    }

    fn decode_chunk(&self, bytes: Bytes) -> Result<Frame, FrameError> {
        let frame = Frame::parse(bytes, &self.limits)?;
        StreamChunk::from_frame(&frame)?;
        Ok(frame)
    }

    fn encode_event(&self, event: &Event<'_>) -> Result<Bytes, FrameError> {
        event.to_frame(&self.limits).map(Frame::into_bytes)
    }

    fn decode_event(&self, bytes: Bytes) -> Result<Frame, FrameError> {
        let frame = Frame::parse(bytes, &self.limits)?;
        Event::from_frame(&frame)?;
        Ok(frame)
    }
}
