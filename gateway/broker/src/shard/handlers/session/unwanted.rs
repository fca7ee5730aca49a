//! Keeps the messages that a session can never receive from displacing the others in its full queue.
//!
//! Such a message has expired, is forbidden to the session's last login, belongs to a subscription that has ended,
//! or is the session's own under No Local.
//! Best-effort messages go next: transient ones, and those that only live-only subscriptions match.
//! Permissions are checked only once a queue is full, so they usually cost the shard nothing.

use super::super::{Shard, lifecycle};
use super::readers;
use crate::record::SeqSet;
use crate::shard::sessions::Scan;
use crate::topology::Targets;
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::internal::QueueRole;
use crate::types::message::DeathReason;
use crate::types::name::Name;
use crate::types::read_filter::ReadFilter;
use crate::types::session::SessionSubscription;

/// The number of messages that are examined for each one that exceeds the limit.
const EXAMINED_PER_EXCESS: u64 = 256;

/// Records what the new login of a session may receive.
pub(super) fn set_filter(shard: &mut Shard, queue: QueueId, filter: Option<ReadFilter>) {
    if shard.sessions.filter(queue) != filter.as_ref() {
        shard.sessions.set_filter(queue, filter);
        readers::on_session_changed(shard, queue);
    }
}

/// Removes the publisher's session from `targets` if it has a backlog and excludes its own messages. Without a
/// backlog, the message is the first that the queue would drop.
pub(crate) fn skip_publisher(
    shard: &Shard,
    connection: ConnectionId,
    vhost: &Name,
    keys: &[Name],
    targets: &mut Targets,
) {
    if let Some(own) = shard.sessions.of_connection(connection)
        && targets.sessions.contains(&own)
        && shard.queues.ready_count(own, &shard.log) > 0
        && !keys.iter().any(|key| shard.topology.current().echoes_to_session(vhost, key, own))
    {
        targets.sessions.retain(|queue| *queue != own);
    }
}

/// Makes room in an overfull queue, if it is that of a session or a shared subscription. Returns `false` if it
/// must not drop other messages yet, because the search continues with its next message, or if each of its
/// [readers] has a limit of its own.
pub(crate) fn make_room(shard: &mut Shard, id: QueueId) -> bool {
    let state = shard.log.queue(id).filter(|state| state.role == QueueRole::Session);
    let Some(max) = state.and_then(|state| state.properties().length_max) else { return true };
    if shard.sessions.get(id).is_none() && readers::trim(shard, id, max) {
        return false;
    }
    let excess = shard.queues.ready_count(id, &shard.log).saturating_sub(max);
    // The second condition limits the excess, even if the search is restarted again and again.
    let may_drop = discard(shard, id, excess) || excess > max / (EXAMINED_PER_EXCESS / 2);
    if may_drop {
        let excess = shard.queues.ready_count(id, &shard.log).saturating_sub(max);
        drop_best_effort(shard, id, excess as usize);
    }
    may_drop
}

/// Drops the oldest best-effort messages, at most `max`, and returns their number. Each message is examined once.
pub(super) fn drop_best_effort(shard: &mut Shard, id: QueueId, max: usize) -> usize {
    let Some((state, queue)) = shard.log.queue(id).zip(shard.queues.get(id)) else { return 0 };
    let session = shard.sessions.get(id);
    let mut next = shard.sessions.best_effort_from.get(&id).copied().unwrap_or(0);
    let mut found = Vec::new();
    for (number, _) in state.slots.iter_from(next) {
        if found.len() == max {
            break;
        }
        next = number + 1;
        let seq = Seq(number);
        if queue.ready().is_ready(number, state.delivery_attrs(seq))
            && let Some(envelope) = state.envelope(seq)
            // Nothing would send a retained message again.
            && envelope.retained_for().is_none()
            && (!envelope.persistent
                || (!queue.is_sent_by_session(state, number)
                    && session.is_some_and(|own| !own.is_subscribed(&envelope.keys, SessionSubscription::LIVE_ONLY))))
        {
            found.push(seq);
        }
    }
    shard.sessions.best_effort_from.insert(id, next);
    let count = found.len();
    remove(shard, id, Vec::new(), found);
    count
}

/// Discards the unwanted ones among a queue's next messages. Returns whether all messages have been examined.
pub(super) fn discard(shard: &mut Shard, id: QueueId, excess: u64) -> bool {
    let mut scan = take_scan(shard, id);
    let Some((state, queue)) = shard.log.queue(id).zip(shard.queues.get(id)) else { return true };
    let is_own = shard.sessions.get(id).is_some();
    let unsubscribed = shard.sessions.get(id).is_some_and(|session| session.may_have_leftovers);
    if scan.filters.is_empty() && !unsubscribed && !queue.may_expire() {
        // Finding the filters of a shared subscription is too slow to repeat.
        if !is_own {
            shard.sessions.scans.insert(id, scan);
        }
        return true;
    }
    let now_ms = shard.ctx.now.wall_ms;
    if scan.restart_at_ms < now_ms {
        scan.next = 0;
        scan.latest_expiry_ms = 0;
        scan.restart_at_ms = u64::MAX;
    }
    let mut expired = Vec::new();
    let mut unwanted = Vec::new();
    let mut budget = excess.saturating_mul(EXAMINED_PER_EXCESS);
    for (number, _) in state.slots.iter_from(scan.next) {
        if budget == 0 {
            break;
        }
        let seq = Seq(number);
        scan.next = number + 1;
        if !queue.ready().is_ready(number, state.delivery_attrs(seq)) {
            continue;
        }
        budget -= 1;
        if (unsubscribed || !scan.filters.is_empty())
            && number >= scan.allowed_before
            // The protocol must end the exchange of a message that it has sent to the session's client.
            && !(is_own && queue.is_sent_by_session(state, number))
            && let Some(envelope) = state.envelope(seq)
        {
            let keys = &envelope.keys[..];
            let is_leftover =
                unsubscribed && shard.sessions.get(id).is_some_and(|session| !session.is_subscribed(keys, 0));
            let is_allowed = scan.filters.is_empty()
                || scan.filters.iter().any(|filter| shard.sessions.filter_cache.allows(filter, keys));
            if is_leftover || !is_allowed {
                unwanted.push(seq);
                continue;
            }
        }
        let expires_ms = match state.times(seq).expires_at_ms {
            at_ms if at_ms == 0 || queue.is_sent_by_session(state, number) => u64::MAX,
            at_ms => at_ms,
        };
        if expires_ms < now_ms {
            expired.push(seq);
        } else if expires_ms < scan.latest_expiry_ms {
            scan.restart_at_ms = scan.restart_at_ms.min(expires_ms);
        } else {
            // It expires after all messages before it, and so at the head of the queue.
            scan.latest_expiry_ms = expires_ms;
        }
    }
    scan.allowed_before = scan.allowed_before.max(scan.next);
    let is_complete = state.slots.at_or_after(scan.next).is_none();
    shard.sessions.scans.insert(id, scan);

    remove(shard, id, expired, unwanted);
    is_complete
}

/// Removes ready messages from any position in a queue.
pub(super) fn remove(shard: &mut Shard, id: QueueId, expired: Vec<Seq>, dropped: Vec<Seq>) {
    for seq in expired.iter().chain(&dropped) {
        shard.queues.withdraw(id, *seq, &shard.log);
    }
    if !expired.is_empty() {
        lifecycle::expire(shard, id, expired);
    }
    if !dropped.is_empty() {
        super::count_dropped(shard, id, dropped.len() as u64);
        lifecycle::dead_letter(shard, id, &SeqSet::from_unsorted(dropped), DeathReason::MaxLen);
    }
}

/// Takes the scan of a queue out of `Sessions`, or starts one.
pub(super) fn take_scan(shard: &mut Shard, id: QueueId) -> Scan {
    if let Some(scan) = shard.sessions.scans.remove(&id) {
        return scan;
    }
    let filters = match shard.sessions.get(id) {
        Some(_) => shard.sessions.filter(id).into_iter().cloned().collect(),
        None => match readers::of_group(shard, id, 0) {
            only if only == [ReadFilter::unrestricted()] => Vec::new(),
            readers => readers,
        },
    };
    Scan { filters, restart_at_ms: u64::MAX, ..Scan::default() }
}
