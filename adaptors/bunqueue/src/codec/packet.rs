//! Packet framing: a big-endian `u32` length, followed by that many bytes of MessagePack.
//!
//! An empty payload is an invalid command but not a framing error, so the connection stays open.

use bytes::{BufMut as _, BytesMut};
use framegate_adaptor_api::session::PREFIX_BYTES;

use crate::limits::PAYLOAD_BYTES_MAX;

/// The result of looking for a packet at the start of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing<'a> {
    /// A complete packet.
    Complete {
        /// The payload, without the length.
        payload: &'a [u8],
        /// The size of the packet, including its length prefix.
        bytes: usize,
    },
    /// An incomplete packet. The input must grow to `need` bytes.
    Partial { need: usize },
    /// The declared length exceeds the limit, so the stream cannot be resynchronized.
    TooLong { bytes: usize },
}

/// Finds the first packet. The length is checked before any of the payload is buffered.
pub(crate) fn next_packet(input: &[u8]) -> Framing<'_> {
    let Some((prefix, rest)) = input.split_first_chunk::<PREFIX_BYTES>() else {
        return Framing::Partial { need: PREFIX_BYTES };
    };
    let length = usize::try_from(u32::from_be_bytes(*prefix)).unwrap_or(usize::MAX);
    if length > PAYLOAD_BYTES_MAX {
        return Framing::TooLong { bytes: length };
    }
    let bytes = PREFIX_BYTES + length;
    match rest.get(..length) {
        Some(payload) => Framing::Complete { payload, bytes },
        None => Framing::Partial { need: bytes },
    }
}

/// A packet that is being written at the end of a buffer.
#[must_use]
pub(crate) struct Packet {
    start: usize,
}

impl Packet {
    /// Starts a packet with a placeholder for the length.
    pub(crate) fn begin(buffer: &mut BytesMut) -> Self {
        let start = buffer.len();
        buffer.put_u32(0);
        Self { start }
    }

    /// Payload bytes written so far.
    pub(crate) fn payload_bytes(&self, buffer: &BytesMut) -> usize {
        buffer.len() - self.start - PREFIX_BYTES
    }

    /// Writes the length, including `spliced_bytes` that will be inserted later. If the payload exceeds the
    /// limit, removes the packet and returns `false`.
    #[must_use]
    pub(crate) fn end(self, buffer: &mut BytesMut, spliced_bytes: usize) -> bool {
        let length = self.payload_bytes(buffer) + spliced_bytes;
        if length > PAYLOAD_BYTES_MAX {
            buffer.truncate(self.start);
            return false;
        }
        if let Some(prefix) = buffer.get_mut(self.start..self.start + PREFIX_BYTES) {
            prefix.copy_from_slice(&(length as u32).to_be_bytes());
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_is_found_at_every_split() {
        let wire = [0, 0, 0, 3, b'a', b'b', b'c', 9];
        for length in 0..4 {
            assert_eq!(next_packet(&wire[..length]), Framing::Partial { need: 4 }, "{length}");
        }
        for length in 4..7 {
            assert_eq!(next_packet(&wire[..length]), Framing::Partial { need: 7 }, "{length}");
        }
        assert_eq!(next_packet(&wire), Framing::Complete { payload: b"abc", bytes: 7 });
        assert_eq!(next_packet(&[0; 5]), Framing::Complete { payload: b"", bytes: 4 });
    }

    #[test]
    fn length_is_checked_before_the_payload_arrives() {
        let at_limit = (PAYLOAD_BYTES_MAX as u32).to_be_bytes();
        assert_eq!(next_packet(&at_limit), Framing::Partial { need: PAYLOAD_BYTES_MAX + 4 });
        let over_limit = (PAYLOAD_BYTES_MAX as u32 + 1).to_be_bytes();
        assert_eq!(next_packet(&over_limit), Framing::TooLong { bytes: PAYLOAD_BYTES_MAX + 1 });
        assert_eq!(next_packet(&[0xFF; 4]), Framing::TooLong { bytes: 0xFFFF_FFFF });
    }

    #[test]
    fn oversize_packet_is_removed() {
        let mut buffer = BytesMut::from(&b"kept"[..]);
        let packet = Packet::begin(&mut buffer);
        buffer.resize(4 + 4 + PAYLOAD_BYTES_MAX + 1, 0);
        assert!(!packet.end(&mut buffer, 0));
        assert_eq!(&buffer[..], b"kept");
        let packet = Packet::begin(&mut buffer);
        buffer.put_slice(b"xyz");
        assert!(packet.end(&mut buffer, 0));
        assert_eq!(&buffer[..], b"kept\0\0\0\x03xyz");
    }
}
