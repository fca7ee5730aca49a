//! Deduplication keys, which the broker remembers for a limited time.
//!
//! Each is a SHA-256 hash over length-prefixed parts, truncated to 16 bytes for the key and 8 bytes for the
//! content.
//!
//! An event is identified by its `source` and `id`, so publishers with the same `source` share their ids. The
//! source `/clients/~` stands for the user's own, `/clients/USER`. Each user has its own idempotency keys.
//!
//! Keys are kept separately for each topic, durable queue, or exchange and routing key. Deleting the destination
//! forgets them.

use framegate_broker::Dedup;
use framegate_frame::names::{ID, SOURCE};
use sha2::{Digest, Sha256};

use super::Target;
use crate::event::Event;

/// Attributes that may change when a publisher retries.
const PER_ATTEMPT: [&str; 2] = ["traceparent", "tracestate"];

/// Identifies an event within a target by its `source` and `id`.
pub(crate) fn for_event(vhost: &str, target: &Target, event: &Event) -> Dedup {
    let source = event.get(SOURCE).unwrap_or_default();
    let id = event.get(ID).unwrap_or_default();
    Dedup { key: key(&[vhost], target, &[source, id]), content: content(event) }
}

/// Identifies an event without an id by its source, which names the user, the user's account id and the
/// `Idempotency-Key`.
pub(crate) fn for_idempotency_key(
    vhost: &str,
    account: u64,
    target: &Target,
    idempotency_key: &str,
    event: &Event,
) -> Dedup {
    let source = event.get(SOURCE).unwrap_or_default();
    Dedup {
        key: key(&["idempotency-key", vhost], target, &[source, &account.to_string(), idempotency_key]),
        content: content(event),
    }
}

fn key(scope: &[&str], target: &Target, identity: &[&str]) -> [u8; 16] {
    // A topic name is never empty, so the three forms cannot collide.
    let target: &[&str] = match target {
        Target::Topic(topic) => &[topic.as_str()],
        Target::Queue(queue) => &["", "", queue.as_str()],
        Target::Exchange { name, key } => &["", name.as_str(), key.as_str()],
    };
    let mut hash = Sha256::new();
    for part in scope.iter().chain(target).chain(identity) {
        add(&mut hash, part.as_bytes());
    }
    truncate(&hash.finalize())
}

fn content(event: &Event) -> u64 {
    let mut pairs: Vec<(&str, &str)> =
        event.attributes.iter().map(|attribute| (attribute.name, attribute.value)).collect();
    pairs.retain(|(name, _)| !PER_ATTEMPT.contains(name));
    pairs.sort_unstable();
    let mut hash = Sha256::new();
    for (name, value) in pairs {
        add(&mut hash, name.as_bytes());
        add(&mut hash, value.as_bytes());
    }
    add(&mut hash, event.data.bytes());
    u64::from_be_bytes(truncate(&hash.finalize()))
}

fn add(hash: &mut Sha256, part: &[u8]) {
    hash.update((part.len() as u64).to_be_bytes());
    hash.update(part);
}

fn truncate<const N: usize>(hash: &[u8]) -> [u8; N] {
    hash.first_chunk().copied().expect("a SHA-256 hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::event::read_event;

    fn topic(name: &'static str) -> Target {
        Target::Topic(framegate_broker::Name::from_static(name))
    }

    fn event(extra: &str) -> Event {
        let json = format!(r#"{{"specversion":"1.0","id":"1","source":"/a","type":"t"{extra}}}"#);
        read_event(&Bytes::from(json)).unwrap()
    }

    #[test]
    fn key_covers_identity_and_content_covers_the_rest() {
        let original = for_event("/", &topic("t"), &event(""));
        assert_eq!(original, for_event("/", &topic("t"), &event(r#","traceparent":"00-1""#)));
        let other = for_event("/", &topic("t"), &event(r#","data":1"#));
        assert_eq!(original.key, other.key);
        assert_ne!(original.content, other.content);
        assert_ne!(original.key, for_event("/", &topic("u"), &event("")).key);
        assert_ne!(original.key, for_event("v", &topic("t"), &event("")).key);
    }

    #[test]
    fn part_boundaries_affect_the_key() {
        assert_ne!(key(&["a"], &topic("bc"), &[]), key(&["ab"], &topic("c"), &[]));
    }
}
