//! Adapts `rmp-serde` to the MessagePack that JavaScript uses, and splits values without decoding them.
//!
//! JavaScript writes `undefined` as an extension and integers beyond 32 bits as floats. It reads 64-bit
//! integers as `BigInt`, so they are used only where a float would round. Job data stays encoded until the caller
//! asks for it, so one job with unexpected data does not fail a whole reply.

use rmp::Marker;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Error, Result};

/// The deepest nesting of a value. `rmp-serde` is recursive, so this protects the stack.
const DEPTH_MAX: usize = 128;
/// The largest integer that a float represents unambiguously.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;
const UNDEFINED: &[u8] = &[0xd4, 0, 0];
pub(super) const NIL: &[u8] = &[0xc0];

/// A scalar, or the header of an array or a map.
struct Token<'a> {
    marker: Marker,
    bytes: &'a [u8],
    /// The bytes after the marker and the length.
    payload: &'a [u8],
    /// The number of values that follow as elements, keys and map values.
    children: u64,
}

impl Token<'_> {
    fn is_string(&self) -> bool {
        matches!(self.marker, Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32)
    }
}

fn next_token<'a>(input: &mut &'a [u8]) -> Result<Token<'a>, &'static str> {
    const TRUNCATED: &str = "truncated MessagePack value";
    let marker = Marker::from_u8(*input.first().ok_or(TRUNCATED)?);
    let width = match marker {
        Marker::Str8 | Marker::Bin8 | Marker::Ext8 => 1,
        Marker::Str16 | Marker::Bin16 | Marker::Ext16 | Marker::Array16 | Marker::Map16 => 2,
        Marker::Str32 | Marker::Bin32 | Marker::Ext32 | Marker::Array32 | Marker::Map32 => 4,
        _ => 0,
    };
    let len = input.get(1..=width).ok_or(TRUNCATED)?.iter().fold(0, |len, byte| len << 8 | u64::from(*byte));
    let (payload_len, children) = match marker {
        Marker::Reserved => return Err("invalid MessagePack marker 0xc1"),
        Marker::Null | Marker::True | Marker::False | Marker::FixPos(_) | Marker::FixNeg(_) => (0, 0),
        Marker::U8 | Marker::I8 => (1, 0),
        Marker::U16 | Marker::I16 | Marker::FixExt1 => (2, 0),
        Marker::U32 | Marker::I32 | Marker::F32 => (4, 0),
        Marker::U64 | Marker::I64 | Marker::F64 => (8, 0),
        Marker::FixExt2 => (3, 0),
        Marker::FixExt4 => (5, 0),
        Marker::FixExt8 => (9, 0),
        Marker::FixExt16 => (17, 0),
        Marker::Ext8 | Marker::Ext16 | Marker::Ext32 => (len + 1, 0),
        Marker::FixStr(len) => (len.into(), 0),
        Marker::Str8 | Marker::Str16 | Marker::Str32 | Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
            (len, 0)
        }
        Marker::FixArray(len) => (0, len.into()),
        Marker::Array16 | Marker::Array32 => (0, len),
        Marker::FixMap(len) => (0, 2 * u64::from(len)),
        Marker::Map16 | Marker::Map32 => (0, 2 * len),
    };
    let end = usize::try_from(1 + width as u64 + payload_len).map_err(|_| TRUNCATED)?;
    let bytes = input.split_off(..end).ok_or(TRUNCATED)?;
    Ok(Token { marker, bytes, payload: &bytes[1 + width..], children })
}

fn next_value<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let start = *input;
    let mut remaining = 1_u64;
    while remaining > 0 {
        remaining = (remaining - 1).saturating_add(next_token(input).map_err(Error::protocol)?.children);
    }
    Ok(&start[..start.len() - input.len()])
}

/// Calls `visit` for each token of a value, and enforces the depth limit.
fn for_each_token(
    mut input: &[u8],
    mut visit: impl FnMut(Token<'_>) -> Result<(), String>,
) -> Result<(), String> {
    // The number of children that each open container still expects.
    let mut open: Vec<u64> = Vec::new();
    while !input.is_empty() {
        let token = next_token(&mut input)?;
        if let Some(remaining) = open.last_mut() {
            *remaining -= 1;
        }
        if token.children > 0 {
            open.push(token.children);
        }
        if open.len() > DEPTH_MAX {
            return Err(format!("nesting is deeper than {DEPTH_MAX} levels"));
        }
        while open.last() == Some(&0) {
            open.pop();
        }
        visit(token)?;
    }
    Ok(())
}

/// Appends `value`, with structs as maps and large integers as floats where that is exact.
pub(super) fn encode<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) -> Result<()> {
    let encoded = rmp_serde::to_vec_named(value).map_err(Error::encode)?;
    for_each_token(&encoded, |token| {
        let integer = match (token.marker, token.payload.try_into()) {
            (Marker::U64, Ok(bytes)) => Some(i128::from(u64::from_be_bytes(bytes))),
            (Marker::I64, Ok(bytes)) => Some(i128::from(i64::from_be_bytes(bytes))),
            _ => None,
        };
        if let Some(integer) =
            integer.filter(|integer| integer.unsigned_abs() <= u128::from(SAFE_INTEGER_MAX))
        {
            return rmp::encode::write_f64(out, integer as f64).map_err(|error| error.to_string());
        }
        out.extend_from_slice(token.bytes);
        Ok(())
    })
    .map_err(Error::encode)
}

/// Decodes a value, reading `undefined` as nil and large integral floats as integers.
pub(super) fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T, String> {
    let mut plain = Vec::with_capacity(value.len());
    for_each_token(value, |token| {
        if let (Marker::F64, Ok(bytes)) = (token.marker, token.payload.try_into())
            && let float = f64::from_be_bytes(bytes)
            && float.fract() == 0.0
            && (f64::from(i32::MAX)..=SAFE_INTEGER_MAX as f64).contains(&float.abs())
        {
            return rmp::encode::write_sint(&mut plain, float as i64).map(drop).map_err(|e| e.to_string());
        }
        plain.extend_from_slice(if token.bytes == UNDEFINED { NIL } else { token.bytes });
        Ok(())
    })?;
    rmp_serde::from_slice(&plain).map_err(|error| error.to_string())
}

/// Returns the encoded elements of an array.
pub(super) fn elements(mut array: &[u8]) -> Result<impl Iterator<Item = Result<&[u8]>>> {
    let len = rmp::decode::read_array_len(&mut array).map_err(|_| Error::protocol("expected an array"))?;
    Ok((0..len).map(move |_| next_value(&mut array)))
}

/// A map of a reply, whose values are decoded on demand.
pub(super) struct Fields<'a>(Vec<(&'a [u8], &'a [u8])>);

impl<'a> Fields<'a> {
    /// A job has about 50 fields.
    const LEN_MAX: u32 = 1024;

    pub(super) fn parse(mut map: &'a [u8]) -> Result<Self> {
        let len = rmp::decode::read_map_len(&mut map).map_err(|_| Error::protocol("expected a map"))?;
        if len > Self::LEN_MAX {
            return Err(Error::Protocol(format!("too many fields: {len}, maximum is {}", Self::LEN_MAX)));
        }
        let mut fields = Vec::with_capacity(len as usize);
        for _ in 0..len {
            let key = next_token(&mut map).map_err(Error::protocol)?;
            if !key.is_string() {
                return Err(Error::protocol("expected a string as a field name"));
            }
            fields.push((key.payload, next_value(&mut map)?));
        }
        if !map.is_empty() {
            return Err(Error::Protocol(format!("{} unexpected bytes after the reply", map.len())));
        }
        Ok(Self(fields))
    }

    /// Returns the encoded value of a field, or nil if it is absent or `undefined`.
    pub(super) fn raw(&self, name: &str) -> &'a [u8] {
        let field = self.0.iter().find(|(key, value)| *key == name.as_bytes() && *value != UNDEFINED);
        field.map_or(NIL, |(_, value)| value)
    }

    /// Returns a field of free text. JavaScript writes an unpaired surrogate as invalid UTF-8, which is
    /// replaced.
    pub(super) fn text(&self, name: &str) -> Result<Option<String>> {
        match next_token(&mut self.raw(name)) {
            Ok(token) if token.is_string() => Ok(Some(String::from_utf8_lossy(token.payload).into_owned())),
            _ => self.get(name),
        }
    }

    /// Decodes a field. Use an `Option` if it may be absent.
    pub(super) fn get<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        decode(self.raw(name)).map_err(|error| Error::Protocol(format!("invalid field {name:?}: {error}")))
    }
}

/// Builds a map field by field. The first error is reported at the end.
pub(super) struct MapWriter {
    buffer: Result<Vec<u8>>,
    len: u16,
}

impl MapWriter {
    pub(super) fn new() -> Self {
        let mut buffer = Vec::with_capacity(128);
        buffer.extend_from_slice(&[Marker::Map16.to_u8(), 0, 0]);
        Self { buffer: Ok(buffer), len: 0 }
    }

    pub(super) fn field<T: Serialize + ?Sized>(self, name: &str, value: &T) -> Self {
        self.field_with(name, |buffer| encode(value, buffer))
    }

    pub(super) fn optional<T: Serialize>(self, name: &str, value: Option<T>) -> Self {
        match value {
            Some(value) => self.field(name, &value),
            None => self,
        }
    }

    /// Adds a field whose encoded value `write` appends.
    pub(super) fn field_with(self, name: &str, write: impl FnOnce(&mut Vec<u8>) -> Result<()>) -> Self {
        let buffer = self.buffer.and_then(|mut buffer| {
            rmp::encode::write_str(&mut buffer, name).map_err(Error::encode)?;
            write(&mut buffer)?;
            Ok(buffer)
        });
        Self { buffer, len: self.len + 1 }
    }

    pub(super) fn finish(self) -> Result<Vec<u8>> {
        let mut buffer = self.buffer?;
        buffer[1..3].copy_from_slice(&self.len.to_be_bytes());
        Ok(buffer)
    }
}
