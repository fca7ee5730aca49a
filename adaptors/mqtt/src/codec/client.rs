//! Writes the packets that a bridge sends as a client, and parses those of the remote server.

use framegate_adaptor_api::bytes::{BufMut as _, Bytes, BytesMut};

use super::packet::BRIDGE_BIT;
use super::{
    Ack, Fault, LENGTH_MAX, Properties, PublishPacket, Reader, Version, property, put_header, put_text,
    put_varint, reason,
};

pub(crate) const PING: Bytes = Bytes::from_static(&[0xc0, 0]);
pub(crate) const DISCONNECT: Bytes = Bytes::from_static(&[0xe0, 0]);
/// A server may send any property that it knows.
const ANY_PROPERTY: u64 = u64::MAX;
/// No Local, Retain As Published, and retained messages only for a new subscription.
const SUBSCRIPTION_OPTIONS: u8 = 0x1c;

/// The fields of a `CONNECT`. Each text has at most 65,535 bytes.
pub(crate) struct Greeting<'a> {
    pub(crate) version: Version,
    /// Whether a version before 5.0 asks for No Local and Retain As Published, as Mosquitto's bridges do.
    pub(crate) is_bridge: bool,
    pub(crate) client_id: &'a str,
    pub(crate) is_clean: bool,
    pub(crate) keep_alive: u16,
    pub(crate) receive_max: u16,
    /// The topic and payload of a retained will.
    pub(crate) will: Option<(&'a str, &'a str)>,
    pub(crate) credentials: Option<&'a (String, String)>,
}

impl Greeting<'_> {
    pub(crate) fn encode(&self) -> Bytes {
        let password = self.credentials.map(|(_, password)| password).filter(|password| !password.is_empty());
        let flag = |is_set: bool, bits: u8| if is_set { bits } else { 0 };
        let mut body = BytesMut::new();
        put_text(&mut body, if self.version == Version::V3_1 { "MQIsdp" } else { "MQTT" });
        body.put_u8(match self.version {
            Version::V3_1 => 3 | flag(self.is_bridge, BRIDGE_BIT),
            Version::V3_1_1 => 4 | flag(self.is_bridge, BRIDGE_BIT),
            Version::V5 => 5,
        });
        body.put_u8(
            flag(self.credentials.is_some(), 0x80)
                | flag(password.is_some(), 0x40)
                | flag(self.will.is_some(), 0x2c)
                | flag(self.is_clean, 0x02),
        );
        body.put_u16(self.keep_alive);
        let mut properties = BytesMut::new();
        properties.put_u8(property::SESSION_EXPIRY);
        properties.put_u32(if self.is_clean { 0 } else { u32::MAX });
        properties.put_u8(property::RECEIVE_MAX);
        properties.put_u16(self.receive_max);
        put_properties(&mut body, self.version, &properties);
        put_text(&mut body, self.client_id);
        if let Some((topic, payload)) = self.will {
            put_properties(&mut body, self.version, &[]);
            put_text(&mut body, topic);
            put_text(&mut body, payload);
        }
        for text in self.credentials.map(|(user, _)| user).into_iter().chain(password) {
            put_text(&mut body, text);
        }
        finish(0x10, &body, 0)
    }
}

/// A `PUBLISH` without its packet id.
pub(crate) struct Publication {
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) topic: String,
    pub(crate) properties: BytesMut,
    pub(crate) payload: Bytes,
}

impl Publication {
    /// Returns what precedes the payload.
    pub(crate) fn encode_head(&self, version: Version, id: u16) -> Bytes {
        let mut head = BytesMut::new();
        put_text(&mut head, &self.topic);
        if self.qos > 0 {
            head.put_u16(id);
        }
        put_properties(&mut head, version, &self.properties);
        finish(0x30 | (self.qos << 1) | u8::from(self.retain), &head, self.payload.len())
    }
}

/// Returns a `SUBSCRIBE`, or an `UNSUBSCRIBE` if there is no QoS.
pub(crate) fn subscription(version: Version, id: u16, filter: &str, qos: Option<u8>) -> Bytes {
    let mut body = BytesMut::new();
    body.put_u16(id);
    put_properties(&mut body, version, &[]);
    put_text(&mut body, filter);
    body.extend(qos.map(|qos| if version == Version::V5 { qos | SUBSCRIPTION_OPTIONS } else { qos }));
    finish(if qos.is_some() { 0x82 } else { 0xa2 }, &body, 0)
}

pub(crate) fn ack(kind: Ack, id: u16) -> Bytes {
    finish(kind as u8, &id.to_be_bytes(), 0)
}

fn put_properties(out: &mut BytesMut, version: Version, properties: &[u8]) {
    if version == Version::V5 {
        put_varint(out, properties.len());
        out.put_slice(properties);
    }
}

fn finish(first: u8, body: &[u8], payload_len: usize) -> Bytes {
    let mut packet = BytesMut::new();
    put_header(&mut packet, first, body.len() + payload_len);
    packet.put_slice(body);
    packet.freeze()
}

/// A packet of the server, after its fixed header.
pub(crate) struct RawPacket {
    pub(crate) first: u8,
    pub(crate) body: Bytes,
    /// The length of the whole body, of which `body` may be only the start.
    pub(crate) len: usize,
}

/// The reason code of a packet, with the server's explanation.
pub(crate) struct Verdict {
    pub(crate) code: u8,
    /// The code in the packet, which differs in a `CONNACK` before 5.0.
    sent_code: u8,
    text: String,
}

impl Verdict {
    fn new(code: u8, properties: Properties<'_>) -> Self {
        let text = properties.text(property::REASON_STRING).unwrap_or_default();
        Self { code, sent_code: code, text: format!("{text:.200}") }
    }

    pub(crate) fn is_refusal(&self) -> bool {
        self.code >= reason::UNSPECIFIED
    }

    /// Returns whether the server would refuse the same message again.
    pub(crate) fn is_final(&self) -> bool {
        matches!(
            self.code,
            reason::MALFORMED
                | reason::PROTOCOL_ERROR
                | reason::NOT_AUTHORIZED
                | reason::TOPIC_NAME_INVALID
                | reason::PACKET_TOO_LARGE
                | reason::PAYLOAD_FORMAT_INVALID
                | reason::RETAIN_UNSUPPORTED
                | reason::QOS_UNSUPPORTED
        )
    }
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (reason code {:#04x}", reason::describe(self.code), self.sent_code)?;
        if self.text.is_empty() { f.write_str(")") } else { write!(f, ", {:?})", self.text) }
    }
}

/// What a `CONNACK` allows.
pub(crate) struct Terms {
    pub(crate) has_session: bool,
    pub(crate) qos_max: u8,
    pub(crate) can_retain: bool,
    pub(crate) packet_bytes_max: usize,
    pub(crate) receive_max: Option<u32>,
    pub(crate) keep_alive: Option<u32>,
}

/// A packet that follows `CONNACK`.
pub(crate) enum ServerPacket {
    /// See [`RawPacket::publish`].
    Publish,
    /// A `PUBACK` or `UNSUBACK`.
    Answer(u16, Verdict),
    /// A `SUBACK`.
    Subscribed(u16, Verdict),
    Pong,
    Release(u16),
    Disconnect(Verdict),
    /// The rest of an exchange of another client that had the session.
    Other,
}

impl RawPacket {
    /// Parses a `CONNACK`. The inner error is the server's refusal, with the reason codes of 5.0.
    pub(crate) fn connack(&self, version: Version) -> Result<Result<Terms, Verdict>, Fault> {
        if self.first != 0x20 {
            return Err(Fault::protocol(
                "the answer is not a CONNACK; check the port, and whether it needs TLS",
            ));
        }
        let mut body = Reader(&self.body);
        let has_session = body.byte()? & 1 != 0;
        let sent_code = body.byte()?;
        let code = match sent_code {
            1 => reason::UNSUPPORTED_VERSION,
            2 => reason::CLIENT_ID_INVALID,
            3 => reason::SERVER_UNAVAILABLE,
            4 => reason::BAD_CREDENTIALS,
            5 => reason::NOT_AUTHORIZED,
            code => code,
        };
        // An older server refuses 5.0 in its own format.
        let properties = if body.is_empty() {
            Properties::default()
        } else {
            version.properties(&mut body, ANY_PROPERTY)?
        };
        if code != reason::SUCCESS {
            return Ok(Err(Verdict { sent_code, ..Verdict::new(code, properties) }));
        }
        let packet_bytes_max = properties.number(property::PACKET_SIZE_MAX);
        Ok(Ok(Terms {
            has_session,
            qos_max: u8::from(properties.number(property::QOS_MAX) != Some(0)),
            can_retain: properties.number(property::RETAIN_AVAILABLE) != Some(0),
            packet_bytes_max: packet_bytes_max.map_or(LENGTH_MAX, |max| LENGTH_MAX.min(max as usize)),
            receive_max: properties.number(property::RECEIVE_MAX),
            keep_alive: properties.number(property::SERVER_KEEP_ALIVE),
        }))
    }

    pub(crate) fn parse(&self, version: Version) -> Result<ServerPacket, Fault> {
        let mut body = Reader(&self.body);
        let outcome = |body: &mut Reader<'_>| {
            version.outcome(body, ANY_PROPERTY).map(|(code, properties)| Verdict::new(code, properties))
        };
        Ok(match self.first >> 4 {
            3 => ServerPacket::Publish,
            4 => ServerPacket::Answer(body.packet_id()?, outcome(&mut body)?),
            6 => ServerPacket::Release(body.packet_id()?),
            kind @ (9 | 11) => {
                let id = body.packet_id()?;
                let properties = version.properties(&mut body, ANY_PROPERTY)?;
                let verdict = Verdict::new(body.byte().unwrap_or(reason::SUCCESS), properties);
                if kind == 9 {
                    ServerPacket::Subscribed(id, verdict)
                } else {
                    ServerPacket::Answer(id, verdict)
                }
            }
            5 | 7 => ServerPacket::Other,
            13 => ServerPacket::Pong,
            14 => ServerPacket::Disconnect(outcome(&mut body)?),
            kind => {
                return Err(Fault::protocol(format_args!("a server cannot send packet type {kind} here")));
            }
        })
    }

    /// Parses a `PUBLISH`. With a version before 5.0, this finds the topic and the id even if the rest is invalid.
    pub(crate) fn publish(&self, version: Version) -> Result<PublishPacket<'_>, Fault> {
        PublishPacket::parse(self.first, Reader(&self.body), version)
    }
}
