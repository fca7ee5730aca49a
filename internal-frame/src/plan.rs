//! Measures a frame and checks its limits before the builder allocates.

use crate::error::FrameError;
use crate::head::{FrameHead, update_flags};
use crate::layout::{ATTRIBUTE_BYTES, HEADER_BYTES, Header};
use crate::limits::{Limits, NameRule};

/// The validated sizes of a frame to be built.
pub(crate) struct Plan {
    pub(crate) header: Header,
    /// Offset of the data.
    pub(crate) data_start: usize,
}

impl Plan {
    /// Measures the attributes in one pass.
    ///
    /// # Errors
    /// Fails at the first exceeded limit, or at an empty name under [`NameRule::Public`].
    #[inline]
    pub(crate) fn measure<'a>(
        head: &FrameHead<'_>,
        attrs: impl Iterator<Item = (&'a str, &'a str)>,
        data_bytes: usize,
        limits: &Limits,
    ) -> Result<Self, FrameError> {
        if data_bytes > limits.data_bytes() {
            return Err(FrameError::DataLength { have: data_bytes, max: limits.data_bytes() });
        }
        let mut counter = SizeCounter { offset: HEADER_BYTES, count: 0, limits };
        if let Some(private) = &head.private {
            counter.add(private.adaptor().len() + 1, private.value_len())?;
        }
        let mut flags = head.initial_flags();
        let derives_flags = head.derives_flags();
        for (name, value) in attrs {
            counter.add(name.len(), value.len())?;
            if derives_flags {
                flags = update_flags(flags, name, value);
            }
        }
        let data_start = counter.offset;
        let count = counter.count;
        let frame_bytes = data_start.saturating_add(data_bytes);
        if frame_bytes > limits.frame_bytes() {
            return Err(FrameError::TooLong { have: frame_bytes, max: limits.frame_bytes() });
        }
        let kind = head.kind;
        let seq = head.seq;
        let header = Header { kind, flags, seq, count: count as u16, data_bytes: data_bytes as u32 };
        Ok(Self { header, data_start })
    }
}

/// Offset and number of the attributes counted so far.
struct SizeCounter<'l> {
    offset: usize,
    count: usize,
    limits: &'l Limits,
}

impl SizeCounter<'_> {
    #[inline]
    fn add(&mut self, name_bytes: usize, value_bytes: usize) -> Result<(), FrameError> {
        let Self { offset, count, limits } = *self;
        if count == limits.attributes() {
            return Err(FrameError::AttributeCount { have: count + 1, max: count });
        }
        if name_bytes > limits.name_bytes() {
            return Err(FrameError::NameLength { offset, have: name_bytes, max: limits.name_bytes() });
        }
        if value_bytes > limits.value_bytes() {
            return Err(FrameError::ValueLength { offset, have: value_bytes, max: limits.value_bytes() });
        }
        if name_bytes == 0 && matches!(limits.names, NameRule::Public) {
            return Err(FrameError::EmptyName { offset });
        }
        self.count += 1;
        self.offset = offset.saturating_add(ATTRIBUTE_BYTES + name_bytes).saturating_add(value_bytes);
        Ok(())
    }
}
