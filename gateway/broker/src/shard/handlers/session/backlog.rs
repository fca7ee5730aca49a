//! Keeps the backlog of a shared subscription for the members that acknowledge.
//!
//! A member with `LIVE_ONLY` does not, so the whole backlog would be lost with its connection. It gets the persistent
//! messages from before its start only if no other kind of member may read them.

use super::super::Shard;
use super::{readers, stored, unwanted};
use crate::shard::ids::ConsumerKey;
use crate::shard::sessions::Group;
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::name::Name;
use crate::types::session::SessionSubscription;

/// Applies the rule to a member that has started to consume, or has changed its options.
pub(super) fn on_member_changed(shard: &mut Shard, member: QueueId, name: &Name, pattern: &Name) {
    let Some(session) = shard.sessions.get(member) else { return };
    let Some(connection) = session.connection else { return };
    let Some(group) = shard.sessions.groups.get(&stored::group_key(&session.key, name, pattern)) else {
        return;
    };
    let queue = group.queue;
    if acknowledges(shard, member, name, pattern) {
        release(shard, queue, Some(connection));
    } else if !has_acknowledging_member(shard, group, name, pattern) {
        release(shard, queue, None);
    } else if let Some(end) = shard.log.queue(queue).filter(|state| state.count > 0).map(|s| s.next_logged) {
        shard.sessions.backlogs.withhold(queue, connection, end);
    }
}

/// Gives the backlog to the remaining members, if none of them acknowledges.
pub(super) fn on_member_left(shard: &mut Shard, member: QueueId, name: &Name, pattern: &Name) {
    if let Some(session) = shard.sessions.get(member)
        && let Some(group) = shard.sessions.groups.get(&stored::group_key(&session.key, name, pattern))
        && shard.sessions.backlogs.find(group.queue, None).is_some()
        && !has_acknowledging_member(shard, group, name, pattern)
    {
        let queue = group.queue;
        release(shard, queue, None);
    }
}

/// Returns whether a message is withheld from a consumer. The caller must then hide it.
pub(super) fn withholds(shard: &mut Shard, queue: QueueId, seq: Seq, key: ConsumerKey) -> bool {
    if shard.sessions.backlogs.get_mut(queue, key.0).is_none_or(|backlog| seq.0 >= backlog.end) {
        return false;
    }
    let envelope = shard.log.queue(queue).and_then(|state| state.envelope(seq));
    let Some(envelope) = envelope.filter(|envelope| envelope.persistent) else { return false };
    let mut scan = unwanted::take_scan(shard, queue);
    let keepers =
        scan.keepers.get_or_insert_with(|| readers::of_group(shard, queue, SessionSubscription::LIVE_ONLY));
    let is_withheld =
        keepers.iter().any(|keeper| shard.sessions.filter_cache.allows(keeper, &envelope.keys[..]));
    shard.sessions.scans.insert(queue, scan);
    if is_withheld && let Some(backlog) = shard.sessions.backlogs.get_mut(queue, key.0) {
        backlog.hidden_from = Some(key.1);
    }
    is_withheld
}

/// Offers a group's withheld messages again, because the members that acknowledge may no longer read them all.
pub(super) fn review(shard: &mut Shard, queue: QueueId) {
    for backlog in shard.sessions.backlogs.of_group(queue) {
        if let Some(consumer) = backlog.hidden_from.take() {
            shard.queues.forget_recipient(queue, (backlog.connection, Some(consumer)));
        }
    }
}

fn acknowledges(shard: &Shard, member: QueueId, name: &Name, pattern: &Name) -> bool {
    let subscription = shard.sessions.get(member).and_then(|session| session.subscription(name, pattern));
    subscription.is_some_and(|subscription| subscription.options & SessionSubscription::LIVE_ONLY == 0)
}

fn has_acknowledging_member(shard: &Shard, group: &Group, name: &Name, pattern: &Name) -> bool {
    group.members.iter().any(|member| acknowledges(shard, *member, name, pattern))
}

/// Stops withholding a group's backlog from one connection, or from all.
fn release(shard: &mut Shard, queue: QueueId, connection: Option<ConnectionId>) {
    while let Some(backlog) = shard.sessions.backlogs.find(queue, connection) {
        shard.sessions.backlogs.remove(queue, backlog.connection);
        if backlog.hidden_from.is_some() {
            shard.queues.forget_recipient(queue, (backlog.connection, backlog.hidden_from));
        }
    }
}
