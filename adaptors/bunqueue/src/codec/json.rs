//! MessagePack values as JSON trees, and the length of their JSON text.

use serde_json::{Value, json};

use super::item::{Item, Raw, Token, Tokens};
use super::json_text::json_text;
use crate::limits::{JSON_BYTES_MAX, JSON_TREE_VALUES_MAX, SAFE_INTEGER_MAX};

/// UTF-16 units of the JSON text that JavaScript makes of a value. None for a BigInt, which has none.
pub(crate) fn json_units(raw: Raw<'_>) -> Option<u64> {
    let mut units = 0_u64;
    let mut open: Vec<(usize, bool)> = Vec::new();
    for token in Tokens::of(raw) {
        let mut is_name = false;
        if let Some((left, is_map)) = open.last_mut() {
            is_name = *is_map && *left % 2 == 0;
            *left -= 1;
        }
        let own = match token {
            Token::One(item) => match item {
                Item::Big(_) => return None,
                // `undefined` leaves its key out in a map; the comma and the quotes that are counted too much are no matter
                Item::Absent if open.last().is_some_and(|(_, is_map)| *is_map) && !is_name => 0,
                Item::Absent | Item::Nil => 4,
                Item::Bool(flag) => 5 - u64::from(flag),
                Item::Int(number) => decimal_units(number),
                Item::Float(number) => float_units(number),
                Item::Text(text) => text_units(text),
                Item::BadText(bytes) => bytes.len() as u64 + 2,
                Item::Time(..) => 26,
                Item::Bytes(bytes) => bytes_units(bytes),
                Item::Ext(_, bytes) => bytes.len() as u64,
                Item::List(_) | Item::Map(_) => 0,
            },
            Token::List(count) => {
                open.push((count, false));
                2 + count.saturating_sub(1) as u64
            }
            Token::Map(count) => {
                open.push((count * 2, true));
                2 + (2 * count).saturating_sub(1) as u64
            }
        };
        units += own;
        while open.last().is_some_and(|(left, _)| *left == 0) {
            open.pop();
        }
    }
    Some(units)
}

/// `{"type":"Buffer","data":[1,2,3]}`
fn bytes_units(bytes: &[u8]) -> u64 {
    let digits: u64 = bytes.iter().map(|byte| decimal_units(i64::from(*byte))).sum();
    27 + digits + bytes.len().saturating_sub(1) as u64
}

fn decimal_units(number: i64) -> u64 {
    u64::from(number.unsigned_abs().checked_ilog10().unwrap_or(0)) + 1 + u64::from(number < 0)
}

fn float_units(number: f64) -> u64 {
    if !number.is_finite() {
        return 4;
    }
    if number.fract() == 0.0 && number.abs() < 1e15 {
        return decimal_units(number as i64);
    }
    let mut text = [0_u8; 400];
    let mut rest = &mut text[..];
    let _ = std::io::Write::write_fmt(&mut rest, format_args!("{number}"));
    let left = rest.len();
    let plain = (text.len() - left) as u64;
    // JavaScript goes over to an exponent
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

/// What JavaScript's JSON says of a value: bytes as a Buffer, dates as text, what is no number as null; `undefined` in a map is left
/// out. Integers beyond 53 bits lose digits, as they do there.
pub(crate) fn to_json(raw: Raw<'_>) -> Value {
    item_to_json(raw.item())
}

/// Like `to_json`, for data from a client. Returns `None` if the tree would be large.
pub(crate) fn small_json(raw: Raw<'_>) -> Option<Value> {
    let values = Tokens::of(raw).map(|token| match token {
        Token::One(Item::Bytes(bytes) | Item::Ext(_, bytes)) => 5 + bytes.len(),
        _ => 1,
    });
    (values.take(JSON_TREE_VALUES_MAX + 1).sum::<usize>() <= JSON_TREE_VALUES_MAX).then(|| to_json(raw))
}

pub(super) fn item_to_json(item: Item<'_>) -> Value {
    match item {
        Item::Absent | Item::Nil => Value::Null,
        Item::Bool(flag) => flag.into(),
        Item::Int(number) => number.into(),
        Item::Float(number) | Item::Big(number) => {
            let is_whole = number.fract() == 0.0 && number.abs() <= SAFE_INTEGER_MAX as f64;
            if is_whole { (number as i64).into() } else { number.into() }
        }
        Item::Text(text) => text.into(),
        Item::BadText(bytes) => String::from_utf8_lossy(bytes).into_owned().into(),
        Item::Time(seconds, nanoseconds) => {
            let time = jiff::Timestamp::new(seconds, i32::try_from(nanoseconds).unwrap_or(0)).ok();
            time.map_or(Value::Null, |time| format!("{time:.3}").into())
        }
        Item::Bytes(bytes) | Item::Ext(_, bytes) => json!({"type": "Buffer", "data": bytes}),
        Item::List(list) => list.map(to_json).collect(),
        Item::Map(map) => {
            let name = |key: Raw<'_>| match key.item() {
                Item::List(_) | Item::Map(_) => json_text(key, JSON_BYTES_MAX).unwrap_or_default(),
                item => match item_to_json(item) {
                    Value::String(text) => text,
                    other => other.to_string(),
                },
            };
            let given = map.filter(|(_, value)| !value.is_absent());
            Value::Object(given.map(|(key, value)| (name(key), to_json(value))).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::codec::{from_json, whole};

    fn raw(bytes: &[u8]) -> Raw<'_> {
        whole(bytes).expect("whole").raw
    }

    #[test]
    fn json_becomes_values() {
        let mut buffer = BytesMut::new();
        assert!(from_json(br#"{"id":256,"list":[null,true,-1],"x":1.5,"t":1700000000000}"#, &mut buffer));
        let expected = b"\xDE\0\x04\xA2id\xCD\x01\0\xA4list\x93\xC0\xC3\xFF\xA1x\xCB\x3F\xF8\0\0\0\0\0\0\xA1t\xCB\x42\x78\xBC\xFE\x56\x80\0\0";
        assert_eq!(&buffer[..], expected);
        assert!(!from_json(b"{\"a\":", &mut buffer));
        assert_eq!(buffer.len(), expected.len(), "nothing is left behind");
    }

    #[test]
    fn values_become_json_as_in_javascript() {
        let json = r#"{"id":256,"list":[null,true,-1],"x":1.5,"t":1700000000000,"s":"ü"}"#;
        let mut buffer = BytesMut::new();
        assert!(from_json(json.as_bytes(), &mut buffer));
        assert_eq!(to_json(raw(&buffer)).to_string(), json);
        // undefined, bytes, a date, NaN
        let odd =
            b"\x84\xA1u\xD4\0\0\xA1b\xC4\x02\x01\xFF\xA1d\xD6\xFF\x65\x53\xF1\0\xA1n\xCB\x7F\xF8\0\0\0\0\0\0";
        let expected = r#"{"b":{"type":"Buffer","data":[1,255]},"d":"2023-11-14T22:13:20.000Z","n":null}"#;
        assert_eq!(to_json(raw(odd)).to_string(), expected);
        assert_eq!(json_text(raw(odd), expected.len()).as_deref(), Some(expected));
        assert_eq!(json_text(raw(odd), expected.len() - 1), None);
    }

    #[test]
    fn repeated_keys_are_merged_and_lone_surrogates_are_replaced() {
        for (json, expected) in [
            (r#"{"b":1,"a":{"x":1,"x":[]},"b":[2]}"#, r#"{"b":[2],"a":{"x":[]}}"#),
            (r#""cut \ud83d""#, "\"cut \u{fffd}\""),
            (r#""\ude00\ud83d\ud83d\ude00""#, "\"\u{fffd}\u{fffd}\u{1f600}\""),
            (r#""\\ud83d""#, r#""\\ud83d""#),
        ] {
            let mut buffer = BytesMut::new();
            assert!(from_json(json.as_bytes(), &mut buffer), "{json}");
            assert_eq!(json_text(raw(&buffer), 100).as_deref(), Some(expected));
        }
    }

    #[test]
    fn maps_nested_in_keys_do_not_grow_exponentially() {
        let nested = [[0x81; 500].as_slice(), &[1; 501]].concat();
        assert!(json_text(raw(&nested), 3000).is_some());
        assert!(to_json(raw(&nested)).to_string().len() < 3000);
        assert_eq!(
            json_text(raw(b"\x82\x01\x02\x91\xA1a\x03"), 100).as_deref(),
            Some(r#"{"1":2,"[\"a\"]":3}"#)
        );
    }

    #[test]
    fn units_are_those_of_the_json_text() {
        for json in [
            r#"{"a":[1,2,-30],"b":"x\n\u0001\"ü"}"#,
            "[]",
            "{}",
            "null",
            "true",
            "false",
            "0",
            "1.5",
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
