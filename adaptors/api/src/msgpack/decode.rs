//! Zero-copy views of MessagePack values. Declared lengths are checked against the input and never allocated.

use std::fmt;

use rmp::Marker;
use serde::de::{self, Deserialize, Deserializer, Visitor};

/// Maximum nesting depth of a value.
const DEPTH_MAX: usize = 512;
/// The extension type that JavaScript's `msgpackr` uses for `undefined`.
const EXT_UNDEFINED: i8 = 0;
const EXT_TIMESTAMP: i8 = -1;

/// The encoding of exactly one well-formed value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Raw<'a>(&'a [u8]);

/// A decoded value. The contents of arrays and maps are decoded on demand.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub enum Item<'a> {
    /// JavaScript's `undefined`. A field with this value counts as missing.
    Undefined,
    /// The nil value.
    Nil,
    /// A boolean.
    Bool(bool),
    /// An integer encoded in at most 32 bits.
    Int(i64),
    /// An integer encoded in 64 bits, which JavaScript reads as a `BigInt`, rounded to the nearest float.
    BigInt(f64),
    /// A float32 or float64.
    Float(f64),
    /// A string.
    Text(&'a str),
    /// A string that is not valid UTF-8.
    InvalidText(&'a [u8]),
    /// Binary data.
    Bytes(&'a [u8]),
    /// An array.
    List(List<'a>),
    /// A map.
    Map(Map<'a>),
    /// Seconds and nanoseconds since the Unix epoch.
    Time(i64, u32),
    /// The type and data of any other extension.
    Ext(i8, &'a [u8]),
}

impl<'a> Raw<'a> {
    /// The nil value.
    pub const NIL: Raw<'static> = Raw(&[0xC0]);
    /// JavaScript's `undefined`.
    pub const UNDEFINED: Raw<'static> = Raw(&[0xD4, 0, 0]);

    /// Validates that `bytes` hold exactly one value, nested at most 512 levels deep.
    #[inline]
    #[must_use]
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        skip(bytes, DEPTH_MAX)?.is_empty().then_some(Self(bytes))
    }

    /// Like [`Raw::parse`], but also returns the bytes that follow the first value.
    #[inline]
    #[must_use]
    pub fn split_first(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let rest = skip(bytes, DEPTH_MAX)?;
        Some((Self(&bytes[..bytes.len() - rest.len()]), rest))
    }

    /// Returns the encoded value.
    #[must_use]
    pub fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// Decodes the outermost level of the value.
    #[inline]
    #[must_use]
    pub fn item(self) -> Item<'a> {
        let Some((kind, count, rest)) = read_header(self.0) else { return Item::Nil };
        match kind {
            Kind::Primitive => rmp_serde::from_slice(self.0).map_or(Item::Nil, |Primitive(item)| item),
            // `rmp-serde` reports a string with invalid UTF-8 as binary data, but the two convert
            // differently.
            Kind::Text => std::str::from_utf8(rest).map_or(Item::InvalidText(rest), Item::Text),
            Kind::Bytes => Item::Bytes(rest),
            Kind::Ext => decode_extension(rest).unwrap_or(Item::Nil),
            Kind::List => Item::List(List { count, rest }),
            Kind::Map => Item::Map(Map { count, rest }),
        }
    }

    /// Returns whether the value is JavaScript's `undefined`.
    #[must_use]
    pub fn is_undefined(self) -> bool {
        matches!(read_header(self.0), Some((Kind::Ext, ..))) && self.item() == Item::Undefined
    }

    /// Iterates over the value depth-first, in a single pass.
    #[must_use]
    pub fn tokens(self) -> Tokens<'a> {
        Tokens(self.0)
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Primitive,
    Text,
    Bytes,
    Ext,
    List,
    Map,
}

/// Returns the kind of the first value, its length in entries or bytes, and the input that follows its
/// header.
#[inline(always)]
fn read_header(bytes: &[u8]) -> Option<(Kind, usize, &[u8])> {
    let (marker, rest) = bytes.split_first()?;
    let fixed = |kind, length: u8| Some((kind, usize::from(length), rest));
    let prefixed = |kind, width| {
        let (prefix, rest) = rest.split_at_checked(width)?;
        let length = prefix.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
        Some((kind, length, rest))
    };
    // The returned length of an extension includes its type byte.
    let with_type = |(kind, length, rest): (Kind, usize, _)| (kind, length.saturating_add(1), rest);
    match Marker::from_u8(*marker) {
        Marker::FixPos(_) | Marker::FixNeg(_) | Marker::Null | Marker::True | Marker::False => {
            fixed(Kind::Primitive, 0)
        }
        Marker::U8 | Marker::I8 => fixed(Kind::Primitive, 1),
        Marker::U16 | Marker::I16 => fixed(Kind::Primitive, 2),
        Marker::U32 | Marker::I32 | Marker::F32 => fixed(Kind::Primitive, 4),
        Marker::U64 | Marker::I64 | Marker::F64 => fixed(Kind::Primitive, 8),
        Marker::FixStr(length) => fixed(Kind::Text, length),
        Marker::Str8 => prefixed(Kind::Text, 1),
        Marker::Str16 => prefixed(Kind::Text, 2),
        Marker::Str32 => prefixed(Kind::Text, 4),
        Marker::Bin8 => prefixed(Kind::Bytes, 1),
        Marker::Bin16 => prefixed(Kind::Bytes, 2),
        Marker::Bin32 => prefixed(Kind::Bytes, 4),
        Marker::FixArray(count) => fixed(Kind::List, count),
        Marker::Array16 => prefixed(Kind::List, 2),
        Marker::Array32 => prefixed(Kind::List, 4),
        Marker::FixMap(count) => fixed(Kind::Map, count),
        Marker::Map16 => prefixed(Kind::Map, 2),
        Marker::Map32 => prefixed(Kind::Map, 4),
        Marker::FixExt1 => fixed(Kind::Ext, 1).map(with_type),
        Marker::FixExt2 => fixed(Kind::Ext, 2).map(with_type),
        Marker::FixExt4 => fixed(Kind::Ext, 4).map(with_type),
        Marker::FixExt8 => fixed(Kind::Ext, 8).map(with_type),
        Marker::FixExt16 => fixed(Kind::Ext, 16).map(with_type),
        Marker::Ext8 => prefixed(Kind::Ext, 1).map(with_type),
        Marker::Ext16 => prefixed(Kind::Ext, 2).map(with_type),
        Marker::Ext32 => prefixed(Kind::Ext, 4).map(with_type),
        Marker::Reserved => None,
    }
}

/// Returns the input that follows the first value. Unlike serde's `IgnoredAny`, this does not scan strings.
fn skip(bytes: &[u8], depth_left: usize) -> Option<&[u8]> {
    let (kind, length, mut rest) = read_header(bytes)?;
    let children = match kind {
        Kind::List => length,
        Kind::Map => length.checked_mul(2)?,
        _ => return rest.get(length..),
    };
    for _ in 0..children {
        rest = skip(rest, depth_left.checked_sub(1)?)?;
    }
    Some(rest)
}

fn decode_extension(bytes: &[u8]) -> Option<Item<'_>> {
    let (ext_type, data) = bytes.split_first()?;
    Some(match (*ext_type as i8, data.len()) {
        (EXT_UNDEFINED, 1) if data == [0] => Item::Undefined,
        (EXT_TIMESTAMP, 4) => Item::Time(u32::from_be_bytes(*data.first_chunk()?).into(), 0),
        (EXT_TIMESTAMP, 8) => {
            let packed = u64::from_be_bytes(*data.first_chunk()?);
            Item::Time((packed & 0x3_FFFF_FFFF) as i64, (packed >> 34) as u32)
        }
        (EXT_TIMESTAMP, 12) => {
            Item::Time(i64::from_be_bytes(*data.last_chunk()?), u32::from_be_bytes(*data.first_chunk()?))
        }
        (ext_type, _) => Item::Ext(ext_type, data),
    })
}

/// Nil, a boolean or a number.
struct Primitive(Item<'static>);

impl<'de> Deserialize<'de> for Primitive {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(PrimitiveVisitor).map(Self)
    }
}

struct PrimitiveVisitor;

macro_rules! visit {
    ($($method:ident($type:ty) => $variant:ident,)*) => {$(
        fn $method<E: de::Error>(self, value: $type) -> Result<Self::Value, E> {
            Ok(Item::$variant(value as _))
        }
    )*};
}

impl Visitor<'_> for PrimitiveVisitor {
    type Value = Item<'static>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("nil, a boolean or a number")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
        Ok(Item::Nil)
    }

    visit! {
        visit_bool(bool) => Bool,
        visit_u8(u8) => Int,
        visit_u16(u16) => Int,
        visit_u32(u32) => Int,
        visit_u64(u64) => BigInt,
        visit_i8(i8) => Int,
        visit_i16(i16) => Int,
        visit_i32(i32) => Int,
        visit_i64(i64) => BigInt,
        visit_f64(f64) => Float,
    }
}

/// An iterator over the elements of an array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct List<'a> {
    count: usize,
    rest: &'a [u8],
}

impl<'a> Iterator for List<'a> {
    type Item = Raw<'a>;

    #[inline]
    fn next(&mut self) -> Option<Raw<'a>> {
        self.count = self.count.checked_sub(1)?;
        let (element, rest) = Raw::split_first(self.rest)?;
        self.rest = rest;
        Some(element)
    }

    fn count(self) -> usize {
        self.count
    }
}

/// An iterator over the keys and values of a map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Map<'a> {
    count: usize,
    rest: &'a [u8],
}

impl<'a> Iterator for Map<'a> {
    type Item = (Raw<'a>, Raw<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.count = self.count.checked_sub(1)?;
        let (key, rest) = Raw::split_first(self.rest)?;
        let (value, rest) = Raw::split_first(rest)?;
        self.rest = rest;
        Some((key, value))
    }

    fn count(self) -> usize {
        self.count
    }
}

impl<'a> Map<'a> {
    /// Returns the value of `name` unless it is `undefined`. As in JavaScript, the last duplicate wins.
    #[must_use]
    pub fn get(self, name: &str) -> Option<Raw<'a>> {
        let (_, value) =
            self.filter(|(key, _)| matches!(key.item(), Item::Text(key) if key == name)).last()?;
        (!value.is_undefined()).then_some(value)
    }
}

/// The iterator returned by [`Raw::tokens`].
#[derive(Debug, Clone)]
pub struct Tokens<'a>(pub(super) &'a [u8]);

/// A scalar, or the header of a container.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub enum Token<'a> {
    /// Any value other than an array or a map.
    Scalar(Raw<'a>),
    /// The start of an array with this many elements.
    List(usize),
    /// The start of a map with this many entries.
    Map(usize),
}

impl<'a> Iterator for Tokens<'a> {
    type Item = Token<'a>;

    #[inline]
    fn next(&mut self) -> Option<Token<'a>> {
        let (token, rest) = match read_header(self.0)? {
            (Kind::List, count, rest) => (Token::List(count), rest),
            (Kind::Map, count, rest) => (Token::Map(count), rest),
            (_, length, rest) => {
                let (scalar, rest) =
                    self.0.split_at_checked(length.checked_add(self.0.len() - rest.len())?)?;
                (Token::Scalar(Raw(scalar)), rest)
            }
        };
        self.0 = rest;
        Some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(bytes: &[u8]) -> Item<'_> {
        Raw::parse(bytes).unwrap().item()
    }

    #[test]
    fn decodes_every_number_format() {
        assert_eq!(item(&[0x7F]), Item::Int(127));
        assert_eq!(item(&[0xE0]), Item::Int(-32));
        assert_eq!(item(&[0xCC, 0xFF]), Item::Int(255));
        assert_eq!(item(&[0xCD, 1, 0]), Item::Int(256));
        assert_eq!(item(&[0xCE, 0xFF, 0xFF, 0xFF, 0xFF]), Item::Int(4_294_967_295));
        assert_eq!(item(&[0xD0, 0x80]), Item::Int(-128));
        assert_eq!(item(&[0xD1, 0x80, 0]), Item::Int(-32_768));
        assert_eq!(item(&[0xD2, 0x80, 0, 0, 0]), Item::Int(-2_147_483_648));
        assert_eq!(item(&[0xCF, 0, 0, 0, 0, 0, 0, 0, 5]), Item::BigInt(5.0));
        assert_eq!(item(&[0xD3, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFE]), Item::BigInt(-2.0));
        assert_eq!(item(&[0xCA, 0x3F, 0xC0, 0, 0]), Item::Float(1.5));
        assert_eq!(item(&[0xCB, 0x42, 0x78, 0xBC, 0xFE, 0x56, 0x80, 0, 0]), Item::Float(1_700_000_000_000.0));
    }

    #[test]
    fn decodes_undefined_and_timestamps() {
        assert_eq!(item(&[0xD4, 0, 0]), Item::Undefined);
        assert_eq!(item(&[0xC7, 1, 0, 0]), Item::Undefined);
        assert_eq!(item(&[0xD4, 0, 1]), Item::Ext(0, &[1]));
        assert_eq!(item(&[0xD6, 0xFF, 0x65, 0x53, 0xF1, 0]), Item::Time(1_700_000_000, 0));
        let with_ms = [0xD7, 0xFF, 0x1D, 0x53, 0x53, 0, 0x65, 0x53, 0xF1, 0];
        assert_eq!(item(&with_ms), Item::Time(1_700_000_000, 123_000_000));
    }

    #[test]
    fn get_returns_the_last_duplicate_unless_undefined() {
        let Item::Map(map) = item(b"\x83\xA1a\x01\xA1a\x02\xA1b\xD4\0\0") else { panic!("expected a map") };
        assert_eq!(map.get("a").map(Raw::item), Some(Item::Int(2)));
        assert_eq!(map.get("b"), None);
        assert_eq!(map.get("c"), None);
    }

    #[test]
    fn rejects_truncated_values() {
        let value = b"\xDE\0\x03\xA1a\x92\x01\xCD\x01\0\xA1b\xD9\x03xyz\xA1c\xC4\x02\0\x01";
        assert!(Raw::split_first(value).is_some());
        for end in 0..value.len() {
            assert_eq!(Raw::split_first(&value[..end]), None, "{end}");
        }
    }

    #[test]
    fn rejects_excessive_lengths_and_depth() {
        for bytes in [
            &b"\xDD\xFF\xFF\xFF\xFF"[..],
            b"\xDF\xFF\xFF\xFF\xFF",
            b"\xDB\xFF\xFF\xFF\xFF",
            b"\xC9\xFF\xFF\xFF\xFF",
            b"\xC1",
        ] {
            assert_eq!(Raw::split_first(bytes), None, "{bytes:x?}");
        }
        let deep = |depth: usize| [vec![0x91; depth], vec![0xC0]].concat();
        assert!(Raw::split_first(&deep(DEPTH_MAX)).is_some());
        assert!(Raw::split_first(&deep(DEPTH_MAX + 1)).is_none());
    }
}
