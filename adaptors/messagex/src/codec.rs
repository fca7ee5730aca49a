//! Reads length-prefixed JSON packets, and writes responses and events.
//!
//! ```text
//! offset  bytes  field
//! 0       4      payload length n, unsigned, big-endian, 1 to 1,048,576, not counting itself
//! 4       n      payload: UTF-8, one JSON object
//! ```
//!
//! With [`Framing::Lines`], a line feed follows each payload instead. Payloads are compact JSON, so they contain none.

use bytes::{BufMut as _, Bytes};
use framegate_adaptor_api::session::{FramingError, PREFIX_BYTES, Packet as ParsedPacket};
use serde::Serialize;

use crate::errors::{Code, Failure};
use crate::json;
use crate::limits::PAYLOAD_BYTES_MAX;
use crate::output::{Framing, Output};

/// Parses the next packet. The length is validated before the payload is buffered.
///
/// # Errors
/// `FRAME_EMPTY` or `FRAME_TOO_LARGE`, after which the stream cannot be read.
pub(crate) fn next_packet(input: &[u8]) -> Result<ParsedPacket<'_>, Failure> {
    framegate_adaptor_api::session::next_packet(input, PAYLOAD_BYTES_MAX).map_err(|error| match error {
        FramingError::Empty => Failure::new(Code::FrameEmpty, "Frame length is 0"),
        FramingError::TooLong { bytes, max } => {
            Failure::new(Code::FrameTooLarge, format!("Frame length {bytes} exceeds {max}"))
        }
        other => Failure::new(Code::FrameTooLarge, other.to_string()),
    })
}

/// A packet that is being written to the output buffer.
#[must_use]
pub(crate) struct Packet {
    start: usize,
    payload_start: usize,
}

/// The packet exceeded the size limit and was removed from the buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TooLarge;

impl Packet {
    /// Reserves the length prefix, if the connection uses one.
    pub(crate) fn begin(out: &mut Output<'_>) -> Self {
        let start = out.buffer().len();
        if out.framing == Framing::LengthPrefix {
            out.buffer().put_u32(0);
        }
        Self { start, payload_start: out.buffer().len() }
    }

    /// Payload bytes written so far.
    pub(crate) fn payload_bytes(&self, out: &mut Output<'_>) -> usize {
        out.buffer().len() - self.payload_start
    }

    /// Completes a packet whose whole payload is in the buffer.
    pub(crate) fn end(self, out: &mut Output<'_>) -> Result<(), TooLarge> {
        self.end_with(Bytes::new(), &[], out)
    }

    /// Appends `body` and `tail`, and completes the packet. A large body is not copied.
    pub(crate) fn end_with(self, body: Bytes, tail: &[u8], out: &mut Output<'_>) -> Result<(), TooLarge> {
        let length = self.payload_bytes(out) + body.len() + tail.len();
        let buffer = out.buffer();
        if length > PAYLOAD_BYTES_MAX {
            buffer.truncate(self.start);
            return Err(TooLarge);
        }
        if let Some(prefix) = buffer.get_mut(self.start..self.payload_start)
            && prefix.len() == PREFIX_BYTES
        {
            prefix.copy_from_slice(&(length as u32).to_be_bytes());
        }
        if !body.is_empty() {
            out.put_bytes(body);
        }
        out.put(tail);
        if out.framing == Framing::Lines {
            out.put(b"\n");
        }
        Ok(())
    }
}

/// Writes a successful response up to its payload.
pub(crate) fn begin_success(request_id: &str, out: &mut Output<'_>) -> Packet {
    let packet = Packet::begin(out);
    put_response_head(Some(request_id), true, out);
    out.put(b",\"payload\":");
    packet
}

/// Writes a successful response, or `INTERNAL_ERROR` if the payload is too large.
pub(crate) fn put_success(request_id: &str, out: &mut Output<'_>, payload: &impl Serialize) {
    let packet = begin_success(request_id, out);
    json::put(out.buffer(), payload);
    end_success(packet, request_id, out);
}

/// Completes a response after its payload, or replaces it with `INTERNAL_ERROR` if that is too large.
pub(crate) fn end_success(packet: Packet, request_id: &str, out: &mut Output<'_>) {
    out.put(b"}");
    if packet.end(out).is_err() {
        let failure = Failure::new(Code::InternalError, "The response does not fit a frame");
        put_failure(Some(request_id), &failure, out);
    }
}

/// Writes a failure response.
pub(crate) fn put_failure(request_id: Option<&str>, failure: &Failure, out: &mut Output<'_>) {
    let packet = Packet::begin(out);
    put_response_head(request_id, false, out);
    let buffer = out.buffer();
    buffer.put_slice(b",\"error\":");
    json::put(buffer, &failure.to_json());
    buffer.put_u8(b'}');
    // This cannot fail: request ids and error messages are much smaller than the packet limit.
    let _ = packet.end(out);
}

/// Writes an event up to its payload.
pub(crate) fn begin_event(event: &str, out: &mut Output<'_>) -> Packet {
    let packet = Packet::begin(out);
    let buffer = out.buffer();
    buffer.put_slice(b"{\"version\":1,\"type\":\"EVENT\",\"event\":");
    json::put_text(buffer, event);
    buffer.put_slice(b",\"payload\":");
    packet
}

/// Writes an event with a small payload.
pub(crate) fn put_event(event: &str, out: &mut Output<'_>, payload: &impl Serialize) {
    let packet = begin_event(event, out);
    json::put(out.buffer(), payload);
    out.put(b"}");
    // This cannot fail: names and reasons are much smaller than the packet limit.
    let _ = packet.end(out);
}

/// `request_id` is JSON.
fn put_response_head(request_id: Option<&str>, success: bool, out: &mut Output<'_>) {
    let warnings = request_id.and_then(|id| out.take_warnings(id));
    let buffer = out.buffer();
    buffer.put_slice(b"{\"version\":1,\"type\":\"RESPONSE\",\"requestId\":");
    buffer.put_slice(request_id.unwrap_or("null").as_bytes());
    buffer.put_slice(b",\"success\":");
    buffer.put_slice(if success { b"true" } else { b"false" });
    if let Some(warnings) = warnings {
        buffer.put_slice(b",\"warnings\":");
        json::put(buffer, warnings.as_slice());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::PendingWarnings;
    use framegate_adaptor_api::session::{Chunk, Outbound};

    fn written(out: &mut Output<'_>) -> Vec<u8> {
        out.take_chunks()
            .into_iter()
            .flat_map(|chunk| match chunk {
                Chunk::Bytes(bytes) => bytes.to_vec(),
                Chunk::EndPacket => Vec::new(),
            })
            .collect()
    }

    #[test]
    fn length_is_validated_before_the_payload_arrives() {
        let total = PAYLOAD_BYTES_MAX + PREFIX_BYTES;
        assert_eq!(next_packet(&[0, 0x10, 0, 0]), Ok(ParsedPacket::Partial { need: total }));
        for (bytes, code) in [
            ([0, 0, 0, 0], Code::FrameEmpty),
            ([0, 0x10, 0, 1], Code::FrameTooLarge),
            ([0xFF; 4], Code::FrameTooLarge),
        ] {
            assert_eq!(next_packet(&bytes).map_err(|failure| failure.code), Err(code));
        }
    }

    #[test]
    fn packet_above_the_limit_is_rolled_back() {
        let mut outbound = Outbound::default();
        let mut warnings = PendingWarnings::default();
        let mut out = Output::new(&mut outbound, Framing::LengthPrefix, &mut warnings);
        out.put(b"before");
        let packet = Packet::begin(&mut out);
        let body = Bytes::from(vec![b'x'; PAYLOAD_BYTES_MAX - 1]);
        assert_eq!(packet.end_with(body.clone(), b"yz", &mut out), Err(TooLarge));
        assert_eq!(out.len(), 6);
        let packet = Packet::begin(&mut out);
        packet.end_with(body, b"y", &mut out).unwrap();
        let bytes = written(&mut out);
        assert_eq!(&bytes[..10], b"before\0\x10\0\0");
        assert_eq!(bytes.len(), 10 + PAYLOAD_BYTES_MAX);
    }

    #[test]
    fn response_that_does_not_fit_becomes_a_failure() {
        let mut outbound = Outbound::default();
        let mut warnings = PendingWarnings::default();
        let mut out = Output::new(&mut outbound, Framing::LengthPrefix, &mut warnings);
        put_success("7", &mut out, &" ".repeat(PAYLOAD_BYTES_MAX));
        let bytes = written(&mut out);
        assert!(String::from_utf8_lossy(&bytes[4..]).contains("\"code\":\"INTERNAL_ERROR\""));
    }
}
