//! Errors of the record format.

use framegate_adaptor_api::adaptor::RegistryError;
use framegate_frame::FrameError;

/// An unknown codec, a message that cannot be stored as a record, or a record that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct FormatError {
    message: String,
    is_too_large: bool,
}

impl FormatError {
    pub(super) fn new(message: String, is_too_large: bool) -> Self {
        Self { message, is_too_large }
    }

    /// Runs a conversion that calls plugins. A panic fails that message, and not the engine's reader or forwarder.
    pub(super) fn catch_panic<T>(convert: impl FnOnce() -> Result<T, Self>) -> Result<T, Self> {
        let result = framegate_broker::contain("wire codec or header reader", convert);
        result.unwrap_or_else(|| Err(Self::new("a plugin failed to convert it".to_owned(), false)))
    }

    /// Returns whether the message or record exceeds a limit, as opposed to being malformed.
    #[must_use]
    pub fn is_too_large(&self) -> bool {
        self.is_too_large
    }
}

impl From<FrameError> for FormatError {
    fn from(error: FrameError) -> Self {
        Self::new(error.to_string(), error.is_limit())
    }
}

impl From<RegistryError> for FormatError {
    fn from(error: RegistryError) -> Self {
        Self::new(error.0, false)
    }
}
