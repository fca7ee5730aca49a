//! Reads one packet per line, on a connection whose first byte is `{`. No valid length starts with that byte.

use framegate_adaptor_api::Packet;

use crate::errors::{Code, Failure};
use crate::limits::PAYLOAD_BYTES_MAX;

#[derive(Debug, Default)]
pub(crate) struct LineReader {
    /// The bytes of the current line that are known to have no line feed, so that a long line is scanned once.
    scanned: usize,
    lines_consumed: u64,
    has_input_ended: bool,
}

impl LineReader {
    /// Returns the line at the start of `input`, without surrounding white space.
    ///
    /// # Errors
    /// `FRAME_TOO_LARGE`, after which the stream cannot be read.
    pub(crate) fn peek<'a>(&mut self, input: &'a [u8]) -> Result<Packet<'a>, Failure> {
        let unscanned = input.get(self.scanned..).unwrap_or_default();
        self.scanned += unscanned.iter().position(|byte| *byte == b'\n').unwrap_or(unscanned.len());
        let line = input.get(..self.scanned).unwrap_or(input);
        if line.strip_suffix(b"\r").unwrap_or(line).len() > PAYLOAD_BYTES_MAX {
            return Err(Failure::new(Code::FrameTooLarge, format!("Line exceeds {PAYLOAD_BYTES_MAX} bytes")));
        }
        if input.is_empty() || (line.len() == input.len() && !self.has_input_ended) {
            return Ok(Packet::Partial { need: line.len() + 1 });
        }
        Ok(Packet::Whole { payload: line.trim_ascii(), consumed: input.len().min(line.len() + 1) })
    }

    /// Makes the last line complete without a line feed.
    pub(crate) fn end_input(&mut self) {
        self.has_input_ended = true;
    }

    /// Moves to the next line.
    pub(crate) fn advance(&mut self) {
        self.scanned = 0;
        self.lines_consumed += 1;
    }

    /// The number of the current line, starting at 1.
    pub(crate) fn number(&self) -> u64 {
        self.lines_consumed + 1
    }
}
