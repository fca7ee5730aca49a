//! Converts JSON text to MessagePack without building a tree, so that memory stays proportional to the input.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use bytes::{BufMut as _, BytesMut};
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use super::SAFE_INTEGER_MAX;
use super::encode::{
    MapWriter, put_array_header, put_big_int, put_bool, put_nil, put_number, put_text, replace_header,
};

/// Repeated keys are merged in objects of up to this many members. In larger ones readers take the last
/// value.
const MERGED_MEMBERS_MAX: usize = 0xFFFF;

/// Appends the value of a JSON text. Returns false, with nothing appended, if it is invalid or nested too
/// deeply.
///
/// A number is encoded as JavaScript would encode it, except that an integer from 2^53 keeps up to 64 bits.
pub fn from_json(json: &[u8], buffer: &mut BytesMut) -> bool {
    let start = buffer.len();
    let json = replace_lone_surrogates(json);
    let mut parser = serde_json::Deserializer::from_slice(&json);
    let is_valid = Packer(buffer).deserialize(&mut parser).and_then(|()| parser.end()).is_ok();
    if !is_valid {
        buffer.truncate(start);
    }
    is_valid
}

/// Appends a JSON value.
pub fn put_json(buffer: &mut BytesMut, value: &Value) {
    let packed = Packer(buffer).deserialize(value);
    debug_assert!(packed.is_ok(), "every JSON value has a MessagePack form");
}

/// Replaces escapes of unpaired surrogates, which JSON allows but UTF-8 cannot represent, with U+FFFD.
pub fn replace_lone_surrogates(json: &[u8]) -> Cow<'_, [u8]> {
    let unit = |at: usize| {
        let digits = json.get(at..at + 6)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut replaced = Cow::Borrowed(json);
    let mut at = 0;
    while let Some(skipped) = json.get(at..).and_then(|rest| rest.iter().position(|byte| *byte == b'\\')) {
        at += skipped;
        // Skip a surrogate pair (12 bytes), a lone surrogate (6) or the start of any other escape (2).
        at += match unit(at) {
            Some(0xD800..=0xDBFF) if matches!(unit(at + 6), Some(0xDC00..=0xDFFF)) => 12,
            Some(0xD800..=0xDFFF) => {
                replaced.to_mut()[at..at + 6].copy_from_slice(b"\\ufffd");
                6
            }
            _ => 2,
        };
    }
    replaced
}

/// Appends the value that it visits.
struct Packer<'b>(&'b mut BytesMut);

impl<'de> DeserializeSeed<'de> for Packer<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Packer<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        put_nil(self.0);
        Ok(())
    }

    fn visit_bool<E>(self, flag: bool) -> Result<(), E> {
        put_bool(self.0, flag);
        Ok(())
    }

    fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<(), E> {
        if number.unsigned_abs() > SAFE_INTEGER_MAX {
            put_big_int(self.0, number);
            return Ok(());
        }
        self.visit_f64(number as f64)
    }

    fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<(), E> {
        if number > SAFE_INTEGER_MAX {
            put_big_int(self.0, number);
            return Ok(());
        }
        self.visit_f64(number as f64)
    }

    fn visit_f64<E>(self, number: f64) -> Result<(), E> {
        put_number(self.0, number);
        Ok(())
    }

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        put_text(self.0, text);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let start = self.0.len();
        let mut count = 0;
        self.0.put_u8(0);
        while elements.next_element_seed(Packer(self.0))?.is_some() {
            count += 1;
        }
        let mut header = BytesMut::new();
        put_array_header(&mut header, count);
        replace_header(self.0, start..start + 1, &header);
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let start = self.0.len();
        let mut members = Vec::new();
        let mut map = MapWriter::begin(self.0);
        loop {
            let buffer = map.buffer();
            let key_start = buffer.len();
            if object.next_key_seed(Packer(buffer))?.is_none() {
                break;
            }
            let value_start = buffer.len();
            object.next_value_seed(Packer(buffer))?;
            if members.len() <= MERGED_MEMBERS_MAX {
                members.push([key_start, value_start, buffer.len()].map(|offset| offset as u32));
            }
            map.add_entry();
        }
        map.end();
        if members.len() <= MERGED_MEMBERS_MAX {
            merge_repeated_keys(self.0, start, members);
        }
        Ok(())
    }
}

/// Offsets of a member's key, its value and its end.
type Member = [u32; 3];

fn span(start: u32, end: u32) -> Range<usize> {
    start as usize..end as usize
}

/// Rewrites the map at `start` so that a repeated key has its first position and its last value, as in
/// JavaScript.
fn merge_repeated_keys(buffer: &mut BytesMut, start: usize, mut members: Vec<Member>) {
    let key = |member: &Member| &buffer[span(member[0], member[1])];
    members.sort_by_key(key);
    let runs = || members.chunk_by(|a, b| key(a) == key(b));
    if runs().count() == members.len() {
        return;
    }
    let mut unique: Vec<_> = runs().filter_map(|run| run.first().zip(run.last())).collect();
    unique.sort_unstable();
    let mut merged = BytesMut::new();
    let mut map = MapWriter::begin(&mut merged);
    for (first, last) in unique {
        map.entry(key(first)).put_slice(&buffer[span(last[1], last[2])]);
    }
    map.end();
    buffer.truncate(start);
    buffer.put_slice(&merged);
}
