//! Envelopes that stand beside their slots, by number, as few bytes as they take in the log. A snapshot shares them.

use super::packed::Packed;
use crate::record::{Extras, pack_envelope, unpack_envelope, unpack_extras};
use crate::types::message::Envelope;
use crate::types::name::Name;

/// See the module.
#[derive(Debug, Clone, Default)]
pub(crate) struct Aside {
    envelopes: Packed,
}

impl Aside {
    /// Puts one in; replaces what is there. `name`: of the queue or topic that it is in, the same for all.
    pub(crate) fn insert(&mut self, number: u64, envelope: &Envelope, name: &Name) {
        self.envelopes.put(number, &pack_envelope(envelope, name));
    }

    /// The one at a number.
    pub(crate) fn get(&self, number: u64, name: &Name) -> Option<Envelope> {
        let envelope = unpack_envelope(self.envelopes.get(number)?, name);
        debug_assert!(envelope.is_some(), "what was packed here can be read");
        envelope
    }

    /// The one at a number, but for its route.
    pub(crate) fn extras(&self, number: u64) -> Option<Extras> {
        unpack_extras(self.envelopes.get(number)?)
    }

    /// Memory that they take, in bytes.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.envelopes.stored_bytes()
    }

    /// Takes one out.
    pub(crate) fn remove(&mut self, number: u64) {
        self.envelopes.remove(number);
    }

    /// Everything below a number goes.
    pub(crate) fn keep_from(&mut self, first: u64) {
        self.envelopes.keep_from(first);
    }

    /// Everything but the routes, ascending.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, Extras)> {
        self.envelopes.iter().filter_map(|(number, packed)| Some((number, unpack_extras(packed)?)))
    }
}
