//! The routing keys of presence events: `$presence.` followed by the name of a topic.
//!
//! Only the broker publishes with such a key, and no topic has such a name. Reading one needs the permission to
//! read the topic that it reports on.

/// Precedes a topic's name in the routing key of its presence events. Subscribe to `$presence.rooms.*` for the
/// joins and leaves of `rooms.*`.
pub const PRESENCE_PREFIX: &str = "$presence.";

pub(crate) const FIRST_WORD: &str = "$presence";

/// Returns whether a key or pattern is reserved for presence events. That includes `$presence` alone, which the
/// pattern `$presence.#` matches.
#[inline]
pub(crate) fn is_reserved(key: &str) -> bool {
    key.strip_prefix(FIRST_WORD).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Returns the topic or pattern whose read permission applies to `key`, which is usually `key` itself.
#[inline]
pub(crate) fn topic_of(key: &str) -> &str {
    key.strip_prefix(PRESENCE_PREFIX).unwrap_or(key)
}
