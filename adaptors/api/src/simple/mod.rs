//! Adds a protocol with two methods.
//!
//! Implement [`SimpleProtocol`], and call [`register_protocol!`](crate::register_protocol). The
//! [crate documentation](crate) has a complete example. One shared session does the rest:
//!
//! - **Login.** A client that has not logged in is logged in at its first use of the broker, with its client
//!   certificate over TCP, the credentials of its WebSocket request, or anonymously if the listener allows that.
//!   Otherwise the command fails with `login_required`, and the connection closes after 10 seconds.
//! - **Replies.** Every command gets one [`Event::Done`], [`Event::Reply`] or [`Event::Failed`], in the order of the
//!   commands.
//! - **Order.** A subscription's messages are in order, but those of different subscriptions are not, and a
//!   reply may overtake them. See [`Command::Flush`].
//! - **Messages** are persistent, and pass through a [`FrameAdaptor`](crate::FrameAdaptor) that is registered
//!   under the protocol's name. Those of other protocols are converted as the server's `[conversion]` says.
//! - **Flow control.** While the broker blocks publishers, a publish waits, and so do later commands. On a
//!   connection that consumes a queue it fails with `blocked` instead, so that acknowledgements still pass.
//! - **Closing.** A shutdown, an expired token or an operator ends the connection with [`Event::Closing`].
//!   Unacknowledged messages return to their queues.
//! - **UDP.** Each peer is a connection. A packet ends with its datagram at the latest, and the output of an event is
//!   one datagram. An invalid packet discards the rest of its datagram, and the connection continues.
//! - **Problems.** `framegate problems` lists oversized and invalid packets and refused commands, unless their client
//!   has yet to send the credentials that it needs.
//!
//! | To | Use |
//! |---|---|
//! | Name a device, and replace its stale connection | [`Command::identify`] |
//! | Store a resent message once | [`Command::once`] |
//! | Store a batch whole or not at all | [`Commands::atomic`] |
//! | Delay or prioritize a message | [`Command::delay`], [`Command::priority`] |
//! | Ask a service, and wait for its reply | [`Command::request`] |
//! | Let services send to one connection | [`Command::with_reply_address`] |
//! | Send heartbeats, or close a silent connection | [`Commands::timer`], [`Commands::idle_timer`] |
//! | Publish that a device has gone | [`SimpleProtocol::on_close`] |
//!
//! | Limit | Value |
//! |---|---|
//! | A packet before login | 32 KiB |
//! | A packet without a message, and all that any packet reads with [`Input::line`] and [`Input::until`] | 64 KiB |
//! | The bodies that one packet reads with [`Input::take`] and [`Input::body_until`] | 64 MiB, or less under `limits.message_bytes_max` |
//! | Commands per packet, including each message of a batch | 1,024 |
//! | Unanswered commands before reading pauses | 1,024; for packets of up to 512 bytes, 8,192 within `limits.unfinished_bytes_max` |
//! | The timeout of a request | 5 minutes |
//! | The messages of `on_close` | 16, with 64 KiB in all |
//! | Topic subscriptions per connection | 1,000; those beyond 100 count against `limits.unfinished_bytes_max` |
//!
//! Implement [`Session`](crate::Session) instead if the protocol needs pulls, transactions that span packets, exchanges,
//! the key-value store or an adaptor of its own.

mod action;
mod adaptor;
mod codec;
mod command;
mod commands;
pub(crate) mod constructors;
mod event;
mod flush;
mod group;
mod http_context;
mod input;
mod opening;
mod options;
mod register;
mod session;
mod timers;

pub use self::command::Command;
pub use self::commands::Commands;
pub use self::event::{Event, Message, Output};
pub use self::input::{Input, ParseError};
pub use self::opening::{Opening, Transport, read_settings};
pub use self::options::Built;
use crate::session::MessageFormat;

/// The parser and the writer of a protocol. Each connection has its own value, which starts as the default.
pub trait SimpleProtocol: Default + Send + 'static {
    /// What [`write`](Self::write) needs to answer a command, such as its type or the client's request id.
    /// Use `()` if all replies look alike.
    type Context: Send;

    /// The type of the WebSocket messages that the server sends. Output that is not UTF-8 is always binary.
    /// Clients may send either type.
    const WEBSOCKET_FORMAT: MessageFormat = MessageFormat::Text;

    /// Whether the input of [`parse`](Self::parse) ends with each WebSocket message, so that [`Input::rest`] reads
    /// a whole message. A read beyond that end closes the connection. By default, the messages form one byte stream.
    /// UDP datagrams are always whole.
    const WHOLE_MESSAGES: bool = false;

    /// Prepares a new connection, before [`Event::Opened`]. Read the settings here, and push the commands that
    /// need no input, such as a login.
    ///
    /// # Errors
    /// An error closes the connection with [`Event::Closing`].
    fn on_open(
        &mut self,
        opening: &Opening,
        commands: &mut Commands<'_, Self::Context>,
    ) -> Result<(), ParseError> {
        let _ = (opening, commands);
        Ok(())
    }

    /// Reads one packet from `input`, and pushes the commands that it stands for: usually one, or none for a
    /// packet that gets no reply.
    ///
    /// If the packet is incomplete, a read fails. Return that error with `?`, and the method is called again
    /// from the start of the packet when more has arrived. Change `self` only after the last read.
    ///
    /// The next packet may be parsed while publishes and settlements await their replies, but not before a
    /// login, an identification, a request or a change of subscriptions has been answered.
    ///
    /// # Errors
    /// Any other error closes the connection with [`Event::Closing`], after the earlier packets have been
    /// answered. Over UDP, it only discards the rest of the datagram. To refuse a command and continue, push
    /// [`Command::Fail`].
    fn parse(
        &mut self,
        input: &mut Input<'_>,
        commands: &mut Commands<'_, Self::Context>,
    ) -> Result<(), ParseError>;

    /// Encodes an event. The output of one call is one WebSocket message or one UDP datagram.
    ///
    /// Write nothing if the protocol cannot express the event. The session then takes a safe alternative,
    /// which each [`Event`] describes. To leave an event out on purpose, call [`Output::skip`].
    fn write(&mut self, event: Event<'_, Self::Context>, out: &mut Output<'_>);

    /// Pushes the commands of a [timer](Commands::timer) that has fired, after [`Event::Timer`]. To repeat the
    /// timer, set it again. If `write` has closed the connection, the rules of [`on_close`](Self::on_close) apply.
    fn on_timer(&mut self, name: &'static str, commands: &mut Commands<'_, Self::Context>) {
        let _ = (name, commands);
    }

    /// Publishes the last messages of a connection, however it has ended. `reason` is the text in the log.
    ///
    /// Only messages and [batches](Commands::atomic) take effect here: at most 16 messages, with 64 KiB in all.
    /// Anything else is dropped with a warning. They follow the connection's earlier messages, and get no reply.
    /// They are dropped if the client never logged in or has lost access, after a panic, and if the server crashes.
    fn on_close(&mut self, reason: &str, commands: &mut Commands<'_, Self::Context>) {
        let _ = (reason, commands);
    }
}
