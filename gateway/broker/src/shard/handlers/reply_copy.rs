//! Topic events that also enter the queue of their topic's name, because they may be replies addressed to it.
//!
//! No binding authorizes such a *reply copy*, so it must not reach a user who is barred from the topic. A queue
//! gets none if its declarer or all of its consumers are barred. Any other reader may come later, so each copy has
//! a marker in its history, and is checked against the reader in this queue and in those that it moves to.

use std::sync::Arc;

use super::{Shard, restrictions, topic};
use crate::access::{Action, Principal};
use crate::destination::{Address, Creation};
use crate::shard::command::RoutedPublish;
use crate::shard::consumer::Waiter;
use crate::shard::ids::{AnswerTo, is_volatile};
use crate::shard::queue::death_history::mark_reply_copy;
use crate::state::QueueState;
use crate::topology::Targets;
use crate::types::ids::{QueueId, Seq};
use crate::types::marks::Mark;
use crate::types::message::Envelope;

/// Decides whether a publish that looks like a reply goes to the queue that its routing key names. Routing adds
/// that queue as the last target. This function removes it again if it is a job queue, if a declared topic has
/// the same name, or if its readers are barred. An implicit topic does not count, because an earlier reply may
/// have created it.
#[inline]
pub(super) fn resolve_candidate(shard: &Shard, routed: &mut RoutedPublish) {
    let RoutedPublish { publish, targets, address, creation, receipt, .. } = routed;
    if !std::mem::take(&mut targets.has_reply_candidate) {
        return;
    }
    let queue = targets.queues.last().and_then(|id| shard.log.queue(*id));
    let Some(queue) = queue.filter(|queue| publish.keys.first() == Some(&queue.spec.name)) else { return };
    let is_for_topic = !is_volatile(queue.id)
        && (queue.spec.properties.is_job_queue
            || topic::find(shard, &queue.vhost, &queue.spec.name).is_some_and(|topic| !topic.is_implicit()));
    // Only the declarer reads an exclusive queue, and the server may have generated its name for a caller.
    let is_shared = !queue.spec.exclusive;
    if is_for_topic
        || restrictions::applies(shard, queue.id, Mark::NoTopicEvents)
        || (is_shared && has_only_barred_consumers(shard, queue))
    {
        targets.queues.pop();
        // Routing expected a transient queue to take the event instead of a new topic.
        let is_local = receipt.is_none() && targets.external.is_empty();
        if is_volatile(queue.id) && is_local && matches!(address, Address::Topic { create: true }) {
            *creation = Creation::Topic;
        }
    } else {
        targets.has_reply_candidate = is_shared;
    }
}

fn has_only_barred_consumers(shard: &Shard, queue: &QueueState) -> bool {
    let is_barred =
        |reader: &Principal| !reader.may(Action::ReadTopicThroughQueue(&queue.spec.name), &queue.vhost);
    shard.consumers.active_count(queue.id) > 0
        && shard
            .consumers
            .connections_of(queue.id)
            .all(|id| shard.outboxes.connection_reader(id).is_some_and(|reader| is_barred(&reader)))
}

/// Returns the marked envelope if `queue` gets a reply copy, and `None` if it is an ordinary target.
#[inline]
pub(super) fn envelope_for(
    shard: &Shard,
    queue: QueueId,
    envelope: &Envelope,
    targets: &Targets,
) -> Option<Envelope> {
    let is_named = || shard.log.queue(queue).is_some_and(|state| state.spec.name == *envelope.key());
    (targets.has_reply_candidate && is_named()).then(|| mark_reply_copy(envelope.clone()))
}

/// Returns whether a message is a reply copy that the sender of a request must not see.
pub(super) fn is_hidden(shard: &Shard, to: AnswerTo, state: &QueueState, seq: Seq) -> bool {
    state.reply_topic(seq).is_some_and(|topic| {
        shard
            .outboxes
            .reader(to)
            .is_some_and(|reader| !reader.may(Action::ReadTopicThroughQueue(&topic), &state.vhost))
    })
}

/// Returns the user of a consumer or pull, unless it is known to be unrestricted.
pub(super) fn reader_of(shard: &Shard, waiter: Waiter) -> Option<Arc<Principal>> {
    match waiter {
        Waiter::Consumer(key) => shard.outboxes.connection_reader(key.0),
        Waiter::Pull(id) => shard.outboxes.reader(shard.consumers.pull(id)?.to),
    }
}

/// Skips the next message of a queue if it is a reply copy that `waiter` must not see, and returns whether it
/// did. The message stays for other readers.
#[inline]
pub(super) fn skip_for(shard: &mut Shard, waiter: Waiter, id: QueueId, seq: Seq) -> bool {
    let Some(state) = shard.log.queue(id) else { return false };
    let Some(topic) = state.reply_topic(seq) else { return false };
    let reader = reader_of(shard, waiter)
        .filter(|reader| !reader.may(Action::ReadTopicThroughQueue(&topic), &state.vhost));
    let (Some(reader), Some(queue)) = (reader, shard.queues.get_mut(id)) else { return false };
    if shard.ctx.should_warn("reply_copy") {
        let queue = &state.spec.name;
        let user = reader.name();
        tracing::warn!(
            ?queue,
            ?topic,
            ?user,
            "skipping an event whose topic the queue's reader may not read"
        );
    }
    queue.skip_reply_copy(state, seq, topic);
    true
}
