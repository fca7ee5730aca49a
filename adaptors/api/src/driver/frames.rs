//! Encodes the data frames of a WebSocket, and buffers them until they are written.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use framegate_broker::feed::batch::{recycle_buffer, take_buffer};
use tokio::io::AsyncWrite;
use tungstenite::protocol::frame::coding::{Data, OpCode};

use super::outgoing::SharedPart;

/// The longest header of an unmasked frame.
const HEADER_BYTES_MAX: usize = 10;
/// Smaller parts of a payload are copied, which costs less than a vectored write.
const REFERENCED_BYTES_MIN: usize = 16 * 1024;
/// The buffers of one vectored write.
const SLICES_MAX: usize = 16;
/// The header of a deflate block without compression: its type, its length and the complement of that.
const STORED_HEADER_BYTES: usize = 5;
const STORED_BYTES_MAX: usize = u16::MAX as usize;

/// Unwritten frames. It holds no memory while it is empty.
#[derive(Default)]
pub(super) struct Frames {
    /// The output that precedes `tail`. Boxed, because most connections never send a large message.
    parts: Option<Box<Parts>>,
    tail: BytesMut,
}

#[derive(Default)]
struct Parts {
    list: VecDeque<Bytes>,
    bytes: usize,
}

impl Frames {
    pub(super) fn len(&self) -> usize {
        self.parts.as_ref().map_or(0, |parts| parts.bytes) + self.tail.len()
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.parts.as_ref().map_or(0, |parts| parts.list.capacity()) + self.tail.capacity()
    }

    /// Appends a frame with `payload` as it is. `first_byte` is from [`first_byte`].
    pub(super) fn push(&mut self, first_byte: u8, payload: &[Bytes]) {
        let len = payload.iter().map(Bytes::len).sum();
        let referenced: usize = payload.iter().map(referenced_len).sum();
        self.put_header(first_byte, len, len - referenced);
        payload.iter().for_each(|segment| self.put(segment));
    }

    /// Appends a whole message whose shared segment is replaced with its deflate blocks. Those end at a byte
    /// boundary and refer to no other data, so the other segments can surround them as uncompressed blocks.
    pub(super) fn push_spliced(&mut self, kind: Data, payload: &[Bytes], shared: &SharedPart) {
        let (before, after) = shared.others(payload);
        let stored_len =
            |segment: &Bytes| segment.len() + segment.len().div_ceil(STORED_BYTES_MAX) * STORED_HEADER_BYTES;
        let len = before.iter().chain(after).map(stored_len).sum::<usize>() + shared.blocks.len() + 1;
        if shared.blocks.is_empty() || len >= payload.iter().map(Bytes::len).sum() {
            return self.push(first_byte(OpCode::Data(kind), true, false), payload);
        }
        self.put_header(
            first_byte(OpCode::Data(kind), true, true),
            len,
            len - referenced_len(&shared.blocks),
        );
        self.put_stored(before);
        self.put(&shared.blocks);
        self.put_stored(after);
        // A message ends with the first byte of an empty block (RFC 7692 7.2.1).
        self.tail.put_u8(0);
    }

    /// Writes the length in its shortest form (RFC 6455 5.2), and reserves `copied_bytes` for the payload.
    fn put_header(&mut self, first_byte: u8, len: usize, copied_bytes: usize) {
        if self.tail.capacity() == 0 {
            self.tail = take_buffer();
        }
        self.tail.reserve(HEADER_BYTES_MAX + copied_bytes);
        self.tail.put_u8(first_byte);
        match len {
            0..126 => self.tail.put_u8(len as u8),
            126..=0xFFFF => {
                self.tail.put_u8(126);
                self.tail.put_u16(len as u16);
            }
            _ => {
                self.tail.put_u8(127);
                self.tail.put_u64(len as u64);
            }
        }
    }

    fn put(&mut self, segment: &Bytes) {
        if referenced_len(segment) == 0 {
            return self.tail.extend_from_slice(segment);
        }
        let parts = self.parts.get_or_insert_default();
        parts.bytes += self.tail.len() + segment.len();
        if !self.tail.is_empty() {
            parts.list.push_back(self.tail.split().freeze());
        }
        parts.list.push_back(segment.clone());
    }

    /// Writes deflate blocks without compression (RFC 1951 3.2.4).
    fn put_stored(&mut self, segments: &[Bytes]) {
        for block in segments.iter().flat_map(|segment| segment.chunks(STORED_BYTES_MAX)) {
            let len = block.len() as u16;
            self.tail.put_u8(0);
            self.tail.put_u16_le(len);
            self.tail.put_u16_le(!len);
            self.tail.extend_from_slice(block);
        }
    }

    /// Writes once, and removes what `io` has accepted. There must be output.
    pub(super) fn poll_write(
        &mut self,
        io: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let written = ready!(match &self.parts {
            None => Pin::new(io).poll_write(cx, &self.tail),
            Some(parts) => {
                let buffers = parts.list.iter().map(|part| &part[..]).chain([&self.tail[..]]);
                let mut slices = [IoSlice::new(&[]); SLICES_MAX];
                slices.iter_mut().zip(buffers).for_each(|(slice, buffer)| *slice = IoSlice::new(buffer));
                Pin::new(io).poll_write_vectored(cx, &slices[..SLICES_MAX.min(parts.list.len() + 1)])
            }
        })?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        self.advance(written);
        Poll::Ready(Ok(()))
    }

    fn advance(&mut self, mut bytes: usize) {
        if let Some(parts) = &mut self.parts {
            parts.bytes = parts.bytes.saturating_sub(bytes);
            while let Some(part) = parts.list.front_mut() {
                if bytes < part.len() {
                    return part.advance(bytes);
                }
                bytes -= part.len();
                parts.list.pop_front();
            }
            self.parts = None;
        }
        self.tail.advance(bytes);
        if self.tail.is_empty() {
            recycle_buffer(std::mem::take(&mut self.tail));
        }
    }
}

/// Returns the start of a frame: the bits FIN and RSV1, and the opcode.
pub(super) fn first_byte(opcode: OpCode, is_final: bool, is_compressed: bool) -> u8 {
    u8::from(is_final) << 7 | u8::from(is_compressed) << 6 | u8::from(opcode)
}

/// Returns the length of a segment that is written without a copy, and otherwise 0.
fn referenced_len(segment: &Bytes) -> usize {
    if segment.len() < REFERENCED_BYTES_MIN { 0 } else { segment.len() }
}
