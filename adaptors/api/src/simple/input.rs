//! Reads the fields of one packet, within limits.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::BufRead;

/// The limit on a packet without a message, and on the delimited fields of any packet. An incomplete packet is
/// searched again after every read, so this also bounds that work.
pub(super) const FIELD_BYTES_MAX: usize = 64 * 1024;
/// A shorter search for the end of a body is repeated instead of remembered.
const REMEMBERED_BYTES_MIN: usize = 1024;

/// For the start of each long body in an incomplete packet: its delimiter, and where the search for that continues.
pub(super) type Searches = BTreeMap<usize, (Box<[u8]>, usize)>;

/// Why a packet was not parsed.
///
/// Any value that implements `Display` converts into it, so `?` works on other errors, and so does
/// `Err("expected a number".into())`. The client, the log and `framegate problems` show the text, so it must not
/// quote a secret.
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

/// What follows the bytes of an [`Input`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// More may arrive.
    Open,
    /// The end of a whole WebSocket message, or of the connection's input.
    Complete,
    Datagram,
}

/// The received bytes, from the start of a packet. Each read continues after the previous one.
///
/// A read fails if its bytes have not arrived, or would exceed a [limit](super). Return that error with `?`.
#[derive(Debug)]
pub struct Input<'a> {
    bytes: &'a [u8],
    end: End,
    position: usize,
    packet_bytes_max: usize,
    delimited_bytes: usize,
    shortfall: Option<Shortfall>,
    pub(super) searches: Searches,
}

impl<'a> Input<'a> {
    pub(super) fn new(bytes: &'a [u8], end: End, packet_bytes_max: usize) -> Self {
        Self {
            bytes,
            end,
            position: 0,
            packet_bytes_max,
            delimited_bytes: 0,
            shortfall: None,
            searches: Searches::new(),
        }
    }

    /// Lowers the size limit of this packet, which includes its delimiters and the fields that have been read.
    pub fn limit(&mut self, bytes_max: usize) {
        if self.position > bytes_max {
            self.stop(Shortfall::TooLarge(bytes_max));
        }
        self.packet_bytes_max = self.packet_bytes_max.min(bytes_max.max(self.position));
    }

    /// Reads a line, and returns it without its `\n` or `\r\n`. The end of a UDP datagram also ends a line.
    ///
    /// # Errors
    /// Also fails if the line is not UTF-8.
    pub fn line(&mut self) -> Result<&'a str, ParseError> {
        let may_be_last = self.end == End::Datagram && !self.buffered().is_empty();
        let line = if may_be_last { self.until_or_end(b'\n')? } else { self.until(b'\n')? };
        str::from_utf8(line.strip_suffix(b"\r").unwrap_or(line))
            .map_err(|error| format!("a line is not UTF-8: {error}").into())
    }

    /// Reads through the next `delimiter`, and returns the bytes before it.
    ///
    /// # Errors
    /// Fails until the delimiter has arrived.
    pub fn until(&mut self, delimiter: u8) -> Result<&'a [u8], ParseError> {
        let room = (FIELD_BYTES_MAX - self.delimited_bytes).min(self.packet_bytes_max - self.position);
        let rest = self.buffered();
        let len = len_through(&rest[..room.min(rest.len())], delimiter);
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
        if self.has_ended() && !self.buffered().contains(&delimiter) {
            return self.rest();
        }
        self.until(delimiter)
    }

    /// Reads a message's body through the next `delimiter`, and returns the bytes before it.
    ///
    /// Unlike a field of [`until`](Self::until), the body may be as large as a message. While it arrives, each
    /// search continues where the previous one stopped.
    ///
    /// # Errors
    /// Fails until the delimiter has arrived.
    pub fn body_until(&mut self, delimiter: &[u8]) -> Result<&'a [u8], ParseError> {
        let &last = delimiter.last().ok_or("the protocol's delimiter is empty")?;
        let start = self.position;
        let window = &self.bytes[..self.bytes.len().min(self.packet_bytes_max)];
        let earlier = self.searches.get(&start).filter(|(other, _)| **other == *delimiter);
        let mut end = earlier.map_or(start, |(_, end)| window.len().min(*end));
        // Searching for the last byte also finds a delimiter that began in an earlier read.
        let body = loop {
            end += len_through(&window[end..], last);
            let body = window[start..end].strip_suffix(delimiter);
            if body.is_some() || end == window.len() {
                break body;
            }
        };
        if end - start >= REMEMBERED_BYTES_MIN {
            // A later field may be incomplete, and the next search must then find the same delimiter.
            self.searches.insert(start, (delimiter.into(), end - 1));
        }
        match body {
            Some(body) => {
                self.position = end;
                Ok(body)
            }
            None if end < self.packet_bytes_max => Err(self.stop(Shortfall::Incomplete(end + 1))),
            None => Err(self.stop(Shortfall::TooLarge(self.packet_bytes_max))),
        }
    }

    /// Reads to the end of the UDP datagram or, with [`WHOLE_MESSAGES`](super::SimpleProtocol::WHOLE_MESSAGES), of the
    /// WebSocket message. Over TCP, it reads until the client has finished sending.
    ///
    /// # Errors
    /// Fails until the end has arrived.
    pub fn rest(&mut self) -> Result<&'a [u8], ParseError> {
        let available = self.bytes.len() - self.position;
        self.take(if self.has_ended() { available } else { available + 1 })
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

    /// Returns the bytes that have arrived and have not been read, without consuming them.
    #[must_use]
    pub fn buffered(&self) -> &'a [u8] {
        &self.bytes[self.position..]
    }

    /// Returns whether nothing follows the [buffered](Self::buffered) bytes, so that [`rest`](Self::rest) need not wait.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.end != End::Open
    }

    /// Returns the length of the packet.
    pub(super) fn finish(&self) -> Result<usize, Shortfall> {
        self.shortfall.map_or(Ok(self.position), Err)
    }

    fn stop(&mut self, shortfall: Shortfall) -> ParseError {
        self.shortfall.get_or_insert(shortfall);
        ParseError(String::new())
    }
}

/// Returns the length of `bytes` through the first `byte`, or the whole length if there is none.
fn len_through(mut bytes: &[u8], byte: u8) -> usize {
    // Unlike `position`, this searches a word at a time. Reading from a slice cannot fail.
    BufRead::skip_until(&mut bytes, byte).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: &[u8] = b"\x1c\r";

    /// Reads a body and a checksum byte, as a parser does after each read of the socket.
    fn read<'a>(bytes: &'a [u8], searches: &mut Searches) -> Option<&'a [u8]> {
        let mut input = Input::new(bytes, End::Open, usize::MAX);
        input.searches = std::mem::take(searches);
        let body = input.body_until(END).and_then(|body| input.take(1).map(|_| body));
        *searches = input.searches;
        body.ok()
    }

    #[test]
    fn a_body_ends_at_its_first_whole_delimiter_however_the_input_is_split() {
        let body = b"a\rb\x1c".repeat(REMEMBERED_BYTES_MIN);
        let packet = [&body[..], END, &b"c"[..]].concat();
        for step in [1, 7, body.len() + 1, packet.len()] {
            let mut searches = Searches::new();
            for len in (0..packet.len()).step_by(step) {
                assert_eq!(read(&packet[..len], &mut searches), None);
            }
            assert_eq!(read(&[&packet[..], END].concat(), &mut searches), Some(&body[..]));
        }
    }

    #[test]
    fn searched_bytes_are_not_searched_again() {
        let mut bytes = vec![b'a'; 2 * REMEMBERED_BYTES_MIN];
        let mut searches = Searches::new();
        assert_eq!(read(&bytes, &mut searches), None);
        // Only a repeated search would find this delimiter.
        bytes[..END.len()].copy_from_slice(END);
        bytes.extend_from_slice(b"\x1c\rc");
        assert_eq!(read(&bytes, &mut searches).map(<[u8]>::len), Some(2 * REMEMBERED_BYTES_MIN));
    }

    #[test]
    fn a_body_and_its_delimiter_must_fit_the_limit() {
        for (bytes, limit, expected) in [
            (&b"abc\x1c\r"[..], 5, "Ok(5)"),
            (&b"abc\x1c"[..], 5, "Err(Incomplete(5))"),
            (&b"abcd\x1c"[..], 5, "Err(TooLarge(5))"),
            (&b"abcd\x1c\r"[..], 5, "Err(TooLarge(5))"),
            (&b"a\x1c\r"[..], 0, "Err(TooLarge(0))"),
        ] {
            let mut input = Input::new(bytes, End::Open, 100);
            input.take(1).unwrap();
            input.limit(limit);
            drop(input.body_until(END));
            assert_eq!(format!("{:?}", input.finish()), expected);
        }
    }
}
