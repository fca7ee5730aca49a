//! Reads the values of AMQP 1.0's type system. A value is a view of its input, so reading allocates nothing.
//!
//! [`Item::parse`] checks every length, count and depth once. Iterating over the result then cannot fail.

use super::descriptor;
use crate::limits::{AMQP10_DEPTH_MAX, AMQP10_EMPTY_ELEMENTS_MAX};

/// The reason that bytes are not a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(in crate::v1) enum Malformed {
    #[error("a value is longer than the bytes that contain it")]
    Truncated,
    #[error("{0:#04x} is not the constructor of a type")]
    Constructor(u8),
    #[error("a string or symbol is not UTF-8")]
    Text,
    #[error("the count of a list, map or array does not match its elements")]
    Count,
    #[error("an array has more than {AMQP10_EMPTY_ELEMENTS_MAX} elements that take no space")]
    EmptyElements,
    #[error("values are nested more than {AMQP10_DEPTH_MAX} deep")]
    Depth,
}

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(in crate::v1) enum Value<'a> {
    #[default]
    Null,
    Bool(bool),
    /// An unsigned integer of any width.
    Unsigned(u64),
    /// A signed integer of any width.
    Signed(i64),
    Float(f64),
    Char(u32),
    /// A decimal floating-point number, which is only passed on.
    Decimal(&'a [u8]),
    /// Milliseconds since 1970.
    Timestamp(i64),
    Uuid(&'a [u8; 16]),
    Binary(&'a [u8]),
    String(&'a str),
    Symbol(&'a str),
    List(Items<'a>),
    /// Keys alternate with values.
    Map(Items<'a>),
    Array(Items<'a>),
    /// The encodings of a descriptor and of the value that it describes.
    Described(&'a [u8]),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(in crate::v1) enum Descriptor<'a> {
    /// A type of the standard.
    Known(u8),
    Name(&'a str),
    Other,
}

/// A value with its original encoding, which keeps its exact type. An array's element lacks the constructor.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(in crate::v1) struct Item<'a> {
    pub(in crate::v1) value: Value<'a>,
    pub(in crate::v1) encoded: &'a [u8],
}

/// Iterates over the elements of a list, map or array.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(in crate::v1) struct Items<'a> {
    bytes: &'a [u8],
    count: u32,
    /// The constructor that an array's elements share.
    constructor: Option<u8>,
}

impl<'a> Item<'a> {
    /// Validates the value at the start of `input`, and removes it from there.
    pub(in crate::v1) fn parse(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let item = read_item(input, None, 0)?;
        check(item.value, 0)?;
        Ok(item)
    }
}

impl<'a> Value<'a> {
    /// Returns the descriptor of a described value, and that value.
    pub(in crate::v1) fn described(self) -> Option<(Descriptor<'a>, Value<'a>)> {
        let Self::Described(mut bytes) = self else { return None };
        let descriptor = match read_item(&mut bytes, None, 0).ok()?.value {
            Self::Unsigned(code) => u8::try_from(code).map_or(Descriptor::Other, Descriptor::Known),
            Self::Symbol(name) => descriptor::code_of(name).map_or(Descriptor::Name(name), Descriptor::Known),
            _ => Descriptor::Other,
        };
        Some((descriptor, read_item(&mut bytes, None, 0).ok()?.value))
    }

    /// Returns a string or a symbol.
    pub(in crate::v1) fn text(self) -> Option<&'a str> {
        match self {
            Self::String(text) | Self::Symbol(text) => Some(text),
            _ => None,
        }
    }

    /// Returns an integer of any type that fits.
    pub(in crate::v1) fn integer(self) -> Option<i64> {
        match self {
            Self::Signed(number) => Some(number),
            Self::Unsigned(number) => i64::try_from(number).ok(),
            _ => None,
        }
    }

    /// Iterates over the entries of a map. Any other value has none.
    pub(in crate::v1) fn entries(self) -> impl Iterator<Item = (Item<'a>, Item<'a>)> {
        let mut items = if let Self::Map(items) = self { items } else { Items::default() };
        std::iter::from_fn(move || Some((items.next()?, items.next()?)))
    }

    /// Returns the value of a map's string or symbol key, or null.
    pub(in crate::v1) fn get(self, name: &str) -> Self {
        self.entries()
            .find(|(key, _)| key.value.text() == Some(name))
            .map_or(Self::Null, |(_, item)| item.value)
    }

    /// Returns whether a symbol, or an array of them, includes `name`.
    pub(in crate::v1) fn includes(self, name: &str) -> bool {
        match self {
            Self::Array(mut items) | Self::List(mut items) => {
                items.any(|item| item.value.text() == Some(name))
            }
            value => value.text() == Some(name),
        }
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Item<'a>> {
        self.count = self.count.checked_sub(1)?;
        read_item(&mut self.bytes, self.constructor, 0).ok()
    }
}

/// Validates the contents of a value that [`read_item`] has only delimited.
fn check(value: Value<'_>, depth: usize) -> Result<(), Malformed> {
    let mut items = match value {
        Value::Map(items) if items.count % 2 == 1 => return Err(Malformed::Count),
        Value::List(items) | Value::Map(items) | Value::Array(items) => items,
        Value::Described(bytes) => Items { bytes, count: 2, constructor: None },
        _ => return Ok(()),
    };
    if depth >= AMQP10_DEPTH_MAX {
        return Err(Malformed::Depth);
    }
    // Other elements take a byte at least, so the input bounds the work.
    if items.constructor.is_some_and(|code| code >> 4 == 4) && items.count > AMQP10_EMPTY_ELEMENTS_MAX {
        return Err(Malformed::EmptyElements);
    }
    for _ in 0..items.count {
        check(read_item(&mut items.bytes, items.constructor, 0)?.value, depth + 1)?;
    }
    if items.bytes.is_empty() { Ok(()) } else { Err(Malformed::Count) }
}

fn read_item<'a>(input: &mut &'a [u8], constructor: Option<u8>, depth: usize) -> Result<Item<'a>, Malformed> {
    if depth >= AMQP10_DEPTH_MAX {
        return Err(Malformed::Depth);
    }
    let start = *input;
    let code = match constructor {
        Some(code) => code,
        None => byte(input)?,
    };
    let value = read_value(input, code, depth)?;
    Ok(Item { value, encoded: consumed(start, input) })
}

fn read_value<'a>(input: &mut &'a [u8], code: u8, depth: usize) -> Result<Value<'a>, Malformed> {
    Ok(match code {
        0x00 => {
            let start = *input;
            read_item(input, None, depth + 1)?;
            read_item(input, None, depth + 1)?;
            Value::Described(consumed(start, input))
        }
        0x40 => Value::Null,
        0x41 => Value::Bool(true),
        0x42 => Value::Bool(false),
        0x56 => Value::Bool(byte(input)? != 0),
        0x43 | 0x44 => Value::Unsigned(0),
        0x50 | 0x52 | 0x53 => Value::Unsigned(byte(input)?.into()),
        0x60 => Value::Unsigned(u16::from_be_bytes(*fixed(input)?).into()),
        0x70 => Value::Unsigned(u32::from_be_bytes(*fixed(input)?).into()),
        0x80 => Value::Unsigned(u64::from_be_bytes(*fixed(input)?)),
        0x51 | 0x54 | 0x55 => Value::Signed(i8::from_be_bytes(*fixed(input)?).into()),
        0x61 => Value::Signed(i16::from_be_bytes(*fixed(input)?).into()),
        0x71 => Value::Signed(i32::from_be_bytes(*fixed(input)?).into()),
        0x81 => Value::Signed(i64::from_be_bytes(*fixed(input)?)),
        0x72 => Value::Float(f32::from_be_bytes(*fixed(input)?).into()),
        0x82 => Value::Float(f64::from_be_bytes(*fixed(input)?)),
        0x73 => Value::Char(u32::from_be_bytes(*fixed(input)?)),
        0x74 => Value::Decimal(fixed::<4>(input)?),
        0x84 => Value::Decimal(fixed::<8>(input)?),
        0x94 => Value::Decimal(fixed::<16>(input)?),
        0x83 => Value::Timestamp(i64::from_be_bytes(*fixed(input)?)),
        0x98 => Value::Uuid(fixed(input)?),
        0xa0 | 0xb0 => Value::Binary(sized(input, code)?),
        0xa1 | 0xb1 => Value::String(text(input, code)?),
        0xa3 | 0xb3 => Value::Symbol(text(input, code)?),
        0x45 => Value::List(Items::default()),
        0xc0 | 0xd0 => Value::List(compound(input, code)?),
        0xc1 | 0xd1 => Value::Map(compound(input, code)?),
        0xe0 | 0xf0 => Value::Array(array(input, code)?),
        _ => return Err(Malformed::Constructor(code)),
    })
}

fn compound<'a>(input: &mut &'a [u8], code: u8) -> Result<Items<'a>, Malformed> {
    let mut bytes = sized(input, code)?;
    let count = length(&mut bytes, code)?;
    Ok(Items { bytes, count, constructor: None })
}

/// Reads an array. Its elements are returned without the descriptors that they share.
fn array<'a>(input: &mut &'a [u8], code: u8) -> Result<Items<'a>, Malformed> {
    let mut items = compound(input, code)?;
    // Some encoders write no constructor for an empty array.
    if items.count == 0 {
        return Ok(Items::default());
    }
    let mut constructor = byte(&mut items.bytes)?;
    while constructor == 0 {
        // The standard reserves descriptors of other types, and they could nest without limit here.
        let code = byte(&mut items.bytes)?;
        if !matches!(code, 0x44 | 0x53 | 0x80 | 0xa3 | 0xb3) {
            return Err(Malformed::Constructor(code));
        }
        read_value(&mut items.bytes, code, 0)?;
        constructor = byte(&mut items.bytes)?;
    }
    Ok(Items { constructor: Some(constructor), ..items })
}

fn text<'a>(input: &mut &'a [u8], code: u8) -> Result<&'a str, Malformed> {
    std::str::from_utf8(sized(input, code)?).map_err(|_| Malformed::Text)
}

fn sized<'a>(input: &mut &'a [u8], code: u8) -> Result<&'a [u8], Malformed> {
    let size = length(input, code)? as usize;
    input.split_off(..size).ok_or(Malformed::Truncated)
}

/// Reads a size or a count. One bit of the constructor selects four bytes instead of one.
fn length(input: &mut &[u8], code: u8) -> Result<u32, Malformed> {
    if code & 0x10 == 0 { byte(input).map(u32::from) } else { Ok(u32::from_be_bytes(*fixed(input)?)) }
}

fn byte(input: &mut &[u8]) -> Result<u8, Malformed> {
    input.split_off_first().copied().ok_or(Malformed::Truncated)
}

fn fixed<'a, const N: usize>(input: &mut &'a [u8]) -> Result<&'a [u8; N], Malformed> {
    let (bytes, rest) = input.split_first_chunk().ok_or(Malformed::Truncated)?;
    *input = rest;
    Ok(bytes)
}

/// Returns the part of `start` that precedes `rest`.
fn consumed<'a>(start: &'a [u8], rest: &[u8]) -> &'a [u8] {
    &start[..start.len() - rest.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_lengths_counts_and_depths_are_checked() {
        let nested_lists = (0..40)
            .fold(vec![0x45], |inner: Vec<u8>, _| [&[0xc0, inner.len() as u8 + 1, 1][..], &inner].concat());
        for (input, expected) in [
            (&b"\xb1\xff\xff\xff\xffa"[..], Malformed::Truncated),
            (b"\xd0\0\0\0\x05\xff\xff\xff\xff\x40", Malformed::Truncated),
            (b"\xc0\x03\x01\x40\x40", Malformed::Count),
            (b"\xc1\x02\x01\x40", Malformed::Count),
            (b"\xf0\0\0\0\x05\xff\xff\xff\xff\x40", Malformed::EmptyElements),
            (b"\xe0\x04\x01\x00\x45\x40", Malformed::Constructor(0x45)),
            (b"\xa1\x01\xff", Malformed::Text),
            (b"\x57", Malformed::Constructor(0x57)),
            (&[0; 100_000], Malformed::Depth),
            (&nested_lists, Malformed::Depth),
        ] {
            assert_eq!(Item::parse(&mut &*input), Err(expected), "{:02x?}", &input[..input.len().min(12)]);
        }
    }

    #[test]
    fn a_descriptor_may_be_a_name() {
        let item = Item::parse(&mut &b"\x00\xa3\x12amqp:accepted:list\x45"[..]).unwrap();
        let expected = (Descriptor::Known(descriptor::ACCEPTED), Value::List(Items::default()));
        assert_eq!(item.value.described(), Some(expected));
    }
}
