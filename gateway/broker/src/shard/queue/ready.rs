//! The delivery order of a queue's ready messages.
//!
//! A FIFO queue needs only a cursor and the set of requeued messages before it. A priority queue has one
//! [`Lane`], a list of ready messages, per priority.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::bit_set::BitSet;
use super::cursors::Cursors;
use super::lane::Lane;
use super::round_robin::RoundRobin;
use super::skipped::Recipient;
use crate::record::SeqSet;
use crate::state::{DeliveryAttrs, QueueState};
use crate::types::ids::Seq;
use crate::types::job_group::JobGroup;

/// The ready and delayed messages of one queue.
#[derive(Debug)]
pub(crate) struct Ready {
    /// One past the highest sequence number that was taken for delivery or passed over.
    cursor: u64,
    /// The ready messages before the cursor in a FIFO queue.
    requeued: BitSet,
    /// Only a shared subscription has these, while a member that has passed over a message is consuming.
    cursors: Option<Box<Cursors>>,
    delayed: BitSet,
    /// The non-empty lanes of a priority queue.
    lanes: Option<BTreeMap<Reverse<i32>, Lane>>,
    /// Messages in job groups, which are delivered after all others. Only priority queues have them.
    job_groups: Option<Box<RoundRobin>>,
    /// Messages that count as ready but are not in the delivery order, because a consumer refused them.
    hidden: BTreeMap<u64, DeliveryAttrs>,
    /// The size of the ready messages, if the queue has a byte limit.
    bytes: u64,
}

impl Ready {
    /// In a FIFO queue, all messages from `first` are ready. A priority queue needs each one inserted.
    pub(super) fn new(first: u64, has_priorities: bool) -> Self {
        Self {
            cursor: first,
            requeued: BitSet::default(),
            cursors: None,
            delayed: BitSet::default(),
            lanes: has_priorities.then(BTreeMap::new),
            job_groups: None,
            hidden: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Returns the same messages in the queue's new order.
    pub(super) fn reordered(&self, queue: &QueueState) -> Self {
        let mut ready = Self::new(self.cursor, queue.spec.properties.has_priorities());
        for &(first, len) in self.all(queue).runs() {
            for (seq, _) in queue.slots.iter_from(first).take_while(|(seq, _)| *seq < first + len) {
                ready.insert(seq, queue.delivery_attrs(Seq(seq)));
            }
        }
        for seq in self.delayed.iter() {
            ready.delay(seq, queue.delivery_attrs(Seq(seq)));
        }
        ready
    }

    /// Sorts the ready messages into lanes when a quorum queue gets its first message of high priority.
    pub(super) fn ensure_lanes(&mut self, queue: &QueueState) {
        if self.lanes.is_some() || !queue.has_priorities() {
            return;
        }
        let mut lanes = BTreeMap::<_, Lane>::new();
        for seq in self.upcoming(queue).filter(|seq| !self.delayed.contains(*seq)) {
            let attrs = queue.delivery_attrs(Seq(seq));
            lanes.entry(Reverse(attrs.priority)).or_default().insert(seq, attrs);
        }
        self.lanes = Some(lanes);
        self.requeued = BitSet::default();
    }

    /// Returns one past the highest sequence number that may have been delivered.
    pub(crate) fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Moves the cursor. No message may have been taken yet.
    pub(super) fn start_at(&mut self, first: u64) {
        self.cursor = first;
    }

    /// Returns the round-robin state of the job groups, if the queue has ever used them.
    pub(crate) fn job_groups(&self) -> Option<&RoundRobin> {
        self.job_groups.as_deref()
    }

    pub(super) fn job_groups_mut(&mut self) -> &mut RoundRobin {
        self.job_groups.get_or_insert_default()
    }

    /// Returns the number of ready messages with a priority above zero.
    pub(crate) fn prioritized_count(&self) -> u64 {
        let above = self.lanes.iter().flat_map(|lanes| lanes.range(..Reverse(0)));
        let in_groups = self
            .job_groups
            .iter()
            .flat_map(|job_groups| job_groups.by_priority())
            .filter(|(priority, _)| *priority > 0);
        let hidden = self.hidden.values().filter(|attrs| attrs.priority > 0).count() as u64;
        hidden
            + above.map(|(_, lane)| lane.len()).sum::<u64>()
            + in_groups.map(|(_, count)| count).sum::<u64>()
    }

    /// Counts ready and delayed messages by priority. A FIFO queue takes its ready count from `ready`.
    pub(crate) fn by_priority(&self, queue: &QueueState, ready: u64) -> Vec<(i32, u64)> {
        let mut counts = BTreeMap::new();
        match &self.lanes {
            None => *counts.entry(0).or_default() += ready,
            Some(lanes) => {
                for (priority, lane) in lanes {
                    counts.insert(priority.0, lane.len());
                }
                for attrs in self.hidden.values() {
                    *counts.entry(attrs.priority).or_default() += 1;
                }
            }
        }
        for (priority, count) in self.job_groups.iter().flat_map(|job_groups| job_groups.by_priority()) {
            *counts.entry(priority).or_default() += count;
        }
        for seq in self.delayed.iter() {
            *counts.entry(queue.delivery_attrs(Seq(seq)).priority).or_default() += 1;
        }
        counts.retain(|_, count| *count > 0);
        counts.into_iter().collect()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Recomputes the size of the ready messages, and returns the hidden ones to the delivery order.
    pub(super) fn recount_bytes(&mut self, queue: &QueueState) {
        self.unhide_all();
        self.bytes = 0;
        for &(first, len) in self.all(queue).runs() {
            for (seq, _) in queue.slots.iter_from(first).take_while(|(seq, _)| *seq < first + len) {
                self.bytes += u64::from(queue.delivery_attrs(Seq(seq)).bytes);
            }
        }
    }

    /// Accounts for a message whose size has changed. Hidden messages return to the delivery order.
    pub(super) fn resize(&mut self, seq: u64, old: DeliveryAttrs, new_bytes: u32) {
        self.unhide_all();
        if self.is_ready(seq, old) {
            self.bytes = (self.bytes + u64::from(new_bytes)).saturating_sub(old.bytes.into());
        }
    }

    fn unhide_all(&mut self) {
        while let Some((&seq, _)) = self.hidden.first_key_value() {
            self.unhide(seq);
        }
    }

    /// Returns the next ungrouped message up to `visible_up_to`, and advances the cursor past delayed ones.
    pub(super) fn next(&mut self, queue: &QueueState, visible_up_to: u64) -> Option<u64> {
        if let Some(lanes) = &self.lanes {
            return lanes.values().find_map(|lane| lane.first_visible(queue, visible_up_to));
        }
        if let Some(seq) = self.requeued.first() {
            return (seq <= visible_up_to).then_some(seq);
        }
        self.next_at_cursor(queue, visible_up_to)
    }

    #[inline]
    fn next_at_cursor(&mut self, queue: &QueueState, visible_up_to: u64) -> Option<u64> {
        loop {
            let (seq, _) = queue.slots.at_or_after(self.cursor)?;
            if self.delayed.is_empty() || !self.delayed.contains(seq) {
                return (seq <= visible_up_to).then_some(seq);
            }
            self.cursor = seq + 1;
        }
    }

    /// Returns the first message that `recipient` has not passed over. `head` is the result of `next`.
    pub(super) fn next_for(
        &mut self,
        queue: &QueueState,
        visible_up_to: u64,
        recipient: Recipient,
        head: u64,
    ) -> Option<u64> {
        let start = self.cursors.as_mut().and_then(|cursors| cursors.start(recipient, &self.requeued));
        let Some(start) = start else { return Some(head) };
        let requeued = self.requeued.iter_from(start).next();
        requeued.or_else(|| self.next_at_cursor(queue, visible_up_to))
    }

    /// Leaves the next message of `recipient` to other consumers. The queue must be a FIFO queue.
    pub(super) fn pass_over(&mut self, seq: u64, recipient: Recipient) {
        if seq >= self.cursor {
            self.cursor = seq + 1;
            self.requeued.insert(seq);
        }
        self.cursors.get_or_insert_default().advance(recipient, seq);
    }

    /// Returns whether a consumer may have passed over the next message.
    pub(crate) fn has_passed_over(&self) -> bool {
        self.cursors.is_some() && !self.requeued.is_empty()
    }

    /// Offers `recipient` the messages that it has passed over again. Returns whether it had a cursor.
    pub(super) fn remove_cursor(&mut self, recipient: Recipient) -> bool {
        let had_cursor = self.cursors.as_mut().is_some_and(|cursors| cursors.remove(recipient));
        if self.cursors.as_ref().is_some_and(|cursors| cursors.is_empty()) {
            self.cursors = None;
        }
        had_cursor
    }

    /// Makes `upcoming` omit the messages before `seq` that were passed over.
    pub(super) fn set_read_from(&mut self, seq: u64) {
        if let Some(cursors) = &mut self.cursors {
            cursors.read_from = seq;
        }
    }

    /// Returns how many slots were examined to find `next` when the cursor was at `from`.
    pub(crate) fn scan_length(&self, from: u64, next: u64) -> u64 {
        if self.lanes.is_some() { 1 } else { next.saturating_sub(from) + 1 }
    }

    /// Removes the next message from the delivery order.
    pub(super) fn take(&mut self, seq: u64, attrs: DeliveryAttrs) {
        self.unhide(seq);
        self.bytes = self.bytes.saturating_sub(attrs.bytes.into());
        if self.lanes.is_some() {
            if let (Some(job_groups), Some(group)) = (&mut self.job_groups, attrs.group) {
                job_groups.end_turn(group);
            }
            self.remove_from_lane(seq, attrs);
            self.cursor = self.cursor.max(seq + 1);
            return;
        }
        if !self.requeued.remove(seq) {
            self.cursor = seq + 1;
        }
    }

    /// Takes the oldest message of a FIFO queue that is neither requeued nor one that `keeps` selects. That
    /// function also gets the number of ready messages before the candidate.
    pub(super) fn take_unsent(
        &mut self,
        queue: &QueueState,
        keeps: impl Fn(u64, u64) -> bool,
    ) -> Option<u64> {
        loop {
            let (seq, _) = queue.slots.at_or_after(self.cursor)?;
            self.cursor = seq + 1;
            if !self.delayed.contains(seq) {
                if !keeps(seq, self.requeued.len()) {
                    return Some(seq);
                }
                self.requeued.insert(seq);
            }
        }
    }

    /// Advances past a message that is still leased after a restart, and keeps earlier ones ready. Must be
    /// called in ascending order.
    pub(super) fn exclude(&mut self, queue: &QueueState, seq: u64) {
        if self.lanes.is_none() {
            let mut position = self.cursor;
            while let Some((earlier, _)) =
                queue.slots.at_or_after(position).filter(|(earlier, _)| *earlier < seq)
            {
                if !self.delayed.contains(earlier) {
                    self.requeued.insert(earlier);
                }
                position = earlier + 1;
            }
        }
        self.cursor = self.cursor.max(seq + 1);
    }

    /// Adds a new message.
    pub(super) fn insert(&mut self, seq: u64, attrs: DeliveryAttrs) {
        self.bytes += u64::from(attrs.bytes);
        if let Some(group) = self.group_of(attrs) {
            self.job_groups_mut().insert(group, attrs.priority, seq);
        } else if let Some(lanes) = &mut self.lanes {
            lanes.entry(Reverse(attrs.priority)).or_default().insert(seq, attrs);
        }
    }

    /// Returns a message to its original position.
    pub(super) fn put_back(&mut self, seq: u64, attrs: DeliveryAttrs) {
        self.bytes += u64::from(attrs.bytes);
        if let Some(group) = self.group_of(attrs) {
            return self.job_groups_mut().insert(group, attrs.priority, seq);
        }
        match &mut self.lanes {
            Some(lanes) => lanes.entry(Reverse(attrs.priority)).or_default().insert(seq, attrs),
            None => {
                self.requeued.insert(seq);
                if let Some(cursors) = &mut self.cursors {
                    cursors.on_returned(seq);
                }
            }
        }
    }

    /// Counts a returned message as ready again, but keeps it out of the delivery order.
    pub(super) fn hide(&mut self, seq: u64, attrs: DeliveryAttrs) {
        self.hidden.insert(seq, attrs);
        self.bytes += u64::from(attrs.bytes);
        if let Some(group) = self.group_of(attrs) {
            self.job_groups_mut().delay(group);
        }
    }

    /// Returns a message to its position in the delivery order if it is hidden.
    pub(super) fn unhide(&mut self, seq: u64) {
        let Some(attrs) = self.hidden.remove(&seq) else { return };
        self.bytes -= u64::from(attrs.bytes);
        self.put_back(seq, attrs);
        if let Some(group) = self.group_of(attrs) {
            self.job_groups_mut().end_delay(group);
        }
    }

    pub(crate) fn has_hidden(&self) -> bool {
        !self.hidden.is_empty()
    }

    pub(crate) fn delayed_count(&self) -> u64 {
        self.delayed.len()
    }

    pub(crate) fn is_delayed(&self, seq: u64) -> bool {
        self.delayed.contains(seq)
    }

    /// Marks a message as delayed.
    pub(super) fn delay(&mut self, seq: u64, attrs: DeliveryAttrs) {
        let is_new = self.delayed.insert(seq);
        if let (Some(group), true) = (self.group_of(attrs), is_new) {
            self.job_groups_mut().delay(group);
        }
    }

    /// Clears a message's delayed mark. Returns whether the message was delayed.
    fn end_delay(&mut self, seq: u64, attrs: DeliveryAttrs) -> bool {
        let was_delayed = self.delayed.remove(seq);
        if let (Some(job_groups), Some(group), true) = (&mut self.job_groups, attrs.group, was_delayed) {
            job_groups.end_delay(group);
        }
        was_delayed
    }

    fn group_of(&self, attrs: DeliveryAttrs) -> Option<JobGroup> {
        attrs.group.filter(|_| self.lanes.is_some())
    }

    /// Makes a delayed message ready.
    pub(super) fn release_delayed(&mut self, seq: u64, attrs: DeliveryAttrs) {
        let was_delayed = self.end_delay(seq, attrs);
        if was_delayed && self.lanes.is_none() && seq >= self.cursor {
            // The cursor has yet to reach it.
            self.bytes += u64::from(attrs.bytes);
        } else {
            self.put_back(seq, attrs);
        }
    }

    /// Removes a message from any position.
    pub(super) fn remove(&mut self, seq: u64, attrs: DeliveryAttrs) {
        self.unhide(seq);
        if self.is_ready(seq, attrs) {
            self.bytes = self.bytes.saturating_sub(attrs.bytes.into());
        }
        self.end_delay(seq, attrs);
        self.requeued.remove(seq);
        self.remove_from_lane(seq, attrs);
    }

    fn remove_from_lane(&mut self, seq: u64, attrs: DeliveryAttrs) {
        if let (Some(job_groups), Some(group)) = (&mut self.job_groups, attrs.group) {
            return job_groups.remove(group, attrs.priority, seq);
        }
        let Some(lanes) = &mut self.lanes else { return };
        if let Some(lane) = lanes.get_mut(&Reverse(attrs.priority)) {
            lane.remove(seq, attrs);
            if lane.is_empty() {
                lanes.remove(&Reverse(attrs.priority));
            }
        }
    }

    /// Returns whether a stored message is ready, rather than leased or withheld.
    pub(crate) fn is_ready(&self, seq: u64, attrs: DeliveryAttrs) -> bool {
        if self.hidden.contains_key(&seq) {
            return true;
        }
        if let (Some(job_groups), Some(group)) = (&self.job_groups, attrs.group) {
            return job_groups.contains(group, attrs.priority, seq);
        }
        match &self.lanes {
            Some(lanes) => lanes.get(&Reverse(attrs.priority)).is_some_and(|lane| lane.contains(seq, attrs)),
            None => (seq >= self.cursor && !self.delayed.contains(seq)) || self.requeued.contains(seq),
        }
    }

    /// Removes all ready messages before `next`. Delayed messages stay.
    pub(super) fn clear(&mut self, next: u64) {
        self.unhide_all();
        self.cursor = next;
        self.requeued = BitSet::default();
        if let Some(lanes) = &mut self.lanes {
            lanes.clear();
        }
        if let Some(job_groups) = &mut self.job_groups {
            job_groups.clear();
        }
        self.bytes = 0;
    }

    /// Returns all ready messages. For a FIFO queue, the result may include removed messages.
    pub(crate) fn all(&self, queue: &QueueState) -> SeqSet {
        if let Some(lanes) = &self.lanes {
            return SeqSet::from_unsorted(
                self.in_lanes(queue, lanes).chain(self.hidden.keys().copied()).map(Seq).collect(),
            );
        }
        let mut seqs =
            SeqSet::from_unsorted(self.requeued.iter().chain(self.hidden.keys().copied()).map(Seq).collect());
        let mut first = self.cursor;
        for end in self.delayed.iter_from(first).chain([queue.slots.next()]) {
            if queue.slots.at_or_after(first).is_some_and(|(seq, _)| seq < end) {
                seqs.extend_run(first, end - first);
            }
            first = end + 1;
        }
        seqs
    }

    fn in_lanes<'a>(
        &'a self,
        queue: &'a QueueState,
        lanes: &'a BTreeMap<Reverse<i32>, Lane>,
    ) -> impl Iterator<Item = u64> + 'a {
        let job_groups = self.job_groups.as_deref();
        let read_first = job_groups.and_then(RoundRobin::read_first).into_iter();
        let in_groups = job_groups.into_iter().flat_map(RoundRobin::upcoming);
        read_first.chain(lanes.values().flat_map(|lane| lane.iter(queue))).chain(in_groups)
    }

    /// Returns the ready messages in delivery order.
    pub(crate) fn upcoming<'a>(&'a self, queue: &'a QueueState) -> Box<dyn Iterator<Item = u64> + 'a> {
        if let Some(lanes) = &self.lanes {
            return Box::new(self.in_lanes(queue, lanes));
        }
        let mut position = self.cursor;
        let undelivered = std::iter::from_fn(move || {
            let (seq, _) = queue.slots.at_or_after(position)?;
            position = seq + 1;
            Some(seq)
        });
        let first = self.cursors.as_ref().map_or(0, |cursors| cursors.read_from);
        Box::new(self.requeued.iter_from(first).chain(undelivered))
    }
}
