//! Writes the packets that the server sends, apart from the broker's deliveries.

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::bytes::{BufMut as _, BytesMut};

use super::{Ack, Fault, LENGTH_MAX, Version, property, reason};

const REASON_BYTES_MAX: usize = 512;

/// What a client has asked of the packets that it receives.
#[derive(Clone, Copy)]
pub(crate) struct Writer {
    pub(crate) version: Version,
    pub(crate) packet_bytes_max: usize,
    /// Whether acknowledgements may have a reason string.
    pub(crate) explains_problems: bool,
    /// Whether nothing is written, because the connection does not have the session that its client asked for.
    pub(crate) is_muted: bool,
}

impl Writer {
    pub(crate) fn new(version: Version) -> Self {
        Self { version, packet_bytes_max: LENGTH_MAX, explains_problems: true, is_muted: false }
    }

    pub(crate) fn is_v5(self) -> bool {
        self.version == Version::V5
    }

    /// Writes a packet. Its reason string is left out if it would exceed the client's limit.
    fn put(self, out: &mut Outbound, first: u8, head: &[u8], properties: &[u8], reason: &str, tail: &[u8]) {
        if self.is_muted {
            return;
        }
        let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].replace(is_disallowed, " ");
        let length = |properties: usize| {
            head.len() + tail.len() + if self.is_v5() { varint_len(properties) + properties } else { 0 }
        };
        let explained = properties.len() + 3 + reason.len();
        let fits = 1 + varint_len(length(explained)) + length(explained) <= self.packet_bytes_max;
        let properties_len = if fits && !reason.is_empty() { explained } else { properties.len() };

        let buffer = out.buffer();
        put_header(buffer, first, length(properties_len));
        buffer.put_slice(head);
        if self.is_v5() {
            put_varint(buffer, properties_len);
            buffer.put_slice(properties);
            if properties_len == explained {
                buffer.put_u8(property::REASON_STRING);
                put_text(buffer, &reason);
            }
        }
        buffer.put_slice(tail);
        out.end_packet();
    }

    fn problem(self, message: &str) -> &str {
        if self.explains_problems { message } else { "" }
    }

    pub(crate) fn accept(self, out: &mut Outbound, session_present: bool, properties: &[u8]) {
        // The flag's byte is reserved in 3.1.
        let session_present = session_present && self.version != Version::V3_1;
        self.put(out, 0x20, &[session_present.into(), reason::SUCCESS], properties, "", &[]);
    }

    /// Refuses a `CONNECT`.
    pub(crate) fn refuse(self, out: &mut Outbound, fault: &Fault) {
        let code = match fault.code {
            // These exist only in `DISCONNECT`.
            reason::SHUTTING_DOWN | reason::TAKEN_OVER | reason::ADMINISTRATIVE_ACTION => {
                reason::SERVER_UNAVAILABLE
            }
            reason::CONNECT_TIME_EXCEEDED => reason::NOT_AUTHORIZED,
            reason::KEEP_ALIVE_TIMEOUT | reason::TOPIC_ALIAS_INVALID => reason::PROTOCOL_ERROR,
            code => code,
        };
        if let Some(code) = if self.is_v5() { Some(code) } else { reason::return_code(code) } {
            self.put(out, 0x20, &[0, code], &[], &fault.message, &[]);
        }
    }

    /// Tells a client why its connection closes. 3.1.1 has no packet for that.
    pub(crate) fn disconnect(self, out: &mut Outbound, fault: &Fault) {
        if self.is_v5() {
            self.put(out, 0xe0, &[fault.code], &[], &fault.message, &[]);
        }
    }

    pub(crate) fn ack(self, out: &mut Outbound, kind: Ack, id: u16, fault: Option<&Fault>) {
        let [high, low] = id.to_be_bytes();
        match fault.filter(|_| self.is_v5()) {
            Some(fault) => {
                self.put(out, kind as u8, &[high, low, fault.code], &[], self.problem(&fault.message), &[]);
            }
            None if self.is_muted => {}
            None => {
                out.put(&[kind as u8, 2, high, low]);
                out.end_packet();
            }
        }
    }

    pub(crate) fn subscribed(self, out: &mut Outbound, id: u16, codes: &[u8], problem: &str) {
        let limit = if self.is_v5() { u8::MAX } else { reason::UNSPECIFIED };
        let codes: Vec<_> = codes.iter().map(|code| limit.min(*code)).collect();
        self.put(out, 0x90, &id.to_be_bytes(), &[], self.problem(problem), &codes);
    }

    pub(crate) fn unsubscribed(self, out: &mut Outbound, id: u16, codes: &[u8]) {
        self.put(out, 0xb0, &id.to_be_bytes(), &[], "", if self.is_v5() { codes } else { &[] });
    }

    /// Writes a message of the server itself with QoS 0, unless it exceeds the client's limit.
    pub(crate) fn publish(
        self,
        out: &mut Outbound,
        topic: &str,
        payload: &str,
        retain: bool,
        properties: &[u8],
    ) {
        let mut head = BytesMut::new();
        put_text(&mut head, topic);
        let remaining = head.len() + varint_len(properties.len()) + properties.len() + payload.len();
        if 1 + varint_len(remaining) + remaining <= self.packet_bytes_max {
            self.put(out, 0x30 | u8::from(retain), &head, properties, "", payload.as_bytes());
        }
    }

    pub(crate) fn pong(self, out: &mut Outbound) {
        out.put(&[0xd0, 0]);
        out.end_packet();
    }
}

pub(crate) fn put_header(out: &mut BytesMut, first: u8, remaining: usize) {
    out.put_u8(first);
    put_varint(out, remaining);
}

pub(crate) fn put_varint(out: &mut BytesMut, mut value: usize) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

pub(crate) fn varint_len(value: usize) -> usize {
    value.checked_ilog2().map_or(1, |bits| bits as usize / 7 + 1)
}

/// Appends a string of at most 65,535 bytes.
pub(crate) fn put_text(out: &mut BytesMut, text: &str) {
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

/// A subscriber may disconnect at these code points (MQTT 5.0, section 5.4.9), and would do so at every redelivery.
pub(crate) fn is_disallowed(c: char) -> bool {
    c.is_control() || matches!(c, '\u{fdd0}'..='\u{fdef}') || u32::from(c) & 0xfffe == 0xfffe
}
