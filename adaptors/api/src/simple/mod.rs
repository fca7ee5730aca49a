//! Adds a protocol with two methods.
//!
//! Implement [`SimpleProtocol`], and call [`register_protocol!`](crate::register_protocol). The
//! [crate documentation](crate) has a complete example. One shared session does the rest:
//!
//! - **Login.** A client that has not logged in is logged in at its first use of the broker, with its client
//!   certificate over TCP, the credentials of its WebSocket request, or anonymously if the listener allows that.
//!   Otherwise the command fails with `login_required`, and the connection closes after 10 seconds.
//! - **Replies.** Every command gets one [`Event::Done`] or [`Event::Failed`], in the order of the commands.
//! - **Order.** A subscription's messages are in order, but those of different subscriptions are not, and a
//!   reply may overtake them. See [`Command::Flush`].
//! - **Messages** are persistent, and pass through a [`FrameAdaptor`](crate::FrameAdaptor) that is registered
//!   under the protocol's name. Those of other protocols are converted as the server's `[conversion]` says.
//! - **Flow control.** While the broker blocks publishers, a publish waits, and so do later commands. On a
//!   connection that consumes a queue it fails with `blocked` instead, so that acknowledgements still pass.
//! - **Closing.** A shutdown, an expired token or an operator ends the connection with [`Event::Closing`].
//!   Unacknowledged messages return to their queues.
//!
//! | Limit | Value |
//! |---|---|
//! | A packet before login | 32 KiB |
//! | A packet without a message, and all delimited fields of any packet | 64 KiB |
//! | The bodies that one packet reads with [`Input::take`] | 64 MiB, or less under `limits.message_bytes_max` |
//! | Commands per packet, and unanswered commands before reading pauses | 1,024 |
//! | Topic subscriptions per connection | 1,000; those beyond 100 count against `limits.unfinished_bytes_max` |
//!
//! Implement [`Session`](crate::Session) instead if the protocol needs timers, pulls, priorities, delays, transactions,
//! exchanges, the key-value store or an adaptor of its own.

mod adaptor;
mod codec;
mod command;
pub(crate) mod constructors;
mod event;
mod flush;
mod group;
mod input;
mod opening;
mod register;
mod session;

pub use self::command::{Command, Commands};
pub use self::event::{Event, Message, Output};
pub use self::input::{Input, ParseError};
pub use self::opening::{Opening, read_settings};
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
    /// login or a change of subscriptions has been answered.
    ///
    /// # Errors
    /// Any other error closes the connection with [`Event::Closing`], after the earlier packets have been
    /// answered. To refuse a command and continue, push [`Command::Fail`].
    fn parse(
        &mut self,
        input: &mut Input<'_>,
        commands: &mut Commands<'_, Self::Context>,
    ) -> Result<(), ParseError>;

    /// Encodes an event. On a WebSocket, the output of one call is one message.
    ///
    /// Write nothing if the protocol cannot express the event. The session then takes a safe alternative,
    /// which each [`Event`] describes. To leave an event out on purpose, call [`Output::skip`].
    fn write(&mut self, event: Event<'_, Self::Context>, out: &mut Output<'_>);
}
