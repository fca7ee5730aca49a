//! Maps a session's delivery tags to the broker's message positions.
//!
//! Entries take 24 bytes each in a ring buffer, whose size is bounded by prefetch and the delivery window.

use std::collections::VecDeque;

use framegate_broker::{ConsumerId, Seq};

/// The ring is compacted when settled entries outnumber live ones by this many.
const HOLES_SLACK: usize = 64;

/// A tag that does not identify an unsettled delivery.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnackedError {
    /// The tag has not been issued.
    #[error("delivery tag {0} was never issued")]
    NeverGiven(u64),
    /// The delivery is already settled or released.
    #[error("delivery tag {0} is already settled")]
    Settled(u64),
}

/// A consumer and the positions of its deliveries, in delivery order.
pub type ConsumerSeqs = (ConsumerId, Vec<Seq>);

#[derive(Debug, Clone, Copy)]
struct Entry {
    tag: u64,
    seq: Seq,
    consumer: ConsumerId,
    /// Whether the delivery is unsettled. A settled entry stays in the ring until it is compacted.
    live: bool,
}

/// Unsettled deliveries with sequential tags, starting at 1.
#[derive(Debug, Default)]
pub struct Unacked {
    /// The entries, sorted by tag. The first one is always unsettled.
    ring: VecDeque<Entry>,
    /// The number of unsettled entries.
    live: usize,
    /// The last tag issued.
    last: u64,
}

impl Unacked {
    /// Creates an empty table.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a delivery and returns its tag.
    pub fn push(&mut self, consumer: ConsumerId, seq: Seq) -> u64 {
        self.last += 1;
        self.ring.push_back(Entry { tag: self.last, seq, consumer, live: true });
        self.live += 1;
        self.last
    }

    /// Allocates a tag for an auto-ack delivery.
    pub fn skip(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Looks up a delivery.
    ///
    /// # Errors
    /// `NeverGiven` or `Settled`.
    pub fn get(&self, tag: u64) -> Result<(ConsumerId, Seq), UnackedError> {
        let entry = self.find(tag).and_then(|index| self.ring.get(index)).filter(|e| e.live);
        entry.map(|e| (e.consumer, e.seq)).ok_or_else(|| self.unknown(tag))
    }

    /// Removes a delivery.
    ///
    /// # Errors
    /// `NeverGiven` or `Settled`.
    pub fn take(&mut self, tag: u64) -> Result<(ConsumerId, Seq), UnackedError> {
        let index = self.find(tag).ok_or_else(|| self.unknown(tag))?;
        let Some(entry) = self.ring.get_mut(index).filter(|e| e.live) else { return Err(self.unknown(tag)) };
        entry.live = false;
        let removed = (entry.consumer, entry.seq);
        self.live -= 1;
        self.compact();
        Ok(removed)
    }

    /// Removes all deliveries up to and including `tag`, grouped by consumer in order of first appearance.
    ///
    /// # Errors
    /// `NeverGiven` if `tag` has not been issued, `Settled` if the range is empty.
    pub fn take_upto(&mut self, tag: u64) -> Result<Vec<ConsumerSeqs>, UnackedError> {
        if tag > self.last || self.ring.front().is_none_or(|first| first.tag > tag) {
            return Err(self.unknown(tag));
        }
        let count = self.ring.partition_point(|e| e.tag <= tag);
        Ok(self.drain(count))
    }

    /// Removes the delivery `tag` and the earlier deliveries of the same consumer, for a cumulative ack.
    ///
    /// It visits the unsettled deliveries up to `tag`, and none after it.
    ///
    /// # Errors
    /// `NeverGiven` or `Settled`.
    pub fn take_consumer_upto(&mut self, tag: u64) -> Result<ConsumerSeqs, UnackedError> {
        let (consumer, _) = self.get(tag)?;
        Ok((consumer, self.take_first_of(consumer, self.ring.partition_point(|e| e.tag <= tag))))
    }

    /// Removes all deliveries of one consumer, and returns them in delivery order.
    pub fn take_consumer(&mut self, consumer: ConsumerId) -> Vec<Seq> {
        self.take_first_of(consumer, self.ring.len())
    }

    /// Removes all deliveries, grouped by consumer.
    pub fn take_all(&mut self) -> Vec<ConsumerSeqs> {
        self.drain(self.ring.len())
    }

    /// Removes the deliveries of a consumer whose leases have ended.
    pub fn forget(&mut self, consumer: ConsumerId) {
        self.ring.retain(|e| e.live && e.consumer != consumer);
        self.live = self.ring.len();
    }

    /// Reassigns the deliveries of one consumer to another.
    pub fn hand_over(&mut self, from: ConsumerId, to: ConsumerId) {
        for entry in self.ring.iter_mut().filter(|entry| entry.consumer == from) {
            entry.consumer = to;
        }
    }

    /// Iterates over the tag and consumer of each delivery, in order.
    pub fn holders(&self) -> impl Iterator<Item = (u64, ConsumerId)> {
        self.ring.iter().filter(|entry| entry.live).map(|entry| (entry.tag, entry.consumer))
    }

    /// Returns the last tag issued, or 0.
    #[must_use]
    pub fn last_tag(&self) -> u64 {
        self.last
    }

    /// Returns the oldest unsettled tag.
    #[must_use]
    pub fn oldest(&self) -> Option<u64> {
        self.ring.front().map(|entry| entry.tag)
    }

    /// Returns the number of unsettled deliveries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.live
    }

    /// Returns whether all deliveries are settled.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.live == 0
    }

    fn find(&self, tag: u64) -> Option<usize> {
        let first = self.ring.front()?.tag;
        let guess = usize::try_from(tag.checked_sub(first)?).ok()?;
        if self.ring.get(guess).is_some_and(|e| e.tag == tag) {
            return Some(guess);
        }
        self.ring.binary_search_by_key(&tag, |e| e.tag).ok()
    }

    fn unknown(&self, tag: u64) -> UnackedError {
        if tag == 0 || tag > self.last { UnackedError::NeverGiven(tag) } else { UnackedError::Settled(tag) }
    }

    /// Removes the deliveries of `consumer` among the first `count` entries.
    fn take_first_of(&mut self, consumer: ConsumerId, count: usize) -> Vec<Seq> {
        let mut seqs = Vec::new();
        for entry in self.ring.range_mut(..count).filter(|e| e.live && e.consumer == consumer) {
            entry.live = false;
            seqs.push(entry.seq);
        }
        self.live -= seqs.len();
        self.compact();
        seqs
    }

    fn drain(&mut self, count: usize) -> Vec<ConsumerSeqs> {
        let mut removed: Vec<ConsumerSeqs> = Vec::new();
        for entry in self.ring.drain(..count).filter(|e| e.live) {
            self.live -= 1;
            match removed.iter_mut().find(|(consumer, _)| *consumer == entry.consumer) {
                Some((_, seqs)) => seqs.push(entry.seq),
                None => removed.push((entry.consumer, vec![entry.seq])),
            }
        }
        self.compact();
        removed
    }

    /// Drops settled entries at the front, and all of them when they outnumber the live ones.
    fn compact(&mut self) {
        while self.ring.front().is_some_and(|e| !e.live) {
            self.ring.pop_front();
        }
        if self.ring.len() - self.live > self.live + HOLES_SLACK {
            self.ring.retain(|e| e.live);
        }
        if self.ring.is_empty() && self.ring.capacity() > HOLES_SLACK {
            self.ring = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ConsumerId = ConsumerId(1);
    const B: ConsumerId = ConsumerId(2);

    fn table(count: u64) -> Unacked {
        let mut table = Unacked::new();
        for seq in 1..=count {
            table.push(if seq % 2 == 1 { A } else { B }, Seq(seq + 100));
        }
        table
    }

    #[test]
    fn tag_is_taken_once() {
        let mut table = table(3);
        assert_eq!(table.take(2), Ok((B, Seq(102))));
        assert_eq!(table.take(2), Err(UnackedError::Settled(2)));
        assert_eq!(table.oldest(), Some(1));
        assert_eq!(table.take(4), Err(UnackedError::NeverGiven(4)));
        assert_eq!(table.take(0), Err(UnackedError::NeverGiven(0)));
        assert_eq!(table.len(), 2);
    }

    #[test]
    fn multiple_groups_by_consumer_and_skips_settled_ones() {
        let mut table = table(6);
        table.take(3).unwrap();
        assert_eq!(
            table.take_upto(5),
            Ok(vec![(A, vec![Seq(101), Seq(105)]), (B, vec![Seq(102), Seq(104)])])
        );
        assert_eq!(table.take_upto(5), Err(UnackedError::Settled(5)));
        assert_eq!(table.take_upto(7), Err(UnackedError::NeverGiven(7)));
        assert_eq!(table.take_all(), vec![(B, vec![Seq(106)])]);
        assert!(table.take_all().is_empty());
    }

    #[test]
    fn stuck_delivery_does_not_prevent_compaction() {
        let mut table = Unacked::new();
        table.push(A, Seq(1));
        for seq in 2..100_000 {
            let tag = table.push(B, Seq(seq));
            assert_eq!(table.take(tag), Ok((B, Seq(seq))));
        }
        assert!(table.ring.len() <= 2 * HOLES_SLACK, "{}", table.ring.len());
        assert_eq!(table.take(1), Ok((A, Seq(1))));
        assert!(table.is_empty());
    }

    #[test]
    fn forget_affects_only_one_consumer() {
        let mut table = table(4);
        table.forget(A);
        assert_eq!(table.take(1), Err(UnackedError::Settled(1)));
        assert_eq!(table.take_all(), vec![(B, vec![Seq(102), Seq(104)])]);
    }
}
