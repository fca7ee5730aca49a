//! The constructors and options of [`Command`].

use std::time::Duration;

use super::Command;

/// A command with options. The methods of [`Command`] create it.
#[derive(Debug)]
pub struct Built<'a>(pub(super) Form<'a>);

#[derive(Debug)]
pub(super) enum Form<'a> {
    Identify(&'a str),
    Message(NewMessage<'a>),
    Requeue(u64, Duration),
    TooLarge(usize),
    /// The command cannot have the option of this name.
    Misused(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Topic,
    Ephemeral,
    Queue,
}

/// A message to publish, whose options have not been checked.
#[derive(Debug)]
pub(super) struct NewMessage<'a> {
    pub(super) target: Target,
    pub(super) name: &'a str,
    pub(super) body: &'a [u8],
    pub(super) attributes: &'a [(&'a str, &'a str)],
    pub(super) once: Option<&'a [u8]>,
    pub(super) delay: Option<Duration>,
    pub(super) priority: Option<u8>,
    pub(super) has_reply_address: bool,
    /// Set for a request.
    pub(super) timeout: Option<Duration>,
}

impl<'a> NewMessage<'a> {
    pub(super) fn new(
        target: Target,
        name: &'a str,
        body: &'a [u8],
        attributes: &'a [(&'a str, &'a str)],
    ) -> Self {
        Self {
            target,
            name,
            body,
            attributes,
            once: None,
            delay: None,
            priority: None,
            has_reply_address: false,
            timeout: None,
        }
    }
}

impl<'a> Command<'a> {
    /// Names the connection after its device, and closes the device's previous connection with the code
    /// `taken_over`. It is done once that connection's messages are published and its deliveries have returned.
    ///
    /// An id has 1 to 255 bytes and no control characters. It belongs to the user, the vhost and the protocol, on
    /// all of the protocol's listeners. Devices that share a login can therefore replace each other.
    ///
    /// Repeating the id changes nothing. Another id fails, and any failure closes the connection.
    #[must_use]
    pub fn identify(id: &'a str) -> Self {
        Self::Built(Built(Form::Identify(id)))
    }

    /// Creates a [`Publish`](Self::Publish) without attributes.
    #[must_use]
    pub fn publish(topic: &'a str, body: &'a [u8]) -> Self {
        Self::Publish { topic, body, attributes: &[] }
    }

    /// Creates an [`Enqueue`](Self::Enqueue) without attributes.
    #[must_use]
    pub fn enqueue(queue: &'a str, body: &'a [u8]) -> Self {
        Self::Enqueue { queue, body, attributes: &[] }
    }

    /// Like [`Fail`](Self::Fail), with the code and the problem `too_large`, for a packet that the protocol skips.
    #[must_use]
    pub fn too_large(bytes_max: usize) -> Self {
        Self::Built(Built(Form::TooLarge(bytes_max)))
    }

    /// Replaces a message's [attributes](Self::Publish::attributes).
    #[must_use]
    pub fn attributes(self, attributes: &'a [(&'a str, &'a str)]) -> Self {
        self.with_option("attributes", |message| message.attributes = attributes)
    }

    /// Stores a message only once, however often it is sent with this id within ten minutes. A repeat is done
    /// as the original was. Its attributes may differ, but another body fails with `invalid`.
    ///
    /// Each user, [device](Self::identify) and topic or durable queue has its own ids. Devices that share a login
    /// must identify themselves first, or use ids that differ.
    #[must_use]
    pub fn once(self, id: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.with_option("once", |message| message.once = Some(id.as_ref()))
    }

    /// Keeps the message of an `Enqueue` or a `Requeue` from consumers for this long.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        match self {
            Self::Requeue(tag) | Self::Built(Built(Form::Requeue(tag, _))) => {
                Self::Built(Built(Form::Requeue(tag, delay)))
            }
            command => command.with_option("delay", |message| message.delay = Some(delay)),
        }
    }

    /// Lets the message of an `Enqueue` overtake those of a lower priority. The default is 0. The queue must have
    /// been declared with a maximum priority, or be a quorum queue or a job queue.
    #[must_use]
    pub fn priority(self, priority: u8) -> Self {
        self.with_option("priority", |message| message.priority = Some(priority))
    }

    /// Sets a message's `replyto` to the connection's private address. What services publish there arrives as
    /// [`Event::Direct`](super::Event::Direct), until the connection closes.
    ///
    /// The client needs no further permission. A service needs the scope `write:queue:framegate.reply.*`.
    #[must_use]
    pub fn with_reply_address(self) -> Self {
        self.with_option("with_reply_address", |message| message.has_reply_address = true)
    }

    /// Makes a message a request, which is answered with [`Event::Reply`](super::Event::Reply), or fails with
    /// `timeout` after this long: from 1 ms to 5 minutes. The message expires at the same time.
    ///
    /// A service publishes its reply to the message's `replyto`, and copies its `emcorrelationid`. The connection's
    /// later commands wait for the result. A request cannot be sent [`once`](Self::once), because its repeat would
    /// get no reply.
    #[must_use]
    pub fn request(self, timeout: Duration) -> Self {
        self.with_option("request", |message| message.timeout = Some(timeout))
    }

    fn with_option(self, option: &'static str, set: impl FnOnce(&mut NewMessage<'a>)) -> Self {
        let mut message = match self {
            Self::Publish { topic, body, attributes } => {
                NewMessage::new(Target::Topic, topic, body, attributes)
            }
            Self::PublishEphemeral { topic, body, attributes } => {
                NewMessage::new(Target::Ephemeral, topic, body, attributes)
            }
            Self::Enqueue { queue, body, attributes } => {
                NewMessage::new(Target::Queue, queue, body, attributes)
            }
            Self::Built(Built(Form::Message(message))) => message,
            Self::Built(Built(Form::Misused(first))) => return Self::Built(Built(Form::Misused(first))),
            _ => return Self::Built(Built(Form::Misused(option))),
        };
        set(&mut message);
        Self::Built(Built(Form::Message(message)))
    }
}
