//! Rebuilds the sessions at startup, without reading any value from the store.

use super::super::Shard;
use super::stored::{self, QueueOwner, SessionKey};
use super::{audience, create, outages, retained, save, subscriptions};
use crate::record::Record;
use crate::shard::sessions::Session;
use crate::types::internal::QueueRole;
use crate::types::kv::ScopedKey;
use crate::types::name::Name;

/// Call this after the queues are registered. Stored times move forward by `shift_ms`.
///
/// After a takeover, the time since `last_write_ms` is one more outage. None counts towards an expiry.
pub(crate) fn recover(shard: &mut Shard, shift_ms: u64, last_write_ms: u64) {
    let now_ms = shard.ctx.now.wall_ms;
    let is_takeover = shard.log.store().caps().shared;
    shard.outages.unlogged_ms = if is_takeover { now_ms.saturating_sub(last_write_ms + shift_ms) } else { 0 };
    let queues = shard.log.queues().filter(|state| state.role == QueueRole::Session);
    for (queue, owner) in queues.map(|state| (state.id, stored::parse_queue(state))).collect::<Vec<_>>() {
        match owner {
            Some(QueueOwner::Group(key)) => subscriptions::add_group(shard, key, queue),
            Some(QueueOwner::Session(mut session, filter)) => {
                let stored_ms = session.offline_since_ms;
                let window = session.window;
                let total_ms = outages::total_ms(shard, &session.key.vhost);
                if stored_ms == 0 {
                    // A connection that the last run did not close has ended now.
                    session.offline_since_ms = now_ms;
                    session.earlier_outages_ms = total_ms;
                } else {
                    session.offline_since_ms += shift_ms;
                }
                let outage_ms = total_ms.saturating_sub(session.earlier_outages_ms);
                session.absent_since_ms = now_ms.min(session.offline_since_ms.saturating_add(outage_ms));
                let has_changed = session.offline_since_ms != stored_ms;
                shard.sessions.insert(queue, *session);
                shard.sessions.set_filter(queue, filter);
                if stored_ms == 0
                    && let (Some(state), Some(entry)) = (shard.log.queue(queue), shard.queues.get_mut(queue))
                    && let Some(upto) = entry.assume_sent(state, window.into())
                {
                    // The next start finds the session offline, and so assumes nothing.
                    shard.log.append(Record::Delivered { queue, upto });
                }
                if has_changed {
                    save(shard, queue);
                }
            }
            None => {
                tracing::error!(%queue, "a stored session has an unknown format; it is kept but not served");
            }
        }
    }

    let keys = shard
        .log
        .logged()
        .kv
        .iter()
        .filter(|value| value.key.is_of_session() || value.key.namespace == outages::NAMESPACE);
    for key in keys.map(|value| value.key.clone()).collect::<Vec<_>>() {
        if !key.is_of_session() {
            outages::remove_if_unused(shard, &key.vhost);
        } else if let Some((id, meaning)) = stored::parse_session_key(&key.key) {
            restore(shard, key.sibling(id), meaning);
        }
    }
    for key in shard.sessions.groups.keys().cloned().collect::<Vec<_>>() {
        subscriptions::remove_group_if_empty(shard, &key);
    }
    for queue in shard.sessions.iter().map(|(queue, _)| queue).collect::<Vec<_>>() {
        audience::update(shard, queue);
        shard.sessions.schedule(queue, &mut shard.ctx);
    }
    if shift_ms > 0 {
        retained::shift_expiry(shard, shift_ms);
    }
}

fn restore(shard: &mut Shard, owner: ScopedKey, meaning: SessionKey) {
    let result = match (meaning, shard.sessions.find(&owner)) {
        (SessionKey::Subscription(stored), Some(queue)) => {
            subscriptions::add(shard, queue, &stored.group, &stored.pattern, stored.options)
        }
        (SessionKey::Replay(replay), Some(queue)) => {
            shard.sessions.add_replay(queue, replay);
            Ok(())
        }
        (SessionKey::Subscription(_) | SessionKey::Replay(_), None) => Ok(()),
        (SessionKey::Will(will), queue) => {
            shard.sessions.awaits_logins |= will.login.is_some();
            // The session of this will was not stored. Its replacement ends at once, and so publishes it.
            let expired = Session::new(owner.clone(), Name::default(), 0, shard.ctx.now.wall_ms);
            queue.map_or_else(|| create(shard, expired, None, 0), Ok).map(|queue| {
                if let Some(session) = shard.sessions.get_mut(queue) {
                    session.will = Some(Box::new(will));
                }
            })
        }
    };
    if let Err(error) = result {
        tracing::error!(vhost = ?owner.vhost, session = ?owner.key, %error, "failed to restore a session");
    }
}
