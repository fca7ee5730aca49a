//! The delivery state of one consumer group.
//!
//! Every unsettled offset is in exactly one of these states:
//!
//! | Stored in | State |
//! |---|---|
//! | `cursor` | not delivered since startup or the last seek |
//! | `keys` | waiting for an earlier event of its key, in an ordered group |
//! | `requeued` | ready again, or the next event of its key |
//! | `retries` | waiting for its next attempt |
//! | `due` | ready again after a delay |
//! | `members` | assigned to a member, waiting for credit |
//! | `refusals` | refused; waiting for a member whose protocol can carry it |
//! | `dead_letters` | dead-lettered as soon as its body has been read |
//! | a consumer's leases | delivered and unacknowledged |
//!
//! Offsets in `retries` and `dead_letters` are *withheld*. The group's queue counts them as not ready, so the
//! methods that add or remove them report the change.
//!
//! After a restart, the cursor of an ordered group also passes the offsets in `retries` and `due`, to learn their keys.
//!
//! A refused event is *parked* until a member can take it. A group's *floor* is its lowest unsettled offset.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use framegate_frame::Frame;
use tokio::sync::oneshot;

use super::cursor::Cursor;
use super::keys::Keys;
use super::members::Members;
use super::refusals::Refusals;
use super::retry::RetryQueue;
use super::view::GroupView;
use crate::clock::Now;
use crate::limits::{GROUP_GAP_MAX, WORK_BATCH_MAX};
use crate::shard::consumer::Consumers;
use crate::shard::context::Context;
use crate::shard::ids::ConsumerKey;
use crate::shard::log::ShardLog;
use crate::shard::queue::Recipient;
use crate::shard::timers::Timer;
use crate::state::GroupState;
use crate::types::group::{BlockedKeys, DeliveryOrder, Distribution, Member};
use crate::types::ids::Offset;
use crate::types::ids::QueueId;
use crate::types::message::{DeathReason, Envelope};

/// How many events beyond the cursor are cached on arrival, or read ahead at once.
const READ_AHEAD_MAX: u64 = 4096;
/// How many events are read at once for a member that takes the newest first.
const READ_BACK_MAX: usize = 64;

/// The result of offering an event to the members of a sticky or filtered group.
pub(crate) enum Assignment {
    Assigned,
    /// The event was refused before, and no other member can take it yet.
    Parked,
    /// The group's filter does not match the event.
    Unmatched,
}

/// Tracks which events of a group are ready, and for which member.
#[derive(Default)]
pub(crate) struct Group {
    id: QueueId,
    is_load_balanced: bool,
    cursor: Cursor,
    /// Only an ordered group has keys.
    keys: Option<Box<Keys>>,
    requeued: BTreeSet<u64>,
    retries: RetryQueue,
    due: BTreeSet<u64>,
    members: Members,
    /// The members that do not take the oldest event first.
    orders: BTreeMap<ConsumerKey, DeliveryOrder>,
    refusals: Refusals,
    dead_letters: BTreeMap<u64, DeathReason>,
    /// Offsets below this may have been delivered before the last restart or seek.
    redelivered_below: u64,
    /// The highest position that delivery has reached since startup, regardless of seeks.
    high_water_mark: u64,
    /// The number of events lost to retention that have been logged and counted.
    reported_lost: u64,
    /// Stands in for a member that joins only when there is work. Dropping it wakes that member.
    watcher: Option<oneshot::Sender<()>>,
}

impl Group {
    pub(super) fn new(stored: &GroupState) -> Self {
        Self {
            id: stored.id,
            is_load_balanced: matches!(
                stored.spec.distribution,
                Distribution::LoadBalance | Distribution::Ordered
            ),
            keys: (stored.spec.distribution == Distribution::Ordered).then(Box::default),
            cursor: Cursor::at(stored.floor()),
            redelivered_below: stored.delivered_below,
            reported_lost: stored.counts.lost,
            ..Self::default()
        }
    }

    /// Whether any member may take the next event, without an assignment.
    pub(crate) fn is_load_balanced(&self) -> bool {
        self.is_load_balanced
    }

    pub(crate) fn is_ordered(&self) -> bool {
        self.keys.is_some()
    }

    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// Adds a member and rebalances the assigned events. Returns false if it was already a member.
    pub(crate) fn join(&mut self, key: ConsumerKey, recipient: Recipient, member: Member, now: Now) -> bool {
        for away in self.members.find_away(key, member.name.as_ref()) {
            self.leave(away);
        }
        if member.order != DeliveryOrder::Oldest {
            self.orders.insert(key, member.order);
        }
        let is_new = self.members.insert(key, member, now);
        if is_new && !self.is_load_balanced {
            self.members.unassign_all(&mut self.requeued);
            self.requeued.extend(self.refusals.unpark_for(recipient));
        }
        is_new
    }

    /// Sets the watcher, and frees the root nodes that empty trees keep, because most watched groups stay idle.
    pub(crate) fn watch(&mut self, watcher: oneshot::Sender<()>) {
        self.watcher = Some(watcher);
        if self.members.is_empty() {
            self.members = Members::default();
            self.orders.clear();
        }
        for offsets in [&mut self.requeued, &mut self.due].into_iter().filter(|offsets| offsets.is_empty()) {
            offsets.clear();
        }
        if self.dead_letters.is_empty() {
            self.dead_letters.clear();
        }
        self.retries.shrink();
    }

    /// Wakes the watcher if a member could take an event now.
    pub(crate) fn wake_if_ready(&mut self, log: &ShardLog, ctx: &Context) {
        let has_new_key = |view| self.next_new(view, log, ctx.shared.is_index_full()).is_some();
        if self.watcher.is_some()
            && (self.ready_again().next().is_some()
                || match self.keys {
                    Some(_) => GroupView::new(log.logged(), self.id).is_some_and(has_new_key),
                    None => self.next_ready(log).is_some(),
                })
        {
            self.watcher = None;
        }
    }

    /// Removes a member and makes its assigned events available to the others.
    pub(crate) fn leave(&mut self, key: ConsumerKey) {
        let Some(member) = self.members.remove(key) else { return };
        self.orders.remove(&key);
        self.requeued.extend(member.assigned);
    }

    /// Follows a member's last pull. A named member of a sticky group stays, so that its keys do not move between pulls.
    pub(crate) fn end_pull(&mut self, key: ConsumerKey, stored: &GroupState, now: Now) {
        let is_sticky = matches!(stored.spec.distribution, Distribution::Sticky(_));
        if !(is_sticky && self.members.mark_away(key, now, &mut self.requeued)) {
            self.leave(key);
        }
    }

    /// Removes the members that have not pulled again in time, and sets a timer for the next one.
    pub(crate) fn expire_members(&mut self, consumers: &Consumers, ctx: &mut Context) {
        while let Some(key) = self.members.next_expired(consumers, ctx.now) {
            self.leave(key);
        }
        if let Some(deadline_ms) = self.members.next_timer(ctx.now) {
            ctx.timers.add(deadline_ms, Timer::Dispatch(self.id));
        }
    }

    /// Records that a member is out of credit. It is reported as slow if that lasts.
    pub(crate) fn mark_blocked(&mut self, key: ConsumerKey, now: Now) {
        self.members.mark_blocked(key, now);
    }

    pub(super) fn mark_unblocked(&mut self, key: ConsumerKey) {
        self.members.mark_unblocked(key);
    }

    /// Returns the lowest ready, unassigned offset.
    pub(crate) fn next_ready(&self, log: &ShardLog) -> Option<u64> {
        let view = GroupView::new(log.logged(), self.id)?;
        let new = self.cursor.oldest(view.group);
        let again = self.ready_again().next().filter(|offset| *offset < new);
        again.or_else(|| self.admits(new, view, log).then_some(new))
    }

    /// Iterates over the requeued and due offsets, lowest first.
    fn ready_again(&self) -> impl Iterator<Item = u64> {
        self.requeued.union(&self.due).copied()
    }

    /// Whether a new event is durable, and not too far ahead of the group's oldest unsettled event.
    fn admits(&self, offset: u64, view: GroupView<'_>, log: &ShardLog) -> bool {
        offset < self.refusals.floor(view.group) + GROUP_GAP_MAX && view.is_durable(offset, log)
    }

    /// Whether an ordered group has no event that a member prefers to a new one.
    pub(crate) fn needs_new_event(&self, key: ConsumerKey, consumers: &Consumers) -> bool {
        self.requeued.is_empty()
            && (self.orders.contains_key(&key)
                || (self.first_due().is_none() && self.next_parked(key, consumers).is_none()))
    }

    /// Returns the oldest new event of an ordered group, if it is durable and the group has room for it.
    pub(crate) fn next_new(&self, view: GroupView<'_>, log: &ShardLog, is_index_full: bool) -> Option<u64> {
        let offset = self.cursor.oldest(view.group);
        (view.is_durable(offset, log) && !self.is_paused(view.group, is_index_full)).then_some(offset)
    }

    /// Takes the offset that `next_new` returned. Returns how many unsettled events of its key precede it.
    pub(crate) fn add_to_key(&mut self, offset: u64, key: Option<&str>, stored: &GroupState) -> usize {
        let Some(keys) = &mut self.keys else { return 0 };
        self.cursor.advance_to(offset + 1);
        let preceding = keys.push(offset, key);
        if stored.attempts(offset) > 0 {
            keys.mark_blocked(offset);
        }
        // `restore_retries` has scheduled an event that has a retry time.
        if preceding == 0 && stored.retry_due_ms(offset) == 0 {
            self.requeued.insert(offset);
        }
        preceding
    }

    /// Makes the next event ready for each key whose current event is in `settled`.
    pub(crate) fn release_keys(&mut self, settled: Range<u64>, stored: &GroupState) {
        if let Some(keys) = &mut self.keys {
            keys.release(settled, stored, &mut self.requeued);
        }
    }

    /// Lists the key of an event that has failed as blocked.
    pub(crate) fn block_key(&mut self, offset: u64) {
        if let Some(keys) = &mut self.keys {
            keys.mark_blocked(offset);
        }
    }

    pub(crate) fn blocked_keys(&self, stored: &GroupState, now: Now) -> BlockedKeys {
        let unread = self.cursor.position();
        self.keys.as_ref().map(|keys| keys.describe_blocked(stored, unread, now.wall_ms)).unwrap_or_default()
    }

    pub(super) fn key_bytes(&self) -> u64 {
        self.keys.as_ref().map_or(0, |keys| keys.memory_bytes())
    }

    /// Returns the lowest due offset whose key is known.
    fn first_due(&self) -> Option<u64> {
        self.due.first().copied().filter(|offset| *offset < self.cursor.position())
    }

    /// Returns the lowest parked offset that a member has not refused.
    fn next_parked(&self, key: ConsumerKey, consumers: &Consumers) -> Option<u64> {
        if self.refusals.is_empty() { None } else { self.refusals.next_for(consumers.recipient(key)) }
    }

    /// Removes the offset that `next_ready` returned from the ready events. Returns whether delivery
    /// advanced.
    pub(crate) fn take_ready(&mut self, offset: u64) -> bool {
        let is_new = !self.requeued.remove(&offset) && !self.due.remove(&offset);
        if is_new {
            self.cursor.advance_to(offset + 1);
        }
        let is_highest = offset >= self.high_water_mark;
        self.high_water_mark = self.high_water_mark.max(offset + 1);
        is_new || is_highest
    }

    /// Assigns the offset that `next_ready` returned. The caller also takes it with `take_ready`.
    pub(crate) fn assign(
        &mut self,
        view: GroupView<'_>,
        offset: u64,
        frame: &Frame,
        consumers: &Consumers,
        ctx: &Context,
    ) -> Assignment {
        let refused_by = self.refusals.recipients(offset);
        let is_eligible = |key| refused_by.is_none_or(|set| !set.contains(&consumers.recipient(key)));
        let distribution = &view.group.spec.distribution;
        let envelope = view.topic.envelope(Offset(offset));
        if let Some(key) =
            self.members.select(distribution, &envelope, frame, &ctx.shared.headers, consumers, is_eligible)
        {
            self.members.assign(key, offset);
            Assignment::Assigned
        } else if self.refusals.park(offset) {
            Assignment::Parked
        } else {
            Assignment::Unmatched
        }
    }

    /// Whether no member wants an event. Only a member can evaluate its filter, so this is false without one.
    pub(crate) fn is_filtered_out(&self, envelope: &Envelope, frame: &Frame) -> bool {
        !self.members.is_empty() && !self.members.any_accepts(envelope, frame)
    }

    /// Returns the next offset to deliver to a member.
    pub(crate) fn next_for(&self, key: ConsumerKey, log: &ShardLog, consumers: &Consumers) -> Option<u64> {
        if !self.is_load_balanced {
            return self.members.next_assigned(key);
        }
        let view = GroupView::new(log.logged(), self.id)?;
        let ready = match self.orders.get(&key) {
            None if self.is_ordered() => {
                self.requeued.first().copied().into_iter().chain(self.first_due()).min()
            }
            // A webhook probes an unavailable receiver with this event, which must not use up a retry's attempts.
            Some(DeliveryOrder::Newest) if self.is_ordered() => return self.requeued.first().copied(),
            Some(_) if self.is_ordered() => self.requeued.first().copied().or_else(|| self.first_due()),
            None | Some(DeliveryOrder::Oldest) => self.next_ready(log),
            Some(DeliveryOrder::RetriesLast) => self
                .requeued
                .first()
                .copied()
                .or_else(|| Some(self.cursor.oldest(view.group)).filter(|new| self.admits(*new, view, log)))
                .or_else(|| self.due.first().copied()),
            Some(DeliveryOrder::Newest) => return self.cursor.newest(view, log.durable_lsn().0),
        };
        ready.into_iter().chain(self.next_parked(key, consumers)).min()
    }

    /// Whether `next_for` returns the same offset for every member.
    pub(crate) fn members_share_next(&self) -> bool {
        self.is_load_balanced && self.refusals.is_empty() && self.orders.is_empty()
    }

    /// Removes the offset that `next_for` returned from the ready events. Returns whether the cursor
    /// advanced.
    pub(crate) fn take_for(&mut self, key: ConsumerKey, offset: u64) -> bool {
        if !self.is_load_balanced {
            self.members.unassign(key, offset);
            false
        } else if self.orders.get(&key) == Some(&DeliveryOrder::Newest) && !self.is_ordered() {
            self.cursor.skip(offset, offset + 1);
            false
        } else {
            !self.refusals.unpark(offset) && self.take_ready(offset)
        }
    }

    /// Makes an offset whose lease has ended ready again.
    pub(crate) fn requeue(&mut self, offset: u64) {
        // The other distributions check refusals when they assign the event.
        if !(self.is_load_balanced && self.refusals.park(offset)) {
            self.requeued.insert(offset);
        }
    }

    /// Like `requeue`, but the event is not offered to `recipient` again.
    pub(crate) fn refuse(&mut self, offset: u64, recipient: Recipient) {
        self.refusals.insert(offset, recipient);
        self.block_key(offset);
        self.requeue(offset);
    }

    /// Drops the refusals of a cancelled consumer or closed connection. Returns whether dispatch is needed.
    pub(crate) fn forget_recipient(&mut self, recipient: Recipient) -> bool {
        if self.refusals.is_empty() {
            return false;
        }
        // A cancelled consumer with a waiting pull remains a member, but as a different recipient.
        self.members.unassign_all(&mut self.requeued);
        for offset in self.refusals.remove_recipient(recipient) {
            self.requeue(offset);
        }
        true
    }

    /// Drops the refusals of a settled event.
    pub(crate) fn forget_refusals(&mut self, offset: u64) {
        self.refusals.remove(offset);
    }

    /// Exempts refused and failed events from the limit on how far delivery may run ahead of the oldest unsettled
    /// event.
    pub(crate) fn advance_past_failures(&mut self, stored: &GroupState) {
        self.refusals.advance_floor(stored);
        self.cursor.pass_skipped(stored);
    }

    /// Schedules the stored retries. Returns how many are withheld.
    pub(crate) fn restore_retries(&mut self, stored: &GroupState, ctx: &mut Context) -> u64 {
        for (offset, retry) in stored.failed().filter(|(_, retry)| retry.due_ms != 0) {
            if !self.is_ordered() {
                // Including the settled offsets that follow joins the skipped ones into few ranges.
                self.cursor.skip(offset, stored.next_unsettled(offset + 1));
            }
            if retry.due_ms > ctx.now.wall_ms {
                self.retry_at(offset, retry.due_ms, ctx);
            } else {
                self.due.insert(offset);
            }
        }
        self.retries.len()
    }

    /// Withholds an offset until the broker time `due_ms`. Returns false if it was already waiting.
    pub(crate) fn retry_at(&mut self, offset: u64, due_ms: u64, ctx: &mut Context) -> bool {
        let deadline_ms = ctx.now.mono_ms.saturating_add(due_ms.saturating_sub(ctx.now.wall_ms));
        let is_new = self.retries.insert(offset, deadline_ms);
        self.retries.arm_timer(self.id, &mut ctx.timers);
        is_new
    }

    /// Makes a batch of due retries ready and returns their number, or `None` if the timer was superseded.
    pub(crate) fn release_due_retries(&mut self, ctx: &mut Context) -> Option<u64> {
        if !self.retries.take_timer(ctx.now) {
            return None;
        }
        let mut released = 0;
        while released < WORK_BATCH_MAX as u64
            && let Some(offset) = self.retries.pop_due(ctx.now)
        {
            released += 1;
            if !(self.is_load_balanced && self.refusals.park(offset)) {
                self.due.insert(offset);
            }
        }
        self.retries.arm_timer(self.id, &mut ctx.timers);
        Some(released)
    }

    /// Makes the retries of a range of offsets due, and returns their number.
    pub(crate) fn end_delays(&mut self, offsets: Range<u64>, ctx: &mut Context) -> u64 {
        let count = self.retries.end_delays(offsets, ctx.now);
        self.retries.arm_timer(self.id, &mut ctx.timers);
        count
    }

    /// Returns the broker time of the next retry.
    pub(crate) fn next_retry_ms(&self, now: Now) -> Option<u64> {
        Some(now.wall_ms.saturating_add(self.retries.first_due_ms()?.saturating_sub(now.mono_ms)))
    }

    pub(crate) fn retry_count(&self) -> u64 {
        self.retries.len()
    }

    /// Withholds an offset until it can be dead-lettered. Returns false if it was already waiting.
    pub(crate) fn add_dead_letter(&mut self, offset: u64, reason: DeathReason) -> bool {
        self.dead_letters.insert(offset, reason).is_none()
    }

    /// Returns the next batch of offsets to dead-letter.
    pub(crate) fn pending_dead_letters(&self) -> Vec<(u64, DeathReason)> {
        self.dead_letters.iter().take(WORK_BATCH_MAX).map(|(offset, reason)| (*offset, *reason)).collect()
    }

    /// Returns whether the offset was waiting to be dead-lettered.
    pub(crate) fn remove_dead_letter(&mut self, offset: u64) -> bool {
        self.dead_letters.remove(&offset).is_some()
    }

    /// Drops an offset whose body no longer exists. Returns whether it was withheld.
    pub(crate) fn discard(&mut self, offset: u64) -> bool {
        let withheld = self.withheld();
        self.requeued.remove(&offset);
        self.retries.remove(offset);
        self.due.remove(&offset);
        self.refusals.remove(offset);
        self.dead_letters.remove(&offset);
        self.members.discard(offset);
        self.withheld() < withheld
    }

    /// Drops all offsets below `floor`. Returns how many of them were withheld.
    pub(crate) fn discard_below(&mut self, floor: u64) -> u64 {
        let withheld = self.withheld();
        self.cursor.advance_to(floor);
        self.requeued = self.requeued.split_off(&floor);
        self.retries.remove_below(floor);
        self.due = self.due.split_off(&floor);
        self.refusals.remove_below(floor);
        self.dead_letters = self.dead_letters.split_off(&floor);
        self.members.discard_below(floor);
        withheld - self.withheld()
    }

    /// Drops all pending offsets and restarts delivery at `floor`.
    pub(crate) fn seek(&mut self, floor: u64) {
        self.redelivered_below = self.delivery_mark();
        self.refusals = Refusals::default();
        self.keys = self.is_ordered().then(Box::default);
        self.discard_below(u64::MAX);
        self.cursor = Cursor::at(floor);
    }

    /// Returns the number of events lost to retention since the last call.
    pub(crate) fn take_unreported_losses(&mut self, stored: &GroupState) -> u64 {
        stored.counts.lost.saturating_sub(std::mem::replace(&mut self.reported_lost, stored.counts.lost))
    }

    /// Returns the offset below which events may have been delivered. Seeking backwards does not lower it.
    pub(crate) fn delivery_mark(&self) -> u64 {
        self.high_water_mark.max(self.redelivered_below)
    }

    /// Whether an event may have been delivered before the last restart or seek.
    pub(crate) fn is_redelivery(&self, offset: u64) -> bool {
        offset < self.redelivered_below
    }

    /// Whether new events are held back because an event far behind the cursor is still unsettled, or because an
    /// ordered group has no room for them.
    pub(crate) fn is_paused(&self, stored: &GroupState, is_index_full: bool) -> bool {
        match &self.keys {
            Some(keys) => keys.is_full(is_index_full),
            None => self.cursor.oldest(stored) >= self.refusals.floor(stored) + GROUP_GAP_MAX,
        }
    }

    /// Whether a new event will be delivered soon enough to keep its frame in memory.
    pub(crate) fn should_cache(&self, offset: u64) -> bool {
        let has_reader = !self.members.is_empty() || self.watcher.is_some();
        (has_reader && offset < self.cursor.position().saturating_add(READ_AHEAD_MAX))
            || (!self.is_ordered() && self.orders.values().any(|order| *order == DeliveryOrder::Newest))
    }

    /// Returns the offsets whose bodies are needed next, most urgent first. Each member's first event comes
    /// early, so that a member with credit does not wait behind the backlog of one without.
    pub(crate) fn read_order(
        &self,
        stored: &GroupState,
        blocked_on: Option<u64>,
    ) -> impl Iterator<Item = u64> {
        // Parked events, and those that a member takes out of order, are read on demand only, so that they do not
        // use up the read-ahead budget.
        let demanded = blocked_on.filter(|offset| {
            self.is_load_balanced && (!self.orders.is_empty() || self.refusals.recipients(*offset).is_some())
        });
        // In an ordered group, the events that follow a missing one have usually left the cache too.
        let first = blocked_on.filter(|_| self.is_ordered()).unwrap_or_else(|| self.cursor.oldest(stored));
        let undelivered =
            std::iter::successors(Some(first), |offset| Some(stored.next_unsettled(offset + 1)));
        // A member that demands a new event takes all new ones before it retries any.
        let again_max = if demanded >= Some(first) { 0 } else { READ_AHEAD_MAX as usize };
        let upcoming = self
            .members
            .first_assigned()
            .chain(self.ready_again().take_while(move |offset| *offset < first).take(again_max))
            .chain(self.members.remaining_assigned())
            .chain(undelivered.take(READ_AHEAD_MAX as usize));
        let newest = demanded.filter(|offset| *offset >= first + READ_AHEAD_MAX);
        let before_newest =
            newest.into_iter().flat_map(move |offset| self.cursor.below(offset, stored).take(READ_BACK_MAX));
        let upcoming = newest.is_none().then_some(upcoming).into_iter().flatten();
        let others = before_newest.chain(upcoming).filter(move |offset| Some(*offset) != demanded);
        self.dead_letters.keys().copied().chain(demanded).chain(others)
    }

    fn withheld(&self) -> u64 {
        self.retries.len() + self.dead_letters.len() as u64
    }

    /// Panics if an offset is in two states. Returns the number of withheld offsets.
    #[cfg(test)]
    pub(crate) fn check_invariants(&self, stored: &GroupState, leased: &BTreeSet<u64>) -> u64 {
        let id = self.id;
        let mut offsets = self.members.checked_offsets();
        offsets.extend(self.retries.checked_offsets().chain(self.refusals.parked()));
        offsets.extend(self.requeued.iter().chain(self.dead_letters.keys()));
        offsets.extend(&self.due);
        offsets.extend(self.keys.iter().flat_map(|keys| keys.checked_waiting(stored)));
        assert!(
            offsets.iter().all(|offset| stored.is_unsettled(*offset)),
            "group {id} tracks a settled offset"
        );
        offsets.extend(leased);
        let distinct: BTreeSet<_> = offsets.iter().collect();
        assert_eq!(offsets.len(), distinct.len(), "group {id} tracks an offset twice");
        self.withheld()
    }
}
