//! The checked, owned form in which a command waits for its turn.

use std::time::Duration;

use framegate_broker::feed::From as Start;
use framegate_broker::{BrokerError, Name, Outcome, Publish};

use super::event::Failure;
use crate::dedup::{Publisher, deduplicate};
use crate::session::Login;

/// What a consumer reads: a queue, or a topic through one of its groups.
#[derive(PartialEq)]
pub(super) struct Source {
    pub(super) name: Name,
    pub(super) group: Option<Name>,
}

impl Source {
    pub(super) fn queue(queue: &str) -> Result<Self, Failure> {
        Ok(Self { name: Name::declared(queue)?, group: None })
    }

    pub(super) fn group(topic: &str, group: &str) -> Result<Self, Failure> {
        Ok(Self { name: Name::topic_or_pattern(topic)?, group: Some(Name::declared(group)?) })
    }
}

/// The id of a message that is stored once.
pub(super) struct Once {
    pub(super) id: Box<[u8]>,
    /// The number of earlier messages in the batch that have the same id.
    pub(super) repeat: u32,
}

/// A publish, and the options that depend on the commands before it.
pub(super) struct Outgoing {
    pub(super) publish: Publish,
    pub(super) once: Option<Once>,
    /// Whether `replyto` must still be set, because the connection had no reply address.
    pub(super) lacks_reply_address: bool,
}

impl Outgoing {
    /// Returns the publish with its deduplication key. `device` is empty unless one has been identified.
    pub(super) fn into_publish(
        self,
        publisher: Publisher<'_>,
        protocol: &str,
        device: &str,
    ) -> Result<Publish, BrokerError> {
        let Self { mut publish, once, .. } = self;
        if let Some(Once { id, repeat }) = once {
            // Neither name can contain the separator.
            let scope = format!("{protocol}\0{device}\0{repeat}\0");
            deduplicate(&mut publish, publisher, &[scope.as_bytes(), &id[..]].concat())?;
        }
        Ok(publish)
    }
}

/// A command that has not started.
#[allow(clippy::large_enum_variant, reason = "most actions are publishes, which a box would slow down")]
pub(super) enum Action {
    Publish(Outgoing),
    Atomic(Vec<Outgoing>),
    /// A publish that waits this long for a reply.
    Request(Box<Outgoing>, Duration),
    Settle(u64, Outcome),
    /// The reply needs no broker.
    Answer(Result<(), Failure>),
    Login(Login),
    Identify(Result<Box<str>, Failure>),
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

    pub(super) fn needs_reply_address(&self) -> bool {
        matches!(self, Self::Request(..)) || self.messages().iter().any(|message| message.lacks_reply_address)
    }

    /// Returns what the action publishes.
    pub(super) fn messages(&self) -> &[Outgoing] {
        match self {
            Self::Publish(message) => std::slice::from_ref(message),
            Self::Request(message, _) => std::slice::from_ref(&**message),
            Self::Atomic(messages) => messages,
            _ => &[],
        }
    }
}
