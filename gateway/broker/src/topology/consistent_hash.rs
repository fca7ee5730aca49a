//! The binding table of a consistent-hash exchange, based on weighted rendezvous hashing.
//!
//! Each binding is scored from the message hash, its target name and its weight, and the best score wins. The
//! result is independent of binding order and of the process, and adding or removing a binding moves only
//! that binding's keys. Routing costs one hash mix per binding and one logarithm per distinct weight.

use super::entries::{Entries, Entry};
use super::route::{Matches, RoutingInput};
use crate::shared_map::SharedMap;
use crate::types::definition::{BindTarget, BindingSpec, HashOn, HeaderValue};
use crate::types::error::{BINDING_WEIGHT, BrokerError};

/// Highest weight of a binding.
const WEIGHT_MAX: u32 = 1_000_000;

/// Bindings by weight.
#[derive(Debug, Clone)]
pub(super) struct ConsistentHash {
    on: HashOn,
    weights: SharedMap<u32, Entries<Node>>,
}

#[derive(Debug, Clone)]
struct Node {
    target_hash: u64,
    entry: Entry,
}

impl AsRef<Entry> for Node {
    fn as_ref(&self) -> &Entry {
        &self.entry
    }
}

/// Parses a binding key as a weight from 1 to `WEIGHT_MAX`.
pub(super) fn weight(key: &str) -> Result<u32, BrokerError> {
    let weight = key.parse().ok().filter(|weight| (1..=WEIGHT_MAX).contains(weight));
    weight.ok_or_else(|| BrokerError::Invalid {
        what: BINDING_WEIGHT,
        value: key.chars().take(40).collect(),
        reason: "is not a valid weight: expected an integer from 1 to 1000000",
    })
}

impl ConsistentHash {
    pub(super) fn new(on: HashOn) -> Self {
        Self { on, weights: SharedMap::default() }
    }

    pub(super) fn bind(&mut self, binding: &BindingSpec, entry: Entry) {
        // `check_bind` has validated the key. An invalid one would match nothing.
        let Ok(weight) = weight(&binding.key) else { return };
        let target_hash = target_hash(&binding.target);
        self.weights.entry(weight, Entries::default).push(Node { target_hash, entry });
    }

    pub(super) fn unbind(&mut self, key: &str, order: u64) {
        let Ok(weight) = weight(key) else { return };
        let Some(nodes) = self.weights.get_mut(&weight) else { return };
        nodes.remove(order);
        if nodes.is_empty() {
            self.weights.remove(&weight);
        }
    }

    /// Adds every entry.
    pub(super) fn find_all<'t>(&'t self, matches: &mut Matches<'t>) {
        matches.entries.extend(self.weights.values().flat_map(Entries::iter).map(|node| &node.entry));
    }

    /// Adds the winning binding, if the exchange has any.
    pub(super) fn find<'t>(&'t self, input: &RoutingInput<'_>, matches: &mut Matches<'t>) {
        if self.weights.is_empty() {
            return;
        }
        let hash = self.hash(input);
        let mut winner: Option<((f64, u32), &Node)> = None;
        for (weight, nodes) in self.weights.iter() {
            matches.comparisons += nodes.len() as u32;
            // Among bindings of equal weight, the highest hash has the best score.
            let best = nodes
                .iter()
                .map(|node| (mix(hash ^ node.target_hash), node))
                .max_by_key(|(mixed, node)| (*mixed, std::cmp::Reverse(node.entry.order)));
            let Some((mixed, node)) = best else { continue };
            // Map 53 bits to the open interval (0, 1), so that the logarithm is finite and non-zero.
            let uniform = ((mixed >> 11) as f64 + 0.5) / (1_u64 << 53) as f64;
            // The weights come in arbitrary order, so they break ties.
            let score = (-uniform.ln() / f64::from(*weight), *weight);
            if winner.is_none_or(|(best, _)| score < best) {
                winner = Some((score, node));
            }
        }
        matches.entries.extend(winner.map(|(_, node)| &node.entry));
    }

    fn hash(&self, input: &RoutingInput<'_>) -> u64 {
        match &self.on {
            HashOn::Key => hash_text(input.keys.first().map_or("", |key| key.as_str())),
            HashOn::Property(property) => hash_text(&(input.property)(*property).unwrap_or_default()),
            HashOn::Header(header) => {
                let mut hash = None;
                (input.headers)(&mut |name, value| {
                    if hash.is_none() && name == header.as_str() {
                        hash = Some(hash_value(&value));
                    }
                });
                hash.unwrap_or_else(|| hash_text(""))
            }
        }
    }
}

/// Hashes the target's name rather than its id, which can change on restart.
fn target_hash(target: &BindTarget) -> u64 {
    match target {
        BindTarget::Queue(name) => hash_text(name),
        // Distinguish the exchange from a queue with the same name.
        BindTarget::Exchange(name) => !hash_text(name),
        BindTarget::Topic(name) => hash_text(name).rotate_left(32),
    }
}

fn hash_value(value: &HeaderValue<'_>) -> u64 {
    match value {
        HeaderValue::Null => hash_text(""),
        HeaderValue::Bool(value) => hash_bytes(&[u8::from(*value)]),
        HeaderValue::Int(value) => hash_bytes(&value.to_le_bytes()),
        HeaderValue::Float(value) => hash_bytes(&value.to_bits().to_le_bytes()),
        HeaderValue::Text(text) => hash_text(text),
        HeaderValue::Bytes(bytes) => hash_bytes(bytes),
        HeaderValue::Time(value) => hash_bytes(&value.to_le_bytes()),
    }
}

fn hash_text(text: &str) -> u64 {
    hash_bytes(text.as_bytes())
}

/// FNV-1a with a final mix. It must never change, because keys have to stay with their queues across restarts
/// and upgrades.
fn hash_bytes(bytes: &[u8]) -> u64 {
    let fold = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    mix(bytes.iter().fold(0xcbf2_9ce4_8422_2325, fold))
}

/// The SplitMix64 finalizer.
fn mix(mut bits: u64) -> u64 {
    bits = bits.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
