//! What a client asks for, and the checked, owned form in which it waits for its turn.

use std::collections::VecDeque;

use framegate_broker::feed::From as Start;
use framegate_broker::{BrokerError, Name, Outcome, Publish};
use framegate_frame::FrameError;

use super::event::Failure;
use crate::session::Login;
use crate::{AdaptError, Credentials, FrameAdaptor, Inbound, WireField, WireRef};

/// The limit on the commands of one packet, and on unanswered commands.
pub(super) const COMMANDS_MAX: usize = 1024;

/// A client's request. It is answered with [`Event::Done`](super::Event::Done) or
/// [`Event::Failed`](super::Event::Failed).
///
/// Names have 1 to 255 bytes. The session checks them, and the broker checks permissions.
#[derive(Debug)]
#[non_exhaustive]
pub enum Command<'a> {
    /// Logs in. A failure closes the connection.
    ///
    /// While the connection has subscriptions or unacknowledged messages, this renews its login, for example
    /// before a token expires. The user and the vhost must then stay the same.
    Login {
        /// See [`Credentials::password`] and [`Credentials::token`]. For a greeting without credentials, pass
        /// [`Credentials::Anonymous`]: it uses those of the connection, if there are any.
        credentials: Credentials,
        /// `None` selects the listener's vhost. Only the first login of a TCP connection can select a vhost on
        /// another shard.
        vhost: Option<&'a str>,
    },
    /// Publishes to a topic, which is created if necessary. It is done once the message is durable.
    Publish {
        /// Words separated by dots, without `*` or `#`.
        topic: &'a str,
        /// The payload.
        body: &'a [u8],
        /// CloudEvents attributes, such as `("datacontenttype", "text/plain")`. They may be empty. To answer a
        /// request, publish to its `replyto` and copy its `emcorrelationid`. The server removes
        /// `framegatetopic` and `framegateuser`.
        attributes: &'a [(&'a str, &'a str)],
    },
    /// Publishes to a queue, and is done once the message is durable. A missing queue is created as durable,
    /// which needs the permission `configure`. The name of a declared topic or stream reaches that instead.
    Enqueue {
        /// The queue's name.
        queue: &'a str,
        /// The payload.
        body: &'a [u8],
        /// As for `Publish`.
        attributes: &'a [(&'a str, &'a str)],
    },
    /// Starts receiving [`Event::Message`](super::Event::Message). A connection has one subscription for each
    /// pattern, so repeating the command without a cursor changes nothing.
    Subscribe {
        /// A topic, in which `*` stands for one word and `#` for any number of words.
        pattern: &'a str,
        /// The text of the cursor to resume after. `None` starts with the next message. An unknown or
        /// malformed cursor causes [`Event::Lost`](super::Event::Lost).
        after: Option<&'a str>,
    },
    /// Ends a subscription, if it exists, after a `Flush`. Messages of other publishers that have not been
    /// written by then are not delivered.
    Unsubscribe {
        /// The pattern of `Subscribe`.
        pattern: &'a str,
    },
    /// Starts receiving [`Event::Delivery`](super::Event::Delivery) from a durable queue, which is created as for
    /// `Enqueue`. Each delivery needs an `Ack`, a `Requeue` or a `Reject`. Repeating the command changes the
    /// prefetch limit.
    Consume {
        /// The queue's name.
        queue: &'a str,
        /// The most unsettled deliveries at a time, at least 1.
        prefetch: u16,
    },
    /// Stops consuming a queue, if the connection does. Earlier deliveries can still be settled.
    Cancel {
        /// The queue of `Consume`.
        queue: &'a str,
    },
    /// Removes the delivery with this tag from its queue.
    Ack(u64),
    /// Returns the delivery with this tag to its queue.
    Requeue(u64),
    /// Dead-letters the delivery with this tag, or drops it if its queue has no dead-letter target.
    Reject(u64),
    /// Is done as soon as the earlier commands are answered, also before login. Use it for a command that the
    /// protocol answers itself, such as a ping.
    Noop,
    /// Like `Noop`, but first lets the subscriptions receive what this connection has published. It does not
    /// wait for a subscription that is still reading stored messages, or for a topic in an external engine.
    Flush,
    /// Fails in its turn with the code `invalid` and this reason. Use it for an unknown command.
    Fail(&'a str),
    /// Closes the connection after its reply. Later input is ignored.
    Close,
    /// Sends a message only to a topic's current subscribers. It is not stored, and creates no topic.
    PublishEphemeral {
        /// As for `Publish`.
        topic: &'a str,
        /// The payload.
        body: &'a [u8],
        /// As for `Publish`.
        attributes: &'a [(&'a str, &'a str)],
    },
    /// Like `Consume`, for a consumer group, whose members share a topic's messages. A missing group is created,
    /// and starts with the next message.
    ConsumeGroup {
        /// As for `Publish`.
        topic: &'a str,
        /// The group's name.
        group: &'a str,
        /// As for `Consume`.
        prefetch: u16,
    },
    /// Like `Cancel`, for a consumer group. The group keeps its position.
    CancelGroup {
        /// The topic of `ConsumeGroup`.
        topic: &'a str,
        /// The group of `ConsumeGroup`.
        group: &'a str,
    },
}

/// Collects the commands of one packet. They are discarded if the parser then returns an error.
pub struct Commands<'a, C> {
    pub(super) packet: Packet<'a>,
    pub(super) contexts: &'a mut VecDeque<C>,
}

impl<C> Commands<'_, C> {
    /// Adds a command. Its reply carries `context`.
    ///
    /// The command is copied, so it may borrow from local variables.
    pub fn push(&mut self, command: Command<'_>, context: C) {
        if self.packet.push(command) {
            self.contexts.push_back(context);
        }
    }
}

/// What a consumer reads: a queue, or a topic through one of its groups.
#[derive(PartialEq)]
pub(super) struct Source {
    pub(super) name: Name,
    pub(super) group: Option<Name>,
}

impl Source {
    fn queue(queue: &str) -> Result<Self, Failure> {
        Ok(Self { name: Name::declared(queue)?, group: None })
    }

    fn group(topic: &str, group: &str) -> Result<Self, Failure> {
        Ok(Self { name: Name::topic(topic)?, group: Some(Name::declared(group)?) })
    }
}

/// A command that has not started.
#[allow(clippy::large_enum_variant, reason = "most actions are publishes, which a box would slow down")]
pub(super) enum Action {
    Publish(Publish),
    Settle(u64, Outcome),
    /// The reply needs no broker.
    Answer(Result<(), Failure>),
    Login(Login),
    Flush,
    Subscribe(Name, Start),
    Unsubscribe(Name),
    Consume(Source, u16),
    Cancel(Source),
    Close,
    /// The server closes the connection. This is not a command, so it has no context.
    Abort(Failure),
}

impl Action {
    pub(super) fn needs_login(&self) -> bool {
        !matches!(self, Self::Answer(_) | Self::Login(_) | Self::Flush | Self::Close | Self::Abort(_))
    }

    /// Returns whether the action runs alone: after all earlier replies, and before any later action.
    pub(super) fn is_exclusive(&self) -> bool {
        !matches!(self, Self::Publish(_) | Self::Settle(..) | Self::Answer(_))
    }
}

/// What a packet has pushed.
#[derive(Default)]
pub(super) struct Pushed {
    pub(super) commands: usize,
    pub(super) has_message: bool,
}

/// The part of [`Commands`] that is not generic.
pub(super) struct Packet<'a> {
    pub(super) adaptor: &'a dyn FrameAdaptor,
    pub(super) actions: &'a mut VecDeque<Action>,
    pub(super) pushed: &'a mut Pushed,
}

impl Packet<'_> {
    /// Returns `false` if the packet has too many commands.
    fn push(&mut self, command: Command<'_>) -> bool {
        self.pushed.commands += 1;
        if self.pushed.commands > COMMANDS_MAX {
            return false;
        }
        self.pushed.has_message |= matches!(
            command,
            Command::Publish { .. } | Command::PublishEphemeral { .. } | Command::Enqueue { .. }
        );
        let action = self.check(command).unwrap_or_else(|failure| Action::Answer(Err(failure)));
        self.actions.push_back(action);
        true
    }

    fn check(&self, command: Command<'_>) -> Result<Action, Failure> {
        Ok(match command {
            Command::Login { credentials, vhost } => {
                Action::Login(Login { credentials, vhost: vhost.map(str::to_owned) })
            }
            Command::Publish { topic, body, attributes } => {
                let topic = Name::topic(topic)?;
                Action::Publish(self.decode(body, attributes)?.into_topic_publish(topic))
            }
            Command::PublishEphemeral { topic, body, attributes } => {
                let topic = Name::topic(topic)?;
                Action::Publish(self.decode(body, attributes)?.into_topic_publish(topic).into_ephemeral())
            }
            Command::Enqueue { queue, body, attributes } => {
                let queue = Name::declared(queue)?;
                Action::Publish(self.decode(body, attributes)?.into_queue_publish(queue))
            }
            Command::Subscribe { pattern, after } => {
                let start = after.map_or(Start::Latest, |cursor| Start::After(cursor.to_owned()));
                Action::Subscribe(Name::declared(pattern)?, start)
            }
            Command::Unsubscribe { pattern } => Action::Unsubscribe(Name::declared(pattern)?),
            Command::Consume { prefetch: 0, .. } | Command::ConsumeGroup { prefetch: 0, .. } => {
                let reason = "must be at least 1";
                return Err(BrokerError::Invalid { what: "prefetch", value: "0".to_owned(), reason }.into());
            }
            Command::Consume { queue, prefetch } => Action::Consume(Source::queue(queue)?, prefetch),
            Command::Cancel { queue } => Action::Cancel(Source::queue(queue)?),
            Command::ConsumeGroup { topic, group, prefetch } => {
                Action::Consume(Source::group(topic, group)?, prefetch)
            }
            Command::CancelGroup { topic, group } => Action::Cancel(Source::group(topic, group)?),
            Command::Ack(tag) => Action::Settle(tag, Outcome::Ack),
            Command::Requeue(tag) => Action::Settle(tag, Outcome::Requeue { delay_ms: 0 }),
            Command::Reject(tag) => Action::Settle(tag, Outcome::Reject),
            Command::Noop => Action::Answer(Ok(())),
            Command::Flush => Action::Flush,
            Command::Fail(reason) => return Err(Failure::new("invalid", reason)),
            Command::Close => Action::Close,
        })
    }

    fn decode(&self, body: &[u8], attributes: &[(&str, &str)]) -> Result<Inbound, Failure> {
        let fields: Vec<_> = attributes.iter().map(|(name, value)| (*name, WireField::Text(value))).collect();
        let message = WireRef::new(b"", body).with_fields(&fields);
        self.adaptor.decode(message).map_err(|error| match error {
            AdaptError::Frame(FrameError::DataLength { .. }) => Failure::new("too_large", error),
            _ => Failure::new("invalid", error),
        })
    }
}
