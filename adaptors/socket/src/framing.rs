//! Splits input into packets, and frames output.
//!
//! A bad packet does not end the stream, because a device without acknowledgements would lose what follows it. The
//! reader discards it in pieces, so it may have any size.

use framegate_adaptor_api::prelude::{Input, Output, ParseError};
use memchr::memmem::find;

/// The most that one read discards. It is below the limit of a packet without a message.
const PIECE_BYTES: usize = 16 * 1024;
pub(crate) const TRUNCATED: &str = "the connection ended within a packet";

/// How the end of a packet is recognized.
#[derive(Debug, Default)]
pub(crate) enum Framing {
    /// A packet ends with LF, CRLF or the input.
    #[default]
    Lines,
    /// A packet lies between `start`, which may be empty, and `end`.
    Delimited { start: Vec<u8>, end: Vec<u8> },
    /// A prefix of `bytes` bytes, at most 4, holds the length of the rest.
    Length { bytes: usize, is_little_endian: bool },
    /// A datagram is one packet.
    Datagram,
}

impl Framing {
    /// Writes one packet. Returns `false`, without writing, if its length does not fit the prefix.
    pub(crate) fn write(&self, packet: &[u8], out: &mut Output<'_>) -> bool {
        if packet.len() > self.bytes_max() {
            return false;
        }
        let len = packet.len() as u64;
        match self {
            Self::Delimited { start, .. } => out.put(start),
            Self::Length { bytes, is_little_endian: true } => out.put(&len.to_le_bytes()[..*bytes]),
            Self::Length { bytes, .. } => out.put(&len.to_be_bytes()[size_of::<u64>() - bytes..]),
            Self::Lines | Self::Datagram => {}
        }
        out.put(packet);
        out.put(self.end());
        true
    }

    /// Returns the size of the largest packet that the framing can express.
    pub(crate) fn bytes_max(&self) -> usize {
        match self {
            Self::Length { bytes, .. } => usize::MAX >> (8 * (size_of::<usize>() - bytes)),
            _ => usize::MAX,
        }
    }

    fn end(&self) -> &[u8] {
        match self {
            Self::Lines => b"\n",
            Self::Delimited { end, .. } => end,
            Self::Length { .. } | Self::Datagram => b"",
        }
    }
}

/// What one read has found.
pub(crate) enum Found<'a> {
    /// A packet without its framing. It is empty if there is nothing to store.
    Packet(&'a [u8]),
    /// A line that ends with the input, instead of a line break.
    LastLine(&'a [u8]),
    /// The start of a packet above the size limit.
    TooLarge,
    /// A malformed packet, or its start.
    Invalid(&'static str),
}

const NOTHING: Found<'static> = Found::Packet(b"");

/// The position of a connection in its input.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) enum Reader {
    #[default]
    BetweenPackets,
    /// Within a refused packet that ends with the next delimiter.
    DiscardingToDelimiter,
    /// Within a refused packet, of which this many bytes remain.
    Discarding(usize),
}

impl Reader {
    /// Reads a packet of up to `bytes_max` bytes, or a piece of a refused one.
    pub(crate) fn read<'a>(
        &mut self,
        framing: &Framing,
        input: &mut Input<'a>,
        bytes_max: usize,
    ) -> Result<Found<'a>, ParseError> {
        match (*self, framing) {
            (Self::DiscardingToDelimiter, _) => self.discard_to(framing.end(), input).map(|()| NOTHING),
            (Self::Discarding(remaining), _) => {
                let piece = input.take(input.buffered().len().min(remaining).clamp(1, PIECE_BYTES))?;
                *self = match remaining - piece.len() {
                    0 => Self::BetweenPackets,
                    remaining => Self::Discarding(remaining),
                };
                Ok(NOTHING)
            }
            (_, Framing::Datagram) => input.rest().map(Found::Packet),
            (_, Framing::Lines) => self.line(input, bytes_max),
            (_, Framing::Delimited { start, end }) => self.delimited(start, end, input, bytes_max),
            (_, Framing::Length { bytes, is_little_endian }) => {
                self.prefixed(*bytes, *is_little_endian, input, bytes_max)
            }
        }
    }

    fn line<'a>(&mut self, input: &mut Input<'a>, bytes_max: usize) -> Result<Found<'a>, ParseError> {
        if exceeds(input, b"\n", bytes_max) {
            return self.discard_to(b"\n", input).map(|()| Found::TooLarge);
        }
        let without_cr = |line: &'a [u8]| line.strip_suffix(b"\r").unwrap_or(line);
        Ok(if is_unterminated(input, b"\n") {
            Found::LastLine(without_cr(input.rest()?))
        } else {
            Found::Packet(without_cr(input.body_until(b"\n")?))
        })
    }

    fn delimited<'a>(
        &mut self,
        start: &[u8],
        end: &[u8],
        input: &mut Input<'a>,
        bytes_max: usize,
    ) -> Result<Found<'a>, ParseError> {
        // Many senders put a line break after each packet. Left unread, it would time out as an unfinished packet.
        let is_padding =
            |byte: &&u8| byte.is_ascii_whitespace() && start.first().is_some_and(|first| first != *byte);
        let padding = input.buffered().iter().take(PIECE_BYTES).take_while(is_padding).count();
        if padding > 0 {
            return input.take(padding).map(|_| NOTHING);
        }
        if exceeds(input, end, bytes_max) {
            return self.discard_to(end, input).map(|()| Found::TooLarge);
        }
        if is_unterminated(input, end) {
            let is_blank = input.buffered().trim_ascii().is_empty();
            self.discard_to(end, input)?;
            return Ok(if is_blank { NOTHING } else { Found::Invalid(TRUNCATED) });
        }
        let packet = input.body_until(end)?;
        Ok(match find(packet, start).map(|index| &packet[index + start.len()..]) {
            // The first packet has lost its end, and must not be stored as a part of the second.
            Some(data) if !start.is_empty() && find(data, start).is_some() => {
                Found::Invalid("a packet contains the configured start")
            }
            Some(data) => Found::Packet(data),
            None => Found::Invalid("a packet lacks the configured start"),
        })
    }

    fn prefixed<'a>(
        &mut self,
        bytes: usize,
        is_little_endian: bool,
        input: &mut Input<'a>,
        bytes_max: usize,
    ) -> Result<Found<'a>, ParseError> {
        if input.has_ended() && input.buffered().len() < bytes {
            return input.rest().map(|_| Found::Invalid(TRUNCATED));
        }
        let prefix = input.take(bytes)?.iter();
        let append = |len: usize, byte: &u8| (len << 8) | usize::from(*byte);
        let len = if is_little_endian { prefix.rfold(0, append) } else { prefix.fold(0, append) };
        let refusal = if len > bytes_max {
            Found::TooLarge
        } else if input.has_ended() && input.buffered().len() < len {
            Found::Invalid(TRUNCATED)
        } else {
            return input.take(len).map(Found::Packet);
        };
        *self = Self::Discarding(len);
        Ok(refusal)
    }

    /// Discards the next piece of a packet that ends with `end`.
    fn discard_to(&mut self, end: &[u8], input: &mut Input<'_>) -> Result<(), ParseError> {
        let buffered = input.buffered();
        let piece = &buffered[..buffered.len().min(PIECE_BYTES)];
        let (len, next) = match find(piece, end) {
            Some(index) => (index + end.len(), Self::BetweenPackets),
            // The next datagram starts a new packet.
            None if input.has_ended() && piece.len() == buffered.len() => (piece.len(), Self::BetweenPackets),
            // The last bytes may be the start of the delimiter.
            None if piece.len() >= end.len() => (piece.len() + 1 - end.len(), Self::DiscardingToDelimiter),
            // This read fails, and so waits for more input.
            None => (end.len(), *self),
        };
        input.take(len)?;
        *self = next;
        Ok(())
    }
}

/// Returns whether more than `bytes_max` bytes precede the next `end`. It searches only if that many have arrived.
fn exceeds(input: &Input<'_>, end: &[u8], bytes_max: usize) -> bool {
    input.buffered().get(..bytes_max + end.len()).is_some_and(|longest| find(longest, end).is_none())
}

/// Returns whether the input ends before the next `end`.
fn is_unterminated(input: &Input<'_>, end: &[u8]) -> bool {
    input.has_ended() && find(input.buffered(), end).is_none()
}
