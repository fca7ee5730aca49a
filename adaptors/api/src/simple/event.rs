//! What the session tells a client, and the buffer that a protocol encodes it into.

use std::fmt::{self, Display};

use bytes::Bytes;
use framegate_broker::{BrokerError, Cursor};
use framegate_frame::Frame;
use framegate_frame::names::PRIVATE_PREFIX;

use crate::connections::truncate;
use crate::{LoginError, Outbound};

const REASON_BYTES_MAX: usize = 512;

/// Something to tell the client. `C` is the protocol's [`Context`](super::SimpleProtocol::Context).
///
/// Patterns need `..`, and a `match` needs a `_` arm. A `reason` is at most 512 bytes of text without control
/// characters, so it fits on a line.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<'a, C> {
    /// The connection has opened. Write the greeting, if the protocol has one.
    #[non_exhaustive]
    Opened {
        /// Whether the client must send credentials, because neither its connection has any nor its listener
        /// allows anonymous access.
        login_required: bool,
        /// The size limit of a message's body. Attributes, including the publisher's identity, count against it.
        body_bytes_max: usize,
    },
    /// A command succeeded. Writing nothing is fine.
    #[non_exhaustive]
    Done {
        /// The value that was pushed with the command.
        context: C,
        /// After `Publish`, the message's cursor. After a `Subscribe` that started a subscription, its start.
        cursor: Option<Cursor>,
    },
    /// A command failed. If nothing is written, the connection closes.
    #[non_exhaustive]
    Failed {
        /// The value that was pushed with the command.
        context: C,
        /// One of `invalid`, `login_required`, `login_refused`, `forbidden`, `not_found`, `too_large`, `limit`,
        /// `blocked`, `unavailable`, `timeout` and `failed`. A bad name, attribute, option or tag is `invalid`.
        code: &'static str,
        /// The cause in words.
        reason: &'a str,
    },
    /// A topic's message, which needs no acknowledgement. If nothing is written, `Lost` follows.
    #[non_exhaustive]
    Message {
        /// The message.
        message: Message<'a>,
        /// Its text, from `Display`, resumes a subscription after this message. It has no spaces.
        cursor: Cursor,
    },
    /// A queue's message, which the client must settle. If nothing is written, the message is dead-lettered
    /// or stays in its queue for other consumers.
    #[non_exhaustive]
    Delivery {
        /// The message.
        message: Message<'a>,
        /// Identifies the delivery in `Ack`, `Requeue` and `Reject`. A connection's tags count from 1.
        tag: u64,
        /// Whether the message may have been delivered before.
        redelivered: bool,
    },
    /// A subscription has missed messages, and continues. If nothing is written, the connection closes.
    #[non_exhaustive]
    Lost {
        /// The pattern of `Subscribe`.
        pattern: &'a str,
        /// The cursor after which the subscription continues.
        cursor: Cursor,
    },
    /// The broker has ended a consumer, as when its queue is deleted. If nothing is written, the connection
    /// closes.
    #[non_exhaustive]
    Cancelled {
        /// The queue of `Consume`, or the topic of `ConsumeGroup`.
        queue: &'a str,
    },
    /// The server is closing the connection. This is the last event, and commands that are still unanswered
    /// may or may not have taken effect. It does not follow [`Output::close`], or the reply to `Close` or to a
    /// failed login.
    #[non_exhaustive]
    Closing {
        /// The cause, such as `protocol_error`, `too_large`, `login_required`, `token_expired`, `lost`,
        /// `taken_over`, `slow_consumer` or `draining`.
        code: &'static str,
        /// The cause in words.
        reason: &'a str,
    },
    /// A [request](super::Command::request) has been answered. This takes the place of `Done`. If nothing is
    /// written, the connection closes.
    #[non_exhaustive]
    Reply {
        /// The value that was pushed with the command.
        context: C,
        /// The reply.
        message: Message<'a>,
    },
    /// A message to the connection's [reply address](super::Command::with_reply_address), which needs no
    /// acknowledgement. If nothing is written, it is listed as the problem `undeliverable`.
    #[non_exhaustive]
    Direct {
        /// The message.
        message: Message<'a>,
    },
    /// A [timer](super::Commands::timer) has fired. Writing nothing is fine.
    /// [`on_timer`](super::SimpleProtocol::on_timer) follows.
    #[non_exhaustive]
    Timer {
        /// The timer's name.
        name: &'static str,
    },
}

impl<'a> Event<'a, ()> {
    /// Gives a reply the next context. Returns `None` if there is none.
    pub(super) fn with_context<C>(self, next: impl FnOnce() -> Option<C>) -> Option<Event<'a, C>> {
        Some(match self {
            Self::Opened { login_required, body_bytes_max } => {
                Event::Opened { login_required, body_bytes_max }
            }
            Self::Done { cursor, .. } => Event::Done { context: next()?, cursor },
            Self::Failed { code, reason, .. } => Event::Failed { context: next()?, code, reason },
            Self::Message { message, cursor } => Event::Message { message, cursor },
            Self::Delivery { message, tag, redelivered } => Event::Delivery { message, tag, redelivered },
            Self::Lost { pattern, cursor } => Event::Lost { pattern, cursor },
            Self::Cancelled { queue } => Event::Cancelled { queue },
            Self::Closing { code, reason } => Event::Closing { code, reason },
            Self::Reply { message, .. } => Event::Reply { context: next()?, message },
            Self::Direct { message } => Event::Direct { message },
            Self::Timer { name } => Event::Timer { name },
        })
    }
}

/// A message for the client, which may have been published over any protocol.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Message<'a> {
    /// The pattern of `Subscribe`, the queue of `Consume`, the topic of `ConsumeGroup`, or the reply address.
    pub subscription: &'a str,
    /// The group of `ConsumeGroup`.
    pub group: Option<&'a str>,
    /// The topic or routing key that it was published to. It has no control characters, but may have spaces.
    pub topic: &'a str,
    /// The payload, which may hold any bytes, including the protocol's delimiters.
    pub body: &'a [u8],
    pub(super) frame: &'a Frame,
}

impl<'a> Message<'a> {
    /// Returns a CloudEvents attribute, such as `datacontenttype`. Its value may be any text.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&'a str> {
        self.frame.attr(name)
    }

    /// Iterates over the names and values of the attributes. They do not include the headers of protocols such
    /// as AMQP and STOMP.
    pub fn attributes(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        self.frame.attrs().filter(|(name, _)| !name.starts_with(PRIVATE_PREFIX))
    }
}

/// The output of one event. `write!(out, ..)` and `writeln!(out, ..)` work on it, and return `()`.
#[derive(Debug)]
pub struct Output<'a> {
    pub(super) out: &'a mut Outbound,
    pub(super) body: Option<&'a Bytes>,
    pub(super) is_skipped: bool,
    pub(super) closes: bool,
}

impl Output<'_> {
    /// Appends bytes. A large [`Message::body`] is shared instead of copied.
    pub fn put(&mut self, bytes: &[u8]) {
        match self.body {
            Some(body) if std::ptr::eq(bytes, &**body) => self.out.put_bytes(body.clone()),
            _ => self.out.put(bytes),
        }
    }

    /// Marks the event as handled although nothing is written, as for a message that the client has filtered
    /// out. A skipped delivery stays with the connection until a later command settles it.
    pub fn skip(&mut self) {
        self.is_skipped = true;
    }

    /// Closes the connection once the output so far has been sent. No event follows, so commands that are still
    /// unanswered may or may not take effect. To answer them first, push [`Command::Close`](super::Command::Close).
    pub fn close(&mut self) {
        self.closes = true;
    }

    /// Appends formatted text. `write!` calls this.
    pub fn write_fmt(&mut self, text: fmt::Arguments<'_>) {
        // The buffer grows as needed.
        let _ = fmt::Write::write_fmt(self.out.buffer(), text);
    }
}

/// The code and the reason of [`Event::Failed`] or [`Event::Closing`].
#[derive(Debug, Clone)]
pub(super) struct Failure {
    pub(super) code: &'static str,
    pub(super) reason: String,
}

impl Failure {
    pub(super) fn new(code: &'static str, reason: impl Display) -> Self {
        Self { code, reason: truncate(&reason.to_string(), REASON_BYTES_MAX).replace(char::is_control, " ") }
    }

    pub(super) fn too_large(bytes_max: usize) -> Self {
        Self::new("too_large", format_args!("a packet exceeds {bytes_max} bytes"))
    }
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        let code = match error {
            BrokerError::Invalid { .. }
            | BrokerError::SchemaViolation { .. }
            | BrokerError::Reserved { .. }
            | BrokerError::Conflict
            | BrokerError::UnknownDelivery => "invalid",
            BrokerError::Forbidden { .. } => "forbidden",
            BrokerError::NotFound { .. } => "not_found",
            BrokerError::TooLarge { .. } => "too_large",
            BrokerError::Limit { .. } | BrokerError::QueueFull { .. } => "limit",
            BrokerError::Blocked { .. } => "blocked",
            BrokerError::Stopping | BrokerError::StorageFailed | BrokerError::Engine { .. } => "unavailable",
            _ => "failed",
        };
        Self::new(code, error)
    }
}

impl From<LoginError> for Failure {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Broker(error) => error.into(),
            LoginError::Required => Self::new("login_required", error),
            LoginError::Unavailable => Self::new("unavailable", error),
            LoginError::Refused | LoginError::Token(..) => Self::new("login_refused", error),
        }
    }
}
