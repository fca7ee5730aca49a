//! Parses the packets that a client sends.

use super::property::{self, OF_MESSAGE, set};
use super::reader::check_shortest;
use super::{Ack, Fault, Properties, Reader, Version, reason};

/// The largest packet without a message, and the most properties of one with a message.
const CONTROL_BYTES_MAX: usize = 256 * 1024;

/// The bit that a Mosquitto bridge adds to the protocol level of 3.1 or 3.1.1.
pub(super) const BRIDGE_BIT: u8 = 0x80;
const DUP: u8 = 0x08;

const OF_CONNECT: u64 = set(&[
    property::SESSION_EXPIRY,
    property::RECEIVE_MAX,
    property::PACKET_SIZE_MAX,
    property::TOPIC_ALIAS_MAX,
    property::REQUEST_RESPONSE,
    property::REQUEST_PROBLEM,
    property::AUTHENTICATION_METHOD,
    property::AUTHENTICATION_DATA,
]);
const OF_DISCONNECT: u64 =
    set(&[property::SESSION_EXPIRY, property::REASON_STRING, property::SERVER_REFERENCE]);

/// A fixed header.
#[derive(Clone, Copy)]
pub(crate) struct Header {
    first: u8,
    /// The size of the header itself.
    len: usize,
    /// The size of the whole packet.
    pub(crate) packet_len: usize,
}

pub(crate) enum Packet<'a> {
    Publish(PublishPacket<'a>),
    Ack {
        kind: Ack,
        id: u16,
        code: u8,
    },
    /// Each filter comes with its options.
    Subscribe {
        id: u16,
        subscription_id: Option<u32>,
        filters: Vec<(&'a str, u8)>,
    },
    Unsubscribe {
        id: u16,
        filters: Vec<&'a str>,
    },
    Ping,
    Disconnect {
        code: u8,
        session_expiry: Option<u32>,
    },
}

pub(crate) struct PublishPacket<'a> {
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) topic: &'a str,
    /// Zero with QoS 0.
    pub(crate) id: u16,
    pub(crate) properties: Properties<'a>,
    pub(crate) payload: &'a [u8],
}

pub(crate) struct Connect<'a> {
    pub(crate) clean_start: bool,
    pub(crate) keep_alive: u16,
    pub(crate) properties: Properties<'a>,
    pub(crate) client_id: &'a str,
    pub(crate) will: Option<LastWill<'a>>,
    pub(crate) user: Option<&'a str>,
    pub(crate) password: Option<&'a [u8]>,
}

pub(crate) type LastWill<'a> = PublishPacket<'a>;

impl Header {
    /// Parses the start of the input, or returns `None` if more is needed. `bytes_max` limits a `PUBLISH`.
    pub(crate) fn parse(input: &[u8], bytes_max: usize) -> Result<Option<Self>, Fault> {
        let Some((&first, rest)) = input.split_first() else { return Ok(None) };
        let is_valid = match first >> 4 {
            1 | 4 | 5 | 7 | 12 | 14 | 15 => first & 0x0f == 0,
            6 | 8 | 10 => first & 0x0f & !DUP == 2,
            // QoS 3 does not exist, and QoS 0 is never repeated.
            3 => first & 0x06 != 0x06 && first & 0x0e != 0x08,
            0 => false,
            kind => return Err(Fault::protocol(format_args!("a client cannot send packet type {kind}"))),
        };
        if !is_valid {
            return Err(Fault::malformed(format_args!("{first:#04x} is not a valid type with its flags")));
        }
        let mut reader = Reader(rest);
        let Some(remaining) = reader.partial_varint()? else { return Ok(None) };
        let len = input.len() - reader.0.len();
        let packet_len = len + remaining as usize;
        let max = if first >> 4 == 3 { bytes_max } else { CONTROL_BYTES_MAX };
        if packet_len > max {
            let message = format_args!("packet of {packet_len} bytes is larger than {max}");
            return Err(Fault::new(reason::PACKET_TOO_LARGE, message));
        }
        Ok(Some(Self { first, len, packet_len }))
    }

    /// Checks the rules that depend on the protocol version.
    pub(crate) fn check(self, version: Version) -> Result<(), Fault> {
        // 3.1 also marks a repeated PUBREL, SUBSCRIBE or UNSUBSCRIBE.
        if self.first & DUP != 0 && !self.is_publish() && version != Version::V3_1 {
            return Err(Fault::malformed(format_args!(
                "packet type {} cannot have the DUP flag",
                self.first >> 4
            )));
        }
        if version == Version::V5 { check_shortest(self.packet_len - self.len, self.len - 1) } else { Ok(()) }
    }

    pub(crate) fn is_connect(self) -> bool {
        self.first == 0x10
    }

    pub(crate) fn is_publish(self) -> bool {
        self.first >> 4 == 3
    }

    pub(crate) fn is_disconnect(self) -> bool {
        self.first == 0xe0
    }

    /// Returns whether the packet is a `SUBSCRIBE` or an `UNSUBSCRIBE`.
    pub(crate) fn changes_subscriptions(self) -> bool {
        matches!(self.first >> 4, 8 | 10)
    }

    /// Returns what follows the header, if the input has all of the packet.
    pub(crate) fn body(self, input: &[u8]) -> Option<Reader<'_>> {
        input.get(self.len..self.packet_len).map(Reader)
    }
}

impl Version {
    /// Returns whether the body of a `CONNECT` is that of a Mosquitto bridge.
    pub(crate) fn is_bridge(mut body: Reader<'_>) -> bool {
        body.binary().is_ok() && body.byte().is_ok_and(|level| level & BRIDGE_BIT != 0)
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::V3_1 => "3.1",
            Self::V3_1_1 => "3.1.1",
            Self::V5 => "5.0",
        }
    }

    /// Reads the start of a `CONNECT`. A later version is answered in the format of 5.0.
    pub(crate) fn parse(body: &mut Reader<'_>) -> Result<Self, (Self, Fault)> {
        let (name, level) =
            body.text().and_then(|name| Ok((name, body.byte()?))).map_err(|f| (Self::V3_1_1, f))?;
        let unsupported = |code| {
            let problem = format!("with level {level} is not supported; use MQTT 3.1, 3.1.1 or 5.0");
            Fault::invalid(code, "protocol", name, &problem)
        };
        match (name, level) {
            ("MQIsdp", _) if level & !BRIDGE_BIT == 3 => Ok(Self::V3_1),
            ("MQTT", _) if level & !BRIDGE_BIT == 4 => Ok(Self::V3_1_1),
            ("MQTT", 5) => Ok(Self::V5),
            ("MQTT", 6..0x80) | (_, 5) => Err((Self::V5, unsupported(reason::UNSUPPORTED_VERSION))),
            ("MQTT" | "MQIsdp", _) => Err((Self::V3_1_1, unsupported(reason::UNSUPPORTED_VERSION))),
            _ => Err((Self::V3_1_1, unsupported(reason::MALFORMED))),
        }
    }

    pub(super) fn properties<'a>(self, body: &mut Reader<'a>, allowed: u64) -> Result<Properties<'a>, Fault> {
        if self != Self::V5 {
            return Ok(Properties::default());
        }
        let len = body.varint()? as usize;
        let bytes = body.take(len)?;
        if len > CONTROL_BYTES_MAX {
            let message = format_args!("properties of {len} bytes are larger than {CONTROL_BYTES_MAX}");
            return Err(Fault::new(reason::PACKET_TOO_LARGE, message));
        }
        Properties::parse(bytes, allowed)
    }

    /// Reads a reason code and properties, of which 5.0 may omit the last or both.
    pub(super) fn outcome<'a>(
        self,
        body: &mut Reader<'a>,
        allowed: u64,
    ) -> Result<(u8, Properties<'a>), Fault> {
        let code = if self != Self::V5 || body.is_empty() { reason::SUCCESS } else { body.byte()? };
        Ok((code, if body.is_empty() { Properties::default() } else { self.properties(body, allowed)? }))
    }
}

impl<'a> Connect<'a> {
    /// Reads the rest of a `CONNECT`, after its version.
    pub(crate) fn parse(mut body: Reader<'a>, version: Version) -> Result<Self, Fault> {
        let flags = body.byte()?;
        let has = |bit: u8| flags & bit != 0;
        let qos = (flags >> 3) & 3;
        let lacks_user = version != Version::V5 && has(0x40) && !has(0x80);
        if has(0x01) || qos == 3 || (!has(0x04) && has(0x38)) || lacks_user {
            return Err(Fault::malformed(format_args!("{flags:#04x} are not valid flags of CONNECT")));
        }
        let keep_alive = body.short()?;
        let properties = version.properties(&mut body, OF_CONNECT)?;
        let client_id = body.text()?;
        let mut will = None;
        if has(0x04) {
            let properties = version.properties(&mut body, OF_MESSAGE | set(&[property::WILL_DELAY]))?;
            let topic = body.text()?;
            let payload = body.binary()?;
            will = Some(LastWill { qos, retain: has(0x20), topic, id: 0, properties, payload });
        }
        let user = has(0x80).then(|| body.text()).transpose()?;
        let password = has(0x40).then(|| body.binary()).transpose()?;
        check_end(body)?;
        Ok(Self { clean_start: has(0x02), keep_alive, properties, client_id, will, user, password })
    }
}

impl<'a> Packet<'a> {
    /// Parses a packet that follows `CONNECT`.
    pub(crate) fn parse(header: Header, mut body: Reader<'a>, version: Version) -> Result<Self, Fault> {
        header.check(version)?;
        let packet = match header.first >> 4 {
            3 => return PublishPacket::parse(header.first, body, version).map(Self::Publish),
            kind @ 4..=7 => {
                let kind =
                    [Ack::Acknowledged, Ack::Received, Ack::Released, Ack::Completed][usize::from(kind - 4)];
                let id = body.packet_id()?;
                let (code, _) = version.outcome(&mut body, set(&[property::REASON_STRING]))?;
                let is_known = match kind {
                    Ack::Acknowledged | Ack::Received => {
                        matches!(code, 0 | 0x10 | 0x80 | 0x83 | 0x87 | 0x90 | 0x91 | 0x97 | 0x99)
                    }
                    Ack::Released | Ack::Completed => matches!(code, 0 | reason::PACKET_ID_NOT_FOUND),
                };
                check_code(code, is_known)?;
                Self::Ack { kind, id, code }
            }
            8 => {
                let id = body.packet_id()?;
                let properties = version.properties(&mut body, set(&[property::SUBSCRIPTION_ID]))?;
                let filters = read_list(&mut body, |body| Ok((body.text()?, read_options(body, version)?)))?;
                Self::Subscribe { id, subscription_id: properties.number(property::SUBSCRIPTION_ID), filters }
            }
            10 => {
                let id = body.packet_id()?;
                version.properties(&mut body, set(&[]))?;
                Self::Unsubscribe { id, filters: read_list(&mut body, Reader::text)? }
            }
            12 => Self::Ping,
            14 => {
                let (code, properties) = version.outcome(&mut body, OF_DISCONNECT)?;
                check_code(code, matches!(code, 0 | 4 | 0x80..=0xa2))?;
                Self::Disconnect { code, session_expiry: properties.number(property::SESSION_EXPIRY) }
            }
            1 => return Err(Fault::protocol("a connection has only one CONNECT")),
            _ => return Err(Fault::protocol("AUTH needs an authentication method, and none is supported")),
        };
        check_end(body).map(|()| packet)
    }
}

impl<'a> PublishPacket<'a> {
    pub(super) fn parse(first: u8, mut body: Reader<'a>, version: Version) -> Result<Self, Fault> {
        let qos = (first >> 1) & 3;
        let topic = body.text()?;
        let id = if qos > 0 { body.packet_id()? } else { 0 };
        let allowed = OF_MESSAGE | set(&[property::TOPIC_ALIAS, property::SUBSCRIPTION_ID]);
        let properties = version.properties(&mut body, allowed)?;
        if properties.get(property::SUBSCRIPTION_ID).is_some() {
            return Err(Fault::protocol("a client's PUBLISH cannot have a subscription identifier"));
        }
        Ok(Self { qos, retain: first & 1 != 0, topic, id, properties, payload: body.0 })
    }
}

fn read_options(body: &mut Reader<'_>, version: Version) -> Result<u8, Fault> {
    let options = body.byte()?;
    let reserved = if version == Version::V5 { 0xc0 } else { 0xfc };
    match options {
        _ if options & reserved != 0 => {
            Err(Fault::malformed(format_args!("options {options:#04x} use reserved bits")))
        }
        _ if options & 0x03 == 0x03 || options & 0x30 == 0x30 => {
            Err(Fault::protocol(format_args!("options {options:#04x} have QoS 3 or retain handling 3")))
        }
        _ => Ok(options),
    }
}

fn read_list<'a, T>(
    body: &mut Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> Result<T, Fault>,
) -> Result<Vec<T>, Fault> {
    if body.is_empty() {
        return Err(Fault::protocol("the packet has no topic filter"));
    }
    std::iter::from_fn(|| (!body.is_empty()).then(|| read(body))).collect()
}

fn check_code(code: u8, is_known: bool) -> Result<(), Fault> {
    if is_known {
        Ok(())
    } else {
        Err(Fault::malformed(format_args!("reason code {code:#04x} is unknown here")))
    }
}

fn check_end(body: Reader<'_>) -> Result<(), Fault> {
    match body.0.len() {
        0 => Ok(()),
        len => Err(Fault::malformed(format_args!("{len} bytes follow its last field"))),
    }
}
