//! Models a queue as a list of messages in publish order.

use std::rc::Rc;

use framegate_frame::Frame;

use super::Gate;
use super::jobs::{GroupUsage, TokenBucket};
use super::route::without_moves;
use crate::limits::DEATHS_MAX;
use crate::shard::ids::DETACHED;
use crate::shard::queue::Recipient;
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::ids::{ConnectionId, ConsumerId, Seq, Token};
use crate::types::job_group::JobGroup;
use crate::types::message::{Death, DeathReason, Envelope};
use crate::types::name::Name;

/// The delivery state of a message.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum MessageStatus {
    Ready,
    Leased(Lease),
    /// Not ready before this monotonic time in ms.
    Delayed(u64),
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Lease {
    pub(crate) connection: ConnectionId,
    pub(crate) consumer: ConsumerId,
    /// The monotonic time at which the lease expires.
    pub(crate) deadline_ms: Option<u64>,
    pub(crate) token: Option<Token>,
}

/// Whether a message was delivered before the last restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PriorDelivery {
    No,
    /// The broker may or may not have recorded a delivery.
    Maybe,
    Yes,
}

#[derive(Debug, Clone)]
pub(crate) struct Message {
    /// Identifies this copy across restarts.
    pub(crate) uid: u64,
    /// The broker run in which the message arrived. Each restart begins a new run.
    pub(crate) run: usize,
    /// The message's index among those that arrived in this queue during `run`.
    pub(crate) ordinal: u64,
    /// The envelope, whose attempt count is tracked separately.
    pub(crate) envelope: Rc<Envelope>,
    pub(crate) frame: Frame,
    pub(crate) attempts: u32,
    /// How often the message was settled as undeliverable.
    pub(crate) undeliverable: u32,
    /// Recipients whose protocol cannot carry the message.
    pub(super) refused_by: Vec<Recipient>,
    /// Whether the last delivery was refused. The message is then withheld from the recipients in
    /// `refused_by`.
    pub(super) skipped: bool,
    /// Whether the message survives a restart.
    pub(crate) stored: bool,
    /// When the message becomes visible in a `deliver_durable` queue.
    pub(crate) gate: Gate,
    pub(crate) status: MessageStatus,
    /// The pass in which the message arrived. Broker-generated messages can arrive at any point in it.
    pub(crate) arrival_pass: usize,
    /// Whether the broker generated the message, rather than a client.
    pub(super) from_broker: bool,
    /// The wall-clock time of the first delivery in this broker run.
    pub(crate) delivered_ms: Option<u64>,
    pub(crate) prior_delivery: PriorDelivery,
}

impl Message {
    /// Returns the envelope that a consumer must receive.
    pub(crate) fn delivered_envelope(&self) -> Envelope {
        Envelope { attempts: self.attempts, ..without_moves(&self.envelope) }
    }

    pub(crate) fn is_expired(&self, wall_ms: u64) -> bool {
        self.envelope.expires_at_ms != 0 && self.envelope.expires_at_ms <= wall_ms
    }

    pub(crate) fn lease(&self) -> Option<&Lease> {
        if let MessageStatus::Leased(lease) = &self.status { Some(lease) } else { None }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Queue {
    /// The definition with the properties in force, which include those of policies.
    pub(crate) spec: QueueSpec,
    pub(super) declared: QueueProperties,
    /// Whether a policy has ever given the queue a byte limit.
    pub(super) has_measured_sizes: bool,
    /// Distinguishes this queue from earlier ones with the same name.
    pub(crate) instance_id: u64,
    /// The messages in publish order.
    pub(crate) messages: Vec<Message>,
    /// The first sequence number of each broker run, once it has been observed.
    first_seq_by_run: Vec<Option<u64>>,
    /// The ordinal of the next message in this broker run.
    next: u64,
    /// The broker's id for the queue, once it has been observed.
    pub(crate) id: Option<u32>,
    /// When the queue may start delivering.
    pub(super) gate: Gate,
    /// The owner of an exclusive queue.
    pub(crate) owner: Option<ConnectionId>,
    pub(crate) exclusive_consumer: Option<ConsumerKey>,
    /// The single active consumer.
    pub(super) active: Option<ConsumerKey>,
    pub(super) standbys: Vec<Standby>,
    /// The monotonic time of the last use.
    pub(super) used_ms: u64,
    /// The monotonic time before which the expiry period does not start, because of a restart.
    pub(super) kept_until_ms: u64,
    /// A pass and the number of messages delivered in it.
    pub(super) pass_deliveries: (usize, u64),
    /// The token bucket of a rate-limited job queue.
    pub(super) bucket: Option<TokenBucket>,
    /// The round-robin state of job groups.
    pub(super) group_usage: GroupUsage,
}

type ConsumerKey = (ConnectionId, ConsumerId);

/// A consumer that waits to become the single active one.
#[derive(Debug, Clone)]
pub(super) struct Standby {
    priority: i32,
    consumer: ConsumerKey,
}

impl Queue {
    /// Creates an empty queue.
    pub(super) fn new(
        spec: QueueSpec,
        instance_id: u64,
        owner: Option<ConnectionId>,
        pass: usize,
        mono_ms: u64,
    ) -> Self {
        let stored = spec.durable && !spec.exclusive;
        let first_seq_by_run = vec![stored.then_some(1)];
        Self {
            declared: spec.properties.clone(),
            has_measured_sizes: false,
            spec,
            instance_id,
            messages: Vec::new(),
            first_seq_by_run,
            next: 0,
            id: None,
            gate: if stored { Gate::Logged(pass) } else { Gate::Immediate },
            owner,
            exclusive_consumer: None,
            active: None,
            standbys: Vec::new(),
            used_ms: mono_ms,
            kept_until_ms: 0,
            pass_deliveries: (0, 0),
            bucket: None,
            group_usage: GroupUsage::default(),
        }
    }

    /// Returns whether the queue survives a restart.
    pub(crate) fn is_stored(&self) -> bool {
        self.spec.durable && !self.spec.exclusive
    }

    /// Returns whether a message survives a restart in this queue.
    pub(super) fn stores(&self, envelope: &Envelope) -> bool {
        self.is_stored() && (envelope.persistent || self.declared.is_quorum())
    }

    /// Prepares an observed envelope for comparison. The payload sizes for a policy's byte limit are measured
    /// and not logged, so they are checked only through the effect of the limit.
    pub(crate) fn comparable(&self, envelope: &Envelope) -> Envelope {
        let data_bytes = if self.has_measured_sizes { 0 } else { envelope.data_bytes };
        Envelope { data_bytes, ..envelope.clone() }
    }

    /// Returns whether the queue delivers messages only once they are durable.
    pub(crate) fn is_gated(&self) -> bool {
        self.spec.properties.deliver_durable && self.is_stored()
    }

    /// Appends a message, applying its delay and the queue's TTL.
    pub(super) fn put(
        &mut self,
        uid: u64,
        mut envelope: Envelope,
        frame: Frame,
        gate: Gate,
        mono_ms: u64,
        wall_ms: u64,
    ) {
        let delay = envelope.deliver_at_ms.saturating_sub(wall_ms);
        let status = if delay > 0 { MessageStatus::Delayed(mono_ms + delay) } else { MessageStatus::Ready };
        if let Some(ttl_ms) = self.spec.properties.message_ttl_ms {
            let queue_expiry = wall_ms.max(envelope.deliver_at_ms) + ttl_ms;
            let message_expiry = envelope.expires_at_ms;
            envelope.expires_at_ms =
                if message_expiry == 0 { queue_expiry } else { message_expiry.min(queue_expiry) };
        }
        if self.declared.bytes_max.is_some() {
            envelope.data_bytes = frame.data().len() as u32;
        }
        let attempts = envelope.attempts;
        let stored = self.stores(&envelope);
        let ordinal = self.next;
        self.next += 1;
        self.messages.push(Message {
            uid,
            run: self.first_seq_by_run.len() - 1,
            ordinal,
            envelope: Rc::new(Envelope { attempts: 0, ..envelope }),
            frame,
            attempts,
            undeliverable: 0,
            refused_by: Vec::new(),
            skipped: false,
            stored,
            gate,
            status,
            arrival_pass: 0,
            from_broker: false,
            delivered_ms: None,
            prior_delivery: PriorDelivery::No,
        });
    }

    /// Appends a message that was taken out of this queue, under a new sequence number.
    pub(super) fn push_again(&mut self, message: Message) {
        let run = self.first_seq_by_run.len() - 1;
        let ordinal = self.next;
        self.next += 1;
        self.messages.push(Message { run, ordinal, undeliverable: 0, refused_by: Vec::new(), ..message });
    }

    /// Makes this a job queue, which forgets the refusals of its messages.
    pub(super) fn enable_job_order(&mut self) {
        if !std::mem::replace(&mut self.spec.properties.is_job_queue, true) {
            self.forget_refusals();
        }
    }

    pub(super) fn forget_refusals(&mut self) {
        for message in &mut self.messages {
            message.skipped = false;
            message.refused_by.clear();
        }
    }

    /// Returns whether a redeclaration is equivalent. Policies play no part, and a job queue matches its
    /// first declaration.
    pub(super) fn matches(&self, spec: &QueueSpec) -> bool {
        let mut spec = spec.clone();
        let is_job_queue = self.spec.properties.is_job_queue;
        spec.properties.is_job_queue |= is_job_queue;
        let properties = QueueProperties { is_job_queue, ..self.declared.clone() };
        QueueSpec { properties, ..self.spec.clone() } == spec
    }

    /// Returns a message's job group. Queues without priorities ignore groups.
    pub(super) fn group_of(&self, message: &Message) -> Option<JobGroup> {
        message.envelope.job_group.filter(|_| self.spec.properties.has_priorities())
    }

    /// Returns a message's effective priority. A quorum queue has two levels.
    pub(crate) fn rank(&self, message: &Message) -> i32 {
        if self.declared.is_quorum() && !self.spec.properties.has_priorities() {
            return i32::from(message.envelope.priority > Some(4) && message.attempts < 20);
        }
        self.spec.properties.rank(message.envelope.priority)
    }

    /// Returns the index of the next ungrouped message. Within the highest priority, LIFO messages go first,
    /// newest first, followed by the others, oldest first. In a job queue, age counts from the due time.
    pub(super) fn first(&self, is_eligible: impl Fn(&Message) -> bool) -> Option<usize> {
        let rank = |m: &Message| self.rank(m);
        let is_eligible = |m: &Message| self.group_of(m).is_none() && is_eligible(m);
        let eligible = |m: &&Message| is_eligible(m);
        let highest = self.messages.iter().filter(eligible).map(rank).max()?;
        let is_next = |m: &Message| is_eligible(m) && rank(m) == highest;
        let has_order = self.spec.properties.has_priorities();
        let newest = self.messages.iter().rposition(|m| m.envelope.newest_first && is_next(m));
        let has_due_time = |m: &Message| self.spec.properties.is_job_queue && m.envelope.deliver_at_ms != 0;
        let candidates = || self.messages.iter().enumerate().filter(|(_, m)| is_next(m));
        let arrived =
            candidates().find(|(_, m)| !has_due_time(m)).map(|(index, m)| (m.envelope.time_ms, index));
        let due =
            candidates().filter(|(_, m)| has_due_time(m)).map(|(index, m)| (m.envelope.deliver_at_ms, index));
        newest.filter(|_| has_order).or_else(|| due.chain(arrived).min().map(|(_, index)| index))
    }

    /// Returns whether the ready messages plus the given amounts would exceed a limit.
    pub(super) fn would_exceed_limit(&self, messages: u64, bytes: u64) -> bool {
        let ready = self.messages.iter().filter(|m| m.status == MessageStatus::Ready);
        let ready_bytes: u64 = ready.map(|m| m.frame.data().len() as u64).sum();
        self.spec.properties.length_max.is_some_and(|max| self.ready() + messages > max)
            || self.spec.properties.bytes_max.is_some_and(|max| ready_bytes + bytes > max)
    }

    /// Registers a consumer for single-active selection.
    pub(super) fn join(&mut self, priority: i32, consumer: ConsumerKey) {
        if self.spec.properties.single_active {
            match self.active {
                None => self.active = Some(consumer),
                Some(_) => self.standbys.push(Standby { priority, consumer }),
            }
        }
    }

    /// Unregisters a consumer. If it was active, the oldest standby with the highest priority takes over.
    pub(super) fn leave(&mut self, consumer: ConsumerKey) {
        self.standbys.retain(|standby| standby.consumer != consumer);
        if self.active == Some(consumer) {
            let highest = self.standbys.iter().map(|standby| standby.priority).max();
            let next = self.standbys.iter().position(|standby| Some(standby.priority) == highest);
            self.active = next.map(|index| self.standbys.remove(index).consumer);
        }
    }

    /// Returns a message's sequence number, if it is known.
    pub(crate) fn seq_of(&self, message: &Message) -> Option<u64> {
        self.first_seq_by_run[message.run].map(|base| base + message.ordinal)
    }

    /// Returns whether an unsettled delivery keeps the queue from expiring.
    pub(super) fn is_kept_by_leases(&self) -> bool {
        let mut leases = self.messages.iter().filter_map(Message::lease);
        leases.any(|lease| self.spec.properties.is_quorum() || lease.connection == DETACHED)
    }

    /// Lets a new queue begin at any sequence number.
    pub(super) fn forget_first_seq(&mut self) {
        self.first_seq_by_run = vec![None];
    }

    /// Records an observed sequence number, which determines all others from the same run.
    pub(super) fn record_seq(&mut self, index: usize, seq: Seq) -> Result<(), String> {
        let message = &self.messages[index];
        let run = message.run;
        let ordinal = message.ordinal;
        match self.seq_of(message) {
            Some(expected) if expected == seq.0 => return Ok(()),
            Some(expected) => return Err(format!("sequence number {seq}, expected {expected}")),
            None => {}
        }
        let base = seq.0.checked_sub(ordinal).ok_or(format!("sequence number {seq} is too small"))?;
        self.first_seq_by_run[run] = Some(base);
        let numbers: Vec<u64> = self.messages.iter().filter_map(|m| self.seq_of(m)).collect();
        if numbers.is_sorted_by(|a, b| a < b) {
            Ok(())
        } else {
            Err(format!("sequence numbers are out of order: {numbers:?}"))
        }
    }

    /// Replaces each `Gate::AfterEarlier` of this pass with the exact LSN that the shard waits for.
    pub(crate) fn resolve_gates(&mut self, pass: usize, gate_lsn: impl Fn(usize) -> Option<u64>) {
        for (index, message) in self.messages.iter_mut().enumerate() {
            if message.gate == Gate::AfterEarlier(pass) {
                message.gate = gate_lsn(index).map_or(Gate::Immediate, Gate::At);
            }
        }
    }

    /// Counts ready messages. Those that the broker generated in this pass are excluded, because a consumer
    /// may have been served before they arrived.
    pub(crate) fn ready_before(&self, pass: usize) -> u64 {
        let is_just_generated =
            |m: &Message| m.arrival_pass == pass && (m.from_broker || !m.envelope.deaths.is_empty());
        self.messages.iter().filter(|m| m.status == MessageStatus::Ready && !is_just_generated(m)).count()
            as u64
    }

    /// Returns the number of messages delivered in a pass.
    pub(super) fn delivered_in(&self, pass: usize) -> u64 {
        let (last_pass, count) = self.pass_deliveries;
        if last_pass == pass { count } else { 0 }
    }

    /// Counts ready messages, including those that are not visible yet.
    pub(crate) fn ready(&self) -> u64 {
        self.messages.iter().filter(|m| m.status == MessageStatus::Ready).count() as u64
    }

    pub(crate) fn unacked(&self) -> u64 {
        self.messages.iter().filter(|m| m.lease().is_some()).count() as u64
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.messages.iter().map(|m| m.frame.as_bytes().len() as u64).sum()
    }

    /// Applies a restart. A clean stop records every delivery. A crash is only guaranteed to record
    /// deliveries made at least a second before the last surviving record.
    pub(super) fn restart(&mut self, clean: bool, last_record_ms: u64, wall_ms: u64, mono_ms: u64) {
        self.messages.retain(|m| m.stored);
        self.first_seq_by_run.push(None);
        self.next = 0;
        self.exclusive_consumer = None;
        self.active = None;
        self.used_ms = mono_ms;
        self.bucket = None;
        self.kept_until_ms = self.spec.properties.expires_ms.map_or(0, |_| mono_ms + 180_000);
        self.group_usage = GroupUsage::default();
        self.standbys.clear();
        let has_priorities = self.spec.properties.has_priorities() || self.declared.is_quorum();
        self.gate = Gate::Immediate;
        for message in &mut self.messages {
            message.prior_delivery = match message.delivered_ms.take() {
                Some(delivered_ms) if clean || delivered_ms + 1000 <= last_record_ms => PriorDelivery::Yes,
                Some(_) if message.prior_delivery == PriorDelivery::No => PriorDelivery::Maybe,
                // The delivery watermark may have passed a message that was overtaken.
                None if message.prior_delivery == PriorDelivery::No
                    && (has_priorities || message.envelope.deliver_at_ms != 0) =>
                {
                    PriorDelivery::Maybe
                }
                _ => message.prior_delivery,
            };
            message.undeliverable = 0;
            message.skipped = false;
            message.refused_by.clear();
            message.gate = Gate::Immediate;
            let delay = message.envelope.deliver_at_ms.saturating_sub(wall_ms);
            message.status =
                if delay > 0 { MessageStatus::Delayed(mono_ms + delay) } else { MessageStatus::Ready };
        }
    }
}

/// Builds the envelope of a dead letter.
pub(super) fn dead_letter_envelope(
    envelope: &Envelope,
    queue: &QueueSpec,
    reason: DeathReason,
    wall_ms: u64,
) -> Option<Envelope> {
    let exchange = queue.properties.dead_letter_exchange.clone()?;
    let mut envelope = envelope.clone();
    let ttl_ms = envelope.ttl_ms.take();
    let is_same_cause = |d: &Death| d.queue == queue.name && d.reason == reason;
    let mut deaths: Vec<Death> = envelope.deaths.iter().filter(|d| !is_same_cause(d)).cloned().collect();
    let mut death = envelope.deaths.iter().find(|d| is_same_cause(d)).cloned().unwrap_or(Death {
        queue: queue.name.clone(),
        reason,
        exchange: envelope.exchange.clone(),
        keys: envelope.keys.clone(),
        count: 0,
        time_ms: wall_ms,
        ttl_ms,
    });
    death.count += 1;
    deaths.insert(0, death);
    deaths.truncate(DEATHS_MAX);
    envelope.deaths = deaths;
    envelope.exchange = exchange;
    if let Some(key) = &queue.properties.dead_letter_key {
        envelope.keys = smallvec::smallvec![key.clone()];
    }
    envelope.expires_at_ms = 0;
    envelope.deliver_at_ms = 0;
    envelope.attempts = 0;
    envelope.dedup = None;
    envelope.data_bytes = 0;
    Some(envelope)
}

/// Returns whether a dead letter may enter a queue. Re-entering without a rejection or a move in between is a
/// cycle, except for one lap of an undeliverable message.
pub(super) fn can_dead_letter_to(envelope: &Envelope, queue: &Name) -> bool {
    let deaths = &envelope.deaths;
    let rejected = |d: &Death| d.reason == DeathReason::Rejected;
    let undeliverable = |d: &Death| d.reason == DeathReason::Undeliverable;
    match deaths.iter().position(|d| d.queue == *queue) {
        Some(_) if undeliverable(&deaths[0]) && deaths[0].count > 1 => false,
        Some(index) => deaths[..=index].iter().any(rejected) || deaths[1..=index].iter().any(undeliverable),
        None => true,
    }
}
