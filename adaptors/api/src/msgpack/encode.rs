//! Appends MessagePack values to a buffer, byte for byte as JavaScript's `msgpackr` encodes them.
//!
//! Maps use map16 unless they need map32. Integers that exceed 32 bits use float64, because JavaScript
//! clients decode 64-bit integers as `BigInt`, and drop the connection if a field of the protocol is one.

use std::io;
use std::ops::Range;

use bytes::BytesMut;
use rmp::Marker;
use serde::Serializer as _;

// The most frequent formats are written directly, which is several times cheaper than through `rmp`.
const NIL: u8 = 0xC0;
const FALSE: u8 = 0xC2;
const FLOAT64: u8 = 0xCB;
const FIXINT_MAX: u8 = 0x7F;
const FIXSTR: u8 = 0xA0;
const FIXSTR_BYTES_MAX: u8 = 31;

/// An infallible writer, which is why this module discards the encoders' results.
struct Sink<'b>(&'b mut BytesMut);

impl io::Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[inline]
fn serializer(buffer: &mut BytesMut) -> rmp_serde::Serializer<Sink<'_>> {
    rmp_serde::Serializer::new(Sink(buffer))
}

/// Appends nil.
#[inline]
pub fn put_nil(buffer: &mut BytesMut) {
    buffer.extend_from_slice(&[NIL]);
}

/// Appends a boolean.
#[inline]
pub fn put_bool(buffer: &mut BytesMut, flag: bool) {
    buffer.extend_from_slice(&[FALSE + u8::from(flag)]);
}

/// Appends an integer in its shortest encoding, or as a float64 if it exceeds 32 bits.
pub fn put_int(buffer: &mut BytesMut, number: i64) {
    if let Ok(small @ ..=FIXINT_MAX) = u8::try_from(number) {
        buffer.extend_from_slice(&[small]);
    } else if (i64::from(i32::MIN)..=i64::from(u32::MAX)).contains(&number) {
        let _ = serializer(buffer).serialize_i64(number);
    } else {
        put_float(buffer, number as f64);
    }
}

/// Appends an integer without rounding it. JavaScript decodes one that needs 64 bits as a `BigInt`.
pub(super) fn put_big_int(buffer: &mut BytesMut, number: impl serde::Serialize) {
    let _ = number.serialize(&mut serializer(buffer));
}

/// Appends a float64.
pub fn put_float(buffer: &mut BytesMut, number: f64) {
    let [a, b, c, d, e, f, g, h] = number.to_be_bytes();
    buffer.extend_from_slice(&[FLOAT64, a, b, c, d, e, f, g, h]);
}

/// Appends a JavaScript number: an integer if 32 bits represent it exactly, otherwise a float64.
pub fn put_number(buffer: &mut BytesMut, number: f64) {
    let integer = number as i64;
    // Comparing bits keeps negative zero a float.
    if (integer as f64).to_bits() == number.to_bits() {
        put_int(buffer, integer);
    } else {
        put_float(buffer, number);
    }
}

/// Appends a string.
#[inline]
pub fn put_text(buffer: &mut BytesMut, text: &str) {
    match u8::try_from(text.len()) {
        Ok(len @ ..=FIXSTR_BYTES_MAX) => buffer.extend_from_slice(&[FIXSTR | len]),
        _ => put_string_header(buffer, text.len()),
    }
    buffer.extend_from_slice(text.as_bytes());
}

/// Appends binary data.
pub fn put_bytes(buffer: &mut BytesMut, bytes: &[u8]) {
    let _ = serializer(buffer).serialize_bytes(bytes);
}

/// Appends a string header. The caller must append `len` bytes of UTF-8.
pub fn put_string_header(buffer: &mut BytesMut, len: usize) {
    let _ = rmp::encode::write_str_len(&mut Sink(buffer), len as u32);
}

/// Appends a binary header. The caller must append `len` bytes.
pub fn put_bytes_header(buffer: &mut BytesMut, len: usize) {
    let _ = rmp::encode::write_bin_len(&mut Sink(buffer), len as u32);
}

/// Appends a map header. The caller must append `count` entries.
pub fn put_map_header(buffer: &mut BytesMut, count: usize) {
    MapWriter { count: count as u32, ..MapWriter::begin(buffer) }.end();
}

/// Appends an array header. The caller must append `count` elements.
pub fn put_array_header(buffer: &mut BytesMut, count: usize) {
    let _ = rmp::encode::write_array_len(&mut Sink(buffer), count as u32);
}

/// Appends an array of strings.
pub fn put_string_array<'a>(buffer: &mut BytesMut, strings: impl ExactSizeIterator<Item = &'a str>) {
    put_array_header(buffer, strings.len());
    for text in strings {
        put_text(buffer, text);
    }
}

/// Appends a map whose size is not known in advance. [`MapWriter::end`] must be called to complete it.
#[must_use]
pub struct MapWriter<'b> {
    buffer: &'b mut BytesMut,
    start: usize,
    count: u32,
}

impl<'b> MapWriter<'b> {
    /// Starts a map at the end of `buffer`.
    #[inline]
    pub fn begin(buffer: &'b mut BytesMut) -> Self {
        let start = buffer.len();
        buffer.extend_from_slice(&[Marker::Map16.to_u8(), 0, 0]);
        Self { buffer, start, count: 0 }
    }

    /// Appends a key. The caller must append its value to the returned buffer.
    #[inline]
    pub fn name(&mut self, name: &str) -> &mut BytesMut {
        self.count = self.count.saturating_add(1);
        put_text(self.buffer, name);
        self.buffer
    }

    /// Like [`MapWriter::name`], for a key that is already encoded.
    #[inline]
    pub fn entry(&mut self, name: &[u8]) -> &mut BytesMut {
        self.count = self.count.saturating_add(1);
        self.buffer.extend_from_slice(name);
        self.buffer
    }

    /// Appends a string entry.
    #[inline]
    pub fn text(&mut self, name: &str, text: &str) {
        put_text(self.name(name), text);
    }

    /// Appends a boolean entry.
    #[inline]
    pub fn bool(&mut self, name: &str, flag: bool) {
        put_bool(self.name(name), flag);
    }

    /// Appends an entry with [`put_int`].
    #[inline]
    pub fn int(&mut self, name: &str, number: i64) {
        put_int(self.name(name), number);
    }

    /// Appends an entry with [`put_number`].
    #[inline]
    pub fn number(&mut self, name: &str, number: f64) {
        put_number(self.name(name), number);
    }

    /// Appends a nil entry.
    #[inline]
    pub fn nil(&mut self, name: &str) {
        put_nil(self.name(name));
    }

    /// Appends a string entry, or nil for `None`.
    #[inline]
    pub fn text_or_nil(&mut self, name: &str, text: Option<&str>) {
        match text {
            Some(text) => self.text(name, text),
            None => self.nil(name),
        }
    }

    /// Appends an integer entry, or nil for `None`.
    #[inline]
    pub fn int_or_nil(&mut self, name: &str, number: Option<i64>) {
        match number {
            Some(number) => self.int(name, number),
            None => self.nil(name),
        }
    }

    /// Appends an entry whose value is already encoded.
    #[inline]
    pub fn raw(&mut self, name: &str, bytes: &[u8]) {
        self.name(name).extend_from_slice(bytes);
    }

    /// The buffer, for writing an entry that `add_entry` then counts.
    pub(super) fn buffer(&mut self) -> &mut BytesMut {
        self.buffer
    }

    pub(super) fn add_entry(&mut self) {
        self.count += 1;
    }

    /// Starts a nested map.
    #[inline]
    pub fn map(&mut self, name: &str) -> MapWriter<'_> {
        MapWriter::begin(self.name(name))
    }

    /// Writes the entry count into the header.
    #[inline]
    pub fn end(self) {
        let [a, b, c, d] = self.count.to_be_bytes();
        let header: &[u8] = if self.count <= 0xFFFF {
            &[Marker::Map16.to_u8(), c, d]
        } else {
            &[Marker::Map32.to_u8(), a, b, c, d]
        };
        replace_header(self.buffer, self.start..self.start + 3, header);
    }
}

/// Replaces a placeholder with a header that is at least as long, moving what follows if necessary.
pub(super) fn replace_header(buffer: &mut BytesMut, placeholder: Range<usize>, header: &[u8]) {
    let len = buffer.len();
    let end = placeholder.start + header.len();
    if end > placeholder.end {
        buffer.resize(len + end - placeholder.end, 0);
        buffer.copy_within(placeholder.end..len, end);
    }
    buffer[placeholder.start..end].copy_from_slice(header);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::msgpack::{Item, Raw, Token};

    fn encode(put: impl FnOnce(&mut BytesMut)) -> Vec<u8> {
        let mut buffer = BytesMut::new();
        put(&mut buffer);
        buffer.to_vec()
    }

    #[test]
    fn integers_take_the_shortest_form_and_never_64_bits() {
        let cases: [(i64, &[u8]); 12] = [
            (0, &[0]),
            (127, &[0x7F]),
            (128, &[0xCC, 128]),
            (256, &[0xCD, 1, 0]),
            (65_536, &[0xCE, 0, 1, 0, 0]),
            (4_294_967_295, &[0xCE, 0xFF, 0xFF, 0xFF, 0xFF]),
            (4_294_967_296, &[0xCB, 0x41, 0xF0, 0, 0, 0, 0, 0, 0]),
            (-32, &[0xE0]),
            (-33, &[0xD0, 0xDF]),
            (-129, &[0xD1, 0xFF, 0x7F]),
            (-2_147_483_648, &[0xD2, 0x80, 0, 0, 0]),
            (-2_147_483_649, &[0xCB, 0xC1, 0xE0, 0, 0, 0, 0x20, 0, 0]),
        ];
        for (number, bytes) in cases {
            assert_eq!(encode(|b| put_int(b, number)), bytes, "{number}");
            assert_eq!(encode(|b| put_number(b, number as f64)), bytes, "{number}");
        }
        assert_eq!(encode(|b| put_number(b, 1.5))[0], 0xCB);
        assert_eq!(encode(|b| put_number(b, f64::NAN))[0], 0xCB);
    }

    #[test]
    fn strings_and_binary_data_round_trip() {
        for length in [0, 31, 32, 255, 256, 65_535, 65_536] {
            let text = "x".repeat(length);
            let bytes = encode(|b| put_text(b, &text));
            assert_eq!(Raw::parse(&bytes).unwrap().item(), Item::Text(&text), "{length}");
            let bytes = encode(|b| put_bytes(b, text.as_bytes()));
            assert_eq!(Raw::parse(&bytes).unwrap().item(), Item::Bytes(text.as_bytes()), "{length}");
        }
    }

    #[test]
    fn map_counts_its_entries() {
        let bytes = encode(|buffer| {
            let mut map = MapWriter::begin(buffer);
            map.bool("ok", true);
            let mut inner = map.map("data");
            inner.int("n", 1);
            inner.end();
            map.end();
        });
        assert_eq!(bytes, b"\xDE\0\x02\xA2ok\xC3\xA4data\xDE\0\x01\xA1n\x01");
        let tokens: Vec<_> = Raw::parse(&bytes).unwrap().tokens().collect();
        assert_eq!(tokens[0], Token::Map(2));
        assert_eq!(tokens.len(), 7);
    }
}
