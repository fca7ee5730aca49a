//! Outgoing WebSocket messages.
//!
//! A socket may copy a frame, to compress it or to buffer it. Very large messages are therefore fragmented, so that
//! slow clients do not each hold a copy.

use std::task::{Context, Poll};

use axum::extract::ws::{Message, Utf8Bytes};
use bytes::Bytes;
use tungstenite::protocol::CloseFrame;
use tungstenite::protocol::frame::Frame;
use tungstenite::protocol::frame::coding::{Data, OpCode};

use crate::http::SegmentedBody;
use crate::session::MessageFormat;

/// The largest message that is sent as one frame.
pub(super) const UNFRAGMENTED_BYTES_MAX: usize = 2 << 20;

/// The segment of a message that all subscribers of an event send. It is UTF-8.
pub(super) struct SharedPart {
    pub(super) index: usize,
    /// The segment as deflate blocks, or nothing if it is sent as it is.
    pub(super) blocks: Bytes,
}

impl SharedPart {
    /// Returns the segments before and after the shared one.
    pub(super) fn others<'a>(&self, segments: &'a [Bytes]) -> (&'a [Bytes], &'a [Bytes]) {
        (&segments[..self.index], &segments[self.index + 1..])
    }
}

/// A socket that can take the payload of a message without an item being built for it.
pub(super) trait DirectWrite {
    /// Whether the socket implements `poll_linger`.
    const CAN_LINGER: bool = false;

    /// Returns whether compression was negotiated.
    fn compresses(&self) -> bool {
        false
    }

    /// Buffers one message. Returns `false` if it must be sent as an item instead.
    fn try_append(
        &mut self,
        _payload: &[Bytes],
        _format: MessageFormat,
        _shared: Option<&SharedPart>,
    ) -> bool {
        false
    }

    /// Returns whether any buffered output was written since the last call.
    fn take_progress(&mut self) -> bool {
        false
    }

    /// Withholds the reply to the close frame that was just read until a close frame is sent, so that messages can
    /// precede it (RFC 6455 5.5.1). The socket must not be read meanwhile. Returns `false` if it cannot do so.
    fn hold_close_reply(&mut self) -> bool {
        false
    }

    /// Ends the output, and discards input until the peer closes the connection. Closing earlier would answer
    /// later input, such as a pong, with a reset, which destroys the output that the peer has not read.
    fn poll_linger(&mut self, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Waits until the kernel has sent the written output.
    fn poll_sent(&mut self, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Returns whether an incomplete message has grown since the last call.
    fn take_partial_input(&mut self) -> bool {
        false
    }
}

/// The item type of a socket.
pub(super) trait Outgoing: Sized + Send {
    fn from_message(message: Message) -> Self;

    /// Returns the items of a large message, each with its payload size.
    fn fragments(segments: Vec<Bytes>, format: MessageFormat) -> impl Iterator<Item = (Self, usize)> + Send;
}

impl Outgoing for Message {
    fn from_message(message: Message) -> Self {
        message
    }

    /// Returns one whole message, because axum's socket cannot send fragments.
    fn fragments(segments: Vec<Bytes>, format: MessageFormat) -> impl Iterator<Item = (Self, usize)> + Send {
        let bytes = segments.concat();
        let len = bytes.len();
        std::iter::once((data_message(bytes.into(), format), len))
    }
}

impl Outgoing for tungstenite::Message {
    fn from_message(message: Message) -> Self {
        match message {
            // A raw frame avoids validating the text a second time.
            Message::Text(text) => Self::Frame(Frame::message(text, OpCode::Data(Data::Text), true)),
            Message::Binary(data) => Self::Binary(data),
            Message::Ping(data) => Self::Ping(data),
            Message::Pong(data) => Self::Pong(data),
            Message::Close(frame) => {
                Self::Close(frame.map(|frame| CloseFrame {
                    code: frame.code.into(),
                    reason: frame.reason.as_str().into(),
                }))
            }
        }
    }

    fn fragments(segments: Vec<Bytes>, format: MessageFormat) -> impl Iterator<Item = (Self, usize)> + Send {
        let mut remaining: usize = segments.iter().map(Bytes::len).sum();
        let mut kind = match format {
            MessageFormat::Text => Data::Text,
            MessageFormat::Binary => Data::Binary,
        };
        SegmentedBody::new(segments).map(move |chunk| {
            let len = chunk.len();
            let opcode = OpCode::Data(std::mem::replace(&mut kind, Data::Continue));
            remaining -= len;
            (Self::Frame(Frame::message(chunk, opcode, remaining == 0)), len)
        })
    }
}

/// Returns the segments as one buffer, which copies them if there are several.
pub(super) fn join(segments: &[Bytes]) -> Bytes {
    if let [whole] = segments { whole.clone() } else { segments.concat().into() }
}

pub(super) fn data_message(bytes: Bytes, format: MessageFormat) -> Message {
    match format {
        MessageFormat::Binary => Message::Binary(bytes),
        MessageFormat::Text => Message::Text(Utf8Bytes::try_from(bytes.clone()).unwrap_or_else(|_| {
            tracing::error!("a text session wrote invalid UTF-8; report this as a bug");
            String::from_utf8_lossy(&bytes).into_owned().into()
        })),
    }
}
