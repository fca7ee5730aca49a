//! The configured codec and the fallback readers.

use std::sync::Arc;

use bytes::Bytes;
use framegate_adaptor_api::WireCodecPlugin;
use framegate_frame::{Frame, FrameError, FrameKind, WireCodec};

use super::FormatError;

/// The configured codec, followed by the fallbacks in the order in which they are tried.
pub(super) struct Codecs(Vec<(WireCodecPlugin, Arc<dyn WireCodec>)>);

impl Codecs {
    pub(super) fn new(configured: WireCodecPlugin, all: &[WireCodecPlugin]) -> Self {
        let fallbacks =
            all.iter().filter(|plugin| plugin.is_fallback() && plugin.name() != configured.name());
        Self([&configured].into_iter().chain(fallbacks).map(|plugin| (*plugin, plugin.build())).collect())
    }

    pub(super) fn plugin(&self) -> &WireCodecPlugin {
        &self.0[0].0
    }

    pub(super) fn writer(&self) -> &dyn WireCodec {
        &*self.0[0].1
    }

    /// Returns the result of the first codec that accepts the value. `expected` is the kind to try first.
    pub(super) fn decode(&self, value: &Bytes, expected: FrameKind) -> Option<Frame> {
        let others = [FrameKind::Event, FrameKind::StreamChunk, FrameKind::StreamRequest];
        let kinds = [expected].into_iter().chain(others.into_iter().filter(|kind| *kind != expected));
        self.0.iter().find_map(|(_, codec)| kinds.clone().find_map(|kind| decode(&**codec, kind, value).ok()))
    }

    /// Describes why each codec rejected the value. Separate from `decode`, so that only failures allocate.
    pub(super) fn error(&self, value: &Bytes, expected: FrameKind, last_reason: &str) -> FormatError {
        let mut message = String::new();
        let mut is_too_large = false;
        for (plugin, codec) in &self.0 {
            if let Err(error) = decode(&**codec, expected, value) {
                is_too_large |= error.is_limit();
                message.extend([plugin.name(), ": ", &plugin.describe_error(value, &error), "; "]);
            }
        }
        FormatError::new(message + last_reason, is_too_large)
    }
}

fn decode(codec: &dyn WireCodec, kind: FrameKind, value: &Bytes) -> Result<Frame, FrameError> {
    match kind {
        FrameKind::Event => codec.decode_event(value.clone()),
        FrameKind::StreamChunk => codec.decode_chunk(value.clone()),
        FrameKind::StreamRequest => codec.decode_request(value.clone()),
    }
}
