//! The packets of the test client.

use std::io::{self, Read};

pub const CONNACK: u8 = 2;
pub const PUBLISH: u8 = 3;
pub const PUBACK: u8 = 4;
pub const PUBREC: u8 = 5;
pub const PUBREL: u8 = 6;
pub const PUBCOMP: u8 = 7;
pub const SUBACK: u8 = 9;
pub const UNSUBACK: u8 = 11;
pub const PINGRESP: u8 = 13;
pub const DISCONNECT: u8 = 14;

pub const PAYLOAD_FORMAT: u8 = 0x01;
pub const MESSAGE_EXPIRY: u8 = 0x02;
pub const CONTENT_TYPE: u8 = 0x03;
pub const RESPONSE_TOPIC: u8 = 0x08;
pub const CORRELATION_DATA: u8 = 0x09;
pub const SUBSCRIPTION_ID: u8 = 0x0b;
pub const SESSION_EXPIRY: u8 = 0x11;
pub const ASSIGNED_CLIENT_ID: u8 = 0x12;
pub const SERVER_KEEP_ALIVE: u8 = 0x13;
pub const AUTHENTICATION_METHOD: u8 = 0x15;
pub const REQUEST_PROBLEM: u8 = 0x17;
pub const WILL_DELAY: u8 = 0x18;
pub const REASON_STRING: u8 = 0x1f;
pub const RECEIVE_MAX: u8 = 0x21;
pub const TOPIC_ALIAS_MAX: u8 = 0x22;
pub const TOPIC_ALIAS: u8 = 0x23;
pub const USER_PROPERTY: u8 = 0x26;
pub const PACKET_SIZE_MAX: u8 = 0x27;

// Subscription options, which are combined with a QoS.
pub const NO_LOCAL: u8 = 0x04;
pub const RETAIN_AS_PUBLISHED: u8 = 0x08;
pub const RETAINED_IF_NEW: u8 = 0x10;
pub const NO_RETAINED: u8 = 0x20;

/// The value of a property.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    Number(u32),
    Text(String),
    /// Correlation Data that is not UTF-8.
    Binary(Vec<u8>),
    Pair(String, String),
}

/// Returns the size of a property that is an integer of fixed size.
fn width(id: u8) -> Option<usize> {
    match id {
        0x01 | 0x17 | 0x19 | 0x24 | 0x25 | 0x28..=0x2a => Some(1),
        0x13 | 0x21..=0x23 => Some(2),
        0x02 | 0x11 | 0x18 | 0x27 => Some(4),
        _ => None,
    }
}

/// Encodes a variable byte integer.
pub fn varint(value: usize) -> Vec<u8> {
    if value < 0x80 { vec![value as u8] } else { [vec![value as u8 | 0x80], varint(value >> 7)].concat() }
}

/// Encodes a string or binary data.
pub fn string(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let len = u16::try_from(bytes.as_ref().len()).expect("a short string");
    [&len.to_be_bytes(), bytes.as_ref()].concat()
}

/// Puts a fixed header before the parts of a packet.
pub fn framed(first: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [vec![first], varint(body.len()), body].concat()
}

pub(super) fn encode_properties(is_v5: bool, properties: &[(u8, Value)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (id, value) in properties {
        bytes.push(*id);
        bytes.extend(match (value, width(*id)) {
            (Value::Number(number), Some(width)) => number.to_be_bytes()[4 - width..].to_vec(),
            (Value::Number(number), None) => varint(*number as usize),
            (Value::Text(text), _) => string(text),
            (Value::Binary(data), _) => string(data),
            (Value::Pair(name, value), _) => [string(name), string(value)].concat(),
        });
    }
    if is_v5 { [varint(bytes.len()), bytes].concat() } else { Vec::new() }
}

pub(super) fn read_bytes(input: &mut impl Read, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    input.read_exact(&mut bytes).map(|()| bytes)
}

pub(super) fn read_number(input: &mut impl Read, width: usize) -> io::Result<u32> {
    Ok(read_bytes(input, width)?.into_iter().fold(0, |number, byte| (number << 8) | u32::from(byte)))
}

pub(super) fn read_varint(input: &mut impl Read) -> io::Result<u32> {
    let byte = read_number(input, 1)?;
    Ok(if byte < 0x80 { byte } else { (byte & 0x7f) | (read_varint(input)? << 7) })
}

fn read_binary(input: &mut &[u8]) -> io::Result<Vec<u8>> {
    let len = read_number(input, 2)?;
    read_bytes(input, len as usize)
}

fn read_text(input: &mut &[u8]) -> io::Result<String> {
    String::from_utf8(read_binary(input)?).map_err(io::Error::other)
}

fn read_properties(input: &mut &[u8]) -> io::Result<Vec<(u8, Value)>> {
    let len = read_varint(input)?;
    let bytes = read_bytes(input, len as usize)?;
    let mut properties = Vec::new();
    let input = &mut &bytes[..];
    while let Some(&id) = input.split_off_first() {
        let value = match (id, width(id)) {
            (_, Some(width)) => Value::Number(read_number(input, width)?),
            (SUBSCRIPTION_ID, _) => Value::Number(read_varint(input)?),
            (USER_PROPERTY, _) => Value::Pair(read_text(input)?, read_text(input)?),
            (CORRELATION_DATA, _) => String::from_utf8(read_binary(input)?)
                .map_or_else(|error| Value::Binary(error.into_bytes()), Value::Text),
            _ => Value::Text(read_text(input)?),
        };
        properties.push((id, value));
    }
    Ok(properties)
}

/// A message, or any packet from the server. Fields that its type lacks are zero or empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Packet {
    pub kind: u8,
    pub qos: u8,
    pub retain: bool,
    pub dup: bool,
    pub session_present: bool,
    pub id: u16,
    /// The reason code. `SUBACK` and `UNSUBACK` have theirs in the payload.
    pub code: u8,
    pub topic: String,
    pub properties: Vec<(u8, Value)>,
    pub payload: Vec<u8>,
}

/// Returns a message with QoS 1 and the packet id 1.
pub fn message(topic: &str, payload: impl AsRef<[u8]>) -> Packet {
    let topic = topic.to_owned();
    let payload = payload.as_ref().to_vec();
    Packet { kind: PUBLISH, qos: 1, id: 1, topic, payload, ..Packet::default() }
}

/// Converts a routing key or a pattern without slashes to a topic or a filter.
pub fn topic_of(key: &str) -> String {
    key.replace('.', "/").replace('*', "+")
}

impl Packet {
    pub fn with_qos(self, qos: u8) -> Self {
        Self { qos, ..self }
    }

    pub fn with_id(self, id: u16) -> Self {
        Self { id, ..self }
    }

    pub fn retained(self) -> Self {
        Self { retain: true, ..self }
    }

    pub fn with(mut self, id: u8, value: Value) -> Self {
        self.properties.push((id, value));
        self
    }

    pub fn with_number(self, id: u8, number: u32) -> Self {
        self.with(id, Value::Number(number))
    }

    pub fn with_text(self, id: u8, text: &str) -> Self {
        self.with(id, Value::Text(text.to_owned()))
    }

    pub fn with_pair(self, name: &str, value: &str) -> Self {
        self.with(USER_PROPERTY, Value::Pair(name.to_owned(), value.to_owned()))
    }

    /// Returns every value of a numeric property.
    pub fn numbers(&self, id: u8) -> Vec<u32> {
        let values = self.properties.iter().filter(|property| property.0 == id);
        values.filter_map(|(_, value)| if let Value::Number(n) = value { Some(*n) } else { None }).collect()
    }

    pub fn text(&self, id: u8) -> Option<&str> {
        self.properties.iter().find_map(|property| match property {
            (other, Value::Text(text)) if *other == id => Some(text.as_str()),
            _ => None,
        })
    }

    /// Returns the first user property called `name`.
    pub fn pair(&self, name: &str) -> Option<&str> {
        self.properties.iter().find_map(|(_, value)| match value {
            Value::Pair(other, value) if other == name => Some(value.as_str()),
            _ => None,
        })
    }

    /// Returns the Reason String, or an empty string.
    pub fn reason(&self) -> &str {
        self.text(REASON_STRING).unwrap_or_default()
    }

    pub fn body(&self) -> String {
        String::from_utf8_lossy(&self.payload).into_owned()
    }

    /// Encodes a message.
    pub fn encode(&self, is_v5: bool) -> Vec<u8> {
        let first = 0x30 | (u8::from(self.dup) << 3) | (self.qos << 1) | u8::from(self.retain);
        let id = if self.qos > 0 { self.id.to_be_bytes().to_vec() } else { Vec::new() };
        let properties = encode_properties(is_v5, &self.properties);
        framed(first, &[&string(&self.topic), &id, &properties, &self.payload])
    }

    pub(super) fn parse(first: u8, mut body: &[u8], is_v5: bool) -> io::Result<Self> {
        let mut packet = Self { kind: first >> 4, ..Self::default() };
        let input = &mut body;
        match packet.kind {
            PUBLISH => {
                packet.dup = first & 8 != 0;
                packet.qos = (first >> 1) & 3;
                packet.retain = first & 1 != 0;
                packet.topic = read_text(input)?;
            }
            CONNACK => packet.session_present = read_number(input, 1)? == 1,
            kind => assert_eq!(first & 0x0f, if kind == PUBREL { 2 } else { 0 }, "the flags of type {kind}"),
        }
        if packet.qos > 0 || (PUBACK..=UNSUBACK).contains(&packet.kind) {
            packet.id = read_number(input, 2)? as u16;
        }
        if !matches!(packet.kind, PUBLISH | SUBACK | UNSUBACK) && !input.is_empty() {
            packet.code = read_number(input, 1)? as u8;
        }
        if is_v5 && !input.is_empty() {
            packet.properties = read_properties(input)?;
        }
        Ok(Self { payload: body.to_vec(), ..packet })
    }
}
