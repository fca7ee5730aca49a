//! What a client asks for.

use super::Built;
use crate::Credentials;

/// A client's request. It is answered with [`Event::Done`](super::Event::Done) or
/// [`Event::Failed`](super::Event::Failed).
///
/// Names have 1 to 255 bytes. The session checks them, and the broker checks permissions.
///
/// Methods add options, as in `Command::enqueue("mail", body).once(id).delay(delay)`. A command fails with
/// `invalid` if an option does not apply to it.
#[derive(Debug)]
#[non_exhaustive]
pub enum Command<'a> {
    /// Logs in. A failure closes the connection.
    ///
    /// While the connection has subscriptions, unacknowledged messages, a device id or a reply address, this renews
    /// its login, for example before a token expires. The user and the vhost must then stay the same.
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
    /// Returns the delivery with this tag to its queue, at once or after a [`delay`](Self::delay).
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
    ///
    /// `framegate problems` shows the reason, so it must not quote a secret.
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
        /// A topic, or a pattern such as `tenants.*.orders`.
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
    /// The result of [`identify`](Self::identify), or of a method that adds an option.
    Built(Built<'a>),
}
