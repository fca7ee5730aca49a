//! The message index of a queue, with one fixed-size slot per message. Bodies stay in the log or the cache.

use std::collections::HashMap;

use framegate_storage::{BodyRef, Pos};

use super::annotations::AnnotationTable;
use super::envelopes::Envelopes;
use super::pages::{Pages, Vacant};
use crate::limits::QUORUM_FAILURES_MAX;
use crate::record::{Body, Extras, reason_code, reason_from_code};
use crate::types::annotations::Annotations;
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::ids::{QueueId, Seq};
use crate::types::internal::QueueRole;
use crate::types::job_group::JobGroup;
use crate::types::message::{DeathReason, Envelope, Keys, clone_keys};
use crate::types::name::Name;
use crate::types::policy::Selection;

/// The maximum number of distinct routes (an exchange with its routing keys) that a queue interns. Messages
/// with further routes store a full envelope.
const ROUTES_MAX: usize = 4096;
/// The number of routes that an empty queue keeps. Each of many sessions may see ever new keys.
const IDLE_ROUTES_MAX: usize = 32;
/// The memory that an empty queue keeps for slots, which is enough for 16. It counts towards the index, and no
/// consumer can free it.
const IDLE_SLOT_BYTES_MAX: u64 = 640;

/// The block position of a body that exists only in memory.
pub(crate) const NO_BLOCK: u64 = u64::MAX - 1;

/// The 32-byte index entry of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slot {
    /// Block that holds the body, `OPEN_BLOCK` or `NO_BLOCK`.
    pub(crate) block: u64,
    /// When the broker accepted the message.
    pub(crate) time_ms: u64,
    /// Offset of the frame in the block.
    pub(crate) offset: u32,
    /// The frame length, or 0 for a vacant slot.
    pub(crate) len: u32,
    /// An index into the queue's routes, unless a full envelope is stored.
    route: u16,
    /// The measured payload size plus one, as a 24-bit little-endian number, or 0. It is not stored.
    payload: [u8; 3],
    /// Failed deliveries that were recorded.
    pub(crate) attempts: u16,
    flags: u8,
}

const PERSISTENT: u8 = 1;
const TRANSIENT: u8 = 2;
const FULL_ENVELOPE: u8 = 4;
/// The message was delivered, and has returned without a failed attempt. This flag is not stored.
const RELEASED: u8 = 8;
/// The flags above these bits hold the code of the reason for which the message is parked, or zero.
const FLAG_BITS: u32 = 4;
/// The largest measured payload size. For such a message, the frame length is close enough.
const PAYLOAD_BYTES_MAX: u32 = (1 << 24) - 1;

impl Slot {
    /// Returns whether the message is absent from the log, in which case its ack is not logged either.
    pub(crate) fn is_transient(&self) -> bool {
        self.flags & TRANSIENT != 0
    }

    pub(crate) fn was_released(&self) -> bool {
        self.flags & RELEASED != 0
    }

    /// Returns why the message is a dead letter, if it waits in its queue for a target.
    pub(crate) fn parked_reason(&self) -> Option<DeathReason> {
        Some(self.flags >> FLAG_BITS).filter(|code| *code != 0).and_then(|code| reason_from_code(code).ok())
    }

    fn payload_bytes(&self) -> Option<u32> {
        let [low, middle, high] = self.payload;
        let bytes = u32::from_le_bytes([low, middle, high, 0]);
        if bytes == PAYLOAD_BYTES_MAX { Some(self.len) } else { bytes.checked_sub(1) }
    }

    /// Returns the size of the frame without its payload, or 0 if that has not been measured.
    fn attribute_bytes(&self) -> u64 {
        self.payload_bytes().map_or(0, |bytes| u64::from(self.len.saturating_sub(bytes)))
    }

    fn set_payload_bytes(&mut self, bytes: u32) {
        let [payload @ .., _] = bytes.saturating_add(1).min(PAYLOAD_BYTES_MAX).to_le_bytes();
        self.payload = payload;
    }

    /// Returns the location of the body if it can be read from the store.
    pub(crate) fn body(&self) -> Option<BodyRef> {
        let is_stored = self.block < NO_BLOCK;
        is_stored.then_some(BodyRef { block: Pos(self.block), offset: self.offset, len: self.len })
    }
}

impl Vacant for Slot {
    fn vacant() -> Self {
        Self {
            block: NO_BLOCK,
            time_ms: 0,
            offset: 0,
            len: 0,
            route: 0,
            payload: [0; 3],
            attempts: 0,
            flags: 0,
        }
    }

    fn is_vacant(&self) -> bool {
        self.len == 0
    }
}

/// A message's delivery and expiry times in Unix milliseconds. Zero means unset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Times {
    pub(crate) deliver_at_ms: u64,
    pub(crate) expires_at_ms: u64,
}

impl Times {
    pub(crate) fn of(envelope: &Envelope) -> Self {
        Self { deliver_at_ms: envelope.deliver_at_ms, expires_at_ms: envelope.expires_at_ms }
    }

    fn from_extras(extras: &Extras) -> Self {
        Self { deliver_at_ms: extras.deliver_at_ms, expires_at_ms: extras.expires_at_ms }
    }
}

/// The attributes of a message that affect its delivery order and the queue's byte limit. All have their
/// default values in a FIFO queue without a byte limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct DeliveryAttrs {
    /// The effective priority.
    pub(crate) priority: i32,
    /// The size counted against the queue's byte limit.
    pub(crate) bytes: u32,
    /// Whether the message goes to the front of its priority level.
    pub(crate) newest_first: bool,
    /// The job group. Groups are served round-robin, after ungrouped messages.
    pub(crate) group: Option<JobGroup>,
    /// When a delayed or retried message of a job queue is due, or 0 if it was due on arrival.
    pub(crate) due_ms: u64,
}

/// Returns whether a quorum queue delivers a message before the normal ones. `attempts` are those with which it was
/// enqueued, so a poison message that was moved to the back does not overtake again.
fn is_high_priority(priority: Option<i32>, attempts: u32) -> bool {
    const NORMAL_PRIORITY_MAX: i32 = 4;
    priority.is_some_and(|priority| priority > NORMAL_PRIORITY_MAX) && attempts < QUORUM_FAILURES_MAX
}

/// The index of each route in [`QueueState::routes`], apart from the first.
#[derive(Debug, Clone, Default)]
pub(super) struct RouteIds(HashMap<(Name, Keys), u16>);

/// A queue's definition and message index.
#[derive(Debug, Clone)]
pub(crate) struct QueueState {
    pub(crate) id: QueueId,
    pub(crate) vhost: Name,
    /// The queue as it was declared. See [`properties`](Self::properties) for what is in force.
    pub(crate) spec: QueueSpec,
    pub(crate) role: QueueRole,
    /// The queue's policies and the properties that result from them. They are not stored.
    pub(super) policy: Option<Box<(Selection, QueueProperties)>>,
    pub(crate) slots: Pages<Slot>,
    pub(crate) count: u64,
    /// The total frame size of the messages.
    pub(crate) bytes: u64,
    /// The part of `bytes` that is known not to be payload.
    pub(super) attribute_bytes: u64,
    /// The sequence number that replay expects next.
    pub(crate) next_logged: u64,
    /// The highest sequence number that may have been delivered.
    pub(crate) delivered: u64,
    pub(super) routes: Vec<(Name, Keys)>,
    /// Boxed, because most queues have only one route.
    pub(super) route_ids: Option<Box<RouteIds>>,
    pub(super) envelopes: Envelopes,
    pub(super) annotations: AnnotationTable,
    /// Whether the queue has ever held a reply copy. Other queues need not look for one.
    pub(super) has_reply_copies: bool,
    /// Whether the queue has ever parked a message. A start need not scan other queues.
    pub(super) has_parked: bool,
    /// Whether a consumer has ever released a message. Deliveries from other queues need not look for the flag.
    pub(super) has_released: bool,
    /// Whether a quorum queue has ever held a message of high priority. Until then, it is a cheaper FIFO queue.
    pub(super) has_high_priority: bool,
}

impl QueueState {
    pub(crate) fn new(id: QueueId, vhost: Name, spec: QueueSpec) -> Self {
        Self {
            id,
            vhost,
            role: QueueRole::of(&spec.name),
            spec,
            policy: None,
            slots: Pages::starting_at(1),
            count: 0,
            bytes: 0,
            attribute_bytes: 0,
            next_logged: 1,
            delivered: 0,
            routes: Vec::new(),
            route_ids: None,
            envelopes: Envelopes::default(),
            annotations: AnnotationTable::default(),
            has_reply_copies: false,
            has_parked: false,
            has_released: false,
            has_high_priority: false,
        }
    }

    /// Returns the properties in force: the declared ones, combined with the queue's policies.
    pub(crate) fn properties(&self) -> &QueueProperties {
        self.policy.as_ref().map_or(&self.spec.properties, |policy| &policy.1)
    }

    pub(crate) fn set_policy(&mut self, selection: Option<Selection>) {
        self.policy = selection.map(|selection| {
            let properties = selection.queue_properties(&self.spec.properties);
            Box::new((selection, properties))
        });
    }

    pub(super) fn set_spec(&mut self, spec: QueueSpec) {
        self.spec = spec;
        let selection = self.policy.take().map(|policy| policy.0);
        self.set_policy(selection);
    }

    /// Starts numbering messages after `number`.
    pub(super) fn begin_after(&mut self, number: u64) {
        self.slots.skip_to(number + 1);
        self.next_logged = number + 1;
    }

    /// Adds a message. It is transient unless `logged` is set.
    pub(super) fn enqueue(
        &mut self,
        seq: Seq,
        envelope: &Envelope,
        body: Body,
        payload_bytes: Option<u32>,
        block: u64,
        logged: bool,
    ) {
        let (block, offset) = match body {
            Body::InBlock { offset, .. } => (block, offset),
            Body::At(at) => (at.block.0, at.offset),
            Body::Memory { .. } => (NO_BLOCK, 0),
        };
        let mut flags = if envelope.persistent { PERSISTENT } else { 0 };
        if !logged {
            flags |= TRANSIENT;
        }
        let attempts = u16::try_from(envelope.attempts).unwrap_or(u16::MAX);
        let time_ms = envelope.time_ms;
        let len = body.len();
        let route = self.store_envelope(envelope, seq, &mut flags);
        let mut slot = Slot { block, time_ms, offset, len, route, payload: [0; 3], attempts, flags };
        if let Some(bytes) = payload_bytes {
            slot.set_payload_bytes(bytes);
            self.attribute_bytes += slot.attribute_bytes();
        }
        self.slots.put(seq.0, slot);
        self.count += 1;
        self.bytes += u64::from(len);
        if logged {
            self.next_logged = seq.0 + 1;
        }
    }

    /// Interns the route of a plain envelope and returns its index. Other envelopes are stored in full.
    fn store_envelope(&mut self, envelope: &Envelope, seq: Seq, flags: &mut u8) -> u16 {
        let plain = envelope.priority.is_none()
            && !envelope.newest_first
            && envelope.job_group.is_none()
            && envelope.deliver_at_ms == 0
            && envelope.expires_at_ms == 0
            && envelope.dedup.is_none()
            && envelope.publisher.is_none()
            && envelope.data_bytes == 0
            && envelope.deaths.is_empty();
        // Try the newest route first, since consecutive messages usually share one.
        let last = self.routes.len().wrapping_sub(1);
        let same = |r: &(Name, Keys)| r.0 == envelope.exchange && r.1 == envelope.keys;
        if plain && self.routes.last().is_some_and(same) {
            return last as u16;
        }
        if plain {
            // Many queues only ever see one route, so the first needs no table.
            if self.routes.is_empty() {
                self.routes = vec![(envelope.exchange.clone(), envelope.keys.clone())];
            }
            if same(&self.routes[0]) {
                return 0;
            }
            let key = (envelope.exchange.clone(), envelope.keys.clone());
            let RouteIds(ids) = &mut **self.route_ids.get_or_insert_default();
            if let Some(route) = ids.get(&key) {
                return *route;
            }
            if self.routes.len() < ROUTES_MAX {
                let route = self.routes.len() as u16;
                self.routes.push(key.clone());
                ids.insert(key, route);
                return route;
            }
        }
        *flags |= FULL_ENVELOPE;
        self.has_high_priority |=
            is_high_priority(envelope.priority, envelope.attempts) && self.is_client_quorum();
        self.has_reply_copies |= envelope.reply_topic().is_some();
        self.envelopes.insert(seq.0, envelope, &self.spec.name);
        0
    }

    /// Returns the topic of a message that entered a queue only because it may be a reply.
    #[inline]
    pub(crate) fn reply_topic(&self, seq: Seq) -> Option<Name> {
        if !self.has_reply_copies {
            return None;
        }
        self.envelope(seq)?.reply_topic().cloned()
    }

    /// Rebuilds a message's envelope.
    #[inline]
    pub(crate) fn envelope(&self, seq: Seq) -> Option<Envelope> {
        let slot = self.slots.get(seq.0)?;
        if slot.flags & FULL_ENVELOPE != 0 {
            let mut envelope = self.envelopes.get(seq.0, &self.spec.name)?;
            envelope.attempts = slot.attempts.into();
            envelope.annotations = self.annotations(seq).cloned();
            return Some(envelope);
        }
        let (exchange, keys) = self.routes.get(slot.route as usize)?;
        Some(Envelope {
            exchange: exchange.clone(),
            keys: clone_keys(keys),
            persistent: slot.flags & PERSISTENT != 0,
            time_ms: slot.time_ms,
            attempts: slot.attempts.into(),
            annotations: self.annotations(seq).cloned(),
            ..Envelope::default()
        })
    }

    #[inline]
    pub(crate) fn annotations(&self, seq: Seq) -> Option<&Annotations> {
        self.annotations.get(seq.0)
    }

    pub(crate) fn index_bytes(&self) -> u64 {
        self.slots.stored_bytes() + self.envelopes.stored_bytes() + self.annotations.stored_bytes()
    }

    /// Returns whether the queue has a length or byte limit.
    pub(crate) fn is_limited(&self) -> bool {
        self.properties().length_max.is_some() || self.properties().bytes_max.is_some()
    }

    /// Returns whether this is a quorum queue of a client. The broker's own queues keep a strict order.
    pub(crate) fn is_client_quorum(&self) -> bool {
        self.role == QueueRole::Client && self.spec.properties.is_quorum()
    }

    /// Returns whether the priorities in [`DeliveryAttrs`] can differ.
    pub(crate) fn has_priorities(&self) -> bool {
        self.spec.properties.has_priorities() || self.has_high_priority
    }

    /// Returns whether messages can have a non-default [`DeliveryAttrs`].
    pub(crate) fn has_delivery_attrs(&self) -> bool {
        self.has_priorities() || self.properties().bytes_max.is_some()
    }

    pub(crate) fn delivery_attrs(&self, seq: Seq) -> DeliveryAttrs {
        if !self.has_delivery_attrs() {
            return DeliveryAttrs::default();
        }
        let slot = self.slots.get(seq.0);
        let extras = slot.filter(|s| s.flags & FULL_ENVELOPE != 0).and_then(|_| self.envelopes.extras(seq.0));
        let bytes = match extras.as_ref().map_or(0, |e| e.data_bytes) {
            0 => slot.and_then(Slot::payload_bytes).unwrap_or(0),
            recorded => recorded,
        };
        if !self.spec.properties.has_priorities() {
            // The first message of high priority must not change the attributes of the waiting ones.
            let bytes = if self.properties().bytes_max.is_some() { bytes } else { 0 };
            let is_high =
                self.has_high_priority && extras.is_some_and(|e| is_high_priority(e.priority, e.attempts));
            return DeliveryAttrs { priority: is_high.into(), bytes, ..DeliveryAttrs::default() };
        }
        let priority = self.spec.properties.rank(extras.as_ref().and_then(|e| e.priority));
        DeliveryAttrs {
            priority,
            bytes,
            newest_first: extras.as_ref().is_some_and(|e| e.newest_first),
            due_ms: extras
                .as_ref()
                .filter(|_| self.spec.properties.is_job_queue)
                .map_or(0, |e| e.deliver_at_ms),
            group: extras.and_then(|e| e.job_group),
        }
    }

    pub(crate) fn times(&self, seq: Seq) -> Times {
        let slot = self.slots.get(seq.0).filter(|s| s.flags & FULL_ENVELOPE != 0);
        slot.and_then(|_| self.envelopes.extras(seq.0))
            .map_or(Times::default(), |extras| Times::from_extras(&extras))
    }

    /// Iterates over the messages that have a delay or an expiry time.
    pub(crate) fn timed(&self) -> impl Iterator<Item = (Seq, Times)> {
        self.envelopes
            .iter()
            .map(|(seq, e)| (Seq(seq), Times::from_extras(&e)))
            .filter(|(_, t)| *t != Times::default())
    }

    /// Returns the total size of the payloads. A message that has not been measured counts with its whole frame.
    pub(crate) fn payload_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.attribute_bytes)
    }

    /// Returns one message's share of [`payload_bytes`](Self::payload_bytes).
    pub(crate) fn payload_bytes_of(&self, seq: u64) -> u64 {
        self.slots.get(seq).map_or(0, |slot| u64::from(slot.len) - slot.attribute_bytes())
    }

    pub(crate) fn set_payload_bytes(&mut self, seq: Seq, bytes: u32) {
        if let Some(slot) = self.slots.get_mut(seq.0) {
            self.attribute_bytes -= slot.attribute_bytes();
            slot.set_payload_bytes(bytes);
            self.attribute_bytes += slot.attribute_bytes();
        }
    }

    pub(crate) fn mark_released(&mut self, seq: Seq) {
        if let Some(slot) = self.slots.get_mut(seq.0) {
            slot.flags |= RELEASED;
            self.has_released = true;
        }
    }

    #[inline]
    pub(crate) fn was_released(&self, seq: Seq) -> bool {
        self.has_released && self.slots.get(seq.0).is_some_and(Slot::was_released)
    }

    /// Points a message at a new body, which may differ in length.
    pub(super) fn move_body(&mut self, seq: Seq, block: u64, offset: u32, len: u32) {
        if let Some(slot) = self.slots.get_mut(seq.0) {
            self.bytes = self.bytes - u64::from(slot.len) + u64::from(len);
            self.attribute_bytes -= slot.attribute_bytes();
            slot.block = block;
            slot.offset = offset;
            slot.len = len;
            self.attribute_bytes += slot.attribute_bytes();
        }
    }

    /// Removes a run of messages, ignoring missing ones.
    pub(super) fn remove_run(&mut self, first: u64, len: u64) {
        self.slots.take_range(first, first.saturating_add(len), |seq, slot| {
            self.count -= 1;
            self.bytes -= u64::from(slot.len);
            self.attribute_bytes -= slot.attribute_bytes();
            if slot.flags & FULL_ENVELOPE != 0 {
                self.envelopes.remove(seq);
            }
            self.annotations.remove(seq);
        });
        if self.count == 0 && self.routes.len() > IDLE_ROUTES_MAX {
            (self.routes, self.route_ids) = Default::default();
        }
        if self.count == 0 && self.slots.stored_bytes() > IDLE_SLOT_BYTES_MAX {
            self.slots.shrink();
        }
    }

    /// Counts a failed attempt for each stored message of a run, skipping gaps of any length.
    pub(super) fn count_attempts(&mut self, first: u64, len: u64) {
        let end = first.saturating_add(len);
        let mut seq = first;
        while seq < end {
            if let Some(slot) = self.slots.get_mut(seq) {
                slot.attempts = slot.attempts.saturating_add(1);
                seq += 1;
            } else {
                seq = self.slots.at_or_after(seq + 1).map_or(end, |(next, _)| next);
            }
        }
    }

    /// Replaces the annotations of each stored message of a run, skipping gaps of any length.
    pub(super) fn annotate(&mut self, first: u64, len: u64, annotations: &Annotations) {
        let end = first.saturating_add(len);
        let mut next = first;
        while let Some((seq, _)) = self.slots.at_or_after(next).filter(|(seq, _)| *seq < end) {
            self.annotations.insert(seq, annotations.clone());
            next = seq + 1;
        }
    }

    pub(super) fn park(&mut self, seq: Seq, reason: DeathReason) {
        if let Some(slot) = self.slots.get_mut(seq.0) {
            slot.flags = (slot.flags % (1 << FLAG_BITS)) | (reason_code(reason) << FLAG_BITS);
            self.has_parked = true;
        }
    }

    /// Iterates over the dead letters that wait for a target.
    pub(crate) fn parked(&self) -> impl Iterator<Item = (Seq, DeathReason)> {
        let slots = self.slots.iter().take_while(|_| self.has_parked);
        slots.filter_map(|(seq, slot)| Some((Seq(seq), slot.parked_reason()?)))
    }
}
