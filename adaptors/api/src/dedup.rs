//! Deduplication keys, which the broker remembers for a limited time.
//!
//! Each is a SHA-256 hash over length-prefixed parts, truncated to 16 bytes for the key and 8 bytes for the content. The
//! hashes are stored in the log, so a change to them would let a retry across an upgrade store a second copy.
//!
//! Keys are kept separately for each topic, durable queue, or exchange and routing key. Deleting the destination
//! forgets them.

use aws_lc_rs::digest::{Context, SHA256};
use framegate_broker::{BrokerError, Dedup, Name, Publish, PublishKind};

use crate::session::Welcome;

/// The login that owns an idempotency key.
#[derive(Debug, Clone, Copy)]
pub struct Publisher<'a> {
    /// The vhost of the publish.
    pub vhost: &'a str,
    /// The login's name.
    pub user: &'a str,
    /// Separates users and tokens that have the same name.
    pub account: u64,
}

impl<'a> From<&'a Welcome> for Publisher<'a> {
    fn from(welcome: &'a Welcome) -> Self {
        Self { vhost: &welcome.vhost, user: &welcome.user, account: welcome.account }
    }
}

/// The destination within which a key is unique.
#[derive(Debug, Clone, Copy)]
pub enum DedupTarget<'a> {
    /// A topic.
    Topic(&'a str),
    /// A queue.
    Queue(&'a str),
    /// An exchange and a routing key.
    Exchange(&'a str, &'a str),
}

/// Makes the broker store `publish` only once for the publisher's idempotency `key`.
///
/// A retry may have other attributes, such as its time or the client's address. With other data, it is a conflict.
///
/// # Errors
/// `Invalid` for an empty key, and for an ephemeral publish, which the broker does not remember.
pub fn deduplicate(publish: &mut Publish, publisher: Publisher<'_>, key: &[u8]) -> Result<(), BrokerError> {
    let invalid = |reason| {
        let value = key.iter().take(80).flat_map(|byte| byte.escape_ascii()).map(char::from).collect();
        Err(BrokerError::Invalid { what: "idempotency key", value, reason })
    };
    if key.is_empty() {
        return invalid("must not be empty");
    }
    let name = publish.keys.first().map_or("", Name::as_str);
    let target = match publish.kind {
        PublishKind::Ephemeral => return invalid("has no effect on an ephemeral message"),
        PublishKind::Topic | PublishKind::Retained => DedupTarget::Topic(name),
        PublishKind::Queue => DedupTarget::Queue(name),
        PublishKind::Routed => DedupTarget::Exchange(publish.exchange.as_str(), name),
    };
    let Publisher { vhost, user, account } = publisher;
    let key = dedup_key(&["once", vhost], target, &[user.as_bytes(), &account.to_be_bytes(), key]);
    publish.dedup = Some(Dedup { key, content: content_hash([publish.frame.data()]) });
    Ok(())
}

/// Hashes the `identity` of a message within `scope`, which includes the vhost, and within `target`.
#[must_use]
pub fn dedup_key(scope: &[&str], target: DedupTarget<'_>, identity: &[&[u8]]) -> [u8; 16] {
    // A topic name is never empty, so the three forms cannot collide.
    let target: &[&str] = match target {
        DedupTarget::Topic(topic) => &[topic],
        DedupTarget::Queue(queue) => &["", "", queue],
        DedupTarget::Exchange(name, key) => &["", name, key],
    };
    hash(scope.iter().chain(target).map(|part| part.as_bytes()).chain(identity.iter().copied()))
}

/// Hashes the parts of a message that a retry must repeat.
#[must_use]
pub fn content_hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    u64::from_be_bytes(hash(parts))
}

fn hash<'a, const N: usize>(parts: impl IntoIterator<Item = &'a [u8]>) -> [u8; N] {
    // On a CPU without SHA instructions, aws-lc takes a third less time than `sha2`.
    let mut hash = Context::new(&SHA256);
    for part in parts {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finish().as_ref().first_chunk().copied().expect("a SHA-256 hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use framegate_frame::{Frame, FrameKind, Limits};

    use super::*;

    const ALICE: Publisher<'static> = Publisher { vhost: "/", user: "alice", account: 1 };

    fn message(topic: &'static str, peer: &str, data: &[u8]) -> Publish {
        let frame = Frame::build(FrameKind::Event, [("peer", peer)], data, &Limits::GATEWAY).unwrap();
        Publish::to_topic(Name::from_static(topic), frame)
    }

    fn once(mut publish: Publish, publisher: Publisher<'_>, key: &str) -> Result<Dedup, BrokerError> {
        deduplicate(&mut publish, publisher, key.as_bytes()).map(|()| publish.dedup.unwrap())
    }

    #[test]
    fn keys_are_separate_for_each_login_and_destination() {
        let to = |topic| message(topic, "a", b"x");
        let original = once(to("t"), ALICE, "1").unwrap();
        for (case, publish, publisher, key) in [
            ("key", to("t"), ALICE, "2"),
            ("vhost", to("t"), Publisher { vhost: "v", ..ALICE }, "1"),
            ("user", to("t"), Publisher { user: "bob", ..ALICE }, "1"),
            ("account", to("t"), Publisher { account: 2, ..ALICE }, "1"),
            ("topic", to("u"), ALICE, "1"),
            ("queue", Publish { kind: PublishKind::Queue, ..to("t") }, ALICE, "1"),
            ("exchange", Publish { kind: PublishKind::Routed, ..to("t") }, ALICE, "1"),
        ] {
            assert_ne!(once(publish, publisher, key).unwrap().key, original.key, "{case}");
        }
    }

    #[test]
    fn a_retry_may_change_its_attributes_but_not_its_data() {
        let original = once(message("t", "a", b"x"), ALICE, "1").unwrap();
        assert_eq!(once(message("t", "b", b"x"), ALICE, "1").unwrap(), original);
        let changed = once(message("t", "a", b"y"), ALICE, "1").unwrap();
        assert_eq!(changed.key, original.key);
        assert_ne!(changed.content, original.content);
    }

    #[test]
    fn a_key_without_effect_is_refused() {
        let publish = message("t", "a", b"x");
        assert!(matches!(once(publish.clone(), ALICE, ""), Err(BrokerError::Invalid { .. })));
        assert!(matches!(once(publish.into_ephemeral(), ALICE, "1"), Err(BrokerError::Invalid { .. })));
    }

    #[test]
    fn hashes_are_those_that_earlier_releases_stored() {
        assert_eq!(content_hash([&b"a"[..], b"bc"]), 0x3faf_a1cf_2f19_a7c1);
    }

    #[test]
    fn part_boundaries_affect_the_key() {
        let key = |scope, topic| dedup_key(&[scope], DedupTarget::Topic(topic), &[]);
        assert_ne!(key("a", "bc"), key("ab", "c"));
    }
}
