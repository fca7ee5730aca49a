//! Reads the fields of one packet, within limits.

use std::fmt::Display;

/// The limit on a packet without a message, and on the delimited fields of any packet. An incomplete packet is
/// searched again after every read, so this also bounds that work.
pub(super) const FIELD_BYTES_MAX: usize = 64 * 1024;

/// Why a packet was not parsed.
///
/// Any value that implements `Display` converts into it, so `?` works on other errors, and so does
/// `Err("expected a number".into())`. The client and the log receive the text.
#[derive(Debug)]
pub struct ParseError(pub(super) String);

impl<E: Display> From<E> for ParseError {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

/// Why a read failed. The session acts on this, whatever the parser made of the error.
#[derive(Debug, Clone, Copy)]
pub(super) enum Shortfall {
    /// The packet has at least this many bytes.
    Incomplete(usize),
    /// The packet exceeds this limit.
    TooLarge(usize),
}

/// The received bytes, from the start of a packet. Each read continues after the previous one.
///
/// A read fails if its bytes have not arrived, or would exceed a [limit](super). Return that error with `?`.
#[derive(Debug)]
pub struct Input<'a> {
    bytes: &'a [u8],
    /// Whether `bytes` reach the end of a whole message or of the connection's input.
    is_complete: bool,
    position: usize,
    packet_bytes_max: usize,
    delimited_bytes: usize,
    shortfall: Option<Shortfall>,
}

impl<'a> Input<'a> {
    pub(super) fn new(bytes: &'a [u8], is_complete: bool, packet_bytes_max: usize) -> Self {
        Self { bytes, is_complete, position: 0, packet_bytes_max, delimited_bytes: 0, shortfall: None }
    }

    /// Reads a line, and returns it without its `\n` or `\r\n`.
    ///
    /// # Errors
    /// Also fails if the line is not UTF-8.
    pub fn line(&mut self) -> Result<&'a str, ParseError> {
        let line = self.until(b'\n')?;
        str::from_utf8(line.strip_suffix(b"\r").unwrap_or(line))
            .map_err(|error| format!("a line is not UTF-8: {error}").into())
    }

    /// Reads through the next `delimiter`, and returns the bytes before it.
    ///
    /// # Errors
    /// Fails until the delimiter has arrived.
    pub fn until(&mut self, delimiter: u8) -> Result<&'a [u8], ParseError> {
        let room = (FIELD_BYTES_MAX - self.delimited_bytes).min(self.packet_bytes_max - self.position);
        let rest = &self.bytes[self.position..];
        // Unlike `position`, this searches a word at a time. Reading from a slice cannot fail.
        let mut window = &rest[..room.min(rest.len())];
        let len = std::io::BufRead::skip_until(&mut window, delimiter).unwrap_or(0);
        match rest[..len].split_last() {
            Some((last, field)) if *last == delimiter => {
                self.position += len;
                self.delimited_bytes += len;
                Ok(field)
            }
            _ if rest.len() < room => Err(self.stop(Shortfall::Incomplete(self.bytes.len() + 1))),
            _ => Err(self.stop(Shortfall::TooLarge(FIELD_BYTES_MAX.min(self.packet_bytes_max)))),
        }
    }

    /// Like [`until`](Self::until), but also accepts a last field without a delimiter, as [`rest`](Self::rest) does.
    ///
    /// # Errors
    /// Fails until the delimiter or the end has arrived.
    pub fn until_or_end(&mut self, delimiter: u8) -> Result<&'a [u8], ParseError> {
        if self.is_complete && !self.bytes[self.position..].contains(&delimiter) {
            return self.rest();
        }
        self.until(delimiter)
    }

    /// Reads to the end of the WebSocket message, with [`WHOLE_MESSAGES`](super::SimpleProtocol::WHOLE_MESSAGES).
    /// Over TCP, it reads until the client has finished sending.
    ///
    /// # Errors
    /// Fails until the end has arrived.
    pub fn rest(&mut self) -> Result<&'a [u8], ParseError> {
        let available = self.bytes.len() - self.position;
        self.take(if self.is_complete { available } else { available + 1 })
    }

    /// Reads `len` bytes. The length may come straight from the client, because it is checked first.
    ///
    /// # Errors
    /// Fails until all of them have arrived.
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], ParseError> {
        let end = self.position.saturating_add(len);
        if end > self.packet_bytes_max {
            return Err(self.stop(Shortfall::TooLarge(self.packet_bytes_max)));
        }
        let Some(field) = self.bytes.get(self.position..end) else {
            return Err(self.stop(Shortfall::Incomplete(end)));
        };
        self.position = end;
        Ok(field)
    }

    /// Reads `N` bytes, as in `u32::from_be_bytes(input.array()?)`.
    ///
    /// # Errors
    /// Fails until all of them have arrived.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], ParseError> {
        Ok(self.take(N)?.try_into()?)
    }

    /// Returns the next byte without consuming it.
    ///
    /// # Errors
    /// Fails until it has arrived.
    pub fn peek(&mut self) -> Result<u8, ParseError> {
        let [byte] = self.array()?;
        self.position -= 1;
        Ok(byte)
    }

    /// Returns the length of the packet.
    pub(super) fn finish(self) -> Result<usize, Shortfall> {
        self.shortfall.map_or(Ok(self.position), Err)
    }

    fn stop(&mut self, shortfall: Shortfall) -> ParseError {
        self.shortfall.get_or_insert(shortfall);
        ParseError(String::new())
    }
}
