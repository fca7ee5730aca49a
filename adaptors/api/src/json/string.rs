//! Writes JSON strings and integers as `serde_json` does, without its cost for each call.

use bytes::BytesMut;

const ONES: u64 = u64::from_le_bytes([1; 8]);
const BLOCK_BYTES: usize = 32;

/// Appends `text` as a JSON string.
#[inline]
pub fn put_json_string(out: &mut BytesMut, text: &str) {
    out.extend_from_slice(b"\"");
    put_escaped(out, text.as_bytes());
    out.extend_from_slice(b"\"");
}

/// Appends the decimal digits of `number`.
#[inline]
pub fn put_decimal(out: &mut BytesMut, number: u64) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

fn put_escaped(out: &mut BytesMut, mut rest: &[u8]) {
    loop {
        let (plain, special) = rest.split_at(find_special(rest, 0));
        out.extend_from_slice(plain);
        let Some((&byte, after)) = special.split_first() else { return };
        let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
        match byte {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', byte]),
            b'\n' => out.extend_from_slice(br"\n"),
            b'\r' => out.extend_from_slice(br"\r"),
            b'\t' => out.extend_from_slice(br"\t"),
            0x08 => out.extend_from_slice(br"\b"),
            0x0C => out.extend_from_slice(br"\f"),
            _ => out.extend_from_slice(&[b'\\', b'u', b'0', b'0', hex(byte >> 4), hex(byte & 0xF)]),
        }
        rest = after;
    }
}

/// Returns the position of the first quote, backslash or control character from `at` on, or else the length.
#[inline(always)]
pub(super) fn find_special(bytes: &[u8], at: usize) -> usize {
    // Most strings are short.
    match bytes.get(at..at + 8).and_then(<[u8]>::first_chunk).and_then(find_in_word) {
        Some(index) => at + index,
        None => find_special_in_long(bytes, at),
    }
}

#[inline(never)]
fn find_special_in_long(bytes: &[u8], at: usize) -> usize {
    let mut rest = bytes.get(at..).unwrap_or_default();
    // Without an early exit, the compiler checks a whole block at once.
    while let Some((block, after)) = rest.split_first_chunk::<BLOCK_BYTES>()
        && block.iter().fold(0, |found, byte| found | u8::from(is_special(*byte))) == 0
    {
        rest = after;
    }
    while let Some((word, after)) = rest.split_first_chunk() {
        if let Some(index) = find_in_word(word) {
            return bytes.len() - rest.len() + index;
        }
        rest = after;
    }
    bytes.len() - rest.len() + rest.iter().position(|byte| is_special(*byte)).unwrap_or(rest.len())
}

#[inline(always)]
fn is_special(byte: u8) -> bool {
    (byte < b' ') | (byte == b'"') | (byte == b'\\')
}

/// Subtracting from an ASCII byte sets its top bit if it is the smaller one. A borrow affects only later bytes.
#[inline(always)]
fn find_in_word(word: &[u8; 8]) -> Option<usize> {
    let word = u64::from_le_bytes(*word);
    let equals = |byte: u8| (word ^ (ONES * u64::from(byte))).wrapping_sub(ONES);
    let found = (word.wrapping_sub(ONES * 0x20) | equals(b'"') | equals(b'\\')) & !word & (ONES * 0x80);
    (found != 0).then(|| found.trailing_zeros() as usize / 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_character_is_written_as_serde_writes_it_at_every_position() {
        for character in ('\0'..='\u{a2}').chain(['\u{2028}', '😀']) {
            for before in 0..75 {
                let text = format!("{}{character}é{}", "x".repeat(before), "!".repeat(before % 41));
                let mut out = BytesMut::new();
                put_json_string(&mut out, &text);
                assert_eq!(out, serde_json::to_string(&text).unwrap());
            }
        }
    }
}
