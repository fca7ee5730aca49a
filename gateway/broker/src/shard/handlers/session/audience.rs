//! Passes over the sessions that cannot receive a message.
//!
//! They do not count as its route, so it goes to the alternate exchange or is reported to its publisher as
//! unroutable. In a shared subscription, it goes to another member.

use super::super::{Shard, lifecycle};
use super::backlog;
use crate::access::Principal;
use crate::record::SeqSet;
use crate::shard::consumer::Waiter;
use crate::shard::ids::ConsumerKey;
use crate::shard::log::QueueKind;
use crate::topology::Targets;
use crate::types::ids::{QueueId, Seq};
use crate::types::internal::QueueRole;
use crate::types::name::Name;
use crate::types::request::Publish;
use crate::types::session::SessionSubscription;

/// Tells routing what a session receives, after its connection or its filter has changed.
pub(super) fn update(shard: &mut Shard, queue: QueueId) {
    let Some(session) = shard.sessions.get(queue) else { return };
    let mut own = session.subscriptions().iter().filter(|subscription| subscription.group.is_empty());
    let skips_live_only = session.connection.is_none()
        && own.any(|subscription| subscription.options & SessionSubscription::LIVE_ONLY != 0);
    let filter = shard.sessions.filter(queue).cloned();
    shard.topology.restrict_session(&session.key.vhost, queue, filter, skips_live_only);
}

/// Removes the sessions from `targets` if they are the only ones, and none can receive the message. Permissions
/// are slow to evaluate, so call this only if the publisher learns whether the message was routed.
pub(crate) fn skip_if_unreceivable(shard: &Shard, vhost: &Name, publish: &Publish, targets: &mut Targets) {
    if targets.is_empty_without_sessions()
        && !shard.topology.current().has_session_receiver(vhost, &publish.keys, &targets.sessions)
    {
        targets.sessions.clear();
    }
}

/// Hides the next message of a shared subscription from a member that may not read it, or must leave it to others.
/// Returns whether it did. If the member had to refuse the message, later ones would overtake it.
///
/// A session's own queue has no other reader, so a forbidden message is discarded there.
#[inline]
pub(crate) fn hide_if_forbidden(shard: &mut Shard, queue: QueueId, seq: Seq, waiter: Waiter) -> bool {
    match waiter {
        Waiter::Consumer(key) if shard.sessions.has_filters() || !shard.sessions.backlogs.is_empty() => {
            hide_from_member(shard, queue, seq, key)
        }
        Waiter::Consumer(_) | Waiter::Pull(_) => false,
    }
}

/// Returns the first message from `head` onwards that is not hidden from a waiter.
pub(crate) fn next_for(shard: &mut Shard, id: QueueId, waiter: Waiter, head: u64) -> Option<u64> {
    match (waiter, shard.queues.get_mut(id)) {
        (Waiter::Consumer(key), Some(queue)) if queue.ready().has_passed_over() => {
            queue.next_for(shard.log.queue(id)?, shard.consumers.recipient(key), head)
        }
        _ => Some(head),
    }
}

/// Removes a message from a session's own queue if its user may not read it. Returns whether it did.
fn discard_if_forbidden(shard: &mut Shard, id: QueueId, seq: Seq, key: ConsumerKey) -> bool {
    // The connection's login decides instead of the session's filter, which follows a renewal with a delay.
    if shard.sessions.filter(id).is_some()
        && shard.sessions.get(id).is_some_and(|session| !session.checks_read_permission)
        && let Some(login) = shard.outboxes.connection_reader(key.0)
        && let Some(state) = shard.log.queue(id)
        && let Some(envelope) = state.envelope(seq)
        && let Some(queue) = shard.queues.get_mut(id)
    {
        // The second key of a retained message is the pattern that found it.
        let key_count = if envelope.retained_for().is_some() { 1 } else { usize::MAX };
        if !envelope.keys.iter().take(key_count).any(|topic| login.may_receive(topic, &state.vhost)) {
            queue.take(seq.0, state.delivery_attrs(seq));
            shard.sessions.count_dropped(id, &state.vhost, 1);
            lifecycle::hand_on(shard, id, QueueKind::Session, SeqSet::one(seq));
            return true;
        }
    }
    false
}

fn is_forbidden(
    shard: &mut Shard,
    id: QueueId,
    seq: Seq,
    key: ConsumerKey,
    session: Option<QueueId>,
) -> bool {
    let member = session.filter(|own| *own != id);
    if let Some(filter) = member.and_then(|own| shard.sessions.filter(own)).cloned()
        && let Some(state) = shard.log.queue(id).filter(|state| state.role == QueueRole::Session)
        && let Some(envelope) = state.envelope(seq)
    {
        // The filter includes the public topics, which a shared subscription does not deliver.
        let is_only_public = |login: &Principal| {
            let own = login.own_rights();
            !std::ptr::eq(own, login) && !envelope.keys.iter().any(|key| own.may_receive(key, &state.vhost))
        };
        return !shard.sessions.filter_cache.allows(&filter, &envelope.keys[..])
            || shard.outboxes.connection_reader(key.0).is_some_and(|login| is_only_public(&login));
    }
    false
}

fn hide_from_member(shard: &mut Shard, id: QueueId, seq: Seq, key: ConsumerKey) -> bool {
    let session = shard.sessions.of_connection(key.0);
    if session == Some(id) && discard_if_forbidden(shard, id, seq, key) {
        return true;
    }
    if (is_forbidden(shard, id, seq, key, session) || backlog::withholds(shard, id, seq, key))
        && let Some(state) = shard.log.queue(id)
        && let Some(queue) = shard.queues.get_mut(id)
    {
        let recipient = shard.consumers.recipient(key);
        if !queue.pass_over(seq, recipient) {
            let seqs = SeqSet::one(seq);
            queue.take(seq.0, state.delivery_attrs(seq));
            queue.refuse(state, &seqs, recipient);
            shard.queues.requeue_skipped(id, &seqs, &shard.log);
        }
        return true;
    }
    false
}
