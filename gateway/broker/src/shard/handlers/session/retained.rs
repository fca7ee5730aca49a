//! Retained messages: the last one that a publisher has marked, for each key of `amq.topic`.
//!
//! Each is an entry of the key-value store. A replay adds references to their frames to a session's queue,
//! so it reads no body, and they are delivered in order with later messages.

use std::collections::VecDeque;
use std::sync::Arc;

use framegate_frame::Frame;
use framegate_storage::{BodyRef, Lsn, StoredBody};

use super::super::{Shard, enqueue, kv};
use super::stored::{self, RetainedKey};
use crate::record::{Body, Record};
use crate::routing::pattern_matches;
use crate::shard::command::RoutedPublish;
use crate::shard::log::frame_len;
use crate::shard::sessions::Replay;
use crate::shard::timers::Timer;
use crate::state::OPEN_BLOCK;
use crate::types::error::BrokerError;
use crate::types::ids::QueueId;
use crate::types::kv::{KeyRange, KvWrite, ScopedKey};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::session::{RETAINED_EXCHANGE, Retain};
use crate::types::session_store::RETAINED_NAMESPACE;

/// The number of keys that the replays of one pass, or one search for expired messages, examine.
const KEYS_PER_PASS: usize = 4096;
/// A replay waits while its queue has this many messages, so that it cannot overflow it.
const READY_MAX: u64 = 256;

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

fn scoped(vhost: &Name, key: impl Into<Arc<str>>) -> ScopedKey {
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
    let (index, max) = (&shard.log.logged().kv, shard.ctx.shared.limits.retained_bytes_max());
    let owner = scoped(vhost, key);
    // A replacement that is no larger is always admitted.
    *growth += index.growth(stored::keys_of(shard, &owner).first().unwrap_or(&owner), len);
    if *growth > 0 && index.retained_bytes() + *growth > max {
        return Err(BrokerError::Limit { what: "bytes of retained messages", max });
    }
    Ok(())
}

/// Routes a publish that changes a retained message to the sessions as they are now. One that has subscribed
/// since the publish was routed would otherwise keep the earlier value.
pub(crate) fn reroute(shard: &Shard, vhost: &Name, routed: &mut RoutedPublish) {
    if routed.retain != Retain::Unchanged
        && routed.targets.via_amq_topic
        && let [key] = &routed.publish.keys[..]
    {
        routed.targets.sessions = shard.topology.current().sessions(vhost, key);
    }
}

/// Applies the effect of a publish on its key's retained message. Returns the LSN at which that is durable.
pub(crate) fn apply(shard: &mut Shard, vhost: &Name, routed: &RoutedPublish) -> Lsn {
    let RoutedPublish { publish, blob, retain, .. } = routed;
    let Some(key) = publish.keys.first().filter(|_| *retain != Retain::Unchanged) else { return Lsn(0) };
    let content = Content::Frame(&publish.frame, blob.as_ref());
    let before = shard.log.last_lsn();
    change(shard, vhost, *retain, (key, publish.persistent, publish.ttl_ms), content);
    if shard.log.last_lsn() == before { Lsn(0) } else { shard.log.last_lsn() }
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
    let new = RetainedKey { key, persistent, ttl_ms, expires_at_ms };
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

/// Continues the replays that can, within the work of one pass.
pub(crate) fn continue_replays(shard: &mut Shard) {
    let mut budget = KEYS_PER_PASS;
    while budget > 0
        && let Some((queue, mut replays)) = shard.sessions.next_replays()
    {
        let is_blocked = replay(shard, queue, &mut replays, &mut budget);
        shard.sessions.put_replays(queue, replays, is_blocked);
    }
}

/// Runs a session's replays until the budget is spent. Returns `true` if they must wait for its queue.
fn replay(shard: &mut Shard, queue: QueueId, replays: &mut VecDeque<Replay>, budget: &mut usize) -> bool {
    let Some(state) = shard.log.queue(queue) else { return true };
    let (vhost, now_ms) = (state.vhost.clone(), shard.ctx.now.wall_ms);
    let ready_max = READY_MAX.min(state.spec.properties.length_max.unwrap_or(READY_MAX).div_ceil(2));
    let mut room = ready_max.saturating_sub(shard.queues.ready_count(queue, &shard.log));
    while let Some(Replay { pattern, after, started_at }) = replays.front_mut().filter(|_| *budget > 0) {
        *budget -= 1;
        let range = KeyRange::Prefix { prefix: scoped(&vhost, key_prefix(pattern)), after: after.clone() };
        let (mut found, mut is_blocked, mut is_done) = (Vec::new(), false, true);
        for value in shard.log.logged().kv.range(&range) {
            // A body has no location until its block is handed to the store. If that block is newer than the
            // subscription, the session has received the message live.
            let is_unwritten = value.body.block.0 == OPEN_BLOCK;
            let is_live = is_unwritten && shard.log.open_lsn() > *started_at;
            let retained = RetainedKey::parse(&value.key.key).filter(|_| !is_live);
            if let Some(retained) =
                retained.filter(|r| !r.has_expired(now_ms) && pattern_matches(pattern, r.key))
            {
                if is_unwritten {
                    shard.ctx.schedule_after(1, Timer::Dispatch(queue));
                }
                is_blocked = room == 0 || is_unwritten;
                if is_blocked {
                    break;
                }
                room -= 1;
                found.push((envelope(retained, pattern, now_ms), value.body));
            }
            *after = Some(Arc::clone(&value.key.key));
            *budget = budget.saturating_sub(1);
            if *budget == 0 {
                is_done = false;
                break;
            }
        }
        for (mut envelope, body) in found {
            let (_, lsn, _) =
                enqueue::enqueue(shard, queue, &mut envelope, None, Some(Body::At(body)), body.len);
            shard.sessions.on_queued(queue, lsn);
        }
        if is_blocked {
            return true;
        }
        if is_done {
            replays.pop_front();
        }
    }
    false
}

/// Returns the start of every stored key that a pattern can match.
fn key_prefix(pattern: &str) -> String {
    match pattern.split('.').position(|word| matches!(word, "*" | "#")) {
        // The last dot is left out, because `a.#` also matches `a`.
        Some(words) => pattern.split('.').take(words).collect::<Vec<_>>().join("."),
        None => format!("{pattern}\0"),
    }
}

fn envelope(retained: RetainedKey<'_>, pattern: &Name, now_ms: u64) -> Envelope {
    let RetainedKey { key, persistent, ttl_ms, expires_at_ms } = retained;
    Envelope {
        exchange: Name::from_static(RETAINED_EXCHANGE),
        keys: smallvec::smallvec![Name::new(key).unwrap_or_default(), pattern.clone()],
        persistent,
        ttl_ms,
        expires_at_ms,
        time_ms: now_ms,
        ..Envelope::default()
    }
}

/// Deletes the expired messages among the next keys. Replays skip the others until their turn comes.
pub(crate) fn remove_expired(shard: &mut Shard) {
    let (index, after) = (&shard.log.logged().kv, shard.sessions.sweep_after.take());
    if !shard.log.is_writable() {
        return;
    }
    let (mut expired, mut budget) = (Vec::new(), KEYS_PER_PASS);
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
