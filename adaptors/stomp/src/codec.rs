//! Parses and writes STOMP packets.
//!
//! ```text
//! COMMAND \n name:value \n ... \n body \0
//! ```

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::bytes::{BufMut as _, BytesMut};

/// The largest command line and headers of a packet.
pub(crate) const HEAD_BYTES_MAX: usize = 64 * 1024;
const HEADERS_MAX: usize = 256;

/// A protocol version. The versions differ in how they escape headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Version {
    V1_0,
    V1_1,
    V1_2,
}

impl Version {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::V1_0 => "1.0",
            Self::V1_1 => "1.1",
            Self::V1_2 => "1.2",
        }
    }

    /// Selects the highest version in an `accept-version` header.
    pub(crate) fn negotiate(accepted: Option<&str>) -> Result<Self, String> {
        let accepted = accepted.unwrap_or("1.0");
        [Self::V1_2, Self::V1_1, Self::V1_0]
            .into_iter()
            .find(|version| accepted.split(',').any(|offer| offer.trim() == version.as_str()))
            .ok_or_else(|| invalid("accept-version", accepted, "expected 1.0, 1.1 or 1.2"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Command {
    Connect,
    Send,
    Subscribe,
    Unsubscribe,
    Ack,
    Nack,
    Begin,
    Commit,
    Abort,
    Disconnect,
}

impl Command {
    fn parse(name: &str) -> Result<Self, String> {
        Ok(match name {
            "CONNECT" => Self::Connect,
            "STOMP" => Self::Connect,
            "SEND" => Self::Send,
            "SUBSCRIBE" => Self::Subscribe,
            "UNSUBSCRIBE" => Self::Unsubscribe,
            "ACK" => Self::Ack,
            "NACK" => Self::Nack,
            "BEGIN" => Self::Begin,
            "COMMIT" => Self::Commit,
            "ABORT" => Self::Abort,
            "DISCONNECT" => Self::Disconnect,
            // With the wrong line ending, the first line is the whole packet and may contain a password.
            _ => {
                let word = name.split(char::is_control).next().unwrap_or_default();
                return Err(invalid("command", word, "expected a STOMP command on a line of its own"));
            }
        })
    }
}

/// The headers of a packet, in order. Of repeated names, only the first is kept.
#[derive(Default)]
pub(crate) struct Headers(Vec<(String, String)>);

impl Headers {
    pub(crate) fn parse(lines: &[u8], version: Version) -> Result<Self, String> {
        let mut headers = Self::default();
        for (index, line) in head_text(lines)?.lines().filter(|line| !line.is_empty()).enumerate() {
            if index == HEADERS_MAX {
                return Err(format!("too many headers: maximum is {HEADERS_MAX}"));
            }
            // The errors omit the value, which may be a password.
            let (name, value) = line
                .split_once(':')
                .filter(|(name, _)| !name.is_empty())
                .ok_or_else(|| format!("invalid header {}: expected name:value", index + 1))?;
            let unescaped = unescape(name, version).zip(unescape(value, version));
            let (name, value) =
                unescaped.ok_or_else(|| invalid("header", name, "undefined escape sequence"))?;
            if headers.get(&name).is_none() {
                headers.0.push((name, value));
            }
        }
        Ok(headers)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|header| header.0 == name).map(|header| header.1)
    }

    pub(crate) fn require(&self, name: &str) -> Result<&str, String> {
        self.get(name).ok_or_else(|| format!("missing header {name:?}"))
    }

    pub(crate) fn flag(&self, name: &str) -> Result<Option<bool>, String> {
        let parse = |text: &str| {
            text.to_ascii_lowercase().parse().map_err(|_| invalid(name, text, "expected true or false"))
        };
        self.get(name).map(parse).transpose()
    }

    pub(crate) fn number<T>(&self, name: &str, range: RangeInclusive<T>) -> Result<Option<T>, String>
    where
        T: FromStr + PartialOrd + Display,
    {
        let parse = |text: &str| {
            text.trim().parse().ok().filter(|number| range.contains(number)).ok_or_else(|| {
                invalid(
                    name,
                    text,
                    format_args!("expected an integer from {} to {}", range.start(), range.end()),
                )
            })
        };
        self.get(name).map(parse).transpose()
    }
}

/// Describes an invalid value, quoting at most 200 characters of it.
pub(crate) fn invalid(name: &str, value: &str, reason: impl Display) -> String {
    format!("invalid {name} {:?}: {reason}", format!("{value:.200}"))
}

fn head_text(bytes: &[u8]) -> Result<&str, String> {
    let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| "invalid headers: expected UTF-8 without NUL".to_owned())
}

fn unescape(text: &str, version: Version) -> Option<String> {
    if version == Version::V1_0 || !text.contains('\\') {
        return Some(text.to_owned());
    }
    let mut chars = text.chars();
    let mut plain = String::with_capacity(text.len());
    while let Some(c) = chars.next() {
        plain.push(match c {
            '\\' => match chars.next()? {
                '\\' => '\\',
                'c' => ':',
                'n' => '\n',
                'r' => '\r',
                _ => return None,
            },
            c => c,
        });
    }
    Some(plain)
}

/// The command and headers of a packet.
pub(crate) struct Head {
    pub(crate) command: Command,
    pub(crate) headers: Headers,
}

/// Finds the ends of heads and bodies. It remembers how far it has searched, so fragments cost linear time.
#[derive(Default)]
pub(crate) struct Scanner {
    searched: usize,
}

impl Scanner {
    /// Removes heart-beats and then a head from `input`, or returns `None` if the head is incomplete.
    pub(crate) fn head(&mut self, input: &mut &[u8], version: Version) -> Result<Option<Head>, String> {
        while let [b'\r' | b'\n', rest @ ..] = *input {
            *input = rest;
        }
        // Binary input, such as a TLS handshake, would otherwise wait for a blank line.
        if let Some(byte @ 1..=0x1f) = input.first().copied() {
            return Err(format!("invalid command: it starts with the byte {byte:#04x}"));
        }
        let window = &input[..input.len().min(HEAD_BYTES_MAX)];
        let is_end = |end: &usize| matches!(window[..=*end], [.., b'\n', b'\n'] | [.., b'\n', b'\r', b'\n']);
        let Some(end) = (self.searched..window.len()).find(is_end) else {
            self.searched = window.len();
            if window.len() == HEAD_BYTES_MAX {
                return Err(format!("headers too large: maximum is {HEAD_BYTES_MAX} bytes"));
            }
            return Ok(None);
        };
        self.searched = 0;
        *input = &input[end + 1..];
        let (name, lines) = head_text(&window[..=end])?.split_once('\n').unwrap_or_default();
        let name = name.strip_suffix('\r').unwrap_or(name);
        let command = Command::parse(name)?;
        // CONNECT and STOMP precede the negotiation, so their headers are never escaped.
        let headers = Headers::parse(
            lines.as_bytes(),
            if command == Command::Connect { Version::V1_0 } else { version },
        )?;
        Ok(Some(Head { command, headers }))
    }

    /// Removes a body and its terminator from `input`. `len` is the value of `content-length`.
    pub(crate) fn body<'a>(
        &mut self,
        input: &mut &'a [u8],
        len: Option<usize>,
        max: usize,
    ) -> Result<Option<&'a [u8]>, String> {
        let window = input.len().min(max.saturating_add(1));
        let Some(len) = len.or_else(|| (self.searched..window).find(|index| input[*index] == 0)) else {
            self.searched = window;
            return if window > max {
                Err(format!("body too large: maximum is {max} bytes"))
            } else {
                Ok(None)
            };
        };
        self.searched = 0;
        match input.split_at_checked(len) {
            Some((body, [0, rest @ ..])) => {
                *input = rest;
                Ok(Some(body))
            }
            Some((_, [_, ..])) => Err(format!("invalid content-length {len}: expected NUL after the body")),
            _ => Ok(None),
        }
    }
}

/// Appends a header, unless `version` cannot represent it.
pub(crate) fn put_header(out: &mut BytesMut, version: Version, name: &str, value: &str) {
    let forbidden: &[char] = match version {
        Version::V1_0 => &['\0', '\r', '\n'],
        Version::V1_1 => &['\0', '\r'],
        Version::V1_2 => &['\0'],
    };
    let is_ambiguous = name.is_empty() || (version == Version::V1_0 && name.contains(':'));
    if is_ambiguous || name.contains(forbidden) || value.contains(forbidden) {
        return;
    }
    for (text, end) in [(name, b':'), (value, b'\n')] {
        for byte in text.bytes() {
            match byte {
                _ if version == Version::V1_0 => out.put_u8(byte),
                b'\\' => out.put_slice(b"\\\\"),
                b':' => out.put_slice(b"\\c"),
                b'\n' => out.put_slice(b"\\n"),
                b'\r' => out.put_slice(b"\\r"),
                _ => out.put_u8(byte),
            }
        }
        out.put_u8(end);
    }
}

/// Writes a packet with a text body.
pub(crate) fn put_packet(
    out: &mut Outbound,
    version: Version,
    command: &str,
    headers: &[(&str, &str)],
    body: &str,
) {
    out.put(command.as_bytes());
    out.put(b"\n");
    for (name, value) in headers {
        put_header(out.buffer(), version, name, value);
    }
    out.put(b"\n");
    out.put(body.as_bytes());
    out.put(b"\0");
    out.end_packet();
}
