//! Reads the data types of a packet.

use super::{Fault, varint_len};

/// The unread part of a packet.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], Fault> {
        self.0
            .split_off(..len)
            .ok_or_else(|| Fault::malformed("a field is longer than the rest of the packet"))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        Ok(self.take(N)?.try_into().unwrap_or([0; N]))
    }

    pub(crate) fn byte(&mut self) -> Result<u8, Fault> {
        self.array().map(u8::from_be_bytes)
    }

    pub(crate) fn short(&mut self) -> Result<u16, Fault> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn long(&mut self) -> Result<u32, Fault> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads a variable byte integer, or returns `None` if the input ends first.
    pub(crate) fn partial_varint(&mut self) -> Result<Option<u32>, Fault> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let Some(&byte) = self.0.split_off_first() else { return Ok(None) };
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(Some(value));
            }
        }
        Err(Fault::malformed("a variable byte integer is longer than 4 bytes"))
    }

    pub(crate) fn varint(&mut self) -> Result<u32, Fault> {
        let unread = self.0.len();
        let value = self
            .partial_varint()?
            .ok_or_else(|| Fault::malformed("a variable byte integer is incomplete"))?;
        check_shortest(value as usize, unread - self.0.len()).map(|()| value)
    }

    pub(crate) fn binary(&mut self) -> Result<&'a [u8], Fault> {
        let len = self.short()?;
        self.take(len.into())
    }

    pub(crate) fn text(&mut self) -> Result<&'a str, Fault> {
        // The error omits the text, which may be a secret.
        let text = str::from_utf8(self.binary()?).ok().filter(|text| !text.contains('\0'));
        text.ok_or_else(|| Fault::malformed("a string is not UTF-8, or contains NUL"))
    }

    pub(crate) fn packet_id(&mut self) -> Result<u16, Fault> {
        Some(self.short()?)
            .filter(|id| *id != 0)
            .ok_or_else(|| Fault::protocol("packet identifier 0 is not allowed"))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Checks that a variable byte integer of `len` bytes is in its shortest form, as 5.0 requires.
pub(super) fn check_shortest(value: usize, len: usize) -> Result<(), Fault> {
    if len > varint_len(value) {
        return Err(Fault::malformed(format_args!("{value} is not in its shortest form")));
    }
    Ok(())
}
