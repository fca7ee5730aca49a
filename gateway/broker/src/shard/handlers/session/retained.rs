//! Retained messages: the last one that a publisher has marked, for each key of `amq.topic`.
//!
//! Each is an entry of the key-value store. It is separate from a topic's last event, because publishers choose and
//! clear it, it outlives the topic's retention, and it needs no topic. If there is an event, both share one body.
//!
//! It is durable even if the message is transient, and outlives its publisher's permission. If the budget of
//! retained messages is used up, or a bound queue rejects the message, the whole publish is refused.

use std::sync::Arc;

use framegate_frame::Frame;
use framegate_storage::{BodyRef, Lsn, StoredBody};

use super::super::{Shard, kv, memory};
use super::stored::{self, RetainedKey};
use crate::destination::Address;
use crate::record::{Body, Record};
use crate::shard::command::RoutedPublish;
use crate::shard::log::frame_len;
use crate::state::StoredValue;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::kv::{KeyRange, KvWrite, ScopedKey};
use crate::types::name::Name;
use crate::types::session::Retain;
use crate::types::session_store::RETAINED_NAMESPACE;

/// The number of keys that the replays of one pass, or one search for expired messages, examine.
pub(super) const KEYS_PER_PASS: usize = 4096;

/// The frame of a message, with its blob if it has one, or else its location in the store.
#[derive(Clone, Copy)]
pub(super) enum Content<'a> {
    Frame(&'a Frame, Option<&'a StoredBody>),
    Stored(BodyRef),
}

impl Content<'_> {
    pub(super) fn len(self) -> u32 {
        match self {
            Self::Frame(frame, _) => frame_len(frame),
            Self::Stored(body) => body.len,
        }
    }
}

pub(super) fn scoped(vhost: &Name, key: impl Into<Arc<str>>) -> ScopedKey {
    ScopedKey { vhost: vhost.clone(), namespace: Name::from_static(RETAINED_NAMESPACE), key: key.into() }
}

/// Checks that a frame of `len` bytes fits the budget. `growth` sums the earlier ones of its request.
pub(crate) fn admit(
    shard: &Shard,
    vhost: &Name,
    key: &str,
    len: u32,
    growth: &mut u64,
) -> Result<(), BrokerError> {
    let index = &shard.log.logged().kv;
    let max = shard.ctx.shared.limits.retained_bytes_max();
    let owner = scoped(vhost, key);
    // A replacement that is no larger is always admitted.
    *growth += index.growth(stored::keys_of(shard, &owner).first().unwrap_or(&owner), len);
    let used = index.retained_bytes();
    if *growth > 0
        && !memory::fits_shared_budget(shard, used.total() + *growth, used.of(vhost) + *growth, max)
    {
        return Err(BrokerError::Limit { what: "bytes of retained messages", max });
    }
    Ok(())
}

/// Keeps a publish from changing a retained message that a later connection of its client has changed. Returns
/// whether it did.
pub(crate) fn supersede(shard: &mut Shard, connection: ConnectionId, routed: &mut RoutedPublish) -> bool {
    if routed.retain != Retain::Unchanged
        && let Some(session) = shard.sessions.of_connection(connection)
        && let Some(key) = routed.publish.keys.first()
        && !admit_writer(shard, session, key)
    {
        routed.retain = Retain::Unchanged;
        return true;
    }
    false
}

/// Records that a session's last connection changes the retained message of `key`, and returns whether it may.
pub(super) fn admit_writer(shard: &mut Shard, session: QueueId, key: &str) -> bool {
    let writer = shard.sessions.get(session).and_then(|session| session.writer);
    writer.is_none_or(|writer| shard.sessions.retained_writers.admit(writer, key))
}

/// Routes a publish that changes a retained message to the subscribers as they are now. One that has subscribed
/// since the publish was routed would otherwise keep the earlier value.
pub(crate) fn reroute(shard: &Shard, vhost: &Name, routed: &mut RoutedPublish) {
    if routed.retain != Retain::Unchanged
        && routed.targets.via_amq_topic
        && let [key] = &routed.publish.keys[..]
    {
        routed.targets.sessions = shard.topology.current().sessions(vhost, key);
        shard.topology.current().watches(vhost, key, &mut routed.targets.watches);
    }
}

/// Applies the effect of a publish on its key's retained message. Returns the LSN at which that is durable.
pub(crate) fn apply(shard: &mut Shard, vhost: &Name, routed: &RoutedPublish) -> Lsn {
    let RoutedPublish { publish, blob, retain, .. } = routed;
    let Some(key) = publish.keys.first().filter(|_| *retain != Retain::Unchanged) else { return Lsn(0) };
    let content =
        event_body(shard, key, routed).map_or(Content::Frame(&publish.frame, blob.as_ref()), Content::Stored);
    let before = shard.log.last_lsn();
    change(shard, vhost, *retain, (key, publish.persistent, publish.ttl_ms), content);
    if shard.log.last_lsn() == before { Lsn(0) } else { shard.log.last_lsn() }
}

/// Returns the body of the event that a publish has just appended to the topic named `key`, if it has.
fn event_body(shard: &Shard, key: &Name, routed: &RoutedPublish) -> Option<BodyRef> {
    let mut topics = routed.targets.topics.iter().filter_map(|id| shard.log.logged().topic(*id));
    let topic = topics.find(|topic| topic.spec.name == *key && routed.address != Address::Ephemeral)?;
    topic.newest().map(|(_, event)| event.body())
}

pub(super) fn change(
    shard: &mut Shard,
    vhost: &Name,
    retain: Retain,
    (key, persistent, ttl_ms): (&str, bool, Option<u64>),
    content: Content<'_>,
) {
    if retain == Retain::Unchanged {
        return;
    }
    let owner = scoped(vhost, key);
    let expires_at_ms = ttl_ms.map_or(0, |ttl_ms| shard.ctx.now.wall_ms.saturating_add(ttl_ms).max(1));
    let new = RetainedKey { key, persistent, ttl_ms, expires_at_ms, time_ms: shard.ctx.now.wall_ms };
    let new = (retain == Retain::Replace).then(|| owner.sibling(new.to_text()));
    for earlier in stored::keys_of(shard, &owner) {
        if Some(&earlier) != new.as_ref() {
            stored::delete(shard, earlier);
        }
    }
    match (new, content) {
        (None, _) => {}
        (Some(key), Content::Frame(frame, blob)) => {
            _ = kv::write(shard, KvWrite { key, value: Some(frame.clone()) }, blob);
        }
        (Some(key), Content::Stored(body)) => {
            _ = shard.log.append_synced(Record::Put { key, body: Body::At(body) });
        }
    }
}

/// Returns the retained message of a key, with its arrival time or zero.
pub(crate) fn find(shard: &Shard, vhost: &Name, key: &str) -> Option<(StoredValue, u64)> {
    let range = KeyRange::Prefix { prefix: scoped(vhost, format!("{key}\0")), after: None };
    let value = shard.log.logged().kv.range(&range).next()?;
    Some((value.clone(), RetainedKey::parse(&value.key.key)?.time_ms))
}

/// Returns the retained message that follows the stored key `after`, and its topic, if that starts with `prefix`.
pub(crate) fn next_with_prefix(
    shard: &Shard,
    vhost: &Name,
    prefix: &str,
    after: Option<Arc<str>>,
) -> Option<(StoredValue, Option<Name>)> {
    let range = KeyRange::Prefix { prefix: scoped(vhost, prefix), after };
    let value = shard.log.logged().kv.range(&range).next()?;
    Some((value.clone(), RetainedKey::parse(&value.key.key).and_then(|key| Name::stored(key.key).ok())))
}

pub(crate) fn delete(shard: &mut Shard, key: ScopedKey) {
    stored::delete(shard, key);
}

/// Deletes the expired messages among the next keys. Replays skip the others until their turn comes.
pub(crate) fn remove_expired(shard: &mut Shard) {
    let index = &shard.log.logged().kv;
    let after = shard.sessions.sweep_after.take();
    if !shard.log.is_writable() {
        return;
    }
    let mut expired = Vec::new();
    let mut budget = KEYS_PER_PASS;
    for vhost in
        index.retained_counts().keys().filter(|vhost| after.as_ref().is_none_or(|key| key.vhost <= **vhost))
    {
        let after = after.as_ref().filter(|key| key.vhost == *vhost).map(|key| Arc::clone(&key.key));
        let range = KeyRange::Prefix { prefix: scoped(vhost, ""), after };
        for value in index.range(&range).take(budget) {
            if RetainedKey::parse(&value.key.key).is_some_and(|key| key.has_expired(shard.ctx.now.wall_ms)) {
                expired.push(value.key.clone());
            }
            budget -= 1;
            if budget == 0 {
                shard.sessions.sweep_after = Some(value.key.clone());
            }
        }
    }
    for key in expired {
        stored::delete(shard, key);
    }
}

/// Postpones the expiry of all retained messages.
pub(super) fn shift_expiry(shard: &mut Shard, shift_ms: u64) {
    let values = shard.log.logged().kv.iter().filter(|value| value.key.is_retained());
    for value in values.cloned().collect::<Vec<_>>() {
        if let Some(retained) = RetainedKey::parse(&value.key.key).filter(|key| key.expires_at_ms != 0) {
            let expires_at_ms = retained.expires_at_ms.saturating_add(shift_ms);
            let key = value.key.sibling(RetainedKey { expires_at_ms, ..retained }.to_text());
            shard.log.append(Record::Put { key, body: Body::At(value.body) });
            stored::delete(shard, value.key);
        }
    }
}
