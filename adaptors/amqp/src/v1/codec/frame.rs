//! Protocol headers and frames.
//!
//! ```text
//! frame: size:u32  offset of the body in words:u8  kind:u8  channel:u16  body
//! ```

use bytes::{BufMut as _, BytesMut};

use super::writer::Writer;
use crate::v1::error::{self, Error};

pub(in crate::v1) const HEADER: [u8; 8] = *b"AMQP\x00\x01\x00\x00";
pub(in crate::v1) const SASL_HEADER: [u8; 8] = *b"AMQP\x03\x01\x00\x00";
/// A frame without a body, which keeps an idle connection open.
pub(in crate::v1) const EMPTY_FRAME: [u8; 8] = [0, 0, 0, 8, 2, 0, 0, 0];

/// Returns whether `input` starts with a protocol header of AMQP 1.0, or may still do so.
pub(crate) fn is_header_prefix(input: &[u8]) -> bool {
    let start = input.get(..HEADER.len()).unwrap_or(input);
    HEADER.starts_with(start) || SASL_HEADER.starts_with(start)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::v1) enum FrameKind {
    Amqp = 0,
    Sasl = 1,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::v1) struct Frame<'a> {
    pub(in crate::v1) kind: FrameKind,
    pub(in crate::v1) channel: u16,
    pub(in crate::v1) body: &'a [u8],
    /// The size of the whole frame.
    pub(in crate::v1) bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::v1) enum Parsed<'a> {
    Complete(Frame<'a>),
    Partial { need: usize },
}

/// Reads the frame at the start of `input`. Its header is checked before its body has arrived.
pub(in crate::v1) fn next_frame(input: &[u8], frame_max: usize) -> Result<Parsed<'_>, Error> {
    let Some(&[size @ .., offset, kind, high, low]) = input.first_chunk::<8>() else {
        return Ok(Parsed::Partial { need: 8 });
    };
    let bytes = u32::from_be_bytes(size) as usize;
    let body_start = usize::from(offset) * 4;
    let invalid = |text: String| Err(Error::new(error::FRAMING_ERROR, text));
    if bytes > frame_max {
        return invalid(format!("a frame of {bytes} bytes is larger than the maximum of {frame_max}"));
    }
    if !(8..=bytes).contains(&body_start) {
        return invalid(format!("a frame of {bytes} bytes cannot have its body at byte {body_start}"));
    }
    let kind = match kind {
        0 => FrameKind::Amqp,
        1 => FrameKind::Sasl,
        _ => return invalid(format!("{kind} is not a frame type")),
    };
    Ok(match input.get(body_start..bytes) {
        Some(body) => Parsed::Complete(Frame { kind, channel: u16::from_be_bytes([high, low]), body, bytes }),
        None => Parsed::Partial { need: bytes },
    })
}

/// Appends a frame with one performative, whose fields `fill` writes.
pub(in crate::v1) fn put_frame(
    out: &mut BytesMut,
    channel: u16,
    descriptor: u8,
    fill: impl FnOnce(&mut Writer<'_>),
) {
    put_frame_before(out, channel, descriptor, 0, fill);
}

/// Like [`put_frame`], for a frame whose payload of `payload_bytes` the caller appends.
pub(in crate::v1) fn put_frame_before(
    out: &mut BytesMut,
    channel: u16,
    descriptor: u8,
    payload_bytes: usize,
    fill: impl FnOnce(&mut Writer<'_>),
) {
    let kind =
        if descriptor >= super::descriptor::SASL_MECHANISMS { FrameKind::Sasl } else { FrameKind::Amqp };
    let start = out.len();
    out.put_slice(&[0, 0, 0, 0, 2, kind as u8]);
    out.put_u16(channel);
    Writer::new(out).described(descriptor).list(fill);
    let size = (out.len() - start + payload_bytes) as u32;
    out[start..start + 4].copy_from_slice(&size.to_be_bytes());
}
