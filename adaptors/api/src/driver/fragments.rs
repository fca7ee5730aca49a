//! Cuts large incoming WebSocket frames into fragments.
//!
//! tungstenite allocates a frame's announced length as soon as it has read the header, and keeps that buffer.
//! With fragments, memory grows only as data arrives, and is freed with the message.
//!
//! tungstenite also refuses compressed messages, so they are passed to it as binary ones.

use std::collections::VecDeque;
use std::io::Cursor;

use bytes::{Buf as _, BufMut as _, BytesMut};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Data, OpCode};

/// A multiple of 4, so that every fragment keeps the mask of its frame.
const FRAGMENT_BYTES: u64 = 16 * 1024;

#[derive(Default)]
pub(super) struct Fragmenter {
    /// Larger frames pass unchanged, so that tungstenite refuses them at once.
    frame_bytes_max: u64,
    /// The payload bytes that are missing from the current fragment.
    missing: u64,
    /// The header and the length of the part of a frame that follows the current fragment.
    rest: Option<(FrameHeader, u64)>,
    /// With compression, an entry for each message that has not been taken yet: its type if it is compressed.
    compressed: Option<VecDeque<Option<Data>>>,
}

impl Fragmenter {
    pub(super) fn new(frame_bytes_max: usize) -> Self {
        Self { frame_bytes_max: frame_bytes_max as u64, ..Self::default() }
    }

    pub(super) fn accept_compressed(&mut self) {
        self.compressed = Some(VecDeque::new());
    }

    /// Returns the type of the next data message if it is compressed. Call it once for each.
    pub(super) fn take_compressed(&mut self) -> Option<Data> {
        let messages = self.compressed.as_mut()?;
        let next = messages.pop_front().flatten();
        if messages.is_empty() {
            *messages = VecDeque::new();
        }
        next
    }

    /// Moves `input` to `output`, except for an incomplete header.
    pub(super) fn convert(&mut self, input: &mut BytesMut, output: &mut BytesMut) {
        while !input.is_empty() {
            if self.missing > 0 {
                let len = input.len().min(usize::try_from(self.missing).unwrap_or(usize::MAX));
                output.put((&mut *input).take(len));
                self.missing -= len as u64;
            } else if let Some((header, len)) = self.rest.take() {
                self.start_fragment(header, len, output);
            } else {
                let mut cursor = Cursor::new(&input[..]);
                let parsed = FrameHeader::parse(&mut cursor);
                let header_bytes = cursor.position();
                match parsed {
                    Ok(None) => return,
                    Ok(Some((mut header, len))) => {
                        let is_changed = self.hide_compression(&mut header) && len <= self.frame_bytes_max;
                        if is_changed || self.needs_cutting(&header, len) {
                            input.advance(header_bytes as usize);
                            self.start_fragment(header, len, output);
                        } else {
                            self.missing = len.saturating_add(header_bytes);
                        }
                    }
                    // tungstenite reports the error.
                    Err(_) => self.missing = u64::MAX,
                }
            }
        }
    }

    /// Returns whether the frame starts a compressed message, and if so makes it start a binary one.
    fn hide_compression(&mut self, header: &mut FrameHeader) -> bool {
        let (Some(messages), OpCode::Data(kind @ (Data::Text | Data::Binary))) =
            (&mut self.compressed, header.opcode)
        else {
            return false;
        };
        let is_compressed = std::mem::take(&mut header.rsv1);
        messages.push_back(is_compressed.then_some(kind));
        if is_compressed {
            header.opcode = OpCode::Data(Data::Binary);
        }
        is_compressed
    }

    fn needs_cutting(&self, header: &FrameHeader, len: u64) -> bool {
        matches!(header.opcode, OpCode::Data(_)) && len > FRAGMENT_BYTES && len <= self.frame_bytes_max
    }

    fn start_fragment(&mut self, header: FrameHeader, len: u64, output: &mut BytesMut) {
        self.missing = len.min(FRAGMENT_BYTES);
        let is_last = self.missing == len;
        let fragment = FrameHeader { is_final: header.is_final && is_last, ..header };
        // Writing to memory cannot fail.
        let _ = fragment.format(self.missing, &mut output.writer());
        let continuation = FrameHeader { opcode: OpCode::Data(Data::Continue), ..header };
        self.rest = (!is_last).then_some((continuation, len - self.missing));
    }
}
