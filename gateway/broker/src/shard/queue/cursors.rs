//! How far each restricted member of a shared subscription has searched its queue.
//!
//! A member *passes over* the messages that it must not get. They stay in the delivery order for the other
//! members, so a backlog costs one position for each member instead of an entry for each message.

use super::bit_set::BitSet;
use super::skipped::Recipient;

#[derive(Debug)]
struct Cursor {
    recipient: Recipient,
    /// The member has passed over every ready message before this position, except those in `returned`.
    position: u64,
    /// The messages before `position` that became ready again. Some may have been taken since. A search empties this
    /// set before it moves `position`, so the queue's length limit bounds it.
    returned: BitSet,
}

/// The cursors of one queue.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    /// Sorted by recipient.
    members: Vec<Cursor>,
    /// Where a read-ahead of the current dispatch starts.
    pub(super) read_from: u64,
}

impl Cursors {
    fn find(&self, recipient: Recipient) -> Result<usize, usize> {
        self.members.binary_search_by(|cursor| cursor.recipient.cmp(&recipient))
    }

    /// Returns the position at which the search of a member continues, if it has a cursor. `ready` holds the
    /// ready messages before the queue's own cursor.
    pub(super) fn start(&mut self, recipient: Recipient, ready: &BitSet) -> Option<u64> {
        let index = self.find(recipient).ok()?;
        let cursor = &mut self.members[index];
        while let Some(seq) = cursor.returned.first() {
            if ready.contains(seq) {
                return Some(seq);
            }
            cursor.returned.remove(seq);
        }
        Some(cursor.position)
    }

    /// Moves a member past its next message.
    pub(super) fn advance(&mut self, recipient: Recipient, seq: u64) {
        let index = self.find(recipient).unwrap_or_else(|index| {
            self.members.insert(index, Cursor { recipient, position: 0, returned: BitSet::default() });
            index
        });
        let cursor = &mut self.members[index];
        cursor.returned.remove(seq);
        cursor.position = cursor.position.max(seq + 1);
    }

    /// Offers a requeued message to the members that are past it. Moving them back would repeat their search.
    pub(super) fn on_returned(&mut self, seq: u64) {
        for cursor in &mut self.members {
            if seq < cursor.position {
                cursor.returned.insert(seq);
            }
        }
    }

    /// Returns whether the member had a cursor.
    pub(super) fn remove(&mut self, recipient: Recipient) -> bool {
        self.find(recipient).map(|index| self.members.remove(index)).is_ok()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }
}
