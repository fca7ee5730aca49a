//! Delivers a group's events again, or sooner, at a user's request.

use std::ops::Range;

use super::dead_letter_store::{find_copies_of, resend_event, store_of};
use super::definition::{find, locate_in_group, seek};
use super::query::start_reply;
use super::settlement::settle;
use crate::access::has_dead_letter_store;
use crate::record::{Record, SeqSet, Settled};
use crate::shard::group::GroupView;
use crate::shard::handlers::Shard;
use crate::types::error::BrokerError;
use crate::types::group::GroupStart;
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::name::Name;
use crate::types::request::Reply;

/// Makes the events from `from` up to `before` unsettled, and leaves the others as they are. Like [`seek`], it revokes
/// all leases, and each unsettled event starts again with its first attempt.
pub(crate) fn replay(
    shard: &mut Shard,
    vhost: &Name,
    topic: &Name,
    name: &Name,
    from: GroupStart,
    before: GroupStart,
) -> Result<Reply, BrokerError> {
    let id = find(shard, vhost, topic, name)?;
    let (from, is_lost) = locate_in_group(shard, id, from);
    let before = locate_in_group(shard, id, before).0.max(from);
    let Some(view) = GroupView::new(shard.log.logged(), id) else { return Ok(Reply::Done) };
    let floor = from.min(view.group.floor());
    let settled = view.group.settled().to_seqs();
    let above_floor = settled.runs().iter().map(|(first, len)| *first..first + len);
    let mut offsets = SeqSet::default();
    for run in std::iter::once(floor..view.group.floor()).chain(above_floor) {
        for kept in [run.start..run.end.min(from), run.start.max(before)..run.end] {
            if !kept.is_empty() {
                offsets.push_run(kept.start, kept.end - kept.start);
            }
        }
    }
    // Both records are in one block, and 0.1.4 can read them.
    seek(shard, vhost, topic, name, GroupStart::Offset(Offset(floor)))?;
    if !offsets.is_empty() {
        shard.log.append(Record::SettleGroup { id, outcome: Settled::Acked, offsets });
    }
    Ok(start_reply(shard, id, is_lost))
}

/// Ends the delay of each event that waits for a retry, also of those that were resent.
pub(crate) fn retry_now(
    shard: &mut Shard,
    vhost: &Name,
    topic: &Name,
    name: &Name,
) -> Result<Reply, BrokerError> {
    let id = find(shard, vhost, topic, name)?;
    let store = shard.log.logged().group(id).and_then(store_of);
    let resent = store.and_then(|store| find(shard, vhost, &store.resent, name).ok());
    let ids = std::iter::once(id).chain(resent);
    Ok(Reply::Removed { messages: ids.map(|id| end_delays(shard, id, 0..u64::MAX)).sum() })
}

/// This is not logged, because a restart only restores the delays of events that are still owed.
fn end_delays(shard: &mut Shard, id: QueueId, offsets: Range<u64>) -> u64 {
    shard.groups.get_mut(id).map_or(0, |group| group.end_delays(offsets, &mut shard.ctx))
}

/// Sends one event to a webhook again. An event that is still owed is not copied, and a dead letter ceases to be one.
pub(crate) fn resend(
    shard: &mut Shard,
    vhost: &Name,
    topic: &Name,
    name: &Name,
    event @ (topic_id, Offset(offset)): (TopicId, Offset),
) -> Result<Reply, BrokerError> {
    let id = find(shard, vhost, topic, name)?;
    let view = GroupView::new(shard.log.logged(), id).filter(|_| has_dead_letter_store(name));
    let Some((view, store)) = view.and_then(|view| Some((view, store_of(view.group)?))) else {
        return Err(BrokerError::NotSupported { what: "resending one event to a consumer group" });
    };
    let is_retained =
        view.topic.id == topic_id && view.topic.next_event(offset).is_some_and(|(found, _)| found == offset);
    let original = (is_retained && view.group.is_unsettled(offset)).then_some((id, offset));
    let owed = original.or_else(|| find_copies_of(shard, id, event, &store.resent).pop());
    if let Some((holder, offset)) = owed {
        end_delays(shard, holder, offset..offset + 1);
        return Ok(Reply::Removed { messages: 1 });
    }

    let dead_letters = find_copies_of(shard, id, event, &store.dead);
    let Some(source) = dead_letters.first().copied().or(is_retained.then_some((id, offset))) else {
        return Ok(Reply::Removed { messages: 0 });
    };
    resend_event(shard, source, find(shard, vhost, &store.resent, name)?);
    for (holder, offset) in dead_letters {
        if let (Some(group), Some(queue)) = (shard.groups.get_mut(holder), shard.queues.get_mut(holder)) {
            queue.end_withholding(group.discard(offset).into());
        }
        settle(shard, holder, &SeqSet::one(Seq(offset)), Settled::Acked);
        super::dead_letter_store::trim(shard, holder, &store);
    }
    Ok(Reply::Removed { messages: 1 })
}
