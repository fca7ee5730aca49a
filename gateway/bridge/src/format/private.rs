//! The header `framegate-private`, which carries a frame's private attribute as `<adaptor>:<base64>`.
//!
//! The private attribute holds protocol-specific properties. Records are untrusted, so on reading, the
//! adaptor's filter validates and sanitizes it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use framegate_adaptor_api::internal::private_filter;
use framegate_frame::{Frame, Private, unescape_bytes};

use super::FormatError;
use super::attributes::LIMITS;

/// The size limit of the unescaped attribute: half the frame's limit, because escaping can double the size.
const BYTES_MAX: usize = LIMITS.value_bytes_max / 2;

/// Returns the header's value, or `None` if there is no private attribute that a reader would accept.
pub(super) fn to_header(frame: &Frame) -> Result<Option<Bytes>, FormatError> {
    let private = frame.private().filter(|(adaptor, _)| private_filter(adaptor).is_some());
    let Some((adaptor, escaped)) = private else { return Ok(None) };
    let bytes = unescape_bytes(escaped)?;
    if bytes.len() > BYTES_MAX {
        let message =
            format!("{adaptor} properties of {} bytes exceed the limit of {BYTES_MAX}", bytes.len());
        return Err(FormatError::new(message, true));
    }
    let mut text = String::with_capacity(adaptor.len() + 1 + bytes.len().div_ceil(3) * 4);
    text.extend([adaptor, ":"]);
    STANDARD.encode_string(&bytes, &mut text);
    Ok(Some(text.into()))
}

/// A private attribute that has passed its adaptor's filter.
pub(super) struct Filtered<'a> {
    adaptor: &'a str,
    bytes: Vec<u8>,
}

impl<'a> Filtered<'a> {
    pub(super) fn from_header(value: &'a [u8]) -> Option<Self> {
        let (adaptor, encoded) = str::from_utf8(value).ok()?.split_once(':')?;
        Self::new(adaptor, &STANDARD.decode(encoded).ok()?)
    }

    pub(super) fn from_frame(frame: &'a Frame) -> Option<Self> {
        let (adaptor, escaped) = frame.private()?;
        Self::new(adaptor, &unescape_bytes(escaped).ok()?)
    }

    fn new(adaptor: &'a str, bytes: &[u8]) -> Option<Self> {
        let filter = private_filter(adaptor).filter(|_| bytes.len() <= BYTES_MAX)?;
        let bytes = filter(bytes).filter(|bytes| bytes.len() <= BYTES_MAX)?;
        Some(Self { adaptor, bytes: bytes.into_owned() })
    }

    pub(super) fn as_private(&self) -> Private<'_> {
        Private::bytes(self.adaptor, &self.bytes)
    }
}
