//! Hides a protocol's type from the session, and passes it events and converted messages.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_broker::Name;

use super::action::Action;
use super::commands::{COMMANDS_MAX, Packet, Pushed};
use super::event::Failure;
use super::input::{FIELD_BYTES_MAX, Shortfall};
use super::timers::Timers;
use super::{Commands, Event, Input, Message, Opening, Output, ParseError, SimpleProtocol};
use crate::payload::{Accept, Converter};
use crate::plugin::registry::Adaptors;
use crate::session::MessageFormat;
use crate::{Egress, FrameAdaptor, Outbound, close_code, metadata};

/// A call in which a protocol can push commands without input.
#[derive(Clone, Copy)]
pub(super) enum Callback<'a> {
    Open(&'a Opening),
    Timer(&'static str),
    Close(&'a str),
}

/// A [`SimpleProtocol`] that keeps the contexts of its unanswered commands.
pub(super) trait Protocol: Send {
    fn call(&mut self, callback: Callback<'_>, packet: Packet<'_>) -> Result<(), ParseError>;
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
    fn call(&mut self, callback: Callback<'_>, packet: Packet<'_>) -> Result<(), ParseError> {
        let commands = &mut Commands { packet, contexts: &mut self.contexts };
        match callback {
            Callback::Open(opening) => self.protocol.on_open(opening, commands)?,
            Callback::Timer(name) => self.protocol.on_timer(name, commands),
            Callback::Close(reason) => self.protocol.on_close(reason, commands),
        }
        Ok(())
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

/// A protocol with its adaptor, and the state that its calls read or change.
pub(super) struct Codec {
    protocol: Box<dyn Protocol>,
    adaptor: Arc<dyn FrameAdaptor>,
    converter: Converter,
    pub(super) timers: Timers,
    pub(super) reply_address: Option<Name>,
    /// Whether the last event has been written, or is being written.
    pub(super) is_closed: bool,
}

impl Codec {
    pub(super) fn new(name: &'static str, protocol: Box<dyn Protocol>, adaptors: &Adaptors) -> Self {
        Self {
            protocol,
            adaptor: adaptors.resolve(name),
            converter: adaptors.converter().clone(),
            timers: Timers::default(),
            reply_address: None,
            is_closed: false,
        }
    }

    pub(super) fn name(&self) -> &'static str {
        self.adaptor.name()
    }

    pub(super) fn message_format(&self) -> MessageFormat {
        self.protocol.message_format()
    }

    pub(super) fn reads_whole_messages(&self) -> bool {
        self.protocol.reads_whole_messages()
    }

    /// Runs a callback. Its commands are added to `actions` only if it succeeds.
    pub(super) fn call(
        &mut self,
        callback: Callback<'_>,
        actions: &mut VecDeque<Action>,
    ) -> Result<(), Failure> {
        let mut pushed = Pushed::default();
        let earlier = actions.len();
        let reply_address = self.reply_address.as_deref();
        let packet = Packet { adaptor: &*self.adaptor, reply_address, actions, pushed: &mut pushed };
        let reason = match self.protocol.call(callback, packet) {
            Ok(()) if pushed.commands <= COMMANDS_MAX => {
                self.timers.apply(&pushed.timers);
                return Ok(());
            }
            Ok(()) => format!("the protocol pushed more than {COMMANDS_MAX} commands at once"),
            Err(error) => error.0,
        };
        self.discard(actions, earlier);
        Err(Failure::new("protocol_error", reason))
    }

    /// Parses one packet. Its commands are added to `actions` only if it is valid.
    pub(super) fn parse(&mut self, input: &mut Input<'_>, actions: &mut VecDeque<Action>) -> Parsed {
        let mut pushed = Pushed::default();
        let earlier = actions.len();
        let reply_address = self.reply_address.as_deref();
        let packet = Packet { adaptor: &*self.adaptor, reply_address, actions, pushed: &mut pushed };
        let result = self.protocol.parse(input, packet);
        let too_large = |max| Parsed::Invalid(Failure::too_large(max));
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
            (Ok(len), _) => {
                self.timers.apply(&pushed.timers);
                return Parsed::Packet { len, has_message: pushed.has_message };
            }
        };
        self.discard(actions, earlier);
        parsed
    }

    fn discard(&mut self, actions: &mut VecDeque<Action>, kept: usize) {
        self.protocol.discard(actions.len() - kept);
        actions.truncate(kept);
    }

    /// Returns whether the protocol handled the event.
    pub(super) fn write(&mut self, event: Event<'_, ()>, out: &mut Outbound) -> bool {
        self.write_with_body(event, None, out).is_handled()
    }

    fn write_with_body(&mut self, event: Event<'_, ()>, body: Option<&Bytes>, out: &mut Outbound) -> Written {
        let before = out.len();
        let mut output = Output { out, body, is_skipped: false, closes: false };
        self.protocol.write(event, &mut output);
        let Output { is_skipped, closes, .. } = output;
        let len = out.len() - before;
        if len > 0 {
            out.end_packet();
        }
        if closes && !std::mem::replace(&mut self.is_closed, true) {
            out.close(close_code::NORMAL, "");
        }
        match len {
            0 if is_skipped || closes => Written::Skipped,
            0 => Written::Nothing,
            _ if out.len() > before => Written::Packet,
            _ => Written::Refused { len },
        }
    }

    /// Converts a message, and writes the event that `wrap` makes of it.
    pub(super) fn write_message(
        &mut self,
        stored: Egress<'_>,
        subscription: &str,
        group: Option<&str>,
        wrap: &dyn Fn(Message<'_>) -> Event<'_, ()>,
        out: &mut Outbound,
    ) -> Written {
        let frame = &*self.converter.convert(stored.frame, Accept::Default);
        let body = match self.adaptor.encode(Egress { frame, ..stored }, &mut (), &mut BytesMut::new()) {
            Ok(body) => body,
            Err(error) => {
                out.log_error(error);
                return Written::Unconverted;
            }
        };
        // A routing key may hold any text, with which a publisher could forge packets of a text protocol.
        let topic = match metadata::topic(stored) {
            key if key.contains(char::is_control) => Cow::Owned(key.replace(char::is_control, "\u{fffd}")),
            key => Cow::Borrowed(key),
        };
        let message = Message { subscription, group, topic: &topic, body: &body, frame };
        self.write_with_body(wrap(message), Some(&body), out)
    }
}

/// The result of [`Codec::parse`].
pub(super) enum Parsed {
    Packet { len: usize, has_message: bool },
    Incomplete { need: usize },
    Invalid(Failure),
}

/// What became of an event.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Written {
    Packet,
    /// The driver has removed the datagram, because it is too large or its peer has sent too little.
    Refused {
        len: usize,
    },
    /// The protocol has handled it without output.
    Skipped,
    Nothing,
    /// The protocol has not seen it, because its message could not be converted.
    Unconverted,
}

impl Written {
    pub(super) fn is_handled(self) -> bool {
        !matches!(self, Self::Nothing | Self::Unconverted)
    }
}
