//! The cached frames of one queue, by sequence number.
//!
//! Messages usually enter and leave in order. A ring holds such a *run*, which spares each of them the cache
//! misses of a hash table. All other frames are hashed.

use std::collections::VecDeque;

use framegate_frame::Frame;

use crate::shard::ids::IdMap;

/// A run may have this many gaps, plus one for every four frames.
const GAPS_MIN: usize = 16;

#[derive(Default)]
pub(super) struct Frames {
    /// The sequence number of the run's first entry, which is never a gap.
    first: u64,
    run: VecDeque<Option<Frame>>,
    gaps: usize,
    others: IdMap<u64, Frame>,
}

impl Frames {
    /// Returns the position of `seq` in the run. It is out of range for other numbers.
    fn index(&self, seq: u64) -> usize {
        usize::try_from(seq.wrapping_sub(self.first)).unwrap_or(usize::MAX)
    }

    pub(super) fn len(&self) -> usize {
        self.run.len() - self.gaps + self.others.len()
    }

    /// Returns whether it is empty, and has never needed room for more than one frame.
    pub(super) fn is_unused(&self) -> bool {
        self.run.is_empty() && self.run.capacity() <= 1 && self.others.capacity() == 0
    }

    pub(super) fn get(&self, seq: u64) -> Option<&Frame> {
        self.run.get(self.index(seq)).and_then(Option::as_ref).or_else(|| self.others.get(&seq))
    }

    /// Adds a frame, unless its message has one already. Returns whether it was added.
    #[inline]
    pub(super) fn insert(&mut self, seq: u64, frame: Frame) -> bool {
        if self.get(seq).is_some() {
            return false;
        }
        if self.run.is_empty() {
            self.first = seq;
            // Most queues of sessions hold one message at a time.
            self.run.reserve_exact(1);
        }
        if self.index(seq) == self.run.len() {
            self.run.push_back(Some(frame));
        } else {
            self.others.insert(seq, frame);
        }
        true
    }

    pub(super) fn remove(&mut self, seq: u64) -> Option<Frame> {
        let index = self.index(seq);
        let Some(frame) = self.run.get_mut(index).and_then(Option::take) else {
            return self.others.remove(&seq);
        };
        self.gaps += 1;
        // A message that stays for long leaves the run, so that the gaps behind it can be freed.
        while self.run.front().is_some_and(Option::is_none) || self.gaps > GAPS_MIN + self.run.len() / 5 {
            match self.run.pop_front().flatten() {
                Some(frame) => drop(self.others.insert(self.first, frame)),
                None => self.gaps -= 1,
            }
            self.first += 1;
        }
        Some(frame)
    }

    /// Iterates in arbitrary order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &Frame)> {
        let run = self.run.iter().zip(self.first..).filter_map(|(frame, seq)| Some((seq, frame.as_ref()?)));
        run.chain(self.others.iter().map(|(seq, frame)| (*seq, frame)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use framegate_frame::{FrameKind, Limits};

    use super::*;

    fn frame(seq: u64) -> Frame {
        Frame::build(FrameKind::Event, [], &seq.to_be_bytes(), &Limits::GATEWAY).expect("valid frame")
    }

    proptest::proptest! {
        #[test]
        fn behaves_like_a_map(steps in proptest::collection::vec((0_u8..8, 0_u64..60), 1..600)) {
            let mut frames = Frames::default();
            let mut model = BTreeMap::new();
            let mut next = 60;
            for (op, back) in steps {
                next += u64::from(op < 3);
                let seq = if op < 3 { next } else { next - back };
                if op < 4 {
                    assert_eq!(frames.insert(seq, frame(seq)), model.insert(seq, frame(seq)).is_none());
                } else {
                    assert_eq!(frames.remove(seq), model.remove(&seq));
                }
                assert_eq!(frames.get(seq), model.get(&seq));
                assert_eq!(frames.len(), model.len());
            }
            let mut all: Vec<_> = frames.iter().map(|(seq, frame)| (seq, frame.clone())).collect();
            all.sort_by_key(|(seq, _)| *seq);
            assert_eq!(all, model.into_iter().collect::<Vec<_>>());
        }
    }

    #[test]
    fn only_a_message_that_stays_is_hashed() {
        let mut frames = Frames::default();
        for seq in 0..1000 {
            frames.insert(seq, frame(seq));
            if seq > 10 {
                frames.remove(seq - 10);
            }
        }
        assert_eq!((frames.others.len(), frames.run.len()), (1, 10));
        assert_eq!(frames.get(0), Some(&frame(0)));
    }
}
