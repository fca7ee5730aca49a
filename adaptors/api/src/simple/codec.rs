//! Hides a protocol's type from the session, and passes it events and converted messages.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::command::{Action, COMMANDS_MAX, Packet, Pushed};
use super::event::Failure;
use super::input::{FIELD_BYTES_MAX, Shortfall};
use super::{Commands, Event, Input, Message, Opening, Output, ParseError, SimpleProtocol};
use crate::payload::{Accept, Converter};
use crate::plugin::registry::Adaptors;
use crate::session::MessageFormat;
use crate::{Egress, FrameAdaptor, Outbound, metadata};

/// A [`SimpleProtocol`] that keeps the contexts of its unanswered commands.
pub(super) trait Protocol: Send {
    fn open(&mut self, opening: &Opening, packet: Packet<'_>) -> Result<(), ParseError>;
    fn parse(&mut self, input: &mut Input<'_>, packet: Packet<'_>) -> Result<(), ParseError>;
    /// Drops the contexts of the latest `count` commands.
    fn discard(&mut self, count: usize);
    fn write(&mut self, event: Event<'_, ()>, out: &mut Output<'_>);
    fn message_format(&self) -> MessageFormat;
    fn reads_whole_messages(&self) -> bool;
}

/// The only code that is compiled for each protocol.
pub(super) struct Typed<P: SimpleProtocol> {
    protocol: P,
    contexts: VecDeque<P::Context>,
}

impl<P: SimpleProtocol> Default for Typed<P> {
    fn default() -> Self {
        Self { protocol: P::default(), contexts: VecDeque::new() }
    }
}

impl<P: SimpleProtocol> Protocol for Typed<P> {
    fn open(&mut self, opening: &Opening, packet: Packet<'_>) -> Result<(), ParseError> {
        self.protocol.on_open(opening, &mut Commands { packet, contexts: &mut self.contexts })
    }

    fn parse(&mut self, input: &mut Input<'_>, packet: Packet<'_>) -> Result<(), ParseError> {
        self.protocol.parse(input, &mut Commands { packet, contexts: &mut self.contexts })
    }

    fn discard(&mut self, count: usize) {
        self.contexts.truncate(self.contexts.len().saturating_sub(count));
    }

    fn write(&mut self, event: Event<'_, ()>, out: &mut Output<'_>) {
        if let Some(event) = event.with_context(|| self.contexts.pop_front()) {
            self.protocol.write(event, out);
        }
    }

    fn message_format(&self) -> MessageFormat {
        P::WEBSOCKET_FORMAT
    }

    fn reads_whole_messages(&self) -> bool {
        P::WHOLE_MESSAGES
    }
}

/// A protocol with its adaptor.
pub(super) struct Codec {
    protocol: Box<dyn Protocol>,
    adaptor: Arc<dyn FrameAdaptor>,
    converter: Converter,
}

impl Codec {
    pub(super) fn new(name: &'static str, protocol: Box<dyn Protocol>, adaptors: &Adaptors) -> Self {
        Self { protocol, adaptor: adaptors.resolve(name), converter: adaptors.converter().clone() }
    }

    pub(super) fn message_format(&self) -> MessageFormat {
        self.protocol.message_format()
    }

    pub(super) fn reads_whole_messages(&self) -> bool {
        self.protocol.reads_whole_messages()
    }

    /// Returns the actions with which a connection starts.
    pub(super) fn open(&mut self, opening: &Opening) -> VecDeque<Action> {
        let mut actions = VecDeque::new();
        let mut pushed = Pushed::default();
        let packet = Packet { adaptor: &*self.adaptor, actions: &mut actions, pushed: &mut pushed };
        let reason = match self.protocol.open(opening, packet) {
            Ok(()) if pushed.commands <= COMMANDS_MAX => return actions,
            Ok(()) => format!("a connection starts with more than {COMMANDS_MAX} commands"),
            Err(error) => error.0,
        };
        VecDeque::from([Action::Abort(Failure::new("protocol_error", reason))])
    }

    /// Parses one packet. Its commands are added to `actions` only if it is valid.
    pub(super) fn parse(&mut self, mut input: Input<'_>, actions: &mut VecDeque<Action>) -> Parsed {
        let mut pushed = Pushed::default();
        let earlier = actions.len();
        let packet = Packet { adaptor: &*self.adaptor, actions, pushed: &mut pushed };
        let result = self.protocol.parse(&mut input, packet);
        let too_large =
            |max| Parsed::Invalid(Failure::new("too_large", format_args!("a packet exceeds {max} bytes")));
        let invalid = |reason: &dyn Display| Parsed::Invalid(Failure::new("protocol_error", reason));
        let parsed = match (input.finish(), result) {
            (Err(Shortfall::Incomplete(need)), _) => Parsed::Incomplete { need },
            (Err(Shortfall::TooLarge(max)), _) => too_large(max),
            (_, Err(error)) => invalid(&error.0),
            (Ok(0), _) => invalid(&"the protocol's parser read no input"),
            _ if pushed.commands > COMMANDS_MAX => {
                invalid(&format_args!("a packet has more than {COMMANDS_MAX} commands"))
            }
            (Ok(len), _) if len > FIELD_BYTES_MAX && !pushed.has_message => too_large(FIELD_BYTES_MAX),
            (Ok(len), _) => return Parsed::Packet { len, has_message: pushed.has_message },
        };
        self.protocol.discard(actions.len() - earlier);
        actions.truncate(earlier);
        parsed
    }

    /// Returns whether the protocol handled the event.
    pub(super) fn write(&mut self, event: Event<'_, ()>, out: &mut Outbound) -> bool {
        write(&mut *self.protocol, event, None, out)
    }

    /// Converts a message, and writes the event that `wrap` makes of it. Returns whether both succeeded.
    pub(super) fn write_message(
        &mut self,
        stored: Egress<'_>,
        subscription: &str,
        group: Option<&str>,
        wrap: &dyn Fn(Message<'_>) -> Event<'_, ()>,
        out: &mut Outbound,
    ) -> bool {
        let frame = &*self.converter.convert(stored.frame, Accept::Default);
        let body = match self.adaptor.encode(Egress { frame, ..stored }, &mut (), &mut BytesMut::new()) {
            Ok(body) => body,
            Err(error) => {
                out.log_error(error);
                return false;
            }
        };
        // A routing key may hold any text, with which a publisher could forge packets of a text protocol.
        let topic = match metadata::topic(stored) {
            key if key.contains(char::is_control) => Cow::Owned(key.replace(char::is_control, "\u{fffd}")),
            key => Cow::Borrowed(key),
        };
        let message = Message { subscription, group, topic: &topic, body: &body, frame };
        write(&mut *self.protocol, wrap(message), Some(&body), out)
    }
}

/// The result of [`Codec::parse`].
pub(super) enum Parsed {
    Packet { len: usize, has_message: bool },
    Incomplete { need: usize },
    Invalid(Failure),
}

fn write(
    protocol: &mut dyn Protocol,
    event: Event<'_, ()>,
    body: Option<&Bytes>,
    out: &mut Outbound,
) -> bool {
    let before = out.len();
    let mut output = Output { out, body, is_skipped: false };
    protocol.write(event, &mut output);
    let is_skipped = output.is_skipped;
    let has_written = out.len() > before;
    if has_written {
        out.end_packet();
    }
    has_written || is_skipped
}
