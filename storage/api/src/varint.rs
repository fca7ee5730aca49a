//! LEB128 variable-length integers, as used in records and snapshots.
//!
//! Each byte holds seven bits, least significant first. The top bit is set on all bytes but the last.

/// Maximum length of an encoded `u64`.
pub const VARINT_BYTES_MAX: usize = 10;

/// Appends `value` to `out`.
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value as u8) | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Returns the encoded length of `value`.
#[must_use]
pub const fn varint_len(value: u64) -> usize {
    let bits = 64 - (value | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}

/// Decodes an integer and advances `input`. Returns `None` without advancing if the encoding is truncated,
/// exceeds 64 bits or is not minimal.
pub fn take_varint(input: &mut &[u8]) -> Option<u64> {
    // Fast path for single-byte values.
    if let [byte @ 0..=0x7F, rest @ ..] = input {
        *input = rest;
        return Some(u64::from(*byte));
    }
    let mut value = 0u64;
    for (index, &byte) in input.iter().enumerate().take(VARINT_BYTES_MAX) {
        let group = u64::from(byte & 0x7f);
        if index == VARINT_BYTES_MAX - 1 && group > 1 {
            return None;
        }
        value |= group << (7 * index);
        if byte & 0x80 == 0 {
            if byte == 0 && index > 0 {
                return None;
            }
            *input = &input[index + 1..];
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_round_trips() {
        let edges = (0..64).flat_map(|bit| [(1u64 << bit) - 1, 1 << bit, (1 << bit) + 1]).chain([u64::MAX]);
        for value in edges {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            assert_eq!(out.len(), varint_len(value), "{value}");
            let mut rest = out.as_slice();
            assert_eq!(take_varint(&mut rest), Some(value));
            assert!(rest.is_empty());
        }
    }

    #[test]
    fn truncated_oversized_and_padded_forms_are_refused() {
        for bytes in [&[][..], &[0x80], &[0xff; 9], &[0xff; 11], &[0x80, 0x00]] {
            let mut rest = bytes;
            assert_eq!(take_varint(&mut rest), None, "{bytes:?}");
            assert_eq!(rest, bytes);
        }
        let mut too_big = &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02][..];
        assert_eq!(take_varint(&mut too_big), None);
    }
}
