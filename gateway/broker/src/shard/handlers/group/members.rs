//! Adds consumers and pulls to a group, and removes them.

use tokio::sync::oneshot;

use super::definition::find;
use super::filter;
use crate::shard::handlers::{Shard, consume, pull, reply};
use crate::shard::ids::{AnswerTo, ConsumerKey};
use crate::shard::queue::Recipient;
use crate::types::error::BrokerError;
use crate::types::group::Member;
use crate::types::ids::{ConnectionId, ConsumerId, QueueId};
use crate::types::name::Name;
use crate::types::request::{Consume, Fetch, Reply};

/// Starts a consumer as a member of a group. `request.queue` names the topic.
pub(crate) fn consume(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    mut request: Consume,
    member: Member,
) -> Result<Reply, BrokerError> {
    let id = admit(shard, vhost, &request.queue, &member)?;
    // A lease without an end needs no timer, which would outlive the consumer.
    request.lease_ms = request.lease_ms.or(default_lease_ms(shard, id)).filter(|ms| *ms != u64::MAX);
    let key = (connection, request.consumer);
    let reply = consume::start(shard, connection, id, &request)?;
    join(shard, id, key, member);
    Ok(reply)
}

/// Starts a pull, which counts as a member of the group while it waits. `request.queue` names the topic.
pub(crate) fn fetch(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    mut request: Fetch,
    member: Member,
) {
    match admit(shard, vhost, &request.queue, &member) {
        Ok(id) => {
            request.lease_ms = request.lease_ms.or(default_lease_ms(shard, id));
            pull::start(shard, to, connection, id, request, Some(member));
        }
        Err(error) => reply::gated(shard, to, Err(error)),
    }
}

/// Returns the group that a member asks for, if the member's filter fits it.
fn admit(shard: &mut Shard, vhost: &Name, topic: &Name, member: &Member) -> Result<QueueId, BrokerError> {
    let id = find(shard, vhost, topic, &member.group)?;
    filter::check_or_set(shard, id, member)?;
    Ok(id)
}

fn default_lease_ms(shard: &Shard, id: QueueId) -> Option<u64> {
    shard.log.logged().group(id)?.spec.lease_ms
}

/// Adds a member and schedules dispatch.
pub(crate) fn join(shard: &mut Shard, id: QueueId, key: ConsumerKey, member: Member) {
    let recipient = shard.consumers.recipient(key);
    if shard.groups.get_mut(id).is_some_and(|group| group.join(key, recipient, member, shard.ctx.now)) {
        shard.queues.mark_dirty(id);
    }
}

/// Keeps `watcher` until the group has an event for a member, or is deleted.
pub(crate) fn watch(
    shard: &mut Shard,
    vhost: &Name,
    topic: &Name,
    name: &Name,
    watcher: oneshot::Sender<()>,
) {
    let Ok(id) = find(shard, vhost, topic, name) else { return };
    if let Some(group) = shard.groups.get_mut(id) {
        group.watch(watcher);
        shard.bodies.shrink(id);
        shard.consumers.shrink(id);
        shard.queues.mark_dirty(id);
    }
}

/// Forgets which events a consumer or a connection's pulls refused as undeliverable. Does nothing if `id` is
/// an ordinary queue.
pub(crate) fn forget_recipient(shard: &mut Shard, id: QueueId, recipient: Recipient) {
    if shard.groups.get_mut(id).is_some_and(|group| group.forget_recipient(recipient)) {
        shard.queues.mark_dirty(id);
    }
}

/// Follows a member's last pull, and schedules dispatch.
pub(crate) fn end_pull(shard: &mut Shard, id: QueueId, key: ConsumerKey) {
    if let (Some(stored), Some(group)) = (shard.log.logged().group(id), shard.groups.get_mut(id)) {
        group.end_pull(key, stored, shard.ctx.now);
        shard.queues.mark_dirty(id);
    }
}

/// Removes a member and schedules dispatch. Does nothing if `id` is an ordinary queue.
pub(crate) fn leave(shard: &mut Shard, id: QueueId, connection: ConnectionId, consumer: ConsumerId) {
    if let Some(group) = shard.groups.get_mut(id) {
        group.leave((connection, consumer));
        shard.queues.mark_dirty(id);
    }
}
