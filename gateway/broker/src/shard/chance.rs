//! Ids, tokens and chance without a system call each: a keyed hash of a counter, whose key the system gave. Nobody who sees some can tell the next.

use std::hash::{BuildHasher, RandomState};

use uuid::{Builder, Uuid};

/// Bits in which an id counts up within its millisecond: 12 before the variant, 14 behind it.
const COUNT_BITS: u32 = 26;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Chance {
    keys: RandomState,
    drawn: u64,
    /// Time and count of the newest id.
    last_ms: u64,
    count: u32,
}

impl Chance {
    /// 64 random bits.
    pub(super) fn draw(&mut self) -> u64 {
        self.drawn += 1;
        self.keys.hash_one(self.drawn)
    }

    /// A UUID of version 4.
    pub(super) fn uuid(&mut self) -> Uuid {
        let bits = u128::from(self.draw()) << 64 | u128::from(self.draw());
        Builder::from_random_bytes(bits.to_be_bytes()).into_uuid()
    }

    /// A UUID of version 7, above all before it.
    pub(super) fn timed_uuid(&mut self, now_ms: u64) -> Uuid {
        if now_ms > self.last_ms {
            self.last_ms = now_ms;
            // half of the numbers are left to count
            self.count = (self.draw() >> (64 - COUNT_BITS + 1)) as u32;
        } else if self.count + 1 < 1 << COUNT_BITS {
            self.count += 1;
        } else {
            (self.last_ms, self.count) = (self.last_ms + 1, 0);
        }
        let (high, low) = (self.count >> 14, u64::from(self.count) & 0x3FFF);
        let rest = low << 48 | self.draw() >> 16;
        let mut random = [0; 10];
        random[..2].copy_from_slice(&(high as u16).to_be_bytes());
        random[2..].copy_from_slice(&rest.to_be_bytes());
        Builder::from_unix_timestamp_millis(self.last_ms, &random).into_uuid()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn ids_rise_and_say_their_time_and_tokens_differ() {
        let mut chance = Chance::default();
        let ids: Vec<Uuid> =
            (0..100_000_u64).map(|n| chance.timed_uuid(1_700_000_000_000 + n / 1000)).collect();
        assert!(ids.is_sorted_by(|a, b| a < b), "an id is not above the one before");
        assert!(ids.iter().all(|id| id.get_version_num() == 7));
        assert_eq!(ids[99_999].as_u128() >> 80, 1_700_000_000_099);
        let tokens: HashSet<Uuid> = (0..100_000).map(|_| chance.uuid()).collect();
        assert_eq!(tokens.len(), 100_000);
        assert!(tokens.iter().all(|token| token.get_version_num() == 4));
    }

    #[test]
    fn a_millisecond_with_more_ids_than_it_can_count_goes_on_in_the_next() {
        let mut chance = Chance { last_ms: 5, count: (1 << COUNT_BITS) - 2, ..Chance::default() };
        let ids = [5, 5, 5].map(|now_ms| chance.timed_uuid(now_ms));
        assert!(ids.is_sorted_by(|a, b| a < b), "{ids:?}");
        assert_eq!(ids[1].as_u128() >> 80, 6);
    }
}
