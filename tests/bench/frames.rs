//! Reads a server's WebSocket frames.

use std::io;

use flate2::{Decompress, FlushDecompress};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::load::body_bytes;

const READ_BYTES: usize = 8 * 1024;
const COMPRESSED: u8 = 0x40;
/// Space for an event's attributes, beside its body.
const ENVELOPE_BYTES: usize = 1024;

pub(crate) struct Frames {
    input: Vec<u8>,
}

impl Frames {
    /// `response` is the input so far, which starts with the head of the upgrade's response.
    pub(crate) fn after_head(mut response: Vec<u8>) -> Self {
        let head_bytes = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").map_or(0, |at| at + 4);
        Self { input: response.split_off(head_bytes) }
    }

    /// Returns the first byte and the payload of the next frame.
    pub(crate) async fn next(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Vec<u8>)> {
        loop {
            if let Some(payload) = self.payload_range().filter(|payload| payload.end <= self.input.len()) {
                let frame = (self.input[0], self.input[payload.clone()].to_vec());
                self.input.drain(..payload.end);
                return Ok(frame);
            }
            self.input.reserve(READ_BYTES);
            if socket.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Returns the next compressed message, decompressed. Skips other frames, so an uncompressed event fails the run.
    pub(crate) async fn next_compressed(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<Vec<u8>> {
        loop {
            let (first, mut payload) = self.next(socket).await?;
            if first & COMPRESSED != 0 {
                payload.extend([0, 0, 0xff, 0xff]);
                let mut message = Vec::with_capacity(body_bytes() + ENVELOPE_BYTES);
                Decompress::new(false).decompress_vec(&payload, &mut message, FlushDecompress::Sync)?;
                return Ok(message);
            }
        }
    }

    fn payload_range(&self) -> Option<std::ops::Range<usize>> {
        let start = match *self.input.get(1)? {
            126 => 4,
            127 => 10,
            len => return Some(2..2 + usize::from(len)),
        };
        let len = self.input.get(2..start)?.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        Some(start..start + len)
    }
}
