//! The registry of wire codecs, which encode frames as the records of a topic engine.
//!
//! This module also re-exports the types that an implementation of [`WireCodec`] needs. `docs/operations/engines.md` has
//! a complete example.

use std::borrow::Cow;
use std::sync::Arc;

pub use bytes::Bytes;
pub use framegate_frame::{
    Event, Frame, FrameCodec, FrameError, FrameKind, Limits, StreamChunk, StreamRequest, WireCodec,
};

use crate::plugin::registry::RegistryError;

/// The name of the default codec, [`FrameCodec`].
pub const FRAME: &str = "frame";
/// The setting that stores the data without a codec. No codec may have this name.
pub const RAW: &str = "raw";

/// Registers a [`WireCodec`] under the name that the `wire_codec` settings select.
#[derive(Debug, Clone, Copy)]
pub struct WireCodecPlugin {
    name: &'static str,
    build: fn() -> Arc<dyn WireCodec>,
    content_type: Option<&'static str>,
    is_fallback: bool,
    diagnose: fn(&Bytes) -> Option<String>,
}

impl WireCodecPlugin {
    /// Creates the descriptor, to be passed to `inventory::submit!`.
    #[must_use]
    pub const fn new(name: &'static str, build: fn() -> Arc<dyn WireCodec>) -> Self {
        Self { name, build, content_type: None, is_fallback: false, diagnose: |_| None }
    }

    /// Sets the `content-type` header of the records that the codec writes.
    #[must_use]
    pub const fn with_content_type(mut self, content_type: &'static str) -> Self {
        self.content_type = Some(content_type);
        self
    }

    /// Also tries the codec on records that the configured codec rejects. It must reject other formats.
    #[must_use]
    pub const fn with_fallback(mut self) -> Self {
        self.is_fallback = true;
        self
    }

    /// Sets a function that describes why a value was rejected, where a [`FrameError`] cannot.
    #[must_use]
    pub const fn with_diagnosis(mut self, diagnose: fn(&Bytes) -> Option<String>) -> Self {
        self.diagnose = diagnose;
        self
    }

    /// Returns the codec with this name.
    ///
    /// # Errors
    /// Fails if there is none, if two codecs have the same name, or if one is named [`RAW`].
    pub fn find(name: &str) -> Result<Self, RegistryError> {
        find(&Self::all()?, name)
    }

    /// Returns all codecs: [`FRAME`], then the others in name order.
    ///
    /// # Errors
    /// Fails if two codecs have the same name, or if one is named [`RAW`].
    pub fn all() -> Result<Vec<Self>, RegistryError> {
        sorted(inventory::iter::<Self>.into_iter().copied().collect())
    }

    /// Returns the registry name.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Creates the codec.
    #[must_use]
    pub fn build(&self) -> Arc<dyn WireCodec> {
        (self.build)()
    }

    /// Returns the media type of the codec's output, if it has one.
    #[must_use]
    pub fn content_type(&self) -> Option<&'static str> {
        self.content_type
    }

    /// Returns whether the codec is tried on records that the configured codec rejects.
    #[must_use]
    pub fn is_fallback(&self) -> bool {
        self.is_fallback
    }

    /// Describes why the codec rejected `value` with `error`.
    #[must_use]
    pub fn describe_error(&self, value: &Bytes, error: &FrameError) -> String {
        (self.diagnose)(value).unwrap_or_else(|| error.to_string())
    }
}

/// Returns the part of a private attribute that is safe to deliver, or `None` if it is malformed.
pub type PrivateFilter = fn(&[u8]) -> Option<Cow<'_, [u8]>>;

inventory::collect!(WireCodecPlugin);

inventory::submit! { WireCodecPlugin::new(FRAME, || Arc::new(FrameCodec::default())).with_fallback() }

fn sorted(mut plugins: Vec<WireCodecPlugin>) -> Result<Vec<WireCodecPlugin>, RegistryError> {
    plugins.sort_by_key(|plugin| (plugin.name != FRAME, plugin.name));
    if plugins.iter().any(|plugin| plugin.name == RAW) {
        return Err(RegistryError(format!("a wire codec has the reserved name '{RAW}'")));
    }
    match plugins.windows(2).find(|pair| pair[0].name == pair[1].name) {
        Some(pair) => Err(RegistryError(format!("two wire codecs are named '{}'", pair[0].name))),
        None => Ok(plugins),
    }
}

fn find(plugins: &[WireCodecPlugin], name: &str) -> Result<WireCodecPlugin, RegistryError> {
    plugins.iter().find(|plugin| plugin.name == name).copied().ok_or_else(|| {
        let names: Vec<_> = plugins.iter().map(|plugin| format!("{:?}", plugin.name)).collect();
        RegistryError(format!("unknown wire codec {name:?}: expected {} or {RAW:?}", names.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registry(names: &[&'static str]) -> Result<Vec<WireCodecPlugin>, RegistryError> {
        sorted(
            names.iter().map(|name| WireCodecPlugin::new(name, || Arc::new(FrameCodec::default()))).collect(),
        )
    }

    #[test]
    fn frame_codec_is_built_in() {
        assert!(WireCodecPlugin::find(FRAME).unwrap().is_fallback());
    }

    #[test]
    fn unknown_name_lists_the_valid_ones() {
        let error = find(&registry(&["zip", FRAME, "avro"]).unwrap(), "x").unwrap_err();
        assert_eq!(error.0, r#"unknown wire codec "x": expected "frame", "avro", "zip" or "raw""#);
    }

    #[test]
    fn duplicate_and_reserved_names_are_rejected() {
        assert_eq!(registry(&[FRAME, "a", FRAME]).unwrap_err().0, "two wire codecs are named 'frame'");
        assert_eq!(registry(&[FRAME, RAW]).unwrap_err().0, "a wire codec has the reserved name 'raw'");
    }
}
