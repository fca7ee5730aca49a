//! Channel names, and the topics that they stand for.

use framegate_adaptor_api::broker::Name;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::limits::NAME_BYTES_MAX;

/// Precedes the id in the channel of a signed-in user.
pub(crate) const USER_PREFIX: &str = "#server-to-user-";
/// A user's id may be any text, but its topic must have no wildcard.
const ESCAPED_IN_USER_ID: &AsciiSet = &CONTROLS.add(b'%').add(b'*').add(b'#');

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChannelKind {
    Public,
    Private,
    /// A private channel whose data only the backend and the clients can read.
    Encrypted,
    Presence,
    User,
}

impl ChannelKind {
    pub(crate) fn of(channel: &str) -> Self {
        let kinds = [
            ("private-encrypted-", Self::Encrypted),
            ("private-", Self::Private),
            ("presence-", Self::Presence),
            (USER_PREFIX, Self::User),
        ];
        let kind = kinds.into_iter().find(|(prefix, _)| channel.starts_with(*prefix));
        kind.map_or(Self::Public, |(_, kind)| kind)
    }
}

/// A channel with a valid name.
#[derive(Clone)]
pub(crate) struct Channel {
    pub(crate) name: Name,
    pub(crate) kind: ChannelKind,
    pub(crate) topic: Name,
}

impl Channel {
    pub(crate) fn parse(name: &str, topic_prefix: &str) -> Result<Self, String> {
        let invalid = || {
            format!("invalid channel '{name:.80}': expected 1 to {NAME_BYTES_MAX} letters, digits or _-=@,.;")
        };
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(invalid());
        }
        let topic = match name.strip_prefix(USER_PREFIX) {
            // No other channel can name this topic, because it has a colon.
            Some(id) => format!("{topic_prefix}user:{}", utf8_percent_encode(id, ESCAPED_IN_USER_ID)),
            None if name.bytes().all(is_name_byte) => format!("{topic_prefix}{name}"),
            None => return Err(invalid()),
        };
        Ok(Self {
            name: Name::new(name).map_err(|_| invalid())?,
            kind: ChannelKind::of(name),
            topic: Name::topic(&topic).map_err(|_| invalid())?,
        })
    }

    /// Returns whether a new subscriber gets the channel's last event.
    pub(crate) fn is_cache(&self) -> bool {
        let prefixes = ["cache-", "private-cache-", "private-encrypted-cache-", "presence-cache-"];
        prefixes.into_iter().any(|prefix| self.name.starts_with(prefix))
    }
}

pub(crate) fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_-=@,.;".contains(&byte)
}
