//! Identifiers used inside the shard, and the generator for tokens and job ids.

use std::collections::{HashMap, HashSet};

use foldhash::fast::FixedState;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use uuid::Uuid;

use crate::state::VOLATILE_BIT;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, ConsumerId, QueueId, RequestId};
use crate::types::name::Name;

/// A map keyed by broker-assigned ids. The fixed seed keeps iteration order, and so record order,
/// reproducible.
pub(crate) type IdMap<K, V> = HashMap<K, V, FixedState>;

/// A set with the same hasher as [`IdMap`].
pub(crate) type IdSet<K> = HashSet<K, FixedState>;

/// State for each queue that is allocated when it first changes. Many queues, such as those of sessions, are unused.
#[derive(Default)]
pub(crate) struct QueueTable<T>(IdMap<QueueId, Option<Box<T>>>);

impl<T: Default> QueueTable<T> {
    /// Adds a queue, or returns it to the default state.
    pub(crate) fn reset(&mut self, queue: QueueId) {
        self.0.insert(queue, None);
    }

    pub(crate) fn remove(&mut self, queue: QueueId) {
        self.0.remove(&queue);
    }

    /// Returns `None` for a queue that does not exist or is unused.
    pub(crate) fn get(&self, queue: QueueId) -> Option<&T> {
        self.0.get(&queue)?.as_deref()
    }

    /// Like `get`, so it allocates nothing.
    pub(crate) fn used_mut(&mut self, queue: QueueId) -> Option<&mut T> {
        self.0.get_mut(&queue)?.as_deref_mut()
    }

    /// Returns `None` only for a queue that does not exist.
    pub(crate) fn get_mut(&mut self, queue: QueueId) -> Option<&mut T> {
        Some(self.0.get_mut(&queue)?.get_or_insert_default())
    }

    pub(crate) fn get_or_add(&mut self, queue: QueueId) -> &mut T {
        self.0.entry(queue).or_default().get_or_insert_default()
    }

    /// Iterates over the queues that are used.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (QueueId, &T)> {
        self.0.iter().filter_map(|(queue, state)| Some((*queue, state.as_deref()?)))
    }
}

/// Identifies a consumer within the shard.
pub(crate) type ConsumerKey = (ConnectionId, ConsumerId);

/// Identifies a pull request that is waiting for messages.
pub(crate) type PullId = u64;

/// The pseudo-connection that owns the leases of calls made without a connection.
pub(crate) const DETACHED: ConnectionId = ConnectionId(0);

/// The destination of a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AnswerTo {
    Request(ConnectionId, RequestId),
    /// A call made without a connection.
    Call(u64),
    /// The request is part of an atomic request, which sends its own reply.
    Discard,
}

/// Returns whether a queue exists only in memory.
pub(crate) fn is_volatile(queue: QueueId) -> bool {
    queue.0 & VOLATILE_BIT != 0
}

/// The width of the counter in a version 7 UUID: 12 bits before the variant and 14 after it.
const COUNTER_BITS: u32 = 26;

/// Generates unpredictable ids. The `uuid` crate's own constructors make a system call for each id.
#[derive(Debug)]
pub(crate) struct IdGenerator {
    rng: StdRng,
    /// The timestamp of the latest version 7 UUID.
    last_ms: u64,
    counter: u32,
}

impl Default for IdGenerator {
    fn default() -> Self {
        Self { rng: StdRng::from_os_rng(), last_ms: 0, counter: 0 }
    }
}

impl IdGenerator {
    #[cfg(test)]
    pub(crate) fn with_seed(seed: u64) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), last_ms: 0, counter: 0 }
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.rng.random()
    }

    pub(crate) fn uuid_v4(&mut self) -> Uuid {
        uuid::Builder::from_random_bytes(self.rng.random::<u128>().to_ne_bytes()).into_uuid()
    }

    /// Returns a UUID that sorts after all earlier results of this method.
    pub(crate) fn uuid_v7(&mut self, now_ms: u64) -> Uuid {
        if now_ms > self.last_ms {
            self.last_ms = now_ms;
            // Start in the lower half, so that the counter is unlikely to overflow.
            self.counter = self.rng.random_range(0..1 << (COUNTER_BITS - 1));
        } else if self.counter + 1 < 1 << COUNTER_BITS {
            self.counter += 1;
        } else {
            self.last_ms += 1;
            self.counter = 0;
        }
        // Split the counter around the UUID's variant bits. The last 48 bits are random.
        let high = self.counter >> 14;
        let low = u64::from(self.counter) & 0x3FFF;
        let mut bytes = [0; 10];
        bytes[..2].copy_from_slice(&(high as u16).to_be_bytes());
        bytes[2..].copy_from_slice(&(low << 48 | self.next_u64() >> 16).to_be_bytes());
        uuid::Builder::from_unix_timestamp_millis(self.last_ms, &bytes).into_uuid()
    }

    /// Returns `prefix` followed by 22 random base64url characters.
    pub(crate) fn queue_name(&mut self, prefix: &str) -> Result<Name, BrokerError> {
        const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        let mut name = prefix.to_owned();
        name.extend((0..22).map(|_| char::from(ALPHABET[self.rng.random_range(0..ALPHABET.len())])));
        Name::new(&name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v7_uuids_increase_and_contain_their_timestamp() {
        let mut generator = IdGenerator::default();
        let ids: Vec<Uuid> =
            (0..100_000_u64).map(|n| generator.uuid_v7(1_700_000_000_000 + n / 1000)).collect();
        assert!(ids.is_sorted_by(|a, b| a < b));
        assert!(ids.iter().all(|id| id.get_version_num() == 7));
        assert_eq!(ids[99_999].as_u128() >> 80, 1_700_000_000_099);
    }

    #[test]
    fn v4_uuids_are_unique() {
        let mut generator = IdGenerator::default();
        let tokens: HashSet<Uuid> = (0..100_000).map(|_| generator.uuid_v4()).collect();
        assert_eq!(tokens.len(), 100_000);
        assert!(tokens.iter().all(|token| token.get_version_num() == 4));
    }

    #[test]
    fn counter_overflow_advances_the_timestamp() {
        let mut generator =
            IdGenerator { last_ms: 5, counter: (1 << COUNTER_BITS) - 2, ..IdGenerator::default() };
        let ids = [5, 5, 5].map(|now_ms| generator.uuid_v7(now_ms));
        assert!(ids.is_sorted_by(|a, b| a < b), "{ids:?}");
        assert_eq!(ids[1].as_u128() >> 80, 6);
    }
}
