//! Assigns and delivers a group's events to its members.
//!
//! Events that expire or do not match the group's filter are settled without a delivery, with one record per batch.
//!
//! In a load-balanced or ordered group, any member takes the next event. Other groups first *assign* each event to a
//! member, by key or by load. An event that a member refused, because its protocol cannot carry it, is
//! *parked* until another member can take it.

use super::bodies::load_bodies;
use super::dead_letters::flush_dead_letters;
use super::ordering::{read_keys, release_keys};
use super::settlement::settle;
use crate::invariant::Invariant as _;
use crate::limits::WORK_BATCH_MAX;
use crate::record::{Record, SeqSet, Settled};
use crate::shard::consumer::{DeliveryMode, Pull, Waiter, new_delivery};
use crate::shard::group::{Assignment, Group, GroupView};
use crate::shard::handlers::{Shard, memory, pull, reply, trace};
use crate::shard::ids::{ConsumerKey, PullId};
use crate::shard::log::QueueKind;
use crate::types::dead_letter_store::DeadLetter;
use crate::types::ids::{Offset, QueueId, Seq};
use crate::types::message::{Delivery, Envelope, Origin};
use crate::types::request::{Effect, Reply};

/// Delivers one batch of ready events to the members that can receive them.
pub(crate) fn dispatch(shard: &mut Shard, id: QueueId) {
    flush_dead_letters(shard, id);
    let (Some(stored), Some(group)) = (shard.log.logged().group(id), shard.groups.get_mut(id)) else {
        return;
    };
    group.advance_past_failures(stored);
    group.wake_if_ready(&shard.log, &shard.ctx);
    group.expire_members(&shard.consumers, &mut shard.ctx);
    let is_load_balanced = group.is_load_balanced();
    let share_next = group.members_share_next();
    if !is_load_balanced {
        assign_events(shard, id);
    }

    let mut unserved = Vec::new();
    let mut expired = Vec::new();
    let mut is_drained = false;
    let mut budget = WORK_BATCH_MAX;
    for _ in 0..WORK_BATCH_MAX {
        // If all members would receive the same event next, and one cannot be served, none can.
        let entry = if share_next && !unserved.is_empty() { None } else { shard.consumers.pop_waiter(id) };
        let Some(entry) = entry else {
            is_drained = true;
            break;
        };
        let Some(key) = shard.consumers.key_of(entry.waiter) else { continue };
        let Some(offset) = next_offset(shard, id, key, &mut budget) else {
            unserved.push(entry);
            continue;
        };
        if !can_receive(shard, id, entry.waiter) {
            continue;
        }
        if is_expired(shard, id, offset) {
            take_expired(shard, id, key, offset);
            expired.push(Seq(offset));
            shard.consumers.push_front(id, entry);
        } else if !memory::admit_delivery(shard, id, offset) {
            unserved.push(entry);
        } else if !shard.bodies.contains(id, offset) {
            unserved.push(entry);
            load_bodies(shard, id, Some(offset));
        } else if let Waiter::Pull(pull_id) = entry.waiter {
            serve_pull(shard, id, pull_id, &mut budget);
        } else {
            if let Some(delivery) = deliver(shard, id, offset, key, None) {
                shard.outboxes.push(key.0, Effect::Delivery(delivery));
            }
            shard.consumers.push_back(id, entry);
        }
    }
    for entry in unserved.into_iter().rev() {
        shard.consumers.push_front(id, entry);
    }

    let can_assign_more = !is_load_balanced && !expired.is_empty();
    settle(shard, id, &SeqSet::from_unsorted(expired), Settled::Expired);
    if !is_drained || can_assign_more {
        shard.queues.mark_dirty(id);
    }
}

/// Assigns one batch of ready events to members, until their backlog is full.
fn assign_events(shard: &mut Shard, id: QueueId) {
    let state = shard.log.logged();
    let (Some(view), Some(group)) = (GroupView::new(state, id), shard.groups.get_mut(id)) else { return };
    let mut unmatched = Vec::new();
    let mut expired = Vec::new();
    for _ in 0..WORK_BATCH_MAX {
        if !group.members().can_assign() {
            break;
        }
        let Some(offset) = group.next_ready(&shard.log) else { break };
        if view.is_expired(offset, shard.ctx.now) {
            expired.push(Seq(offset));
        } else if let Some(frame) = shard.bodies.frame(id, offset) {
            match group.assign(view, offset, frame, &shard.consumers, &shard.ctx) {
                Assignment::Assigned => {}
                // Parked events may fill the whole batch.
                Assignment::Parked => shard.queues.mark_dirty(id),
                Assignment::Unmatched => unmatched.push(Seq(offset)),
            }
        } else {
            load_bodies(shard, id, None);
            break;
        }
        if group.take_ready(offset) {
            shard.queues.note_delivery(id);
        }
    }
    // Settling schedules another dispatch, which assigns the events behind these.
    settle(shard, id, &SeqSet::from_unsorted(unmatched), Settled::Skipped);
    settle(shard, id, &SeqSet::from_unsorted(expired), Settled::Expired);
}

/// Whether a member can receive an event now. Records when a consumer runs out of credit.
fn can_receive(shard: &mut Shard, id: QueueId, waiter: Waiter) -> bool {
    match waiter {
        Waiter::Pull(pull_id) => pull::is_waiting(shard, pull_id),
        Waiter::Consumer(key) if shard.consumers.can_receive(key, &shard.ctx) => true,
        Waiter::Consumer(key) => {
            if shard.consumers.is_out_of_credit(key)
                && let Some(group) = shard.groups.get_mut(id)
            {
                group.mark_blocked(key, shard.ctx.now);
            }
            false
        }
    }
}

/// Replies to a pull with cached events, up to the requested count.
fn serve_pull(shard: &mut Shard, id: QueueId, pull_id: PullId, budget: &mut usize) {
    let Some(Pull { to, key, max, mode, .. }) =
        shard.consumers.take_pull(pull_id).invariant("a served pull is waiting")
    else {
        return;
    };
    let mut messages = Vec::new();
    let mut expired = Vec::new();
    while messages.len() < max
        && let Some(offset) = next_offset(shard, id, key, budget)
    {
        if is_expired(shard, id, offset) {
            if expired.len() >= WORK_BATCH_MAX {
                break;
            }
            take_expired(shard, id, key, offset);
            expired.push(Seq(offset));
        } else if !messages.is_empty() && !memory::admit_delivery(shard, id, offset) {
            break;
        } else {
            let Some(delivery) = deliver(shard, id, offset, key, Some(mode)) else { break };
            messages.push(delivery);
        }
    }
    settle(shard, id, &SeqSet::from_unsorted(expired), Settled::Expired);
    let remaining = shard.queues.ready_count(id, &shard.log);
    pull::finish(shard, key);
    // A group delivers only durable events.
    reply::ungated(shard, to, Ok(Reply::Fetched { messages, remaining }));
}

/// Leases an event to a member, or settles it if the member acknowledges automatically. `mode` overrides the
/// member's own. Returns `None` if the body is not cached or the member is gone.
fn deliver(
    shard: &mut Shard,
    id: QueueId,
    offset: u64,
    key: ConsumerKey,
    mode: Option<DeliveryMode>,
) -> Option<Delivery> {
    let frame = shard.bodies.frame(id, offset)?.clone();
    let frame = memory::charge_delivery(&shard.ctx.shared, &shard.log, id, offset, frame);
    let GroupView { group, topic } = GroupView::new(shard.log.logged(), id)?;
    let envelope = Envelope { attempts: group.attempts(offset), ..topic.envelope(Offset(offset)) };
    let origin =
        Origin { vhost: topic.vhost.clone(), name: group.spec.topic.clone(), id: group.topic.0, seq: offset };
    let seen_before = shard.groups.get(id)?.is_redelivery(offset);
    let mut delivery = new_delivery(key.1, envelope, frame, origin, seen_before);
    let is_pull = mode.is_some();
    let mode = shard.consumers.lease(key, mode, QueueKind::Group, &mut delivery, &mut shard.ctx)?;
    // The lease has taken its offset from the origin, which may change only now.
    DeadLetter::restore_resent(&mut delivery);
    take_offset(shard, id, key, offset);
    shard.bodies.mark_delivered(id, offset);
    trace::on_delivered(shard, id, Seq(offset), key.0);
    let queue = shard.queues.get_mut(id)?;
    queue.activity.count_delivery(&delivery, is_pull, &shard.ctx);
    if mode.auto_ack {
        queue.activity.count_acked(1, &shard.ctx);
        settle(shard, id, &SeqSet::one(Seq(offset)), Settled::Acked);
    } else {
        queue.add_lease();
    }
    Some(delivery)
}

/// Returns the offset of the next event for a member. An ordered group passes up to `budget` events to find it.
fn next_offset(shard: &mut Shard, id: QueueId, key: ConsumerKey, budget: &mut usize) -> Option<u64> {
    let mut group = shard.groups.get(id)?;
    if group.is_ordered() && group.needs_new_event(key, &shard.consumers) {
        if !read_keys(shard, id, key, budget) {
            return None;
        }
        group = shard.groups.get(id)?;
    }
    group.next_for(key, &shard.log, &shard.consumers)
}

/// Like `take_offset`, for an event that the caller settles with its batch. The next event of its key need not wait.
fn take_expired(shard: &mut Shard, id: QueueId, key: ConsumerKey, offset: u64) {
    take_offset(shard, id, key, offset);
    release_keys(shard, id, &SeqSet::one(Seq(offset)));
}

/// Removes the offset that `next_offset` returned from the ready events.
fn take_offset(shard: &mut Shard, id: QueueId, key: ConsumerKey, offset: u64) {
    if shard.groups.get_mut(id).is_some_and(|group| group.take_for(key, offset)) {
        shard.queues.note_delivery(id);
    }
}

fn is_expired(shard: &Shard, id: QueueId, offset: u64) -> bool {
    GroupView::new(shard.log.logged(), id).is_some_and(|view| view.is_expired(offset, shard.ctx.now))
}

/// Logs how far a group has delivered, so that those events are flagged as redelivered after a restart.
pub(crate) fn write_delivery_mark(shard: &mut Shard, id: QueueId) {
    let mark = shard.groups.get(id).map_or(0, Group::delivery_mark);
    if shard.log.logged().group(id).is_some_and(|stored| mark > stored.delivered_below) {
        shard.log.append(Record::Delivered { queue: id, upto: Seq(mark - 1) });
    }
}
