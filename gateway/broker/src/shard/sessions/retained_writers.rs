//! Orders the changes that the connections of one client make to a retained message.
//!
//! A client uses one connection at a time, so the input of an earlier one is older, however late it reaches the shard.

use std::hash::{BuildHasher as _, RandomState};

use crate::shard::ids::IdMap;
use crate::types::kv::ScopedKey;
use crate::types::name::Name;
use crate::types::session::{Arrival, SessionSpec};

/// The number of changes that are remembered. A connection's further changes of the same key do not count.
const CHANGES_MAX: u32 = 65_536;

/// A connection that may change retained messages.
#[derive(Clone, Copy)]
pub(crate) struct Writer {
    /// The hash of the client's vhost, protocol, id and user.
    client: u64,
    arrival: Arrival,
    is_abandoned: bool,
}

/// The latest connection with which each client has changed each key. A removal is a change too.
#[derive(Default)]
pub(crate) struct RetainedWriters {
    /// A ring of changes, each with the hash of its client and key.
    changes: Vec<(u64, Arrival)>,
    next: u32,
    /// The position in `changes` of the latest one with each hash.
    latest: IdMap<u64, u32>,
    hasher: RandomState,
}

impl RetainedWriters {
    /// Describes the connection that opens `session`.
    pub(crate) fn writer(&self, session: &ScopedKey, user: &Name, spec: &SessionSpec) -> Option<Writer> {
        let id = spec.abandoned_id.as_ref().unwrap_or(&spec.id);
        let client = self.hasher.hash_one([&*session.vhost, &*session.namespace, id.as_str(), user.as_str()]);
        Some(Writer { client, arrival: spec.arrival?, is_abandoned: spec.abandoned_id.is_some() })
    }

    /// Records a change of `key`. Returns `false` if the writer is abandoned, and a later one has changed that key.
    /// A connection that holds its session is never refused, because its input may be of any age.
    pub(crate) fn admit(&mut self, writer: Writer, key: &str) -> bool {
        let hash = self.hasher.hash_one((writer.client, key));
        match self.latest.get(&hash).map(|index| self.changes[*index as usize].1) {
            Some(latest) if latest == writer.arrival => true,
            Some(latest) if latest.is_after(&writer.arrival) => !writer.is_abandoned,
            _ => {
                self.push(hash, writer.arrival);
                true
            }
        }
    }

    fn push(&mut self, hash: u64, arrival: Arrival) {
        let index = self.next;
        self.next = (index + 1) % CHANGES_MAX;
        match self.changes.get_mut(index as usize) {
            Some(oldest) => {
                if self.latest.get(&oldest.0) == Some(&index) {
                    self.latest.remove(&oldest.0);
                }
                *oldest = (hash, arrival);
            }
            None => self.changes.push((hash, arrival)),
        }
        self.latest.insert(hash, index);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn the_latest_changes_are_remembered_up_to_the_limit() {
        let mut writers = RetainedWriters::default();
        let time = Instant::now();
        let writer = |position| Writer {
            client: 1,
            arrival: Arrival::new(time, Some((1, position))),
            is_abandoned: true,
        };
        for (position, key) in [(1, "forgotten"), (1, "renewed"), (2, "renewed")] {
            assert!(writers.admit(writer(position), key));
        }
        for key in 1..CHANGES_MAX {
            assert!(writers.admit(writer(2), &key.to_string()));
        }
        assert_eq!(writers.latest.len(), CHANGES_MAX as usize);
        assert!(!writers.admit(writer(0), "renewed"));
        assert!(writers.admit(writer(0), "forgotten"));
    }
}
