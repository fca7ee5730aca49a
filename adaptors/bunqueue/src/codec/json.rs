//! Size checks for client data that is treated as JSON.
//!
//! A *unit* is one UTF-16 code unit of the JSON text, which is how JavaScript measures its length.

use serde_json::Value;

use super::{Item, Raw, Token, to_json_value};
use crate::limits::{JSON_TREE_VALUES_MAX, SAFE_INTEGER_MAX};

/// Returns the length of `JSON.stringify(value)` in UTF-16 code units.
///
/// Returns `None` if the value has a 64-bit integer that a float would represent. bunqueue refuses it too, and a
/// JavaScript worker would get a `BigInt` where it expects a number.
pub(crate) fn json_units(raw: Raw<'_>) -> Option<u64> {
    let mut units = 0_u64;
    // For each open container: the number of values that remain, and whether it is a map.
    let mut containers: Vec<(usize, bool)> = Vec::new();
    for token in raw.tokens() {
        let mut is_key = false;
        if let Some((remaining, is_map)) = containers.last_mut() {
            is_key = *is_map && *remaining % 2 == 0;
            *remaining -= 1;
        }
        let token_units = match token {
            Token::Scalar(scalar) => match scalar.item() {
                Item::BigInt(number) if number.abs() <= SAFE_INTEGER_MAX as f64 => return None,
                // JSON omits a map entry whose value is `undefined`. Its key is still counted, which is a
                // harmless overestimate.
                Item::Undefined if containers.last().is_some_and(|(_, is_map)| *is_map) && !is_key => 0,
                // The lengths of `null`, and of `true` or `false`.
                Item::Undefined | Item::Nil => 4,
                Item::Bool(flag) => 5 - u64::from(flag),
                Item::Int(number) => decimal_units(number),
                Item::Float(number) | Item::BigInt(number) => float_units(number),
                Item::Text(text) => text_units(text),
                Item::InvalidText(bytes) => bytes.len() as u64 + 2,
                // A quoted ISO 8601 timestamp with milliseconds.
                Item::Time(..) => 26,
                Item::Bytes(bytes) => bytes_units(bytes),
                Item::Ext(_, bytes) => bytes.len() as u64,
                _ => 0,
            },
            Token::List(count) => {
                containers.push((count, false));
                2 + count.saturating_sub(1) as u64
            }
            Token::Map(count) => {
                containers.push((count * 2, true));
                2 + (2 * count).saturating_sub(1) as u64
            }
            _ => 0,
        };
        units += token_units;
        while containers.last().is_some_and(|(remaining, _)| *remaining == 0) {
            containers.pop();
        }
    }
    Some(units)
}

/// Returns the length of binary data as `{"type":"Buffer","data":[1,2,3]}`, whose fixed part is 27 units.
fn bytes_units(bytes: &[u8]) -> u64 {
    let digits: u64 = bytes.iter().map(|byte| decimal_units(i64::from(*byte))).sum();
    27 + digits + bytes.len().saturating_sub(1) as u64
}

fn decimal_units(number: i64) -> u64 {
    u64::from(number.unsigned_abs().checked_ilog10().unwrap_or(0)) + 1 + u64::from(number < 0)
}

fn float_units(number: f64) -> u64 {
    // NaN and the infinities become `null`.
    if !number.is_finite() {
        return 4;
    }
    if number.fract() == 0.0 && number.abs() < 1e15 {
        return decimal_units(number as i64);
    }
    let mut text = [0_u8; 400];
    let mut rest = &mut text[..];
    let _ = std::io::Write::write_fmt(&mut rest, format_args!("{number}"));
    let remaining = rest.len();
    let plain = (text.len() - remaining) as u64;
    // JavaScript switches to exponent notation for longer numbers.
    plain.min(24)
}

fn text_units(text: &str) -> u64 {
    let escaped = |c: char| match c {
        '"' | '\\' | '\n' | '\r' | '\t' | '\u{8}' | '\u{c}' => 2,
        c if c < ' ' => 6,
        c => c.len_utf16() as u64,
    };
    2 + text.chars().map(escaped).sum::<u64>()
}

/// Like `to_json_value`, for data from a client. Returns `None` if the tree would be large.
pub(crate) fn to_bounded_json(raw: Raw<'_>) -> Option<Value> {
    let values = raw.tokens().map(|token| match token {
        Token::Scalar(scalar) => match scalar.item() {
            // Binary data becomes a `Buffer` object with one value per byte.
            Item::Bytes(bytes) | Item::Ext(_, bytes) => 5 + bytes.len(),
            _ => 1,
        },
        _ => 1,
    });
    (values.take(JSON_TREE_VALUES_MAX + 1).sum::<usize>() <= JSON_TREE_VALUES_MAX).then(|| to_json_value(raw))
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::codec::from_json;

    fn raw(bytes: &[u8]) -> Raw<'_> {
        Raw::parse(bytes).expect("a valid value")
    }

    #[test]
    fn length_matches_the_json_text() {
        for json in [
            r#"{"a":[1,2,-30],"b":"x\n\u0001\"ü"}"#,
            "[]",
            "{}",
            "null",
            "true",
            "false",
            "0",
            "1.5",
            "[9007199254740992,-1234567890123456789]",
            "[1,[2,[3]],{}]",
            "\"😀\"",
        ] {
            let mut buffer = BytesMut::new();
            assert!(from_json(json.as_bytes(), &mut buffer));
            let expected = json.encode_utf16().count() as u64;
            assert_eq!(json_units(raw(&buffer)), Some(expected), "{json}");
        }
        assert_eq!(json_units(raw(b"\x81\xA1a\xCF\0\0\0\0\0\0\0\x01")), None);
        assert_eq!(
            json_units(raw(b"\xC4\x03\x01\x02\xFF")),
            Some(r#"{"type":"Buffer","data":[1,2,255]}"#.len() as u64)
        );
    }
}
