//! Renders the beginning of a payload.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

/// A payload as text if it is UTF-8, and otherwise as base64.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct Excerpt<'a> {
    /// The size of the whole payload.
    pub(super) bytes: usize,
    pub(super) truncated: bool,
    pub(super) text: Option<&'a str>,
    pub(super) base64: Option<String>,
}

impl<'a> Excerpt<'a> {
    /// Keeps at most `max` bytes, and splits no character.
    pub(super) fn new(data: &'a [u8], max: usize) -> Self {
        let text = std::str::from_utf8(data).ok().map(|text| &text[..text.floor_char_boundary(max)]);
        let base64 = text.is_none().then(|| STANDARD.encode(&data[..max.min(data.len())]));
        Self { bytes: data.len(), truncated: data.len() > max, text, base64 }
    }
}
