//! Converts MessagePack to JSON. Text is written without building a tree, so memory stays proportional to it.

use std::io::{self, ErrorKind, Write};

use serde_json::{Value, json};

use super::SAFE_INTEGER_MAX;
use super::decode::{Item, Raw, Token, Tokens};

/// Maximum nesting depth of a lossless conversion.
const LOSSLESS_DEPTH_MAX: usize = 64;
/// Maximum output of a lossless conversion. JSON can be six times as large as MessagePack.
const LOSSLESS_BYTES_MAX: usize = 128 << 20;
/// The most JSON that one byte of a lossless conversion becomes, as in `false,`.
pub(crate) const JSON_EXPANSION_MAX: usize = 6;
/// From this input size on, the text gets its largest capacity at once.
const LARGE_BYTES: usize = 256 << 10;
/// The capacity that a text keeps, so that the head of a frame can be put before it.
const SPARE_BYTES: usize = 64 << 10;
/// The number of keys from which a map is checked for duplicates while it is read.
const MANY_KEYS: usize = 4096;

/// Converts one MessagePack value to JSON text, provided that each of its parts has a JSON form.
///
/// As in JavaScript, `undefined` is omitted from maps and is `null` elsewhere, a timestamp becomes a string,
/// and an integral float64 has no fraction. An unpaired surrogate becomes U+FFFD.
///
/// Returns `None` for malformed input, nesting deeper than 64 levels, more than 128 MiB of output, binary
/// data, other extensions, non-finite numbers, and keys that are duplicated or are not strings.
#[must_use]
pub fn to_json(bytes: &[u8]) -> Option<Vec<u8>> {
    Transcoder::run(bytes, Mode::Lossless, LOSSLESS_BYTES_MAX)
}

/// Converts a value to JSON text like JavaScript's `JSON.stringify`, or returns `None` if it exceeds
/// `bytes_max`.
///
/// Binary data becomes a `Buffer` object, a timestamp a string, and a non-finite number `null`. Entries whose
/// value is `undefined` are omitted.
#[must_use]
pub fn to_json_lossy(raw: Raw<'_>, bytes_max: usize) -> Option<String> {
    String::from_utf8(Transcoder::run(raw.bytes(), Mode::JavaScript, bytes_max)?).ok()
}

/// Like [`to_json_lossy`], but builds a tree. Each node takes about 100 bytes, so bound untrusted input
/// first.
#[must_use]
pub fn to_json_value(raw: Raw<'_>) -> Value {
    match raw.item() {
        Item::Undefined | Item::Nil => Value::Null,
        Item::Bool(flag) => flag.into(),
        Item::Int(number) => number.into(),
        Item::Float(number) => safe_integer(number).map_or_else(|| number.into(), Value::from),
        Item::BigInt(_) => rmp_serde::from_slice(raw.bytes()).unwrap_or_default(),
        Item::Text(text) => text.into(),
        Item::InvalidText(bytes) => {
            replace_surrogates(bytes).unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned()).into()
        }
        Item::Time(seconds, nanoseconds) => {
            timestamp(seconds, nanoseconds).map_or(Value::Null, |time| format!("{time:.3}").into())
        }
        Item::Bytes(bytes) | Item::Ext(_, bytes) => json!({"type": "Buffer", "data": bytes}),
        Item::List(list) => list.map(to_json_value).collect(),
        Item::Map(map) => {
            let entries = map.filter(|(_, value)| !value.is_undefined());
            entries.map(|(key, value)| (key_to_string(key), to_json_value(value))).collect()
        }
    }
}

fn safe_integer(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && number.abs() <= SAFE_INTEGER_MAX as f64).then_some(number as i64)
}

fn timestamp(seconds: i64, nanoseconds: u32) -> Option<jiff::Timestamp> {
    jiff::Timestamp::new(seconds, i32::try_from(nanoseconds).ok()?).ok()
}

/// Decodes text whose only errors are surrogates, which `msgpackr` writes for a string cut inside a pair.
fn replace_surrogates(bytes: &[u8]) -> Option<String> {
    let mut text = bytes.to_vec();
    for (at, window) in bytes.windows(3).enumerate() {
        if matches!(window, [0xED, 0xA0..=0xBF, 0x80..=0xBF]) {
            text[at..at + 3].copy_from_slice("\u{fffd}".as_bytes());
        }
    }
    String::from_utf8(text).ok()
}

fn key_to_string(key: Raw<'_>) -> String {
    if matches!(key.item(), Item::List(_) | Item::Map(_)) {
        return to_json_lossy(key, usize::MAX).unwrap_or_default();
    }
    match to_json_value(key) {
        Value::String(text) => text,
        other => other.to_string(),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Lossless,
    JavaScript,
}

struct Transcoder {
    text: Vec<u8>,
    mode: Mode,
    bytes_max: usize,
    /// Whether the current value is part of a map key.
    in_key: bool,
}

impl Write for Transcoder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.text.len() + bytes.len() > self.bytes_max {
            return Err(ErrorKind::FileTooLarge.into());
        }
        self.text.write_all(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn next_token<'a>(tokens: &mut Tokens<'a>) -> io::Result<Token<'a>> {
    tokens.next().ok_or_else(|| ErrorKind::UnexpectedEof.into())
}

fn check_unique(keys: &mut [&str]) -> io::Result<()> {
    keys.sort_unstable();
    if keys.windows(2).any(|pair| pair[0] == pair[1]) { Err(ErrorKind::InvalidData.into()) } else { Ok(()) }
}

impl Transcoder {
    fn run(bytes: &[u8], mode: Mode, bytes_max: usize) -> Option<Vec<u8>> {
        // Growing would hold a large text twice, whereas capacity that is never written takes no memory.
        let capacity = match bytes.len() {
            len @ LARGE_BYTES.. => JSON_EXPANSION_MAX * len + SPARE_BYTES,
            len => (len + len / 2).next_power_of_two(),
        };
        let text = Vec::with_capacity(capacity.min(bytes_max));
        let mut transcoder = Self { text, mode, bytes_max, in_key: false };
        let mut tokens = Tokens(bytes);
        transcoder.write_value(tokens.next()?, &mut tokens, 0).ok()?;
        let mut text = transcoder.text;
        if bytes.len() >= LARGE_BYTES {
            text.shrink_to(text.len() + SPARE_BYTES);
        }
        tokens.0.is_empty().then_some(text)
    }

    fn write_value(&mut self, token: Token<'_>, tokens: &mut Tokens<'_>, depth: usize) -> io::Result<()> {
        // `Mode::JavaScript` starts from a `Raw`, whose depth has already been checked.
        if self.mode == Mode::Lossless && depth > LOSSLESS_DEPTH_MAX {
            return Err(ErrorKind::InvalidData.into());
        }
        match token {
            Token::Scalar(raw) => self.write_scalar(raw),
            Token::Map(count) => self.write_map(count, tokens, depth),
            Token::List(count) => {
                self.write_all(b"[")?;
                for index in 0..count {
                    if index > 0 {
                        self.write_all(b",")?;
                    }
                    self.write_value(next_token(tokens)?, tokens, depth + 1)?;
                }
                self.write_all(b"]")
            }
        }
    }

    fn write_map(&mut self, count: usize, tokens: &mut Tokens<'_>, depth: usize) -> io::Result<()> {
        self.write_all(b"{")?;
        let first_entry = self.text.len();
        let mut keys = Vec::new();
        for _ in 0..count {
            let start = self.text.len();
            if start > first_entry {
                self.write_all(b",")?;
            }
            let key = next_token(tokens)?;
            if self.mode == Mode::Lossless {
                let Token::Scalar(key) = key else { return Err(ErrorKind::InvalidData.into()) };
                let Item::Text(key) = key.item() else { return Err(ErrorKind::InvalidData.into()) };
                keys.push(key);
                // The list takes many times the size of very short keys, of which only few can differ.
                if keys.len() >= MANY_KEYS && keys.len().is_power_of_two() {
                    check_unique(&mut keys)?;
                }
                serde_json::to_writer(&mut *self, key)?;
            } else {
                self.write_key(key, tokens, depth)?;
            }
            self.write_all(b":")?;
            match next_token(tokens)? {
                Token::Scalar(raw) if raw.is_undefined() => {
                    self.text.truncate(start);
                }
                value => self.write_value(value, tokens, depth + 1)?,
            }
        }
        check_unique(&mut keys)?;
        self.write_all(b"}")
    }

    /// Writes a key of any type. Keys within a key are not quoted, as each level would double the escapes.
    fn write_key(&mut self, key: Token<'_>, tokens: &mut Tokens<'_>, depth: usize) -> io::Result<()> {
        let start = self.text.len();
        let in_key = std::mem::replace(&mut self.in_key, true);
        self.write_value(key, tokens, depth + 1)?;
        self.in_key = in_key;
        if !in_key && self.text.get(start) != Some(&b'"') {
            let key = self.text.split_off(start);
            serde_json::to_writer(&mut *self, &String::from_utf8_lossy(&key))?;
        }
        Ok(())
    }

    fn write_scalar(&mut self, raw: Raw<'_>) -> io::Result<()> {
        match (raw.item(), self.mode) {
            (Item::Text(text), _) => Ok(serde_json::to_writer(self, text)?),
            (Item::Bytes(bytes) | Item::Ext(_, bytes), Mode::JavaScript) => {
                self.write_all(br#"{"type":"Buffer","data":"#)?;
                serde_json::to_writer(&mut *self, bytes)?;
                self.write_all(b"}")
            }
            (Item::Nil | Item::Undefined, _) => self.write_all(b"null"),
            (Item::Bool(flag), _) => Ok(serde_json::to_writer(self, &flag)?),
            (Item::Int(number), _) => Ok(serde_json::to_writer(self, &number)?),
            (_, Mode::JavaScript) => Ok(serde_json::to_writer(self, &to_json_value(raw))?),
            (Item::InvalidText(bytes), Mode::Lossless) => {
                Ok(serde_json::to_writer(self, &replace_surrogates(bytes).ok_or(ErrorKind::InvalidData)?)?)
            }
            (Item::Time(seconds, nanoseconds), Mode::Lossless) => {
                let time = timestamp(seconds, nanoseconds).ok_or(ErrorKind::InvalidData)?;
                let digits = if nanoseconds.is_multiple_of(1_000_000) { 3 } else { 9 };
                Ok(serde_json::to_writer(self, &format!("{time:.digits$}"))?)
            }
            // Negative zero stays a float, to preserve its sign.
            (Item::Float(number), Mode::Lossless)
                if safe_integer(number).is_some() && number.to_bits() != (-0.0_f64).to_bits() =>
            {
                Ok(serde_json::to_writer(self, &(number as i64))?)
            }
            // `Item` widens these to `f64`, which would change the digits of a float32 or a 64-bit integer.
            (Item::Float(number) | Item::BigInt(number), Mode::Lossless) if number.is_finite() => {
                let mut source = rmp_serde::Deserializer::from_read_ref(raw.bytes());
                Ok(serde_transcode::transcode(&mut source, &mut serde_json::Serializer::new(self))?)
            }
            (_, Mode::Lossless) => Err(ErrorKind::InvalidData.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::msgpack::from_json;

    fn json(bytes: &[u8]) -> Option<String> {
        to_json(bytes).map(|json| String::from_utf8(json).unwrap())
    }

    #[test]
    fn plain_values_become_json() {
        let job =
            b"\x83\xA2id\xCD\x01\x00\xA4list\x94\xC0\xC2\xC3\xFF\xA1x\xCB\x3F\xF8\x00\x00\x00\x00\x00\x00";
        assert_eq!(json(job).as_deref(), Some(r#"{"id":256,"list":[null,false,true,-1],"x":1.5}"#));
        assert_eq!(json(b"\xD3\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFE").as_deref(), Some("-2"));
        assert_eq!(json(b"\xD0\x80").as_deref(), Some("-128"));
        assert_eq!(json(b"\xCF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF").as_deref(), Some("18446744073709551615"));
        assert_eq!(json(b"\xD9\x02a\"").as_deref(), Some(r#""a\"""#));
    }

    #[test]
    fn lossless_conversion_rejects_values_without_a_json_form() {
        let nan = b"\xCB\x7F\xF8\x00\x00\x00\x00\x00\x00";
        let cases: [&[u8]; 9] = [
            b"\xC4\x01x",
            b"\xC7\x01\x05x",
            b"\x81\x01\x02",
            nan,
            b"\x82\xA1a\x01\xA1a\x02",
            b"",
            b"\x01\x02",
            b"\xC1",
            b"\xA2\xFF\xFE",
        ];
        for bytes in cases {
            assert_eq!(json(bytes), None, "{bytes:x?}");
        }
    }

    #[test]
    fn rejects_excessive_lengths_and_depth() {
        let nested = |depth| [vec![0x91; depth], vec![0xC0]].concat();
        assert!(json(&nested(64)).is_some() && json(&nested(65)).is_none());
        assert_eq!(json(b"\xDD\xFF\xFF\xFF\xFF"), None);
        assert_eq!(json(b"\xDB\xFF\xFF\xFF\xFF"), None);
        assert_eq!(json(&[0x91; 100_000]), None);
    }

    fn raw(bytes: &[u8]) -> Raw<'_> {
        Raw::parse(bytes).unwrap()
    }

    #[test]
    fn converts_json_to_messagepack() {
        let mut buffer = BytesMut::new();
        assert!(from_json(br#"{"id":256,"list":[null,true,-1],"x":1.5,"t":1700000000000}"#, &mut buffer));
        let expected = b"\xDE\0\x04\xA2id\xCD\x01\0\xA4list\x93\xC0\xC3\xFF\xA1x\xCB\x3F\xF8\0\0\0\0\0\0\xA1t\xCB\x42\x78\xBC\xFE\x56\x80\0\0";
        assert_eq!(&buffer[..], expected);
        assert!(!from_json(b"{\"a\":", &mut buffer));
        assert_eq!(buffer.len(), expected.len(), "invalid JSON must not append anything");
    }

    #[test]
    fn values_become_json_as_in_javascript() {
        let json = r#"{"id":256,"list":[null,true,-1],"x":1.5,"t":1700000000000,"s":"ü"}"#;
        let mut buffer = BytesMut::new();
        assert!(from_json(json.as_bytes(), &mut buffer));
        assert_eq!(to_json_value(raw(&buffer)).to_string(), json);
        // The entries are `undefined`, binary data, a timestamp and NaN.
        let special =
            b"\x84\xA1u\xD4\0\0\xA1b\xC4\x02\x01\xFF\xA1d\xD6\xFF\x65\x53\xF1\0\xA1n\xCB\x7F\xF8\0\0\0\0\0\0";
        let expected = r#"{"b":{"type":"Buffer","data":[1,255]},"d":"2023-11-14T22:13:20.000Z","n":null}"#;
        assert_eq!(to_json_value(raw(special)).to_string(), expected);
        assert_eq!(to_json_lossy(raw(special), expected.len()).as_deref(), Some(expected));
        assert_eq!(to_json_lossy(raw(special), expected.len() - 1), None);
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
            assert_eq!(to_json_lossy(raw(&buffer), 100).as_deref(), Some(expected));
        }
    }

    #[test]
    fn maps_nested_in_keys_do_not_grow_exponentially() {
        let nested = [[0x81; 500].as_slice(), &[1; 501]].concat();
        assert!(to_json_lossy(raw(&nested), 3000).is_some());
        assert!(to_json_value(raw(&nested)).to_string().len() < 3000);
        assert_eq!(
            to_json_lossy(raw(b"\x82\x01\x02\x91\xA1a\x03"), 100).as_deref(),
            Some(r#"{"1":2,"[\"a\"]":3}"#)
        );
    }
}
