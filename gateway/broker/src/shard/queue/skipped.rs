//! Index of the messages in a queue that some consumers refused because their protocol cannot carry them,
//! and of the reply copies that a reader was not allowed to see.
//!
//! Such messages are *hidden*: they are left out of the delivery order, so they neither block nor slow down
//! other deliveries. When a consumer is served, the first ones that it has not refused are *revealed*: they
//! are put back temporarily, so that the usual rules for ordering, expiry and read-ahead apply.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use super::ready::Ready;
use crate::state::DeliveryAttrs;
use crate::types::ids::{ConnectionId, ConsumerId};
use crate::types::job_group::JobGroup;
use crate::types::name::Name;

/// Identifies who refused a message: a push consumer, or with `None` all pulls of a connection. Pulls share
/// one identity because the consumer id of a pull exists only as long as its leases.
pub(crate) type Recipient = (ConnectionId, Option<ConsumerId>);

/// Sorted. A single recipient, the usual case, needs no allocation.
type Recipients = SmallVec<[Recipient; 1]>;

/// A key that sorts in delivery order: the priority rank, the sequence number of a LIFO message (newest
/// first), the due time and the sequence number.
type OrderKey = (i64, Reverse<Option<u64>>, u64, u64);

/// Who refused a message, the topic that its reader needs, its job group, and whether it has a due time. The
/// messages of each class are sorted separately.
type Class = (Recipients, Option<Name>, Option<JobGroup>, bool);

#[derive(Debug)]
struct Entry {
    refused_by: Recipients,
    topic: Option<Box<Name>>,
    attrs: DeliveryAttrs,
    expires_at_ms: u64,
}

impl Entry {
    fn key(&self, seq: u64) -> OrderKey {
        let priority = i64::from(self.attrs.priority);
        match self.attrs.group {
            Some(_) => (priority, Reverse(None), 0, seq),
            None => (-priority, Reverse(self.attrs.newest_first.then_some(seq)), self.attrs.due_ms, seq),
        }
    }

    fn class(&self) -> Class {
        (self.refused_by.clone(), self.topic.as_deref().cloned(), self.attrs.group, self.attrs.due_ms != 0)
    }
}

/// The refused messages of one queue.
#[derive(Debug, Default)]
pub(crate) struct Skipped {
    /// Includes messages that are leased to another consumer, which may refuse them too.
    /// A hash table would keep its largest size after the messages have left.
    entries: BTreeMap<u64, Entry>,
    hidden: BTreeMap<Class, BTreeSet<OrderKey>>,
    /// Hidden messages by expiry time.
    expiring: BTreeSet<(u64, u64)>,
    revealed: Vec<u64>,
}

impl Skipped {
    /// Records that `recipient` refused a message whose lease has just ended.
    pub(super) fn refuse(
        &mut self,
        seq: u64,
        recipient: Recipient,
        attrs: DeliveryAttrs,
        expires_at_ms: u64,
    ) {
        let entry = Entry { refused_by: Recipients::new(), topic: None, attrs, expires_at_ms };
        let refused_by = &mut self.entries.entry(seq).or_insert(entry).refused_by;
        if let Err(index) = refused_by.binary_search(&recipient) {
            refused_by.insert(index, recipient);
        }
    }

    /// Records that a message which is not hidden is only for the readers of `topic`.
    pub(super) fn restrict(&mut self, seq: u64, topic: Name, attrs: DeliveryAttrs, expires_at_ms: u64) {
        let entry = Entry { refused_by: Recipients::new(), topic: None, attrs, expires_at_ms };
        self.entries.entry(seq).or_insert(entry).topic = Some(Box::new(topic));
    }

    /// Estimates the memory in use, including what `Ready` keeps for each hidden message. The nodes of a B-tree
    /// are about half full.
    pub(super) fn memory_bytes(&self) -> u64 {
        const HIDDEN_BYTES: usize = 2 * (size_of::<OrderKey>() + size_of::<(u64, DeliveryAttrs)>());
        let keys = self.hidden.iter().map(|((by, ..), keys)| {
            keys.len() * (HIDDEN_BYTES + usize::from(by.spilled()) * by.len() * size_of::<Recipient>())
        });
        let entries = self.entries.len() * 2 * size_of::<(u64, Entry)>();
        (entries + keys.sum::<usize>() + self.expiring.len() * 2 * size_of::<(u64, u64)>()) as u64
    }

    /// Hides a message that is not in the delivery order. Returns false if no current recipient refused it.
    pub(super) fn hide(&mut self, ready: &mut Ready, seq: u64) -> bool {
        let Some(entry) = self.entries.get(&seq) else { return false };
        ready.hide(seq, entry.attrs);
        self.hidden.entry(entry.class()).or_default().insert(entry.key(seq));
        if entry.expires_at_ms != 0 {
            self.expiring.insert((entry.expires_at_ms, seq));
        }
        true
    }

    /// Reveals at least the first `count` messages that `recipient` has not refused and may read, until the next
    /// call of this method or of `conceal`.
    pub(super) fn reveal(
        &mut self,
        ready: &mut Ready,
        recipient: Option<Recipient>,
        is_barred: &dyn Fn(&Name) -> bool,
        count: usize,
    ) {
        self.conceal(ready);
        let eligible = self.hidden.iter().filter(|((by, topic, ..), _)| {
            recipient.is_none_or(|r| !by.contains(&r)) && !topic.as_ref().is_some_and(is_barred)
        });
        let seqs: Vec<u64> =
            eligible.flat_map(|(_, keys)| keys.iter().take(count)).map(|key| key.3).collect();
        for seq in seqs {
            self.reveal_one(ready, seq);
        }
    }

    fn reveal_one(&mut self, ready: &mut Ready, seq: u64) {
        if self.unindex(seq) {
            ready.unhide(seq);
            self.revealed.push(seq);
        }
    }

    /// Hides the revealed messages that were not delivered.
    pub(super) fn conceal(&mut self, ready: &mut Ready) {
        while let Some(seq) = self.revealed.pop() {
            if let Some(entry) = self.entries.get(&seq).filter(|entry| ready.is_ready(seq, entry.attrs)) {
                ready.remove(seq, entry.attrs);
                self.hide(ready, seq);
            }
        }
    }

    /// The earliest expiry time of a hidden message.
    pub(super) fn next_expiry(&self) -> Option<u64> {
        self.expiring.first().map(|(at_ms, _)| *at_ms)
    }

    /// Removes and returns one expired hidden message.
    pub(super) fn pop_expired(&mut self, ready: &mut Ready, now_ms: u64) -> Option<u64> {
        loop {
            let (_, seq) = *self.expiring.first().filter(|(at_ms, _)| *at_ms <= now_ms)?;
            let attrs = self.entries.get(&seq)?.attrs;
            self.remove(seq);
            // If it is not ready, a purge in progress has already removed it.
            if ready.is_ready(seq, attrs) {
                ready.remove(seq, attrs);
                return Some(seq);
            }
        }
    }

    /// Forgets a recipient. Messages that no other recipient refused return to the delivery order.
    pub(super) fn forget_recipient(&mut self, ready: &mut Ready, recipient: Recipient) {
        let refused = self.entries.iter().filter(|(_, entry)| entry.refused_by.contains(&recipient));
        for seq in refused.map(|(seq, _)| *seq).collect::<Vec<_>>() {
            self.reveal_one(ready, seq);
        }
        self.entries.retain(|_, entry| {
            entry.refused_by.retain(|other| *other != recipient);
            !entry.refused_by.is_empty() || entry.topic.is_some()
        });
        self.conceal(ready);
    }

    /// Forgets a message that leaves the queue.
    pub(super) fn remove(&mut self, seq: u64) {
        self.unindex(seq);
        self.entries.remove(&seq);
    }

    pub(super) fn contains(&self, seq: u64) -> bool {
        self.entries.contains_key(&seq)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Removes a message from `hidden` and `expiring`. Returns whether it was hidden.
    fn unindex(&mut self, seq: u64) -> bool {
        let Some(entry) = self.entries.get(&seq) else { return false };
        self.expiring.remove(&(entry.expires_at_ms, seq));
        let Some(keys) = self.hidden.get_mut(&entry.class()) else { return false };
        let was_hidden = keys.remove(&entry.key(seq));
        if keys.is_empty() {
            self.hidden.remove(&entry.class());
        }
        was_hidden
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_covers_the_memory_of_skipped_messages_as_they_come_and_go() {
        const COUNT: u64 = 8000;
        for removed in [0, COUNT - 1000] {
            let mut skipped = Skipped::default();
            let mut ready = Ready::new(COUNT, false);
            let allocations = allocation_counter::measure(|| {
                for seq in 0..COUNT {
                    skipped.refuse(seq, (ConnectionId(1), None), DeliveryAttrs::default(), 0);
                    skipped.hide(&mut ready, seq);
                }
                for seq in 0..removed {
                    skipped.remove(seq);
                    ready.remove(seq, DeliveryAttrs::default());
                }
            });
            let held = allocations.bytes_current;
            let counted = skipped.memory_bytes().cast_signed();
            assert!((held..held * 5 / 4).contains(&counted), "{counted} of {held} bytes are counted");
        }
    }
}
