//! The in-memory state of queues: delivery order, delays, expiry and length limits.
//!
//! The messages themselves are in the log's state. Everything here is rebuilt from it at startup.
//!
//! A queue is *dirty* if it needs a dispatch. A *delivery mark* is a record of how far a queue has delivered,
//! from which a restart flags redeliveries.

mod activity;
mod bit_set;
mod cursors;
mod dead_letter;
mod dead_letter_retry;
pub(crate) mod death_history;
mod entry;
mod lane;
mod ready;
mod round_robin;
mod skipped;
mod volatile_ids;

use std::collections::{BTreeSet, VecDeque};
use std::mem;

use framegate_frame::Frame;
use framegate_storage::Lsn;

use self::volatile_ids::VolatileIds;
use crate::limits::PENDING_DEAD_LETTERS_MAX;
use crate::record::{Body, SeqSet};
use crate::shard::bodies::BodyCache;
use crate::shard::context::Context;
use crate::shard::ids::{IdMap, IdSet, is_volatile};
use crate::shard::log::ShardLog;
use crate::shard::timers::{Deadline, Timer};
use crate::state::{QueueState, Times};
use crate::topology::Targets;
use crate::types::error::BrokerError;
use crate::types::footprint;
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::internal::QueueRole;
pub(crate) use crate::types::internal::{DELAYED_QUEUE, JOB_ARCHIVE_QUEUE};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::properties::Overflow;

pub(crate) use dead_letter::{DeadLetter, SavedRoute};
pub(crate) use dead_letter_retry::AcceptedTargets;
pub(crate) use entry::Queue;
pub(crate) use round_robin::RoundRobin;
pub(crate) use skipped::Recipient;

/// The minimum interval between the records that log delivery progress.
const DELIVERY_MARK_INTERVAL_MS: u64 = 1000;
/// The limit for nested dispatches that try to make space in a full queue.
const DRAIN_DEPTH_MAX: u8 = 4;

/// A message that may be delivered once `gate` is durable.
struct GatedMessage {
    gate: Lsn,
    queue: QueueId,
    seq: u64,
}

/// All queues and consumer groups, and the work lists for dispatch, overflow and durability.
#[derive(Default)]
pub(crate) struct Queues {
    /// Boxed, because the table has up to twice as many slots as entries.
    queues: IdMap<QueueId, Box<Queue>>,
    volatile_ids: VolatileIds,
    /// The exclusive queues of each connection, oldest first.
    exclusive: IdMap<ConnectionId, Vec<QueueId>>,
    /// Queues to dispatch before the pass ends.
    dirty: Vec<QueueId>,
    /// Drop-head queues that exceed their limit.
    overfull: VecDeque<QueueId>,
    /// Publishes that a full queue rejected, and that have yet to be dead-lettered.
    rejected: VecDeque<DeadLetter>,
    /// The number of nested dispatches that are making space in full queues.
    drain_depth: u8,
    /// New queues whose definitions are not durable yet.
    awaiting_definition: VecDeque<(Lsn, QueueId)>,
    /// Messages of `deliver_durable` queues that are not durable yet, oldest first.
    gated: VecDeque<GatedMessage>,
    /// Queues with deliveries that the log has not recorded.
    unlogged_deliveries: BTreeSet<QueueId>,
    /// The earliest monotonic time at which delivery progress is logged again.
    next_mark_ms: u64,
    mark_deadline: Deadline,
    /// Each vhost's [`DELAYED_QUEUE`], with its due messages in order of their deadlines.
    delayed_exchanges: IdMap<QueueId, VecDeque<u64>>,
    slots_scanned: u64,
    /// The memory of each queue's arguments, and its sum.
    arguments: IdMap<QueueId, u64>,
    argument_bytes: u64,
}

impl Queues {
    pub(crate) fn get(&self, id: QueueId) -> Option<&Queue> {
        self.queues.get(&id).map(|queue| &**queue)
    }

    pub(crate) fn get_mut(&mut self, id: QueueId) -> Option<&mut Queue> {
        self.queues.get_mut(&id).map(|queue| &mut **queue)
    }

    pub(crate) fn contains(&self, id: QueueId) -> bool {
        self.queues.contains_key(&id)
    }

    pub(crate) fn ids(&self) -> Vec<QueueId> {
        self.queues.keys().copied().collect()
    }

    pub(crate) fn insert(&mut self, queue: Queue, log: &ShardLog) {
        let id = queue.id();
        if queue.definition_lsn() > log.durable_lsn() {
            self.awaiting_definition.push_back((queue.definition_lsn(), id));
        }
        if log.queue(id).is_some_and(|state| state.role == QueueRole::Delayed) {
            self.delayed_exchanges.insert(id, VecDeque::new());
        }
        if let Some(owner) = queue.owner() {
            self.exclusive.entry(owner).or_default().push(id);
        }
        self.queues.insert(id, Box::new(queue));
        self.count_arguments(id, log);
    }

    /// Counts the memory of a queue's current arguments.
    pub(crate) fn count_arguments(&mut self, id: QueueId, log: &ShardLog) {
        let bytes = log.queue(id).map_or(0, |state| footprint::of_queue(&state.spec.properties));
        self.argument_bytes = self.argument_bytes + bytes - self.arguments.insert(id, bytes).unwrap_or(0);
    }

    pub(crate) fn argument_bytes(&self) -> u64 {
        self.argument_bytes
    }

    /// Returns the memory that tracks the messages which routes and consumers have skipped.
    pub(crate) fn skipped_bytes(&self) -> u64 {
        self.queues.values().map(|queue| queue.skipped_bytes()).sum()
    }

    pub(crate) fn remove(&mut self, id: QueueId) {
        self.argument_bytes -= self.arguments.remove(&id).unwrap_or(0);
        self.unlogged_deliveries.remove(&id);
        self.delayed_exchanges.remove(&id);
        let Some(queue) = self.queues.remove(&id) else { return };
        if queue.is_gated() {
            self.gated.retain(|message| message.queue != id);
        }
        if let Some(owned) = queue.owner().and_then(|owner| self.exclusive.get_mut(&owner)) {
            owned.retain(|other| *other != id);
        }
    }

    /// Returns the exclusive queues of a closing connection. The caller deletes them.
    pub(crate) fn take_exclusive(&mut self, owner: ConnectionId) -> Vec<QueueId> {
        self.exclusive.remove(&owner).unwrap_or_default()
    }

    /// Allocates the id of a volatile queue, and returns it with the queue's first sequence number.
    pub(crate) fn allocate_volatile(&mut self, log: &ShardLog) -> Result<(QueueId, u64), BrokerError> {
        let id = self.volatile_ids.allocate(|id| self.queues.contains_key(&id))?;
        Ok((id, self.volatile_ids.first_seq(log.claim().epoch.0)))
    }

    /// Removes targets that were deleted after routing, even if a new queue has reused the id.
    pub(crate) fn remove_stale_targets(&self, targets: &mut Targets) {
        // Targets that are added from now on are current.
        let version = mem::replace(&mut targets.version, u64::MAX);
        let is_current = |id: &mut QueueId| self.get(*id).is_some_and(|queue| queue.existed_in(version));
        targets.queues.retain(is_current);
        targets.sessions.retain(is_current);
    }

    /// Returns whether a queue may deliver. Its definition must be durable, because a crash could otherwise
    /// give its id, which clients see, to another queue.
    pub(crate) fn can_deliver(&self, id: QueueId, log: &ShardLog) -> bool {
        log.is_started() && self.get(id).is_none_or(|queue| queue.definition_lsn() <= log.durable_lsn())
    }

    pub(crate) fn ready_count(&self, id: QueueId, log: &ShardLog) -> u64 {
        log.message_count(id).saturating_sub(self.get(id).map_or(0, Queue::unavailable))
    }

    /// Schedules a queue for dispatch.
    pub(crate) fn mark_dirty(&mut self, id: QueueId) {
        if let Some(queue) = self.queues.get_mut(&id)
            && !mem::replace(&mut queue.is_dirty, true)
        {
            self.dirty.push(id);
        }
    }

    pub(crate) fn mark_all_dirty(&mut self) {
        for id in self.ids() {
            self.mark_dirty(id);
        }
    }

    pub(crate) fn is_dirty(&self, id: QueueId) -> bool {
        self.get(id).is_some_and(|queue| queue.is_dirty)
    }

    /// Clears a queue's dirty flag just before it is dispatched, and returns the previous value.
    pub(crate) fn clear_dirty(&mut self, id: QueueId) -> bool {
        self.get_mut(id).is_some_and(|queue| mem::take(&mut queue.is_dirty))
    }

    pub(crate) fn take_dirty(&mut self) -> Vec<QueueId> {
        mem::take(&mut self.dirty)
    }

    /// Reuses the allocation of a list that `take_dirty` returned.
    pub(crate) fn recycle_dirty(&mut self, mut list: Vec<QueueId>) {
        list.clear();
        list.append(&mut self.dirty);
        self.dirty = list;
    }

    pub(crate) fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Makes the given queues dispatch in this order relative to each other.
    pub(crate) fn reorder_dirty(&mut self, order: impl Iterator<Item = QueueId>) {
        let mut positions = IdMap::default();
        for (position, id) in order.enumerate() {
            positions.entry(id).or_insert(position);
        }
        self.dirty.sort_by_key(|id| positions.get(id));
    }

    /// Adds a message that was just stored to the delivery order.
    pub(crate) fn on_enqueued(
        &mut self,
        state: &QueueState,
        seq: Seq,
        times: Times,
        log: &ShardLog,
        ctx: &mut Context,
    ) {
        let id = state.id;
        let is_delayed = times != Times::default() && self.schedule(state, seq, times, ctx);
        let Some(queue) = self.queues.get_mut(&id) else { return };
        queue.activity.count_published(ctx);
        if !is_delayed && state.has_delivery_attrs() {
            queue.add_ready(seq.0, state.delivery_attrs(seq));
        }
        queue.ensure_lanes(state);
        if times.expires_at_ms != 0 && times.expires_at_ms <= ctx.now.wall_ms {
            queue.allow_immediate_delivery(seq.0);
        }
        if queue.is_gated() {
            // A transient message waits for the records before it, to preserve the publish order.
            let gate = log.last_lsn();
            if gate <= log.durable_lsn() && self.gated.is_empty() {
                queue.set_visible_up_to(seq.0);
            } else {
                self.gated.push_back(GatedMessage { gate, queue: id, seq: seq.0 });
            }
        }
        if !mem::replace(&mut queue.is_dirty, true) {
            self.dirty.push(id);
        }
        if state.is_limited() {
            self.check_overflow(id, log);
        }
    }

    /// Applies a message's delay and expiry time. Returns `true` if the message is not ready yet.
    fn schedule(&mut self, state: &QueueState, seq: Seq, times: Times, ctx: &mut Context) -> bool {
        let id = state.id;
        let is_delayed = times.deliver_at_ms > ctx.now.wall_ms;
        let due_ms = ctx.to_monotonic(times.deliver_at_ms);
        if self.is_delayed_exchange(id) {
            if is_delayed {
                ctx.timers.add(due_ms, Timer::DelayedExchange(id, seq.0));
            } else {
                self.mark_due(id, seq.0);
            }
            return true;
        }
        let Some(queue) = self.get_mut(id) else { return is_delayed };
        if is_delayed {
            queue.delay(seq.0, state.delivery_attrs(seq), due_ms, ctx);
        }
        if times.expires_at_ms != 0 {
            queue.enable_expiry();
            self.mark_dirty(id);
        }
        is_delayed
    }

    /// Rebuilds the delivery order and the timers of all stored messages. Locked jobs are left out.
    pub(crate) fn recover(&mut self, log: &ShardLog, ctx: &mut Context) {
        let states = || log.logged().queues();
        for state in states() {
            if let Some(queue) = self.get_mut(state.id) {
                queue.start(state);
                queue.expect_late_return(ctx);
                queue.touch(ctx);
            }
        }
        let mut timed: Vec<_> =
            states().flat_map(|state| state.timed().map(move |(seq, times)| (state, seq, times))).collect();
        // The sort is stable, so messages that are due at the same time keep their order.
        timed.sort_by_key(|(_, _, times)| times.deliver_at_ms);
        let mut not_ready: IdSet<_> = log.logged().jobs.locks().map(|(message, _)| message).collect();
        for (state, seq, mut times) in timed {
            if not_ready.contains(&(state.id, seq.0)) {
                // A locked job has been delivered, so its delay is over.
                times.deliver_at_ms = 0;
            }
            if self.schedule(state, seq, times, ctx) {
                not_ready.insert((state.id, seq.0));
            }
        }
        for state in states().filter(|state| state.has_delivery_attrs()) {
            let Some(queue) = self.get_mut(state.id) else { continue };
            for (seq, _) in state.slots.iter().filter(|(seq, _)| !not_ready.contains(&(state.id, *seq))) {
                queue.add_ready(seq, state.delivery_attrs(Seq(seq)));
            }
        }
    }

    /// Allows delivery for the queues and messages that were waiting for `lsn` to be durable.
    pub(crate) fn release_up_to(&mut self, lsn: Lsn) {
        while let Some((_, id)) = self.awaiting_definition.pop_front_if(|(gate, _)| *gate <= lsn) {
            self.mark_dirty(id);
        }
        while let Some(message) = self.gated.pop_front_if(|message| message.gate <= lsn) {
            if let Some(queue) = self.get_mut(message.queue) {
                queue.set_visible_up_to(message.seq);
            }
            self.mark_dirty(message.queue);
        }
    }

    /// Returns the next message to deliver, and moves the expired messages ahead of it to `expired`, at most
    /// `max` per call.
    pub(crate) fn next_unexpired(
        &mut self,
        state: &QueueState,
        now_ms: u64,
        expired: &mut Vec<Seq>,
        max: usize,
    ) -> Option<u64> {
        let queue = self.queues.get_mut(&state.id)?;
        loop {
            let seq = queue.peek(state, &mut self.slots_scanned)?;
            if !queue.has_expired(state, seq, now_ms) {
                return Some(seq);
            }
            if expired.len() + queue.pending_dead_letters() >= max {
                // If nothing expired, the queue is waiting for a body read, whose completion marks it dirty.
                if !expired.is_empty() {
                    self.mark_dirty(state.id);
                }
                return None;
            }
            queue.take(seq, state.delivery_attrs(Seq(seq)));
            expired.push(Seq(seq));
        }
    }

    /// Starts reading the bodies that a queue needs next. Returns `false` if there is nothing to read.
    pub(crate) fn read_ahead(&mut self, id: QueueId, bodies: &mut BodyCache, log: &ShardLog) -> bool {
        const SCAN_MAX: usize = 4096;
        if bodies.is_loading(id) {
            return true;
        }
        if let Some(due) = self.delayed_exchanges.get(&id) {
            return bodies.read(id, due.iter().copied().take(SCAN_MAX), log);
        }
        let (Some(queue), Some(state)) = (self.queues.get(&id), log.queue(id)) else { return false };
        bodies.read(id, queue.upcoming(state).take(SCAN_MAX).inspect(|_| self.slots_scanned += 1), log)
    }

    /// Returns how many slots have been examined since startup to find the next messages.
    pub(crate) fn slots_scanned(&self) -> u64 {
        self.slots_scanned
    }

    /// Makes messages ready again at their original positions.
    pub(crate) fn requeue(&mut self, id: QueueId, seqs: &SeqSet, log: &ShardLog) {
        if let (Some(queue), Some(state)) = (self.get_mut(id), log.queue(id)) {
            queue.requeue(state, seqs);
        }
        self.on_ready(id, log);
    }

    /// Like `requeue`, but only for the recipients that have not refused the messages.
    pub(crate) fn requeue_skipped(&mut self, id: QueueId, seqs: &SeqSet, log: &ShardLog) {
        if let (Some(queue), Some(state)) = (self.get_mut(id), log.queue(id)) {
            queue.requeue_skipped(state, seqs);
        }
        self.on_ready(id, log);
    }

    fn on_ready(&mut self, id: QueueId, log: &ShardLog) {
        self.check_overflow(id, log);
        self.mark_dirty(id);
    }

    /// Takes a message that is not leased out of the delivery order, before it is moved or removed.
    pub(crate) fn withdraw(&mut self, id: QueueId, seq: Seq, log: &ShardLog) {
        let Some(queue) = self.get_mut(id) else { return };
        queue.withdraw(seq.0, log.delivery_attrs(id, seq));
        if queue.may_expire() {
            // The new head may have expired.
            self.mark_dirty(id);
        }
    }

    /// Forgets which messages of a queue a recipient refused.
    pub(crate) fn forget_recipient(&mut self, id: QueueId, recipient: Recipient) {
        if self.get_mut(id).is_some_and(|queue| queue.forget_recipient(recipient)) {
            self.mark_dirty(id);
        }
    }

    /// Records a use of the queue, which postpones its expiry.
    pub(crate) fn touch(&mut self, id: QueueId, ctx: &mut Context) {
        if let Some(queue) = self.get_mut(id) {
            queue.touch(ctx);
        }
    }

    pub(crate) fn count_acked(&mut self, id: QueueId, count: u64, ctx: &Context) {
        if let Some(queue) = self.get_mut(id) {
            queue.activity.count_acked(count, ctx);
        }
    }

    pub(crate) fn on_delay_timer(&mut self, id: QueueId, log: &ShardLog, ctx: &mut Context) {
        if self.get_mut(id).is_some_and(|queue| queue.release_delayed(log, ctx)) {
            self.on_ready(id, log);
        }
    }

    pub(crate) fn on_expiry_timer(&mut self, id: QueueId, ctx: &Context) {
        if self.get_mut(id).is_some_and(|queue| queue.take_expiry_deadline(ctx)) {
            self.mark_dirty(id);
        }
    }

    /// Returns whether a queue would exceed its limits with these additional messages and bytes.
    pub(crate) fn exceeds_limit(&self, id: QueueId, messages: u64, bytes: u64, log: &ShardLog) -> bool {
        self.get(id)
            .zip(log.queue(id))
            .is_some_and(|(queue, state)| queue.exceeds_limit(state, messages, bytes))
    }

    /// Schedules a drop-head queue for trimming if it exceeds its limits.
    pub(crate) fn check_overflow(&mut self, id: QueueId, log: &ShardLog) {
        if let Some(state) = log.queue(id).filter(|state| state.is_limited())
            && state.properties().overflow == Overflow::DropHead
            && let Some(queue) = self.queues.get_mut(&id)
            && queue.exceeds_limit(state, 0, 0)
            && !mem::replace(&mut queue.is_overfull, true)
        {
            self.overfull.push_back(id);
        }
    }

    pub(crate) fn pop_overfull(&mut self) -> Option<QueueId> {
        let id = self.overfull.pop_front()?;
        if let Some(queue) = self.get_mut(id) {
            queue.is_overfull = false;
        }
        Some(id)
    }

    /// Keeps a rejected publish for dead-lettering once the current request is complete.
    pub(crate) fn push_rejected(
        &mut self,
        state: &QueueState,
        envelope: &Envelope,
        frame: &Frame,
        body: Option<Body>,
        now_ms: u64,
    ) {
        if self.rejected.len() < PENDING_DEAD_LETTERS_MAX {
            self.rejected.extend(DeadLetter::rejected(state, envelope, frame, body, now_ms));
        }
    }

    pub(crate) fn pop_rejected(&mut self) -> Option<DeadLetter> {
        self.rejected.pop_front()
    }

    /// Returns whether a queue still has to be trimmed, or a rejected publish dead-lettered.
    pub(crate) fn has_pending_overflow(&self) -> bool {
        !self.overfull.is_empty() || !self.rejected.is_empty()
    }

    /// Enters a dispatch that makes space in a full queue. Returns `false` if too many are nested already,
    /// which happens when expired messages are dead-lettered into other full queues.
    pub(crate) fn begin_drain(&mut self) -> bool {
        let allowed = self.drain_depth < DRAIN_DEPTH_MAX;
        self.drain_depth += u8::from(allowed);
        allowed
    }

    pub(crate) fn end_drain(&mut self) {
        self.drain_depth -= 1;
    }

    /// Notes that a queue's delivery progress must be logged, so that a restart can flag redeliveries.
    pub(crate) fn note_delivery(&mut self, id: QueueId) {
        if !is_volatile(id) {
            self.unlogged_deliveries.insert(id);
        }
    }

    /// Returns whether delivery progress should be logged now. Otherwise schedules a timer if necessary.
    pub(crate) fn poll_delivery_marks(&mut self, ctx: &mut Context) -> bool {
        if self.unlogged_deliveries.is_empty() {
            return false;
        }
        if ctx.now.mono_ms < self.next_mark_ms {
            self.mark_deadline.arm(self.next_mark_ms, Timer::DeliveryMarks, &mut ctx.timers);
            return false;
        }
        self.mark_deadline = Deadline::default();
        self.next_mark_ms = ctx.now.mono_ms + DELIVERY_MARK_INTERVAL_MS;
        true
    }

    /// Takes the queues that need a delivery mark.
    pub(crate) fn take_unmarked(&mut self) -> BTreeSet<QueueId> {
        mem::take(&mut self.unlogged_deliveries)
    }

    /// Returns whether `id` is a [`DELAYED_QUEUE`].
    pub(crate) fn is_delayed_exchange(&self, id: QueueId) -> bool {
        self.delayed_exchanges.contains_key(&id)
    }

    pub(crate) fn delayed_exchange_queue(&self, vhost: &Name, log: &ShardLog) -> Option<QueueId> {
        self.delayed_exchanges
            .keys()
            .copied()
            .find(|id| log.queue(*id).is_some_and(|state| state.vhost == *vhost))
    }

    /// Schedules a message in a [`DELAYED_QUEUE`] for routing.
    pub(crate) fn mark_due(&mut self, id: QueueId, seq: u64) {
        if let Some(due) = self.delayed_exchanges.get_mut(&id) {
            due.push_back(seq);
            self.mark_dirty(id);
        }
    }

    /// Returns the next message of a `DELAYED_QUEUE` that is due for routing.
    pub(crate) fn peek_due(&self, id: QueueId) -> Option<u64> {
        self.delayed_exchanges.get(&id)?.front().copied()
    }

    /// Dispatches the `DELAYED_QUEUE`s that still have due messages.
    pub(crate) fn retry_due(&mut self) {
        let waiting = self.delayed_exchanges.iter().filter(|(_, due)| !due.is_empty());
        for id in waiting.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.mark_dirty(id);
        }
    }

    pub(crate) fn pop_due(&mut self, id: QueueId) -> Option<u64> {
        self.delayed_exchanges.get_mut(&id)?.pop_front()
    }
}

#[cfg(test)]
impl Queues {
    pub(crate) fn limit_volatile_ids(&mut self, count: u32) {
        self.volatile_ids = VolatileIds::new(count);
    }

    /// Returns the LSN that a message is waiting for.
    pub(crate) fn gate_of(&self, id: QueueId, seq: u64) -> Option<Lsn> {
        self.gated
            .iter()
            .find(|message| (message.queue, message.seq) == (id, seq))
            .map(|message| message.gate)
    }
}
