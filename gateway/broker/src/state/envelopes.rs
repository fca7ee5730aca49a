//! Storage for envelopes that do not fit in a slot. They are kept encoded and shared with snapshots.
//!
//! An *envelope* is a message's broker metadata, and a *slot* is its fixed-size index entry. The *extras* are
//! the envelope's fields other than its exchange, routing keys, time and persistence.

use super::packed::Packed;
use crate::record::{Extras, pack_envelope, unpack_envelope, unpack_extras, unpack_first_death_count};
use crate::types::message::Envelope;
use crate::types::name::Name;

/// The memory of an empty `Packed` and of its map's root node.
const PACKED_BYTES: u64 = 224;

/// Encoded envelopes by sequence number or offset.
#[derive(Debug, Clone)]
pub(crate) enum Envelopes {
    /// One envelope, or none if it is empty. A page would triple the memory of a topic with one event.
    Single(u64, Box<[u8]>),
    Many(Box<Packed>),
}

impl Default for Envelopes {
    fn default() -> Self {
        Self::Single(0, Box::default())
    }
}

impl Envelopes {
    /// Inserts or replaces an envelope. `name` is the queue or topic name and must be the same in every call.
    pub(crate) fn insert(&mut self, number: u64, envelope: &Envelope, name: &Name) {
        let bytes = pack_envelope(envelope, name);
        match self {
            Self::Many(packed) => packed.put(number, &bytes),
            Self::Single(other, current) if *other != number && !current.is_empty() => {
                let mut packed = Box::<Packed>::default();
                packed.put(*other, current);
                packed.put(number, &bytes);
                *self = Self::Many(packed);
            }
            Self::Single(..) => *self = Self::Single(number, Box::from(&bytes[..])),
        }
    }

    fn bytes(&self, number: u64) -> Option<&[u8]> {
        match self {
            Self::Single(only, bytes) => (*only == number && !bytes.is_empty()).then_some(&**bytes),
            Self::Many(packed) => packed.get(number),
        }
    }

    pub(crate) fn get(&self, number: u64, name: &Name) -> Option<Envelope> {
        let envelope = unpack_envelope(self.bytes(number)?, name);
        debug_assert!(envelope.is_some(), "corrupt packed envelope");
        envelope
    }

    /// Returns an envelope's extras without decoding its route.
    pub(crate) fn extras(&self, number: u64) -> Option<Extras> {
        unpack_extras(self.bytes(number)?)
    }

    /// Returns the memory used, in bytes.
    pub(super) fn stored_bytes(&self) -> u64 {
        match self {
            Self::Single(_, bytes) => bytes.len().next_multiple_of(16) as u64,
            Self::Many(packed) => PACKED_BYTES + packed.stored_bytes(),
        }
    }

    pub(crate) fn remove(&mut self, number: u64) {
        match self {
            Self::Single(only, _) if *only == number => *self = Self::default(),
            Self::Single(..) => {}
            Self::Many(packed) => packed.remove(number),
        }
    }

    /// Removes all entries below `first`, and frees the pages if at most one entry is left.
    pub(crate) fn remove_below(&mut self, first: u64) {
        match self {
            Self::Single(only, _) if *only < first => *self = Self::default(),
            Self::Single(..) => {}
            Self::Many(packed) => {
                packed.remove_below(first);
                if packed.iter().nth(1).is_none() {
                    let (number, bytes) = packed.at_or_after(0).unwrap_or_default();
                    *self = Self::Single(number, bytes.into());
                }
            }
        }
    }

    /// Iterates over the extras in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, Extras)> {
        self.packed().filter_map(|(number, packed)| Some((number, unpack_extras(packed)?)))
    }

    /// Iterates over the numbers of the envelopes whose first death has this count.
    pub(super) fn with_first_death_count(&self, count: u64) -> impl Iterator<Item = u64> {
        let matches =
            self.packed().filter(move |(_, packed)| unpack_first_death_count(packed) == Some(count));
        matches.map(|(number, _)| number)
    }

    fn packed(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let (single, many) = match self {
            Self::Single(number, _) => (self.bytes(*number).map(|bytes| (*number, bytes)), None),
            Self::Many(packed) => (None, Some(packed.iter())),
        };
        single.into_iter().chain(many.into_iter().flatten())
    }
}
