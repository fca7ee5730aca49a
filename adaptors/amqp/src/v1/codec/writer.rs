//! Writes the values of AMQP 1.0's type system.

use bytes::{BufMut as _, BytesMut};

use super::value::Item;

/// Appends values, and counts them for the list or map that contains them.
pub(in crate::v1) struct Writer<'a> {
    out: &'a mut BytesMut,
    count: u32,
}

impl<'a> Writer<'a> {
    pub(in crate::v1) fn new(out: &'a mut BytesMut) -> Self {
        Self { out, count: 0 }
    }

    /// Appends a value of a fixed width.
    pub(in crate::v1) fn fixed(&mut self, constructor: u8, bytes: &[u8]) -> &mut Self {
        self.count += 1;
        self.out.put_u8(constructor);
        self.out.put_slice(bytes);
        self
    }

    /// Appends a value in its original encoding. A field that its list omitted becomes null.
    pub(in crate::v1) fn copy(&mut self, item: Item<'_>) -> &mut Self {
        match item.encoded.split_first() {
            Some((constructor, bytes)) => self.fixed(*constructor, bytes),
            None => self.null(),
        }
    }

    /// Appends `value` with `put`, or null.
    pub(in crate::v1) fn optional<T>(
        &mut self,
        value: Option<T>,
        put: impl FnOnce(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        match value {
            Some(value) => put(self, value),
            None => self.null(),
        }
    }

    pub(in crate::v1) fn null(&mut self) -> &mut Self {
        self.fixed(0x40, &[])
    }

    pub(in crate::v1) fn bool(&mut self, flag: bool) -> &mut Self {
        self.fixed(if flag { 0x41 } else { 0x42 }, &[])
    }

    pub(in crate::v1) fn ubyte(&mut self, number: u8) -> &mut Self {
        self.fixed(0x50, &[number])
    }

    pub(in crate::v1) fn ushort(&mut self, number: u16) -> &mut Self {
        self.fixed(0x60, &number.to_be_bytes())
    }

    pub(in crate::v1) fn uint(&mut self, number: u32) -> &mut Self {
        match u8::try_from(number) {
            Ok(small) => self.fixed(0x52, &[small]),
            Err(_) => self.fixed(0x70, &number.to_be_bytes()),
        }
    }

    pub(in crate::v1) fn ulong(&mut self, number: u64) -> &mut Self {
        self.fixed(0x80, &number.to_be_bytes())
    }

    pub(in crate::v1) fn long(&mut self, number: i64) -> &mut Self {
        self.fixed(0x81, &number.to_be_bytes())
    }

    pub(in crate::v1) fn double(&mut self, number: f64) -> &mut Self {
        self.fixed(0x82, &number.to_be_bytes())
    }

    pub(in crate::v1) fn timestamp(&mut self, ms: u64) -> &mut Self {
        self.fixed(0x83, &i64::try_from(ms).unwrap_or(i64::MAX).to_be_bytes())
    }

    pub(in crate::v1) fn binary(&mut self, bytes: &[u8]) -> &mut Self {
        self.binary_prefix(bytes.len()).out.put_slice(bytes);
        self
    }

    pub(in crate::v1) fn string(&mut self, text: &str) -> &mut Self {
        self.string_prefix(text.len()).out.put_slice(text.as_bytes());
        self
    }

    pub(in crate::v1) fn symbol(&mut self, text: &str) -> &mut Self {
        self.prefix(0xa3, text.len()).out.put_slice(text.as_bytes());
        self
    }

    /// Starts a binary value whose bytes the caller appends.
    pub(in crate::v1) fn binary_prefix(&mut self, size: usize) -> &mut Self {
        self.prefix(0xa0, size)
    }

    /// Starts a string whose bytes the caller appends.
    pub(in crate::v1) fn string_prefix(&mut self, size: usize) -> &mut Self {
        self.prefix(0xa1, size)
    }

    fn prefix(&mut self, short_constructor: u8, size: usize) -> &mut Self {
        match u8::try_from(size) {
            Ok(size) => self.fixed(short_constructor, &[size]),
            Err(_) => self.fixed(short_constructor | 0x10, &(size as u32).to_be_bytes()),
        }
    }

    /// Makes the next value a described one.
    pub(in crate::v1) fn described(&mut self, descriptor: u8) -> &mut Self {
        self.out.put_slice(&[0x00, 0x53, descriptor]);
        self
    }

    pub(in crate::v1) fn list(&mut self, fill: impl FnOnce(&mut Writer<'_>)) -> &mut Self {
        self.fixed(0xd0, &[]).counted(fill)
    }

    /// Appends a map. `fill` writes each key and then its value.
    pub(in crate::v1) fn map(&mut self, fill: impl FnOnce(&mut Writer<'_>)) -> &mut Self {
        self.fixed(0xd1, &[]).counted(fill)
    }

    /// Appends a message's section that is a map, unless `fill` leaves it empty.
    pub(in crate::v1) fn described_map(&mut self, descriptor: u8, fill: impl FnOnce(&mut Writer<'_>)) {
        let start = self.out.len();
        let mut is_empty = true;
        self.described(descriptor).map(|map| {
            fill(map);
            is_empty = map.count == 0;
        });
        if is_empty {
            self.out.truncate(start);
            self.count -= 1;
        }
    }

    pub(in crate::v1) fn symbols<'t>(&mut self, texts: impl IntoIterator<Item = &'t str>) -> &mut Self {
        self.array(0xb3, texts, Writer::put_long_text)
    }

    pub(in crate::v1) fn strings<'t>(&mut self, texts: impl IntoIterator<Item = &'t str>) -> &mut Self {
        self.array(0xb1, texts, Writer::put_long_text)
    }

    /// Appends an array with one map for each element.
    pub(in crate::v1) fn maps<T>(&mut self, elements: &[T], fill: impl Fn(&mut Writer<'_>, &T)) -> &mut Self {
        self.array(0xd1, elements, |array, element| {
            Writer::new(array).counted(|map| fill(map, element));
        })
    }

    fn put_long_text(out: &mut BytesMut, text: &str) {
        out.put_u32(text.len() as u32);
        out.put_slice(text.as_bytes());
    }

    fn array<T>(
        &mut self,
        constructor: u8,
        elements: impl IntoIterator<Item = T>,
        put: impl Fn(&mut BytesMut, T),
    ) -> &mut Self {
        self.fixed(0xf0, &[]).counted(|array| {
            array.out.put_u8(constructor);
            for element in elements {
                array.count += 1;
                put(array.out, element);
            }
        })
    }

    /// Writes the size and the count of what `fill` appends in front of it.
    fn counted(&mut self, fill: impl FnOnce(&mut Writer<'_>)) -> &mut Self {
        let start = self.out.len();
        self.out.put_u64(0);
        let mut inner = Writer::new(self.out);
        fill(&mut inner);
        let count = inner.count;
        let size = (self.out.len() - start - 4) as u32;
        self.out[start..start + 4].copy_from_slice(&size.to_be_bytes());
        self.out[start + 4..start + 8].copy_from_slice(&count.to_be_bytes());
        self
    }
}
