//! Reads one packet per line, on a connection that starts with text. A valid length starts with a zero byte.

use framegate_adaptor_api::internal::{BYTE_ORDER_MARK, strip_byte_order_mark};
use framegate_adaptor_api::session::{PREFIX_BYTES, Packet};

use crate::errors::{Code, Failure};
use crate::limits::PAYLOAD_BYTES_MAX;
use crate::output::Framing;

/// Selects the framing from a connection's first bytes, or returns `None` if it needs more of them.
pub(crate) fn detect_framing(input: &[u8]) -> Option<Framing> {
    if input.starts_with(b"{") || input.starts_with(BYTE_ORDER_MARK) {
        return Some(Framing::Lines);
    }
    // One byte is not enough, because a mistaken little-endian length often starts with a printable one.
    let prefix = input.get(..PREFIX_BYTES)?;
    let is_text = prefix.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
    Some(if is_text { Framing::Lines } else { Framing::LengthPrefix })
}

#[derive(Debug, Default)]
pub(crate) struct LineReader {
    /// The bytes of the current line that are known to have no line feed, so that a long line is scanned once.
    scanned: usize,
    lines_consumed: u64,
    first_printable: Option<u8>,
    has_input_ended: bool,
}

impl LineReader {
    /// Returns the line at the start of `input`, without a byte order mark or surrounding white space.
    ///
    /// # Errors
    /// `FRAME_TOO_LARGE` or `INVALID_MESSAGE`, after which the stream cannot be read.
    pub(crate) fn peek<'a>(&mut self, input: &'a [u8]) -> Result<Packet<'a>, Failure> {
        let unscanned = input.get(self.scanned..).unwrap_or_default();
        let len = memchr::memchr(b'\n', unscanned).unwrap_or(unscanned.len());
        self.scanned += len;
        if self.first_printable.is_none() {
            self.first_printable = unscanned.iter().take(len).copied().find(u8::is_ascii_graphic);
        }
        // This is fatal, so that a web page cannot send commands in the body of an HTTP request.
        if self.first_printable.is_some_and(|byte| byte != b'{') {
            let message = "A command must start with '{'; send one JSON object per line";
            return Err(Failure::new(Code::InvalidMessage, message));
        }
        let line = input.get(..self.scanned).unwrap_or(input);
        if line.strip_suffix(b"\r").unwrap_or(line).len() > PAYLOAD_BYTES_MAX {
            return Err(Failure::new(Code::FrameTooLarge, format!("Line exceeds {PAYLOAD_BYTES_MAX} bytes")));
        }
        if input.is_empty() || (line.len() == input.len() && !self.has_input_ended) {
            return Ok(Packet::Partial { need: line.len() + 1 });
        }
        let payload = strip_byte_order_mark(line).trim_ascii();
        Ok(Packet::Whole { payload, consumed: input.len().min(line.len() + 1) })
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
