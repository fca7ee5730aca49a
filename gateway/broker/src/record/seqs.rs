//! Run-length encoded sets of sequence numbers, used by ack and return records.

use crate::types::ids::Seq;

/// Ascending, non-adjacent `(first, length)` runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SeqSet {
    runs: smallvec::SmallVec<[(u64, u64); 2]>,
}

impl SeqSet {
    /// Creates a set with one element.
    pub(crate) fn one(seq: Seq) -> Self {
        Self { runs: smallvec::smallvec![(seq.0, 1)] }
    }

    /// Creates a set from numbers in any order, ignoring duplicates.
    pub(crate) fn from_unsorted(mut seqs: Vec<Seq>) -> Self {
        seqs.sort_unstable();
        seqs.dedup();
        let mut set = Self::default();
        for seq in seqs {
            set.push(seq);
        }
        set
    }

    /// Appends a number. Returns `false` without a change unless it is above all others.
    pub(crate) fn push(&mut self, seq: Seq) -> bool {
        match self.runs.last_mut() {
            Some((first, len)) if *first + *len == seq.0 => *len += 1,
            Some((first, len)) if *first + *len > seq.0 => return false,
            _ => self.runs.push((seq.0, 1)),
        }
        true
    }

    /// Appends a run. Returns `false` if it is empty, overflows, or does not start after a gap.
    pub(crate) fn push_run(&mut self, first: u64, len: u64) -> bool {
        if len == 0 || first.checked_add(len).is_none() {
            return false;
        }
        if self.runs.last().is_some_and(|(f, l)| f + l >= first) {
            return false;
        }
        self.runs.push((first, len));
        true
    }

    /// Like `push_run`, but merges an adjacent run.
    pub(crate) fn extend_run(&mut self, first: u64, len: u64) -> bool {
        match self.runs.last_mut() {
            Some((f, l)) if *f + *l == first && first.checked_add(len).is_some() => {
                *l += len;
                true
            }
            _ => self.push_run(first, len),
        }
    }

    pub(crate) fn contains(&self, seq: Seq) -> bool {
        let below = self.runs.partition_point(|(first, _)| *first <= seq.0);
        below.checked_sub(1).is_some_and(|at| self.runs[at].0 + self.runs[at].1 > seq.0)
    }

    /// Iterates in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Seq> + '_ {
        self.runs.iter().flat_map(|(first, len)| (*first..first + len).map(Seq))
    }

    pub(crate) fn runs(&self) -> &[(u64, u64)] {
        &self.runs
    }

    /// Returns the number of elements.
    pub(crate) fn len(&self) -> u64 {
        self.runs.iter().map(|r| r.1).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }
}
