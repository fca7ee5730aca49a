//! Reads and writes the packets of all protocol versions, without copying their fields.
//!
//! ```text
//! type and flags | remaining length: 1 to 4 bytes | variable header, with properties in 5.0 | payload
//! ```

pub(crate) mod client;
mod packet;
pub(crate) mod property;
mod reader;
pub(crate) mod reason;
mod writer;

use std::fmt;

pub(crate) use self::packet::{Connect, Header, LastWill, Packet, PublishPacket};
pub(crate) use self::property::Properties;
pub(crate) use self::reader::Reader;
pub(crate) use self::writer::{Writer, is_disallowed, put_header, put_text, put_varint, varint_len};

/// The largest remaining length.
pub(crate) const LENGTH_MAX: usize = 268_435_455;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    /// Handled like 3.1.1, apart from `CONNECT`, `CONNACK` and the DUP flag.
    V3_1,
    V3_1_1,
    V5,
}

/// The packets that acknowledge a step of a publish, with their first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ack {
    Acknowledged = 0x40,
    Received = 0x50,
    Released = 0x62,
    Completed = 0x70,
}

/// A refusal: its reason code in 5.0, and a text for the client and the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) code: u8,
    pub(crate) message: String,
}

impl Fault {
    pub(crate) fn new(code: u8, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string() }
    }

    pub(crate) fn malformed(message: impl fmt::Display) -> Self {
        Self::new(reason::MALFORMED, format_args!("malformed packet: {message}"))
    }

    pub(crate) fn protocol(message: impl fmt::Display) -> Self {
        Self::new(reason::PROTOCOL_ERROR, message)
    }

    /// Describes an invalid value, quoting at most 80 characters of it.
    pub(crate) fn invalid(code: u8, field: &str, value: &str, problem: &str) -> Self {
        Self::new(code, format_args!("{field} {:?} {problem}", format!("{value:.80}")))
    }
}
