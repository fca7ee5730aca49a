//! Lists a connected session in the presence of the topics to which it subscribes by their exact names.

use super::super::Shard;
use crate::access::Principal;
use crate::types::ids::QueueId;
use crate::types::name::Name;

/// Joins the topic of a subscription that is not shared, unless the pattern has a wildcard.
pub(super) fn join(shard: &mut Shard, queue: QueueId, pattern: &Name, principal: &Principal) {
    let Some(session) = shard.sessions.get(queue) else { return };
    let vhost = &session.key.vhost;
    let shared = &shard.ctx.shared;
    // A resumed session may have subscriptions that its new login cannot read.
    if !pattern.contains(['*', '#']) && principal.may_receive(pattern, vhost) {
        let now_ms = shared.calendar.now_ms();
        let guard = shared.presence.join(principal, vhost, vec![pattern.clone()], &shared.fence, now_ms);
        shard.sessions.presence.insert((queue, pattern.clone()), guard);
    }
}

pub(super) fn leave(shard: &mut Shard, queue: QueueId, pattern: &Name) {
    shard.sessions.presence.remove(&(queue, pattern.clone()));
}

pub(super) fn join_all(shard: &mut Shard, queue: QueueId, principal: &Principal) {
    for pattern in own_patterns(shard, queue) {
        join(shard, queue, &pattern, principal);
    }
}

pub(super) fn leave_all(shard: &mut Shard, queue: QueueId) {
    for pattern in own_patterns(shard, queue) {
        leave(shard, queue, &pattern);
    }
}

fn own_patterns(shard: &Shard, queue: QueueId) -> Vec<Name> {
    let Some(session) = shard.sessions.get(queue) else { return Vec::new() };
    let own = session.subscriptions().iter().filter(|subscription| subscription.group.is_empty());
    own.map(|subscription| subscription.pattern.clone()).collect()
}
