//! A visited set for one routing operation. Small sets stay on the stack and large ones use a hash set.

use foldhash::HashSet;
use smallvec::SmallVec;

/// The size up to which members are searched linearly.
const INLINE_MAX: usize = 16;

/// A set of ids, or of addresses within a snapshot.
#[derive(Debug, Default)]
pub(super) struct VisitedSet {
    inline: SmallVec<[usize; INLINE_MAX]>,
    spilled: Option<HashSet<usize>>,
}

impl VisitedSet {
    /// Inserts `member` and returns whether it is new.
    pub(super) fn insert(&mut self, member: usize) -> bool {
        if self.inline.len() < INLINE_MAX {
            if self.inline.contains(&member) {
                return false;
            }
            self.inline.push(member);
            return true;
        }
        self.spilled.get_or_insert_with(|| self.inline.iter().copied().collect()).insert(member)
    }

    /// Inserts the address of `part` and returns whether it is new.
    pub(super) fn insert_ref<T>(&mut self, part: &T) -> bool {
        self.insert(std::ptr::from_ref(part).addr())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_duplicates_before_and_after_spilling() {
        let mut seen = VisitedSet::default();
        for round in 0..2 {
            for member in 0..100 {
                assert_eq!(seen.insert(member), round == 0, "{member}");
            }
        }
    }
}
