//! Rendezvous hashing for sticky groups.
//!
//! Each key belongs to the member with the highest weight for it. A member that leaves gives up only its own
//! keys, and one that joins takes only the keys that it wins, without any stored table.

use framegate_frame::Frame;

use crate::types::definition::HeaderValue;
use crate::types::group::KeySource;
use crate::types::headers::HeaderTable;
use crate::types::message::Envelope;

/// Hashes an event's partition key, if it has one.
pub(super) fn key_hash(
    source: &KeySource,
    envelope: &Envelope,
    frame: &Frame,
    headers: &HeaderTable,
) -> Option<u64> {
    match source {
        KeySource::RoutingKey => Some(hash_bytes(envelope.key().as_bytes())),
        KeySource::Attribute(name) => frame.attr(name).map(|value| hash_bytes(value.as_bytes())),
        KeySource::Header(name) => {
            let mut key = None;
            headers.read_on_shard(frame, &mut |header, value| {
                if header == &**name {
                    key = match value {
                        HeaderValue::Null => None,
                        HeaderValue::Bool(value) => Some(hash_bytes(&[u8::from(value)])),
                        HeaderValue::Int(value) => Some(hash_bytes(&value.to_le_bytes())),
                        HeaderValue::Float(value) => Some(hash_bytes(&value.to_bits().to_le_bytes())),
                        HeaderValue::Text(value) => Some(hash_bytes(value.as_bytes())),
                        HeaderValue::Bytes(value) => Some(hash_bytes(&value)),
                        HeaderValue::Time(value) => Some(hash_bytes(&value.to_le_bytes())),
                    };
                }
            });
            key
        }
    }
}

/// FNV-1a with a final mix, so that similar keys get unrelated hashes.
pub(super) fn hash_bytes(bytes: &[u8]) -> u64 {
    let fnv = bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    mix(fnv)
}

/// Returns the weight of a member for a key. Both arguments are hashes.
pub(super) fn weight(key: u64, member: u64) -> u64 {
    mix(key ^ member.rotate_left(32))
}

/// The SplitMix64 finalizer.
fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(key: u64, members: &[u64]) -> u64 {
        members
            .iter()
            .copied()
            .max_by_key(|member| weight(key, hash_bytes(&member.to_le_bytes())))
            .expect("members")
    }

    #[test]
    fn keys_spread_evenly_and_only_a_leaving_members_keys_move() {
        let members: Vec<u64> = (1..=10).collect();
        let keys: Vec<u64> = (0..10_000).map(|key| hash_bytes(format!("key-{key}").as_bytes())).collect();
        let mut counts = [0; 11];
        for key in &keys {
            counts[owner(*key, &members) as usize] += 1;
        }
        assert!(counts[1..].iter().all(|count| (850..1150).contains(count)), "{counts:?}");
        let rest: Vec<u64> = members.iter().copied().filter(|member| *member != 4).collect();
        let moved = keys.iter().filter(|key| owner(**key, &members) != owner(**key, &rest)).count();
        assert_eq!(moved, counts[4]);
    }
}
