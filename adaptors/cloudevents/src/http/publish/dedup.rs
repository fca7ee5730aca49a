//! The deduplication keys of events.
//!
//! An event is identified by its `source` and `id`, so publishers with the same `source` share their ids. The
//! source `/clients/~` stands for the user's own, `/clients/USER`. Each user has its own idempotency keys.

use framegate_adaptor_api::internal::{DedupTarget, content_hash, dedup_key};
use framegate_broker::Dedup;
use framegate_frame::names::{ID, SOURCE};

use super::Target;
use crate::event::Event;

/// Attributes that may change when a publisher retries.
const PER_ATTEMPT: [&str; 2] = ["traceparent", "tracestate"];

/// Identifies an event within a target by its `source` and `id`.
pub(crate) fn for_event(vhost: &str, target: &Target, event: &Event) -> Dedup {
    let source = event.get(SOURCE).unwrap_or_default();
    let id = event.get(ID).unwrap_or_default();
    Dedup { key: key(&[vhost], target, [source, id]), content: content(event) }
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
        key: key(&["idempotency-key", vhost], target, [source, &account.to_string(), idempotency_key]),
        content: content(event),
    }
}

fn key<const N: usize>(scope: &[&str], target: &Target, identity: [&str; N]) -> [u8; 16] {
    let target = match target {
        Target::Topic(topic) => DedupTarget::Topic(topic),
        Target::Queue(queue) => DedupTarget::Queue(queue),
        Target::Exchange { name, key } => DedupTarget::Exchange(name, key),
    };
    dedup_key(scope, target, &identity.map(str::as_bytes))
}

fn content(event: &Event) -> u64 {
    let mut pairs: Vec<[&str; 2]> =
        event.attributes.iter().map(|attribute| [attribute.name, attribute.value]).collect();
    pairs.retain(|[name, _]| !PER_ATTEMPT.contains(name));
    pairs.sort_unstable();
    let data: &[u8] = event.data.bytes();
    content_hash(pairs.into_iter().flatten().map(str::as_bytes).chain([data]))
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
    fn stored_keys_keep_their_bytes() {
        let by_id = for_event("/", &topic("t"), &event(""));
        assert_eq!(u128::from_be_bytes(by_id.key), 0x88aa_a428_b691_9818_d596_e354_6e73_3ff6);
        assert_eq!(by_id.content, 0xd3e8_4a6e_dd1c_700a);
        let queue = Target::Queue(framegate_broker::Name::from_static("q"));
        let by_key = for_idempotency_key("/", 7, &queue, "k", &event(""));
        assert_eq!(u128::from_be_bytes(by_key.key), 0xad5b_0a3f_2ac6_2614_b14f_6e83_8974_0373);
    }
}
