//! Field tables with the type tags of RabbitMQ. A table is a view, so tags and order are preserved.
//!
//! ```text
//! table: (key:shortstr tag:u8 value)*      array: (tag:u8 value)*
//! t bool  b i8  B u8  s i16  u u16  I i32  i u32  l L i64  f f32  d f64  D scale:u8 i32  T u64
//! S x u32 length, bytes    A u32 length, array    F u32 length, table    V nothing
//! ```

use bytes::{BufMut as _, BytesMut};

use super::field::{DecodeError, Reader, put_long, put_short};

/// The maximum nesting depth of tables and arrays.
const DEPTH_MAX: usize = 64;

/// A validated table without its length prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Table<'a>(&'a [u8]);

/// A validated array without its length prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Array<'a>(&'a [u8]);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Entry<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: Value<'a>,
    /// The entry's original encoding.
    pub(crate) encoded: &'a [u8],
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Value<'a> {
    Void,
    Bool(bool),
    /// An integer of any width, with its type tag.
    Int(i64, u8),
    Float(f64),
    /// `value` / 10^`scale`.
    Decimal {
        scale: u8,
        value: i32,
    },
    Str(&'a [u8]),
    Bytes(&'a [u8]),
    Time(u64),
    Array(Array<'a>),
    Table(Table<'a>),
}

impl Value<'_> {
    /// Returns the name of the type in RabbitMQ's error messages.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Self::Void => "void",
            Self::Bool(_) => "bool",
            Self::Int(_, tag) => match tag {
                b'b' => "byte",
                b'B' => "unsignedbyte",
                b's' => "short",
                b'u' => "unsignedshort",
                b'i' => "unsignedint",
                b'I' => "signedint",
                _ => "long",
            },
            Self::Float(_) => "double",
            Self::Decimal { .. } => "decimal",
            Self::Str(_) => "longstr",
            Self::Bytes(_) => "binary",
            Self::Time(_) => "timestamp",
            Self::Array(_) => "array",
            Self::Table(_) => "table",
        }
    }
}

pub(super) fn check_table(bytes: &[u8]) -> Result<Table<'_>, DecodeError> {
    check(bytes, true, 0)?;
    Ok(Table(bytes))
}

/// Validates the entries of a table (`has_keys`) or the elements of an array, recursively.
fn check(bytes: &[u8], has_keys: bool, depth: usize) -> Result<(), DecodeError> {
    let malformed = |_| DecodeError::Table;
    if depth > DEPTH_MAX {
        return Err(DecodeError::Table);
    }
    let mut reader = Reader::new(bytes);
    while !reader.rest().is_empty() {
        if has_keys {
            reader.short_bytes().map_err(malformed)?;
        }
        match value(&mut reader).map_err(malformed)? {
            Value::Array(Array(inner)) => check(inner, false, depth + 1)?,
            Value::Table(Table(inner)) => check(inner, true, depth + 1)?,
            _ => {}
        }
    }
    Ok(())
}

fn value<'a>(reader: &mut Reader<'a>) -> Result<Value<'a>, DecodeError> {
    let [tag] = reader.array()?;
    Ok(match tag {
        b'V' => Value::Void,
        b't' => Value::Bool(reader.array::<1>()? != [0]),
        b'b' => Value::Int(i8::from_be_bytes(reader.array()?).into(), tag),
        b'B' => Value::Int(u8::from_be_bytes(reader.array()?).into(), tag),
        b's' => Value::Int(i16::from_be_bytes(reader.array()?).into(), tag),
        b'u' => Value::Int(u16::from_be_bytes(reader.array()?).into(), tag),
        b'I' => Value::Int(i32::from_be_bytes(reader.array()?).into(), tag),
        b'i' => Value::Int(u32::from_be_bytes(reader.array()?).into(), tag),
        b'l' | b'L' => Value::Int(i64::from_be_bytes(reader.array()?), tag),
        b'f' => Value::Float(f32::from_be_bytes(reader.array()?).into()),
        b'd' => Value::Float(f64::from_be_bytes(reader.array()?)),
        b'D' => {
            let [scale] = reader.array()?;
            Value::Decimal { scale, value: i32::from_be_bytes(reader.array()?) }
        }
        b'T' => Value::Time(u64::from_be_bytes(reader.array()?)),
        b'S' => Value::Str(reader.long_bytes()?),
        b'x' => Value::Bytes(reader.long_bytes()?),
        b'A' => Value::Array(Array(reader.long_bytes()?)),
        b'F' => Value::Table(Table(reader.long_bytes()?)),
        _ => return Err(DecodeError::Table),
    })
}

impl<'a> Table<'a> {
    /// Parses a table without a length prefix, such as an AMQPLAIN response.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        check_table(bytes)
    }

    pub(crate) fn as_bytes(&self) -> &'a [u8] {
        self.0
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        let mut reader = Reader::new(self.0);
        std::iter::from_fn(move || {
            let before = reader.rest();
            let key = reader.short_bytes().ok()?;
            let value = value(&mut reader).ok()?;
            let encoded = before.get(..before.len() - reader.rest().len())?;
            Some(Entry { key, value, encoded })
        })
    }

    /// Returns the first value of `key`.
    pub(crate) fn get(&self, key: &str) -> Option<Value<'a>> {
        self.iter().find(|entry| entry.key == key.as_bytes()).map(|entry| entry.value)
    }
}

impl<'a> Array<'a> {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Value<'a>> + use<'a> {
        let mut reader = Reader::new(self.0);
        std::iter::from_fn(move || (!reader.rest().is_empty()).then(|| value(&mut reader).ok()).flatten())
    }
}

/// Writes a length-prefixed table or array.
#[derive(Debug)]
pub(crate) struct TableWriter<'b> {
    out: &'b mut BytesMut,
    start: usize,
}

impl<'b> TableWriter<'b> {
    /// Reserves the length prefix, which `end` fills in.
    pub(crate) fn begin(out: &'b mut BytesMut) -> Self {
        let start = out.len();
        out.put_u32(0);
        Self { out, start }
    }

    /// Appends to a table that has no length prefix, and therefore needs no `end`.
    pub(crate) fn continuing(out: &'b mut BytesMut) -> Self {
        Self { start: out.len(), out }
    }

    pub(crate) fn end(self) {
        let from = self.start + 4;
        let length = u32::try_from(self.out.len() - from).unwrap_or(u32::MAX);
        if let Some(length_field) = self.out.get_mut(self.start..from) {
            length_field.copy_from_slice(&length.to_be_bytes());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.out.len() == self.start + 4
    }

    fn key(&mut self, key: &str, tag: u8) -> &mut BytesMut {
        put_short(self.out, super::field::Short::text(key).0);
        self.out.put_u8(tag);
        self.out
    }

    /// Appends an entry in its original encoding.
    pub(crate) fn copy(&mut self, entry: &Entry<'_>) {
        self.out.put_slice(entry.encoded);
    }

    /// Appends the value of an entry under another key.
    pub(crate) fn copy_as(&mut self, key: &str, entry: &Entry<'_>) {
        put_short(self.out, key.as_bytes());
        self.out.put_slice(entry.encoded.get(1 + entry.key.len()..).unwrap_or_default());
    }

    pub(crate) fn void(&mut self, key: &str) {
        self.key(key, b'V');
    }

    pub(crate) fn flag(&mut self, key: &str, flag: bool) {
        self.key(key, b't').put_u8(flag.into());
    }

    /// Appends an integer, using 32 bits if it fits, as client libraries do.
    pub(crate) fn int(&mut self, key: &str, number: i64) {
        match i32::try_from(number) {
            Ok(number) => self.key(key, b'I').put_i32(number),
            Err(_) => self.long(key, number),
        }
    }

    pub(crate) fn long(&mut self, key: &str, number: i64) {
        self.key(key, b'l').put_i64(number);
    }

    pub(crate) fn float(&mut self, key: &str, number: f64) {
        self.key(key, b'd').put_f64(number);
    }

    pub(crate) fn time(&mut self, key: &str, seconds: u64) {
        self.key(key, b'T').put_u64(seconds);
    }

    pub(crate) fn text(&mut self, key: &str, text: &[u8]) {
        put_long(self.key(key, b'S'), text);
    }

    pub(crate) fn bytes(&mut self, key: &str, bytes: &[u8]) {
        put_long(self.key(key, b'x'), bytes);
    }

    /// Starts a nested table.
    pub(crate) fn table(&mut self, key: &str) -> TableWriter<'_> {
        TableWriter::begin(self.key(key, b'F'))
    }

    /// Starts a nested array.
    pub(crate) fn array(&mut self, key: &str) -> TableWriter<'_> {
        TableWriter::begin(self.key(key, b'A'))
    }

    /// Appends a string element to an array.
    pub(crate) fn item_text(&mut self, text: &[u8]) {
        self.out.put_u8(b'S');
        put_long(self.out, text);
    }

    /// Starts a table element of an array.
    pub(crate) fn item_table(&mut self) -> TableWriter<'_> {
        self.out.put_u8(b'F');
        TableWriter::begin(self.out)
    }
}
