//! Queues the retained messages of a new subscription, at the pace of its session.
//!
//! A replay adds references to their frames, so it reads no body. A durable session stores its position.
//!
//! A session that ends with its connection *holds* its live messages until the retained ones are sent, or until the
//! live ones fill a quarter of its queue. A durable session cannot: after a crash, it relies on having sent its
//! messages in the order of its queue. There, only the first batch of a replay precedes all live messages.
//!
//! After a restart, the replay may repeat a transient message. Unsent retained messages take at most half of
//! the session's queue. A key's retained message precedes its live ones, for up to 65,536 such keys on a
//! shard and until a restart. It is sent later instead if the queue is half full or drops it, or if it is not
//! written yet.

use std::collections::VecDeque;
use std::sync::Arc;

use framegate_storage::BodyRef;

use super::super::{Shard, enqueue, expiry, kv, memory};
use super::retained::{KEYS_PER_PASS, scoped};
use super::stored::{self, RetainedKey};
use crate::record::Body;
use crate::shard::ids::is_volatile;
use crate::shard::sessions::Replay;
use crate::shard::timers::Timer;
use crate::state::OPEN_BLOCK;
use crate::topology::session_matches;
use crate::types::footprint;
use crate::types::ids::QueueId;
use crate::types::kv::KeyRange;
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::session::RETAINED_EXCHANGE;

/// A replay waits while its queue has this many messages, so that it needs little memory.
const READY_MAX: u64 = 256;

/// Starts a replay after the session's other ones, or restarts that of the same pattern.
pub(super) fn start(shard: &mut Shard, queue: QueueId, pattern: Name) {
    store_position(shard, queue, &pattern, Some(""));
    shard.sessions.add_replay(queue, Replay { pattern, after: None, started_at: shard.log.last_lsn() });
    if is_volatile(queue) {
        shard.sessions.held.start(queue);
    }
}

/// Holds the live message that was just queued, if its session is still receiving retained messages.
#[inline]
pub(super) fn hold_live(shard: &mut Shard, id: QueueId) {
    let Some(held) = shard.sessions.held.get_mut(id) else { return };
    let Some((state, queue)) = shard.log.queue(id).zip(shard.queues.get_mut(id)) else { return };
    if held.len() as u64 >= state.spec.properties.length_max.unwrap_or(0) / 4 {
        release_live(shard, id);
    } else {
        held.extend(queue.hold_newest(state));
    }
}

/// Releases a session's held messages if all of its retained ones have been sent.
#[inline]
pub(crate) fn on_dispatched(shard: &mut Shard, queue: QueueId) {
    shard.sessions.on_dispatched(queue);
    if shard.sessions.held.get_mut(queue).is_some()
        && !shard.sessions.has_replays(queue)
        && expiry::next_unexpired(shard, queue).is_none()
    {
        release_live(shard, queue);
    }
}

fn release_live(shard: &mut Shard, id: QueueId) {
    let held = shard.sessions.held.finish(id);
    if let Some((state, queue)) = shard.log.queue(id).zip(shard.queues.get_mut(id))
        && !held.is_empty()
    {
        queue.release_held(state, &held);
        shard.queues.mark_dirty(id);
        shard.queues.check_overflow(id, &shard.log);
    }
}

/// Stores the last key that a replay has examined, or with `None`, that it has ended.
pub(super) fn store_position(shard: &mut Shard, queue: QueueId, pattern: &str, after: Option<&str>) {
    let Some(session) = shard.sessions.get(queue).filter(|_| !is_volatile(queue)) else { return };
    let owner = stored::replay_owner(&session.key, pattern);
    stored::delete_keys(shard, &owner);
    if let Some(after) = after {
        kv::write(shard, stored::marker(owner.sibling(format!("{}\0{after}", owner.key))), None);
    }
}

/// Queues a key's retained message ahead of a live one, if a replay has yet to reach it. Otherwise the older
/// value would arrive last, or the newer one twice. A queue that is half full gives up that order, so that the
/// other half is always left for live messages.
pub(super) fn overtake(shard: &mut Shard, queue: QueueId, key: &Name) {
    let length_max = shard.log.queue(queue).and_then(|state| state.spec.properties.length_max);
    let Some(vhost) = shard.sessions.get(queue).map(|session| session.key.vhost.clone()) else { return };
    let prefix = scoped(&vhost, format!("{key}\0"));
    let now_ms = shard.ctx.now.wall_ms;
    let is_ahead = |replay: &&Replay| session_matches(&replay.pattern, key) && replay.is_before(key);
    let patterns: Vec<_> =
        shard.sessions.replays(queue).filter(is_ahead).map(|replay| replay.pattern.clone()).collect();
    let range = KeyRange::Prefix { prefix, after: None };
    for pattern in patterns {
        let is_half_full =
            length_max.is_some_and(|max| shard.queues.ready_count(queue, &shard.log) >= max.div_ceil(2));
        // An unwritten message cannot be queued yet. The replay must not skip its key, because a full queue may
        // drop the live messages too.
        if shard.log.logged().kv.range(&range).any(|value| is_half_full || value.body.block.0 == OPEN_BLOCK) {
            return;
        }
        let has_room =
            memory::admit_subscriptions(shard, &vhost, footprint::of_overtaken_key(key), false).is_ok();
        if has_room && shard.sessions.mark_overtaken(queue, &pattern, key) {
            let value = shard.log.logged().kv.range(&range).next();
            let found = value.and_then(|value| {
                let retained = RetainedKey::parse(&value.key.key).filter(|key| !key.has_expired(now_ms))?;
                Some((envelope(retained, &pattern, now_ms), value.body))
            });
            if let Some((envelope, body)) = found {
                add(shard, queue, envelope, body);
            }
        }
    }
}

fn add(shard: &mut Shard, queue: QueueId, mut envelope: Envelope, body: BodyRef) {
    let (_, lsn, _) = enqueue::enqueue(shard, queue, &mut envelope, None, Some(Body::At(body)), body.len);
    shard.sessions.on_queued(queue, lsn);
}

/// Continues the replays that can, within the work of one pass.
pub(crate) fn continue_replays(shard: &mut Shard) {
    let mut budget = KEYS_PER_PASS;
    while budget > 0
        && let Some((queue, mut replays)) = shard.sessions.next_replays()
    {
        let is_blocked = replay(shard, queue, &mut replays, &mut budget);
        if replays.is_empty() {
            // The dispatch releases the held messages, even if the replay has queued nothing more.
            shard.queues.mark_dirty(queue);
        }
        shard.sessions.put_replays(queue, replays, is_blocked);
    }
}

/// Returns the length up to which a replay fills a queue.
fn ready_max(shard: &Shard, queue: QueueId, length_max: Option<u64>) -> u64 {
    let has_large_batches = !is_volatile(queue) && shard.sessions.crowded_length.is_none();
    let limit = if has_large_batches { KEYS_PER_PASS as u64 } else { READY_MAX };
    // Retained messages get half of the queue, and `overtake` needs a part of that.
    length_max.map_or(limit, |max| max.div_ceil(4).min(limit))
}

/// Runs a session's replays until the budget is spent. Returns `true` if they must wait for its queue.
fn replay(shard: &mut Shard, queue: QueueId, replays: &mut VecDeque<Replay>, budget: &mut usize) -> bool {
    let Some(state) = shard.log.queue(queue) else { return true };
    let vhost = state.vhost.clone();
    let now_ms = shard.ctx.now.wall_ms;
    let ready_max = ready_max(shard, queue, state.spec.properties.length_max);
    let mut room = ready_max.saturating_sub(shard.queues.ready_count(queue, &shard.log));
    while let Some(Replay { pattern, after, started_at }) = replays.front_mut().filter(|_| *budget > 0) {
        *budget -= 1;
        let prefix = scoped(&vhost, key_prefix(pattern));
        let range = KeyRange::Prefix { prefix, after: after.as_ref().map(past_all_values) };
        let mut found = Vec::new();
        let mut is_blocked = false;
        let mut is_done = true;
        for value in shard.log.logged().kv.range(&range) {
            // A body has no location until its block is handed to the store. If that block is newer than the
            // subscription, the session has received the message live.
            let is_unwritten = value.body.block.0 == OPEN_BLOCK;
            let is_live = is_unwritten && shard.log.open_lsn() > *started_at;
            let retained = RetainedKey::parse(&value.key.key);
            let retained = retained.filter(|r| !r.has_expired(now_ms) && session_matches(pattern, r.key));
            if let Some(retained) = retained {
                let is_queued = is_live || shard.sessions.is_overtaken(queue, pattern, retained.key);
                let awaits_body = is_unwritten && !is_queued;
                if awaits_body {
                    shard.ctx.schedule_after(1, Timer::Dispatch(queue));
                }
                // A long queue may still drop a message that it has, which the replay must then queue again.
                is_blocked = room == 0 || awaits_body;
                if is_blocked {
                    break;
                }
                if !is_queued {
                    room -= 1;
                    found.push((envelope(retained, pattern, now_ms), value.body));
                }
            }
            *after = Some(Arc::clone(&value.key.key));
            *budget = budget.saturating_sub(1);
            if *budget == 0 {
                is_done = false;
                break;
            }
        }
        let has_found = !found.is_empty();
        let is_done = is_done && !is_blocked;
        super::count_queued(shard, found.len());
        for (envelope, body) in found {
            add(shard, queue, envelope, body);
        }
        if has_found || is_done {
            store_position(shard, queue, pattern, after.as_deref().filter(|_| !is_done));
        }
        if is_blocked {
            return true;
        }
        if is_done {
            shard.sessions.clear_overtaken(queue, pattern);
            replays.pop_front();
        }
    }
    false
}

/// Returns the start of every stored key that a pattern can match.
pub(super) fn key_prefix(pattern: &str) -> String {
    match pattern.split('.').position(|word| matches!(word, "*" | "#")) {
        // The last dot is left out, because `a.#` also matches `a`.
        Some(words) => pattern.split('.').take(words).collect::<Vec<_>>().join("."),
        None => format!("{pattern}\0"),
    }
}

/// Returns a position after every value of the same routing key. A newer value is stored under another key.
fn past_all_values(stored_key: &Arc<str>) -> Arc<str> {
    stored_key
        .split_once('\0')
        .map_or_else(|| Arc::clone(stored_key), |(key, _)| format!("{key}\u{1}").into())
}

fn envelope(retained: RetainedKey<'_>, pattern: &Name, now_ms: u64) -> Envelope {
    let RetainedKey { key, persistent, ttl_ms, expires_at_ms, .. } = retained;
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
