//! Keeps a client's publishes while an alarm blocks them, so that its other packets are still read.
//!
//! Its acknowledgements may be what ends the alarm, and its Keep Alive and will must keep working.
//!
//! Acknowledgements overtake the waiting publishes, so a client that forwards messages must acknowledge an
//! input only after the `PUBACK` of its output.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use framegate_adaptor_api::broker::Name;
use framegate_adaptor_api::session::Held;
use framegate_adaptor_api::{Outbound, close_code};

use super::publishing::TOPIC_ALIASES_MAX;
use super::{MqttSession, State};
use crate::codec::{Fault, Header, Packet, property};
use crate::topic;

/// Reading pauses when the packets and the requests that they will become reach this size.
const BYTES_MAX: usize = 1024 * 1024;
const REQUEST_BYTES: usize = 256;

/// What is expected to become of a `PUBLISH` packet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Forecast {
    /// It is accepted, or refused in its acknowledgement.
    Proceeds,
    Dropped,
    /// Its refusal closes the connection.
    Closes,
}

pub(super) struct Blocked {
    /// Whole `PUBLISH` packets, in order.
    packets: Vec<u8>,
    /// The topic aliases that these packets define.
    aliases: BTreeMap<u16, Name>,
    bytes: usize,
    held: Held,
    /// Whether reading waits for the end of the alarm.
    pub(super) is_paused: bool,
    end_of_alarm: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Blocked {
    /// Returns `None` unless publishers are blocked.
    pub(super) fn start(out: &Outbound) -> Option<Box<Self>> {
        let end_of_alarm = out.blocked()?;
        Some(Box::new(Self {
            packets: Vec::new(),
            aliases: BTreeMap::new(),
            bytes: 0,
            held: Held::default(),
            is_paused: false,
            end_of_alarm,
        }))
    }

    /// Keeps a packet, or returns `false` if there is no room.
    pub(super) fn push(&mut self, packet: &[u8], out: &Outbound) -> bool {
        let bytes = packet.len() + REQUEST_BYTES;
        self.is_paused = self.bytes + bytes > BYTES_MAX || out.hold(&mut self.held, bytes).is_err();
        if !self.is_paused {
            self.bytes += bytes;
            self.packets.extend_from_slice(packet);
        }
        !self.is_paused
    }
}

impl MqttSession {
    /// Checks a `PUBLISH` packet without publishing it.
    /// During an alarm, this also records the alias that the packet defines.
    pub(super) fn forecast(&mut self, header: Header, input: &[u8], out: &Outbound) -> Forecast {
        let parsed = header.body(input).map(|body| Packet::parse(header, body, self.writer.version));
        let Some(Ok(Packet::Publish(packet))) = parsed else { return Forecast::Closes };
        let alias = packet.properties.number(property::TOPIC_ALIAS).map(|alias| alias as u16);
        if alias.is_some_and(|alias| alias > TOPIC_ALIASES_MAX) {
            return Forecast::Closes;
        }
        let key = match alias.filter(|_| packet.topic.is_empty()) {
            Some(alias) => {
                let kept = self.blocked.as_ref().and_then(|blocked| blocked.aliases.get(&alias).cloned());
                let Some(key) = kept.or_else(|| self.publishing.key_of_alias(alias)) else {
                    return Forecast::Closes;
                };
                Ok(key)
            }
            None if topic::check_name(packet.topic).is_err() => return Forecast::Closes,
            None => topic::to_key(packet.topic),
        };
        if let Some(alias) = alias {
            let Ok(key) = &key else { return Forecast::Closes };
            if let Some(blocked) = &mut self.blocked {
                blocked.aliases.insert(alias, key.clone());
            }
        }
        // 5.0 refuses a valid QoS 1 or 2 packet in its acknowledgement.
        if self.writer.is_v5() && packet.qos > 0 {
            return Forecast::Proceeds;
        }
        let publish = key.and_then(|key| self.convert(key, &packet));
        match publish.and_then(|publish| Ok(out.predict_publish(publish)?)) {
            Ok(()) => Forecast::Proceeds,
            Err(fault) if self.drops(&fault, packet.qos > 0) => Forecast::Dropped,
            Err(_) => Forecast::Closes,
        }
    }

    /// Publishes the kept packets once the alarm has ended.
    pub(super) fn poll_blocked(&mut self, cx: &mut Context<'_>, out: &mut Outbound) -> Poll<()> {
        let (State::Connected, Some(blocked)) = (&self.state, &mut self.blocked) else {
            return Poll::Pending;
        };
        ready!(blocked.end_of_alarm.as_mut().poll(cx));
        if let Some(end_of_next_alarm) = out.blocked() {
            blocked.end_of_alarm = end_of_next_alarm;
        } else if let Err(fault) = self.publish_blocked(out) {
            self.announce(&fault, out);
            out.log_error(&fault.message);
            out.close(close_code::PROTOCOL, fault.message);
        }
        Poll::Ready(())
    }

    pub(super) fn publish_blocked(&mut self, out: &mut Outbound) -> Result<(), Fault> {
        let Some(blocked) = self.blocked.take() else { return Ok(()) };
        let mut rest = &blocked.packets[..];
        while let Some(header) = Header::parse(rest, self.packet_bytes_max)?
            && let Some(body) = header.body(rest)
        {
            self.execute(Packet::parse(header, body, self.writer.version)?, out)?;
            rest = &rest[header.packet_len..];
        }
        Ok(())
    }
}
