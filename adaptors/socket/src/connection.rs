//! A TCP connection or a UDP peer: publishes its packets, and writes answers and replies.

use framegate_adaptor_api::frame::names::{DATACONTENTTYPE, TYPE};
use framegate_adaptor_api::prelude::*;
use framegate_adaptor_api::serde_json::json;
use framegate_adaptor_api::tracing;

use crate::PEER;
use crate::content_type::{JSON, detect};
use crate::framing::{Found, Framing, Reader, TRUNCATED};
use crate::settings::{Keys, Kind, Settings};

const OPEN_TYPE: &str = "framegate.socket.open";
/// The type of the event that reports a close, and of the reply that asks for one.
const CLOSE_TYPE: &str = "framegate.socket.close";

#[derive(Default)]
pub(crate) struct Connection {
    settings: Settings,
    is_udp: bool,
    peer: String,
    reader: Reader,
    packet_bytes_max: usize,
    /// Whether a packet has been read.
    has_read: bool,
    /// Whether a line of the datagram that is answered next has been refused.
    has_refusal: bool,
}

/// What a command stands for.
pub(crate) enum Context {
    /// The login, or a connection event.
    Own,
    /// A packet that gets no answer of its own.
    Unanswered,
    /// A packet, or the end of a datagram, that gets the configured answer.
    Answered,
}

impl SimpleProtocol for Connection {
    type Context = Context;

    fn on_open(&mut self, opening: &Opening, commands: &mut Commands<'_, Context>) -> Result<(), ParseError> {
        self.is_udp = opening.transport() == Transport::Udp;
        let kind = if self.is_udp { Kind::Udp } else { Kind::Tcp };
        self.settings = opening.settings::<Keys>()?.settings(kind)?;
        self.peer = opening.peer().to_string();
        // A device that has no login is turned away before it sends data that would be lost.
        commands.push(Command::Login { credentials: Credentials::Anonymous, vhost: None }, Context::Own);
        self.announce(OPEN_TYPE, "open", commands);
        Ok(())
    }

    fn parse(
        &mut self,
        input: &mut Input<'_>,
        commands: &mut Commands<'_, Context>,
    ) -> Result<(), ParseError> {
        let has_answer = self.settings.answer.is_some();
        let context = if has_answer && !self.is_udp { Context::Answered } else { Context::Unanswered };
        match self.reader.read(&self.settings.framing, input, self.packet_bytes_max)? {
            Found::Packet([]) | Found::LastLine([]) => {}
            Found::LastLine(line) if self.may_be_cut(line) => {
                commands.push(Command::Fail(TRUNCATED), context);
            }
            Found::Packet(packet) | Found::LastLine(packet) => {
                let attributes = [(DATACONTENTTYPE, self.settings.content_type(packet)), (PEER, &*self.peer)];
                let publish = Command::publish(&self.settings.topic, packet).attributes(&attributes);
                commands.push(self.addressed(publish), context);
            }
            Found::TooLarge => commands.push(Command::too_large(self.packet_bytes_max), context),
            Found::Invalid(reason) => commands.push(Command::Fail(reason), context),
        }
        self.has_read = true;
        if has_answer && self.is_udp && input.buffered().is_empty() {
            commands.push(Command::Noop, Context::Answered);
        }
        Ok(())
    }

    fn write(&mut self, event: Event<'_, Context>, out: &mut Output<'_>) {
        // A device gets only answers and replies. The operator sees refusals among the problems.
        out.skip();
        match event {
            Event::Opened { body_bytes_max, .. } => self.packet_bytes_max = body_bytes_max,
            Event::Done { context: Context::Answered, .. } => {
                if !std::mem::take(&mut self.has_refusal)
                    && let Some(answer) = &self.settings.answer
                {
                    self.send(answer, out);
                }
            }
            Event::Failed { context: Context::Unanswered, .. } => self.has_refusal = true,
            // The device would take the next packet's answer for that of the refused one.
            Event::Failed { context: Context::Answered, .. } => out.close(),
            Event::Direct { message, .. } => {
                let closes = message.attribute(TYPE) == Some(CLOSE_TYPE);
                if !closes || !message.body.is_empty() {
                    self.send(message.body, out);
                }
                if closes {
                    out.close();
                }
            }
            _ => {}
        }
    }

    fn on_close(&mut self, _: &str, commands: &mut Commands<'_, Context>) {
        self.announce(CLOSE_TYPE, "close", commands);
    }
}

impl Connection {
    /// A sender that crashes, or a node that stops forwarding, ends the input like a sender that has finished.
    fn may_be_cut(&self, last_line: &[u8]) -> bool {
        !self.is_udp && self.has_read && detect(last_line) != JSON
    }

    /// Publishes a connection event. Its data repeats the attributes, for consumers whose protocol has none.
    fn announce(&self, event_type: &str, name: &str, commands: &mut Commands<'_, Context>) {
        let Some(topic) = &self.settings.connection_topic else { return };
        let data = json!({"event": name, "peer": self.peer}).to_string();
        let attributes = [(TYPE, event_type), (DATACONTENTTYPE, JSON), (PEER, &*self.peer)];
        let publish = Command::publish(topic, data.as_bytes()).attributes(&attributes);
        commands.push(self.addressed(publish), Context::Own);
    }

    fn addressed<'a>(&self, publish: Command<'a>) -> Command<'a> {
        if self.settings.has_replies { publish.with_reply_address() } else { publish }
    }

    fn send(&self, packet: &[u8], out: &mut Output<'_>) {
        let framing = if self.is_udp { &Framing::Datagram } else { &self.settings.framing };
        if !framing.write(packet, out) {
            // Otherwise, the device would take the next reply for this one.
            let bytes = packet.len();
            tracing::warn!(
                peer = self.peer,
                bytes,
                "closing a socket, because a reply is too long for length_bytes"
            );
            out.close();
        }
    }
}
