//! Recognizes frames whose attributes differ only in a few values, so that an encoder can reuse its work.

use crate::frame::Frame;
use crate::layout::RawAttribute;

/// The encoded attributes of a frame, with gaps in place of up to `N` values.
#[derive(Debug, Default)]
pub struct AttributePattern<const N: usize> {
    fixed: Vec<u8>,
    /// For each gap, the number of fixed bytes since the previous one, and the index of its value.
    gaps: Vec<(usize, usize)>,
}

impl<const N: usize> AttributePattern<N> {
    /// Takes the attributes of `frame`. Those of `values` that are slices of its attribute values become gaps.
    pub fn set(&mut self, frame: &Frame, values: [Option<&str>; N]) {
        self.fixed.clear();
        self.gaps.clear();
        let mut uncopied = frame.area();
        let mut rest = uncopied;
        while let Some(attribute) = RawAttribute::split(rest) {
            rest = attribute.rest;
            let is_value = |text: &str| std::ptr::eq(text.as_bytes(), attribute.value);
            if let Some(index) = values.iter().position(|value| value.is_some_and(is_value)) {
                // The gap includes the value's 4-byte length.
                let len = uncopied.len() - rest.len() - attribute.value.len() - 4;
                self.fixed.extend_from_slice(&uncopied[..len]);
                self.gaps.push((len, index));
                uncopied = rest;
            }
        }
        self.fixed.extend_from_slice(uncopied);
    }

    /// Returns the values that `frame` has in the gaps, if all else in its attributes is the same.
    #[inline]
    pub fn capture<'f>(&self, frame: &'f Frame) -> Option<[Option<&'f [u8]>; N]> {
        let mut values = [None; N];
        let mut fixed = self.fixed.as_slice();
        let mut rest = frame.area();
        for &(len, index) in &self.gaps {
            let (length, after) = rest.strip_prefix(fixed.split_off(..len)?)?.split_first_chunk()?;
            rest = after;
            values[index] = Some(rest.split_off(..u32::from_be_bytes(*length) as usize)?);
        }
        (rest == fixed).then_some(values)
    }
}

#[cfg(test)]
mod tests {
    use crate::{FrameKind, Limits};

    use super::*;

    #[test]
    fn only_the_values_in_the_gaps_may_differ() {
        let frame = |attributes: &[(&str, &str)]| {
            Frame::build(FrameKind::Event, attributes.iter().copied(), b"data", &Limits::GATEWAY).unwrap()
        };
        let first = frame(&[("time", "1"), ("type", "1"), ("id", "1")]);
        let mut pattern = AttributePattern::default();
        pattern.set(&first, [first.attr("id"), Some("1"), first.attr("time")]);
        let similar = frame(&[("time", ""), ("type", "1"), ("id", "22")]);
        assert_eq!(pattern.capture(&similar), Some([Some(&b"22"[..]), None, Some(b"")]));
        for other in [
            &[("time", "1"), ("type", "2"), ("id", "1")][..],
            &[("time", "1"), ("type", "1")],
            &[("time", "1"), ("type", "1"), ("id", "1"), ("id", "2")],
            &[],
        ] {
            assert_eq!(pattern.capture(&frame(other)), None, "{other:?}");
        }
    }
}
