//! The properties of 5.0 packets.

use super::{Fault, Reader, reason};

pub(crate) const PAYLOAD_FORMAT: u8 = 0x01;
pub(crate) const MESSAGE_EXPIRY: u8 = 0x02;
pub(crate) const CONTENT_TYPE: u8 = 0x03;
pub(crate) const RESPONSE_TOPIC: u8 = 0x08;
pub(crate) const CORRELATION_DATA: u8 = 0x09;
pub(crate) const SUBSCRIPTION_ID: u8 = 0x0B;
pub(crate) const SESSION_EXPIRY: u8 = 0x11;
pub(crate) const ASSIGNED_CLIENT_ID: u8 = 0x12;
pub(crate) const SERVER_KEEP_ALIVE: u8 = 0x13;
pub(crate) const AUTHENTICATION_METHOD: u8 = 0x15;
pub(crate) const AUTHENTICATION_DATA: u8 = 0x16;
pub(crate) const REQUEST_PROBLEM: u8 = 0x17;
pub(crate) const WILL_DELAY: u8 = 0x18;
pub(crate) const REQUEST_RESPONSE: u8 = 0x19;
const RESPONSE_INFORMATION: u8 = 0x1A;
pub(crate) const SERVER_REFERENCE: u8 = 0x1C;
pub(crate) const REASON_STRING: u8 = 0x1F;
pub(crate) const RECEIVE_MAX: u8 = 0x21;
pub(crate) const TOPIC_ALIAS_MAX: u8 = 0x22;
pub(crate) const TOPIC_ALIAS: u8 = 0x23;
pub(crate) const QOS_MAX: u8 = 0x24;
pub(crate) const RETAIN_AVAILABLE: u8 = 0x25;
pub(crate) const USER: u8 = 0x26;
pub(crate) const PACKET_SIZE_MAX: u8 = 0x27;
/// Whether a server has wildcards, subscription identifiers and shared subscriptions.
const AVAILABLE_FEATURES: [u8; 3] = [0x28, 0x29, 0x2A];

/// The properties of a message, as a set of bits.
pub(crate) const OF_MESSAGE: u64 =
    set(&[PAYLOAD_FORMAT, MESSAGE_EXPIRY, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA]);

/// Returns a set of properties. User properties are allowed everywhere.
pub(crate) const fn set(ids: &[u8]) -> u64 {
    match ids {
        [] => 1 << USER,
        [id, rest @ ..] => (1 << *id) | set(rest),
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    Number(u32),
    Text(&'a str),
    Binary(&'a [u8]),
    Pair(&'a str, &'a str),
}

#[derive(Clone, Copy)]
pub(crate) struct Property<'a> {
    pub(crate) id: u8,
    pub(crate) value: Value<'a>,
    /// The id and the value as they were received.
    pub(crate) encoded: &'a [u8],
}

/// Valid properties, in their encoding.
#[derive(Clone, Copy, Default)]
pub(crate) struct Properties<'a>(&'a [u8]);

impl<'a> Properties<'a> {
    /// Validates properties that have no length before them. `allowed` is a [`set`].
    pub(crate) fn parse(bytes: &'a [u8], allowed: u64) -> Result<Self, Fault> {
        let mut reader = Reader(bytes);
        let mut seen = 0;
        while !reader.is_empty() {
            let Property { id, value, .. } = read(&mut reader)?;
            let bit = 1_u64 << id;
            if allowed & bit == 0 {
                return Err(Fault::malformed(format_args!(
                    "property {id:#04x} does not belong in this packet"
                )));
            }
            if seen & bit != 0 && id != USER {
                return Err(Fault::protocol(format_args!("property {id:#04x} occurs twice")));
            }
            seen |= bit;
            match (id, value) {
                (TOPIC_ALIAS, Value::Number(0)) => {
                    return Err(Fault::new(reason::TOPIC_ALIAS_INVALID, "topic alias 0 is not allowed"));
                }
                (SUBSCRIPTION_ID | RECEIVE_MAX | PACKET_SIZE_MAX, Value::Number(number @ 0))
                | (PAYLOAD_FORMAT | REQUEST_PROBLEM | REQUEST_RESPONSE, Value::Number(number @ 2..)) => {
                    return Err(Fault::protocol(format_args!("property {id:#04x} cannot be {number}")));
                }
                (RESPONSE_TOPIC, Value::Text(topic)) if topic.is_empty() || topic.contains(['+', '#']) => {
                    let problem = "is empty or has a wildcard";
                    return Err(Fault::invalid(reason::PROTOCOL_ERROR, "response topic", topic, problem));
                }
                _ => {}
            }
        }
        Ok(Self(bytes))
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Property<'a>> + Clone {
        let mut reader = Reader(self.0);
        std::iter::from_fn(move || if reader.is_empty() { None } else { read(&mut reader).ok() })
    }

    pub(crate) fn get(self, id: u8) -> Option<Value<'a>> {
        self.iter().find(|property| property.id == id).map(|property| property.value)
    }

    pub(crate) fn number(self, id: u8) -> Option<u32> {
        if let Value::Number(number) = self.get(id)? { Some(number) } else { None }
    }

    pub(crate) fn text(self, id: u8) -> Option<&'a str> {
        match self.get(id)? {
            Value::Text(text) => Some(text),
            Value::Binary(bytes) => str::from_utf8(bytes).ok(),
            Value::Number(_) | Value::Pair(..) => None,
        }
    }

    /// Iterates over the user properties.
    pub(crate) fn pairs(self) -> impl Iterator<Item = (&'a str, &'a str)> + Clone {
        self.iter().filter_map(|property| match property.value {
            Value::Pair(name, value) => Some((name, value)),
            _ => None,
        })
    }
}

fn read<'a>(reader: &mut Reader<'a>) -> Result<Property<'a>, Fault> {
    let start = reader.0;
    let id = reader.byte()?;
    let value = match id {
        PAYLOAD_FORMAT | REQUEST_PROBLEM | REQUEST_RESPONSE => Value::Number(reader.byte()?.into()),
        RECEIVE_MAX | TOPIC_ALIAS_MAX | TOPIC_ALIAS => Value::Number(reader.short()?.into()),
        MESSAGE_EXPIRY | SESSION_EXPIRY | WILL_DELAY | PACKET_SIZE_MAX => Value::Number(reader.long()?),
        SUBSCRIPTION_ID => Value::Number(reader.varint()?),
        CONTENT_TYPE | RESPONSE_TOPIC | AUTHENTICATION_METHOD | SERVER_REFERENCE | REASON_STRING => {
            Value::Text(reader.text()?)
        }
        CORRELATION_DATA | AUTHENTICATION_DATA => Value::Binary(reader.binary()?),
        USER => Value::Pair(reader.text()?, reader.text()?),
        // Only a server sends these.
        QOS_MAX | RETAIN_AVAILABLE => Value::Number(reader.byte()?.into()),
        _ if AVAILABLE_FEATURES.contains(&id) => Value::Number(reader.byte()?.into()),
        SERVER_KEEP_ALIVE => Value::Number(reader.short()?.into()),
        ASSIGNED_CLIENT_ID | RESPONSE_INFORMATION => Value::Text(reader.text()?),
        _ => return Err(Fault::malformed(format_args!("property {id:#04x} is unknown"))),
    };
    Ok(Property { id, value, encoded: &start[..start.len() - reader.0.len()] })
}
