//! The delivery state of one queue.
//!
//! A *skipped* message is ready, but hidden from each *recipient* (a consumer, or the pulls of a connection)
//! whose protocol cannot carry it.

mod dead_letters;
mod held;
mod reveal;
mod sent;

use std::collections::BTreeMap;
use std::sync::Arc;

use framegate_storage::Lsn;

use super::activity::Activity;
use super::dead_letter::SavedRoute;
use super::dead_letter_retry::DeadLetterRetries;
use super::ready::Ready;
use super::skipped::{Recipient, Skipped};
use crate::limits::{NOTICE_MS, UNDELIVERABLE_MAX, WORK_BATCH_MAX};
use crate::record::SeqSet;
use crate::shard::context::Context;
use crate::shard::ids::{IdMap, is_volatile};
use crate::shard::log::ShardLog;
use crate::shard::timers::{Deadline, Timer};
use crate::state::{DeliveryAttrs, QueueState, TimeIndex};
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::message::DeathReason;
use crate::types::properties::Overflow;

/// Tracks which of a queue's messages can be delivered, and in what order.
///
/// Each message is *ready*, *leased* to a consumer, or *withheld* because it is delayed or about to be
/// dead-lettered. A consumer group has a `Queue` for these counts, but tracks its delivery order itself.
#[derive(Debug)]
pub(crate) struct Queue {
    id: QueueId,
    /// The connection that owns an exclusive queue.
    owner: Option<ConnectionId>,
    /// The LSN of the record that defines the queue. Nothing is delivered until that record is durable. Zero
    /// for a volatile queue and for one that was recovered at startup.
    definition_lsn: Lsn,
    /// The first topology version that contains the queue.
    first_topology_version: u64,
    ready: Ready,
    /// The highest sequence number that may be delivered, or `u64::MAX` if delivery does not wait for
    /// durability.
    visible_up_to: u64,
    /// Messages up to this one may have been delivered before the restart.
    delivered_before_restart: u64,
    leased: u64,
    /// The leases whose messages have been removed. They keep their share of the consumer's window until they end.
    empty_leases: u32,
    withheld: u64,
    /// The number of purged messages that have yet to be removed from the `QueueState`.
    pending_purge: u64,
    /// Delayed messages by monotonic deadline.
    delayed: TimeIndex,
    delay_deadline: Deadline,
    may_expire: bool,
    expiry_deadline: Deadline,
    /// The first message with a TTL of zero that has not been offered to consumers yet, or `u64::MAX`.
    first_zero_ttl_seq: u64,
    /// The queue is deleted after being unused for this long.
    pub(crate) unused_ms_max: Option<u64>,
    last_used_ms: u64,
    unused_deadline: Deadline,
    /// How often each message was settled as undeliverable.
    undeliverable: BTreeMap<u64, u32>,
    /// Messages that are skipped for the consumers whose protocol cannot carry them.
    skipped: Option<Box<Skipped>>,
    /// Messages to dead-letter once their bodies have been read.
    awaiting_body: BTreeMap<u64, DeathReason>,
    /// The routes of at-most-once dead letters that wait for their bodies or have outlived their queue.
    saved_routes: IdMap<u64, Arc<SavedRoute>>,
    /// Dead letters that a target has not accepted yet.
    retries: Option<Box<DeadLetterRetries>>,
    pub(crate) activity: Activity,
    /// Whether the queue is in the dirty list of `Queues`.
    pub(super) is_dirty: bool,
    /// Whether the queue is in the overfull list of `Queues`.
    pub(super) is_overfull: bool,
}

impl Queue {
    /// Creates the delivery state for a queue or consumer group that is defined in `log`.
    pub(crate) fn new(id: QueueId, definition_lsn: Lsn, log: &ShardLog) -> Self {
        let state = log.queue(id);
        let properties = log.properties(id);
        let first = state.map_or(0, |state| state.slots.first());
        Self {
            id,
            owner: None,
            definition_lsn,
            first_topology_version: 0,
            ready: Ready::new(first, state.is_some_and(QueueState::has_priorities)),
            visible_up_to: u64::MAX,
            delivered_before_restart: state.map_or(0, |state| state.delivered),
            leased: 0,
            empty_leases: 0,
            withheld: 0,
            pending_purge: 0,
            delayed: TimeIndex::default(),
            delay_deadline: Deadline::default(),
            may_expire: false,
            expiry_deadline: Deadline::default(),
            first_zero_ttl_seq: u64::MAX,
            unused_ms_max: properties.and_then(|p| p.expires_ms),
            last_used_ms: 0,
            unused_deadline: Deadline::default(),
            undeliverable: BTreeMap::new(),
            skipped: None,
            awaiting_body: BTreeMap::new(),
            saved_routes: IdMap::default(),
            retries: None,
            activity: Activity::default(),
            is_dirty: false,
            is_overfull: false,
        }
    }

    /// Sets the owner of a newly declared queue, and the first topology `version` that contains it.
    pub(crate) fn with_declaration(
        mut self,
        owner: Option<ConnectionId>,
        version: u64,
        log: &ShardLog,
    ) -> Self {
        self.owner = owner;
        self.first_topology_version = version;
        if let Some(state) = log.queue(self.id) {
            self.start(state);
        }
        self
    }

    /// Starts delivery at the first stored message. In a `deliver_durable` queue, later messages are held
    /// back until they are durable.
    pub(super) fn start(&mut self, state: &QueueState) {
        self.ready.start_at(state.slots.first());
        if !is_volatile(self.id) && state.spec.properties.deliver_durable {
            self.visible_up_to = state.slots.next().saturating_sub(1);
        }
    }

    pub(crate) fn id(&self) -> QueueId {
        self.id
    }

    pub(crate) fn owner(&self) -> Option<ConnectionId> {
        self.owner
    }

    pub(super) fn definition_lsn(&self) -> Lsn {
        self.definition_lsn
    }

    /// Returns whether the queue is part of this version of the topology.
    pub(super) fn existed_in(&self, topology_version: u64) -> bool {
        self.first_topology_version <= topology_version
    }

    pub(crate) fn ready(&self) -> &Ready {
        &self.ready
    }

    pub(crate) fn visible_up_to(&self) -> u64 {
        self.visible_up_to
    }

    /// Returns whether messages are held back until they are durable.
    pub(super) fn is_gated(&self) -> bool {
        self.visible_up_to != u64::MAX
    }

    pub(super) fn set_visible_up_to(&mut self, seq: u64) {
        self.visible_up_to = seq;
    }

    /// Returns whether a message may have been delivered before the restart.
    pub(crate) fn was_delivered(&self, seq: u64) -> bool {
        seq <= self.delivered_before_restart
    }

    pub(crate) fn leased(&self) -> u64 {
        self.leased
    }

    pub(crate) fn withheld(&self) -> u64 {
        self.withheld
    }

    /// Returns the number of stored messages that are not ready.
    pub(crate) fn unavailable(&self) -> u64 {
        self.leased.saturating_sub(self.empty_leases.into()) + self.withheld + self.pending_purge
    }

    pub(crate) fn add_lease(&mut self) {
        self.leased += 1;
    }

    pub(crate) fn end_leases(&mut self, count: u64) {
        self.leased -= count;
    }

    /// Like [`withdraw`](Self::withdraw), for a stored message in any state. A lease outlasts the message.
    pub(crate) fn revoke(&mut self, state: &QueueState, seq: Seq) {
        let attrs = state.delivery_attrs(seq);
        if self.ready.is_ready(seq.0, attrs)
            || self.ready.is_delayed(seq.0)
            || self.awaiting_body.contains_key(&seq.0)
        {
            self.withdraw(seq.0, attrs);
        } else if self.parked(seq).next() != Some(seq) {
            self.empty_leases += 1;
        }
    }

    /// Follows [`end_leases`](Self::end_leases), for those of `seqs` that were [revoked](Self::revoke).
    #[inline]
    pub(crate) fn end_empty_leases(&mut self, seqs: impl Iterator<Item = u64>, log: &ShardLog) {
        if self.empty_leases > 0 {
            let ended = seqs.filter(|seq| !log.contains(self.id, *seq)).count();
            self.empty_leases = self.empty_leases.saturating_sub(ended as u32);
        }
    }

    /// Restores the lease of a locked job at startup. Must be called in ascending order of `seq`.
    pub(crate) fn restore_lease(&mut self, state: &QueueState, seq: u64) {
        self.ready.exclude(state, seq);
        self.add_lease();
    }

    pub(crate) fn withhold(&mut self, count: u64) {
        self.withheld += count;
    }

    pub(crate) fn end_withholding(&mut self, count: u64) {
        self.withheld -= count;
    }

    /// Resets the counts of a consumer group that moves to another offset.
    pub(crate) fn reset(&mut self) {
        self.undeliverable.clear();
        self.leased = 0;
        self.withheld = 0;
    }

    pub(super) fn add_ready(&mut self, seq: u64, attrs: DeliveryAttrs) {
        self.ready.insert(seq, attrs);
    }

    pub(super) fn ensure_lanes(&mut self, state: &QueueState) {
        self.ready.ensure_lanes(state);
    }

    /// Returns the next message outside any job group, and adds the number of index entries examined to
    /// `scanned`.
    pub(super) fn peek(&mut self, state: &QueueState, scanned: &mut u64) -> Option<u64> {
        let start = self.ready.cursor();
        let next = self.ready.next(state, self.visible_up_to);
        *scanned += next.map_or(1, |next| self.ready.scan_length(start, next));
        next
    }

    /// Returns messages in the order in which their bodies will be needed.
    pub(super) fn upcoming<'a>(&'a self, state: &'a QueueState) -> impl Iterator<Item = u64> {
        self.awaiting_body.keys().copied().chain(self.ready.upcoming(state))
    }

    /// Removes the next message from the delivery order.
    pub(crate) fn take(&mut self, seq: u64, attrs: DeliveryAttrs) {
        self.ready.take(seq, attrs);
    }

    /// Removes a ready message from any position in the delivery order.
    pub(crate) fn remove_ready(&mut self, seq: u64, attrs: DeliveryAttrs) {
        self.ready.remove(seq, attrs);
    }

    /// Removes a message that is not leased, whether it is ready or withheld.
    pub(super) fn withdraw(&mut self, seq: u64, attrs: DeliveryAttrs) {
        let withheld =
            u64::from(self.ready.is_delayed(seq)) + u64::from(self.awaiting_body.remove(&seq).is_some());
        self.withheld = self.withheld.saturating_sub(withheld);
        self.ready.remove(seq, attrs);
    }

    pub(super) fn requeue(&mut self, state: &QueueState, seqs: &SeqSet) {
        for seq in seqs.iter().filter(|seq| state.slots.get(seq.0).is_some()) {
            self.ready.put_back(seq.0, state.delivery_attrs(seq));
        }
    }

    /// Clears the refusals and retry state of a message that is being removed.
    pub(crate) fn forget_message(&mut self, seq: u64) {
        if !self.undeliverable.is_empty() {
            self.undeliverable.remove(&seq);
        }
        if !self.saved_routes.is_empty() {
            self.take_route(Seq(seq));
        }
        if let Some(skipped) = &mut self.skipped {
            skipped.remove(seq);
        }
        if let Some(retries) = &mut self.retries {
            self.withheld -= u64::from(retries.remove(seq));
        }
    }

    /// Returns whether the next message depends on who receives it.
    pub(crate) fn is_selective(&self) -> bool {
        self.ready.job_groups().is_some() || self.ready.has_hidden() || self.ready.has_passed_over()
    }

    /// Applies a new priority mode. Skipped messages are offered again, because their index is sorted by the
    /// old mode.
    pub(crate) fn reorder(&mut self, state: &QueueState) {
        self.ready = self.ready.reordered(state);
        self.skipped = None;
    }

    /// Adapts to a byte limit that a policy added or lifted. Skipped messages are offered again, because
    /// their index holds the old sizes.
    pub(crate) fn recount_bytes(&mut self, state: &QueueState) {
        self.ready.recount_bytes(state);
        self.skipped = None;
    }

    /// Accounts for the measured size of a message whose attributes were `old`.
    pub(crate) fn on_resized(&mut self, state: &QueueState, seq: Seq, old: DeliveryAttrs) {
        let bytes = state.delivery_attrs(seq).bytes;
        if bytes != old.bytes {
            self.ready.resize(seq.0, old, bytes);
            self.skipped = None;
        }
    }

    /// Changes the period after which an unused queue is deleted. A new period starts now.
    pub(crate) fn set_unused_limit(&mut self, unused_ms_max: Option<u64>, ctx: &mut Context) {
        if self.unused_ms_max != unused_ms_max {
            self.unused_ms_max = unused_ms_max;
            self.unused_deadline = Deadline::default();
            self.touch(ctx);
        }
    }

    pub(crate) fn enable_job_groups(&mut self) {
        self.ready.job_groups_mut();
    }

    /// Makes the next read-ahead start with a message, if it is in a job group or behind passed-over ones.
    pub(crate) fn prioritize_read(&mut self, seq: u64, attrs: DeliveryAttrs) {
        self.ready.set_read_from(seq);
        if attrs.group.is_some() {
            self.ready.job_groups_mut().set_read_first(seq);
        }
    }

    /// Returns whether a new message would be delivered next, and no queue setting could delay or drop it.
    pub(crate) fn allows_direct_delivery(&mut self, state: &QueueState, log: &ShardLog) -> bool {
        let properties = state.properties();
        let can_deliver = !self.is_gated() && log.is_started() && self.definition_lsn <= log.durable_lsn();
        let has_default_rules = !state.has_delivery_attrs() && !state.is_limited() && !properties.is_quorum();
        let has_ttl = self.may_expire || properties.message_ttl_ms.is_some();
        can_deliver
            && has_default_rules
            && !has_ttl
            && !self.ready.has_hidden()
            && self.ready.next(state, u64::MAX).is_none()
    }

    /// Removes all ready messages from the delivery order and returns them. They are excluded from the ready
    /// count immediately, although the caller deletes them from `state` in batches.
    pub(crate) fn begin_purge(&mut self, state: &QueueState) -> Option<SeqSet> {
        let seqs = Some(self.ready.all(state)).filter(|seqs| !seqs.is_empty())?;
        self.ready.clear(state.slots.next());
        self.pending_purge += state.count.saturating_sub(self.unavailable());
        Some(seqs)
    }

    pub(crate) fn on_purged(&mut self, count: u64) {
        self.pending_purge = self.pending_purge.saturating_sub(count);
    }

    pub(crate) fn is_purging(&self) -> bool {
        self.pending_purge > 0
    }

    /// Returns whether the queue would exceed its limits with these additional messages and bytes.
    pub(super) fn exceeds_limit(&self, state: &QueueState, mut messages: u64, mut bytes: u64) -> bool {
        let properties = state.properties();
        // Dead letters that await a retry count too, so that a stuck target slows publishers down.
        if let Some(retries) = self.retries.as_ref().filter(|_| properties.overflow != Overflow::DropHead) {
            messages += retries.count();
            bytes += retries.bytes();
        }
        properties
            .length_max
            .is_some_and(|max| state.count.saturating_sub(self.unavailable()) + messages > max)
            || properties.bytes_max.is_some_and(|max| self.ready.bytes() + bytes > max)
    }

    /// Removes messages from the head until the queue is within its limits, at most one batch per call.
    pub(crate) fn take_excess(&mut self, state: &QueueState) -> Vec<Seq> {
        let properties = state.properties();
        let ready = state.count.saturating_sub(self.unavailable());
        let excess = properties.length_max.map_or(0, |max| ready.saturating_sub(max));
        let bytes_max = properties.bytes_max.unwrap_or(u64::MAX);
        let mut seqs = Vec::new();
        while seqs.len() < WORK_BATCH_MAX && ((seqs.len() as u64) < excess || self.ready.bytes() > bytes_max)
        {
            self.reveal_skipped(None, &|_| false, 1);
            let next = self.ready.next(state, u64::MAX);
            let Some(seq) = next.or_else(|| self.ready.job_groups()?.next(u64::MAX, |_| true)) else { break };
            self.ready.take(seq, state.delivery_attrs(Seq(seq)));
            seqs.push(Seq(seq));
        }
        self.conceal_skipped();
        seqs
    }

    /// Withholds a message until the monotonic time `due_ms`.
    pub(crate) fn delay(&mut self, seq: u64, attrs: DeliveryAttrs, due_ms: u64, ctx: &mut Context) {
        self.ready.delay(seq, attrs);
        self.withheld += 1;
        self.delayed.insert((due_ms, seq));
        self.arm_delay_timer(ctx);
    }

    fn arm_delay_timer(&mut self, ctx: &mut Context) {
        if let Some((due_ms, _)) = self.delayed.first() {
            self.delay_deadline.arm(due_ms, Timer::Delayed(self.id), &mut ctx.timers);
        }
    }

    /// Releases one delayed message per timer, for fairness between queues. Returns whether one was due.
    pub(super) fn release_delayed(&mut self, log: &ShardLog, ctx: &mut Context) -> bool {
        if !self.delay_deadline.take_due(ctx.now.mono_ms) {
            return false;
        }
        let due = self.delayed.first().filter(|(due_ms, _)| *due_ms <= ctx.now.mono_ms);
        if let Some(entry) = due {
            self.delayed.remove(entry);
        }
        self.arm_delay_timer(ctx);
        // The message may have been withdrawn in the meantime.
        let Some((_, seq)) = due.filter(|(_, seq)| self.ready.is_delayed(*seq)) else { return false };
        self.withheld = self.withheld.saturating_sub(1);
        if log.contains(self.id, seq) {
            self.ready.release_delayed(seq, log.delivery_attrs(self.id, Seq(seq)));
        }
        true
    }

    /// Returns whether the queue has held a message with a TTL.
    pub(crate) fn may_expire(&self) -> bool {
        self.may_expire
    }

    pub(super) fn enable_expiry(&mut self) {
        self.may_expire = true;
    }

    /// Gives a message with a TTL of zero one chance to be delivered, until `end_dispatch`.
    pub(super) fn allow_immediate_delivery(&mut self, seq: u64) {
        self.first_zero_ttl_seq = self.first_zero_ttl_seq.min(seq);
    }

    /// Cleans up after a dispatch: hides the skipped messages again, and lets undelivered messages with a TTL
    /// of zero expire.
    pub(crate) fn end_dispatch(&mut self) {
        self.conceal_skipped();
        self.ready.set_read_from(0);
        self.first_zero_ttl_seq = u64::MAX;
    }

    pub(super) fn has_expired(&self, state: &QueueState, seq: u64, now_ms: u64) -> bool {
        if !self.may_expire {
            return false;
        }
        let expires_ms = state.times(Seq(seq)).expires_at_ms;
        expires_ms != 0
            && (expires_ms < now_ms || (expires_ms == now_ms && seq < self.first_zero_ttl_seq))
            && !self.is_sent_by_session(state, seq)
    }

    /// Schedules a dispatch for the broker time `expires_ms`, unless that is zero.
    pub(crate) fn arm_expiry_timer(&mut self, expires_ms: u64, ctx: &mut Context) {
        if expires_ms != 0 {
            self.expiry_deadline.arm(ctx.to_monotonic(expires_ms), Timer::Expire(self.id), &mut ctx.timers);
        }
    }

    /// Disarms the expiry timer if it is due. Returns `false` if the timer that fired was superseded.
    pub(super) fn take_expiry_deadline(&mut self, ctx: &Context) -> bool {
        self.expiry_deadline.take_due(ctx.now.mono_ms)
    }

    /// Records a use of the queue, which postpones its expiry.
    pub(super) fn touch(&mut self, ctx: &mut Context) {
        self.activity.start(ctx);
        if let Some(unused_ms) = self.unused_ms_max {
            self.last_used_ms = self.last_used_ms.max(ctx.served().mono_ms);
            let due_ms = self.last_used_ms.saturating_add(unused_ms);
            self.unused_deadline.arm(due_ms, Timer::Unused(self.id), &mut ctx.timers);
        }
    }

    /// Postpones the queue's expiry for a consumer that may not have noticed the end of its connection.
    pub(crate) fn expect_late_return(&mut self, ctx: &Context) {
        if self.unused_ms_max.is_some() {
            self.last_used_ms = ctx.served().mono_ms + NOTICE_MS;
        }
    }

    /// Handles [`Timer::Unused`]. Returns `true` if the queue has been unused for its expiry period.
    /// Otherwise sets the timer again.
    pub(crate) fn poll_unused(&mut self, ctx: &mut Context) -> bool {
        let Some(unused_ms) = self.unused_ms_max else { return false };
        self.unused_deadline = Deadline::default();
        let due_ms = self.last_used_ms.saturating_add(unused_ms);
        if due_ms > ctx.served().mono_ms {
            self.unused_deadline.arm(due_ms, Timer::Unused(self.id), &mut ctx.timers);
        }
        due_ms <= ctx.served().mono_ms
    }

    /// Counts an undeliverable attempt. Returns whether the message should be offered again.
    pub(crate) fn retry_undeliverable(&mut self, seq: u64, is_last_attempt: bool) -> bool {
        let attempts = self.undeliverable.entry(seq).or_default();
        *attempts += 1;
        let retry = *attempts < UNDELIVERABLE_MAX && !is_last_attempt;
        if !retry {
            self.undeliverable.remove(&seq);
        }
        retry
    }

    /// Records that the protocol of `recipient` cannot carry these messages.
    pub(crate) fn refuse(&mut self, state: &QueueState, seqs: &SeqSet, recipient: Recipient) {
        let skipped = self.skipped.get_or_insert_default();
        for seq in seqs.iter().filter(|seq| state.slots.get(seq.0).is_some()) {
            skipped.refuse(seq.0, recipient, state.delivery_attrs(seq), state.times(seq).expires_at_ms);
        }
    }

    /// Makes messages ready again, but only for the recipients that have not refused them.
    pub(super) fn requeue_skipped(&mut self, state: &QueueState, seqs: &SeqSet) {
        for seq in seqs.iter().filter(|seq| state.slots.get(seq.0).is_some()) {
            if !self.skipped.as_mut().is_some_and(|skipped| skipped.hide(&mut self.ready, seq.0)) {
                self.ready.put_back(seq.0, state.delivery_attrs(seq));
            }
        }
    }

    pub(super) fn skipped_bytes(&self) -> u64 {
        self.skipped.as_ref().map_or(0, |skipped| skipped.memory_bytes())
    }

    pub(crate) fn has_skipped(&self) -> bool {
        self.skipped.is_some()
    }

    /// Undoes `reveal_skipped` for the messages that were not delivered.
    fn conceal_skipped(&mut self) {
        if let Some(skipped) = &mut self.skipped {
            skipped.conceal(&mut self.ready);
        }
    }

    /// Takes expired skipped messages, which would never reach the head of the queue.
    pub(crate) fn take_expired_skipped(&mut self, ctx: &mut Context) -> Vec<Seq> {
        self.skipped.take_if(|skipped| skipped.is_empty());
        let Some(skipped) = &mut self.skipped else { return Vec::new() };
        let expired = std::iter::from_fn(|| skipped.pop_expired(&mut self.ready, ctx.now.wall_ms));
        let expired = expired.take(WORK_BATCH_MAX).map(Seq).collect();
        if let Some(expires_ms) = skipped.next_expiry() {
            self.arm_expiry_timer(expires_ms, ctx);
        }
        expired
    }
}

#[cfg(test)]
impl Queue {
    pub(crate) fn has_undeliverable_counts(&self) -> bool {
        !self.undeliverable.is_empty()
    }

    /// Panics unless every message is in exactly one state and the counters agree.
    pub(crate) fn check_invariants(&self, state: &QueueState, leases: &std::collections::BTreeSet<u64>) {
        let id = self.id;
        let mut not_ready = 0;
        let mut ready_bytes = 0;
        for (seq, _) in state.slots.iter() {
            let attrs = state.delivery_attrs(Seq(seq));
            let is_ready = self.ready.is_ready(seq, attrs);
            ready_bytes += if is_ready { u64::from(attrs.bytes) } else { 0 };
            not_ready += u64::from(!is_ready);
            let states = [is_ready, leases.contains(&seq), self.awaiting_body.contains_key(&seq)];
            assert!(states.into_iter().filter(|s| *s).count() <= 1, "{seq} of {id} is in several states");
        }
        let leased = self.leased - u64::from(self.empty_leases);
        assert_eq!(leased + self.withheld, not_ready, "messages not ready in {id}");
        assert_eq!(self.ready.bytes(), ready_bytes, "ready bytes in {id}");
        assert!(self.ready.upcoming(state).all(|seq| state.slots.get(seq).is_some()), "stale order in {id}");
        let properties = state.properties();
        if properties.overflow == Overflow::DropHead
            && properties.length_max.is_some_and(|max| state.count - not_ready > max)
        {
            assert!(self.is_overfull, "{id} exceeds its limit but is not scheduled for trimming");
        }
    }
}
