//! Attribute filtering. Order, flags, sequence number and data are preserved.

use crate::builder::FrameBuilder;
use crate::error::FrameError;
use crate::frame::Frame;
use crate::head::FrameHead;
use crate::limits::Limits;
use crate::names::{PRIVATE_PREFIX, is_reserved_from_clients};

impl Frame {
    /// Removes the attributes that clients may not set; see [`is_reserved_from_clients`].
    ///
    /// # Errors
    /// See [`Frame::retain`].
    pub fn strip_reserved(&self, limits: &Limits) -> Result<Frame, FrameError> {
        self.retain(limits, |name| !is_reserved_from_clients(name))
    }

    /// Removes private attributes, for sending a frame to another gateway.
    ///
    /// # Errors
    /// See [`Frame::retain`].
    pub fn strip_private(&self, limits: &Limits) -> Result<Frame, FrameError> {
        self.retain(limits, |name| !name.starts_with(PRIVATE_PREFIX))
    }

    /// Returns a frame with only the attributes for which `keep` returns true. Copies only if one is removed.
    /// `keep` may be called more than once per name.
    ///
    /// # Errors
    /// Fails if the result exceeds `limits`, even if nothing was removed.
    pub fn retain(&self, limits: &Limits, keep: impl Fn(&str) -> bool) -> Result<Frame, FrameError> {
        if self.attrs().all(|(name, _)| keep(name)) {
            self.fits(limits)?;
            return Ok(self.clone());
        }
        let head = FrameHead::new(self.kind()).flags(self.flags()).seq(self.seq());
        let attrs = self.attrs().filter(|&(name, _)| keep(name));
        let mut builder = FrameBuilder::new(head, attrs, self.data().len(), limits)?;
        builder.push(self.data())?;
        builder.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::{Flags, FrameKind};

    fn frame(attrs: &[(&str, &str)]) -> Frame {
        let head = FrameHead::new(FrameKind::Event).flags(Flags::from_bits(0xF8)).seq(-3);
        let mut builder =
            FrameBuilder::new(head, attrs.iter().copied(), 4, &Limits::GATEWAY).expect("test frame");
        builder.push(b"data").unwrap();
        builder.finish().unwrap()
    }

    #[test]
    fn only_reserved_attributes_are_removed() {
        let original = frame(&[
            ("~amqp", "x"),
            ("id", "1"),
            ("emmqoffset", "7"),
            ("~late", ""),
            ("b", ""),
            ("empopck", "k"),
        ]);
        let public = original.strip_reserved(&Limits::EVENTMESH).unwrap();
        assert_eq!(public.attrs().collect::<Vec<_>>(), [("id", "1"), ("b", "")]);
        assert_eq!((public.flags().bits(), public.seq(), public.data()), (0xF8, -3, &b"data"[..]));
        let plain = original.strip_private(&Limits::EVENTMESH).unwrap();
        assert_eq!(
            plain.attrs().map(|pair| pair.0).collect::<Vec<_>>(),
            ["id", "emmqoffset", "b", "empopck"]
        );
    }

    #[test]
    fn unchanged_frame_is_not_copied() {
        let original = frame(&[("id", "1")]);
        let stripped = original.strip_reserved(&Limits::EVENTMESH).unwrap();
        assert_eq!(stripped.as_bytes().as_ptr(), original.as_bytes().as_ptr());
    }

    #[test]
    fn narrower_limits_are_checked_whether_or_not_something_was_removed() {
        let value = "v".repeat(5000);
        for attrs in [&[("k", value.as_str())][..], &[("~a", ""), ("k", &value)]] {
            let rejected = frame(attrs).strip_private(&Limits::EVENTMESH).unwrap_err();
            assert!(rejected.is_limit(), "{rejected}");
        }
        assert!(frame(&[("~a", &value), ("k", "")]).strip_private(&Limits::EVENTMESH).is_ok());
    }
}
