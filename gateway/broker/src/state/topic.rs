//! The event index of a topic. Bodies stay in the log.

use framegate_storage::{BodyRef, Lsn, Pos};

use super::envelopes::Envelopes;
use super::pages::{Pages, Vacant};
use super::runs::RangeSet;
use super::table::GENERATION_STEP;
use crate::limits::Limits;
use crate::record::SeqSet;
use crate::types::dead_letter_store::DeadLetter;
use crate::types::definition::TopicSpec;
use crate::types::ids::{Offset, TopicId};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::policy::TopicLimits;

/// A topic's memory outside its `TopicState`: its entries in the table, the name index, the routing topology
/// and the retention schedule, and the reference counts of its state and its name.
const OVERHEAD_BYTES: usize = 208;
/// The memory of one range of removed or resent offsets.
const RANGE_BYTES: usize = 32;

/// The 32-byte index entry of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TopicEntry {
    /// The event's LSN, or 0 for a vacant entry.
    pub(crate) lsn: u64,
    /// Block that holds the body.
    pub(crate) block: u64,
    /// When the broker accepted the event.
    pub(crate) time_ms: u64,
    /// Offset of the frame in the block.
    pub(crate) offset: u32,
    /// Length of the frame.
    pub(crate) len: u32,
}

impl TopicEntry {
    pub(crate) fn body(&self) -> BodyRef {
        BodyRef { block: Pos(self.block), offset: self.offset, len: self.len }
    }
}

impl Vacant for TopicEntry {
    fn vacant() -> Self {
        Self { lsn: 0, block: 0, time_ms: 0, offset: 0, len: 0 }
    }

    fn is_vacant(&self) -> bool {
        self.lsn == 0
    }
}

/// Limits on the events of a topic. `u64::MAX` is no limit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetentionLimits {
    age_ms: u64,
    bytes: u64,
    count: u64,
}

impl RetentionLimits {
    pub(crate) fn is_too_old(self, entry: &TopicEntry, now_ms: u64) -> bool {
        entry.time_ms < now_ms.saturating_sub(self.age_ms)
    }

    pub(crate) fn is_too_large(self, bytes: u64, count: u64) -> bool {
        bytes > self.bytes || count > self.count
    }
}

/// A topic's definition and event index.
#[derive(Debug, Clone)]
pub(crate) struct TopicState {
    pub(crate) id: TopicId,
    pub(crate) vhost: Name,
    pub(crate) spec: TopicSpec,
    /// A client declared the topic explicitly. Journal format 1 did not record this.
    pub(crate) declared: bool,
    /// The limits of the topic's policies. They are not stored.
    pub(crate) policy: TopicLimits,
    /// The retained events by offset. The offsets in `removed` are vacant.
    pub(crate) entries: Pages<TopicEntry>,
    /// Number of events kept.
    pub(crate) count: u64,
    /// Frame bytes kept.
    pub(crate) bytes: u64,
    /// The LSN of the newest event removed by retention.
    pub(crate) trimmed_to: Lsn,
    /// The LSN of the record that removed it, or 0 if that preceded the loaded snapshot.
    pub(crate) trimmed_at: Lsn,
    /// The time of that event, or 0 if its removal preceded the loaded snapshot.
    pub(crate) trimmed_ms: u64,
    /// The number of events that clients have removed since the topic was created.
    pub(crate) deleted: u64,
    /// The offsets that clients have removed, above the newest one that retention has removed.
    pub(super) removed: Option<Box<RangeSet>>,
    /// The offsets of the dead letters that were resent to one group, which no other reader may see.
    pub(super) resent: Option<Box<RangeSet>>,
    pub(super) envelopes: Envelopes,
}

impl TopicState {
    pub(crate) fn new(id: TopicId, vhost: Name, spec: TopicSpec) -> Self {
        let entries = Pages::starting_at(0);
        Self {
            id,
            vhost,
            spec,
            declared: false,
            policy: TopicLimits::default(),
            entries,
            count: 0,
            bytes: 0,
            trimmed_to: Lsn(0),
            trimmed_at: Lsn(0),
            trimmed_ms: 0,
            deleted: 0,
            removed: None,
            resent: None,
            envelopes: Envelopes::default(),
        }
    }

    /// Returns the age limit in force.
    pub(crate) fn age_ms_max(&self, defaults: &Limits) -> u64 {
        self.policy.age_ms_max(&self.spec).unwrap_or(defaults.topic_age_ms_max)
    }

    /// Returns the size limit in force.
    pub(crate) fn bytes_max(&self, defaults: &Limits) -> u64 {
        self.policy.bytes_max(&self.spec).unwrap_or(defaults.topic_bytes_max)
    }

    /// Returns the limits in force, which apply to the events that no group is owed.
    pub(crate) fn retention(&self, defaults: &Limits) -> RetentionLimits {
        RetentionLimits {
            age_ms: self.age_ms_max(defaults),
            bytes: self.bytes_max(defaults),
            ..self.own_retention()
        }
    }

    /// Returns the limits that were set on the topic or by a policy. Only they remove events that a group is owed.
    pub(crate) fn own_retention(&self) -> RetentionLimits {
        RetentionLimits {
            age_ms: self.policy.age_ms_max(&self.spec).unwrap_or(u64::MAX),
            bytes: self.policy.bytes_max(&self.spec).unwrap_or(u64::MAX),
            count: self.policy.count_max.unwrap_or(u64::MAX),
        }
    }

    /// Returns whether the default limits would remove the first event at or after `offset` if no group were owed it.
    pub(crate) fn is_beyond_defaults(&self, offset: u64, defaults: &Limits, now_ms: u64) -> bool {
        let Some((offset, entry)) = self.entries.at_or_after(offset) else { return false };
        let is_oldest = self.entries.at_or_after(0).is_some_and(|(oldest, _)| oldest == offset);
        let exceeds = |limits: RetentionLimits| {
            limits.is_too_old(entry, now_ms) || (is_oldest && limits.is_too_large(self.bytes, self.count))
        };
        exceeds(self.retention(defaults)) && !exceeds(self.own_retention())
    }

    /// Whether the topic was created on first use. Only a declaration can set a retention limit.
    pub(crate) fn is_implicit(&self) -> bool {
        !self.declared && self.spec.age_ms_max.is_none() && self.spec.bytes_max.is_none()
    }

    /// Whether the topic is implicit and has never had an event, so that deleting it loses nothing.
    pub(crate) fn is_blank(&self) -> bool {
        self.is_implicit() && self.appended() == 0
    }

    /// Returns the memory of the topic and its event index, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        let fixed = size_of::<Self>() + OVERHEAD_BYTES + self.spec.name.len().next_multiple_of(16);
        let ranges: usize = self.removed.iter().chain(&self.resent).map(|set| set.run_count()).sum();
        (fixed + ranges * RANGE_BYTES) as u64 + self.entries.stored_bytes() + self.envelopes.stored_bytes()
    }

    /// Whether the topic exceeds its size limit or its count limit.
    pub(crate) fn is_too_large(&self, defaults: &Limits) -> bool {
        self.retention(defaults).is_too_large(self.bytes, self.count)
    }

    /// Returns the number of events that were appended since the topic was created.
    pub(crate) fn appended(&self) -> u64 {
        self.entries.next() % GENERATION_STEP
    }

    /// Appends an event. Its envelope is stored only if `envelope()` could not otherwise rebuild it.
    pub(super) fn append(&mut self, offset: Offset, entry: TopicEntry, envelope: Envelope) {
        let key_is_name = envelope.keys.len() == 1 && envelope.keys[0] == self.spec.name;
        let plain = Envelope {
            exchange: envelope.exchange.clone(),
            keys: envelope.keys.clone(),
            persistent: envelope.persistent,
            time_ms: envelope.time_ms,
            ..Envelope::default()
        };
        if !key_is_name || envelope.exchange != crate::AMQ_TOPIC || !envelope.persistent || plain != envelope
        {
            self.envelopes.insert(offset.0, &envelope, &self.spec.name);
        }
        if DeadLetter::resent_to(&envelope).is_some() {
            self.resent.get_or_insert_default().insert(offset.0, offset.0 + 1);
        }
        self.count += 1;
        self.bytes += u64::from(entry.len);
        self.entries.put(offset.0, entry);
    }

    /// Removes the events below `first`. `at` is the LSN of the retention record.
    pub(super) fn apply_retention(&mut self, first: Offset, at: Lsn) {
        while let Some((number, entry)) = self.entries.at_or_after(0).filter(|(n, _)| *n < first.0) {
            self.count -= 1;
            self.bytes -= u64::from(entry.len);
            // No subscriber misses a resent copy.
            if self.published_at_or_after(number) == number {
                self.trimmed_to = Lsn(entry.lsn);
                self.trimmed_at = at;
                self.trimmed_ms = entry.time_ms;
            }
            self.entries.take(number);
        }
        self.entries.shrink();
        self.envelopes.remove_below(first.0);
        for offsets in [&mut self.removed, &mut self.resent] {
            offsets.take_if(|offsets| {
                offsets.remove_below(first.0);
                offsets.len() == 0
            });
        }
    }

    /// Removes the events at `offsets`. The others keep theirs.
    pub(super) fn remove(&mut self, offsets: &SeqSet) {
        for (first, len) in offsets.runs() {
            self.entries.take_range(*first, first + len, |offset, entry| {
                self.count -= 1;
                self.deleted += 1;
                self.bytes -= u64::from(entry.len);
                self.envelopes.remove(offset);
            });
        }
        self.entries.shrink();
        self.removed.get_or_insert_default().extend(offsets);
    }

    /// Returns whether retention has removed an event at or after `offset`.
    pub(crate) fn has_lost_from(&self, offset: u64) -> bool {
        self.removed.as_ref().map_or(offset, |removed| removed.next_free(offset)) < self.entries.first()
    }

    /// Returns the first offset at or after `offset` that is not a resent copy's.
    fn published_at_or_after(&self, offset: u64) -> u64 {
        self.resent.as_ref().map_or(offset, |resent| resent.next_free(offset))
    }

    /// Returns the last offset below `end` that is not a resent copy's. Its event may have been removed.
    pub(crate) fn published_below(&self, end: u64) -> Option<u64> {
        let last = end.checked_sub(1)?;
        self.resent.as_ref().map_or(Some(last), |resent| resent.previous_free(last))
    }

    /// Returns the first event at or after `offset` that subscribers may see.
    pub(crate) fn next_event(&self, mut offset: u64) -> Option<(u64, &TopicEntry)> {
        loop {
            let (found, entry) = self.entries.at_or_after(offset)?;
            offset = self.published_at_or_after(found);
            if offset == found {
                return Some((found, entry));
            }
        }
    }

    /// Iterates over the events below `end` that subscribers may see, newest first.
    pub(crate) fn events_below(&self, end: u64) -> impl Iterator<Item = (u64, &TopicEntry)> {
        let end = self.published_below(end.min(self.entries.next())).map_or(0, |last| last + 1);
        self.entries.iter_below(end).filter(|(offset, _)| self.published_at_or_after(*offset) == *offset)
    }

    /// Iterates over the offsets of the resent copies.
    pub(crate) fn resent_copies(&self) -> impl Iterator<Item = u64> {
        let offsets = self.resent.iter().flat_map(|resent| resent.iter()).flat_map(|(first, end)| first..end);
        offsets.filter(|offset| self.entries.get(*offset).is_some())
    }

    /// Returns the newest published event and its offset.
    pub(crate) fn newest(&self) -> Option<(u64, &TopicEntry)> {
        self.events_below(u64::MAX).next()
    }

    /// Rebuilds an event's envelope.
    pub(crate) fn envelope(&self, offset: Offset) -> Envelope {
        if let Some(envelope) = self.envelopes.get(offset.0, &self.spec.name) {
            return envelope;
        }
        Envelope {
            exchange: Name::from_static(crate::AMQ_TOPIC),
            keys: smallvec::smallvec![self.spec.name.clone()],
            persistent: true,
            time_ms: self.entries.get(offset.0).map_or(0, |e| e.time_ms),
            ..Envelope::default()
        }
    }

    /// Iterates over the offsets of the [dead letters](crate::internal::DeadLetter) whose original had this offset, in
    /// any topic.
    pub(crate) fn dead_letters_from(&self, original: Offset) -> impl Iterator<Item = u64> {
        self.envelopes.with_first_death_count(original.0).filter(|offset| self.entries.get(*offset).is_some())
    }

    /// Returns an event's expiry time in Unix milliseconds, or 0 if it has none.
    pub(crate) fn expires_at_ms(&self, offset: Offset) -> u64 {
        self.envelopes.extras(offset.0).map_or(0, |e| e.expires_at_ms)
    }

    /// Returns the offset that follows the last event up to a log position. Its event may have been removed.
    pub(crate) fn after(&self, position: Lsn) -> u64 {
        self.search(|e| e.lsn > position.0)
    }

    /// Like `after`, for the last event before a time.
    pub(crate) fn since(&self, time_ms: u64) -> u64 {
        self.search(|e| e.time_ms >= time_ms)
    }

    /// Binary-searches for the lowest offset from which all events satisfy the monotonic predicate.
    fn search(&self, predicate: impl Fn(&TopicEntry) -> bool) -> u64 {
        let mut low = self.entries.first();
        let mut high = self.entries.next();
        while low < high {
            let middle = low + (high - low) / 2;
            if self.entries.at_or_after(middle).is_none_or(|(_, entry)| predicate(entry)) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        low
    }
}
