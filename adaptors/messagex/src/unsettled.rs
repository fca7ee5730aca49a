//! Tracks unsettled deliveries by tags that are version 8 UUIDs.
//!
//! ```text
//! bits   content
//! 60     random, the same for all tags of a connection     (with version 8: 64 bits)
//! 2      variant
//! 24     consumer
//! 38     counter of that consumer, from 1                   (these three: 64 bits)
//! ```

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use framegate_adaptor_api::session::Unacked;
use framegate_broker::{ConsumerId, Seq};
use uuid::Uuid;

use crate::limits::ACK_CHECKS_PER_TIMEOUT;

/// The largest consumer id that fits a tag.
pub(crate) const CONSUMER_MAX: u32 = (1 << CONSUMER_BITS) - 1;

const CONSUMER_BITS: u32 = 24;
const COUNTER_BITS: u32 = 38;
const COUNTER_MASK: u64 = (1 << COUNTER_BITS) - 1;
const VARIANT: u64 = 1 << 63;
const VERSION_MASK: u64 = 0xF000;
const VERSION: u64 = 0x8000;

/// A decoded delivery tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tag {
    pub(crate) consumer: ConsumerId,
    number: u64,
}

/// A connection's unsettled deliveries. Each consumer has its own table, because settling with `multiple`
/// covers only the same consumer's deliveries.
#[derive(Debug)]
pub(crate) struct Unsettled {
    /// The upper 64 bits of every tag of this connection.
    high: u64,
    by_consumer: HashMap<ConsumerId, Unacked>,
    /// The last tag of each consumer at the recent checks for overdue deliveries, oldest first. This saves
    /// reading the clock for each delivery.
    checkpoints: VecDeque<(Duration, Tag)>,
}

impl Unsettled {
    /// Creates an empty tracker. `random` makes the tags unique to this connection.
    pub(crate) fn new(random: u64) -> Self {
        Self {
            high: random & !VERSION_MASK | VERSION,
            by_consumer: HashMap::new(),
            checkpoints: VecDeque::new(),
        }
    }

    /// Allocates a tag. Without `seq`, the delivery needs no settlement and is not tracked.
    pub(crate) fn push(&mut self, consumer: ConsumerId, seq: Option<Seq>) -> Uuid {
        let table = self.by_consumer.entry(consumer).or_default();
        let number = match seq {
            Some(seq) => table.push(consumer, seq),
            None => table.skip(),
        };
        let low = u64::from(consumer.0) << COUNTER_BITS | number & COUNTER_MASK;
        Uuid::from_u64_pair(self.high, low | VARIANT)
    }

    /// Removes a delivery that could not be sent.
    pub(crate) fn discard(&mut self, tag: Uuid) {
        if let Some(tag) = self.parse(tag) {
            let _ = self.take(tag);
        }
    }

    /// Parses a tag, and returns it if the delivery is outstanding.
    pub(crate) fn find(&self, text: &str) -> Option<Tag> {
        let tag = self.parse(Uuid::try_parse(text).ok()?)?;
        let table = self.by_consumer.get(&tag.consumer)?;
        table.get(tag.number).ok().map(|_| tag)
    }

    /// Removes a delivery. Returns `None` if it is already settled.
    pub(crate) fn take(&mut self, tag: Tag) -> Option<Seq> {
        self.by_consumer.get_mut(&tag.consumer)?.take(tag.number).ok().map(|(_, seq)| seq)
    }

    /// Removes a delivery and all earlier ones of its consumer, in delivery order.
    pub(crate) fn take_upto(&mut self, tag: Tag) -> Vec<Seq> {
        let removed = self.by_consumer.get_mut(&tag.consumer).map(|table| table.take_upto(tag.number));
        removed.and_then(Result::ok).unwrap_or_default().into_iter().flat_map(|(_, seqs)| seqs).collect()
    }

    /// Removes the deliveries that were already unsettled in a call at least `timeout` ago.
    pub(crate) fn take_overdue(
        &mut self,
        now: Duration,
        timeout: Duration,
        is_exempt: impl Fn(ConsumerId) -> bool,
    ) -> Vec<(ConsumerId, Vec<Seq>)> {
        let mut overdue = Vec::new();
        while let Some(&(since, tag)) = self.checkpoints.front()
            && since + timeout <= now
        {
            self.checkpoints.pop_front();
            overdue.push((tag.consumer, self.take_upto(tag)));
        }
        overdue.retain(|(_, seqs)| !seqs.is_empty());
        // Calls in quick succession share a checkpoint, which bounds their number.
        if self
            .checkpoints
            .back()
            .is_none_or(|(since, _)| *since + timeout / (2 * ACK_CHECKS_PER_TIMEOUT) <= now)
        {
            let held = self
                .by_consumer
                .iter()
                .filter(|(consumer, table)| !table.is_empty() && !is_exempt(**consumer));
            self.checkpoints
                .extend(held.map(|(&consumer, table)| (now, Tag { consumer, number: table.last_tag() })));
        }
        overdue
    }

    /// Removes the deliveries of all consumers except those that `keep` selects.
    pub(crate) fn clear(&mut self, keep: impl Fn(ConsumerId) -> bool) {
        for (_, table) in self.by_consumer.iter_mut().filter(|(consumer, _)| !keep(**consumer)) {
            let _ = table.take_all();
        }
    }

    /// Frees the table of a cancelled consumer if it is empty.
    pub(crate) fn end(&mut self, consumer: ConsumerId) {
        if self.by_consumer.get(&consumer).is_some_and(Unacked::is_empty) {
            self.by_consumer.remove(&consumer);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_consumer.values().map(Unacked::len).sum()
    }

    /// Decodes a tag. Returns `None` if it belongs to another connection or has the wrong UUID variant.
    fn parse(&self, tag: Uuid) -> Option<Tag> {
        let (high, low) = tag.as_u64_pair();
        let consumer = ConsumerId((low >> COUNTER_BITS & u64::from(CONSUMER_MAX)) as u32);
        (high == self.high && low >> 62 == 2).then_some(Tag { consumer, number: low & COUNTER_MASK })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ConsumerId = ConsumerId(0);
    const B: ConsumerId = ConsumerId(CONSUMER_MAX);

    #[test]
    fn tag_is_valid_once_and_only_on_its_connection() {
        let mut table = Unsettled::new(7);
        let mut other = Unsettled::new(8);
        let tag = table.push(B, Some(Seq(5)));
        assert_eq!(tag.get_version_num(), 8);
        let parsed = table.find(&tag.to_string()).unwrap();
        assert_eq!(parsed.consumer, B);
        let foreign = other.push(B, Some(Seq(5)));
        assert_eq!(table.find(&foreign.to_string()), None);
        assert_eq!(table.find("zzz"), None);
        assert_eq!(table.take(parsed), Some(Seq(5)));
        assert_eq!(table.find(&tag.to_string()), None);
        assert_eq!(table.take(parsed), None);
    }

    #[test]
    fn multiple_covers_only_the_same_consumer() {
        let mut table = Unsettled::new(1);
        let tags: Vec<_> =
            (1..=6).map(|seq| table.push(if seq % 2 == 0 { A } else { B }, Some(Seq(seq)))).collect();
        let fourth = table.find(&tags[3].to_string()).unwrap();
        assert_eq!(table.take_upto(fourth), [Seq(2), Seq(4)]);
        assert_eq!(table.len(), 4);
        table.clear(|_| false);
        assert_eq!(table.len(), 0);
    }

    #[test]
    fn delivery_is_overdue_a_timeout_after_the_check_that_first_saw_it() {
        let mut table = Unsettled::new(1);
        let check = |table: &mut Unsettled, seconds| {
            table
                .take_overdue(Duration::from_secs(seconds), Duration::from_secs(30), |consumer| consumer == B)
        };
        let first = table.push(A, Some(Seq(1)));
        table.push(B, Some(Seq(1)));
        assert_eq!(check(&mut table, 3), []);
        table.push(A, Some(Seq(2)));
        for seconds in [6, 32] {
            assert_eq!(check(&mut table, seconds), []);
        }
        assert_eq!(check(&mut table, 33), [(A, vec![Seq(1)])]);
        assert_eq!(table.find(&first.to_string()), None);
        assert_eq!(check(&mut table, 36), [(A, vec![Seq(2)])]);
        assert_eq!((check(&mut table, 100), table.len()), (Vec::new(), 1));
    }

    #[test]
    fn tag_without_settlement_is_not_outstanding() {
        let mut table = Unsettled::new(1);
        let tag = table.push(A, None);
        assert_eq!(table.find(&tag.to_string()), None);
        assert_ne!(table.push(A, None), tag);
    }
}
