//! Tells the client and the log why a connection closes for bad input.
//!
//! A connection's first bytes reveal common mistakes, such as an HTTP request to the wrong port. They are examined
//! only after the session has failed to read them, so a protocol may still start with any bytes.

use super::Connection;
use crate::close_code;
use crate::connections::CloseNotice;
use crate::driver::lifecycle::CloseReason;
use crate::driver::port::Port;
use crate::driver::transport::Transport;
use crate::session::outbound::Close;

/// The fatal alert `handshake_failure`. A TLS client cannot display text.
const TLS_ALERT: [u8; 7] = [0x15, 3, 1, 0, 2, 2, 40];
/// A smaller little-endian length is more likely a round big-endian one, such as 64 MiB.
const LITTLE_ENDIAN_LENGTH_MIN: u16 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum Mistake {
    #[error("received an HTTP request, but this port does not serve HTTP; use the port of an HTTP listener")]
    Http,
    #[error(
        "received a TLS handshake, but this port does not expect one; connect without TLS, or use a TLS port"
    )]
    Tls,
    #[error("the first four bytes look like the little-endian length {0}; check the byte order")]
    LittleEndian(u16),
}

impl Mistake {
    fn find(first_bytes: &[u8]) -> Option<Self> {
        match *first_bytes {
            // A handshake record that starts with a ClientHello.
            [0x16, 3, 0..=4, _, _, 1, ..] => Some(Self::Tls),
            [low @ 1..=u8::MAX, high, 0, 0, ..] => {
                let length = u16::from_le_bytes([low, high]);
                (length >= LITTLE_ENDIAN_LENGTH_MIN).then_some(Self::LittleEndian(length))
            }
            [b'A'..=b'Z', ..] => {
                let line = first_bytes.split(|byte| *byte == b'\n').next()?;
                let version = line.split(|byte| *byte == b' ').nth(2)?;
                version.starts_with(b"HTTP/").then_some(Self::Http)
            }
            _ => None,
        }
    }
}

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    /// Lets the session report input that the driver has refused. It has already reported its own errors.
    pub(super) fn report_refused_input(&mut self, reason: &CloseReason, close: &Close) {
        let code = match reason {
            CloseReason::Unfinished { .. } => "protocol_error",
            CloseReason::ProtocolError(_) if close.code == close_code::SIZE => "too_large",
            _ => return,
        };
        self.session.input_refused(&CloseNotice::new(code, reason.to_end().reason), &mut self.out);
        self.uplink.report_bad_inputs(&mut self.out);
    }

    /// If the first bytes show a common mistake, names it in `reason`, and replaces the session's error.
    pub(super) fn name_mistake(&mut self, reason: &mut CloseReason) {
        let is_bad_input = matches!(reason, CloseReason::ProtocolError(_) | CloseReason::Unfinished { .. });
        let Some(mistake) = Mistake::find(self.transport.unread_opening()).filter(|_| is_bad_input) else {
            return;
        };
        match mistake {
            Mistake::Http => {
                let head = "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close";
                self.out.put(format!("{head}\r\n\r\n{mistake}\n").as_bytes());
            }
            Mistake::Tls => self.out.put(&TLS_ALERT),
            Mistake::LittleEndian(_) => {
                self.session
                    .input_refused(&CloseNotice::new("too_large", mistake.to_string()), &mut self.out);
            }
        }
        if !self.out.is_empty() {
            self.transport.discard_output();
            self.enqueue_output();
        }
        *reason = CloseReason::ProtocolError(format!("{mistake} ({})", reason.to_end().reason));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_openings_are_not_mistakes() {
        for opening in [&b""[..], b"GET key\r\n", b"{ \"a\":\"b HTTP/1.1\"", &[0, 0x10, 0, 0], &[4, 0, 0, 0]]
        {
            assert_eq!(Mistake::find(opening), None, "{opening:?}");
        }
    }
}
