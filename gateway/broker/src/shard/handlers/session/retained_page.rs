//! Selects a page of retained messages, for a subscription to last values or for a list.
//!
//! A subscription skips the message of a topic that has stored events. A retained publish is also appended to its
//! topic, so the topic's last event is never the older value.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use super::super::{Shard, topic};
use super::replay::key_prefix;
use super::retained::{KEYS_PER_PASS, scoped};
use super::stored::RetainedKey;
use crate::AMQ_TOPIC;
use crate::feed::{Cursor, Page, PageQuery, RetainedQuery};
use crate::shard::bodies::{PageRead, StoredEvent};
use crate::shard::topic::PageSelection;
use crate::state::{OPEN_BLOCK, StoredValue};
use crate::topology::pattern_matches;
use crate::types::kv::KeyRange;
use crate::types::message::{Envelope, Origin};
use crate::types::name::Name;

/// Selects the next messages. It examines a bounded number of names, so an empty page need not be the last.
pub(crate) fn select(shard: &Shard, query: &PageQuery, retained: &RetainedQuery) -> PageSelection {
    let no_vhost = Name::default();
    let now_ms = shard.ctx.now.wall_ms;
    let (vhost, patterns) = match &retained.listing {
        Some((vhost, pattern)) => (vhost, std::slice::from_ref(pattern)),
        None => shard.topology.watch(query.watch).unwrap_or((&no_vhost, &[])),
    };
    let mut authorizer = query.authorizer.clone();
    let mut is_wanted = |name: &Name| {
        patterns.iter().any(|pattern| pattern_matches(pattern, name))
            && (retained.listing.is_some() || !has_stored_event(shard, vhost, name))
            && authorizer.as_mut().is_none_or(|authorizer| authorizer.may_read(name))
    };
    // In this order, the names only increase, so overlapping patterns find each message once.
    let mut prefixes: Vec<String> = patterns.iter().map(|pattern| key_prefix(pattern)).collect();
    prefixes.sort();

    let mut read = PageRead { events: Vec::new(), page: Page::default() };
    let mut after = retained.after.clone();
    let mut bytes = 0;
    let mut comparisons = 0;
    for prefix in prefixes {
        // A stored key continues with NUL after its name, so this bound follows every key of that name.
        let bound = Arc::from(format!("{after}\u{1}"));
        let range = KeyRange::Prefix { prefix: scoped(vhost, prefix), after: Some(bound) };
        for value in shard.log.logged().kv.range(&range) {
            let Some(key) = RetainedKey::parse(&value.key.key) else { continue };
            let Ok(name) = Name::new(key.key) else { continue };
            let is_selected = !key.has_expired(now_ms) && is_wanted(&name);
            let is_full = read.events.len() >= query.events_max || bytes >= query.bytes_max;
            if (is_selected && is_full) || comparisons >= KEYS_PER_PASS {
                read.page.retained_after = Some(after);
                return PageSelection::Ready(read);
            }
            if is_selected {
                if value.body.block.0 == OPEN_BLOCK {
                    return PageSelection::InOpenBlock;
                }
                bytes += value.body.len as usize;
                read.events.push(event(vhost, &name, key, value));
            }
            comparisons += patterns.len();
            after = name;
        }
    }
    PageSelection::Ready(read)
}

fn has_stored_event(shard: &Shard, vhost: &Name, name: &Name) -> bool {
    topic::find(shard, vhost, name).is_some_and(|topic| topic.next_event(0).is_some())
}

fn event(vhost: &Name, name: &Name, key: RetainedKey<'_>, value: &StoredValue) -> StoredEvent {
    // A retained message has no offset from which to generate an event id, but each value has its own location.
    let mut hasher = DefaultHasher::new();
    (key.key, value.body).hash(&mut hasher);
    let id = hasher.finish();
    let envelope = Envelope {
        exchange: Name::from_static(AMQ_TOPIC),
        keys: smallvec::smallvec![name.clone()],
        persistent: key.persistent,
        ttl_ms: key.ttl_ms,
        expires_at_ms: key.expires_at_ms,
        time_ms: key.time_ms,
        ..Envelope::default()
    };
    let origin = Origin { vhost: vhost.clone(), name: name.clone(), id: 0, seq: id };
    let cursor = Cursor::of_retained_message(id);
    StoredEvent { body: value.body, cursor, envelope, origin, key: Some(value.key.clone()) }
}
