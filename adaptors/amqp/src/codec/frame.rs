//! AMQP framing. Payloads are opaque at this level.
//!
//! ```text
//! type:u8  channel:u16  size:u32  payload[size]  0xCE          all integers big-endian
//! 1 method, 2 content header, 3 content body, 8 heartbeat (channel 0, size 0)
//! protocol header, once, before all others: "AMQP" 0 0 9 1
//! ```

use bytes::BytesMut;

use super::methods::Method;

/// The first bytes from a client, and the server's reply to an unsupported header.
pub(crate) const PROTOCOL_HEADER: [u8; 8] = *b"AMQP\x00\x00\x09\x01";
pub(crate) const HEARTBEAT: [u8; 8] = [8, 0, 0, 0, 0, 0, 0, FRAME_END];
/// The framing around a payload, which counts towards `frame_max`.
pub(crate) const FRAME_OVERHEAD_BYTES: usize = 8;
/// Smallest `frame_max` that may be negotiated.
pub(crate) const FRAME_MIN_BYTES: u32 = 4096;

const FRAME_END: u8 = 0xCE;
const FRAME_HEAD_BYTES: usize = 7;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameType {
    Method,
    Header,
    Body,
    Heartbeat,
}

impl FrameType {
    fn from_octet(octet: u8) -> Option<Self> {
        Some(match octet {
            1 => Self::Method,
            2 => Self::Header,
            3 => Self::Body,
            8 => Self::Heartbeat,
            _ => return None,
        })
    }

    pub(crate) fn octet(self) -> u8 {
        match self {
            Self::Method => 1,
            Self::Header => 2,
            Self::Body => 3,
            Self::Heartbeat => 8,
        }
    }
}

/// The result of parsing the start of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ParsedFrame<'a> {
    /// A complete frame of `bytes` bytes, including its framing.
    Complete { kind: FrameType, channel: u16, payload: &'a [u8], bytes: usize },
    /// An incomplete frame. The input must grow to `need` bytes.
    Partial { need: usize },
    /// A framing error, after which the stream cannot be read.
    Invalid(FramingError),
}

/// A framing error, with RabbitMQ's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FramingError {
    #[error("type {0}, all octets = <<>>: unknown_frame")]
    UnknownType(u8),
    #[error("type {kind}, all octets = <<>>: {{frame_too_large,{size},{max}}}")]
    TooLarge { kind: u8, size: usize, max: usize },
    #[error("type {kind}, all octets = <<>>: {{invalid_frame_end_marker,{end}}}")]
    BadEnd { kind: u8, end: u8 },
}

/// Parses the first frame of `input`.
///
/// Like RabbitMQ, this compares only the payload with `frame_max`, so a frame may be 8 bytes too long.
pub(crate) fn next_frame(input: &[u8], frame_max: usize) -> ParsedFrame<'_> {
    let Some((&[kind, c0, c1, s0, s1, s2, s3], rest)) = input.split_first_chunk::<FRAME_HEAD_BYTES>() else {
        return match input.first() {
            Some(octet) if FrameType::from_octet(*octet).is_none() => {
                ParsedFrame::Invalid(FramingError::UnknownType(*octet))
            }
            _ => ParsedFrame::Partial { need: FRAME_HEAD_BYTES },
        };
    };
    let Some(frame_type) = FrameType::from_octet(kind) else {
        return ParsedFrame::Invalid(FramingError::UnknownType(kind));
    };
    let size = u32::from_be_bytes([s0, s1, s2, s3]) as usize;
    if size > frame_max {
        let max = frame_max - FRAME_OVERHEAD_BYTES;
        return ParsedFrame::Invalid(FramingError::TooLarge { kind, size, max });
    }
    let Some((payload, [end, ..])) = rest.split_at_checked(size) else {
        return ParsedFrame::Partial { need: size + FRAME_OVERHEAD_BYTES };
    };
    if *end != FRAME_END {
        return ParsedFrame::Invalid(FramingError::BadEnd { kind, end: *end });
    }
    let channel = u16::from_be_bytes([c0, c1]);
    ParsedFrame::Complete { kind: frame_type, channel, payload, bytes: size + FRAME_OVERHEAD_BYTES }
}

/// Appends a frame whose payload is produced by `write`.
pub(crate) fn put_frame<T>(
    out: &mut BytesMut,
    kind: FrameType,
    channel: u16,
    write: impl FnOnce(&mut BytesMut) -> T,
) -> T {
    let [c0, c1] = channel.to_be_bytes();
    out.extend_from_slice(&[kind.octet(), c0, c1, 0, 0, 0, 0]);
    let start = out.len();
    let result = write(out);
    let size = u32::try_from(out.len() - start).unwrap_or(u32::MAX);
    if let Some(size_field) = out.get_mut(start - size_of::<u32>()..start) {
        size_field.copy_from_slice(&size.to_be_bytes());
    }
    out.extend_from_slice(&[FRAME_END]);
    result
}

/// Appends a method frame.
pub(crate) fn put_method(out: &mut BytesMut, channel: u16, method: &Method<'_>) {
    put_frame(out, FrameType::Method, channel, |out| method.encode(out));
}
