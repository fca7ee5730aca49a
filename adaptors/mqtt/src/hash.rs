//! The hash for values that are stored, or that a remote broker remembers.

/// Returns the FNV-1a hash of the joined parts. Unlike the standard library's, it never changes.
pub(crate) fn stable_hash(parts: &[&[u8]]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    parts.iter().copied().flatten().fold(0xcbf2_9ce4_8422_2325, step)
}
