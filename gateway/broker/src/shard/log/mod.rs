//! The write-ahead log and the state that its records produce.
//!
//! Other components can read the state, but change it only by passing records to [`ShardLog`]. A record is
//! applied immediately; effects that depend on it wait until its block is durable.
//!
//! The *open block* collects records until it is closed and handed to the store. It is then *in flight* until
//! the store reports it as durable.

mod block;
mod changed_topics;
pub(crate) mod pin;
pub(crate) mod recovery;
pub(crate) mod segment_usage;
mod write;

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use framegate_storage::{Block, BlockFlags, BodyRef, Claim, Lsn, Pos, ShardStore, StoreError};

use self::block::{BodyOwners, OpenBlock, Permits};
use self::changed_topics::ChangedTopics;
use crate::limits::PASS_BYTES_MAX;
use crate::metrics::Metrics;
use crate::record::{Body, PartMap, Record, SeqSet, plan_parts, split_block};
use crate::shard::context::Context;
use crate::shard::ids::is_volatile;
use crate::shard::timers::Timer;
use crate::shared::{Permit, Shared};
use crate::state::{
    BodyOwner, DeliveryAttrs, GroupState, NO_BLOCK, OPEN_BLOCK, QueueState, State, TopicState, is_group,
};
use crate::types::annotations::Annotations;
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::internal::QueueRole;
use crate::types::name::Name;
use crate::types::policy::{Selection, TopicLimits};
use crate::types::properties::QueueProperties;
use crate::types::removal::RemovalReason;

pub(crate) use block::{frame_len, is_in_open_block, open_block_reference};

/// The log counts as idle after this long without an append.
const IDLE_MS: u64 = 1000;

/// Selects the rules for delivering and settling the messages of a [`QueueId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueKind {
    Plain,
    /// A queue in which some messages may be jobs.
    Job,
    /// The queue of a stored session, or of a shared subscription.
    Session,
    /// A consumer group, whose messages are the offsets of a topic.
    Group,
}

/// A block that the store has accepted.
pub(crate) struct ClosedBlock {
    pub(crate) pos: Pos,
    pub(crate) bytes: usize,
    /// The messages and events whose bodies can now be read from the store.
    pub(crate) bodies: BodyOwners,
}

/// A block that is not durable yet.
struct InFlight {
    first: Lsn,
    last: Lsn,
    /// The position of the block, or of its first part.
    start: Pos,
    bytes: u64,
    /// When the store received the block, if it must be synced.
    sync_started_at: Option<Instant>,
    permits: Permits,
}

/// Writes and applies records, and tracks their durability.
pub(crate) struct ShardLog {
    /// The state that survives a restart. It includes records that are not durable yet.
    logged: State,
    /// Exclusive and non-durable queues.
    volatile: State,
    store: Arc<dyn ShardStore>,
    /// Whether other nodes can read the store and take over the shard.
    is_store_shared: bool,
    /// The right to append to the store, with the LSN at which this run started.
    claim: Claim,
    shared: Arc<Shared>,
    block: OpenBlock,
    open_lsn: Lsn,
    durable_lsn: Lsn,
    last_definition_lsn: Lsn,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: u64,
    failed: bool,
    closing: bool,
    /// While the idle timer is pending, the last LSN at the time it was set.
    idle_since: Option<Lsn>,
    /// The LSN of the last `Record::Tick` that was appended because the log was idle.
    last_idle_tick: Lsn,
    pub(crate) changed_topics: ChangedTopics,
}

impl ShardLog {
    pub(crate) fn new(state: State, store: Arc<dyn ShardStore>, claim: Claim, shared: Arc<Shared>) -> Self {
        Self {
            logged: state,
            volatile: State::default(),
            is_store_shared: store.caps().shared,
            store,
            claim,
            shared,
            block: OpenBlock::default(),
            open_lsn: claim.next,
            durable_lsn: Lsn(claim.next.0 - 1),
            last_definition_lsn: Lsn(0),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            failed: false,
            closing: false,
            idle_since: None,
            last_idle_tick: Lsn(0),
            changed_topics: ChangedTopics::default(),
        }
    }

    pub(crate) fn store(&self) -> &Arc<dyn ShardStore> {
        &self.store
    }

    pub(crate) fn claim(&self) -> Claim {
        self.claim
    }

    /// Returns the state that survives a restart, including records that are not durable yet.
    pub(crate) fn logged(&self) -> &State {
        &self.logged
    }

    pub(crate) fn volatile(&self) -> &State {
        &self.volatile
    }

    fn state(&self, queue: QueueId) -> &State {
        if is_volatile(queue) { &self.volatile } else { &self.logged }
    }

    fn state_mut(&mut self, queue: QueueId) -> &mut State {
        if is_volatile(queue) { &mut self.volatile } else { &mut self.logged }
    }

    /// Returns a durable or volatile queue.
    pub(crate) fn queue(&self, queue: QueueId) -> Option<&QueueState> {
        self.state(queue).queue(queue)
    }

    pub(crate) fn queues(&self) -> impl Iterator<Item = &QueueState> {
        self.logged.queues().chain(self.volatile.queues())
    }

    pub(crate) fn kind(&self, queue: QueueId) -> QueueKind {
        if is_group(queue) {
            QueueKind::Group
        } else if self.logged.jobs.has_queue(queue) {
            QueueKind::Job
        } else if self.queue(queue).is_some_and(|state| state.role == QueueRole::Session) {
            QueueKind::Session
        } else {
            QueueKind::Plain
        }
    }

    /// Returns the properties in force, including those of policies.
    pub(crate) fn properties(&self, queue: QueueId) -> Option<&QueueProperties> {
        self.queue(queue).map(QueueState::properties)
    }

    fn group_and_topic(&self, id: QueueId) -> Option<(&GroupState, &TopicState)> {
        let group = self.logged.group(id)?;
        Some((group, self.logged.topic(group.topic)?))
    }

    /// Returns the vhost and name of a queue, or of the topic or pattern that a consumer group reads.
    pub(crate) fn source_name(&self, queue: QueueId) -> Option<(&Name, &Name)> {
        if is_group(queue) {
            return self.logged.group(queue).map(|group| (&group.vhost, &group.spec.topic));
        }
        self.queue(queue).map(|state| (&state.vhost, &state.spec.name))
    }

    /// Returns the number of messages in a queue, or of events that a consumer group has not settled.
    pub(crate) fn message_count(&self, queue: QueueId) -> u64 {
        if !is_group(queue) {
            return self.queue(queue).map_or(0, |state| state.count);
        }
        let Some((group, topic)) = self.group_and_topic(queue) else { return 0 };
        topic.entries.next().saturating_sub(group.floor()).saturating_sub(group.settled().len())
    }

    /// Returns the number of messages in all queues and topics.
    pub(crate) fn stored_messages(&self) -> u64 {
        self.queues().map(|queue| queue.count).sum::<u64>() + self.logged.all_topic_totals().events
    }

    pub(crate) fn contains(&self, queue: QueueId, seq: u64) -> bool {
        self.queue(queue).is_some_and(|state| state.slots.get(seq).is_some())
    }

    pub(crate) fn delivery_attrs(&self, queue: QueueId, seq: Seq) -> DeliveryAttrs {
        self.queue(queue).map_or(DeliveryAttrs::default(), |state| state.delivery_attrs(seq))
    }

    /// Returns where the body of a message, or of a group's unsettled event, can be read from the store.
    pub(crate) fn body_location(&self, queue: QueueId, seq: u64) -> Option<BodyRef> {
        if !is_group(queue) {
            return self.queue(queue)?.slots.get(seq)?.body();
        }
        let (group, topic) = self.group_and_topic(queue)?;
        let entry = topic.entries.get(seq).filter(|entry| entry.lsn <= self.durable_lsn.0)?;
        (group.is_unsettled(seq) && entry.block != OPEN_BLOCK).then(|| entry.body())
    }

    /// Returns whether a message or event has its body in the open block, from which it cannot be read yet.
    pub(crate) fn is_in_open_block(&self, queue: QueueId, seq: u64) -> bool {
        let block = match is_group(queue) {
            true => {
                self.group_and_topic(queue).and_then(|(_, topic)| topic.entries.get(seq).map(|e| e.block))
            }
            false => self.queue(queue).and_then(|state| state.slots.get(seq).map(|slot| slot.block)),
        };
        block == Some(OPEN_BLOCK)
    }

    /// Returns the LSN that must become durable before a message is sent to a consumer, or zero.
    ///
    /// The owner of a shared store may have been replaced without knowing it. It must not deliver a message
    /// that the new owner will never see.
    pub(crate) fn delivery_gate(&self, queue: QueueId, seq: Seq) -> Lsn {
        if !self.is_store_shared {
            return Lsn(0);
        }
        let slot = self.queue(queue).and_then(|state| state.slots.get(seq.0));
        match slot.map_or(NO_BLOCK, |slot| slot.block) {
            NO_BLOCK => Lsn(0),
            OPEN_BLOCK => self.last_lsn(),
            position => {
                let after = self.in_flight.partition_point(|block| block.start.0 <= position);
                after.checked_sub(1).map_or(Lsn(0), |index| self.in_flight[index].last)
            }
        }
    }

    /// Returns a reference by which a new record can share a message's body, even within the open block.
    pub(crate) fn body_reference(&self, queue: QueueId, seq: Seq) -> Option<Body> {
        let slot = self.queue(queue)?.slots.get(seq.0)?;
        let location = BodyRef { block: Pos(slot.block), offset: slot.offset, len: slot.len };
        (slot.block != NO_BLOCK).then_some(Body::At(location))
    }

    /// Makes `next` the sequence number of the queue's next message.
    pub(crate) fn skip_to(&mut self, queue: QueueId, next: u64) {
        if let Some(state) = self.state_mut(queue).queue_mut(queue) {
            state.slots.skip_to(next);
        }
    }

    pub(crate) fn set_queue_policy(&mut self, queue: QueueId, selection: Option<Selection>) {
        if let Some(state) = self.state_mut(queue).queue_mut(queue) {
            state.set_policy(selection);
        }
    }

    pub(crate) fn set_topic_policy(&mut self, topic: TopicId, limits: TopicLimits) {
        self.logged.set_topic_policy(topic, limits);
        self.changed_topics.push(topic);
    }

    /// Records the measured payload size of a message. It is not logged.
    pub(crate) fn set_payload_bytes(&mut self, queue: QueueId, seq: Seq, bytes: u32) {
        if let Some(state) = self.state_mut(queue).queue_mut(queue) {
            state.set_payload_bytes(seq, bytes);
        }
    }

    /// Marks messages as redelivered, without a failed attempt. It is not logged.
    pub(crate) fn mark_released(&mut self, queue: QueueId, seqs: &SeqSet) {
        if let Some(state) = self.state_mut(queue).queue_mut(queue) {
            seqs.iter().for_each(|seq| state.mark_released(seq));
        }
    }

    /// Releases unused memory of the job indexes. This does not change their content.
    pub(crate) fn compact_job_indexes(&mut self) {
        self.logged.jobs.compact();
    }

    /// Increments the failed-delivery count of each message.
    pub(crate) fn record_failed_deliveries(&mut self, queue: QueueId, seqs: &SeqSet) {
        let (logged, unlogged) = self.partition_logged(queue, seqs);
        if !logged.is_empty() {
            self.append(Record::Return { queue, seqs: logged });
        }
        if !unlogged.is_empty() {
            self.apply_unlogged(queue, Record::Return { queue, seqs: unlogged });
        }
    }

    /// Replaces the annotations of messages.
    #[cold]
    pub(crate) fn annotate(&mut self, queue: QueueId, seqs: &SeqSet, annotations: &Annotations) {
        let (logged, unlogged) = self.partition_logged(queue, seqs);
        let record = |seqs| Record::Annotate { queue, seqs, annotations: annotations.clone() };
        if !logged.is_empty() {
            self.append(record(logged));
        }
        if !unlogged.is_empty() {
            self.apply_unlogged(queue, record(unlogged));
        }
    }

    /// Removes messages from a queue and counts them under `reason`.
    pub(crate) fn remove_messages(&mut self, queue: QueueId, seqs: &SeqSet, reason: RemovalReason) {
        let (logged, unlogged) = self.partition_logged(queue, seqs);
        let before = self.message_count(queue);
        if !logged.is_empty() {
            self.append(Record::Ack { queue, seqs: logged });
        }
        if !unlogged.is_empty() {
            self.apply_unlogged(queue, Record::Ack { queue, seqs: unlogged });
        }
        self.shared.messages.count_removed(reason, before - self.message_count(queue));
    }

    /// Applies one batch of a purge whose record is already in the log.
    pub(crate) fn apply_purge(&mut self, queue: QueueId, seqs: SeqSet) {
        let before = self.message_count(queue);
        self.apply_unlogged(queue, Record::Ack { queue, seqs });
        self.shared.messages.count_removed(RemovalReason::Purged, before - self.message_count(queue));
    }

    pub(crate) fn delete_queue(&mut self, id: QueueId, reason: RemovalReason) {
        self.shared.messages.count_removed(reason, self.message_count(id));
        if is_volatile(id) {
            self.apply_unlogged(id, Record::DeleteQueue { id });
        } else {
            self.append_synced(Record::DeleteQueue { id });
        }
    }

    /// Removes a topic's events before `first`.
    pub(crate) fn truncate_topic(&mut self, topic: TopicId, first: Offset) {
        let before = self.event_count(topic);
        self.append(Record::Retain { topic, first });
        self.shared.messages.count_removed(RemovalReason::Retention, before - self.event_count(topic));
    }

    /// Removes events at a client's request, and returns how many the topic had.
    pub(crate) fn remove_events(&mut self, topic: TopicId, offsets: SeqSet) -> u64 {
        let before = self.event_count(topic);
        self.append_synced(Record::Remove { topic, offsets });
        let count = before - self.event_count(topic);
        self.shared.messages.count_removed(RemovalReason::Deleted, count);
        count
    }

    pub(crate) fn delete_topic(&mut self, id: TopicId) {
        self.shared.messages.count_removed(RemovalReason::TopicDeleted, self.event_count(id));
        self.append_synced(Record::DeleteTopic { id });
    }

    fn event_count(&self, topic: TopicId) -> u64 {
        self.logged.topic(topic).map_or(0, |topic| topic.count)
    }

    /// Splits messages into those that have log records and those that do not. Omits removed messages.
    fn partition_logged(&self, queue: QueueId, seqs: &SeqSet) -> (SeqSet, SeqSet) {
        let mut logged = SeqSet::default();
        let mut unlogged = SeqSet::default();
        let state = self.queue(queue);
        for seq in seqs.iter() {
            let Some(slot) = state.and_then(|state| state.slots.get(seq.0)) else { continue };
            // A job has records even if its message is transient.
            if !is_volatile(queue) && (!slot.is_transient() || self.logged.jobs.has_job_or_lock(queue, seq.0))
            {
                logged.push(seq);
            } else {
                unlogged.push(seq);
            }
        }
        (logged, unlogged)
    }

    /// Returns the LSN of the newest record, which may be in the open block.
    pub(crate) fn last_lsn(&self) -> Lsn {
        Lsn(self.open_lsn.0 + u64::from(self.open_records()) - 1)
    }

    /// Returns the LSN of this run's newest record that defines, changes or deletes an object or a plugin's key.
    pub(crate) fn last_definition_lsn(&self) -> Lsn {
        self.last_definition_lsn
    }

    /// Returns the LSN at which the open block starts.
    pub(crate) fn open_lsn(&self) -> Lsn {
        self.open_lsn
    }

    pub(crate) fn durable_lsn(&self) -> Lsn {
        self.durable_lsn
    }

    /// Returns whether the first record since startup, `Start`, is durable. Nothing is delivered before that,
    /// because a crash could otherwise reuse sequence numbers that clients have seen.
    pub(crate) fn is_started(&self) -> bool {
        self.durable_lsn >= self.claim.next
    }

    pub(crate) fn open_records(&self) -> u32 {
        self.block.encoder.count()
    }

    pub(crate) fn open_bytes(&self) -> usize {
        self.block.encoder.len()
    }

    /// Returns the size of all records that are not durable yet.
    pub(crate) fn pending_bytes(&self) -> u64 {
        self.in_flight_bytes + self.open_bytes() as u64
    }

    pub(crate) fn blocks_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns whether further work should wait for the next pass.
    pub(crate) fn is_pass_full(&self) -> bool {
        self.open_bytes() >= PASS_BYTES_MAX
    }

    /// Makes the store sync the open block, if it has records.
    pub(crate) fn request_sync(&mut self) {
        self.block.sync |= self.open_records() > 0;
    }

    /// Holds a permit until the open block is durable, if any record was appended after `since`.
    pub(crate) fn hold_permit(&mut self, permit: Option<Permit>, since: Lsn) {
        if self.last_lsn() != since {
            self.block.permits.extend(permit);
        }
    }

    /// Returns whether the open block has records and the store can accept another block.
    pub(crate) fn should_close_block(&self) -> bool {
        self.is_writable() && self.open_records() > 0 && self.in_flight.len() < self.store.caps().pipelining
    }

    /// Hands the open block to the store, in parts if it exceeds `bytes_max`.
    pub(crate) fn close_block(
        &mut self,
        bytes_max: usize,
        ctx: &mut Context,
    ) -> Result<ClosedBlock, StoreError> {
        let plan = (self.open_bytes() > bytes_max).then(|| self.plan_split(bytes_max));
        let flags = BlockFlags { clean_shutdown: self.closing };
        let block = self.block.seal(self.open_lsn, ctx.now.wall_ms, flags);
        let first = block.first;
        let last = block.last();
        let bytes = block.len();
        let sync_started_at = block.sync.then(Instant::now);
        let mut parts = PartMap::default();
        let pos = match plan {
            Some(plan) => self.append_parts(block, &plan, &mut parts)?,
            None => self.store.append(&self.claim, block)?,
        };

        let bodies = mem::take(&mut self.block.bodies);
        for &owner in &bodies {
            let state = match owner {
                BodyOwner::Queue(queue, _) => self.state_mut(queue),
                BodyOwner::Topic(..) | BodyOwner::Value(_) => &mut self.logged,
            };
            state.set_block(owner, |offset| parts.locate(offset).unwrap_or((pos, offset)));
        }
        let permits = mem::take(&mut self.block.permits);
        let start = parts.locate(0).map_or(pos, |(start, _)| start);
        self.in_flight.push_back(InFlight {
            first,
            last,
            start,
            bytes: bytes as u64,
            sync_started_at,
            permits,
        });
        self.in_flight_bytes += bytes as u64;
        self.open_lsn = Lsn(last.0 + 1);
        self.arm_idle_timer(last, ctx);
        Metrics::add(&self.shared.metrics.blocks, 1);
        Ok(ClosedBlock { pos, bytes, bodies })
    }

    /// Returns the byte ranges of the parts into which the open block is split.
    fn plan_split(&mut self, bytes_max: usize) -> Vec<Range<usize>> {
        let range = |owner: &BodyOwner| match owner {
            BodyOwner::Queue(queue, _) => self.state(*queue).open_body(*owner),
            BodyOwner::Topic(..) | BodyOwner::Value(_) => self.logged.open_body(*owner),
        };
        let mut bodies: Vec<_> = self.block.bodies.iter().filter_map(range).collect();
        bodies.sort_unstable_by_key(|body| body.start);
        loop {
            let plan = plan_parts(self.open_bytes(), bytes_max, &bodies);
            if plan.len() <= self.open_records() as usize {
                return plan;
            }
            // Every part needs an LSN.
            self.append(Record::Tick);
        }
    }

    /// Appends a block in parts and returns the position of the last one.
    fn append_parts(
        &self,
        block: Block,
        plan: &[Range<usize>],
        parts: &mut PartMap,
    ) -> Result<Pos, StoreError> {
        let mut pos = Pos(0);
        for (part, range) in split_block(block, plan).into_iter().zip(plan) {
            let header_bytes = part.len() - range.len();
            pos = self.store.append(&self.claim, part)?;
            parts.push(range.start, pos, header_bytes);
        }
        Ok(pos)
    }

    fn arm_idle_timer(&mut self, last: Lsn, ctx: &mut Context) {
        if last != self.last_idle_tick && self.idle_since.is_none() {
            self.idle_since = Some(last);
            ctx.schedule_after(IDLE_MS, Timer::Idle);
        }
    }

    /// Appends one more block to an idle log. Recovery can then tell corruption in the earlier blocks from an
    /// interrupted write.
    pub(crate) fn on_idle_timer(&mut self, ctx: &mut Context) {
        let last = Lsn(self.open_lsn.0 - 1);
        let is_unchanged = self.idle_since.take() == Some(last);
        if !self.is_writable() || last == self.last_idle_tick {
            return;
        }
        if is_unchanged && self.in_flight.is_empty() && self.open_records() == 0 {
            self.last_idle_tick = self.append_synced(Record::Tick);
        } else {
            self.arm_idle_timer(last, ctx);
        }
    }

    /// Records the store's progress. A split block is durable only once its last part is.
    pub(crate) fn mark_durable(&mut self, lsn: Lsn) {
        while let Some(block) = self.in_flight.pop_front_if(|block| block.last <= lsn) {
            self.in_flight_bytes -= block.bytes;
            if let Some(started_at) = block.sync_started_at {
                let now = Instant::now();
                let latencies = &self.shared.latencies;
                latencies.sync.observe(now - started_at);
                for permit in &block.permits {
                    latencies.confirm.observe(now - permit.requested_at);
                }
            }
        }
        let lsn = self.in_flight.front().map_or(lsn, |block| lsn.min(Lsn(block.first.0 - 1)));
        self.durable_lsn = self.durable_lsn.max(lsn);
    }

    /// Makes the open block the last one. It will carry the clean-shutdown flag.
    pub(crate) fn begin_close(&mut self) {
        self.closing = true;
        self.append_synced(Record::Tick);
    }

    /// Abandons all pending blocks after a fatal storage error.
    pub(crate) fn mark_failed(&mut self) {
        self.failed = true;
        self.block.permits.clear();
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing
    }

    pub(crate) fn is_writable(&self) -> bool {
        !self.failed && !self.closing
    }
}
